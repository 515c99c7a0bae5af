//! One connection after its handshake.
//!
//! One task reads: header, admission, payload, hand-over. Workers carry out requests side by side; replies are written in
//! whatever order these end, by the first worker that has one. Workers are started when there is nobody idle and live as
//! long as the connection, so that a request in the steady state starts no task.
//!
//! Back-pressure: a request is admitted when the budgets of the connection, of its export and of all have room for it; until
//! then the socket is not read. What is admitted holds its share until its reply is written. A client that does not read
//! its replies therefore soon finds that its requests are not read either, and is dropped when it stalls.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use sds_api::buf::AlignedBuf;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Mutex, Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::AbortHandle;

use super::budget::{Budget, Held};
use super::check::{Context, check, payload_bytes};
use super::jobs::Jobs;
use super::outbox::{Batch, Outbox, Writing};
use super::reply::Reply;
use super::{ConnectionError, Phase};
use crate::export::{Export, ExportError, Extent, Piece, Zeroing};
use crate::limits::{
    GUARANTEED_REQUEST, Limits, MAX_DISCARDED_PAYLOAD, MAX_EXTENTS, REQUEST_OVERHEAD, STALL_BYTES, VANISHED_GRACE,
};
use crate::negotiate::{Agreed, Contexts};
use crate::source::Source;
use crate::wire::option::{BASE_ALLOCATION_ID, DIFFERENCES_ID};
use crate::wire::{
    Command, Headers, Request, block_status_reply, command_flags, errno, error_number, error_reply, success_reply,
};

pub(super) struct Connection<E, W> {
    export: Arc<E>,
    headers: Headers,
    contexts: Contexts<E>,
    is_device: bool,
    writer: Mutex<W>,
    outbox: Outbox<Admission>,
    budget: Arc<Budget>,
    bytes: Arc<Semaphore>,
    requests: Arc<Semaphore>,
    request_limit: u32,
    stall: Duration,
    /// A reply could not be written: the reader must stop.
    broken: Notify,
}

/// An admitted request.
struct Job {
    command: Command,
    request: Request,
    payload: Bytes,
    admission: Admission,
}

/// What a request holds until its reply is written.
struct Admission {
    _request: OwnedSemaphorePermit,
    _bytes: OwnedSemaphorePermit,
    _budget: Option<Held>,
}

/// What a worker uses again and again.
#[derive(Default)]
struct Scratch {
    reply: Reply,
    batch: Batch<Admission>,
    pieces: Vec<Piece>,
}

enum Step {
    Next,
    /// The client or the server shuts down cleanly: pending replies are still delivered.
    Last,
    /// Nobody is there any more.
    Vanished,
}

