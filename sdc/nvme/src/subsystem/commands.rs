//! The life of an I/O command: its arrival, its data, its memory and its one answer.
//!
//! Always true:
//! - A command that was answered is never submitted afterwards (I31).
//! - A command is not answered while the host is sending its data.

use bytes::{Bytes, BytesMut};
use mdm_api::epoch::Nanos;
use sdc_client::io::IoId;

use super::memory::Lane;
use super::paths::PathKey;
use super::{Action, ConnectionId, SessionId, Step, Target};
use crate::command::{AnaState, Command, FUSED_FIRST, FUSED_SECOND, Status, opcode};
use crate::limits::{CAPSULE_DATA_BYTES_MAX, TRANSFER_BYTES_MAX};
use crate::wire::{Fatal, Pdu};

pub(super) enum State {
    /// Its data was asked for at that time. A status is the answer that waits for the end of the data.
    Receiving(BytesMut, Nanos, Option<Status>),
    /// A half of a fused pair that waits for the other. The first half stays so until the pair is answered.
    Fused,
    Queued,
    /// Waits until the map is known to be current.
    Confirming,
    Running(SessionId),
    Reserving,
}

pub(super) struct Io {
    pub(super) connection: ConnectionId,
    pub(super) path: PathKey,
    pub(super) command: Command,
    /// From the host; empty until all of it is there.
    pub(super) data: Bytes,
    pub(super) state: State,
    pub(super) arrived_at: Nanos,
    /// When the host first sent it, as far as this target knows.
    pub(super) since: Nanos,
    /// The memory that is reserved for it.
    pub(super) bytes: usize,
    /// The map is at least as new as the command.
    pub(super) is_confirmed: bool,
    /// The other half of its fused pair.
    pub(super) partner: Option<IoId>,
}

impl Io {
    pub(super) fn lacks_data(&self) -> bool {
        self.command.opcode() & 1 == 1 && self.data.is_empty()
    }
}

/// Checks what does not depend on the volume.
fn check(command: &Command, data: &[u8]) -> Result<(), Status> {
    let (length, range_bytes) = (command.data_bytes(), command.range().1 as usize);
    let lengths = match command.opcode() {
        opcode::WRITE_ZEROES => return Ok(()),
        opcode::READ | opcode::WRITE | opcode::COMPARE => range_bytes..=range_bytes,
        opcode::DATASET_MANAGEMENT => 16 * (usize::from(command.0[40]) + 1)..=4096,
        opcode::RESERVATION_REGISTER | opcode::RESERVATION_ACQUIRE => 16..=4096,
        opcode::RESERVATION_RELEASE => 8..=4096,
        opcode::RESERVATION_REPORT => 4..=TRANSFER_BYTES_MAX,
        _ => return Err(Status::INVALID_OPCODE),
    };
    let is_from_host = command.opcode() & 1 == 1;
    if length > TRANSFER_BYTES_MAX {
        Err(Status::INVALID_FIELD)
    } else if lengths.contains(&length)
        && (command.uses_transport() && data.is_empty() || is_from_host && command.has_in_capsule(data))
    {
        Ok(())
    } else {
        Err(Status::INVALID_DATA_LENGTH)
    }
}

fn check_fusion(command: &Command, first: Option<&Io>) -> Result<(), Status> {
    let (offset, length) = command.range();
    match (command.fused(), command.opcode(), first.map(|first| first.command)) {
        (0, ..) => Ok(()),
        (FUSED_FIRST, opcode::COMPARE, _) if offset % 4096 + length > 4096 => Err(Status::NOT_ATOMIC),
        (FUSED_FIRST, opcode::COMPARE, _) => Ok(()),
        (FUSED_SECOND, _, None) => Err(Status::FUSED_MISSING),
        (FUSED_SECOND, opcode::WRITE, Some(first))
            if (first.nsid(), first.range()) == (command.nsid(), command.range()) =>
        {
            Ok(())
        }
        _ => Err(Status::INVALID_FIELD),
    }
}

