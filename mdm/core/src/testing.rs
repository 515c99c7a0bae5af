//! A small system for tests: commands in, invariants checked after each.

pub(crate) mod rows;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::audit::By;
use mdm_api::command::{AdminCommand, CommandAnswer, CommandResult, DaemonCommand, PresentedDevice, StoreVerdict};
use mdm_api::config::{PgChange, PgChangeKind, PgConfig};
use mdm_api::control::{DeviceReport, Heartbeat, LOG_RULES, TailReport};
use mdm_api::copy_state::CopyState;
use mdm_api::epoch::{Nanos, Revision, Seq, Term, Version};
use mdm_api::error::ErrorCode;
use mdm_api::ids::{DeviceId, Guid, PgId, ProcessIncarnation, SdcId, SdsId, StoragePoolId, SystemId, VolumeId};
use mdm_api::map::{ClusterMap, MapView};
use mdm_api::map_parts::joined;
use mdm_api::model::{AccessMode, DeviceState, Limits};
use mdm_api::timing::Timing;

use crate::answers::view::{PgHealth, pg_health};
use crate::observed::Observed;
use crate::planning::reconcile;
use crate::planning::reconcile::Reconcilers;
use crate::replicated::command::{Command, CreateSystem, LeaderCommand, LogEntry};
use crate::replicated::state::{Deltas, Devices, Groups, Holding, PgRecord, State};

pub(crate) const GIB: u64 = 1 << 30;

/// A state with its log, checked at every step.
pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) log: Vec<LogEntry>,
    next_request: u128,
    next_nonce: u64,
    skipped_s: u64,
}

pub(crate) fn create_system() -> Command {
    Command::CreateSystem(Box::new(CreateSystem {
        system: SystemId(0x1234_5678_9abc_def0),
        name: "test".to_owned(),
        authority_certificate_pem: "certificate".to_owned(),
        authority_key_pem: "key".to_owned(),
        mdm_name: "mdm1".to_owned(),
        mdm_address: "127.0.0.1:6611".to_owned(),
        mdm_peer_address: "127.0.0.1:6612".to_owned(),
        mdm_store_id: 77,
        admin_password_hash: "$argon2id$x".to_owned(),
        join_token_hash: [1; 32],
        log_rules: LOG_RULES,
    }))
}

impl World {
    /// A system with a domain and nothing else.
    pub(crate) fn empty() -> Self {
        let mut world =
            Self { state: State::default(), log: Vec::new(), next_request: 1, next_nonce: 100, skipped_s: 0 };
        world.run(create_system()).unwrap();
        world.admin(AdminCommand::AddProtectionDomain { name: "pd".to_owned() }).unwrap();
        world
    }

    /// A system with a pool of `copies` and `pg_count`, and servers with devices of 4 GiB, all running.
    pub(crate) fn new(servers: usize, devices: usize, copies: u8, pg_count: u32) -> Self {
        let mut world = Self::empty();
        world.add_pool("pool", copies, pg_count);
        for _ in 0..servers {
            world.add_server(devices);
        }
        world
    }

    pub(crate) fn add_pool(&mut self, name: &str, copies: u8, pg_count: u32) -> StoragePoolId {
        let command = AdminCommand::AddStoragePool {
            name: name.to_owned(),
            protection_domain: None,
            copies,
            min_isr: 0,
            pg_count,
        };
        StoragePoolId(self.object(command))
    }

    pub(crate) fn add_server(&mut self, devices: usize) -> SdsId {
        let index = self.state.sds().len() + 1;
        let sds = SdsId(self.object(AdminCommand::AddSds {
            name: format!("sds{index}"),
            protection_domain: None,
            fault_set: None,
            addresses: vec![format!("127.0.0.1:{}", 7000 + index)],
        }));
        self.register(sds);
        for device in 0..devices {
            self.add_device(sds, &format!("/dev/disk{device}"));
        }
        sds
    }

    pub(crate) fn add_device(&mut self, sds: SdsId, path: &str) -> DeviceId {
        self.add_device_of(sds, path, 4 * GIB)
    }

