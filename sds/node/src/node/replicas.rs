//! Steps of replicas, and the execution of their actions. The events of short steps do not pass the queue of work.

use std::collections::BTreeSet;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use sds_api::answer::Answer;
use sds_api::block::LayerSet;
use sds_api::client::ClientError;
use sds_api::peer::{PeerBody, PeerMessage};
use sds_api::store::{Request, Token};
use sds_api::stripe::shard_group;
use sds_replica::{Action as ReplicaAction, Context, Event as ReplicaEvent, Identity, Leases, Replica};

use super::Node;
use super::managers::Scope;
use crate::action::{Action, Severity};
use crate::devices::store::is_for_clients;
use crate::groups::group::Group;
use crate::state::State;
use crate::work::{Outcome, Work};

impl Node {
    /// Gives one replica one event and carries out what it wants.
    pub(super) fn step_replica(&mut self, pg: PgId, device: DeviceId, event: ReplicaEvent, out: &mut Vec<Action>) {
        let client = match event {
            ReplicaEvent::Peer(PeerMessage { body: PeerBody::Shards(_), .. }) => return self.shard_message(event, out),
            ReplicaEvent::Client { client, .. } => Some(client),
            _ => None,
        };
        let State { process, devices, groups, peers, .. } = &mut self.state;
        let room = || devices.open(device).map(|open| open.store().merge_room());
        let want_lease =
            |server, leases: &mut Leases| peers.want_lease(process.now(), server, (pg, device), leases, out);
        let Some(is_new_epoch) = groups.step(process, (pg, device, event), room, want_lease, &mut self.replica_actions)
        else {
            return client.into_iter().for_each(|client| self.reply(client, Err(ClientError::Retry), out));
        };
        if is_new_epoch {
            self.refuse_fast_reads(pg, device, out);
        }
        let mut actions = std::mem::take(&mut self.replica_actions);
        for action in actions.drain(..) {
            self.carry_out(pg, device, action, out);
        }
        self.replica_actions = actions;
    }

    /// Runs one of the short steps of a steady replica. False if the event needs [`Self::step_replica`] instead.
    #[inline(always)]
    pub(super) fn short_step(
        &mut self,
        pg: PgId,
        device: DeviceId,
        out: &mut Vec<Action>,
        step: impl FnOnce(&mut Replica, Nanos, &mut Context, &mut Vec<ReplicaAction>) -> bool,
    ) -> bool {
        // It must not pass an earlier event of its replica.
        if self.has_work() {
            return false;
        }
        let (now, actions) = (self.state.now(), &mut self.replica_actions);
        let State { groups, peers, .. } = &mut self.state;
        let want_lease = |server, leases: &mut Leases| peers.want_lease(now, server, (pg, device), leases, out);
        if !groups.short_step(now, (pg, device), want_lease, |replica, context| step(replica, now, context, actions)) {
            return false;
        }
        if !self.replica_actions.is_empty() {
            self.carry_out_short_step(pg, device, out);
        }
        true
    }

    /// Carries out what has come out of a store.
    pub(super) fn run_outcomes(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        let mut outcomes = std::mem::take(self.work.outcomes());
        for outcome in outcomes.drain(..) {
            match outcome {
                Outcome::Durable { pg, token }
                    if self.short_step(pg, device, out, |replica, now, context, actions| {
                        replica.step_durable(now, token, context, actions)
                    }) => {}
                outcome => self.work.push(Work::Store { device, outcome }),
            }
            self.run(out);
        }
        *self.work.outcomes() = outcomes;
        self.run(out);
    }

