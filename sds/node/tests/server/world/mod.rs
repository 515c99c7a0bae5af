//! Data servers with disks in memory, a network that keeps order, and a scripted metadata manager.

#![allow(dead_code, clippy::unwrap_used)] // helpers of tests: what cannot be is a failed test

mod disk;
mod load;
mod map;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use mdm_api::command::{CommandAnswer, DaemonCommand, PresentedDevice};
use mdm_api::config::{PgChangeKind, PgConfig};
use mdm_api::epoch::{AttachGeneration, Epoch, Nanos, RequestNumber, Revision, SnapSeq, Term};
use mdm_api::ids::{
    DeviceId, DeviceIncarnation, KeyId, PgId, ProcessIncarnation, ProtectionDomainId, SdcId, SdsId, StoragePoolId,
    SystemId, VolumeId, VtreeId,
};
use mdm_api::map::{ClusterMap, MapDelta, MapKey, MapObject};
use mdm_api::model::{
    AccessMode, Device, DeviceState, DomainKey, ProtectionDomain, Sds, StoragePool, System, Transport, Volume,
};
use mdm_api::placement::pg_index;
use mdm_api::ticket::{Credential, Ticket, client_proof};
use rig_sds::Process;
use sds_api::block::{AU_BYTES, ChunkId};
use sds_api::buf::aligned;
use sds_api::client::{ClientAnswer, ClientError, ClientOperation, ClientRequest, RequestIdentity};
use sds_api::client_codec::piece_checksums;
use sds_api::peer::{EncodedPeer, LeaseMessage, PeerFrame};
use sds_node::{Action, ClientOpen, CommandFailure, Event, OpeningTask, Settings};
use sds_store::io::DiskError;
use sds_store::layout::Geometry;

pub use disk::Disk;
use load::counted;
pub use map::mapping;

pub const SYSTEM: SystemId = SystemId(0xa5);
pub const DOMAIN: ProtectionDomainId = ProtectionDomainId(1);
pub const POOL: StoragePoolId = StoragePoolId(2);
pub const KEY: KeyId = KeyId(3);
pub const SDC: SdcId = SdcId(4);
pub const VOLUME: VolumeId = VolumeId(5);
pub const VTREE: VtreeId = VtreeId(6);
pub const DEVICE_BYTES: u64 = 64 << 20;
const JOURNAL_BYTES: u64 = 8 << 20;
/// Servers with up to so many groups recount their state whenever they come to rest.
const CHECKED_GROUPS_MAX: u32 = 64;

#[derive(Clone, Copy)]
pub struct Sizes {
    pub groups: u32,
    pub chunks: u64,
    pub device_bytes: u64,
    pub journal_bytes: u64,
}

const SMALL: Sizes = Sizes { groups: 4, chunks: 8, device_bytes: DEVICE_BYTES, journal_bytes: JOURNAL_BYTES };

pub struct Server {
    process: Process,
    /// Its next process knows of no device.
    forgets_devices: bool,
    pub alive: bool,
    pub stopped: Option<String>,
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

pub struct World {
    pub now: Nanos,
    pub servers: BTreeMap<SdsId, Server>,
    pub disks: BTreeMap<DeviceId, Disk>,
    pub map: ClusterMap,
    pub replies: BTreeMap<(SdsId, u64), Result<ClientAnswer, ClientError>>,
    pub opened: BTreeMap<SdsId, Result<u32, String>>,
    pub refusals: Vec<(DeviceId, String)>,
    /// The disks that servers have begun to erase.
    pub erasures: Vec<sds_node::DiskToErase>,
    /// Servers that were to fall silent.
    pub silent: Vec<SdsId>,
    /// The metadata manager answers nobody.
    pub is_silent: bool,
    /// Servers whose heartbeats the metadata manager acknowledges.
    pub heard: BTreeSet<SdsId>,
    /// Questions for leases so far, by sender and receiver.
    pub asked: BTreeMap<(SdsId, SdsId), u64>,
    /// Events that a server takes in one turn, if so many are there.
    pub turn_events: usize,
    /// Allocations of all servers so far.
    pub allocated: u64,
    /// Keeps its memory, as that of a daemon does.
    actions: Vec<Action>,
    encoded: EncodedPeer,
    /// Bytes of entries that each server keeps for learners; others are sent copies.
    retained_bytes: usize,
    scrub_period_ms: u64,
    sizes: Sizes,
    next_id: u64,
    next_tag: u64,
    next_request: u64,
    starts: u64,
}

pub fn sds(number: u64) -> SdsId {
    SdsId(0x10 + number)
}

pub fn device(number: u64) -> DeviceId {
    DeviceId(0x20 + number)
}

impl World {
    /// `count` servers with one device each, which are still to be formatted; two copies; one mapped volume of 8 chunks.
    pub fn new(count: u64) -> Self {
        Self::retaining(count, sds_node::limits::RETAINED_BYTES)
    }