    pub(crate) fn add_device_of(&mut self, sds: SdsId, path: &str, size_bytes: u64) -> DeviceId {
        self.add_device_to(None, sds, path, size_bytes)
    }

    pub(crate) fn add_device_to(
        &mut self,
        pool: Option<StoragePoolId>,
        sds: SdsId,
        path: &str,
        size_bytes: u64,
    ) -> DeviceId {
        let storage_pool = pool.map(|pool| id(pool.0));
        let command = AdminCommand::AddDevice { name: None, sds: id(sds.0), storage_pool, path: path.to_owned() };
        let Ok(CommandAnswer::DeviceRecorded { id, .. }) = self.admin(command) else { panic!("device refused") };
        let device = PresentedDevice { size_bytes, ..self.presented(id) };
        let incarnation = self.process(sds);
        self.daemon(DaemonCommand::DeviceReady { sds, incarnation, device }).unwrap();
        id
    }

    pub(crate) fn presented(&self, device: DeviceId) -> PresentedDevice {
        let record = &self.state.devices()[&device];
        PresentedDevice {
            device,
            incarnation: record.incarnation,
            open_count: record.open_count + 1,
            size_bytes: 4 * GIB,
            verdict: StoreVerdict::Clean,
            path: None,
            disk: None,
            journal: None,
            is_rolled_back: false,
        }
    }

    pub(crate) fn process(&self, sds: SdsId) -> ProcessIncarnation {
        self.state.sds()[&sds].incarnation.unwrap()
    }

    /// A new process of the server registers with all its devices.
    pub(crate) fn register(&mut self, sds: SdsId) -> ProcessIncarnation {
        self.register_with(sds, |_| {})
    }

    pub(crate) fn register_with(
        &mut self,
        sds: SdsId,
        edit: impl FnOnce(&mut Vec<PresentedDevice>),
    ) -> ProcessIncarnation {
        self.next_nonce += 1;
        let nonce = self.next_nonce;
        let own = self.state.devices().values().filter(|d| d.sds == sds && d.state != DeviceState::Failed);
        let mut devices: Vec<PresentedDevice> = own.map(|device| self.presented(device.id)).collect();
        edit(&mut devices);
        let command = DaemonCommand::RegisterSds { sds, nonce, addresses: vec![], devices };
        let Ok(CommandAnswer::SdsRegistered { incarnation, .. }) = self.daemon(command) else { panic!("refused") };
        incarnation
    }

    pub(crate) fn down(&mut self, sds: SdsId) {
        let incarnation = self.process(sds);
        self.leader(LeaderCommand::SdsDown { sds, incarnation }).unwrap();
    }

    pub(crate) fn change(&mut self, pg: PgId, kind: PgChangeKind) -> CommandResult {
        let config = self.pg(pg);
        let change = PgChange {
            pg,
            epoch: config.epoch,
            proposer: config.primary.unwrap(),
            incarnation: config.primary_incarnation,
            kind,
        };
        self.daemon(DaemonCommand::ChangePg(change))
    }

    pub(crate) fn pg(&self, pg: PgId) -> PgConfig {
        self.state.pg(pg).unwrap().clone()
    }

    pub(crate) fn add_volume(&mut self, name: &str, size_bytes: u64) -> VolumeId {
        let command = AdminCommand::AddVolume {
            name: name.to_owned(),
            storage_pool: None,
            size_bytes,
            labels: Default::default(),
        };
        let Ok(CommandAnswer::Volume { id, .. }) = self.admin(command) else { panic!("volume refused") };
        id
    }

    pub(crate) fn add_local_volume(&mut self, name: &str, size_bytes: u64, near: Option<&str>) -> VolumeId {
        let answer = self.admin(local_volume(name, size_bytes, near));
        let Ok(CommandAnswer::Volume { id, .. }) = answer else { panic!("{answer:?}") };
        id
    }

