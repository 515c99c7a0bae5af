//! Other servers: connections to them, and the leases that are exchanged over these.
//!
//! A peer is asked for a lease in every round, `lease_renew_ms` apart, while one of these holds:
//! - A group that is led here and has a member there had work within [`LEASES_WANTED_MS`].
//! - The leading manager does not acknowledge this server's heartbeats. The peers then report that it lives (F6, F9).
//! - It was asked, and this server holds no lease from it.
//!
//! Otherwise the peer is *quiet*, and is asked every [`QUIET_ASK_MS`]. Questions of peers are always answered.

mod outbox;
mod round_trips;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId};
use sds_api::peer::{LeaseMessage, PeerFrame, PeerMessage};
use sds_replica::{Event as ReplicaEvent, Leases};

use self::outbox::Outbox;
use self::round_trips::RoundTrips;
use crate::action::Action;
use crate::limits::{LEASES_WANTED_MS, QUIET_ASK_MS, UNREACHABLE_MS};
use crate::process::Process;
use crate::work::WorkQueue;

struct Peer {
    addresses: Vec<String>,
    up: Option<ProcessIncarnation>,
    /// The number of the present connection.
    connection: u64,
    /// When the connection was wanted or lost.
    down_since: Nanos,
    /// It was reset or refused since it was last up.
    was_reset: bool,
    /// Until when groups that are led here want its leases.
    wanted_until: Nanos,
    /// Replicas that needed its lease and had none: they are stepped when its next grant arrives.
    waiting: BTreeSet<(PgId, DeviceId)>,
    last_lease: Option<Nanos>,
}

/// The servers that share groups with this one, or are probed.
#[derive(Default)]
pub(crate) struct Peers {
    all: BTreeMap<SdsId, Peer>,
    /// Servers that the leading manager wants to be probed. True: it was reached since.
    probed: BTreeMap<SdsId, bool>,
    /// How many connections have come up.
    connections: u64,
    next_round: Nanos,
    /// From when on a round includes the quiet peers.
    next_full_round: Nanos,
    /// When the leading manager last acknowledged a heartbeat; none if a connection to a manager has ended since.
    acknowledged_at: Option<Nanos>,
    /// A leading manager has answered this process at least once.
    was_acknowledged: bool,
    round_trips: RoundTrips,
    outbox: Outbox,
}

impl Peers {
    pub(crate) fn is_up(&self, sds: SdsId) -> bool {
        self.process(sds).is_some()
    }

    /// The process at the other end of the connection.
    pub(crate) fn process(&self, sds: SdsId) -> Option<ProcessIncarnation> {
        self.all.get(&sds)?.up
    }

    /// A number that changes whenever messages to it may have been lost.
    pub(crate) fn connection(&self, sds: SdsId) -> Option<u64> {
        self.all.get(&sds).map(|peer| peer.connection)
    }

    /// When the next round of questions is due.
    pub(crate) fn next_round(&self) -> Nanos {
        if self.all.is_empty() { Nanos::NEVER } else { self.next_round }
    }

    /// The leading manager has acknowledged a heartbeat.
    pub(crate) fn manager_answered(&mut self, now: Nanos) {
        self.acknowledged_at = Some(now);
        self.was_acknowledged = true;
    }

    /// A replica that leads needs that server's lease. A quiet peer is asked at once.
    pub(crate) fn want_lease(
        &mut self,
        now: Nanos,
        sds: SdsId,
        replica: (PgId, DeviceId),
        leases: &mut Leases,
        out: &mut Vec<Action>,
    ) {
        let Some(peer) = self.all.get_mut(&sds) else { return };
        peer.wanted_until = now.plus_ms(LEASES_WANTED_MS);
        let Some(process) = peer.up else { return };
        if leases.is_paused(sds) {
            ask(now, sds, leases, out);
        }
        if leases.held_until(sds, process) <= now {
            peer.waiting.insert(replica);
        }
    }

    pub(crate) fn quiet_count(&self, leases: &Leases) -> usize {
        self.all.iter().filter(|(sds, peer)| peer.up.is_some() && leases.is_paused(**sds)).count()
    }

    pub(crate) fn up_count(&self) -> usize {
        self.all.values().filter(|peer| peer.up.is_some()).count()
    }

