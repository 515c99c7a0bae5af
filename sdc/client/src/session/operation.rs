//! I/Os under way: the pieces still to be cut, and the results that came back.

use std::ops::Range;

use bytes::Bytes;
use mdm_api::epoch::Nanos;
use mdm_api::placement::CHUNK_BYTES;
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::client::{CHANGED_CHUNKS_MAX, is_whole_blocks};
use sds_api::client_codec::piece_checksums;
use smallvec::SmallVec;

use super::large_write::next_part;
use super::piece::Work;
use super::trim::Trim;
use crate::io::{IoError, IoId, IoOutput, IoRequest};
use crate::limits::{BACKOFF_MS_MAX, BACKOFF_MS_MIN, CHANGED_WINDOW_CHUNKS};
use crate::route::Geometry;
use crate::split::{Part, first_part, part_count};

/// What a piece brought.
#[derive(Debug, Default)]
pub(super) enum Outcome {
    #[default]
    Nothing,
    Data(Vec<Bytes>),
    Status(Vec<bool>),
    Changed(Vec<(u64, BlockMap)>),
}

#[derive(Debug)]
pub(super) struct Operation {
    pub request: IoRequest,
    /// First byte that is not cut into a piece yet.
    pub next: u64,
    /// One past the last byte.
    pub end: u64,
    /// So many bytes at the end of a write are not cut while another of its pieces is under way.
    pub tail_bytes: u64,
    /// Cuts the pieces of a zero request, once that has begun.
    pub trim: Option<Box<Trim>>,
    /// Pieces cut so far.
    pub cut: usize,
    /// Pieces under way.
    pub live: u32,
    /// Overlapping changes that go first and are not answered.
    pub blockers: usize,
    /// Bytes of a write that later discards have replaced. No range contains another.
    pub discarded: Vec<Range<u64>>,
    /// What came back, by piece; only for reads and status. Most have one piece.
    outcomes: SmallVec<Outcome, 1>,
    /// The first error; the I/O fails with it once its other pieces are completed.
    pub error: Option<IoError>,
    /// Its user was answered, or waits no more: only what was sent is still to be completed.
    pub abandoned: bool,
    /// The first chunk that a request for changes does not cover.
    pub window_end: u64,
    /// When it is given up.
    pub deadline: Nanos,
}

impl Operation {
    pub fn new(request: IoRequest, deadline: Nanos) -> Self {
        let (offset, length) = request.range();
        let end = offset + length;
        let gathers = matches!(request, IoRequest::Read { .. } | IoRequest::Status { .. });
        let count = if gathers { part_count(offset, end) as usize } else { 0 };
        Self {
            request,
            next: offset,
            end,
            tail_bytes: 0,
            trim: None,
            cut: 0,
            live: 0,
            blockers: 0,
            discarded: Vec::new(),
            outcomes: std::iter::repeat_with(Outcome::default).take(count).collect(),
            error: None,
            abandoned: false,
            window_end: 0,
            deadline,
        }
    }

    /// Makes a request for changes ask each group of its band once: each round of chunks has one chunk in each.
    pub fn cover_all_groups(&mut self, geometry: &Geometry) {
        let (groups, chunks) = (geometry.layout.round_chunks(), geometry.size_bytes.div_ceil(CHUNK_BYTES));
        let first = self.next / CHUNK_BYTES / groups * groups;
        let rounds = (CHANGED_WINDOW_CHUNKS / groups).clamp(1, CHANGED_CHUNKS_MAX);
        self.window_end = chunks.min(geometry.layout.window_end(first, rounds));
        (self.next, self.end) = (first * CHUNK_BYTES, chunks.min(first + groups) * CHUNK_BYTES);
        self.outcomes.resize_with(part_count(self.next, self.end) as usize, Outcome::default);
    }

    /// True if there is more to cut.
    pub fn has_more(&self) -> bool {
        let has_rest = self.trim.as_ref().map_or(self.next < self.end, |trim| trim.has_more());
        has_rest && self.error.is_none() && !self.abandoned
    }