    pub(crate) fn add_sdc(&mut self, number: u8) -> SdcId {
        let guid = Guid([number; 16]);
        let command = DaemonCommand::RegisterSdc { guid, name: None, address: format!("127.0.0.1:{number}"), ip: None };
        let Ok(CommandAnswer::SdcRegistered { id }) = self.daemon(command) else { panic!("SDC refused") };
        id
    }

    pub(crate) fn map(&mut self, volume: VolumeId, sdc: SdcId) -> CommandResult {
        self.admin(AdminCommand::MapVolume {
            volume: id(volume.0),
            sdc: id(sdc.0),
            access: AccessMode::ReadWrite,
            limits: Limits::default(),
            allow_multiple: true,
        })
    }

    pub(crate) fn object(&mut self, command: AdminCommand) -> u64 {
        let Ok(CommandAnswer::Object { id }) = self.admin(command) else { panic!("refused") };
        id
    }

    pub(crate) fn admin(&mut self, command: AdminCommand) -> CommandResult {
        self.run(Command::Admin(command))
    }

    pub(crate) fn daemon(&mut self, command: DaemonCommand) -> CommandResult {
        self.run(Command::Daemon(command))
    }

    pub(crate) fn leader(&mut self, command: LeaderCommand) -> CommandResult {
        self.run(Command::Leader(command))
    }

    pub(crate) fn run(&mut self, command: Command) -> CommandResult {
        self.run_by(command, None)
    }

    /// The proposers' clocks go on.
    pub(crate) fn skip_s(&mut self, seconds: u64) {
        self.skipped_s += seconds;
    }

    /// The next command gets this time.
    pub(crate) fn set_time_s(&mut self, time_s: u64) {
        self.skipped_s = time_s.wrapping_sub(1_700_000_000 + self.log.len() as u64);
    }

    /// Runs a command with `by` as its requester.
    pub(crate) fn run_by(&mut self, command: Command, by: Option<By>) -> CommandResult {
        self.run_in(None, command, by)
    }

    /// The same for a requester that is limited to a project.
    pub(crate) fn run_in(&mut self, project: Option<&str>, command: Command, by: Option<By>) -> CommandResult {
        let project = project.map(str::to_owned);
        let request_id = self.next_request;
        self.next_request += 1;
        let at_s = self.skipped_s.wrapping_add(1_700_000_000 + self.log.len() as u64);
        let entry = LogEntry {
            request_id,
            at_s,
            random: [self.log.len() as u8; 32],
            command,
            by,
            project,
            thick_room: Vec::new(),
        };
        self.log.push(entry.clone());
        let before = self.state.clone();
        let applied = crate::apply(&mut self.state, &entry);
        if applied.result.is_err() && entry.by.is_none() {
            assert_eq!(before, self.state, "a refused command has changed something: {entry:?}");
        }
        check_step(&before, &self.state, &entry);
        applied.result
    }

    /// A heartbeat of a server that is well: it follows the map to the end, and all its groups are active.
    pub(crate) fn heartbeat(&self, sds: SdsId) -> Heartbeat {
        let own = |device: DeviceId| self.state.devices().get(&device).is_some_and(|device| device.sds == sds);
        let others = || self.state.sds().keys().copied().filter(move |other| *other != sds);
        let dropped = self.state.volumes().values().filter(|volume| volume.removing).map(|volume| volume.id);
        let unavailable = self.state.pgs().values().filter(|record| record.config.primary.is_none());
        let tails = unavailable.flat_map(|record| {
            let pg = record.config.pg;
            let members = record.config.isr.iter().copied().filter(|member| own(*member));
            members.map(move |device| TailReport { pg, device, tail: Default::default() })
        });
        Heartbeat {
            sds,
            incarnation: self.state.sds()[&sds].incarnation,
            map_revision: self.state.revision(),
            fenced_through: self.state.revision(),
            dropped: dropped.collect(),
            devices: self.reports(sds).collect(),
            tails: tails.collect(),
            resync: Vec::new(),
            unreachable: Vec::new(),
            leases_with: others().filter(|other| self.state.sds()[other].connected).collect(),
            wall_s: 0,
            keeps_snapshots: true,
            leads_in_doubt: true,
            comparisons: Vec::new(),
            blank_disks: None,
            emptied: Vec::new(),
            slow_peers: Vec::new(),
            paths: Default::default(),
            latencies: None,
            opening: Vec::new(),
            is_stopping: false,
            extra: Default::default(),
            layers: None,
        }
    }

