//! Who is where, and how a cluster comes about: by the commands that people give.

use std::collections::BTreeMap;

use mdm_api::capacity::Compress;
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef};
use mdm_api::control::LOG_RULES;
use mdm_api::copies::{DECIDE_LATER, default_copies};
use mdm_api::ids::{DeviceId, MdmId, SdcId, SdsId, SdtId, SystemId, VolumeId};
use mdm_api::model::{AccessMode, Limits};
use mdm_node::{CreateSystem, first_mdm_id};
use mdm_raft::StoreId;

use crate::clock::{MS, SECOND};
use crate::disk::Disk;
use crate::faults::capacity::compress_command;
use crate::host::Host;
use crate::host::mdm::{Birth, MdmHost};
use crate::host::operator::Operator;
use crate::host::sdc::SdcHost;
use crate::host::sds::{SdsHost, Slot};
use crate::host::volume::Volume;
use crate::layouts::{local_by_default, striped_volume};
use crate::net::NodeId;
use crate::plan::{Fault, Plan};
use crate::world::World;

/// The system's id, unless there are two.
pub const SYSTEM: SystemId = SystemId(0x0a51_1a2b_3c4d_5e6f);

#[derive(Clone, Debug, Default)]
pub struct Directory {
    /// Hosts of the metadata manager.
    pub mdm_nodes: Vec<NodeId>,
    /// Hosts of data servers.
    pub sds_nodes: Vec<NodeId>,
    /// Hosts of data clients.
    pub sdc_nodes: Vec<NodeId>,
    /// Where the people sit.
    pub operator: NodeId,
    /// Members by id.
    pub mdm_ids: BTreeMap<MdmId, NodeId>,
    /// Servers by id.
    pub sds_ids: BTreeMap<SdsId, NodeId>,
    /// Clients by id.
    pub sdc_ids: BTreeMap<SdcId, NodeId>,
    /// NVMe targets by id.
    pub sdt_ids: BTreeMap<SdtId, NodeId>,
    /// It is among the clients too.
    pub nvme_host: Option<NodeId>,
    /// Where servers can be called at present.
    pub addresses: BTreeMap<String, NodeId>,
    /// Volumes by their place in the plan.
    pub volumes: Vec<VolumeId>,
    /// Devices, where they were put.
    pub devices: BTreeMap<DeviceId, (NodeId, usize)>,
    /// Mappings, as they are meant to be.
    pub mappings: Vec<(VolumeId, SdcId)>,
    /// Places of volumes that were given away.
    pub places: u8,
    /// Clients give load.
    pub load: bool,
}

impl Directory {
    pub fn sdt_nodes(&self) -> Vec<NodeId> {
        self.sdt_ids.values().copied().collect()
    }

    /// The host that has one of these addresses.
    pub fn called(&self, addresses: &[String]) -> Option<NodeId> {
        addresses.iter().find_map(|address| self.addresses.get(address).copied())
    }

    /// The address of a server.
    pub fn address_of(&self, node: NodeId) -> String {
        let found = self.addresses.iter().find(|(_, at)| **at == node);
        found.map(|(address, _)| address.clone()).unwrap_or_default()
    }
}

/// The hosts of a plan, without anything on them.
pub fn hosts(world: &mut World) {
    let plan = world.core.plan.clone();
    let core = &mut world.core;
    for _ in 0..plan.mdms {
        let node = world.hosts.len();
        core.directory.mdm_nodes.push(node);
        let mut host = MdmHost::new(node, plan.system, core.rng.fork());
        host.doubles_ppm = plan.doubles_ppm;
        world.hosts.push(Host::Mdm(Box::new(host)));
    }
    for _ in 0..plan.sds {
        let node = world.hosts.len();
        core.directory.sds_nodes.push(node);
        let machine = plan.machine_of(node);
        core.directory.addresses.insert(format!("h{machine}:{}", 7000 + node - machine), node);
        let slot = |index: usize, rng| Slot::new(format!("/dev/d{index}"), Disk::new(plan.device_bytes, rng));
        let slots = (0..plan.devices).map(|index| slot(index, core.rng.fork())).collect();
        world.hosts.push(Host::Sds(Box::new(SdsHost::new(node, plan.system, slots, core.rng.fork()))));
    }
    for place in 0..plan.sdcs {
        let node = world.hosts.len();
        core.directory.sdc_nodes.push(node);
        let mut host = SdcHost::new(node, plan.system, core.rng.fork());
        host.local_server = core.directory.sds_nodes.get(place).copied().filter(|_| plan.local_reads);
        world.hosts.push(Host::Sdc(Box::new(host)));
    }
    core.directory.operator = world.hosts.len();
    world.hosts.push(Host::Operator(Box::new(Operator::new(world.hosts.len()))));
}

