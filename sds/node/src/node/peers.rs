//! Connections to other servers, and the way of their frames to leases, read grants and replicas.

use mdm_api::ids::{DeviceId, KeyId, PgId, ProcessIncarnation, SdsId};
use mdm_api::model::DomainKey;
use sds_api::peer::{LeaseMessage, PeerBatch, PeerBody, PeerFrame, PeerMessage, ReadGrantKind, ReadGrantMessage};
use sds_replica::Event as ReplicaEvent;

use super::Node;
use crate::action::Action;
use crate::state::State;

impl Node {
    /// A key of a protection domain, for the proofs of other servers.
    pub fn domain_key(&self, key: KeyId) -> Option<&DomainKey> {
        self.map().domain_key(key)
    }

    /// The key under which this server proves itself to that one: the oldest of their domain that is still held, for the other
    /// may not have heard of a newer one yet.
    pub fn peer_key(&self, peer: SdsId) -> Option<&DomainKey> {
        let domain = self.map().sds(peer)?.protection_domain;
        self.map().domain_keys().find(|key| key.protection_domain == domain)
    }

    /// Keeps connecting to these servers, instead of those named before.
    pub(super) fn probe_peers(&mut self, servers: &[SdsId], out: &mut Vec<Action>) {
        if self.state.peers.probe(servers) {
            self.choose_peers(out);
        }
    }

    /// Keeps connections to the servers that share a group with this one, by copies or by shards.
    pub(super) fn choose_peers(&mut self, out: &mut Vec<Action>) {
        let State { process, groups, peers, .. } = &mut self.state;
        let needed = groups.servers().filter(|server| *server != process.sds()).chain(process.coding_servers());
        for sds in peers.choose(process, needed, out) {
            self.peer_lost(sds, false);
        }
    }

    pub(super) fn peer_up(&mut self, sds: SdsId, incarnation: ProcessIncarnation, out: &mut Vec<Action>) {
        if self.state.peers.is_up(sds) {
            // A new connection without the end of the old one: what was sent over that is lost.
            self.peer_down(sds, false);
        }
        if self.state.peers.up(self.now(), (sds, incarnation), self.state.groups.leases_mut(), out) {
            self.note_connected_peers();
            for (pg, device) in Vec::from_iter(self.state.groups.shared_with(sds)) {
                self.send_connections(pg, device);
            }
        }
    }

    pub(super) fn peer_down(&mut self, sds: SdsId, reset: bool) {
        if self.state.peers.down(self.now(), sds, reset) {
            self.peer_lost(sds, reset);
        }
    }

    fn peer_lost(&mut self, sds: SdsId, reset: bool) {
        self.note_connected_peers();
        self.state.groups.send_peer_lost(sds, reset, &mut self.work);
    }

    fn note_connected_peers(&mut self) {
        if let Some(background) = self.state.groups.background_mut() {
            background.connected = self.state.peers.connected();
        }
    }

    pub(super) fn send_connections(&mut self, pg: PgId, device: DeviceId) {
        let State { process, groups, peers, .. } = &mut self.state;
        let process_of = |server| if server == process.sds() { process.incarnation() } else { peers.process(server) };
        groups.send_connections((pg, device), process_of, &mut self.work);
    }

    /// After a reset a manager waits only `remove_after_reset_ms`, so the peers must hear of this server at once (F6).
    pub(super) fn manager_lost(&mut self, out: &mut Vec<Action>) {
        if self.state.peers.manager_lost() {
            self.ask_leases(out);
        }
    }

    pub(super) fn ask_leases(&mut self, out: &mut Vec<Action>) {
        self.state.peers.ask_leases(&self.state.process, self.state.groups.leases_mut(), out);
    }

    pub(super) fn ask_read_grants(&mut self, out: &mut Vec<Action>) {
        let State { process, groups, peers, read_grants, .. } = &mut self.state;
        read_grants.ask(process, groups, |sds| peers.is_up(sds), out);
    }

    pub(super) fn peer_frame(
        &mut self,
        sds: SdsId,
        incarnation: ProcessIncarnation,
        frame: PeerFrame,
        out: &mut Vec<Action>,
    ) {
        if self.state.peers.process(sds) != Some(incarnation) {
            return; // of a connection that is not there any more
        }
        match frame {
            PeerFrame::Lease(message) => self.lease_message(sds, incarnation, &message, out),
            PeerFrame::ReadGrant(message) => self.read_grant_message((sds, incarnation), message, out),
            PeerFrame::Replica(mut message) => self.replica_message(sds, incarnation, &mut message, out),
        }
    }

    pub(super) fn peer_batch(
        &mut self,
        sds: SdsId,
        incarnation: ProcessIncarnation,
        mut batch: PeerBatch,
        out: &mut Vec<Action>,
    ) {
        if self.state.peers.process(sds) == Some(incarnation) {
            batch.messages.iter_mut().for_each(|message| self.replica_message(sds, incarnation, message, out));
        }
    }

    #[inline(always)]
    fn replica_message(
        &mut self,
        sds: SdsId,
        incarnation: ProcessIncarnation,
        message: &mut PeerMessage,
        out: &mut Vec<Action>,
    ) {
        if self.state.process.server_of(message.from) != Some(sds) || message.incarnation != incarnation {
            self.counters.strange_messages += 1;
            return;
        }
        let PeerMessage { pg, to: device, .. } = *message;
        if !self.short_step(pg, device, out, |replica, now, context, actions| {
            replica.step_message(now, message, context, actions)
        }) {
            let body = std::mem::replace(&mut message.body, PeerBody::Release);
            self.work.for_replica(pg, device, ReplicaEvent::Peer(PeerMessage { body, ..*message }));
        }
    }

    fn lease_message(
        &mut self,
        sds: SdsId,
        incarnation: ProcessIncarnation,
        message: &LeaseMessage,
        out: &mut Vec<Action>,
    ) {
        let (LeaseMessage::Ask { from, incarnation: of, .. } | LeaseMessage::Grant { from, incarnation: of, .. }) =
            message;
        if (*from, *of) != (sds, incarnation) {
            self.counters.strange_messages += 1;
            return;
        }
        let now = self.now();
        if let Some(leases) = self.state.groups.leases_mut() {
            self.state.peers.lease_message(now, (sds, message), leases, &mut self.work, out);
        }
    }

    /// A message from that process.
    fn read_grant_message(
        &mut self,
        (sds, incarnation): (SdsId, ProcessIncarnation),
        message: ReadGrantMessage,
        out: &mut Vec<Action>,
    ) {
        match message.kind {
            ReadGrantKind::Ask if message.holder == incarnation => {
                if self.state.read_grants.give(&self.state.process, &mut self.state.groups, sds, message, out) {
                    self.fences.advance(&self.state);
                }
            }
            ReadGrantKind::Grant { span_ms }
                if Some(message.holder) == self.incarnation() && message.sent_at <= self.now() =>
            {
                self.state.read_grants.take(&self.state.process, &mut self.state.groups, sds, span_ms, &message);
            }
            ReadGrantKind::Ask | ReadGrantKind::Grant { .. } => self.counters.strange_messages += 1,
        }
    }

    /// To the replica on another device: of this server at once, else through its server.
    #[inline(always)]
    pub(super) fn send(&mut self, message: PeerMessage, is_commit: bool) {
        let Some(server) = self.state.process.server_of(message.to) else { return };
        if server == self.state.process.sds() {
            let (pg, device) = (message.pg, message.to);
            self.work.for_replica(pg, device, ReplicaEvent::Peer(message));
        } else {
            self.state.peers.send(self.now(), server, message, is_commit);
        }
    }
}
