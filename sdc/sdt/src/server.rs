//! The core, and the execution of its actions.
//!
//! Always true: every event is handled on the data thread, where the sessions and sockets run too. So a task that is aborted does
//! nothing more (I31), and a command never changes threads.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mdm_api::address::AddressRole;
use mdm_api::ids::{SdcId, SdsId, VolumeId};
use mdm_api::latency::{ClientTimes, ReadWrite};
use mdm_api::map::ClusterMap;
use mdm_api::nvme::{HostReport, TargetReport};
use mdm_net::admission::Strangers;
use sdc_client::io::IoId;
use sdc_client::runtime::{Client, Cluster, now};
use sdc_nvme::limits::{PROBE_MS, TICK_MS};
use sdc_nvme::target::{Action, ConnectionId, Event, SessionId, Target};
use sdc_volume::keys::Encryption;
use sdc_volume::link::IoReports;
use sdc_volume::volume::OpenVolume;
use tokio::task::AbortHandle;
use tokio::time::MissedTickBehavior;

use crate::connection::Output;
use crate::managers::Managers;
use crate::session;

/// Connections that have not been admitted. Linux opens the sockets of all its queues before it connects any.
pub(crate) const STRANGERS_MAX: usize = 2048;
const STRANGER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Server {
    pub(crate) managers: Managers,
    pub(crate) client: Client,
    pub(crate) encryption: Encryption,
    pub(crate) strangers: Arc<Strangers>,
    state: Mutex<State>,
}

pub(crate) struct State {
    pub(crate) core: Target,
    pub(crate) map: Arc<ClusterMap>,
    pub(crate) outputs: BTreeMap<ConnectionId, Output>,
    pub(crate) volumes: BTreeMap<SessionId, Arc<OpenVolume>>,
    /// The I/O counts of each host.
    pub(crate) hosts: BTreeMap<SdcId, IoReports>,
    pub(crate) listen_problem: Option<String>,
    sessions: BTreeMap<SessionId, AbortHandle>,
    commands: HashMap<IoId, AbortHandle>,
    actions: Vec<Action>,
}

impl Server {
    pub(crate) fn new(managers: Managers, client: Client, encryption: Encryption) -> anyhow::Result<Arc<Self>> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed)?;
        let state = State {
            core: Target::new(managers.sdt, &seed).with_keys(encryption.all_key_names().cloned().collect()),
            map: Arc::default(),
            outputs: BTreeMap::new(),
            volumes: BTreeMap::new(),
            hosts: BTreeMap::new(),
            listen_problem: None,
            sessions: BTreeMap::new(),
            commands: HashMap::new(),
            actions: Vec::new(),
        };
        let strangers = Strangers::new(STRANGERS_MAX, STRANGER_TIMEOUT);
        Ok(Arc::new(Self { managers, client, encryption, strangers, state: Mutex::new(state) }))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        // A panic ends the process.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn handle(self: &Arc<Self>, event: Event) {
        self.lock().handle(self, event);
    }

    pub(crate) async fn follow_map(self: Arc<Self>) {
        let mut maps = self.managers.link.map();
        loop {
            let map = maps.borrow_and_update().clone();
            self.lock().set_map(&self, map);
            if maps.changed().await.is_err() {
                return;
            }
        }
    }

    pub(crate) async fn tick(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.handle(Event::Tick);
        }
    }

    /// Returns when all hosts know that they must use other paths.
    pub(crate) async fn drain(self: Arc<Self>) {
        self.handle(Event::Stop);
        let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS / 10));
        while !self.lock().is_drained() {
            ticks.tick().await;
        }
    }

    async fn probe(self: Arc<Self>, sds: SdsId, address: String) {
        if let Ok(Ok(_)) =
            tokio::time::timeout(Duration::from_millis(PROBE_MS), mdm_net::resolve::connect(&address)).await
        {
            self.handle(Event::Reached(sds));
        }
    }

    /// Hands the core the result of a future.
    fn handle_later(self: &Arc<Self>, event: impl Future<Output = Event> + Send + 'static) -> AbortHandle {
        let server = self.clone();
        tokio::spawn(async move { server.handle(event.await) }).abort_handle()
    }
}

