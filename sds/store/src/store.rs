//! The running store: one owner of all state, events in, actions out.
//!
//! Always true: nothing is answered as done before it is durable; nothing is answered at all after the first failed write or
//! flush but with that failure (I22); only committed entries are seen by reads and applied (I10).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::PgId;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::LayerKey;
use sds_api::branches::Branches;
use sds_api::listing::Query;
use sds_api::pg_table::PgTable;

use crate::action::{Action, Answer};
use crate::alloc::Allocator;
use crate::apply_queue::ApplyQueue;
use crate::backpressure::Backpressure;
use crate::change_log::ChangeLog;
use crate::changed::ChangeList;
use crate::checkpoint::Checkpoint;
use crate::checksum_cache::{BYTES_PER_LAYER, ChecksumCache};
use crate::compaction::Compaction;
use crate::control::Control;
use crate::counters::{Counters, Space};
use crate::direct::Batch;
use crate::discard::Discards;
use crate::error::StoreError;
use crate::event::Event;
use crate::fetch::Waiter;
use crate::frames::Item;
use crate::index::Totals;
use crate::install::Install;
use crate::io::{DiskDone, DiskError};
use crate::journal::{Journal, Purpose};
use crate::kept_sources::KeptSources;
use crate::layers::Layers;
use crate::layout::Geometry;
use crate::limits::{
    CHECKSUM_CACHE_BYTES, DIRTY_PAGES_MAX, IDLE_MS, LARGE_BLOCKS_MIN, PAYLOAD_CACHE_BYTES, SCRUB_PERIOD_MS,
    SLICE_LAYERS,
};
use crate::merge::table::Merges;
use crate::meta::Meta;
use crate::mutants::StoreMutant;
use crate::operations::{Operation, Operations, Traffic};
use crate::pack::Packer;
use crate::pg::Pg;
use crate::read::ReadJob;
use crate::relocation::Relocation;
use crate::removal::Removals;
use crate::repair::WaitingRepair;
use crate::reservations::Reservations;
use crate::scrub::Scrub;
use crate::slice::Slice;
use crate::sparse::repack::Repacker;
use crate::sparse::shared_units::SharedUnits;
use crate::superblock::SuperBlock;
use sds_api::store::{Request, Token};

/// What a store may be told to do differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Payload of entries that wait to be applied that is kept in memory, in bytes; beyond it the journal is read again.
    pub payload_cache_bytes: usize,
    /// Checksums of blocks in the data area that are kept in memory, in bytes: a KiB for each MiB of data. Others are
    /// read again from the metadata pages when they are wanted. What a checkpoint is about to write comes on top.
    pub checksum_cache_bytes: usize,
    /// Writes of so many blocks and more, if they are whole units, go to fresh units instead of through the journal.
    pub large_blocks_min: u16,
    /// Milliseconds over which a scrub of the whole device is spread; 0: there is none.
    pub scrub_period_ms: u64,
    /// Layers that one slice of work visits. Tests make it tiny.
    pub slice_layers: u64,
    /// Dirty metadata pages from which on a checkpoint is due. Tests make it tiny.
    pub dirty_pages_max: usize,
    /// Nothing is applied or rewritten, so the store only reads from the device: for inspection tools.
    pub only_reads: bool,
    /// The way in which it is broken.
    #[cfg(feature = "mutants")]
    pub mutant: Option<StoreMutant>,
}

impl Options {
    /// True if it is broken in this way; never without the feature `mutants`.
    #[cfg(feature = "mutants")]
    pub(crate) fn has(&self, mutant: StoreMutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// True if it is broken in this way; never without the feature `mutants`.
    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn has(&self, _mutant: StoreMutant) -> bool {
        false
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            payload_cache_bytes: PAYLOAD_CACHE_BYTES,
            checksum_cache_bytes: CHECKSUM_CACHE_BYTES,
            large_blocks_min: LARGE_BLOCKS_MIN,
            scrub_period_ms: SCRUB_PERIOD_MS,
            slice_layers: SLICE_LAYERS,
            dirty_pages_max: DIRTY_PAGES_MAX,
            only_reads: false,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }
}

/// The store of one device.
pub struct Store {
    pub(crate) super_block: SuperBlock,
    pub(crate) options: Options,
    /// Which layers are read through.
    pub(crate) branches: Arc<Branches>,
    pub(crate) journal: Journal<Item>,
    pub(crate) pgs: PgTable<Box<Pg>>,
    pub(crate) layers: Layers,
    pub(crate) totals: Totals,
    pub(crate) checksum_cache: ChecksumCache,
    /// Pages that are being read for their checksums, and who waits for them.
    pub(crate) fetching: BTreeMap<u32, Vec<Waiter>>,
    /// Pages that the next checkpoint waits for.
    pub(crate) pages_wanted: usize,
    /// Dirty pages with a record whose checksums are not in memory.
    pub(crate) unread_pages: BTreeSet<u32>,
    pub(crate) units: Allocator,
    pub(crate) meta: Meta,
    pub(crate) change_log: ChangeLog,
    pub(crate) shared: SharedUnits,
    pub(crate) repacker: Repacker,
    pub(crate) merges: Merges,
    pub(crate) kept_sources: KeptSources,
    pub(crate) relocations: BTreeMap<u64, Relocation>,
    /// All super blocks say so.
    pub(crate) has_format_3: bool,
    pub(crate) counters: Counters,
    pub(crate) failed: Option<DiskError>,
    pub(crate) now: Nanos,
    pub(crate) operations: Operations,