    /// The same, with servers that keep so many bytes of entries for learners.
    pub fn retaining(count: u64, retained_bytes: usize) -> Self {
        Self::with(count, retained_bytes, 60_000, SMALL)
    }

    /// The same, with no scrub that would find damage.
    pub fn without_scrub(count: u64) -> Self {
        Self::with(count, sds_node::limits::RETAINED_BYTES, 0, SMALL)
    }

    fn with(count: u64, retained_bytes: usize, scrub_period_ms: u64, sizes: Sizes) -> Self {
        let mut world = Self {
            now: Nanos(1_000_000_000_000),
            servers: BTreeMap::new(),
            disks: BTreeMap::new(),
            map: ClusterMap::default(),
            replies: BTreeMap::new(),
            opened: BTreeMap::new(),
            refusals: Vec::new(),
            erasures: Vec::new(),
            silent: Vec::new(),
            is_silent: false,
            heard: BTreeSet::new(),
            asked: BTreeMap::new(),
            turn_events: 1,
            allocated: 0,
            actions: Vec::new(),
            encoded: EncodedPeer::default(),
            retained_bytes,
            scrub_period_ms,
            sizes,
            next_id: 1000,
            next_tag: 0,
            next_request: 0,
            starts: 0,
        };
        let mut objects = vec![
            MapObject::System(System {
                id: SYSTEM,
                name: "test".to_owned(),
                rescue_notes: None,
                takes_batches: false,
                zones: Default::default(),
            }),
            MapObject::ProtectionDomain(ProtectionDomain {
                id: DOMAIN,
                name: "d".to_owned(),
                transport: Transport::Crc,
                settings: Default::default(),
            }),
            MapObject::StoragePool(StoragePool {
                id: POOL,
                name: "p".to_owned(),
                protection_domain: DOMAIN,
                copies: 2,
                min_isr: 1,
                pg_count: sizes.groups,
                placement_version: 1,
                speed: Default::default(),
                paused_until_s: None,
                comparing: None,
                media: Default::default(),
                discard_off: false,
                compression: Default::default(),
                undecided: None,
                layout: Default::default(),
                local: None,
                extra: Default::default(),
            }),
            MapObject::DomainKey(DomainKey { id: KEY, protection_domain: DOMAIN, secret: [9; 32] }),
            MapObject::Volume(Volume {
                id: VOLUME,
                name: "v".to_owned(),
                pool: POOL,
                vtree: VTREE,
                size_bytes: sizes.chunks << 20,
                snap_seq: SnapSeq(0),
                ancestors: Vec::new(),
                origin: None,
                cut: None,
                created_s: 0,
                removing: false,
                is_limited: false,
                last_snapshot: 0,
                job: None,
                project: None,
                labels: Default::default(),
                content_root: None,
                replica: None,
                is_thick: false,
                first_group: None,
                extra: Default::default(),
            }),
            MapObject::Mapping(mapping(1)),
        ];
        for number in 1..=count {
            objects.push(MapObject::Sds(Sds {
                id: sds(number),
                name: format!("s{number}"),
                protection_domain: DOMAIN,
                fault_set: None,
                addresses: vec![format!("10.0.0.{number}:7072")],
                incarnation: None,
                connected: false,
                maintenance: None,
                rehearsal_s: None,
                address_roles: Default::default(),
                zone: None,
            }));
            objects.push(MapObject::Device(Device {
                id: device(number),
                name: format!("d{number}"),
                sds: sds(number),
                pool: POOL,
                path: format!("/dev/{number}"),
                incarnation: DeviceIncarnation(0x30 + number),
                open_count: 0,
                opened_by: None,
                size_bytes: 0,
                state: DeviceState::Adding,
                suspect: false,
                error: None,
                stalled: false,
                slow: Default::default(),
                erase_by: None,
                wwn: String::new(),
                grow_to: None,
                erasure: None,
            }));
            world.disks.insert(device(number), Disk::blank(sizes.device_bytes));
        }
        world.change(objects, vec![]);
        for number in 1..=count {
            world.start(sds(number));
        }
        world.run_until("all devices are in use", |world| {
            world.map.devices().all(|device| device.state == DeviceState::Normal)
        });
        world
    }

