//! Compaction of the journal: old records are written again at its head, so that nothing holds up the tail for ever.
//!
//! Promises, states and commit marks are small and always rewritten. Entries are rewritten only while uncommitted. For applied
//! entries the store asks for a newer state, which lets it drop them.

use std::collections::BTreeSet;

use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::PgId;

use crate::action::Action;
use crate::limits::{CHECKPOINT_IDLE_MS, QUARANTINE_AGE_MS};
use crate::log::group::LogEntry;
use crate::log::rewrite::{TooOld, compaction_cost};
use crate::state::State;
use crate::state::due::OwnRead;

/// Entries that are read at once to be written again at the head: their data is in memory meanwhile.
const READS_MAX: usize = 256;
/// Milliseconds after which a full journal is searched again for what holds its tail.
const RETRY_MS: u64 = 100;
/// Entries of a group that are searched during a push: twice as many as can be uncommitted, and so out of order.
const PUSH_ENTRIES_MAX: usize = 512;
/// States are small while together they take less than this part of the journal.
const SMALL_STATES_SHARE: u64 = 64;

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
    last_head: u64,
    last_when: Nanos,
}

/// The rest of a round, after the records of the groups.
pub(crate) struct Round {
    /// The records of removals before this position are written again.
    pub(crate) removals_before: Option<u64>,
    /// Then comes [`Compaction::compact_entries`] with this one.
    pub(crate) entries_before: u64,
}

impl Compaction {
    /// Nothing is compacted yet, and the journal's head is at this position.
    pub(crate) fn new(head: u64) -> Self {
        Self {
            freed_to: 0,
            freed_when: Nanos(0),
            idle_goal: 0,
            idle_entries: u64::MAX,
            resumes_from: None,
            last_head: head,
            last_when: Nanos(0),
        }
    }

    /// Writes again at the head what would hold up the tail for ever: promises, states, commit marks, uncommitted entries; and
    /// asks for states where applied entries do.
    ///
    /// `is_reading`: true if entries are being read to be written again.
    pub(crate) fn compact(
        &mut self,
        state: &mut State,
        is_reading: impl FnOnce() -> bool,
        out: &mut Vec<Action>,
    ) -> Option<Round> {
        let (head, ring) = (state.log.journal().head(), state.log.journal().ring_bytes());
        let may_retry = state.time().ms_since(self.last_when) >= RETRY_MS;
        let stuck = state.begin_push() || may_retry && (state.log.is_nearly_full() || state.is_pushing_tail());
        // Everything before what frees units is written again past it, once for each time that half of them would come
        // free.
        self.update_idle_goal(state);
        let goal = state.space.units().quarantined_before().max(state.demand.rotten_before()).max(self.idle_goal);
        let waiting = state.space.units().quarantined() - state.space.units().releasable(self.freed_to);
        let is_due = state.units_are_short()
            && !state.table.is_checkpointing()
            && 2 * waiting >= state.space.units().quarantined();
        // Once for each place of the head: else a state that is refused for want of room would be asked for again at once.
        let frees_units = is_due && state.log.journal().tail() < goal && self.freed_to < goal.min(head);
        // Retry after a while: the first request may have produced no state, and on a busy device nothing else repeats it.
        let age_ms = if state.is_idle() { CHECKPOINT_IDLE_MS } else { QUARANTINE_AGE_MS };
        let aged = state.log.journal().tail() < goal && state.time().ms_since(self.freed_when) >= age_ms;
        let regular = stuck || aged || head - self.last_head >= ring / 16;
        let frees_units = frees_units || aged;
        if !regular && !frees_units {
            // More was to be written again than could be read at once.
            let resumes = self.resumes_from.is_some() && !is_reading();
            return resumes.then(|| Round { removals_before: None, entries_before: head.saturating_sub(ring / 2) });
        }
        if frees_units {
            // A goal beyond the head is come to in steps: what is written again moves the head.
            (self.freed_to, self.freed_when) = (goal.min(head), state.time());
        }
        let half = head.saturating_sub(ring / 2);
        let quarter = head.saturating_sub(ring / 4);
        let free_before = if frees_units { goal } else { 0 }.max(state.backpressure.goal());
        // A push comes here often, and the oldest entries come first.
        let most = if state.is_pushing_tail() && !state.log.is_nearly_full() { PUSH_ENTRIES_MAX } else { usize::MAX };
        // A journal that is half full is applied in a batch. Small records make way before that, if it costs little.
        let are_states_small = state.log.state_bytes() < ring / SMALL_STATES_SHARE;
        let kept_before = if are_states_small { quarter } else { half }.max(free_before);
        let wanted_before = quarter.max(free_before);
        let old = TooOld { kept_before, wanted_before, pushed_before: state.backpressure.goal(), most };
        state.log.compact_groups(old, regular, out);
        self.resumes_from = None;
        // What has not been committed for so long may itself wait for the units that it keeps from coming free.
        let is_push_late = state.time().ms_since(state.backpressure.since()) >= CHECKPOINT_IDLE_MS;
        let overdue = if aged { goal } else { 0 }.max(if is_push_late { state.backpressure.goal() } else { 0 });
        (self.last_head, self.last_when) = (head, state.time());
        Some(Round {
            removals_before: Some(wanted_before),
            entries_before: half.max(state.demand.rotten_before()).max(overdue),
        })
    }

