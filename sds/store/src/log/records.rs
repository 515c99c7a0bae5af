//! Promises, states and commit marks on their way into the journal.

use bytes::Bytes;
use mdm_api::epoch::{Seq, Term};
use mdm_api::ids::PgId;
use sds_api::answer::StoreError;
use sds_api::store::Token;

use crate::action::{Accepted, Action};
use crate::journal::record::{COMMIT_BYTES, Record};
use crate::journal::{Journal, Purpose};
use crate::limits::{STATE_BYTES_MAX, STATES_SHARE};
use crate::log::GroupLogs;
use crate::log::frames::Item;
use crate::log::group::Pg;

impl GroupLogs {
    /// Refuses what changes a group that is on its way out, and what the journal has no room for.
    pub(crate) fn admit_control(&self, pg: PgId, record_bytes: usize, purpose: Purpose) -> Result<(), StoreError> {
        if self.pgs.get(&pg).is_some_and(|pg| pg.forgetting) {
            return Err(StoreError::OutOfOrder);
        }
        if Journal::<Item>::cost(record_bytes, 0) > self.journal.room(purpose) {
            return Err(StoreError::NoJournalSpace);
        }
        Ok(())
    }

    pub(crate) fn promise(&mut self, token: Token, pg: PgId, term: Term) -> Accepted {
        self.admit_control(pg, 32, Purpose::Control)?;
        self.add_promise(pg, term);
        self.journal.wait(token);
        Ok(None)
    }

    pub(super) fn add_promise(&mut self, pg: PgId, term: Term) {
        let record = Record::Promise { pg, term };
        self.journal.add(Bytes::new(), Item::Promise { pg, term }, 32, |out| record.encode(out));
    }

    pub(crate) fn save_state(&mut self, token: Token, pg_id: PgId, through: Seq, state: Bytes) -> Accepted {
        let limit = STATE_BYTES_MAX.min((self.journal.ring_bytes() / 32) as usize);
        if state.len() > limit {
            return Err(StoreError::Malformed);
        }
        let room = self.admit_control(pg_id, state.len() + 32, Purpose::State);
        let pg = self.pgs.get_or_default(pg_id);
        // Refused or not, it has been heard; if it is still wanted it is asked for again.
        pg.state_wanted = false;
        room?;
        if through < pg.state_asked {
            return Err(StoreError::OutOfOrder);
        }
        let old = pg.state.as_ref().map_or(0, |state| state.value.1.len() as u64);
        if self.state_bytes - old + state.len() as u64 > self.journal.ring_bytes() / STATES_SHARE {
            return Err(StoreError::NoJournalSpace);
        }
        pg.state_asked = through;
        pg.last = pg.last.max(through);
        pg.durable = pg.durable.max(through);
        self.add_state(pg_id, through, state);
        self.journal.wait(token);
        Ok(None)
    }

    pub(super) fn add_state(&mut self, pg: PgId, through: Seq, state: Bytes) {
        self.pgs.get_or_default(pg).states_on_their_way += 1;
        let length = state.len() + 32;
        let record = Record::State { pg, through, state: state.clone() };
        self.journal.add(Bytes::new(), Item::State { pg, through, state }, length, |out| record.encode(out));
    }

    /// The same as [`sds_api::store::Request::Commit`].
    pub(crate) fn commit(&mut self, pg_id: PgId, through: Seq) {
        let pg = self.pgs.get_or_default(pg_id);
        if pg.forgetting || through <= pg.committed {
            return;
        }
        pg.committed = through;
        if through > pg.commit_logged {
            pg.queue_commit_mark(pg_id, &mut self.commit_dirty);
        }
    }

    /// True if a frame for commit marks alone may be written. When the ring is nearly full, only if that lets go of what holds
    /// the tail: the last pages are not spent on anything else.
    pub(crate) fn can_mark(&self) -> bool {
        let cost = Journal::<Item>::cost(COMMIT_BYTES, 0);
        if cost <= self.journal.room(Purpose::Compaction) {
            return true;
        }
        let held_at = self.journal.tail_candidate().lsn;
        let holds_tail =
            |pg: &Pg| pg.log.range(pg.committed_durably(), pg.committed).any(|(_, log)| log.lsn == Some(held_at));
        cost <= self.journal.room(Purpose::Mark)
            && self.commit_dirty.iter().filter_map(|id| self.pgs.get(id)).any(|pg| holds_tail(pg))
    }

    /// The number of groups whose commit mark is ahead of the journal's.
    pub(crate) fn commit_marks_due(&self) -> usize {
        self.commit_dirty.len()
    }

    /// Begins a frame for these marks. The first gets the frame, the others ride along.
    pub(crate) fn add_commit_mark(&mut self) {
        let pg_id = self.commit_dirty.pop_front().expect("a commit mark is due");
        let through = self.pgs.get_mut(&pg_id).expect("a group takes its commit mark along").take_commit_mark();
        let record = Record::Commit { pg: pg_id, through };
        self.journal.add(Bytes::new(), Item::Commit { pg: pg_id, through }, COMMIT_BYTES, |out| record.encode(out));
    }

    pub(super) fn cancel_commit_mark(&mut self, pg_id: PgId) {
        if self.pgs.get_mut(&pg_id).is_some_and(|pg| std::mem::take(&mut pg.wants_commit_mark)) {
            self.commit_dirty.retain(|other| *other != pg_id);
        }
    }

    /// Lets go of a group's promise, commit mark and state.
    pub(crate) fn release_group_records(&mut self, pg_id: PgId) {
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        self.state_bytes -= pg.state.as_ref().map_or(0, |kept| kept.value.1.len() as u64);
        let promise = pg.promise.take().map(|kept| kept.lsn);
        let commit = pg.commit_durable.take().map(|kept| kept.lsn);
        let state = pg.state.take().map(|kept| kept.lsn);
        for lsn in [promise, commit, state].into_iter().flatten() {
            self.journal.release(lsn);
        }
    }

    pub(crate) fn ask_for_state(&mut self, pg_id: PgId, out: &mut Vec<Action>) {
        if let Some(pg) = self.pgs.get_mut(&pg_id).filter(|pg| !pg.state_wanted) {
            pg.state_wanted = true;
            out.push(Action::WantState { pg: pg_id });
        }
    }
}
