//! The index of a pack: the size of each *quarter*, which is 16 KiB of the chunk and is compressed by itself.

use std::ops::Range;

use sds_api::block::{AU_BYTES, BLOCK_BYTES, BlockRange, CHUNK_AUS};

pub const SEGMENT_QUARTERS: usize = 4;
pub const QUARTER_BYTES: usize = AU_BYTES / SEGMENT_QUARTERS;
pub(crate) const QUARTER_BLOCKS: usize = QUARTER_BYTES / BLOCK_BYTES;
/// A quarter takes a multiple of this.
pub(crate) const STEP_BYTES: usize = 1024;
/// The code of a quarter that is not compressed.
const PLAIN: u8 = 15;
/// The most that a compressed quarter takes.
pub(crate) const COMPRESSED_BYTES_MAX: usize = (PLAIN as usize - 1) * STEP_BYTES;
pub(crate) const SIZES_BYTES: usize = CHUNK_AUS * SEGMENT_QUARTERS / 2;

/// Four bits for each quarter. The quarters follow each other in the pack. One of size 0 is all zeros, or not in the pack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes(pub [u8; SIZES_BYTES]);

/// The quarters of a segment.
pub(crate) fn of_segment(segment: usize) -> Range<usize> {
    segment * SEGMENT_QUARTERS..(segment + 1) * SEGMENT_QUARTERS
}

/// The quarters that have these blocks.
pub fn of_blocks(blocks: BlockRange) -> Range<usize> {
    let first = usize::from(blocks.first());
    first / QUARTER_BLOCKS..(first + usize::from(blocks.count())).div_ceil(QUARTER_BLOCKS)
}

impl Sizes {
    /// The bytes that a quarter takes.
    pub fn bytes(&self, quarter: usize) -> usize {
        match self.0[quarter / 2] >> (quarter % 2 * 4) & 15 {
            PLAIN => QUARTER_BYTES,
            steps => usize::from(steps) * STEP_BYTES,
        }
    }

    /// For a quarter that has no size yet.
    pub(crate) fn set(&mut self, quarter: usize, bytes: usize) {
        self.0[quarter / 2] |= PLAIN.min((bytes / STEP_BYTES) as u8) << (quarter % 2 * 4);
    }

    /// The bytes of these quarters, counted from the start of the pack.
    pub(crate) fn range(&self, quarters: Range<usize>) -> Range<usize> {
        let sum = |quarters: Range<usize>| quarters.map(|quarter| self.bytes(quarter)).sum::<usize>();
        let start = sum(0..quarters.start);
        start..start + sum(quarters)
    }

    /// The pages that they lie in.
    pub fn pages(&self, quarters: Range<usize>) -> Range<usize> {
        let bytes = self.range(quarters);
        if bytes.is_empty() { 0..0 } else { bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES) }
    }
}
