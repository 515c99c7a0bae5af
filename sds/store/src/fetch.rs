//! Reads of metadata pages whose checksums are wanted and not in memory.
//!
//! Always true: a page whose records changed since it was written is in memory as far as they changed: pinned, or as
//! the checksums of the change log. So what is read from the medium fills gaps only. A page that turns out to be bad
//! leaves the checksums of its records lost: those blocks are bad until they are repaired or written again (I21).

use bytes::Bytes;
use sds_api::block::{CHUNK_BLOCKS, LayerKey};

use crate::action::Action;
use crate::checksum_cache::BlockChecksums;
use crate::io::{DiskError, DiskOp, IoClass};
use crate::layout::{PAGE, RECORDS_PER_PAGE};
use crate::meta::page::{ChunkRecord, Kind, decode_page, is_current};
use crate::operations::Operation;
use crate::store::Store;
use sds_api::blockmap::BlockMap;

const PER_PAGE: u32 = RECORDS_PER_PAGE as u32;

/// Who waits for a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// A layer that is to be applied.
    Job(LayerKey),
    Read(u64),
    /// The next checkpoint.
    Checkpoint,
    Scrub,
    Merge,
}

impl Store {
    /// The record in this slot has changed, come or gone.
    pub(crate) fn touch(&mut self, slot: u32) {
        self.packer.schedule.changed(slot);
        self.touch_page(slot / PER_PAGE);
    }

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

    /// True if the checksums of every record of the page are in memory, as they must be before it is written.
    pub(crate) fn is_page_here(&self, page: u32) -> bool {
        self.checksum_cache.missing(page).all(|slot| self.layers.at(slot).is_none_or(|layer| !layer.recorded))
    }

    /// Reads a page and notifies `waiter` when it has arrived.
    pub(crate) fn fetch_page(&mut self, page: u32, waiter: Waiter, class: IoClass, out: &mut Vec<Action>) {
        let waiters = self.fetching.entry(page).or_default();
        waiters.push(waiter);
        if waiters.len() == 1 {
            self.counters.pages_read += 1;
            let offset = self.super_block.geometry.page_location(u64::from(page), self.meta.page(page).location);
            self.operations.submit(
                Operation::Checksums(page),
                class,
                DiskOp::Read { offset, length: PAGE as u32 },
                out,
            );
        }
    }

    pub(crate) fn checksums_read(&mut self, page: u32, result: Result<Bytes, DiskError>, out: &mut Vec<Action>) {
        let reference = self.meta.page(page);
        let salt = self.super_block.salt;
        let current = result.ok().filter(|bytes| is_current(bytes, Kind::Page, salt, u64::from(page), &reference));
        let records = current.and_then(|bytes| decode_page(&bytes));
        // Pin the page until its waiters have used it.
        self.checksum_cache.pin(page);
        match records {
            Some(records) => {
                let is_being_written =
                    self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.pages.contains(&page));
                let has_changed = is_being_written || self.meta.is_dirty(page);
                for (slot, record) in (page * PER_PAGE..).zip(records) {
                    self.fill_checksums(slot, record, has_changed);
                }
            }
            None => self.lose_checksums(page),
        }
        self.unread_pages.remove(&page);
        self.wake_merges();
        for waiter in self.fetching.remove(&page).unwrap_or_default() {
            match waiter {
                Waiter::Job(key) => self.job_page_here(key, out),
                Waiter::Read(id) => self.read_page_here(id, out),
                Waiter::Checkpoint => self.pages_wanted -= 1,
                Waiter::Scrub => self.scrub_page_here(out),
                Waiter::Merge => {}
            }
        }
        self.checksum_cache.unpin(page);
    }

    /// `has_changed`: some record of the page has, so this one may be gone.
    fn fill_checksums(&mut self, slot: u32, record: Option<ChunkRecord>, has_changed: bool) {
        let Some(record) = record.filter(|record| !record.is_kept_source && self.checksum_cache.get(slot).is_none())
        else {
            return;
        };
        if has_changed {
            let Some(layer) = self.layers.at(slot).filter(|layer| layer.recorded) else { return };
            assert!(layer.key == record.layer, "a record changes its page's slot only with its checksums in memory");
        }
        self.cache_with_changes(slot, record.checksums, record.lost);
    }

    fn cache_with_changes(&mut self, slot: u32, mut checksums: Box<BlockChecksums>, mut lost: BlockMap) {
        self.change_log.update(slot, &mut checksums, &mut lost);
        self.checksum_cache.set(slot, checksums, lost);
    }

    /// What the page knew is gone. Its next image says so.
    fn lose_checksums(&mut self, page: u32) {
        self.counters.pages_lost += 1;
        for slot in page * PER_PAGE..(page + 1) * PER_PAGE {
            let known = self.layers.at(slot).filter(|layer| layer.recorded && self.checksum_cache.get(slot).is_none());
            if let Some(present) = known.map(|layer| layer.present) {
                self.cache_with_changes(slot, Box::new([0; CHUNK_BLOCKS as usize]), present);
                self.drop_unsure_repairs(slot);
            }
        }
        self.touch_page(page);
    }

    /// A layer without anything in the data area begins with no checksums.
    pub(crate) fn begin_checksums(&mut self, slot: u32) {
        if self.layers.at(slot).is_some_and(|layer| !layer.recorded) {
            self.checksum_cache.set(slot, Box::new([0; CHUNK_BLOCKS as usize]), BlockMap::EMPTY);
        }
    }
}
