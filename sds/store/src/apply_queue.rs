//! The queue of layers with committed entries, and the choice of how many of them are applied when.

use std::collections::VecDeque;

use mdm_api::epoch::Nanos;
use sds_api::block::LayerKey;
use sds_api::id_table::IdTable;

use crate::action::Action;
use crate::apply::Job;
use crate::journal::record::NO_AU;
use crate::limits::{
    APPLY_AGE_MS, APPLY_JOBS_IDLE, APPLY_JOBS_MAX, APPLY_OPERATIONS_AT_EASE, APPLY_OPERATIONS_MAX, LOG_BYTES_MAX,
};
use crate::store::Store;

/// Entries of a layer after which it is applied without waiting for pressure: reads walk through them.
const PENDING_MAX: usize = 128;
/// The work of a job on its blocks, in visits of layers.
const JOB_COST: u64 = 16;

/// Layers that wait to be applied, and those that are being applied.
#[derive(Default)]
pub(crate) struct ApplyQueue {
    /// Layers with committed entries, in the order of commit.
    pub(crate) layers: VecDeque<LayerKey>,
    pub(crate) jobs: IdTable<Box<Job>>,
    /// Layers that are to be applied and wait for a page.
    pub(crate) jobs_fetching: usize,
    /// What waits is being applied in one batch, many at a time.
    is_batching: bool,
    /// So many layers at the front of the queue have waited long enough, found at the time beside it.
    aged: usize,
    aged_when: Nanos,
    /// Layers that wait for states, in all groups.
    pub(crate) parked: usize,
    /// Layers that wait for a record. What comes after them goes on: it may free some.
    pub(crate) without_record: VecDeque<LayerKey>,
    /// A job has ended without a disk operation, so no completion will start the next ones.
    pub(crate) needs_no_disk: bool,
}

impl ApplyQueue {
    /// True if nothing waits to be applied or is being applied.
    pub(crate) fn is_empty(&self) -> bool {
        self.layers.is_empty() && self.jobs.is_empty() && self.jobs_fetching == 0
    }
}

impl Store {
    /// Bytes of data that wait in the journal and in memory before they are applied. Up to here, a good quarter of the
    /// journal, a burst has the disk to itself.
    fn waiting_bytes_max(&self) -> usize {
        let of_journal = self.journal.ring_bytes() / 16 * 5;
        (of_journal as usize).min(self.options.payload_cache_bytes / 4 * 3)
    }

    /// The journal or the memory for what is in it is filling up.
    pub(crate) fn is_pressed(&self) -> bool {
        self.resident > self.waiting_bytes_max()
            || self.journal.used() > self.journal.ring_bytes() / 2
            || self.log_bytes > LOG_BYTES_MAX / 2
            || self.is_pushing_tail()
    }

    /// Under pressure nearly all that lies there is applied in one batch, many at a time, and then nothing for long:
    /// that costs less for each block, and delays fewer requests, than a trickle between them.
    fn update_batching(&mut self) {
        if self.is_pressed() || self.is_passing_damage() {
            self.apply_queue.is_batching = true;
        } else if self.apply_queue.layers.is_empty() || self.resident < self.waiting_bytes_max() / 4 {
            self.apply_queue.is_batching = false;
        }
    }

    /// What lay there when this was last determined has waited long enough.
    fn update_aged(&mut self) {
        if self.now.ms_since(self.apply_queue.aged_when) >= APPLY_AGE_MS {
            (self.apply_queue.aged, self.apply_queue.aged_when) = (self.apply_queue.layers.len(), self.now);
        }
    }

    fn jobs_allowed(&self) -> usize {
        if self.is_draining() || self.apply_queue.is_batching {
            APPLY_JOBS_MAX
        } else if self.is_idle() || self.direct_units > 0 || self.apply_queue.aged > 0 {
            // Large writes are applied at once: it costs nothing, and frees what they replace.
            APPLY_JOBS_IDLE
        } else {
            0
        }
    }