/// Builds the cluster; an error says which command failed.
pub fn build(world: &mut World) -> Result<(), String> {
    let plan = world.core.plan.clone();
    members(world)?;
    // TLS is in the daemons' shells, which the simulator replaces.
    let transport = mdm_api::model::Transport::Crc;
    command(world, AdminCommand::AddProtectionDomainWith { name: "pd".to_owned(), transport })?;
    let (mut copies, mut min_isr, pg_count) = (plan.copies, plan.min_isr, plan.pg_count);
    if plan.decides_late && copies == default_copies(plan.fault_units()) {
        min_isr = if min_isr == copies - 1 { 0 } else { min_isr };
        copies = DECIDE_LATER;
    }
    for name in pools(&plan).iter().map(ToString::to_string) {
        command(world, AdminCommand::AddStoragePool { name, protection_domain: None, copies, min_isr, pg_count })?;
    }
    for pool in pools(&plan).iter().filter(|_| plan.hard_disks) {
        let (storage_pool, media) = ((*pool).into(), Some(mdm_api::health::Media::Hdd));
        let set = AdminCommand::ConfigureStoragePool {
            storage_pool,
            copies: 0,
            min_isr: 0,
            rebuild: None,
            media,
            discard: None,
            compress: None,
            pack_after_s: None,
            layout: None,
            accepts_no_spare: false,
        };
        command(world, set)?;
    }
    servers(world)?;
    if world.core.plan.faults.contains(&crate::plan::Fault::ShareFaultSet) {
        command(
            world,
            AdminCommand::AddFaultSet { name: crate::faults::hardware::FAULT_SET.to_owned(), protection_domain: None },
        )?;
    }
    for (place, node) in world.core.directory.sdc_nodes.clone().into_iter().enumerate() {
        let Host::Sdc(host) = &world.hosts[node] else { continue };
        let add = AdminCommand::AddSdc { guid: host.guid, name: Some(format!("sdc{place}")) };
        let id = SdcId(object(command(world, add)?)?);
        world.core.directory.sdc_ids.insert(id, node);
        if let Host::Sdc(host) = &mut world.hosts[node] {
            host.id = Some(id);
        }
    }
    if plan.rooms.is_some_and(|rooms| !rooms.are_named_late) {
        world.name_rooms()?;
    }
    if plan.faults.contains(&Fault::Pack) {
        world.core.history.is_compressible = true;
        command(world, compress_command(Compress::Cold))?;
    }
    world.begin_coding()?;
    world.core.directory.places = plan.volumes as u8;
    for place in 0..plan.volumes {
        let size_bytes = plan.chunks << 20;
        let pool = Some(pools(&plan)[usize::from(plan.has_second_pool && place + 1 == plan.volumes)].into());
        let add = match place == 0 && plan.faults.contains(&Fault::Thick) {
            true => striped_volume("v0", pool, size_bytes).thick_if(true),
            false => plan.add_volume(&format!("v{place}"), pool, size_bytes),
        };
        let CommandAnswer::Volume { id, .. } = command(world, add)? else { return Err("no volume".to_owned()) };
        world.core.directory.volumes.push(id);
        // Some volumes are shared.
        let clients: Vec<SdcId> = world.core.directory.sdc_ids.keys().copied().collect();
        let first = place % clients.len();
        let shared = clients.len() > 1 && world.core.rng.one_in(plan.shares);
        for client in 0..if shared { 2 } else { 1 } {
            let sdc = clients[(first + client) % clients.len()];
            map(world, id, place as u8, sdc)?;
        }
    }
    if plan.layouts.has_local_default() {
        command(world, local_by_default(pools(&plan)[0]))?;
    }
    let is_planned = |pool: &mdm_api::model::StoragePool| {
        (pool.copies, pool.min_isr, pool.undecided) == (plan.copies, plan.min_isr, None)
    };
    let pools = world.state().into_iter().flat_map(|state| state.storage_pools().values());
    if let Some(pool) = pools.filter(|_| plan.decides_late).find(|pool| !is_planned(pool)) {
        return Err(format!("a pool with volumes has not decided as planned: {pool:?}"));
    }
    if plan.faults.contains(&crate::plan::Fault::NvmeHost) {
        world.add_nvme_host()?;
    }
    for node in world.core.directory.sdc_nodes.clone() {
        world.start(node);
    }
    Ok(())
}

