//! Runs the work that grows with the stored data: slices in the event loop, and openings on other threads (I45).

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_store::error::OpenError;
use sds_store::store::Store;

use super::Devices;
use super::cx::Cx;
use super::device::{Device, Stage};
use super::opening::{Opening, OpeningTask};
use crate::limits::STEP_LAYERS_MAX;
use crate::process::Process;

impl Devices {
    /// The device whose slice is due. [`Self::begin_slice`] and [`Self::end_slice`] must follow.
    #[inline]
    pub(crate) fn next_slice(&mut self, now: Nanos, has_spare_time: impl FnOnce() -> bool) -> Option<DeviceId> {
        let runs_openings = self.opening_threads.are_absent();
        let waiting = self.all.iter().filter(|(_, slot)| slot.wants_slice(runs_openings)).map(|(device, _)| *device);
        self.slices.next(now, waiting, has_spare_time)
    }

    /// An open store does the work in its next upkeep.
    pub(crate) fn begin_slice(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        match self.open_mut(device) {
            Some(open) => open.store.begin_slice(),
            None => self.run_opening_slice(cx, device),
        }
    }

    pub(crate) fn end_slice(&mut self, device: DeviceId) {
        if let Some(store) = self.all.get_mut(&device).and_then(Device::store_mut) {
            store.end_slice();
        }
        let runs_openings = self.opening_threads.are_absent();
        self.slices.set_wanted(self.all.values().any(|slot| slot.wants_slice(runs_openings)));
    }

    /// The end of this turn runs the slice, and asks for the next.
    pub(crate) fn slice_is_coming(&mut self) {
        self.slices.set_wanted(false);
    }

    /// The layers that the present stores have visited since they were opened: the measure of their work.
    pub(crate) fn layers_visited(&self) -> u64 {
        self.all.values().filter_map(Device::store).map(Store::visits).sum()
    }

    /// A step begins. It frees the stores that the last one has closed, unless another thread has taken them.
    #[inline(always)]
    pub(crate) fn begin_step(&mut self) {
        self.slices.closed().clear();
    }

    pub(crate) fn end_step(&mut self) {
        self.slices.count_step(self.layers_visited());
    }

    pub(crate) fn take_closed_stores(&mut self) -> Option<impl Send + 'static> {
        Some(self.slices.closed()).filter(|closed| !closed.is_empty()).map(std::mem::take)
    }

    pub(crate) fn step_layers_max(&self) -> u64 {
        self.slices.step_layers_max()
    }

    /// Says which work has passed its limit (I45).
    pub(crate) fn excess_work(&self, process: &Process) -> Option<String> {
        if self.step_layers_max() > STEP_LAYERS_MAX {
            return Some(format!("a step has visited {} layers", self.step_layers_max()));
        }
        let stores = self.all.values().filter_map(Device::store);
        let chunks = stores.map(|store| store.counters().slice_chunks_max).max()?;
        (chunks > process.limits().slice_layers * 3 / 2).then(|| format!("a slice has visited {chunks} chunks"))
    }

    pub(crate) fn set_opening_threads(&mut self, count: usize) {
        self.opening_threads.set_count(count);
    }

    /// The next task, if a thread is idle.
    pub(crate) fn take_opening_task(&mut self, has_spare_time: impl FnOnce() -> bool) -> Option<OpeningTask> {
        let waiting = self.all.iter_mut().filter_map(|(device, slot)| match &mut slot.stage {
            Stage::Opening { opening } if opening.wants_slice() => Some((*device, opening)),
            _ => None,
        });
        let (device, opening) = waiting.min_by_key(|(_, opening)| opening.task())?;
        let number = self.opening_threads.begin(has_spare_time())?;
        let opener = opening.lend(number);
        self.slices.skip_visits(self.layers_visited());
        Some(OpeningTask { device, number, opener, requests: Vec::new(), result: Ok(()) })
    }

    /// A task has run.
    pub(crate) fn opening_task_done(&mut self, cx: &mut Cx<'_>, task: OpeningTask) {
        let OpeningTask { device, number, opener, requests, result } = task;
        self.opening_threads.end();
        // Waiting for its turn is no fault of a device.
        for slot in self.all.values_mut() {
            if matches!(&slot.stage, Stage::Opening { opening } if opening.wants_slice()) {
                slot.progress_at = Some(cx.now());
            }
        }
        let done = match self.all.get_mut(&device).map(|slot| (&mut slot.stage, &mut slot.outbox)) {
            Some((Stage::Opening { opening }, outbox)) if opening.task() == number => {
                outbox.extend(requests);
                opening.take_back(opener)
            }
            // The device has failed or was removed meanwhile. Another opening of it may have begun.
            _ => return self.slices.close(Stage::Opening { opening: Opening::new(opener) }),
        };
        self.slices.skip_visits(self.layers_visited());
        self.divide_memory(cx);
        self.slices_have_run(cx, device, result);
        for done in done {
            self.open_step(cx, device, done);
        }
    }

    /// Runs one slice in the event loop.
    fn run_opening_slice(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        self.divide_memory(cx);
        let Some(slot) = self.all.get_mut(&device) else { return };
        let Stage::Opening { opening } = &mut slot.stage else { return };
        let Some(opener) = opening.opener() else { return };
        let result = opener.run_slice(&mut slot.outbox);
        self.slices_have_run(cx, device, result);
    }

    fn slices_have_run(&mut self, cx: &mut Cx<'_>, device: DeviceId, result: Result<(), OpenError>) {
        let Some(slot) = self.all.get_mut(&device) else { return };
        slot.progress_at = Some(cx.now());
        if let Stage::Opening { opening } = &mut slot.stage
            && let Some(progress) = opening.opener().and_then(|opener| opener.progress())
        {
            slot.opening_meter.note(cx.now(), progress.total_bytes - progress.left_bytes, progress.total_bytes);
        }
        if let Err(error) = result {
            self.end_opening(cx, device, error.to_string());
        } else if let Some(reason) = self.memory.lack(&self.all) {
            self.end_opening(cx, device, reason);
            // Another try would read all of it again, with the same result.
            if let Some(Stage::Absent { again }) = self.all.get_mut(&device).map(|slot| &mut slot.stage) {
                *again = Nanos::NEVER;
            }
        }
    }
}
