//! What the managers and the metrics are told of the devices.

use mdm_api::capacity::{DeviceCapacity, Estimate, Packed};
use mdm_api::command::{DaemonCommand, PresentedDevice, StoreVerdict};
use mdm_api::control::DeviceReport;
use mdm_api::disk::DeviceGrowth;
use mdm_api::epoch::Nanos;
use mdm_api::health::DiskHealth;
use mdm_api::ids::DeviceId;
use mdm_api::io::{DeviceIo, IoCount};
use mdm_api::journal::{GROUP_BYTES, groups_max};
use mdm_api::latency::DiskTimes;
use mdm_api::opening::OpeningProgress;
use mdm_api::space::{UNIT_BYTES, Use};
use sds_api::block::AU_BYTES;
use sds_replica::limits::STATE_HEADER_BYTES_MAX;
use sds_store::counters::{Counters as StoreCounters, Space};
use sds_store::limits::STATES_SHARE;

use super::Devices;
use super::cx::DeviceNews;
use super::device::{Device, Open};
use super::disk_meter::DiskHistogram;
use super::settings::describe_discard_error;
use crate::process::Process;

/// A saved state needs this much for its first writer: 68 bytes, and an eighth that stays free.
const FIRST_WRITER_BYTES: usize = 77;
const _: () = assert!(GROUP_BYTES == STATES_SHARE * (STATE_HEADER_BYTES_MAX + FIRST_WRITER_BYTES) as u64);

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

impl Devices {
    pub(crate) fn presented_devices(&self, process: &Process) -> Vec<PresentedDevice> {
        self.all.keys().filter_map(|device| self.presented_device(process, *device)).collect()
    }

    fn presented_device(&self, process: &Process, device: DeviceId) -> Option<PresentedDevice> {
        let slot = self.all.get(&device)?;
        let open = slot.open()?;
        let is_moved = process.map().device(device).is_none_or(|record| record.path != slot.path);
        let is_rolled_back = open.facts.open_count <= slot.last_open_count;
        Some(PresentedDevice {
            device,
            incarnation: open.facts.incarnation,
            open_count: open.facts.open_count,
            size_bytes: open.store.space().aus_total * AU_BYTES as u64,
            verdict: if is_rolled_back { StoreVerdict::Suspect } else { open.facts.verdict.summary() },
            path: is_moved.then(|| slot.path.clone()),
            disk: slot.label.clone(),
            journal: Some(open.store.inner().journal_position()),
            is_rolled_back,
        })
    }

    /// `None` if the news is of an opening that has ended, or this process has not registered.
    pub(crate) fn command_for(&self, process: &Process, device: DeviceId, news: &DeviceNews) -> Option<DaemonCommand> {
        let (sds, incarnation) = (process.sds(), process.incarnation()?);
        let presented = || self.presented_device(process, device);
        let opening = |open_count: u64| presented().filter(|device| device.open_count == open_count);
        Some(match news.clone() {
            DeviceNews::Present(open_count) => {
                DaemonCommand::PresentDevice { sds, incarnation, device: opening(open_count)? }
            }
            DeviceNews::RolledBack(open_count) => {
                let device =
                    PresentedDevice { verdict: StoreVerdict::Suspect, is_rolled_back: true, ..opening(open_count)? };
                DaemonCommand::PresentDevice { sds, incarnation, device }
            }
            DeviceNews::Ready => DaemonCommand::DeviceReady { sds, incarnation, device: presented()? },
            DeviceNews::Refuse(reason) => DaemonCommand::DeviceRefused { sds, incarnation, device, reason },
            DeviceNews::Fail(open_count, reason) => {
                DaemonCommand::DeviceFailed { sds, incarnation, device, reason, open_count: Some(open_count) }
            }
            DeviceNews::Grown(to) => DaemonCommand::DeviceGrown { sds, incarnation, device, to },
        })
    }