    /// Payload bytes of unapplied entries in memory.
    pub(crate) resident: usize,
    /// Bytes of memory that the entries in the log take, apart from their data.
    pub(crate) log_bytes: usize,
    /// Bytes of all durable states.
    pub(crate) state_bytes: u64,
    /// Groups whose commit mark is ahead of the journal's.
    pub(crate) commit_dirty: VecDeque<PgId>,
    pub(crate) apply_queue: ApplyQueue,
    pub(crate) reads: BTreeMap<u64, ReadJob>,
    pub(crate) installs: BTreeMap<u64, Install>,
    /// Requests some of whose records wait for large writes.
    pub(crate) batches: BTreeMap<u64, Batch>,
    /// Durable controls waiting for jobs on their layers.
    pub(crate) controls: VecDeque<(u64, Box<Control>)>,
    /// Repairs for which the journal has no room.
    pub(crate) repairs_waiting: VecDeque<WaitingRepair>,
    pub(crate) removals: Removals,
    /// Requests that wait for a slice.
    pub(crate) queries: VecDeque<(Token, PgId, Query)>,
    pub(crate) change_lists: VecDeque<ChangeList>,
    /// Groups with entries that a state covers, and where [`Store::shed`] goes on.
    pub(crate) shedding: BTreeMap<PgId, Seq>,
    /// Entries looked at for that since the last upkeep.
    pub(crate) shed_count: u64,
    pub(crate) slice: Slice,
    pub(crate) backpressure: Backpressure,
    /// Truncations and controls that are not durable or not executed: no checkpoint begins meanwhile.
    pub(crate) open_controls: u32,
    pub(crate) checkpoint: Option<Checkpoint>,
    /// Pages on the device name journal positions beyond the end that the opening found. A replay would skip copies and removals
    /// below those positions, so none is accepted until a checkpoint has corrected the pages.
    pub(crate) has_pages_ahead: bool,
    /// The larger layout, until a checkpoint has written it.
    pub(crate) growth: Option<Geometry>,
    pub(crate) scrub: Scrub,
    pub(crate) discards: Discards,
    pub(crate) packer: Packer,
    pub(crate) reservations: Reservations,
    pub(crate) last_checkpoint: Nanos,
    pub(crate) last_append: Nanos,
    pub(crate) last_read: Nanos,
    /// Units of large writes that are not applied.
    pub(crate) direct_units: u64,
    pub(crate) compaction: Compaction,
    /// Requests that wait for everything to be applied and checkpointed.
    pub(crate) drains: Vec<Token>,
    /// Requests that wait for a verdict change to be durable in the super block.
    pub(crate) verdict_changes: Vec<Token>,
}

impl Store {
    /// Takes an event and does all that it leads to, with one slice of other work.
    pub fn step(&mut self, now: Nanos, event: Event, out: &mut Vec<Action>) {
        self.handle(now, event, out);
        self.begin_slice();
        self.upkeep(out);
        self.end_slice();
    }

    /// Takes an event, and leaves the rest to [`Store::upkeep`]. Appends before one upkeep share their journal frames.
    pub fn handle(&mut self, now: Nanos, event: Event, out: &mut Vec<Action>) {
        self.now = self.now.max(now);
        match event {
            Event::Request { token, request } => match self.failed {
                Some(_) if matches!(request, Request::Commit { .. }) => {}
                Some(cause) => out.push(Action::Done { token, result: Err(StoreError::Failed(cause)) }),
                None => self.request(token, request, out),
            },
            Event::Disk(done) => self.disk(now, done, out),
            Event::Packed(done) => self.packed(*done, out),
            Event::Tick => self.tick(out),
        }
    }

