//! The member: it owns its log, its state and everything volatile, and takes one event at a time.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use mdm_api::command::AdminCommand;
use mdm_api::control::{Heartbeat, MdmAddress, PeerRole, RequestError, Response};
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{MdmId, SdcId, SystemId};
use mdm_api::invite::TokenOrder;
use mdm_api::map::MapView;
use mdm_api::timing::Timing;
use mdm_core::command::{CreateSystem, LeaderCommand};
use mdm_core::events::Receiver;
use mdm_core::{Command, LogEntry, Observed, State, admit};
use mdm_raft::{Event as RaftEvent, NewGroup, OpenError, RaftNode, Recovered, Settings, StoreId};

use crate::action::{Action, Notice};
use crate::audit::Refusals;
use crate::authorise::not_yours;
use crate::certify::demand_part;
use crate::connections::Connections;
use crate::deferred::{Decided, Deferred};
use crate::digests::{DigestReport, Digests};
use crate::event::{Clock, ConnectionId, Event, RequestKey};
use crate::followers::Followers;
use crate::held::Held;
use crate::hosts::HostReport;
use crate::identities::Identities;
use crate::leadership::Leadership;
use crate::listings::Listings;
use crate::logins::{DIRECTORY_QUESTIONS_MAX, Logins, PASSWORD_CHECKS_MAX};
use crate::peer_report::PeerReport;
use crate::people::LoginCounts;
use crate::proposals::{Proposals, Purpose};
use crate::recent_io::RecentIos;
use crate::relay::RelayedReport;
use crate::rules::Rules;
use crate::saving::{Remeasuring, Sources};
use crate::stalls::{StallReport, Stalls};
use crate::time::MemberReport;
use crate::time::Time;
use crate::unserved::UnservedVolumes;

/// How long a client counts as connected after it was last heard of.
pub(crate) const CLIENT_SEEN_MS: u64 = 10_000;

/// A linearizable read under way: what is answered when it is confirmed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Read {
    /// This leader's state is current from then on.
    Current,
    /// A question about everything, or about the accounts.
    Query(RequestKey, mdm_api::command::Query),
    /// A client's credential.
    Credential { key: RequestKey, volume: mdm_api::ids::VolumeId, sdc: SdcId, opener: u64 },
}

/// Why a member does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log is not this member's.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The system cannot be created so.
    #[error(transparent)]
    Refused(#[from] CommandError),
}

/// A member of the metadata manager.
pub struct Node {
    pub(crate) id: MdmId,
    pub(crate) system: SystemId,
    pub(crate) timing: Timing,
    pub(crate) raft: RaftNode,
    backlog: VecDeque<mdm_raft::Action>,
    pub(crate) state: State,
    pub(crate) sources: Sources,
    /// Its size when it was last saved, or taken over.
    pub(crate) saved_bytes: usize,
    pub(crate) remeasuring: Remeasuring,
    /// It has known no other leader since it started. If it leads now, all managers were down or without a majority.
    pub(crate) is_first_leader: bool,
    pub(crate) observed: Observed,
    pub(crate) leader: Option<MdmId>,
    pub(crate) term: u64,
    pub(crate) leadership: Option<Leadership>,
    /// When this member last gave the leadership away because it heard no data server.
    pub(crate) deaf_at: Option<Nanos>,
    pub(crate) connections: Connections,
    pub(crate) followers: Followers,
    pub(crate) proposals: Proposals,
    pub(crate) reads: BTreeMap<u64, Read>,
    pub(crate) listings: Listings,
    pub(crate) deferred: Deferred,
    pub(crate) held: Held,
    /// Passwords that are to be checked.
    pub(crate) logins: Logins,
    /// The same for people whom only the directory knows; none if there is no directory.
    pub(crate) directory: Option<Logins>,
    pub(crate) login_counts: LoginCounts,
    pub(crate) refusals: Refusals,
    /// When clients were last heard of here.
    pub(crate) clients_seen: BTreeMap<SdcId, Nanos>,
    /// What clients have read and written of late, as they told this leader.
    pub(crate) recent_io: RecentIos,
    /// What clients say of volumes that their hosts cannot use.
    pub(crate) unserved: UnservedVolumes,
    /// Who has which identity, where it matters.
    pub(crate) identities: Identities,
    /// Where members say that they are for each other.
    pub(crate) moved: BTreeMap<MdmId, String>,
    /// By which rules they read the log.
    pub(crate) rules: Rules,
    pub(crate) time: Time,
    /// When other members were last heard of here.
    pub(crate) members_seen: BTreeMap<MdmId, Nanos>,
    pub(crate) stalls: Stalls,
    pub(crate) digests: Digests,
    /// What this member reports of its host, once it has measured it.
    pub(crate) own_host: Option<HostReport>,
    /// The state changed in this step.
    pub(crate) has_applied: bool,
    /// Time of the last check for connected peers that are no longer admitted.
    pub(crate) checked_at: Nanos,
    /// Who gets events and lines of the audit while this member leads.
    pub(crate) receivers: Vec<Receiver>,
    /// When the last event was taken.
    stepped_at: Nanos,
    halted: bool,
}

