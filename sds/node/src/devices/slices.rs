//! Gives slices of work to the devices, one at a time (I45). A turn has at most one slice, however many devices there
//! are.

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;

use super::device::Stage;
use crate::limits::{SLICE_EVERY_BUSY_NS, SLICE_EVERY_NS};

#[derive(Default)]
pub(super) struct Slices {
    /// Who got the last slice, and when the next one may begin.
    last: DeviceId,
    next_at: Nanos,
    is_wanted: bool,
    /// The visits of all stores after the last step.
    visits: u64,
    step_layers_max: u64,
    /// Stores that were closed in this step.
    closed: Vec<Stage>,
}

impl Slices {
    pub(super) fn deadline(&self) -> Nanos {
        if self.is_wanted { self.next_at } else { Nanos::NEVER }
    }

    /// A device has left this stage.
    pub(super) fn close(&mut self, stage: Stage) {
        if matches!(stage, Stage::Opening { .. } | Stage::Loading { .. } | Stage::Open(_)) {
            self.closed.push(stage);
        }
    }

    pub(super) fn closed(&mut self) -> &mut Vec<Stage> {
        &mut self.closed
    }

    pub(super) fn set_wanted(&mut self, is_wanted: bool) {
        self.is_wanted = is_wanted;
    }

    /// Chooses one of the devices that wait, if a slice is due.
    pub(super) fn next(
        &mut self,
        now: Nanos,
        waiting: impl Iterator<Item = DeviceId>,
        has_spare_time: impl FnOnce() -> bool,
    ) -> Option<DeviceId> {
        let next = waiting.min_by_key(|device| (*device <= self.last, *device));
        self.is_wanted = next.is_some();
        self.last = next.filter(|_| now >= self.next_at)?;
        self.next_at = Nanos(now.0 + if has_spare_time() { SLICE_EVERY_NS } else { SLICE_EVERY_BUSY_NS });
        next
    }

    /// A step has ended, and all stores have made so many visits by now.
    pub(super) fn count_step(&mut self, visits: u64) {
        let before = std::mem::replace(&mut self.visits, visits);
        self.step_layers_max = self.step_layers_max.max(visits.saturating_sub(before));
    }

    /// A store has gone to another thread, or come back. Its visits there are no work of a step.
    pub(super) fn skip_visits(&mut self, visits: u64) {
        self.visits = visits;
    }

    /// The most layers that one step has visited.
    pub(super) fn step_layers_max(&self) -> u64 {
        self.step_layers_max
    }
}
