//! What all hosts share: time, what is to happen, the network, what is recorded.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use bytes::Bytes;
use mdm_api::control::PeerRole;
use mdm_api::epoch::Nanos;
use mdm_api::frame::FrameKind;
use sds_api::seal::{Sealer, Unsealer};

use crate::backup_store::BackupStore;
use crate::check::Watch;
use crate::clock::{Clock, RATE_TRUE, SECOND, Time};
use crate::cluster::Directory;
use crate::history::History;
use crate::marks::Marks;
use crate::net::{ConnId, Effects, Frame, Later, Net, NodeId, Port, Reach, Signal};
use crate::plan::Plan;
use crate::rng::Rng;
use crate::trace::Trace;

/// Events of a run; a healthy one has a hundredth of them.
const EVENTS_MAX: u64 = 20_000_000;

/// What right wall clocks show at the beginning.
const WALL_S: u64 = 1_800_000_000;

/// What a host's process is told.
#[derive(Clone, Debug)]
pub enum Input {
    Start,
    /// Of a connection.
    Net(ConnId, Signal),
    /// Time that was asked for has come.
    Wake,
    /// A disk of a data server has another health or size.
    DisksChanged,
    /// An operation of a device ended: device slot and number.
    Disk(usize, u64),
    /// The operations on files ended.
    Files,
    /// A manager's state was encoded.
    Saved(u64),
    /// A data server has compressed a layer.
    Packed(u64),
    /// A batch of layers is encoded.
    Encoded(u64),
    /// The next piece of the disk in this place is to be erased.
    Erase(usize),
    /// A thread of a data server has run a task of an opening.
    OpeningTask(u64),
    /// The event loop of a data server has taken all that was there.
    EndOfTurn,
}

/// What is to happen.
#[derive(Clone, Debug)]
pub enum What {
    /// In the network.
    Net(Later),
    /// At a host, if its process is still the one of that life.
    Node(NodeId, u32, Input),
    /// The next fault is due.
    Fault,
    EndFault(u64),
}

struct Entry {
    at: Time,
    order: u64,
    what: What,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}
