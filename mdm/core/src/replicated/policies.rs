//! Policies as the state keeps them, and their arithmetic: when the next run is due, and which snapshots expire.
//!
//! Always true: retention counts snapshots or their dates, and never looks at their age, so an outage removes nothing.
//! A volume waits at most once in a policy's queue, so runs that were missed are not made up for.

use std::collections::BTreeMap;
use std::iter::successors;

use mdm_api::calendar::{DAY_S, Weekdays};
use mdm_api::command::{NewSnapshot, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{PolicyId, VolumeId};
use mdm_api::limits::LOCK_S_MAX;
use mdm_api::model::Volume;
use mdm_api::policy::{Policy, PolicySettings, PolicyView, policy_of_snapshot};
use mdm_api::replication::{Part, Role};
use serde::{Deserialize, Serialize};

use crate::State;
use crate::replicated::jobs::Runner;

/// In place of the next run, until the leader has planned it.
pub(crate) const UNPLANNED: u64 = 0;
/// Midnight of the first Sunday of 1970.
const FIRST_SUNDAY_S: u64 = 3 * 24 * 3600;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PolicyRecord {
    pub(crate) policy: Policy,
    /// The leader's steps are compare-and-set on it.
    pub(crate) version: u64,
    /// The volumes whose snapshot or backup has not begun, in order.
    pub(crate) queue: Vec<Queued>,
    /// Incomplete snapshots, each with its place in the queue.
    pub(crate) taking: BTreeMap<VolumeId, Queued>,
    /// Why the last snapshot or backup of a volume failed.
    pub(crate) failed: BTreeMap<VolumeId, String>,
    /// When the current run began, if the one before was missed.
    pub(crate) missed_s: Option<u64>,
}

impl PolicyRecord {
    /// True if volumes wait for their turn, and have not been found blocked or failing.
    pub(crate) fn has_more_to_do(&self) -> bool {
        self.queue.iter().any(|queued| !self.failed.contains_key(&queued.volume))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Queued {
    pub(crate) volume: VolumeId,
    /// Its snapshot has failed once. Its application is tried alone, so that it does not fail with others.
    pub(crate) is_retry: bool,
}

/// A step that the leader takes for a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyAction {
    /// Queues all its volumes.
    Begin {
        next_run_s: u64,
        is_missed: bool,
    },
    /// Takes these snapshots at one moment.
    Snapshot(Vec<NewSnapshot>),
    /// Records the snapshots that are complete or were abandoned, and removes expired ones.
    Settle,
    Backup {
        volume: VolumeId,
        runner: Runner,
    },
    /// These volumes stay in the queue, but something prevents their turn.
    Block(Vec<(VolumeId, String)>),
    /// The policy no longer covers these volumes.
    Skip(Vec<VolumeId>),
    /// Sets the first run of a schedule with a calendar.
    Plan {
        next_run_s: u64,
    },
    /// As `Settle`, but only for these snapshots. Each comes with the older ones that the calendar keeps.
    SettleSparing(BTreeMap<VolumeId, Vec<VolumeId>>),
    /// Takes the snapshots of all these volumes at one moment, and starts a backup of each. It succeeds `Backup`.
    BackUpSets(Vec<PlannedSet>),
}

/// Volumes of a policy that belong together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedSet {
    /// Those that are taken now.
    pub volumes: Vec<VolumeId>,
    /// Those that cannot be. Without them, the set is incomplete.
    pub absent: Vec<VolumeId>,
    /// Those of the former whose hosts could not sync their file systems.
    pub unsynced: Vec<VolumeId>,
}

/// The first scheduled time after this one. Only the leader may ask this of a schedule with a calendar.
pub(crate) fn next_run_after(settings: &PolicySettings, time_s: u64) -> u64 {
    let weekdays = settings.calendar.weekdays;
    let step_s = step_s(settings);
    let phase = (FIRST_SUNDAY_S + settings.at_s) % step_s;
    let wait_s = |local_s: u64| step_s - (local_s % step_s + step_s - phase) % step_s;
    let zone = settings.calendar.zone();
    // Each run comes with the local time for which it is planned. A time that the clocks skip may run on the next day.
    let next = |(time_s, _): &(u64, u64)| {
        let local_s = zone.local_s(*time_s);
        // Short intervals go on in the hour that clocks repeat. Long ones keep their time of day.
        if step_s <= 3600 {
            return time_s.checked_add(wait_s(local_s)).map(|run_s| (run_s, zone.local_s(run_s)));
        }
        let first_s = local_s.checked_add(wait_s(local_s)).map(|next_s| next_s.checked_sub(step_s).unwrap_or(next_s));
        let planned = successors(first_s, |local_s| local_s.checked_add(step_s));
        planned.map(|local_s| (zone.time_s(local_s), local_s)).find(|(run_s, _)| run_s > time_s)
    };
    let mut runs = successors(next(&(time_s, 0)), next);
    runs.find(|(_, local_s)| weekdays.contain(*local_s)).map_or(u64::MAX, |(run_s, _)| run_s)
}

/// A weekly run on a chosen day is a daily one that skips the other days.
fn step_s(settings: &PolicySettings) -> u64 {
    if settings.calendar.weekdays == Weekdays::default() { settings.every_s } else { settings.every_s.min(DAY_S) }
}

/// The longest time between two runs, apart from changes of the clocks.
pub(crate) fn longest_interval_s(settings: &PolicySettings) -> u64 {
    step_s(settings) + settings.calendar.weekdays.longest_gap_s()
}

/// What the log makes the next run of a new or changed schedule.
pub(crate) fn first_run(settings: &PolicySettings, at_s: u64) -> u64 {
    if settings.calendar.has_schedule() { UNPLANNED } else { next_run_after(settings, at_s) }
}

/// For each level of retention: how many snapshots it keeps, and that it takes those whose numbers are multiples of the second.
fn levels(keep: &[u32]) -> impl Iterator<Item = (u64, u64)> {
    keep.iter().scan(1, |stride: &mut u64, count| {
        let count = u64::from(*count);
        Some((count, std::mem::replace(stride, stride.saturating_mul(count))))
    })
}

/// For how many runs the snapshot of this number is kept.
pub(crate) fn lifetime_runs(keep: &[u32], number: u64) -> u64 {
    let reached = levels(keep).take_while(|(_, stride)| number.is_multiple_of(*stride));
    reached.fold(0, |runs, (count, stride)| runs.saturating_add(count.saturating_mul(stride)))
}

/// For how many seconds a new snapshot is locked: until the scheduled run that removes it.
pub(crate) fn lock_s(policy: &Policy, number: u64, now_s: u64) -> u64 {
    let PolicySettings { every_s, keep, .. } = &policy.settings;
    // The schedule is stale if the policy is paused, or the clock has jumped.
    let first_s = policy.next_run_s.checked_sub(now_s).filter(|left_s| (1..=2 * every_s).contains(left_s));
    LOCK_S_MAX.min(first_s.unwrap_or(*every_s) + (lifetime_runs(keep, number) - 1) * every_s)
}

/// Which of one volume's snapshots have expired. They come with their numbers, the newest first.
pub(crate) fn expired(keep: &[u32], snapshots: &[(u64, VolumeId)]) -> Vec<VolumeId> {
    let mut places = levels(keep).flat_map(|(count, stride)| (0..count).map(move |_| stride)).peekable();
    let has_expired =
        |(number, _): &&(u64, VolumeId)| places.next_if(|stride| number.is_multiple_of(*stride)).is_none();
    snapshots.iter().filter(has_expired).map(|(_, snapshot)| *snapshot).collect()
}

impl State {
    pub(crate) fn find_policy(&self, reference: &ObjectRef) -> Result<&Policy, CommandError> {
        let by_id = reference.0.parse().ok().and_then(|id| self.policies.get(&id));
        let found = by_id.or_else(|| self.policies.values().find(|record| record.policy.name == reference.0));
        found.map(|record| &record.policy).ok_or_else(|| {
            let message = format!("Could not find the policy '{}'", reference.0);
            CommandError::new(ErrorCode::NotFound, message, "`scli policy list` shows all")
        })
    }

    /// The snapshots that a policy has taken of a volume, with their numbers, the newest first.
    pub(crate) fn policy_snapshots(&self, policy: PolicyId, volume: VolumeId) -> Vec<(u64, VolumeId)> {
        let numbered = |snapshot: &Volume| {
            policy_of_snapshot(snapshot).filter(|(of, _)| *of == policy).map(|(_, number)| (number, snapshot.id))
        };
        let snapshots =
            self.volumes.copies_of(volume).filter(|copy| !copy.is_removed() && copy.snapshot_origin().is_some());
        let mut found = Vec::from_iter(snapshots.filter_map(numbered));
        found.sort_unstable_by(|one, other| other.cmp(one));
        found
    }

    /// True if the policy's runs include the volume now. After a failover, only the new source makes backups.
    pub(crate) fn is_served_by(&self, policy: &Policy, volume: &Volume) -> bool {
        let is_outdated = || self.group_of(volume).is_some_and(|group| group.role == Role::OutOfDate);
        policy.covers(volume) && !(policy.settings.store.is_some() && (volume.is_replica(Part::Test) || is_outdated()))
    }

    pub(crate) fn backup_policies(&self) -> impl Iterator<Item = &Policy> {
        self.policies.values().map(|record| &record.policy).filter(|policy| policy.settings.store.is_some())
    }

    /// The volumes of a policy whose last run failed, and why.
    pub(crate) fn policy_failures<'a>(
        &'a self,
        record: &'a PolicyRecord,
    ) -> impl Iterator<Item = (&'a Volume, &'a str)> {
        let failed = record.failed.iter().filter_map(|(id, reason)| Some((self.volumes.get(id)?, reason.as_str())));
        failed.filter(|(volume, _)| self.is_served_by(&record.policy, volume))
    }

    pub(crate) fn policy_views(&self) -> Vec<PolicyView> {
        let view = |record: &PolicyRecord| {
            let jobs = self.active_jobs().filter(|job| job.policy == Some(record.policy.id)).count();
            let mut view = PolicyView {
                policy: record.policy.clone(),
                pending: (record.queue.len() + record.taking.len() + jobs) as u64,
                ..PolicyView::default()
            };
            let mut failures = self.policy_failures(record).peekable();
            view.error = failures.peek().map(|(volume, why)| format!("{}: {why}", volume.name));
            view.failed = failures.count() as u64;
            view
        };
        self.policies.values().map(view).collect()
    }
}

#[cfg(test)]
mod calendar_tests;
#[cfg(test)]
mod set_tests;
#[cfg(test)]
mod store_tests;
#[cfg(test)]
mod tests;
