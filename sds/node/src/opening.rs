//! Devices whose stores are being read in. Other threads do that work, for several devices side by side (I45).
//!
//! ```text
//!  event loop:  completions ──▶ Opener ──take_opening_task──▶ another thread: OpeningTask::run
//!               disk operations ◀──┘ ▲────opening_task_done───────────────────────────┘
//! ```
//!
//! A task takes the opener with it, and completions wait until it is back. The reads that it asked for before go on meanwhile.
//! Devices take turns, so all of them advance. A server without such threads runs the same slices in its event loop.
//!
//! Always true: no more tasks are under way than there are threads; the memory budget counts an index also while a task has it.

mod meter;

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_store::error::OpenError;
use sds_store::io::{DiskDone, DiskRequest};
use sds_store::open::{Opened, Opener};
use sds_store::store::Store;

pub(crate) use self::meter::OpeningMeter;
use crate::action::Action;
use crate::devices::Stage;
use crate::limits::OPENING_TASK_SLICES;
use crate::memory::StoreMemory;
use crate::node::Node;

/// Some slices of the opening of one device, for another thread. It touches no disk.
pub struct OpeningTask {
    device: DeviceId,
    number: u64,
    opener: Box<Opener>,
    requests: Vec<DiskRequest>,
    result: Result<(), OpenError>,
}

impl OpeningTask {
    /// Takes in what has been read. This needs some tens of milliseconds at most.
    pub fn run(&mut self) {
        for _ in 0..OPENING_TASK_SLICES {
            if self.result.is_err() || !self.opener.wants_slice() {
                break;
            }
            self.result = self.opener.run_slice(&mut self.requests);
        }
    }
}

/// Where the opener of a device is.
enum Place {
    Here(Box<Opener>),
    InTask {
        /// What its store took when it left.
        memory: Option<StoreMemory>,
        /// Operations that have ended since.
        done: Vec<DiskDone>,
    },
}

/// The opening of one device.
pub(crate) struct Opening {
    place: Place,
    /// The number of its latest task, or 0.
    task: u64,
}

impl Opening {
    pub(crate) fn new(opener: Box<Opener>) -> Self {
        Self { place: Place::Here(opener), task: 0 }
    }

    /// The store as far as it has been read, unless a task has it.
    pub(crate) fn store(&self) -> Option<&Store> {
        match &self.place {
            Place::Here(opener) => opener.store(),
            Place::InTask { .. } => None,
        }
    }

    pub(crate) fn store_mut(&mut self) -> Option<&mut Store> {
        match &mut self.place {
            Place::Here(opener) => opener.store_mut(),
            Place::InTask { .. } => None,
        }
    }

    pub(crate) fn memory(&self) -> Option<StoreMemory> {
        match &self.place {
            Place::Here(opener) => opener.store().map(StoreMemory::of),
            Place::InTask { memory, .. } => *memory,
        }
    }

    /// True if it has work that waits for a processor.
    pub(crate) fn wants_slice(&self) -> bool {
        matches!(&self.place, Place::Here(opener) if opener.wants_slice())
    }

    /// An operation has ended. At the end, returns the store.
    pub(crate) fn handle(&mut self, done: DiskDone, out: &mut Vec<DiskRequest>) -> Option<Result<Opened, OpenError>> {
        match &mut self.place {
            Place::Here(opener) => opener.handle(done, out),
            Place::InTask { done: waiting, .. } => {
                waiting.push(done);
                None
            }
        }
    }

    fn lend(&mut self, task: u64) -> Box<Opener> {
        let away = Place::InTask { memory: self.memory(), done: Vec::new() };
        self.task = task;
        match std::mem::replace(&mut self.place, away) {
            Place::Here(opener) => opener,
            Place::InTask { .. } => unreachable!("an opening has one task at a time"),
        }
    }

    /// Returns the operations that have ended meanwhile.
    fn take_back(&mut self, opener: Box<Opener>) -> Vec<DiskDone> {
        match std::mem::replace(&mut self.place, Place::Here(opener)) {
            Place::InTask { done, .. } => done,
            Place::Here(_) => unreachable!("a task returns once"),
        }
    }
}

/// The threads that run [`OpeningTask`]s.
#[derive(Default)]
pub(crate) struct OpeningThreads {
    count: usize,
    busy: usize,
    tasks_begun: u64,
}

impl OpeningThreads {
    /// True if the event loop must do their work.
    pub(crate) fn are_absent(&self) -> bool {
        self.count == 0
    }

