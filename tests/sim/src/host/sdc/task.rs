//! A model of the daemon's tasks. It uses mappings, sessions and events in the same order, with one request at a time.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use mdm_api::command::{CommandAnswer, DaemonCommand};
use mdm_api::control::{Request, Response};
use mdm_api::epoch::{AttachGeneration, Nanos, Revision};
use mdm_api::ids::VolumeId;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::task::{BackupTask, TaskEvent, TaskId, TaskProgress, TaskVolume, VolumeCopy, Work};
use sdc_client::io::{IoOutput, IoRequest};
use sdc_client::session::Event;

use super::{QUESTION_MS, SdcHost};
use crate::core::Core;
use crate::history::BLOCK;
use crate::host::volume::{Load, TaskUse, Volume};
use crate::jobs::Stage;

/// The name of the one backup store, which all runners have.
pub const STORE: &str = "store";
/// How long a pause waits for requests in progress.
const PAUSE_TIMEOUT_MS: u64 = 3000;

/// Why a task was interrupted.
type Attempt<T> = Result<T, String>;
type Condition = Box<dyn FnMut(&mut SdcHost, &mut Core) -> bool>;

/// One session of a volume.
#[derive(Clone, Copy)]
struct Handle {
    /// Its place among the host's volumes.
    at: usize,
    id: VolumeId,
    generation: AttachGeneration,
    size_bytes: u64,
}

pub(super) struct Task {
    id: TaskId,
    /// What it waits for.
    pub(super) condition: Cell<Option<Condition>>,
    pub(super) wake_at: Cell<Nanos>,
    pub(super) is_stopped: Cell<bool>,
    pub(super) stage: Cell<Stage>,
    pub(super) progress: Cell<TaskProgress>,
    /// The places of the volumes that it uses.
    used: Cell<Vec<usize>>,
}

impl Task {
    pub(super) fn new(id: TaskId) -> Self {
        let (condition, is_stopped, progress, used) = Default::default();
        Self { id, condition, wake_at: Nanos(0).into(), is_stopped, stage: Stage::Opening.into(), progress, used }
    }

    pub(super) async fn run(self: Rc<Self>, revision: Revision, work: Work) {
        let event = self.work(revision, work).await.unwrap_or_else(|reason| Some(TaskEvent::Interrupted { reason }));
        let used = self.used.take();
        let release = move |host: &mut SdcHost, _: &mut Core| {
            used.iter().for_each(|at| host.release(*at));
            Some(())
        };
        self.until(release).await;
        if matches!(event, Some(TaskEvent::Interrupted { .. })) {
            let end = self.deadline(1000).await;
            self.until(self.timed(end, |_, _| None::<()>)).await;
        }
        if let Some(event) = event {
            self.stage.set(Stage::Reporting);
            self.report(event).await;
        }
    }

    async fn work(self: &Rc<Self>, revision: Revision, work: Work) -> Attempt<Option<TaskEvent>> {
        self.attempt(move |host, _| (host.map.revision() >= revision).then_some(Ok(()))).await?;
        match work {
            Work::Copy { copy, position } => {
                let (from, to) = (self.open(copy.from).await?, self.open(copy.to).await?);
                self.copy(from, copy.since, to, Some(position)).await?;
            }
            Work::Switch(copies) => return self.switch(&copies).await.map(|()| None),
            Work::Backup(backup) => return self.back_up(backup).await.map(Some),
            Work::Restore { backup, volume, position, .. } => self.restore(&backup, volume, position).await?,
            Work::ReadLabels { .. } => return Ok(Some(TaskEvent::Labels(Default::default()))),
        }
        Ok(Some(TaskEvent::Copied))
    }

    /// `position`: where to start, if positions are reported.
    async fn copy(
        self: &Rc<Self>,
        from: Handle,
        since: Option<VolumeId>,
        to: Handle,
        position: Option<u64>,
    ) -> Attempt<()> {
        self.stage.set(Stage::Copying);
        for chunk in (position.unwrap_or(0)..from.size_bytes).step_by(CHUNK_BYTES as usize) {
            for range in self.marked(from, since, chunk).await? {
                self.copy_range(from, to, range).await?;
            }
            if position.is_some() {
                self.advance_to(chunk + CHUNK_BYTES).await;
            }
        }
        Ok(())
    }

