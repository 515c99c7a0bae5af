//! Policies: starts the runs that are due, and works through their queues a few volumes at a time.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{NewSnapshot, ObjectRef};
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::{PolicyId, StoragePoolId, VolumeId};
use mdm_api::model::{LOCK_LABEL, Volume};
use mdm_api::policy::{POLICY_SNAPSHOT_LABEL, Policy};

use crate::observed::Observed;
use crate::observed::groups::pool_through;
use crate::observed::runners::Next;
use crate::planning::jobs::Planner;
use crate::replicated::command::LeaderCommand;
use crate::replicated::jobs::Job;
use crate::replicated::policies::{PolicyAction, PolicyRecord, UNPLANNED, lock_s, longest_interval_s, next_run_after};
use crate::replicated::state::State;

/// Snapshots of one pool that are taken at one moment. Their writes wait for the same heartbeat.
const SNAPSHOTS_MAX: usize = 32;
/// Volumes in one other step.
const VOLUMES_MAX: usize = 256;
/// A policy gives no more jobs to a client that has so many. The rest of its places are for commands.
const JOBS_PER_RUNNER_MAX: usize = 2;
/// A volume that has waited so long for a runner counts as failed, in seconds.
const BLOCKED_S: u64 = 30;

#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    /// When this leader last proposed a scheduled run of each policy, and the policy's version then.
    begun_at: BTreeMap<PolicyId, (Nanos, u64)>,
    /// The policy that took the last step.
    last: PolicyId,
}

impl Schedule {
    /// At most one step, of each policy in turn. Several steps could make one tick long.
    pub(super) fn propose(
        &mut self,
        planner: &mut Planner<'_>,
        observed: &Observed,
        now_s: u64,
    ) -> Option<LeaderCommand> {
        let state = planner.state;
        self.begun_at.retain(|policy, _| state.policies.contains_key(policy));
        let (earlier, later): (Vec<_>, Vec<_>) = state.policies.values().partition(|own| own.policy.id <= self.last);
        later.into_iter().chain(earlier).find_map(|record| {
            let action =
                self.begin(record, planner.now, now_s).or_else(|| next_step(planner, observed, record, now_s))?;
            self.last = record.policy.id;
            Some(LeaderCommand::StepPolicy { policy: record.policy.id, version: record.version, action })
        })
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

fn next_step(
    planner: &mut Planner<'_>,
    observed: &Observed,
    record: &PolicyRecord,
    now_s: u64,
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
    let moved = state.active_jobs().flat_map(|job| job.parts()).map(|part| part.volume);
    let is_in_the_way = |job: &&Job| {
        let (store, stuck_at) = (policy.settings.store.as_deref(), planner.runners.stuck_at(job, planner.now));
        store.is_some() && (stuck_at.is_none() || stuck_at == store)
    };
    let backed_up = state.active_jobs().filter(is_in_the_way).map(|job| job.volume);
    let busy: BTreeSet<VolumeId> = moved.chain(backed_up).collect();
    let ready = record.queue.iter().filter_map(|queued| Some((covered(&queued.volume)?, queued.is_retry)));
    let ready = ready.filter(|(volume, _)| volume.cut.is_none() && !busy.contains(&volume.id));
    match &policy.settings.store {
        Some(store) => backup(planner, record, store, ready.map(|(volume, _)| volume.id), now_s),
        None => snapshots(state, observed, record, ready, now_s),
    }
}

fn kept_by_date(state: &State, policy: &Policy, volume: VolumeId) -> Vec<VolumeId> {
    let snapshots = state.policy_snapshots(policy.id, volume);
    let times_s = Vec::from_iter(snapshots.iter().map(|(_, id)| state.volumes[id].created_s));
    let kept = policy.settings.calendar.kept(&times_s);
    snapshots.into_iter().zip(kept).filter_map(|((_, id), is_kept)| is_kept.then_some(id)).collect()
}

fn snapshots<'a>(
    state: &State,
    observed: &Observed,
    record: &PolicyRecord,
    mut ready: impl Iterator<Item = (&'a Volume, bool)>,
    now_s: u64,
) -> Option<PolicyAction> {
    // A pool that cannot confirm a snapshot delays no other pool, and its writes are not held.
    let taking = record.taking.keys().filter_map(|snapshot| state.volumes.get(snapshot));
    let mut is_open: BTreeMap<StoragePoolId, bool> = taking.map(|snapshot| (snapshot.pool, false)).collect();
    let (first, is_retry) = ready.find(|(volume, _)| {
        *is_open.entry(volume.pool).or_insert_with(|| pool_through(state, observed, volume.pool) > Revision(0))
    })?;
    let others = ready.filter(|(other, is_retry)| other.pool == first.pool && !is_retry).map(|(other, _)| other.id);
    let batch = [first.id].into_iter().chain(others).take(if is_retry { 1 } else { SNAPSHOTS_MAX });
    let Policy { id, settings, .. } = &record.policy;
    let snapshot = |volume: VolumeId| {
        let number = state.policy_snapshots(*id, volume).first().map_or(0, |(newest, _)| newest.saturating_add(1));
        let mut labels = BTreeMap::from([(POLICY_SNAPSHOT_LABEL.to_owned(), format!("{id}/{number}"))]);
        if settings.is_locked {
            labels.insert(LOCK_LABEL.to_owned(), format!("+{}", lock_s(&record.policy, number, now_s)));
        }
        NewSnapshot { volume: ObjectRef(volume.to_string()), name: String::new(), labels }
    };
    Some(PolicyAction::Snapshot(batch.map(snapshot).collect()))
}

/// A job starts only when a runner is free, so its snapshot is fresh, and a thousand volumes need only a few jobs.
fn backup(
    planner: &mut Planner<'_>,
    record: &PolicyRecord,
    store: &str,
    ready: impl Iterator<Item = VolumeId>,
    now_s: u64,
) -> Option<PolicyAction> {
    let has_waited = record.policy.last_run_s.is_some_and(|last_s| last_s.abs_diff(now_s) >= BLOCKED_S)
        && !planner.runners.is_new(planner.now);
    let (mut blocked, mut choices) = (Vec::new(), BTreeMap::new());
    for volume in ready {
        let candidates = planner.allowed(planner.state.users_of(volume), None);
        let choice = choices.entry((candidates, planner.key_of(volume)));
        match choice
            .or_insert_with_key(|(candidates, key)| planner.choose(candidates, Some(store), *key, JOBS_PER_RUNNER_MAX))
        {
            Ok(runner) => return Some(PolicyAction::Backup { volume, runner: *runner }),
            Err(Next::Blocked { reason, remedy }) if has_waited && blocked.len() < VOLUMES_MAX => {
                let reason = format!("{reason}: {remedy}");
                blocked.extend((record.failed.get(&volume) != Some(&reason)).then_some((volume, reason)));
            }
            Err(_) => {}
        }
    }
    (!blocked.is_empty()).then_some(PolicyAction::Block(blocked))
}
