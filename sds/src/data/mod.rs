//! The event loop. Each iteration takes everything that has happened, steps the node with it, carries out what it
//! wants, and writes everything that is to be written.

mod alarm;
mod client;
mod handshake;
mod links;
mod losses;
mod opening;
mod packing;
mod paths;
mod places;
mod protect;
mod shared;
mod socket;
mod step_cpu;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use anyhow::Context;
use mdm_api::control::Heartbeat;
use mdm_api::epoch::Nanos;
use mdm_api::recollection::Recollection;
use sds_api::open::{OpenMessage, PeerLink};
use sds_api::peer::EncodedPeer;
use sds_disk::TurnBudget;
use sds_node::{Action, CommandFailure, CommandId, Event, KnownDevice, MemoryLimits, Node, Severity, Stats};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};

use self::alarm::Alarm;
use self::opening::OpeningTasks;
use self::places::Places;
pub(crate) use self::protect::Tls;
use self::shared::Shared;
use self::step_cpu::StepCpu;
use crate::control::ControlRequest;
use crate::disks::{Disks, Opened};
use crate::inbox::{Completions, Inbox};
use mdm_net::gate::Gate;
use mdm_net::{clock, mtu, polling};

/// How often metrics are made.
const STATS_MS: u64 = 1000;
/// How long an orderly stop may take to empty the journals; the rest is read again at the next start.
const DRAIN_MS: u64 = 3000;

/// What the event loop is wired to.
pub(crate) struct Wiring {
    pub(crate) events: mpsc::Receiver<Event>,
    pub(crate) control_requests: mpsc::Sender<ControlRequest>,
    pub(crate) heartbeats: watch::Sender<Option<Heartbeat>>,
    pub(crate) recollections: mpsc::Sender<Box<Recollection>>,
    pub(crate) metrics: watch::Sender<Option<Stats>>,
    pub(crate) steps: crate::metrics::Steps,
    pub(crate) devices: watch::Sender<Vec<KnownDevice>>,
    pub(crate) heartbeat_ms: u64,
    /// How many connections this process may have.
    pub(crate) connections: usize,
    pub(crate) memory: MemoryLimits,
    /// How many processors this process may use.
    pub(crate) processors: usize,
}

/// What wakes the event loop besides requests and completions.
enum Seldom {
    Control(Option<Event>),
    Opened(Opened),
    OpeningTask(opening::Ended),
    Stop,
    Alarm(std::io::Result<()>),
}

/// The event loop's state.
pub(crate) struct EventLoop {
    shared: Rc<Shared>,
    disks: Disks,
    opened: mpsc::Receiver<Opened>,
    opening_tasks: OpeningTasks,
    inbox: Inbox,
    wiring: Wiring,
    seldom: Gate,
    /// Keep their memory from one iteration to the next.
    completions: Vec<Completions>,
    events: VecDeque<Event>,
    actions: Vec<Action>,
    encoded: EncodedPeer,
    /// When the last iteration looked for what is due.
    now: Nanos,
    next_heartbeat: Nanos,
    next_stats: Nanos,
    stopped: Option<String>,
}

impl EventLoop {
    pub(crate) fn new(
        settings: sds_node::Settings,
        disks: Disks,
        opened: mpsc::Receiver<Opened>,
        inbox: Inbox,
        (wiring, tls): (Wiring, Tls),
    ) -> Self {
        let places = Places::of(wiring.connections);
        let shared = Shared::new(settings.system, settings.sds, Node::new(settings), places, tls);
        shared.node.borrow_mut().set_memory_limits(wiring.memory);
        shared.node.borrow_mut().set_opening_threads(wiring.processors);
        Self {
            shared,
            disks,
            opened,
            opening_tasks: OpeningTasks::new(),
            inbox,
            wiring,
            seldom: Gate::default(),
            completions: Vec::new(),
            events: VecDeque::new(),
            actions: Vec::new(),
            encoded: EncodedPeer::default(),
            now: Nanos(0),
            next_heartbeat: Nanos(0),
            next_stats: Nanos(0),
            stopped: None,
        }
    }

