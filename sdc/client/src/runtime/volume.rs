//! The handle of an open volume.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mdm_api::epoch::AttachGeneration;
use mdm_api::ids::VolumeId;
use mdm_api::io::Waiting;
use mdm_api::model::AccessMode;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use super::answer::Pool;
use super::changes::{Change, ChangedBlocks, Changes};
use super::event_loop::Command;
use crate::io::{IoError, IoOutput, IoRequest};
use crate::limits::{BYTES_MAX, IO_BYTES_MAX, OPERATIONS_MAX};
use crate::stats::Stats;

/// Bytes that one permit of the byte credits stands for.
const CREDIT_BYTES: usize = 1024;

/// What is known of an open volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeState {
    /// Its size in bytes. Only grows.
    pub size_bytes: u64,
    /// What the mapping allows.
    pub access: AccessMode,
    /// Why the session ended, once it has: every later I/O fails with this error. To continue, reopen the volume if that is allowed.
    pub failed: Option<IoError>,
}

/// An open volume. Cheap to clone; the last clone that is dropped closes it.
///
/// All I/O is cancel-safe: dropping the future of an I/O frees its room. A change that was sent already may still take
/// effect, and later overlapping ones are ordered after it. When the volume has as much under way as it may, further I/Os
/// wait for their turn.
#[derive(Clone, Debug)]
pub struct Volume {
    inner: Arc<Inner>,
}

#[derive(Debug)]
pub(super) struct Inner {
    pub volume: VolumeId,
    pub generation: AttachGeneration,
    pub session_index: u16,
    pub commands: mpsc::Sender<Command>,
    pub state: watch::Receiver<VolumeState>,
    pub give_up: Option<Duration>,
    pub runtime: Handle,
    operations: Arc<Semaphore>,
    credits: Arc<Semaphore>,
    changes: Arc<Changes>,
    tokens: AtomicU64,
    answers: Pool,
}

/// What an I/O holds of the volume's limits until nothing of it is under way.
#[derive(Debug, Default)]
pub(super) struct Permit {
    /// Dropped first, so that all changes are recorded by the time a pause holds all permits.
    pub change: Option<Change>,
    _places: Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)>,
}

/// Nothing of the volume is under way while this lives, but what is read by it; I/O that comes waits.
#[derive(Debug)]
pub struct Pause {
    volume: Volume,
    _all: OwnedSemaphorePermit,
}

impl Pause {
    /// As [`Volume::read`].
    pub async fn read(&self, offset: u64, length: u64) -> Result<Vec<Bytes>, IoError> {
        data(self.volume.carry_out(IoRequest::Read { offset, length }, Permit::default()).await?)
    }
}

fn data(output: IoOutput) -> Result<Vec<Bytes>, IoError> {
    match output {
        IoOutput::Data(pieces) => Ok(pieces),
        _ => Err(IoError::Protocol("a read gave no data")),
    }
}

/// Cancels an I/O when nobody waits for it any more.
struct CancelOnDrop<'a> {
    inner: &'a Inner,
    token: u64,
    answered: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if !self.answered {
            self.inner.send_command(Command::Cancel { session_index: self.inner.session_index, token: self.token });
        }
    }
}

impl Inner {
    /// Sends a command that must not be lost, from where nobody can wait.
    fn send_command(&self, command: Command) {
        match self.commands.try_send(command) {
            // Closed: the event loop is gone, and everything with it.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => {}
            Err(mpsc::error::TrySendError::Full(command)) => {
                let commands = self.commands.clone();
                self.runtime.spawn(async move {
                    if commands.send(command).await.is_err() {
                        tracing::debug!("the client was closed");
                    }
                });
            }
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.send_command(Command::Close { session_index: self.session_index });
    }
}

impl Volume {
    pub(super) fn new(
        (volume, generation): (VolumeId, AttachGeneration),
        session_index: u16,
        commands: mpsc::Sender<Command>,
        state: watch::Receiver<VolumeState>,
        give_up: Option<Duration>,
    ) -> Self {
        let inner = Inner {
            volume,
            generation,
            session_index,
            commands,
            state,
            give_up,
            runtime: Handle::current(),
            operations: Arc::new(Semaphore::new(OPERATIONS_MAX)),
            credits: Arc::new(Semaphore::new(BYTES_MAX / CREDIT_BYTES)),
            changes: Arc::default(),
            tokens: AtomicU64::new(0),
            answers: Pool::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    pub fn id(&self) -> VolumeId {
        self.inner.volume
    }

    /// The mapping's generation that was opened for it.
    pub fn generation(&self) -> AttachGeneration {
        self.inner.generation
    }

    /// Its size in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.inner.state.borrow().size_bytes
    }

    /// What the mapping allows.
    pub fn access(&self) -> AccessMode {
        self.inner.state.borrow().access
    }

    /// Its size, access and end, as they change.
    pub fn watch(&self) -> watch::Receiver<VolumeState> {
        self.inner.state.clone()
    }

    /// Reads `length` bytes at `offset`, at most [`IO_BYTES_MAX`]: pieces that follow each other.
    pub async fn read(&self, offset: u64, length: u64) -> Result<Vec<Bytes>, IoError> {
        data(self.submit(IoRequest::Read { offset, length }).await?)
    }

    /// Writes at `offset`, at most [`IO_BYTES_MAX`]. Durable on every in-sync copy when it returns.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), IoError> {
        self.submit(IoRequest::Write { offset, data }).await.map(drop)
    }

