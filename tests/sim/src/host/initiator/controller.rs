//! A host's controller at one target, from its first connection to its reset.

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::control::PeerRole;
use mdm_api::epoch::Nanos;
use mdm_api::ids::VolumeId;
use sdc_nvme::command::{AnaState, Completion, Status, log};
use sdc_nvme::host::{self, Identity, NEW_CONTROLLER, Request};
use sdc_nvme::wire::{Decoder, Digests, Pdu};

use super::IoKey;
use crate::clock::Time;
use crate::core::Core;
use crate::host::queue::Queue;
use crate::net::{ConnId, NodeId, Port, Signal};

pub(super) const KEEP_ALIVE_MS: u64 = 5000;
const ADMIN: usize = 0;
const IO: usize = 1;

#[derive(Clone, Copy)]
enum Purpose {
    Connect,
    /// The last command before the I/O queue is connected.
    SetUp,
    Event,
    Ana,
    Identify(u32),
    Io(IoKey),
    Other,
}

struct Sent {
    purpose: Purpose,
    request: Request,
    queue: usize,
    data: Bytes,
    deadline: Nanos,
}

pub(super) struct Namespace {
    pub(super) ana: AnaState,
    /// The volume and its size, once it is identified.
    pub(super) volume: Option<(VolumeId, u64)>,
}

/// The controller must be reset.
pub(super) struct Broken;

/// An I/O command has its answer.
pub(super) struct Answered {
    pub(super) key: IoKey,
    pub(super) status: Status,
    pub(super) data: Bytes,
}

pub(super) struct Controller {
    node: NodeId,
    target: NodeId,
    identity: Identity,
    id: u16,
    queues: Vec<Queue>,
    sent: BTreeMap<u16, Sent>,
    last_command: u16,
    /// When it is reset if it is still connecting; once it is live, when it sends Keep Alive.
    due: Nanos,
    pub(super) is_live: bool,
    /// At the next event, the host's packets are delayed for this time, and it gives the controller up.
    pub(super) stall_at_event: Option<Time>,
    /// `None` until the first ANA log has come.
    pub(super) namespaces: Option<BTreeMap<u32, Namespace>>,
}

impl Controller {
    pub(super) fn connect(core: &mut Core, node: NodeId, target: NodeId, identity: Identity) -> Self {
        let (due, queues, sent) = (core.local(node).plus_ms(KEEP_ALIVE_MS), Vec::new(), BTreeMap::new());
        let mut controller = Self {
            node,
            target,
            identity,
            id: NEW_CONTROLLER,
            queues,
            sent,
            last_command: 0,
            due,
            is_live: false,
            stall_at_event: None,
            namespaces: None,
        };
        controller.dial(core);
        controller
    }

    fn dial(&mut self, core: &mut Core) {
        self.queues
            .push(Queue::new(core.dial(self.node, self.target, Port::Nvme, PeerRole::Joiner), Decoder::of_target()));
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.queues.iter().map(|queue| queue.conn)
    }

    /// Delays all that the host sends from now on.
    pub(super) fn stall(&self, core: &mut Core, delay: Time) {
        self.connections().for_each(|conn| core.net.delay(conn, self.node, core.now + delay));
    }