    /// The servers to which there is a connection.
    pub(crate) fn connected(&self) -> BTreeSet<SdsId> {
        self.all.iter().filter(|(_, peer)| peer.up.is_some()).map(|(sds, _)| *sds).collect()
    }

    /// Servers without a connection, or that reset it.
    pub(crate) fn silent(&self, now: Nanos) -> impl Iterator<Item = SdsId> {
        let is_lost =
            move |peer: &Peer| peer.up.is_none() && (peer.was_reset || now.ms_since(peer.down_since) >= UNREACHABLE_MS);
        self.all.iter().filter(move |(_, peer)| is_lost(peer)).map(|(sds, _)| *sds)
    }

    /// Servers without a connection, and those that were asked for a lease and have owed it for two rounds.
    pub(crate) fn owing(&self, process: &Process, leases: &Leases) -> Vec<SdsId> {
        let is_late = |since| process.now().ms_since(since) >= 2 * process.timing().lease_renew_ms;
        let owes = |sds: SdsId, peer: &Peer| peer.up.is_none_or(|up| is_late(leases.owed_since(sds, up)));
        self.all.iter().filter(|(sds, peer)| owes(**sds, peer)).map(|(sds, _)| *sds).collect()
    }

    /// Servers with which leases were exchanged within the last span.
    pub(crate) fn leases_with(&self, now: Nanos, lease_ms: u64) -> Vec<SdsId> {
        let is_recent = |peer: &Peer| peer.last_lease.is_some_and(|at| now.ms_since(at) < lease_ms);
        self.all.iter().filter(|(_, peer)| is_recent(peer)).map(|(sds, _)| *sds).collect()
    }

    /// True if a leading manager has answered this process at least once.
    pub(crate) fn was_acknowledged(&self) -> bool {
        self.was_acknowledged
    }

    /// A connection that carried heartbeats has ended. True if they were acknowledged until now.
    pub(crate) fn manager_lost(&mut self) -> bool {
        self.acknowledged_at.take().is_some()
    }

    /// The slow peers, each with its mean round trip in microseconds.
    pub(crate) fn slow(&self, now: Nanos) -> Vec<(SdsId, u64)> {
        self.round_trips.slow_peers(now)
    }

    /// Keeps connecting to these servers, instead of those named before. True if that is a change.
    pub(crate) fn probe(&mut self, servers: &[SdsId]) -> bool {
        let was_reached = |sds: SdsId| self.probed.get(&sds).copied().unwrap_or(self.is_up(sds));
        let probed: BTreeMap<SdsId, bool> = servers.iter().map(|sds| (*sds, was_reached(*sds))).collect();
        std::mem::replace(&mut self.probed, probed) != self.probed
    }

    /// True if it is probed, and was not reached. Both ends stop probing at different times, so a connection that ends after a success
    /// means nothing.
    pub(crate) fn fails_its_probe(&self, sds: SdsId) -> bool {
        self.probed.get(&sds) == Some(&false)
    }

    /// Keeps connections to these servers and to the probed ones. Returns the servers whose connections it has ended.
    pub(crate) fn choose(
        &mut self,
        process: &Process,
        needed: impl Iterator<Item = SdsId>,
        out: &mut Vec<Action>,
    ) -> Vec<SdsId> {
        let wanted = BTreeMap::from_iter(
            needed.chain(self.probed.keys().copied()).filter_map(|sds| process.with_addresses(sds)),
        );
        let gone = Vec::from_iter(self.all.extract_if(.., |sds, _| !wanted.contains_key(sds)).map(|(sds, _)| sds));
        for &sds in &gone {
            self.outbox.forget(sds);
            out.push(Action::DisconnectPeer { sds });
        }
        let now = process.now();
        for (sds, addresses) in wanted {
            if self.all.get(&sds).is_some_and(|peer| peer.addresses == addresses) {
                continue;
            }
            let peer = self.all.entry(sds).or_insert(Peer {
                addresses: Vec::new(),
                up: None,
                connection: 0,
                down_since: now,
                was_reset: false,
                wanted_until: now,
                waiting: BTreeSet::new(),
                last_lease: None,
            });
            peer.addresses = addresses.clone();
            out.push(Action::ConnectPeer { sds, addresses });
        }
        gone
    }