    /// Runs until asked to stop, or until the node itself says that it must end: then the error says why.
    pub(crate) async fn run(
        mut self,
        listeners: Vec<TcpListener>,
        known: Vec<KnownDevice>,
        mut stop: oneshot::Receiver<()>,
    ) -> anyhow::Result<()> {
        for listener in listeners {
            tokio::task::spawn_local(handshake::listen(self.shared.clone(), listener));
        }
        tokio::task::spawn_local(handshake::listen_here(self.shared.clone()));
        tokio::task::spawn_local(paths::probe(self.shared.clone()));
        self.step(Event::Boot { devices: known });
        let mut drain_until = None;
        let mut alarm = Alarm::new().context("cannot create a timer")?;
        loop {
            self.run_once();
            if let Some(reason) = self.stopped.take() {
                self.disks.close_all().await;
                anyhow::bail!(reason);
            }
            if let Some(until) = drain_until
                && (self.shared.node.borrow().is_drained() || clock::now() >= until)
            {
                self.disks.close_all().await;
                return Ok(());
            }
            self.wait(&mut alarm, &mut stop, &mut drain_until).await?;
        }
    }

    /// Waits for something to do, or only until sockets were polled if there is more to do already. The managers, those that open
    /// devices and the signal to stop are heard in either case: under load there is always more to do.
    async fn wait(
        &mut self,
        alarm: &mut Alarm,
        stop: &mut oneshot::Receiver<()>,
        drain_until: &mut Option<Nanos>,
    ) -> anyhow::Result<()> {
        let mut is_idle = self.shared.is_empty() && self.inbox.is_empty() && self.completions.is_empty();
        if is_idle {
            let deadline = self.shared.node.borrow().next_deadline().min(self.next_heartbeat).min(self.next_stats);
            // An alarm that is overdue rings without a look at sockets and disks. A server short of CPU time would only run timers.
            is_idle = deadline > clock::now();
            if is_idle {
                alarm.set(self.now, deadline).context("the timer")?;
            }
        }
        let mut yielded = pin!(tokio::task::yield_now());
        let woken = poll_fn(|cx| {
            let seldom = self.seldom.poll(cx, |cx| {
                if let Poll::Ready(event) = self.wiring.events.poll_recv(cx) {
                    Poll::Ready(Seldom::Control(event))
                } else if let Poll::Ready(Some(opened)) = self.opened.poll_recv(cx) {
                    Poll::Ready(Seldom::Opened(opened))
                } else if drain_until.is_none() && Pin::new(&mut *stop).poll(cx).is_ready() {
                    Poll::Ready(Seldom::Stop)
                } else if let Poll::Ready(Some(ended)) = self.opening_tasks.poll_ended(cx) {
                    Poll::Ready(Seldom::OpeningTask(ended))
                } else {
                    alarm.poll_rung(cx).map(Seldom::Alarm)
                }
            });
            match seldom {
                Poll::Ready(seldom) => Poll::Ready(Some(seldom)),
                Poll::Pending if !is_idle => yielded.as_mut().poll(cx).map(|()| None),
                Poll::Pending if self.shared.poll_arrived(cx).is_ready() => Poll::Ready(None),
                Poll::Pending => {
                    self.disks.reap();
                    self.inbox.poll_filled(cx).map(|()| None)
                }
            }
        });
        match woken.await {
            None => {}
            Some(Seldom::Control(event)) => self.step(event.context("the control threads have ended")?),
            Some(Seldom::Opened(opened)) => self.disks.opened(opened).into_iter().for_each(|event| self.step(event)),
            Some(Seldom::OpeningTask(ended)) => {
                let task = ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                self.run_node(StepCpu::of_kind("opening"), |node, now, actions| {
                    node.opening_task_done(now, task, actions)
                });
            }
            Some(Seldom::Stop) => {
                *drain_until = Some(clock::now().plus_ms(DRAIN_MS));
                self.next_heartbeat = Nanos(0);
                self.step(Event::Drain);
            }
            Some(Seldom::Alarm(rung)) => rung.context("the timer")?,
        }
        Ok(())
    }

