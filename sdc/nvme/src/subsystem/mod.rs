//! A target as a pure state machine.
//!
//! A *controller* is one host's association with this target: an admin queue and I/O queues. A *path* is a controller's way to one
//! volume. Of all paths of a host to a volume, on all targets, one has the *session* (I35). Another takes it over like this:
//!
//! ```text
//!  command ─▶ proof ─▶ Open, which fences ─▶ proof ─▶ the commands are carried out
//! ```
//!
//! A *proof* shows that the host still uses the controller. The second one keeps out commands that the host has given up and sent
//! elsewhere (I30). The first one keeps a target that wakes up from disturbing a working path.

mod admin;
mod commands;
mod connect;
mod controller;
mod events;
mod execute;
mod flush;
mod interface;
mod links;
mod memory;
mod pages;
mod paths;
mod report;
mod reservations;
mod take_over;
mod timers;

use core::net::{IpAddr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mdm_api::epoch::Nanos;
use mdm_api::ids::SdtId;
use mdm_api::map::ClusterMap;
use sdc_client::io::IoId;

use self::commands::Io;
use self::connect::Queue;
use self::controller::Controller;
use self::execute::Confirmations;
pub use self::interface::{Action, ConnectionId, Counters, Event, SessionId, Work};
use self::links::Links;
use self::paths::{Path, PathKey};
use self::report::Troubles;
use crate::command::Command;
use crate::command::{Completion, Status};
use crate::wire::{Fatal, Pdu};

struct Connection {
    from: IpAddr,
    to: SocketAddr,
    /// Set by Connect.
    queue: Option<Queue>,
    /// The I/O commands in progress, by the host's ids.
    commands: BTreeMap<u16, IoId>,
    /// The first half of a fused pair, while it is the last command.
    fused: Option<IoId>,
    /// Data of reads that the socket has not taken yet.
    unsent: BTreeMap<PathKey, usize>,
    /// A fabrics command whose data is being sent, and what has come of it.
    incomplete: Option<(Command, Vec<u8>)>,
}

/// What a step works with.
struct Step<'a> {
    now: Nanos,
    map: &'a ClusterMap,
    out: &'a mut Vec<Action>,
}

/// A good answer to an admin or fabrics command.
enum Answer {
    Value(u64),
    Data(Bytes),
    /// It is sent when there is an event.
    Later,
}

/// See the module.
pub struct Target {
    id: SdtId,
    random: blake3::OutputReader,
    connections: BTreeMap<ConnectionId, Connection>,
    controllers: BTreeMap<u16, Controller>,
    paths: BTreeMap<PathKey, Path>,
    sessions: BTreeMap<SessionId, PathKey>,
    commands: BTreeMap<IoId, Io>,
    last_io: u64,
    /// Data under way on all paths.
    bytes: usize,
    /// Paths that may be able to go on, before this step ends.
    ready: Vec<PathKey>,
    /// What paths have beyond their own shares.
    borrowed: usize,
    confirmations: Confirmations,
    troubles: Troubles,
    links: Links,
    /// The names of its encryption keys.
    keys: BTreeSet<String>,
    has_contact: bool,
    is_stopping: bool,
    counters: Counters,
}

impl Target {
    /// `seed` must be unpredictable, and new for each process.
    pub fn new(id: SdtId, seed: &[u8; 32]) -> Self {
        Self {
            id,
            random: blake3::Hasher::new_keyed(seed).finalize_xof(),
            connections: BTreeMap::new(),
            controllers: BTreeMap::new(),
            paths: BTreeMap::new(),
            sessions: BTreeMap::new(),
            commands: BTreeMap::new(),
            last_io: 0,
            bytes: 0,
            ready: Vec::new(),
            borrowed: 0,
            confirmations: Confirmations::default(),
            troubles: Troubles::default(),
            links: Links::default(),
            keys: BTreeSet::new(),
            has_contact: true,
            is_stopping: false,
            counters: Counters::default(),
        }
    }

    /// The same with encryption keys of these names.
    pub fn with_keys(self, keys: BTreeSet<String>) -> Self {
        Self { keys, ..self }
    }

