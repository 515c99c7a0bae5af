//! The second floor.
//!
//! Recent observations of a member. Volatile: lost at a restart, and no harm done, because what is decided from it is only
//! ever proposed, and a new leader gives everybody one silence span before it decides.
//!
//! Every member feeds it with the heartbeats that it gets, so that a new leader starts from its own record. Bounded: one
//! entry for each server, device and unavailable group of the state; [`Observed::observe`] drops the others.

mod backlog;
pub(crate) mod backup_stores;
pub(crate) mod blank_disks;
pub mod capacity;
pub(crate) mod catalogues;
pub(crate) mod due_layers;
pub(crate) mod file_systems;
mod flapping;
pub(crate) mod gains;
pub(crate) mod groups;
pub(crate) mod growth;
pub(crate) mod healing;
pub mod homes;
pub mod hosts;
mod journals;
pub(crate) mod kept;
pub mod latencies;
mod links;
pub(crate) mod local;
pub(crate) mod nvme;
mod opening;
pub(crate) mod pace;
mod positions;
pub mod renewals;
pub(crate) mod replicators;
pub(crate) mod room;
pub(crate) mod runners;
pub(crate) mod shares;
pub(crate) mod slowness;
pub(crate) mod survey;
pub(crate) mod syncs;
pub(crate) mod topology;
pub(crate) mod trash;
pub mod versions;
pub(crate) mod volume_use;
pub mod waits;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::control::{DeviceReport, Heartbeat, PeerRole};
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::{DeviceId, MdmId, PgId, ProcessIncarnation, SdcId, SdsId, StoragePoolId, VolumeId};
use mdm_api::launcher::Launcher;
use mdm_api::model::{Mapping, Sds};
use mdm_api::timing::Timing;

use self::backlog::BacklogLows;
use self::due_layers::DueLayers;
pub(crate) use self::flapping::Flapping;
use self::flapping::Outages;
use crate::observed::backup_stores::StoreChecks;
use crate::observed::blank_disks::BlankDisks;
use crate::observed::catalogues::Catalogues;
use crate::observed::file_systems::FileSystemReports;
use crate::observed::gains::Gains;
use crate::observed::growth::Growth;
use crate::observed::homes::Homes;
use crate::observed::hosts::Hosts;
use crate::observed::latencies::Latencies;
use crate::observed::local::LocalBytes;
use crate::observed::pace::Paces;
use crate::observed::renewals::Renewals;
use crate::observed::replicators::Replicators;
use crate::observed::runners::Runners;
use crate::observed::shares::ShareReports;
use crate::observed::slowness::Slowness;
use crate::observed::versions::Versions;
use crate::observed::volume_use::Layers;
use crate::observed::waits::Waits;
use crate::replicated::limits::{CUT_OFF_KEPT_MS, FULL_KEPT_MS};
use crate::replicated::state::{PgRecord, State};

/// How often a server's heartbeats count for the forecast of full pools.
const GROWTH_EVERY_MS: u64 = 5000;

/// A server's heartbeats: the last one, and how steadily they come.
#[derive(Clone, Debug)]
pub struct HeartbeatRecord {
    /// When its last heartbeat came.
    pub at: Nanos,
    /// Since when they come without a long gap, from one process.
    pub steady_since: Nanos,
    /// The last one, with its tails in order.
    pub heartbeat: Heartbeat,
    /// When its connection here was last reset or refused, if no heartbeat came since.
    pub reset_at: Option<Nanos>,
    /// Seconds between its clock and this member's, when it last said.
    clock_apart_s: Option<u64>,
    /// When the growth of its devices was last counted.
    counted_at: Nanos,
    /// The last heartbeat reports a device with a problem.
    has_problem: bool,
    pub(crate) backlog_lows: BacklogLows,
    pub(crate) due_layers: DueLayers,
}

/// What a server says again and again.
#[derive(Clone, Copy, Debug)]
struct Complaint {
    /// When it last said so.
    said_at: Nanos,
    /// For how long in all.
    ms: u64,
    /// Since when it has said so without a break.
    since: Nanos,
    /// The contrary was seen since.
    has_recovered: bool,
}

