//! The replicas of this server, with their deadlines, their indexes and all that they share. [`Groups`] owns them, and knows nothing of
//! stores, peers or clients.

mod deadlines;
pub(crate) mod group;
pub(crate) mod read_grants;
mod serving;
mod settled;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId, StoragePoolId};
use mdm_api::mutants::{self, Mutant};
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;
use sds_api::pg_table::PgTable;
use sds_replica::{
    Background, Context, Credits, Event as ReplicaEvent, FastWrites, Identity, Leases, MemberLocation, Recovered,
    Replica, ResyncBudget, RetainedBudget, Settled,
};
use smallvec::SmallVec;

use self::deadlines::{Deadlines, TickBudget};
use self::group::{Group, GroupConfig};
use self::settled::SettledTable;
use crate::process::Process;
use crate::work::WorkQueue;

/// The replicas by group, and within a group by device. A server seldom has more than one of a group.
#[derive(Default)]
struct Replicas {
    /// Boxed: a group takes kilobytes.
    by_pg: PgTable<SmallVec<(DeviceId, Box<Group>), 1>>,
    count: usize,
}

impl Replicas {
    fn of_pg(&self, pg: PgId) -> &[(DeviceId, Box<Group>)] {
        self.by_pg.get(&pg).map_or(&[], SmallVec::as_slice)
    }

    #[inline(always)]
    fn get_mut(&mut self, pg: PgId, device: DeviceId) -> Option<&mut Group> {
        self.by_pg.get_mut(&pg)?.iter_mut().find(|(on, _)| *on == device).map(|(_, group)| &mut **group)
    }

    fn range(&self, pgs: impl RangeBounds<PgId>) -> impl Iterator<Item = (PgId, DeviceId, &Group)> {
        self.by_pg.range(pgs).flat_map(|(pg, all)| all.iter().map(|(device, group)| (*pg, *device, &**group)))
    }

    fn insert(&mut self, pg: PgId, device: DeviceId, group: Group) {
        let all = self.by_pg.get_or_default(pg);
        all.insert(all.partition_point(|(on, _)| *on < device), (device, Box::new(group)));
        self.count += 1;
    }

    fn remove(&mut self, pg: PgId, device: DeviceId) -> Option<Group> {
        let all = self.by_pg.get_mut(&pg)?;
        let (_, group) = all.remove(all.iter().position(|(on, _)| *on == device)?);
        if all.is_empty() {
            self.by_pg.remove(&pg);
        }
        self.count -= 1;
        Some(*group)
    }
}

/// All replicas, and when each wants to be woken.
#[derive(Default)]
pub(crate) struct Groups {
    all: Replicas,
    /// What replicas share, from the moment at which they may act.
    context: Option<Context>,
    settled: SettledTable,
    deadlines: Deadlines,
    ticks: TickBudget,
    /// Those that heartbeats speak of: few of thousands.
    reported: BTreeSet<(PgId, DeviceId)>,
    /// For each server, the replicas whose group has a member there. No set is empty.
    by_server: BTreeMap<SdsId, BTreeSet<(PgId, DeviceId)>>,
    /// Replicas that had an event in the last step.
    stepped: Vec<(PgId, DeviceId)>,
    /// These two are for tests.
    avoids_fast_reads: bool,
    avoids_fast_writes: bool,
}

impl Groups {
    pub(crate) fn deadline(&self) -> Nanos {
        self.deadlines.first().map_or(Nanos::NEVER, |(at, _)| at.max(self.ticks.opens_at()))
    }

    /// A replica that is due. It has a new deadline once it has been stepped.
    pub(crate) fn pop_due(&mut self, now: Nanos) -> Option<(PgId, DeviceId)> {
        loop {
            let (_, (pg, device)) = self.deadlines.first().filter(|(at, _)| self.ticks.opens_at().max(*at) <= now)?;
            let group = self.all.get_mut(pg, device).expect("a replica takes its deadlines with it");
            if self.deadlines.expire(now, (pg, device), &mut group.timer) {
                self.ticks.take(now);
                return Some((pg, device));
            }
        }
    }

    pub(crate) fn get(&self, pg: PgId, device: DeviceId) -> Option<&Group> {
        self.all.of_pg(pg).iter().find(|(on, _)| *on == device).map(|(_, group)| &**group)
    }

    #[inline(always)]
    fn get_mut(&mut self, pg: PgId, device: DeviceId) -> Option<&mut Group> {
        self.all.get_mut(pg, device).map(|group| group.for_change(pg, &mut self.settled))
    }

