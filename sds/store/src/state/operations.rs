//! The disk operations in flight: what each is for, and the numbers that name them.

use bytes::Bytes;
use mdm_api::ids::PgId;
use sds_api::block::BLOCK_BYTES;
use sds_api::id_table::IdTable;

use crate::action::Action;
use crate::io::{DiskOp, DiskRequest, IoClass, OpId};

/// What an operation is for.
pub(crate) enum Operation {
    /// A frame of the journal.
    Frame(u64),
    /// A read for a request, with its offset.
    Read(u64, u64),
    /// A read of a pack for a request; which of its segments, and which extent of that.
    PackRead(u64, (usize, usize)),
    /// A read of journal payload for an apply job; which of its parts.
    JobRead(u64, usize),
    /// A write in place of an apply job, with the number of its blocks.
    JobWrite(u64, usize),
    /// A write of a merge or a repacking.
    Relocation(u64),
    /// A data write of a copy.
    Install(u64),
    /// A data write of a large entry.
    DirectWrite(PgId, u64),
    /// A metadata page, for its checksums.
    Checksums(u32),
    /// A step of the checkpoint.
    Checkpoint,
    /// A discard of free units.
    Discard,
    /// A read of the scrub; which of its pieces.
    Scrub(usize),
    /// A read of the journal, in search of lost blocks.
    JournalSearch,
    /// A block of a read that failed; which of its blocks.
    ReadRetry(u64, usize),
    /// A read of a super block after a read error or on an idle device, and the read that waits for its result.
    Probe { retry: Option<u64>, failures: usize, copy: usize },
}

impl Operation {
    fn is_job(&self) -> bool {
        matches!(self, Self::JobRead(..) | Self::JobWrite(..) | Self::Relocation(_))
    }

    fn is_relocation(&self) -> bool {
        matches!(self, Self::Relocation(_))
    }
}

/// Where a read is on the device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) offset: u64,
    pub(crate) length: u32,
    pub(crate) class: IoClass,
}

impl Place {
    /// The place of what is read again when it fails; the scrub and the search have their own ways, and what is written fails the device.
    fn of(operation: &Operation, class: IoClass, op: &DiskOp) -> Option<Self> {
        match (operation, op) {
            (
                Operation::Read(..) | Operation::PackRead(..) | Operation::JobRead(..) | Operation::Checksums(_),
                DiskOp::Read { offset, length },
            ) => Some(Self { offset: *offset, length: *length, class }),
            _ => None,
        }
    }
}

/// The operations in flight.
#[derive(Default)]
pub(crate) struct Operations {
    next_op: u64,
    in_flight: IdTable<(Operation, Option<Place>)>,
    next_id: u64,
    /// Reads and writes of apply jobs among them.
    of_jobs: usize,
    /// Writes of merges and repackings among those.
    of_relocations: usize,
    pub(crate) traffic: Traffic,
}

/// What was asked of the disk since the store was opened.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) reads: u64,
    pub(crate) read_bytes: u64,
    pub(crate) writes: u64,
    pub(crate) written_bytes: u64,
}

impl Traffic {
    fn read(&mut self, length: u32) {
        self.reads += 1;
        self.read_bytes += u64::from(length);
    }

    fn written(&mut self, buffers: &[Bytes]) {
        self.writes += 1;
        self.written_bytes += buffers.iter().map(|buffer| buffer.len() as u64).sum::<u64>();
    }
}

impl Operations {
    /// Operations get their numbers from this one on.
    pub(crate) fn continue_at(&mut self, next_op: u64) {
        self.next_op = next_op;
    }

    pub(crate) fn of_jobs(&self) -> usize {
        self.of_jobs
    }

    pub(crate) fn of_relocations(&self) -> usize {
        self.of_relocations
    }

    /// Hands an operation out.
    #[inline(always)]
    pub(crate) fn submit(&mut self, operation: Operation, class: IoClass, op: DiskOp, out: &mut Vec<Action>) {
        self.of_jobs += usize::from(operation.is_job());
        self.of_relocations += usize::from(operation.is_relocation());
        let place = Place::of(&operation, class, &op);
        let request = self.number(class, op);
        self.in_flight.insert(request.id.0, (operation, place));
        out.push(Action::Disk(request));
    }

    /// Names and counts an operation.
    #[inline(always)]
    pub(crate) fn number(&mut self, class: IoClass, op: DiskOp) -> DiskRequest {
        let id = OpId(self.next_op);
        self.next_op += 1;
        match &op {
            DiskOp::Read { length, .. } => self.traffic.read(*length),
            DiskOp::Write { buffers, .. } => self.traffic.written(buffers),
            DiskOp::Flush | DiskOp::Discard { .. } => {}
        }
        DiskRequest { id, class, op }
    }

    /// What an operation that has ended was for, and where it read.
    #[inline(always)]
    pub(crate) fn complete(&mut self, id: OpId) -> Option<(Operation, Option<Place>)> {
        let (operation, place) = self.in_flight.remove(id.0)?;
        self.of_jobs -= usize::from(operation.is_job());
        self.of_relocations -= usize::from(operation.is_relocation());
        Some((operation, place))
    }

    /// True if nothing but a discard is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.values().all(|(operation, _)| matches!(operation, Operation::Discard))
    }

    /// What an operation in flight is for.
    pub(crate) fn get(&self, id: OpId) -> Option<&Operation> {
        self.in_flight.get(id.0).map(|(operation, _)| operation)
    }

    /// A number for a job, a read, a copy.
    pub(crate) fn fresh_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}

/// Joins blocks that lie together on the device, and calls `write` with the offset and the blocks of each run.
#[inline]
pub(crate) fn for_each_run(blocks: impl Iterator<Item = (u64, Bytes)>, mut write: impl FnMut(u64, Vec<Bytes>)) {
    let mut start = 0;
    let mut run = Vec::new();
    for (offset, block) in blocks {
        if run.is_empty() {
            start = offset;
            run = vec![block];
        } else if offset == start + (run.len() * BLOCK_BYTES) as u64 {
            run.push(block);
        } else {
            write(std::mem::replace(&mut start, offset), std::mem::replace(&mut run, vec![block]));
        }
    }
    if !run.is_empty() {
        write(start, run);
    }
}