    /// Before a device falls idle it empties its journal: else what is used there stays so, and a writer whose share of the rest
    /// is too small for one request would wait until somebody else writes.
    fn update_idle_goal(&mut self, state: &State) {
        let is_full = state.log.journal().used() > state.log.journal().ring_bytes() / 4;
        if is_full && state.is_idle() && self.idle_entries != state.counters.entries {
            (self.idle_goal, self.idle_entries) = (state.log.journal().head(), state.counters.entries);
        }
    }

    /// Writes uncommitted entries again that lie before a position, as many as there is room for, from where the last
    /// search stopped. Those whose data is not in memory are read first, a few at a time.
    ///
    /// `under_way`: those that are being read already.
    pub(crate) fn compact_entries(&mut self, state: &mut State, before: u64, under_way: &BTreeSet<(PgId, Seq)>) {
        let from = self.resumes_from.take().unwrap_or_default();
        let (mut found, mut reads, mut cost) = (Vec::new(), under_way.len(), 0);
        'groups: for (id, pg) in
            state.log.groups().range(from.0..).filter(|(_, pg)| !pg.forgetting && pg.last > pg.committed)
        {
            let first = if *id == from.0 { from.1.max(pg.committed.next()) } else { pg.committed.next() };
            let old = pg.log.iter_from(first).filter(|(_, log)| log.lsn.is_some_and(|lsn| lsn < before));
            for (seq, log) in old.filter(|(seq, _)| !under_way.contains(&(*id, **seq))) {
                let cost_of_this = compaction_cost(&log.entry, log.direct.is_some());
                // What is too long for the room there is does not hold up the others.
                if !state.log.has_room_for_entries(cost + cost_of_this) {
                    continue;
                }
                cost += cost_of_this;
                if is_away(log) {
                    if reads == READS_MAX {
                        self.resumes_from = Some((*id, *seq));
                        break 'groups;
                    }
                    reads += 1;
                }
                found.push((*id, *seq));
            }
        }
        found.into_iter().for_each(|(pg, seq)| compact_entry(state, pg, seq));
    }
}

fn compact_entry(state: &mut State, pg: PgId, seq: Seq) {
    let log = state.log.logged(pg, seq).expect("it was just found");
    if !is_away(log) {
        let entry = log.entry.clone();
        state.log.add_again(entry);
    } else {
        state.hand_on(OwnRead::Entry(pg, seq).into());
    }
}

/// True if the data of an entry must be read before it can be written again.
fn is_away(log: &LogEntry) -> bool {
    log.direct.is_none() && log.entry.payload().len() < log.entry.payload_bytes()
}