impl State {
    pub(crate) fn handle(&mut self, server: &Arc<Server>, event: Event) {
        if let Event::Done(id, _) = &event {
            self.commands.remove(id);
        }
        let mut actions = std::mem::take(&mut self.actions);
        self.core.step(now(), &self.map, event, &mut actions);
        actions.drain(..).for_each(|action| self.execute(server, action));
        self.actions = actions;
    }

    fn execute(&mut self, server: &Arc<Server>, action: Action) {
        match action {
            Action::Send(id, pdu) => self.outputs.get_mut(&id).map_or((), |output| output.send(pdu)),
            Action::Close(id) => self.outputs.get_mut(&id).into_iter().for_each(Output::close),
            Action::Admit(id) => self.outputs.get_mut(&id).into_iter().for_each(Output::admit),
            Action::Open(opening) => {
                _ = self.sessions.insert(opening.opener, server.handle_later(session::run(server.clone(), opening)))
            }
            Action::EndSession(id) => {
                self.sessions.remove(&id).inspect(AbortHandle::abort);
                self.volumes.remove(&id);
            }
            Action::Submit(session, id, work) => {
                let done = session::execute(self.volumes.get(&session).cloned(), work);
                self.commands.insert(id, server.handle_later(async move { Event::Done(id, done.await) }));
            }
            Action::Cancel(_, id) => _ = self.commands.remove(&id).inspect(AbortHandle::abort),
            Action::Reserve(id, command) => {
                let managers = server.managers.clone();
                server.handle_later(async move { Event::Reserved(id, managers.reserve(id, command).await) });
            }
            Action::Sync => {
                let managers = server.managers.clone();
                server.handle_later(async move { Event::Synced(managers.revision().await) });
            }
            Action::Probe(sds) => {
                for address in
                    self.map.sds(sds).into_iter().flat_map(|record| record.addresses_for(AddressRole::Clients))
                {
                    tokio::spawn(server.clone().probe(sds, address.clone()));
                }
            }
            Action::Info(text) => tracing::info!("{text}"),
            Action::Warning(text) if server.strangers.may_log() => tracing::warn!("{text}"),
            Action::Warning(text) => tracing::debug!("{text}"),
        }
    }

    fn set_map(&mut self, server: &Arc<Server>, map: Arc<ClusterMap>) {
        self.hosts.retain(|host, reports| {
            let unmapped = reports.metrics().io().into_keys().filter(|volume| map.mapping(*volume, *host).is_none());
            unmapped.for_each(|volume| reports.metrics().of_volume(volume).forget());
            map.sdc(*host).is_some()
        });
        self.map = map;
        self.handle(server, Event::Map);
    }

    pub(crate) fn report(&mut self) -> TargetReport {
        TargetReport { listen_problem: self.listen_problem.clone(), ..self.core.report(now(), &self.map) }
    }

    /// The I/O of each host since the last call. The times of a shared volume count for one of its hosts.
    pub(crate) fn take_io(&mut self, times: Vec<(VolumeId, ReadWrite<ClientTimes>)>) -> Vec<HostReport> {
        let (mut times, mut all) = (BTreeMap::from_iter(times), Vec::new());
        for (&host, reports) in &mut self.hosts {
            for mut io in reports.take() {
                io.times = io.volumes.iter().filter_map(|used| times.remove_entry(&used.volume)).collect();
                for (volume, own) in &mut io.times {
                    (own.reads.limited_us, own.writes.limited_us) = reports.metrics().take_limited_us(*volume);
                }
                all.push(HostReport { host, io });
            }
        }
        all
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.map.system().is_some() && self.listen_problem.is_none()
    }

    fn is_drained(&self) -> bool {
        self.core.is_drained() && self.outputs.values().all(Output::is_empty)
    }
}
