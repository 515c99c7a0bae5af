//! Every control message, with every request and answer.

use mdm_api::advice::{Advice, Finding, Plan, Question};
use mdm_api::audit::AuditFilter;
use mdm_api::command::{
    ClusterView, CommandAnswer as Answer, DaemonCommand, DeviceView, MdmView, Query, QueryAnswer, SdcView,
    StoragePoolView, SystemView,
};
use mdm_api::comparison::{Comparison, ComparisonReport};
use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::control::{
    ControlMessage as Message, DeviceReport, Heartbeat, JoinRole, Joined, MdmAddress, PeerRole, Request, RequestError,
    Response, ResyncReport, TailReport,
};
use mdm_api::disk::{BlankDisk, DiskLabel};
use mdm_api::epoch::{AttachGeneration, Epoch, Revision, Seq, Term, Version};
use mdm_api::error::{CommandError, ErrorCode as E};
use mdm_api::event::{EventFilter, TestReport, TestResult};
use mdm_api::ids::{
    DeviceId, DeviceIncarnation, Guid, MdmId, PgId, ProcessIncarnation, SdcId, SdsId, StoragePoolId, VolumeId,
};
use mdm_api::invite::{Invited, TokenOrder, TokenView};
use mdm_api::io::{DeviceIo, IoCount, IoReport, VolumeIo, Waiting};
use mdm_api::map::{MapDelta, MapView};
use mdm_api::model::UserRole;
use mdm_api::places::{Place, PlacesOf};
use mdm_api::recollection::{CopyContent, CopyReport, Led, Recollection};
use mdm_api::ticket::Credential;
use mdm_api::usage::{Latency, ObjectUsage, Totals, Usage};

use super::records;
use super::records::{PG, text};

const CODES: [E; 40] = [
    E::NotFound,
    E::SdsNotFound,
    E::VolumeNotFound,
    E::SdcNotFound,
    E::AlreadyMapped,
    E::NotMapped,
    E::InvalidId,
    E::VolumeNameInUse,
    E::VolumeMapped,
    E::DeviceNotFound,
    E::SizeCanOnlyGrow,
    E::ProtectionDomainNotFound,
    E::ProtectionDomainNotEmpty,
    E::NameInUse,
    E::Busy,
    E::VolumeTooLarge,
    E::PermissionDenied,
    E::StoragePoolNotFound,
    E::StoragePoolNotEmpty,
    E::SdcHasMappings,
    E::SizeIllegal,
    E::NameTooLong,
    E::NameInvalid,
    E::InvalidSession,
    E::WrongPassword,
    E::FaultSetNotFound,
    E::FaultSetNotEmpty,
    E::TooFewFaultUnits,
    E::MappedElsewhere,
    E::TooMany,
    E::Unavailable,
    E::TimedOut,
    E::NotFenced,
    E::WrongState,
    E::DeviceUnusable,
    E::Stale,
    E::MdmNotFound,
    E::UserNotFound,
    E::InvalidArgument,
    E::Internal,
];

fn leader() -> MdmAddress {
    MdmAddress { id: MdmId(2), address: text("10.0.0.1:6611") }
}

pub(super) fn answers() -> Vec<Answer> {
    let (volume, sdc, fence_revision) = (VolumeId(10), SdcId(9), Revision(23));
    vec![
        Answer::Done,
        Answer::Object { id: 1 },
        Answer::Volume { id: volume, size_bytes: 1 << 30 },
        Answer::DeviceRecorded { id: DeviceId(8), incarnation: DeviceIncarnation(80) },
        Answer::Mapping { volume, sdc, generation: AttachGeneration(21), fence_revision },
        Answer::Unmapping { volume, sdcs: vec![sdc], fence_revision },
        Answer::SdsRegistered {
            incarnation: ProcessIncarnation(60),
            revision: Revision(41),
            refused: vec![(DeviceId(17), text("why"))],
        },
        Answer::SdcRegistered { id: sdc },
        Answer::Opened { generation: AttachGeneration(21), fence_revision },
    ]
}

fn cluster() -> ClusterView {
    ClusterView {
        system: records::system().id,
        name: text("system"),
        members: vec![MdmView { mdm: records::mdm(), connected: true }],
        leader: Some(MdmId(2)),
        answered_by: MdmId(19),
        authority_pem: None,
    }
}

