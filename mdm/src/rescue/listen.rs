//! The data servers: they call this manager by themselves, and are asked what they know.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use mdm_api::control::{ControlMessage, PeerRole, Request, RequestError, Response};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::SdsId;
use mdm_api::recollection::Recollection;
use mdm_client::Connector;
use mdm_core::State;
use mdm_node::{ConnectionId, Event};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::from_map::Joining;
use crate::certificate::Shown;
use crate::config::Config;
use crate::connection::Outgoing;
use crate::directory::{Directory, MemberFile};
use crate::event_loop::{INBOX, Input, PEER_INBOX};
use crate::handshake::{Handshake, Port};
use crate::listen::{self, Inside};
use crate::places::Places;
use crate::run::bind;

/// How often each is asked: what it said last counts.
const ASK_AGAIN: Duration = Duration::from_secs(2);
/// Servers that are asked at a time. Each answers with its whole map: some 20 MB in the largest systems.
const ASKED_AT_ONCE: usize = 16;
/// After this time without an answer, another server is asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// A server, and the number of its certificate.
type Caller = (SdsId, u64);

/// Those that have called.
pub(super) struct Servers {
    inbox: mpsc::Receiver<Input>,
    connections: BTreeMap<ConnectionId, (Caller, mpsc::Sender<Outgoing>)>,
    asked: BTreeMap<Caller, Instant>,
    /// Questions without an answer, and when they were sent.
    unanswered: BTreeMap<ConnectionId, Instant>,
    accepting: JoinHandle<()>,
    /// Set if the servers need new certificates.
    joining: Option<Joining>,
    joiners: BTreeMap<ConnectionId, mpsc::Sender<Outgoing>>,
}

impl Servers {
    /// Listens at the control port, as the manager would.
    pub(super) async fn listen(
        config: &Config,
        directory: &Directory,
        member: &MemberFile,
        state: &State,
        joining: Option<Joining>,
    ) -> anyhow::Result<Self> {
        let (places, ..) = Places::of(daemon::files::raise().context("cannot raise the limit of open files")?);
        let (id, system, identity) = (member.mdm()?, member.system()?, directory.identity()?);
        let connector = Connector::of_daemon(identity.clone(), PeerRole::Mdm(id), system)?;
        let shown = Shown::new(connector, &identity, &config.data_directory)?;
        shown.refresh(state, id, mdm_net::clock::wall_s().max(state.changed_s()))?;
        let listener = bind(config.listen, "listen").await?;
        let (sender, inbox) = mpsc::channel(INBOX);
        let (peers, _) = mpsc::channel(PEER_INBOX);
        let leader = watch::Sender::new(None).subscribe();
        let handshake = Handshake {
            tls: shown.acceptor(),
            system,
            mdm: id,
            leader,
            event_loop: sender.clone(),
            is_rescue: true,
            dead_after: Duration::ZERO,
        };
        let inside = Inside { handshake, inbox: sender, peers, member: Handle::current() };
        let accepting = tokio::spawn(async move {
            let _shown = shown; // For as long as callers are taken.
            listen::accept(listener, Port::Control, places, inside).await;
        });
        let (connections, asked, unanswered, joiners) = Default::default();
        Ok(Self { inbox, connections, asked, unanswered, accepting, joining, joiners })
    }

    /// Takes no more calls.
    pub(super) async fn close(self) {
        self.accepting.abort();
        // It was ended, or had ended by itself: the port is free in either case.
        let _ = self.accepting.await;
    }

    /// What the next one tells, and the number of its certificate. `newest`: the newest state that is known.
    pub(super) async fn next(&mut self, newest: &State) -> anyhow::Result<(Recollection, u64)> {
        loop {
            match self.inbox.recv().await.context("the listener for data servers has stopped")? {
                Input::CheckCaller { role, answer, .. } => {
                    // The rescue judges its certificate, again with each newer map.
                    let is_server = matches!(role, PeerRole::Sds(_));
                    let _ = answer.send(if is_server { Ok(()) } else { Err(later()) });
                }
                Input::Opened { connection, peer: PeerRole::Sds(sds), certificate: Some(certificate), out, .. } => {
                    self.connections.insert(connection, ((sds, certificate.serial), out));
                }
                Input::Opened { connection, peer: PeerRole::Joiner, out, .. } if self.joining.is_some() => {
                    self.joiners.insert(connection, out);
                }
                Input::Opened { out, .. } => drop(out.try_send(Outgoing::Close(later()))),
                Input::Event(Event::Heartbeat { connection, .. }) => self.ask(connection),
                Input::Event(Event::Request { key, request }) => {
                    let result = match (&self.joining, request) {
                        (Some(joining), Request::Join { role, secret, csr_pem }) => {
                            let joined = joining.join(newest, &role, &secret, &csr_pem);
                            joined.map(|joined| Box::new(Response::Joined(joined))).map_err(RequestError::Refused)
                        }
                        _ => Err(RequestError::NotLeader(None)),
                    };
                    self.send(key.connection, Outgoing::Answer(ControlMessage::Response { id: key.id, result }));
                }
                Input::Event(Event::Disconnected { connection, .. }) => self.forget(connection),
                Input::Recollection { connection, recollection } => {
                    self.unanswered.remove(&connection);
                    if let Some(((sds, serial), _)) = self.connections.get(&connection)
                        && *sds == recollection.sds
                    {
                        return Ok((*recollection, *serial));
                    }
                }
                Input::SaveFailed(_)
                | Input::Authority { .. }
                | Input::Entries(_)
                | Input::MailBacklog { .. }
                | Input::Event(_) => {}
            }
        }
    }

    /// Asks the server that has sent a heartbeat, unless it was asked lately.
    fn ask(&mut self, connection: ConnectionId) {
        let Some((sds, _)) = self.connections.get(&connection) else { return };
        self.unanswered.retain(|open, at| self.connections.contains_key(open) && at.elapsed() < ANSWER_TIMEOUT);
        // With many servers, a longer pause lets those take their turn that have not been asked.
        let pause = ASK_AGAIN.mul_f64(self.connections.len().div_ceil(4 * ASKED_AT_ONCE) as f64);
        let is_due = self.asked.get(sds).is_none_or(|asked| asked.elapsed() >= pause);
        if is_due && self.unanswered.len() < ASKED_AT_ONCE {
            self.unanswered.insert(connection, Instant::now());
            self.asked.insert(*sds, Instant::now());
            self.send(connection, Outgoing::Message(ControlMessage::Recall));
        }
    }

    fn send(&mut self, connection: ConnectionId, message: Outgoing) {
        let out = self.connections.get(&connection).map(|(_, out)| out).or(self.joiners.get(&connection));
        if out.is_some_and(|out| out.try_send(message).is_err()) {
            self.forget(connection);
        }
    }

    fn forget(&mut self, connection: ConnectionId) {
        self.connections.remove(&connection);
        self.joiners.remove(&connection);
    }
}

fn later() -> CommandError {
    let message = "This metadata manager is recovering the system";
    CommandError::new(ErrorCode::Unavailable, message, "try again in a moment")
}
