//! Connects the stripes of each device with its store, its replicas and the other servers.

use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::epoch::Term;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::mutants::{self, Mutant};
use sds_api::peer::{PeerBody, PeerMessage};
use sds_api::shards::{ShardBody, ShardMessage};
use sds_replica::Event as ReplicaEvent;
use sds_stripes::{Action as StripeAction, Cx as StripesCx, Stripes};

use super::Node;
use crate::action::{Action, Severity};

impl Node {
    /// The stripes of the devices that have any.
    pub fn stripes(&self) -> impl Iterator<Item = (DeviceId, &Stripes)> {
        self.coding.stripes()
    }

    /// Calls the stripes of a device, and carries out what they want. False if the device is not in use.
    pub(super) fn with_stripes(
        &mut self,
        device: DeviceId,
        out: &mut Vec<Action>,
        call: impl FnOnce(&mut Stripes, &mut StripesCx<'_>),
    ) -> bool {
        let Some(actions) = self.coding.call(&mut self.state, device, call) else { return false };
        actions.into_iter().for_each(|action| self.carry_out_for_stripes(device, action, out));
        true
    }

    pub(super) fn tick_stripes(&mut self, out: &mut Vec<Action>) {
        self.pace_resync();
        for device in self.coding.begin_tick() {
            let store = self.state.devices.store_mut(device);
            let ended = store.map(|store| store.inner_mut().take_ended_stripes()).unwrap_or_default();
            self.with_stripes(device, out, |stripes, cx| {
                ended.into_iter().for_each(|(pg, number)| stripes.note_ended(pg, number));
                stripes.tick(cx);
            });
        }
    }

    /// Drops the shards of positions that the map does not give to their device.
    pub(super) fn forget_positions(&mut self, out: &mut Vec<Action>) {
        for (device, pg, position) in self.coding.positions_to_forget(&self.state) {
            self.with_stripes(device, out, |stripes, cx| stripes.forget(cx, pg, position));
        }
    }

    /// Takes a message about shards, which came the way of those for replicas.
    #[inline(never)]
    pub(super) fn shard_message(&mut self, event: ReplicaEvent, out: &mut Vec<Action>) {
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
        let Some((incarnation, server)) = self.incarnation().zip(self.state.process.server_of(to)) else { return };
        let Some(to_incarnation) = self.state.process_of(server) else { return };
        let (term, body) =
            (self.map().pg(pg).map_or(Term(0), |config| config.term), PeerBody::Shards(Box::new(message)));
        self.send(PeerMessage { pg, term, from, to, incarnation, to_incarnation, body }, false);
    }

    fn carry_out_for_stripes(&mut self, device: DeviceId, action: StripeAction, out: &mut Vec<Action>) {
        let now = self.now();
        let Some(store) = self.state.devices.store_mut(device) else { return };
        match action {
            StripeAction::Store { pg, ask, request } => {
                self.work.call_store(device, |outcomes| store.ask_for_stripes(now, (pg, ask), request, outcomes));
                self.state.devices.note_request();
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
                self.work.for_replica(pg, device, ReplicaEvent::BadBlock { layer, block });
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
        if let Some((config, incarnation)) = self.state.map().pg(pg).zip(self.incarnation()) {
            self.commands.propose(&self.state, PgChange { pg, epoch: config.epoch, proposer, incarnation, kind }, out);
        }
    }
}
