//! The open devices, as the event loop sees them: batches out, completions in, and everything that blocks done elsewhere.

mod backing;
pub(crate) mod new_disk;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use mdm_api::disk::DiskLabel;
use mdm_api::erasure::ErasureProgress;
use mdm_api::ids::{DeviceId, SystemId};
use sds_disk::limits::IN_FLIGHT_MAX;
use sds_disk::{Device, EngineChoice, EngineKind, OpenOptions, SubmitError};
use sds_node::{DiskToErase, Event, NewDisk};
use sds_store::io::{DiskDone, DiskError, DiskRequest};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::inbox::{Completions, Inbox};
use crate::locate::{Reading, Search};
use crate::{device_list, erase, label};

/// Openings and closings that wait; a server has a few dozen devices.
const JOBS_MAX: usize = 1024;

/// How often a device that is not where it should be is looked for.
const SEARCH_AGAIN: Duration = Duration::from_secs(30);

enum Work {
    Open { device: DeviceId, opening: u64, search: Option<Search>, new: Option<NewDisk> },
    Close { device: DeviceId, handle: Arc<dyn Device> },
    Erase { target: DiskToErase, search: Search, directory: PathBuf, progress: watch::Sender<ErasureProgress> },
}

struct Job {
    path: PathBuf,
    work: Work,
}

/// What came of an opening.
pub(crate) struct Opened {
    device: DeviceId,
    opening: u64,
    /// Where it was found.
    path: PathBuf,
    result: Result<Arc<dyn Device>, String>,
    label: Option<DiskLabel>,
}

struct Slot {
    opening: u64,
    path: PathBuf,
    /// The stall that the node was sent last, and whether writes wait for room.
    stalled: (Option<DiskError>, bool),
    /// The size that the node was sent last.
    size_bytes: u64,
    handle: Option<Arc<dyn Device>>,
    in_flight: usize,
    /// What does not fit into the engine at the moment.
    backlog: VecDeque<DiskRequest>,
}

/// The devices of this process.
pub(crate) struct Disks {
    system: SystemId,
    /// The server's data directory.
    directory: PathBuf,
    /// Every path that was asked for: a device may be where another one was.
    known: Arc<Mutex<BTreeSet<PathBuf>>>,
    /// Those that are being read for a search.
    reading: Reading,
    /// When each device was last looked for.
    searched: BTreeMap<DeviceId, Instant>,
    slots: BTreeMap<DeviceId, Slot>,
    /// An erasure stops when its entry goes.
    erasures: BTreeMap<DeviceId, watch::Receiver<ErasureProgress>>,
    next_opening: u64,
    jobs: mpsc::Sender<Job>,
}

impl Disks {
    /// Starts the task that opens and closes, one after the other at each path: one that is closed and opened again is free by
    /// then, and one that does not answer holds up no other. Needs a runtime.
    pub(crate) fn start(
        system: SystemId,
        directory: PathBuf,
        engine: EngineChoice,
        inbox: Inbox,
    ) -> (Self, mpsc::Receiver<Opened>) {
        let (jobs, mut queue) = mpsc::channel(JOBS_MAX);
        let (results, opened) = mpsc::channel(JOBS_MAX);
        tokio::spawn(async move {
            let mut under_way: BTreeMap<PathBuf, JoinHandle<()>> = BTreeMap::new();
            while let Some(Job { path, work }) = queue.recv().await {
                under_way.retain(|_, job| !job.is_finished());
                let (before, inbox, results) = (under_way.remove(&path), inbox.clone(), results.clone());
                let at = path.clone();
                let job = tokio::spawn(async move {
                    if let Some(before) = before
                        && let Err(error) = before.await
                    {
                        tracing::error!(path = %at.display(), %error, "a task that opens or closes a device panicked");
                    }
                    let done = tokio::task::spawn_blocking(move || run(&at, work, engine, &inbox)).await;
                    if let Ok(Some(opened)) = done
                        && results.send(opened).await.is_err()
                    {
                        tracing::debug!("a device was opened while the server was shutting down");
                    }
                });
                under_way.insert(path, job);
            }
        });
        let (known, reading) = (Arc::default(), Reading::default());
        let (searched, slots, erasures) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        (Self { system, directory, known, reading, searched, slots, erasures, next_opening: 0, jobs }, opened)
    }

