//! What the server says of itself: heartbeats, metrics, and the figures for tests and the simulator.

use mdm_api::control::{DeviceReport, Heartbeat, HeartbeatExtra, LOST_LAYERS_MAX, ResyncReport, TailReport};
use mdm_api::damage::STANDBY_LOSSES_MAX;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use mdm_api::recollection::Recollection;
use mdm_api::recovery::Leftovers;
use sds_replica::Role;
use sds_store::store::Store;

use super::Node;
use crate::limits::ORPHANS_REPORTED_MAX;
use crate::reports::coding::coding_reports;
use crate::reports::layer_use::led_bytes;
use crate::reports::recollection::recollection;
use crate::reports::stats::Stats;
use crate::tasks::losses::lost_counts;

impl Node {
    /// To be called with each heartbeat: counts a little more of what layers take, and closes a period of latencies if one is over.
    pub fn count_layers(&mut self, now: Nanos) {
        self.layer_uses.advance(now, &self.state);
        self.local_uses.advance(now, &self.state);
        self.latencies.advance(now, &mut self.state.devices);
        self.gains.advance(now, &self.state);
        self.estimates.advance(&self.state);
        self.state.devices.end_step();
    }

    /// A manager has connected, and has missed the batches so far.
    pub(super) fn repeat_reports(&mut self) {
        self.layer_uses.repeat();
        self.gains.repeat();
    }

    /// True once after an awaited change of the fence status: the next heartbeat should be sent now.
    pub fn report_is_due(&mut self) -> bool {
        self.fences.report_is_due()
    }

    /// What is reported to every MDM, every `heartbeat_ms`.
    pub fn heartbeat(&self, now: Nanos) -> Heartbeat {
        let state = &self.state;
        let extra = HeartbeatExtra {
            backlog: self.tidying.backlog(state),
            memory: self.state.devices.memory(),
            leftovers: self.leftovers(),
            gains: self.gains.told().cloned().map(Box::new),
            coding: coding_reports(state, &self.coding),
            coding_estimates: self.estimates.complete(),
            local_groups: self.local_uses.told().to_vec(),
            silent_peers: state
                .groups
                .context()
                .map_or_else(Vec::new, |own| state.peers.owing(&state.process, &own.leases)),
            small_journals: self.state.devices.small_journals(&state.process),
            threaded_devices: Some(self.state.devices.threaded().collect()),
            dead_after_ms: Some(self.timing().dead_after_ms),
            opening_progress: self
                .state
                .devices
                .openings(now)
                .filter_map(|(id, progress)| Some((id, progress?)))
                .collect(),
            ..HeartbeatExtra::default()
        };
        let mut heartbeat = Heartbeat {
            sds: self.state.process.sds(),
            incarnation: self.incarnation(),
            map_revision: self.map().revision(),
            fenced_through: self.fences.through(),
            dropped: self.drops.report(state),
            devices: self.device_reports(now),
            tails: Vec::new(),
            resync: Vec::new(),
            unreachable: state.unreachable_servers(now),
            leases_with: self.state.peers.leases_with(now, self.state.process.timing().lease_ms),
            wall_s: 0,
            keeps_snapshots: true,
            leads_in_doubt: true,
            comparisons: self.comparisons.reports(state),
            blank_disks: None,
            layers: self.layer_uses.told().cloned(),
            emptied: self.tidying.emptied(state),
            slow_peers: self.state.peers.slow(now),
            paths: Default::default(),
            opening: self.state.devices.openings(now).map(|(id, _)| id).collect(),
            latencies: self.latencies.report().cloned(),
            is_stopping: self.state.process.is_stopping(),
            extra,
        };
        for (pg, device, group) in self.state.groups.reported() {
            let status = group.replica().status();
            if group.is_unled(device) {
                heartbeat.tails.push(TailReport { pg, device, tail: group.copy_state().to_tail() });
            } else if status.role == Role::Primary {
                heartbeat.resync.push(ResyncReport {
                    pg,
                    chunks_total: status.resync.iter().map(|learner| learner.layers_total).sum(),
                    chunks_done: status.resync.iter().map(|l| l.layers_total.saturating_sub(l.layers_left)).sum(),
                    bytes_done: status.resync.iter().map(|learner| learner.bytes_copied).sum(),
                });
            }
        }
        heartbeat
    }

    fn device_reports(&self, now: Nanos) -> Vec<DeviceReport> {
        let (mut reports, mut lost) = (self.state.devices.reports(now), lost_counts(&self.state));
        for report in &mut reports {
            let lost = lost.remove(&report.device).unwrap_or_default();
            report.full = self.credit.is_full(report.device);
            report.local_bytes = self.local_uses.of_device(report.device).min(report.used_bytes);
            report.copies_wait = self.credit.copies_wait(report.device);
            report.lost_blocks = lost.led.values().sum();
            report.lost_in = lost.led.keys().copied().take(LOST_LAYERS_MAX).collect();
            report.standby_losses = lost.standby_losses().take(STANDBY_LOSSES_MAX).collect();
        }
        reports
    }

