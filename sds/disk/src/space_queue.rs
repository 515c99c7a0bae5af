//! The queue of writes for which the file system under a device has no room.
//!
//! A sparse file or a thin volume allocates space on write. If there is none, the medium is still healthy and earlier writes are
//! intact, so the write does not fail. It waits here, outside the engine and its limits so that reads continue, and is retried
//! until there is space. The device counts as stalled meanwhile.
//!
//! Free space under a sparse file is also checked in advance, so that all copies on one full file system are detected together,
//! not one by one as they are written.
//!
//! Only writes wait. A flush that finds no room may have lost what it was to make durable: that is an error (I22).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use sds_store::io::{DiskDone, DiskError};

use crate::blocking::carry_out;
use crate::engine::DeathGuard;
use crate::geometry::MediaKind;
use crate::inflight::InFlight;
use crate::open::Media;
use crate::transfer::{Step, Transfer};

/// How often one of the writes is tried again.
const AGAIN: Duration = Duration::from_millis(250);
/// How often the size of the device, and the free space of a file system, are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// With less than this the file system counts as full.
const LEAST_BYTES: u64 = 4 << 20;

/// The queue of the thread that writes wait in. The thread ends when all clones are dropped.
#[derive(Clone)]
pub(crate) struct SpaceQueue {
    /// Bounded by what the device's user has open.
    queue: Sender<Box<Transfer>>,
}

/// Starts the thread.
pub(crate) fn start(media: Arc<Media>, inflight: Arc<InFlight>) -> io::Result<(SpaceQueue, JoinHandle<()>)> {
    let (queue, waiting) = channel();
    let thread =
        std::thread::Builder::new().name("disk-room".into()).spawn(move || run(&media, &inflight, &waiting))?;
    Ok((SpaceQueue { queue }, thread))
}

impl SpaceQueue {
    /// What is to be submitted next of a transfer; nothing if it waits here or is over, and then it is among
    /// `finished`.
    pub(crate) fn take(&self, step: Step, finished: &mut Vec<DiskDone>) -> Option<Box<Transfer>> {
        match step {
            Step::Again(rest) => return Some(rest),
            Step::NoSpace(rest) => finished.extend(self.push(rest)),
            Step::Done(done) => finished.push(done),
        }
        None
    }

    /// Takes a write that found no room. It is answered from there, unless the thread has died.
    pub(crate) fn push(&self, transfer: Box<Transfer>) -> Option<DiskDone> {
        let refused = self.queue.send(transfer).err()?;
        Some(DiskDone { id: refused.0.id, result: Err(DiskError::Gone) })
    }
}

fn run(media: &Media, inflight: &Arc<InFlight>, queue: &Receiver<Box<Transfer>>) {
    let _guard = DeathGuard(inflight.clone());
    let path = media.path.display();
    loop {
        inflight.set_lacks_space(media.geometry.kind == MediaKind::SparseFile && lacks_space(media));
        inflight.set_size(media.measure());
        let first = match queue.recv_timeout(CHECK_INTERVAL) {
            Ok(first) => first,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        tracing::warn!(%path, "the file system that holds the device is full: writes hang until you free space there");
        wait(media, inflight, queue, first);
        tracing::info!(%path, "writes are no longer waiting for free space");
    }
}

/// True if the file still needs room, and there is none. What cannot be known is found out by writing.
fn lacks_space(media: &Media) -> bool {
    let (Ok(file), Ok(system)) = (rustix::fs::fstat(&media.fd), rustix::fs::fstatvfs(&media.fd)) else { return false };
    let free = if rustix::process::geteuid().is_root() { system.f_bfree } else { system.f_bavail };
    let allocated = u64::try_from(file.st_blocks).unwrap_or(0).saturating_mul(512);
    allocated < u64::try_from(file.st_size).unwrap_or(0) && free.saturating_mul(system.f_frsize) < LEAST_BYTES
}

/// Returns when none waits any more, or the device was stopped.
fn wait(media: &Media, inflight: &InFlight, queue: &Receiver<Box<Transfer>>, first: Box<Transfer>) {
    let mut waiting = VecDeque::from([first]);
    let mut due = Instant::now() + AGAIN;
    loop {
        inflight.set_waiting(waiting.len());
        let arrived = queue.recv_timeout(due.saturating_duration_since(Instant::now()));
        if inflight.is_stopped() || matches!(arrived, Err(RecvTimeoutError::Disconnected)) {
            let refuse = |transfer: Box<Transfer>| DiskDone { id: transfer.id, result: Err(DiskError::NoSpace) };
            let all = waiting.into_iter().chain(arrived).chain(queue.try_iter());
            inflight.complete(all.map(refuse).collect());
            return inflight.set_waiting(0);
        }
        if let Ok(another) = arrived {
            waiting.push_back(another);
            continue;
        }
        let Some(transfer) = waiting.pop_front() else { return };
        match carry_out(media, transfer) {
            Step::Again(rest) | Step::NoSpace(rest) => {
                // Another one next time: it may be smaller.
                waiting.push_back(rest);
                due = Instant::now() + AGAIN;
            }
            // There is room: the next one at once.
            Step::Done(done) => inflight.complete_waiting(done),
        }
    }
}
