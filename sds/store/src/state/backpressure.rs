//! Bounds what waits for a checkpoint: dirty pages, freed units, and entries that an opening would replay (I45).
//!
//! A large journal has room for millions of trims, so its free space bounds none of these. When too much waits, the
//! store *pushes* the tail to the present head. If that is not enough, removals, jobs and at last clients wait.

use std::collections::VecDeque;

use mdm_api::epoch::Nanos;
use sds_api::block::CHUNK_AUS;

use crate::limits::{LOG_BYTES_MAX, MERGES_OPEN_MAX};
use crate::state::State;

#[derive(Default)]
pub(crate) struct Backpressure {
    /// The tail is being pushed to this position.
    goal: u64,
    since: Nanos,
    /// The goals that the tail has not reached, each with the memory that a replay needs for the entries before it.
    pushed: VecDeque<(u64, usize)>,
    /// The same for the entries after the last goal.
    newer_bytes: usize,
}

impl Backpressure {
    pub(crate) fn goal(&self) -> u64 {
        self.goal
    }

    /// When the push began.
    pub(crate) fn since(&self) -> Nanos {
        self.since
    }

    pub(super) fn entry_added(&mut self, index_bytes: usize) {
        self.newer_bytes += index_bytes;
    }

    pub(crate) fn tail_moved(&mut self, tail: u64) {
        self.pushed.retain(|(goal, _)| *goal > tail);
    }

    /// The entries so far count until the tail has reached the present goal.
    fn close_span(&mut self) {
        self.pushed.push_back((self.goal, std::mem::take(&mut self.newer_bytes)));
    }

    fn replay_bytes(&self) -> usize {
        self.newer_bytes + self.pushed.iter().map(|(_, bytes)| bytes).sum::<usize>()
    }
}

impl State {
    /// True until a checkpoint would move the tail to the goal.
    pub(crate) fn is_pushing_tail(&self) -> bool {
        self.log.journal().tail() < self.backpressure.goal
            && self.log.journal().tail_candidate().lsn < self.backpressure.goal
    }

    /// Begins a push if one is due. True if it has.
    pub(crate) fn begin_push(&mut self) -> bool {
        let has_many_entries =
            self.backpressure.newer_bytes > LOG_BYTES_MAX / 2 || self.log.log_bytes() > LOG_BYTES_MAX / 4 * 3;
        let has_many_units = self.space.units().quarantined() > self.quarantine_max() && !self.space.units().has_due();
        let is_due = (has_many_entries || has_many_units) && self.log.journal().tail() >= self.backpressure.goal;
        let begins = is_due && self.log.journal().used() > 0;
        if begins {
            self.backpressure.goal = self.log.journal().head();
            self.backpressure.since = self.now;
            self.backpressure.close_span();
        }
        begins
    }

    /// Freed units from which on the tail is pushed: those of as many full layers as a checkpoint has pages.
    fn quarantine_max(&self) -> u64 {
        (self.options.dirty_pages_max * CHUNK_AUS) as u64
    }

    fn pages_waiting(&self) -> usize {
        self.table.meta().dirty_pages() + self.log.layers_to_remove()
    }

    /// True if jobs may begin. They go on as a checkpoint writes its pages. Copies in progress may use the rest
    /// up to twice the limit.
    pub(crate) fn may_change_records(&self) -> bool {
        let unwritten = self.table.pages_left();
        let jobs = self.work.jobs() + 2 * self.work.relocations();
        self.pages_waiting() + jobs + unwritten < self.options.dirty_pages_max * 15 / 8
    }

    /// True if a copy or a request to remove layers may begin.
    pub(crate) fn may_replace_records(&self) -> bool {
        self.pages_waiting() < self.options.dirty_pages_max * 5 / 4
    }

    /// True if a long removal may go on. It leaves half of the dirty pages to the writes of clients.
    pub(crate) fn may_remove_more(&self) -> bool {
        // Then writes wait for the tail, and the tail may be waiting for this very removal.
        let is_needed = self.log.is_nearly_full() || self.work.waits_for_record() || self.has_few_units();
        self.pages_waiting() < self.options.dirty_pages_max
            && (is_needed || self.space.units().quarantined() <= 2 * self.quarantine_max())
    }

    /// How much of their memory the entries take, now or after an opening.
    pub(crate) fn log_percent(&self) -> u64 {
        if self.work.waits_for_record() {
            return 0; // Only further entries can free the records that the tail waits for.
        }
        let replayed = self.backpressure.replay_bytes();
        let of_merges = self.table.merges().open().len() * 100 / MERGES_OPEN_MAX;
        (self.log.log_bytes().max(replayed / 3 * 2) * 100 / LOG_BYTES_MAX).max(of_merges) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_behind_the_tail_stop_counting_although_the_goal_keeps_moving() {
        let mut backpressure = Backpressure::default();
        for goal in 1..100 {
            backpressure.newer_bytes = 1000;
            backpressure.goal = goal;
            backpressure.close_span();
            backpressure.tail_moved(goal - 1);
            assert_eq!(backpressure.replay_bytes(), 1000);
        }
    }
}