    fn leftovers(&self) -> Leftovers {
        let damaged = self.state.groups.iter().filter(|(.., group)| group.replica().lost_blocks() > 0);
        let mut leftovers = Leftovers {
            damaged_groups: damaged.filter(|(.., group)| group.replica().role().leads()).map(|(pg, ..)| pg).collect(),
            ..Leftovers::default()
        };
        leftovers.orphans.clone_from(self.orphans.reported());
        for (vtree, bytes) in self.unlisted.orphans(&self.state) {
            if leftovers.orphans.len() < ORPHANS_REPORTED_MAX || leftovers.orphans.contains_key(&vtree) {
                *leftovers.orphans.entry(vtree).or_default() += bytes;
            }
        }
        leftovers
    }

    /// The metrics of this moment.
    pub fn stats(&self) -> Stats {
        Stats::of(&self.state, &self.counters, self.tidying.backlog(&self.state))
    }

    /// Everything that it knows and has. A server that has just started has no map here: [`crate::MapStore`] adds the stored one.
    pub fn recollection(&self) -> Recollection {
        recollection(&self.state)
    }

    /// The replicas of this process: group, device, status.
    pub fn replicas(&self) -> impl Iterator<Item = (PgId, DeviceId, sds_replica::Status)> {
        self.state.groups.iter().map(|(pg, device, group)| (pg, device, group.replica().status()))
    }

    /// Replicas that had an event in the last step; one may be named more than once.
    pub fn stepped(&self) -> &[(PgId, DeviceId)] {
        self.state.groups.stepped()
    }

    pub fn replica(&self, pg: PgId, device: DeviceId) -> Option<&sds_replica::Replica> {
        self.state.groups.replica(pg, device)
    }

    /// Describes the work in progress on each open device, for diagnosing a stall.
    pub fn describe_stores(&self) -> Vec<String> {
        let open = self.state.devices.all_open();
        open.map(|(device, open)| format!("{device}: {}", open.store().describe())).collect()
    }

    /// Replicas that serve as primaries.
    pub fn leaders(&self) -> impl Iterator<Item = (PgId, DeviceId, &sds_replica::Replica)> {
        let all = self.state.groups.iter().map(|(pg, device, group)| (pg, device, group.replica()));
        all.filter(|(.., replica)| replica.role() == Role::Primary)
    }

    /// The replicas of one group.
    pub fn replicas_of(&self, pg: PgId) -> impl Iterator<Item = (DeviceId, &sds_replica::Replica)> {
        let devices = self.state.groups.of_pg(pg);
        devices.into_iter().filter_map(move |device| Some((device, self.replica(pg, device)?)))
    }

    /// True if the replica would answer a read that had its bytes in hand at this moment (I13).
    pub fn may_answer_reads(&self, now: Nanos, pg: PgId, device: DeviceId) -> bool {
        let (Some(replica), Some(context)) = (self.replica(pg, device), self.state.groups.context()) else {
            return false;
        };
        replica.may_answer_reads(now, context)
    }

    /// For observers: true if a write waits for credit.
    pub fn waits_for_credit(&self) -> bool {
        self.state.groups.context().is_some_and(|context| context.credits.has_waiters())
    }

    /// For observers: a replica whose write waits for credit that is there. Between events there is none.
    pub fn missed_credit(&self) -> Option<(PgId, DeviceId)> {
        let context = self.state.groups.context().filter(|context| context.credits.has_waiters())?;
        let missed = self.state.groups.iter().find(|(_, _, group)| group.replica().has_missed_credit(context));
        missed.map(|(pg, device, _)| (pg, device))
    }

    /// The layers that the present stores have visited since they were opened: the measure of their work.
    pub fn layers_visited(&self) -> u64 {
        self.state.devices.layers_visited()
    }

    /// For observers: the stores of its open devices.
    pub fn open_stores(&self) -> impl Iterator<Item = (DeviceId, &Store)> {
        self.state.devices.all_open().map(|(device, open)| (device, open.store().inner()))
    }

    /// For observers: true if a device is deleting its copy of a group that it has left.
    pub fn is_deleting_former_copy(&self, pg: PgId, device: DeviceId) -> bool {
        self.state.devices.open(device).is_some_and(|open| open.store().is_forgetting_group(pg))
            && self.state.groups.replica(pg, device).is_none_or(|replica| replica.role() == sds_replica::Role::Idle)
    }

    /// For observers: says which work has passed its limit (I45).
    pub fn excess_work(&self) -> Option<String> {
        self.state.devices.excess_work(&self.state.process)
    }

    /// The space that a tree takes in the groups led here, counted now. The simulator compares the reported figures with it.
    pub fn led_bytes(&self, vtree: VtreeId) -> u64 {
        led_bytes(&self.state, vtree)
    }
}
