//! The event loop of the member: it feeds the member events, one at a time, and carries out its actions.
//!
//! Runs on a thread of its own, so that no caller's TLS handshake and no password check delays a heartbeat of the group. Once they
//! are let in, other members and data servers are served there too, for they speak many times a second: see `listen`. It never
//! waits for anybody: what cannot be handed on at once is dropped (messages to members) or ends its connection (answers).

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use daemon::timer::Timer;
use mdm_api::audit::AuditLine;
use mdm_api::command::NewAuthority;
use mdm_api::control::{ControlMessage, MdmAddress, PeerRole, Request, RequestError, Response};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::SystemId;
use mdm_api::map_parts::Parts;
use mdm_api::recollection::Recollection;
use mdm_api::release;
use mdm_client::pki::{Authority, Terms};
use mdm_client::token::JoinToken;
use mdm_client::{pki, token};
use mdm_node::{Action, Certificate, ConnectionId, Event, Node, Notice, RequestKey, SignOrder};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};

use crate::clock;
use crate::connection::Outgoing;
use crate::disk::{Disk, DiskEvent};
use crate::events::{Backlog, EntriesRequest, Pending, Tester};
use crate::ldap::Directory;
use crate::metrics::Metrics;
use crate::password::Checker;
use crate::peers::Peers;
use crate::visitor;

/// Events that wait for the event loop. Callers wait when it is full.
pub(crate) const INBOX: usize = 4096;
/// Messages of other members that wait, apart from callers'.
pub(crate) const PEER_INBOX: usize = 1024;
/// How often the member gets a tick. All daemons count the same spans from the start of their host.
const TICK_MS: u64 = 50;
/// A leader's tick comes so long after the span has begun: heartbeats that were sent at its beginning are there by then.
const LEADER_TICK_DELAY_MS: u64 = 2;
/// Another member's tick comes with the first message of the span, or after this.
const TICK_DELAY_MS: u64 = 6;
/// Stats are taken every so many ticks: once a second.
const TICKS_PER_STATS: u64 = 20;
/// The same for the metrics that look at every volume.
const TICKS_PER_PROTECTION: u64 = 15 * TICKS_PER_STATS;
/// Events that are taken from a queue at a time before the others get their turn.
const BATCH: usize = 64;

/// What reaches the event loop.
pub(crate) enum Input {
    /// A caller has passed the handshake.
    Opened {
        connection: ConnectionId,
        peer: PeerRole,
        host: String,
        certificate: Option<Certificate>,
        out: mpsc::Sender<Outgoing>,
    },
    /// Asks whether a caller is let in.
    CheckCaller {
        role: PeerRole,
        certificate: Option<Certificate>,
        is_member_port: bool,
        answer: oneshot::Sender<Result<(), CommandError>>,
    },
    /// Asks for the system's authority, and what time it is; there is none before this member knows the system.
    Authority { answer: oneshot::Sender<Option<(Authority, u64)>> },
    /// Asks for the events and audit lines that a receiver has still to get.
    Entries(EntriesRequest),
    /// Asks for the events that were not mailed yet. `got`: the number of the last one that this process has mailed.
    MailBacklog { got: u64, answer: oneshot::Sender<Option<Backlog>> },
    /// A data server tells what it knows and has. Only [`crate::rescue`] asks for it.
    Recollection { connection: ConnectionId, recollection: Box<Recollection> },
    /// The thread that encodes the state has panicked.
    SaveFailed(tokio::task::JoinError),
    /// Anything else.
    Event(Event),
}

/// The loop with all that it owns.
pub(crate) struct EventLoop {
    pub(crate) node: Node,
    pub(crate) system: SystemId,
    pub(crate) disk: Disk,
    pub(crate) disk_events: mpsc::Receiver<DiskEvent>,
    pub(crate) peers: Peers,
    pub(crate) inbox: mpsc::Receiver<Input>,
    /// For the tasks that answer the event loop.
    pub(crate) self_inbox: mpsc::Sender<Input>,
    pub(crate) peer_inbox: mpsc::Receiver<Event>,
    pub(crate) leader: watch::Sender<Option<MdmAddress>>,
    pub(crate) stop: watch::Receiver<bool>,
    pub(crate) checker: Checker,
    /// The directory for users without a local account.
    pub(crate) directory: Option<Directory>,
    pub(crate) metrics: Metrics,
    pub(crate) connections: BTreeMap<ConnectionId, mpsc::Sender<Outgoing>>,
    /// [`Node::newest_entry`], for the tasks that send events and audit lines.
    pub(crate) newest: watch::Sender<u64>,
    pub(crate) tester: Tester,
    /// This member leads.
    pub(crate) leads: bool,
}