    /// While clients keep the event loop busy, it keeps a processor for itself.
    fn has_idle(&self, has_spare_time: bool) -> bool {
        self.busy < self.count - usize::from(!has_spare_time && self.count > 1)
    }
}

impl Node {
    /// Before [`crate::Event::Boot`]: so many [`OpeningTask`]s may run at once. With 0, the default, the event loop does their work.
    pub fn set_opening_threads(&mut self, count: usize) {
        self.opening_threads.count = count;
    }

    /// The next task, if a thread is idle. Ask after each turn until there is none, and pass each to [`Node::opening_task_done`].
    pub fn take_opening_task(&mut self) -> Option<OpeningTask> {
        let waiting = self.devices.iter_mut().filter_map(|(device, slot)| match &mut slot.stage {
            Stage::Opening { opening } if opening.wants_slice() => Some((*device, opening)),
            _ => None,
        });
        let (device, opening) = waiting.min_by_key(|(_, opening)| opening.task)?;
        let threads = &mut self.opening_threads;
        if self.stopped || self.is_stopping || !threads.has_idle(self.throttles.has_spare_time(self.now)) {
            return None;
        }
        threads.busy += 1;
        threads.tasks_begun += 1;
        let number = threads.tasks_begun;
        let opener = opening.lend(number);
        self.skip_visits();
        Some(OpeningTask { device, number, opener, requests: Vec::new(), result: Ok(()) })
    }

    /// A task has run. As after [`Node::handle`], [`Node::finish_turn`] must follow.
    pub fn opening_task_done(&mut self, now: Nanos, task: OpeningTask, out: &mut Vec<Action>) {
        let OpeningTask { device, number, opener, requests, result } = task;
        self.opening_threads.busy -= 1;
        if !self.begin_step(now) {
            return;
        }
        // Waiting for its turn is no fault of a device.
        for slot in self.devices.values_mut() {
            if matches!(&slot.stage, Stage::Opening { opening } if opening.wants_slice()) {
                slot.progress_at = Some(self.now);
            }
        }
        let done = match self.devices.get_mut(&device).map(|slot| (&mut slot.stage, &mut slot.outbox)) {
            Some((Stage::Opening { opening }, outbox)) if opening.task == number => {
                outbox.extend(requests);
                opening.take_back(opener)
            }
            // The device has failed or was removed meanwhile. Another opening of it may have begun.
            _ => return self.slices.close(Stage::Opening { opening: Opening::new(opener) }),
        };
        self.skip_visits();
        self.share_memory();
        self.slices_have_run(device, result, out);
        for done in done {
            self.open_step(device, done, out);
        }
        self.run(out);
        self.count_step();
    }

    /// Runs one slice in the event loop.
    pub(crate) fn run_opening_slice(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        self.share_memory();
        let Some(slot) = self.devices.get_mut(&device) else { return };
        let Stage::Opening { opening: Opening { place: Place::Here(opener), .. } } = &mut slot.stage else { return };
        let result = opener.run_slice(&mut slot.outbox);
        self.slices_have_run(device, result, out);
    }

    fn slices_have_run(&mut self, device: DeviceId, result: Result<(), OpenError>, out: &mut Vec<Action>) {
        let Some(slot) = self.devices.get_mut(&device) else { return };
        slot.progress_at = Some(self.now);
        if let Stage::Opening { opening: Opening { place: Place::Here(opener), .. } } = &slot.stage
            && let Some(progress) = opener.progress()
        {
            slot.opening_meter.note(self.now, progress.total_bytes - progress.left_bytes, progress.total_bytes);
        }
        if let Err(error) = result {
            self.end_opening(device, error.to_string(), out);
        } else if let Some(reason) = self.lack_of_memory() {
            self.end_opening(device, reason, out);
            // Another try would read all of it again, with the same result.
            if let Some(Stage::Absent { again }) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) {
                *again = Nanos::NEVER;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_clients_take_one_thread_from_the_openings_but_never_the_last() {
        let usable = |count, has_spare_time| {
            (0..100).find(|busy| !OpeningThreads { count, busy: *busy, tasks_begun: 0 }.has_idle(has_spare_time))
        };
        assert_eq!([0, 1, 2, 8].map(|count| usable(count, true)), [0, 1, 2, 8].map(Some));
        assert_eq!([0, 1, 2, 8].map(|count| usable(count, false)), [0, 1, 1, 7].map(Some));
    }
}
