//! A group of members in memory: virtual time, a network that can be cut, disks that are always ready.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mdm_api::audit::AuditLine;
use mdm_api::command::AdminCommand;
use mdm_api::control::{JoinRole, LOG_RULES, PeerRole, Request, RequestError, Response};
use mdm_api::epoch::Nanos;
use mdm_api::error::ErrorCode;
use mdm_api::ids::MdmId;
use mdm_api::invite::{Invited, TokenOrder};
use mdm_api::map::MapDelta;
use mdm_api::map_parts::joined;
use mdm_api::model::{MdmRole, UserRole};
use mdm_core::events::Receiver;
use mdm_node::{
    Action, Certificate, Clock, ConnectionId, CreateSystem, DirectoryAnswer, Event, Node, Notice, Person, RequestKey,
    first_mdm_id,
};
use mdm_raft::{Settings, StoreId, recover};
pub use rig_mdm::{JOIN_SECRET, SYSTEM, create_system};
use rig_mdm::{Process, Served};

/// What a caller got.
#[derive(Debug, Clone)]
pub enum Got {
    Answer(u64, Result<Box<Response>, RequestError>),
    Push(MapDelta),
    Ack,
    Closed(ErrorCode),
    Sign(PeerRole, Certificate),
    Token(String),
}

pub struct Member {
    process: Option<Process>,
    /// What its last process has left.
    files: BTreeMap<String, Bytes>,
    pub halted: Option<String>,
}

impl Member {
    fn new(node: Node) -> Self {
        Self { process: Some(Process::new(node, &BTreeMap::new())), files: BTreeMap::new(), halted: None }
    }

    fn node_mut(&mut self) -> Option<&mut Node> {
        self.process.as_mut().map(|process| &mut process.node)
    }
}

pub struct World {
    pub now: Nanos,
    pub members: BTreeMap<MdmId, Member>,
    pub cut: BTreeSet<MdmId>,
    pub got: BTreeMap<(MdmId, ConnectionId), Vec<Got>>,
    /// Pushes are reported as written at once, unless this is set.
    pub hold_pushes: bool,
    /// Members of another release, and by which rules they read the log.
    pub rules_of: BTreeMap<MdmId, u16>,
    /// The member whose state has another digest.
    pub diverged: Option<MdmId>,
    /// Members whose wall clocks are wrong: ahead by so many seconds, or behind.
    pub ahead_s: BTreeMap<MdmId, i64>,
    /// How long the shell takes to check a password; 0: it is checked at once.
    pub check_ms: u64,
    /// Whom the directory does not know any more.
    pub has_left: BTreeSet<String>,
    /// Audit lines that were given out.
    pub audited: Vec<AuditLine>,
    /// Connections of people who have come to a gateway, and the requests that they are for.
    visitors: BTreeMap<(MdmId, ConnectionId), RequestKey>,
    checks: Vec<(Nanos, MdmId, Event)>,
    network: VecDeque<(MdmId, MdmId, Bytes)>,
    seeds: u64,
    next: u64,
}

impl World {
    /// One member that leads.
    pub fn new() -> Self {
        Self::created_by(&create_system())
    }

    /// The same for a system that was created by the first release.
    pub fn first_release() -> Self {
        Self::created_by(&CreateSystem { log_rules: 0, ..create_system() })
    }

    pub fn created_by(create: &CreateSystem) -> Self {
        let mut world = Self {
            now: Nanos(1_000_000_000),
            members: BTreeMap::new(),
            cut: BTreeSet::new(),
            got: BTreeMap::new(),
            hold_pushes: false,
            rules_of: BTreeMap::new(),
            diverged: None,
            ahead_s: BTreeMap::new(),
            check_ms: 0,
            has_left: BTreeSet::new(),
            audited: Vec::new(),
            visitors: BTreeMap::new(),
            checks: Vec::new(),
            network: VecDeque::new(),
            seeds: 0,
            next: 0,
        };
        let id = first_mdm_id(SYSTEM);
        let mut actions = Vec::new();
        let node = Node::create(world.settings(id), create, world.clock(), &mut actions).unwrap();
        world.members.insert(id, Member::new(node));
        world.carry_out(id, actions);
        world.run(2000);
        world
    }

    /// A group of three managers.
    pub fn three() -> Self {
        let mut world = Self::new();
        for number in 2..=3 {
            world.add_member(number);
            world.run(3000);
        }
        let leader = world.leader().expect("a group of three has a leader");
        let state = world.node(leader).state();
        assert!(state.mdms().len() == 3 && state.mdms().values().all(|mdm| mdm.voter), "{:?}", state.mdms());
        world
    }

