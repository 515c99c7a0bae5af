//! The task of one volume: carries out what the state machine of [`crate::core::machine`] decides, and answers waiting requests.
//!
//! Commands are accepted while a step is in progress, so that a hanging tool cannot delay a request beyond its deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef};
use mdm_api::epoch::Nanos;
use mdm_api::error::ErrorCode;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::{AccessMode, Limits, Volume};
use mdm_api::share::ShareCommand;
use mdm_client::ClientError;
use rustix::mount::UnmountFlags;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::core::facts::{Facts, InSystem, Use};
use crate::core::labels::{FORMATTED, MakeState, Owner};
use crate::core::machine::{Action, Answer, Event, Failure, JournalStep, Machine, Outcome, Refusal, Step};
use crate::core::record::Record;
use crate::core::{mounts, replay};
use crate::host::{Host, STARTING, device_of};
use crate::scan::{HostSnapshot, all_mounts};
use crate::store::Store;
use crate::system::System;
use crate::tools;
use crate::tools::{blocking, definite, passing};
use crate::volumes::Volumes;

/// How long one question to the system may take within a step.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change may take: longer than a fence is waited for.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(40);

/// What the tasks of all volumes work with: the Docker plugin or the CSI driver.
pub trait FrontEnd: Send + Sync + 'static {
    /// Which of the two it is.
    const OWNER: Owner;

    /// The metadata managers.
    fn system(&self) -> &System;
    /// The data client and the mounts of this host.
    fn host(&self) -> &Host;
    /// Records on disk.
    fn store(&self) -> &Store;
    /// When the clock began.
    fn started(&self) -> Instant;
    /// The user and group that the root of containers has on this host.
    fn container_root(&self) -> (u32, u32);

    /// The time.
    fn now(&self) -> Nanos {
        Nanos(u64::try_from(self.started().elapsed().as_nanos()).unwrap_or(u64::MAX))
    }
}

/// What is answered in the end.
pub type Result = std::result::Result<Answer, Refusal>;

/// A command to a task.
pub enum Command {
    /// An event whose sender waits for an answer.
    Request {
        event: Event,
        /// Identifies the request; the same token as in the event.
        token: u64,
        /// Receives the answer.
        reply: oneshot::Sender<Result>,
    },
    Notify(Event),
    /// A new snapshot of this host.
    Snapshot(Arc<HostSnapshot>),
    /// How many mounts hold the volume.
    Count(oneshot::Sender<usize>),
    /// The volume's record.
    Record(oneshot::Sender<Record>),
}

/// The task of one volume.
pub struct VolumeTask<C> {
    name: String,
    context: Arc<C>,
    machine: Machine,
    waiting: BTreeMap<u64, (Option<String>, oneshot::Sender<Result>)>,
    working: Option<JoinHandle<Outcome>>,
    wake: Option<Nanos>,
    /// The volume's id, once seen.
    volume: Option<VolumeId>,
    device_size_bytes: u64,
}

impl<C: FrontEnd> VolumeTask<C> {
    /// Of a volume, with its machine.
    pub fn new(name: String, context: Arc<C>, machine: Machine) -> Self {
        Self {
            volume: C::OWNER.id_of(&name),
            name,
            context,
            machine,
            waiting: BTreeMap::new(),
            working: None,
            wake: None,
            device_size_bytes: 0,
        }
    }

