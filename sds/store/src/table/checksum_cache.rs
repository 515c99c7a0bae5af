//! The cache of the checksums of blocks in the data area: they are kept page by page, and read again from the
//! metadata pages when they are wanted.
//!
//! Always true: what is here is at least as new as the page on the medium; a page that differs from the medium, or is
//! being written, or is in use by a job, is pinned and stays.

use std::cell::Cell;
use std::collections::BTreeMap;

use sds_api::blockmap::BlockMap;

use crate::bit_set::BitSet;
use crate::layer::BlockChecksums;
use crate::layout::RECORDS_PER_PAGE;

/// Bytes that one layer's checksums take here, with what belongs to them.
pub(crate) const BYTES_PER_LAYER: usize = size_of::<BlockChecksums>() + 40;
/// Pages visited for one that can go before memory is allowed to be short.
const VISITS_MAX: u64 = 32;
/// Layers whose checksums go at once.
const EVICTIONS_MAX: usize = 2 * PER_PAGE;
/// A resize does that so often: less than a MiB.
const SHRINK_ROUNDS: usize = 128;
const PER_PAGE: usize = RECORDS_PER_PAGE as usize;

#[derive(Default)]
struct Page {
    slots: [Option<Box<BlockChecksums>>; PER_PAGE],
    /// Blocks with data whose checksums are lost.
    lost: [Option<Box<BlockMap>>; PER_PAGE],
    pins: u32,
    used: Cell<bool>,
}

/// The checksums in memory.
pub(crate) struct ChecksumCache {
    pages: Vec<Option<Box<Page>>>,
    /// The pages with checksums that are not pinned.
    evictable: BitSet,
    held: usize,
    most: usize,
    hand: u64,
}

impl ChecksumCache {
    /// None, and at most so many bytes of them that are not pinned.
    pub(crate) fn new(bytes: usize) -> Self {
        let mut cache = Self { pages: Vec::new(), evictable: BitSet::default(), held: 0, most: 0, hand: 0 };
        cache.resize(bytes);
        cache
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        self.most = (bytes / BYTES_PER_LAYER).max(PER_PAGE);
        (0..SHRINK_ROUNDS).for_each(|_| self.make_room());
    }

    /// The checksums or the pins of a page have changed.
    fn review(&mut self, at: usize) {
        self.pages[at].take_if(|page| page.pins == 0 && page.slots.iter().all(Option::is_none));
        self.evictable.set(at as u64, self.pages[at].as_ref().is_some_and(|page| page.pins == 0));
    }

    fn page(&self, page: u32) -> Option<&Page> {
        self.pages.get(page as usize)?.as_deref()
    }

    fn page_mut(&mut self, page: u32) -> &mut Page {
        let at = page as usize;
        if self.pages.len() <= at {
            self.pages.resize_with(at + 1, || None);
        }
        self.pages[at].get_or_insert_default()
    }

    /// A layer's checksums, if they are in memory.
    pub(crate) fn get(&self, slot: u32) -> Option<&BlockChecksums> {
        let page = self.page(slot / PER_PAGE as u32)?;
        page.used.set(true);
        page.slots[slot as usize % PER_PAGE].as_deref()
    }

    /// The slots of a page whose checksums are not in memory.
    pub(crate) fn missing(&self, number: u32) -> impl Iterator<Item = u32> {
        let page = self.page(number).inspect(|page| page.used.set(true));
        let missing = (0..PER_PAGE).filter(move |at| page.is_none_or(|page| page.slots[*at].is_none()));
        missing.map(move |at| number * PER_PAGE as u32 + at as u32)
    }

    /// Blocks with data whose checksums are lost.
    pub(crate) fn lost(&self, slot: u32) -> BlockMap {
        let lost = self.page(slot / PER_PAGE as u32).and_then(|page| page.lost[slot as usize % PER_PAGE].as_deref());
        lost.copied().unwrap_or(BlockMap::EMPTY)
    }

    /// These blocks have these checksums from here on, and none of them is lost. The layer's must be in memory.
    pub(crate) fn update(&mut self, slot: u32, blocks: impl IntoIterator<Item = (u16, u32)>) {
        let page = self.pages[slot as usize / PER_PAGE].as_mut().expect("the page is pinned");
        let at = slot as usize % PER_PAGE;
        let checksums = page.slots[at].as_mut().expect("the page is pinned");
        for (block, checksum) in blocks {
            checksums[usize::from(block)] = checksum;
            page.lost[at].iter_mut().for_each(|lost| lost.remove(block));
        }
        page.lost[at].take_if(|lost| lost.is_empty());
    }

