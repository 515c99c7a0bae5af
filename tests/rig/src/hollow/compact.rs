//! Pages in memory, without their zeros and repeated lines.

use std::collections::BTreeMap;

use bytes::Bytes;
use sds_api::block::{BLOCK_BYTES, CHUNK_BYTES};
use sds_api::buf::AlignedBuf;
use sds_store::io::DiskError;

use super::Backing;
use crate::PAGE;

/// Blocks are kept in extents of so many.
const EXTENT_BLOCKS: u64 = 256;
const LINES: usize = u128::BITS as usize;
const LINE_BYTES: usize = BLOCK_BYTES / LINES;

/// A block, without the lines that repeat the line before them. The line before the first is zeros.
#[derive(Clone, Default)]
struct Block {
    /// One bit for each line.
    kept: u128,
    lines: Box<[[u8; LINE_BYTES]]>,
}

impl Block {
    fn of(bytes: &[u8]) -> Self {
        let mut kept = 0;
        let mut lines = Vec::with_capacity(LINES);
        let mut last = &[0; LINE_BYTES];
        let mut bit = 1;
        for line in bytes.as_chunks().0 {
            if *line != *last {
                kept |= bit;
                lines.push(*line);
                last = line;
            }
            bit <<= 1;
        }
        Self { kept, lines: lines.as_slice().into() }
    }

    /// Keeps its memory if that is enough. Freed memory stays resident, and would count as the servers'.
    fn replace(&mut self, new: Self) {
        self.kept = new.kept;
        match self.lines.get_mut(..new.lines.len()) {
            Some(lines) => lines.copy_from_slice(&new.lines),
            None => self.lines = new.lines,
        }
    }

    fn expand_over_zeros(&self, bytes: &mut [u8]) {
        let mut kept = self.kept;
        for line in &self.lines[..kept.count_ones() as usize] {
            let first = kept.trailing_zeros() as usize;
            kept &= kept - 1;
            if *line != [0; LINE_BYTES] {
                bytes.as_chunks_mut().0[first..kept.trailing_zeros() as usize].fill(*line);
            }
        }
    }

    /// With the allocator's header.
    fn heap_bytes(&self) -> usize {
        if self.lines.is_empty() { 0 } else { self.lines.len() * LINE_BYTES + 16 }
    }
}

/// A sparse backing in memory.
#[derive(Clone)]
pub struct Compact {
    heap_bytes: usize,
    extents: BTreeMap<u64, Vec<Block>>,
    zeros: Bytes,
}

impl Default for Compact {
    fn default() -> Self {
        Self { heap_bytes: 0, extents: BTreeMap::new(), zeros: AlignedBuf::zeroed(4 * CHUNK_BYTES).freeze() }
    }
}

impl Backing for Compact {
    fn read(&self, offset: u64, length: usize) -> Result<Bytes, DiskError> {
        Ok(self.read_blocks(offset / PAGE, length))
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.write_blocks(offset / PAGE, bytes);
        Ok(())
    }
}

impl Compact {
    /// The memory that the content takes.
    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    fn is_blank(&self, first: u64, length: usize) -> bool {
        let end = first + length as u64 / PAGE;
        self.extents.range(first / EXTENT_BLOCKS..end.div_ceil(EXTENT_BLOCKS)).next().is_none()
    }

    /// `first` is the number of a block, here and in [`Self::write_blocks`].
    fn read_blocks(&self, first: u64, length: usize) -> Bytes {
        if self.is_blank(first, length) {
            return self.zeros.slice(..length);
        }
        let mut buffer = AlignedBuf::to_fill(length);
        buffer.copy_from_slice(&self.zeros[..length]);
        for (number, bytes) in (first..).zip(buffer.as_chunks_mut::<BLOCK_BYTES>().0) {
            if let Some(extent) = self.extents.get(&(number / EXTENT_BLOCKS)) {
                extent[(number % EXTENT_BLOCKS) as usize].expand_over_zeros(bytes);
            }
        }
        buffer.freeze()
    }

    fn write_blocks(&mut self, first: u64, bytes: &[u8]) {
        if self.zeros.starts_with(bytes) && self.is_blank(first, bytes.len()) {
            return;
        }
        for (number, bytes) in (first..).zip(bytes.as_chunks::<BLOCK_BYTES>().0) {
            let is_zeros = self.zeros.starts_with(bytes);
            if is_zeros && !self.extents.contains_key(&(number / EXTENT_BLOCKS)) {
                continue;
            }
            let extent = self.extents.entry(number / EXTENT_BLOCKS).or_insert_with(|| {
                self.heap_bytes += EXTENT_BLOCKS as usize * size_of::<Block>();
                vec![Block::default(); EXTENT_BLOCKS as usize]
            });
            let block = &mut extent[(number % EXTENT_BLOCKS) as usize];
            self.heap_bytes -= block.heap_bytes();
            block.replace(if is_zeros { Block::default() } else { Block::of(bytes) });
            self.heap_bytes += block.heap_bytes();
        }
    }
}
