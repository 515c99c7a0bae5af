//! One volume on several data threads. Under a deep queue its own thread *lends* reads to the others, by chunk.
//!
//! The other thread serves them in a *guest* session of the same generation, over its own connections. Changes stay in the volume's own
//! session, which orders and numbers them, so order, snapshots and exactly-once need no agreement between threads. Reads go out and
//! come back in one message per turn: a wake-up costs more than a read.
//!
//! Always true:
//! - A lent read keeps its permit, so a pause of the volume waits for it.
//! - Only the volume's own session fails a read. What a guest cannot serve in time comes back and starts again there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mdm_api::epoch::Nanos;
use mdm_api::ids::VolumeId;
use mdm_api::placement::CHUNK_BYTES;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Sender, WeakSender};

use super::shares::Shares;
use super::{Command, EventLoop, Pending};
use crate::io::{IoError, IoOutput, IoRequest};
use crate::runtime::Opening;
use crate::runtime::answer::Answer;
use crate::session::Policy;
use crate::stats::Stats;

/// Requests under way for each thread that a volume uses. With fewer, the hand-over costs more than the other thread gains.
const DEPTH_PER_THREAD: usize = 32;
/// A request counts once for each of so many bytes.
const DEPTH_BYTES: u64 = 256 << 10;
/// Requests over which the deepest queue is taken.
const WINDOW: u32 = 512;
/// A guest gives a read back after this long: above the pause of a failover (P6).
const GUEST_GIVES_UP_MS: u64 = 3000;
/// After a guest has failed, a volume stays on its own thread for this long.
const REST_MS: u64 = 30_000;
/// A guest without reads is closed after this long.
const GUEST_IDLE_MS: u64 = 10_000;

/// A volume's own session: the number of its thread, and its index there.
type Home = (usize, u16);
type Outcome = Result<IoOutput, IoError>;

/// Reads on their way to another thread.
#[derive(Debug)]
pub(in crate::runtime) struct Loan {
    home: Home,
    volume: VolumeId,
    opening: Opening,
    reads: Vec<Pending>,
}

/// Reads on their way back.
#[derive(Debug)]
pub(in crate::runtime) struct Repaid {
    session_index: u16,
    reads: Vec<(Pending, Outcome)>,
}

/// A session that reads for another thread.
pub(super) struct Guest {
    home: Home,
    used_at: Nanos,
}

/// How far a volume is spread.
pub(super) struct Lending {
    /// Threads in use, its own included.
    threads: usize,
    /// Reads that other threads have.
    lent: usize,
    /// The present window: its requests, and its deepest queue.
    window: (u32, usize),
    not_before: Nanos,
    shares: Shares,
    /// What other threads have served: reads, and their bytes.
    served: (u64, u64),
}

impl Lending {
    pub(super) fn new(policy: Policy) -> Self {
        // Two sessions in turn would take longer than the user allows.
        let not_before = if policy.give_up_ms.is_some() { Nanos::NEVER } else { Nanos(0) };
        Self { threads: 1, lent: 0, window: (0, 0), not_before, shares: Shares::default(), served: (0, 0) }
    }

    /// Notes a request that finds `own` others on the volume's thread. Returns how many threads to use.
    fn threads_for(&mut self, now: Nanos, own: usize, length: u64, most: usize) -> usize {
        let depth = (own + self.lent + 1) * length.div_ceil(DEPTH_BYTES).clamp(1, 8) as usize;
        self.window = (self.window.0 + 1, self.window.1.max(depth));
        if self.window.0 == WINDOW {
            self.threads = std::mem::take(&mut self.window).1.div_ceil(DEPTH_PER_THREAD).min(most);
            if self.threads == 1 {
                self.shares = Shares::default();
            }
        }
        if now < self.not_before || own + self.lent == 0 { 1 } else { self.threads }
    }