    /// The I/O commands without an answer.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = IoKey> {
        self.sent.values().filter_map(|sent| if let Purpose::Io(key) = sent.purpose { Some(key) } else { None })
    }

    pub(super) fn find(&self, volume: VolumeId) -> Option<(u32, &Namespace)> {
        let mut all = self.namespaces.iter().flatten();
        all.find(|(_, namespace)| namespace.volume.is_some_and(|(id, _)| id == volume))
            .map(|(nsid, namespace)| (*nsid, namespace))
    }

    /// True if it has identified all its namespaces.
    pub(super) fn is_scanned(&self) -> bool {
        self.namespaces.as_ref().is_some_and(|all| all.values().all(|namespace| namespace.volume.is_some()))
    }

    pub(super) fn submit(&mut self, core: &mut Core, key: IoKey, request: Request, timeout_ms: u64) {
        self.send(core, IO, Purpose::Io(key), request, timeout_ms);
    }

    fn ask(&mut self, core: &mut Core, purpose: Purpose, request: Request) {
        self.send(core, ADMIN, purpose, request, KEEP_ALIVE_MS);
    }

    fn send(&mut self, core: &mut Core, queue: usize, purpose: Purpose, request: Request, timeout_ms: u64) {
        let id = (1..)
            .map(|step| self.last_command.wrapping_add(step))
            .find(|id| !self.sent.contains_key(id))
            .expect("few are in use");
        self.last_command = id;
        self.queues[queue].send(core, self.node, [request.capsule(id)]);
        let deadline =
            if matches!(purpose, Purpose::Event) { Nanos::NEVER } else { core.local(self.node).plus_ms(timeout_ms) };
        self.sent.insert(id, Sent { purpose, request, queue, data: Bytes::new(), deadline });
    }

    pub(super) fn deadline(&self) -> Nanos {
        self.sent.values().map(|sent| sent.deadline).fold(self.due, Nanos::min)
    }

    pub(super) fn wake(&mut self, core: &mut Core, now: Nanos) -> Result<(), Broken> {
        if self.is_live && self.due <= now {
            self.due = now.plus_ms(KEEP_ALIVE_MS / 2);
            self.ask(core, Purpose::Other, host::keep_alive());
        }
        if self.deadline() <= now { Err(Broken) } else { Ok(()) }
    }

    pub(super) fn signal(
        &mut self,
        core: &mut Core,
        conn: ConnId,
        signal: Signal,
        out: &mut Vec<Answered>,
    ) -> Result<(), Broken> {
        let Some(queue) = self.connections().position(|own| own == conn) else { return Ok(()) };
        match signal {
            Signal::Connected => {
                self.queues[queue].send(core, self.node, [Pdu::InitRequest(Digests { header: true, data: true })])
            }
            Signal::Frame(frame) => {
                for pdu in self.queues[queue].receive(frame) {
                    self.receive(core, queue, pdu.map_err(|_| Broken)?, out)?;
                }
            }
            Signal::Lost { .. } => return Err(Broken),
            Signal::Accepted { .. } | Signal::Written => {}
        }
        Ok(())
    }

    fn receive(&mut self, core: &mut Core, queue: usize, pdu: Pdu, out: &mut Vec<Answered>) -> Result<(), Broken> {
        match pdu {
            Pdu::InitResponse(Digests { header: true, data: true }) => {
                let request = host::connect(&self.identity, self.id, queue as u16);
                self.send(core, queue, Purpose::Connect, request, KEEP_ALIVE_MS);
            }
            Pdu::ReadyToTransfer { id, tag, .. } => {
                let data = self.sent.get(&id).ok_or(Broken)?.request.transfer(id, tag);
                self.queues[queue].send(core, self.node, data);
            }
            Pdu::TargetData { id, mut data } => self.sent.get_mut(&id).ok_or(Broken)?.data = data.remove(0),
            Pdu::Response(completion) => {
                let Some(sent) = self.sent.remove(&completion.id) else {
                    core.watch.fail(core.now, "a target has answered a command that is not in progress".to_owned());
                    return Err(Broken);
                };
                return self.complete(core, sent, completion, out);
            }
            _ => return Err(Broken),
        }
        Ok(())
    }

    fn complete(
        &mut self,
        core: &mut Core,
        sent: Sent,
        completion: Completion,
        out: &mut Vec<Answered>,
    ) -> Result<(), Broken> {
        let Sent { purpose, request, queue, data, .. } = sent;
        match purpose {
            Purpose::Io(key) => {
                if completion.status == Status::INACCESSIBLE || completion.status == Status::INVALID_NAMESPACE {
                    self.namespaces
                        .iter_mut()
                        .flatten()
                        .filter(|(nsid, _)| **nsid == request.command.nsid())
                        .for_each(|(_, own)| own.ana = AnaState::Inaccessible);
                    self.ask(core, Purpose::Ana, host::get_ana_log());
                }
                out.push(Answered { key, status: completion.status, data });
            }
            _ if completion.status != Status::SUCCESS => return Err(Broken),
            Purpose::Connect if queue == ADMIN => {
                self.id = completion.result as u16;
                let [enable, queues, events] = host::set_up();
                for (purpose, request) in [(Purpose::Other, enable), (Purpose::Other, queues), (Purpose::SetUp, events)]
                {
                    self.ask(core, purpose, request);
                }
            }
            Purpose::SetUp => self.dial(core),
            Purpose::Connect => {
                (self.is_live, self.due) = (true, core.local(self.node));
                self.ask(core, Purpose::Event, host::event_request());
                self.ask(core, Purpose::Ana, host::get_ana_log());
            }
            Purpose::Event if self.stall_at_event.is_some() => {
                self.stall(core, self.stall_at_event.unwrap_or_default());
                self.ask(core, Purpose::Event, host::event_request());
                return Err(Broken);
            }
            Purpose::Event => {
                self.ask(core, Purpose::Event, host::event_request());
                if (completion.result >> 16) as u8 == log::CHANGED_NAMESPACES {
                    self.namespaces = None;
                    self.ask(core, Purpose::Other, host::get_log(log::CHANGED_NAMESPACES, 4096));
                }
                self.ask(core, Purpose::Ana, host::get_ana_log());
            }
            Purpose::Ana => self.take_states(core, &data),
            Purpose::Identify(nsid) => {
                let (sectors, volume) =
                    (data[..8].try_into().map(u64::from_le_bytes), data[104..112].try_into().map(u64::from_be_bytes));
                if let Some(namespace) = self.namespaces.as_mut().and_then(|all| all.get_mut(&nsid)) {
                    namespace.volume = volume.ok().map(VolumeId).zip(sectors.ok().map(|sectors| sectors * 512));
                }
            }
            Purpose::Other => {}
        }
        Ok(())
    }

    fn take_states(&mut self, core: &mut Core, log: &[u8]) {
        let mut before = self.namespaces.take().unwrap_or_default();
        let mut all = BTreeMap::new();
        for (nsid, ana) in host::ana_states(log) {
            let known = before.remove(&nsid);
            if known.is_none() {
                self.ask(core, Purpose::Identify(nsid), host::identify(0, nsid));
            }
            all.insert(nsid, Namespace { ana, volume: known.and_then(|known| known.volume) });
        }
        self.namespaces = Some(all);
    }
}
