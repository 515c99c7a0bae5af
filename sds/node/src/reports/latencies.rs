//! Collects the times of volumes and disks, from which the managers answer `volume why-slow`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::VolumeId;
use mdm_api::io::REPORT_MS;
use mdm_api::latency::{LatencyReport, ReadWrite, SERVED_VOLUMES_MAX, ServerTimes};

use crate::devices::Devices;

#[derive(Default)]
pub(crate) struct Latencies {
    volumes: BTreeMap<VolumeId, ReadWrite<ServerTimes>>,
    next_report: Nanos,
    /// For the next heartbeat.
    report: Option<LatencyReport>,
}

impl Latencies {
    pub(crate) fn count_read(&mut self, volume: VolumeId, took_ns: u64) {
        let times = ServerTimes { requests: 1, disk_us: took_ns / 1000, copies_us: 0 };
        self.volumes.entry(volume).or_default().reads += times;
    }

    /// `append_ns`: how long the latest append to the primary's journal took. If the write waited for that disk, it is the write's own.
    pub(crate) fn count_write(&mut self, volume: VolumeId, took_ns: u64, append_ns: u64) {
        let (disk_us, copies_us) = (append_ns.min(took_ns) / 1000, took_ns.saturating_sub(append_ns) / 1000);
        self.volumes.entry(volume).or_default().writes += ServerTimes { requests: 1, disk_us, copies_us };
    }

    pub(crate) fn report(&self) -> Option<&LatencyReport> {
        self.report.as_ref()
    }

    /// To be called before each heartbeat.
    pub(crate) fn advance(&mut self, now: Nanos, devices: &mut Devices) {
        self.report = None;
        if now < self.next_report {
            return;
        }
        self.next_report = now.next_of_every(REPORT_MS);
        let mut volumes = Vec::from_iter(std::mem::take(&mut self.volumes));
        volumes.sort_by_key(|(_, times)| Reverse(times.reads.disk_us + times.writes.disk_us + times.writes.copies_us));
        volumes.truncate(SERVED_VOLUMES_MAX);
        let disks = devices.take_disk_times();
        self.report =
            Some(LatencyReport { volumes, disks: disks.filter(|(_, times)| times.operations() > 0).collect() });
    }
}