impl Complaint {
    fn note<K: Ord>(all: &mut BTreeMap<K, Self>, key: K, now: Nanos, gap_ms: u64, kept_ms: u64) {
        let known = all.entry(key).or_insert(Self { said_at: now, ms: 0, since: now, has_recovered: false });
        if now.ms_since(known.said_at) >= gap_ms {
            known.since = now;
        }
        if now.ms_since(known.said_at) >= kept_ms {
            known.ms = 0; // Another trouble. Only a leader forgets them by itself.
        }
        known.ms += Some(now.ms_since(known.said_at)).filter(|ms| *ms < gap_ms).unwrap_or(0);
        (known.said_at, known.has_recovered) = (now, false);
    }
}

/// What was received and seen.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The member that observes.
    pub(crate) member: MdmId,
    /// The versions that daemons run.
    pub versions: Versions,
    /// Their settings and hosts.
    pub hosts: Hosts,
    /// What has started this manager. Advice assumes the same of the other daemons.
    pub launcher: Launcher,
    /// When removed managers last called this one, in a system that was rescued.
    pub(crate) lost_managers: BTreeMap<MdmId, Nanos>,
    /// Requests that wait at clients.
    pub waits: Waits,
    /// Where the time of requests goes.
    pub latencies: Latencies,
    /// Certificates that are due.
    pub renewals: Renewals,
    /// What data clients have found in their backup stores.
    pub(crate) store_checks: StoreChecks,
    pub(crate) catalogues: Catalogues,
    /// How full the volumes of containers are, and who uses them.
    pub(crate) file_systems: FileSystemReports,
    /// Data clients that run jobs.
    pub runners: Runners,
    /// The owners and users of shares.
    pub shares: ShareReports,
    /// Replicators, and the lines to peers.
    pub replicators: Replicators,
    /// NVMe targets and their hosts.
    pub targets: crate::observed::nvme::Targets,
    /// The NVMe hosts that are not tied to their addresses yet.
    pub new_hosts: crate::observed::nvme::NewHosts,
    pub(crate) blank_disks: BlankDisks,
    pub(crate) slowness: Slowness,
    heartbeats: BTreeMap<SdsId, HeartbeatRecord>,
    /// By the server that complains, and the one that it cannot reach.
    cut_off: BTreeMap<(SdsId, SdsId), Complaint>,
    outages: BTreeMap<SdsId, Outages>,
    /// Devices on which writes or copies wait for space.
    full: BTreeMap<DeviceId, Complaint>,
    /// Since when devices cannot be counted on.
    lost_since: BTreeMap<DeviceId, Nanos>,
    /// The openings of these.
    openings: BTreeMap<DeviceId, opening::Openings>,
    /// Since when groups have no primary.
    unavailable_since: BTreeMap<PgId, Nanos>,
    /// Since when mappings wait for their client to open them.
    unopened_since: BTreeMap<(VolumeId, SdcId), Nanos>,
    /// Since when snapshots are being taken, by the revision that began them.
    snapshots_since: BTreeMap<Revision, Nanos>,
    /// How fast copies are made.
    paces: Paces,
    /// How fast devices fill up.
    growth: Growth,
    /// What layers of volumes take on each device.
    layers: Layers,
    /// What local groups take.
    pub(crate) local: LocalBytes,
    /// Where their users are.
    pub homes: Homes,
    /// What dropping and merging them would free.
    pub(crate) gains: Gains,
    /// The registered processes, and since when they are known here as such.
    registered: BTreeMap<SdsId, (ProcessIncarnation, Nanos)>,
    /// The revision of the map in which they were last looked up.
    registered_in: Option<Revision>,
    /// Devices that are held by their servers' present processes and have a problem, as these say; true: they are silent.
    stalled: BTreeMap<DeviceId, bool>,
    /// Since when this member leads; while it does not, since it started.
    leader_since: Nanos,
    /// When this member last went on after it had been stopped.
    listening_since: Nanos,
    /// When the state was looked at last, and when before that.
    looked_at: Nanos,
    looked_before: Nanos,
    /// What others began that led before: up to this revision. None before the first look.
    others_through: Option<Revision>,
    /// The digests of the members' states at one entry of the log. Only a leader has them.
    pub state_digests: BTreeMap<MdmId, [u8; 32]>,
}

impl Observed {
    /// Nothing is known yet.
    pub fn of_member(member: MdmId) -> Self {
        Self { member, ..Self::default() }
    }

