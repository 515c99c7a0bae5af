//! Changes of records, and how each comes to the device: with its page, or through the change log.

use sds_api::blockmap::BlockMap;

use crate::change_log::block::Change;
use crate::journal::record::NO_AU;
use crate::layer::{BlockChecksums, Layer};
use crate::mutants::StoreMutant;
use crate::sparse::loose::segment_of;
use crate::table::index::Share;
use crate::table::{ChunkTable, page_of};

/// A checkpoint is due with so many changes for each page that may be dirty.
const CHANGES_PER_DIRTY_PAGE: usize = 8;
/// Stale pages that become dirty in one step.
const SWEPT_AT_ONCE: usize = 32;

/// What an edit does to the checksums of its layer.
pub(crate) enum NewChecksums {
    Same,
    /// The layer has nothing in the data area any more.
    Gone,
    /// With the blocks whose checksums are lost.
    All(Box<BlockChecksums>, BlockMap),
}

/// What new content of some blocks does to the places of a record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Places {
    Same,
    /// It frees none (I55).
    Added,
    Changed,
}

impl ChunkTable {
    /// Changes the record in a slot. A running checkpoint still gets the old record, and the next one the new.
    pub(crate) fn edit(&mut self, slot: u32, checksums: NewChecksums, change: impl FnOnce(&mut Layer)) {
        self.change_record(slot, change);
        match checksums {
            NewChecksums::Same => {}
            NewChecksums::Gone => self.checksum_cache.clear(slot),
            NewChecksums::All(checksums, lost) => self.checksum_cache.set(slot, checksums, lost),
        }
        self.touch(slot);
    }

    /// The same where these blocks get these checksums. The layer's page must be pinned.
    #[inline]
    pub(crate) fn edit_blocks(
        &mut self,
        slot: u32,
        places: Places,
        blocks: impl ExactSizeIterator<Item = (u16, u32)> + Clone,
        change: impl FnOnce(&mut Layer),
    ) {
        if places == Places::Same {
            self.encode_before_change(page_of(slot));
            change(self.layers.at_mut(slot).expect("only a layer has a record"));
        } else {
            self.change_record(slot, change);
        }
        self.checksum_cache.update(slot, blocks.clone());
        match places {
            Places::Same | Places::Added => self.log_changes(slot, blocks.map(|(block, _)| block)),
            Places::Changed => self.touch(slot),
        }
    }

    pub(super) fn change_record(&mut self, slot: u32, change: impl FnOnce(&mut Layer)) {
        self.encode_before_change(page_of(slot));
        let layer = self.layers.at_mut(slot).expect("only a layer has a record");
        let old = Share::of(layer);
        change(layer);
        self.recount(slot, old);
    }

    /// The record in this slot has changed, come or gone.
    pub(super) fn touch(&mut self, slot: u32) {
        self.changed.push(slot);
        self.touch_page(page_of(slot));
    }

    /// The next checkpoint writes the page.
    pub(crate) fn touch_page(&mut self, page: u32) {
        if self.meta.touch_page(page) {
            self.checksum_cache.pin(page);
        }
        if self.is_page_here(page) {
            self.unread_pages.remove(&page);
        } else {
            self.unread_pages.insert(page);
        }
    }

    /// A slot whose record has changed, come or gone.
    #[inline]
    pub(crate) fn pop_changed(&mut self) -> Option<u32> {
        self.changed.pop()
    }

    /// From so many changes on, a checkpoint is due. At most twice as many wait.
    pub(crate) fn changes_max(&self) -> usize {
        self.options.dirty_pages_max * CHANGES_PER_DIRTY_PAGE
    }

    /// These blocks of a record have new data, and it has freed nothing.
    fn log_changes(&mut self, slot: u32, blocks: impl ExactSizeIterator<Item = u16>) {
        let page = page_of(slot);
        let is_behind = self.change_log.unwritten() >= 2 * self.changes_max();
        if is_behind || self.meta.is_dirty(page) || !self.change_log.takes(page, blocks.len()) {
            return self.touch(slot);
        }
        self.changed.push(slot);
        let layer = self.layers.at(slot).expect("it has just changed");
        let checksums = self.checksum_cache.get(slot).expect("the page is pinned");
        for block in blocks {
            self.change_log.append(Change {
                slot,
                block: block as u8,
                address: layer.address(block),
                is_loose: layer.aus[segment_of(block)] == NO_AU,
                checksum: checksums[usize::from(block)],
                version: layer.version,
            });
        }
    }

    pub(crate) fn sweep_change_log(&mut self) {
        for _ in 0..SWEPT_AT_ONCE.min(self.options.dirty_pages_max.saturating_sub(self.meta.dirty_pages())) {
            let Some(page) = self.change_log.next_to_rewrite(self.meta.page_count() as u64) else { return };
            if !self.options.has(StoreMutant::SkipSweep) {
                self.touch_page(page);
            }
        }
    }

    /// A copy of the change log's block at this position is bad.
    pub(crate) fn note_log_damage(&mut self, position: u64) {
        self.change_log.note_damage(position);
    }

    /// The roots on the medium may not be what was written.
    pub(crate) fn distrust_roots(&mut self) {
        self.meta.distrust_roots();
    }
}