    /// Takes one event. `map` changes only with [`Event::Map`].
    pub fn step(&mut self, now: Nanos, map: &ClusterMap, event: Event, out: &mut Vec<Action>) {
        let step = &mut Step { now, map, out };
        match event {
            Event::Accepted { connection, from, to } => {
                let (commands, unsent) = (BTreeMap::new(), BTreeMap::new());
                self.connections.insert(
                    connection,
                    Connection { from, to, queue: None, commands, fused: None, unsent, incomplete: None },
                );
            }
            Event::Received(connection, pdu) => self.receive(step, connection, pdu),
            Event::Malformed(connection, fatal) => self.terminate(step, connection, fatal),
            Event::Flushed(connection) => self.release_unsent(connection),
            Event::Closed(connection) => self.forget_connection(step, connection),
            Event::Map => self.follow_map(step),
            Event::Tick => self.tick(step),
            Event::Opened(session, generation) => self.opened(step, session, generation),
            Event::Ended(session, problem) => self.session_failed(step, session, problem),
            Event::Waiting(session, waiting) => {
                if let Some(&key) = self.sessions.get(&session) {
                    if waiting.as_ref().is_none_or(|waiting| waiting.write_ms == 0) {
                        self.release_abandoned(key);
                    }
                    self.paths.entry(key).and_modify(|path| path.waiting = waiting);
                }
            }
            Event::Done(id, result) => self.done(step, id, result),
            Event::Reserved(id, result) => self.reserved(step, id, result),
            Event::Synced(revision) => self.synced(step, revision),
            Event::Contact(has_contact) => self.has_contact = has_contact,
            Event::Reached(sds) => self.links.note_reached(now, sds),
            Event::Stop => {
                self.is_stopping = true;
                self.update_all_paths(step);
            }
        }
        while let Some(key) = self.ready.pop() {
            self.advance(step, key);
        }
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The number of I/O controllers.
    pub fn controller_count(&self) -> usize {
        self.io_controllers().count()
    }

    /// The number of commands in progress, and the bytes that are reserved for them.
    pub fn load(&self) -> (usize, usize) {
        (self.commands.len(), self.bytes)
    }

    /// True once all hosts have read that they must use other paths.
    pub fn is_drained(&self) -> bool {
        self.is_stopping && self.commands.is_empty() && self.io_controllers().all(|(_, one)| one.knows_ana_states())
    }

    fn io_controllers(&self) -> impl Iterator<Item = (&u16, &Controller)> {
        self.controllers.iter().filter(|(_, controller)| controller.is_admitted && !controller.is_discovery)
    }

    fn draw<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.random.fill(&mut bytes);
        bytes
    }

    fn receive(&mut self, step: &mut Step<'_>, id: ConnectionId, pdu: Pdu) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let (command, data, is_damaged) = match pdu {
            Pdu::InitRequest(digests) => return step.out.push(Action::Send(id, Pdu::InitResponse(digests))),
            Pdu::HostData { id: command, offset, data, is_damaged, .. }
                if connection.incomplete.as_ref().is_some_and(|(own, _)| own.id() == command) =>
            {
                return self.receive_fabrics_data(step, id, offset, &data, is_damaged);
            }
            Pdu::HostData { id: command, tag, offset, data, is_damaged } => {
                return self.receive_data(step, id, (command, tag, offset), &data, is_damaged);
            }
            Pdu::Command { command, data, is_damaged } => (command, data, is_damaged),
            _ => return self.close(step, id),
        };
        let queue = connection.queue.as_mut().map(|queue| {
            queue.head = (queue.head + 1) % queue.size;
            (queue.controller, queue.number, queue.is_admitted)
        });
        let answer = match (queue, command.fabrics_type()) {
            (Some((controller, 1.., true)), None) => {
                return self.receive_command(step, id, controller, command, data, is_damaged);
            }
            _ if is_damaged => Err(Status::TRANSPORT_ERROR),
            (_, Some(kind)) => return self.fabrics_command(step, id, kind, &command, &data),
            (None, None) => Err(Status::OUT_OF_SEQUENCE),
            (Some((.., false)), None) => Err(Status::AUTHENTICATION_REQUIRED),
            (Some((controller, ..)), None) => self.admin_command(step, controller, &command),
        };
        self.answer(step, id, command.id(), answer);
        if let Some((controller, ..)) = queue {
            self.send_event(step, controller);
        }
    }

    fn answer(&self, step: &mut Step<'_>, connection: ConnectionId, id: u16, answer: Result<Answer, Status>) {
        match answer {
            Ok(Answer::Value(result)) => self.respond(step, connection, id, Status::SUCCESS, result),
            Ok(Answer::Data(data)) => {
                step.out.push(Action::Send(connection, Pdu::TargetData { id, data: vec![data] }));
                self.respond(step, connection, id, Status::SUCCESS, 0);
            }
            Ok(Answer::Later) => {}
            Err(status) => self.respond(step, connection, id, status, 0),
        }
    }

    fn respond(&self, step: &mut Step<'_>, connection: ConnectionId, id: u16, status: Status, result: u64) {
        let Some(known) = self.connections.get(&connection) else { return };
        let (head, queue) = known.queue.as_ref().map_or((0, 0), |queue| (queue.head, queue.number));
        step.out.push(Action::Send(connection, Pdu::Response(Completion { result, head, queue, id, status })));
    }

    /// Ends one connection for a violation of the protocol.
    fn terminate(&mut self, step: &mut Step<'_>, id: ConnectionId, fatal: Fatal) {
        let Some(connection) = self.connections.get(&id) else { return };
        self.counters.protocol_errors += 1;
        step.out.push(Action::Warning(format!("closing a connection from {}: {fatal}", connection.from)));
        step.out.push(Action::Send(id, Pdu::TargetTermination(fatal as u16)));
        self.close(step, id);
    }

    fn close(&mut self, step: &mut Step<'_>, id: ConnectionId) {
        if self.connections.contains_key(&id) {
            step.out.push(Action::Close(id));
            self.forget_connection(step, id);
        }
    }

    /// A controller ends with its admin queue.
    fn forget_connection(&mut self, step: &mut Step<'_>, id: ConnectionId) {
        self.release_unsent(id);
        let Some(connection) = self.connections.remove(&id) else { return };
        for io in connection.commands.into_values() {
            self.give_up(step, io, Status::PATH_ERROR);
        }
        match connection.queue {
            Some(Queue { controller, number: 0, .. }) => self.remove_controller(step, controller),
            Some(Queue { controller, number, .. }) => {
                _ = self.controllers.get_mut(&controller).map(|own| own.queues.remove(&number))
            }
            None => {}
        }
    }
}
