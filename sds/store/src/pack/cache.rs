//! The parts of segments that were decompressed last, so that small reads in order do not decompress one again and again.

use std::collections::VecDeque;

use bytes::Bytes;
use sds_api::block::{BLOCK_BYTES, BlockRange};

use super::sizes::QUARTER_BLOCKS;

/// At most a MiB for each device.
const SEGMENTS_MAX: usize = 16;

/// Names a segment of one pack. A pack never changes, and the next one in its slot has another base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentKey {
    pub(crate) slot: u32,
    pub(crate) base: u64,
    pub(crate) segment: usize,
}

/// Decompressed quarters that follow each other.
pub(crate) struct Unpacked {
    pub(crate) first_quarter: usize,
    pub(crate) bytes: Bytes,
}

impl Unpacked {
    /// `None` unless it has all these blocks.
    pub(crate) fn cut(&self, blocks: BlockRange) -> Option<Bytes> {
        let start = usize::from(blocks.first()).checked_sub(self.first_quarter * QUARTER_BLOCKS)? * BLOCK_BYTES;
        (start + blocks.bytes() <= self.bytes.len()).then(|| self.bytes.slice(start..start + blocks.bytes()))
    }
}

/// Its content is not verified: whoever takes blocks from it checks them (I21).
#[derive(Default)]
pub(crate) struct SegmentCache(VecDeque<(SegmentKey, Unpacked)>);

impl SegmentCache {
    pub(crate) fn get(&self, key: SegmentKey, blocks: BlockRange) -> Option<Bytes> {
        self.0.iter().filter(|(known, _)| *known == key).find_map(|(_, plain)| plain.cut(blocks))
    }

    pub(crate) fn insert(&mut self, key: SegmentKey, plain: Unpacked) {
        self.0.truncate(SEGMENTS_MAX - 1);
        self.0.push_front((key, plain));
    }
}
