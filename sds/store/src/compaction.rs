//! Compaction of the journal: old records are written again at its head, so that nothing holds up the tail for ever.
//!
//! Promises, states and commit marks are small and always rewritten. Entries are rewritten only while uncommitted. For applied
//! entries the store asks for a newer state, which lets it drop them.

use std::collections::BTreeSet;

use bytes::Bytes;
use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::PgId;
use sds_api::entry::Entry;

use crate::action::Action;
use crate::append::{effect, record_bytes_max};
use crate::direct::link_bytes_max;
use crate::frames::Item;
use crate::journal::record::{encode_entry, encode_link};
use crate::journal::{Journal, Purpose};
use crate::limits::{CHECKPOINT_IDLE_MS, QUARANTINE_AGE_MS};
use crate::pg::{LogEntry, Pg};
use crate::read::ReadJob;
use crate::store::Store;

/// Entries that are read at once to be written again at the head: their data is in memory meanwhile.
const READS_MAX: usize = 256;
/// Milliseconds after which a full journal is searched again for what holds its tail.
const RETRY_MS: u64 = 100;

/// Entries of a group that are searched during a push: twice as many as can be uncommitted, and so out of order.
const PUSH_ENTRIES_MAX: usize = 512;

/// How far the journal is compacted.
pub(crate) struct Compaction {
    /// Up to here everything was written again at the head, so that units come free.
    freed_to: u64,
    freed_when: Nanos,
    /// On an idle device the tail is to come here, and after how many entries that was decided.
    idle_goal: u64,
    idle_entries: u64,
    /// More entries are to be written again than were read at once: from here on.
    resumes_from: Option<(PgId, Seq)>,
    /// Where the head was when old records were last written again.
    pub(crate) last_head: u64,
    last_when: Nanos,
}

impl Compaction {
    /// Nothing is compacted yet.
    pub(crate) fn new() -> Self {
        Self {
            freed_to: 0,
            freed_when: Nanos(0),
            idle_goal: 0,
            idle_entries: u64::MAX,
            resumes_from: None,
            last_head: 0,
            last_when: Nanos(0),
        }
    }
}

impl Store {
    /// Writes again at the head what would hold up the tail for ever: promises, states, commit marks, uncommitted entries; and
    /// asks for states where applied entries do.
    pub(crate) fn compact(&mut self, out: &mut Vec<Action>) {
        let (head, ring) = (self.journal.head(), self.journal.ring_bytes());
        let may_retry = self.now.ms_since(self.compaction.last_when) >= RETRY_MS;
        let stuck = self.begin_push() || may_retry && (self.is_nearly_full() || self.is_pushing_tail());
        // Everything before what frees units is written again past it, once for each time that half of them would come
        // free.
        self.update_idle_goal();
        let goal = self.units.quarantined_before().max(self.scrub.rotten_before).max(self.compaction.idle_goal);
        let waiting = self.units.quarantined() - self.units.releasable(self.compaction.freed_to);
        let is_due = self.units_are_short() && self.checkpoint.is_none() && 2 * waiting >= self.units.quarantined();
        // Once for each place of the head: else a state that is refused for want of room would be asked for again at once.
        let frees_units = is_due && self.journal.tail() < goal && self.compaction.freed_to < goal.min(head);
        // Retry after a while: the first request may have produced no state, and on a busy device nothing else repeats it.
        let age_ms = if self.is_idle() { CHECKPOINT_IDLE_MS } else { QUARANTINE_AGE_MS };
        let aged = self.journal.tail() < goal && self.now.ms_since(self.compaction.freed_when) >= age_ms;
        let regular = stuck || aged || head - self.compaction.last_head >= ring / 16;
        let frees_units = frees_units || aged;
        if !regular && !frees_units {
            // More was to be written again than could be read at once.
            if self.compaction.resumes_from.is_some() && self.entries_on_their_way().is_empty() {
                self.compact_entries(head.saturating_sub(ring / 2), out);
            }
            return;
        }
        if frees_units {
            // A goal beyond the head is come to in steps: what is written again moves the head.
            (self.compaction.freed_to, self.compaction.freed_when) = (goal.min(head), self.now);
        }
        let half = head.saturating_sub(ring / 2);
        let quarter = head.saturating_sub(ring / 4);
        let free_before = if frees_units { goal } else { 0 }.max(self.backpressure.goal);
        self.compact_groups(half.max(free_before), quarter.max(free_before), regular, out);
        self.compact_removals(quarter.max(free_before));
        self.compaction.resumes_from = None;
        // What has not been committed for so long may itself wait for the units that it keeps from coming free.
        let is_push_late = self.now.ms_since(self.backpressure.since) >= CHECKPOINT_IDLE_MS;
        let overdue = if aged { goal } else { 0 }.max(if is_push_late { self.backpressure.goal } else { 0 });
        self.compact_entries(half.max(self.scrub.rotten_before).max(overdue), out);
        (self.compaction.last_head, self.compaction.last_when) = (self.journal.head(), self.now);
    }