impl Target {
    pub(super) fn receive_command(
        &mut self,
        step: &mut Step<'_>,
        id: ConnectionId,
        controller: u16,
        command: Command,
        data: Bytes,
        is_damaged: bool,
    ) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let is_full = connection.queue.as_ref().is_none_or(|queue| connection.commands.len() >= queue.size.into());
        if is_full || connection.commands.contains_key(&command.id()) {
            return self.terminate(step, id, Fatal::OutOfSequence);
        }
        let mut first = connection.fused.take().filter(|first| self.commands.contains_key(first));
        if let Some(lone) = first.take_if(|_| command.fused() != FUSED_SECOND) {
            self.finish(step, lone, Status::FUSED_MISSING, Vec::new());
        }
        let key = PathKey { controller, nsid: command.nsid() };
        let admitted = match self.paths.get(&key) {
            _ if is_damaged => Err(Status::TRANSPORT_ERROR),
            Some(path) if command.opcode() == opcode::FLUSH => Err(path.flush(step).unwrap_or(Status::SUCCESS)),
            None if command.opcode() == opcode::FLUSH && key.nsid == u32::MAX => {
                Err(self.paths_of(controller).find_map(|(_, path)| path.flush(step)).unwrap_or(Status::SUCCESS))
            }
            None => Err(Status::INVALID_NAMESPACE),
            Some(path) if path.ana == AnaState::Inaccessible => Err(Status::INACCESSIBLE),
            Some(path) => {
                let checked = check(&command, &data)
                    .and_then(|()| check_fusion(&command, first.map(|first| &self.commands[&first])));
                checked.map(|()| self.troubles.first_sent(path.facts, &command).unwrap_or(step.now))
            }
        };
        match admitted {
            Ok(since) => {
                let (state, arrived_at) = (State::Queued, step.now);
                let io = Io {
                    connection: id,
                    path: key,
                    command,
                    data,
                    state,
                    arrived_at,
                    since,
                    bytes: 0,
                    is_confirmed: false,
                    partner: first,
                };
                self.add_command(step, io);
            }
            Err(status) => {
                if let Some(first) = first {
                    self.finish(
                        step,
                        first,
                        if status.is_path_error() { status } else { Status::FUSED_FAILED },
                        Vec::new(),
                    );
                }
                self.counters.path_errors += u64::from(status.is_path_error());
                self.respond(step, id, command.id(), status, 0);
            }
        }
    }

    fn add_command(&mut self, step: &mut Step<'_>, io: Io) {
        self.last_io += 1;
        let id = IoId(self.last_io);
        if let Some(connection) = self.connections.get_mut(&io.connection) {
            connection.commands.insert(io.command.id(), id);
            connection.fused = (io.command.fused() == FUSED_FIRST).then_some(id);
        }
        if let Some(first) = io.partner.and_then(|first| self.commands.get_mut(&first)) {
            first.partner = Some(id);
        }
        let asks_at_once = io.lacks_data() && io.command.data_bytes() <= CAPSULE_DATA_BYTES_MAX;
        self.commands.insert(id, io);
        if asks_at_once { self.ask_for_data(step, id) } else { self.queue_when_whole(id) }
    }

    pub(super) fn ask_for_data(&mut self, step: &mut Step<'_>, id: IoId) {
        let Some(io) = self.commands.get_mut(&id) else { return };
        let length = io.command.data_bytes();
        io.state = State::Receiving(BytesMut::with_capacity(length), step.now, None);
        let pdu = Pdu::ReadyToTransfer { id: io.command.id(), tag: id.0 as u16, length: length as u32 };
        step.out.push(Action::Send(io.connection, pdu));
    }

    pub(super) fn receive_data(
        &mut self,
        step: &mut Step<'_>,
        connection: ConnectionId,
        (command, tag, offset): (u16, u16, u32),
        data: &[u8],
        is_damaged: bool,
    ) {
        let id = self.connections.get(&connection).and_then(|own| own.commands.get(&command)).copied();
        let found = id.filter(|id| id.0 as u16 == tag).and_then(|id| Some((id, self.commands.get_mut(&id)?)));
        let Some((id, Io { state: State::Receiving(buffer, _, verdict), command, data: whole, .. })) = found else {
            return self.terminate(step, connection, Fatal::InvalidHeader);
        };
        if offset as usize != buffer.len() || buffer.len() + data.len() > command.data_bytes() {
            return self.terminate(step, connection, Fatal::DataOutOfRange);
        }
        buffer.extend_from_slice(data);
        *verdict = verdict.or(is_damaged.then_some(Status::TRANSPORT_ERROR));
        if buffer.len() < command.data_bytes() {
            return;
        }
        *whole = std::mem::take(buffer).freeze();
        let verdict = *verdict;
        self.commands.entry(id).and_modify(|io| io.state = State::Fused);
        match verdict {
            Some(status) => self.finish(step, id, status, Vec::new()),
            None => self.queue_when_whole(id),
        }
    }

    /// Queues a command that waits for no data. Of a fused pair, the second half stands for both.
    fn queue_when_whole(&mut self, id: IoId) {
        let Some(io) = self.commands.get_mut(&id) else { return };
        if io.command.fused() == 0 {
            return self.enqueue(id);
        }
        io.state = State::Fused;
        if let Some(partner) = io.partner.filter(|partner| matches!(self.commands[partner].state, State::Fused)) {
            self.enqueue(id.max(partner));
        }
    }

    /// A command that has its memory goes first, so that it gives the memory back.
    pub(super) fn enqueue(&mut self, id: IoId) {
        let Some(io) = self.commands.get_mut(&id) else { return };
        let Some(path) = self.paths.get_mut(&io.path) else { return };
        io.state = State::Queued;
        if io.bytes > 0 {
            path.queue.push_front(id)
        } else {
            path.queue.push_back(id)
        }
        self.ready.push(io.path);
    }

    /// Answers a command, and the other half of its pair.
    pub(super) fn finish(&mut self, step: &mut Step<'_>, id: IoId, mut status: Status, data: Vec<Bytes>) {
        let Some(io) = self.commands.get_mut(&id) else { return };
        if let Some(partner) = io.partner.take() {
            let is_shared = status == Status::SUCCESS || status.is_path_error() || status == Status::TRANSPORT_ERROR;
            let of_second = if is_shared { status } else { Status::FUSED_FAILED };
            let of_partner = if partner < id { std::mem::replace(&mut status, of_second) } else { of_second };
            self.commands.entry(partner).and_modify(|other| other.partner = None);
            self.finish(step, partner, of_partner, Vec::new());
        }
        let Some(io) = self.commands.get_mut(&id) else { return };
        let connection = self.connections.get_mut(&io.connection);
        if let (State::Receiving(_, _, verdict), Some(_)) = (&mut io.state, &connection) {
            *verdict = verdict.or(Some(status));
            return;
        }
        let Some(io) = self.commands.remove(&id) else { return };
        let mut freed = io.bytes;
        if let Some(connection) = connection {
            connection.commands.remove(&io.command.id());
            if !data.is_empty() {
                *connection.unsent.entry(io.path).or_default() += std::mem::take(&mut freed);
                step.out.push(Action::Send(io.connection, Pdu::TargetData { id: io.command.id(), data }));
            }
            self.counters.path_errors += u64::from(status.is_path_error());
            self.respond(step, io.connection, io.command.id(), status, 0);
        }
        self.note_failed_write(&io, status);
        if freed > 0 {
            self.release_memory(io.path, Lane::of(&io.command), freed);
        }
    }

    /// Ends a command whose outcome is not known.
    pub(super) fn give_up(&mut self, step: &mut Step<'_>, id: IoId, status: Status) {
        let id = self.commands.get(&id).and_then(|io| io.partner).map_or(id, |partner| partner.max(id));
        let Some(io) = self.commands.get(&id) else { return };
        let key = io.path;
        if let Some(path) = self.paths.get(&key) {
            self.troubles.note_unanswered(path, io, step.now);
        }
        // A second copy of these commands is not harmless, so the first must be fenced.
        let must_fence =
            matches!(io.state, State::Reserving) || matches!(io.state, State::Running(_)) && io.partner.is_some();
        if let State::Running(session) = io.state {
            step.out.push(Action::Cancel(session, id));
            self.abandon_memory(id);
        }
        self.finish(step, id, status, Vec::new());
        if must_fence {
            self.end_session(step, key);
        }
    }

    pub(super) fn give_up_all(&mut self, step: &mut Step<'_>, key: PathKey, status: Status) {
        let own: Vec<IoId> = self.commands.iter().filter(|(_, io)| io.path == key).map(|(id, _)| *id).collect();
        own.into_iter().for_each(|id| self.give_up(step, id, status));
    }

    pub(super) fn running_on(&self, key: PathKey) -> Vec<IoId> {
        let running = self.commands.iter().filter(|(_, io)| io.path == key && matches!(io.state, State::Running(_)));
        running.map(|(id, _)| *id).collect()
    }
}