impl Eq for Entry {}
impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Entry {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// A host: power, process, clock.
#[derive(Clone, Debug)]
pub struct Host {
    pub clock: Clock,
    /// What its wall clock showed at the beginning: seconds since 1970.
    wall_s: u64,
    /// How far it was set ahead since then, or back, in seconds.
    pub set_ahead_s: i64,
    /// Counts the processes.
    pub life: u32,
    /// When its last process started.
    pub started_at: Time,
    /// When its last process ended.
    pub ended_at: Time,
    /// When it is to be woken.
    armed: Time,
    /// What waits for the end of its pause.
    pub held: Vec<Input>,
}

/// What all hosts share.
pub struct Core {
    /// True time.
    pub now: Time,
    order: u64,
    queue: BinaryHeap<Reverse<Entry>>,
    /// The source of chance of everything that has none of its own.
    pub rng: Rng,
    /// What was drawn for this seed.
    pub plan: Plan,
    /// The network.
    pub net: Net,
    pub hosts: Vec<Host>,
    /// How the network sees them.
    pub reach: Vec<Reach>,
    pub directory: Directory,
    /// What clients did and saw.
    pub history: History,
    pub backup_store: BackupStore,
    /// What must always hold.
    pub watch: Watch,
    /// What was reached.
    pub marks: Marks,
    pub trace: Trace,
    /// Events that happened.
    pub events: u64,
    /// The host to which something happens just now.
    pub at: Option<NodeId>,
    /// Of the ends of connections whose frames are sealed.
    seals: BTreeMap<(ConnId, NodeId), (Sealer, Unsealer)>,
    effects: Effects,
}

impl Core {
    /// Nothing has happened yet. Every host's clock gets a rate of its own.
    pub fn new(seed: u64, plan: Plan, nodes: usize, trace: Trace) -> Self {
        let mut rng = Rng::new(seed);
        let net = Net::new(nodes, rng.fork());
        let (spread_s, mut walls) = (plan.wall_spread_s, Rng::new(seed ^ 0x5741_4c4c));
        let hosts = (0..nodes)
            .map(|_| {
                let spread = plan.clock_spread_ppm;
                let rate = if spread == 0 { RATE_TRUE } else { RATE_TRUE - spread + rng.below(2 * spread + 1) };
                let clock = Clock::new(rng.below(1 << 40), rate);
                let wall_s = WALL_S.saturating_add_signed(plan.ahead_s) - spread_s + walls.below(2 * spread_s + 1);
                Host {
                    clock,
                    wall_s,
                    set_ahead_s: 0,
                    life: 0,
                    started_at: 0,
                    ended_at: 0,
                    armed: Time::MAX,
                    held: Vec::new(),
                }
            })
            .collect();
        Self {
            now: 0,
            order: 0,
            queue: BinaryHeap::new(),
            rng,
            plan,
            net,
            hosts,
            reach: vec![Reach { powered: true, running: false, paused: false }; nodes],
            directory: Directory::default(),
            history: History::default(),
            backup_store: BackupStore::default(),
            watch: Watch::default(),
            marks: Marks::default(),
            trace,
            events: 0,
            at: None,
            seals: BTreeMap::new(),
            effects: Effects::default(),
        }
    }

    /// Something is to happen at that time.
    pub fn schedule(&mut self, at: Time, what: What) {
        self.order += 1;
        self.queue.push(Reverse(Entry { at: at.max(self.now), order: self.order, what }));
    }

    /// The next thing that happens, if it does so before `end`.
    pub fn next(&mut self, end: Time) -> Option<What> {
        if self.queue.peek().is_none_or(|Reverse(entry)| entry.at > end) {
            self.now = self.now.max(end);
            return None;
        }
        let Reverse(entry) = self.queue.pop()?;
        self.now = entry.at;
        self.events += 1;
        if self.events > EVENTS_MAX {
            self.watch.fail(self.now, "the world spins: too many events".to_owned());
        }
        Some(entry.what)
    }

    /// Tells a host's process something later.
    pub fn later(&mut self, node: NodeId, after: Time, input: Input) {
        let life = self.hosts[node].life;
        self.schedule(self.now + after, What::Node(node, life, input));
    }

    /// What a host's clock shows.
    pub fn local(&self, node: NodeId) -> Nanos {
        self.hosts[node].clock.at(self.now)
    }

    /// What a host's wall clock shows: seconds since 1970.
    pub fn wall_s(&self, node: NodeId) -> u64 {
        let host = &self.hosts[node];
        (host.wall_s + self.now / SECOND).saturating_add_signed(host.set_ahead_s)
    }

    /// What the wall clocks should show.
    pub fn true_s(&self) -> u64 {
        WALL_S.saturating_add_signed(self.plan.ahead_s) + self.now / SECOND
    }

    /// Wakes a host's process at that moment of its clock, or before.
    pub fn arm(&mut self, node: NodeId, deadline: Nanos) {
        let at = self.hosts[node].clock.when(deadline).max(self.now + 1);
        if at < self.hosts[node].armed {
            self.hosts[node].armed = at;
            let life = self.hosts[node].life;
            self.schedule(at, What::Node(node, life, Input::Wake));
        }
    }

    /// A wake-up of this host is being delivered; stale ones are not.
    pub fn disarm(&mut self, node: NodeId) -> bool {
        if self.hosts[node].armed > self.now {
            return false;
        }
        self.hosts[node].armed = Time::MAX;
        true
    }

    /// A new process begins: what was to be told to the one before is not told.
    pub fn new_life(&mut self, node: NodeId) {
        let host = &mut self.hosts[node];
        host.life += 1;
        host.armed = Time::MAX;
        host.held.clear();
    }

    /// Calls a host.
    pub fn dial(&mut self, from: NodeId, to: NodeId, port: Port, caller: PeerRole) -> ConnId {
        let id = self.net.dial(self.now, from, to, port, caller, &mut self.effects);
        self.flush();
        id
    }

    /// Whatever one end of a connection sends and hears from now on is sealed.
    pub fn seal(&mut self, conn: ConnId, end: NodeId, seals: (Sealer, Unsealer)) {
        self.seals.insert((conn, end), seals);
    }

    /// Reads a frame as a receiver does; `None` if it is damaged, or not what was sent next.
    pub fn open(&mut self, conn: ConnId, end: NodeId, frame: Frame) -> Option<(FrameKind, Bytes, Bytes)> {
        let (kind, mut header, payload) = frame.open()?;
        if let Some((_, unsealer)) = self.seals.get_mut(&(conn, end)) {
            let length = unsealer.check(kind, &header, &payload).ok()?;
            header.truncate(length);
        }
        Some((kind, header, payload))
    }

    /// Sends over a connection.
    pub fn send(&mut self, conn: ConnId, from: NodeId, mut frame: Frame) {
        if let Some((sealer, _)) = self.seals.get_mut(&(conn, from)) {
            frame = frame.sealed(sealer).expect("a frame is whole before it is sent");
        }
        self.net.send(self.now, conn, from, frame, &mut self.effects);
        self.flush();
    }

    /// Ends a connection in good order.
    pub fn close(&mut self, conn: ConnId, from: NodeId) {
        self.seals.remove(&(conn, from));
        self.net.close(self.now, conn, from, &mut self.effects);
        self.flush();
    }

    /// Something of the network is due.
    pub fn net_happen(&mut self, later: Later) -> Vec<(NodeId, ConnId, Signal)> {
        self.net.happen(self.now, later, &self.reach, &mut self.effects);
        let signals = std::mem::take(&mut self.effects.signals);
        self.flush();
        signals
    }

    /// Changes the network.
    pub fn with_net(&mut self, change: impl FnOnce(&mut Net, Time, &mut Effects)) {
        change(&mut self.net, self.now, &mut self.effects);
        self.flush();
    }

    /// Schedules what the network wants. Signals outside of a delivery come at once, but not within this call.
    fn flush(&mut self) {
        for (at, later) in std::mem::take(&mut self.effects.later) {
            self.schedule(at, What::Net(later));
        }
        for (node, conn, signal) in std::mem::take(&mut self.effects.signals) {
            self.later(node, 0, Input::Net(conn, signal));
        }
    }
}
