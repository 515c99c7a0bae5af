//! Creates the synthetic system by the commands that an administrator and the daemons would send.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail};
use mdm_api::coding::{CodingChoice, CodingCommand, Scheme};
use mdm_api::command::{AdminCommand, CommandAnswer, DaemonCommand, ObjectRef};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::epoch::Revision;
use mdm_api::ids::{Guid, ProcessIncarnation, SdcId, SdsId, StoragePoolId, VolumeId};
use mdm_api::map::MapView;
use mdm_api::model::{AccessMode, Limits};
use mdm_node::Event;

use super::Size;
use super::daemons::{Client, News, Server, batches_ms};
use super::manager::Manager;
use super::world::{World, admin, created, daemon, presented};

const VOLUME_BYTES: u64 = 100 << 30;

pub fn by_id(id: u64) -> ObjectRef {
    ObjectRef(format!("{id:016x}"))
}

pub fn add_volume(name: String, pool: StoragePoolId) -> AdminCommand {
    AdminCommand::AddVolume {
        name,
        storage_pool: Some(by_id(pool.0)),
        size_bytes: VOLUME_BYTES,
        labels: BTreeMap::new(),
    }
}

pub fn map_volume(volume: VolumeId, sdc: SdcId) -> AdminCommand {
    let (access, limits) = (AccessMode::ReadWrite, Limits::default());
    AdminCommand::MapVolume { volume: by_id(volume.0), sdc: by_id(sdc.0), access, limits, allow_multiple: false }
}

impl World {
    /// Each server has its devices in one pool.
    pub fn build(size: &Size) -> anyhow::Result<Self> {
        let mut manager = Manager::start()?;
        let tool = manager.connect(PeerRole::Tool)?;
        manager.call(tool, |_| Request::Login { user: "admin".to_owned(), password: rig_mdm::PASSWORD.to_owned() })?;
        manager.call(tool, admin(AdminCommand::AddProtectionDomain { name: "domain".to_owned() }))?;
        let mut pools = Vec::new();
        for number in 0..size.pools {
            let (name, pg_count) = (format!("pool{number}"), size.groups / size.pools);
            let copies = size.rows.map_or(2, |scheme| <(u8, u8)>::from(scheme).1 + 1);
            let add = AdminCommand::AddStoragePool { name, protection_domain: None, copies, min_isr: 0, pg_count };
            pools.push(StoragePoolId(created(manager.call(tool, admin(add))?)?));
        }
        let (trees, servers, clients) = (vec![Vec::new(); pools.len()], Vec::new(), Vec::new());
        let (news, asked_at) = (News::default(), Revision(0));
        let mut world = Self { manager, tool, pools, trees, servers, clients, copies_end: false, news, asked_at };
        (0..size.servers).try_for_each(|_| world.add_server(size.devices))?;
        // One without devices, for the cell `delta`.
        world.add_server(0)?;
        (0..size.clients).try_for_each(|number| world.add_client(number))?;
        (0..size.volumes as usize).try_for_each(|number| world.add_mapped_volume(number))?;
        world.find_partners();
        world.fill_volumes()?;
        size.rows.map_or(Ok(()), |scheme| world.add_rows(scheme))?;
        let servers = world.servers.iter().map(|server| (server.connection, MapView::Sds(server.id)));
        let clients = world.clients.iter().map(|client| (client.connection, MapView::Sdc(client.id)));
        let have = world.state().revision();
        let follows = servers.chain(clients).map(|(connection, view)| Event::Follow { connection, view, have });
        world.manager.feed(follows.collect())?;
        Ok(world)
    }

    /// Sets the scheme of all pools, and waits for the rows of their groups.
    fn add_rows(&mut self, scheme: Scheme) -> anyhow::Result<()> {
        let set = |pool: &StoragePoolId| {
            let (storage_pool, choice) = (by_id(pool.0), Some(CodingChoice::Scheme(scheme)));
            AdminCommand::Coding(CodingCommand::Set {
                storage_pool,
                choice,
                code_after_s: None,
                accepts_no_spare: false,
            })
        };
        self.run_all(Vec::from_iter(self.pools.iter().map(set)))?;
        let has_rows = |world: &Self| world.state().pgs().values().all(|record| record.config.target_row().is_some());
        self.until("all groups have a row", has_rows).map(drop)
    }