    pub fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// A committed change of the map; every live server hears of it.
    pub fn change(&mut self, changed: Vec<MapObject>, removed: Vec<MapKey>) -> Revision {
        let from = self.map.revision();
        let delta = MapDelta { from, to: from.next(), changed, removed };
        self.map.apply(&delta).unwrap();
        for server in self.servers.values_mut().filter(|server| server.alive) {
            server.inbox.push_back(Event::Delta(delta.clone()));
        }
        from.next()
    }

    pub fn start(&mut self, id: SdsId) {
        self.starts += 1;
        let settings = Settings {
            journal_bytes: Some(self.sizes.journal_bytes),
            scrub_period_ms: self.scrub_period_ms,
            retained_bytes: self.retained_bytes,
            ..rig_sds::settings(SYSTEM, id, self.starts)
        };
        let before = self.servers.remove(&id).filter(|server| !server.forgets_devices);
        let mut process = Process::start(settings, before.map(|server| server.devices().to_vec()).unwrap_or_default());
        let whole = MapDelta {
            from: Revision(0),
            to: self.map.revision(),
            changed: self.map.objects().cloned().collect(),
            removed: vec![],
        };
        process.inbox.push_back(Event::Delta(whole));
        // The tests lose blocks that were just written. The store's tests and the simulator cover the search.
        process.node.disable_journal_search();
        self.servers.insert(id, Server { process, forgets_devices: false, alive: true, stopped: None });
    }

    /// Its next process knows of no device.
    pub fn forget_devices(&mut self, number: u64) {
        self.servers.get_mut(&sds(number)).unwrap().forgets_devices = true;
    }

    /// The host loses its power: nobody hears of it.
    pub fn vanish(&mut self, id: SdsId) {
        let server = self.servers.get_mut(&id).unwrap();
        server.alive = false;
        server.inbox.clear();
    }

    /// The process is killed: whatever was under way is lost, what is on its disk stays.
    pub fn kill(&mut self, id: SdsId) {
        self.vanish(id);
        self.servers.values_mut().filter(|other| other.alive).for_each(|other| other.reset(id));
    }

    /// The medium answers nothing, or answers all that it was asked meanwhile.
    pub fn stall(&mut self, number: u64, cause: Option<DiskError>) {
        let device = device(number);
        let holds_writes = cause == Some(DiskError::NoSpace);
        let done = self.disks.get_mut(&device).unwrap().stall(cause.is_some());
        let inbox = &mut self.servers.get_mut(&sds(number)).unwrap().inbox;
        inbox.push_back(Event::DeviceStalled { device, cause, holds_writes });
        inbox.push_back(Event::Disk { device, done });
    }

    /// Data that is written to its place waits, until it is called again; the journal goes on.
    pub fn hold_data(&mut self, number: u64, holds: bool) {
        let data = Geometry::new(DEVICE_BYTES, JOURNAL_BYTES).unwrap().data_offset;
        self.disks.get_mut(&device(number)).unwrap().holds_from = holds.then_some(data);
        if !holds {
            self.stall(number, None);
        }
    }

    /// Returns a task to its server, and carries out all that follows.
    pub fn end_opening_task(&mut self, id: SdsId, task: OpeningTask) {
        let (node, mut actions) = (&mut self.servers.get_mut(&id).unwrap().node, Vec::new());
        node.opening_task_done(self.now, task, &mut actions);
        node.finish_turn(self.now, &mut actions);
        actions.into_iter().for_each(|action| self.carry_out(id, action));
        self.run_once();
    }