    /// A report without figures of each device that the server's registered process has opened.
    fn reports(&self, sds: SdsId) -> impl Iterator<Item = DeviceReport> {
        let process = self.state.sds()[&sds].incarnation;
        let open =
            self.state.devices.of(sds).filter(move |device| device.opened_by.is_some() && device.opened_by == process);
        open.map(|device| DeviceReport { device: device.id, ..DeviceReport::default() })
    }

    pub(crate) fn add_fault_set(&mut self, name: &str, servers: &[SdsId]) {
        let set = self.object(AdminCommand::AddFaultSet { name: name.to_owned(), protection_domain: None });
        for sds in servers {
            self.admin(AdminCommand::SetFaultSet { sds: id(sds.0), fault_set: Some(id(set)) }).unwrap();
        }
    }

    pub(crate) fn pg_ids(&self) -> Vec<PgId> {
        self.state.pgs().keys().copied().collect()
    }
}

pub(crate) fn local_volume(name: &str, size_bytes: u64, near: Option<&str>) -> AdminCommand {
    let (name, near, labels) = (name.to_owned(), near.map(Into::into), BTreeMap::new());
    AdminCommand::AddLocalVolume {
        name,
        storage_pool: None,
        size_bytes,
        labels,
        near,
        band_bytes_max: None,
        or_striped: false,
    }
}

pub(crate) fn id(number: u64) -> mdm_api::command::ObjectRef {
    mdm_api::command::ObjectRef(format!("{number:016x}"))
}

pub(crate) fn code(result: CommandResult) -> ErrorCode {
    let error = result.expect_err("should have been refused");
    assert!(!error.message.is_empty());
    error.code
}

/// A system with time: a leader with its reconcilers, servers that live or do not, and primaries that do their part.
pub(crate) struct Live {
    pub(crate) world: World,
    pub(crate) observed: Observed,
    pub(crate) reconcilers: Reconcilers,
    /// The state that the reconcilers have seen last.
    seen: State,
    pub(crate) now: Nanos,
    /// Servers whose process is dead.
    pub(crate) dead: BTreeSet<SdsId>,
    /// Devices that do not answer.
    pub(crate) stalled: BTreeSet<DeviceId>,
    /// Devices whose opening advances, and when it began.
    pub(crate) opening: Vec<(DeviceId, Nanos)>,
    /// Devices without room.
    pub(crate) full: BTreeSet<DeviceId>,
    /// What each copy of a striped group takes, if devices report their space.
    pub(crate) group_bytes: Option<u64>,
    /// What each copy of a local group then takes.
    pub(crate) local_bytes: BTreeMap<PgId, u64>,
    /// How much of their chunk tables they then report as used.
    pub(crate) table_percent: u64,
    /// Learners that have everything as of some moment.
    pub(crate) whole: BTreeSet<DeviceId>,
    /// Servers that cannot reach each other.
    pub(crate) cut: BTreeSet<[SdsId; 2]>,
    /// False: learners stay learners.
    pub(crate) resync: bool,
    /// What devices report about erasure coding.
    pub(crate) coding: Vec<(DeviceId, mdm_api::coding::CodingReport)>,
    /// What servers report of the disks that they were ordered to erase.
    pub(crate) erasure: Option<mdm_api::erasure::ErasureProgress>,
}

impl Live {
    pub(crate) fn new(world: World) -> Self {
        let mut live = Self {
            world,
            observed: Observed::default(),
            reconcilers: Reconcilers::default(),
            seen: State::default(),
            now: Nanos(0).plus_ms(100_000),
            dead: BTreeSet::new(),
            stalled: BTreeSet::new(),
            opening: Vec::new(),
            full: BTreeSet::new(),
            group_bytes: None,
            local_bytes: BTreeMap::new(),
            table_percent: 0,
            whole: BTreeSet::new(),
            cut: BTreeSet::new(),
            resync: true,
            coding: Vec::new(),
            erasure: Some(mdm_api::erasure::ErasureProgress::Done),
        };
        live.observed.lead(live.now);
        live
    }

