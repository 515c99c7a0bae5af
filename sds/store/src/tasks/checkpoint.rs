//! Checkpoints, and the one order of their flushes (I20):
//!
//! ```text
//! pages read that are wanted -> writes in place done -> flush -> changes, pages, directory, root to locations nobody refers to -> flush -> super blocks 0, 1 -> 2, 3 -> tail
//! ```
//!
//! The image is taken at the start: it speaks of writes in place that were complete then, and of nothing later. What is
//! applied meanwhile is in the journal behind the tail that the image carries. Only when all four super blocks are
//! durable is anything reused: journal, locations, quarantined units.
//!
//! Pages are encoded as they are written. A page whose record is about to change is encoded first.
//!
//! A device grows by a checkpoint with the larger layout. That writes super block 3 at its new place first, so that no opening finds
//! the place blank. The new units are used only after the checkpoint.

use sds_api::answer::Answer;
use sds_api::store::Token;

use crate::action::Action;
use crate::io::{DiskOp, IoClass};
use crate::mutants::StoreMutant;
use crate::state::State;
use crate::state::operations::Operation;
use crate::superblock::SuperBlock;
use crate::table::pages::Waiter;

/// Page writes in flight.
const WRITES_IN_FLIGHT: usize = 32;
/// Page reads in flight before an image is taken.
const PAGE_READS_IN_FLIGHT: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    FlushData,
    WritePages,
    FlushPages,
    NewEnd,
    SuperFirst,
    SuperSecond,
}

/// A checkpoint on its way.
struct Checkpoint {
    step: Step,
    left: usize,
    super_block: SuperBlock,
    /// The requests to answer when it is done.
    tokens: Vec<Token>,
}

#[derive(Default)]
pub(crate) struct Checkpoints {
    running: Option<Checkpoint>,
    /// Pages that the next checkpoint waits for.
    pages_wanted: usize,
}

impl Checkpoints {
    /// Begins one if it is due. `is_applied`: true if the other tasks have nothing left of what is committed.
    pub(crate) fn start(&mut self, state: &mut State, is_applied: impl FnOnce() -> bool, out: &mut Vec<Action>) {
        // Truncations and removals on their way: see `GroupLogs::add_truncation`.
        if self.running.is_some()
            || state.log.open_controls() > 0
            || self.pages_wanted > 0
            || state.space.units().has_due()
        {
            return;
        }
        let drained = state.is_draining() && is_drained(state) && is_applied();
        if !(drained || state.wants_checkpoint()) || self.fetch_dirty_pages(state, out) {
            return;
        }
        let tokens = state.demand.checkpoint_began(state.time(), drained);
        let mark = state.log.journal().tail_candidate();
        state.super_block.sequence += 1;
        let root = &mut state.super_block.checkpoint;
        (root.tail, root.tail_chain, root.tail_incarnation) = (mark.lsn, mark.chain, mark.incarnation);
        root.durable = state.log.journal().durable();
        let pages = state.table.begin_checkpoint(&mut state.super_block);
        state.counters.checkpoint_pages_max = state.counters.checkpoint_pages_max.max(pages as u64);
        let swaps = state.options.has(StoreMutant::SwapCheckpoint);
        let super_block =
            SuperBlock { geometry: state.demand.growth().unwrap_or(state.super_block.geometry), ..state.super_block };
        let first_super = if state.demand.growth().is_some() { Step::NewEnd } else { Step::SuperFirst };
        let step = if pages == 0 && !state.table.has_writes() || swaps { first_super } else { Step::FlushData };
        self.running = Some(Checkpoint { step, left: 0, super_block, tokens });
        if swaps {
            self.encode(state, usize::MAX);
        }
        self.begin_step(state, out);
    }

    /// Reads what dirty pages lack: their images need the checksums of every record in them. True if it must be waited for.
    fn fetch_dirty_pages(&mut self, state: &mut State, out: &mut Vec<Action>) -> bool {
        let missing = Vec::from_iter(state.table.unread_pages().take(PAGE_READS_IN_FLIGHT));
        for page in &missing {
            self.pages_wanted += 1;
            state.fetch_page(*page, Waiter::Checkpoint, IoClass::Apply, out);
        }
        !missing.is_empty()
    }

