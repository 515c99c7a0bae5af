//! One task of a job: its thread, its volumes, its progress, and its last event.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow};
use mdm_api::epoch::Revision;
use mdm_api::ids::VolumeId;
use mdm_api::task::{TEXT_BYTES_MAX, TaskEvent, TaskId, TaskProgress, TaskVolume, Work};
use sdc_client::io::IoError;
use sdc_client::runtime::Cluster;
use sdc_volume::copy::Progress;
use sdc_volume::mapping::{MappedVolume, OpenFailure};
use sdc_volume::moving::MoveError;
use tokio::sync::{oneshot, watch};

use super::{backups, moves};
use crate::manager::Manager;

/// The time between two logged positions.
const POSITION_EVERY: Duration = Duration::from_secs(5);
/// The first one comes sooner, so that a job whose runner is often killed still advances.
const FIRST_POSITION_AFTER: Duration = Duration::from_millis(250);
/// The pause before an interruption is reported. A passing cause must not use up all attempts of the job.
const INTERRUPTED_PAUSE: Duration = Duration::from_secs(1);

/// The error of a task that was told to stop.
#[derive(Debug, thiserror::Error)]
#[error("its data client was told to stop")]
pub(super) struct Stopped;

pub(super) struct Task {
    pub(super) manager: Arc<Manager>,
    id: TaskId,
    pub(super) progress: Arc<Progress>,
    /// See [`TaskProgress::is_cleaning`].
    pub(super) is_cleaning: AtomicBool,
    is_stopped: watch::Sender<bool>,
}

impl Task {
    pub(super) fn new(manager: Arc<Manager>, id: TaskId) -> Self {
        Self { manager, id, progress: Arc::default(), is_cleaning: false.into(), is_stopped: watch::Sender::new(false) }
    }

    pub(super) fn progress(&self) -> TaskProgress {
        TaskProgress {
            done_bytes: self.progress.done_bytes.load(Ordering::Relaxed),
            all_bytes: self.progress.all_bytes.load(Ordering::Relaxed),
            copied_bytes: [&self.progress.moved_bytes, &self.progress.read_back_bytes]
                .map(|bytes| bytes.load(Ordering::Relaxed))
                .iter()
                .sum(),
            is_cleaning: self.is_cleaning.load(Ordering::Relaxed),
        }
    }