    /// The actions of a short step lead to no other step, so they can stay in their list.
    fn carry_out_short_step(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        let now = self.now();
        for index in 0..self.replica_actions.len() {
            let is_done = match &mut self.replica_actions[index] {
                ReplicaAction::Store { token, request } => {
                    let store = self.state.devices.store_mut(device);
                    let is_for_clients = is_for_clients(request);
                    let is_taken = store.is_some_and(|store| store.try_submit(now, pg, *token, request));
                    if is_taken && is_for_clients {
                        self.throttles.served(now);
                    }
                    self.state.devices.note_request();
                    is_taken
                }
                _ => false,
            };
            if !is_done {
                match std::mem::replace(&mut self.replica_actions[index], ReplicaAction::Withdraw) {
                    ReplicaAction::Send(message) => self.send(message, false),
                    ReplicaAction::SendCommit(message) => self.send(message, true),
                    other => self.carry_out(pg, device, other, out),
                }
            }
        }
        self.replica_actions.clear();
    }

    fn carry_out(&mut self, pg: PgId, device: DeviceId, action: ReplicaAction, out: &mut Vec<Action>) {
        match action {
            ReplicaAction::Send(message) => self.send(message, false),
            ReplicaAction::SendCommit(message) => self.send(message, true),
            ReplicaAction::Store { token, request } => self.ask_store(pg, device, token, request),
            ReplicaAction::Decode { token, layer, content } => {
                self.with_stripes(device, out, |stripes, cx| stripes.decode(cx, (pg, token), layer, content));
            }
            ReplicaAction::Withdraw => {
                let now = self.now();
                self.state
                    .devices
                    .call_store(device, &mut self.work, |store, outcomes| store.withdraw(now, pg, outcomes));
            }
            ReplicaAction::Reply { client, result } => self.reply(client, result, out),
            ReplicaAction::Propose(change) => self.commands.propose(&self.state, change, out),
            // The map is pushed as it changes; asking for it would not be faster.
            ReplicaAction::WantMap { .. } => self.counters.map_wanted += 1,
            ReplicaAction::Fenced { fence, .. } => self.fences.confirmed(&self.state, fence, pg, device),
            ReplicaAction::Dropped { layers: LayerSet::Tree(vtree) } => {
                let term = self.state.groups.get(pg, device).and_then(Group::config).map(|config| config.term);
                self.drops.done(vtree, pg, term.unwrap_or_default());
            }
            ReplicaAction::Dropped { .. } => {}
            ReplicaAction::Compared { number, is_complete, differences } => {
                self.comparisons.compared(&self.state, (pg, device), number, is_complete, differences, &mut self.work);
            }
            ReplicaAction::Tidied { pass, is_complete } => {
                self.tidying.tidied(
                    &self.state,
                    self.fences.through(),
                    (pg, device),
                    pass,
                    is_complete,
                    &mut self.work,
                );
            }
            ReplicaAction::RestGivenUp => {
                let text = format!(
                    "group {pg}: an operator accepted the loss of the data that device {device} lacks; the device \
                     serves the rest"
                );
                out.push(Action::notice(Severity::Warning, text));
            }
            ReplicaAction::Behind => self.commands.report_rollback(&self.state, device, out),
            ReplicaAction::TooManySessions => self.fences.report_sessions(&self.state, pg.pool, out),
            ReplicaAction::Gone => {
                self.end_group(pg, device, out);
                if self.map().pg(pg).is_some_and(|config| config.names(device) || config.keeps(device)) {
                    self.update_groups(&Scope::Some(BTreeSet::from([pg])), out); // it was named again meanwhile
                }
            }
            ReplicaAction::BadBlock { layer, block, repaired } => {
                self.counters.bad_blocks += 1;
                self.counters.repaired_blocks += u64::from(repaired);
                if !repaired {
                    self.losses.note_loss();
                }
                let severity = if repaired { Severity::Warning } else { Severity::Error };
                let what = if repaired { "repaired from another copy" } else { "no good copy was found yet" };
                let text = format!("group {pg}, device {device}: block {block} of {:?} is bad: {what}", layer.chunk);
                out.push(Action::notice(severity, text));
            }
            ReplicaAction::SearchJournal { layer, block } => {
                if let Some(store) = self.state.devices.store_mut(device) {
                    store.inner_mut().search_journal(layer, block);
                }
            }
        }
    }