    fn add_server(&mut self, devices: u32) -> anyhow::Result<()> {
        let place = self.servers.len();
        let (name, addresses) = (format!("sds{place}"), vec![format!("sds{place}.example:7072")]);
        let add = AdminCommand::AddSds { name, protection_domain: None, fault_set: None, addresses };
        let id = SdsId(created(self.manager.call(self.tool, admin(add))?)?);
        let (connection, pool) = (self.manager.connect(PeerRole::Sds(id))?, place % self.pools.len());
        self.servers.push(Server {
            id,
            connection,
            starts: 0,
            incarnation: ProcessIncarnation::default(),
            devices: Vec::new(),
            pool,
            partners: Vec::new(),
            is_silent: false,
        });
        self.register(place)?;
        for number in 0..devices {
            let (storage_pool, path) = (Some(by_id(self.pools[pool].0)), format!("/dev/nvme{number}n1"));
            let asked = self
                .manager
                .ask(self.tool, admin(AdminCommand::AddDevice { name: None, sds: by_id(id.0), storage_pool, path }))?;
            if self.manager.is_answered(asked) {
                bail!("cannot add a device: {:?}", self.manager.answer(asked)?);
            }
            let device = self.state().devices().values().rfind(|device| device.sds == id).context("no device")?.id;
            let incarnation = self.servers[place].incarnation;
            let ready = DaemonCommand::DeviceReady { sds: id, incarnation, device: presented(self.state(), device)? };
            self.manager.call(connection, daemon(ready))?;
            self.manager.answer(asked)?;
            self.servers[place].devices.push(device);
        }
        Ok(())
    }

    fn add_client(&mut self, number: u32) -> anyhow::Result<()> {
        let add = AdminCommand::AddSdc {
            guid: Guid((u128::from(number) + 1).to_be_bytes()),
            name: Some(format!("sdc{number}")),
        };
        let id = SdcId(created(self.manager.call(self.tool, admin(add))?)?);
        let connection = self.manager.connect(PeerRole::Sdc(id))?;
        self.clients.push(Client { id, connection, volumes: Vec::new() });
        Ok(())
    }

    fn add_mapped_volume(&mut self, number: usize) -> anyhow::Result<()> {
        let add = add_volume(format!("volume{number}"), self.pools[number % self.pools.len()]);
        // The first volume of a pool waits for its groups.
        let added = self.run_all([add])?.pop().context("there is no answer")?;
        let volume = VolumeId(created(added)?);
        let place = number % self.clients.len();
        self.manager.call(self.tool, admin(map_volume(volume, self.clients[place].id)))?;
        self.clients[place].volumes.push(volume);
        self.open(volume, place)
    }

    /// The client at this place opens a volume that is mapped to it.
    pub fn open(&mut self, volume: VolumeId, place: usize) -> anyhow::Result<()> {
        let Client { id: sdc, connection, .. } = self.clients[place];
        match self.manager.call(connection, daemon(DaemonCommand::OpenMapping { volume, sdc, opener: 1 }))? {
            Response::Command(CommandAnswer::Opened { .. }) => Ok(()),
            other => bail!("unexpected answer {other:?}"),
        }
    }

    fn find_partners(&mut self) {
        let state = self.manager.state();
        let mut partners: BTreeMap<SdsId, BTreeSet<SdsId>> = BTreeMap::new();
        for record in state.pgs().values() {
            let servers: Vec<SdsId> = record.members().filter_map(|device| Some(state.sds_of(device)?.id)).collect();
            for own in &servers {
                partners.entry(*own).or_default().extend(servers.iter().filter(|other| *other != own));
            }
        }
        for server in &mut self.servers {
            server.partners = partners.remove(&server.id).into_iter().flatten().collect();
        }
    }

    /// Every server reports that all volumes of its pool have data on it.
    fn fill_volumes(&mut self) -> anyhow::Result<()> {
        for (pool, trees) in self.pools.iter().zip(&mut self.trees) {
            trees.extend(
                self.manager
                    .state()
                    .volumes()
                    .values()
                    .filter(|volume| volume.pool == *pool)
                    .map(|volume| volume.vtree),
            );
            trees.sort_unstable();
        }
        self.news = News::of(self.state());
        for place in 0..self.servers.len() {
            let server = &self.servers[place];
            let batches = batches_ms(&self.trees[server.pool]).map(|within_ms| self.heartbeat(server, &[], within_ms));
            self.manager.feed(batches.collect())?;
        }
        Ok(())
    }
}