impl EventLoop {
    /// Runs until told to stop, or until the member must not go on. `first`: what the member wanted when it was opened.
    pub(crate) async fn run(mut self, first: Vec<Action>) -> anyhow::Result<()> {
        self.carry_out(first)?;
        self.step(Event::Runs { daemon: PeerRole::Mdm(self.node.id()), version: release::VERSION.to_owned() })?;
        let timer = Timer::new().context("cannot create a timer")?;
        let mut next_tick = mdm_net::clock::now();
        timer.set(next_tick)?;
        let mut ticks = 0_u64;
        loop {
            tokio::select! {
                biased;
                _ = self.stop.changed() => return Ok(()),
                Some(event) = self.disk_events.recv() => match event {
                    DiskEvent::Persisted { id, took } => {
                        self.metrics.persisted(took);
                        self.step(Event::Persisted(id))?;
                    }
                    DiskEvent::Failed(error) => {
                        return Err(anyhow!(error).context("the log cannot be written; the next start recovers it from disk"));
                    }
                },
                due = timer.due() => due.context("the timer has failed")?,
                Some(event) = self.peer_inbox.recv() => self.step(event)?,
                Some(input) = self.inbox.recv() => self.take(input)?,
                () = tokio::task::yield_now(), if self.node.has_unfinished_work() => {}
            }
            if self.node.has_unfinished_work() {
                self.step(Event::Continue)?;
            }
            // Both queues get their turn each time, whichever is never empty.
            for _ in 0..BATCH {
                let Ok(event) = self.peer_inbox.try_recv() else { break };
                self.step(event)?;
            }
            for _ in 0..BATCH {
                let Ok(input) = self.inbox.try_recv() else { break };
                self.take(input)?;
            }
            let now = mdm_net::clock::now();
            if next_tick <= now {
                self.step(Event::Tick)?;
                ticks += 1;
                if ticks.is_multiple_of(TICKS_PER_STATS) {
                    self.metrics.set(&self.node.stats());
                    self.metrics.set_alerts(&self.node.alert_counts());
                    self.metrics.set_status(self.node.known_safety());
                    self.metrics.set_room(&self.node.pool_counts());
                    self.metrics.backup_stores.set(&self.node.backup_stores(now));
                    self.metrics.set_replication(&self.node.replication_groups(now));
                }
                if ticks.is_multiple_of(TICKS_PER_PROTECTION) {
                    self.metrics.set_protection(&self.node.protection(now));
                    self.metrics.volumes.set(&self.node.file_systems(now));
                    self.metrics.volumes.set_local(&self.node.local_percents(now));
                }
                let newest = self.node.newest_entry();
                self.newest.send_if_modified(|known| std::mem::replace(known, newest) != newest);
                let span = now.next_of_every(TICK_MS);
                let (first, last) =
                    if self.leads { (LEADER_TICK_DELAY_MS, LEADER_TICK_DELAY_MS) } else { (0, TICK_DELAY_MS) };
                next_tick = span.plus_ms(first);
                timer.set(span.plus_ms(last))?;
            }
        }
    }