    /// Runs until nothing of the volume is left here and nobody asks.
    pub async fn run(mut self, mut commands: mpsc::Receiver<Command>, volumes: Arc<Volumes<C>>) {
        self.event(Event::Tick);
        loop {
            if self.machine.is_idle() && self.waiting.is_empty() && volumes.leave(&self.name, &commands) {
                return;
            }
            let wait = self.wake.map(|at| Duration::from_nanos(at.0.saturating_sub(self.context.now().0)));
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.command(command),
                    None => return,
                },
                outcome = ended(&mut self.working) => {
                    self.working = None;
                    self.learn(&outcome);
                    self.event(Event::Done(outcome));
                }
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {
                    self.wake = None;
                    self.event(Event::Tick);
                }
            }
        }
    }

    fn command(&mut self, command: Command) {
        match command {
            Command::Request { event, token, reply } => {
                let id = match &event {
                    Event::Mount { id, .. } => Some(id.clone()),
                    _ => None,
                };
                self.waiting.insert(token, (id, reply));
                self.event(event);
            }
            Command::Notify(event) => self.event(event),
            Command::Snapshot(snapshot) => self.compare(&snapshot),
            Command::Count(reply) => {
                // The caller may have gone.
                let _gone = reply.send(self.machine.record().ids.len());
            }
            Command::Record(reply) => {
                let _gone = reply.send(self.machine.record().clone());
            }
        }
    }

    fn event(&mut self, event: Event) {
        if let Event::Abandon { token } = &event {
            self.waiting.remove(token);
        }
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            for action in self.machine.step(self.context.now(), event) {
                match action {
                    Action::Do(step) => {
                        self.working = Some(tokio::spawn(carry_out(self.context.clone(), self.name.clone(), step)))
                    }
                    Action::Wake(at) => self.wake = Some(at),
                    Action::Log(text) => tracing::warn!(volume = %self.name, "{text}"),
                    Action::Answer { token, answer } => events.extend(self.answer(token, answer)),
                }
            }
        }
        let mounted = self.machine.file_system().filter(|_| !self.machine.is_idle());
        self.context.host().board.set(&self.name, mounted);
    }

    /// Answers. A mount that nobody hears of any more is one that Docker takes for failed: it is undone.
    fn answer(&mut self, token: u64, answer: Result) -> Option<Event> {
        let (id, reply) = self.waiting.remove(&token)?;
        let is_mount = matches!(answer, Ok(Answer::Mounted { .. }));
        if reply.send(answer).is_ok() {
            return None;
        }
        let deadline = self.context.now();
        id.filter(|_| is_mount).map(|id| Event::Unmount { token, id, deadline })
    }

    fn learn(&mut self, outcome: &Outcome) {
        if let Outcome::Facts(facts) = outcome {
            if let Ok(Some(system)) = &facts.system {
                self.volume = Some(system.volume);
            }
            if let Ok(Some(device)) = &facts.device {
                self.device_size_bytes = device.size_bytes;
            }
        }
    }

    /// Compares a snapshot of this host with what should be: a device that changed is inspected, and the machine learns
    /// whether a container has the volume.
    fn compare(&mut self, snapshot: &HostSnapshot) {
        if self.machine.record().ids.is_empty() {
            return;
        }
        let point = self.context.host().mount_point(&self.name).display().to_string();
        let mounted = mounts::at(&snapshot.own_mounts, &point);
        let local =
            snapshot.volumes.as_ref().and_then(|all| all.iter().find(|local| Some(local.volume) == self.volume));
        let device = local.and_then(|local| device_of(local).ok().flatten());
        if let (Some(number), Some(_)) = (mounted, &snapshot.volumes) {
            let same = device.as_ref().is_some_and(|d| d.number == number && d.size_bytes == self.device_size_bytes);
            if !same {
                self.event(Event::Inspect);
            }
        }
        if C::OWNER == Owner::Csi {
            // The orchestrator says when a volume is no longer used. Only the loss of its mapping is noticed here.
            if snapshot.volumes.is_some() && local.is_none_or(|local| local.problem.is_some()) {
                self.event(Event::Inspect);
            }
            return;
        }
        let number = mounted.or_else(|| device.map(|device| device.number));
        let used = number.map(|number| mounts::used_in(&snapshot.all_mounts, number, &point)).unwrap_or_default();
        self.event(Event::Watched { in_container: used == Use::Container });
    }
}

/// The end of what is under way; never, if nothing is.
async fn ended(working: &mut Option<JoinHandle<Outcome>>) -> Outcome {
    match working {
        Some(task) => task.await.unwrap_or_else(|error| Outcome::Failed(passing(format!("a task failed: {error}")))),
        None => std::future::pending().await,
    }
}