impl Node {
    /// The first member of a new system: its log begins with the system's creation.
    pub fn create(
        settings: Settings,
        create: &CreateSystem,
        clock: Clock,
        out: &mut Vec<Action>,
    ) -> Result<Self, StartError> {
        let mut state = State::default();
        let entry = LogEntry {
            request_id: 0,
            at_s: clock.wall_s,
            random: clock.seed,
            command: Command::CreateSystem(Box::new(create.clone())),
            by: None,
            project: None,
            thick_room: Vec::new(),
        };
        mdm_core::apply(&mut state, &entry).result?;
        if create.join_token_hash != [0; 32] {
            let order = TokenOrder::default();
            let token = admit::join_token(&state, order, create.join_token_hash, "admin".to_owned(), clock.wall_s)?;
            let command = Command::Leader(LeaderCommand::AddJoinToken(token));
            mdm_core::apply(&mut state, &LogEntry { command, ..entry }).result?;
        }
        let store = StoreId(create.mdm_store_id);
        let member = mdm_raft::Member {
            store,
            role: mdm_raft::MdmRole::Manager,
            status: mdm_raft::MemberStatus::Voter,
            addresses: vec![create.mdm_peer_address.clone()],
        };
        let group = NewGroup::First { member, state: Bytes::from(state.to_bytes()) };
        Self::start(settings, |settings, actions| RaftNode::create(settings, store, group, actions), clock, out)
    }

    /// The member that is left of a group whose majority is lost for good, with a new log: it is the group from here on. `before`:
    /// this member as its old log has it; `state`: see [`mdm_core::rescue`].
    pub fn go_on_alone(
        settings: Settings,
        store: StoreId,
        before: &Self,
        mut state: State,
        clock: Clock,
        out: &mut Vec<Action>,
    ) -> Result<Self, StartError> {
        let record = state.name_log(settings.id, store.0)?;
        let member = mdm_raft::Member {
            store,
            role: mdm_raft::MdmRole::Manager,
            status: mdm_raft::MemberStatus::Voter,
            addresses: vec![record.peer_address],
        };
        let (status, members) = (before.raft.status(), before.raft.members());
        let removed = members.ever().filter(|id| *id != settings.id).collect();
        let (last, state) = ((status.last_index, status.term), Bytes::from(state.to_bytes()));
        let group = NewGroup::Rescued { member, state, last, removed };
        Self::start(settings, |settings, actions| RaftNode::create(settings, store, group, actions), clock, out)
    }

    /// A member with a new log that was, or will be, added to a group.
    pub fn join(settings: Settings, store: StoreId, clock: Clock, out: &mut Vec<Action>) -> Result<Self, StartError> {
        Self::start(
            settings,
            |settings, actions| RaftNode::create(settings, store, NewGroup::Joining, actions),
            clock,
            out,
        )
    }