    /// This member leads from now on.
    pub fn lead(&mut self, now: Nanos) {
        self.leader_since = now;
        self.lost_since.clear();
        self.openings.clear();
        self.unavailable_since.clear();
        self.unopened_since.clear();
        self.snapshots_since.clear();
        (self.looked_at, self.looked_before) = (now, now);
        self.others_through = None;
        self.runners = Runners::new(now);
        self.catalogues = Catalogues::default();
        self.shares = ShareReports::default();
        self.file_systems = FileSystemReports::default();
        self.replicators = Replicators::new(now);
        self.homes = Homes::default();
    }

    /// This member was stopped for a while and goes on: silence counts from now on.
    pub fn listen_anew(&mut self, now: Nanos) {
        self.listening_since = now;
    }

    /// Since when this member has listened without a break.
    pub(crate) fn listening_since(&self) -> Nanos {
        self.listening_since
    }

    /// Since when this member leads.
    pub fn leader_since(&self) -> Nanos {
        self.leader_since
    }

    /// A heartbeat came. `gap_ms`: a longer silence before it ends a steady time.
    pub fn heartbeat(&mut self, now: Nanos, mut heartbeat: Heartbeat, gap_ms: u64) {
        if let Some(disks) = heartbeat.blank_disks.take() {
            self.blank_disks.note(heartbeat.sds, disks);
        }
        if let Some(report) = heartbeat.latencies.take() {
            self.latencies.note_server(heartbeat.sds, report, now);
        }
        if let Some(report) = heartbeat.extra.gains.take() {
            self.gains.note(heartbeat.sds, heartbeat.incarnation, *report);
        }
        self.local.note(std::mem::take(&mut heartbeat.extra.local_groups));
        heartbeat.tails.sort_by_key(|report| (report.pg, report.device));
        if let Some(told) = heartbeat.layers.take() {
            self.layers.note(heartbeat.sds, &told);
        }
        // With a raised `dead_after_ms`, short complaints must not add up to a lasting one.
        if let Some(ms) = heartbeat.extra.dead_after_ms {
            self.hosts.note_dead_after(now, PeerRole::Sds(heartbeat.sds), ms);
        }
        self.note_complaints(now, &heartbeat, gap_ms.min(Timing::DEFAULT.heard_within_ms()));
        let has_problem = heartbeat.devices.iter().any(|report| report.problem.is_some());
        let Some(last) = self.heartbeats.get_mut(&heartbeat.sds) else {
            self.growth.count(now, &heartbeat.devices);
            let fresh = HeartbeatRecord {
                at: now,
                steady_since: now,
                reset_at: None,
                clock_apart_s: None,
                counted_at: now,
                has_problem,
                backlog_lows: BacklogLows::new(now, heartbeat.extra.backlog.layers()),
                due_layers: DueLayers::default(),
                heartbeat,
            };
            self.heartbeats.insert(fresh.heartbeat.sds, fresh);
            return;
        };
        // Two connections of one process may cross: what is older than what is known says nothing.
        let same = last.heartbeat.incarnation == heartbeat.incarnation;
        if same && heartbeat.map_revision < last.heartbeat.map_revision {
            last.at = now;
            return;
        }
        if !same || now.ms_since(last.at) > gap_ms {
            last.steady_since = now;
        }
        if now.ms_since(last.counted_at) >= GROWTH_EVERY_MS {
            last.counted_at = now;
            self.growth.count(now, &heartbeat.devices);
        }
        last.has_problem = has_problem;
        last.backlog_lows.note(now, heartbeat.extra.backlog.layers());
        last.due_layers.note(now, &heartbeat.extra.coding);
        self.paces.count(now, &last.heartbeat.resync, &heartbeat.resync);
        // After a gap, the shards may have been rebuilt long ago.
        if last.steady_since != now {
            self.paces.count_shards(now, &last.heartbeat.extra.coding, &heartbeat.extra.coding);
        }
        last.at = now;
        last.reset_at = None;
        last.heartbeat = heartbeat;
    }

    /// Notes what keeps copies from being made.
    fn note_complaints(&mut self, now: Nanos, heartbeat: &Heartbeat, gap_ms: u64) {
        self.note_links(now, heartbeat, gap_ms);
        for report in heartbeat.devices.iter().filter(|report| report.full || report.copies_wait) {
            Complaint::note(&mut self.full, report.device, now, gap_ms, FULL_KEPT_MS);
        }
    }