fn system() -> Box<SystemView> {
    let pool = StoragePoolView {
        pool: records::pool(),
        capacity_bytes: 1 << 41,
        used_bytes: 1 << 40,
        healthy_pgs: 1000,
        degraded_pgs: 23,
        unavailable_pgs: 1,
        rebuild_chunks_left: 500,
        rebuild_remaining_s: Some(50),
        full_in_s: None,
        awaited: vec![],
        room: None,
        healing: None,
        server_healing: None,
        healable_bytes: None,
        comparison: None,
        capacity: Default::default(),
    };
    Box::new(SystemView {
        system: records::system(),
        revision: Revision(40),
        protection_domains: vec![records::domain()],
        fault_sets: vec![records::fault_set()],
        storage_pools: vec![pool],
        sds: vec![records::sds()],
        devices: vec![DeviceView {
            device: records::device(),
            used_bytes: 1 << 39,
            problem: None,
            disk: None,
            hardware: None,
        }],
        sdcs: vec![SdcView { sdc: records::sdc(), connected: true, silent_ms: 250 }],
        volumes: vec![records::volume()],
        mappings: vec![records::mapping()],
        cluster: cluster(),
        alerts: vec![],
        io: vec![],
        mutes: vec![],
        device_io: vec![],
        hour: vec![],
        volume_use: vec![],
        alerts_since_s: vec![],
        unavailable_volumes: vec![],
        assessment: Default::default(),
        versions: vec![],
        blank_disks: vec![],
        jobs: vec![],
        job_runners: vec![],
        policies: vec![],
        projects: Vec::new(),
        scope: None,
        nvme: Default::default(),
        replication: Default::default(),
        extra: Default::default(),
    })
}

fn io() -> VolumeIo {
    let count = |requests| IoCount { requests, bytes: 4096 * requests, time_us: 300 * requests };
    VolumeIo { volume: VolumeId(10), reads: count(7), writes: count(3) }
}

fn usage() -> Usage {
    let mut latency = Latency::default();
    latency.count(300);
    let objects = vec![ObjectUsage { object: 10, since_ns: 5, totals: Totals::of(io().reads, io().writes, latency) }];
    Usage { leader: MdmId(2), now_ns: 9, objects, consoles: vec![(MdmId(2), 443)] }
}

pub(super) fn heartbeat() -> Heartbeat {
    Heartbeat {
        sds: SdsId(6),
        incarnation: Some(ProcessIncarnation(60)),
        map_revision: Revision(40),
        fenced_through: Revision(39),
        dropped: vec![VolumeId(20)],
        devices: vec![DeviceReport {
            device: DeviceId(8),
            used_bytes: 1 << 39,
            free_bytes: 1 << 38,
            ..DeviceReport::default()
        }],
        tails: vec![TailReport { pg: PG, device: DeviceId(8), tail: Version { term: Term(30), seq: Seq(32) } }],
        resync: vec![ResyncReport { pg: PG, chunks_total: 100, chunks_done: 40, bytes_done: 1 << 25 }],
        unreachable: vec![SdsId(21)],
        leases_with: vec![SdsId(22)],
        wall_s: 0,
        keeps_snapshots: false,
        leads_in_doubt: false,
        comparisons: vec![],
        blank_disks: None,
        layers: None,
        emptied: vec![],
        slow_peers: vec![],
        paths: Default::default(),
        latencies: None,
        opening: Vec::new(),
        is_stopping: false,
        extra: Default::default(),
    }
}