    /// Sends a server an event from outside.
    pub fn send(&mut self, id: SdsId, event: Event) {
        self.servers.get_mut(&id).unwrap().inbox.push_back(event);
    }

    /// Applied blocks on the disk that hold this become zeros; how many there were.
    pub fn lose_blocks(&mut self, device: DeviceId, holds: impl Fn(u8) -> bool) -> usize {
        let data = Geometry::new(DEVICE_BYTES, JOURNAL_BYTES).unwrap().data_offset;
        let end = DEVICE_BYTES - AU_BYTES as u64;
        self.disks.get_mut(&device).unwrap().lose(data..end, holds)
    }

    /// The medium does nothing any more.
    pub fn lose_device(&mut self, number: u64) {
        let event = Event::DeviceGone { device: device(number), cause: DiskError::Io };
        self.servers.get_mut(&sds(number)).unwrap().inbox.push_back(event);
    }

    /// Runs until it holds; what it is is named when it never does.
    pub fn run_until(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        for _ in 0..4000 {
            self.run_once();
            if holds(self) {
                return;
            }
            self.now = self.now.plus_ms(5);
            for (id, server) in self.servers.iter_mut().filter(|(_, server)| server.alive) {
                if self.heard.contains(id) {
                    server.inbox.push_back(Event::ManagerTime { wall_s: 1000 });
                }
                server.inbox.push_back(Event::Tick);
            }
        }
        panic!("never: {what}");
    }

    fn run_once(&mut self) {
        rig_sds::link(self.servers.values_mut().filter(|server| server.alive).map(|server| &mut server.process));
        assert!((0..100_000).any(|_| !self.run_turns()), "the servers never come to rest");
        if self.sizes.groups <= CHECKED_GROUPS_MAX {
            self.servers.values().filter(|server| server.alive).for_each(|server| server.node.check_invariants());
        }
    }

    /// Gives one turn to each server that has events. False if none has.
    fn run_turns(&mut self) -> bool {
        let mut has_worked = false;
        for id in Vec::from_iter(self.servers.keys().copied()) {
            let Some(server) = self.servers.get_mut(&id).filter(|s| s.alive && !s.inbox.is_empty()) else {
                continue;
            };
            has_worked = true;
            let mut actions = std::mem::take(&mut self.actions);
            let before = allocations::so_far();
            counted(|| server.turn(self.now, self.turn_events, &mut actions));
            self.allocated += allocations::so_far() - before;
            for action in actions.drain(..) {
                self.carry_out(id, action);
            }
            self.actions = actions;
        }
        has_worked
    }

    fn carry_out(&mut self, id: SdsId, action: Action) {
        let now_event = |world: &mut World, event: Event| {
            world.servers.get_mut(&id).unwrap().inbox.push_back(event);
        };
        if let Action::SendPeer { sds, frame: PeerFrame::Lease(LeaseMessage::Ask { .. }) } = action {
            *self.asked.entry((id, sds)).or_default() += 1;
        }
        let Some(action) = self.servers.get_mut(&id).unwrap().carry_out(action) else { return };
        match action {
            Action::OpenDevice { device, path } => {
                let found = self.disks[&device].place.clone().unwrap_or(Ok(path.clone()));
                if let Some(path) = found.as_ref().ok().filter(|found| **found != path) {
                    now_event(self, Event::DeviceMoved { device, path: path.clone() });
                }
                now_event(self, Event::DeviceOpened { device, result: found.map(|_| self.sizes.device_bytes) });
            }
            Action::Disk { device, requests } => {
                let done = self.disks.get_mut(&device).unwrap().submit(requests);
                now_event(self, Event::Disk { device, done });
            }
            Action::Command { id: command_id, command } => {
                let result = if self.is_silent { Err(CommandFailure::Unknown) } else { Ok(self.command(command)) };
                now_event(self, Event::CommandDone { id: command_id, result });
            }
            Action::SendPeer { sds, frame } => {
                self.transmit(id, sds, move |encoded| frame.encode_into(encoded));
            }
            Action::SendPeerBatch { sds, batch } => {
                self.transmit(id, sds, move |encoded| batch.encode_into(encoded));
            }
            Action::Opened { handle, .. } => {
                self.opened.insert(id, Ok(handle));
            }
            Action::OpenRefused { text, .. } => {
                self.opened.insert(id, Err(text));
            }
            Action::Reply { reply, .. } => {
                self.replies.insert((id, reply.tag), reply.result);
            }
            Action::Stop { reason } => self.servers.get_mut(&id).unwrap().stopped = Some(reason),
            Action::EraseDevice { disk, .. } => self.erasures.push(disk),
            Action::FallSilent { .. } => self.silent.push(id),
            Action::CloseDevice { .. } | Action::FollowAnew | Action::Recollect(_) | Action::Notice(_) => {}
            other => panic!("no test expects {other:?}"),
        }
    }