    fn take(&mut self, input: Input) -> anyhow::Result<()> {
        match input {
            Input::Opened { connection, peer, host, certificate, out } => {
                self.connections.insert(connection, out);
                self.step(Event::Connected { connection, peer, host, certificate })
            }
            Input::CheckCaller { role, certificate, is_member_port, answer } => {
                let welcome = self.node.demand_welcome(role, certificate, is_member_port);
                if welcome.is_err() {
                    self.node.note_refusal(mdm_net::clock::now(), role);
                }
                if answer.send(welcome).is_err() {
                    tracing::debug!("a peer disconnected before its identity was checked");
                }
                Ok(())
            }
            Input::Authority { answer } => {
                let state = self.node.state();
                let now_s = self.time_s();
                let authority = state.system().map(|record| Authority {
                    certificate_pem: record.authority_certificate_pem.clone(),
                    key_pem: record.authority_key_pem.clone(),
                    cross_pem: state.authority_cross_pem().to_owned(),
                });
                let authority = authority.map(|authority| (authority, now_s));
                if answer.send(authority).is_err() {
                    tracing::debug!("the request for the CA was cancelled");
                }
                Ok(())
            }
            Input::Entries(EntriesRequest { to, got, wants_open, answer }) => {
                if answer.send(Pending::of(&self.node, to, got, wants_open)).is_err() {
                    tracing::debug!("the request for events was cancelled");
                }
                Ok(())
            }
            Input::MailBacklog { got, answer } => {
                if answer.send(Backlog::of(&self.node, got, self.time_s())).is_err() {
                    tracing::debug!("the request for events was cancelled");
                }
                Ok(())
            }
            Input::Recollection { connection, .. } => {
                tracing::debug!(?connection, "ignoring an unrequested recovery report from a data server");
                Ok(())
            }
            Input::SaveFailed(error) => Err(anyhow!(error).context("cannot save the state")),
            Input::Event(event) => {
                if let Event::Disconnected { connection, .. } = &event {
                    self.connections.remove(connection);
                }
                self.step(event)
            }
        }
    }

    /// The time of the system, or else that of this host.
    fn time_s(&self) -> u64 {
        self.node.time_s(mdm_net::clock::now()).unwrap_or_else(mdm_net::clock::wall_s)
    }

    fn step(&mut self, event: Event) -> anyhow::Result<()> {
        let (mut actions, began) = (Vec::new(), std::time::Instant::now());
        self.node.step(clock::now()?, event, &mut actions);
        self.metrics.stepped(began.elapsed());
        self.carry_out(actions)
    }

    fn carry_out(&mut self, actions: Vec<Action>) -> anyhow::Result<()> {
        for action in actions {
            match action {
                Action::Persist { id, ops } => self.disk.persist(id, ops).context("the log's thread has stopped")?,
                Action::SendPeer { to, bytes, is_snapshot } => self.peers.send(to, bytes, is_snapshot),
                Action::Peers(peers) => self.peers.set_addresses(peers),
                Action::Respond { key, result } => self.respond(key, result),
                Action::HeartbeatAck { connection, revision, leader, wall_s, probe } => {
                    let message = ControlMessage::HeartbeatAck { revision, leader, wall_s: Some(wall_s), probe };
                    self.send(connection, Outgoing::Message(message));
                }
                Action::Push { connection, delta } => self.send(connection, Outgoing::Push(Parts::default(), delta)),
                Action::PushParts { connection, parts, rest } => self.send(connection, Outgoing::Push(parts, rest)),
                Action::Close { connection, error } => self.send(connection, Outgoing::Close(error)),
                Action::CheckPassword { key, user, hash, password } => {
                    let (checker, inbox) = (self.checker.clone(), self.self_inbox.clone());
                    tokio::spawn(async move {
                        let right = checker.check(hash, password).await;
                        let event = Event::PasswordChecked { key, user, right };
                        if inbox.send(Input::Event(event)).await.is_err() {
                            tracing::debug!("stopped while a password was checked");
                        }
                    });
                }
                Action::AskDirectory { key, name, password } => {
                    let Some(directory) = self.directory.clone() else { continue };
                    let inbox = self.self_inbox.clone();
                    tokio::spawn(async move {
                        let answer = directory.ask(name, password).await;
                        if inbox.send(Input::Event(Event::DirectoryAnswered { key, answer })).await.is_err() {
                            tracing::debug!("stopped during an LDAP request");
                        }
                    });
                }
                Action::LookUp { task, person } => {
                    let Some(directory) = self.directory.clone() else { continue };
                    let inbox = self.self_inbox.clone();
                    tokio::spawn(async move {
                        let answer = directory.look_up(person.name.clone()).await;
                        if inbox.send(Input::Event(Event::LookedUp { task, person, answer })).await.is_err() {
                            tracing::debug!("stopped during an LDAP request");
                        }
                    });
                }
                Action::Save(order) => {
                    self.encode_state(move || Event::Saved { index: order.index, state: order.run() })
                }
                Action::Digest(order) => {
                    self.encode_state(move || Event::Digested { index: order.index, digest: order.digest() })
                }
                Action::Sign(order) => self.sign(*order),
                Action::MakeAuthority { key, request_id, number, certificate_pem, key_pem } => {
                    let present = Authority { certificate_pem, key_pem, cross_pem: String::new() };
                    self.make_authority(key, request_id, number, present);
                }
                Action::JoinToken { key, secret, authority_certificate_pem, members } => {
                    let token = join_token(self.system, members, &authority_certificate_pem, secret);
                    self.respond(key, answer(token.map(|token| Response::JoinToken { token })));
                }
                Action::Introduce { key, token, address, request } => self.introduce(key, token, address, *request),
                Action::TestReceivers { key } => self.test_receivers(key),
                Action::Notice(notice) => self.notice(notice),
                Action::Halt { reason } => return Err(anyhow!(reason)),
            }
        }
        Ok(())
    }