    /// What is beyond the budget of a turn stays for the next one, in its order.
    fn take_completions(&mut self) {
        let (mut all, mut budget) = (std::mem::take(&mut self.completions), TurnBudget::default());
        if all.is_empty() {
            self.inbox.take(&mut all);
        }
        all.retain_mut(|batch| {
            let decompresses = self.shared.node.borrow().has_compressed_data(batch.device);
            let later = if decompresses { budget.split_off(&mut batch.done) } else { Vec::new() };
            let done = std::mem::replace(&mut batch.done, later);
            let taken = Some(Completions { done, ..*batch }).filter(|taken| !taken.done.is_empty());
            if let Some((event, gone)) = taken.and_then(|taken| self.disks.completed(taken)) {
                [event].into_iter().chain(gone).for_each(|event| self.step(event));
            }
            !batch.done.is_empty()
        });
        self.completions = all;
    }

    fn run_once(&mut self) {
        polling::note_work(clock::now());
        self.take_completions();
        let mut events = std::mem::take(&mut self.events);
        self.shared.take(&mut events);
        for event in events.drain(..) {
            self.step(event);
        }
        self.events = events;
        let now = clock::now();
        self.now = now;
        let due = self.shared.node.borrow().next_deadline() <= now;
        if due {
            self.step(Event::Tick);
        }
        if self.shared.node.borrow_mut().report_is_due() || self.next_heartbeat <= now {
            self.next_heartbeat = now.next_of_every(self.wiring.heartbeat_ms);
            for event in self.disks.poll_stalls().into_iter().chain(self.disks.poll_erasures()) {
                self.step(event);
            }
            self.run_node(StepCpu::of_kind("figures"), |node, _, _| node.count_layers(now));
            let mut heartbeat = self.shared.node.borrow().heartbeat(now);
            heartbeat.paths.silent.clone_from(&self.shared.silent_addresses.borrow());
            heartbeat.paths.small_mtu = mtu::mismatches();
            heartbeat.extra.lossy_peers = links::lossy_peers(&self.shared);
            self.wiring.heartbeats.send_replace(Some(heartbeat));
        }
        if self.next_stats <= now {
            self.next_stats = now.next_of_every(STATS_MS);
            sds_api::buf::trim_pool();
            links::count_losses(&self.shared);
            let metrics = self.shared.node.borrow().stats();
            self.wiring.metrics.send_replace(Some(metrics));
        }
        self.run_node(StepCpu::of_kind("end_of_turn"), Node::finish_turn);
        protect::follow(&self.shared);
        // First what others wait for: they work while the disk is being asked.
        self.shared.flush();
        for event in self.disks.submit() {
            self.shared.push(event);
        }
        self.opening_tasks.start(&mut self.shared.node.borrow_mut());
    }

    fn step(&mut self, event: Event) {
        self.run_node(StepCpu::begin(&event), |node, now, actions| node.handle(now, event, actions));
    }

    /// The time is taken anew for every event: what a lease covers depends on when it is checked (I13).
    fn run_node(&mut self, cpu: Option<StepCpu>, step: impl FnOnce(&mut Node, Nanos, &mut Vec<Action>)) {
        let mut actions = std::mem::take(&mut self.actions);
        let began = clock::now();
        step(&mut self.shared.node.borrow_mut(), began, &mut actions);
        self.wiring.steps.observe(clock::now().0.saturating_sub(began.0) as f64 / 1e9);
        for action in actions.drain(..) {
            self.carry_out(action);
        }
        self.actions = actions;
        if let Some(stores) = self.shared.node.borrow_mut().take_closed_stores() {
            tokio::task::spawn_blocking(move || drop(stores));
        }
        if let Some(cpu) = cpu {
            cpu.end();
        }
    }