/// Carries one step out.
async fn carry_out(context: Arc<impl FrontEnd>, name: String, step: Step) -> Outcome {
    let begun = Instant::now();
    let label = format!("{step:?}");
    let label = label.split([' ', '(', '{']).next().unwrap_or_default().to_owned();
    let outcome = attempt(&*context, &name, step).await.unwrap_or_else(Outcome::Failed);
    tracing::debug!(volume = %name, step = %label, ms = begun.elapsed().as_millis(), "step finished");
    outcome
}

async fn attempt<C: FrontEnd>(context: &C, name: &str, step: Step) -> std::result::Result<Outcome, Failure> {
    let point = context.host().mount_point(name);
    let done = |()| Outcome::Done;
    match step {
        Step::SaveRecord(record) => {
            let store = context.store().clone();
            let put = move || {
                store.put(&record).map_err(|error| definite(format!("cannot save the volume's state file: {error}")))
            };
            blocking(put).await.map(done)
        }
        Step::Forget => {
            let (store, name) = (context.store().clone(), name.to_owned());
            blocking(move || forget(&store, &name, &point)).await.map(done)
        }
        Step::GatherFacts => gather_facts(context, name).await,
        Step::Map { volume, access, limits, allow_multiple } => {
            map(context, volume, access, limits, allow_multiple).await
        }
        Step::JoinShare { volume, access, limits } => {
            let sdc = reference(context.host().sdc().await?);
            let add = ShareCommand::AddUser { volume: reference(volume), sdc, access, limits };
            change(context, AdminCommand::Share(add)).await.map(|_| Outcome::Done)
        }
        Step::Limit { volume, limits } => {
            let sdc = reference(context.host().sdc().await?);
            let command = AdminCommand::SetMappingLimits { volume: reference(volume), sdc, limits };
            change(context, command).await.map(|_| Outcome::Done)
        }
        Step::Unmap { volume, from } => unmap(context, volume, from).await,
        Step::Attach { volume, revision } if last_seen(context, name, |volume| volume.share().is_some())? => {
            context.host().attach_share(volume, revision).await.map(Outcome::Attached)
        }
        Step::Attach { volume, revision } => context.host().attach(volume, revision).await.map(Outcome::Attached),
        Step::Detach { volume } => {
            blocking(move || remove_mount_points(&point)).await?;
            context.host().detach(volume).await.map(done)
        }
        Step::Probe { device } => tools::probe(&device).await.map(Outcome::Probed),
        Step::Label { volume, state } => {
            let key = last_seen(context, name, |volume| C::OWNER.state_label(&volume.labels))?;
            label(context, volume, key, state.word()).await?;
            if state == MakeState::Made {
                label(context, volume, FORMATTED, "true").await?;
            }
            Ok(Outcome::Done)
        }
        Step::Make { device, spec } => {
            let owner = context.container_root();
            tools::make(&device, &spec, &context.host().staging(name), owner).await.map(done)
        }
        Step::Check { device, filesystem } => {
            tools::check(&last_seen(context, name, |volume| volume.name.clone())?, &device, filesystem).await.map(done)
        }
        Step::Mount { device, .. } if device.is_share() => tools::bind_share(device, point).await.map(done),
        Step::Mount { device, spec, filesystem } => {
            // With CSI, the storage class and the runtime decide these.
            let spec = match C::OWNER == Owner::Docker && filesystem.is_some() {
                true => spec.with_discard().with_default_context(tools::container_context()),
                false => spec,
            };
            tools::mount(&device, &spec, filesystem, &point).await.map(done)
        }
        Step::Grow { device, filesystem } => tools::grow(&device, filesystem, &point).await.map(done),
        // The files of a share were written out when they were closed, and a call on it may hang.
        Step::Flush if mounts::is_share_at(&own_table()?, &point.to_string_lossy()) => Ok(Outcome::Done),
        Step::Flush => {
            // Such an error is final: the file system has failed, and must still be unmounted.
            if let Err(failure) = tools::flush(&point).await {
                tracing::warn!(volume = %name, why = %failure.text, "the last writes of its containers may be lost");
            }
            Ok(Outcome::Done)
        }
        Step::Unmount => {
            context.host().board.measure_last(name, point.clone()).await;
            tools::unmount_all(&point, UnmountFlags::empty()).await.map(done)
        }
        Step::DropMount => {
            let device = mounts::at(&own_table()?, &point.to_string_lossy());
            tools::unmount_all(&point, UnmountFlags::DETACH).await?;
            device.into_iter().for_each(|device| context.host().stale.dropped(name, device));
            Ok(Outcome::Done)
        }
        Step::Journal(step) => attempt_for_journal(context, name, step).await,
    }
}

