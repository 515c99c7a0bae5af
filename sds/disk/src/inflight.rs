//! The table of operations in flight: the one place where an operation is accepted and where it is answered.
//!
//! Always true: an id enters the table at `admit` and leaves it exactly once, together with its answer to the sink; an
//! answer for an id that is not in the table (late, after the end) is dropped. The lock is taken once per batch.
//!
//! A slow disk is not a dead one: what is older than the limit stalls the device, and stays in flight. Writes for which the
//! file system under the device has no room do the same, in [`crate::space_queue`].
//!
//! Only time during which this process was watching counts towards a stall. A suspended process (a debugger, a paused virtual
//! machine) resumes with old completions still unread; that delay is not the disk's fault.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use sds_api::id_table::IdTable;
use sds_store::io::{DiskDone, DiskError, DiskOp, DiskRequest, OpId};

use crate::{CompletionSink, SubmitError, limits};

/// State of a device at a glance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Health {
    /// Operations accepted and not answered.
    pub in_flight: usize,
    /// Age of the oldest of them.
    pub oldest: Option<Duration>,
    /// Of these, writes that wait for room on the file system under the device. [`limits::IN_FLIGHT_MAX`] bounds the others.
    pub waiting: usize,
    /// What keeps the device from answering at present: [`DiskError::NoSpace`] or [`DiskError::Hung`]. It may pass; what was
    /// asked stays in flight until then.
    pub stalled: Option<DiskError>,
    /// Why the device takes nothing more, if it failed for good.
    pub failed: Option<DiskError>,
    /// Its size in bytes a moment ago, if known.
    pub size_bytes: Option<u64>,
}

/// Counters since opening.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Reads accepted.
    pub reads: u64,
    /// Bytes asked for by reads.
    pub read_bytes: u64,
    /// Writes accepted.
    pub writes: u64,
    /// Bytes handed over by writes.
    pub written_bytes: u64,
    /// Flushes accepted.
    pub flushes: u64,
    /// Discards accepted.
    pub discards: u64,
    /// Operations answered with an error.
    pub errors: u64,
    /// Batches accepted.
    pub submitted_batches: u64,
    /// Calls of the sink. Operations divided by these tell how well wake-ups are shared.
    pub completed_batches: u64,
}

pub(crate) struct InFlight {
    state: Mutex<State>,
    /// Notified when the table empties while closing, when the device fails, and when it stops.
    changed: Condvar,
    sink: CompletionSink,
    hang_limit: Duration,
}

struct State {
    operations: IdTable<Pending>,
    statistics: Statistics,
    failed: Option<DiskError>,
    /// An operation is beyond its limit.
    silent: bool,
    /// Writes that wait for room.
    waiting: usize,
    /// The next write may have to.
    lacks_space: bool,
    size_bytes: Option<u64>,
    /// Nothing more is admitted.
    closing: bool,
    /// Engines end when they are idle.
    stopped: bool,
    checked_at: Instant,
    /// Total time that the device has been watched since it was opened.
    watched: Duration,
}

struct Pending {
    since: Instant,
    /// [`State::watched`] at that time.
    watched_since: Duration,
    timeout: Duration,
    is_discard: bool,
}

/// What the watchdog found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WatchStatus {
    /// Nothing to worry about.
    Fine,
    /// An operation is older than a watchdog's tick: make sure that it was submitted.
    Slow,
    /// An operation of this age is beyond its limit.
    Silent(OpId, Duration),
    /// No need to watch any longer.
    Over,
}

impl InFlight {
    pub(crate) fn new(sink: CompletionSink, hang_limit: Duration) -> Self {
        let state = State {
            operations: IdTable::default(),
            statistics: Statistics::default(),
            failed: None,
            silent: false,
            waiting: 0,
            lacks_space: false,
            size_bytes: None,
            closing: false,
            stopped: false,
            checked_at: Instant::now(),
            watched: Duration::ZERO,
        };
        Self { state: Mutex::new(state), changed: Condvar::new(), sink, hang_limit }
    }

