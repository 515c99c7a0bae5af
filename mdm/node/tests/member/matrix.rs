//! Every request to a metadata manager, by every kind of caller. The result is in `docs/reference/permissions.md`.

use std::collections::BTreeMap;
use std::path::Path;

use mdm_api::command::{AdminCommand, CommandAnswer, DaemonCommand, Query};
use mdm_api::control::{JoinRole, PeerRole, Request, RequestError, Response};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{GroupId, Guid, PeerId, SdcId, SdsId, SdtId, VolumeId};
use mdm_api::invite::{Invited, TokenOrder};
use mdm_api::io::IoReport;
use mdm_api::model::UserRole;
use mdm_api::nvme::{IpRole, NvmeCommand, TargetCommand};
use mdm_api::replication::ReplicatorCommand;
use mdm_api::verbs::VERBS;

use crate::rights::{Accounts, ROLES};
use crate::{command, daemon};

const REPLICATOR_GUID: Guid = Guid([8; 16]);
const GUID: Guid = Guid([6; 16]);
const BEGIN: &str = "<!-- made by mdm/node/tests/member/matrix.rs -->\n";
const END: &str = "<!-- end -->";

/// Who calls.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    Stranger,
    Joiner,
    Sdc,
    Replicator,
    Sdt,
    Sds,
    Mdm,
    Person(UserRole),
}

impl Caller {
    fn all() -> Vec<Self> {
        let daemons = [Self::Stranger, Self::Joiner, Self::Sdc, Self::Replicator, Self::Sdt, Self::Sds, Self::Mdm];
        daemons.into_iter().chain(ROLES.map(Self::Person)).collect()
    }

    fn title(self) -> String {
        match self {
            Self::Stranger => "not logged in".to_owned(),
            Self::Joiner => "join token".to_owned(),
            Self::Sdc => "SDC".to_owned(),
            Self::Replicator => "replicator".to_owned(),
            Self::Sdt => "SDT".to_owned(),
            Self::Sds => "SDS".to_owned(),
            Self::Mdm => "MDM".to_owned(),
            Self::Person(role) => format!("{role:?}"),
        }
    }
}

/// A system with one daemon of each kind.
struct Site {
    accounts: Accounts,
    sds: SdsId,
    sdc: SdcId,
    replicator: SdcId,
    sdt: SdtId,
    /// The secret of a token for a new client.
    secret: String,
}

impl Site {
    fn new() -> Self {
        let mut accounts = Accounts::new();
        let mut made = |change: AdminCommand| {
            let request = accounts.change(change);
            let (leader, tool) = (accounts.leader, accounts.login(UserRole::SuperUser));
            match command(accounts.world.call(leader, tool, request, 100)) {
                CommandAnswer::Object { id } => id,
                other => panic!("{other:?}"),
            }
        };
        made(AdminCommand::AddProtectionDomain { name: "d".to_owned() });
        let (name, addresses) = ("sds1".to_owned(), vec!["h1:7072".to_owned()]);
        let sds = SdsId(made(AdminCommand::AddSds { name, protection_domain: None, fault_set: None, addresses }));
        let sdc = SdcId(made(AdminCommand::AddSdc { guid: GUID, name: None }));
        let (name, ips) = ("sdt1".to_owned(), vec![([10, 0, 9, 9].into(), IpRole::default())]);
        let sdt = SdtId(made(AdminCommand::Nvme(NvmeCommand::AddTarget {
            name,
            protection_domain: None,
            ips,
            nvme_port: 4420,
            discovery_port: 0,
        })));
        let leader = accounts.leader;
        let secret = accounts.world.token(leader, TokenOrder { invited: Invited::Hosts, ..TokenOrder::default() });
        let order = TokenOrder { invited: Invited::Replicator, ..TokenOrder::default() };
        let (role, own) =
            (JoinRole::Replicator { guid: REPLICATOR_GUID, name: None }, accounts.world.token(leader, order));
        let joiner = accounts.world.connect(leader, PeerRole::Joiner);
        accounts.world.call(leader, joiner, Request::Join { role, secret: own, csr_pem: "csr".to_owned() }, 100);
        let replicator = accounts.world.node(leader).state().sdc_by_guid(REPLICATOR_GUID).unwrap().id;
        Self { accounts, sds, sdc, replicator, sdt, secret }
    }

