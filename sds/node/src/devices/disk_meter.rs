//! Measures how long a disk is busy, and how long its operations take. The managers compare these figures to find slow disks.
//!
//! Discards are not measured: they may take long on a healthy disk, and nobody waits for them.

use mdm_api::epoch::Nanos;
use mdm_api::latency::DiskTimes;
use mdm_api::slow::DiskLoad;
use mdm_api::usage::{BUCKETS, Latency};
use sds_api::id_table::IdTable;
use sds_store::io::{DiskOp, DiskRequest, OpId};

/// How long a disk's reads and writes have taken since its device was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskHistogram {
    /// The sum for reads, in microseconds.
    pub read_us: u64,
    /// The sum for writes and flushes.
    pub write_us: u64,
    /// How many fell into each bucket of [`mdm_api::usage::BOUNDS_US`].
    pub buckets: [u64; BUCKETS],
}

#[derive(Clone, Copy, Debug)]
struct Running {
    since: Nanos,
    is_read: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct DiskMeter {
    running: IdTable<Running>,
    busy: BusyTime,
    pub(super) histogram: DiskHistogram,
    /// As of the last [`Self::take_times`].
    reported: DiskHistogram,
}

/// The sum of all latencies is the integral of the queue length over time, so it includes operations that have not ended.
#[derive(Clone, Copy, Debug, Default)]
struct BusyTime {
    in_flight: u64,
    /// Time up to here is counted.
    counted_us: u64,
    /// Writes wait for space in the file system, which says nothing about the disk.
    is_paused: bool,
    load: DiskLoad,
}

impl BusyTime {
    fn count(&mut self, now: Nanos) {
        let passed_us = (now.0 / 1000).saturating_sub(self.counted_us);
        self.counted_us += passed_us;
        if self.in_flight > 0 && !self.is_paused {
            self.load.busy_us += passed_us;
            self.load.latency_us += passed_us * self.in_flight;
        }
    }
}

impl DiskMeter {
    pub(super) fn began(&mut self, now: Nanos, requests: &[DiskRequest]) {
        self.busy.count(now);
        for request in requests {
            let (is_read, bytes) = match &request.op {
                DiskOp::Read { length, .. } => (true, u64::from(*length)),
                DiskOp::Write { buffers, .. } => (false, buffers.iter().map(|buffer| buffer.len() as u64).sum()),
                DiskOp::Flush => (false, 0),
                DiskOp::Discard { .. } => continue,
            };
            self.busy.in_flight += 1;
            self.busy.load.bytes += bytes;
            self.running.insert(request.id.0, Running { since: now, is_read });
        }
    }

    pub(super) fn ended(&mut self, now: Nanos, id: OpId) {
        let Some(running) = self.running.remove(id.0) else { return };
        self.busy.count(now);
        self.busy.in_flight -= 1;
        self.busy.load.operations += 1;
        let took_us = now.0.saturating_sub(running.since.0) / 1000;
        self.histogram.buckets[Latency::bucket(took_us)] += 1;
        *if running.is_read { &mut self.histogram.read_us } else { &mut self.histogram.write_us } += took_us;
    }

    pub(super) fn set_paused(&mut self, now: Nanos, is_paused: bool) {
        self.busy.count(now);
        self.busy.is_paused = is_paused;
    }

    /// Includes the time that operations in flight have taken so far.
    pub(super) fn load(&self, now: Nanos) -> DiskLoad {
        let mut busy = self.busy;
        busy.count(now);
        busy.load
    }

    /// The operations that have ended since the last call.
    pub(super) fn take_times(&mut self) -> DiskTimes {
        let (before, now) = (std::mem::replace(&mut self.reported, self.histogram), &self.histogram);
        let count = |bucket: usize| u32::try_from(now.buckets[bucket] - before.buckets[bucket]).unwrap_or(u32::MAX);
        let total_us = now.read_us + now.write_us - before.read_us - before.write_us;
        DiskTimes { total_us, histogram: Latency(std::array::from_fn(count)) }
    }
}

#[cfg(test)]
mod tests {
    use sds_store::io::IoClass;

    use super::*;

    fn at(ms: u64) -> Nanos {
        Nanos(0).plus_ms(ms)
    }

    fn read(id: u64) -> DiskRequest {
        DiskRequest { id: OpId(id), class: IoClass::Foreground, op: DiskOp::Read { offset: 0, length: 4096 } }
    }

    #[test]
    fn overlapping_operations_add_their_latencies_but_not_their_busy_time() {
        let mut meter = DiskMeter::default();
        meter.began(at(100), &[read(0), read(1)]);
        meter.ended(at(110), OpId(0));
        assert_eq!(meter.load(at(115)), DiskLoad { operations: 1, bytes: 8192, busy_us: 15_000, latency_us: 25_000 });
        meter.ended(at(130), OpId(1));
        assert_eq!(meter.load(at(900)), DiskLoad { operations: 2, bytes: 8192, busy_us: 30_000, latency_us: 40_000 });
    }

    #[test]
    fn waiting_for_space_is_not_latency_of_the_disk() {
        let mut meter = DiskMeter::default();
        meter.began(at(0), &[read(0)]);
        meter.set_paused(at(1), true);
        meter.set_paused(at(9000), false);
        meter.ended(at(9001), OpId(0));
        assert_eq!(meter.load(at(9001)).busy_us, 2000);
    }

    #[test]
    fn an_operation_that_many_others_overtake_keeps_its_start() {
        let mut meter = DiskMeter::default();
        meter.began(at(0), &[read(0)]);
        for id in 1..1000 {
            meter.began(at(id), &[read(id)]);
            meter.ended(at(id + 1), OpId(id));
        }
        assert_eq!(meter.take_times().mean_us(), Some(1000));
        meter.ended(at(3000), OpId(0));
        assert_eq!(meter.take_times().mean_us(), Some(3_000_000));
    }

    #[test]
    fn a_long_discard_does_not_make_a_disk_look_slow() {
        let mut meter = DiskMeter::default();
        meter.began(at(0), &[DiskRequest { op: DiskOp::Discard { offset: 0, length: 1 << 20 }, ..read(0) }]);
        meter.ended(at(2000), OpId(0));
        assert!(meter.load(at(2000)).is_none());
    }
}
