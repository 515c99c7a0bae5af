//! The engine for where io_uring is refused (containers, hardened kernels): preadv and pwritev2 on threads.
//!
//! Always true: an operation that waits here has no thread, one that a thread took is in the kernel. Answers that arrive
//! while another thread is at the sink travel with its next call, so wake-ups are shared under load.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::io::{Errno, ReadWriteFlags};
use sds_store::io::{DiskDone, DiskRequest};

use crate::discard::{self, Discards};
use crate::engine::{DeathGuard, EngineDevice, Intake, Started};
use crate::inflight::InFlight;
use crate::open::Media;
use crate::space_queue::{self, SpaceQueue};
use crate::transfer::{Checked, Step, Transfer, Work, check, remaining};
use crate::{CompletionSink, EngineKind, limits};

pub(crate) fn start(media: Arc<Media>, hang_limit: Duration, sink: CompletionSink) -> io::Result<EngineDevice> {
    EngineDevice::start(media, EngineKind::Blocking, hang_limit, sink, |media, inflight| {
        let shared = Arc::new(Shared::default());
        let (discards, discarder) = discard::start(media.clone(), inflight.clone())?;
        let (space_queue, waiter) = space_queue::start(media.clone(), inflight.clone())?;
        let mut threads: Vec<_> = discarder.into_iter().chain([waiter]).collect();
        for _ in 0..limits::BLOCKING_THREADS {
            let worker = Worker {
                media: media.clone(),
                inflight: inflight.clone(),
                shared: shared.clone(),
                discards: discards.clone(),
                space_queue: space_queue.clone(),
            };
            match std::thread::Builder::new().name("disk-blocking".into()).spawn(move || worker.run()) {
                Ok(thread) => threads.push(thread),
                Err(error) => {
                    // Those that started end; the caller gets no device.
                    inflight.stop();
                    shared.wake();
                    return Err(error);
                }
            }
        }
        Ok(Started { intake: shared, threads })
    })
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    arrived: Condvar,
    answers: Mutex<Answers>,
}

#[derive(Default)]
struct Queue {
    /// Bounded by the table: at most [`limits::IN_FLIGHT_MAX`].
    waiting: VecDeque<DiskRequest>,
    idle_threads: usize,
}

#[derive(Default)]
struct Answers {
    ready: Vec<DiskDone>,
    /// A thread is calling the sink and will come back for more.
    delivering: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Intake for Shared {
    fn push(&self, batch: Vec<DiskRequest>) {
        let mut queue = lock(&self.queue);
        let wake = batch.len().min(queue.idle_threads);
        queue.waiting.extend(batch);
        drop(queue);
        for _ in 0..wake {
            self.arrived.notify_one();
        }
    }

    fn wake(&self) {
        // Under the lock, so that no thread is between looking and waiting.
        let _queue = lock(&self.queue);
        self.arrived.notify_all();
    }
}

struct Worker {
    media: Arc<Media>,
    inflight: Arc<InFlight>,
    shared: Arc<Shared>,
    discards: Discards,
    space_queue: SpaceQueue,
}

impl Worker {
    fn run(self) {
        let _guard = DeathGuard(self.inflight.clone());
        while let Some(request) = self.next() {
            if let Some(done) = self.carry_out(request) {
                self.answer(done);
            }
        }
    }

    /// The next request; `None` when the device was stopped and nothing waits.
    fn next(&self) -> Option<DiskRequest> {
        let mut queue = lock(&self.shared.queue);
        loop {
            if let Some(request) = queue.waiting.pop_front() {
                return Some(request);
            }
            if self.inflight.is_stopped() {
                return None;
            }
            queue.idle_threads += 1;
            queue = self.shared.arrived.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle_threads -= 1;
        }
    }

    fn carry_out(&self, request: DiskRequest) -> Option<DiskDone> {
        let transfer = match check(&self.media, request) {
            Checked::Transfer(transfer) => transfer,
            Checked::Discard(id, offset, length) => return self.discards.push(id, offset, length),
            Checked::Done(done) => return Some(done),
        };
        match carry_out(&self.media, transfer) {
            Step::Again(rest) | Step::NoSpace(rest) => self.space_queue.push(rest),
            Step::Done(done) => Some(done),
        }
    }

    fn answer(&self, done: DiskDone) {
        let mut answers = lock(&self.shared.answers);
        answers.ready.push(done);
        if answers.delivering {
            return;
        }
        answers.delivering = true;
        while !answers.ready.is_empty() {
            let batch = std::mem::take(&mut answers.ready);
            drop(answers);
            self.inflight.complete(batch);
            answers = lock(&self.shared.answers);
        }
        answers.delivering = false;
    }
}

/// Carries a transfer out on this thread, to its end or until it finds no room.
pub(crate) fn carry_out(media: &Media, mut transfer: Box<Transfer>) -> Step {
    loop {
        let result = system_call(media, &mut transfer);
        match transfer.advance(media, result) {
            Step::Again(rest) => transfer = rest,
            end => return end,
        }
    }
}

fn system_call(media: &Media, transfer: &mut Transfer) -> Result<usize, Errno> {
    match &mut transfer.work {
        Work::Read { offset, buffer, done } => {
            let at = *offset + *done as u64;
            let mut rest = [IoSliceMut::new(&mut buffer[*done..])];
            rustix::io::preadv(&media.fd, &mut rest, at)
        }
        Work::Write { offset, buffers, first, skip, durable } => {
            let slices: Vec<IoSlice<'_>> = remaining(buffers, *first, *skip).map(IoSlice::new).collect();
            let flags = if *durable { ReadWriteFlags::DSYNC } else { ReadWriteFlags::empty() };
            match rustix::io::pwritev2(&media.fd, &slices, *offset, flags) {
                // Emulators of other architectures lack this call.
                Err(Errno::NOSYS) => {
                    let written = rustix::io::pwritev(&media.fd, &slices, *offset)?;
                    if *durable {
                        rustix::fs::fdatasync(&media.fd)?;
                    }
                    Ok(written)
                }
                written => written,
            }
        }
        Work::Flush => rustix::fs::fdatasync(&media.fd).map(|()| 0),
    }
}
