//! The change log: a checkpoint appends what small writes have changed, and leaves their metadata pages as they are.
//!
//! Such a page is *stale*. Its newer checksums stay in memory, so only an opening and the scrub read the log. A *sweep*
//! rewrites all stale pages in their order, as fast as the log grows. The tail then moves to where the sweep began.
//!
//! Always true (I55): a change only adds or overwrites a block. Whatever frees space rewrites its page, so a stale page
//! never names a unit that something else has.

use sds_api::blockmap::BlockMap;

use crate::bit_set::BitSet;
use crate::change_log::block::{CHANGES_PER_BLOCK, Change, LogBlock, LogRoot};
use crate::layer::BlockChecksums;
use crate::meta::MetaWrite;
use crate::superblock::SuperBlock;
use crate::table::PER_PAGE;

/// With more changes, a page takes less space than their two copies in the log.
const CHANGES_PER_PAGE_MAX: usize = CHANGES_PER_BLOCK / 2;
/// The log uses a block of its ring for so many written pages. That bounds its memory, and its part of an opening.
const PAGES_PER_BLOCK: u64 = 3;
const CAPACITY_MIN: u64 = 64;

#[derive(Clone, Copy)]
struct NewChecksum {
    record: u8,
    block: u8,
    checksum: u32,
}

#[derive(Clone, Copy)]
struct Sweep {
    /// The head when it began.
    start: u64,
    page: u64,
}

#[derive(Default)]
pub(crate) struct ChangeLog {
    /// As the last finished checkpoint has left it.
    durable: LogRoot,
    /// With the blocks of a running checkpoint.
    head: u64,
    /// The next checkpoint moves the tail here.
    next_tail: u64,
    /// A block before this position is damaged.
    damaged_before: u64,
    unwritten: Vec<Change>,
    by_page: Vec<Vec<NewChecksum>>,
    checksum_count: usize,
    stale: BitSet,
    sweep: Option<Sweep>,
}

impl ChangeLog {
    pub(crate) fn new(root: LogRoot) -> Self {
        Self { durable: root, head: root.head, next_tail: root.tail, ..Self::default() }
    }

    pub(crate) fn durable(&self) -> LogRoot {
        self.durable
    }

    /// The changes that wait for a checkpoint.
    pub(crate) fn unwritten(&self) -> usize {
        self.unwritten.len()
    }

    /// Lists have a third of their space unused, on average.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&self.by_page[..]) + self.checksum_count * size_of::<NewChecksum>() * 3 / 2
    }

    /// False if the page should be rewritten for so many more changes.
    pub(crate) fn takes(&self, page: u32, count: usize) -> bool {
        let of_page = self.by_page.get(page as usize).map_or(0, Vec::len);
        let end = self.head + (self.unwritten.len() + count).div_ceil(CHANGES_PER_BLOCK) as u64;
        of_page + count <= CHANGES_PER_PAGE_MAX && end - self.durable.tail <= self.durable.blocks
    }

    pub(crate) fn append(&mut self, change: Change) {
        self.remember(&change);
        self.unwritten.push(change);
    }

    /// Makes its page stale.
    pub(crate) fn remember(&mut self, change: &Change) {
        let page = (change.slot / PER_PAGE) as usize;
        if page >= self.by_page.len() {
            self.by_page.resize_with(page + 1, Vec::new);
        }
        let record = (change.slot % PER_PAGE) as u8;
        self.by_page[page].push(NewChecksum { record, block: change.block, checksum: change.checksum });
        self.checksum_count += 1;
        if self.by_page[page].len() == 1 {
            self.stale.set(page as u64, true);
        }
    }

    /// Brings the checksums that a page has of a record up to date.
    pub(crate) fn update(&self, slot: u32, checksums: &mut BlockChecksums, lost: &mut BlockMap) {
        let of_page = self.by_page.get((slot / PER_PAGE) as usize).into_iter().flatten();
        for new in of_page.filter(|new| u32::from(new.record) == slot % PER_PAGE) {
            checksums[usize::from(new.block)] = new.checksum;
            lost.remove(new.block.into());
        }
    }

    pub(crate) fn page_encoded(&mut self, page: u32) {
        self.checksum_count -= self.by_page.get_mut(page as usize).map(std::mem::take).map_or(0, |old| old.len());
        self.stale.set(page.into(), false);
    }

    /// A copy of a block is bad. The pages take all changes, so that the block is no longer needed.
    pub(crate) fn note_damage(&mut self, position: u64) {
        self.damaged_before = self.damaged_before.max(position + 1);
    }

    pub(crate) fn has_damage(&self) -> bool {
        self.durable.tail < self.damaged_before
    }

    /// True if the next checkpoint would leave the damage behind.
    pub(crate) fn can_pass_damage(&self) -> bool {
        self.has_damage() && self.damaged_before <= self.next_tail
    }

    /// The next stale page that is due, among so many. The next checkpoint must write it.
    pub(crate) fn next_to_rewrite(&mut self, pages: u64) -> Option<u32> {
        let capacity = (pages / PAGES_PER_BLOCK).max(CAPACITY_MIN).min(self.durable.blocks);
        // The blocks of two sweeps must fit.
        let span = capacity * 7 / 16;
        let is_urgent = self.next_tail < self.damaged_before;
        if self.sweep.is_none() && (is_urgent || self.head - self.next_tail > span) {
            self.sweep = Some(Sweep { start: self.head, page: 0 });
        }
        let sweep = self.sweep.as_mut()?;
        let Some(page) = self.stale.next(sweep.page) else {
            self.next_tail = sweep.start;
            self.sweep = None;
            return None;
        };
        let blocks_allowed = (2 * span).saturating_sub(sweep.start - self.next_tail);
        let is_due = is_urgent || page * blocks_allowed <= pages * (self.head - sweep.start);
        sweep.page = page + u64::from(is_due);
        is_due.then_some(page as u32)
    }

    /// Encodes the changes of the pages that the checkpoint leaves alone, and names them in its super block.
    pub(crate) fn begin_checkpoint(
        &mut self,
        super_block: &mut SuperBlock,
        generation: u64,
        is_rewritten: impl Fn(u32) -> bool,
    ) -> Vec<MetaWrite> {
        let Some(root) = &mut super_block.change_log else { return Vec::new() };
        let mut changes = std::mem::take(&mut self.unwritten);
        changes.retain(|change| !is_rewritten(change.slot / PER_PAGE));
        let mut writes = Vec::new();
        for changes in changes.chunks(CHANGES_PER_BLOCK).map(<[Change]>::to_vec) {
            let block = LogBlock { sequence: super_block.sequence, generation, previous_crc: root.last_crc, changes };
            let (bytes, crc) = block.encode(super_block.salt, root.head);
            writes.extend([0, 1].map(|copy| (root.offset(&super_block.geometry, root.head, copy), bytes.clone())));
            root.last_crc = crc;
            root.head += 1;
        }
        root.tail = self.next_tail;
        self.head = root.head;
        writes.sort_unstable_by_key(|(offset, _)| *offset);
        writes
    }

    pub(crate) fn end_checkpoint(&mut self, super_block: &SuperBlock) {
        self.durable = super_block.change_log.unwrap_or_default();
    }
}
