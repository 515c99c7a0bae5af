//! Reports of a server: heartbeats for the metadata manager, and metrics.

use std::collections::BTreeMap;

use mdm_api::backlog::Backlog;
use mdm_api::coding::CodingReport;
use mdm_api::control::{DeviceReport, Heartbeat, HeartbeatExtra, LOST_LAYERS_MAX, ResyncReport, TailReport};
use mdm_api::damage::STANDBY_LOSSES_MAX;
use mdm_api::epoch::Nanos;
use mdm_api::health::DiskHealth;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::io::{DeviceIo, IoCount};
use mdm_api::memory::MemoryReport;
use mdm_api::space::Use;
use sds_api::block::{AU_BYTES, BLOCK_BYTES};
use sds_api::client::{ClientError, ClientOperation};
use sds_replica::Role;
use sds_store::counters::{Counters as StoreCounters, Space};

use crate::devices::{Device, Open};
use crate::disk_meter::DiskHistogram;
use crate::lost_blocks::LostCounts;
use crate::node::Node;
use crate::shares::allows;

/// Upper ends of the latency buckets in nanoseconds; one more bucket is for the rest.
const LATENCY_BOUNDS_NS: [u64; 12] = [
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    10_000_000,
    50_000_000,
    200_000_000,
    1_000_000_000,
    5_000_000_000,
];

/// Upper ends of the latency buckets of [`OperationStats`], in nanoseconds.
pub fn latency_bounds_ns() -> &'static [u64] {
    &LATENCY_BOUNDS_NS
}

/// What clients ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    Read,
    Write,
    /// Zeroing and trimming.
    Zero,
    /// Which blocks hold data.
    Status,
}

impl OperationKind {
    /// All of them, in the order of [`Stats::operations`].
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Zero, Self::Status];

    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Zero => "zero",
            Self::Status => "status",
        }
    }

    pub(crate) fn of(operation: &ClientOperation) -> Self {
        match operation {
            ClientOperation::Read { .. } => Self::Read,
            ClientOperation::Write { .. } | ClientOperation::CompareWrite { .. } => Self::Write,
            ClientOperation::Zero { .. } => Self::Zero,
            ClientOperation::Status { .. } | ClientOperation::Changed { .. } => Self::Status,
        }
    }
}

/// Metrics of one kind of operation since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationStats {
    /// Served.
    pub count: u64,
    /// Bytes asked for in them.
    pub bytes: u64,
    /// Nanoseconds from request to answer, summed.
    pub total_ns: u64,
    /// How many took at most each of [`latency_bounds_ns`] and more than the one before; the last: longer than all.
    pub buckets: [u64; LATENCY_BOUNDS_NS.len() + 1],
}

/// Counts since the start.
#[derive(Default)]
pub(crate) struct Counters {
    operations: [OperationStats; 4],
    retries: u64,
    wrong_primary: u64,
    errors: u64,
    pub(crate) secondary_reads: u64,
    pub(crate) fast_reads: u64,
    pub(crate) bad_blocks: u64,
    pub(crate) repaired_blocks: u64,
    pub(crate) device_failures: u64,
    pub(crate) peer_messages: u64,
    pub(crate) strange_messages: u64,
    pub(crate) map_wanted: u64,
}

impl Counters {
    pub(crate) fn served(&mut self, kind: OperationKind, bytes: u32, took_ns: u64) {
        let stats = &mut self.operations[kind as usize];
        stats.count += 1;
        stats.bytes += u64::from(bytes);
        stats.total_ns += took_ns;
        let bucket = LATENCY_BOUNDS_NS.iter().position(|bound| took_ns <= *bound);
        stats.buckets[bucket.unwrap_or(LATENCY_BOUNDS_NS.len())] += 1;
    }

    pub(crate) fn reads(&self) -> &OperationStats {
        &self.operations[OperationKind::Read as usize]
    }

    pub(crate) fn refused(&mut self, error: &ClientError) {
        match error {
            ClientError::Retry => self.retries += 1,
            ClientError::WrongPrimary(_) => self.wrong_primary += 1,
            _ => self.errors += 1,
        }
    }
}

/// A device, for metrics.
#[derive(Clone, Debug)]
pub struct DeviceStats {
    pub device: DeviceId,
    pub path: String,
    /// Room and counters while it is open.
    pub store: Option<(Space, StoreCounters)>,
    /// Why it is of no use, if it is not.
    pub trouble: Option<String>,
    pub latency: DiskHistogram,
    pub health: Option<DiskHealth>,
}