    fn carry_out(&mut self, action: Action) {
        let shared = &self.shared;
        match action {
            Action::OpenDevice { device, path } => self.disks.open(device, path, shared.node.borrow().new_disk(device)),
            Action::CloseDevice { device } => self.disks.close(device),
            Action::EraseDevice { disk, path } => self.disks.erase(disk, path),
            Action::Disk { device, requests } => self.disks.queue(device, requests),
            Action::Pack { device, task } => {
                let task = move || Event::Packed { device, done: Box::new(task.run()) };
                drop(tokio::task::spawn_local(packing::run(shared.clone(), device, task)));
            }
            Action::Encode { device, pg, task } => {
                let task = move || Event::Encoded { device, pg, done: Box::new(task.run()) };
                drop(tokio::task::spawn_local(packing::run(shared.clone(), device, task)));
            }
            Action::SaveDeviceList(list) => {
                self.wiring.devices.send_replace(list);
            }
            Action::Command { id, command } => {
                if self.wiring.control_requests.try_send(ControlRequest::Command(id, command)).is_err() {
                    shared.push(unanswered(id));
                }
            }
            Action::FollowAnew => {
                if self.wiring.control_requests.try_send(ControlRequest::FollowAnew).is_err() {
                    tracing::error!("cannot reload the cluster map: the control threads are too busy");
                }
            }
            Action::ConnectPeer { sds, addresses } => connect(shared, sds, addresses),
            Action::DisconnectPeer { sds } => {
                let links = shared.links.borrow_mut().remove(&sds);
                drop(links); // closes its connections, which look for it
            }
            Action::SendPeer { sds, frame } => {
                frame.encode_into(&mut self.encoded);
                links::send(shared, sds, frame.link(), &mut self.encoded);
            }
            Action::SendPeerBatch { sds, batch } => {
                batch.encode_into(&mut self.encoded);
                links::send(shared, sds, PeerLink::Bulk, &mut self.encoded);
            }
            Action::Opened { connection, request, handle, proof } => {
                if let Some(client) = shared.clients.borrow().get(&connection) {
                    client.let_in();
                }
                self.send(connection, &OpenMessage::Opened { request, handle, proof });
            }
            Action::OpenRefused { connection, request, code, text } => {
                self.send(connection, &OpenMessage::OpenRefused { request, code, text });
            }
            Action::Reply { connection, reply } => {
                if let Some(client) = shared.clients.borrow().get(&connection) {
                    client.reply(shared, &reply);
                }
            }
            Action::CloseClient { connection, text } => {
                tracing::warn!(connection, text, "closing a client connection");
                if let Some(client) = shared.clients.borrow().get(&connection) {
                    client.refuse(text);
                }
            }
            Action::Recollect(recollection) => {
                if self.wiring.recollections.try_send(recollection).is_err() {
                    tracing::debug!("skipped a recollection: the previous one is still queued");
                }
            }
            // This thread is the server: whatever comes meanwhile waits, as for one whose host does not run.
            Action::FallSilent { for_ms } => std::thread::sleep(Duration::from_millis(for_ms)),
            Action::Notice(notice) => match notice.severity {
                Severity::Information => tracing::info!("{notice}"),
                Severity::Warning => tracing::warn!("{notice}"),
                Severity::Error => tracing::error!("{notice}"),
            },
            Action::Stop { reason } => self.stopped = Some(reason),
        }
    }

    fn send(&self, connection: u64, message: &OpenMessage) {
        if let Some(client) = self.shared.clients.borrow().get(&connection) {
            client.send(&self.shared, message);
        }
    }
}

fn unanswered(id: CommandId) -> Event {
    Event::CommandDone { id, result: Err(CommandFailure::Unknown) }
}