fn own_table() -> std::result::Result<String, Failure> {
    tools::own_mounts().map_err(|error| passing(format!("cannot read the mount table: {error}")))
}

async fn attempt_for_journal(
    context: &impl FrontEnd,
    name: &str,
    step: JournalStep,
) -> std::result::Result<Outcome, Failure> {
    let (staging, sdc) = (context.host().staging(name), context.host().sdc().await?);
    match step {
        JournalStep::Test { device, spec, filesystem } => {
            return Ok(Outcome::Journal { is_clean: tools::is_clean(&device, &spec, filesystem, &staging).await? });
        }
        JournalStep::Announce { volume, .. } => change(context, replay::announce(volume, sdc)).await.map(drop)?,
        JournalStep::Borrow { volume } => set_access(context, volume, sdc, AccessMode::ReadWrite).await?,
        JournalStep::Replay { device, spec, filesystem } => tools::replay(&device, &spec, filesystem, &staging).await?,
        JournalStep::GiveBack { volume } => {
            set_access(context, volume, sdc, AccessMode::ReadOnly).await?;
            change(context, replay::withdraw(volume, sdc)).await?;
        }
    }
    Ok(Outcome::Done)
}

/// Changes the access of a mapping. A mapping that is gone is no error: the next facts show it.
async fn set_access(
    context: &impl FrontEnd,
    volume: VolumeId,
    sdc: SdcId,
    access: AccessMode,
) -> std::result::Result<(), Failure> {
    let command = AdminCommand::SetMappingAccess { volume: reference(volume), sdc: reference(sdc), access };
    match context.system().change(command, CHANGE_TIMEOUT).await {
        Err(ClientError::Refused(error)) if error.code == ErrorCode::NotMapped => Ok(()),
        changed => changed.map(drop).map_err(refused),
    }
}

/// Something of the volume's record in the system, as of the last facts or later.
fn last_seen<C: FrontEnd, T>(context: &C, name: &str, get: impl Fn(&Volume) -> T) -> std::result::Result<T, Failure> {
    let found = context.system().last_view().and_then(|view| C::OWNER.find(&view, name).map(get));
    found.ok_or_else(|| passing(format!("there is no volume '{name}'")))
}

/// Names an object by its id.
pub fn reference(id: impl ToString) -> ObjectRef {
    ObjectRef(id.to_string())
}