fn requests() -> Vec<(&'static str, Request)> {
    let secret = || text("secret");
    let join = |role| Request::Join { role, secret: secret(), csr_pem: text("request") };
    let (name, tie_breaker, store_id) = (text("mdm2"), true, 78);
    let (address, peer_address) = (text("10.0.0.2:6611"), text("10.0.0.2:9011"));
    let change = |kind| {
        let (proposer, incarnation) = (DeviceId(8), ProcessIncarnation(60));
        let change = PgChange { pg: PG, epoch: Epoch(31), proposer, incarnation, kind };
        Request::Daemon { request_id: 5, command: DaemonCommand::ChangePg(change) }
    };
    let filter = AuditFilter { account: Some(text("admin")), object: Some(text("volume")), within_s: Some(3600) };
    let token = |invited| Request::NewJoinToken(TokenOrder { invited, uses: 3, valid_s: 600 });
    vec![
        ("Request.Login", Request::Login { user: text("admin"), password: text("password") }),
        ("Request.Resume", Request::Resume { token: text("token") }),
        ("Request.Admin", Request::Admin { request_id: u128::MAX - 5, command: super::commands::admin().remove(0) }),
        ("Request.Daemon.RemoveIsr", change(PgChangeKind::RemoveIsr(DeviceId(13)))),
        ("Request.Daemon.AddIsr", change(PgChangeKind::AddIsr(DeviceId(14)))),
        ("Request.Daemon.HandOver", change(PgChangeKind::HandOver)),
        ("Request.Query.System", Request::Query(Query::System)),
        ("Request.Query.Cluster", Request::Query(Query::Cluster)),
        ("Request.Query.Users", Request::Query(Query::Users)),
        ("Request.Query.SystemSince", Request::Query(Query::SystemSince(Revision(40)))),
        ("Request.Present", Request::Present),
        ("Request.Credential", Request::Credential { volume: VolumeId(10), opener: 22 }),
        ("Request.Join.Mdm", join(JoinRole::Mdm { name, tie_breaker, address, peer_address, store_id })),
        ("Request.Join.Sds", join(JoinRole::Sds { name: text("sds1") })),
        ("Request.Join.Sdc", join(JoinRole::Sdc { guid: Guid([9; 16]), name: Some(text("host1")) })),
        ("Request.JoinToken", Request::JoinToken),
        ("Request.Query.Audit", Request::Query(Query::Audit(filter))),
        ("Request.Logout", Request::Logout),
        ("Request.BeginTask", Request::BeginTask),
        ("Request.TestReceivers", Request::TestReceivers),
        ("Request.NewJoinToken.Hosts", token(Invited::Hosts)),
        ("Request.NewJoinToken.Sdc", token(Invited::Sdc(None))),
        ("Request.NewJoinToken.Sds", token(Invited::Sds("sds1".into()))),
        ("Request.NewJoinToken.Mdm", token(Invited::Mdm)),
        ("Request.Query.JoinTokens", Request::Query(Query::JoinTokens)),
        ("Request.CertificateHeld", Request::CertificateHeld),
        ("Request.RenewCertificate", Request::RenewCertificate { csr_pem: text("request") }),
        ("Request.Io", Request::Io(IoReport { span_ms: 5000, volumes: vec![io()], ..IoReport::default() })),
        ("Request.Usage", Request::Usage { console_port: 443 }),
        ("Request.Query.Events", Request::Query(Query::Events(EventFilter { after: 6, within_s: Some(3600) }))),
        ("Request.Query.Places", Request::Query(Query::Places(PlacesOf::Volume("db".into())))),
        ("Request.Query.May", Request::Query(Query::May(Question { plan: Plan::Stop, objects: vec!["sds1".into()] }))),
        (
            "Request.OnBehalf",
            Request::OnBehalf {
                token: text("token"),
                address: text("10.0.0.9"),
                request: Box::new(Request::Query(Query::Cluster)),
            },
        ),
    ]
}