/// Keeps connections to another server from here on: the server with the lower id calls.
fn connect(shared: &Rc<Shared>, sds: mdm_api::ids::SdsId, addresses: Vec<String>) {
    let mut all = shared.links.borrow_mut();
    let links = all.entry(sds).or_default();
    links.addresses = addresses;
    if shared.sds < sds && links.dialers.is_empty() {
        for link in [PeerLink::Control, PeerLink::Bulk] {
            let dialer = tokio::task::spawn_local(handshake::dial(shared.clone(), sds, link));
            links.dialers.push(dialer.abort_handle());
        }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::{DeviceId, SdsId, SystemId};
    use mdm_api::timing::Timing;
    use mdm_client::tunnel::Tunnels;
    use sds_disk::EngineChoice;
    use sds_node::Settings;

    use super::*;

    /// With the sender of the managers' events.
    fn event_loop() -> (EventLoop, mpsc::Sender<Event>) {
        let settings = Settings {
            system: SystemId(1),
            sds: SdsId(1),
            nonce: 1,
            seed: 1,
            addresses: Vec::new(),
            journal_bytes: None,
            scrub_period_ms: 0,
            retained_bytes: 0,
            timing: Timing::DEFAULT,
        };
        let (from_managers, events) = mpsc::channel(1);
        let (control_requests, _requests) = mpsc::channel(1);
        let (heartbeats, metrics, devices) =
            (watch::Sender::new(None), watch::Sender::new(None), watch::Sender::default());
        let (recollections, _fetched) = mpsc::channel(1);
        let (heartbeat_ms, connections) = (100, 100);
        let wiring = Wiring {
            events,
            control_requests,
            heartbeats,
            recollections,
            metrics,
            memory: MemoryLimits::default(),
            processors: 1,
            steps: crate::metrics::Steps::new().unwrap(),
            devices,
            heartbeat_ms,
            connections,
        };
        let tls = Tls { tunnels: Tunnels::new(|| None), runtime: tokio::runtime::Handle::current() };
        let inbox = Inbox::default();
        let (disks, opened) = Disks::start(settings.system, Default::default(), EngineChoice::Blocking, inbox.clone());
        (EventLoop::new(settings, disks, opened, inbox, (wiring, tls)), from_managers)
    }

    #[tokio::test]
    async fn a_server_whose_timers_are_always_overdue_lets_its_sockets_and_disks_run() {
        let (mut event_loop, _from_managers) = event_loop();
        let (mut alarm, (_stop, mut stopping)) = (Alarm::new().unwrap(), oneshot::channel());
        event_loop.next_heartbeat = Nanos(0);
        for _ in 0..3 {
            let other_task = tokio::spawn(async {});
            event_loop.wait(&mut alarm, &mut stopping, &mut None).await.unwrap();
            assert!(other_task.is_finished());
        }
    }

    #[tokio::test]
    async fn a_server_that_always_has_more_to_do_hears_the_managers_and_the_signal_to_stop() {
        let (mut event_loop, from_managers) = event_loop();
        let inbox = event_loop.inbox.clone();
        let (mut alarm, mut drain_until) = (Alarm::new().unwrap(), None);
        let (stop, mut stopping) = oneshot::channel();

        inbox.push(Completions { device: DeviceId(1), opening: 0, done: Vec::new() });
        from_managers.send(Event::ManagerTime { wall_s: 1 }).await.unwrap();
        stop.send(()).unwrap();
        event_loop.wait(&mut alarm, &mut stopping, &mut drain_until).await.unwrap();
        assert!(from_managers.try_send(Event::Tick).is_ok(), "the first was heard");
        event_loop.wait(&mut alarm, &mut stopping, &mut drain_until).await.unwrap();
        event_loop.wait(&mut alarm, &mut stopping, &mut drain_until).await.unwrap();
        assert!(drain_until.is_some() && !inbox.is_empty());
        event_loop.wait(&mut alarm, &mut stopping, &mut drain_until).await.unwrap(); // goes on with what there is
    }
}
