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

use std::collections::{BTreeSet, VecDeque};

use crate::action::{Action, Answer};
use crate::fetch::Waiter;
use crate::io::{DiskOp, IoClass};
use crate::limits::{CHECKPOINT_IDLE_MS, QUARANTINE_AGE_MS};
use crate::meta::page::RecordParts;
use crate::meta::{MetaImage, MetaWrite};
use crate::mutants::StoreMutant;
use crate::operations::Operation;
use crate::store::Store;
use crate::superblock::SuperBlock;
use sds_api::store::Token;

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
pub(crate) struct Checkpoint {
    step: Step,
    left: usize,
    /// `None` once all of it is encoded.
    image: Option<MetaImage>,
    writes: VecDeque<MetaWrite>,
    /// Pages that stay in memory until they are durable.
    pub(crate) pages: BTreeSet<u32>,
    super_block: SuperBlock,
    /// The requests to answer when it is done.
    pub(crate) tokens: Vec<Token>,
}

impl Checkpoint {
    /// Pages that it has not begun to write.
    pub(crate) fn pages_left(&self) -> usize {
        self.writes.len() + self.image.as_ref().map_or(0, |image| image.pages.len())
    }
}

impl Store {
    /// True if everything committed is applied and nothing is on its way.
    fn is_drained(&self) -> bool {
        let marked = self.commit_dirty.is_empty() || !self.can_mark();
        let applied = self.apply_queue.is_empty() && self.removals.is_empty() && self.shedding.is_empty();
        let merged = self.merges.attempts_left.min(self.merges.due.len()) == 0 && self.relocations.is_empty();
        marked && applied && merged && self.batches.is_empty() && !self.journal.is_busy()
    }

    /// Starts to use a disk of this size. False if there is nothing to gain, or no more.
    pub fn grow(&mut self, size_bytes: u64) -> bool {
        self.growth = self.growth.or_else(|| self.super_block.geometry.grown(size_bytes));
        self.growth.is_some()
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        let candidate = self.journal.tail_candidate().lsn;
        let (gain, ring) = (candidate - self.journal.tail(), self.journal.ring_bytes());
        let gained = gain >= ring / 8 || (gain > 0 && gain >= ring / 32 && self.journal.used() > ring / 2);
        let released = self.units_are_short() && 2 * self.units.releasable(candidate) >= self.units.quarantined();
        let since_ms = self.now.ms_since(self.last_checkpoint);
        let frees = self.units.releasable(candidate) > 0;
        let stale = self.is_idle()
            && since_ms >= CHECKPOINT_IDLE_MS
            && (gain >= ring / 32 || self.meta.dirty_pages() > 0 || self.change_log.unwritten() > 0 || frees);
        let aged = frees && since_ms >= QUARANTINE_AGE_MS;
        let passes = self.is_passing_damage() && candidate >= self.scrub.rotten_before;
        let is_pushed = self.journal.tail() < self.backpressure.goal && candidate >= self.backpressure.goal;
        let frees_records = self.merges.has_ended_merges() && self.layers.withheld >= self.layers.free_slots();
        gained
            || is_pushed
            || released
            || stale
            || aged
            || passes
            || self.scrub.rewrites
            || self.has_pages_ahead
            || self.is_upgrading()
            || self.merges.wants_checkpoint
            || frees_records
            || self.change_log.can_pass_damage()
            || self.change_log.unwritten() >= self.changes_max()
            || self.super_block.has_packs && !self.packer.is_format_durable
            || self.growth.is_some()
            || self.meta.dirty_pages() >= self.options.dirty_pages_max
            || !self.verdict_changes.is_empty()
    }

    pub(crate) fn start_checkpoint(&mut self, out: &mut Vec<Action>) {
        // Truncations and removals on their way: see `truncate`.
        if self.checkpoint.is_some() || self.open_controls > 0 || self.pages_wanted > 0 || self.units.has_due() {
            return;
        }
        let drained = self.is_draining() && self.is_drained();
        if !(drained || self.wants_checkpoint()) || self.waits_to_pass_drop() || self.fetch_dirty_pages(out) {
            return;
        }
        let mut tokens = std::mem::take(&mut self.verdict_changes);
        if drained {
            tokens.append(&mut self.drains);
        }
        let mark = self.journal.tail_candidate();
        self.super_block.sequence += 1;
        self.super_block.scrub_page = self.scrub.page();
        self.scrub.rewrites = false;
        let root = &mut self.super_block.checkpoint;
        (root.tail, root.tail_chain, root.tail_incarnation) = (mark.lsn, mark.chain, mark.incarnation);
        root.durable = self.journal.durable();
        let image = (self.meta.dirty_pages() > 0).then(|| self.meta.begin_image());
        let pages = image.as_ref().map(|image| image.pages.clone()).unwrap_or_default();
        self.counters.checkpoint_pages_max = self.counters.checkpoint_pages_max.max(pages.len() as u64);
        let generation = self.meta.generation();
        let writes = self.change_log.begin_checkpoint(&mut self.super_block, generation, |page| pages.contains(&page));
        self.merges.begin_checkpoint();
        let swaps = self.options.has(StoreMutant::SwapCheckpoint);
        let super_block = SuperBlock { geometry: self.growth.unwrap_or(self.super_block.geometry), ..self.super_block };
        let first_super = if self.growth.is_some() { Step::NewEnd } else { Step::SuperFirst };
        let step = if image.is_none() && writes.is_empty() || swaps { first_super } else { Step::FlushData };
        self.last_checkpoint = self.now;
        self.checkpoint = Some(Checkpoint { step, left: 0, image, writes: writes.into(), pages, super_block, tokens });
        if swaps {
            self.encode_image(usize::MAX);
        }
        self.begin_step(out);
    }