fn responses() -> Vec<(&'static str, Response)> {
    let roles = [
        ("Response.LoggedIn.Monitor", UserRole::Monitor),
        ("Response.LoggedIn.Configure", UserRole::Configure),
        ("Response.LoggedIn.Administrator", UserRole::Administrator),
        ("Response.LoggedIn.Security", UserRole::Security),
        ("Response.LoggedIn.SuperUser", UserRole::SuperUser),
    ];
    let logged_in =
        |role| Response::LoggedIn { token: text("token"), role, system: records::system().id, account: None };
    let names = [
        "Response.Command.Done",
        "Response.Command.Object",
        "Response.Command.Volume",
        "Response.Command.DeviceRecorded",
        "Response.Command.Mapping",
        "Response.Command.Unmapping",
        "Response.Command.SdsRegistered",
        "Response.Command.SdcRegistered",
        "Response.Command.Opened",
    ];
    let joined = Joined {
        system: records::system().id,
        id: 19,
        certificate_pem: text("certificate"),
        authority_pem: text("authority"),
        members: vec![leader()],
        peers: vec![MdmAddress { id: MdmId(2), address: text("10.0.0.1:9011") }],
    };
    let since = QueryAnswer::SystemSince { view: system(), from: Revision(39), removed: vec![VolumeId(20)] };
    let token = TokenView {
        id: 5,
        invited: text("sds:sds1"),
        state: text("used"),
        uses: 1,
        used_by: vec![text("sds:sds1")],
        made_by: text("admin"),
        made_s: 1_700_000_000,
        expires_s: 1_700_003_600,
    };
    let place = Place {
        volume: VolumeId(9),
        size_bytes: 3 << 30,
        device: DeviceId(8),
        copied_bytes: 1 << 30,
        only_here_bytes: 1,
    };
    let advice = Advice { may: true, message: text("yes"), findings: vec![Finding::new("Copies", "one less")] };
    let in_maintenance = Answer::InMaintenance { sds: SdsId(6), until_s: 1_700_003_600 };
    let rest = [
        ("Response.Command.InMaintenance", Response::Command(in_maintenance)),
        ("Response.Query.System", Response::Query(QueryAnswer::System(system()))),
        ("Response.Query.Cluster", Response::Query(QueryAnswer::Cluster(cluster()))),
        ("Response.Query.Users", Response::Query(QueryAnswer::Users(vec![records::user()]))),
        ("Response.Query.SystemSince", Response::Query(since)),
        ("Response.Query.JoinTokens", Response::Query(QueryAnswer::JoinTokens(vec![token]))),
        ("Response.Credential", Response::Credential(Credential { ticket: vec![1, 2, 3], secret: [8; 32] })),
        ("Response.Noted", Response::Noted),
        ("Response.Joined", Response::Joined(joined)),
        ("Response.JoinToken", Response::JoinToken { token: text("ashlar1.token") }),
        ("Response.Query.Audit", Response::Query(QueryAnswer::Audit(vec![records::audit_line()]))),
        ("Response.Query.Events", Response::Query(QueryAnswer::Events(vec![records::event()]))),
        ("Response.CertificateHeld", Response::CertificateHeld { renew: true }),
        ("Response.Query.Places", Response::Query(QueryAnswer::Places(vec![place]))),
        ("Response.Usage", Response::Usage(usage())),
        ("Response.ReceiversTested", Response::ReceiversTested(test_report())),
        ("Response.Query.May", Response::Query(QueryAnswer::May(advice))),
    ];
    let commands = names.into_iter().zip(answers().into_iter().map(Response::Command));
    roles.into_iter().map(|(name, role)| (name, logged_in(role))).chain(commands).chain(rest).collect()
}

fn recollection() -> Recollection {
    let copy = |device, content| CopyReport {
        pg: PgId { pool: StoragePoolId(5), index: 3 },
        device: DeviceId(device),
        tail: Version { term: Term(30), seq: Seq(77) },
        promised: Term(31),
        content,
    };
    Recollection {
        extra: Default::default(),
        sds: SdsId(6),
        incarnation: Some(ProcessIncarnation(21)),
        map: MapDelta { from: Revision(0), to: Revision(40), changed: records::objects(), removed: Vec::new() },
        devices: vec![DeviceId(13)],
        copies: [CopyContent::Whole, CopyContent::Partial, CopyContent::Damaged].map(|all| copy(13, all)).to_vec(),
        wall_s: 1_790_000_000,
        led: Some(Led { by: MdmId(2), ms_ago: 1500 }),
        layers: None,
    }
}

