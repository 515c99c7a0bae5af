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

use mdm_api::ids::DeviceId;
use sds_store::error::OpenError;
use sds_store::io::{DiskDone, DiskRequest};
use sds_store::open::{Opened, Opener};
use sds_store::store::Store;

use crate::limits::OPENING_TASK_SLICES;

/// Some slices of the opening of one device, for another thread. It touches no disk.
pub struct OpeningTask {
    pub(super) device: DeviceId,
    pub(super) number: u64,
    pub(super) opener: Box<Opener>,
    pub(super) requests: Vec<DiskRequest>,
    pub(super) result: Result<(), OpenError>,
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
enum Location {
    Here(Box<Opener>),
    InTask {
        /// What its store took when it left.
        memory: Option<StoreMemory>,
        /// Operations that have ended since.
        done: Vec<DiskDone>,
    },
}

/// The opening of one device.
pub(super) struct Opening {
    location: Location,
    /// The number of its latest task, or 0.
    task: u64,
}

impl Opening {
    pub(super) fn new(opener: Box<Opener>) -> Self {
        Self { location: Location::Here(opener), task: 0 }
    }

    /// The store as far as it has been read, unless a task has it.
    pub(super) fn store(&self) -> Option<&Store> {
        match &self.location {
            Location::Here(opener) => opener.store(),
            Location::InTask { .. } => None,
        }
    }

    pub(super) fn store_mut(&mut self) -> Option<&mut Store> {
        match &mut self.location {
            Location::Here(opener) => opener.store_mut(),
            Location::InTask { .. } => None,
        }
    }

    pub(super) fn memory(&self) -> Option<StoreMemory> {
        match &self.location {
            Location::Here(opener) => opener.store().map(StoreMemory::of),
            Location::InTask { memory, .. } => *memory,
        }
    }

    /// True if it has work that waits for a processor.
    pub(super) fn wants_slice(&self) -> bool {
        matches!(&self.location, Location::Here(opener) if opener.wants_slice())
    }

    /// An operation has ended. At the end, returns the store.
    pub(super) fn handle(&mut self, done: DiskDone, out: &mut Vec<DiskRequest>) -> Option<Result<Opened, OpenError>> {
        match &mut self.location {
            Location::Here(opener) => opener.handle(done, out),
            Location::InTask { done: waiting, .. } => {
                waiting.push(done);
                None
            }
        }
    }

    pub(super) fn lend(&mut self, task: u64) -> Box<Opener> {
        let away = Location::InTask { memory: self.memory(), done: Vec::new() };
        self.task = task;
        match std::mem::replace(&mut self.location, away) {
            Location::Here(opener) => opener,
            Location::InTask { .. } => unreachable!("an opening has one task at a time"),
        }
    }

    /// Returns the operations that have ended meanwhile.
    pub(super) fn take_back(&mut self, opener: Box<Opener>) -> Vec<DiskDone> {
        match std::mem::replace(&mut self.location, Location::Here(opener)) {
            Location::InTask { done, .. } => done,
            Location::Here(_) => unreachable!("a task returns once"),
        }
    }

    /// The number of its latest task, or 0.
    pub(super) fn task(&self) -> u64 {
        self.task
    }

    pub(super) fn is_away(&self) -> bool {
        matches!(self.location, Location::InTask { .. })
    }

    /// `None` while a task has it.
    pub(super) fn opener(&mut self) -> Option<&mut Opener> {
        match &mut self.location {
            Location::Here(opener) => Some(opener),
            Location::InTask { .. } => None,
        }
    }
}

/// What a store takes, and what it could use for checksums.
#[derive(Clone, Copy)]
pub(super) struct StoreMemory {
    pub(super) index_bytes: u64,
    pub(super) checksum_bytes: u64,
}

impl StoreMemory {
    pub(super) fn of(store: &Store) -> Self {
        Self { index_bytes: store.index_bytes(), checksum_bytes: store.checksum_bytes() }
    }
}

/// The threads that run [`OpeningTask`]s.
#[derive(Default)]
pub(super) struct OpeningThreads {
    count: usize,
    busy: usize,
    tasks_begun: u64,
}

impl OpeningThreads {
    /// True if the event loop must do their work.
    pub(super) fn are_absent(&self) -> bool {
        self.count == 0
    }

    /// While clients keep the event loop busy, it keeps a processor for itself.
    fn has_idle(&self, has_spare_time: bool) -> bool {
        self.busy < self.count - usize::from(!has_spare_time && self.count > 1)
    }

    pub(super) fn set_count(&mut self, count: usize) {
        self.count = count;
    }

    /// The number of a new task, if a thread is idle.
    pub(super) fn begin(&mut self, has_spare_time: bool) -> Option<u64> {
        self.has_idle(has_spare_time).then(|| {
            self.busy += 1;
            self.tasks_begun += 1;
            self.tasks_begun
        })
    }

    pub(super) fn end(&mut self) {
        self.busy -= 1;
    }

    pub(super) fn busy(&self) -> usize {
        self.busy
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
