//! Policies: starts the runs that are due, and works through their queues one [batch](super::batches) at a time.

use std::collections::BTreeMap;

use mdm_api::command::{NewSnapshot, ObjectRef};
use mdm_api::epoch::Nanos;
use mdm_api::feature::Feature;
use mdm_api::ids::{PolicyId, VolumeId};
use mdm_api::model::LOCK_LABEL;
use mdm_api::policy::{POLICY_SNAPSHOT_LABEL, Policy, SNAPSHOT_UNSYNCED_LABEL};

use super::batches::{Batch, runner_for};
use crate::observed::syncs::SyncKey;
use crate::planning::jobs::Planner;
use crate::replicated::command::LeaderCommand;
use crate::replicated::policies::{
    PlannedSet, PolicyAction, PolicyRecord, UNPLANNED, lock_s, longest_interval_s, next_run_after,
};
use crate::replicated::state::State;

/// Volumes in one step that takes no snapshots.
const VOLUMES_MAX: usize = 256;
/// A volume that has waited so long for a runner counts as failed, in seconds.
const BLOCKED_S: u64 = 30;

/// For each policy that was looked at, the syncs that it waits for.
pub(super) type WantedSyncs = Vec<(PolicyId, Vec<SyncKey>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    /// When this leader last proposed a scheduled run of each policy, and the policy's version then.
    begun_at: BTreeMap<PolicyId, (Nanos, u64)>,
    /// The policy that took the last step.
    last: PolicyId,
}

impl Schedule {
    /// At most one step, of each policy in turn. Several steps could make one tick long.
    pub(super) fn propose(&mut self, planner: &Planner<'_>, now_s: u64) -> (Option<LeaderCommand>, WantedSyncs) {
        let (state, mut syncs) = (planner.state, WantedSyncs::new());
        self.begun_at.retain(|policy, _| state.policies.contains_key(policy));
        let (earlier, later): (Vec<_>, Vec<_>) = state.policies.values().partition(|own| own.policy.id <= self.last);
        let step = later.into_iter().chain(earlier).find_map(|record| {
            let mut wanted = Vec::new();
            let action =
                self.begin(record, planner.now, now_s).or_else(|| next_step(planner, record, now_s, &mut wanted));
            syncs.push((record.policy.id, wanted));
            let action = action?;
            self.last = record.policy.id;
            Some(LeaderCommand::StepPolicy { policy: record.policy.id, version: record.version, action })
        });
        (step, syncs)
    }

    fn begin(&mut self, record: &PolicyRecord, now: Nanos, now_s: u64) -> Option<PolicyAction> {
        let Policy { id, settings, next_run_s, last_run_s, is_paused, .. } = &record.policy;
        if *next_run_s == UNPLANNED {
            return Some(PolicyAction::Plan { next_run_s: next_run_after(settings, now_s) });
        }
        let half_s = settings.every_s / 2;
        // The clock was ahead when the run was scheduled.
        let is_too_far = *next_run_s > now_s.saturating_add(2 * longest_interval_s(settings));
        // However the clock jumps, runs keep their distance.
        let is_recent = |(at, version): &(Nanos, u64)| record.version > *version && now.ms_since(*at) < half_s * 1000;
        if *is_paused || now_s < *next_run_s && !is_too_far || self.begun_at.get(id).is_some_and(is_recent) {
            return None;
        }
        self.begun_at.insert(*id, (now, record.version));
        let is_unfinished = !(record.queue.is_empty() && record.taking.is_empty())
            && last_run_s.is_some_and(|last_s| last_s.abs_diff(now_s) >= half_s);
        let is_missed = is_unfinished || now_s >= next_run_after(settings, *next_run_s);
        Some(PolicyAction::Begin { next_run_s: next_run_after(settings, now_s + half_s), is_missed })
    }
}

