//! Measures how long a disk is busy, and how long its operations take. The managers compare these figures to find slow disks.
//!
//! The sum of all latencies is the integral of the queue length over time, so no operation needs a time stamp.

use mdm_api::epoch::Nanos;
use mdm_api::slow::DiskLoad;
use sds_store::io::{DiskOp, DiskRequest};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskMeter {
    in_flight: u64,
    /// Time up to here is counted.
    counted_us: u64,
    /// Writes wait for space in the file system, which says nothing about the disk.
    is_paused: bool,
    load: DiskLoad,
}

impl DiskMeter {
    pub(crate) fn began(&mut self, now: Nanos, requests: &[DiskRequest]) {
        self.count_time(now);
        self.in_flight += requests.len() as u64;
        self.load.bytes += requests.iter().map(|request| transferred_bytes(&request.op)).sum::<u64>();
    }

    pub(crate) fn ended(&mut self, now: Nanos, operations: usize) {
        self.count_time(now);
        self.in_flight = self.in_flight.saturating_sub(operations as u64);
        self.load.operations += operations as u64;
    }

    pub(crate) fn set_paused(&mut self, now: Nanos, is_paused: bool) {
        self.count_time(now);
        self.is_paused = is_paused;
    }

    /// Includes the time that operations in flight have taken so far.
    pub(crate) fn load(mut self, now: Nanos) -> DiskLoad {
        self.count_time(now);
        self.load
    }

    fn count_time(&mut self, now: Nanos) {
        let passed_us = (now.0 / 1000).saturating_sub(self.counted_us);
        self.counted_us += passed_us;
        if self.in_flight > 0 && !self.is_paused {
            self.load.busy_us += passed_us;
            self.load.latency_us += passed_us * self.in_flight;
        }
    }
}

fn transferred_bytes(operation: &DiskOp) -> u64 {
    match operation {
        DiskOp::Read { length, .. } => u64::from(*length),
        DiskOp::Write { buffers, .. } => buffers.iter().map(|buffer| buffer.len() as u64).sum(),
        DiskOp::Flush | DiskOp::Discard { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use sds_store::io::{IoClass, OpId};

    use super::*;

    fn at(ms: u64) -> Nanos {
        Nanos(0).plus_ms(ms)
    }

    fn read() -> DiskRequest {
        DiskRequest { id: OpId(0), class: IoClass::Foreground, op: DiskOp::Read { offset: 0, length: 4096 } }
    }

    #[test]
    fn overlapping_operations_add_their_latencies_but_not_their_busy_time() {
        let mut meter = DiskMeter::default();
        meter.began(at(100), &[read(), read()]);
        meter.ended(at(110), 1);
        assert_eq!(meter.load(at(115)), DiskLoad { operations: 1, bytes: 8192, busy_us: 15_000, latency_us: 25_000 });
        meter.ended(at(130), 1);
        assert_eq!(meter.load(at(900)), DiskLoad { operations: 2, bytes: 8192, busy_us: 30_000, latency_us: 40_000 });
    }

    #[test]
    fn waiting_for_space_is_not_latency_of_the_disk() {
        let mut meter = DiskMeter::default();
        meter.began(at(0), &[read()]);
        meter.set_paused(at(1), true);
        meter.set_paused(at(9000), false);
        meter.ended(at(9001), 1);
        assert_eq!(meter.load(at(9001)).busy_us, 2000);
    }
}
