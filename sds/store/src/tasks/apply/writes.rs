//! The writes in place of all jobs. While the journal is applied at a pace, only a few short ones are on the disk at a time, so that
//! a frame of the journal never waits long behind them.

use std::collections::VecDeque;

use bytes::Bytes;
use sds_api::block::BLOCK_BYTES;

use crate::action::Action;
use crate::io::{DiskOp, IoClass};
use crate::state::State;
use crate::state::operations::Operation;
use crate::tasks::apply::pace::Pace;

/// Blocks that lie together.
struct Write {
    job: u64,
    offset: u64,
    buffers: Vec<Bytes>,
}

#[derive(Default)]
pub(super) struct Writes {
    waiting: VecDeque<Write>,
    /// Of the writes that are on the disk.
    blocks_under_way: usize,
}

impl Writes {
    /// Queues a run of blocks. Returns the number of writes that it has become.
    #[inline]
    pub(super) fn push(&mut self, job: u64, offset: u64, buffers: Vec<Bytes>, pace: Option<Pace>) -> usize {
        let Some(blocks_max) = pace.map(|pace| pace.blocks / 2).filter(|most| buffers.len() > *most) else {
            self.waiting.push_back(Write { job, offset, buffers });
            return 1;
        };
        let offsets = (offset..).step_by(blocks_max * BLOCK_BYTES);
        let parts = buffers.chunks(blocks_max).zip(offsets);
        self.waiting.extend(parts.map(|(part, offset)| Write { job, offset, buffers: part.to_vec() }));
        buffers.len().div_ceil(blocks_max)
    }

    /// Sends as many as the pace allows, or all if there is none.
    #[inline]
    pub(super) fn send(&mut self, state: &mut State, pace: Option<Pace>, out: &mut Vec<Action>) {
        while self.has_room(state, pace)
            && let Some(Write { job, offset, buffers }) = self.waiting.pop_front()
        {
            self.blocks_under_way += buffers.len();
            state.counters.in_place_writes += 1;
            state.counters.in_place_bytes += (buffers.len() * BLOCK_BYTES) as u64;
            let operation = Operation::JobWrite(job, buffers.len());
            state.operations.submit(operation, IoClass::Apply, DiskOp::Write { offset, buffers, durable: false }, out);
        }
    }

    /// True if the pace allows one more write. There is always room for one, so that no job stands still.
    #[inline]
    pub(super) fn has_room(&self, state: &State, pace: Option<Pace>) -> bool {
        let is_within =
            |pace: Pace| self.blocks_under_way < pace.blocks && state.operations.of_jobs() < pace.operations;
        self.blocks_under_way == 0 || pace.is_none_or(is_within)
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn note_end(&mut self, blocks: usize) {
        self.blocks_under_way -= blocks;
    }
}