/// Everything that metrics show.
#[derive(Clone, Debug)]
pub struct Stats {
    /// By kind, in the order of [`OperationKind::ALL`].
    pub operations: [OperationStats; 4],
    /// Reads among them that a secondary served.
    pub secondary_reads: u64,
    /// Reads among them that needed no step of a replica.
    pub fast_reads: u64,
    /// Requests answered with "try again".
    pub retries: u64,
    /// Requests sent to the wrong server.
    pub wrong_primary: u64,
    /// Requests refused for other reasons.
    pub errors: u64,
    /// Requests under way.
    pub requests: usize,
    /// Clients with open volumes.
    pub clients: usize,
    /// Volumes open on connections.
    pub handles: usize,
    /// Connections to other servers that are up.
    pub peers: usize,
    /// Of these, servers that are not being asked for leases.
    pub quiet_peers: usize,
    /// Frames sent to replicas elsewhere; one may serve many groups.
    pub peer_messages: u64,
    /// Writes that had to wait for credit.
    pub credit_waits: sds_replica::CreditWaits,
    /// Messages of replicas that are not where they should be.
    pub strange_messages: u64,
    /// Times a replica heard of a configuration that the map did not have yet.
    pub map_wanted: u64,
    /// Blocks without a good copy on the device that was read.
    pub bad_blocks: u64,
    /// Of these, those that a peer's copy took the place of.
    pub repaired_blocks: u64,
    /// Devices that failed.
    pub device_failures: u64,
    /// Replicas by role: idle, learner, secondary, activating, primary, failed.
    pub roles: [usize; 6],
    /// Layers still to copy to learners of groups led here.
    pub resync_layers_left: u64,
    /// Bytes copied to them.
    pub resync_bytes: u64,
    /// Bytes copied to learners since the start.
    pub resync_bytes_total: u64,
    pub backlog: Backlog,
    pub memory: MemoryReport,
    /// The most layers that one step has visited (I45).
    pub step_layers_max: u64,
    pub devices: Vec<DeviceStats>,
    /// The map's revision.
    pub map_revision: u64,
    /// True once this process has registered and follows a current map.
    pub in_service: bool,
}

impl Node {
    /// To be called with each heartbeat: counts a little more of what layers take, and closes a period of latencies if one is over.
    pub fn count_layers(&mut self, now: Nanos) {
        self.layer_report.advance(now, &self.map, &mut self.devices);
        self.latencies.advance(now, &mut self.devices);
        let mut gains = std::mem::take(&mut self.gains);
        gains.advance(now, self);
        self.gains = gains;
        self.advance_coding_estimates();
        self.count_step();
    }

    /// A manager has connected, and has missed the batches so far.
    pub(crate) fn repeat_reports(&mut self) {
        self.layer_report.repeat();
        self.gains.repeat();
    }