    pub(super) fn added_to(&self, own: Stats) -> Stats {
        Stats { reads: own.reads + self.served.0, bytes_read: own.bytes_read + self.served.1, ..own }
    }
}

/// The data threads of a host, as one of them sees them.
pub(in crate::runtime) struct Threads {
    /// Weak: an event loop ends when it has no users, whatever the others do.
    all: Vec<WeakSender<Command>>,
    own: usize,
    /// Requests that this thread has served.
    requests: Arc<AtomicU64>,
    /// What this turn has for others: by thread and own session, and by home.
    lent: BTreeMap<(usize, u16), Vec<Pending>>,
    repaid: BTreeMap<Home, Vec<(Pending, Outcome)>>,
    guests: BTreeMap<Home, u16>,
}

impl Threads {
    pub(in crate::runtime) fn new(all: &[Sender<Command>], own: usize, requests: Arc<AtomicU64>) -> Self {
        let all = all.iter().map(Sender::downgrade).collect();
        Self { all, own, requests, lent: BTreeMap::new(), repaid: BTreeMap::new(), guests: BTreeMap::new() }
    }

    pub(super) fn count_request(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn repay(&mut self, guest: &Guest, read: Option<(Pending, Outcome)>) {
        self.repaid.entry(guest.home).or_default().extend(read);
    }
}

fn read_of(pending: &Pending) -> IoRequest {
    IoRequest::Read { offset: pending.range.0, length: pending.range.1 }
}

impl EventLoop {
    /// Gives a read to another thread if that is due. Returns what stays here.
    pub(super) fn lend(&mut self, session_index: u16, request: &IoRequest, pending: Pending) -> Option<Pending> {
        let (entry, threads) = (self.sessions.get_mut(&session_index)?, &mut self.threads);
        let (offset, length) = pending.range;
        let count = entry.lending.threads_for(self.now, entry.pending.len(), length, threads.all.len());
        if count == 1 || !matches!(request, IoRequest::Read { .. }) {
            return Some(pending);
        }
        let place = entry.lending.shares.place_of(&self.map, entry.session.identity().volume, offset / CHUNK_BYTES);
        let step = entry.lending.shares.thread_of(place, count);
        if step == 0 {
            return Some(pending);
        }
        entry.lending.lent += 1;
        threads.lent.entry(((threads.own + step) % threads.all.len(), session_index)).or_default().push(pending);
        None
    }

    /// The end of a turn: one message for each thread and volume.
    pub(super) fn send_loans(&mut self) {
        while let Some(((thread, session_index), reads)) = self.threads.lent.pop_first() {
            let Some(entry) = self.sessions.get(&session_index) else { continue };
            let identity = entry.session.identity();
            let opening =
                Opening { generation: identity.generation, credential: entry.credential.clone(), opener: entry.opener };
            let loan = Loan { home: (self.threads.own, session_index), volume: identity.volume, opening, reads };
            let sender = self.threads.all[thread].upgrade();
            match sender.as_ref().map(Sender::try_reserve) {
                Some(Ok(place)) => place.send(Command::Lend(Box::new(loan))),
                Some(Err(_)) | None => {
                    self.take_back(Repaid { session_index, reads: failed(loan.reads, &IoError::Busy) });
                    self.step_sessions();
                }
            }
        }
        while let Some(((thread, session_index), reads)) = self.threads.repaid.pop_first() {
            // Without that thread nobody waits for the reads.
            let Some(sender) = self.threads.all[thread].upgrade() else { continue };
            if let Err(TrySendError::Full(command)) = sender.try_send(Command::Repay(Repaid { session_index, reads })) {
                self.beside.spawn(async move {
                    if sender.send(command).await.is_err() {
                        tracing::debug!("the client was closed");
                    }
                });
            }
        }
    }