/// Removes the mount points, which are empty. That also ends the copies of their mounts in other namespaces, such as that of a container
/// with the host's files: they would keep the device busy.
fn remove_mount_points(point: &std::path::Path) -> std::result::Result<(), Failure> {
    let staging = point.parent().zip(point.file_name()).map(|(parent, name)| parent.join(".making").join(name));
    for path in std::iter::once(point).chain(staging.as_deref()) {
        match std::fs::remove_dir(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(passing(format!("cannot remove the mount point {}: {error}", path.display())));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Removes the mount points, and then the record.
fn forget(store: &Store, name: &str, point: &std::path::Path) -> std::result::Result<(), Failure> {
    remove_mount_points(point)?;
    store.remove(name).map_err(|error| passing(format!("cannot remove the volume's state file: {error}")))
}

/// All facts: of the system, of the data client, of the mount table.
async fn gather_facts<C: FrontEnd>(context: &C, name: &str) -> std::result::Result<Outcome, Failure> {
    let status = context.host().status().await;
    let own = context.host().known_sdc();
    let system = match own {
        None => {
            Err("this host's SDC id is unknown: its data client does not respond or has not joined a system".to_owned())
        }
        Some(own) => match context.system().view(QUERY_TIMEOUT).await {
            Ok(view) => Ok(C::OWNER.find(&view, name).map(|volume| InSystem::of(&view, volume, own, C::OWNER))),
            Err(error) => Err(error.to_string()),
        },
    };
    let volume = system.as_ref().ok().and_then(|found| found.as_ref()).map(|found| found.volume);
    let volume = volume.or_else(|| C::OWNER.id_of(name));
    let device = match &status {
        Err(failure) => Err(failure.text.clone()),
        Ok(status) => match status.volumes.iter().find(|local| Some(local.volume) == volume) {
            Some(local) => device_of(local).map_err(|failure| failure.text),
            None if status.is_starting => Err(STARTING.to_owned()),
            None => Ok(None),
        },
    };
    let in_system = system.as_ref().ok().and_then(Option::as_ref);
    let device = device.map(|found| found.filter(|device| in_system.is_none_or(|system| system.may_have(device))));
    let unread = |error: std::io::Error| passing(format!("cannot read the mount tables: {error}"));
    let point = context.host().mount_point(name).display().to_string();
    let mounted = mounts::at(&tools::own_mounts().map_err(unread)?, &point);
    let number = device.as_ref().ok().and_then(|device| device.as_ref()).map(|device| device.number).or(mounted);
    let point = if C::OWNER == Owner::Csi { mounts::ending(&point).to_owned() } else { point };
    let used = match number {
        Some(number) => blocking(move || Ok(mounts::used_in(&all_mounts().map_err(unread)?, number, &point))).await?,
        None => Use::Nobody,
    };
    Ok(Outcome::Facts(Box::new(Facts { system, device, mounted, used })))
}

async fn change(context: &impl FrontEnd, command: AdminCommand) -> std::result::Result<CommandAnswer, Failure> {
    context.system().change(command, CHANGE_TIMEOUT).await.map_err(refused)
}

async fn label(context: &impl FrontEnd, volume: VolumeId, key: &str, value: &str) -> std::result::Result<(), Failure> {
    let (key, value) = (key.to_owned(), value.to_owned());
    change(context, AdminCommand::LabelVolume { volume: reference(volume), key, value }).await.map(drop)
}

fn refused(error: ClientError) -> Failure {
    let text = error.to_string();
    match error {
        ClientError::Refused(refused) => match refused.code {
            ErrorCode::VolumeNotFound
            | ErrorCode::PermissionDenied
            | ErrorCode::WrongPassword
            | ErrorCode::InvalidArgument
            | ErrorCode::TooMany => definite(text),
            _ => passing(text),
        },
        ClientError::Unavailable(_) => passing(text),
    }
}

async fn map(
    context: &impl FrontEnd,
    volume: VolumeId,
    access: AccessMode,
    limits: Limits,
    allow_multiple: bool,
) -> std::result::Result<Outcome, Failure> {
    let sdc = reference(context.host().sdc().await?);
    let command = AdminCommand::MapVolume { volume: reference(volume), sdc, access, limits, allow_multiple };
    match change(context, command).await? {
        CommandAnswer::Mapping { fence_revision, .. } => Ok(Outcome::Mapped { revision: fence_revision.0 }),
        other => Err(passing(format!("unexpected answer to a mapping: {other:?}"))),
    }
}

/// Takes a mapping away; the answer comes when the client can write no more. One that is gone already is success.
async fn unmap(
    context: &impl FrontEnd,
    volume: VolumeId,
    from: Option<SdcId>,
) -> std::result::Result<Outcome, Failure> {
    let sdc = match from {
        Some(sdc) => sdc,
        None => context.host().sdc().await?,
    };
    let command = AdminCommand::UnmapVolume { volume: reference(volume), sdc: Some(reference(sdc)) };
    match context.system().change(command, CHANGE_TIMEOUT).await {
        Ok(_) => {
            if from.is_some() {
                tracing::warn!(%volume, %sdc, "unmapped the volume from another host, which can no longer write to it");
            }
            Ok(Outcome::Done)
        }
        Err(ClientError::Refused(error)) if error.code == ErrorCode::NotMapped => Ok(Outcome::Done),
        Err(error) => Err(refused(error)),
    }
}
