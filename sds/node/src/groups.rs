//! The replicas of this server, and the execution of their actions.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::config::PgConfig;
use mdm_api::copy_state::CopyState;
use mdm_api::epoch::{Nanos, Term};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId};
use sds_api::block::LayerSet;
use sds_api::peer::{PeerFrame, PeerMessage};
use sds_api::store::{Request, Token};
use sds_replica::{Context, Event as ReplicaEvent, MemberLocation, Replica, Role, Settled, Urgency};

use crate::action::{Action, Severity};
use crate::configs::Scope;
use crate::devices::Stage;
use crate::fences::is_over;
use crate::limits::STORE_TICK_MS;
use crate::node::{Node, Work};
use crate::settled::SettledTable;
use crate::stores::Outcome;

/// What a replica needs to know of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupConfig {
    pub(crate) config: PgConfig,
    pub(crate) min_isr: u8,
    pub(crate) urgency: Urgency,
    pub(crate) locations: Vec<MemberLocation>,
}

/// A replica, and what it was sent last.
pub(crate) struct Group {
    pub(crate) replica: Replica,
    deadline: Nanos,
    /// The table of settled primaries may have its summary.
    is_summarised: bool,
    /// When a client last asked it for a read as a secondary.
    pub(crate) read_at: Nanos,
    /// Set only by [`Groups::set_config`].
    pub(crate) last_sent: Option<GroupConfig>,
    /// Members to which it knows of a connection, and to which process.
    pub(crate) connected: BTreeMap<DeviceId, ProcessIncarnation>,
}

impl Group {
    fn summarise(&mut self, table: &mut SettledTable) {
        if let Some(settled) = self.replica.settled() {
            table.insert(settled);
            self.is_summarised = true;
        }
    }

    /// Drops its summary, which a change would outdate.
    fn for_change(&mut self, pg: PgId, table: &mut SettledTable) -> &mut Self {
        if std::mem::take(&mut self.is_summarised) {
            table.remove(pg);
        }
        self
    }

    /// Where its members are, itself included.
    pub(crate) fn locations(&self) -> &[MemberLocation] {
        self.last_sent.as_ref().map_or(&[], |sent| &sent.locations)
    }

    /// True if the metadata managers want to hear of it: a member of an ISR that nobody leads, or a primary with learners.
    fn is_to_be_reported(&self, device: DeviceId) -> bool {
        let leads = |config: &PgConfig| config.primary == Some(device) && !config.learners.is_empty();
        self.is_unled(device) || self.last_sent.as_ref().is_some_and(|sent| leads(&sent.config))
    }

    /// True if nobody leads it as far as is known here, and it may have to: a member of the ISR, or a learner, should the ISR be
    /// given up.
    pub(crate) fn is_unled(&self, device: DeviceId) -> bool {
        let Some(config) = self.last_sent.as_ref().map(|sent| &sent.config) else { return false };
        let is_learner = config.primary.is_none() && self.replica.role() == Role::Learner;
        is_learner || config.isr.contains(&device) && (config.primary.is_none() || self.replica.is_at_rest())
    }

    /// The term in which it serves as primary, if it does.
    pub(crate) fn serving_term(&self) -> Option<Term> {
        let term = self.last_sent.as_ref().map(|sent| sent.config.term);
        term.filter(|_| self.replica.role() == Role::Primary)
    }

    /// What it holds, for the metadata managers.
    pub(crate) fn copy_state(&self) -> CopyState {
        let status = self.replica.status();
        match status.role {
            Role::Learner if !status.complete => CopyState::Begun,
            Role::Learner if status.suspect => CopyState::Suspect,
            _ => CopyState::Whole(status.last),
        }
    }
}

/// All replicas, and when each wants to be woken.
#[derive(Default)]
pub(crate) struct Groups {
    /// Boxed: a group takes kilobytes, and a look-up would touch a page for each node of the tree.
    all: BTreeMap<(PgId, DeviceId), Box<Group>>,
    settled: SettledTable,
    deadlines: BTreeSet<(Nanos, PgId, DeviceId)>,
    /// Those that heartbeats speak of: few of thousands.
    reported: BTreeSet<(PgId, DeviceId)>,
    /// For each server, the replicas whose group has a member there. No set is empty.
    by_server: BTreeMap<SdsId, BTreeSet<(PgId, DeviceId)>>,
}

impl Groups {
    pub(crate) fn deadline(&self) -> Nanos {
        self.deadlines.first().map_or(Nanos::NEVER, |(at, ..)| *at)
    }