    /// One of each: all that `scli` asks, and what only programs say. Commands come with their noun.
    fn requests(&mut self, caller: Caller) -> Vec<(Option<&'static str>, Request)> {
        let (guid, sdc) =
            if caller == Caller::Replicator { (REPLICATOR_GUID, self.replicator) } else { (GUID, self.sdc) };
        let removed = ReplicatorCommand::Removed { peer: PeerId(1), group: GroupId(2) };
        let people = VERBS.iter().map(|verb| (verb.noun, self.accounts.request(verb))).collect::<Vec<_>>();
        let register_sds =
            DaemonCommand::RegisterSds { sds: self.sds, nonce: 5, addresses: Vec::new(), devices: Vec::new() };
        let register_sdc = DaemonCommand::RegisterSdc { guid, name: None, address: "host".to_owned(), ip: None };
        let (address, peer_address) = ("h1:6611".to_owned(), "h1:9011".to_owned());
        let new_client = JoinRole::Sdc { guid: Guid([9; 16]), name: None };
        let (leader, tool) = (self.accounts.leader, self.accounts.login(UserRole::SuperUser));
        let login = Request::Login { user: "SuperUser".to_owned(), password: "right".to_owned() };
        let token = match self.accounts.world.call(leader, tool, login, 0) {
            Some(Ok(response)) => match *response {
                Response::LoggedIn { token, .. } => token,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        // Clients of ScaleIO ask for this by the REST API alone.
        let keep = AdminCommand::KeepSettings { protection_domain: "d".into(), settings: Default::default() };
        // A verb with all its options asks for the end of a maintenance, and the last one is part of a longer command.
        let maintain = AdminCommand::MaintainSds { sds: "sds1".into(), for_s: 60, protected: false };
        let rehearse = AdminCommand::RehearseFailure { sds: "sds1".into() };
        let estimate = AdminCommand::EstimateCompression { storage_pool: "nothing".into() };
        let commands = [
            ("storage-pool", Request::Admin { request_id: 905, command: estimate }),
            ("protection-domain", Request::Admin { request_id: 900, command: keep }),
            ("sds", Request::Admin { request_id: 903, command: maintain }),
            ("sds", Request::Admin { request_id: 904, command: rehearse }),
        ];
        let programs = [
            Request::Login { user: "admin".to_owned(), password: "right".to_owned() },
            Request::BeginTask,
            Request::Logout,
            Request::Query(Query::Cluster),
            Request::Query(Query::Scope),
            daemon(901, register_sds),
            daemon(902, register_sdc),
            daemon(905, DaemonCommand::Target { sdt: self.sdt, command: TargetCommand::Register }),
            Request::Target(Default::default()),
            Request::Present,
            Request::Tasks(Default::default()),
            Request::Query(Query::BackupStore("nas".to_owned(), Box::default())),
            Request::Query(Query::Catalogue(Default::default())),
            Request::Query(Query::Shares(Default::default())),
            Request::Query(Query::FileSystems(Default::default())),
            daemon(906, DaemonCommand::Replicator { sdc, command: removed }),
            Request::Replicator(Default::default()),
            Request::Io(IoReport { span_ms: 5000, ..IoReport::default() }),
            Request::Credential { volume: VolumeId(7), opener: 1 },
            Request::MemberMoved { address, peer_address },
            Request::Join { role: new_client, secret: self.secret.clone(), csr_pem: "csr".to_owned() },
            Request::NewJoinToken(TokenOrder { invited: Invited::Mdm, ..TokenOrder::default() }),
            Request::NewJoinToken(TokenOrder {
                invited: Invited::DockerHost("docker-a".into()),
                ..TokenOrder::default()
            }),
            Request::Usage { console_port: 443 },
            Request::CertificateHeld,
            Request::RenewCertificate { csr_pem: "csr".to_owned() },
            Request::OnBehalf { token, address: String::new(), request: Box::new(Request::Query(Query::System)) },
        ];
        people
            .into_iter()
            .chain(commands)
            .map(|(noun, request)| (matches!(request, Request::Admin { .. }).then_some(noun), request))
            .chain(programs.map(|request| (None, request)))
            .collect()
    }

    fn may(&mut self, caller: Caller, request: Request) -> bool {
        let leader = self.accounts.leader;
        let peer = match caller {
            Caller::Person(_) | Caller::Stranger => PeerRole::Tool,
            Caller::Joiner => PeerRole::Joiner,
            Caller::Sdc => PeerRole::Sdc(self.sdc),
            Caller::Replicator => PeerRole::Sdc(self.replicator),
            Caller::Sdt => PeerRole::Sdt(self.sdt),
            Caller::Sds => PeerRole::Sds(self.sds),
            Caller::Mdm => PeerRole::Mdm(leader),
        };
        let connection = match caller {
            Caller::Person(role) => self.accounts.login(role),
            _ => self.accounts.world.connect(leader, peer),
        };
        let answer = self.accounts.world.call(leader, connection, request, 100);
        let denied = [ErrorCode::PermissionDenied, ErrorCode::InvalidSession];
        !matches!(answer, Some(Err(RequestError::Refused(CommandError { code, .. }))) if denied.contains(&code))
    }
}

/// What a request is called in the table. A new kind has to be named here, and so be asked above.
fn name(request: &Request) -> String {
    match request {
        Request::Admin { command, .. } => return format!("`{}`", command.name()),
        Request::Login { .. } | Request::Resume { .. } => "log in",
        Request::Logout => "log out",
        Request::BeginTask => "start a session for a long command",
        Request::TestReceivers => "test the receivers of events",
        Request::Query(Query::System | Query::SystemSince(_) | Query::May(_) | Query::Places(_) | Query::WhySlow(_) | Query::Job(_)) => "see the system",
        Request::Query(Query::Scope | Query::Protection | Query::Backups | Query::RoleChange(..) | Query::Trial(_)) => "see the system",
        Request::Query(Query::Cluster) => "see the managers",
        Request::Query(Query::Users) => "see accounts",
        Request::Query(Query::Audit(_)) => "see the audit list",
        Request::Query(Query::Events(_)) => "see events",
        Request::Query(Query::JoinTokens) => "see join tokens",
        Request::Query(Query::Shares(_)) => "serve and use its shares",
        Request::Query(Query::BackupStore(..)) => "run its own jobs",
        Request::Query(Query::Catalogue(_)) => "report the backups in a store",
        Request::Query(Query::FileSystems(_)) => "report how full volumes are",
        Request::Daemon {
            command:
                DaemonCommand::RegisterSdc { .. }
                | DaemonCommand::OpenMapping { .. }
                | DaemonCommand::MoveVolumes { .. },
            ..
        }
        | Request::Present
        | Request::Io(_) => "use its own mappings",
        Request::Credential { .. } => "get access tickets for its open volumes",
        Request::Daemon { command: DaemonCommand::Target { .. }, .. } | Request::Target(_) => "use the mappings of NVMe hosts",
        Request::Daemon { command: DaemonCommand::ReportTask { .. }, .. } | Request::Tasks(_) => "run its own jobs",
        Request::Daemon { command: DaemonCommand::Replicator { .. }, .. } | Request::Replicator(_) => "replicate recovery points and report their state",
Request::Daemon { .. } => "report the state of its own devices and placement groups",
        Request::Join { .. } => "join",
        Request::NewJoinToken(order) if order.invited == Invited::Mdm => "make a join token for a manager",
        Request::NewJoinToken(TokenOrder { invited: Invited::DockerHost(_), .. }) => "make a token for a Docker host",
        Request::JoinToken | Request::NewJoinToken(_) => "make a join token",
        Request::Usage { .. } => "get I/O statistics for its console",
        Request::MemberMoved { .. } => "report its own address",
        Request::CertificateHeld | Request::RenewCertificate { .. } => "renew its own certificate",
        Request::OnBehalf { .. } => "forward the requests of console and REST users",
    }
    .to_owned()
}

#[test]
fn every_caller_may_ask_what_the_manual_says_and_nothing_else() {
    let callers = Caller::all();
    let mut rows: Vec<(String, Vec<bool>)> = Vec::new();
    let mut nouns = BTreeMap::new();
    for (place, caller) in callers.iter().copied().enumerate() {
        let mut site = Site::new();
        for (noun, request) in site.requests(caller) {
            let name = name(&request);
            nouns.entry(name.clone()).or_insert(noun);
            let may = site.may(caller, request);
            match rows.iter_mut().find(|(known, _)| *known == name) {
                Some((_, allowed)) if allowed.len() > place => assert_eq!(allowed[place], may, "{name}: one of two"),
                Some((_, allowed)) => allowed.push(may),
                None => rows.push((name, vec![may])),
            }
        }
    }
    // Requests with the same noun and equal rights share a line.
    let mut lines: Vec<(Option<&str>, Vec<bool>, Vec<String>)> = Vec::new();
    for (name, allowed) in rows {
        let noun = nouns[&name];
        match lines.iter_mut().find(|(of, known, _)| *of == noun && *known == allowed) {
            Some((_, _, names)) => names.push(name),
            None => lines.push((noun, allowed, vec![name])),
        }
    }
    lines.sort_by_key(|(noun, ..)| *noun);
    let titles: Vec<String> = callers.iter().map(|caller| caller.title()).collect();
    let mut table =
        format!("| object | requests | {} |\n|---|---|{}\n", titles.join(" | "), ":-:|".repeat(titles.len()));
    for (noun, allowed, names) in lines {
        let marks: Vec<&str> = allowed.into_iter().map(|may| if may { "yes" } else { "" }).collect();
        table.push_str(&format!("| {} | {} | {} |\n", noun.unwrap_or_default(), names.join(", "), marks.join(" | ")));
    }
    let table = table.replace("|  |", "| |").replace("|  |", "| |");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/permissions.md");
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(BEGIN).unwrap();
    let (written, after) = rest.split_once(END).unwrap();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, [before, BEGIN, &table, END, after].concat()).unwrap();
    } else {
        assert_eq!(written, table, "UPDATE=1 writes it anew, for review");
    }
}