    pub(crate) fn kill(&mut self, sds: SdsId) {
        self.dead.insert(sds);
        self.observed.reset(self.now, sds);
    }

    pub(crate) fn restart(&mut self, sds: SdsId) {
        self.dead.remove(&sds);
        self.world.register(sds);
    }

    /// Time passes in steps of a heartbeat.
    pub(crate) fn pass(&mut self, ms: u64) {
        let timing = Timing::DEFAULT;
        let end = self.now.plus_ms(ms);
        while self.now < end {
            self.now = self.now.plus_ms(timing.heartbeat_ms);
            let servers: Vec<SdsId> = self.world.state.sds().keys().copied().collect();
            for sds in servers.into_iter().filter(|sds| !self.dead.contains(sds)) {
                let mut heartbeat = self.world.heartbeat(sds);
                heartbeat.leases_with.retain(|other| !self.dead.contains(other));
                let cut = self.cut.iter().filter(|pair| pair.contains(&sds)).flatten().filter(|other| **other != sds);
                heartbeat.unreachable = self.dead.iter().chain(cut).copied().collect();
                let own = self.stalled.iter().filter(|device| self.world.state.devices()[*device].sds == sds);
                heartbeat.devices = own.map(|device| stalled_report(*device)).collect();
                let own = self.full.iter().filter(|device| self.world.state.devices()[*device].sds == sds);
                let full = |device: &DeviceId| DeviceReport { device: *device, full: true, ..DeviceReport::default() };
                heartbeat.devices.extend(own.map(full));
                heartbeat.devices.extend(self.group_bytes.into_iter().flat_map(|bytes| self.space_reports(sds, bytes)));
                for device in self.world.reports(sds) {
                    if heartbeat.devices.iter().all(|report| report.device != device.device) {
                        heartbeat.devices.push(device);
                    }
                }
                for erased in self.world.state.devices.of(sds).filter(|device| device.is_being_erased()) {
                    heartbeat.devices.retain(|report| report.device != erased.id);
                    heartbeat.devices.push(DeviceReport {
                        device: erased.id,
                        erasure: self.erasure,
                        ..DeviceReport::default()
                    });
                }
                heartbeat.tails.extend(self.learners(sds));
                let is_own = |device| self.world.state.sds_of(device).is_some_and(|own| own.id == sds);
                heartbeat.extra.coding.extend(self.coding.iter().filter(|(device, _)| is_own(*device)).cloned());
                let led = self.local_bytes.iter().filter(|(pg, _)| self.world.pg(**pg).primary.is_some_and(is_own));
                heartbeat.extra.local_groups.extend(led.map(|(pg, bytes)| (*pg, *bytes)));
                for (device, began) in
                    self.opening.iter().filter(|(device, _)| self.world.state.devices()[device].sds == sds)
                {
                    let progress = mdm_api::opening::OpeningProgress {
                        elapsed_s: self.now.ms_since(*began) / 1000,
                        ..mdm_api::opening::OpeningProgress::default()
                    };
                    heartbeat.opening.push(*device);
                    heartbeat.extra.opening_progress.push((*device, progress));
                }
                self.observed.heartbeat(self.now, heartbeat, timing.dead_after_ms);
            }
            if self.seen != self.world.state {
                self.seen = self.world.state.clone();
                self.reconcilers.state_changed();
            }
            self.check_rest(&timing);
            let commands = self.reconcilers.propose(&self.world.state, &mut self.observed, &timing, self.now);
            for command in commands {
                // Things may have moved on by the commands before it.
                let _ = self.world.run(command);
            }
            self.primaries();
        }
    }

