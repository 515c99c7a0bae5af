//! What an operator does to the system: sets it up, starts and kills servers, and manages volumes.

use anyhow::{Context, bail};
use mdm_api::command::{AdminCommand, DaemonCommand, NewSnapshot, Query, QueryAnswer};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::ids::{Guid, SdcId, SdsId, StoragePoolId};
use mdm_api::model::Volume;
use mdm_api::ticket::client_proof;
use mdm_node::ConnectionId;
use rig_mdm::SYSTEM;
use sds_node::{ClientOpen, Event, MemoryLimits, Node, Settings};

use super::Scale;
use super::client::{Client, GROUPS, Load};
use super::disk::{Disk, Speed};
use super::fill::{Family, fill, mirror};
use super::server::{Process, Server, Work};
use super::world::World;
use crate::managers::build::{by_id, map_volume};
use crate::managers::manager::Manager;
use crate::managers::world::{RESTART_MS, admin, created, daemon};

/// The settings of servers that cases change.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct Setup {
    pub memory: MemoryLimits,
    pub scrub_period_ms: u64,
    /// No entries are kept for a server that is away, as if it were away for long.
    pub retains_nothing: bool,
}

impl World {
    /// A pool of two copies, without servers.
    pub fn new(scale: Scale) -> anyhow::Result<Self> {
        let mut manager = Manager::start()?;
        let tool = manager.connect(PeerRole::Tool)?;
        manager.call(tool, |_| Request::Login { user: "admin".to_owned(), password: rig_mdm::PASSWORD.to_owned() })?;
        let mut add = |command| created(manager.call(tool, admin(command))?);
        add(AdminCommand::AddProtectionDomain { name: "domain".to_owned() })?;
        let name = "pool".to_owned();
        let pool =
            AdminCommand::AddStoragePool { name, protection_domain: None, copies: 2, min_isr: 1, pg_count: GROUPS };
        Ok(Self {
            pool: StoragePoolId(add(pool)?),
            sdc: SdcId(add(AdminCommand::AddSdc { guid: Guid([1; 16]), name: None })?),
            scale,
            setup: Setup::default(),
            now: manager.now,
            manager,
            tool,
            servers: Vec::new(),
            client: Client::default(),
            work: Work::default(),
            gauge: None,
        })
    }

    fn call(&mut self, connection: ConnectionId, request: impl FnOnce(u128) -> Request) -> anyhow::Result<Response> {
        let asked = self.manager.ask(connection, request)?;
        self.until("the manager has answered", |world| world.manager.is_answered(asked))?;
        self.manager.answer(asked)
    }

    pub fn command(&mut self, command: AdminCommand) -> anyhow::Result<Response> {
        self.call(self.tool, admin(command))
    }

    /// Adds servers with one disk each, until there are so many.
    pub fn grow_to(&mut self, servers: usize) -> anyhow::Result<()> {
        for place in self.servers.len()..servers {
            let name = format!("sds{place}");
            let addresses = vec![format!("{name}.example:7072")];
            let add = AdminCommand::AddSds { name, protection_domain: None, fault_set: None, addresses };
            let id = SdsId(created(self.command(add)?)?);
            let disk = Disk::blank(self.scale.disk_bytes, self.scale.journal_bytes)?;
            self.servers.push(Server { id, disk, device: None, process: None });
            self.start(&[place])?;
            let path = "/dev/nvme0n1".to_owned();
            self.command(AdminCommand::AddDevice { name: None, sds: by_id(id.0), storage_pool: None, path })?;
        }
        Ok(())
    }

    /// Returns when the servers have opened their disks and registered. They have no connections to others yet.
    pub fn start(&mut self, places: &[usize]) -> anyhow::Result<()> {
        for place in places {
            let server = &mut self.servers[*place];
            let connection = self.manager.connect(PeerRole::Sds(server.id))?;
            let settings = Settings {
                journal_bytes: Some(self.scale.journal_bytes),
                scrub_period_ms: self.setup.scrub_period_ms,
                retained_bytes: if self.setup.retains_nothing { 0 } else { sds_node::limits::RETAINED_BYTES },
                ..rig_sds::settings(SYSTEM, server.id, connection.0)
            };
            let mut sds = rig_sds::Process::start(settings, Vec::from_iter(server.device.clone()));
            sds.node.set_memory_limits(self.setup.memory);
            server.process = Some(Process::new(sds, connection));
        }
        let is_up = |server: &Server| {
            server.node().is_some_and(Node::is_current) && server.device.is_some() == server.store().is_some()
        };
        self.until("the servers are up", |world| places.iter().all(|place| is_up(&world.servers[*place])))?;
        Ok(())
    }

    pub fn kill(&mut self, places: &[usize]) -> anyhow::Result<()> {
        for place in places {
            let server = &mut self.servers[*place];
            let sds = server.id;
            let connection = server.process.take().context("the server is not running")?.connection;
            server.disk.cut();
            for other in self.servers.iter_mut().filter_map(|other| other.process.as_mut()) {
                other.sds.reset(sds);
            }
            self.manager.feed(vec![mdm_node::Event::Disconnected { connection, was_reset: true }])?;
        }
        self.pass(RESTART_MS)
    }

