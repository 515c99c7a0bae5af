//! Checks that no step removes the last copy of a cut (I47), and that names and properties follow the data (I48).

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::model::{DOCKER_NAME_LABEL, Volume};
use mdm_api::replication::{Cut, CutId, Group, MemberKey, Pause, Role, Space};

use super::Site;
use super::tenants::TIER_LABEL;

/// An alert may come so many seconds late.
const ALERT_SLACK_S: u64 = 7;

type Volumes = BTreeMap<VolumeId, Volume>;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Properties {
    tier: Option<String>,
    is_limited: bool,
    project: Option<String>,
}

impl Properties {
    fn of(volume: &Volume) -> Self {
        let tier = volume.labels.get(TIER_LABEL).cloned();
        Self { tier, is_limited: volume.is_limited, project: volume.project.clone() }
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    /// What Docker called each member when it joined.
    pub(super) names: BTreeMap<MemberKey, String>,
    /// The cuts that a person has told a site to remove.
    pub(super) removed: BTreeSet<(Site, u64)>,
    /// The snapshots that must stay, with the numbers of their cuts.
    kept: [BTreeMap<VolumeId, u64>; 2],
    /// The source has lost data after this cut.
    lost_after: Option<CutId>,
    /// Of each member at the last look.
    last: [BTreeMap<MemberKey, Properties>; 2],
    /// Just before and just after each cut.
    of_cuts: BTreeMap<(CutId, MemberKey), [Properties; 2]>,
    /// A target has chosen a project itself, or a rescue may have lost one.
    pub(super) has_local_projects: bool,
    /// For how many seconds a name has been wrong without an alert.
    wrong_for: [u64; 2],
}

impl Ledger {
    /// A rescue may take back a failover that no data server had stored.
    pub(super) fn note_rescue(&mut self, site: Site) {
        self.kept[site].clear();
        self.has_local_projects = true;
    }

    /// To be called after each change of a site's state.
    pub(super) fn check(&mut self, site: Site, before: &Group, group: &Group, volumes: &Volumes) -> Result<(), String> {
        self.note_kept(site, before, group);
        self.check_removals(site, before, group, volumes)?;
        if before.role.is_target() && group.role == Role::Source {
            self.check_properties(before, group, volumes)?;
        }
        self.note_properties(site, before, group, volumes);
        Ok(())
    }

    fn note_kept(&mut self, site: Site, before: &Group, group: &Group) {
        if group.pause == Some(Pause::Loss) && before.pause != group.pause {
            self.lost_after = before.cuts.iter().chain(&before.taking).map(|cut| cut.id).max();
        }
        let mut keep = |cut: &Cut| self.kept[site].extend(cut.snapshots.values().map(|id| (*id, cut.id.number)));
        if matches!(before.role, Role::TakingOver { era: None, .. }) && group.role == Role::Source {
            before.cuts.iter().for_each(&mut keep);
        }
        let landing = group.landing.as_ref().map(|landing| landing.cut.id);
        if self.lost_after.take_if(|last| Some(*last) < landing).is_some() {
            group.cuts.last().into_iter().for_each(keep);
        }
    }

    fn check_removals(&self, site: Site, before: &Group, group: &Group, volumes: &Volumes) -> Result<(), String> {
        let is_gone = |id: &VolumeId| volumes.get(id).is_none_or(|own| own.removing || own.job.is_some());
        let is_ordered = |number: u64| self.removed.contains(&(site, number));
        if let Some((id, number)) = self.kept[site].iter().find(|(id, number)| is_gone(id) && !is_ordered(**number)) {
            return Err(format!("I47: site {site} has removed {id} of cut {number}, which a failover or a loss kept"));
        }
        let mut whole = before.members.iter().filter(|member| before.newest_cut_with(member.info.key).is_some());
        if let Some(member) = whole.find(|member| is_gone(&member.volume)) {
            return Err(format!("I47: site {site} has removed the whole volume {}", member.info.name));
        }
        let is_filling = before.extra.space.max(group.extra.space) > Space::Enough;
        let keep = if is_filling { 1 } else { group.settings.keep as usize };
        let is_landed = |cut: &&Cut| group.role.is_target() && (cut.id.era % 2 == 1) != group.has_odd_eras;
        for cut in before.cuts.iter().filter(is_landed).filter(|cut| group.cut(cut.id).is_none()) {
            let newer = group.cuts.iter().filter(|other| other.id > cut.id).count();
            if before.role.is_target() && newer < keep && !is_ordered(cut.id.number) {
                return Err(format!("I47: site {site} has removed {:?}, with only {newer} newer cuts", cut.id));
            }
        }
        Ok(())
    }

    fn note_properties(&mut self, site: Site, before: &Group, group: &Group, volumes: &Volumes) {
        for (key, volume) in group.members.iter().filter_map(|own| Some((own.info.key, volumes.get(&own.volume)?))) {
            let now = Properties::of(volume);
            let last = self.last[site].insert(key, now.clone()).unwrap_or_else(|| now.clone());
            self.has_local_projects |= !group.role.is_open() && now.project.is_some() && now.project != last.project;
            if let Some(name) = volume.labels.get(DOCKER_NAME_LABEL).filter(|_| before.member(key).is_none()) {
                self.names.entry(key).or_insert_with(|| name.clone());
            }
            for cut in group.cuts.iter().chain(&group.taking).filter(|cut| cut.snapshots.contains_key(&key)) {
                self.of_cuts.entry((cut.id, key)).or_insert_with(|| [last.clone(), now.clone()]);
            }
        }
    }

    fn check_properties(&self, before: &Group, group: &Group, volumes: &Volumes) -> Result<(), String> {
        let Some(cut) = group.first.and_then(|id| group.cut(id)) else { return Ok(()) };
        // With an older cut, a replica stays in the project that it has.
        let is_newest = cut.id.era == before.era && before.cuts.last().is_some_and(|newest| newest.id == cut.id);
        for member in group.members.iter().filter(|member| cut.snapshots.contains_key(&member.info.key)) {
            let now = Properties::of(&volumes[&member.volume]);
            let fits = |then: &Properties| {
                let has_project = then.project == now.project || !is_newest || self.has_local_projects;
                has_project && (&then.tier, then.is_limited) == (&now.tier, now.is_limited)
            };
            let then = &self.of_cuts[&(cut.id, member.info.key)];
            if !then.iter().any(fits) {
                return Err(format!("I48: {} has {now:?}, and had {then:?} in its cut", member.info.name));
            }
        }
        Ok(())
    }

    /// At a source, each name leads to its member, or there is an alert. To be called every second.
    pub(super) fn check_names(&mut self, site: Site, view: &SystemView) -> Result<(), String> {
        let sources = view.replication.groups.iter().filter(|own| own.group.role == Role::Source);
        let wrong = sources.flat_map(|own| &own.group.members).find_map(|member| {
            let name = self.names.get(&member.info.key)?;
            let own = view.volumes.iter().find(|volume| volume.id == member.volume)?;
            (own.labels.get(DOCKER_NAME_LABEL) != Some(name)).then_some(name)
        });
        let unreported = wrong.filter(|_| view.alerts.iter().all(|alert| alert.code != "replication_name_taken"));
        self.wrong_for[site] = unreported.map_or(0, |_| self.wrong_for[site] + 1);
        match unreported.filter(|_| self.wrong_for[site] > ALERT_SLACK_S) {
            Some(name) => Err(format!("I48: at site {site}, '{name}' does not lead to the newest data")),
            None => Ok(()),
        }
    }
}