    /// A member that continues its log.
    pub fn open(
        settings: Settings,
        recovered: Recovered,
        clock: Clock,
        out: &mut Vec<Action>,
    ) -> Result<Self, StartError> {
        Self::start(settings, |settings, actions| RaftNode::open(settings, recovered, actions), clock, out)
    }

    fn start(
        settings: Settings,
        open: impl FnOnce(Settings, &mut Vec<mdm_raft::Action>) -> Result<RaftNode, OpenError>,
        clock: Clock,
        out: &mut Vec<Action>,
    ) -> Result<Self, StartError> {
        let (id, system) = (settings.id, settings.system);
        let mut actions = Vec::new();
        let raft = open(settings, &mut actions)?;
        let mut node = Self {
            id,
            system,
            timing: Timing::DEFAULT,
            raft,
            backlog: actions.into(),
            state: State::default(),
            sources: Sources::default(),
            saved_bytes: 0,
            remeasuring: Remeasuring::default(),
            is_first_leader: true,
            observed: Observed::of_member(id),
            leader: None,
            term: 0,
            leadership: None,
            deaf_at: None,
            connections: Connections::default(),
            followers: Followers::default(),
            proposals: Proposals::default(),
            reads: BTreeMap::new(),
            listings: Listings::default(),
            deferred: Deferred::default(),
            held: Held::default(),
            logins: Logins::new(PASSWORD_CHECKS_MAX),
            directory: None,
            login_counts: LoginCounts::default(),
            refusals: Refusals::default(),
            clients_seen: BTreeMap::new(),
            recent_io: RecentIos::default(),
            unserved: UnservedVolumes::default(),
            identities: Identities::default(),
            moved: BTreeMap::new(),
            rules: Rules::default(),
            time: Time::default(),
            members_seen: BTreeMap::new(),
            stalls: Stalls::default(),
            digests: Digests::default(),
            own_host: None,
            has_applied: false,
            checked_at: Nanos(0),
            receivers: Vec::new(),
            stepped_at: clock.now,
            halted: false,
        };
        node.observed.lead(clock.now);
        node.drain(clock, out);
        node.announce_peers(out);
        Ok(node)
    }

    /// Takes one event and appends what is to be done, in order.
    pub fn step(&mut self, clock: Clock, event: Event, out: &mut Vec<Action>) {
        if self.halted {
            return;
        }
        // Ticks come twenty times a second: this member was stopped, and what was said meanwhile waits to be read.
        if clock.now.ms_since(self.stepped_at) >= self.timing.dead_after_ms / 2 {
            self.observed.listen_anew(clock.now);
        }
        self.stepped_at = clock.now;
        let clock = self.by_common_time(clock);
        match event {
            Event::Tick => self.tick(clock, out),
            Event::Continue => self.advance_listings(clock.now, out),
            Event::Persisted(id) => self.raft_event(clock, RaftEvent::Persisted { id }),
            Event::PeerMessage { from, log_rules, bytes } => {
                self.members_seen.insert(from, clock.now);
                self.rules.note(from, log_rules);
                self.peer_message(clock, from, bytes, out);
            }
            Event::PeerAt { from, peer_address } => self.member_moved(from, &peer_address, out),
            Event::PeerLost(peer) => self.raft_event(clock, RaftEvent::Unreachable { peer }),
            Event::SnapshotSent { to, ok } => self.raft_event(clock, RaftEvent::SnapshotSent { to, ok }),
            Event::Connected { connection, peer, host, certificate } => {
                self.connections.insert(connection, peer, host, certificate);
                self.connected(clock, connection, peer, out);
            }
            Event::Runs { daemon, version } => self.observed.versions.note(&self.state, clock.now, daemon, version),
            Event::FreeSpace { bytes } => self.note_free_space(clock.now, bytes),
            Event::Disconnected { connection, was_reset } => self.disconnected(clock, connection, was_reset),
            Event::Request { key, request } => self.request(clock, key, request, out),
            Event::Heartbeat { connection, heartbeat } => self.heartbeat(clock, connection, *heartbeat, out),
            Event::Follow { connection, view, have } => self.follow(clock, connection, view, have, out),
            Event::PushWritten(connection) => self.followers.written(connection, &self.state),
            Event::Digested { index, digest } => self.digested(index, digest, out),
            Event::Saved { index, state } => self.saved(clock, index, state, out),
            Event::PasswordChecked { key, user, right } => self.password_checked(clock, key, user, right, out),
            Event::DirectoryAnswered { key, answer } => self.directory_answered(clock, key, answer, out),
            Event::LookedUp { task, person, answer } => self.looked_up(clock, task, &person, &answer),
            Event::EntriesSent { to, through } => self.entries_sent(clock, to, through),
            Event::Rejected { to, reason } => self.note_rejection(to, reason.as_deref()),
            Event::NotDelivered { to, reason } => self.not_delivered(to, &reason),
            Event::AuthorityMade { key, request_id, authority } => match authority {
                Ok(authority) => {
                    let command = AdminCommand::RotateAuthority { authority: Some(authority) };
                    self.propose(clock, request_id, Command::Admin(command), Purpose::Request(key));
                }
                Err(error) => self.answer(key, Err(error), out),
            },
        }
        self.drain(clock, out);
        self.publish_changes(clock, out);
    }