    /// Makes `length` bytes at `offset` read as zeros, and gives their space back where that is possible.
    pub async fn zero(&self, offset: u64, length: u64) -> Result<(), IoError> {
        self.submit(IoRequest::Zero { offset, length }).await.map(drop)
    }

    /// See [`IoRequest::CompareWrite`].
    pub async fn compare_write(&self, offset: u64, expected: Bytes, data: Bytes) -> Result<(), IoError> {
        self.submit(IoRequest::CompareWrite { offset, expected, data }).await.map(drop)
    }

    /// For each 4 KiB block that the range touches: does it hold data? At most [`crate::limits::STATUS_BYTES_MAX`].
    pub async fn status(&self, offset: u64, length: u64) -> Result<Vec<bool>, IoError> {
        self.ask_status(IoRequest::Status { offset, length, since: None }).await
    }

    /// For each 4 KiB block that the range touches: may it differ from that of the other volume, which shares layers with this one?
    /// Fails as [`IoError::OutOfRange`] once the other one is not there any more.
    pub async fn differences(&self, other: VolumeId, offset: u64, length: u64) -> Result<Vec<bool>, IoError> {
        self.ask_status(IoRequest::Status { offset, length, since: Some(other) }).await
    }

    async fn ask_status(&self, request: IoRequest) -> Result<Vec<bool>, IoError> {
        match self.submit(request).await? {
            IoOutput::Status(blocks) => Ok(blocks),
            _ => Err(IoError::Protocol("a status request gave no status")),
        }
    }

    /// Returns when every change that was submitted before has been answered.
    pub async fn flush(&self) -> Result<(), IoError> {
        self.submit(IoRequest::Flush).await.map(drop)
    }

    /// Counters since the volume was opened.
    pub async fn stats(&self) -> Result<Stats, IoError> {
        let (answer, answered) = oneshot::channel();
        let command = Command::Stats { session_index: self.inner.session_index, answer };
        self.inner.commands.send(command).await.map_err(|_| IoError::Closed)?;
        answered.await.map_err(|_| IoError::Closed)
    }

    /// What hangs, if anything.
    pub async fn waiting(&self) -> Result<Option<Waiting>, IoError> {
        let (answer, answered) = oneshot::channel();
        let command = Command::SessionWaiting { session_index: self.inner.session_index, answer };
        self.inner.commands.send(command).await.map_err(|_| IoError::Closed)?;
        answered.await.map_err(|_| IoError::Closed)
    }

    /// Waits until nothing is under way, and lets nothing else begin. `None`: something did not end within that time, for which
    /// all that came later has waited.
    pub async fn pause(&self, within: Duration) -> Result<Option<Pause>, IoError> {
        let all = Arc::clone(&self.inner.operations).acquire_many_owned(OPERATIONS_MAX as u32);
        let Ok(all) = tokio::time::timeout(within, all).await else { return Ok(None) };
        Ok(Some(Pause { volume: self.clone(), _all: all.map_err(|_| IoError::Closed)? }))
    }

    /// Notes what is changed from now on. `None`: as [`Volume::pause`].
    pub async fn note_changes(&self, within: Duration) -> Result<Option<ChangedBlocks>, IoError> {
        let pause = self.pause(within).await?;
        Ok(pause.map(|_pause| ChangedBlocks::begin(&self.inner.changes)))
    }

    /// Carries out any request.
    pub async fn submit(&self, request: IoRequest) -> Result<IoOutput, IoError> {
        let (offset, length) = request.range();
        let changed = request.changes().then(|| offset..offset.saturating_add(length));
        let change = match &changed {
            Some(range) => self.inner.changes.begin_in_turn(range).await,
            None => None,
        };
        let permit = match self.inner.give_up {
            None => self.acquire(&request).await?,
            Some(timeout) => {
                tokio::time::timeout(timeout, self.acquire(&request)).await.map_err(|_| IoError::TimedOut)??
            }
        };
        // Change tracking may have begun while this request waited.
        let change = change.or_else(|| self.inner.changes.begin(changed?));
        let is_trim = matches!(request, IoRequest::Zero { .. });
        let change = if is_trim { change.map(Change::only_where_sent) } else { change };
        let permit = Permit { change, ..permit };
        self.carry_out(request, permit).await
    }

    async fn carry_out(&self, request: IoRequest, permit: Permit) -> Result<IoOutput, IoError> {
        let token = self.inner.tokens.fetch_add(1, Ordering::Relaxed);
        let (answer, answered) = self.inner.answers.pair();
        let command = Command::Submit { session_index: self.inner.session_index, token, request, permit, answer };
        self.inner.commands.send(command).await.map_err(|_| IoError::Closed)?;
        let mut cancel = CancelOnDrop { inner: &self.inner, token, answered: false };
        let result = answered.wait().await;
        cancel.answered = true;
        result
    }

    async fn acquire(&self, request: &IoRequest) -> Result<Permit, IoError> {
        // What is too long is refused by the session; it need not wait for more credits than there are.
        let credits = request.payload_bytes().min(IO_BYTES_MAX).div_ceil(CREDIT_BYTES) as u32;
        let operation = Arc::clone(&self.inner.operations).acquire_owned().await.map_err(|_| IoError::Closed)?;
        let credits = Arc::clone(&self.inner.credits).acquire_many_owned(credits).await.map_err(|_| IoError::Closed)?;
        Ok(Permit { change: None, _places: Some((operation, credits)) })
    }
}