    async fn switch(self: &Rc<Self>, copies: &[VolumeCopy]) -> Attempt<()> {
        let mut pairs = Vec::new();
        for copy in copies {
            pairs.push((self.open(copy.from).await?, copy.since, self.open(copy.to).await?));
        }
        for &(from, since, to) in &pairs {
            self.pause(from).await?;
            self.change(from, |task| (task.is_paused, task.changes) = (false, Some(Vec::new()))).await?;
            self.copy(from, since, to, None).await?;
        }
        self.stage.set(Stage::Pausing);
        // Even an idle volume is paused by a message to its thread.
        let delivered = self.timed(self.deadline(1).await, |_, _| None::<()>);
        self.until(delivered).await;
        for &(from, _, to) in &pairs {
            self.pause(from).await?;
            for range in self.change(from, |task| task.changes.take().unwrap_or_default()).await? {
                self.copy_range(from, to, range).await?;
            }
        }
        self.stage.set(Stage::Switching);
        let revision =
            self.report(TaskEvent::Switch(pairs.iter().map(|(from, ..)| (from.id, from.generation)).collect()));
        let revision = revision.await;
        self.until(move |host, _| (host.map.revision() >= revision).then_some(())).await;
        Ok(())
    }

    async fn back_up(self: &Rc<Self>, backup: BackupTask) -> Attempt<TaskEvent> {
        let (snapshot, earlier) = (self.open(backup.snapshot).await?, backup.earlier.clone());
        let former = move |_: &mut SdcHost, core: &mut Core| {
            let found = earlier.iter().find_map(|id| Some((Some(*id), core.backup_store.backups.get(id)?.clone())));
            Some(found.unwrap_or_default())
        };
        let (since, mut image) = self.until(former).await;
        image.retain(|offset, _| *offset < snapshot.size_bytes);
        self.stage.set(Stage::Copying);
        for chunk in (0..snapshot.size_bytes).step_by(CHUNK_BYTES as usize) {
            for (offset, length) in self.marked(snapshot, since, chunk).await? {
                let data = self.read(snapshot, offset, length).await?;
                image.extend((0..data.len()).step_by(BLOCK).map(|at| (offset + at as u64, data.slice(at..at + BLOCK))));
            }
            self.advance_to(chunk + CHUNK_BYTES).await;
        }
        if backup.extra.verifies {
            self.report(TaskEvent::Verified).await;
        }
        let add = move |_: &mut SdcHost, core: &mut Core| {
            Some(match core.backup_store.add(&backup, std::mem::take(&mut image)) {
                Ok(()) => TaskEvent::BackedUp { backup: snapshot.id.to_string(), written_bytes: 0, notes: Vec::new() },
                Err(reason) => TaskEvent::Failed { reason: reason.to_owned(), is_resumable: true },
            })
        };
        Ok(self.until(add).await)
    }

    async fn restore(self: &Rc<Self>, backup: &str, volume: TaskVolume, position: u64) -> Attempt<()> {
        let id: VolumeId = backup.parse().map_err(|_| "the backup has no id")?;
        let image = self.until(move |_, core| core.backup_store.backups.get(&id).cloned()).await;
        let to = self.open(volume).await?;
        self.stage.set(Stage::Copying);
        for chunk in (position..to.size_bytes).step_by(CHUNK_BYTES as usize) {
            let blocks = Vec::from_iter(image.range(chunk..chunk + CHUNK_BYTES));
            for run in blocks.chunk_by(|one, next| one.0 + BLOCK as u64 == *next.0) {
                let data = Vec::from_iter(run.iter().map(|(_, block)| &block[..])).concat().into();
                self.io(to, IoRequest::Write { offset: *run[0].0, data }).await?;
            }
            self.advance_to(chunk + CHUNK_BYTES).await;
        }
        Ok(())
    }