    /// A server has said what time it is there; `wall_s`: what time it is here.
    pub fn clock(&mut self, sds: SdsId, said_s: u64, wall_s: u64) {
        if let Some(last) = self.heartbeats.get_mut(&sds).filter(|_| said_s > 0) {
            last.clock_apart_s = Some(said_s.abs_diff(wall_s));
        }
    }

    /// The server's connection to this member was reset, refused or closed.
    pub fn reset(&mut self, now: Nanos, sds: SdsId) {
        if let Some(last) = self.heartbeats.get_mut(&sds) {
            last.reset_at = Some(now);
        }
    }

    /// Looks at the state: who is registered and since when, what is slow, and what flaps. To be called by every member, now and then.
    pub fn note_registered(&mut self, state: &State, now: Nanos) {
        if self.slowness.is_due(now) {
            self.slowness = self.slowness.next(state, self, now);
        }
        if self.registered_in.replace(state.revision()) != Some(state.revision()) {
            self.note_processes(state, now);
            self.note_outages(state, now);
            self.hosts.forget_removed(state);
        }
        self.check_flapping(state, now);
        self.local.observe(state, now);
    }

    fn note_processes(&mut self, state: &State, now: Nanos) {
        self.registered.retain(|sds, _| state.sds().contains_key(sds));
        for (id, incarnation) in state.sds().values().filter_map(|sds| Some((sds.id, sds.incarnation?))) {
            let known = self.registered.entry(id).or_insert((incarnation, now));
            if known.0 != incarnation {
                *known = (incarnation, now);
            }
        }
    }

    /// Looks at the state: what is lost or unavailable, and since when. The reconcilers see to it themselves.
    pub fn observe(&mut self, state: &State, now: Nanos) {
        self.observe_servers(state, now);
        self.observe_objects(state, now);
    }

    /// The part that heartbeats change too: servers and devices.
    pub(crate) fn observe_servers(&mut self, state: &State, now: Nanos) {
        self.note_registered(state, now);
        self.homes.observe(state, &self.local, now);
        self.looked_before = std::mem::replace(&mut self.looked_at, now);
        if !self.heartbeats.keys().eq(state.sds().keys()) {
            self.heartbeats.retain(|sds, _| state.sds().contains_key(sds));
            self.blank_disks.forget_removed(state);
            self.cut_off.retain(|(from, to), _| state.sds().contains_key(from) && state.sds().contains_key(to));
        }
        self.cut_off.retain(|_, cut| now.ms_since(cut.said_at) < CUT_OFF_KEPT_MS);
        self.full
            .retain(|device, full| state.devices().contains_key(device) && now.ms_since(full.said_at) < FULL_KEPT_MS);
        self.stalled = self.find_stalled(state);
        let lost: BTreeSet<DeviceId> = state.unfit_devices().chain(self.stalled.keys().copied()).collect();
        self.lost_since.retain(|device, _| lost.contains(device));
        self.note_openings(state, &lost, now);
        for device in lost {
            self.lost_since.entry(device).or_insert(now);
        }
    }

    /// The part that only a changed state changes: groups, mappings, pools.
    pub(crate) fn observe_objects(&mut self, state: &State, now: Nanos) {
        // After a power cut these are all groups, in every tick: both lists are in order, so nothing is looked up.
        let mut unled = state.pgs.unled_ids().iter().copied().peekable();
        let mut new = Vec::new();
        self.unavailable_since.retain(|pg, _| {
            new.extend(std::iter::from_fn(|| unled.next_if(|other| other < pg)));
            unled.next_if_eq(pg).is_some()
        });
        self.unavailable_since.extend(new.into_iter().chain(unled).map(|pg| (pg, now)));
        let is_unopened = |mapping: &Mapping| mapping.opened_by == 0 && !mapping.revoked;
        self.unopened_since.retain(|key, _| state.mappings().get(key).is_some_and(is_unopened));
        for (key, _) in state.mappings().iter().filter(|(_, mapping)| is_unopened(mapping)) {
            self.unopened_since.entry(*key).or_insert(now);
        }
        let under_way: BTreeSet<Revision> = state.volumes.transient().filter_map(|volume| volume.cut).collect();
        self.snapshots_since.retain(|taken, _| under_way.contains(taken));
        for taken in under_way {
            // It cannot have begun before: the time that is counted is never too short.
            self.snapshots_since.entry(taken).or_insert(self.looked_before);
        }
        self.others_through.get_or_insert(state.revision());
        self.paces.retain(|pool| state.storage_pools().contains_key(&pool));
        self.growth.observe(state);
        self.gains.observe(state);
        self.layers.retain(|sds| state.sds().contains_key(&sds));
    }

