//! Work that follows the amount of stored data is done in *slices*, between the requests of clients (I45).
//!
//! A slice is measured in visits of layers. The server decides when a store gets one. The kinds of work take turns to
//! be the first in a slice, so none can starve another.

use crate::action::Action;
use crate::store::Store;

/// Does a small piece of work. False if it has none.
type Task = fn(&mut Store, &mut Vec<Action>) -> bool;

const TASKS: [Task; 11] = [
    |store, out| store.counted(Store::answer_query, out),
    Store::advance_change_list,
    |store, out| store.counted(Store::advance_removal_request, out),
    |store, out| store.counted(Store::advance_single_drop, out),
    |store, out| store.counted(Store::advance_long_removal, out),
    Store::apply_without_disk,
    Store::advance_shedding,
    Store::release_units,
    Store::advance_sample,
    Store::advance_merges,
    Store::advance_repacking,
];
/// The least cost of such a piece, in visits.
const PIECE_COST: u64 = 4;

#[derive(Default)]
pub(crate) struct Slice {
    left: u64,
    first_task: usize,
    /// Chunks that lists and removals have walked in this slice.
    chunks: u64,
}

impl Slice {
    /// Counts work other than visits.
    pub(crate) fn charge(&mut self, cost: u64) {
        self.left = self.left.saturating_sub(cost);
    }
}

impl Store {
    /// True if work waits for a slice, and for nothing else.
    pub fn wants_slice(&self) -> bool {
        let has_work = self.next_query().is_some()
            || self.has_ready_merge()
            || self.wants_repacking()
            || !self.change_lists.is_empty()
            || self.has_removal_request()
            || self.has_ready_removal()
            || self.apply_queue.needs_no_disk
            || !self.shedding.is_empty()
            || self.units.has_due()
            || self.wants_sample();
        has_work && self.failed.is_none() && !self.options.only_reads
    }

    /// The calls of [`Store::upkeep`] until [`Store::end_slice`] share one slice.
    pub fn begin_slice(&mut self) {
        self.slice.left = self.options.slice_layers;
        self.slice.chunks = 0;
        self.slice.first_task = (self.slice.first_task + 1) % TASKS.len();
    }

    /// See [`Store::begin_slice`].
    pub fn end_slice(&mut self) {
        self.slice.left = 0;
    }

    /// How many layers it has visited since its opening began.
    pub fn visits(&self) -> u64 {
        self.layers.visits()
    }

    /// Runs a piece of a list or a removal, and counts its chunks. The simulator checks that count.
    fn counted(&mut self, task: Task, out: &mut Vec<Action>) -> bool {
        let before = self.layers.walks.get();
        let has_worked = task(self, out);
        self.slice.chunks += self.layers.walks.get() - before;
        self.counters.slice_chunks_max = self.counters.slice_chunks_max.max(self.slice.chunks);
        has_worked
    }

    pub(crate) fn run_slice(&mut self, out: &mut Vec<Action>) {
        if self.slice.left == 0 {
            return;
        }
        for task in TASKS.iter().cycle().skip(self.slice.first_task).take(TASKS.len()) {
            let mut visits = self.visits();
            while self.slice.left > 0 && task(self, out) {
                self.slice.charge(PIECE_COST + self.visits() - visits);
                visits = self.visits();
            }
        }
    }

    fn release_units(&mut self, _out: &mut Vec<Action>) -> bool {
        let released = self.units.release_due();
        self.slice.charge(released / 4);
        released > 0
    }
}
