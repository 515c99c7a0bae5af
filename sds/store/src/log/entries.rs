//! The life of an entry in its group's log: it comes, is committed, is applied, and goes.
//!
//! An entry that is taken out must be given to [`GroupLogs::release_entry`].

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::LayerSet;
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::Token;

use crate::entries::record_bytes_max;
use crate::journal::record::encode_entry;
use crate::log::GroupLogs;
use crate::log::frames::Item;
use crate::log::group::LogEntry;

impl GroupLogs {
    /// Adds the first record of an entry, with its payload.
    #[inline(always)]
    pub(crate) fn journal_first(&mut self, entry: &Entry, id: u64) {
        let item = Item::first(entry, id);
        self.journal.add(entry.payload().clone(), item, record_bytes_max(entry), |out| encode_entry(entry, out));
    }

    /// The token is answered when everything added so far is durable.
    pub(crate) fn wait(&mut self, token: Token) {
        self.journal.wait(token);
    }

    /// The group keeps it. Returns its [`LogEntry::index_bytes`].
    #[inline(always)]
    pub(crate) fn insert_entry(&mut self, log: Box<LogEntry>) -> usize {
        let seq = log.entry.version.seq;
        self.resident += log.resident;
        self.direct_units += log.owned_units();
        let index_bytes = log.index_bytes();
        self.log_bytes += index_bytes;
        let pg = self.pgs.get_or_default(log.entry.pg);
        if let Some(layers) = log.entry.dropped() {
            pg.drops.insert(layers, seq);
        }
        pg.last = seq;
        pg.log.insert(seq, log);
        index_bytes
    }

    /// Visits, once each, the entries up to `last` that are committed for certain.
    #[inline(always)]
    pub(crate) fn hand_out_committed(&mut self, pg_id: PgId, last: Seq, mut visit: impl FnMut(Seq, &LogEntry)) {
        let Some(pg) = self.pgs.get_mut(&pg_id).filter(|pg| !pg.forgetting) else { return };
        let through = pg.committed_durably().min(pg.durable).min(last);
        if through <= pg.queued_through {
            return;
        }
        for (seq, log) in pg.log.range(pg.queued_through, through) {
            pg.queued_through = *seq;
            visit(*seq, log);
        }
    }

    /// A unit of a large write has become its layer's.
    pub(crate) fn hand_over_unit(&mut self, pg: PgId, seq: Seq, au: usize) {
        let log = self.pgs.get_mut(&pg).and_then(|pg| pg.log.get_mut(&seq));
        let direct = log.and_then(|log| log.direct.as_mut()).expect("a large write is kept until it is applied");
        // Not its own only in a suspect store, where something else had claimed it before (I19).
        self.direct_units -= u64::from(direct.owned >> au & 1);
        direct.owned &= !(1 << au);
    }

    /// An entry has had its effect: its data goes; it stays in the log only until the replica's state covers it.
    ///
    /// Takes it out if the state does so already. `free` gets the units that it still owns: it has had its effect without them.
    #[inline(always)]
    #[must_use]
    pub(crate) fn set_applied(&mut self, pg_id: PgId, seq: Seq, mut free: impl FnMut(u32)) -> Option<Box<LogEntry>> {
        let pg = self.pgs.get_mut(&pg_id)?;
        let covered = seq <= pg.through();
        let log = pg.log.get_mut(&seq)?;
        if let Some(direct) = &mut log.direct {
            direct.owned().for_each(|(_, unit)| free(unit));
            self.direct_units -= u64::from(std::mem::take(&mut direct.owned).count_ones());
        }
        log.applied = true;
        self.resident -= std::mem::take(&mut log.resident);
        if let EntryBody::Write { data, .. } = &mut log.entry.body {
            *data = Bytes::new();
        }
        if covered && log.lsn.is_some() { pg.log.remove(&seq) } else { None }
    }

    /// Takes out an entry that is applied, and that a state covers.
    #[must_use]
    pub(crate) fn take_covered(&mut self, pg: PgId, seq: Seq) -> Box<LogEntry> {
        let log = self.pgs.get_mut(&pg).and_then(|pg| pg.log.remove(&seq)).expect("the entry was just there");
        assert!(log.applied, "I10: an entry is kept until it is applied");
        log
    }

    /// Takes out the entries beyond `after`.
    #[must_use]
    pub(crate) fn take_after(&mut self, pg_id: PgId, after: Seq) -> Vec<LogEntry> {
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return Vec::new() };
        let gone = pg.log.split_off(after.next());
        pg.last = pg.last.min(after);
        pg.durable = pg.durable.min(after);
        pg.queued_through = pg.queued_through.min(after);
        for log in &gone {
            if let Some(layers) = log.entry.dropped() {
                pg.drops.remove(layers, log.entry.version.seq);
            }
        }
        gone
    }

    /// Takes out all entries, and lets go of the group and its other records.
    #[must_use]
    pub(crate) fn take_group(&mut self, pg: PgId) -> Vec<LogEntry> {
        self.cancel_commit_mark(pg);
        self.release_group_records(pg);
        self.pgs.remove(&pg).map(|mut pg| pg.log.split_off(Seq(0))).unwrap_or_default()
    }

    /// An entry was taken out: its frame and its memory are let go.
    #[inline(always)]
    pub(crate) fn release_entry(&mut self, log: &LogEntry) {
        if let Some(lsn) = log.lsn {
            self.journal.release(lsn);
        }
        self.resident -= log.resident;
        self.log_bytes -= log.index_bytes();
        self.direct_units -= log.owned_units();
    }

    /// The layers of a drop entry are gone.
    pub(crate) fn note_dropped(&mut self, pg: PgId, layers: LayerSet, seq: Seq) {
        if let Some(group) = self.pgs.get_mut(&pg) {
            group.drops.remove(layers, seq);
        }
    }
}
