//! The running store: one owner of all state, events in, actions out.
//!
//! Always true: nothing is answered as done before it is durable; nothing is answered at all after the first failed write or
//! flush but with that failure (I22); only committed entries are seen by reads and applied (I10).

mod due;
mod figures;
mod upkeep;

use std::sync::Arc;

use bytes::Bytes;
use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::PgId;
use mdm_api::mutants;
use mdm_api::mutants::Mutant;
use sds_api::answer::{Answer, StoreError};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::branches::Branches;
use sds_api::client::Checksums;
use sds_api::entry::Entry;
use sds_api::store::{LayerContent, Request, Token};
use sds_api::stripe::CodedLayer;

use crate::action::{Accepted, Action};
use crate::event::Event;
use crate::io::{DiskDone, DiskError, DiskRequest};
use crate::state::State;
use crate::state::due::GoodBlock;
use crate::state::operations::Operation;
use crate::store::due::is_being_written;
use crate::store::upkeep::Turns;
use crate::superblock::SuperBlock;
use crate::tasks::append::{append, truncate};
use crate::tasks::apply::ApplyQueue;
use crate::tasks::checkpoint::Checkpoints;
use crate::tasks::compaction::Compaction;
use crate::tasks::discard::Discards;
use crate::tasks::fast_read::{FastRead, check_fast_read, plan_fast_read};
use crate::tasks::install::{ColdPart, Installs, admit_copy};
use crate::tasks::journal_search::JournalSearch;
use crate::tasks::kept_sources::SourceChecks;
use crate::tasks::listing::changed::ChangeLists;
use crate::tasks::listing::{Queries, list_chunks};
use crate::tasks::merge::MergeQueue;
use crate::tasks::packing::Packs;
use crate::tasks::read::Reads;
use crate::tasks::relocation::Relocations;
use crate::tasks::removal::{Removals, remove_layers};
use crate::tasks::repack::Repack;
use crate::tasks::repair::Repairs;
use crate::tasks::retry::Retries;
use crate::tasks::scrub::Scrub;
use crate::tasks::shedding::Shedding;

pub use crate::tasks::listing::sample::{COLD_MEMORY_BYTES, POSITION_MEMORY_BYTES, SampledLayer, record_memory_bytes};

pub use crate::options::Options;

/// The store of one device.
pub struct Store {
    state: State,
    failed: Option<DiskError>,
    /// False if the opening found records that contradict each other: places may then have no owner, or two.
    has_sound_places: bool,
    apply: ApplyQueue,
    change_lists: ChangeLists,
    checkpoints: Checkpoints,
    compaction: Compaction,
    discards: Discards,
    installs: Installs,
    journal_search: JournalSearch,
    merges: MergeQueue,
    packs: Packs,
    queries: Queries,
    reads: Reads,
    relocations: Relocations,
    removals: Removals,
    repack: Repack,
    repairs: Repairs,
    retries: Retries,
    scrub: Scrub,
    shedding: Shedding,
    source_checks: SourceChecks,
    turns: Turns,
}

