//! A trim of nothing stores nothing: it first asks where data is, and sends `Zero` only to those chunks.
//!
//! In the other chunks it takes effect when the primary reads its answer, since the blocks are zeros at that moment
//! (P2). The primary cannot leave the entry out by itself: a late duplicate could then erase a newer write (I16).
//!
//! Each round of chunks has one chunk in each group of its band. So a long trim asks each group about many rounds.
//!
//! Always true:
//! - A trim asks after the session's earlier changes of its bytes were answered. Later ones wait for all of it.
//! - It asks only groups that keep one of its chunks, and sends at most one `Zero` for each chunk.
//! - It begins no new question while chunks wait for their `Zero`. So it holds at most one answer for each piece.
//! - A chunk that a lost write may still reach gets its `Zero` in any case; see `strays`.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use mdm_api::layout::Layout;
use mdm_api::placement::CHUNK_BYTES;
use sds_api::block::BlockRange;
use sds_api::blockmap::BlockMap;
use sds_api::client::CHANGED_CHUNKS_MAX;

use super::piece::Work;
use super::strays::Strays;
use crate::route::Geometry;
use crate::split::{Part, first_part};

/// How a session trims. Only the simulator changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrimMethod {
    /// Asks with `Status` about one chunk, and with `Changed` about more.
    #[default]
    Ask,
    /// Asks with `Changed` even about one chunk, so that small volumes test it.
    AskForLists,
}

/// What a trim has yet to ask and to send.
#[derive(Debug)]
pub(super) struct Trim {
    bytes: Range<u64>,
    /// The chunks after the present window.
    later: Range<u64>,
    /// The chunks of the window's first round whose groups were not asked yet.
    unasked: Range<u64>,
    /// The end of the window, if it has more than one round.
    window_end: Option<u64>,
    /// What follows from the answers, each with its chunk.
    due: VecDeque<(u64, Work)>,
    /// Chunks whose `Zero` does not depend on an answer.
    forced: BTreeSet<u64>,
}

impl Trim {
    /// Earlier changes of these bytes must have no request under way.
    pub fn new(bytes: Range<u64>, strays: &Strays) -> Self {
        let chunks = bytes.start / CHUNK_BYTES..bytes.end.div_ceil(CHUNK_BYTES);
        let forced: BTreeSet<u64> = strays.within(chunks.clone()).collect();
        let due = forced.iter().map(|chunk| (*chunk, Work::Zero)).collect();
        Self { bytes, later: chunks, unasked: 0..0, window_end: None, due, forced }
    }

    /// True if [`Self::cut`] has a piece now. Answers may bring more.
    pub fn has_more(&self) -> bool {
        !(self.due.is_empty() && self.unasked.is_empty() && self.later.is_empty())
    }

    /// The next piece.
    pub fn cut(&mut self, geometry: &Geometry) -> Option<(Part, Work)> {
        let (chunk, work) = self.due.pop_front().or_else(|| self.next_question(geometry))?;
        Some((self.part_in(chunk)?, work))
    }

    /// Takes in the chunks with data that a question has found.
    pub fn found(&mut self, chunks: &[(u64, BlockMap)]) {
        for (chunk, data) in chunks {
            let trimmed = self.part_in(*chunk).and_then(|part| BlockRange::touching(part.offset, part.length));
            let trims_data = trimmed.is_some_and(|blocks| blocks.iter().any(|block| data.contains(block)));
            if trims_data && !self.forced.contains(chunk) {
                self.due.push_back((*chunk, Work::Zero));
            }
        }
    }

    fn next_question(&mut self, geometry: &Geometry) -> Option<(u64, Work)> {
        if self.unasked.is_empty() {
            self.begin_window(&geometry.layout);
        }
        let chunk = self.unasked.next()?;
        Some((chunk, Work::Find { end: self.window_end.unwrap_or(chunk + 1), is_list: false }))
    }

    /// A window that begins within a round ends with it, because the rest of that round lacks some groups.
    fn begin_window(&mut self, layout: &Layout) {
        let first = self.later.start;
        let rounds = if first.is_multiple_of(layout.round_chunks()) { CHANGED_CHUNKS_MAX } else { 1 };
        let end = self.later.end.min(layout.window_end(first, rounds));
        self.unasked = first..end.min(layout.window_end(first, 1));
        self.window_end = (end > self.unasked.end).then_some(end);
        self.later.start = end;
    }

    fn part_in(&self, chunk: u64) -> Option<Part> {
        first_part(self.bytes.start.max(chunk * CHUNK_BYTES), self.bytes.end)
    }

    #[cfg(test)]
    pub fn due_count(&self) -> usize {
        self.due.len()
    }
}
