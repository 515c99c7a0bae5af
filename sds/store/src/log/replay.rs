//! Fills the groups' logs with what an opening finds in the journal.

use std::collections::BTreeSet;

use bytes::Bytes;
use mdm_api::epoch::{Seq, Term, Version};
use mdm_api::ids::PgId;
use sds_api::block::LayerKey;
use sds_api::entry::Entry;

use crate::entries::{MergeId, effect, merge_id};
use crate::journal::Journal;
use crate::journal::frame::FrameHead;
use crate::journal::record::NO_AU;
use crate::journal::scan::JournalEnd;
use crate::log::GroupLogs;
use crate::log::frames::Item;
use crate::log::group::{Journaled, Pg};

/// Takes a record in the frame at `lsn`, unless `is_newer` says so of the one in force. Returns the value that it replaces.
fn keep_newest<T>(
    journal: &mut Journal<Item>,
    kept: &mut Option<Journaled<T>>,
    new: Journaled<T>,
    is_newer: impl FnOnce(&T) -> bool,
) {
    if !kept.as_ref().is_some_and(|old| is_newer(&old.value)) {
        journal.need(new.lsn);
        if let Some(old) = kept.replace(new) {
            journal.release(old.lsn);
        }
    }
}

impl GroupLogs {
    /// See [`Journal::replay`].
    pub(crate) fn replay_frame(&mut self, head: &FrameHead) {
        self.journal.replay(head);
    }

    /// See [`Journal::resume`].
    pub(crate) fn resume(&mut self, end: &JournalEnd, incarnation: u64) {
        self.journal.resume(end, incarnation);
    }

    /// An entry lies in the frame at `lsn`. If the log has one with its number, that moves there, and its version is returned.
    pub(crate) fn replay_entry(&mut self, entry: &Entry, lsn: u64, payload_lsn: u64) -> Option<Version> {
        self.journal.need(lsn);
        let known = self.pgs.get_or_default(entry.pg).log.get_mut(&entry.version.seq)?;
        if let Some(old) = known.lsn.replace(lsn) {
            self.journal.release(old);
        }
        known.payload_lsn = payload_lsn;
        Some(known.entry.version)
    }

    pub(crate) fn replay_promise(&mut self, pg: PgId, term: Term, lsn: u64) {
        let kept = &mut self.pgs.get_or_default(pg).promise;
        keep_newest(&mut self.journal, kept, Journaled { value: term, lsn }, |old| *old > term);
    }

    pub(crate) fn replay_state(&mut self, pg: PgId, through: Seq, state: Bytes, lsn: u64) {
        let group = self.pgs.get_or_default(pg);
        self.state_bytes -= group.state_bytes();
        keep_newest(&mut self.journal, &mut group.state, Journaled { value: (through, state), lsn }, |old| {
            old.0 > through
        });
        self.state_bytes += group.state_bytes();
    }

    pub(crate) fn replay_commit(&mut self, pg: PgId, through: Seq, lsn: u64) {
        let kept = &mut self.pgs.get_or_default(pg).commit_durable;
        keep_newest(&mut self.journal, kept, Journaled { value: through, lsn }, |old| *old > through);
    }

    /// Entries up to `through` have no effect on these layers any more. Returns those that are merges, and so must
    /// still drop their sources.
    #[must_use]
    pub(crate) fn replay_removal(&mut self, pg: PgId, keys: &BTreeSet<LayerKey>, through: Seq) -> Vec<MergeId> {
        let pg = self.pgs.get_or_default(pg);
        // It was said of committed entries: kept in mind, since the mark of that commit may not have been durable.
        pg.committed = pg.committed.max(through);
        let mut merges = Vec::new();
        let log = pg.log.through_mut(through);
        for log in log.filter(|log| effect(&log.entry).is_some_and(|(layer, ..)| keys.contains(&layer))) {
            match merge_id(&log.entry) {
                Some(merge) => merges.push(merge),
                None => log.applied = true,
            }
        }
        merges
    }

    /// The record in the frame at `lsn` forgets the group, and the running store has still to do that.
    pub(crate) fn resume_forgetting(&mut self, pg: PgId, lsn: u64) {
        self.pgs.get_or_default(pg).forgetting = true;
        self.journal.need(lsn);
    }

    /// All frames are replayed: derives how far the group has come. Its layers have the entries up to `applied`.
    pub(crate) fn resume_group(&mut self, id: PgId, applied: Seq) -> &Pg {
        let pg = self.pgs.get_or_default(id);
        pg.state_asked = pg.through();
        pg.commit_logged = pg.committed_durably();
        pg.committed = pg.committed.max(pg.commit_logged).max(applied);
        pg.last = pg.log.last().unwrap_or_default().max(pg.through());
        pg.durable = pg.last;
        if pg.committed > pg.commit_logged {
            pg.queue_commit_mark(id, &mut self.commit_dirty);
        }
        pg
    }

    /// For a group without records and layers.
    pub(crate) fn remove_empty_group(&mut self, pg: PgId) {
        let group = self.pgs.remove(&pg);
        assert!(group.is_some_and(|group| !group.has_records()), "records keep their group");
    }

    /// A later drop has taken the entry's effect.
    pub(crate) fn void_entry(&mut self, pg: PgId, seq: Seq) {
        self.pgs.get_mut(&pg).and_then(|pg| pg.log.get_mut(&seq)).expect("the entry was just there").applied = true;
    }

    /// The units of a large write that is not applied are its own, as far as `claim` agrees.
    pub(crate) fn claim_direct_units(&mut self, id: PgId, seq: Seq, mut claim: impl FnMut(u32) -> bool) {
        let log = self.pgs.get_mut(&id).and_then(|pg| pg.log.get_mut(&seq));
        let Some(direct) = log.and_then(|log| log.direct.as_mut()) else { return };
        for (au, unit) in direct.aus.iter().enumerate().filter(|(_, unit)| **unit != NO_AU) {
            if claim(*unit) {
                direct.owned |= 1 << au;
                self.direct_units += 1;
            }
        }
    }
}