    /// As bytes, so that what is sent is what can be sent.
    fn transmit(&mut self, from: SdsId, to: SdsId, encode: impl FnOnce(&mut EncodedPeer)) {
        let encoded = &mut self.encoded;
        encoded.header.clear();
        encoded.payload.clear();
        counted(|| encode(encoded));
        let Some(incarnation) = self.servers[&from].node.incarnation() else { return };
        if let Some(other) = self.servers.get_mut(&to).filter(|other| other.alive) {
            let payload = aligned(Bytes::from(encoded.payload.concat()));
            other.inbox.push_back(counted(|| Event::from_peer(from, incarnation, &encoded.header, payload)).unwrap());
        }
    }

    fn command(&mut self, command: DaemonCommand) -> CommandAnswer {
        match command {
            DaemonCommand::RegisterSds { sds, devices, .. } => {
                let incarnation = ProcessIncarnation(self.id());
                let mut record = self.map.sds(sds).unwrap().clone();
                (record.incarnation, record.connected) = (Some(incarnation), true);
                let mut changed = vec![MapObject::Sds(record)];
                let mine: Vec<Device> = self.map.devices().filter(|device| device.sds == sds).cloned().collect();
                for mut record in mine {
                    record.opened_by = devices.iter().any(|d| d.device == record.id).then_some(incarnation);
                    changed.push(MapObject::Device(record));
                }
                // I2: what the process before led gets a new term.
                let revision = self.map.revision().next();
                let mine = |device: Option<DeviceId>| device.is_some_and(|d| self.map.device(d).unwrap().sds == sds);
                let led: Vec<PgConfig> = self.map.pgs().filter(|config| mine(config.primary)).cloned().collect();
                for mut config in led {
                    config.epoch = Epoch(config.epoch.0 + 1);
                    config.term = Term(config.epoch.0);
                    config.primary_incarnation = incarnation;
                    changed.push(MapObject::Pg(config));
                }
                self.change(changed, vec![]);
                CommandAnswer::SdsRegistered { incarnation, revision, refused: vec![] }
            }
            DaemonCommand::PresentDevice { incarnation, device, .. }
            | DaemonCommand::DeviceReady { incarnation, device, .. } => {
                self.presented(incarnation, &device);
                CommandAnswer::Done
            }
            DaemonCommand::DeviceGrown { .. } => panic!("no device was told to grow"),
            DaemonCommand::DeviceRefused { device, reason, .. } => {
                self.refusals.push((device, reason));
                self.change(vec![], vec![MapKey::Device(device)]);
                CommandAnswer::Done
            }
            DaemonCommand::DeviceFailed { device, reason, .. } => {
                let mut record = self.map.device(device).unwrap().clone();
                (record.state, record.error, record.opened_by) = (DeviceState::Failed, Some(reason), None);
                self.change(vec![MapObject::Device(record)], vec![]);
                CommandAnswer::Done
            }
            DaemonCommand::ChangePg(change) => {
                let config = self.map.pg(change.pg).unwrap().clone();
                let is_current = config.epoch == change.epoch && config.primary_incarnation == change.incarnation;
                if is_current {
                    let mut config = config;
                    config.epoch = Epoch(config.epoch.0 + 1);
                    let (from, to, moved) = match change.kind {
                        PgChangeKind::Release(_) | PgChangeKind::KeepNewer(_) => {
                            panic!("no copy is set aside here: {change:?}")
                        }
                        PgChangeKind::HandOver => {
                            let target = config.transfer_target.take().unwrap();
                            let server = self.map.device(target).unwrap().sds;
                            config.term = Term(config.epoch.0);
                            config.primary = Some(target);
                            config.primary_incarnation = self.map.sds(server).unwrap().incarnation.unwrap();
                            self.change(vec![MapObject::Pg(config)], vec![]);
                            return CommandAnswer::Done;
                        }
                        PgChangeKind::AddIsr(device) => (&mut config.learners, &mut config.isr, device),
                        PgChangeKind::RemoveIsr(device) => (&mut config.isr, &mut config.learners, device),
                        PgChangeKind::ShardsComplete(..)
                        | PgChangeKind::ReleaseShards(..)
                        | PgChangeKind::RowEmptied(_)
                        | PgChangeKind::ShardsIncomplete(..) => panic!("these groups have no rows"),
                    };
                    from.retain(|device| *device != moved);
                    to.push(moved);
                    to.sort();
                    assert_eq!(config.check(), Ok(()));
                    self.change(vec![MapObject::Pg(config)], vec![]);
                }
                CommandAnswer::Done
            }
            DaemonCommand::ChangePgs(changes) => {
                for change in changes {
                    self.command(DaemonCommand::ChangePg(change));
                }
                CommandAnswer::Done
            }
            DaemonCommand::RegisterSdc { .. }
            | DaemonCommand::OpenMapping { .. }
            | DaemonCommand::MoveVolumes { .. }
            | DaemonCommand::Target { .. }
            | DaemonCommand::ReportTask { .. }
            | DaemonCommand::Replicator { .. } => panic!("not a server's"),
        }
    }