    /// The summary of the group's primary, if that is here and settled. It may be missing even then.
    fn settled(&self, pg: PgId) -> Option<&Settled> {
        self.settled.get(pg)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (PgId, DeviceId, &Group)> {
        self.all.range(..)
    }

    /// The replicas of a pool's local groups, without those before `first`.
    pub(crate) fn local_from(
        &self,
        pool: StoragePoolId,
        first: PgId,
    ) -> impl Iterator<Item = (PgId, DeviceId, &Group)> {
        let all = PgId::local(pool);
        self.all.range(first.clamp(all.start, all.end)..all.end)
    }

    /// All, beginning with this one or its successor.
    pub(crate) fn iter_from(&self, first: (PgId, DeviceId)) -> impl Iterator<Item = (PgId, DeviceId, &Group)> {
        let later = self.all.range(first.0..).filter(move |(pg, device, _)| (*pg, *device) >= first);
        later.chain(self.all.range(..=first.0).filter(move |(pg, device, _)| (*pg, *device) < first))
    }

    /// Those that heartbeats speak of.
    pub(crate) fn reported(&self) -> impl Iterator<Item = (PgId, DeviceId, &Group)> {
        self.reported.iter().filter_map(|(pg, device)| Some((*pg, *device, self.get(*pg, *device)?)))
    }

    pub(crate) fn keys(&self) -> Vec<(PgId, DeviceId)> {
        self.iter().map(|(pg, device, _)| (pg, device)).collect()
    }

    /// The replicas of one group, of which this server has seldom more than one.
    pub(crate) fn of_pg(&self, pg: PgId) -> Vec<DeviceId> {
        self.all.of_pg(pg).iter().map(|(device, _)| *device).collect()
    }

    /// A replica of the group.
    fn first_of(&self, pg: PgId) -> Option<(DeviceId, &Group)> {
        self.all.of_pg(pg).first().map(|(device, group)| (*device, &**group))
    }

    /// The replica of a group, if this server has exactly one.
    fn only_of(&mut self, pg: PgId) -> Option<(DeviceId, &mut Group)> {
        let [(device, group)] = self.all.by_pg.get_mut(&pg)?.as_mut_slice() else { return None };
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
    fn set_config(&mut self, pg: PgId, device: DeviceId, config: &GroupConfig) -> bool {
        let group = self.all.get_mut(pg, device);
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

    fn insert(&mut self, pg: PgId, device: DeviceId, replica: Replica) {
        self.remove(pg, device);
        self.all.insert(pg, device, Group::new(replica));
        self.settled.remove(pg);
        self.settled.fit(self.all.count);
    }

    fn remove(&mut self, pg: PgId, device: DeviceId) -> Option<Group> {
        let mut group = self.all.remove(pg, device)?;
        self.settled.remove(pg);
        self.deadlines.set(Nanos(0), (pg, device), &mut group.timer, Nanos::NEVER);
        self.reported.remove(&(pg, device));
        self.unlist(pg, device, group.locations());
        Some(group)
    }

    pub(crate) fn disable_fast_reads(&mut self) {
        self.avoids_fast_reads = true;
    }

    pub(crate) fn disable_fast_writes(&mut self) {
        self.avoids_fast_writes = true;
    }

    /// Replicas may act from here on.
    pub(crate) fn begin(&mut self, process: &Process, connected: BTreeSet<SdsId>) {
        let mut context = fresh_context(process);
        context.background.connected = connected;
        if self.avoids_fast_writes {
            context.fast_writes = FastWrites::Off;
        }
        self.context = Some(context);
    }

    /// `None` until replicas may act, as for the parts of it below.
    pub(crate) fn context(&self) -> Option<&Context> {
        self.context.as_ref()
    }

    pub(crate) fn leases_mut(&mut self) -> Option<&mut Leases> {
        Some(&mut self.context.as_mut()?.leases)
    }

    pub(crate) fn credits_mut(&mut self) -> Option<&mut Credits> {
        Some(&mut self.context.as_mut()?.credits)
    }

    pub(crate) fn budgets_mut(&mut self) -> Option<&mut BTreeMap<StoragePoolId, ResyncBudget>> {
        Some(&mut self.context.as_mut()?.resync)
    }

    pub(crate) fn background_mut(&mut self) -> Option<&mut Background> {
        Some(&mut self.context.as_mut()?.background)
    }

    pub(crate) fn replica(&self, pg: PgId, device: DeviceId) -> Option<&Replica> {
        self.get(pg, device).map(Group::replica)
    }

    /// Makes the replica of a group on a device, from what its store has kept, and from the blocks that were lost before.
    pub(crate) fn add(
        &mut self,
        identity: Identity,
        recovered: Option<Recovered>,
        lost: impl Iterator<Item = (LayerKey, BlockMap)>,
    ) {
        let Some(context) = self.context.as_mut() else { return };
        let recalls = recovered.is_some() && !mutants::is_on(Mutant::ForgetLostBlocks);
        let mut replica = Replica::new(identity, recovered, context);
        lost.filter(|_| recalls).for_each(|(layer, blocks)| replica.recall_lost_blocks(layer, blocks));
        self.insert(identity.pg, identity.device, replica);
    }

    /// Removes a replica, which gives back what it holds of shared budgets. False if there is none.
    pub(crate) fn end(&mut self, pg: PgId, device: DeviceId) -> bool {
        let Some(mut group) = self.remove(pg, device) else { return false };
        if let Some(context) = self.context.as_mut() {
            group.replica.close(context);
        }
        true
    }

    /// Sends a replica its configuration. False if it has that already.
    pub(crate) fn send_config(
        &mut self,
        pg: PgId,
        device: DeviceId,
        current: &GroupConfig,
        work: &mut WorkQueue,
    ) -> bool {
        let is_new = self.set_config(pg, device, current);
        if is_new {
            let GroupConfig { config, min_isr, urgency, locations } = current.clone();
            // A message that is older than this map must not meet a replica that is.
            work.first_for_replica(pg, device, ReplicaEvent::Config { config, min_isr, urgency, locations });
        }
        is_new
    }

    /// Tells a replica that the map has lost its group, unless it knows.
    pub(crate) fn send_unlisted(&mut self, pg: PgId, device: DeviceId, work: &mut WorkQueue) {
        if let Some(before) = self.get_mut(pg, device).and_then(|group| group.last_sent.take()) {
            self.unlist(pg, device, &before.locations);
            work.first_for_replica(pg, device, ReplicaEvent::Unlisted);
        }
    }

    /// Sends a replica the connections to its members that it does not know of. `process_of` names the process at the
    /// other end of the connection to a server.
    pub(crate) fn send_connections(
        &mut self,
        (pg, device): (PgId, DeviceId),
        process_of: impl Fn(SdsId) -> Option<ProcessIncarnation>,
        work: &mut WorkQueue,
    ) {
        let Some(group) = self.get_mut(pg, device) else { return };
        let Some(sent) = &group.last_sent else { return };
        let mut news = Vec::new();
        for location in sent.locations.iter().filter(|location| location.device != device) {
            if let Some(incarnation) = process_of(location.server)
                && group.connected.get(&location.device) != Some(&incarnation)
            {
                news.push((location.device, incarnation));
            }
        }
        for (member, incarnation) in news {
            group.connected.insert(member, incarnation);
            let event = ReplicaEvent::PeerConnected { device: member, incarnation };
            work.for_replica(pg, device, event);
        }
    }

    /// Tells the replicas that the connection to this server is gone.
    pub(crate) fn send_peer_lost(&mut self, sds: SdsId, reset: bool, work: &mut WorkQueue) {
        for (pg, device) in self.shared_with(sds).collect::<Vec<_>>() {
            let Some(group) = self.get_mut(pg, device) else { continue };
            let Some(sent) = &group.last_sent else { continue };
            let members =
                sent.locations.iter().filter(|location| location.server == sds).map(|location| location.device);
            for member in members.collect::<Vec<_>>() {
                group.connected.remove(&member);
                work.for_replica(pg, device, ReplicaEvent::PeerLost { device: member, reset });
            }
        }
    }

    /// Panics unless the indexes agree with the replicas.
    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.all.count, self.iter().count(), "the count of replicas");
        let mut by_server: BTreeMap<SdsId, BTreeSet<(PgId, DeviceId)>> = BTreeMap::new();
        for (pg, device, group) in self.iter() {
            group.locations().iter().for_each(|at| _ = by_server.entry(at.server).or_default().insert((pg, device)));
        }
        assert_eq!(self.by_server, by_server, "the replicas by the servers of their members");
        let reported = self.iter().filter(|(.., group)| group.is_reported).map(|(pg, device, _)| (pg, device));
        assert!(reported.eq(self.reported.iter().copied()), "the replicas that heartbeats speak of");
    }
}

/// What the replicas of a process share when it begins.
pub(crate) fn fresh_context(process: &Process) -> Context {
    Context {
        background: Background { page_layers: process.limits().page_layers, ..Background::default() },
        leases: Leases::new(process.sds(), process.incarnation().unwrap_or_default(), process.timing(), process.now()),
        credits: Credits::default(),
        resync: BTreeMap::new(),
        retained: RetainedBudget { limit: process.settings().retained_bytes, used: 0 },
        fast_writes: FastWrites::On,
    }
}