    fn settings(&mut self, id: MdmId) -> Settings {
        self.seeds += 2;
        Settings::new(id, SYSTEM, self.seeds, self.seeds + 1)
    }

    pub fn clock(&mut self) -> Clock {
        self.seeds += 1;
        rig_mdm::clock(self.now, self.seeds)
    }

    fn clock_of(&mut self, id: MdmId) -> Clock {
        let (clock, ahead_s) = (self.clock(), self.ahead_s.get(&id).copied().unwrap_or_default());
        Clock { wall_s: clock.wall_s.saturating_add_signed(ahead_s), ..clock }
    }

    /// Joins a further manager.
    pub fn add_member(&mut self, number: u64) -> MdmId {
        self.add_member_as(number, false)
    }

    /// Joins a further member.
    pub fn add_member_as(&mut self, number: u64, tie_breaker: bool) -> MdmId {
        let leader = self.leader().expect("somebody leads");
        let store_id = 100 + number;
        let (name, address, peer_address) =
            (format!("mdm{number}"), format!("h{number}:6611"), format!("h{number}:9011"));
        if self.node(leader).state().log_rules() == 0 {
            // As the first release logs a join.
            let role = if tie_breaker { MdmRole::TieBreaker } else { MdmRole::Manager };
            let command = AdminCommand::AddMdm { name, role, address, peer_address, store_id };
            let tool = self.admin(leader);
            self.call(leader, tool, Request::Admin { request_id: u128::from(number) << 64, command }, 500);
        } else {
            let secret = self.token(leader, TokenOrder { invited: Invited::Mdm, ..TokenOrder::default() });
            let connection = self.connect(leader, PeerRole::Joiner);
            let role = JoinRole::Mdm { name, tie_breaker, address, peer_address, store_id };
            self.ask(leader, connection, Request::Join { role, secret, csr_pem: "csr".to_owned() });
            self.run(500);
            let signed =
                self.got[&(leader, connection)].iter().any(|got| matches!(got, Got::Sign(PeerRole::Mdm(_), _)));
            assert!(signed, "a certificate was ordered");
        }
        let recorded = self.node(leader).state().mdms().values().find(|mdm| mdm.store_id == store_id);
        let id = recorded.expect("it was recorded").id;
        let mut actions = Vec::new();
        let settings = self.settings(id);
        let node = Node::join(settings, StoreId(store_id), self.clock(), &mut actions).unwrap();
        self.members.insert(id, Member::new(node));
        self.carry_out(id, actions);
        id
    }

    pub fn node(&self, id: MdmId) -> &Node {
        &self.members[&id].process.as_ref().expect("it runs").node
    }

    /// The one that leads with a current state, among those that are not cut off.
    pub fn leader(&self) -> Option<MdmId> {
        let leads = |id: &MdmId| self.members[id].process.as_ref().is_some_and(|process| process.node.stats().leads);
        let mut leaders: Vec<MdmId> =
            self.members.keys().filter(|id| !self.cut.contains(id) && leads(id)).copied().collect();
        leaders.sort_by_key(|id| std::cmp::Reverse(self.node(*id).stats().term));
        leaders.first().copied()
    }

    /// The process dies; its disk stays.
    pub fn kill(&mut self, id: MdmId) {
        let member = self.members.get_mut(&id).expect("a member");
        if let Some(process) = member.process.take() {
            member.files = process.kill();
        }
    }

    /// It starts again from its disk.
    pub fn start(&mut self, id: MdmId) {
        self.kill(id);
        let files = self.members[&id].files.clone();
        let recovered = recover(&files).unwrap().expect("there is a log");
        let settings = self.settings(id);
        let mut actions = Vec::new();
        let node = Node::open(settings, recovered, self.clock_of(id), &mut actions).unwrap();
        self.members.get_mut(&id).expect("a member").process = Some(Process::new(node, &files));
        self.carry_out(id, actions);
    }

    /// It starts under its old id with a new log, as after a lost disk.
    pub fn start_wiped(&mut self, id: MdmId) {
        let settings = self.settings(id);
        let mut actions = Vec::new();
        let node = Node::join(settings, StoreId(4711), self.clock(), &mut actions).expect("a new log");
        self.members.insert(id, Member::new(node));
        self.carry_out(id, actions);
    }