    fn ask_store(&mut self, pg: PgId, device: DeviceId, token: Token, request: Request) {
        let (now, is_for_clients) = (self.now(), is_for_clients(&request));
        if self
            .state
            .devices
            .call_store(device, &mut self.work, |store, outcomes| store.submit(now, pg, token, request, outcomes))
        {
            self.state.devices.note_request();
            if is_for_clients {
                self.throttles.served(now);
            }
        }
    }

    /// Something came out of a store.
    pub(super) fn store_outcome(&mut self, device: DeviceId, outcome: Outcome, out: &mut Vec<Action>) {
        match outcome {
            Outcome::Durable { pg, token } => {
                self.step_replica(pg, device, ReplicaEvent::Store { token, result: Ok(Answer::Done) }, out);
            }
            Outcome::Pack(task) => out.push(Action::Pack { device, task }),
            Outcome::Replica { pg, token, result } => {
                self.step_replica(pg, device, ReplicaEvent::Store { token, result }, out);
            }
            Outcome::Coded { pg, token, layer, blocks, pieces } => {
                self.with_stripes(device, out, |stripes, cx| stripes.read(cx, (pg, token), layer, blocks, pieces));
            }
            Outcome::Stripes { pg, ask, result } => {
                self.with_stripes(device, out, |stripes, cx| stripes.store_done(cx, pg, ask, result));
            }
            Outcome::WantState(pg) if pg == shard_group(pg.pool) => {
                self.with_stripes(device, out, |stripes, cx| stripes.want_state(cx));
            }
            Outcome::BadBlock { pg, layer, block } if pg == shard_group(pg.pool) => {
                self.with_stripes(device, out, |stripes, _| stripes.note_bad_page(layer, block));
            }
            Outcome::WantState(pg) => self.step_replica(pg, device, ReplicaEvent::WantState, out),
            Outcome::BadBlock { pg, layer, block } => {
                self.step_replica(pg, device, ReplicaEvent::BadBlock { layer, block }, out);
            }
            Outcome::Restored { pg, layer, block } => {
                self.step_replica(pg, device, ReplicaEvent::Restored { layer, block }, out);
            }
            Outcome::Damaged { damage } => {
                out.push(Action::notice(Severity::Warning, format!("device {device}: {damage}")));
            }
            outcome @ Outcome::Entry { .. } => {
                self.with_devices(out, |devices, cx| devices.entry_loaded(cx, device, outcome))
            }
            Outcome::VerdictCleared => {
                let text = format!("device {device}: its copies are in sync again");
                out.push(Action::notice(Severity::Information, text));
            }
            Outcome::Failed { reason } => {
                self.with_devices(out, |devices, cx| devices.device_failed(cx, device, reason))
            }
        }
    }

    /// Makes the replica of a group on a device, from what its store has kept.
    pub(super) fn begin_group(&mut self, pg: PgId, device: DeviceId) {
        let State { process, devices, groups, .. } = &mut self.state;
        let Some(incarnation) = process.incarnation() else { return };
        let Some(recovered) = devices.begin_copy(pg, device) else { return };
        let identity = Identity { pg, device, server: process.sds(), incarnation };
        groups.add(identity, recovered, devices.take_losses(pg, device).into_iter());
    }

    /// Removes the replica; its pending requests are retried elsewhere.
    pub(super) fn end_group(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        if !self.state.groups.end(pg, device) {
            return;
        }
        self.state.devices.end_new_copy(pg, device);
        self.credit.outdate();
        self.fences.forget(pg, device);
        self.drops.forget(pg);
        self.unlisted.forget(pg, device);
        self.coding.end_group(pg, device);
        self.abandon_requests(pg, device, out);
    }

    pub(super) fn end_groups_of(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        self.coding.end_device(&mut self.state, device);
        for (pg, on) in self.state.groups.keys() {
            if on == device {
                self.end_group(pg, device, out);
            }
        }
    }
}
