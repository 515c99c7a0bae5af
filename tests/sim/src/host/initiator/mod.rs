//! The NVMe initiator of a host. Like Linux, it has a controller at each target, and sends a failed command again at once on another
//! path, without waiting for the first target.

mod controller;

use std::collections::{BTreeMap, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::nvme::subsystem_nqn;
use sdc_client::io::{IoError, IoId, IoOutput, IoRequest};
use sdc_nvme::command::{AnaState, Status, opcode};
use sdc_nvme::host::{self, Identity, Request};

use self::controller::{Answered, Broken, Controller, KEEP_ALIVE_MS};
use crate::clock::Time;
use crate::cluster::SYSTEM;
use crate::core::Core;
use crate::host::volume::{Stage, Volume};
use crate::net::{ConnId, NodeId, Signal};
use crate::rng::Rng;

pub const HOST_NQN: &str = "nqn.2026-01.example:host";
const RECONNECT_MS: u64 = 2000;
/// Linux's default.
const IO_TIMEOUT_MS: u64 = 30_000;

/// The place of a volume in the host's list, and its request.
type IoKey = (usize, IoId);

/// A fault: the host sends its next write to this target, and gives that path up without the target's knowledge.
#[derive(Clone, Copy, Debug)]
pub struct Ghost {
    pub target: NodeId,
    /// How late the host's last packets arrive.
    pub delay: Time,
    /// The write arrives in time, and the delay begins when the target asks for a proof.
    pub waits_for_event: bool,
}

enum Path {
    /// It connects again at that time.
    Down(Nanos),
    Up(Box<Controller>),
}

pub struct Initiator {
    node: NodeId,
    host: SdcId,
    paths: BTreeMap<NodeId, Path>,
    requests: BTreeMap<IoKey, IoRequest>,
    /// Requests that wait for a path.
    queued: VecDeque<IoKey>,
    /// While there is load. Administrators shorten it for quicker failovers.
    io_timeout_ms: u64,
    pub ghost: Option<Ghost>,
    rng: Rng,
}

fn command(nsid: u32, request: &IoRequest) -> Request {
    match *request {
        IoRequest::Read { offset, length } | IoRequest::Status { offset, length, .. } => {
            host::read(nsid, offset, length)
        }
        IoRequest::Write { offset, ref data } => host::write(nsid, offset, data.clone()),
        IoRequest::Zero { offset, length } if length >= 1 << 20 => host::discard(nsid, offset, length),
        IoRequest::Zero { offset, length } => host::write_zeroes(nsid, offset, length),
        _ => Request::new(opcode::FLUSH, nsid, &[]),
    }
}

impl Initiator {
    pub fn new(node: NodeId, host: SdcId, targets: &[NodeId], mut rng: Rng) -> Self {
        let paths = targets.iter().map(|target| (*target, Path::Down(Nanos(0)))).collect();
        let io_timeout_ms = *rng.pick(&[1000, 3000, IO_TIMEOUT_MS]);
        Self { node, host, paths, requests: BTreeMap::new(), queued: VecDeque::new(), io_timeout_ms, ghost: None, rng }
    }

    fn controllers(&self) -> impl Iterator<Item = (NodeId, &Controller)> {
        self.paths.iter().filter_map(|(target, path)| match path {
            Path::Up(controller) if controller.is_live => Some((*target, &**controller)),
            _ => None,
        })
    }

    /// The largest size that a target shows.
    pub fn size_of(&self, volume: VolumeId) -> Option<u64> {
        self.controllers().filter_map(|(_, controller)| Some(controller.find(volume)?.1.volume?.1)).max()
    }

    /// Gives a controller up. Sometimes the target does not learn of it, as when the packets that say so are lost.
    pub fn reset(&mut self, core: &mut Core, volumes: &mut [Volume], target: NodeId) {
        let is_silent = self.rng.one_in(2);
        self.give_up(core, volumes, target, is_silent);
    }

    fn give_up(&mut self, core: &mut Core, volumes: &mut [Volume], target: NodeId, is_silent: bool) {
        let down = Path::Down(core.local(self.node).plus_ms(RECONNECT_MS));
        let Some(Path::Up(controller)) = self.paths.insert(target, down) else { return };
        core.trace.line(core.now, || format!("host@{}: resets its controller at {target}", self.node));
        if !is_silent && controller.stall_at_event.is_none() {
            controller.connections().for_each(|conn| core.close(conn, self.node));
        }
        controller.unanswered().for_each(|key| self.send_again(core, volumes, key));
    }

    fn send_again(&mut self, core: &mut Core, volumes: &mut [Volume], key: IoKey) {
        if let Some(request) = self.requests.get_mut(&key) {
            core.watch.host_gave_up(core.now, volumes[key.0].id, request);
            volumes[key.0].repeat(core, key.1, request);
            self.queued.push_back(key);
        }
    }

    pub fn signal(&mut self, core: &mut Core, volumes: &mut [Volume], conn: ConnId, signal: Signal) {
        let found = self.paths.iter_mut().find_map(|(target, path)| match path {
            Path::Up(controller) if controller.connections().any(|own| own == conn) => Some((*target, controller)),
            _ => None,
        });
        let Some((target, controller)) = found else { return };
        let mut answers = Vec::new();
        if controller.signal(core, conn, signal, &mut answers).is_err() {
            self.reset(core, volumes, target);
        }
        answers.into_iter().for_each(|answered| self.complete(core, volumes, answered));
    }

    fn complete(&mut self, core: &mut Core, volumes: &mut [Volume], Answered { key, status, data }: Answered) {
        core.trace.line(core.now, || format!("host@{}: {key:?} has {status:?}", self.node));
        let result = match status {
            Status::SUCCESS if data.is_empty() => Ok(IoOutput::Done),
            Status::SUCCESS => Ok(IoOutput::Data(vec![data])),
            Status::INVALID_NAMESPACE => Err(IoError::Revoked),
            Status::WRITE_PROTECTED => Err(IoError::ReadOnly),
            Status::READ_ERROR => Err(IoError::Medium),
            _ if status.is_path_error() || status == Status::TRANSPORT_ERROR => {
                return self.send_again(core, volumes, key);
            }
            _ => return core.watch.fail(core.now, format!("an NVMe command failed: {status:?}")),
        };
        self.requests.remove(&key);
        volumes[key.0].complete(core, core.local(self.node), key.1, result);
    }

    /// Connects, follows timeouts and submits what is due. Returns when it wants to be woken.
    pub fn work(&mut self, core: &mut Core, volumes: &mut [Volume]) -> Nanos {
        let now = core.local(self.node);
        for target in self.paths.keys().copied().collect::<Vec<_>>() {
            match self.paths.get_mut(&target) {
                Some(path @ &mut Path::Down(again)) if again <= now => {
                    let (host_nqn, subsystem_nqn) = (HOST_NQN.to_owned(), subsystem_nqn(SYSTEM));
                    let identity =
                        Identity { host_nqn, host_id: [1; 16], subsystem_nqn, keep_alive_ms: KEEP_ALIVE_MS as u32 };
                    *path = Path::Up(Box::new(Controller::connect(core, self.node, target, identity)));
                }
                Some(Path::Up(controller)) => {
                    controller.wake(core, now).unwrap_or_else(|Broken| self.reset(core, volumes, target));
                }
                _ => {}
            }
        }
        for (place, volume) in volumes.iter_mut().enumerate() {
            self.follow_namespace(core, place, volume);
            for (id, request) in volume.due(core, now) {
                self.requests.insert((place, id), request);
                self.queued.push_back((place, id));
            }
        }
        self.send_ghost(core, volumes);
        for key in std::mem::take(&mut self.queued) {
            self.submit(core, volumes[key.0].id, key);
        }
        let paths = self.paths.values().map(|path| match path {
            Path::Down(again) => *again,
            Path::Up(controller) => controller.deadline(),
        });
        paths.chain(volumes.iter().map(|volume| volume.deadline(core.directory.load))).min().unwrap_or(Nanos::NEVER)
    }

    /// A device appears with its first path. It goes when the targets say that the namespace is gone.
    fn follow_namespace(&mut self, core: &mut Core, place: usize, volume: &mut Volume) {
        if self.size_of(volume.id).is_some() {
            if volume.session == 0 {
                core.watch.session_opened(&mut core.history, volume.id, self.host);
                volume.session = core.watch.session_of(volume.id, self.host);
            }
            volume.stage = Stage::Remote;
        } else if self.controllers().next().is_some()
            && self.controllers().all(|(_, controller)| controller.is_scanned())
        {
            volume.stage = Stage::Closed(Nanos::NEVER);
            for key in self.queued.iter().filter(|key| key.0 == place) {
                self.requests.remove(key);
                volume.complete(core, core.local(self.node), key.1, Err(IoError::Revoked));
            }
            self.queued.retain(|key| key.0 != place);
        } else if matches!(volume.stage, Stage::Closed(_)) {
            volume.stage = Stage::Closed(Nanos::NEVER);
        }
    }

    fn send_ghost(&mut self, core: &mut Core, volumes: &mut [Volume]) {
        if !core.directory.load {
            self.ghost = None;
            for path in self.paths.values_mut() {
                if let Path::Up(controller) = path {
                    controller.stall_at_event = None;
                }
            }
        }
        let Some(ghost) = self.ghost else { return };
        let Some(Path::Up(controller)) = self.paths.get_mut(&ghost.target) else { return };
        let is_write = |key: &IoKey| matches!(self.requests[key], IoRequest::Write { .. });
        let Some(place) = self.queued.iter().position(is_write) else { return };
        let key = self.queued[place];
        let Some((nsid, _)) = controller.find(volumes[key.0].id).filter(|_| controller.is_live) else { return };
        core.trace.line(core.now, || format!("host@{}: sends {key:?} as {ghost:?}", self.node));
        self.queued.remove(place);
        self.ghost = None;
        if ghost.waits_for_event {
            controller.stall_at_event = Some(ghost.delay);
        } else {
            controller.stall(core, ghost.delay);
        }
        controller.submit(core, key, command(nsid, &self.requests[&key]), self.io_timeout_ms);
        if !ghost.waits_for_event {
            self.give_up(core, volumes, ghost.target, true);
        }
    }

    fn submit(&mut self, core: &mut Core, volume: VolumeId, key: IoKey) {
        let with = |state| -> Vec<(NodeId, u32)> {
            let found = self.controllers().filter_map(|(target, controller)| Some((target, controller.find(volume)?)));
            found
                .filter(|(_, (_, namespace))| namespace.ana == state)
                .map(|(target, (nsid, _))| (target, nsid))
                .collect()
        };
        let best = [AnaState::Optimized, AnaState::NonOptimized].into_iter().map(with).find(|paths| !paths.is_empty());
        let Some((target, nsid)) = best.map(|paths| *self.rng.pick(&paths)) else { return self.queued.push_back(key) };
        let timeout_ms = if core.directory.load { self.io_timeout_ms } else { IO_TIMEOUT_MS };
        core.trace.line(core.now, || format!("host@{}: sends {key:?} to {target}", self.node));
        if let Some(Path::Up(controller)) = self.paths.get_mut(&target) {
            controller.submit(core, key, command(nsid, &self.requests[&key]), timeout_ms);
        }
    }
}
