//! The alert about replicated volumes whose names in Docker or Kubernetes lead to other volumes (I48).

use std::cell::LazyCell;
use std::collections::BTreeMap;

use mdm_api::command::{Alert, Severity};
use mdm_api::model::{NAME_LABELS, Volume};
use mdm_api::mutants::{self, Mutant};
use mdm_api::replication::{Group, Member};

use super::alert;
use crate::replicated::apply::replication::cuts::may_meet;
use crate::replicated::state::State;

type Owners<'a> = BTreeMap<(&'a String, &'a String), Vec<&'a Volume>>;

pub(super) fn check(state: &State) -> Vec<Alert> {
    let owners = LazyCell::new(|| {
        let mut owners = Owners::new();
        for volume in state.volumes.values().filter(|volume| !volume.removing) {
            names(&volume.labels).for_each(|name| owners.entry(name).or_default().push(volume));
        }
        owners
    });
    let of_group = |group: &Group| {
        let (severity, (message, remedy)) = if group.role.is_target() {
            (Severity::Warning, group.members.iter().find_map(|member| taken(state, group, member, &owners))?)
        } else {
            (Severity::Critical, state.member_volumes(group).find_map(|volume| withheld(volume, &owners))?)
        };
        Some(alert(severity, "replication_name_taken", format!("replication group {}", group.name), message, remedy))
    };
    state.groups().values().filter(|_| !mutants::is_on(Mutant::ForgetFormerReplica)).filter_map(of_group).collect()
}

fn names(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    NAME_LABELS.iter().filter_map(|key| labels.get_key_value(*key))
}

fn rival<'a>(owners: &[&'a Volume], volume: &Volume, project: Option<&str>) -> Option<&'a Volume> {
    owners.iter().copied().find(|other| other.id != volume.id && may_meet(project, other.project.as_deref()))
}

fn label_command(volume: &Volume, key: &str, value: &str) -> String {
    // The value comes from the peer, and people paste this into a shell.
    let is_plain = value.chars().all(|sign| sign.is_ascii_alphanumeric() || "._-".contains(sign));
    format!("`scli volume label {} --key {key} --value {}`", volume.name, if is_plain { value } else { "NAME" })
}

/// Before a failover.
fn taken(state: &State, group: &Group, member: &Member, owners: &Owners<'_>) -> Option<(String, String)> {
    let volume = state.volumes.get(&member.volume)?;
    let snapshot = state.volumes.get(&group.newest_cut_with(member.info.key)?.snapshots[&member.info.key])?;
    let project = state.project_after(volume.id, snapshot.id);
    names(&snapshot.replica.as_ref()?.labels).find_map(|(key, value)| {
        let other = rival(owners.get(&(key, value))?, volume, project.as_deref())?;
        let message = format!(
            "After a failover, containers that ask for '{value}' would get the volume '{}', and not the replica '{}'",
            other.name, volume.name
        );
        Some((message, format!("run {}", label_command(other, key, &format!("{value}-old")))))
    })
}

/// After it.
fn withheld(volume: &Volume, owners: &Owners<'_>) -> Option<(String, String)> {
    let mut withheld = volume.extra.replica.withheld_labels.iter();
    let (key, value) = withheld.find(|(key, _)| !volume.labels.contains_key(*key))?;
    let other = owners.get(&(key, value)).and_then(|owners| rival(owners, volume, volume.project.as_deref()));
    let first = other.map(|other| format!("{} and ", label_command(other, key, &format!("{value}-old"))));
    let message = format!("Containers that ask for '{value}' do not get the replicated volume '{}'", volume.name);
    Some((message, format!("stop them, and run {}{}", first.unwrap_or_default(), label_command(volume, key, value))))
}
