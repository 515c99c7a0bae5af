//! Reads of metadata pages whose checksums are wanted and not in memory.
//!
//! Always true: a page whose records changed since it was written is in memory as far as they changed: pinned, or as
//! the checksums of the change log. So what is read from the medium fills gaps only. A page that turns out to be bad
//! leaves the checksums of its records lost: those blocks are bad until they are repaired or written again (I21).

use bytes::Bytes;
use sds_api::block::{CHUNK_BLOCKS, LayerKey};
use sds_api::blockmap::BlockMap;

use crate::io::DiskError;
use crate::layer::{BlockChecksums, Repair};
use crate::meta::page::{Kind, StoredRecord, is_current, stored_records};
use crate::table::checksum_cache::BYTES_PER_LAYER;
use crate::table::{ChunkTable, PER_PAGE};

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

/// Keeps the checksums of a page in memory, until it is given to [`ChunkTable::unpin`].
#[must_use]
pub(crate) struct PagePin(u32);

impl PagePin {
    pub(crate) fn page(&self) -> u32 {
        self.0
    }
}

/// A page that has been read.
pub(crate) struct FetchedPage {
    /// It lasts until the waiters have used the page.
    pub(crate) pin: PagePin,
    pub(crate) waiters: Vec<Waiter>,
    /// If the page was bad: the repairs that are void for that.
    pub(crate) lost: Option<Vec<Repair>>,
}

impl ChunkTable {
    pub(crate) fn pin(&mut self, page: u32) -> PagePin {
        self.checksum_cache.pin(page);
        PagePin(page)
    }

    pub(crate) fn unpin(&mut self, pin: PagePin) {
        self.checksum_cache.unpin(pin.0);
    }

    pub(crate) fn resize_cache(&mut self, bytes: usize) {
        self.checksum_cache.resize(bytes);
    }

    /// The size of a cache that holds all checksums.
    pub(crate) fn checksum_bytes(&self) -> u64 {
        self.layers.count() * BYTES_PER_LAYER as u64
    }

    /// True if the checksums of every record of the page are in memory, as they must be before it is written.
    pub(crate) fn is_page_here(&self, page: u32) -> bool {
        self.checksum_cache.missing(page).all(|slot| self.layers.at(slot).is_none_or(|layer| !layer.recorded))
    }

    /// Dirty pages that are not here.
    pub(crate) fn unread_pages(&self) -> impl Iterator<Item = u32> {
        self.unread_pages.iter().copied()
    }

    /// True if nobody waits for the page yet, so that it must be read.
    #[must_use]
    pub(crate) fn wait_for_page(&mut self, page: u32, waiter: Waiter) -> bool {
        let waiters = self.fetching.entry(page).or_default();
        waiters.push(waiter);
        waiters.len() == 1
    }

    /// True unless the page is being read, or so many others are.
    pub(crate) fn may_fetch(&self, page: u32, most: usize) -> bool {
        self.fetching.len() < most && !self.fetching.contains_key(&page)
    }

    pub(crate) fn take_page(&mut self, page: u32, salt: u64, result: Result<Bytes, DiskError>) -> FetchedPage {
        let reference = self.meta.page(page);
        let current = result.ok().filter(|bytes| is_current(bytes, Kind::Page, salt, u64::from(page), &reference));
        let records = current.as_deref().and_then(stored_records);
        let pin = self.pin(page);
        let lost = match records {
            Some(records) => {
                let is_being_written = self.image.as_ref().is_some_and(|image| image.has_page(page));
                let has_changed = is_being_written || self.meta.is_dirty(page);
                for (slot, record) in (page * PER_PAGE..).zip(records) {
                    self.fill_checksums(slot, record, has_changed);
                }
                None
            }
            None => Some(self.lose_checksums(page)),
        };
        self.unread_pages.remove(&page);
        FetchedPage { pin, waiters: self.fetching.remove(&page).expect("a page is read for somebody"), lost }
    }

    /// `has_changed`: some record of the page has, so this one may be gone.
    fn fill_checksums(&mut self, slot: u32, record: Option<StoredRecord<'_>>, has_changed: bool) {
        let Some(record) = record.filter(|record| !record.is_kept_source && self.checksum_cache.get(slot).is_none())
        else {
            return;
        };
        if has_changed {
            let Some(layer) = self.layers.at(slot).filter(|layer| layer.recorded) else { return };
            assert!(
                layer.key == record.layer.key,
                "a record changes its page's slot only with its checksums in memory"
            );
        }
        self.cache_with_changes(slot, record.checksums(), record.lost);
    }

    fn cache_with_changes(&mut self, slot: u32, mut checksums: Box<BlockChecksums>, mut lost: BlockMap) {
        self.change_log.update(slot, &mut checksums, &mut lost);
        self.checksum_cache.set(slot, checksums, lost);
    }

    /// What the page knew is gone. Its next image says so.
    fn lose_checksums(&mut self, page: u32) -> Vec<Repair> {
        let mut void = Vec::new();
        for slot in page * PER_PAGE..(page + 1) * PER_PAGE {
            let known = self.layers.at(slot).filter(|layer| layer.recorded && self.checksum_cache.get(slot).is_none());
            if let Some(present) = known.map(|layer| layer.present) {
                self.cache_with_changes(slot, Box::new([0; CHUNK_BLOCKS as usize]), present);
                void.extend(self.drop_unsure_repairs(slot));
            }
        }
        self.touch_page(page);
        void
    }

    /// A layer without anything in the data area begins with no checksums.
    pub(crate) fn begin_checksums(&mut self, slot: u32) {
        if self.layers.at(slot).is_some_and(|layer| !layer.recorded) {
            self.checksum_cache.set(slot, Box::new([0; CHUNK_BLOCKS as usize]), BlockMap::EMPTY);
        }
    }
}