impl Store {
    /// A store that knows its super block and nothing else.
    pub(crate) fn blank(mut super_block: SuperBlock, options: Options) -> Self {
        if mutants::is_on(Mutant::ForgetRepairs) {
            super_block.damage.repairs = Default::default();
        }
        super_block.damage.reopen(super_block.scrub_page);
        Self {
            state: State::new(super_block, options),
            failed: None,
            has_sound_places: true,
            apply: ApplyQueue::default(),
            change_lists: ChangeLists::default(),
            checkpoints: Checkpoints::default(),
            compaction: Compaction::new(0),
            discards: Discards::default(),
            installs: Installs::default(),
            journal_search: JournalSearch::default(),
            merges: MergeQueue::default(),
            packs: Packs::default(),
            queries: Queries::default(),
            reads: Reads::default(),
            relocations: Relocations::default(),
            removals: Removals::default(),
            repack: Repack::default(),
            repairs: Repairs::default(),
            retries: Retries::default(),
            scrub: Scrub::from(super_block.scrub_page),
            shedding: Shedding::default(),
            source_checks: SourceChecks::default(),
            turns: Turns::default(),
        }
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Does one step of an opening. Tasks learn what is due for them, and begin with it once the store runs.
    pub(crate) fn load<T>(&mut self, step: impl FnOnce(&mut State) -> T) -> T {
        let result = step(&mut self.state);
        let mut out = Vec::new();
        self.run_due(&mut out);
        assert!(out.is_empty(), "nothing is asked or answered during an opening");
        result
    }

    /// The opening has ended, and has used the numbers of operations below this one.
    pub(crate) fn begin_running(&mut self, next_op: u64, has_sound_places: bool) {
        self.has_sound_places = has_sound_places;
        self.state.operations.continue_at(next_op);
        self.compaction = Compaction::new(self.state.log.journal().head());
    }

    /// Takes an event and does all that it leads to, with one slice of other work.
    pub fn step(&mut self, now: Nanos, event: Event, out: &mut Vec<Action>) {
        self.handle(now, event, out);
        self.begin_slice();
        self.upkeep(out);
        self.end_slice();
    }

    /// Takes an event, and leaves the rest to [`Store::upkeep`]. Appends before one upkeep share their journal frames.
    pub fn handle(&mut self, now: Nanos, event: Event, out: &mut Vec<Action>) {
        self.state.advance_time(now);
        match event {
            Event::Request { token, request } => match self.failed {
                Some(_) if matches!(request, Request::Commit { .. }) => {}
                Some(cause) => out.push(Action::Done { token, result: Err(StoreError::Failed(cause)) }),
                None => self.request(token, request, out),
            },
            Event::Disk(done) => self.disk(now, done, out),
            Event::Packed(done) => self.packs.packed(&mut self.state, *done, out),
            Event::Tick => self.tick(out),
        }
        self.run_due(out);
    }

    /// Reads use these branches from now on. Until the first call, each layer builds on the older layers of its own branch.
    pub fn follow_branches(&mut self, branches: Arc<Branches>) {
        self.state.branches = branches;
    }

    fn tick(&mut self, out: &mut Vec<Action>) {
        self.merges.wake();
        if self.failed.is_none() {
            self.source_checks.check_kept_source(&mut self.state);
            self.run_due(out);
        }
        self.repack.tick(&self.state);
    }

    fn request(&mut self, token: Token, request: Request, out: &mut Vec<Action>) {
        let state = &mut self.state;
        let result = match request {
            Request::Append { mut entries } => self.append(self.state.time(), token, &mut entries, out).map(|()| None),
            Request::Promise { pg, term } => state.log.promise(token, pg, term),
            Request::SaveState { pg, through, state: saved } => state.log.save_state(token, pg, through, saved),
            Request::Truncate { pg, after } => truncate(state, token, pg, after),
            Request::Commit { pg, through } => {
                state.log.commit(pg, through);
                Ok(None)
            }
            Request::Read { layer, blocks } => {
                state.note_read(state.time());
                self.reads.read(state, token, layer, blocks, out);
                Ok(None)
            }
            Request::Status { layer, blocks, since } => Ok(Some(Answer::Status(since.map_or_else(
                || state.status(layer, blocks),
                |since| state.differences(layer, LayerKey { snap_seq: since, ..layer }, blocks),
            )))),
            Request::Changed { pg, layer, end, since } => {
                Ok(self.change_lists.changed(state, token, pg, layer, end, since))
            }
            Request::List { pg, query } => {
                self.queries.push(token, pg, query);
                if state.options.only_reads {
                    self.queries.answer_query(state, self.merges.busy_count(), out);
                }
                Ok(None)
            }
            Request::Maps { layer } => Ok(Some(state.maps(layer))),
            Request::ListChunks { pg } => Ok(Some(Answer::Chunks(list_chunks(state, pg)))),
            Request::Checksums { layer } => {
                self.reads.read_checksums(state, token, layer, out);
                Ok(None)
            }
            Request::Digest { layer } => {
                self.reads.read_digest(state, token, layer, out);
                Ok(None)
            }
            Request::Capture { layer } => {
                self.reads.capture(state, Some(token), layer, false, out);
                Ok(None)
            }
            Request::Salvage { layer } => {
                self.reads.capture(state, Some(token), layer, true, out);
                Ok(None)
            }
            Request::Install { pg, layer, content } => self.install(token, pg, layer, content, out),
            Request::InstallCoded { pg, layer, content } => self.install_coded(token, pg, layer, *content, out),
            Request::AwaitCheckpoint => {
                state.demand.add_waiter(token);
                Ok(None)
            }
            Request::RemoveLayers { pg, layers } => remove_layers(state, token, pg, layers),
            Request::Repair { layer, block, checksum, data } => {
                self.repairs.repair(state, token, GoodBlock { layer, block, checksum, data })
            }
            Request::ReadEntry { pg, seq } => self.reads.read_entry(state, token, pg, seq, out),
            Request::ForgetPg { pg } => self.removals.forget_pg(state, token, pg),
            Request::ClearVerdict => {
                let block = &mut state.super_block;
                (block.tail_uncertain, block.suspect, block.doubts_saved) = (false, false, false);
                state.demand.add_verdict_change(token);
                Ok(None)
            }
            Request::DoubtsSaved => {
                state.super_block.doubts_saved = true;
                state.demand.add_verdict_change(token);
                Ok(None)
            }
            Request::Checkpoint => {
                state.demand.add_drain(token);
                Ok(None)
            }
        };
        match result {
            Ok(None) => {}
            Ok(Some(answer)) => out.push(Action::Done { token, result: Ok(answer) }),
            Err(error) => out.push(Action::Done { token, result: Err(error) }),
        }
    }

    /// The same as [`Request::Append`], but a refusal is returned, and leaves the entries.
    pub fn append(
        &mut self,
        now: Nanos,
        token: Token,
        entries: &mut Vec<Entry>,
        out: &mut Vec<Action>,
    ) -> Result<(), StoreError> {
        self.state.advance_time(now);
        if let Some(cause) = self.failed {
            return Err(StoreError::Failed(cause));
        }
        append(&mut self.state, &|chunk| self.installs.has_copy_in(chunk), token, entries, out)
    }

    /// The same as [`Request::Commit`].
    pub fn commit(&mut self, pg_id: PgId, through: Seq) {
        self.state.log.commit(pg_id, through);
    }

    fn install(
        &mut self,
        token: Token,
        pg: PgId,
        key: LayerKey,
        content: LayerContent,
        out: &mut Vec<Action>,
    ) -> Accepted {
        let state = &mut self.state;
        admit_copy(state, pg, key, &content)?;
        content.lost().for_each(|block| _ = state.findings.account_for(key, block));
        let packed = content.is_packed.then(|| content.clone());
        let image = if content.is_packed { self.packs.image_of_copy(state, &content, out)? } else { None };
        self.installs.begin_install(
            state,
            Some(token),
            (pg, key),
            content,
            image.map_or(ColdPart::None, ColdPart::Image),
            out,
        )?;
        state.work.cancel_packing(key);
        packed.inspect(|content| self.packs.forget_image(content));
        Ok(None)
    }

    fn install_coded(
        &mut self,
        token: Token,
        pg: PgId,
        key: LayerKey,
        content: CodedLayer,
        out: &mut Vec<Action>,
    ) -> Accepted {
        let state = &mut self.state;
        if !content.is_well_formed() {
            return Err(StoreError::Malformed);
        }
        admit_copy(state, pg, key, &content.plain)?;
        if !state.ask_for_stripe_format() {
            return Err(StoreError::NoJournalSpace);
        }
        let cold = ColdPart::Stripe(Box::new(content.stripe.clone()), content.all_checksums());
        self.installs.begin_install(state, Some(token), (pg, key), content.plain, cold, out)?;
        state.work.cancel_packing(key);
        Ok(None)
    }

    /// The one disk read that brings these blocks as seen from that layer, if there is one. Its completion is not for the store.
    pub fn plan_fast_read(
        &mut self,
        now: Nanos,
        from: LayerKey,
        blocks: BlockRange,
    ) -> Option<(DiskRequest, FastRead)> {
        if self.failed.is_some() { None } else { plan_fast_read(&mut self.state, now, from, blocks) }
    }

    /// The checksums of the bytes, if these are what was planned and the layer has not changed meanwhile (I21).
    pub fn check_fast_read(&mut self, read: FastRead, bytes: &Bytes) -> Option<Checksums> {
        if self.failed.is_some() { None } else { check_fast_read(&mut self.state, read, bytes) }
    }

    /// Checks that the device still responds, unless an operation in flight will show that.
    pub fn probe_if_idle(&mut self, out: &mut Vec<Action>) {
        if self.failed.is_none() {
            self.retries.probe_if_idle(&mut self.state, out);
        }
    }

    /// The same as [`Event::Disk`].
    pub fn disk(&mut self, now: Nanos, done: DiskDone, out: &mut Vec<Action>) {
        self.state.advance_time(now);
        let Some((operation, place)) = self.state.operations.complete(done.id) else { return };
        if self.failed.is_some() {
            return;
        }
        self.retries.note_result(&operation, &done.result);
        match (place, done.result) {
            // Its blocks are not bad: they may all be there when it is plugged in again.
            (_, Err(DiskError::Gone)) => self.fail(DiskError::Gone, out),
            (Some(place), Err(DiskError::Io)) => {
                let is_read_again = self.reads.is_before_salvage(&operation);
                self.retries.retry_read(&mut self.state, operation, place, is_read_again, out);
            }
            (_, result) => self.disk_done(operation, result, out),
        }
        self.run_due(out);
    }

    fn disk_done(&mut self, operation: Operation, result: Result<Bytes, DiskError>, out: &mut Vec<Action>) {
        let state = &mut self.state;
        let writers = &is_being_written(&self.apply, &self.relocations);
        match (operation, result) {
            (Operation::ReadRetry(id, index), result) => {
                if let Some((operation, result)) = self.retries.block_retried(state, id, index, result, out) {
                    self.disk_done(operation, result, out);
                }
            }
            (Operation::Read(id, start), result) => self.reads.read_done(state, id, start, result, writers, out),
            (Operation::PackRead(id, place), result) => self.reads.extent_done(state, id, place, result, writers, out),
            (Operation::JobRead(id, part), result) => self.apply.job_read_done(state, id, part, result, out),
            (Operation::Checksums(page), result) => self.page_read(page, result, out),
            (Operation::Scrub(piece), result) => self.scrub.scrub_read(state, piece, result, writers, out),
            (Operation::JournalSearch, result) => self.journal_search.journal_read(state, result),
            (Operation::Discard, result) => self.discards.discard_done(state, result.err()),
            (Operation::Probe { retry, copy, .. }, Ok(_)) => self.retries.probe_succeeded(state, retry, copy, out),
            (Operation::Probe { retry, failures, copy }, Err(_)) => {
                if let Err(cause) = self.retries.probe_failed(state, retry, failures + 1, copy, out) {
                    self.fail(cause, out);
                }
            }
            (Operation::Checkpoint, Err(_)) if mutants::is_on(Mutant::IgnoreFailedFlush) => {
                self.checkpoints.step_done(state, out)
            }
            // I22: the first write or flush error is the last thing that happens.
            (_, Err(cause)) => self.fail(cause, out),
            (Operation::Frame(lsn), Ok(_)) => self.frame_written(lsn, out),
            (Operation::JobWrite(id, blocks), Ok(_)) => self.apply.job_write_done(state, id, blocks),
            (Operation::Relocation(id), Ok(_)) => self.relocations.relocation_written(state, id),
            (Operation::Install(id), Ok(_)) => self.installs.install_written(state, id, out),
            (Operation::DirectWrite(pg, entry), Ok(_)) => {
                state.log.direct_written(pg, entry, |unit| state.space.give_back(unit))
            }
            (Operation::Checkpoint, Ok(_)) => self.checkpoints.step_done(state, out),
        }
    }

    fn fail(&mut self, cause: DiskError, out: &mut Vec<Action>) {
        self.failed = Some(cause);
        let mut tokens = self.state.log.abandon();
        tokens.extend(self.reads.abandon());
        tokens.extend(self.installs.abandon());
        tokens.extend(self.state.log.abandon_controls());
        tokens.extend(self.repairs.abandon());
        tokens.extend(self.removals.abandon());
        tokens.extend(self.queries.abandon());
        tokens.extend(self.change_lists.abandon());
        tokens.extend(self.state.demand.abandon());
        tokens.extend(self.checkpoints.abandon());
        self.retries.abandon();
        let failed = |token| Action::Done { token, result: Err(StoreError::Failed(cause)) };
        out.extend(tokens.into_iter().map(failed));
        out.push(Action::Failed { cause });
    }
}
