//! The event loop of one real data server on virtual time. Counted work takes time, in which the server is silent.

use std::collections::BTreeMap;

use mdm_api::control::Heartbeat;
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::SdsId;
use mdm_node::ConnectionId;
use sds_node::{Action, CommandId, Event, KnownDevice, Node};
use sds_store::counters::{Counters, Space};

use super::disk::Disk;
use crate::managers::meter::Cost;

const LAYER_NS: u64 = 1000;
const PAGE_NS: u64 = 10_000;
/// The most events in one turn, as in the daemon.
const TURN_EVENTS: usize = 1024;
/// The most answers of the disk in one event.
const ANSWERS_MAX: usize = sds_disk::limits::IN_FLIGHT_MAX;

/// What all servers have done since it was last reset.
#[derive(Default)]
pub struct Work {
    pub cost: Cost,
    pub layers: u64,
    pub step_layers_max: u64,
}

/// What outlasts a process.
pub struct Server {
    pub id: SdsId,
    pub disk: Disk,
    pub device: Option<KnownDevice>,
    pub process: Option<Process>,
}

pub struct Process {
    pub sds: rig_sds::Process,
    pub connection: ConnectionId,
    /// What the last turn has asked for. It is carried out when the time of that turn is over.
    pub actions: Vec<Action>,
    pub busy_until: Nanos,
    /// The revision of the last delta that it was sent.
    pub revision: Revision,
    /// Commands under way, by the manager's numbers.
    pub commands: BTreeMap<u64, CommandId>,
    next_tick: Nanos,
    next_heartbeat: Nanos,
}

impl Process {
    pub fn new(mut sds: rig_sds::Process, connection: ConnectionId) -> Self {
        sds.inbox.push_back(Event::ManagerConnected);
        Self {
            sds,
            connection,
            actions: Vec::new(),
            busy_until: Nanos(0),
            revision: Revision(0),
            commands: BTreeMap::new(),
            next_tick: Nanos(0),
            next_heartbeat: Nanos(0),
        }
    }
}

enum Step {
    Event(Event),
    Heartbeat,
    Finish,
}

impl Server {
    pub fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| &process.sds.node)
    }

    /// The figures of its store, while that is open.
    pub fn store(&self) -> Option<(Space, Counters)> {
        self.node()?.stats().devices.first()?.store
    }

    pub fn records(&self) -> u64 {
        self.store().map_or(0, |(space, _)| space.records_total - space.records_free)
    }

    /// An event for a stopped server is lost.
    pub fn send(&mut self, event: Event) {
        if let Some(process) = &mut self.process {
            process.sds.inbox.push_back(event);
        }
    }

    /// When it has something to do.
    pub fn deadline(&self) -> Nanos {
        let Some(process) = &self.process else { return Nanos::NEVER };
        let is_idle = process.sds.inbox.is_empty() && process.actions.is_empty();
        let due =
            if is_idle { process.next_tick.0.min(process.next_heartbeat.0).min(self.disk.deadline().0) } else { 0 };
        Nanos(due.max(process.busy_until.0))
    }

    /// Takes all that is due. Returns a heartbeat, if one was due.
    pub fn turn(&mut self, now: Nanos, work: &mut Work) -> Option<Heartbeat> {
        let Process { sds, actions, busy_until, next_tick, next_heartbeat, .. } = self.process.as_mut()?;
        let rig_sds::Process { node, inbox, .. } = sds;
        let done = Vec::from_iter(std::iter::from_fn(|| self.disk.pop_done(now)).take(ANSWERS_MAX));
        if let Some(known) = self.device.as_ref().filter(|_| !done.is_empty()) {
            inbox.push_back(Event::Disk { device: known.device, done });
        }
        let mut steps = Vec::from_iter(inbox.drain(..inbox.len().min(TURN_EVENTS)).map(Step::Event));
        if next_tick.0 <= now.0 {
            steps.push(Step::Event(Event::Tick));
        }
        if next_heartbeat.0 <= now.0 {
            *next_heartbeat = now.plus_ms(node.timing().heartbeat_ms);
            steps.push(Step::Heartbeat);
        }
        steps.push(Step::Finish);
        let mut heartbeat = None;
        *busy_until = now;
        for step in steps {
            let before = node.layers_visited();
            work.cost.steps([step], |step| match step {
                Step::Event(event) => node.handle(*busy_until, event, actions),
                Step::Finish => node.finish_turn(*busy_until, actions),
                Step::Heartbeat => {
                    node.count_layers(*busy_until);
                    heartbeat = Some(node.heartbeat(*busy_until));
                }
            });
            // The daemon frees these on another thread.
            drop(node.take_closed_stores());
            let layers = node.layers_visited().saturating_sub(before);
            work.layers += layers;
            work.step_layers_max = work.step_layers_max.max(layers);
            busy_until.0 += layers * LAYER_NS;
        }
        for action in actions {
            if let Action::Disk { requests, .. } = action {
                busy_until.0 += PAGE_NS * requests.iter().map(|request| self.disk.pages(&request.op)).sum::<u64>();
            }
        }
        *next_tick = node.next_deadline();
        heartbeat
    }
}