    /// Keeps a layer's checksums. What is not pinned may go for it.
    pub(crate) fn set(&mut self, slot: u32, checksums: Box<BlockChecksums>, lost: BlockMap) {
        let page = self.page_mut(slot / PER_PAGE as u32);
        let at = slot as usize % PER_PAGE;
        let is_new = page.slots[at].replace(checksums).is_none();
        page.lost[at] = (!lost.is_empty()).then(|| Box::new(lost));
        page.used.set(true);
        self.held += usize::from(is_new);
        self.review(slot as usize / PER_PAGE);
        self.make_room();
    }

    /// True if nothing must go for one more layer.
    pub(crate) fn has_room(&self) -> bool {
        self.held < self.most
    }

    /// The layer has no checksums any more.
    pub(crate) fn clear(&mut self, slot: u32) {
        let Some(place) = self.pages.get_mut(slot as usize / PER_PAGE) else { return };
        let Some(page) = place else { return };
        let at = slot as usize % PER_PAGE;
        self.held -= usize::from(page.slots[at].take().is_some());
        page.lost[at] = None;
        self.review(slot as usize / PER_PAGE);
    }

    /// The page stays until it is unpinned as often.
    pub(crate) fn pin(&mut self, page: u32) {
        self.page_mut(page).pins += 1;
        self.evictable.set(page.into(), false);
    }

    /// See [`ChecksumCache::pin`].
    pub(crate) fn unpin(&mut self, page: u32) {
        let at = page as usize;
        let page = self.page_mut(page);
        page.pins = page.pins.checked_sub(1).expect("unpinned as often as pinned");
        self.review(at);
        self.make_room();
    }

    /// `pins`: how often each page must be pinned.
    pub(super) fn check_invariants(&self, pins: &BTreeMap<u32, u32>) {
        let pages = || (0..).zip(&self.pages).filter_map(|(number, page)| Some((number, page.as_deref()?)));
        let pinned = pages().filter(|(_, page)| page.pins > 0).map(|(number, page)| (number, page.pins));
        assert_eq!(BTreeMap::from_iter(pinned), *pins, "the pins of each page");
        assert!(pages().all(|(number, page)| self.evictable.contains(number.into()) == (page.pins == 0)));
        assert_eq!(self.held, pages().map(|(_, page)| page.slots.iter().flatten().count()).sum(), "the cached layers");
    }

    /// Lets a few pages go that were not used since the hand last passed them, if there is no room.
    fn make_room(&mut self) {
        let goal = self.most.max(self.held.saturating_sub(EVICTIONS_MAX));
        for _ in 0..VISITS_MAX {
            if self.held <= goal {
                return;
            }
            let Some(next) = self.evictable.next_wrapping(self.hand + 1) else { return };
            self.hand = next;
            if let Some(page) = self.pages[next as usize].take_if(|page| !page.used.replace(false)) {
                self.held -= page.slots.iter().flatten().count();
                self.evictable.set(next, false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sds_api::block::CHUNK_BLOCKS;

    use super::*;

    fn checksums(value: u32) -> Box<BlockChecksums> {
        Box::new([value; CHUNK_BLOCKS as usize])
    }

    #[test]
    fn what_is_pinned_stays_and_the_rest_is_bounded() {
        let mut all = ChecksumCache::new(9 * BYTES_PER_LAYER);
        all.pin(0);
        for slot in 0..300 {
            all.set(slot, checksums(slot), BlockMap::EMPTY);
        }
        assert!((0..3).all(|slot| all.get(slot) == Some(&checksums(slot))), "pinned");
        assert!((0..300).filter(|slot| all.get(*slot).is_some()).count() <= 9 + 3);
        all.unpin(0);
        for slot in 300..330 {
            all.set(slot, checksums(slot), BlockMap::EMPTY);
        }
        assert!(all.get(0).is_none());
    }

    #[test]
    fn lost_checksums_are_found_one_by_one() {
        let mut all = ChecksumCache::new(1 << 20);
        all.set(4, checksums(0), [1, 2].into_iter().collect());
        all.update(4, [(1, 1)]);
        assert_eq!(all.lost(4), [2].into_iter().collect());
        all.update(4, [(2, 1)]);
        assert!(all.lost(4).is_empty());
        all.set(4, checksums(0), [1].into_iter().collect());
        all.clear(4);
        assert!(all.get(4).is_none() && all.lost(4).is_empty());
    }
}