    /// The offsets and lengths within a chunk that hold data, or may differ from `since`.
    async fn marked(self: &Rc<Self>, of: Handle, since: Option<VolumeId>, chunk: u64) -> Attempt<Vec<(u64, u64)>> {
        let IoOutput::Status(blocks) =
            self.io(of, IoRequest::Status { offset: chunk, length: CHUNK_BYTES, since }).await?
        else {
            return Err("no status".to_owned());
        };
        let runs = blocks.chunk_by(|one, next| one == next).scan(chunk, |at, run| {
            let length = (run.len() * BLOCK) as u64;
            let offset = std::mem::replace(at, *at + length);
            Some(run[0].then_some((offset, length)))
        });
        Ok(runs.flatten().collect())
    }

    async fn copy_range(self: &Rc<Self>, from: Handle, to: Handle, (offset, length): (u64, u64)) -> Attempt<()> {
        let data = self.read(from, offset, length).await?;
        let is_zero = data.iter().all(|byte| *byte == 0);
        let request = if is_zero { IoRequest::Zero { offset, length } } else { IoRequest::Write { offset, data } };
        self.io(to, request).await.map(drop)
    }

    async fn read(self: &Rc<Self>, from: Handle, offset: u64, length: u64) -> Attempt<Bytes> {
        match self.io(from, IoRequest::Read { offset, length }).await? {
            IoOutput::Data(pieces) => Ok(pieces.concat().into()),
            _ => Err("no data".to_owned()),
        }
    }

    async fn advance_to(&self, position: u64) {
        self.progress.set(TaskProgress { done_bytes: position, ..TaskProgress::default() });
        self.report(TaskEvent::Progress { position }).await;
    }

    /// A volume that a user has mapped is used through the session of its workers.
    async fn open(self: &Rc<Self>, volume: TaskVolume) -> Attempt<Handle> {
        let mapping = move |host: &SdcHost| {
            let own = host.id.and_then(|sdc| host.map.mapping(volume.id, sdc));
            own.filter(|own| !own.revoked && own.mapped == volume.mapped).cloned().ok_or("unmapped".to_owned())
        };
        let find = move |host: &mut SdcHost, _: &mut Core| {
            Some(mapping(host).and_then(|own| {
                match own.job {
                    Some(_) => Ok(host.add_task_volume(volume)),
                    None => (host.volumes.iter().position(|own| own.id == volume.id && own.of_task.is_none()))
                        .ok_or("not served".to_owned()),
                }
            }))
        };
        let at = self.attempt(find).await?;
        self.used.set([self.used.take(), vec![at]].concat());
        let opened = move |host: &mut SdcHost, _: &mut Core| match mapping(host) {
            Err(error) => Some(Err(error)),
            Ok(own) => {
                let generation = host.volumes[at].generation.filter(|generation| *generation <= own.generation)?;
                let size_bytes = host.map.volume(volume.id)?.size_bytes;
                Some(Ok(Handle { at, id: volume.id, generation, size_bytes }))
            }
        };
        self.attempt(opened).await
    }

    async fn pause(self: &Rc<Self>, handle: Handle) -> Attempt<()> {
        self.change(handle, |task| task.is_paused = true).await?;
        let end = self.deadline(PAUSE_TIMEOUT_MS).await;
        let drained = self.timed(end, move |host, _| host.volumes[handle.at].is_drained().then_some(()));
        self.until(drained).await.ok_or("some requests hang".to_owned())
    }