    fn peer_message(&mut self, clock: Clock, from: MdmId, bytes: Bytes, out: &mut Vec<Action>) {
        if let Some(report) = MemberReport::decode(&bytes) {
            self.time_told(from, report, clock.now, out);
        } else if let Some((sdc, waiting)) = RelayedReport::decode(&bytes) {
            self.observed.waits.note(&self.state, sdc, waiting, clock.now);
        } else if let Some(report) = DigestReport::decode(&bytes) {
            self.digest_told(from, report, out);
        } else if StallReport::decode(&bytes).is_some() {
            self.stalls.note(from, clock.now);
        } else {
            self.raft_event(clock, RaftEvent::Message { from, bytes });
        }
    }

    fn tick(&mut self, clock: Clock, out: &mut Vec<Action>) {
        self.raft_event(clock, RaftEvent::Tick);
        self.drain(clock, out);
        self.report_stall(clock.now, out);
        self.compare_states(clock.now, out);
        if self.remeasuring.begins(self.saved_bytes, clock.now) {
            out.push(Action::Save(self.sources.order(self.sources.last_index())));
        }
        self.keep_time(clock.now, out);
        let clock = self.corrected(clock);
        self.lead(clock, out);
        self.drain(clock, out);
        self.decide_deferred(clock, out);
        self.observed.note_registered(&self.state, clock.now);
        self.advance_listings(clock.now, out);
        self.check_passwords(clock, out);
        self.notify_suppressed(clock.now, out);
        self.end_the_removed(clock, out);
        // A member that hears of no leader may be cut off from the others: its map may be old, for ever.
        if self.leader.is_some() {
            self.followers.keep_alive(&self.state, clock.now, out);
        }
    }

    /// Hands an event to Raft; what comes of it is worked off by [`Node::drain`].
    pub(crate) fn raft_event(&mut self, clock: Clock, event: RaftEvent) {
        let mut actions = Vec::new();
        self.raft.step(clock.now, event, &mut actions);
        self.backlog.extend(actions);
    }

    fn drain(&mut self, clock: Clock, out: &mut Vec<Action>) {
        while let Some(action) = self.backlog.pop_front() {
            self.raft_action(clock, action, out);
        }
        self.refuse_unknown(clock, out);
    }

    /// What follows from a changed state: answers that waited for it, and deltas for followers.
    fn publish_changes(&mut self, clock: Clock, out: &mut Vec<Action>) {
        if std::mem::take(&mut self.has_applied) {
            self.decide_deferred(clock, out);
            self.followers.state_changed();
        }
        self.followers.push(&self.state, clock.now, out);
    }