    /// Cuts the next piece: where it is, and what it does. `takes_tail`: the tail of another write waits for it.
    pub fn next_piece(&mut self, geometry: &Geometry, takes_tail: bool) -> Option<(Part, Work)> {
        if let Some(trim) = &mut self.trim {
            return trim.cut(geometry);
        }
        let part = if matches!(self.request, IoRequest::Write { .. }) {
            let is_tail_due = self.live == 0 && self.next + self.tail_bytes == self.end;
            next_part(self.next, if is_tail_due { self.end } else { self.end - self.tail_bytes }, takes_tail)?
        } else {
            first_part(self.next, self.end)?
        };
        let work = match &self.request {
            IoRequest::Read { .. } => Work::Read,
            IoRequest::Status { since, .. } => Work::Status { since: *since },
            IoRequest::Changed { since, .. } => Work::Changed { end: self.window_end, since: *since },
            IoRequest::Zero { .. } => Work::Zero,
            IoRequest::Write { offset, data } => {
                let start = (self.next - offset) as usize;
                let data = data.slice(start..start + part.length as usize);
                Work::Write { checksums: piece_checksums(part.offset, [&data]), data }
            }
            IoRequest::CompareWrite { expected, data, .. } => {
                let both = Bytes::from([&expected[..], data].concat());
                Work::CompareWrite { checksum: crc32c(&both), both }
            }
            IoRequest::Flush => return None,
        };
        self.next += u64::from(part.length);
        Some((part, work))
    }

    /// Its bytes if it is a discard: zeros in whole blocks, which need no space.
    pub fn discard(&self) -> Option<Range<u64>> {
        let IoRequest::Zero { offset, length } = self.request else { return None };
        is_whole_blocks(offset, length).then_some(offset..offset + length)
    }

    /// True if a later discard may go first. A compare-and-write must see the content before it.
    pub fn may_be_passed(&self) -> bool {
        self.discard().is_none() && !matches!(self.request, IoRequest::CompareWrite { .. })
    }

    /// A later discard of these bytes is done.
    pub fn note_discarded(&mut self, bytes: Range<u64>) {
        let contains = |outer: &Range<u64>, inner: &Range<u64>| outer.start <= inner.start && inner.end <= outer.end;
        if !self.discarded.iter().any(|known| contains(known, &bytes)) {
            self.discarded.retain(|known| !contains(&bytes, known));
            self.discarded.push(bytes);
        }
    }

    /// Takes in what a piece brought.
    pub fn complete_piece(&mut self, index: usize, outcome: Result<Outcome, IoError>) {
        self.live -= 1;
        match outcome {
            Ok(outcome) => {
                if let Some(place) = self.outcomes.get_mut(index) {
                    *place = outcome;
                }
            }
            Err(error) => {
                self.error.get_or_insert(error);
            }
        }
    }

    /// The answer, once all pieces are completed.
    pub fn into_result(self) -> Result<IoOutput, IoError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let (mut data, mut status, mut chunks) = (Vec::new(), Vec::new(), Vec::new());
        for outcome in self.outcomes {
            match outcome {
                Outcome::Nothing => {}
                Outcome::Data(pieces) if data.is_empty() => data = pieces,
                Outcome::Data(pieces) => data.extend(pieces),
                Outcome::Status(blocks) => status.extend(blocks),
                Outcome::Changed(more) => chunks.extend(more),
            }
        }
        Ok(match self.request {
            IoRequest::Read { .. } => IoOutput::Data(data),
            IoRequest::Status { .. } => IoOutput::Status(status),
            IoRequest::Changed { chunk: first, .. } => {
                chunks.retain(|(chunk, _)| *chunk >= first);
                chunks.sort_unstable_by_key(|(chunk, _)| *chunk);
                IoOutput::Changed { chunks, end: self.window_end }
            }
            IoRequest::Write { .. } | IoRequest::Zero { .. } | IoRequest::CompareWrite { .. } | IoRequest::Flush => {
                IoOutput::Done
            }
        })
    }
}

/// What becomes of a "no space".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum NoSpacePolicy {
    /// Wait until there is space: the guest's writes stall, nothing fails (F20).
    #[default]
    Hold,
    /// A write fails with [`IoError::NoSpace`] if there is no space for two seconds.
    Fail,
}

/// What a session waits for, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Policy {
    /// On "no space".
    pub no_space: NoSpacePolicy,
    /// An I/O that is not answered after this many milliseconds fails with [`IoError::TimedOut`]. Default: never.
    pub give_up_ms: Option<u64>,
}

/// How long to wait before attempt `attempts` + 1.
pub(super) fn backoff_ms(attempts: u32) -> u64 {
    (BACKOFF_MS_MIN << attempts.min(16)).min(BACKOFF_MS_MAX)
}

/// For the table of operations.
pub(super) type Operations = crate::ordered::Ordered<IoId, Operation>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_to_their_limit_and_stay_there() {
        let waits: Vec<u64> = (0..8).map(backoff_ms).collect();
        assert_eq!(waits, [5, 10, 20, 40, 80, 160, 200, 200]);
        assert_eq!(backoff_ms(u32::MAX), BACKOFF_MS_MAX);
    }
}