    /// What is reported to every MDM, every `heartbeat_ms`.
    pub fn heartbeat(&self, now: Nanos) -> Heartbeat {
        let mut extra = HeartbeatExtra {
            backlog: self.backlog(),
            memory: self.memory.report,
            leftovers: self.leftovers(),
            gains: self.gains.told().cloned().map(Box::new),
            coding: self.coding_reports(),
            coding_estimates: self.coding_estimates(),
            small_journals: self.small_journals(),
            threaded_devices: Some(
                self.devices.iter().filter(|(_, slot)| slot.uses_threads).map(|(id, _)| *id).collect(),
            ),
            dead_after_ms: Some(self.timing().dead_after_ms),
            ..HeartbeatExtra::default()
        };
        let opening = || self.devices.iter().filter(|(_, slot)| slot.is_opening(now));
        extra.opening_progress =
            opening().filter_map(|(id, slot)| Some((*id, slot.opening_meter.report(now)?))).collect();
        let mut heartbeat = Heartbeat {
            sds: self.settings.sds,
            incarnation: self.incarnation(),
            map_revision: self.map.revision(),
            fenced_through: self.fences.through,
            dropped: self.dropped(),
            devices: self.device_reports(now),
            tails: Vec::new(),
            resync: Vec::new(),
            unreachable: self.unreachable_servers(now),
            leases_with: self.peers.leases_with(now, self.settings.timing.lease_ms),
            wall_s: 0,
            keeps_snapshots: true,
            leads_in_doubt: true,
            comparisons: self.comparison_reports(),
            blank_disks: None,
            layers: self.layer_report.told().cloned(),
            emptied: self.emptied(),
            slow_peers: self.peers.round_trips.slow_peers(now),
            paths: Default::default(),
            opening: opening().map(|(id, _)| *id).collect(),
            latencies: self.latencies.report.clone(),
            is_stopping: self.is_stopping,
            extra,
        };
        for (pg, device, group) in self.groups.reported() {
            let status = group.replica.status();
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

    /// The replicas of this process: group, device, status.
    pub fn replicas(&self) -> impl Iterator<Item = (PgId, DeviceId, sds_replica::Status)> {
        self.groups.iter().map(|(pg, device, group)| (pg, device, group.replica.status()))
    }

    /// Replicas that had an event in the last step; one may be named more than once.
    pub fn stepped(&self) -> &[(PgId, DeviceId)] {
        &self.stepped
    }

    pub fn replica(&self, pg: PgId, device: DeviceId) -> Option<&sds_replica::Replica> {
        self.groups.get(pg, device).map(|group| &group.replica)
    }

    /// Describes the work in progress on each open device, for diagnosing a stall.
    pub fn describe_stores(&self) -> Vec<String> {
        let open = self.devices.iter().filter_map(|(device, slot)| Some((device, slot.open()?)));
        open.map(|(device, open)| format!("{device}: {}", open.store.describe())).collect()
    }

    /// Replicas that serve as primaries.
    pub fn leaders(&self) -> impl Iterator<Item = (PgId, DeviceId, &sds_replica::Replica)> {
        let all = self.groups.iter().map(|(pg, device, group)| (pg, device, &group.replica));
        all.filter(|(.., replica)| replica.role() == Role::Primary)
    }

    /// The replicas of one group.
    pub fn replicas_of(&self, pg: PgId) -> impl Iterator<Item = (DeviceId, &sds_replica::Replica)> {
        let devices = self.groups.of_pg(pg);
        devices.into_iter().filter_map(move |device| Some((device, self.replica(pg, device)?)))
    }

    /// True if the replica would answer a read that had its bytes in hand at this moment (I13).
    pub fn may_answer_reads(&self, now: Nanos, pg: PgId, device: DeviceId) -> bool {
        let (Some(replica), Some(context)) = (self.replica(pg, device), &self.context) else { return false };
        replica.may_answer_reads(now, context)
    }

    /// Empty without erasure coding.
    fn coding_reports(&self) -> Vec<(DeviceId, CodingReport)> {
        let mut reports = BTreeMap::<DeviceId, CodingReport>::new();
        for (device, open) in self.devices.iter().filter_map(|(device, slot)| Some((*device, slot.open()?))) {
            let store = open.store.inner();
            if store.shard_bytes() > 0 || store.has_stripes() {
                let scheme = self.map.device(device).and_then(|own| self.map.storage_pool(own.pool)?.scheme());
                let report = reports.entry(device).or_default();
                (report.shard_bytes, report.coded_bytes) = (store.shard_bytes(), store.coded_bytes());
                report.outdated_bytes = store.coded_bytes() - scheme.map_or(0, |own| store.coded_bytes_with(own));
                (report.has_stripes, report.packed) = (store.has_stripes(), store.packed_stripes());
            }
        }
        for (device, stripes) in self.stripes() {
            let rebuilt_bytes = stripes.counters().rebuilt_pages * BLOCK_BYTES as u64;
            if rebuilt_bytes > 0 {
                reports.entry(device).or_default().rebuilt = Some((stripes.pool(), rebuilt_bytes));
            }
            for (pg, progress) in stripes.progress().filter(|(_, progress)| *progress != Default::default()) {
                let report = reports.entry(device).or_default();
                report.layers_due += progress.layers_due;
                report.refused_groups += u64::from(progress.is_refused);
                report.lost_stripes.extend((progress.lost_stripes > 0).then_some((pg, progress.lost_stripes)));
            }
        }
        reports.into_iter().collect()
    }

    fn device_reports(&self, now: Nanos) -> Vec<DeviceReport> {
        let lost = self.lost_blocks();
        let report = |(device, slot): (&DeviceId, &Device)| {
            let space = slot.open().map(|open| open.store.space()).unwrap_or_default();
            let done = slot.open().map(|open| open.store.counters()).unwrap_or_default();
            let count = |requests, bytes, time_us| IoCount { requests, bytes, time_us };
            let standby_losses = lost.get(device).into_iter().flat_map(LostCounts::standby_losses);
            let lost = lost.get(device).into_iter().flat_map(|counts| &counts.led);
            DeviceReport {
                device: *device,
                used_bytes: (space.aus_total - space.aus_unused().min(space.aus_total)) * AU_BYTES as u64,
                free_bytes: space.aus_unused() * AU_BYTES as u64,
                problem: slot.problem(now),
                silent: slot.stalls.is_silent(),
                full: self.is_full(*device),
                freed_bytes: space.aus_quarantined * AU_BYTES as u64,
                copies_wait: self.copies_wait(*device),
                nearly_full: slot.open().is_some_and(|open| !allows(Use::IncompleteCopy, &space, open.store.primaries)),
                places_percent: (space.records_total - space.records_free) * 100 / space.records_total.max(1),
                lost_blocks: lost.clone().map(|(_, blocks)| blocks).sum(),
                lost_in: lost.map(|(layer, _)| *layer).take(LOST_LAYERS_MAX).collect(),
                standby_losses: standby_losses.take(STANDBY_LOSSES_MAX).collect(),
                damage: slot.open().and_then(|open| open.store.inner().disk_damage()),
                file_system_full: slot.is_file_system_full(),
                io: DeviceIo {
                    reads: count(done.disk_reads, done.disk_read_bytes, slot.meter.histogram.read_us),
                    writes: count(done.disk_writes, done.disk_written_bytes, slot.meter.histogram.write_us),
                },
                load: slot.meter.load(now),
                is_rotational: slot.is_rotational,
                can_grow: slot.possible_growth(),
                discard_problem: slot.discard_error.map(crate::discards::describe),
                health: self.health_of(slot).map(Box::new),
                latency: slot.open().map(|open| open.latency).unwrap_or_default(),
                capacity: slot.open().map(crate::capacity::report).unwrap_or_default(),
                journal: slot.open().and_then(Open::journal_position),
                erasure: slot.erasure(),
            }
        };
        // One that is being opened and has no trouble has nothing to report.
        let is_reported = |(_, slot): &(&DeviceId, &Device)| {
            slot.open().is_some() || slot.problem(now).is_some() || slot.erasure().is_some()
        };
        self.devices.iter().filter(is_reported).map(report).collect()
    }

    /// The metrics of this moment.
    pub fn stats(&self) -> Stats {
        let mut roles = [0; 6];
        let (mut resync_layers_left, mut resync_bytes) = (0, 0);
        for (_, _, group) in self.groups.iter() {
            let status = group.replica.status();
            roles[role_index(status.role)] += 1;
            resync_layers_left += status.resync.iter().map(|learner| learner.layers_left).sum::<u64>();
            resync_bytes += status.resync.iter().map(|learner| learner.bytes_copied).sum::<u64>();
        }
        let c = &self.counters;
        Stats {
            operations: c.operations,
            secondary_reads: c.secondary_reads,
            fast_reads: c.fast_reads,
            retries: c.retries,
            wrong_primary: c.wrong_primary,
            errors: c.errors,
            requests: self.clients.requests(),
            clients: self.clients.count(),
            handles: self.clients.handles(),
            peers: self.peers.up_count(),
            quiet_peers: self.context.as_ref().map_or(0, |context| self.peers.quiet_count(&context.leases)),
            peer_messages: c.peer_messages,
            credit_waits: self.context.as_ref().map(|context| context.credits.waits).unwrap_or_default(),
            strange_messages: c.strange_messages,
            map_wanted: c.map_wanted,
            bad_blocks: c.bad_blocks,
            repaired_blocks: c.repaired_blocks,
            device_failures: c.device_failures,
            roles,
            resync_layers_left,
            resync_bytes,
            resync_bytes_total: self
                .context
                .as_ref()
                .map_or(0, |context| context.resync.values().map(|budget| budget.copied).sum()),
            devices: self
                .devices
                .iter()
                .map(|(device, slot)| slot.stats(*device, self.health_of(slot), self.now))
                .collect(),
            backlog: self.backlog(),
            memory: self.memory.report,
            step_layers_max: self.slices.step_layers_max,
            map_revision: self.map.revision().0,
            in_service: self.context.is_some() && self.is_current(),
        }
    }
}

fn role_index(role: Role) -> usize {
    match role {
        Role::Idle => 0,
        Role::Learner => 1,
        Role::Secondary => 2,
        Role::Activating(_) => 3,
        Role::Primary => 4,
        Role::Failed => 5,
    }
}