    fn decide_deferred(&mut self, clock: Clock, out: &mut Vec<Action>) {
        let mut decided: Vec<Decided> = Vec::new();
        self.deferred.decide(&self.state, &self.observed, clock.now, clock.wall_s, &mut decided);
        answer_all(decided, out);
    }

    fn connected(&mut self, clock: Clock, connection: ConnectionId, peer: PeerRole, out: &mut Vec<Action>) {
        // It may have been removed since the handshake.
        let allowed =
            self.connections.get(connection).map_or(Ok(()), |known| demand_part(&self.state, peer, known.certificate));
        match (allowed, peer) {
            (Err(error), _) => self.close(connection, error, out),
            (Ok(()), PeerRole::Sdc(sdc)) => drop(self.clients_seen.insert(sdc, clock.now)),
            (Ok(()), _) => {}
        }
    }

    fn follow(&mut self, clock: Clock, connection: ConnectionId, view: MapView, have: Revision, out: &mut Vec<Action>) {
        let Some(known) = self.connections.get(connection) else { return };
        let is_own = match view {
            MapView::Sds(sds) => known.peer == PeerRole::Sds(sds),
            MapView::Sdc(sdc) => known.peer == PeerRole::Sdc(sdc),
            MapView::Sdt(sdt) => known.peer == PeerRole::Sdt(sdt),
        };
        if let Err(error) = self.demand_valid(known, clock.wall_s, None) {
            self.close(connection, error, out);
        } else if is_own {
            self.followers.add(connection, (view, have), &self.state, clock.now, out);
            if let MapView::Sdc(sdc) = view {
                self.clients_seen.insert(sdc, clock.now);
            }
        } else {
            self.close(
                connection,
                not_yours("a daemon may subscribe to the cluster map only under its own identity"),
                out,
            );
        }
    }

    fn disconnected(&mut self, clock: Clock, connection: ConnectionId, was_reset: bool) {
        let Some(gone) = self.connections.remove(connection) else { return };
        self.followers.remove(connection);
        self.deferred.forget(|key| key.connection == connection);
        let left = gone.ip().filter(|ip| !self.connections.is_there(gone.peer, ip));
        self.identities.disconnected(connection, gone.peer, left);
        self.logins.forget(connection);
        if let Some(directory) = &mut self.directory {
            directory.forget(connection);
        }
        match gone.peer {
            // A killed process is noticed at once; the detector waits a little before it decides.
            PeerRole::Sds(sds) if was_reset => self.observed.reset(clock.now, sds),
            PeerRole::Sdc(sdc) => {
                self.clients_seen.insert(sdc, clock.now);
            }
            PeerRole::Sdt(sdt) => self.observed.targets.note_disconnected(sdt),
            _ => {}
        }
        if self.clients_seen.len() > self.state.sdcs().len() {
            self.clients_seen.retain(|sdc, _| self.state.sdcs().contains_key(sdc));
        }
    }

    fn heartbeat(&mut self, clock: Clock, connection: ConnectionId, heartbeat: Heartbeat, out: &mut Vec<Action>) {
        let Some(known) = self.connections.get(connection) else { return };
        if let Err(error) = self.demand_valid(known, clock.wall_s, None) {
            self.close(connection, error, out);
            return;
        }
        let sds = heartbeat.sds;
        if known.peer != PeerRole::Sds(sds) {
            self.close(connection, not_yours("a data server may send only its own heartbeats"), out);
            return;
        }
        if self.is_of_the_true_server(clock.now, connection, &heartbeat) {
            if self.leadership.is_some() {
                self.recent_io.note_devices(&self.state, &heartbeat.devices, clock.now);
            }
            let (sds, wall_s) = (heartbeat.sds, heartbeat.wall_s);
            let is_news = self.observed.is_news(&heartbeat);
            self.observed.heartbeat(clock.now, heartbeat, self.timing.dead_after_ms);
            self.observed.clock(sds, wall_s, clock.wall_s);
            // This may be the last confirmation that a request, and the writes held for it, are waiting for: act now, not at the next
            // tick. Earlier heartbeats decide nothing, and scanning all groups on each one would overload a leader of many servers.
            let awaited = is_news.then(|| self.deferred.awaited_revision(&self.state)).flatten();
            if awaited.is_some_and(|revision| self.observed.all_know(&self.state, revision)) {
                self.lead(clock, out);
            }
        }
        let (revision, wall_s) = (self.state.revision(), clock.wall_s);
        let probe = self.observed.probed_peers(&self.state, sds, clock.now);
        out.push(Action::HeartbeatAck { connection, revision, leader: self.leader, wall_s, probe });
    }