    fn begin_step(&mut self, state: &mut State, out: &mut Vec<Action>) {
        if self.running.as_ref().is_some_and(|checkpoint| checkpoint.step == Step::WritePages) {
            // One more than can begin, so that the queue is empty only at the end.
            self.encode(state, WRITES_IN_FLIGHT + 1);
        }
        let checkpoint = self.running.as_mut().expect("a step belongs to a checkpoint");
        let mut ops = Vec::new();
        match checkpoint.step {
            Step::FlushData | Step::FlushPages => ops.push(DiskOp::Flush),
            Step::WritePages => {
                while checkpoint.left + ops.len() < WRITES_IN_FLIGHT
                    && let Some((offset, bytes)) = state.table.next_write()
                {
                    state.counters.pages += 1;
                    ops.push(DiskOp::Write { offset, buffers: vec![bytes], durable: false });
                }
            }
            Step::NewEnd | Step::SuperFirst | Step::SuperSecond => {
                let bytes = checkpoint.super_block.encode().freeze();
                let copies = match checkpoint.step {
                    Step::NewEnd => 3..4,
                    Step::SuperFirst => 0..2,
                    _ => 2..4,
                };
                for offset in &checkpoint.super_block.geometry.super_offsets[copies] {
                    ops.push(DiskOp::Write { offset: *offset, buffers: vec![bytes.clone()], durable: true });
                }
            }
        }
        checkpoint.left += ops.len();
        for op in ops {
            state.operations.submit(Operation::Checkpoint, IoClass::Apply, op, out);
        }
    }

    pub(crate) fn step_done(&mut self, state: &mut State, out: &mut Vec<Action>) {
        let checkpoint = self.running.as_mut().expect("a checkpoint waits for its operations");
        checkpoint.left -= 1;
        if checkpoint.step == Step::WritePages && state.table.has_writes() {
            self.begin_step(state, out);
            return;
        }
        if checkpoint.left > 0 {
            return;
        }
        let (skips, swaps) =
            (state.options.has(StoreMutant::SkipFlush), state.options.has(StoreMutant::SwapCheckpoint));
        checkpoint.step = match checkpoint.step {
            Step::SuperSecond if swaps && state.table.has_writes() => Step::WritePages,
            Step::WritePages if skips => Step::SuperFirst,
            Step::FlushData => Step::WritePages,
            Step::WritePages if !swaps => Step::FlushPages,
            Step::FlushPages if checkpoint.super_block.geometry != state.super_block.geometry => Step::NewEnd,
            Step::FlushPages | Step::NewEnd => Step::SuperFirst,
            Step::SuperFirst => Step::SuperSecond,
            Step::WritePages | Step::SuperSecond => {
                self.finish_checkpoint(state, out);
                return;
            }
        };
        self.begin_step(state, out);
    }

    fn finish_checkpoint(&mut self, state: &mut State, out: &mut Vec<Action>) {
        let checkpoint = self.running.take().expect("it has just ended");
        state.counters.checkpoints += 1;
        state.note_durable_format(&checkpoint.super_block);
        state.table.end_checkpoint(&checkpoint.super_block);
        let geometry = checkpoint.super_block.geometry;
        if state.demand.checkpoint_ended(geometry) {
            state.super_block.geometry = geometry;
            state.space.grow(geometry.au_count);
        }
        let tail = checkpoint.super_block.checkpoint.tail;
        state.log.advance_tail(tail);
        state.backpressure.tail_moved(tail);
        state.space.tail_moved(tail);
        let done = |token| Action::Done { token, result: Ok(Answer::Done) };
        out.extend(checkpoint.tokens.into_iter().map(done));
    }

    /// Encodes blocks until so many writes are ready, or all are.
    fn encode(&mut self, state: &mut State, writes: usize) {
        state.table.encode_image(writes, &mut state.super_block);
        self.running.as_mut().expect("it has begun").super_block.checkpoint = state.super_block.checkpoint;
    }

    /// A page that it waits for has been read.
    pub(crate) fn page_here(&mut self) {
        self.pages_wanted -= 1;
    }

    /// The device has failed. Returns the tokens of the requests that wait.
    pub(crate) fn abandon(&mut self) -> Vec<Token> {
        self.running.take().map(|checkpoint| checkpoint.tokens).unwrap_or_default()
    }
}

/// True if everything committed is applied and nothing is on its way.
fn is_drained(state: &State) -> bool {
    let marked = state.log.commit_marks_due() == 0 || !state.log.can_mark();
    marked && !state.log.has_open_batches() && !state.log.journal().is_busy()
}
