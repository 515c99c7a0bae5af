//! Connects the [`Stripes`] of each device with its store, its replicas and the other servers.
//!
//! A device gets them when it first needs them. So a pool without erasure coding has none, and costs nothing here.

mod estimates;
mod mirrored;
mod positions;
mod server;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::epoch::{Nanos, Term};
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::mutants::{self, Mutant};
use sds_api::peer::{PeerBody, PeerMessage};
use sds_api::shards::{ShardBody, ShardMessage};
use sds_api::stripe::shard_group;
use sds_replica::Event as ReplicaEvent;
use sds_stripes::{Action as StripeAction, Cx, Stripes};

use self::estimates::Estimates;
use self::mirrored::MirroredTrees;
use self::positions::PositionChecks;
use self::server::ServerView;
use crate::action::{Action, Severity};
use crate::devices::Stage;
use crate::node::{Node, Work};

pub(crate) use self::positions::positions_in;

pub(crate) struct Coding {
    devices: BTreeMap<DeviceId, Box<Stripes>>,
    /// The groups with rows of which this server has a copy or shards.
    groups: BTreeSet<PgId>,
    checks: PositionChecks,
    pub(crate) mirrored: MirroredTrees,
    estimates: Estimates,
    deadline: Nanos,
}

impl Default for Coding {
    fn default() -> Self {
        Self {
            devices: BTreeMap::new(),
            groups: BTreeSet::new(),
            checks: PositionChecks::default(),
            mirrored: MirroredTrees::default(),
            estimates: Estimates::default(),
            deadline: Nanos::NEVER,
        }
    }
}

impl Coding {
    pub(crate) fn deadline(&self) -> Nanos {
        self.deadline
    }

    pub(crate) fn groups(&self) -> &BTreeSet<PgId> {
        &self.groups
    }

    /// The group's replica on this device has ended.
    pub(crate) fn end_group(&mut self, pg: PgId, device: DeviceId) {
        self.devices.get_mut(&device).into_iter().for_each(|stripes| stripes.end_group(pg));
    }
}

impl Node {
    /// The stripes of the devices that have any.
    pub fn stripes(&self) -> impl Iterator<Item = (DeviceId, &Stripes)> {
        self.coding.devices.iter().map(|(device, stripes)| (*device, &**stripes))
    }

    /// Takes the stripes of a device out for one call, and makes them if it has none. `None` unless the device is in use.
    fn take_stripes(&mut self, device: DeviceId) -> Option<Box<Stripes>> {
        if let Some(stripes) = self.coding.devices.remove(&device) {
            return Some(stripes);
        }
        let pool = self.map.device(device).filter(|_| self.context.is_some() && self.is_usable(device))?.pool;
        let Stage::Open(open) = &mut self.devices.get_mut(&device)?.stage else { return None };
        open.recovered.remove(&shard_group(pool));
        Some(Box::new(Stripes::new(pool, open.facts.open_count, open.store.inner().last_of(shard_group(pool)))))
    }