    /// Lets time pass.
    pub fn run(&mut self, ms: u64) {
        let end = self.now.plus_ms(ms);
        while self.now < end {
            self.now = self.now.plus_ms(50);
            let ids: Vec<MdmId> = self.members.keys().copied().collect();
            for id in ids {
                self.step(id, Event::Tick);
            }
            let (due, later) = std::mem::take(&mut self.checks).into_iter().partition(|(at, ..)| *at <= self.now);
            self.checks = later;
            let due: Vec<(Nanos, MdmId, Event)> = due;
            due.into_iter().for_each(|(_, id, event)| self.step(id, event));
            self.deliver();
        }
    }

    pub fn deliver(&mut self) {
        while let Some((from, to, bytes)) = self.network.pop_front() {
            if !self.cut.contains(&from) && !self.cut.contains(&to) {
                let log_rules = self.rules_of.get(&from).copied().unwrap_or(LOG_RULES);
                self.step(to, Event::PeerMessage { from, log_rules, bytes });
            }
        }
    }

    /// One event, and all that follows at once.
    pub fn step(&mut self, id: MdmId, event: Event) {
        let clock = self.clock_of(id);
        let mut actions = Vec::new();
        let Some(node) = self.members.get_mut(&id).and_then(Member::node_mut) else { return };
        node.step(clock, event, &mut actions);
        self.carry_out(id, actions);
    }