    fn tick(&mut self, out: &mut Vec<Action>) {
        self.wake_merges();
        if self.failed.is_none() {
            self.check_kept_source(out);
        }
        // The units of lost metadata look free, and `inspect` may still find data in them.
        if !self.super_block.suspect {
            self.repacker.begin_if_due(self.now, &self.shared, self.spare_units(), self.units.total());
        }
    }

    /// Reads use these branches from now on. Until the first call, each layer builds on the older layers of its own branch.
    pub fn follow_branches(&mut self, branches: Arc<Branches>) {
        self.branches = branches;
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn request(&mut self, token: Token, request: Request, out: &mut Vec<Action>) {
        let result = match request {
            Request::Append { mut entries } => self.append(self.now, token, &mut entries, out).map(|()| None),
            Request::Promise { pg, term } => self.promise(token, pg, term),
            Request::SaveState { pg, through, state } => self.save_state(token, pg, through, state),
            Request::Truncate { pg, after } => self.truncate(token, pg, after),
            Request::Commit { pg, through } => {
                self.commit(pg, through);
                Ok(None)
            }
            Request::Read { layer, blocks } => {
                self.last_read = self.now;
                self.read(token, layer, blocks, out);
                Ok(None)
            }
            Request::Status { layer, blocks, since } => Ok(Some(Answer::Status(since.map_or_else(
                || self.status(layer, blocks),
                |since| self.differences(layer, LayerKey { snap_seq: since, ..layer }, blocks),
            )))),
            Request::Changed { pg, layer, end, since } => Ok(self.changed(token, pg, layer, end, since)),
            Request::List { pg, query } => {
                self.queries.push_back((token, pg, query));
                if self.options.only_reads {
                    self.answer_query(out);
                }
                Ok(None)
            }
            Request::Maps { layer } => Ok(Some(self.maps(layer))),
            Request::ListChunks { pg } => Ok(Some(Answer::Chunks(self.list_chunks(pg)))),
            Request::Checksums { layer } => {
                self.read_checksums(token, layer, out);
                Ok(None)
            }
            Request::Digest { layer } => {
                self.read_digest(token, layer, false, out);
                Ok(None)
            }
            Request::ContentDigest { layer } => {
                self.read_digest(token, layer, true, out);
                Ok(None)
            }
            Request::Capture { layer } => {
                self.capture(Some(token), layer, false, out);
                Ok(None)
            }
            Request::Salvage { layer } => {
                self.capture(Some(token), layer, true, out);
                Ok(None)
            }
            Request::Install { pg, layer, content } => self.install(token, pg, layer, content, out),
            Request::RemoveLayers { pg, layers } => self.remove_layers(token, pg, layers),
            Request::Repair { layer, block, checksum, data } => self.repair(token, layer, block, checksum, data),
            Request::ReadEntry { pg, seq } => self.read_entry(token, pg, seq, out),
            Request::ForgetPg { pg } => self.forget_pg(token, pg),
            Request::ClearVerdict => {
                let block = &mut self.super_block;
                (block.tail_uncertain, block.suspect, block.doubts_saved) = (false, false, false);
                self.verdict_changes.push(token);
                Ok(None)
            }
            Request::DoubtsSaved => {
                self.super_block.doubts_saved = true;
                self.verdict_changes.push(token);
                Ok(None)
            }
            Request::Checkpoint => {
                self.drains.push(token);
                Ok(None)
            }
            _ => unreachable!("clippy demands an arm for each variant"),
        };
        match result {
            Ok(None) => {}
            Ok(Some(answer)) => out.push(Action::Done { token, result: Ok(answer) }),
            Err(error) => out.push(Action::Done { token, result: Err(error) }),
        }
    }

    /// The same as [`Event::Disk`].
    pub fn disk(&mut self, now: Nanos, done: DiskDone, out: &mut Vec<Action>) {
        self.now = self.now.max(now);
        let Some((operation, place)) = self.operations.complete(done.id) else { return };
        if self.failed.is_some() {
            return;
        }
        match &done.result {
            Err(_) if matches!(operation, Operation::Discard) => {}
            Err(_) => self.operations.failed_reads_in_a_row += 1,
            Ok(bytes) if !bytes.is_empty() => self.operations.failed_reads_in_a_row = 0,
            Ok(_) => {}
        }
        match (place, done.result) {
            // Its blocks are not bad: they may all be there when it is plugged in again.
            (_, Err(DiskError::Gone)) => self.fail(DiskError::Gone, out),
            (Some(place), Err(DiskError::Io)) => self.retry_read(operation, place, out),
            (_, result) => self.disk_done(operation, result, out),
        }
    }

    #[inline(always)]
    pub(crate) fn disk_done(&mut self, operation: Operation, result: Result<Bytes, DiskError>, out: &mut Vec<Action>) {
        match (operation, result) {
            (Operation::ReadRetry(id, index), result) => self.block_retried(id, index, result, out),
            (Operation::Read(id, start), result) => self.read_done(id, start, result, out),
            (Operation::PackRead(id, place), result) => self.extent_done(id, place, result, out),
            (Operation::JobRead(id, part), result) => self.job_read_done(id, part, result, out),
            (Operation::Checksums(page), result) => self.checksums_read(page, result, out),
            (Operation::Scrub(piece), result) => self.scrub_read(piece, result, out),
            (Operation::Discard, result) => self.discard_done(result.err()),
            (Operation::Probe { retry, copy, .. }, Ok(_)) => {
                self.operations.good_super_copy = copy;
                self.probe_passed(retry, out);
            }
            (Operation::Probe { retry, failures, copy }, Err(_)) => self.probe_copy(retry, failures + 1, copy + 1, out),
            (Operation::Checkpoint, Err(_)) if mutants::is_on(Mutant::IgnoreFailedFlush) => {
                self.checkpoint_step_done(out)
            }
            // I22: the first write or flush error is the last thing that happens.
            (_, Err(cause)) => self.fail(cause, out),
            (Operation::Frame(lsn), Ok(_)) => self.frame_written(lsn, out),
            (Operation::JobWrite(id), Ok(_)) => self.job_write_done(id),
            (Operation::Relocation(id), Ok(_)) => self.relocation_written(id, out),
            (Operation::Install(id), Ok(_)) => self.install_written(id, out),
            (Operation::DirectWrite(pg, entry), Ok(_)) => self.direct_written(pg, entry),
            (Operation::Checkpoint, Ok(_)) => self.checkpoint_step_done(out),
        }
    }

    pub(crate) fn fail(&mut self, cause: DiskError, out: &mut Vec<Action>) {
        self.failed = Some(cause);
        let mut tokens = self.journal.abandon();
        tokens.extend(self.batches.values().map(|batch| batch.token));
        tokens.extend(self.reads.values().filter_map(ReadJob::token));
        tokens.extend(self.installs.values().filter_map(|install| install.token));
        tokens.extend(self.controls.drain(..).filter_map(|(_, control)| control.token()));
        tokens.extend(self.repairs_waiting.drain(..).map(|repair| repair.token));
        tokens.extend(self.removals.take_tokens());
        tokens.extend(self.queries.drain(..).map(|(token, ..)| token));
        tokens.extend(self.change_lists.drain(..).map(|list| list.token));
        tokens.append(&mut self.drains);
        tokens.append(&mut self.verdict_changes);
        if let Some(checkpoint) = self.checkpoint.take() {
            tokens.extend(checkpoint.tokens);
        }
        self.batches.clear();
        self.reads.clear();
        self.operations.read_retries.clear();
        self.installs.clear();
        let failed = |token| Action::Done { token, result: Err(StoreError::Failed(cause)) };
        out.extend(tokens.into_iter().map(failed));
        out.push(Action::Failed { cause });
    }

    /// Everything that follows from the state rather than from an event.
    pub fn upkeep(&mut self, out: &mut Vec<Action>) {
        if self.failed.is_some() || self.options.only_reads {
            return;
        }
        self.run_controls(out);
        // These entries hold up the tail, so a busy store does not wait for slices.
        self.advance_shedding(out);
        self.shed_count = 0;
        self.run_slice(out);
        self.retry_repairs(out);
        self.compact(out);
        self.advance_packing(out);
        self.write_commit_marks();
        self.write_frames(out);
        self.start_jobs(out);
        self.sweep_change_log();
        self.start_checkpoint(out);
        self.scrub(out);
        self.discard(out);
    }

    /// True if it goes on with something at the next tick.
    pub fn wants_ticks(&self) -> bool {
        !self.controls.is_empty()
            || !self.removals.is_empty()
            || !self.merges.due.is_empty()
            || self.change_log.has_damage()
            || self.journal.tail() < self.backpressure.goal
    }

    /// Changes [`Options::checksum_cache_bytes`]. A cache that is too large shrinks a little with each call.
    pub fn set_checksum_cache(&mut self, bytes: usize) {
        self.checksum_cache.resize(bytes);
    }

    /// The size of a cache that holds all checksums.
    pub fn checksum_bytes(&self) -> u64 {
        self.layers.count() * BYTES_PER_LAYER as u64
    }

    /// Nobody has appended for a while.
    pub(crate) fn is_idle(&self) -> bool {
        self.now.ms_since(self.last_append) >= IDLE_MS
    }

    /// True if somebody waits for everything to be applied.
    pub(crate) fn is_draining(&self) -> bool {
        !self.drains.is_empty()
    }

    /// True if reads may have to decompress.
    pub fn has_compressed_data(&self) -> bool {
        self.packer.containers > 0
    }

    /// The same as [`Space::journal_free`].
    #[inline]
    pub fn journal_free(&self) -> u64 {
        self.journal.room(Purpose::Data)
    }

    /// Room, for credits (I24).
    pub fn space(&self) -> Space {
        Space {
            aus_total: self.units.total(),
            aus_free: self.units.available(),
            aus_quarantined: self.units.quarantined(),
            aus_discarding: self.discards.units(),
            aus_reserved: self.units.reserved(),
            aus_packed: self.packer.containers,
            aus_unpacked: self.packer.cold_units,
            aus_shared: self.shared.units(),
            loose_blocks: self.shared.blocks(),
            aus_thick: self.reservations.written_units(),
            aus_owed: self.reservations.owed_units(),
            records_owed: self.reservations.owed_records(),
            records_total: self.layers.slot_count(),
            records_free: self.layers.free_slots(),
            journal_total: self.journal.ring_bytes(),
            journal_free: self.journal_free(),
            log_percent: self.log_percent(),
        }
    }

    /// Counters since open.
    pub fn counters(&self) -> Counters {
        let Traffic { reads, read_bytes, writes, written_bytes } = self.operations.traffic;
        Counters {
            format: self.durable_format(),
            disk_reads: reads,
            disk_read_bytes: read_bytes,
            disk_writes: writes,
            disk_written_bytes: written_bytes,
            ..self.counters
        }
    }

    /// The first cause of failure, if the device has failed.
    pub fn failure(&self) -> Option<DiskError> {
        self.failed
    }

    /// Describes the work in progress, for diagnosing a stall.
    pub fn describe(&self) -> String {
        format!(
            "to apply {}, jobs {}, to merge {}, to remove {}, controls {}, unsettled {}, journal busy {} head {} durable {} \
             tail {} candidate {}, commit marks {}, checkpoint {}, space {:?}",
            self.apply_queue.layers.len(),
            self.apply_queue.jobs.len(),
            self.merges.open.len(),
            self.removal_backlog(),
            self.controls.len(),
            self.open_controls,
            self.journal.is_busy(),
            self.journal.head(),
            self.journal.durable(),
            self.journal.tail(),
            self.journal.tail_candidate().lsn,
            self.commit_dirty.len(),
            self.checkpoint.is_some(),
            self.space(),
        ) + &self.describe_tail()
    }

    /// What keeps the journal's tail where it is.
    fn describe_tail(&self) -> String {
        let tail = self.journal.tail_candidate().lsn;
        let mut held = Vec::new();
        for (id, pg) in self.pgs.iter() {
            let kept = [
                ("promise", pg.promise.as_ref().map(|kept| kept.lsn)),
                ("state", pg.state.as_ref().map(|kept| kept.lsn)),
                ("commit mark", pg.commit_durable.as_ref().map(|kept| kept.lsn)),
            ];
            let kept = kept.into_iter().filter(|(_, lsn)| *lsn == Some(tail));
            held.extend(kept.map(|(what, _)| format!("{what} of {id}")));
            let entries = pg.log.iter_from(Seq(0)).filter(|(_, log)| log.lsn == Some(tail));
            held.extend(entries.map(|(seq, log)| {
                let (committed, queued_through, through) = (pg.committed, pg.queued_through, pg.through());
                let wanted = pg.state_wanted;
                format!(
                    "entry {seq} of {id}, applied {}, committed {committed}, ripe {queued_through}, state {through}, \
                     state wanted {wanted}",
                    log.applied
                )
            }));
        }
        format!("; the tail is held by: {}", held.join(", "))
    }

    /// The super block as last written or about to be.
    pub fn super_block(&self) -> &SuperBlock {
        &self.super_block
    }
}