    fn presented(&mut self, incarnation: ProcessIncarnation, device: &PresentedDevice) {
        let mut record = self.map.device(device.device).unwrap().clone();
        record.opened_by = Some(incarnation);
        (record.open_count, record.size_bytes, record.state) =
            (device.open_count, device.size_bytes, DeviceState::Normal);
        record.path = device.path.clone().unwrap_or(record.path);
        self.change(vec![MapObject::Device(record)], vec![]);
    }

    /// All groups on these devices, led by the first.
    pub fn place(&mut self, isr: &[DeviceId], learners: &[DeviceId]) {
        self.place_groups(0..self.sizes.groups, isr, learners);
    }

    fn place_groups(&mut self, indexes: impl Iterator<Item = u32>, isr: &[DeviceId], learners: &[DeviceId]) {
        let server = self.map.device(isr[0]).unwrap().sds;
        let incarnation = self.map.sds(server).unwrap().incarnation.unwrap();
        let mut changed = Vec::new();
        for index in indexes {
            let pg = PgId { pool: POOL, index };
            let epoch = Epoch(self.map.pg(pg).map_or(0, |config| config.epoch.0) + 1);
            let sorted = |list: &[DeviceId]| list.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
            changed.push(MapObject::Pg(PgConfig {
                pg,
                epoch,
                term: Term(epoch.0),
                primary: Some(isr[0]),
                primary_incarnation: incarnation,
                isr: sorted(isr),
                learners: sorted(learners),
                previous_certified_dead: false,
                transfer_target: None,
                rest_given_up: false,
                extra: Default::default(),
            }));
        }
        self.change(changed, vec![]);
    }

    pub fn credential(&self, generation: u64, revision: Revision) -> Credential {
        self.credential_from(0, generation, revision)
    }

    /// One that is valid for 2000 s from then on.
    pub fn credential_from(&self, not_before_s: u64, generation: u64, revision: Revision) -> Credential {
        let key = self.map.domain_key(KEY).unwrap();
        Ticket {
            key: KEY,
            system: SYSTEM,
            volume: VOLUME,
            pool: POOL,
            sdc: SDC,
            access: AccessMode::ReadWrite,
            generation: AttachGeneration(generation),
            revision,
            expires_s: not_before_s + 2000,
            not_before_s,
        }
        .issue(key)
    }

