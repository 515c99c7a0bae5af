//! Turns writes to records into changes, and changes back into records.

use super::PER_PAGE;
use super::block::{Change, LogBlock};
use crate::journal::record::NO_AU;
use crate::mutants::StoreMutant;
use crate::sparse::loose::{may_be_loose, segment_of};
use crate::store::Store;

/// A checkpoint is due with so many changes for each page that may be dirty.
const CHANGES_PER_DIRTY_PAGE: usize = 8;
/// Stale pages that become dirty in one step.
const SWEPT_AT_ONCE: usize = 32;

impl Store {
    /// From so many changes on, a checkpoint is due. At most twice as many wait.
    pub(crate) fn changes_max(&self) -> usize {
        self.options.dirty_pages_max * CHANGES_PER_DIRTY_PAGE
    }

    /// These blocks of a record have new data, and it has freed nothing.
    pub(crate) fn log_changes(&mut self, slot: u32, blocks: impl ExactSizeIterator<Item = u16>) {
        let page = slot / PER_PAGE;
        let is_behind = self.change_log.unwritten() >= 2 * self.changes_max();
        if is_behind || self.meta.is_dirty(page) || !self.change_log.takes(page, blocks.len()) {
            return self.touch(slot);
        }
        self.packer.schedule.changed(slot);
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

    /// Applies a block to the records that an opening has read. False if a change does not fit its record.
    pub(crate) fn load_changes(&mut self, block: &LogBlock) -> bool {
        let mut is_sound = true;
        for change in &block.changes {
            if block.generation >= self.meta.page(change.slot / PER_PAGE).generation {
                self.change_record(change.slot, |store| is_sound &= store.load_change(change));
            }
        }
        is_sound
    }

    fn load_change(&mut self, change: &Change) -> bool {
        // Its page is lost, which the opening has found already.
        let Some(layer) = self.layers.at_mut(change.slot) else { return true };
        let block = u16::from(change.block);
        if !layer.present.contains(block) {
            let segment = segment_of(block);
            let mut new = layer.placement();
            new.maps.present.insert(block);
            new.maps.zeroed.remove(block);
            let fits = match new.aus[segment] {
                NO_AU if change.is_loose => {
                    new.loose.insert(block, change.address);
                    may_be_loose(&new.maps.present, &new.cold(), segment)
                        && self.shared.claim(change.address, &mut self.units)
                }
                NO_AU => {
                    new.aus[segment] = change.address.unit;
                    !layer.present.touches_au(segment) && self.units.claim(change.address.unit)
                }
                _ => new.address(block) == Some(change.address),
            };
            if !fits {
                return false;
            }
            layer.set_placement(new);
            self.reservations.recount(layer);
        }
        layer.version = change.version;
        self.change_log.remember(change);
        if self.checksum_cache.get(change.slot).is_some() {
            self.checksum_cache.update(change.slot, [(block, change.checksum)]);
        }
        true
    }
}