    /// Encodes the page now if the running checkpoint has still to do so.
    pub(crate) fn encode_before_change(&mut self, page: u32) {
        let Some(checkpoint) = &mut self.checkpoint else { return };
        if !checkpoint.image.as_mut().is_some_and(|image| image.pages.remove(&page)) {
            return;
        }
        let record = |slot| {
            let Some(layer) = self.layers.at(slot).filter(|layer| layer.recorded) else {
                return self.kept_sources.record(slot);
            };
            let checksums = self.checksum_cache.get(slot).expect("the pages were read before");
            Some(RecordParts { layer, checksums, lost: self.checksum_cache.lost(slot), is_kept_source: false })
        };
        checkpoint.writes.push_back(self.meta.encode_page(&self.super_block, page, record));
        self.change_log.page_encoded(page);
    }

    /// Encodes blocks until so many writes are ready, or all are.
    fn encode_image(&mut self, writes: usize) {
        while let Some(checkpoint) = self.checkpoint.as_mut().filter(|checkpoint| checkpoint.writes.len() < writes)
            && let Some(image) = &mut checkpoint.image
        {
            if let Some(page) = image.pages.first().copied() {
                self.encode_before_change(page);
            } else if let Some(index) = image.directory.pop_first() {
                checkpoint.writes.push_back(self.meta.encode_directory(&self.super_block, index));
            } else {
                checkpoint.writes.extend(self.meta.encode_root(&mut self.super_block));
                checkpoint.super_block.checkpoint = self.super_block.checkpoint;
                checkpoint.image = None;
            }
        }
    }

    /// Reads what dirty pages lack: their images need the checksums of every record in them. True if it must be waited for.
    fn fetch_dirty_pages(&mut self, out: &mut Vec<Action>) -> bool {
        let missing = Vec::from_iter(self.unread_pages.iter().copied().take(PAGE_READS_IN_FLIGHT));
        for page in &missing {
            self.pages_wanted += 1;
            self.fetch_page(*page, Waiter::Checkpoint, IoClass::Apply, out);
        }
        !missing.is_empty()
    }

    fn begin_step(&mut self, out: &mut Vec<Action>) {
        if self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.step == Step::WritePages) {
            // One more than can begin, so that the queue is empty only at the end.
            self.encode_image(WRITES_IN_FLIGHT + 1);
        }
        let checkpoint = self.checkpoint.as_mut().expect("a step belongs to a checkpoint");
        let mut ops = Vec::new();
        match checkpoint.step {
            Step::FlushData | Step::FlushPages => ops.push(DiskOp::Flush),
            Step::WritePages => {
                while checkpoint.left + ops.len() < WRITES_IN_FLIGHT
                    && let Some((offset, bytes)) = checkpoint.writes.pop_front()
                {
                    self.counters.pages += 1;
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
            self.operations.submit(Operation::Checkpoint, IoClass::Apply, op, out);
        }
    }

    pub(crate) fn checkpoint_step_done(&mut self, out: &mut Vec<Action>) {
        let Some(checkpoint) = self.checkpoint.as_mut() else { return };
        checkpoint.left -= 1;
        if checkpoint.step == Step::WritePages && !checkpoint.writes.is_empty() {
            self.begin_step(out);
            return;
        }
        if checkpoint.left > 0 {
            return;
        }
        let (skips, swaps) = (self.options.has(StoreMutant::SkipFlush), self.options.has(StoreMutant::SwapCheckpoint));
        checkpoint.step = match checkpoint.step {
            Step::SuperSecond if swaps && !checkpoint.writes.is_empty() => Step::WritePages,
            Step::WritePages if skips => Step::SuperFirst,
            Step::FlushData => Step::WritePages,
            Step::WritePages if !swaps => Step::FlushPages,
            Step::FlushPages if checkpoint.super_block.geometry != self.super_block.geometry => Step::NewEnd,
            Step::FlushPages | Step::NewEnd => Step::SuperFirst,
            Step::SuperFirst => Step::SuperSecond,
            Step::WritePages | Step::SuperSecond => {
                self.finish_checkpoint(out);
                return;
            }
        };
        self.begin_step(out);
    }

    fn finish_checkpoint(&mut self, out: &mut Vec<Action>) {
        let checkpoint = self.checkpoint.take().expect("it has just ended");
        self.counters.checkpoints += 1;
        self.has_pages_ahead = false;
        self.packer.is_format_durable = checkpoint.super_block.has_packs;
        self.has_format_3 = checkpoint.super_block.change_log.is_some();
        self.change_log.end_checkpoint(&checkpoint.super_block);
        self.layers.withheld -= self.merges.end_checkpoint();
        if let Some(grown) = self.growth.take_if(|grown| *grown == checkpoint.super_block.geometry) {
            self.super_block.geometry = grown;
            self.units.grow(grown.au_count);
        }
        let tail = checkpoint.super_block.checkpoint.tail;
        self.journal.advance_tail(tail);
        self.backpressure.tail_moved(tail);
        self.units.release_before(tail);
        checkpoint.pages.into_iter().for_each(|page| self.checksum_cache.unpin(page));
        let done = |token| Action::Done { token, result: Ok(Answer::Done) };
        out.extend(checkpoint.tokens.into_iter().map(done));
    }
}