    fn respond(&mut self, key: RequestKey, result: Result<Box<Response>, RequestError>) {
        self.send(key.connection, Outgoing::Answer(ControlMessage::Response { id: key.id, result }));
    }

    /// Hands a message to a connection; one whose queue is full has a reader that is too slow, and is ended.
    fn send(&mut self, connection: ConnectionId, message: Outgoing) {
        let Some(out) = self.connections.get(&connection) else { return };
        match out.try_send(message) {
            Ok(()) => return,
            Err(TrySendError::Full(_)) => tracing::info!("the peer reads its responses too slowly; connection closed"),
            Err(TrySendError::Closed(_)) => tracing::debug!("the peer disconnected before it received a message"),
        }
        self.connections.remove(&connection);
    }

    /// Runs a request on behalf of a user of another member's gateway.
    fn introduce(&self, key: RequestKey, token: String, address: String, request: Request) {
        let Some(out) = self.connections.get(&key.connection).cloned() else { return };
        let inbox = self.self_inbox.clone();
        tokio::spawn(async move {
            let result = visitor::ask(&inbox, address, [Request::Resume { token }, request]).await;
            if out.send(Outgoing::Answer(ControlMessage::Response { id: key.id, result })).await.is_err() {
                tracing::debug!("a gateway did not wait for its answer");
            }
        });
    }

    /// Sends test messages in the background and answers.
    fn test_receivers(&self, key: RequestKey) {
        let Some(out) = self.connections.get(&key.connection).cloned() else { return };
        let test = self.tester.start(&self.node, self.time_s());
        tokio::spawn(async move {
            let result = answer(async { Ok(Response::ReceiversTested(test?.await?)) }.await);
            if out.send(Outgoing::Answer(ControlMessage::Response { id: key.id, result })).await.is_err() {
                tracing::debug!("the peer disconnected before it received the results of its test");
            }
        });
    }

    /// Encodes the state on a thread for blocking work.
    fn encode_state(&self, work: impl FnOnce() -> Event + Send + 'static) {
        let inbox = self.self_inbox.clone();
        tokio::spawn(async move {
            let input = match tokio::task::spawn_blocking(work).await {
                Ok(event) => Input::Event(event),
                Err(error) => Input::SaveFailed(error),
            };
            if inbox.send(input).await.is_err() {
                tracing::debug!("stopped while the state was being saved");
            }
        });
    }

    /// Signs on a thread for blocking work and answers.
    fn sign(&mut self, order: SignOrder) {
        let Some(out) = self.connections.get(&order.key.connection).cloned() else { return };
        tokio::spawn(async move {
            let id = order.key.id;
            tracing::info!(role = ?order.role, serial = order.serial, "issuing a certificate");
            let signed = tokio::task::spawn_blocking(move || sign(order)).await;
            let result = match signed {
                Ok(result) => answer(result),
                Err(error) => answer(Err(anyhow!(error))),
            };
            if out.send(Outgoing::Answer(ControlMessage::Response { id, result })).await.is_err() {
                tracing::debug!("the peer disconnected before it received its certificate");
            }
        });
    }