    pub(crate) fn open(&mut self, device: DeviceId, path: String, new: Option<NewDisk>) {
        self.next_opening += 1;
        let (opening, path) = (self.next_opening, PathBuf::from(path));
        self.known.lock().unwrap_or_else(PoisonError::into_inner).insert(path.clone());
        let search = self.search(device);
        let slot = Slot {
            opening,
            path: path.clone(),
            stalled: (None, false),
            size_bytes: 0,
            handle: None,
            in_flight: 0,
            backlog: VecDeque::new(),
        };
        self.slots.insert(device, slot);
        self.queue_job(Job { path, work: Work::Open { device, opening, search, new } });
    }

    fn search(&mut self, device: DeviceId) -> Option<Search> {
        let now = Instant::now();
        if self.searched.get(&device).is_some_and(|last| now.duration_since(*last) < SEARCH_AGAIN) {
            return None;
        }
        self.searched.insert(device, now);
        Some(self.search_now(device))
    }

    fn search_now(&self, device: DeviceId) -> Search {
        Search { system: self.system, device, known: self.known.clone(), reading: self.reading.clone() }
    }

    /// Begins after the closing of the device, which is a job at the same path.
    pub(crate) fn erase(&mut self, target: DiskToErase, path: String) {
        let (progress, watched) = watch::channel(ErasureProgress::Zeroed(0));
        self.erasures.insert(target.device, watched);
        let work =
            Work::Erase { target, search: self.search_now(target.device), directory: self.directory.clone(), progress };
        self.queue_job(Job { path: PathBuf::from(path), work });
    }

    /// How far the erasures are, as events for the node: to be called now and then.
    pub(crate) fn poll_erasures(&self) -> Vec<Event> {
        let erasures = self.erasures.iter();
        erasures.map(|(device, progress)| Event::Erasure { device: *device, progress: *progress.borrow() }).collect()
    }

    pub(crate) fn close(&mut self, device: DeviceId) {
        self.erasures.remove(&device);
        if let Some(Slot { path, handle: Some(handle), .. }) = self.slots.remove(&device) {
            self.queue_job(Job { path, work: Work::Close { device, handle } });
        }
    }

    /// Devices that have stalled, answer again or have another size, as events for the node: to be called now and then.
    pub(crate) fn poll_stalls(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        for (device, slot) in &mut self.slots {
            let Some(handle) = &slot.handle else { continue };
            let health = handle.health();
            let (cause, holds_writes) = (health.stalled, health.waiting > 0);
            if std::mem::replace(&mut slot.stalled, (cause, holds_writes)) != (cause, holds_writes) {
                events.push(Event::DeviceStalled { device: *device, cause, holds_writes });
            }
            // An unplugged disk has the size 0, and its I/O fails.
            if let Some(size_bytes) = health.size_bytes.filter(|size| ![0, slot.size_bytes].contains(size)) {
                slot.size_bytes = size_bytes;
                events.push(Event::DeviceResized { device: *device, size_bytes });
            }
            // Writes that began to wait for room have left their places, and no completion says so.
            if cause.is_some() {
                events.extend(slot.pump(*device));
            }
        }
        events
    }

    fn queue_job(&self, job: Job) {
        if self.jobs.try_send(job).is_err() {
            // More openings at once than a server has devices; the node tries absent devices again.
            tracing::error!("too many devices are being opened or closed at once");
        }
    }

    /// An opening has ended. The events for the node, in this order.
    pub(crate) fn opened(&mut self, opened: Opened) -> Vec<Event> {
        let Opened { device, opening, path, result, label } = opened;
        let slot = self.slots.get_mut(&device).filter(|slot| slot.opening == opening);
        match (slot, result) {
            (Some(slot), Ok(handle)) => {
                match sds_disk::drive(&handle) {
                    Ok(task) => drop(task.map(tokio::task::spawn_local)),
                    Err(error) => {
                        self.slots.remove(&device);
                        self.queue_job(Job { path, work: Work::Close { device, handle } });
                        let result = Err(format!("cannot wait for I/O completions of the device: {error}"));
                        return vec![Event::DeviceOpened { device, result }];
                    }
                }
                let size_bytes = handle.geometry().size;
                let mut events = Vec::new();
                if handle.geometry().rotational == Some(true) {
                    events.push(Event::DeviceIsRotational { device });
                }
                if handle.engine() == EngineKind::Blocking {
                    events.push(Event::DeviceUsesThreads { device });
                }
                if handle.geometry().discard_granularity.is_some() {
                    events.push(Event::DeviceDiscards { device });
                }
                (slot.handle, slot.size_bytes) = (Some(handle), size_bytes);
                if slot.path != path {
                    events.push(Event::DeviceMoved { device, path: path.display().to_string() });
                    slot.path = path;
                }
                events.extend(label.map(|label| Event::DeviceLabelled { device, label }));
                events.push(Event::DeviceOpened { device, result: Ok(size_bytes) });
                events
            }
            (Some(_), Err(reason)) => {
                self.slots.remove(&device);
                vec![Event::DeviceOpened { device, result: Err(reason) }]
            }
            (None, Ok(handle)) => {
                self.queue_job(Job { path, work: Work::Close { device, handle } });
                Vec::new()
            }
            (None, Err(_)) => Vec::new(),
        }
    }