    async fn change<T: 'static>(self: &Rc<Self>, handle: Handle, change: fn(&mut TaskUse) -> T) -> Attempt<T> {
        self.attempt(move |host, _| Some(host.session_of(handle).map(|volume| change(&mut volume.task)))).await
    }

    async fn io(self: &Rc<Self>, handle: Handle, request: IoRequest) -> Attempt<IoOutput> {
        let mut request = Some(request);
        let done = move |host: &mut SdcHost, core: &mut Core| {
            if let (Some(request), Ok(volume)) = (request.take(), host.session_of(handle)) {
                let id = volume.begin_task_request();
                host.step(core, handle.at as u16 + 1, Event::Submit(id, request));
            }
            match host.session_of(handle) {
                Ok(volume) => Some(volume.task.result.take()?.map_err(|error| error.to_string())),
                Err(error) => Some(Err(error)),
            }
        };
        self.attempt(done).await
    }

    /// Never gives up, and cannot be stopped.
    async fn report(&self, event: TaskEvent) -> Revision {
        let (task, mut key) = (self.id, None);
        let applied = move |host: &mut SdcHost, core: &mut Core| {
            let (runner, control, sdc) = (host.runner.as_mut()?, host.control.as_mut()?, host.id?);
            if let Some(key) = key
                && let Some(Ok(Response::Command(CommandAnswer::Applied { revision }))) = runner.answers.remove(&key)?
            {
                return Some(revision);
            }
            core.trace.line(core.now, || format!("sdc@{}: {task:?} {event:?}", host.node));
            let command = DaemonCommand::ReportTask { sdc, task, event: event.clone() };
            control.ask(core, *key.insert(runner.next_key()), Request::Daemon { request_id: 0, command }, QUESTION_MS);
            None
        };
        self.until(applied).await
    }

    async fn deadline(&self, after_ms: u64) -> Nanos {
        self.until(move |host, core| Some(core.local(host.node).plus_ms(after_ms))).await
    }

    /// A check that gives `Some(None)` at `end`.
    fn timed<T, F: FnMut(&mut SdcHost, &mut Core) -> Option<T>>(
        &self,
        end: Nanos,
        mut check: F,
    ) -> impl FnMut(&mut SdcHost, &mut Core) -> Option<Option<T>> + use<T, F> {
        self.wake_at.set(end);
        move |host, core| check(host, core).map(Some).or((core.local(host.node) >= end).then_some(None))
    }

    /// As [`Self::until`], but it fails when the task is stopped.
    async fn attempt<T: 'static>(
        self: &Rc<Self>,
        mut check: impl FnMut(&mut SdcHost, &mut Core) -> Option<Attempt<T>> + 'static,
    ) -> Attempt<T> {
        let task = Rc::downgrade(self);
        let is_stopped = move || task.upgrade().is_none_or(|task| task.is_stopped.get());
        self.until(move |host, core| if is_stopped() { Some(Err("stopped".to_owned())) } else { check(host, core) })
            .await
    }

    /// Waits until `check`, which the host calls after each of its events, has a result.
    async fn until<T: 'static>(&self, mut check: impl FnMut(&mut SdcHost, &mut Core) -> Option<T> + 'static) -> T {
        let result = Rc::new(Cell::new(None));
        let slot = result.clone();
        self.condition
            .set(Some(Box::new(move |host, core| check(host, core).map(|found| slot.set(Some(found))).is_some())));
        poll_fn(|_| result.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

impl SdcHost {
    fn session_of(&mut self, handle: Handle) -> Attempt<&mut Volume> {
        let volume = &mut self.volumes[handle.at];
        if volume.generation == Some(handle.generation) { Ok(volume) } else { Err("the session has ended".to_owned()) }
    }

    pub(super) fn add_task_volume(&mut self, volume: TaskVolume) -> usize {
        let mut new = Volume::new(volume.id, u8::MAX, 0, self.rng.fork()).with_load(Load::None);
        new.of_task = Some(volume.mapped);
        self.volumes.push(new);
        self.volumes.len() - 1
    }

    /// Closes a task's own session, or lets the workers go on.
    pub(super) fn release(&mut self, at: usize) {
        let volume = &mut self.volumes[at];
        (volume.task, volume.is_retired) = (TaskUse::default(), volume.of_task.is_some());
        if volume.is_retired {
            self.close_volume(at as u16 + 1, Nanos::NEVER);
        }
    }
}