    /// There is a connection to that process. False if none is wanted.
    pub(crate) fn up(
        &mut self,
        now: Nanos,
        (sds, incarnation): (SdsId, ProcessIncarnation),
        leases: Option<&mut Leases>,
        out: &mut Vec<Action>,
    ) -> bool {
        let Some(peer) = self.all.get_mut(&sds) else { return false };
        (peer.up, peer.was_reset) = (Some(incarnation), false);
        self.connections += 1;
        peer.connection = self.connections;
        peer.wanted_until = now.plus_ms(LEASES_WANTED_MS);
        self.outbox.connected(sds);
        self.probed.entry(sds).and_modify(|was_reached| *was_reached = true);
        if let Some(leases) = leases {
            ask(now, sds, leases, out);
        }
        true
    }

    /// The connection is gone, or could not be made. False if none is wanted.
    pub(crate) fn down(&mut self, now: Nanos, sds: SdsId, reset: bool) -> bool {
        let Some(peer) = self.all.get_mut(&sds) else { return false };
        peer.was_reset |= reset;
        if peer.up.take().is_some() {
            peer.down_since = now;
        }
        self.outbox.forget(sds);
        true
    }

    /// One round of questions. Peers that need not be asked become quiet.
    pub(crate) fn ask_leases(&mut self, process: &Process, leases: Option<&mut Leases>, out: &mut Vec<Action>) {
        let (now, timing) = (process.now(), process.timing());
        self.next_round = now.next_of_every(timing.lease_renew_ms);
        let Some(leases) = leases else { return };
        let is_unheard = self.acknowledged_at.is_none_or(|at| now.ms_since(at) >= 2 * timing.heartbeat_ms);
        let asks_all = is_unheard || self.next_full_round <= now;
        if asks_all {
            self.next_full_round = now.next_of_every(QUIET_ASK_MS);
        }
        for (sds, peer) in &self.all {
            let Some(process) = peer.up else { continue };
            let is_unanswered = !leases.is_paused(*sds) && leases.held_until(*sds, process) <= now;
            if asks_all || now < peer.wanted_until || is_unanswered {
                ask(now, *sds, leases, out);
            } else {
                leases.pause(*sds);
            }
        }
    }

    /// Takes a question or a grant of that server, and wakes the replicas that have waited for the grant.
    pub(crate) fn lease_message(
        &mut self,
        now: Nanos,
        (sds, message): (SdsId, &LeaseMessage),
        leases: &mut Leases,
        work: &mut WorkQueue,
        out: &mut Vec<Action>,
    ) {
        let answer = leases.receive(now, message);
        if let Some(peer) = self.all.get_mut(&sds) {
            peer.last_lease = Some(now);
            if let LeaseMessage::Grant { sent_at, .. } = message {
                self.round_trips.note(now, sds, *sent_at);
                for (pg, device) in std::mem::take(&mut peer.waiting) {
                    work.for_replica(pg, device, ReplicaEvent::Tick);
                }
            }
        }
        if let Some(answer) = answer {
            out.push(Action::SendPeer { sds, frame: PeerFrame::Lease(answer) });
        }
    }

    /// Queues a message for the end of the turn, or a commit for the next frame to that server.
    #[inline(always)]
    pub(crate) fn send(&mut self, now: Nanos, sds: SdsId, message: PeerMessage, is_commit: bool) {
        self.outbox.push(now, sds, message, is_commit);
    }

    /// When a round of questions or a waiting commit is due.
    pub(crate) fn deadline(&self) -> Nanos {
        self.next_round().min(self.outbox.deadline())
    }

    /// Commits that have waited long enough are sent at the end of this turn.
    pub(crate) fn expire_commits(&mut self, now: Nanos) {
        self.outbox.expire(now);
    }

    /// Hands out the messages that are due. Returns the number of their frames.
    pub(crate) fn flush(&mut self, out: &mut Vec<Action>) -> u64 {
        let before = out.len();
        self.outbox.flush(out);
        (out.len() - before) as u64
    }
}

fn ask(now: Nanos, sds: SdsId, leases: &mut Leases, out: &mut Vec<Action>) {
    leases.resume(now, sds);
    out.push(Action::SendPeer { sds, frame: PeerFrame::Lease(leases.ask(now, sds)) });
}