fn addresses(node: NodeId) -> (String, String) {
    (format!("h{node}:6611"), format!("h{node}:9011"))
}

/// The command that creates the system, with its first manager on that host.
pub fn new_system(system: SystemId, mdm_name: &str, node: NodeId, store: u64) -> CreateSystem {
    let (mdm_address, mdm_peer_address) = addresses(node);
    CreateSystem {
        system,
        name: "simulated".to_owned(),
        authority_certificate_pem: "certificate".to_owned(),
        authority_key_pem: "key".to_owned(),
        mdm_name: mdm_name.to_owned(),
        mdm_address,
        mdm_peer_address,
        mdm_store_id: store,
        admin_password_hash: "hash".to_owned(),
        join_token_hash: [0; 32],
        log_rules: LOG_RULES,
    }
}

fn members(world: &mut World) -> Result<(), String> {
    let nodes = world.core.directory.mdm_nodes.clone();
    for (place, node) in nodes.iter().copied().enumerate() {
        let store = 100 + place as u64;
        let (mdm_address, mdm_peer_address) = addresses(node);
        let (id, birth) = if place == 0 {
            let create = new_system(world.core.plan.system, "mdm0", node, store);
            (first_mdm_id(create.system), Birth::Create(Box::new(create)))
        } else {
            let add = AdminCommand::AddMdm {
                name: format!("mdm{place}"),
                role: mdm_api::model::MdmRole::Manager,
                address: mdm_address,
                peer_address: mdm_peer_address,
                store_id: store,
            };
            (MdmId(object(command(world, add)?)?), Birth::Join(StoreId(store)))
        };
        world.core.directory.mdm_ids.insert(id, node);
        if let Host::Mdm(host) = &mut world.hosts[node] {
            (host.id, host.birth) = (Some(id), Some(birth));
        }
        world.start(node);
        let votes =
            |world: &World| world.state().is_some_and(|state| state.mdms().get(&id).is_some_and(|mdm| mdm.voter));
        world.run_until(60 * SECOND, votes).then_some(()).ok_or(format!("member {place} does not vote"))?;
    }
    Ok(())
}

impl World {
    /// A member whose log was wiped is taken out and added again under a new id, as people do.
    pub fn replace_wiped_member(&mut self) -> Result<(), String> {
        let wiped = |world: &Self, node: NodeId| matches!(&world.hosts[node], Host::Mdm(host) if host.is_wiped);
        let nodes = self.core.directory.mdm_nodes.clone();
        let Some((place, node)) = nodes.into_iter().enumerate().find(|(_, node)| wiped(self, *node)) else {
            return Ok(());
        };
        let old = self.core.directory.mdm_ids.iter().find(|(_, other)| **other == node).map(|(id, _)| *id);
        let Some(old) = old else { return Ok(()) };
        let remove = || AdminCommand::RemoveMdm { mdm: ObjectRef(old.to_string()) };
        // Refused for as long as another member is away, too.
        let mut removed = command(self, remove());
        for _ in 0..60 {
            if removed.is_ok() || self.run_until(SECOND, |world| world.core.watch.failure.is_some()) {
                break;
            }
            removed = command(self, remove());
        }
        removed?;
        self.crash(node, false);
        let store = 200 + place as u64;
        let add = AdminCommand::AddMdm {
            name: format!("new{place}"),
            role: mdm_api::model::MdmRole::Manager,
            address: format!("h{node}:6611"),
            peer_address: format!("h{node}:9011"),
            store_id: store,
        };
        let id = MdmId(object(command(self, add)?)?);
        self.core.directory.mdm_ids.remove(&old);
        self.core.directory.mdm_ids.insert(id, node);
        if let Host::Mdm(host) = &mut self.hosts[node] {
            host.wipe(StoreId(store));
            (host.id, host.is_wiped) = (Some(id), false);
        }
        self.start(node);
        let votes =
            |world: &Self| world.state().is_some_and(|state| state.mdms().get(&id).is_some_and(|mdm| mdm.voter));
        let is_done = self.run_until(60 * SECOND, votes) || self.core.watch.failure.is_some();
        is_done.then_some(()).ok_or_else(|| "liveness: the new member does not vote".to_owned())
    }
}

