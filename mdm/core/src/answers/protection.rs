//! The newest copies of each volume, and the volumes that lack backups for any reason.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::VolumeId;
use mdm_api::job::is_url;
use mdm_api::model::Volume;
use mdm_api::policy::{ATTACHED_POLICIES_LABEL, ORIGINAL_NAME_LABEL, Policy, awaited_policies, named_policies};
use mdm_api::protection::{BackupTimes, Gap, Protection};
use mdm_api::replication::{Group, Role};
use mdm_api::roles::store_of_base;

use crate::State;
use crate::replicated::policies::longest_interval_s;
use crate::replicated::replication::recovery_point;

/// A backup may take half of its policy's interval, but at least so many seconds.
const GRACE_S_MIN: u64 = 3600;

/// The volumes that have any copy, or lack one. With a project, only its own.
pub fn protection(state: &State, project: Option<&str>, now_s: u64) -> Vec<Protection> {
    let overdue = state.backup_policies().flat_map(|policy| overdue(state, policy, now_s));
    let overdue = overdue.map(|volume| (volume.id, Gap::BackupOverdue));
    let gaps =
        BTreeMap::from_iter(without_policy(state).map(|(volume, _)| (volume.id, Gap::PolicyMissing)).chain(overdue));
    let points = BTreeMap::from_iter(state.groups().values().flat_map(recovery_points));
    let of_volume = |volume: &Volume| {
        let snapshots = state.volumes.copies_of(volume.id).filter(|copy| copy.is_lasting_snapshot());
        let mut own = Protection {
            snapshot_s: snapshots.map(|snapshot| snapshot.created_s).max(),
            backup_s: newest_backup_s(state, volume, |_| true),
            verified_s: volume.extra.backups.values().filter_map(BackupTimes::usable_verified_s).max(),
            recovery_point_s: points.get(&volume.id).copied(),
            gap: gaps.get(&volume.id).copied(),
            ..Protection::default()
        };
        let has_news = own != Protection::default();
        own.volume = volume.id;
        has_news.then_some(own)
    };
    let is_shown = |volume: &&Volume| project.is_none() || volume.project.as_deref() == project;
    state.volumes.values().filter(|volume| volume.needs_protection()).filter(is_shown).filter_map(of_volume).collect()
}

fn recovery_points(group: &Group) -> impl Iterator<Item = (VolumeId, u64)> {
    let point = recovery_point(group).or_else(|| group.follower()?.recovery);
    let uncopied = Vec::from_iter(group.uncopied());
    group
        .members
        .iter()
        .filter(move |member| !uncopied.contains(member))
        .filter_map(move |member| Some((member.volume, point?.taken_s)))
}

fn newest_backup_s(state: &State, volume: &Volume, is_meant: impl Fn(&str) -> bool) -> Option<u64> {
    let recorded = volume.extra.backups.iter().filter(|(store, _)| is_meant(store));
    // Release 0.3.0 has left only the bases.
    let bases = state.volumes.copies_of(volume.id).filter(|copy| store_of_base(state, copy).is_some_and(&is_meant));
    recorded
        .map(|(_, times)| times.usable_s())
        .max()
        .or_else(|| bases.map(|base| base.created_s).max())
        .filter(|time_s| *time_s > 0)
}

/// The age at which the backups of a policy are overdue.
pub(crate) fn age_limit_s(policy: &Policy) -> u64 {
    let interval_s = longest_interval_s(&policy.settings);
    interval_s + (policy.settings.every_s / 2).max(GRACE_S_MIN)
}

/// The volumes of a backup policy that have no recent backup in its store, or no verified one although it verifies.
pub(crate) fn overdue<'a>(state: &'a State, policy: &'a Policy, now_s: u64) -> impl Iterator<Item = &'a Volume> {
    let limit_s = age_limit_s(policy);
    let store = policy.settings.store.as_deref().unwrap_or_default();
    state.volumes.values().filter(move |volume| state.is_served_by(policy, volume)).filter(move |volume| {
        let last_s = if policy.settings.verifies {
            volume.extra.backups.get(store).and_then(BackupTimes::usable_verified_s)
        } else {
            newest_backup_s(state, volume, |own| own == store)
        };
        let since_s = last_s.unwrap_or(0).max(volume.created_s).max(policy.created_s);
        now_s.saturating_sub(since_s) > limit_s
    })
}