    /// Kills the first two servers, does something, and starts them again.
    pub fn restart(&mut self, meanwhile: impl FnOnce(&mut Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.kill(&[0, 1])?;
        meanwhile(self)?;
        self.start(&[0, 1])?;
        self.heal()
    }

    /// Restarts the servers if they have other settings.
    pub fn set_up(&mut self, setup: Setup) -> anyhow::Result<()> {
        let is_same = std::mem::replace(&mut self.setup, setup) == setup;
        if is_same { Ok(()) } else { self.restart(|_| Ok(())) }
    }

    /// While the servers are stopped.
    pub fn fill(&mut self, families: &[Family]) -> anyhow::Result<()> {
        let [first, second] = self.servers.as_mut_slice() else { bail!("only two servers can be filled") };
        fill(&mut first.disk, self.manager.state(), families)?;
        mirror(&first.disk, &mut second.disk)
    }

    pub fn set_speed(&mut self, speed: Speed) {
        self.servers.iter_mut().for_each(|server| server.disk.speed = speed);
    }

    pub fn is_serving(&self) -> bool {
        self.servers.iter().filter_map(Server::node).flat_map(Node::leaders).count() == GROUPS as usize
    }

    /// Waits until every group serves, and has its two copies.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        self.until("all groups are whole", |world| {
            let mut configs = world.manager.state().pgs().values().map(|record| &record.config);
            configs.all(|config| config.isr.len() == 2 && config.learners.is_empty()) && world.is_serving()
        })?;
        Ok(())
    }

    pub fn volume(&self, name: &str) -> anyhow::Result<Volume> {
        let mut volumes = self.manager.state().volumes().values();
        volumes.find(|volume| volume.name == name).cloned().with_context(|| format!("there is no volume {name}"))
    }

    pub fn add_volume(&mut self, name: &str) -> anyhow::Result<Volume> {
        let labels = Default::default();
        self.command(AdminCommand::AddVolume {
            name: name.into(),
            storage_pool: None,
            size_bytes: self.scale.disk_bytes / 8 * 7,
            labels,
        })?;
        self.heal()?;
        self.volume(name)
    }

    /// The name of a snapshot is that of its volume and a number.
    pub fn add_snapshot(&mut self, volume: &str, number: u64) -> anyhow::Result<()> {
        let name = format!("{volume}{number}");
        let snapshots = vec![NewSnapshot { volume: volume.into(), name, labels: Default::default() }];
        self.command(AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: true })?;
        Ok(())
    }

    pub fn remove_volume(&mut self, name: &str) -> anyhow::Result<()> {
        self.command(AdminCommand::RemoveVolume { volume: name.into(), only_snapshot: false })?;
        Ok(())
    }

    /// What the manager shows as the space of a volume with its snapshots.
    pub fn shown_bytes(&mut self, name: &str) -> anyhow::Result<u64> {
        let id = self.volume(name)?.id;
        let Response::Query(QueryAnswer::System(view)) = self.call(self.tool, |_| Request::Query(Query::System))?
        else {
            bail!("the manager did not show the system");
        };
        Ok(view.volume_use.iter().find(|used| used.volume == id).map_or(0, |used| used.tree_bytes))
    }

    /// The client opens a volume at all running servers.
    pub fn attach(&mut self, name: &str) -> anyhow::Result<()> {
        let volume = self.volume(name)?.id;
        let sdc = self.sdc;
        if !self.manager.state().mappings().contains_key(&(volume, sdc)) {
            self.command(map_volume(volume, sdc))?;
        }
        let connection = self.manager.connect(PeerRole::Sdc(sdc))?;
        let opener = connection.0;
        self.call(connection, daemon(DaemonCommand::OpenMapping { volume, sdc, opener }))?;
        let Response::Credential(credential) = self.call(connection, |_| Request::Credential { volume, opener })?
        else {
            bail!("the manager gave no credential");
        };
        self.manager.feed(vec![mdm_node::Event::Disconnected { connection, was_reset: false }])?;
        self.client = Client::new(volume);
        let nonce = [1; 32];
        for server in &mut self.servers {
            server.send(Event::ClientOpen(ClientOpen {
                connection: 1,
                sdc,
                request: 1,
                ticket: credential.ticket.clone(),
                proof: client_proof(&credential.secret, &credential.ticket, server.id, &nonce, &nonce),
                server_nonce: nonce,
                client_nonce: nonce,
                now_s: self.manager.wall_s(),
            }));
        }
        let running = self.servers.iter().filter_map(Server::node).count();
        self.until("the volume is open", |world| world.client.handles.len() == running)?;
        Ok(())
    }

    /// Runs a load to its end, in place of the present one.
    pub fn run(&mut self, load: Load) -> anyhow::Result<()> {
        self.client.begin(self.now, load);
        self.until("the client is done", |world| world.client.is_done())?;
        Ok(())
    }
}
