//! The root of the metadata. It has megabytes on a large disk, so only the blocks that differ are written.

use std::collections::BTreeSet;

use bytes::Bytes;
use sds_api::buf::AlignedBuf;

use super::page::{Kind, LOCATION_REF_BYTES, LocationRef, META_HEAD_BYTES, encode_refs_into};
use crate::limits::PAGE_BYTES;

/// Both locations are written whole after so many checkpoints, so that unnoticed damage does not stay in them.
const WHOLE_EVERY: u64 = 1024;

#[derive(Default)]
pub(super) struct Root {
    /// Keeps its memory from one checkpoint to the next.
    bytes: Vec<u8>,
    /// For each location, the blocks that have changed since it was written. `None`: its content is not known.
    changed: [Option<BTreeSet<usize>>; 2],
}

impl Root {
    pub(super) fn forget_locations(&mut self) {
        self.changed = [None, None];
    }

    /// The reference to this directory block has changed.
    pub(super) fn touch(&mut self, index: usize) {
        let block = (META_HEAD_BYTES + index * LOCATION_REF_BYTES) / PAGE_BYTES;
        self.changed.iter_mut().flatten().for_each(|blocks| _ = blocks.insert(block));
    }

    /// Encodes a new version, and returns its CRC.
    pub(super) fn encode(&mut self, salt: u64, generation: u64, length: usize, directory: &[LocationRef]) -> u32 {
        if generation.is_multiple_of(WHOLE_EVERY) {
            self.forget_locations();
        }
        self.bytes.clear();
        self.bytes.resize(length, 0);
        encode_refs_into(&mut self.bytes, Kind::Root, salt, 0, generation, directory)
    }

    /// The parts that a location lacks of that version, each with its offset.
    pub(super) fn take_writes(&mut self, location: u8) -> Vec<(u64, Bytes)> {
        // The first block has the generation, so it always changes.
        let blocks = match self.changed[usize::from(location)].replace(BTreeSet::from([0])) {
            Some(changed) => Vec::from_iter(changed),
            None => Vec::from_iter(0..self.bytes.len() / PAGE_BYTES),
        };
        let write = |run: &[usize]| {
            let start = run[0] * PAGE_BYTES;
            (start as u64, AlignedBuf::copy_of(&self.bytes[start..][..run.len() * PAGE_BYTES]).freeze())
        };
        blocks.chunk_by(|one, next| one + 1 == *next).map(write).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_location_holds_the_whole_root_after_its_partial_writes() {
        let mut random = random::Random(1);
        let mut root = Root::default();
        let mut directory = vec![LocationRef::default(); 2000];
        let mut locations = [vec![0xff; 8 * PAGE_BYTES], vec![0xff; 8 * PAGE_BYTES]];
        for generation in 1..100 {
            let index = random.below(2000) as usize;
            directory[index].generation = generation;
            root.touch(index);
            root.encode(7, generation, 8 * PAGE_BYTES, &directory);
            let location = &mut locations[generation as usize % 2];
            for (offset, bytes) in root.take_writes(generation as u8 % 2) {
                location[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
            }
            assert!(*location == root.bytes, "generation {generation}");
        }
    }
}