    fn space_reports(&self, sds: SdsId, group_bytes: u64) -> Vec<DeviceReport> {
        let state = &self.world.state;
        let report = |device: DeviceId| {
            let striped =
                |held: &Holding| held.groups.len() as u64 + held.new_local() - held.local() - held.new_copies();
            let (copies, local_bytes) =
                (state.pgs.holdings().get(&device).map_or(0, striped), self.local_bytes_on(device));
            let shard_bytes = self.coding.iter().find(|(own, _)| *own == device).map_or(0, |(_, own)| own.shard_bytes);
            let (size_bytes, used_bytes) =
                (state.devices()[&device].size_bytes, copies * group_bytes + shard_bytes + local_bytes);
            let nearly_full = used_bytes > mdm_api::space::Use::IncompleteCopy.used_bytes(size_bytes, 1);
            let free_bytes = size_bytes.saturating_sub(used_bytes);
            let places_percent = self.table_percent;
            DeviceReport {
                device,
                used_bytes,
                free_bytes,
                local_bytes,
                nearly_full,
                places_percent,
                ..DeviceReport::default()
            }
        };
        state.devices_of(sds).into_iter().map(report).collect()
    }

    pub(crate) fn local_bytes_on(&self, device: DeviceId) -> u64 {
        let whole = self.world.state.pgs.local_on(device).filter(|record| !record.new_copies.contains(&device));
        whole.filter_map(|record| self.local_bytes.get(&record.config.pg)).sum()
    }

    /// What learners say that nobody leads.
    fn learners(&self, sds: SdsId) -> Vec<TailReport> {
        let unled =
            self.world.state.pgs().values().map(|record| &record.config).filter(|config| config.primary.is_none());
        let named = unled.flat_map(|config| config.learners.iter().map(|device| (config.pg, *device)));
        let own = named.filter(|(_, device)| self.world.state.devices()[device].sds == sds);
        own.map(|(pg, device)| {
            let whole = CopyState::Whole(Version { term: Term(1), seq: Seq(1) });
            let tail = if self.whole.contains(&device) { whole } else { CopyState::Begun }.to_tail();
            TailReport { pg, device, tail }
        })
        .collect()
    }

    /// Checks that the reconcilers that are skipped in a settled state would propose nothing.
    fn check_rest(&self, timing: &Timing) {
        let (state, observed, now) = (&self.world.state, &self.observed, self.now);
        if reconcile::is_settled(state) {
            assert_eq!(reconcile::appoint::propose(state, observed, timing, now), []);
            assert_eq!(reconcile::fence::propose(state, observed), []);
            assert_eq!(reconcile::active::propose(state, observed), []);
            assert_eq!(reconcile::repair::propose(state, observed, timing, now), []);
            assert_eq!(reconcile::drop::propose(state, observed), []);
            assert_eq!(reconcile::garbage::propose(state, &self.observed), []);
        }
    }

    /// What living primaries ask for: dead members out, caught-up learners in.
    fn primaries(&mut self) {
        for pg in self.world.pg_ids() {
            let config = self.world.pg(pg);
            let Some(primary) = config.primary else { continue };
            let is_alive = |device: DeviceId| {
                let sds = self.world.state.devices()[&device].sds;
                !self.dead.contains(&sds) && self.world.state.is_fit(device)
            };
            if !is_alive(primary) {
                continue;
            }
            let lost = config.isr.iter().copied().find(|member| !is_alive(*member));
            let stuck = &self.stalled | &self.full;
            let is_reached = |device: DeviceId| {
                let ends = [primary, device].map(|device| self.world.state.devices()[&device].sds);
                !self.cut.iter().any(|pair| ends.iter().all(|end| pair.contains(end)) && ends[0] != ends[1])
            };
            let answers = |learner: &DeviceId| is_alive(*learner) && is_reached(*learner) && !stuck.contains(learner);
            let ready = config.learners.iter().copied().find(|learner| self.resync && answers(learner));
            let checked = config.extra.kept.iter().find(|kept| !kept.is_newer && is_alive(kept.device));
            let of_rows = rows::next_row_change(&config, |device| answers(&device)).filter(|_| self.resync);
            if config.transfer_target.is_some() {
                self.world.change(pg, PgChangeKind::HandOver).unwrap();
            } else if let Some(device) = lost {
                self.world.change(pg, PgChangeKind::RemoveIsr(device)).unwrap();
            } else if let Some(device) = ready {
                // Refused where it is not needed any more.
                let _ = self.world.change(pg, PgChangeKind::AddIsr(device));
            } else if let Some(kept) = checked {
                self.world.change(pg, PgChangeKind::Release(kept.device)).unwrap();
            } else if let Some(change) = of_rows {
                self.world.change(pg, change).unwrap();
            }
        }
    }

