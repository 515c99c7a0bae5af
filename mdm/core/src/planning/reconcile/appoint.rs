//! Bringing back unavailable groups (F4, F5): after an outage, the in-sync member with the longest log leads.
//!
//! Any in-sync member holds every acknowledged write, so any would do; the longest log and the wait for all members are a
//! second line of defence, against disks that lied about a flush. Members whose log ended in a torn frame lead only when
//! all have been heard, or at least two: the frame may also be an acknowledged one
//! that has rotted, but not on two disks at once.

use std::cmp::Reverse;

use mdm_api::command::AdminCommand;
use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::copy_state::CopyState;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::timing::Timing;

use super::batch;
use crate::observed::Observed;
use crate::replicated::affected::devices_removed;
use crate::replicated::command::{Command, LeaderCommand, PgUpdate, PgUpdateKind};
use crate::replicated::limits::{PG_STARTS_MAX, PG_UPDATES_MAX};
use crate::replicated::state::{PgRecord, State};

/// Primaries for groups that have none.
pub fn propose(state: &State, observed: &Observed, timing: &Timing, now: Nanos) -> Vec<Command> {
    if observed.heartbeat_records().all(|(_, last)| last.heartbeat.tails.is_empty()) {
        return Vec::new();
    }
    let tails = Tails::of(state, observed);
    let updates = state.pgs.unled().filter_map(|record| appoint(state, observed, timing, now, &tails, record));
    batches(&updates.take(PG_STARTS_MAX).collect::<Vec<_>>())
}

pub(super) fn batches(updates: &[PgUpdate]) -> Vec<Command> {
    updates.chunks(PG_UPDATES_MAX).flat_map(|updates| batch(updates.to_vec())).collect()
}

fn appoint(
    state: &State,
    observed: &Observed,
    timing: &Timing,
    now: Nanos,
    tails: &Tails<'_>,
    record: &PgRecord,
) -> Option<PgUpdate> {
    let pg = record.config.pg;
    let reported: Vec<(DeviceId, CopyState)> = record
        .config
        .isr
        .iter()
        .filter_map(|device| Some((*device, tails.get(record, *device)?)))
        .filter(|(device, _)| state.can_lead(record, *device))
        .collect();
    let all = reported.len() == record.config.isr.len();
    if !all && observed.unavailable_ms(pg, now) < timing.report_grace_ms {
        return None;
    }
    let is_confirmed = all || reported.len() >= 2;
    let rank = |(device, tail): &(DeviceId, CopyState)| {
        let sure = !record.uncertain.contains_key(device);
        (*tail, sure, state.is_staying(*device), Reverse(*device))
    };
    let (device, _) = reported
        .into_iter()
        .filter(|(device, _)| is_confirmed || !record.uncertain.contains_key(device))
        .max_by_key(rank)?;
    let incarnation = state.sds_of(device)?.incarnation?;
    let kind = PgUpdateKind::AppointPrimary { device, incarnation };
    Some(PgUpdate { pg, epoch: record.config.epoch, kind })
}

/// To be done before devices are removed by force. Where they are all that is in sync, the first learner that is there takes their place:
/// those before the one that has most go, as an older copy has more than one that was only begun.
pub fn before_removal(state: &State, observed: &Observed, command: &AdminCommand) -> Vec<Command> {
    let given_up = devices_removed(state, command, true);
    if given_up.is_empty() || given_up.iter().any(|device| state.is_fit(*device)) {
        return Vec::new(); // Refused where they are the last copy.
    }
    let tails = Tails::of(state, observed);
    let lost = state.pgs().values().filter(|record| record.config.isr.iter().all(|device| given_up.contains(device)));
    let in_the_way = lost.filter_map(|record| {
        let there = || record.config.learners.iter().copied().filter(|device| state.is_fit(*device));
        let best = there()
            .max_by_key(|device| (tails.get(record, *device).unwrap_or(CopyState::Unreported), Reverse(*device)))?;
        let kind = PgUpdateKind::DropLearnersBefore { device: best };
        (there().next() != Some(best)).then_some(PgUpdate { pg: record.config.pg, epoch: record.config.epoch, kind })
    });
    batches(&in_the_way.collect::<Vec<_>>())
}

/// The groups that wait for this rolled-back device, and in which a learner has a longer log: each with the best such learner. The
/// log of a damaged device says nothing about its data, so it is not compared.
pub fn newer_copies(state: &State, observed: &Observed, device: DeviceId) -> Vec<(PgId, DeviceId)> {
    if !state.journals.is_rolled_back(device) {
        return Vec::new();
    }
    let tails = Tails::of(state, observed);
    let newer = |record: &PgRecord| {
        let own = tails.get(record, device)?;
        let learners = record.config.learners.iter().filter_map(|other| Some((tails.get(record, *other)?, *other)));
        let (best, learner) = learners.filter(|(tail, _)| matches!(tail, CopyState::Whole(_))).max()?;
        (best > own).then_some((record.config.pg, learner))
    };
    state.pgs.unled().filter(|record| record.config.isr == [device]).filter_map(newer).collect()
}

/// To be done before what a primary asks for. It asks to drop a learner whose way into the ISR is undecided, and that is lost: until there
/// is another configuration it has to wait for it, since it may be in already. So the learner goes.
pub fn before_change(state: &State, change: &PgChange) -> Option<Command> {
    let PgChangeKind::RemoveIsr(device) = change.kind else { return None };
    let config = state.pg(change.pg)?;
    let is_primary = config.primary == Some(change.proposer) && config.primary_incarnation == change.incarnation;
    let is_wanted = is_primary && config.epoch == change.epoch && config.learners.contains(&device);
    let update = PgUpdate { pg: change.pg, epoch: change.epoch, kind: PgUpdateKind::DropLearner { device } };
    is_wanted.then(|| Command::Leader(LeaderCommand::UpdatePgs(vec![update])))
}

/// The ends of logs that count: reported by the present process of the device's server, and after it had seen the group
/// become unavailable, or a primary that is not active yet, so that nobody has added to the log since.
pub(super) struct Tails<'a> {
    state: &'a State,
    observed: &'a Observed,
}

impl<'a> Tails<'a> {
    pub(super) fn of(state: &'a State, observed: &'a Observed) -> Self {
        Self { state, observed }
    }

    /// True if all in-sync members have said where their logs end, and none ends later than that of `device`.
    pub(super) fn has_all(&self, record: &PgRecord, device: DeviceId) -> bool {
        let tails: Option<Vec<CopyState>> = record.config.isr.iter().map(|member| self.get(record, *member)).collect();
        tails.is_some_and(|tails| tails.into_iter().max() == self.get(record, device))
    }

    fn get(&self, record: &PgRecord, device: DeviceId) -> Option<CopyState> {
        let sds = self.state.sds_of(device)?;
        let heartbeat = self.observed.heartbeat_of(sds.id, sds.incarnation?)?;
        let place =
            heartbeat.tails.binary_search_by_key(&(record.config.pg, device), |report| (report.pg, report.device));
        let tail = heartbeat.tails[place.ok()?].tail;
        (heartbeat.map_revision >= record.appointed_at).then(|| CopyState::from_tail(tail))
    }
}