/// `wanted` gets the syncs that the step waits for.
fn next_step(
    planner: &Planner<'_>,
    record: &PolicyRecord,
    now_s: u64,
    wanted: &mut Vec<SyncKey>,
) -> Option<PolicyAction> {
    let (state, policy) = (planner.state, &record.policy);
    let is_decided = |snapshot: &VolumeId| state.volumes.get(snapshot).is_none_or(|snapshot| snapshot.cut.is_none());
    if record.taking.keys().any(is_decided) {
        if !policy.settings.calendar.has_retention() {
            return Some(PolicyAction::Settle);
        }
        let decided = record.taking.iter().filter(|(snapshot, _)| is_decided(snapshot));
        let spared = decided.map(|(snapshot, queued)| (*snapshot, kept_by_date(state, policy, queued.volume)));
        return Some(PolicyAction::SettleSparing(spared.collect()));
    }
    let covered = |id: &VolumeId| state.volumes.get(id).filter(|volume| state.is_served_by(policy, volume));
    let queued = || record.queue.iter().map(|queued| queued.volume);
    let gone: Vec<VolumeId> = queued().filter(|id| covered(id).is_none()).take(VOLUMES_MAX).collect();
    if !gone.is_empty() {
        return Some(PolicyAction::Skip(gone));
    }
    queued().next()?;
    let Batch { mut sets, mut blocked } = Batch::plan(planner, record);
    let has_waited = policy.last_run_s.is_some_and(|last_s| last_s.abs_diff(now_s) >= BLOCKED_S)
        && !planner.runners.is_new(planner.now);
    if sets.is_empty() {
        blocked.retain(|(volume, reason)| has_waited && record.failed.get(volume) != Some(reason));
        blocked.truncate(VOLUMES_MAX);
        return (!blocked.is_empty()).then_some(PolicyAction::Block(blocked));
    }
    match &policy.settings.store {
        // Managers of release 0.5.0 know only the backup of one volume.
        Some(store) if !state.follows(Feature::BackupSets) => {
            let mut volumes = sets.iter().flat_map(|set| &set.volumes).copied();
            volumes.find_map(|volume| {
                Some(PolicyAction::Backup { volume, runner: runner_for(planner, volume, store).ok()? })
            })
        }
        _ if !are_synced(planner, policy.id, &mut sets, wanted) => None,
        Some(_) => Some(PolicyAction::BackUpSets(sets)),
        None => {
            Some(PolicyAction::Snapshot(sets.iter().flat_map(|set| snapshots(state, policy, set, now_s)).collect()))
        }
    }
}

/// True if every sync of the volumes has ended or has taken too long. The sets then say which have failed. Until then, `wanted` has all.
fn are_synced(planner: &Planner<'_>, policy: PolicyId, sets: &mut [PlannedSet], wanted: &mut Vec<SyncKey>) -> bool {
    let (state, runners, now, mut is_waiting) = (planner.state, planner.runners, planner.now, false);
    for set in sets {
        for volume in &set.volumes {
            let mut has_failed = false;
            for sdc in state.writers_of(&state.volumes[volume]) {
                let may_sync = !state.is_nvme_host(sdc) && runners.may_sync(sdc, now);
                let result = runners.syncs.result(policy, (sdc, *volume), now).or((!may_sync).then_some(false));
                wanted.extend((may_sync || result == Some(true)).then_some((sdc, *volume)));
                (is_waiting, has_failed) = (is_waiting || result.is_none(), has_failed || result == Some(false));
            }
            set.unsynced.extend(has_failed.then_some(*volume));
        }
    }
    if !is_waiting {
        wanted.clear();
    }
    !is_waiting
}

fn kept_by_date(state: &State, policy: &Policy, volume: VolumeId) -> Vec<VolumeId> {
    let snapshots = state.policy_snapshots(policy.id, volume);
    let times_s = Vec::from_iter(snapshots.iter().map(|(_, id)| state.volumes[id].created_s));
    let kept = policy.settings.calendar.kept(&times_s);
    snapshots.into_iter().zip(kept).filter_map(|((_, id), is_kept)| is_kept.then_some(id)).collect()
}

/// The snapshots of a set get one number, so that each level of retention keeps the same moments of all its volumes.
fn snapshots(state: &State, policy: &Policy, set: &PlannedSet, now_s: u64) -> Vec<NewSnapshot> {
    let newest = set.volumes.iter().filter_map(|volume| Some(state.policy_snapshots(policy.id, *volume).first()?.0));
    let number = newest.max().map_or(0, |newest| newest.saturating_add(1));
    let snapshot = |volume: &VolumeId| {
        let mut labels = BTreeMap::from([(POLICY_SNAPSHOT_LABEL.to_owned(), format!("{}/{number}", policy.id))]);
        if policy.settings.is_locked {
            labels.insert(LOCK_LABEL.to_owned(), format!("+{}", lock_s(policy, number, now_s)));
        }
        if set.unsynced.contains(volume) {
            labels.insert(SNAPSHOT_UNSYNCED_LABEL.to_owned(), "yes".to_owned());
        }
        NewSnapshot { volume: ObjectRef(volume.to_string()), name: String::new(), labels }
    };
    set.volumes.iter().map(snapshot).collect()
}