    /// Takes operations, for the next [`Self::submit`].
    pub(crate) fn queue(&mut self, device: DeviceId, requests: Vec<DiskRequest>) {
        if let Some(slot) = self.slots.get_mut(&device) {
            slot.backlog.extend(requests);
        }
    }

    /// Hands over what waits, one batch for each device. An event for each device that does nothing more.
    pub(crate) fn submit(&mut self) -> Vec<Event> {
        self.slots.iter_mut().filter_map(|(device, slot)| slot.pump(*device)).collect()
    }

    /// Moves completions that the kernel has ready to the inbox, without a system call.
    pub(crate) fn reap(&self) {
        for handle in self.slots.values().filter(|slot| slot.in_flight > 0).filter_map(|slot| slot.handle.as_ref()) {
            handle.reap();
        }
    }

    /// Completions have come. The event for the node, and one more to follow it.
    pub(crate) fn completed(&mut self, completions: Completions) -> Option<(Event, Option<Event>)> {
        let Completions { device, opening, done } = completions;
        let slot = self.slots.get_mut(&device).filter(|slot| slot.opening == opening)?;
        slot.in_flight = slot.in_flight.saturating_sub(done.len());
        let gone = slot.pump(device);
        Some((Event::Disk { device, done }, gone))
    }

    /// Closes everything and waits for it.
    pub(crate) async fn close_all(self) {
        for (device, slot) in self.slots {
            if let Some(handle) = slot.handle {
                let closed = tokio::task::spawn_blocking(move || handle.close()).await;
                if let Ok(Err(error)) = closed {
                    tracing::warn!(%device, %error, "the device did not close cleanly");
                }
            }
        }
    }
}

impl Slot {
    fn pump(&mut self, device: DeviceId) -> Option<Event> {
        let handle = self.handle.as_ref().filter(|_| !self.backlog.is_empty())?;
        // What waits for room on the file system under the device takes no place.
        let waiting = if self.in_flight < IN_FLIGHT_MAX { 0 } else { handle.health().waiting };
        let room = (IN_FLIGHT_MAX + waiting).saturating_sub(self.in_flight);
        let batch: Vec<DiskRequest> = self.backlog.drain(..room.min(self.backlog.len())).collect();
        if batch.is_empty() {
            return None;
        }
        let count = batch.len();
        match handle.submit(batch) {
            Ok(()) => {
                self.in_flight += count;
                None
            }
            Err(error) => {
                self.backlog.clear();
                let cause = match error {
                    SubmitError::Failed(cause) => cause,
                    SubmitError::Closed => DiskError::Gone,
                    // Broken invariants of this process: the device is not touched any more.
                    SubmitError::TooMany(_) | SubmitError::Duplicate(_) => {
                        tracing::error!(%device, %error, "the device rejected I/O operations");
                        DiskError::Gone
                    }
                };
                Some(Event::DeviceGone { device, cause })
            }
        }
    }
}

/// On a thread that may block.
fn run(path: &Path, work: Work, engine: EngineChoice, inbox: &Inbox) -> Option<Opened> {
    match work {
        Work::Open { device, opening, search, new } => {
            let elsewhere = search.and_then(|search| search.elsewhere(path));
            let path = elsewhere.unwrap_or_else(|| path.to_owned());
            let inbox = inbox.clone();
            let sink = Arc::new(move |done: Vec<DiskDone>| inbox.push(Completions { device, opening, done }));
            let options = OpenOptions { engine, ..OpenOptions::default() };
            let open = || sds_disk::open(&path, options, sink).map_err(|error| error.to_string());
            let result = match &new {
                Some(new) => new_disk::open(&path, new, open),
                None => open(),
            };
            let label = result.is_ok().then(|| label::of(&path)).flatten();
            Some(Opened { device, opening, path, result, label })
        }
        Work::Erase { target, search, directory, progress } => {
            device_list::note_erased(&directory, path);
            erase::erase_device(search.elsewhere(path).as_deref().unwrap_or(path), target, &progress);
            None
        }
        Work::Close { device, handle } => {
            if let Err(error) = handle.close() {
                tracing::warn!(%device, %error, "the device did not close cleanly");
            }
            None
        }
    }
}