    /// A replica that is due. It has a new deadline once it has been stepped.
    pub(crate) fn pop_due(&mut self, now: Nanos) -> Option<(PgId, DeviceId)> {
        let (at, pg, device) = *self.deadlines.first()?;
        if at > now {
            return None;
        }
        self.deadlines.pop_first();
        if let Some(group) = self.all.get_mut(&(pg, device)) {
            group.deadline = Nanos::NEVER;
        }
        Some((pg, device))
    }

    pub(crate) fn get(&self, pg: PgId, device: DeviceId) -> Option<&Group> {
        self.all.get(&(pg, device)).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, pg: PgId, device: DeviceId) -> Option<&mut Group> {
        self.all.get_mut(&(pg, device)).map(|group| group.for_change(pg, &mut self.settled))
    }

    /// The summary of the group's primary, if that is here and settled. It may be missing even then.
    pub(crate) fn settled(&self, pg: PgId) -> Option<&Settled> {
        self.settled.get(pg)
    }

    /// Stores the summary of a replica, if it is a settled primary.
    pub(crate) fn summarise(&mut self, pg: PgId, device: DeviceId) {
        if let Some(group) = self.all.get_mut(&(pg, device)) {
            group.summarise(&mut self.settled);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (PgId, DeviceId, &Group)> {
        self.all.iter().map(|((pg, device), group)| (*pg, *device, &**group))
    }

    /// All, beginning with this one or its successor.
    pub(crate) fn iter_from(&self, first: (PgId, DeviceId)) -> impl Iterator<Item = (PgId, DeviceId, &Group)> {
        let all = self.all.range(first..).chain(self.all.range(..first));
        all.map(|((pg, device), group)| (*pg, *device, &**group))
    }

    /// Those that heartbeats speak of.
    pub(crate) fn reported(&self) -> impl Iterator<Item = (PgId, DeviceId, &Group)> {
        self.reported.iter().filter_map(|(pg, device)| Some((*pg, *device, self.get(*pg, *device)?)))
    }

    pub(crate) fn keys(&self) -> Vec<(PgId, DeviceId)> {
        self.all.keys().copied().collect()
    }

    /// The replicas of one group, of which this server has seldom more than one.
    pub(crate) fn of_pg(&self, pg: PgId) -> Vec<DeviceId> {
        let range = (pg, DeviceId(0))..=(pg, DeviceId(u64::MAX));
        self.all.range(range).map(|((_, device), _)| *device).collect()
    }

    /// A replica of the group.
    pub(crate) fn first_of(&self, pg: PgId) -> Option<(DeviceId, &Group)> {
        let first = self.all.range((pg, DeviceId(0))..).next().filter(|((of, _), _)| *of == pg);
        first.map(|((_, device), group)| (*device, &**group))
    }

    /// The replica of a group, if this server has exactly one.
    pub(crate) fn only_of(&mut self, pg: PgId) -> Option<(DeviceId, &mut Group)> {
        let mut all = self.all.range_mut((pg, DeviceId(0))..=(pg, DeviceId(u64::MAX)));
        let ((_, device), group) = all.next().filter(|_| all.next().is_none())?;
        Some((*device, group.for_change(pg, &mut self.settled)))
    }

    /// The servers that hold a member of any group, this one included.
    pub(crate) fn servers(&self) -> impl Iterator<Item = SdsId> {
        self.by_server.keys().copied()
    }

    /// The replicas whose group has a member on that server.
    pub(crate) fn shared_with(&self, sds: SdsId) -> impl Iterator<Item = (PgId, DeviceId)> {
        self.by_server.get(&sds).into_iter().flatten().copied()
    }

    /// Records what a replica is sent. False if it has that already, or does not exist.
    pub(crate) fn set_config(&mut self, pg: PgId, device: DeviceId, config: &GroupConfig) -> bool {
        let group = self.all.get_mut(&(pg, device));
        let Some(group) = group.filter(|group| group.last_sent.as_ref() != Some(config)) else { return false };
        if let Some(before) = group.last_sent.replace(config.clone()) {
            self.unlist(pg, device, &before.locations);
        }
        for location in &config.locations {
            self.by_server.entry(location.server).or_default().insert((pg, device));
        }
        true
    }

    fn unlist(&mut self, pg: PgId, device: DeviceId, locations: &[MemberLocation]) {
        for location in locations {
            let Some(shared) = self.by_server.get_mut(&location.server) else { continue };
            shared.remove(&(pg, device));
            if shared.is_empty() {
                self.by_server.remove(&location.server);
            }
        }
    }

    pub(crate) fn insert(&mut self, pg: PgId, device: DeviceId, replica: Replica) {
        let group = Group {
            replica,
            deadline: Nanos::NEVER,
            is_summarised: false,
            read_at: Nanos(0),
            last_sent: None,
            connected: BTreeMap::new(),
        };
        self.all.insert((pg, device), Box::new(group));
        self.settled.remove(pg);
        self.settled.fit(self.all.len());
    }

    fn remove(&mut self, pg: PgId, device: DeviceId) -> Option<Group> {
        let group = self.all.remove(&(pg, device))?;
        self.settled.remove(pg);
        self.deadlines.remove(&(group.deadline, pg, device));
        self.reported.remove(&(pg, device));
        self.unlist(pg, device, group.locations());
        Some(*group)
    }

    /// The replica was stepped: it may want to be woken at another time, and to be reported or not.
    fn stepped(&mut self, pg: PgId, device: DeviceId, context: &Context) {
        let Some(group) = self.all.get_mut(&(pg, device)) else { return };
        group.summarise(&mut self.settled);
        let deadline = group.replica.deadline(context);
        if deadline != group.deadline {
            self.deadlines.remove(&(group.deadline, pg, device));
            group.deadline = deadline;
            if deadline != Nanos::NEVER {
                self.deadlines.insert((deadline, pg, device));
            }
        }
        if group.is_to_be_reported(device) {
            self.reported.insert((pg, device));
        } else {
            self.reported.remove(&(pg, device));
        }
    }
}

impl Node {
    /// Gives one replica one event and carries out what it wants.
    pub(crate) fn step_replica(&mut self, pg: PgId, device: DeviceId, event: ReplicaEvent, out: &mut Vec<Action>) {
        let (Some(group), Some(context)) = (self.groups.get_mut(pg, device), self.context.as_mut()) else {
            if let ReplicaEvent::Client { client, .. } = event {
                self.reply(client, Err(sds_api::client::ClientError::Retry), out);
            }
            return;
        };
        if self.stepped.last() != Some(&(pg, device)) {
            self.stepped.push((pg, device));
        }
        let forgets = match &event {
            ReplicaEvent::WantState | ReplicaEvent::SaveDoubt => !group.replica.role().leads(),
            ReplicaEvent::Config { config, .. } => {
                config.primary == Some(device) && group.replica.config().is_none_or(|known| known.term < config.term)
            }
            _ => false,
        };
        if forgets {
            group.replica.forget_sessions(|volume, sdc, generation| is_over(&self.map, volume, sdc, generation));
        }
        let is_config = matches!(event, ReplicaEvent::Config { .. });
        let epoch = group.replica.config().map(|config| config.epoch);
        let mut actions = std::mem::take(&mut self.replica_actions);
        group.replica.step(self.now, event, context, &mut actions);
        // A configuration may mark a member's server as dead. An idle primary must then find out whether it still answers.
        if group.replica.needs_leases() || is_config && group.replica.role().leads() {
            for location in group.locations() {
                self.peers.want_lease(self.now, location.server, (pg, device), &mut context.leases, out);
            }
        }
        let is_new_epoch = is_config && group.replica.config().map(|config| config.epoch) != epoch;
        self.groups.stepped(pg, device, context);
        if is_new_epoch {
            self.refuse_fast_reads(pg, device, out);
        }
        for action in actions.drain(..) {
            self.carry_out(pg, device, action, out);
        }
        self.replica_actions = actions;
    }

    fn carry_out(&mut self, pg: PgId, device: DeviceId, action: sds_replica::Action, out: &mut Vec<Action>) {
        use sds_replica::Action as ReplicaAction;
        match action {
            ReplicaAction::Send(message) => self.send(message, out),
            ReplicaAction::Store { token, request } => self.ask_store(pg, device, token, request),
            ReplicaAction::Withdraw => {
                if let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) {
                    open.store.withdraw(self.now, pg, &mut self.outcomes);
                    self.queue_outcomes(device);
                }
            }
            ReplicaAction::Reply { client, result } => self.reply(client, result, out),
            ReplicaAction::Propose(change) => self.propose(change, out),
            // The map is pushed as it changes; asking for it would not be faster.
            ReplicaAction::WantMap { .. } => self.counters.map_wanted += 1,
            ReplicaAction::Fenced { fence, .. } => self.fence_confirmed(fence, pg, device),
            ReplicaAction::Dropped { layers: LayerSet::Tree(vtree) } => {
                let term = self.groups.get(pg, device).and_then(|g| g.last_sent.as_ref()).map(|sent| sent.config.term);
                self.drops.done(vtree, pg, term.unwrap_or_default());
            }
            ReplicaAction::Dropped { .. } => {}
            ReplicaAction::Compared { number, is_complete, differences } => {
                self.compared((pg, device), number, is_complete, differences);
            }
            ReplicaAction::Tidied { pass, is_complete } => self.tidied(pg, pass, is_complete),
            ReplicaAction::RestGivenUp => {
                let text = format!(
                    "group {pg}: an operator accepted the loss of the data that device {device} lacks; the device \
                     serves the rest"
                );
                out.push(Action::notice(Severity::Warning, text));
            }
            ReplicaAction::TooManySessions => self.report_sessions(pg.pool, out),
            ReplicaAction::Gone => {
                self.end_group(pg, device, out);
                if self.map.pg(pg).is_some_and(|config| config.names(device)) {
                    self.update_groups(&Scope::Some(BTreeSet::from([pg])), out); // it was named again meanwhile
                }
            }
            ReplicaAction::BadBlock { layer, block, repaired } => {
                self.counters.bad_blocks += 1;
                self.counters.repaired_blocks += u64::from(repaired);
                let severity = if repaired { Severity::Warning } else { Severity::Error };
                let what = if repaired { "repaired from another copy" } else { "no good copy was found yet" };
                let text = format!("group {pg}, device {device}: block {block} of {:?} is bad: {what}", layer.chunk);
                out.push(Action::notice(severity, text));
            }
        }
    }

    /// To the replica on another device: of this server at once, else through its server.
    fn send(&mut self, message: PeerMessage, out: &mut Vec<Action>) {
        let Some(server) = self.map.device(message.to).map(|device| device.sds) else { return };
        if server == self.settings.sds {
            let (pg, device) = (message.pg, message.to);
            self.work.push_back(Work::Replica { pg, device, event: ReplicaEvent::Peer(message) });
        } else if self.peers.is_up(server) {
            self.counters.peer_messages += 1;
            out.push(Action::SendPeer { sds: server, frame: PeerFrame::Replica(message) });
        }
    }

    fn ask_store(&mut self, pg: PgId, device: DeviceId, token: Token, request: Request) {
        let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) else { return };
        if matches!(request, Request::Append { .. }) {
            self.throttles.served(self.now);
        }
        let takes_space = matches!(request, Request::Append { .. } | Request::Install { .. });
        open.store.submit(self.now, pg, token, request, &mut self.outcomes);
        self.next_store_tick = self.next_store_tick.min(self.now.plus_ms(STORE_TICK_MS));
        self.queue_outcomes(device);
        if takes_space {
            self.share_out(device);
        }
    }

