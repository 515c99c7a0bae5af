//! The tasks of this host's volumes: at most one for each name.
//!
//! Always true: a command reaches a task that will take it, since commands are put in, and tasks leave, under one lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mdm_api::epoch::Nanos;
use tokio::sync::{mpsc, oneshot};

use crate::core::machine::{Answer, Event, Machine, Policy, Reason, Refusal};
use crate::core::record::Record;
use crate::scan::HostSnapshot;
use crate::volume_task::{Command, FrontEnd, VolumeTask};

/// Commands that wait for one task; more are refused.
const QUEUE: usize = 256;
/// Volumes that have a task at a time.
const VOLUMES_MAX: usize = 4096;

/// All tasks.
pub struct Volumes<C> {
    context: Arc<C>,
    policy: Policy,
    boot: String,
    tasks: Mutex<BTreeMap<String, mpsc::Sender<Command>>>,
    next_token: AtomicU64,
}

/// Notifies the task when the caller stops waiting.
struct Waiting<'a, C: FrontEnd> {
    volumes: &'a Arc<Volumes<C>>,
    name: &'a str,
    token: u64,
    is_answered: bool,
}

impl<C: FrontEnd> Drop for Waiting<'_, C> {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        let tasks = self.volumes.lock();
        let Some(task) = tasks.get(self.name) else { return };
        let abandon = Command::Notify(Event::Abandon { token: self.token });
        if let Err(mpsc::error::TrySendError::Full(command)) = task.try_send(abandon) {
            let task = task.clone();
            tokio::spawn(async move {
                // A task that has left has nobody waiting.
                let _left = task.send(command).await;
            });
        }
    }
}

impl<C: FrontEnd> Volumes<C> {
    /// Takes up what was on disk.
    pub fn start(context: Arc<C>, policy: Policy, boot: String, records: Vec<Record>) -> Arc<Self> {
        let volumes =
            Arc::new(Self { context, policy, boot, tasks: Mutex::new(BTreeMap::new()), next_token: AtomicU64::new(1) });
        let mut tasks = volumes.lock();
        for record in records {
            let name = record.name.clone();
            let fresh = record.clone().after_start(&volumes.boot);
            if fresh.boot != record.boot {
                tracing::info!(volume = %name, "the host has rebooted: cleaning up the volume's old mounts");
            }
            tasks.insert(name, volumes.start_task(fresh, true));
        }
        drop(tasks);
        volumes
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, mpsc::Sender<Command>>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start_task(self: &Arc<Self>, record: Record, is_on_disk: bool) -> mpsc::Sender<Command> {
        let (commands, queue) = mpsc::channel(QUEUE);
        let name = record.name.clone();
        let machine = match C::OWNER.id_of(&name) {
            Some(volume) => Machine::staging(volume, self.policy, record, is_on_disk),
            None => Machine::new(self.policy, record, is_on_disk),
        };
        let task = VolumeTask::new(name, self.context.clone(), machine);
        tokio::spawn(task.run(queue, self.clone()));
        commands
    }

    /// A task asks to leave: true if nobody has asked it anything meanwhile.
    pub fn leave(&self, name: &str, queue: &mpsc::Receiver<Command>) -> bool {
        let mut tasks = self.lock();
        if !queue.is_empty() {
            return false;
        }
        tasks.remove(name);
        true
    }

    /// Asks the task of a volume, and waits for its answer.
    pub async fn request(
        self: &Arc<Self>,
        name: &str,
        timeout: Duration,
        event: impl FnOnce(u64, Nanos) -> Event,
    ) -> Result<Answer, String> {
        self.ask(name, timeout, event).await.map_err(|refusal| refusal.text)
    }

    /// The same, with the reason of a refusal.
    pub async fn ask(
        self: &Arc<Self>,
        name: &str,
        timeout: Duration,
        event: impl FnOnce(u64, Nanos) -> Event,
    ) -> Result<Answer, Refusal> {
        let unavailable = |text: String| Refusal::new(Reason::Unavailable, text);
        let token = self.next_token.fetch_add(1, Ordering::Relaxed);
        let deadline = self.context.now().plus_ms(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        let (reply, answer) = oneshot::channel();
        self.send(name, Command::Request { event: event(token, deadline), token, reply }).map_err(unavailable)?;
        let mut waiting = Waiting { volumes: self, name, token, is_answered: false };
        let answer = answer.await.unwrap_or_else(|_| Err(unavailable("the plugin is shutting down".to_owned())));
        waiting.is_answered = true;
        answer
    }

    fn send(self: &Arc<Self>, name: &str, command: Command) -> Result<(), String> {
        let mut tasks = self.lock();
        if !tasks.contains_key(name) {
            if tasks.len() >= VOLUMES_MAX {
                return Err(format!(
                    "the plugin already handles {VOLUMES_MAX} volumes, which is the maximum: try again later"
                ));
            }
            let record = Record::new(name, &self.boot);
            tasks.insert(name.to_owned(), self.start_task(record, false));
        }
        let Some(task) = tasks.get(name) else { return Err("the plugin is shutting down".to_owned()) };
        task.try_send(command).map_err(|_| format!("too many requests wait for volume '{name}': try again"))
    }

    /// How many mounts hold a volume on this host.
    pub async fn count(&self, name: &str) -> usize {
        let (reply, count) = oneshot::channel();
        let sent = self.lock().get(name).is_some_and(|task| task.try_send(Command::Count(reply)).is_ok());
        if sent { count.await.unwrap_or(0) } else { 0 }
    }

    /// The record of a volume, if anything of it is on this host.
    pub async fn record(&self, name: &str) -> Option<Record> {
        let task = self.lock().get(name)?.clone();
        let (reply, record) = oneshot::channel();
        // A task leaves only when nothing of its volume is left.
        task.send(Command::Record(reply)).await.ok()?;
        record.await.ok()
    }

    /// Notifies all tasks. One that is too busy for it has work of the engine that it is about.
    pub fn notify_all(&self, event: &Event) {
        for task in self.lock().values() {
            let _busy = task.try_send(Command::Notify(event.clone()));
        }
    }

    /// Notifies the task of one volume. If it is too busy, the caller tries again.
    pub(crate) fn notify(&self, name: &str, event: Event) {
        if let Some(task) = self.lock().get(name) {
            let _busy = task.try_send(Command::Notify(event));
        }
    }

    /// What the configuration says.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// Gives all tasks a snapshot of this host. One that is too busy gets the next.
    pub fn share_snapshot(&self, snapshot: &Arc<HostSnapshot>) {
        for task in self.lock().values() {
            let _busy = task.try_send(Command::Snapshot(snapshot.clone()));
        }
    }

    /// True if nothing of any volume is here.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// What tasks work with.
    pub fn context(&self) -> &Arc<C> {
        &self.context
    }
}
