//! Writes old records again at the head of the journal, so that its tail can pass their first place.

use std::collections::BTreeSet;

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::entry::{Entry, EntryBody};

use crate::action::Action;
use crate::entries::{effect, link_bytes_max, record_bytes_max};
use crate::journal::record::{Record, encode_entry, encode_link};
use crate::journal::{Journal, Purpose};
use crate::log::GroupLogs;
use crate::log::frames::Item;
use crate::log::group::{LogEntry, Pg};

/// Which records of the groups are too old.
pub(crate) struct TooOld {
    /// Promises, states and commit marks before this position are written again.
    pub(crate) kept_before: u64,
    /// Applied entries before this one ask for a state.
    pub(crate) wanted_before: u64,
    /// The same for committed entries: the tail is being pushed to here.
    pub(crate) pushed_before: u64,
    /// Entries that are searched in each group.
    pub(crate) most: usize,
}

type LogRef<'a> = (&'a Seq, &'a LogEntry);

impl GroupLogs {
    /// Rewrites promises, states and commit marks, and asks the server for new states. With `asks_again` an earlier request is
    /// repeated: at that time the replica may not have existed, or not have been allowed to act for the group.
    pub(crate) fn compact_groups(&mut self, old: TooOld, asks_again: bool, out: &mut Vec<Action>) {
        let TooOld { kept_before, wanted_before, pushed_before, most } = old;
        let (mut promises, mut states) = (Vec::new(), Vec::new());
        self.pgs.for_each_mut(|id, pg| {
            if pg.forgetting {
                return;
            }
            if let Some(kept) = pg.promise.as_ref().filter(|kept| kept.lsn < kept_before) {
                promises.push((id, kept.value));
            }
            if let Some(kept) = pg.state.as_ref().filter(|kept| kept.lsn < kept_before && pg.states_on_their_way == 0) {
                states.push((id, kept.value.clone()));
            }
            if pg.commit_durable.as_ref().is_some_and(|kept| kept.lsn < kept_before) {
                pg.queue_commit_mark(id, &mut self.commit_dirty);
            }
            // Only what is committed is applied.
            let committed = pg.committed.max(pg.through().next());
            // A push applies all that is committed, so it need not search for what is applied already.
            let is_pushed = |log: &LogRef<'_>| *log.0 <= pg.committed && log.1.lsn < Some(pushed_before);
            let holds = |log: &LogRef<'_>| {
                log.1.lsn.is_some_and(|lsn| lsn < wanted_before) && (log.1.applied || is_pushed(log))
            };
            let may_ask = !pg.state_wanted || (asks_again && pg.states_on_their_way == 0);
            if may_ask && pg.log.range(pg.through(), committed).take(most).any(|log| holds(&log)) {
                pg.state_wanted = true;
                out.push(Action::WantState { pg: id });
            }
        });
        for (pg, term) in promises {
            if self.has_room(32, 0) {
                self.reappended += 1;
                self.add_promise(pg, term);
            }
        }
        for (pg, (through, state)) in states {
            if self.has_room(32 + state.len(), 0) {
                self.reappended += 1;
                self.add_state(pg, through, state);
            }
        }
    }

    fn has_room(&self, record_bytes: usize, payload_bytes: usize) -> bool {
        Journal::<Item>::cost(record_bytes, payload_bytes) <= self.journal.room(Purpose::Compaction)
    }

    /// A quarter of the ring stays free of entries written again: else they would only chase each other around.
    pub(crate) fn has_room_for_entries(&self, cost: u64) -> bool {
        cost + self.journal.ring_bytes() / 4 <= self.journal.room(Purpose::Compaction)
    }

    /// Writes an uncommitted entry a second time, at the head, if there is room.
    pub(crate) fn add_again(&mut self, entry: Entry) {
        let may_return = |pg: &&Pg| !pg.forgetting && entry.version.seq > pg.committed;
        let Some(pg) = self.pgs.get(&entry.pg).map(Box::as_ref).filter(may_return) else { return };
        // A dropped layer leaves no record that tells of older entries being done. Its drop must stay behind them in the
        // journal: else the tail could pass the drop first, and a replay bring back what it had removed.
        let drops = later_drops(pg, &entry);
        let direct = pg.log.get(&entry.version.seq).and_then(|log| log.direct.as_ref()).map(|direct| direct.aus);
        let all: Vec<Entry> = std::iter::once(entry).chain(drops).collect();
        if !self.has_room_for_entries(
            compaction_cost(&all[0], direct.is_some())
                + all[1..].iter().map(|drop| compaction_cost(drop, false)).sum::<u64>(),
        ) {
            return;
        }
        // A drop that is still on its way the first time would land in front of what is written again.
        let placed = |entry: &Entry| {
            let log = self.pgs.get(&entry.pg)?.log.get(&entry.version.seq)?;
            log.lsn.map(|_| log.id)
        };
        let Some(ids) = all.iter().map(placed).collect::<Option<Vec<u64>>>() else { return };
        for (index, (entry, id)) in all.into_iter().zip(ids).enumerate() {
            let (pg, version, payload) = (entry.pg, entry.version, entry.payload().clone());
            self.reappended += 1;
            if let (0, Some(aus)) = (index, direct) {
                let item = Item::Entry { pg, version, id, payload_lsn: 0, payload_bytes: 0, again: true };
                let add = |out: &mut Vec<u8>| encode_link(&entry, &aus, out);
                self.journal.add(Bytes::new(), item, link_bytes_max(&entry), add);
                continue;
            }
            let item = Item::Entry { pg, version, id, payload_lsn: 0, payload_bytes: payload.len(), again: true };
            self.journal.add(payload, item, record_bytes_max(&entry), |out| encode_entry(&entry, out));
        }
    }

    /// Writes the record that forgets the group again. False if there is no room.
    pub(crate) fn add_forget_again(&mut self, pg: PgId) -> bool {
        if !self.has_room(32, 0) {
            return false;
        }
        self.journal.add(Bytes::new(), Item::ForgetAgain { pg }, 32, |out| Record::ForgetPg { pg }.encode(out));
        self.reappended += 1;
        true
    }

    /// The same for a drop entry that is being carried out.
    pub(crate) fn add_drop_again(&mut self, pg: PgId, seq: Seq) -> bool {
        let log = self.pgs.get(&pg).filter(|group| !group.forgetting).and_then(|group| group.log.get(&seq));
        let Some(log) = log.filter(|log| self.has_room(record_bytes_max(&log.entry), 0)) else { return false };
        assert!(matches!(log.entry.body, EntryBody::Drop { .. }), "only a drop entry removes more than one layer");
        let version = log.entry.version;
        let item = Item::Entry { pg, version, id: log.id, payload_lsn: 0, payload_bytes: 0, again: true };
        self.journal.add(Bytes::new(), item, record_bytes_max(&log.entry), |out| encode_entry(&log.entry, out));
        self.reappended += 1;
        true
    }
}

/// The later entries that drop the layer of this one, and those that drop the targets of such merges.
fn later_drops(pg: &Pg, entry: &Entry) -> Vec<Entry> {
    let drops_of = |entry: &Entry| {
        let after = entry.version.seq;
        effect(entry).into_iter().flat_map(|(key, ..)| pg.drops.of_layer(key)).filter(move |seq| *seq > after)
    };
    let mut left = BTreeSet::from_iter(drops_of(entry));
    let mut drops = Vec::new();
    while let Some(log) = left.pop_first().and_then(|seq| pg.log.get(&seq)) {
        left.extend(drops_of(&log.entry));
        drops.push(log.entry.clone());
    }
    drops
}

/// The room that an entry takes when it is written again.
pub(crate) fn compaction_cost(entry: &Entry, is_direct: bool) -> u64 {
    let payload_bytes = if is_direct { 0 } else { entry.payload_bytes() };
    Journal::<Item>::cost(link_bytes_max(entry), payload_bytes)
}