    pub(crate) fn count(&self, health: PgHealth) -> usize {
        let state = &self.world.state;
        state.pgs().values().filter(|record| pg_health(state, record) == health).count()
    }

    pub(crate) fn all_healthy(&self) -> bool {
        self.count(PgHealth::Healthy) == self.world.state.pgs().len()
    }
}

fn stalled_report(device: DeviceId) -> DeviceReport {
    let problem = Some("it does not answer".to_owned());
    DeviceReport { device, problem, silent: true, ..DeviceReport::default() }
}

/// The index of groups says what a pass over all groups would find.
fn check_index(state: &State) {
    assert!(state.pgs == Groups::from(state.pgs().clone()), "the index differs from one that is built anew");
    assert!(state.devices == Devices::from(state.devices().clone()), "the index of devices differs");
    let unsettled: BTreeSet<PgId> = state.unsettled_pgs().iter().map(|record| record.config.pg).collect();
    for record in state.pgs().values().filter(|record| !unsettled.contains(&record.config.pg)) {
        assert!(reconcile::is_whole(state, record), "the index misses {record:?}");
    }
    for (device, holding) in state.pgs.holdings() {
        let count = |is_meant: &dyn Fn(&PgRecord) -> bool| {
            state.pgs().values().filter(|record| is_meant(record)).count() as u64
        };
        let is_leaving = |record: &PgRecord| record.replacing.is_some_and(|replacing| replacing.from == *device);
        assert_eq!(holding.leads(), count(&|record| record.config.primary == Some(*device)));
        assert_eq!(holding.in_sync(), count(&|record| record.config.isr.contains(device)));
        let is_load = |record: &PgRecord| record.config.names(*device) && !record.config.pg.is_local();
        assert_eq!(holding.load(), count(&|record| is_load(record) && !is_leaving(record)));
    }
}

/// What every command keeps.
pub(crate) fn check_step(before: &State, after: &State, entry: &LogEntry) {
    assert!(after.revision() >= before.revision());
    assert!(after.revision().0 <= before.revision().0 + 1);
    check_index(after);
    for device in after.devices().values().filter(|device| device.is_being_erased()) {
        assert!(device.state == DeviceState::Removing && !after.has_data_on(device.id), "I46: {device:?} is erased");
    }
    let forced = matches!(
        &entry.command,
        Command::Admin(AdminCommand::RemoveDevice { force: true, .. } | AdminCommand::RemoveSds { force: true, .. })
    );
    for (pg, record) in after.pgs() {
        let config = &record.config;
        assert_eq!(config.check(), Ok(()), "{config:?}");
        for member in record.members() {
            assert!(after.devices().contains_key(&member), "I4: {member} is gone and in {config:?}");
        }
        assert!(config.primary.is_none_or(|primary| !record.suspects.contains(&primary)), "I12: {record:?}");
        if let Some(primary) = config.primary {
            assert!(after.is_fit(primary), "a primary that is not there: {config:?}");
            assert_eq!(after.sds_of(primary).unwrap().incarnation, Some(config.primary_incarnation), "I2");
        }
        check_units(after, *pg);
        rows::check_rows(after, config);
        let Some(old) = before.pgs().get(pg).map(|record| &record.config) else { continue };
        if old == config {
            continue;
        }
        assert!(config.epoch > old.epoch, "I1: {old:?} -> {config:?}");
        let appointment = |config: &PgConfig| (config.primary, config.primary_incarnation);
        let handed_over = matches!(&entry.command, Command::Daemon(DaemonCommand::ChangePg(change))
            if change.pg == *pg && change.kind == PgChangeKind::HandOver);
        let reappointed = appointment(old) != appointment(config) || handed_over;
        assert_eq!(reappointed, config.term != old.term, "I2: {old:?} -> {config:?}");
        assert!(config.term >= old.term);
        // I5: a device that joins the ISR was a learner, proposed by the primary at that time.
        for joined in config.isr.iter().filter(|member| !old.isr.contains(member)) {
            let proposed = matches!(&entry.command, Command::Daemon(DaemonCommand::ChangePg(change))
                if change.kind == PgChangeKind::AddIsr(*joined)
                    && Some(change.proposer) == old.primary
                    && change.incarnation == old.primary_incarnation
                    && change.epoch == old.epoch);
            assert!(forced || proposed && old.learners.contains(joined), "I5: {old:?} -> {config:?}");
        }
    }
}