    /// True shortly before the journal's free space is down to the quarter that servers keep back from writers.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.journal.used() > self.journal.ring_bytes() / 8 * 5
    }

    /// Before a device falls idle it empties its journal: else what is used there stays so, and a writer whose share of the rest
    /// is too small for one request would wait until somebody else writes.
    fn update_idle_goal(&mut self) {
        let is_full = self.journal.used() > self.journal.ring_bytes() / 4;
        if is_full && self.is_idle() && self.compaction.idle_entries != self.counters.entries {
            (self.compaction.idle_goal, self.compaction.idle_entries) = (self.journal.head(), self.counters.entries);
        }
    }

    /// Rewrites promises, states and commit marks, and asks the server for new states. With `asks_again` an earlier request is
    /// repeated: at that time the replica may not have existed, or not have been allowed to act for the group.
    fn compact_groups(&mut self, kept_before: u64, wanted_before: u64, asks_again: bool, out: &mut Vec<Action>) {
        // A push comes here often, and the oldest entries come first.
        let most = if self.is_pushing_tail() && !self.is_nearly_full() { PUSH_ENTRIES_MAX } else { usize::MAX };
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
            let is_pushed = |log: &LogRef<'_>| *log.0 <= pg.committed && log.1.lsn < Some(self.backpressure.goal);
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
                self.counters.reappended += 1;
                self.add_promise(pg, term);
            }
        }
        for (pg, (through, state)) in states {
            if self.has_room(32 + state.len(), 0) {
                self.counters.reappended += 1;
                self.add_state(pg, through, state);
            }
        }
    }

    /// Writes uncommitted entries again that lie before a position, as many as there is room for, from where the last
    /// search stopped. Those whose data is not in memory are read first, a few at a time.
    fn compact_entries(&mut self, before: u64, out: &mut Vec<Action>) {
        let from = self.compaction.resumes_from.take().unwrap_or_default();
        let under_way = self.entries_on_their_way();
        let (mut found, mut reads, mut cost) = (Vec::new(), under_way.len(), 0);
        'groups: for (id, pg) in self.pgs.range(from.0..).filter(|(_, pg)| !pg.forgetting && pg.last > pg.committed) {
            let first = if *id == from.0 { from.1.max(pg.committed.next()) } else { pg.committed.next() };
            let old = pg.log.iter_from(first).filter(|(_, log)| log.lsn.is_some_and(|lsn| lsn < before));
            for (seq, log) in old.filter(|(seq, _)| !under_way.contains(&(*id, **seq))) {
                let cost_of_this = compaction_cost(&log.entry, log.direct.is_some());
                // What is too long for the room there is does not hold up the others.
                if !self.has_room_for_entries(cost + cost_of_this) {
                    continue;
                }
                cost += cost_of_this;
                if is_away(log) {
                    if reads == READS_MAX {
                        self.compaction.resumes_from = Some((*id, *seq));
                        break 'groups;
                    }
                    reads += 1;
                }
                found.push((*id, *seq));
            }
        }
        found.into_iter().for_each(|(pg, seq)| self.compact_entry(pg, seq, out));
    }

    /// Entries that are being read to be written again at the head.
    fn entries_on_their_way(&self) -> BTreeSet<(PgId, Seq)> {
        self.reads.values().filter_map(ReadJob::compacted_entry).collect()
    }

    pub(crate) fn has_room(&self, record_bytes: usize, payload_bytes: usize) -> bool {
        Journal::<Item>::cost(record_bytes, payload_bytes) <= self.journal.room(Purpose::Compaction)
    }

    /// A quarter of the ring stays free of entries written again: else they would only chase each other around.
    fn has_room_for_entries(&self, cost: u64) -> bool {
        cost + self.journal.ring_bytes() / 4 <= self.journal.room(Purpose::Compaction)
    }

    fn compact_entry(&mut self, pg: PgId, seq: Seq, out: &mut Vec<Action>) {
        let Some(log) = self.pgs.get(&pg).and_then(|pg| pg.log.get(&seq)) else { return };
        if !is_away(log) {
            let entry = log.entry.clone();
            self.add_again(entry);
        } else {
            self.fetch_entry(pg, seq, None, out);
        }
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
            self.counters.reappended += 1;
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
fn compaction_cost(entry: &Entry, is_direct: bool) -> u64 {
    let payload_bytes = if is_direct { 0 } else { entry.payload_bytes() };
    Journal::<Item>::cost(link_bytes_max(entry), payload_bytes)
}

/// True if the data of an entry must be read before it can be written again.
fn is_away(log: &LogEntry) -> bool {
    log.direct.is_none() && log.entry.payload().len() < log.entry.payload_bytes()
}

type LogRef<'a> = (&'a Seq, &'a LogEntry);