pub(super) fn all() -> Vec<(String, Message)> {
    let hello = |role| {
        let system = Some(records::system().id);
        Message::Hello { version_min: 1, version_max: 2, system, role, log_rules: 0, peer_address: None, release: None }
    };
    let error = |code| CommandError::new(code, "What is wrong", "what to do");
    let refused = |code| RequestError::Refused(error(code));
    let elsewhere = || RequestError::NotLeader(Some(leader()));
    let (mut busy, VolumeIo { reads, writes, .. }) = (heartbeat(), io());
    busy.devices[0].io = DeviceIo { reads, writes };
    let Comparison { number, skipped, differences, .. } = records::comparison();
    let report = ComparisonReport { pool: PG.pool, number, is_done: true, skipped, differences };
    let comparing = Heartbeat { comparisons: vec![report], ..heartbeat() };
    let blank = BlankDisk { path: text("/dev/sdb"), size_bytes: 1 << 40, label: DiskLabel::new("PM9A3", "S64", "3") };
    let offering = Heartbeat { blank_disks: Some(vec![blank]), ..heartbeat() };
    let layers = Some(Default::default());
    let summing = Heartbeat { layers, ..heartbeat() };
    let mut measuring = Heartbeat { slow_peers: vec![(SdsId(22), 80_000)], ..heartbeat() };
    (measuring.devices[0].load, measuring.devices[0].is_rotational) = ([10, 40_960, 500, 700].into(), true);
    let mut probing = heartbeat();
    (probing.paths.silent, probing.paths.small_mtu) = (vec![text("10.0.1.2:7072")], vec![text("10.0.0.3:7072")]);
    let push = MapDelta { from: Revision(39), to: Revision(40), changed: records::objects(), removed: records::keys() };
    let mut all = vec![
        ("Hello.Mdm", hello(PeerRole::Mdm(MdmId(2)))),
        ("Hello.Sds", hello(PeerRole::Sds(SdsId(6)))),
        ("Hello.Sdc", hello(PeerRole::Sdc(SdcId(9)))),
        ("Hello.Tool", hello(PeerRole::Tool)),
        ("Hello.Joiner", hello(PeerRole::Joiner)),
        (
            "Welcome",
            Message::Welcome { version: 1, system: records::system().id, mdm: MdmId(19), leader: Some(leader()) },
        ),
        ("Refused", Message::Refused { error: error(E::PermissionDenied) }),
        ("Follow.Sds", Message::Follow { view: MapView::Sds(SdsId(6)), have: Revision(39) }),
        ("Follow.Sdc", Message::Follow { view: MapView::Sdc(SdcId(9)), have: Revision(39) }),
        ("MapPart", Message::MapPart(push.clone())),
        ("Push", Message::Push(push)),
        ("Heartbeat", Message::Heartbeat(Box::new(heartbeat()))),
        ("Heartbeat.Io", Message::Heartbeat(Box::new(busy))),
        ("Heartbeat.Comparing", Message::Heartbeat(Box::new(comparing))),
        ("Heartbeat.BlankDisks", Message::Heartbeat(Box::new(offering))),
        ("Heartbeat.Layers", Message::Heartbeat(Box::new(summing))),
        ("Heartbeat.Paths", Message::Heartbeat(Box::new(probing))),
        ("Heartbeat.Stopping", Message::Heartbeat(Box::new(Heartbeat { is_stopping: true, ..heartbeat() }))),
        ("Heartbeat.Slowness", Message::Heartbeat(Box::new(measuring))),
        (
            "HeartbeatAck",
            Message::HeartbeatAck { revision: Revision(40), leader: Some(MdmId(2)), wall_s: None, probe: Vec::new() },
        ),
        ("Response.NotLeader", Message::Response { id: 7, result: Err(elsewhere()) }),
        ("Recall", Message::Recall),
        ("Recollection", Message::Recollection(Box::new(recollection()))),
    ];
    all.extend(requests().into_iter().map(|(name, r)| (name, Message::Request { id: 7, request: Box::new(r) })));
    all.extend(responses().into_iter().map(|(name, r)| (name, Message::Response { id: 7, result: Ok(Box::new(r)) })));
    let codes =
        CODES.map(|code| (format!("Refused.{code:?}"), Message::Response { id: 7, result: Err(refused(code)) }));
    all.into_iter().map(|(name, message)| (name.to_owned(), message)).chain(codes).collect()
}

pub(super) fn waiting() -> IoReport {
    let waiting = Waiting {
        volume: VolumeId(20),
        read_ms: 3000,
        write_ms: 4000,
        unreachable: vec![SdsId(21)],
        lacks_space: true,
    };
    IoReport { span_ms: 5000, waiting: vec![waiting, Waiting::ended(VolumeId(22))], ..IoReport::default() }
}

fn test_report() -> TestReport {
    let result = TestResult { receiver: text("mail"), host: text("smtp.example.org"), error: Some(text("refused")) };
    TestReport { mdm: text("mdm1"), results: vec![result] }
}