/// Two copies that are to stay never lie in one fault unit, unless a change of fault sets has marked the group.
fn check_units(state: &State, pg: PgId) {
    let record = &state.pgs()[&pg];
    let moved = record.replacing.filter(|replacing| record.config.isr.contains(&replacing.to)).map(|r| r.from);
    let mut seen = std::collections::BTreeSet::new();
    for member in state.staying_isr(record).filter(|member| Some(*member) != moved) {
        assert!(
            seen.insert(state.fault_unit(member)) || record.is_doubled,
            "two copies in one fault unit: {:?}",
            record.config
        );
    }
}

/// A follower that takes every delta, and one that takes the whole map, must hold the same.
pub(crate) struct Follower {
    view: MapView,
    map: ClusterMap,
    /// Kept from check to check, so that whole maps are put together from an older one and later changes.
    deltas: RefCell<Deltas>,
}

impl Follower {
    pub(crate) fn new(view: MapView) -> Self {
        Self { view, map: ClusterMap::default(), deltas: RefCell::default() }
    }

    pub(crate) fn follow(&mut self, state: &State) {
        let delta = state.delta(self.view, self.map.revision());
        self.map.apply(&delta).unwrap();
        assert_eq!(self.map.revision(), state.revision());
    }

    pub(crate) fn check(&self, state: &State) {
        let mut whole = ClusterMap::default();
        whole.apply(&state.delta(self.view, Revision(0))).unwrap();
        assert_eq!(self.map, whole, "{:?}", self.view);
        let (parts, rest) = self.deltas.borrow_mut().of(state, self.view, Revision(0));
        assert!(joined(&parts, rest).changed.iter().eq(whole.objects()), "{:?}", self.view);
    }

    pub(crate) fn map(&self) -> &ClusterMap {
        &self.map
    }
}

/// Daemons at addresses of their own.
impl World {
    /// Starts a server again at another address.
    pub(crate) fn move_server(&mut self, sds: SdsId, address: &str) {
        let devices = self.state.devices_of(sds).into_iter().map(|device| self.presented(device)).collect();
        self.daemon(DaemonCommand::RegisterSds { sds, nonce: sds.0, addresses: vec![address.to_owned()], devices })
            .unwrap();
    }

    /// Puts these daemons into a zone.
    pub(crate) fn set_zone(&mut self, name: &str, daemons: impl IntoIterator<Item = u64>) -> CommandResult {
        let (zone, hosts) = (name.to_owned(), daemons.into_iter().map(id).collect());
        self.admin(AdminCommand::Zone(mdm_api::zone::ZoneCommand::Set { zone, hosts }))
    }

    pub(crate) fn add_voter(&mut self, name: &str, host: &str, port: u16) -> mdm_api::ids::MdmId {
        let (name, role, store_id) = (name.to_owned(), mdm_api::model::MdmRole::Manager, port.into());
        let (address, peer_address) = (format!("{host}:{port}"), format!("{host}:1{port}"));
        let mdm =
            mdm_api::ids::MdmId(self.object(AdminCommand::AddMdm { name, role, address, peer_address, store_id }));
        self.leader(LeaderCommand::SetMdmVoter { mdm, voter: true }).unwrap();
        mdm
    }
}
