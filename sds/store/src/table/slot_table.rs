//! A hash table of slots. It stores no keys: they are looked up in the layers.
//!
//! It consists of many small tables. So memory follows the number of entries, and one resize takes little time (I45).
//! Its order has no meaning and is never used.

use hashbrown::HashTable;
use sds_api::block::{ChunkId, LayerKey};

/// Entries of one small table when the device has no free record.
const ENTRIES_PER_PART: u64 = 2048;

pub(crate) struct SlotTable {
    parts: Vec<HashTable<u32>>,
    /// The entries that a small table gets room for when it is first used.
    first_capacity: usize,
}

impl SlotTable {
    /// An empty table for at most so many entries.
    pub(crate) fn new(most: u64) -> Self {
        Self { parts: vec![HashTable::new(); (most / ENTRIES_PER_PART + 1) as usize], first_capacity: 0 }
    }

    /// About so many entries are to come.
    pub(crate) fn expect(&mut self, entries: u64) {
        self.first_capacity = entries as usize / self.parts.len();
    }

    /// A small table uses the lowest and the highest bits of a hash, so the middle ones choose it.
    fn part(&self, hash: u64) -> usize {
        ((u64::from((hash >> 16) as u32) * self.parts.len() as u64) >> 32) as usize
    }

    #[inline(always)]
    pub(crate) fn find(&self, hash: u64, matches: impl Fn(u32) -> bool) -> Option<u32> {
        self.parts[self.part(hash)].find(hash, |slot| matches(*slot)).copied()
    }

    /// Brings the place of this hash into the processor's cache.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        std::hint::black_box(self.find(hash, |_| true));
    }

    /// Adds a slot whose key is not in the table.
    pub(crate) fn insert(&mut self, hash: u64, slot: u32, hash_of: impl Fn(u32) -> u64) {
        let part = self.part(hash);
        if self.parts[part].capacity() == 0 {
            self.parts[part] = HashTable::with_capacity(self.first_capacity);
        }
        self.parts[part].insert_unique(hash, slot, |slot| hash_of(*slot));
    }

    /// Replaces a slot by another one with the same key, or removes it.
    pub(crate) fn replace(&mut self, hash: u64, old: u32, new: Option<u32>) {
        let part = self.part(hash);
        let mut entry =
            self.parts[part].find_entry(hash, |slot| *slot == old).expect("only a slot in the table is replaced");
        match new {
            Some(new) => *entry.get_mut() = new,
            None => _ = entry.remove(),
        }
    }
}

fn mix(first: u64, second: u64) -> u64 {
    let mut mixed = first.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ second;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

pub(crate) fn chunk_hash(chunk: ChunkId) -> u64 {
    mix(chunk.vtree.0, chunk.index)
}

pub(crate) fn layer_hash(key: LayerKey) -> u64 {
    mix(key.chunk.vtree.0 ^ key.snap_seq.0.wrapping_mul(0xbf58_476d_1ce4_e5b9), key.chunk.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_spread_evenly_and_are_found_until_they_are_removed() {
        let hash = |slot: u32| mix(7, u64::from(slot) * 1024);
        let mut table = SlotTable::new(20_000);
        (0..20_000).for_each(|slot| table.insert(hash(slot), slot, hash));
        assert!(table.parts.iter().all(|part| part.len() as u64 <= ENTRIES_PER_PART * 5 / 4));
        (0..20_000).step_by(2).for_each(|slot| table.replace(hash(slot), slot, None));
        assert!((0..20_000).all(|slot| table.find(hash(slot), |other| other == slot).is_some() == (slot % 2 == 1)));
    }
}