impl<E: Export, W: AsyncWrite + Unpin + Send + 'static> Connection<E, W> {
    pub(super) fn new(agreed: Agreed<E>, writer: W, budget: Arc<Budget>, limits: &Limits) -> Arc<Self> {
        Arc::new(Self {
            export: agreed.export,
            headers: agreed.headers,
            contexts: agreed.contexts,
            is_device: agreed.is_device,
            writer: Mutex::new(writer),
            outbox: Outbox::new(),
            budget,
            bytes: Arc::new(Semaphore::new(limits.bytes_per_connection as usize)),
            requests: Arc::new(Semaphore::new(limits.requests_per_connection as usize)),
            request_limit: limits.requests_per_connection,
            stall: limits.stall,
            broken: Notify::new(),
        })
    }

    /// Reads requests to the end, then waits for those in flight.
    pub(super) async fn run<R: AsyncRead + Unpin>(
        self: Arc<Self>,
        mut source: Source<R>,
        phase: &mut watch::Receiver<Phase>,
    ) -> Result<(), ConnectionError> {
        let mut pool = Pool { jobs: Arc::new(Jobs::new()), workers: Vec::new() };
        let refusing = phase.clone();
        let reading = async {
            loop {
                match self.step(&mut source, &mut pool, &refusing).await {
                    Ok(Step::Next) => {}
                    last => return last,
                }
            }
        };
        let outcome = tokio::select! {
            biased;
            () = self.broken.notified() => Err(ConnectionError::Broken),
            _ = phase.wait_for(|phase| *phase == Phase::Drain) => Ok(Step::Last),
            last = reading => last,
        };
        let workers = std::mem::take(&mut pool.workers);
        drop(pool);
        self.finish_requests(workers, matches!(outcome, Ok(Step::Last))).await;
        if outcome.is_ok() {
            // Everything is answered; a failing good-bye harms nobody.
            let _ = self.writer.lock().await.shutdown().await;
        }
        outcome.map(drop)
    }

    /// Waits for the requests in flight. Where nobody reads the answers, what takes long is dropped: a client that was cut
    /// off sends it again over its next connection, and the copies of a volume that cannot answer must not pile up here.
    async fn finish_requests(&self, workers: Vec<AbortHandle>, awaited: bool) {
        let all = self.requests.acquire_many(self.request_limit);
        if awaited {
            drop(all.await.expect("the semaphore is never closed"));
        } else if tokio::time::timeout(VANISHED_GRACE, all).await.is_err() {
            workers.iter().for_each(AbortHandle::abort);
            let all = self.requests.acquire_many(self.request_limit).await;
            drop(all.expect("the semaphore is never closed"));
        }
    }

    async fn step<R: AsyncRead + Unpin>(
        self: &Arc<Self>,
        source: &mut Source<R>,
        pool: &mut Pool,
        phase: &watch::Receiver<Phase>,
    ) -> Result<Step, ConnectionError> {
        let length = self.headers.request_bytes();
        let Some(header) = source.peek(length).await? else { return Ok(Step::Vanished) };
        let request = Request::decode(header, self.headers).map_err(|bad| ConnectionError::Garbage(bad.to_string()))?;
        source.consume(length);
        let context = Context {
            headers: self.headers,
            has_contexts: !self.contexts.is_empty(),
            size_bytes: self.export.size_bytes(),
            read_only: self.export.read_only(),
        };
        let payload = payload_bytes(&request, self.headers);
        let verdict = match check(&request, context) {
            Ok(Command::Disconnect) => return Ok(Step::Last),
            Ok(_) if *phase.borrow() == Phase::Refuse => Err(errno::SHUTDOWN),
            verdict => verdict,
        };
        match verdict {
            Err(error) => self.refuse(source, &request, payload, error).await?,
            Ok(command) => {
                let carried = if command == Command::Read { request.length } else { payload };
                let carried = u32::try_from(carried).expect("checked against the payload limit");
                let admission = self.admit(carried).await;
                let payload = if payload > 0 { self.payload(source, carried as usize).await? } else { Bytes::new() };
                self.hand_over(pool, Job { command, request, payload, admission });
            }
        }
        Ok(Step::Next)
    }

    /// Answers a request that is not carried out. Done by the reader itself: it cannot pile up.
    async fn refuse<R: AsyncRead + Unpin>(
        &self,
        source: &mut Source<R>,
        request: &Request,
        payload: u64,
        error: u32,
    ) -> Result<(), ConnectionError> {
        if payload > MAX_DISCARDED_PAYLOAD {
            return Err(ConnectionError::Garbage(format!("a payload of {payload} bytes")));
        }
        tracing::debug!(?request, error, "refused");
        self.in_time(payload, source.discard(payload)).await?;
        let mut reply = Reply::default();
        reply.head(|out| error_reply(out, self.headers, request, error));
        self.send(&reply).await
    }

    async fn payload<R: AsyncRead + Unpin>(
        &self,
        source: &mut Source<R>,
        length: usize,
    ) -> Result<Bytes, ConnectionError> {
        let mut buffer = AlignedBuf::to_fill(length);
        self.in_time(length as u64, source.read_exact(&mut buffer)).await?;
        Ok(buffer.freeze())
    }

    /// Bounds the time in which so many bytes move: what is slow may be slow, what stands still ends.
    async fn in_time<T>(&self, bytes: u64, io: impl Future<Output = io::Result<T>>) -> Result<T, ConnectionError> {
        let mut io = pin!(io);
        // What is done at once, as nearly all is, needs no timer.
        if let Poll::Ready(done) = poll_fn(|cx| Poll::Ready(io.as_mut().poll(cx))).await {
            return Ok(done?);
        }
        let spans = u32::try_from(bytes.div_ceil(STALL_BYTES).max(1)).unwrap_or(u32::MAX);
        let limit = self.stall.saturating_mul(spans);
        let done = tokio::time::timeout(limit, io).await;
        Ok(done.map_err(|_| ConnectionError::Stalled(limit))??)
    }

    async fn admit(&self, carried: u32) -> Admission {
        const OPEN: &str = "the semaphore is never closed";
        let cost = carried + REQUEST_OVERHEAD;
        let request = Arc::clone(&self.requests).acquire_owned().await.expect(OPEN);
        let alone = self.requests.available_permits() + 1 == self.request_limit as usize;
        let bytes = Arc::clone(&self.bytes).acquire_many_owned(cost).await.expect(OPEN);
        let is_guaranteed = carried <= GUARANTEED_REQUEST;
        let budget = if alone && is_guaranteed {
            None
        } else {
            tokio::select! {
                biased;
                held = self.budget.take(cost) => Some(held),
                // It may come while the last one's reply is just written.
                others = self.requests.acquire_many(self.request_limit - 1), if is_guaranteed => {
                    drop(others.expect(OPEN));
                    None
                }
            }
        };
        Admission { _request: request, _bytes: bytes, _budget: budget }
    }

    fn hand_over(self: &Arc<Self>, pool: &mut Pool, job: Job) {
        let in_flight = self.request_limit as usize - self.requests.available_permits();
        if pool.workers.len() < in_flight {
            let worker = tokio::spawn(Arc::clone(self).work(Arc::clone(&pool.jobs), pool.workers.len()));
            pool.workers.push(worker.abort_handle());
        }
        pool.jobs.push(job);
    }

    async fn work(self: Arc<Self>, jobs: Arc<Jobs<Job>>, number: usize) {
        let _alarm = Alarm(&self.broken);
        let mut scratch = Scratch::default();
        while let Some(mut job) = jobs.next(number).await {
            self.execute(&mut job, &mut scratch).await;
            if let Some(writing) = self.outbox.put(&mut scratch.reply, job.admission) {
                self.write_replies(writing, &mut scratch.batch).await;
            }
        }
    }

    /// Writes replies until there are none.
    async fn write_replies(&self, mut writing: Writing<'_, Admission>, batch: &mut Batch<Admission>) {
        // Workers that are about to end in the same moment have their turn first: one call writes for all.
        let mut had_turn = self.requests.available_permits() + 1 == self.request_limit as usize;
        poll_fn(|cx| {
            if std::mem::replace(&mut had_turn, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        while writing.take(batch) {
            let sent = self.send(&batch.reply).await;
            batch.clear();
            if let Err(error) = sent {
                tracing::debug!(%error, "a reply could not be sent");
                return self.broken.notify_one();
            }
        }
    }

    /// Carries the request out and leaves its reply in `scratch`.
    async fn execute(&self, job: &mut Job, scratch: &mut Scratch) {
        let Job { command, request, payload, .. } = job;
        let (offset, length) = (request.offset, request.length);
        let Scratch { reply, pieces, .. } = scratch;
        let export = &*self.export;
        let done = match command {
            Command::Read => {
                pieces.clear();
                let length = u32::try_from(length).expect("checked against the payload limit");
                match export.read(offset, length, pieces).await {
                    Ok(()) if pieces.iter().map(Piece::length).sum::<usize>() == length as usize => {
                        return reply.read(self.headers, request, pieces);
                    }
                    Ok(()) => Err(ExportError::Io),
                    Err(error) => Err(error),
                }
            }
            Command::BlockStatus => match self.block_status(request).await {
                Ok(contexts) => {
                    return reply.head(|out| {
                        for (number, (id, extents)) in contexts.iter().enumerate() {
                            let done = number + 1 == contexts.len();
                            block_status_reply(out, self.headers, done, request, *id, extents);
                        }
                    });
                }
                Err(error) => Err(error),
            },
            Command::Write => export.write(offset, std::mem::take(payload)).await,
            Command::WriteZeroes => {
                let how = Zeroing {
                    keep_allocated: request.flags & command_flags::NO_HOLE != 0,
                    fast_only: request.flags & command_flags::FAST_ZERO != 0,
                };
                export.write_zeroes(offset, length, how).await
            }
            Command::Trim => export.trim(offset, length).await,
            Command::Cache => export.cache(offset, length).await,
            // FUA needs nothing: what is answered is durable.
            Command::Flush if self.is_device => export.flush_device().await,
            Command::Flush => export.flush().await,
            Command::Disconnect => unreachable!("the reader ends at a disconnect"),
        };
        pieces.clear();
        reply.head(|out| match done {
            Ok(()) => success_reply(out, self.headers, request),
            Err(error) => error_reply(out, self.headers, request, error_number(error)),
        });
    }

    /// The extents of each context that was chosen, with its id.
    async fn block_status(&self, request: &Request) -> Result<Vec<(u32, Vec<Extent>)>, ExportError> {
        let (offset, length) = (request.offset, request.length);
        let mut contexts = Vec::with_capacity(1 + self.contexts.others.len());
        if self.contexts.allocation {
            let mut extents = Vec::new();
            self.export.block_status(offset, length, &mut extents).await?;
            contexts.push((BASE_ALLOCATION_ID, extents));
        }
        for (id, other) in (DIFFERENCES_ID..).zip(&self.contexts.others) {
            let runs = self.export.differences(other, offset, length).await?;
            // The bit that says "hole" in the other context says "dirty" in this one.
            let extents = runs.into_iter().map(|(length, differs)| Extent { length, hole: differs, zero: false });
            contexts.push((id, extents.collect()));
        }
        let are_whole = contexts.iter_mut().all(|(_, extents)| tidy(extents, request));
        if are_whole { Ok(contexts) } else { Err(ExportError::Io) }
    }

    async fn send(&self, reply: &Reply) -> Result<(), ConnectionError> {
        // The wait for earlier replies is not counted: each of them is bounded itself.
        let mut writer = self.writer.lock().await;
        self.in_time(reply.length(), reply.write_to(&mut *writer)).await
    }
}

/// Brings extents into the form the protocol wants: no empty ones, neighbours of one kind merged, within the request
/// (the last may not reach beyond it: what follows was not asked for), one if so asked. False if nothing is left.
fn tidy(extents: &mut Vec<Extent>, request: &Request) -> bool {
    extents.retain(|extent| extent.length > 0);
    extents.dedup_by(|later, earlier| {
        let same = (later.hole, later.zero) == (earlier.hole, earlier.zero);
        if same {
            earlier.length = earlier.length.saturating_add(later.length);
        }
        same
    });
    let one = request.flags & command_flags::REQ_ONE != 0;
    extents.truncate(if one { 1 } else { MAX_EXTENTS });
    let mut left = request.length;
    for extent in extents.iter_mut() {
        extent.length = extent.length.min(left);
        left -= extent.length;
    }
    extents.retain(|extent| extent.length > 0);
    !extents.is_empty()
}

struct Pool {
    jobs: Arc<Jobs<Job>>,
    workers: Vec<AbortHandle>,
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.jobs.close();
    }
}

/// Ends the connection if a worker dies of a panic: its client would wait for ever.
struct Alarm<'a>(&'a Notify);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_are_merged_cut_to_the_request_and_limited_to_one() {
        let extent = |length, hole| Extent { length, hole, zero: hole };
        let mut request = Request { flags: 0, kind: 7, cookie: 0, offset: 0, length: 100 };
        let mut extents = vec![extent(10, true), extent(0, false), extent(20, true), extent(500, false)];
        assert!(tidy(&mut extents, &request));
        assert_eq!(extents, [extent(30, true), extent(70, false)]);
        request.flags = command_flags::REQ_ONE;
        assert!(tidy(&mut extents, &request));
        assert_eq!(extents, [extent(30, true)]);
        assert!(!tidy(&mut vec![extent(0, true)], &request));
    }
}
