//! What a change of roles would do, in words.

use mdm_api::advice::Finding;
use mdm_api::replication::{Cut, Group, Member};
use mdm_api::text::{moment, span};

use crate::replicated::names::named;
use crate::replicated::replication::is_current;
use crate::replicated::state::State;

fn dated(cut: &Cut) -> String {
    format!("cut {} of {}", cut.id.number, moment(cut.taken_s))
}

impl State {
    /// With all warnings.
    pub(super) fn describe_failover(&self, group: &Group, cut: &Cut, at_s: u64) -> String {
        let warnings = self.failover_warnings(group, cut).into_iter();
        warnings.fold(self.effect_of_failover(group, cut, at_s), |text, warning| format!("{text}. {}", warning.text))
    }

    pub(crate) fn effect_of_failover(&self, group: &Group, cut: &Cut, at_s: u64) -> String {
        let age = span(at_s.saturating_sub(cut.local_s));
        let later = if group.role.is_target() {
            format!("Later writes at {} would be missing", self.peer_name(group))
        } else {
            "What they hold now would stay in snapshots named VOLUME-before-DATE".to_owned()
        };
        format!("The volumes would get {}, which is {age} old. {later}", dated(cut))
    }

    pub(crate) fn failover_warnings(&self, group: &Group, cut: &Cut) -> Vec<Finding> {
        let mut warnings = Vec::new();
        let mut warn = |text: &str| warnings.push(Finding::new("Data", text));
        if group.role.is_target() && !is_current(group, cut) {
            warn("The cut is from before the last failover, so it also lacks all that was written there since then");
        }
        if cut.is_doubtful {
            warn("This system has lost data since, so the cut may be damaged");
        }
        if !cut.lost.is_empty() {
            let intact = group.cuts.iter().rfind(|other| other.lost.is_empty());
            let intact = intact.map_or_else(String::new, |intact| format!("; {} has no such blocks", dated(intact)));
            warn(&format!(
                "The cut has older data in {} blocks that the source could not read{intact}",
                cut.lost.len()
            ));
        }
        warnings.extend(group.members.iter().flat_map(|member| self.member_warnings(group, member, cut)));
        warnings
    }

    fn member_warnings(&self, group: &Group, member: &Member, chosen: &Cut) -> Vec<Finding> {
        let name = self.volumes.get(&member.volume).map_or(&member.info.name, |volume| &volume.name);
        let Some(cut) = self.cut_for(group, member.info.key, Some(chosen.id)) else {
            return vec![Finding::new(
                "Data",
                format!("The cut has no whole copy of '{name}', which would be removed"),
            )];
        };
        let mut warnings = Vec::new();
        if cut.id != chosen.id {
            warnings.push(Finding::new("Data", format!("The cut lacks '{name}', which would get {}", dated(cut))));
        }
        let Some(opened) = self.opened(member.volume, cut.snapshots[&member.info.key]) else { return warnings };
        for (key, value) in &opened.extra.replica.withheld_labels {
            let other = self.label_owner(key, value, opened.project.as_deref()).map_or("", |other| &other.name);
            let text = format!("Containers that ask for '{value}' would still get the volume '{other}' of this system");
            warnings.push(Finding::new("Names", text));
        }
        warnings
    }

    pub(crate) fn effect_of_going_on(&self, group: &Group) -> String {
        let peer = self.peer_name(group);
        format!(
            "This system would go on with the data that it has. Whatever hosts have written at {peer} would be out of date"
        )
    }

    pub(crate) fn effect_of_following(&self, group: &Group) -> String {
        let volumes = named(self.member_volumes(group).map(|volume| &volume.name));
        let is_shared = |cut: &Cut| group.heard.as_ref().is_some_and(|heard| heard.has(cut.id));
        let method = if group.cuts.iter().any(is_shared) {
            ""
        } else {
            ". The systems have no common cut, so they would compare all data"
        };
        let peer = self.peer_name(group);
        format!(
            "The volumes {volumes} would get the data of {peer}. What they hold now would stay in snapshots named VOLUME-before-DATE{method}"
        )
    }
}