    /// Reads and writes of jobs that may be on their way before another one is begun.
    fn operations_allowed(&self) -> usize {
        if self.is_hurried() || self.resident > self.options.payload_cache_bytes / 8 * 7 {
            APPLY_OPERATIONS_MAX
        } else {
            APPLY_OPERATIONS_AT_EASE
        }
    }

    pub(crate) fn start_jobs(&mut self, out: &mut Vec<Action>) {
        if self.apply_queue.parked > 0 && self.is_hurried() {
            self.unpark_all();
        }
        if !self.apply_queue.without_record.is_empty() && !self.layers.lacks_records() {
            let count = self.apply_queue.without_record.len().min(APPLY_JOBS_MAX);
            self.apply_queue.layers.extend(self.apply_queue.without_record.drain(..count));
        }
        self.update_batching();
        self.update_aged();
        self.apply_queue.needs_no_disk = false;
        if self.apply_queue.layers.is_empty() || !self.controls.is_empty() || !self.may_change_records() {
            return;
        }
        let allowed = self.jobs_allowed();
        let busy = self.apply_queue.jobs.len() + self.apply_queue.jobs_fetching;
        if allowed == 0 {
            // A layer with a long list is applied whatever the pressure.
            let is_long = |key: &LayerKey| {
                let active = self.layers.get(key).and_then(|layer| layer.active());
                active.is_some_and(|active| active.pending.len() > PENDING_MAX)
            };
            if busy == 0 && self.apply_queue.layers.front().is_some_and(is_long) {
                self.start_batch(1, out);
            }
        } else if busy < allowed && self.operations.of_jobs < self.operations_allowed() {
            self.start_batch(allowed - busy, out);
        }
    }

    /// Goes on with trims and large writes, which change only records. False if there were none.
    pub(crate) fn apply_without_disk(&mut self, out: &mut Vec<Action>) -> bool {
        if !self.apply_queue.needs_no_disk {
            return false;
        }
        self.slice.charge(JOB_COST * self.jobs_allowed() as u64);
        self.start_jobs(out);
        true
    }

    /// Takes the layers that have waited longest, and begins them in the order of their place.
    fn start_batch(&mut self, count: usize, out: &mut Vec<Action>) {
        let mut batch = Vec::with_capacity(count);
        let mut passed = Vec::new();
        let mut visited = 0;
        while batch.len() < count && visited < 4 * APPLY_JOBS_MAX {
            let Some(key) = self.apply_queue.layers.pop_front() else { break };
            visited += 1;
            self.apply_queue.aged = self.apply_queue.aged.saturating_sub(1);
            let Some(layer) = self.layers.get_mut(&key) else {
                self.apply_queue.needs_no_disk = true;
                continue;
            };
            let place = layer.units().next().unwrap_or(NO_AU);
            let slot = layer.slot;
            let active = layer.active_mut();
            if active.busy || active.holds > 0 {
                passed.push(key);
                continue;
            }
            active.queued = false;
            batch.push((place, slot, key));
        }
        self.apply_queue.layers.extend(passed);
        batch.sort_unstable_by_key(|(place, slot, _)| u64::from(*place) << 32 | u64::from(*slot));
        for (_, slot, key) in batch {
            if self.operations.of_jobs < self.operations_allowed() && self.may_change_records() {
                self.start_job(key, slot, out);
            } else {
                self.queue_layer(key);
            }
        }
    }

    /// Puts a layer in the queue, unless it is there.
    pub(crate) fn queue_layer(&mut self, key: LayerKey) {
        let Some(layer) = self.layers.get_mut(&key) else { return };
        let active = layer.active_mut();
        if !active.queued {
            active.queued = true;
            self.apply_queue.layers.push_back(key);
        }
    }

    /// The page of a layer that is to be applied has been read.
    pub(crate) fn job_page_here(&mut self, key: LayerKey, out: &mut Vec<Action>) {
        self.apply_queue.jobs_fetching -= 1;
        let Some(layer) = self.layers.get_mut(&key) else { return };
        let slot = layer.slot;
        let active = layer.active_mut();
        active.queued = false;
        if active.busy || active.holds > 0 || !self.controls.is_empty() {
            self.queue_layer(key);
        } else {
            self.start_job(key, slot, out);
        }
    }
}