    /// The state is consistent between any two statements that could panic, so a poisoned lock is as good as any.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes responsibility for a whole batch, or for nothing.
    pub(crate) fn admit(&self, batch: &[DiskRequest]) -> Result<(), SubmitError> {
        let now = Instant::now();
        let mut guard = self.lock();
        let state = &mut *guard;
        if let Some(error) = state.failed {
            return Err(SubmitError::Failed(error));
        }
        if state.closing || state.stopped {
            return Err(SubmitError::Closed);
        }
        let total = (state.operations.len() + batch.len()).saturating_sub(state.waiting);
        if total > limits::IN_FLIGHT_MAX {
            return Err(SubmitError::TooMany(total));
        }
        for (index, request) in batch.iter().enumerate() {
            let is_discard = matches!(request.op, DiskOp::Discard { .. });
            let timeout = self.hang_limit.saturating_mul(if is_discard { limits::DISCARD_TIMEOUT_FACTOR } else { 1 });
            if state.operations.get(request.id.0).is_some() {
                for admitted in batch.iter().take(index) {
                    state.operations.remove(admitted.id.0);
                }
                return Err(SubmitError::Duplicate(request.id));
            }
            let pending = Pending { since: now, watched_since: state.watched, timeout, is_discard };
            state.operations.insert(request.id.0, pending);
        }
        count(&mut state.statistics, batch);
        Ok(())
    }

    /// Answers what is still in the table; drops what is not.
    pub(crate) fn complete(&self, done: Vec<DiskDone>) {
        self.answer(done, 0);
    }

    /// Answers a write that has waited for room. It leaves the table and the number of those that wait at one moment: else
    /// its place would be given away once more than there are places.
    pub(crate) fn complete_waiting(&self, done: DiskDone) {
        self.answer(vec![done], 1);
    }

    fn answer(&self, mut done: Vec<DiskDone>, waited: usize) {
        {
            let mut state = self.lock();
            state.waiting = state.waiting.saturating_sub(waited);
            done.retain(|done| state.operations.remove(done.id.0).is_some());
            if done.is_empty() {
                return;
            }
            state.statistics.completed_batches += 1;
            state.statistics.errors += done.iter().filter(|done| done.result.is_err()).count() as u64;
            if state.closing && state.operations.is_empty() {
                self.changed.notify_all();
            }
        }
        (self.sink)(done);
    }

    /// Fails the device for good: everything in flight is answered with `error`, nothing more is admitted (F19). The
    /// kernel may still be at work on the buffers; whoever handed them to it keeps them alive.
    pub(crate) fn fail(&self, error: DiskError) {
        let done: Vec<DiskDone> = {
            let mut state = self.lock();
            state.failed.get_or_insert(error);
            let operations = state.operations.extract(|_| true);
            state.statistics.errors += operations.len() as u64;
            state.statistics.completed_batches += u64::from(!operations.is_empty());
            self.changed.notify_all();
            operations.into_iter().map(|(id, _)| DiskDone { id: OpId(id), result: Err(error) }).collect()
        };
        if !done.is_empty() {
            (self.sink)(done);
        }
    }

    /// So many writes wait for room.
    pub(crate) fn set_waiting(&self, waiting: usize) {
        self.lock().waiting = waiting;
        self.changed.notify_all();
    }

    /// The file system under the device has room, or has none.
    pub(crate) fn set_lacks_space(&self, lacks_space: bool) {
        self.lock().lacks_space = lacks_space;
    }

    pub(crate) fn set_size(&self, size_bytes: Option<u64>) {
        self.lock().size_bytes = size_bytes;
    }