    fn find_stalled(&self, state: &State) -> BTreeMap<DeviceId, bool> {
        let troubled = self.heartbeats.iter().filter(|(_, last)| last.has_problem);
        let present = troubled.filter_map(|(sds, _)| self.heartbeat_of(*sds, state.sds().get(sds)?.incarnation?));
        let reports = present.flat_map(|heartbeat| &heartbeat.devices).filter(|report| report.problem.is_some());
        reports.map(|report| (report.device, report.silent)).filter(|(device, _)| state.is_fit(*device)).collect()
    }

    /// Devices that are held open and not to be counted on at present; true: they are silent.
    pub fn stalled(&self) -> &BTreeMap<DeviceId, bool> {
        &self.stalled
    }

    /// True if the device can be counted on and answers.
    pub fn is_well(&self, state: &State, device: DeviceId) -> bool {
        state.is_fit(device) && !self.stalled.contains_key(&device)
    }

    /// The same, but also true while it is monitored after a stall.
    pub(crate) fn responds(&self, state: &State, device: DeviceId) -> bool {
        state.is_fit(device) && self.stalled.get(&device) != Some(&true)
    }

    /// True if data of the pool was copied in the last seconds.
    pub(crate) fn is_copying(&self, pool: StoragePoolId, now: Nanos) -> bool {
        self.paces.of(pool).is_some_and(|pace| pace.has_progress(now))
    }

    /// True if the present process of its server says that nothing is wrong with the device.
    pub(crate) fn is_said_well(&self, state: &State, device: DeviceId) -> bool {
        state.is_fit(device) && self.report(state, device).is_some_and(|report| report.problem.is_none())
    }

    /// What the present process of its server says of the device.
    pub(crate) fn report(&self, state: &State, device: DeviceId) -> Option<&DeviceReport> {
        let sds = state.sds_of(device)?;
        self.heartbeat_of(sds.id, sds.incarnation?)?.devices.iter().find(|report| report.device == device)
    }

    /// When the device was last said to be full, if it has been for as long as this in all. Forgotten after a minute.
    pub(crate) fn full_at(&self, device: DeviceId, for_ms: u64) -> Option<Nanos> {
        self.full.get(&device).filter(|full| full.ms >= for_ms).map(|full| full.said_at)
    }

    /// True if a heartbeat says something else of the map than the one before.
    pub fn is_news(&self, heartbeat: &Heartbeat) -> bool {
        let told = |heartbeat: &Heartbeat| (heartbeat.incarnation, heartbeat.fenced_through, heartbeat.map_revision);
        let last = self.heartbeats.get(&heartbeat.sds).map(|last| &last.heartbeat);
        last.is_none_or(|last| told(last) != told(heartbeat) || last.dropped != heartbeat.dropped)
    }

    /// True if all servers that count as connected have said that they know the map up to there.
    pub fn all_know(&self, state: &State, revision: Revision) -> bool {
        let knows = |sds: &Sds| {
            let heartbeat = sds.incarnation.and_then(|incarnation| self.heartbeat_of(sds.id, incarnation));
            heartbeat.is_some_and(|heartbeat| heartbeat.fenced_through.min(heartbeat.map_revision) >= revision)
        };
        state.sds().values().filter(|sds| sds.connected).all(knows)
    }

    /// Since when the server's present process is known here as registered.
    pub fn registered_since(&self, sds: SdsId) -> Nanos {
        self.registered.get(&sds).map_or(Nanos(0), |(_, since)| *since)
    }

    /// For how long this member has listened for a registered server and got no heartbeat, in milliseconds.
    pub(crate) fn silent_ms(&self, sds: SdsId, now: Nanos) -> u64 {
        let Some((_, registered)) = self.registered.get(&sds) else { return 0 };
        let heard = self.heartbeats.get(&sds).map_or(*registered, |last| last.at.max(*registered));
        now.ms_since(heard.max(self.listening_since))
    }

    /// The heartbeats of a server, if any came.
    pub fn heartbeat_record(&self, sds: SdsId) -> Option<&HeartbeatRecord> {
        self.heartbeats.get(&sds)
    }

    /// What layers of volumes take on each device, as far as its server has said.
    pub(crate) fn layers(&self) -> &Layers {
        &self.layers
    }