    /// Calls the stripes of a device, and carries out what they want. False if the device is not in use.
    pub(crate) fn with_stripes(
        &mut self,
        device: DeviceId,
        out: &mut Vec<Action>,
        call: impl FnOnce(&mut Stripes, &mut Cx<'_>),
    ) -> bool {
        let is_new = !self.coding.devices.contains_key(&device);
        let Some(mut stripes) = self.take_stripes(device) else { return false };
        let pool = stripes.pool();
        let mut budget =
            self.context.as_ref().and_then(|context| context.resync.get(&pool).copied()).unwrap_or_default();
        let mut actions = Vec::new();
        let cx = &mut Cx {
            now: self.now,
            device,
            server: &ServerView { node: self, device },
            budget: &mut budget,
            out: &mut actions,
        };
        if is_new {
            // That commits what the holder's journal has.
            stripes.tick(cx);
        }
        call(&mut stripes, cx);
        self.context.iter_mut().for_each(|context| _ = context.resync.insert(pool, budget));
        self.coding.deadline = self.coding.deadline.min(stripes.deadline(self.now));
        self.coding.devices.insert(device, stripes);
        actions.into_iter().for_each(|action| self.carry_out_for_stripes(device, action, out));
        true
    }

    /// The device is closed.
    pub(crate) fn end_stripes(&mut self, device: DeviceId) {
        let Some((stripes, context)) = self.coding.devices.remove(&device).zip(self.context.as_mut()) else { return };
        context.resync.entry(stripes.pool()).or_default().in_use -= stripes.slots();
    }

    pub(crate) fn tick_stripes(&mut self, out: &mut Vec<Action>) {
        self.coding.deadline = Nanos::NEVER;
        self.pace_resync();
        for device in Vec::from_iter(self.coding.devices.keys().copied()) {
            let store = self.devices.get_mut(&device).and_then(|slot| slot.stage.store_mut());
            let ended = store.map(|store| store.inner_mut().take_ended_stripes()).unwrap_or_default();
            self.with_stripes(device, out, |stripes, cx| {
                ended.into_iter().for_each(|(pg, number)| stripes.note_ended(pg, number));
                stripes.tick(cx);
            });
        }
    }

    /// Takes a message about shards, which came the way of those for replicas.
    #[inline(never)]
    pub(crate) fn shard_message(&mut self, event: ReplicaEvent, out: &mut Vec<Action>) {
        let ReplicaEvent::Peer(PeerMessage {
            pg, term, from, to, to_incarnation, body: PeerBody::Shards(message), ..
        }) = event
        else {
            return;
        };
        if Some(to_incarnation) != self.incarnation() {
            return;
        }
        let refusal = message.body.is_question().then(|| ShardMessage::new(message.ask, ShardBody::Refused));
        let has_stripes = self.with_stripes(to, out, |stripes, cx| stripes.receive(cx, (pg, term, from), *message));
        if let Some(refusal) = refusal.filter(|_| !has_stripes) {
            self.send_about_shards(pg, (to, from), refusal);
        }
    }

    fn send_about_shards(&mut self, pg: PgId, (from, to): (DeviceId, DeviceId), message: ShardMessage) {
        let Some((incarnation, server)) = self.incarnation().zip(self.server_of(to)) else { return };
        let process = if server == self.settings.sds { Some(incarnation) } else { self.peers.process(server) };
        let Some(to_incarnation) = process else { return };
        let (term, body) = (self.map.pg(pg).map_or(Term(0), |config| config.term), PeerBody::Shards(Box::new(message)));
        self.send(PeerMessage { pg, term, from, to, incarnation, to_incarnation, body }, false);
    }

    fn carry_out_for_stripes(&mut self, device: DeviceId, action: StripeAction, out: &mut Vec<Action>) {
        let Some(store) = self.devices.get_mut(&device).and_then(|slot| slot.stage.store_mut()) else { return };
        match action {
            StripeAction::Store { pg, ask, request } => {
                store.ask_for_stripes(self.now, (pg, ask), request, &mut self.outcomes);
                self.has_store_requests = true;
                self.queue_outcomes(device);
            }
            StripeAction::Send { pg, to, message } => self.send_about_shards(pg, (device, to), message),
            StripeAction::Encode { pg, task } => out.push(Action::Encode { device, pg, task }),
            StripeAction::Recode { pg, layer, version, change } => {
                if store.inner().committed_version(layer) == version || mutants::is_on(Mutant::EncodeChangedLayer) {
                    self.step_replica(pg, device, ReplicaEvent::Recode { layer, change }, out);
                }
            }
            StripeAction::Propose { pg, change } => self.propose_about_shards(pg, device, change, out),
            StripeAction::Decoded { pg, token, result } => {
                self.step_replica(pg, device, ReplicaEvent::Store { token, result }, out);
            }
            StripeAction::BadBlock { pg, layer, block } => {
                self.work.push_back(Work::Replica { pg, device, event: ReplicaEvent::BadBlock { layer, block } });
            }
            StripeAction::PagesRepaired { pg, pages } => {
                self.counters.bad_blocks += u64::from(pages);
                self.counters.repaired_blocks += u64::from(pages);
                let text =
                    format!("group {pg}, device {device}: a shard had bad blocks: {pages} repaired from other shards");
                out.push(Action::notice(Severity::Warning, text));
            }
            StripeAction::CodecFault => {
                let text = format!(
                    "device {device}: encoded data failed its check and was not stored: test the memory of this host"
                );
                out.push(Action::notice(Severity::Warning, text));
            }
        }
    }

    fn propose_about_shards(&mut self, pg: PgId, proposer: DeviceId, kind: PgChangeKind, out: &mut Vec<Action>) {
        if let Some((config, incarnation)) = self.map.pg(pg).zip(self.incarnation()) {
            self.propose(PgChange { pg, epoch: config.epoch, proposer, incarnation, kind }, out);
        }
    }
}