    /// Makes an authority on a thread for blocking work.
    fn make_authority(&self, key: RequestKey, request_id: u128, number: u32, present: Authority) {
        let (system, inbox) = (self.system, self.self_inbox.clone());
        tokio::spawn(async move {
            let made = tokio::task::spawn_blocking(move || present.successor(system, number)).await;
            let authority = match made {
                Ok(Ok(made)) => Ok(Box::new(NewAuthority {
                    number,
                    certificate_pem: made.certificate_pem,
                    key_pem: made.key_pem,
                    cross_pem: made.cross_pem,
                })),
                Ok(Err(error)) => Err(error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            let authority = authority.map_err(|error| {
                let message = format!("Cannot create the new certificate authority: {error}");
                CommandError::new(ErrorCode::Internal, message, "look at the log of the metadata manager")
            });
            let event = Event::AuthorityMade { key, request_id, authority };
            if inbox.send(Input::Event(event)).await.is_err() {
                tracing::debug!("stopped while creating a CA");
            }
        });
    }

    fn notice(&mut self, notice: Notice) {
        match notice {
            Notice::LeaderChanged { leader, term, is_self } => {
                match leader {
                    Some(_) if is_self => tracing::info!(term, "this MDM is the leader"),
                    Some(leader) => tracing::info!(term, %leader, "another MDM is the leader"),
                    None => tracing::info!(term, "no MDM is the leader"),
                }
                self.leads = is_self;
                self.metrics.leader_changed();
                self.leader.send_replace(self.node.leader_address());
            }
            Notice::Applied { kind, refused } => {
                self.metrics.applied(kind, refused.is_some());
                match refused {
                    // What moves data is for every log.
                    None if matches!(kind, "sds_down" | "sds_up" | "device_failed" | "register_sds") => {
                        tracing::info!(kind, "applied");
                    }
                    None => tracing::debug!(kind, "applied"),
                    Some(error) => tracing::debug!(kind, %error, "refused"),
                }
                // Records of members may have changed.
                let leader = self.node.leader_address();
                if *self.leader.borrow() != leader {
                    self.leader.send_replace(leader);
                }
            }
            Notice::Audit(line) => log_audit(&line),
            Notice::Info(text) => tracing::info!("{text}"),
            Notice::Warning(text) => tracing::warn!("{text}"),
        }
    }
}

/// Writes an audit line to the daemon's log.
fn log_audit(line: &AuditLine) {
    let AuditLine { account, address, action, detail, refusal, .. } = line;
    let objects: Vec<String> = line.objects.iter().map(|object| format!("{} {}", object.kind, object.name)).collect();
    let (objects, result) = (objects.join(", "), if refusal.is_empty() { "done" } else { refusal });
    tracing::info!(account, address, action, objects, detail, result, "asked");
}

fn sign(order: SignOrder) -> anyhow::Result<Response> {
    let authority = Authority {
        certificate_pem: order.authority_certificate_pem,
        key_pem: order.authority_key_pem,
        cross_pem: order.authority_cross_pem,
    };
    let terms = Terms { serial: order.serial, until_s: order.until_s };
    let sign = if order.is_replicator { Authority::sign_replicator } else { Authority::sign };
    let certificate_pem =
        sign(&authority, order.joined.system, order.role, terms, &order.csr_pem).map_err(|error| {
            CommandError::new(
                ErrorCode::InvalidArgument,
                format!("The certificate request is not valid: {error}"),
                "try again, so that the daemon creates a new request",
            )
        })?;
    Ok(Response::Joined(mdm_api::control::Joined { certificate_pem, ..order.joined }))
}

/// The one line that a new host needs.
pub(crate) fn join_token(
    system: SystemId,
    members: Vec<MdmAddress>,
    authority_certificate_pem: &str,
    secret: String,
) -> anyhow::Result<String> {
    let authority_der = pki::certificate_der(authority_certificate_pem)?;
    let token: JoinToken = token::JoinToken { system, members, authority_der, secret };
    Ok(token.to_text())
}

fn answer(result: anyhow::Result<Response>) -> Result<Box<Response>, RequestError> {
    result.map(Box::new).map_err(|error| {
        RequestError::Refused(error.downcast::<CommandError>().unwrap_or_else(|error| {
            CommandError::new(ErrorCode::Internal, format!("{error:#}"), "look at the log of the metadata manager")
        }))
    })
}