    /// A manager has called and was refused.
    pub fn note_refused_manager(&mut self, state: &State, mdm: MdmId, now: Nanos) {
        let was_rescued = state.rescue_notes().is_some_and(|notes| notes.rescued_at.0 > 0);
        if was_rescued && state.was_given(mdm.0) && !state.mdms().contains_key(&mdm) {
            self.lost_managers.insert(mdm, now);
        }
    }

    /// Those of all servers.
    pub fn heartbeat_records(&self) -> impl Iterator<Item = (&SdsId, &HeartbeatRecord)> {
        self.heartbeats.iter()
    }

    /// Those of the connected servers.
    pub(crate) fn connected_records<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = (&'a Sds, &'a HeartbeatRecord)> {
        state.sds().values().filter(|sds| sds.connected).filter_map(|sds| Some((sds, self.heartbeats.get(&sds.id)?)))
    }

    /// The last heartbeat of this very process.
    pub fn heartbeat_of(&self, sds: SdsId, incarnation: ProcessIncarnation) -> Option<&Heartbeat> {
        self.heartbeats
            .get(&sds)
            .map(|last| &last.heartbeat)
            .filter(|heartbeat| heartbeat.incarnation == Some(incarnation))
    }

    /// How long the device has not been one to count on, in milliseconds; 0 if it is.
    pub fn lost_ms(&self, device: DeviceId, now: Nanos) -> u64 {
        self.lost_since.get(&device).map_or(0, |since| now.ms_since(*since))
    }

    /// How long the group has had no primary, in milliseconds; 0 if it has.
    pub fn unavailable_ms(&self, pg: PgId, now: Nanos) -> u64 {
        self.unavailable_since.get(&pg).map_or(0, |since| now.ms_since(*since))
    }

    /// How long the mapping has waited for its client to open it, in milliseconds; 0 if it has.
    pub fn unopened_ms(&self, volume: VolumeId, sdc: SdcId, now: Nanos) -> u64 {
        self.unopened_since.get(&(volume, sdc)).map_or(0, |since| now.ms_since(*since))
    }

    /// The clients that have yet to open a mapping.
    pub(crate) fn clients_with_unopened(&self) -> impl Iterator<Item = SdcId> {
        self.unopened_since.keys().map(|(_, sdc)| *sdc)
    }

    /// How long the snapshots of that revision have been being taken, in milliseconds; none if another leader began them, and
    /// nobody knows.
    pub fn snapshot_ms(&self, taken: Revision, now: Nanos) -> Option<u64> {
        let is_own = self.others_through.is_some_and(|through| taken > through);
        self.snapshots_since.get(&taken).filter(|_| is_own).map(|since| now.ms_since(*since))
    }

    /// Seconds between the server's clock and this member's, if it has said what time it is.
    pub fn clock_apart_s(&self, sds: SdsId) -> Option<u64> {
        self.heartbeats.get(&sds)?.clock_apart_s
    }

    /// Up to which revision of the map the group's fences hold, as its present primary itself has said; `None`: it has not
    /// said that it is active.
    ///
    /// Relies on what a server means by `fenced_through`: every group that it leads as of `map_revision` is active, and
    /// orders nothing of a generation that was fenced up to there. A primary is active only after the whole ISR has
    /// promised its term (I7, I11), so from then on no earlier primary orders anything either.
    pub fn active_through(&self, state: &State, record: &PgRecord) -> Option<Revision> {
        let sds = state.sds_of(record.config.primary?)?;
        let heartbeat = self.heartbeat_of(sds.id, record.config.primary_incarnation)?;
        let through = heartbeat.fenced_through.min(heartbeat.map_revision);
        (through >= record.appointed_at).then_some(through)
    }

    /// Seconds until so many chunk layers of the pool are copied, at the pace of the last while.
    pub fn seconds_for(&self, pool: StoragePoolId, chunks: u64, now: Nanos) -> Option<u64> {
        self.paces.of(pool)?.seconds_for(chunks, now)
    }

    /// Seconds until so many bytes more are in use on devices, as far as can be told.
    pub(crate) fn seconds_until_used(
        &self,
        devices: impl Iterator<Item = DeviceId>,
        bytes: u64,
        now: Nanos,
    ) -> Option<u64> {
        self.growth.seconds_for(devices, bytes, now)
    }
}
