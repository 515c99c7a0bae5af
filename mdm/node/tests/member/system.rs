//! A leader with its servers and clients.

use mdm_api::command::{
    AdminCommand, CommandAnswer, DaemonCommand, NewSnapshot, ObjectRef, PresentedDevice, Query, QueryAnswer,
    StoreVerdict, SystemView,
};
use mdm_api::control::{DeviceReport, Heartbeat, PeerRole, Request, RequestError, Response};
use mdm_api::epoch::Revision;
use mdm_api::error::ErrorCode;
use mdm_api::ids::{DeviceId, DeviceIncarnation, Guid, MdmId, ProcessIncarnation, SdcId, SdsId, VolumeId};
use mdm_api::io::{IoCount, IoRate, IoReport, RecentIo, Unserved, VolumeIo};
use mdm_api::map::{ClusterMap, MapView};
use mdm_api::model::{AccessMode, Limits};
use mdm_node::{ConnectionId, Event};

use crate::harness::{Got, World};
use crate::{Answer, admin, command, daemon, refused};

/// A small system: a domain, a pool, two servers with a device each, one client.
pub struct System {
    pub world: World,
    pub leader: MdmId,
    pub tool: ConnectionId,
    pub servers: Vec<Server>,
    pub sdc: (SdcId, ConnectionId),
    next: u128,
}

pub struct Server {
    pub id: SdsId,
    incarnation: ProcessIncarnation,
    pub connection: ConnectionId,
    pub is_alive: bool,
    pub fenced: bool,
}

impl System {
    pub fn new() -> Self {
        Self::with_groups(8)
    }

    fn with_groups(pg_count: u32) -> Self {
        let mut system = Self::without_servers(pg_count);
        system.add_hosts();
        system
    }

    fn without_servers(pg_count: u32) -> Self {
        let mut world = World::new();
        let leader = world.leader().unwrap();
        let tool = world.admin(leader);
        let mut system =
            Self { world, leader, tool, servers: Vec::new(), sdc: (SdcId(0), ConnectionId(0)), next: 1000 };
        system.admin(AdminCommand::AddProtectionDomain { name: "d".to_owned() });
        let pool = AdminCommand::AddStoragePool {
            name: "p".to_owned(),
            protection_domain: None,
            copies: 2,
            min_isr: 0,
            pg_count,
        };
        system.admin(pool);
        system
    }

    fn add_hosts(&mut self) {
        for number in 1..=2 {
            self.add_server(number);
        }
        let guid = Guid([9; 16]);
        let CommandAnswer::Object { id } = self.admin(AdminCommand::AddSdc { guid, name: None }) else {
            panic!("no SDC")
        };
        let connection = self.world.connect(self.leader, PeerRole::Sdc(SdcId(id)));
        self.sdc = (SdcId(id), connection);
    }