    /// Admits nothing more and waits until everything is answered, or the device failed, or is stalled.
    pub(crate) fn drain(&self) -> Result<(), DiskError> {
        let mut state = self.lock();
        state.closing = true;
        loop {
            match state.failed.or_else(|| state.stalled()) {
                _ if state.failed.is_none() && state.operations.is_empty() => return Ok(()),
                Some(error) => return Err(error),
                None => state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner),
            }
        }
    }

    /// Engines and watchdog may end.
    pub(crate) fn stop(&self) {
        self.lock().stopped = true;
        self.changed.notify_all();
    }

    /// True once nothing more will be admitted and the engine may end as soon as it is idle.
    pub(crate) fn is_stopped(&self) -> bool {
        self.lock().stopped
    }

    /// Waits one tick of the watchdog (less if something happened) and classifies the oldest operation.
    pub(crate) fn watch(&self, tick: Duration) -> WatchStatus {
        let state = self.lock();
        if over(&state) {
            return WatchStatus::Over;
        }
        let (mut state, _) = self.changed.wait_timeout(state, tick).unwrap_or_else(PoisonError::into_inner);
        if over(&state) {
            return WatchStatus::Over;
        }
        let status = state.classify(Instant::now(), tick);
        state.silent = matches!(status, WatchStatus::Silent(..));
        if state.silent {
            self.changed.notify_all();
        }
        status
    }

    pub(crate) fn hang_limit(&self) -> Duration {
        self.hang_limit
    }

    pub(crate) fn health(&self) -> Health {
        let now = Instant::now();
        let state = self.lock();
        let since = state.operations.values().map(|pending| pending.since).min();
        Health {
            in_flight: state.operations.len(),
            oldest: since.map(|since| now.saturating_duration_since(since)),
            waiting: state.waiting,
            stalled: state.stalled().or(state.lacks_space.then_some(DiskError::NoSpace)),
            failed: state.failed,
            size_bytes: state.size_bytes,
        }
    }

    pub(crate) fn statistics(&self) -> Statistics {
        self.lock().statistics
    }
}

impl State {
    /// Why operations in flight do not end.
    fn stalled(&self) -> Option<DiskError> {
        match self.waiting {
            0 => self.silent.then_some(DiskError::Hung),
            _ => Some(DiskError::NoSpace),
        }
    }

    /// `tick`: how often this is asked. Of a longer time between two looks, no more than two ticks count.
    fn classify(&mut self, now: Instant, tick: Duration) -> WatchStatus {
        self.watched += now.saturating_duration_since(self.checked_at).min(tick.saturating_mul(2));
        self.checked_at = now;
        let watched = self.watched;
        let aged = |pending: &Pending| {
            now.saturating_duration_since(pending.since).min(watched.saturating_sub(pending.watched_since))
        };
        // Nobody waits for a discard, except to close the device.
        let awaited = self.operations.iter().filter(|(_, pending)| !pending.is_discard || self.closing);
        let overdue = awaited.filter(|(_, pending)| aged(pending) > pending.timeout).min_by_key(|(id, _)| *id);
        if let Some((id, pending)) = overdue.filter(|_| self.waiting == 0) {
            return WatchStatus::Silent(OpId(id), aged(pending));
        }
        match self.operations.values().map(aged).max() {
            Some(oldest) if oldest >= tick => WatchStatus::Slow,
            _ => WatchStatus::Fine,
        }
    }
}

/// Nothing is left to watch: the device failed, or it was stopped and the last operation was answered. A device dropped
/// without close stays watched while it finishes.
fn over(state: &State) -> bool {
    state.failed.is_some() || (state.stopped && state.operations.is_empty())
}

fn count(statistics: &mut Statistics, batch: &[DiskRequest]) {
    statistics.submitted_batches += 1;
    for request in batch {
        match &request.op {
            DiskOp::Read { length, .. } => {
                statistics.reads += 1;
                statistics.read_bytes += u64::from(*length);
            }
            DiskOp::Write { buffers, .. } => {
                statistics.writes += 1;
                statistics.written_bytes += buffers.iter().map(|buffer| buffer.len() as u64).sum::<u64>();
            }
            DiskOp::Flush => statistics.flushes += 1,
            DiskOp::Discard { .. } => statistics.discards += 1,
        }
    }
}

#[cfg(test)]
mod tests;