/// The volumes whose newest backup in a store is damaged or gone, by store. A removal counts only if it leaves a policy's volume with
/// no backup there. Named stores have their own alert for damage.
pub(crate) fn lost_backups(state: &State) -> BTreeMap<&String, Vec<&Volume>> {
    let mut lost: BTreeMap<&String, Vec<&Volume>> = BTreeMap::new();
    for volume in state.volumes.values().filter(|volume| volume.needs_protection()) {
        for (store, left) in volume.extra.backups.iter().filter_map(|(store, times)| Some((store, times.left?))) {
            let is_meant =
                |policy: &Policy| policy.settings.store.as_ref() == Some(store) && state.is_served_by(policy, volume);
            if left.is_damaged && is_url(store) || left.newest_s == 0 && state.backup_policies().any(is_meant) {
                lost.entry(store).or_default().push(volume);
            }
        }
    }
    lost
}

/// The policy that a volume needs, and this system lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Missing<'a> {
    /// Its options name this one.
    Named(&'a str),
    /// It was restored or cloned, and its original had this one.
    Inherited(&'a str),
    /// It was restored or cloned under another name. Its original is gone, and had this one, which exists.
    NotAttached(&'a str),
    /// It had a backup policy at a peer.
    Backups,
}

/// Finds what a volume lacks.
pub(crate) struct PolicyCheck<'a> {
    state: &'a State,
    names: BTreeSet<&'a str>,
    volume_names: OnceCell<BTreeSet<&'a String>>,
}

impl<'a> PolicyCheck<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        let names = state.policies.values().map(|record| record.policy.name.as_str()).collect();
        Self { state, names, volume_names: OnceCell::new() }
    }

    pub(crate) fn missing<'v>(&self, volume: &'v Volume) -> Option<Missing<'v>> {
        let unknown = named_policies(&volume.labels).find(|name| !self.names.contains(name));
        let lacks_backups = volume.extra.needs_backups && !self.state.backup_policies().any(|own| own.covers(volume));
        let inherited = awaited_policies(volume).next().map(Missing::Inherited);
        let not_attached = || self.policy_of_removed_original(volume).map(Missing::NotAttached);
        unknown.map(Missing::Named).or(inherited).or_else(not_attached).or(lacks_backups.then_some(Missing::Backups))
    }

    fn policy_of_removed_original<'v>(&self, volume: &'v Volume) -> Option<&'v str> {
        let (original, policies) =
            volume.labels.get(ORIGINAL_NAME_LABEL).zip(volume.labels.get(ATTACHED_POLICIES_LABEL))?;
        let present = self.state.volumes.values().filter(|own| !own.is_removed());
        let is_gone = !self.volume_names.get_or_init(|| present.map(|own| &own.name).collect()).contains(original);
        let lacks = |name: &&str| self.state.find_policy(&(*name).into()).is_ok_and(|policy| !policy.covers(volume));
        policies.split(',').find(lacks).filter(|_| is_gone)
    }
}

pub(crate) fn without_policy(state: &State) -> impl Iterator<Item = (&Volume, Missing<'_>)> {
    let check = PolicyCheck::new(state);
    let is_in_use = |volume: &&Volume| {
        let is_left_over = volume.extra.replica.former_peer.is_some() && state.mappings_of(volume.id).next().is_none();
        volume.needs_protection()
            && !is_left_over
            && state.group_of(volume).is_none_or(|group| group.role == Role::Source)
    };
    state.volumes.values().filter(is_in_use).filter_map(move |volume| Some((volume, check.missing(volume)?)))
}