    pub(super) fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// Cancels `work` if the task is told to stop.
    pub(super) async fn unless_stopped<T, E: Into<anyhow::Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            () = self.stopped() => Err(Stopped.into()),
            done = work => done.map_err(Into::into),
        }
    }

    pub(super) async fn stopped(&self) {
        // `self` holds the sender, so this cannot fail.
        drop(self.is_stopped.subscribe().wait_for(|is_stopped| *is_stopped).await);
    }

    /// Returns when the leader has its last event.
    pub(super) async fn run(self: Arc<Self>, revision: Revision, work: Work) -> TaskId {
        let (job, step) = (self.id.job, self.id.step);
        tracing::info!(%job, step, "starting a task of a job");
        // What a switch has copied is of no use to another attempt.
        let has_position = !matches!(work, Work::Switch(_));
        let ended = tokio::select! {
            ended = self.run_on_thread(revision, work) => ended,
            () = self.log_positions(), if has_position => Err(Stopped.into()),
        };
        let event = ended.unwrap_or_else(|error| Some(self.event_after(&error)));
        tracing::info!(%job, step, ?event, "a task of a job has ended");
        if matches!(event, Some(TaskEvent::Interrupted { .. })) {
            tokio::time::sleep(INTERRUPTED_PAUSE).await;
        }
        if let Some(event) = event {
            self.report(event).await;
        }
        self.id
    }

    async fn run_on_thread(self: &Arc<Self>, revision: Revision, work: Work) -> anyhow::Result<Option<TaskEvent>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_name("job").build()?;
        let (task, (sender, receiver)) = (self.clone(), oneshot::channel());
        let run = move || {
            // Nobody listens only when the daemon ends.
            drop(sender.send(runtime.block_on(task.work(revision, work))));
            runtime.shutdown_background();
        };
        std::thread::Builder::new().name("job".to_owned()).spawn(run).context("cannot start a thread")?;
        receiver.await.map_err(|_| anyhow!("internal error: see the log of its data client"))?
    }

    /// The last event, unless it has been sent.
    async fn work(self: &Arc<Self>, revision: Revision, work: Work) -> anyhow::Result<Option<TaskEvent>> {
        self.unless_stopped(self.wait_for_map(revision)).await?;
        Ok(Some(match work {
            Work::Copy { copy, position } => self.unless_stopped(moves::copy(self, copy, position)).await?,
            Work::Switch(copies) => return moves::switch(self, &copies).await.map(|()| None),
            Work::Backup(backup) => backups::back_up(self, backup).await?,
            Work::Restore { store, backup, volume, position } => {
                backups::restore(self, &store, &backup, volume, position).await?
            }
            Work::ReadLabels { store, backup } => {
                self.unless_stopped(backups::read_labels(self, &store, &backup)).await?
            }
        }))
    }

    /// Never returns.
    async fn log_positions(&self) {
        let mut logged = 0;
        loop {
            tokio::time::sleep(if logged == 0 { FIRST_POSITION_AFTER } else { POSITION_EVERY }).await;
            let TaskProgress { done_bytes: position, copied_bytes, .. } = self.progress();
            if position > logged && copied_bytes > 0 {
                self.report(TaskEvent::Progress { position }).await;
                logged = position;
            }
        }
    }

    /// Logs an event, and returns the revision of the map after it.
    pub(super) async fn report(&self, event: TaskEvent) -> Revision {
        self.manager.link().report_task(self.id, event).await
    }

    pub(super) async fn wait_for_map(&self, revision: Revision) -> anyhow::Result<()> {
        let mut map = self.manager.link().map();
        map.wait_for(|map| map.revision() >= revision).await.map(drop).context("the cluster map is no longer followed")
    }

    pub(super) fn mapping(&self, volume: TaskVolume) -> MappedVolume {
        MappedVolume::new(self.manager.host().clone(), volume.id, volume.mapped)
    }

    /// The task has done all its I/O of the volume.
    pub(super) fn forget_metrics(&self, volume: VolumeId) {
        self.manager.metrics().of_volume(volume).forget();
    }

    /// Decides whether another attempt can succeed.
    fn event_after(&self, error: &anyhow::Error) -> TaskEvent {
        let reason = clip(describe(error));
        let io = error.downcast_ref::<IoError>().or_else(|| match error.downcast_ref() {
            Some(MoveError::Io(io)) => Some(io),
            _ => None,
        });
        let is_passing = match io {
            Some(IoError::NoSpace) => return TaskEvent::Failed { reason, is_resumable: false },
            Some(IoError::Medium | IoError::Damaged | IoError::UnknownPlacement(_)) => false,
            Some(_) => true,
            None => {
                let is_reopened = matches!(error.downcast_ref(), Some(OpenFailure::Unmapped | OpenFailure::Refused(_)));
                is_reopened || error.is::<Stopped>() || error.is::<MoveError>()
            }
        };
        let is_resumable = self.progress.done_bytes.load(Ordering::Relaxed) > 0 || self.progress().copied_bytes > 0;
        if is_passing { TaskEvent::Interrupted { reason } } else { TaskEvent::Failed { reason, is_resumable } }
    }
}

/// The error with its causes. Some libraries repeat a cause in their own message.
pub(super) fn describe(error: &anyhow::Error) -> String {
    error
        .chain()
        .skip(1)
        .map(ToString::to_string)
        .fold(error.to_string(), |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") })
}

/// Shortens a text for an event.
pub(super) fn clip(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text
}
