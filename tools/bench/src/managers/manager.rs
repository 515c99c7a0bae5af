//! One real metadata manager on virtual time, with a disk that answers at once.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, bail};
use mdm_api::control::{ControlMessage, PeerRole, Request, RequestError, Response, encode};
use mdm_api::epoch::Nanos;
use mdm_api::ids::SdsId;
use mdm_api::map::MapDelta;
use mdm_api::map_parts::Parts;
use mdm_core::State;
use mdm_node::{Action, Clock, ConnectionId, Event, Node, RequestKey, first_mdm_id};
use mdm_raft::Settings;
use rig_mdm::{Process, SYSTEM, Served, create_system};

use super::growth::Turn;
use super::meter::Cost;

/// The daemon's period of ticks.
pub const TICK_MS: u64 = 50;

pub struct Manager {
    process: Process,
    pub now: Nanos,
    /// Since it was last taken.
    pub cost: Cost,
    /// What the last save cost its own thread.
    pub saving: Option<Cost>,
    /// Other systems run between two ticks.
    pub turn: Option<Turn>,
    /// Whom the last answer to a heartbeat has asked to probe.
    pub probe: Vec<SdsId>,
    /// Numbers connections and requests.
    next: u64,
    /// Map deltas that are being written. Changes of the same moment wait for them, and then go out together.
    writing: Vec<Event>,
    answers: BTreeMap<u64, Option<Result<Box<Response>, RequestError>>>,
}

fn clock(now: Nanos) -> Clock {
    rig_mdm::clock(now, now.0)
}

impl Manager {
    /// The leader of a new system.
    pub fn start() -> anyhow::Result<Self> {
        let (now, mut actions) = (Nanos(1_000_000_000), Vec::new());
        let node = Node::create(
            Settings::new(first_mdm_id(SYSTEM), SYSTEM, 1, 2),
            &create_system(),
            clock(now),
            &mut actions,
        )?;
        let mut manager = Self {
            process: Process::without_files(node),
            now,
            cost: Cost::default(),
            saving: None,
            turn: None,
            probe: Vec::new(),
            next: 0,
            writing: Vec::new(),
            answers: BTreeMap::new(),
        };
        let events = manager.carry_out(actions)?;
        manager.feed(events)?;
        (0..2000 / TICK_MS).try_for_each(|_| manager.tick())?;
        Ok(manager)
    }

    pub fn state(&self) -> &State {
        self.process.node.state()
    }

    pub fn wall_s(&self) -> u64 {
        clock(self.now).wall_s
    }

    /// Takes these events, and all that follow from them.
    pub fn feed(&mut self, mut events: Vec<Event>) -> anyhow::Result<()> {
        while !events.is_empty() {
            let (mut actions, clock) = (Vec::new(), clock(self.now));
            self.cost.steps(events, |event| self.process.node.step(clock, event, &mut actions));
            events = self.carry_out(actions)?;
            events.extend(self.process.node.has_unfinished_work().then_some(Event::Continue));
        }
        Ok(())
    }

    fn carry_out(&mut self, actions: Vec<Action>) -> anyhow::Result<Vec<Event>> {
        let (mut events, mut pushes) = (Vec::new(), Vec::new());
        for action in actions {
            match action {
                Action::Push { connection, delta } => pushes.push((connection, Parts::default(), delta)),
                Action::PushParts { connection, parts, rest } => pushes.push((connection, parts, rest)),
                Action::Save(order) => {
                    let (index, mut cost) = (order.index, Cost::default());
                    cost.steps([order], |order| events.push(Event::Saved { index, state: order.run() }));
                    self.saving = Some(cost);
                }
                Action::Respond { key, result } => {
                    self.answers.entry(key.id).and_modify(|answer| *answer = Some(result));
                }
                Action::HeartbeatAck { probe, .. } => self.probe = probe,
                Action::Close { error, .. } => bail!("the manager closed a connection: {error}"),
                Action::Halt { reason } => bail!("the manager stopped: {reason}"),
                other => {
                    if let Served::Here(event) = self.process.carry_out(other) {
                        events.push(event);
                    }
                }
            }
        }
        self.write(pushes);
        Ok(events)
    }

    /// Encodes map deltas, as the daemon's connections do.
    fn write(&mut self, pushes: Vec<(ConnectionId, Parts, MapDelta)>) {
        if pushes.is_empty() {
            return;
        }
        self.writing.extend(pushes.iter().map(|(connection, ..)| Event::PushWritten(*connection)));
        let bytes = |(_, parts, rest): (_, Parts, _)| {
            parts.iter().map(|part| part.message().len()).sum::<usize>() + encode(&ControlMessage::Push(rest)).len()
        };
        self.cost.encoding(|| pushes.into_iter().map(bytes).sum());
    }

    /// Every follower gets the present map.
    pub fn finish_pushes(&mut self) -> anyhow::Result<()> {
        while !self.writing.is_empty() {
            let written = std::mem::take(&mut self.writing);
            self.feed(written)?;
        }
        Ok(())
    }

    /// One period passes. Once a second the daemon also collects its metrics.
    pub fn tick(&mut self) -> anyhow::Result<()> {
        self.finish_pushes()?;
        self.now = self.now.plus_ms(TICK_MS);
        self.feed(vec![Event::Tick])?;
        self.finish_pushes()?;
        if self.now.0.is_multiple_of(1_000_000_000) {
            let node = &self.process.node;
            self.cost
                .steps([()], |()| drop(std::hint::black_box((node.stats(), node.alert_counts(), node.pool_counts()))));
        }
        self.turn.take_if(|turn| !turn.pass());
        Ok(())
    }

    pub fn connect(&mut self, peer: PeerRole) -> anyhow::Result<ConnectionId> {
        self.next += 1;
        let connection = ConnectionId(self.next);
        let host = format!("10.{}.{}.{}", self.next >> 16 & 255, self.next >> 8 & 255, self.next & 255);
        self.feed(vec![Event::Connected { connection, peer, host, certificate: None }])?;
        Ok(connection)
    }

    /// The event of a request whose answer nobody reads. `request` gets a new number for its id.
    pub fn message(&mut self, connection: ConnectionId, request: impl FnOnce(u128) -> Request) -> Event {
        self.next += 1;
        Event::Request { key: RequestKey { connection, id: self.next }, request: request(self.next.into()) }
    }

    /// Sends a request; the number by which [`Self::answer`] finds its answer.
    pub fn ask(&mut self, connection: ConnectionId, request: impl FnOnce(u128) -> Request) -> anyhow::Result<u64> {
        let event = self.message(connection, request);
        self.answers.insert(self.next, None);
        self.feed(vec![event])?;
        Ok(self.next)
    }

    pub fn is_answered(&self, asked: u64) -> bool {
        self.answers.get(&asked).is_some_and(Option::is_some)
    }

    /// Takes an answer. A refusal is an error.
    pub fn answer(&mut self, asked: u64) -> anyhow::Result<Response> {
        match self.answers.remove(&asked).flatten().context("the manager did not answer")? {
            Ok(response) => Ok(*response),
            Err(RequestError::Refused(error)) => Err(error.into()),
            Err(RequestError::NotLeader(_)) => Err(anyhow!("the manager does not lead")),
        }
    }

    /// A request that is answered without waiting for other daemons.
    pub fn call(
        &mut self,
        connection: ConnectionId,
        request: impl FnOnce(u128) -> Request,
    ) -> anyhow::Result<Response> {
        let asked = self.ask(connection, request)?;
        self.answer(asked)
    }
}
