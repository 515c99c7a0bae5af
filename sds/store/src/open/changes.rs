//! Reads the change log at an opening: of each block the right copy.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::change_log::block::{LogBlock, LogRoot};
use crate::layout::{Geometry, PAGE};
use crate::limits::OPEN_READ_BYTES;
use crate::table::ChunkTable;

pub(crate) struct LogReader {
    root: LogRoot,
    position: u64,
    /// The blocks of both copies from there on. An unreadable one is empty.
    copies: [VecDeque<Bytes>; 2],
    last_crc: Option<u32>,
    /// Blocks without a right copy.
    pub(crate) lost: u64,
}

impl LogReader {
    pub(crate) fn new(root: LogRoot) -> Self {
        Self { root, position: root.tail, copies: Default::default(), last_crc: None, lost: 0 }
    }

    /// The offsets and lengths to read, of both copies in turn.
    pub(crate) fn ranges(&self, geometry: &Geometry) -> Vec<(u64, u64)> {
        let LogRoot { blocks, tail, head, .. } = self.root;
        let mut ranges = Vec::new();
        let mut position = tail;
        while position < head {
            let count = (head - position).min(blocks - position % blocks).min(OPEN_READ_BYTES / PAGE);
            ranges.extend([0, 1].map(|copy| (self.root.offset(geometry, position, copy), count * PAGE)));
            position += count;
        }
        ranges
    }

    /// Takes the blocks of the next range.
    pub(crate) fn feed(&mut self, blocks: impl Iterator<Item = Bytes>) {
        let copy = usize::from(self.copies[0].len() > self.copies[1].len());
        self.copies[copy].extend(blocks);
    }

    /// The next block that is not lost, if both its copies were read.
    pub(crate) fn next(&mut self, salt: u64, table: &mut ChunkTable) -> Option<LogBlock> {
        while !self.copies[1].is_empty() {
            let position = self.position;
            self.position += 1;
            let copies = self.copies.each_mut().map(|copy| LogBlock::decode(&copy.pop_front()?, salt, position));
            let differs = copies[0] != copies[1];
            // A disk that has lost a write may show the block of an interrupted checkpoint.
            let newest = copies.into_iter().flatten().max_by_key(|(block, _)| block.sequence);
            let is_chained = newest.as_ref().is_some_and(|(block, crc)| {
                let follows = self.last_crc.is_none_or(|last| last == block.previous_crc);
                follows && (self.position < self.root.head || *crc == self.root.last_crc)
            });
            self.last_crc = newest.as_ref().map(|(_, crc)| *crc);
            self.lost += u64::from(!is_chained);
            if differs || !is_chained {
                table.note_log_damage(position);
            }
            if let Some((block, _)) = newest {
                return Some(block);
            }
        }
        None
    }
}