fn servers(world: &mut World) -> Result<(), String> {
    let plan = world.core.plan.clone();
    let nodes = world.core.directory.sds_nodes.clone();
    for place in 0..nodes.len() {
        add_server(world, place)?;
    }
    for index in 0..plan.devices {
        for place in 0..nodes.len() {
            add_device_to(world, place, index, pools(&plan)[index * usize::from(plan.has_second_pool)].into())?;
        }
    }
    Ok(())
}

/// Adds the server that is at a place of the directory, and starts it.
pub fn add_server(world: &mut World, place: usize) -> Result<(), String> {
    let node = world.core.directory.sds_nodes[place];
    let kind = if world.core.plan.shares_hosts { "host" } else { "room" };
    let fault_set = world.core.plan.has_fault_sets.then(|| format!("{kind}{}", place / 2));
    if let Some(name) = fault_set.clone().filter(|_| place.is_multiple_of(2)) {
        command(world, AdminCommand::AddFaultSet { name, protection_domain: None })?;
    }
    let add = AdminCommand::AddSds {
        name: format!("sds{place}"),
        protection_domain: None,
        fault_set: fault_set.map(ObjectRef),
        addresses: vec![world.core.directory.address_of(node)],
    };
    let id = SdsId(object(command(world, add)?)?);
    world.core.directory.sds_ids.insert(id, node);
    if let Host::Sds(host) = &mut world.hosts[node] {
        host.id = Some(id);
    }
    world.start(node);
    Ok(())
}

/// Adds the device that is at a place of a server.
pub fn add_device(world: &mut World, place: usize, slot: usize) -> Result<DeviceId, String> {
    add_device_to(world, place, slot, "pool".into())
}

/// The names of a plan's pools.
pub(crate) fn pools(plan: &Plan) -> &'static [&'static str] {
    if plan.has_second_pool { &["pool", "second"] } else { &["pool"] }
}

pub(crate) fn add_device_to(world: &mut World, place: usize, slot: usize, pool: ObjectRef) -> Result<DeviceId, String> {
    let node = world.core.directory.sds_nodes[place];
    let path = match &world.hosts[node] {
        Host::Sds(host) => host.slots[slot].path.clone(),
        _ => return Err("no server there".to_owned()),
    };
    let sds = ObjectRef(format!("sds{place}"));
    let add = AdminCommand::AddDevice { name: None, sds, storage_pool: Some(pool), path };
    let CommandAnswer::DeviceRecorded { id, .. } = command(world, add)? else { return Err("no device".to_owned()) };
    world.core.directory.devices.insert(id, (node, slot));
    Ok(id)
}

pub(crate) fn map(world: &mut World, volume: VolumeId, place: u8, sdc: SdcId) -> Result<(), String> {
    command(world, map_command(volume, sdc))?;
    world.core.directory.mappings.push((volume, sdc));
    let node = world.core.directory.sdc_ids[&sdc];
    let (workers, rng) = (world.core.plan.workers, world.core.rng.fork());
    if let Host::Sdc(host) = &mut world.hosts[node] {
        host.volumes.push(Volume::new(volume, place, workers, rng));
    }
    Ok(())
}

/// Maps a volume to a client.
pub fn map_command(volume: VolumeId, sdc: SdcId) -> AdminCommand {
    AdminCommand::MapVolume {
        volume: ObjectRef(volume.to_string()),
        sdc: ObjectRef(sdc.to_string()),
        access: AccessMode::ReadWrite,
        limits: Limits::default(),
        allow_multiple: true,
    }
}

/// Gives a command and waits for its answer.
pub fn command(world: &mut World, command: AdminCommand) -> Result<CommandAnswer, String> {
    let text = format!("{command:?}");
    let end = world.core.now + 120 * SECOND;
    loop {
        let number = world.operator().command(command.clone());
        world.run_until(130 * SECOND, |world| world.answer(number).is_some());
        match world.take_answer(number) {
            Some(Some(Ok(answer))) => return Ok(answer),
            Some(Some(Err(error))) => return Err(format!("{text}: {error}")),
            Some(None) | None if world.core.now < end && world.core.watch.failure.is_none() => {
                world.run_for(100 * MS);
            }
            Some(None) | None => return Err(format!("{text}: no answer")),
        }
    }
}

/// The id in an answer.
pub fn object(answer: CommandAnswer) -> Result<u64, String> {
    match answer {
        CommandAnswer::Object { id } => Ok(id),
        other => Err(format!("an object was expected: {other:?}")),
    }
}
