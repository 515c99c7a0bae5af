//! Records of one group are journaled in their order, so what comes after a large write of the same group waits until
//! its data is on the medium.

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::store::Token;

use crate::census::Census;
use crate::entries::{link_bytes_max, record_bytes_max};
use crate::journal::Journal;
use crate::journal::record::{Record, encode_entry, encode_link};
use crate::log::GroupLogs;
use crate::log::control::Control;
use crate::log::frames::Item;
use crate::log::group::LogEntry;
use crate::placement::DataPlace;

/// A record that waits for its place in the order of its group.
pub(crate) struct QueuedRecord {
    what: RecordKind,
    /// The request that it belongs to.
    batch: u64,
    /// Bytes kept for it in the journal.
    cost: u64,
}

enum RecordKind {
    /// An entry, until its data is on the medium.
    Entry {
        seq: Seq,
        id: u64,
        writes_left: usize,
        /// Units of an entry that was truncated meanwhile: free once nothing is written to them any more.
        orphans: Vec<u32>,
    },
    /// Entries beyond are gone.
    Truncate { after: Seq },
    /// The group goes.
    Forget { token: Token },
}

impl QueuedRecord {
    pub(super) fn count(&self, census: &mut Census) {
        match &self.what {
            RecordKind::Entry { orphans, .. } => census.places.extend(orphans.iter().copied().map(DataPlace::Unit)),
            RecordKind::Truncate { .. } => census.open_controls += 1,
            RecordKind::Forget { .. } => {}
        }
    }

    fn is_ready(&self) -> bool {
        match &self.what {
            RecordKind::Entry { writes_left, .. } => *writes_left == 0,
            RecordKind::Truncate { .. } | RecordKind::Forget { .. } => true,
        }
    }
}

/// A request some of whose records wait.
pub(super) struct Batch {
    pub(super) token: Token,
    left: usize,
}

impl GroupLogs {
    /// A number for a request whose records wait.
    pub(crate) fn open_batch(&mut self, token: Token) -> u64 {
        self.batches_opened += 1;
        let id = self.batches_opened;
        self.batches.insert(id, Batch { token, left: 0 });
        id
    }

    fn queue_record(&mut self, pg: PgId, batch: u64, cost: u64, what: RecordKind) {
        self.journal.keep(cost);
        self.pgs.get_or_default(pg).queued_records.push_back(QueuedRecord { what, batch, cost });
        self.batches.get_mut(&batch).expect("it is open while something of it waits").left += 1;
    }

    /// An entry waits, for so many writes of its own and for those before it.
    pub(crate) fn queue_entry(&mut self, pg: PgId, (seq, id): (Seq, u64), batch: u64, cost: u64, writes_left: usize) {
        self.queue_record(pg, batch, cost, RecordKind::Entry { seq, id, writes_left, orphans: Vec::new() });
    }

    /// True if records of this group wait.
    pub(crate) fn has_queued_records(&self, pg: PgId) -> bool {
        self.pgs.get(&pg).is_some_and(|pg| !pg.queued_records.is_empty())
    }

    /// A truncation waits behind entries.
    pub(super) fn queue_truncate(&mut self, pg: PgId, after: Seq, token: Token, record_bytes: usize) {
        let batch = self.open_batch(token);
        self.queue_record(pg, batch, Journal::<Item>::cost(record_bytes, 0), RecordKind::Truncate { after });
    }

    /// The end of the group waits behind entries.
    pub(super) fn queue_forget(&mut self, pg: PgId, token: Token, record_bytes: usize) {
        let batch = self.open_batch(token);
        self.queue_record(pg, batch, Journal::<Item>::cost(record_bytes, 0), RecordKind::Forget { token });
    }

