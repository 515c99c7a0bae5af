//! The logs of all groups: the journal, what each group keeps in it, and the memory that this takes.
//!
//! It lends groups and the journal only for reading. Always true: a frame is needed once for each entry, promise,
//! state, commit mark, control and repair that lies in it, so the tail passes nothing that is still kept (I20).

pub(crate) mod control;
mod entries;
mod entry_log;
pub(crate) mod frames;
pub(crate) mod group;
mod invariants;
mod queued;
mod records;
mod replay;
pub(crate) mod rewrite;

use std::collections::{BTreeMap, VecDeque};

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::pg_table::PgTable;
use sds_api::store::Token;

use crate::journal::{Journal, Mark, Purpose};
use crate::layer::Repair;
use crate::log::control::Control;
use crate::log::frames::Item;
use crate::log::group::{LogEntry, Pg};
use crate::log::queued::Batch;
use crate::options::Options;
use crate::superblock::SuperBlock;

/// The owner of the journal and of all that lies in it.
pub(crate) struct GroupLogs {
    journal: Journal<Item>,
    pgs: PgTable<Box<Pg>>,
    /// See [`Options::payload_cache_bytes`].
    payload_cache_bytes: usize,
    /// Payload bytes of unapplied entries in memory.
    resident: usize,
    /// Bytes of memory that the entries in the log take, apart from their data.
    log_bytes: usize,
    /// Bytes of all durable states.
    state_bytes: u64,
    /// Units of large writes that are not applied.
    direct_units: u64,
    /// Groups whose commit mark is ahead of the journal's.
    commit_dirty: VecDeque<PgId>,
    /// Requests some of whose records wait for large writes.
    batches: BTreeMap<u64, Batch>,
    batches_opened: u64,
    /// Durable controls waiting for jobs on their layers.
    controls: VecDeque<(u64, Box<Control>)>,
    /// Truncations and controls that are not durable or not executed: no checkpoint begins meanwhile.
    open_controls: u32,
    /// Layers of accepted [`sds_api::store::Request::RemoveLayers`] that are still there.
    layers_to_remove: usize,
    /// Records that were written again at the head.
    reappended: u64,
}

impl GroupLogs {
    /// Empty, until an opening replays the journal.
    pub(crate) fn new(super_block: &SuperBlock, options: &Options) -> Self {
        let root = super_block.checkpoint;
        let tail = Mark { lsn: root.tail, chain: root.tail_chain, incarnation: root.tail_incarnation };
        Self {
            journal: Journal::new(super_block.geometry.journal_bytes, super_block.salt, super_block.open_count, tail),
            pgs: PgTable::default(),
            payload_cache_bytes: options.payload_cache_bytes,
            resident: 0,
            log_bytes: 0,
            state_bytes: 0,
            direct_units: 0,
            commit_dirty: VecDeque::new(),
            batches: BTreeMap::new(),
            batches_opened: 0,
            controls: VecDeque::new(),
            open_controls: 0,
            layers_to_remove: 0,
            reappended: 0,
        }
    }

    pub(crate) fn journal(&self) -> &Journal<Item> {
        &self.journal
    }

    pub(crate) fn groups(&self) -> &PgTable<Box<Pg>> {
        &self.pgs
    }

    pub(crate) fn logged(&self, pg: PgId, seq: Seq) -> Option<&LogEntry> {
        self.pgs.get(&pg)?.log.get(&seq)
    }

    pub(crate) fn resident(&self) -> usize {
        self.resident
    }

    pub(crate) fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    pub(crate) fn log_bytes(&self) -> usize {
        self.log_bytes
    }

    pub(crate) fn direct_units(&self) -> u64 {
        self.direct_units
    }

    pub(crate) fn reappended(&self) -> u64 {
        self.reappended
    }

    /// A group with layers has a log, if only an empty one.
    pub(crate) fn add_group(&mut self, pg: PgId) {
        self.pgs.get_or_default(pg);
    }

    /// True shortly before the journal's free space is down to the quarter that servers keep back from writers.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.journal.used() > self.journal.ring_bytes() / 8 * 5
    }

    /// Keeps room for the record of a copy. False if there is not enough.
    #[must_use]
    pub(crate) fn reserve_room(&mut self, cost: u64) -> bool {
        self.journal.reserve(cost, Purpose::Control)
    }

    pub(crate) fn unreserve_room(&mut self, cost: u64) {
        self.journal.unreserve(cost);
    }

    /// The tail does not pass the frame at `lsn` until [`GroupLogs::release_frame`].
    pub(crate) fn hold_frame(&mut self, lsn: u64) {
        self.journal.need(lsn);
    }

    pub(crate) fn release_frame(&mut self, lsn: u64) {
        self.journal.release(lsn);
    }

    /// The good copy stays in memory and in the journal until [`GroupLogs::end_repairs`].
    pub(crate) fn keep_repair(&mut self, repair: &Repair) {
        self.journal.need(repair.lsn);
        self.resident += repair.data.len();
    }

    /// They are written in place, or for nothing: memory and journal let them go.
    pub(crate) fn end_repairs(&mut self, repairs: Vec<Repair>) {
        for repair in repairs {
            self.resident -= repair.data.len();
            self.journal.release(repair.lsn);
        }
    }

    /// A checkpoint with this tail is durable.
    pub(crate) fn advance_tail(&mut self, tail: u64) {
        self.journal.advance_tail(tail);
    }

    /// The device has failed. Returns the tokens of the requests that wait for the journal.
    pub(crate) fn abandon(&mut self) -> Vec<Token> {
        let mut tokens = self.journal.abandon();
        tokens.extend(std::mem::take(&mut self.batches).into_values().map(|batch| batch.token));
        tokens
    }

    /// What keeps the journal's tail where it is.
    pub(crate) fn describe_tail(&self) -> String {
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
}
