//! Retries of reads that failed, block by block, before anybody is answered.
//!
//! An error affects only the blocks that have it, and none if it is transient. Data read to apply an entry, or for the checksums
//! of a page, is soon rewritten; a block that could not be read by then is lost for good, even if it was the last copy. A read
//! that a client waits for gets fewer retries: reading another copy is faster.
//!
//! If no super block can be read either, the whole device is gone, perhaps only for a moment. The store then fails as after a write
//! error, and gives up no block.
//!
//! Always true: an unreadable block among readable ones is returned as zeros, which fail its checksum unless the block really is
//! zeros; everything read here is verified before use (I21). A read fails if no block was readable.

use bytes::Bytes;
use sds_api::block::BLOCK_BYTES;
use sds_api::buf::AlignedBuf;

use crate::action::Action;
use crate::io::{DiskError, DiskOp, IoClass, OpId};
use crate::layout::SUPER_COPIES;
use crate::limits::{READ_TRIES, READ_TRIES_FOREGROUND};
use crate::operations::Operation;
use crate::store::Store;

/// Where a read is on the device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) offset: u64,
    pub(crate) length: u32,
    pub(crate) class: IoClass,
}

struct Block {
    tries: u32,
    content: Option<Bytes>,
}

/// A read that failed and is being done again.
pub(crate) struct ReadRetry {
    operation: Operation,
    place: Place,
    blocks: Vec<Block>,
    left: usize,
    /// The device was probed, because some blocks could not be read.
    is_probed: bool,
}

impl Place {
    /// The place of what is read again when it fails; the scrub has its own way, and what is written fails the device.
    pub(crate) fn of(operation: &Operation, class: IoClass, op: &DiskOp) -> Option<Self> {
        match (operation, op) {
            (
                Operation::Read(..) | Operation::PackRead(..) | Operation::JobRead(..) | Operation::Checksums(_),
                DiskOp::Read { offset, length },
            ) => Some(Self { offset: *offset, length: *length, class }),
            _ => None,
        }
    }

    fn tries_max(&self) -> u32 {
        if self.class == IoClass::Foreground { READ_TRIES_FOREGROUND } else { READ_TRIES }
    }
}

impl Store {
    /// A read has failed.
    pub(crate) fn retry_read(&mut self, operation: Operation, place: Place, out: &mut Vec<Action>) {
        let id = self.operations.fresh_id();
        let count = place.length as usize / BLOCK_BYTES;
        // Of a single block this was the first try.
        let tries = u32::from(count == 1);
        let blocks = (0..count).map(|_| Block { tries, content: None }).collect();
        self.operations.read_retries.insert(id, ReadRetry { operation, place, blocks, left: count, is_probed: false });
        for index in 0..count {
            self.read_block(id, index, place, out);
        }
    }

    /// Checks that the device still responds, unless an operation in flight will show that.
    pub fn probe_if_idle(&mut self, out: &mut Vec<Action>) {
        if self.failed.is_none() && self.operations.is_idle() {
            // The statistics of an idle device show no I/O.
            let traffic = self.operations.traffic;
            self.probe(None, out);
            self.operations.traffic = traffic;
        }
    }

    /// True if this operation in flight is a probe for which no request waits.
    pub fn is_probe(&self, id: OpId) -> bool {
        matches!(self.operations.get(id), Some(Operation::Probe { retry: None, .. }))
    }

    /// Reads a super block, to see whether the device responds at all. `retry` goes on if it does.
    pub(crate) fn probe(&mut self, retry: Option<u64>, out: &mut Vec<Action>) {
        self.probe_copy(retry, 0, self.operations.good_super_copy, out);
    }

    /// The same with this copy of the super block, after so many failures.
    pub(crate) fn probe_copy(&mut self, retry: Option<u64>, failures: usize, copy: usize, out: &mut Vec<Action>) {
        if failures.min(self.operations.failed_reads_in_a_row) >= SUPER_COPIES {
            return self.fail(DiskError::Io, out);
        }
        if failures == 2 * SUPER_COPIES {
            return self.probe_passed(retry, out); // Other reads succeed meanwhile.
        }
        let copy = copy % SUPER_COPIES;
        let offset = self.super_block.geometry.super_offsets[copy];
        let op = DiskOp::Read { offset, length: BLOCK_BYTES as u32 };
        self.operations.submit(Operation::Probe { retry, failures, copy }, IoClass::Foreground, op, out);
    }

    /// The device responds. It may have come back just now, so the unreadable blocks get one more try.
    pub(crate) fn probe_passed(&mut self, retry: Option<u64>, out: &mut Vec<Action>) {
        self.scrub.probe_passed();
        let Some(id) = retry else { return };
        let Some(retry) = self.operations.read_retries.get_mut(&id) else { return };
        let (place, unread) = (retry.place, retry.unread());
        retry.left = unread.len();
        for index in unread {
            self.read_block(id, index, place, out);
        }
    }

    fn read_block(&mut self, id: u64, index: usize, place: Place, out: &mut Vec<Action>) {
        let offset = place.offset + (index * BLOCK_BYTES) as u64;
        let op = DiskOp::Read { offset, length: BLOCK_BYTES as u32 };
        self.operations.submit(Operation::ReadRetry(id, index), place.class, op, out);
    }

    /// One of its blocks.
    pub(crate) fn block_retried(
        &mut self,
        id: u64,
        index: usize,
        result: Result<Bytes, DiskError>,
        out: &mut Vec<Action>,
    ) {
        let Some(retry) = self.operations.read_retries.get_mut(&id) else { return };
        let (place, block) = (retry.place, &mut retry.blocks[index]);
        block.tries += 1;
        if result == Err(DiskError::Io) && block.tries < place.tries_max() {
            return self.read_block(id, index, place, out);
        }
        block.content = result.ok().filter(|bytes| bytes.len() == BLOCK_BYTES);
        retry.left -= 1;
        if retry.left == 0 && !retry.is_probed && !retry.unread().is_empty() {
            retry.is_probed = true;
            return self.probe(Some(id), out);
        }
        if retry.left == 0
            && let Some(retry) = self.operations.read_retries.remove(&id)
        {
            let result = retry.joined();
            self.disk_done(retry.operation, result, out);
        }
    }
}

impl ReadRetry {
    /// The indexes of the blocks without content.
    fn unread(&self) -> Vec<usize> {
        (0..self.blocks.len()).filter(|index| self.blocks[*index].content.is_none()).collect()
    }

    fn joined(&self) -> Result<Bytes, DiskError> {
        if self.blocks.iter().all(|block| block.content.is_none()) {
            return Err(DiskError::Io);
        }
        let mut all = AlignedBuf::zeroed(self.place.length as usize);
        for (block, part) in self.blocks.iter().zip(all.chunks_exact_mut(BLOCK_BYTES)) {
            if let Some(content) = &block.content {
                part.copy_from_slice(content);
            }
        }
        Ok(all.freeze())
    }
}