    /// For the heartbeat. Lost blocks and waits for room are left to the tasks that know them.
    pub(crate) fn reports(&self, now: Nanos) -> Vec<DeviceReport> {
        let report = |(device, slot): (&DeviceId, &Device)| {
            let space = slot.open().map(|open| open.store.space()).unwrap_or_default();
            let done = slot.open().map(|open| open.store.counters()).unwrap_or_default();
            let count = |requests, bytes, time_us| IoCount { requests, bytes, time_us };
            DeviceReport {
                device: *device,
                used_bytes: (space.aus_total - space.aus_unused().min(space.aus_total)) * AU_BYTES as u64,
                free_bytes: space.aus_unused() * AU_BYTES as u64,
                problem: slot.problem(now),
                silent: slot.stalls.is_silent(),
                freed_bytes: space.aus_quarantined * AU_BYTES as u64,
                nearly_full: slot.open().is_some_and(|open| !open.store.allows(Use::IncompleteCopy)),
                places_percent: (space.records_total - space.records_free) * 100 / space.records_total.max(1),
                damage: slot.open().and_then(|open| open.store.inner().disk_damage()),
                file_system_full: slot.is_file_system_full(),
                io: DeviceIo {
                    reads: count(done.disk_reads, done.disk_read_bytes, slot.meter.histogram.read_us),
                    writes: count(done.disk_writes, done.disk_written_bytes, slot.meter.histogram.write_us),
                },
                load: slot.meter.load(now),
                is_rotational: slot.is_rotational,
                can_grow: slot.possible_growth(),
                discard_problem: slot.discard_error.map(describe_discard_error),
                health: self.health_of(slot).map(Box::new),
                latency: slot.open().map(|open| open.latency).unwrap_or_default(),
                capacity: slot.open().map(capacity).unwrap_or_default(),
                journal: slot.open().and_then(Open::journal_position),
                erasure: slot.erasure(),
                ..DeviceReport::default()
            }
        };
        // One that is being opened and has no trouble has nothing to report.
        let is_reported = |(_, slot): &(&DeviceId, &Device)| {
            slot.open().is_some() || slot.problem(now).is_some() || slot.erasure().is_some()
        };
        self.all.iter().filter(is_reported).map(report).collect()
    }

    pub(crate) fn stats(&self, now: Nanos) -> Vec<DeviceStats> {
        let stats = |(device, slot): (&DeviceId, &Device)| DeviceStats {
            device: *device,
            path: slot.path.clone(),
            store: slot.open().map(|open| (open.store.space(), open.store.counters())),
            trouble: slot.problem(now),
            latency: slot.meter.histogram,
            health: self.health_of(slot),
        };
        self.all.iter().map(stats).collect()
    }

    fn health_of(&self, slot: &Device) -> Option<DiskHealth> {
        self.disk_health.get(&slot.label.as_ref()?.serial_number).copied()
    }

    /// The devices that are being read in, each with its progress once that is worth a report.
    pub(crate) fn openings(&self, now: Nanos) -> impl Iterator<Item = (DeviceId, Option<OpeningProgress>)> {
        let opening = self.all.iter().filter(move |(_, slot)| slot.is_opening(now));
        opening.map(move |(device, slot)| (*device, slot.opening_meter.report(now)))
    }

    /// Those that threads serve in place of io_uring.
    pub(crate) fn threaded(&self) -> impl Iterator<Item = DeviceId> {
        self.all.iter().filter(|(_, slot)| slot.uses_threads).map(|(device, _)| *device)
    }

    /// The operations of each disk that have ended since the last call.
    pub(crate) fn take_disk_times(&mut self) -> impl Iterator<Item = (DeviceId, DiskTimes)> {
        self.all.iter_mut().map(|(device, slot)| (*device, slot.meter.take_times()))
    }

    /// The bytes of those journals that could not hold all groups of their pool. Managers cannot tell the journal of a grown device
    /// from its size.
    pub(crate) fn small_journals(&self, process: &Process) -> Vec<(DeviceId, u64)> {
        let small = |(id, device): (&DeviceId, &Device)| {
            let pool = process.pool_of(*id)?;
            let bytes = device.open()?.store.space().journal_total;
            (pool.local.is_some() || groups_max(bytes) < u64::from(pool.pg_count)).then_some((*id, bytes))
        };
        self.all.iter().filter_map(small).collect()
    }
}

impl Device {
    /// What it could grow to.
    fn possible_growth(&self) -> Option<DeviceGrowth> {
        let grown = self.open()?.store.geometry().grown(self.disk_bytes)?;
        Some(DeviceGrowth { disk_bytes: self.disk_bytes, size_bytes: grown.au_count * AU_BYTES as u64 })
    }
}

fn capacity(open: &Open) -> DeviceCapacity {
    let space = open.store.space();
    let estimate = open.estimate.zip(open.store.inner().sample()).map(|(begun, sample)| {
        let saving = begun.used_bytes / UNIT_BYTES * sample.saved_units / sample.units.max(1);
        Estimate { layers: sample.layers, saving_bytes: saving * UNIT_BYTES, ..begun }
    });
    DeviceCapacity {
        packed: Packed { bytes: space.aus_packed * UNIT_BYTES, unpacked_bytes: space.aus_unpacked * UNIT_BYTES },
        thick_bytes: space.aus_thick * UNIT_BYTES,
        reserved_bytes: space.aus_owed * UNIT_BYTES,
        is_overcommitted: !space.covers_reservations(),
        estimate,
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::journal::estimated_bytes;
    use mdm_api::space::UNIT_BYTES;
    use sds_store::layout::{Geometry, default_journal_bytes};

    #[test]
    fn managers_never_underestimate_the_journal_of_a_new_device() {
        for size in (20..34).map(|shift| 150 << shift) {
            let journal = default_journal_bytes(size);
            let data = Geometry::new(size, journal).unwrap().au_count * UNIT_BYTES;
            assert!((journal..=journal + journal / 50).contains(&estimated_bytes(data)), "{size}");
        }
    }
}
