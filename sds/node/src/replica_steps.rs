//! Steps of replicas, and the execution of their actions.

use std::collections::BTreeSet;

use mdm_api::ids::{DeviceId, PgId, SdsId};
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::Answer;
use sds_api::block::LayerSet;
use sds_api::peer::{PeerBody, PeerMessage};
use sds_api::store::{Request, Token};
use sds_api::stripe::shard_group;
use sds_replica::{Action as ReplicaAction, Event as ReplicaEvent, Replica};

use crate::action::{Action, Severity};
use crate::configs::Scope;
use crate::devices::Stage;
use crate::fences::is_over;
use crate::merge_room::merge_room;
use crate::node::{Node, Work};
use crate::stores::{Outcome, is_for_clients};

impl Node {
    /// Gives one replica one event and carries out what it wants.
    pub(crate) fn step_replica(&mut self, pg: PgId, device: DeviceId, event: ReplicaEvent, out: &mut Vec<Action>) {
        if let ReplicaEvent::Peer(PeerMessage { body: PeerBody::Shards(_), .. }) = event {
            return self.shard_message(event, out);
        }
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
        if group.replica.needs_room(&event)
            && let Some(open) = self.devices.get(&device).and_then(|slot| slot.open())
        {
            context.background.room = merge_room(&open.store.space(), open.store.primaries);
        }
        let is_config = matches!(event, ReplicaEvent::Config { .. });
        let epoch = group.replica.config().map(|config| config.epoch);
        group.replica.step(self.now, event, context, &mut self.replica_actions);
        // A configuration may mark a member's server as dead. An idle primary must then find out whether it still answers.
        if group.replica.needs_leases() || is_config && group.replica.role().leads() {
            for location in group.locations() {
                self.peers.want_lease(self.now, location.server, (pg, device), &mut context.leases, out);
            }
        }
        let is_new_epoch = is_config && group.replica.config().map(|config| config.epoch) != epoch;
        self.groups.stepped(self.now, pg, device, context);
        if is_new_epoch {
            self.refuse_fast_reads(pg, device, out);
        }
        let mut actions = std::mem::take(&mut self.replica_actions);
        for action in actions.drain(..) {
            self.carry_out(pg, device, action, out);
        }
        self.replica_actions = actions;
    }

    pub(crate) fn carry_out(&mut self, pg: PgId, device: DeviceId, action: ReplicaAction, out: &mut Vec<Action>) {
        match action {
            ReplicaAction::Send(message) => self.send(message, false),
            ReplicaAction::SendCommit(message) => self.send(message, true),
            ReplicaAction::Store { token, request } => self.ask_store(pg, device, token, request),
            ReplicaAction::Decode { token, layer, content } => {
                self.with_stripes(device, out, |stripes, cx| stripes.decode(cx, (pg, token), layer, content));
            }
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
            ReplicaAction::Tidied { pass, is_complete } => self.tidied(pg, device, pass, is_complete),
            ReplicaAction::RestGivenUp => {
                let text = format!(
                    "group {pg}: an operator accepted the loss of the data that device {device} lacks; the device \
                     serves the rest"
                );
                out.push(Action::notice(Severity::Warning, text));
            }
            ReplicaAction::Behind => self.report_rollback(device, out),
            ReplicaAction::TooManySessions => self.report_sessions(pg.pool, out),
            ReplicaAction::Gone => {
                self.end_group(pg, device, out);
                if self.map.pg(pg).is_some_and(|config| config.names(device) || config.keeps(device)) {
                    self.update_groups(&Scope::Some(BTreeSet::from([pg])), out); // it was named again meanwhile
                }
            }
            ReplicaAction::BadBlock { layer, block, repaired } => {
                self.counters.bad_blocks += 1;
                self.counters.repaired_blocks += u64::from(repaired);
                if !repaired {
                    self.note_loss();
                }
                let severity = if repaired { Severity::Warning } else { Severity::Error };
                let what = if repaired { "repaired from another copy" } else { "no good copy was found yet" };
                let text = format!("group {pg}, device {device}: block {block} of {:?} is bad: {what}", layer.chunk);
                out.push(Action::notice(severity, text));
            }
            ReplicaAction::SearchJournal { layer, block } => {
                if let Some(store) = self.devices.get_mut(&device).and_then(|slot| slot.stage.store_mut()) {
                    store.inner_mut().search_journal(layer, block);
                }
            }
        }
    }

    /// To the replica on another device: of this server at once, else through its server.
    #[inline(always)]
    pub(crate) fn send(&mut self, message: PeerMessage, is_commit: bool) {
        let Some(server) = self.server_of(message.to) else { return };
        if server == self.settings.sds {
            let (pg, device) = (message.pg, message.to);
            self.work.push_back(Work::Replica { pg, device, event: ReplicaEvent::Peer(message) });
        } else {
            self.outbox.push(self.now, server, message, is_commit);
        }
    }

    /// The server that has a device, by the map.
    #[inline(always)]
    pub(crate) fn server_of(&mut self, device: DeviceId) -> Option<SdsId> {
        // Ids count up in their upper half.
        let key = device.0 ^ device.0 >> 32;
        self.device_servers.get(key).copied().or_else(|| {
            let server = self.map.device(device)?.sds;
            self.device_servers.insert(key, server);
            Some(server)
        })
    }

    fn ask_store(&mut self, pg: PgId, device: DeviceId, token: Token, request: Request) {
        let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) else { return };
        if is_for_clients(&request) {
            self.throttles.served(self.now);
        }
        open.store.submit(self.now, pg, token, request, &mut self.outcomes);
        self.has_store_requests = true;
        self.queue_outcomes(device);
    }

    /// Something came out of a store.
    pub(crate) fn store_outcome(&mut self, device: DeviceId, outcome: Outcome, out: &mut Vec<Action>) {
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
        let recalls = recovered.is_some() && !mutants::is_on(Mutant::ForgetLostBlocks);
        let mut replica = Replica::new(identity, recovered, context);
        for (_, layer, blocks) in open.store.inner().remembered_losses().filter(|(of, ..)| recalls && *of == pg) {
            replica.recall_lost_blocks(layer, blocks);
        }
        self.groups.insert(pg, device, replica);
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
        self.coding.end_group(pg, device);
        self.abandon_requests(pg, device, out);
    }

    pub(crate) fn end_groups_of(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        self.end_stripes(device);
        for (pg, on) in self.groups.keys() {
            if on == device {
                self.end_group(pg, device, out);
            }
        }
    }
}