    /// Something came out of a store.
    pub(crate) fn store_outcome(&mut self, device: DeviceId, outcome: Outcome, out: &mut Vec<Action>) {
        match outcome {
            Outcome::Disk(request) => {
                if let Some(slot) = self.devices.get_mut(&device) {
                    slot.outbox.push(request);
                    self.touched.insert(device);
                }
            }
            Outcome::Replica { pg, token, result } => {
                self.step_replica(pg, device, ReplicaEvent::Store { token, result }, out);
            }
            Outcome::WantState(pg) => self.step_replica(pg, device, ReplicaEvent::WantState, out),
            Outcome::BadBlock { pg, layer, block } => {
                self.step_replica(pg, device, ReplicaEvent::BadBlock { layer, block }, out);
            }
            Outcome::Damaged { damage } => {
                out.push(Action::notice(Severity::Warning, format!("device {device}: {damage}")));
            }
            outcome @ Outcome::Entry { .. } => self.entry_loaded(device, outcome, out),
            Outcome::VerdictCleared => {
                let text = format!("device {device}: its copies are in sync again");
                out.push(Action::notice(Severity::Information, text));
            }
            Outcome::Failed { reason } => self.device_failed(device, reason, out),
        }
    }

    /// Makes the replica of a group on a device, from what its store has kept.
    pub(crate) fn begin_group(&mut self, pg: PgId, device: DeviceId) {
        let (Some(incarnation), Some(context)) = (self.incarnation(), self.context.as_mut()) else { return };
        let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) else { return };
        let recovered = open.recovered.remove(&pg);
        if recovered.is_none() {
            open.store.new_copies.insert(pg);
        }
        let identity = sds_replica::Identity { pg, device, server: self.settings.sds, incarnation };
        self.groups.insert(pg, device, Replica::new(identity, recovered, context));
    }

    /// The device's copy of the group is in sync, or gone.
    pub(crate) fn end_new_copy(&mut self, pg: PgId, device: DeviceId) {
        if let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) {
            open.store.new_copies.remove(&pg);
        }
    }

    /// Removes the replica; its pending requests are retried elsewhere.
    pub(crate) fn end_group(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        let Some(mut group) = self.groups.remove(pg, device) else { return };
        self.end_new_copy(pg, device);
        self.shares.outdate();
        if let Some(context) = self.context.as_mut() {
            group.replica.close(context);
        }
        self.fences.forget(pg, device);
        self.abandon_requests(pg, device, out);
    }

    pub(crate) fn end_groups_of(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        for (pg, on) in self.groups.keys() {
            if on == device {
                self.end_group(pg, device, out);
            }
        }
    }
}