    /// A part of a large write is on the medium. `give_back` gets the units of truncated entries.
    pub(crate) fn direct_written(&mut self, pg_id: PgId, written: u64, mut give_back: impl FnMut(u32)) {
        let pg = self.pgs.get_mut(&pg_id).expect("the end of a group waits behind its large writes");
        let found = pg.queued_records.iter_mut().find_map(|queued| match &mut queued.what {
            RecordKind::Entry { id, writes_left, .. } if *id == written => Some(writes_left),
            _ => None,
        });
        *found.expect("an entry waits until its data is written") -= 1;
        while self.pgs.get(&pg_id).is_some_and(|pg| pg.queued_records.front().is_some_and(QueuedRecord::is_ready)) {
            self.journal_queued(pg_id, &mut give_back);
        }
    }

    /// Journals the first record that waits.
    fn journal_queued(&mut self, pg_id: PgId, give_back: impl FnMut(u32)) {
        let queued = self.pgs.get_mut(&pg_id).and_then(|pg| pg.queued_records.pop_front()).expect("a record waits");
        self.journal.unreserve(queued.cost);
        let batch = self.batches.get_mut(&queued.batch).expect("it is open while something of it waits");
        batch.left -= 1;
        let ended = batch.left == 0;
        let token = batch.token;
        match queued.what {
            RecordKind::Entry { seq, id, orphans, .. } => {
                orphans.into_iter().for_each(give_back);
                self.journal_entry(pg_id, seq, id);
            }
            RecordKind::Truncate { after } => {
                let record = Record::Truncate { pg: pg_id, after };
                self.journal.add(Bytes::new(), Item::Truncate, 32, |out| record.encode(out));
            }
            RecordKind::Forget { token } => {
                self.batches.remove(&queued.batch);
                let record = Record::ForgetPg { pg: pg_id };
                self.add_control(Bytes::new(), 32, &record, Control::Forget { token, pg: pg_id });
                return;
            }
        }
        if ended {
            self.batches.remove(&queued.batch);
            self.journal.wait(token);
        }
    }

    /// Adds an entry's record, unless it was truncated meanwhile: then a mark in its place, on which the request can
    /// wait.
    fn journal_entry(&mut self, pg_id: PgId, seq: Seq, id: u64) {
        let log = self.pgs.get(&pg_id).and_then(|pg| pg.log.get(&seq));
        let Some(log) = log.filter(|log| log.id == id) else {
            let through = self.pgs.get(&pg_id).map_or(Seq(0), |pg| pg.committed);
            let (record, item) = (Record::Commit { pg: pg_id, through }, Item::Commit { pg: pg_id, through });
            self.journal.add(Bytes::new(), item, 32, |out| record.encode(out));
            return;
        };
        let (entry, item_of) = (&log.entry, |payload_bytes| Item::Entry {
            pg: pg_id,
            version: log.entry.version,
            id,
            payload_lsn: 0,
            payload_bytes,
            again: false,
        });
        match &log.direct {
            Some(direct) => {
                let add = |out: &mut Vec<u8>| encode_link(entry, &direct.aus, out);
                self.journal.add(Bytes::new(), item_of(0), link_bytes_max(entry), add);
            }
            None => {
                let payload = entry.payload().clone();
                let bytes = payload.len();
                self.journal.add(payload, item_of(bytes), record_bytes_max(entry), |out| encode_entry(entry, out));
            }
        }
    }

    pub(crate) fn has_open_batches(&self) -> bool {
        !self.batches.is_empty()
    }

    /// A large write was taken out. True if its data is still being written: its record then keeps the units until that ends.
    #[must_use]
    pub(crate) fn keep_orphans(&mut self, log: &LogEntry, units: impl Iterator<Item = u32>) -> bool {
        let waiting = self.pgs.get_mut(&log.entry.pg).and_then(|pg| {
            pg.queued_records.iter_mut().find_map(|queued| match &mut queued.what {
                RecordKind::Entry { id, orphans, .. } if *id == log.id => Some(orphans),
                _ => None,
            })
        });
        waiting.map(|orphans| orphans.extend(units)).is_some()
    }
}
