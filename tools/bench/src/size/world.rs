//! Passes virtual time, and carries messages between the manager, the servers and the client.

use anyhow::{Context, bail, ensure};
use mdm_api::control::Response;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdcId, SdsId, StoragePoolId};
use mdm_api::map::MapView;
use mdm_node::ConnectionId;
use sds_node::{Action, CommandFailure, Event, KnownDevice, Severity};

use super::Scale;
use super::client::Client;
use super::gauge::Gauge;
use super::operator::Setup;
use super::server::{Server, Work};
use crate::managers::manager::{Manager, TICK_MS};
use crate::managers::world::daemon;

/// Time passes in multiples of this. A turn, with the way of its messages, takes at least as long.
const GRAIN_NS: u64 = 50_000;
/// A wait has failed after this much virtual time, and so much more for each layer.
const STUCK_MS: u64 = 200_000;
const STUCK_MS_PER_LAYER: u64 = 5;

pub struct World {
    pub scale: Scale,
    /// For the servers that start next.
    pub setup: Setup,
    pub now: Nanos,
    pub manager: Manager,
    /// The administrator's connection.
    pub tool: ConnectionId,
    pub pool: StoragePoolId,
    pub sdc: SdcId,
    pub servers: Vec<Server>,
    pub client: Client,
    pub work: Work,
    pub gauge: Option<Gauge>,
}

impl World {
    /// Lets time pass until something holds. Returns the seconds that it took.
    pub fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> anyhow::Result<f64> {
        let began = self.now;
        let stuck = began.plus_ms(STUCK_MS + STUCK_MS_PER_LAYER * self.scale.layers);
        while !holds(self) {
            if self.now > stuck {
                let stores =
                    Vec::from_iter(self.servers.iter().filter_map(Server::node).map(|node| node.describe_stores()));
                bail!("after {} s it is not true that {what}; the stores: {stores:?}", self.now.ms_since(began) / 1000);
            }
            self.tick().with_context(|| format!("waiting until {what}"))?;
        }
        Ok(self.now.ms_since(began) as f64 / 1000.0)
    }

    pub fn pass(&mut self, ms: u64) -> anyhow::Result<()> {
        (0..ms / TICK_MS).try_for_each(|_| self.tick())
    }

    /// Measures the growth of memory from here on.
    pub fn start_gauge(&mut self) {
        self.gauge = None;
        self.gauge = Some(Gauge::start(disk_bytes(&self.servers)));
    }

    /// One period of the manager.
    fn tick(&mut self) -> anyhow::Result<()> {
        rig_sds::link(self.servers.iter_mut().filter_map(|server| Some(&mut server.process.as_mut()?.sds)));
        self.follow_manager()?;
        let end = self.manager.now.plus_ms(TICK_MS);
        while self.now.0 < end.0 {
            while self.client.deadline().0 <= self.now.0 {
                let (sds, request) = self.client.next_request(self.now, self.manager.state())?;
                self.send(sds, Event::ClientRequest { connection: 1, request });
            }
            for place in 0..self.servers.len() {
                self.run_server(place)?;
            }
            let due = self.servers.iter().fold(self.client.deadline().0, |due, server| due.min(server.deadline().0));
            self.now = Nanos(due.clamp(self.now.0 + 1, end.0).next_multiple_of(GRAIN_NS));
        }
        self.manager.tick()?;
        if let Some(gauge) = &mut self.gauge {
            gauge.sample(disk_bytes(&self.servers));
        }
        for server in &self.servers {
            let record = &self.manager.state().sds()[&server.id];
            let is_registered = server.node().is_some_and(|node| node.incarnation().is_some());
            ensure!(!is_registered || record.connected, "the healthy server {} was declared dead", record.name);
        }
        Ok(())
    }

    fn send(&mut self, to: SdsId, event: Event) {
        if let Some(server) = self.servers.iter_mut().find(|server| server.id == to) {
            server.send(event);
        }
    }

    /// Gives the servers the answers to their commands, and the present map.
    fn follow_manager(&mut self) -> anyhow::Result<()> {
        for server in &mut self.servers {
            let Some(process) = &mut server.process else { continue };
            let answered = Vec::from_iter(process.commands.extract_if(.., |asked, _| self.manager.is_answered(*asked)));
            for (asked, id) in answered {
                let result = match self.manager.answer(asked) {
                    Ok(Response::Command(answer)) => Ok(answer),
                    Ok(other) => bail!("unexpected answer {other:?}"),
                    Err(error) => Err(CommandFailure::Refused(error.downcast()?)),
                };
                process.sds.inbox.push_back(Event::CommandDone { id, result });
            }
            let state = self.manager.state();
            if process.revision < state.revision() {
                process.sds.inbox.push_back(Event::Delta(state.delta(MapView::Sds(server.id), process.revision)));
                process.revision = state.revision();
            }
        }
        Ok(())
    }

    fn run_server(&mut self, place: usize) -> anyhow::Result<()> {
        let process = self.servers[place].process.as_mut();
        let Some(process) = process.filter(|process| process.busy_until.0 <= self.now.0) else { return Ok(()) };
        let connection = process.connection;
        for action in std::mem::take(&mut process.actions) {
            self.carry_out(place, action)?;
        }
        let server = &mut self.servers[place];
        if server.deadline().0 <= self.now.0
            && let Some(heartbeat) = server.turn(self.now, &mut self.work)
        {
            self.manager.feed(vec![mdm_node::Event::Heartbeat { connection, heartbeat: Box::new(heartbeat) }])?;
            server.send(Event::ManagerTime { wall_s: self.manager.wall_s() });
            server.send(Event::ProbePeers(std::mem::take(&mut self.manager.probe)));
        }
        Ok(())
    }

    fn carry_out(&mut self, place: usize, action: Action) -> anyhow::Result<()> {
        let server = &mut self.servers[place];
        let sds = server.id;
        let process = server.process.as_mut().context("a stopped server acts")?;
        let incarnation = process.sds.node.incarnation().unwrap_or_default();
        let Some(action) = process.sds.carry_out(action) else { return Ok(()) };
        match action {
            Action::Disk { requests, .. } => requests.into_iter().for_each(|one| server.disk.submit(self.now, one)),
            Action::SendPeer { sds: to, frame } => {
                self.send(to, Event::PeerFrame { sds, incarnation, frame });
            }
            Action::SendPeerBatch { sds: to, batch } => {
                self.send(to, Event::PeerBatch { sds, incarnation, batch });
            }
            Action::Reply { reply, .. } => self.client.take_reply(self.now, reply)?,
            Action::OpenDevice { device, path } => {
                server.device = Some(KnownDevice { device, path });
                server.send(Event::DeviceOpened { device, result: Ok(server.disk.geometry.size_bytes) });
            }
            Action::CloseDevice { .. } => server.disk.cut(),
            Action::Command { id, command } => {
                process.commands.insert(self.manager.ask(process.connection, daemon(command))?, id);
            }
            Action::Opened { handle, .. } => {
                self.client.handles.insert(sds, handle);
            }
            Action::Notice(notice) => ensure!(notice.severity != Severity::Error, "sds{place}: {notice}"),
            other => bail!("sds{place}: {other:?}"),
        }
        Ok(())
    }
}

fn disk_bytes(servers: &[Server]) -> u64 {
    servers.iter().map(|server| server.disk.medium.backing.heap_bytes() as u64).sum()
}
