//! Pages that change or become unreadable without a write.

use sds_api::buf::AlignedBuf;

use super::{Disk, PAGE};

/// What becomes of pages that decay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decay {
    /// They read as zeros: the file below was punched, or the sectors were given to somebody else.
    Zeros,
    /// A bit of each is another one.
    Flips,
    /// They cannot be read until they are written again.
    Unreadable,
}

impl Disk {
    /// Flips the same eight bits of any page, also of a blank or a cached one.
    pub fn rot(&mut self, page: u64) {
        let bytes = self.read_page(page);
        self.overwrite(page * PAGE + 100, &[bytes[100] ^ 0x55]);
        self.overwrite(page * PAGE + 3000, &[bytes[3000] ^ 0xaa]);
    }

    /// Flips a bit of a page that holds something. The page, or `None` if there is none. Of `copies`, of which two that are good are
    /// enough, no third one is taken.
    pub fn rot_any(&mut self, from: u64, to: u64, copies: &[u64]) -> Option<u64> {
        let are_spent = copies.iter().filter(|offset| self.damaged.contains_key(&(*offset / PAGE))).count() >= 2;
        let is_spared = |page: u64| are_spent && copies.contains(&(page * PAGE));
        let held: Vec<u64> = self.held(from, to).map(|(page, _)| page).filter(|page| !is_spared(*page)).collect();
        if held.is_empty() {
            return None;
        }
        let page = *self.rng.pick(&held);
        self.rot_page(page)
    }

    /// Flips a bit of this page. The page, or `None` if it holds nothing.
    pub fn rot_page(&mut self, page: u64) -> Option<u64> {
        let mut bytes = AlignedBuf::copy_of(self.pages.get(&page)?);
        let at = self.rng.index(PAGE as usize);
        bytes[at] ^= 1 << self.rng.below(8);
        self.pages.insert(page, bytes.freeze());
        self.damaged.insert(page, 0);
        self.damage.rotten += 1;
        Some(page)
    }

    /// Of the pages from there on that hold something, `share` in 64 decay. How many did.
    pub fn decay(&mut self, from: u64, share: u64, how: Decay) -> u64 {
        let held: Vec<u64> = self.held(from, self.size).map(|(page, _)| page).collect();
        let mut count = 0;
        for page in held {
            if self.rng.below(64) >= share {
                continue;
            }
            count += 1;
            match how {
                Decay::Flips => drop(self.rot_page(page)),
                Decay::Zeros => {
                    self.pages.remove(&page);
                    self.damaged.insert(page, 0);
                    self.damage.rotten += 1;
                }
                Decay::Unreadable => {
                    self.bad_sectors.insert(page);
                    self.damaged.insert(page, 0);
                }
            }
        }
        count
    }

    /// True if all that was written to it can be read from it at present.
    pub fn is_sound(&self) -> bool {
        self.damaged.is_empty() && !self.has_bad_sectors() && self.condition.read_errors_ppm == 0
    }

    /// True if a page cannot be read, whether or not anybody has tried. A flush of an earlier write does not cure that.
    pub fn has_bad_sectors(&self) -> bool {
        !self.bad_sectors.is_empty()
    }

    /// Flips a bit of the last page with this content. The journal lies before the data.
    pub fn rot_last_copy(&mut self, content: &[u8]) -> Option<u64> {
        self.rot_page(*self.pages.iter().rfind(|(_, bytes)| bytes[..] == *content)?.0)
    }

    /// Damages every page from there on.
    pub fn rot_all(&mut self, from: u64) {
        for (page, bytes) in self.pages.range_mut(from / PAGE..) {
            self.damaged.insert(*page, 0);
            let mut rotten = AlignedBuf::copy_of(bytes);
            rotten[7] = rotten[7].wrapping_add(1);
            *bytes = rotten.freeze();
            self.damage.rotten += 1;
        }
    }

    /// A page that holds something cannot be read until it is written again.
    pub fn spoil(&mut self) -> Option<u64> {
        let held: Vec<u64> = self.pages.keys().copied().collect();
        if held.is_empty() {
            return None;
        }
        let page = *self.rng.pick(&held);
        self.bad_sectors.insert(page);
        self.damaged.insert(page, 0);
        Some(page)
    }
}
