//! The process of a data server without threads and sockets, for tests and benchmarks. Its caller supplies time, disks and managers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{ProcessIncarnation, SdsId, SystemId};
use mdm_api::timing::Timing;
use sds_node::limits::RETAINED_BYTES;
use sds_node::{Action, Event, KnownDevice, Node, Settings};

/// The settings of a server that does not scrub. Each start needs another `number`.
pub fn settings(system: SystemId, sds: SdsId, number: u64) -> Settings {
    Settings {
        system,
        sds,
        nonce: number,
        seed: number,
        addresses: Vec::new(),
        journal_bytes: None,
        scrub_period_ms: 0,
        retained_bytes: RETAINED_BYTES,
        timing: Timing::DEFAULT,
    }
}

/// A running server.
pub struct Process {
    pub node: Node,
    /// The events for its next turns.
    pub inbox: VecDeque<Event>,
    sds: SdsId,
    devices: Vec<KnownDevice>,
    wanted: BTreeSet<SdsId>,
    linked: BTreeMap<SdsId, ProcessIncarnation>,
}

impl Process {
    /// Its first turn boots it with these devices.
    pub fn start(settings: Settings, devices: Vec<KnownDevice>) -> Self {
        let inbox = VecDeque::from([Event::Boot { devices: devices.clone() }]);
        let (wanted, linked) = (BTreeSet::new(), BTreeMap::new());
        Self { sds: settings.sds, node: Node::new(settings), inbox, devices, wanted, linked }
    }

    /// The list of devices that it has saved for its next start.
    pub fn devices(&self) -> &[KnownDevice] {
        &self.devices
    }

    /// Takes at most so many events in one turn.
    pub fn turn(&mut self, now: Nanos, events_max: usize, out: &mut Vec<Action>) {
        for event in self.inbox.drain(..events_max.min(self.inbox.len())) {
            self.node.handle(now, event, out);
        }
        self.node.finish_turn(now, out);
    }

    /// Carries out an action that concerns only this process, and returns any other. A message without a connection is lost.
    pub fn carry_out(&mut self, action: Action) -> Option<Action> {
        match action {
            Action::Pack { device, task } => self.inbox.push_back(Event::Packed { device, done: Box::new(task.run()) }),
            Action::Encode { device, pg, task } => {
                self.inbox.push_back(Event::Encoded { device, pg, done: Box::new(task.run()) });
            }
            Action::SaveDeviceList(devices) => self.devices = devices,
            Action::ConnectPeer { sds, .. } => _ = self.wanted.insert(sds),
            Action::DisconnectPeer { sds } => {
                self.wanted.remove(&sds);
                self.linked.remove(&sds);
            }
            Action::SendPeer { sds, .. } | Action::SendPeerBatch { sds, .. } if !self.linked.contains_key(&sds) => {}
            other => return Some(other),
        }
        None
    }

    /// Its connection to a server is reset, if it has one.
    pub fn reset(&mut self, sds: SdsId) {
        self.inbox.extend(self.linked.remove(&sds).map(|_| Event::PeerDown { sds, reset: true }));
    }
}

/// Connects the registered servers that want each other, and resets the connections that one side has closed.
pub fn link<'a>(processes: impl Iterator<Item = &'a mut Process>) {
    let mut ready = Vec::from_iter(processes.filter(|process| process.node.is_current()));
    let peers = ready.iter().filter_map(|peer| Some((peer.sds, peer.node.incarnation()?, peer.wanted.clone())));
    for (sds, incarnation, wanted) in Vec::from_iter(peers) {
        for process in &mut ready {
            if !wanted.contains(&process.sds) || !process.wanted.contains(&sds) {
                process.reset(sds);
            } else if process.linked.insert(sds, incarnation) != Some(incarnation) {
                process.inbox.push_back(Event::PeerUp { sds, incarnation });
            }
        }
    }
}
