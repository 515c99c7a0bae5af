//! Keeps the queue of a slow disk short, so that nothing waits long behind other work.
//!
//! A hard disk needs two seconds for the hundreds of operations that an SSD takes at once. Such a disk gets only a few of each kind,
//! and journal frames pass them. The kernel calls many fast virtual disks rotational, so the measured cost decides.
//!
//! Such a disk takes frames much faster than it applies them. A full journal would stop all writes until a whole pass over it is
//! applied, so frames are slowed down as the journal fills.

use std::collections::{BTreeMap, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::slow::DiskLoad;
use sds_store::io::{DiskOp, DiskRequest, IoClass, OpId};

/// Operations in the kernel for each lane: clients' reads, large writes, applying, background work.
const DEPTHS: [usize; 4] = [12, 8, 8, 4];
const APPLY_LANE: usize = 2;
/// From this fill of the journal on, applying gets a deeper lane, and frames pause for so long for each further percent.
const PRESSURE_PERCENT: u64 = 40;
const APPLY_DEPTH_UNDER_PRESSURE: usize = 24;
const PAUSE_MS_PER_PERCENT: u64 = 12;
/// Well below the time after which a member without progress is dropped.
const PAUSE_MS_MAX: u64 = 500;
/// A disk is slow from this [`DiskLoad::cost_us`] on.
const SLOW_COST_US: u64 = 1000;
/// Operations over which the cost is measured. A hard disk is fast for short runs in order, so the limits go more slowly than they come.
const WINDOW_WHILE_FAST: u64 = 16;
const WINDOW_WHILE_SLOW: u64 = 256;

#[derive(Default)]
pub(super) struct DiskQueue {
    /// Foreground writes before this offset are journal frames. `None` until the store is open.
    pub(super) data_offset: Option<u64>,
    /// Its pool is one of hard disks.
    pub(super) is_hard_disk: bool,
    /// Writes that wait for space in the file system must not keep reads from their lanes.
    pub(super) is_bypassed: bool,
    /// How full the journal is. Needed only while [`Self::is_limited`].
    pub(super) journal_percent: u64,
    frames: Vec<DiskRequest>,
    frames_released_at: Nanos,
    is_slow: bool,
    /// At the start of the window.
    measured: DiskLoad,
    waiting: [VecDeque<DiskRequest>; 4],
    running: [usize; 4],
    lanes: BTreeMap<OpId, usize>,
}

impl DiskQueue {
    /// Takes new requests, and returns all that may go to the disk now.
    pub(super) fn release(&mut self, now: Nanos, new: Vec<DiskRequest>, load: DiskLoad) -> Vec<DiskRequest> {
        self.measure(load);
        let is_limited = self.is_limited();
        let Some(data_offset) = self.data_offset.filter(|_| is_limited || self.has_waiting()) else { return new };
        let mut released = Vec::new();
        for request in new {
            match lane(&request, data_offset) {
                Some(lane) => self.waiting[lane].push_back(request),
                None if matches!(request.op, DiskOp::Write { .. }) => self.frames.push(request),
                None => released.push(request),
            }
        }
        let pressure = self.journal_percent.saturating_sub(PRESSURE_PERCENT);
        for (lane, waiting) in self.waiting.iter_mut().enumerate() {
            let depth = if lane == APPLY_LANE && pressure > 0 { APPLY_DEPTH_UNDER_PRESSURE } else { DEPTHS[lane] };
            while let Some(request) = waiting.pop_front_if(|_| !is_limited || self.running[lane] < depth) {
                self.running[lane] += 1;
                self.lanes.insert(request.id, lane);
                released.push(request);
            }
        }
        // The end of an operation of that lane brings the next call.
        let pauses = is_limited && self.running[APPLY_LANE] > 0;
        let pause_ms = if pauses { (pressure * PAUSE_MS_PER_PERCENT).min(PAUSE_MS_MAX) } else { 0 };
        if !self.frames.is_empty() && now.ms_since(self.frames_released_at) >= pause_ms {
            self.frames_released_at = now;
            released.splice(..0, self.frames.drain(..));
        }
        released
    }

    pub(super) fn is_limited(&self) -> bool {
        (self.is_slow || self.is_hard_disk) && !self.is_bypassed
    }

    pub(super) fn ended(&mut self, id: OpId) {
        if let Some(lane) = self.lanes.remove(&id) {
            self.running[lane] -= 1;
        }
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.frames.is_empty() || self.waiting.iter().any(|waiting| !waiting.is_empty())
    }

    fn measure(&mut self, load: DiskLoad) {
        let window = if self.is_slow { WINDOW_WHILE_SLOW } else { WINDOW_WHILE_FAST };
        if let Some(done) = load.since(self.measured).filter(|done| done.operations >= window) {
            self.is_slow = done.cost_us() >= SLOW_COST_US;
            self.measured = load;
        }
    }
}

/// `None` for frames and discards.
fn lane(request: &DiskRequest, data_offset: u64) -> Option<usize> {
    match (request.class, &request.op) {
        (_, DiskOp::Discard { .. }) => None,
        (IoClass::Foreground, DiskOp::Write { offset, .. }) => (*offset >= data_offset).then_some(1),
        (IoClass::Foreground, _) => Some(0),
        (IoClass::Apply, _) => Some(APPLY_LANE),
        (IoClass::Background, _) => Some(3),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads(class: IoClass, ids: std::ops::Range<u64>) -> Vec<DiskRequest> {
        ids.map(|id| DiskRequest { id: OpId(id), class, op: DiskOp::Read { offset: 0, length: 4096 } }).collect()
    }

    fn load(operations: u64, busy_us: u64) -> DiskLoad {
        DiskLoad { operations, busy_us, ..DiskLoad::default() }
    }

    #[test]
    fn a_slow_disk_gets_few_of_each_kind_and_frames_pass_them_all() {
        let mut queue = DiskQueue { data_offset: Some(1 << 20), ..DiskQueue::default() };
        let slow = load(20, 100_000);
        assert_eq!(queue.release(Nanos(0), reads(IoClass::Background, 0..100), slow).len(), 4);
        assert_eq!(queue.release(Nanos(0), reads(IoClass::Foreground, 100..200), slow).len(), 12);
        let op = DiskOp::Write { offset: 4096, buffers: Vec::new(), durable: true };
        assert_eq!(
            queue.release(Nanos(0), vec![DiskRequest { id: OpId(200), class: IoClass::Foreground, op }], slow).len(),
            1
        );
        queue.ended(OpId(1));
        assert_eq!(
            queue.release(Nanos(0), Vec::new(), slow).iter().map(|request| request.id).collect::<Vec<_>>(),
            [OpId(4)]
        );
    }

    #[test]
    fn frames_pause_while_a_filling_journal_is_applied_and_never_otherwise() {
        let mut queue =
            DiskQueue { data_offset: Some(1 << 20), is_hard_disk: true, journal_percent: 60, ..DiskQueue::default() };
        let op = DiskOp::Write { offset: 4096, buffers: Vec::new(), durable: true };
        let frame = || vec![DiskRequest { id: OpId(200), class: IoClass::Foreground, op: op.clone() }];
        let mut release = |ms, new| queue.release(Nanos(0).plus_ms(ms), new, load(0, 0)).len();
        assert_eq!((release(0, frame()), release(1, frame())), (1, 1));
        assert_eq!(release(2, reads(IoClass::Apply, 0..100)), 24);
        assert_eq!((release(100, frame()), release(240, frame()), release(241, Vec::new())), (0, 0, 2));
    }

    #[test]
    fn a_disk_that_is_fast_again_gets_all_that_waited() {
        let mut queue = DiskQueue { data_offset: Some(1 << 20), ..DiskQueue::default() };
        assert_eq!(queue.release(Nanos(0), reads(IoClass::Foreground, 0..100), load(20, 2000)).len(), 100);
        assert_eq!(queue.release(Nanos(0), reads(IoClass::Foreground, 100..200), load(40, 102_000)).len(), 12);
        assert_eq!(queue.release(Nanos(0), Vec::new(), load(60, 103_000)).len(), 0);
        assert_eq!(queue.release(Nanos(0), Vec::new(), load(400, 110_000)).len(), 88);
    }
}