    /// Answers a request if its connection is still there.
    pub(crate) fn answer<E: Into<RequestError>>(
        &self,
        key: RequestKey,
        result: Result<Box<Response>, E>,
        out: &mut Vec<Action>,
    ) {
        if self.connections.get(key.connection).is_some() {
            out.push(Action::Respond { key, result: result.map_err(Into::into) });
        }
    }

    /// Answers a request with what it asked for.
    pub(crate) fn answer_ok(&self, key: RequestKey, response: Response, out: &mut Vec<Action>) {
        self.answer::<RequestError>(key, Ok(Box::new(response)), out);
    }

    /// Sends a caller to the leader.
    pub(crate) fn redirect(&self, key: RequestKey, out: &mut Vec<Action>) {
        let elsewhere = self.leader_address().filter(|leader| leader.id != self.id);
        self.answer(key, Err(RequestError::NotLeader(elsewhere)), out);
    }

    /// This member will not learn the outcome of these proposals: their callers must ask the leader.
    pub(crate) fn lost(&mut self, purposes: Vec<Purpose>, out: &mut Vec<Action>) {
        for purpose in purposes {
            match purpose {
                Purpose::Leader(slot) => {
                    if let Some(leadership) = &mut self.leadership {
                        leadership.free(slot);
                    }
                }
                other => {
                    if let Some(key) = other.key() {
                        self.redirect(key, out);
                    }
                }
            }
        }
    }

    /// Ends this member for good.
    pub(crate) fn halt(&mut self, reason: String, out: &mut Vec<Action>) {
        self.halted = true;
        out.push(Action::Halt { reason });
    }

    pub(crate) fn warn(text: String, out: &mut Vec<Action>) {
        out.push(Action::Notice(Notice::Warning(text)));
    }

    /// Where the leader takes control connections, if it is known.
    pub fn leader_address(&self) -> Option<MdmAddress> {
        let leader = self.state.mdms().get(&self.leader?)?;
        Some(MdmAddress { id: leader.id, address: leader.address.clone() })
    }

    /// There is a directory that may be asked about people who have no account here.
    pub fn use_directory(&mut self) {
        self.directory = Some(Logins::new(DIRECTORY_QUESTIONS_MAX));
    }

    /// Replaces the default timing table.
    pub fn use_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// The replicated state, as far as it was applied here.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// True if it is the only member of its group.
    pub fn is_alone(&self) -> bool {
        self.raft.members().iter().all(|(id, _)| id == self.id)
    }

    /// Raft's view of the group.
    pub fn raft_status(&self) -> mdm_raft::Status {
        self.raft.status()
    }

    /// This member.
    pub fn id(&self) -> MdmId {
        self.id
    }
}

/// Turns decided answers into actions.
pub(crate) fn answer_all(decided: Vec<Decided>, out: &mut Vec<Action>) {
    out.extend(
        decided.into_iter().map(|(key, result)| Action::Respond { key, result: result.map_err(RequestError::Refused) }),
    );
}

/// Too much at once.
pub(crate) fn busy(what: &str) -> CommandError {
    CommandError::new(ErrorCode::Busy, what, "try again in a moment")
}