    pub fn view(&mut self) -> SystemView {
        match self.world.call(self.leader, self.tool, Request::Query(Query::System), 100) {
            Some(Ok(response)) => match *response {
                Response::Query(QueryAnswer::System(view)) => *view,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    fn recent_io(&mut self) -> Vec<RecentIo> {
        self.view().io
    }

    pub fn number(&mut self) -> u128 {
        self.next += 1;
        self.next
    }

    pub fn ask(&mut self, command: AdminCommand) -> u64 {
        let request = admin(self.number(), command);
        self.world.ask(self.leader, self.tool, request)
    }

    pub fn answer(&self, id: u64) -> Answer {
        self.world.answer(self.leader, self.tool, id)
    }

    #[track_caller]
    pub fn admin(&mut self, admin: AdminCommand) -> CommandAnswer {
        let id = self.ask(admin);
        self.run(200);
        command(self.answer(id))
    }

    #[track_caller]
    fn daemon(&mut self, connection: ConnectionId, request: DaemonCommand) -> CommandAnswer {
        let request = daemon(self.number(), request);
        command(self.world.call(self.leader, connection, request, 100))
    }

    pub fn add_server(&mut self, number: u64) {
        let name = format!("sds{number}");
        let addresses = vec![format!("h{number}:7072")];
        let add = AdminCommand::AddSds { name, protection_domain: None, fault_set: None, addresses: addresses.clone() };
        let CommandAnswer::Object { id } = self.admin(add) else { panic!("no SDS") };
        let id = SdsId(id);
        let connection = self.world.connect(self.leader, PeerRole::Sds(id));
        let register = DaemonCommand::RegisterSds { sds: id, nonce: number, addresses, devices: vec![] };
        let CommandAnswer::SdsRegistered { incarnation, .. } = self.daemon(connection, register) else {
            panic!("not registered")
        };
        self.servers.push(Server { id, incarnation, connection, is_alive: true, fenced: true });
        let device = self.recorded(id);
        self.ready(self.servers.len() - 1, device);
        self.run(200);
    }

    /// Asks for a device; waits until it is recorded.
    fn recorded(&mut self, sds: SdsId) -> (u64, DeviceId, DeviceIncarnation) {
        let path = "/dev/x".to_owned();
        let add = AdminCommand::AddDevice { name: None, sds: ObjectRef(sds.to_string()), storage_pool: None, path };
        let asked = self.ask(add);
        self.run(200);
        assert!(self.answer(asked).is_none(), "answered before its server said that it is ready");
        let state = self.world.node(self.leader).state();
        let device = state.devices().values().rfind(|device| device.sds == sds).expect("recorded");
        (asked, device.id, device.incarnation)
    }

    fn ready(&mut self, server: usize, (asked, device, incarnation): (u64, DeviceId, DeviceIncarnation)) {
        let (sds, process, connection) =
            (self.servers[server].id, self.servers[server].incarnation, self.servers[server].connection);
        let presented = PresentedDevice {
            device,
            incarnation,
            open_count: 1,
            size_bytes: 8 << 30,
            verdict: StoreVerdict::Clean,
            path: None,
            disk: None,
            journal: None,
            is_rolled_back: false,
        };
        self.daemon(connection, DaemonCommand::DeviceReady { sds, incarnation: process, device: presented });
        self.run(100);
        assert!(matches!(command(self.answer(asked)), CommandAnswer::DeviceRecorded { id, .. } if id == device));
    }

    /// The servers that live report.
    fn report(&mut self) {
        let connections: Vec<ConnectionId> = self.servers.iter().map(|server| server.connection).collect();
        self.report_to(self.leader, &connections);
    }

    /// The same to any member, over these connections of the servers to it.
    fn report_to(&mut self, member: MdmId, connections: &[ConnectionId]) {
        for (server, connection) in self.servers.iter().zip(connections) {
            let revision = self.world.node(member).state().revision();
            let devices = self.world.node(member).state().devices().values().filter(|device| device.sds == server.id);
            let heartbeat = Heartbeat {
                incarnation: Some(server.incarnation),
                map_revision: revision,
                fenced_through: if server.fenced { revision } else { Revision(0) },
                devices: devices.map(|device| DeviceReport { device: device.id, ..DeviceReport::default() }).collect(),
                ..heartbeat(server.id)
            };
            if server.is_alive {
                let event = Event::Heartbeat { connection: *connection, heartbeat: Box::new(heartbeat) };
                self.world.step(member, event);
            }
        }
    }

    /// True if no server is taken to be dead.
    fn are_all_connected(&self, member: MdmId) -> bool {
        self.world.node(member).state().sds().values().all(|sds| sds.connected)
    }

    /// Two more managers join.
    pub fn with_three_managers() -> Self {
        let mut system = Self::without_servers(8);
        for number in 2..=3 {
            system.world.add_member(number);
            system.run(3000);
        }
        // The first servers that register are not silent yet: nobody else is to lead for their sake.
        system.add_hosts();
        assert_eq!(system.world.leader(), Some(system.leader));
        system
    }

    /// The leader dies. The servers, the client and the administrator go to the next one.
    pub fn change_leader(&mut self) {
        self.world.kill(self.leader);
        let next = (0..100).find_map(|_| {
            self.world.run(100);
            self.world.leader()
        });
        self.leader = next.expect("another member leads");
        for server in &mut self.servers {
            server.connection = self.world.connect(self.leader, PeerRole::Sds(server.id));
        }
        self.sdc.1 = self.world.connect(self.leader, PeerRole::Sdc(self.sdc.0));
        self.tool = self.world.admin(self.leader);
    }

    /// Lets time pass while the servers that live report.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(100) {
            self.report();
            self.world.run(100);
        }
    }

    pub fn mapped_volume(&mut self) -> VolumeId {
        let add = AdminCommand::AddVolume {
            name: "v".to_owned(),
            storage_pool: None,
            size_bytes: 1 << 30,
            labels: Default::default(),
        };
        let CommandAnswer::Volume { id, .. } = self.admin(add) else { panic!("no volume") };
        let map = AdminCommand::MapVolume {
            volume: "v".into(),
            sdc: ObjectRef(self.sdc.0.to_string()),
            access: AccessMode::ReadWrite,
            limits: Limits::default(),
            allow_multiple: false,
        };
        self.admin(map);
        self.run(1000);
        id
    }

    pub fn open(&mut self, volume: VolumeId, opener: u64) -> u64 {
        let (sdc, connection) = self.sdc;
        self.daemon(connection, DaemonCommand::OpenMapping { volume, sdc, opener });
        self.world.ask(self.leader, connection, Request::Credential { volume, opener })
    }

    pub fn credential(&self, asked: u64) -> Answer {
        self.world.answer(self.leader, self.sdc.1, asked)
    }
}

/// What a server says that has nothing to report.
pub fn heartbeat(sds: SdsId) -> Heartbeat {
    Heartbeat {
        sds,
        incarnation: None,
        map_revision: Revision(0),
        fenced_through: Revision(0),
        dropped: vec![],
        devices: vec![],
        tails: vec![],
        resync: vec![],
        unreachable: vec![],
        leases_with: vec![],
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

#[test]
fn a_device_is_answered_when_it_is_in_use_and_its_refusal_is_told_in_the_servers_words() {
    let mut system = System::new();
    let sds = system.servers[0].id;
    let (process, connection) = (system.servers[0].incarnation, system.servers[0].connection);
    let path = "/dev/y".to_owned();
    let add = AdminCommand::AddDevice { name: None, sds: ObjectRef(sds.to_string()), storage_pool: None, path };
    let asked = system.ask(add);
    system.run(200);
    let state = system.world.node(system.leader).state();
    let device = state.devices().values().find(|device| device.path == "/dev/y").unwrap().id;
    let reason = "it belongs to another system".to_owned();
    system.daemon(connection, DaemonCommand::DeviceRefused { sds, incarnation: process, device, reason });
    match system.answer(asked) {
        Some(Err(RequestError::Refused(error))) => {
            assert_eq!(error.code, ErrorCode::DeviceUnusable);
            assert!(error.to_string().contains("it belongs to another system"), "{error}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_credential_is_given_only_after_everything_older_is_fenced() {
    let mut system = System::new();
    let volume = system.mapped_volume();
    let first = system.open(volume, 11);
    system.run(500);
    assert!(matches!(system.credential(first), Some(Ok(_))), "{:?}", system.credential(first));
    // I17: a second opening waits for a server that has not confirmed the fence.
    system.servers[0].fenced = false;
    let second = system.open(volume, 12);
    system.run(2000);
    assert!(system.credential(second).is_none());
    assert_eq!(
        refused({
            let connection = system.sdc.1;
            let id = system.world.ask(system.leader, connection, Request::Credential { volume, opener: 11 });
            system.run(200);
            system.credential(id)
        }),
        ErrorCode::Stale
    );
    system.servers[0].fenced = true;
    system.run(500);
    let answer = system.credential(second);
    assert!(matches!(answer.as_ref().map(|r| r.as_deref()), Some(Ok(Response::Credential(_)))), "{answer:?}");
}

#[test]
fn unmapping_returns_when_every_server_has_fenced_and_else_says_who_has_not() {
    let mut system = System::new();
    let volume = system.mapped_volume();
    system.open(volume, 11);
    system.run(500);
    system.servers[1].fenced = false;
    let unmap = || AdminCommand::UnmapVolume { volume: "v".into(), sdc: None };
    let asked = system.ask(unmap());
    system.run(2000);
    assert!(system.answer(asked).is_none(), "P8: not before the fence holds");
    system.run(30_000);
    match system.answer(asked) {
        Some(Err(RequestError::Refused(error))) => {
            assert_eq!(error.code, ErrorCode::NotFenced);
            assert!(error.message.contains("SDS sds2") && !error.message.contains("sds1"), "{error}");
        }
        other => panic!("{other:?}"),
    }
    let again = system.ask(unmap());
    system.servers[1].fenced = true;
    system.run(1000);
    assert!(matches!(command(system.answer(again)), CommandAnswer::Unmapping { .. }));
    assert!(system.world.node(system.leader).state().mappings().is_empty());
}

#[test]
fn a_silent_server_is_found_dead_and_its_groups_move() {
    let mut system = System::new();
    system.mapped_volume();
    system.run(3000);
    let dead = system.servers[0].id;
    system.servers[0].is_alive = false;
    system.run(2500);
    let state = system.world.node(system.leader).state();
    assert!(!state.sds()[&dead].connected);
    for record in state.pgs().values() {
        let primary = record.config.primary.expect("the other copy leads");
        assert_eq!(state.devices()[&primary].sds, system.servers[1].id);
    }
}

#[test]
fn a_leader_that_alone_hears_no_data_server_lets_another_manager_lead() {
    let mut system = System::with_three_managers();
    let others: Vec<MdmId> = system.world.members.keys().copied().filter(|id| *id != system.leader).collect();
    let mut connections = Vec::new();
    for member in others {
        let ids: Vec<SdsId> = system.servers.iter().map(|server| server.id).collect();
        let own = ids.into_iter().map(|id| system.world.connect(member, PeerRole::Sds(id))).collect::<Vec<_>>();
        connections.push((member, own));
    }
    for _ in 0..50 {
        for (member, connections) in &connections {
            system.report_to(*member, connections);
        }
        system.world.run(100);
        assert!(connections.iter().all(|(member, _)| system.are_all_connected(*member)));
    }
    assert_ne!(system.world.leader(), Some(system.leader));
}

#[test]
fn servers_that_no_manager_hears_are_declared_dead_and_the_leadership_rests() {
    let mut system = System::with_three_managers();
    system.world.run(10_000);
    let leader = system.world.leader().expect("somebody leads");
    assert!(!system.world.node(leader).state().sds().values().any(|sds| sds.connected));
    let term = system.world.node(leader).stats().term;
    system.world.run(40_000);
    assert_eq!(system.world.node(leader).stats().term, term);
}

#[test]
fn a_manager_that_was_stopped_listens_before_it_declares_servers_dead() {
    let mut system = System::new();
    system.world.now = system.world.now.plus_ms(5000);
    let connection = system.servers[0].connection;
    let heartbeat = Heartbeat { incarnation: Some(system.servers[0].incarnation), ..heartbeat(system.servers[0].id) };
    system.world.step(system.leader, Event::Heartbeat { connection, heartbeat: Box::new(heartbeat) });
    system.world.run(50);
    assert!(system.are_all_connected(system.leader), "what waited in the sockets is read now");
    system.run(3000);
    assert!(system.are_all_connected(system.leader));
    system.world.run(1500);
    assert!(!system.are_all_connected(system.leader), "silence counts again");
}

#[test]
fn a_daemon_asks_only_for_itself() {
    let mut system = System::new();
    let volume = system.mapped_volume();
    let (own, other) = (system.servers[0].connection, system.servers[1].id);
    let register = daemon(
        1,
        DaemonCommand::RegisterSds { sds: other, nonce: 1, addresses: vec!["h:1".to_owned()], devices: vec![] },
    );
    assert_eq!(refused(system.world.call(system.leader, own, register, 100)), ErrorCode::PermissionDenied);
    let open = daemon(2, DaemonCommand::OpenMapping { volume, sdc: SdcId(1), opener: 5 });
    assert_eq!(refused(system.world.call(system.leader, system.sdc.1, open, 100)), ErrorCode::PermissionDenied);
    let heartbeat = Box::new(heartbeat(other));
    system.world.step(system.leader, Event::Heartbeat { connection: own, heartbeat });
    assert!(matches!(system.world.got[&(system.leader, own)].last(), Some(Got::Closed(_))));
}

#[test]
fn a_snapshot_is_complete_with_the_last_servers_word() {
    let mut system = System::new();
    let volume = ObjectRef(system.mapped_volume().to_string());
    let snapshots = vec![NewSnapshot { volume, name: "s".to_owned(), labels: Default::default() }];
    let asked = system.ask(AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: false });
    system.world.deliver();
    assert!(system.answer(asked).is_none(), "no server has said that it knows");
    system.report();
    system.world.deliver();
    assert!(system.answer(asked).is_some(), "no tick is waited for: writes may wait for it");
}

#[test]
fn a_client_is_cut_off_with_the_last_servers_word() {
    let mut system = System::new();
    let volume = system.mapped_volume();
    system.open(volume, 11);
    system.run(500);
    let asked = system.ask(AdminCommand::UnmapVolume { volume: "v".into(), sdc: None });
    system.world.deliver();
    assert!(system.answer(asked).is_none(), "no server has said that it knows");
    system.report();
    system.world.deliver();
    assert!(system.answer(asked).is_some(), "no tick is waited for");
}

#[test]
fn the_first_volume_of_a_large_pool_waits_for_its_groups() {
    let mut system = System::with_groups(4096);
    let add = |name: &str| AdminCommand::AddVolume {
        name: name.to_owned(),
        storage_pool: None,
        size_bytes: 1 << 30,
        labels: Default::default(),
    };
    let asked = [system.ask(add("a")), system.ask(add("b"))];
    let mut counts = vec![0];
    while asked.iter().any(|asked| system.answer(*asked).is_none()) {
        system.report();
        system.world.run(50);
        counts.push(system.world.node(system.leader).state().pgs().len());
        assert!(counts.len() < 20, "{counts:?}");
    }
    counts.dedup();
    assert_eq!(counts, [0, 2048, 4096]);
    assert!(asked.iter().all(|asked| system.answer(*asked).is_some_and(|answer| answer.is_ok())));
}

#[test]
fn many_followers_get_a_burst_of_changes_in_few_deltas_and_all_reach_the_same_map() {
    let mut system = System::new();
    let (leader, sds) = (system.leader, system.servers[0].id);
    let connections: Vec<_> = (0..300).map(|_| system.world.connect(leader, PeerRole::Sds(sds))).collect();
    for connection in &connections {
        system
            .world
            .step(leader, Event::Follow { connection: *connection, view: MapView::Sds(sds), have: Revision(0) });
    }
    for number in 0..20 {
        system.ask(AdminCommand::AddProtectionDomain { name: format!("domain{number}") });
        system.world.deliver();
    }
    system.run(100);
    let state = system.world.node(leader).state();
    assert_eq!(state.protection_domains().len(), 21);
    let whole = state.delta(MapView::Sds(sds), Revision(0)).changed;
    for connection in connections {
        let (pushes, mut map) = (system.world.pushes(leader, connection), ClusterMap::default());
        assert!(pushes.len() < 10, "{} deltas for 20 changes", pushes.len());
        pushes.iter().for_each(|push| _ = map.apply(push).unwrap());
        assert!(map.objects().eq(&whole));
    }
}

#[test]
fn a_follower_gets_steps_that_follow_on_each_other_and_one_at_a_time() {
    let mut system = System::new();
    let (sds, connection) = (system.servers[0].id, system.servers[0].connection);
    let follow = Event::Follow { connection, view: MapView::Sds(sds), have: Revision(0) };
    system.world.hold_pushes = true;
    system.world.step(system.leader, follow);
    for name in ["a", "b", "c"] {
        system.admin(AdminCommand::AddProtectionDomain { name: name.to_owned() });
    }
    assert_eq!(system.world.pushes(system.leader, connection).len(), 1, "one step under way");
    system.world.hold_pushes = false;
    system.world.step(system.leader, Event::PushWritten(connection));
    let pushes = system.world.pushes(system.leader, connection);
    assert_eq!(pushes.len(), 2, "what came meanwhile is one step");
    let mut map = ClusterMap::default();
    for push in &pushes {
        assert_eq!(map.apply(push), Ok(true));
    }
    assert_eq!(map.revision(), system.world.node(system.leader).state().revision());
    assert!(map.domain_keys().count() == 1, "the key of its own domain, and of no other");
    let foreign = Event::Follow { connection, view: MapView::Sdc(SdcId(1)), have: Revision(0) };
    system.world.step(system.leader, foreign);
    assert!(matches!(system.world.got[&(system.leader, connection)].last(), Some(Got::Closed(_))));
}

#[test]
fn a_follower_hears_that_nothing_changes_and_nothing_from_a_member_without_a_leader() {
    let mut system = System::new();
    let (sds, connection) = (system.servers[0].id, system.servers[0].connection);
    system.world.step(system.leader, Event::Follow { connection, view: MapView::Sds(sds), have: Revision(0) });
    let before = system.world.pushes(system.leader, connection);
    let revision = before.last().unwrap().to;
    system.world.run(1000);
    let after = system.world.pushes(system.leader, connection);
    let fresh = &after[before.len()..];
    assert!(fresh.len() >= 3 && fresh.iter().all(|push| push.to == revision && push.changed.is_empty()), "{fresh:?}");
}

#[test]
fn rates_are_those_of_mapped_volumes_and_end_when_a_client_says_no_more() {
    let mut system = System::new();
    let volume = system.mapped_volume();
    let (sdc, connection) = system.sdc;
    let reads = IoCount { requests: 500, bytes: 500 * 4096, time_us: 50_000 };
    let io = |volume| VolumeIo { volume, reads, writes: IoCount::default() };
    let report =
        Request::Io(IoReport { span_ms: 5000, volumes: vec![io(volume), io(VolumeId(4711))], ..IoReport::default() });
    assert!(matches!(system.world.call(system.leader, connection, report, 100), Some(Ok(_))));
    let recent = system.recent_io();
    assert_eq!(recent.iter().map(|recent| (recent.sdc, recent.io.volume)).collect::<Vec<_>>(), [(sdc, volume)]);
    assert_eq!(IoRate::of(&recent).reads.requests, 1000);
    system.world.run(20_000);
    assert_eq!(system.recent_io(), []);
}

#[test]
fn a_volume_that_cannot_be_used_is_an_alert_for_as_long_as_its_client_says_so() {
    let mut system = System::new();
    let volume = system.mapped_volume();
    let connection = system.sdc.1;
    let told = |volume| Unserved { volume, reason: "no nbd".to_owned() };
    let report = IoReport { span_ms: 5000, unserved: vec![told(volume), told(VolumeId(4711))], ..IoReport::default() };
    assert!(matches!(system.world.call(system.leader, connection, Request::Io(report), 100), Some(Ok(_))));
    let reasons = |system: &mut System| {
        let alerts = system.view().alerts.into_iter().filter(|alert| alert.code == "volume_not_served");
        alerts.map(|alert| alert.message).collect::<Vec<_>>()
    };
    let alerts = reasons(&mut system);
    assert!(alerts.len() == 1 && alerts[0].contains("no nbd"), "{alerts:?}");
    system.world.run(13_000);
    assert_eq!(reasons(&mut system), Vec::<String>::new());
}
