//! Hands on what one task, the journal or the table leaves to another task, at once and in its order.

use bytes::Bytes;
use mdm_api::epoch::Seq;
use sds_api::answer::Answer;
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;

use crate::action::Action;
use crate::io::DiskError;
use crate::layer::Layer;
use crate::log::control::Control;
use crate::log::frames::Recorded;
use crate::state::State;
use crate::state::due::{Cause, Due, Forgetting, GoodBlock};
use crate::store::Store;
use crate::table::pages::{FetchedPage, Waiter};
use crate::tasks::apply::ApplyQueue;
use crate::tasks::relocation::Relocations;
use crate::tasks::repair::{note_repair, repair_from_journal, repair_from_old_place};

/// See [`crate::state::work::IsBeingWritten`].
pub(super) fn is_being_written(
    apply: &ApplyQueue,
    relocations: &Relocations,
) -> impl Fn(&State, LayerKey, &BlockMap) -> bool + Copy {
    move |state, key, blocks| {
        let is_busy = state.table.get(&key).is_some_and(Layer::is_busy);
        is_busy && (apply.is_writing(key, blocks) || relocations.is_moving(key.chunk))
    }
}

impl Store {
    /// It follows each call of a task.
    #[inline]
    pub(super) fn run_due(&mut self, out: &mut Vec<Action>) {
        loop {
            while let Some(slot) = self.state.table.pop_changed() {
                self.packs.record_changed(slot);
            }
            let Some(due) = self.state.next_due() else { return };
            self.run(due, out);
        }
    }

    fn run(&mut self, due: Due, out: &mut Vec<Action>) {
        let state = &mut self.state;
        match due {
            Due::Apply(key) => self.apply.push(key),
            Due::Unpark(pg) => self.apply.unpark(pg),
            Due::Remove(pg, cause) => self.removals.queue_removal(state, pg, cause),
            Due::Merge(id) => self.merges.push(id),
            Due::MergeClosed(id) => self.merges.closed(id),
            Due::WakeMerges => self.merges.wake(),
            Due::Repacked => self.repack.blocks_moved(),
            Due::CancelCopies(pg) => self.installs.cancel(pg),
            Due::Read(read) => self.reads.read_own(state, *read, out),
            Due::RelocationRead(id, pieces) => self.relocations.relocation_read(state, id, pieces, out),
            Due::MergedLayerRead(layer, pieces) => self.source_checks.merged_layer_read(state, layer, &pieces, out),
            Due::OldPlacesRead(pieces) => self.source_checks.old_places_read(state, pieces),
            Due::Repair(good) => repair_from_old_place(state, *good),
            Due::SoughtRead(layer, pieces) => self.journal_search.sought_read(layer, &pieces),
            Due::FoundInJournal(good) => {
                let (layer, block) = (good.layer, good.block);
                if !repair_from_journal(state, *good) {
                    self.journal_search.ask(state, layer, block);
                }
            }
            Due::Captured(content) => self.packs.pack_captured(state, content.map(|content| *content), out),
            Due::CapturedBadBlock => self.packs.skip_damaged_layer(state),
            Due::Repaired(slot) => self.packs.record_changed(slot),
            Due::Packed(slot) => self.packs.record_packed(slot),
            Due::PackEnded => self.packs.end_job(state),
            Due::SegmentScrubbed => self.scrub.segment_scrubbed(state),
            Due::Probe => self.retries.probe(state, None, out),
            Due::ProbePassed => self.scrub.probe_passed(),
        }
    }

    pub(super) fn frame_written(&mut self, lsn: u64, out: &mut Vec<Action>) {
        let mut durable = self.state.log.frame_written(Some(lsn));
        while let Some(mut frame) = durable {
            for item in frame.items.drain(..) {
                let state = &mut self.state;
                match state.log.item_durable(frame.lsn, item) {
                    None => continue,
                    Some(Recorded::Commit(pg)) => state.queue_committed(pg),
                    Some(Recorded::State(pg)) => {
                        state.queue_committed(pg);
                        self.shedding.shed(state, pg, Seq(0));
                        state.hand_on(Due::WakeMerges);
                    }
                    Some(Recorded::Forget(pg)) => self.removals.forget_rewritten(state, pg, frame.lsn),
                }
                self.run_due(out);
            }
            let done = |token| Action::Done { token, result: Ok(Answer::Done) };
            out.extend(frame.tokens.drain(..).map(done));
            self.state.log.recycle(frame);
            durable = self.state.log.frame_written(None);
        }
    }

    /// A metadata page has been read for its checksums.
    pub(super) fn page_read(&mut self, page: u32, result: Result<Bytes, DiskError>, out: &mut Vec<Action>) {
        let FetchedPage { pin, waiters, lost } = self.state.table.take_page(page, self.state.super_block.salt, result);
        if let Some(repairs) = lost {
            self.state.counters.pages_lost += 1;
            self.state.log.end_repairs(repairs);
        }
        self.merges.wake();
        for waiter in waiters {
            let state = &mut self.state;
            match waiter {
                Waiter::Job(key) => self.apply.job_page_here(state, key, out),
                Waiter::Read(id) => {
                    self.reads.read_page_here(state, id, &is_being_written(&self.apply, &self.relocations), out)
                }
                Waiter::Checkpoint => self.checkpoints.page_here(),
                Waiter::Scrub => self.scrub.scrub_page_here(state, out),
                Waiter::Merge => {}
            }
            self.run_due(out);
        }
        self.state.table.unpin(pin);
    }

    /// Executes what is durable, in order, as far as no job is in the way.
    pub(super) fn run_controls(&mut self, out: &mut Vec<Action>) {
        while self.state.log.next_control().is_some_and(|control| !self.is_blocked(control))
            && let Some((lsn, control)) = self.state.log.pop_control()
        {
            let state = &mut self.state;
            match *control {
                Control::Forget { token, pg } => {
                    let forgetting = Forgetting { token: Some(token), lsn, blocks_checkpoints: true };
                    self.removals.queue_removal(state, pg, Cause::Forget(forgetting));
                    continue;
                }
                Control::Remove { token, .. } => out.push(Action::Done { token, result: Ok(Answer::Done) }),
                Control::Install { id, .. } => self.installs.install_durable(state, id, lsn, out),
                Control::Repair { token, layer, block, checksum, data } => {
                    state.counters.repairs += 1;
                    let result = note_repair(state, lsn, GoodBlock { layer, block, checksum, data });
                    if let (Ok(_), Some(pg)) = (&result, state.table.get(&layer).map(Layer::pg)) {
                        state.note_repaired_block(layer, block);
                        out.extend(token.is_none().then_some(Action::Restored { pg, layer, block }));
                    }
                    out.extend(token.map(|token| Action::Done { token, result }));
                }
            }
            self.state.log.end_control(lsn);
            self.run_due(out);
        }
    }

    fn is_blocked(&self, control: &Control) -> bool {
        match control {
            Control::Remove { layers, .. } => !layers.is_empty(),
            // A copy on its way keeps its layer, which would be left without a group.
            Control::Forget { pg, .. } => {
                self.apply.has_job_in(*pg) || self.relocations.has_any_in(*pg) || self.installs.has_any_in(*pg)
            }
            Control::Install { layer, .. } => self.state.table.get(layer).is_some_and(Layer::is_busy),
            Control::Repair { .. } => false,
        }
    }
}