    /// Reads of another thread's volume have come.
    pub(super) fn borrow(&mut self, loan: Loan) {
        let Loan { home, volume, opening, reads } = loan;
        match self.guest_of(home, volume, opening) {
            Ok(guest) => reads.into_iter().for_each(|read| self.submit(guest, read_of(&read), read)),
            Err(error) => self.threads.repaid.entry(home).or_default().extend(failed(reads, &error)),
        }
    }

    fn guest_of(&mut self, home: Home, volume: VolumeId, opening: Opening) -> Result<u16, IoError> {
        let is_usable = |index: &u16| {
            self.sessions.get(index).map(|entry| &entry.session).is_some_and(|session| {
                let identity = session.identity();
                (identity.volume, identity.generation) == (volume, opening.generation) && session.failed().is_none()
            })
        };
        let index = match self.threads.guests.get(&home).copied().filter(is_usable) {
            Some(index) => index,
            None => {
                let policy = Policy { give_up_ms: Some(GUEST_GIVES_UP_MS), ..Policy::default() };
                let (index, _) = self.add_session((volume, self.sdc), opening, policy)?;
                self.threads.guests.insert(home, index);
                index
            }
        };
        if let Some(entry) = self.sessions.get_mut(&index) {
            entry.guest = Some(Guest { home, used_at: self.now });
        }
        Ok(index)
    }

    /// Lent reads have come back.
    pub(super) fn take_back(&mut self, Repaid { session_index, reads }: Repaid) {
        for (mut read, outcome) in reads {
            let Some(lending) = self.sessions.get_mut(&session_index).map(|entry| &mut entry.lending) else { return };
            lending.lent = lending.lent.saturating_sub(1);
            if outcome.is_err() {
                lending.not_before = lending.not_before.max(self.now.plus_ms(REST_MS));
                if read.answer.as_ref().is_some_and(Answer::is_awaited) {
                    self.submit(session_index, read_of(&read), read);
                }
            } else if let Some(answer) = read.answer.take() {
                lending.served = (lending.served.0 + 1, lending.served.1 + read.range.1);
                answer.send(outcome);
            }
        }
    }

    /// Guests end by themselves, since they have given all reads back long before.
    pub(super) fn close_idle_guests(&mut self) {
        let is_idle = |guest: &Guest| self.now.ms_since(guest.used_at) >= GUEST_IDLE_MS;
        let idle = self
            .sessions
            .iter()
            .filter(|(_, entry)| entry.pending.is_empty() && entry.guest.as_ref().is_some_and(is_idle));
        for index in idle.map(|(index, _)| *index).collect::<Vec<u16>>() {
            self.threads.guests.retain(|_, guest| *guest != index);
            self.close(index);
        }
    }
}

fn failed(reads: Vec<Pending>, error: &IoError) -> Vec<(Pending, Outcome)> {
    reads.into_iter().map(|read| (read, Err(error.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn threads_at(lending: &mut Lending, depth: usize, length: u64, most: usize) -> usize {
        (0..2 * WINDOW).map(|_| lending.threads_for(Nanos(1), depth - 1, length, most)).last().unwrap()
    }

    #[test]
    fn the_number_of_threads_follows_the_depth_of_the_queue_and_the_host() {
        let mut lending = Lending::new(Policy::default());
        let small = [1, 32, 64, 96, 1024, 32].map(|depth| threads_at(&mut lending, depth, 4096, 4));
        assert_eq!(small, [1, 1, 2, 3, 4, 1]);
        assert_eq!([8, 16].map(|depth| threads_at(&mut lending, depth, 1 << 20, 4)), [1, 2]);
        assert_eq!(lending.threads_for(Nanos(1), 0, 4096, 4), 1, "a lone request stays at once");
        assert_eq!(threads_at(&mut lending, 1024, 4096, 1), 1);
    }

    #[test]
    fn a_volume_with_a_time_limit_stays_on_its_thread() {
        let mut lending = Lending::new(Policy { give_up_ms: Some(100), ..Policy::default() });
        assert_eq!(threads_at(&mut lending, 1024, 4096, 4), 1);
    }
}