    fn carry_out(&mut self, id: MdmId, actions: Vec<Action>) {
        for action in actions {
            // A member that has halted carries out nothing more.
            let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.as_mut()) else { return };
            let action = match process.carry_out(action) {
                Served::Elsewhere(action) => action,
                Served::Here(event) => {
                    self.answer_member(id, event);
                    continue;
                }
            };
            match action {
                Action::SendPeer { to, bytes, .. } => self.network.push_back((id, to, bytes)),
                Action::Respond { key, result } => {
                    let is_login = matches!(result.as_deref(), Ok(Response::LoggedIn { .. }));
                    if let Some(asked) = self.visitors.get(&(id, key.connection)).copied().filter(|_| !is_login) {
                        self.give(id, asked.connection, Got::Answer(asked.id, result.clone()));
                    }
                    self.give(id, key.connection, Got::Answer(key.id, result));
                }
                Action::HeartbeatAck { connection, .. } => self.give(id, connection, Got::Ack),
                Action::Push { connection, delta } => self.push(id, connection, delta),
                Action::PushParts { connection, parts, rest } => self.push(id, connection, joined(&parts, rest)),
                Action::Close { connection, error } => self.give(id, connection, Got::Closed(error.code)),
                Action::Sign(order) => {
                    let certificate = Certificate { serial: order.serial, until_s: order.until_s };
                    self.give(id, order.key.connection, Got::Sign(order.role, certificate));
                }
                Action::Halt { reason } => {
                    self.kill(id);
                    self.members.get_mut(&id).expect("a member").halted = Some(reason);
                }
                Action::AskDirectory { key, name, password } => {
                    let person = || Person { name: name.to_lowercase(), role: UserRole::Administrator };
                    let answer = match &*password {
                        "right" => DirectoryAnswer::Person(person()),
                        "silent" => DirectoryAnswer::Silent,
                        _ => DirectoryAnswer::Wrong,
                    };
                    self.checks.push((self.now.plus_ms(100), id, Event::DirectoryAnswered { key, answer }));
                }
                Action::LookUp { task, person } => {
                    let now = match person.name.as_str() {
                        _ if self.has_left.contains(&person.name) => DirectoryAnswer::Wrong,
                        _ => DirectoryAnswer::Person(person.clone()),
                    };
                    self.checks.push((self.now.plus_ms(100), id, Event::LookedUp { task, person, answer: now }));
                }
                Action::Introduce { key, token, address, request } => {
                    let visitor = self.connect_from(id, PeerRole::Tool, &address);
                    self.visitors.insert((id, visitor), key);
                    let resumed = self.ask(id, visitor, Request::Resume { token });
                    if matches!(self.answer(id, visitor, resumed), Some(Ok(_))) {
                        self.ask(id, visitor, *request);
                    }
                }
                Action::Notice(Notice::Audit(line)) => self.audited.push(*line),
                Action::JoinToken { key, secret, .. } => self.give(id, key.connection, Got::Token(secret)),
                Action::Peers(_) | Action::TestReceivers { .. } | Action::Notice(_) => {}
                other => panic!("no test expects {other:?}"),
            }
        }
    }

    /// Gives a member the result of its own work, which a test may have made wrong or late.
    fn answer_member(&mut self, id: MdmId, event: Event) {
        match event {
            Event::Digested { index, .. } if self.diverged == Some(id) => {
                self.step(id, Event::Digested { index, digest: [0; 32] });
            }
            Event::PasswordChecked { .. } if self.check_ms > 0 => {
                self.checks.push((self.now.plus_ms(self.check_ms), id, event));
            }
            _ => self.step(id, event),
        }
    }

    fn push(&mut self, id: MdmId, connection: ConnectionId, delta: MapDelta) {
        self.give(id, connection, Got::Push(delta));
        if !self.hold_pushes {
            self.step(id, Event::PushWritten(connection));
        }
    }

    fn give(&mut self, member: MdmId, connection: ConnectionId, got: Got) {
        self.got.entry((member, connection)).or_default().push(got);
    }

    pub fn connect(&mut self, member: MdmId, peer: PeerRole) -> ConnectionId {
        self.connect_from(member, peer, "")
    }

    pub fn connect_from(&mut self, member: MdmId, peer: PeerRole, host: &str) -> ConnectionId {
        self.next += 1;
        let connection = ConnectionId(self.next);
        self.got.insert((member, connection), Vec::new());
        self.step(member, Event::Connected { connection, peer, host: host.to_owned(), certificate: None });
        connection
    }

    /// A daemon shows a certificate, as its handshake does.
    pub fn connect_with(&mut self, member: MdmId, peer: PeerRole, serial: u64, until_s: u64) -> ConnectionId {
        self.next += 1;
        let connection = ConnectionId(self.next);
        self.got.insert((member, connection), Vec::new());
        let certificate = Some(Certificate { serial, until_s });
        self.step(member, Event::Connected { connection, peer, host: String::new(), certificate });
        connection
    }

    /// All members send events there.
    pub fn send_entries_to(&mut self, to: Receiver) {
        let nodes = self.members.values_mut().filter_map(Member::node_mut);
        nodes.for_each(|node| node.send_entries_to(vec![to]));
    }

    /// All members ask a directory for people who have no account.
    pub fn use_directory(&mut self) {
        self.members.values_mut().filter_map(Member::node_mut).for_each(Node::use_directory);
    }

    /// A connection of `admin`.
    pub fn admin(&mut self, member: MdmId) -> ConnectionId {
        let connection = self.connect(member, PeerRole::Tool);
        let login = Request::Login { user: "admin".to_owned(), password: "right".to_owned() };
        let answer = self.call(member, connection, login, 0).expect("logins are answered at once");
        assert!(matches!(answer.as_deref(), Ok(Response::LoggedIn { .. })), "{answer:?}");
        connection
    }

    /// The secret of a new join token.
    pub fn token(&mut self, leader: MdmId, order: TokenOrder) -> String {
        let tool = self.admin(leader);
        self.ask(leader, tool, Request::NewJoinToken(order));
        self.run(100);
        match self.got[&(leader, tool)].last() {
            Some(Got::Token(secret)) => secret.clone(),
            other => panic!("no token: {other:?}"),
        }
    }

    /// Asks; gives the number of the request.
    pub fn ask(&mut self, member: MdmId, connection: ConnectionId, request: Request) -> u64 {
        self.next += 1;
        let id = self.next;
        self.step(member, Event::Request { key: RequestKey { connection, id }, request });
        id
    }

    pub fn answer(
        &self,
        member: MdmId,
        connection: ConnectionId,
        id: u64,
    ) -> Option<Result<Box<Response>, RequestError>> {
        self.got.get(&(member, connection))?.iter().find_map(|got| match got {
            Got::Answer(number, result) if *number == id => Some(result.clone()),
            _ => None,
        })
    }

    /// Asks and lets time pass.
    pub fn call(
        &mut self,
        member: MdmId,
        connection: ConnectionId,
        request: Request,
        ms: u64,
    ) -> Option<Result<Box<Response>, RequestError>> {
        let id = self.ask(member, connection, request);
        self.run(ms);
        self.answer(member, connection, id)
    }

    pub fn pushes(&self, member: MdmId, connection: ConnectionId) -> Vec<MapDelta> {
        let all = self.got[&(member, connection)].iter();
        all.filter_map(|got| if let Got::Push(delta) = got { Some(delta.clone()) } else { None }).collect()
    }
}