    /// Sends an opening; the outcome stands in `opened`.
    pub fn send_open(&mut self, at: SdsId, credential: &Credential) {
        self.opened.remove(&at);
        let (server_nonce, client_nonce) = ([1; 32], [2; 32]);
        let proof = client_proof(&credential.secret, &credential.ticket, at, &server_nonce, &client_nonce);
        let open = ClientOpen {
            connection: 1,
            sdc: SDC,
            request: 1,
            ticket: credential.ticket.clone(),
            proof,
            server_nonce,
            client_nonce,
            now_s: 1000,
        };
        self.servers.get_mut(&at).unwrap().inbox.push_back(Event::ClientOpen(open));
    }

    pub fn open(&mut self, at: SdsId) -> u32 {
        let generation = self.map.mapping(VOLUME, SDC).unwrap().generation.0;
        let credential = self.credential(generation, self.map.revision());
        self.send_open(at, &credential);
        self.run_until("the volume opens", |world| world.opened.contains_key(&at));
        self.opened[&at].clone().unwrap()
    }

    pub fn request(&mut self, at: SdsId, handle: u32, chunk: u64, operation: ClientOperation) -> u64 {
        self.next_tag += 1;
        let tag = self.next_tag;
        let pg = PgId { pool: POOL, index: pg_index(VTREE, chunk, self.sizes.groups) };
        let epoch = self.map.pg(pg).map_or(Epoch(0), |config| config.epoch);
        let chunk = ChunkId { vtree: VTREE, index: chunk };
        let snap_seq = self.map.volume(VOLUME).map_or(SnapSeq(0), |volume| volume.snap_seq);
        let request = ClientRequest { tag, handle, pg, epoch, chunk, snap_seq, operation };
        let event = Event::ClientRequest { connection: 1, request };
        self.servers.get_mut(&at).unwrap().inbox.push_back(event);
        tag
    }

    pub fn write_operation(&mut self, offset: u32, data: &[u8]) -> ClientOperation {
        self.next_request += 1;
        let request = RequestNumber(self.next_request);
        let data = aligned(Bytes::copy_from_slice(data));
        let checksums = piece_checksums(offset, [&data]);
        let identity = RequestIdentity { request, oldest_unacked: request };
        ClientOperation::Write { identity, offset, checksums, data }
    }

    /// The write says that the 200 before it may still be under way.
    pub fn leave_unacknowledged(&self, write: &mut ClientOperation) {
        if let ClientOperation::Write { identity, .. } = write {
            identity.oldest_unacked = RequestNumber(identity.request.0.saturating_sub(200));
        }
    }

    /// One operation, repeated for as long as the answer is "not now".
    pub fn perform(
        &mut self,
        at: SdsId,
        handle: u32,
        chunk: u64,
        operation: ClientOperation,
    ) -> Result<ClientAnswer, ClientError> {
        for _ in 0..500 {
            let tag = self.request(at, handle, chunk, operation.clone());
            self.run_until("a request is answered", |world| world.replies.contains_key(&(at, tag)));
            match self.replies.remove(&(at, tag)).unwrap() {
                Err(ClientError::Retry) => {
                    self.now = self.now.plus_ms(20);
                    self.servers.values_mut().filter(|s| s.alive).for_each(|s| s.inbox.push_back(Event::Tick));
                }
                other => return other,
            }
        }
        panic!("never served");
    }

    pub fn write(&mut self, at: SdsId, handle: u32, chunk: u64, offset: u32, data: &[u8]) {
        let operation = self.write_operation(offset, data);
        assert_eq!(self.perform(at, handle, chunk, operation), Ok(ClientAnswer::Done));
    }

    pub fn read(&mut self, at: SdsId, handle: u32, chunk: u64, offset: u32, length: u32) -> Vec<u8> {
        match self.perform(at, handle, chunk, ClientOperation::Read { offset, length }) {
            Ok(ClientAnswer::Data { data, .. }) => data.concat(),
            other => panic!("not data: {other:?}"),
        }
    }

    pub fn wait_ms(&mut self, ms: u64) {
        let until = self.now.plus_ms(ms);
        self.run_until("time passes", |world| world.now >= until);
    }
}
