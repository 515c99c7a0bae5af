//! Views for people: the records, and the health of everything.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::assessment::{Assessment, PoolCoding};
use mdm_api::capacity::PoolCapacity;
use mdm_api::coding::Position;
use mdm_api::command::ViewExtra;
use mdm_api::command::{
    Alert, ClusterView, DeviceView, Hardware, MdmView, PoolRoom, SdcView, StoragePoolView, SystemView,
};
use mdm_api::control::ResyncReport;
use mdm_api::epoch::Revision;
use mdm_api::erasure::ErasureProgress;
use mdm_api::ids::{DeviceId, MdmId, PgId, SdcId, SdsId, StoragePoolId, VolumeId};
use mdm_api::map::MapKey;
use mdm_api::model::{DeviceState, SdcKind, StoragePool, User, Volume};
use mdm_api::placement::CHUNK_BYTES;

use crate::answers::alerts::LeaderView;
use crate::answers::assessment::{Facts, Summary};
use crate::observed::Observed;
use crate::observed::capacity::reserved_bytes;
use crate::observed::healing::Prospects;
use crate::observed::nvme::Paths;
use crate::observed::room::{CopySpace, needs_target, position_bytes, room, striped_bytes};
use crate::observed::survey::{Row, Survey};
use crate::observed::topology::Hosts;
use crate::observed::volume_use::volume_use;
use crate::planning::reconcile::local::localities;
use crate::replicated::placement::{ONE, PoolTable};
use crate::replicated::state::{PgRecord, State, of_pool};

/// How a group does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PgHealth {
    /// All copies in sync, on devices that are there and to stay.
    Healthy,
    /// Serves, with fewer copies or shards than it should have, or with one on a device that is away or on its way out.
    Degraded,
    /// Nobody serves it.
    Unavailable,
}

/// How a group does.
pub fn pg_health(state: &State, record: &PgRecord) -> PgHealth {
    let copies = || state.storage_pools().get(&record.config.pg.pool).map_or(0, |pool| usize::from(pool.copies));
    let good = || state.spread(state.counted_isr(record).filter(|device| state.is_fit(*device)));
    match record.config.primary {
        None => PgHealth::Unavailable,
        Some(_) if good() < copies() => PgHealth::Degraded,
        Some(_) if has_short_row(state, record) => PgHealth::Degraded,
        Some(_) => PgHealth::Healthy,
    }
}

fn has_short_row(state: &State, record: &PgRecord) -> bool {
    let is_good = |holder| state.is_fit(holder) && state.is_counted(holder);
    !record.config.extra.rows.iter().all(|row| state.is_row_whole(row, is_good))
}

/// These groups, which are in order, and those whose rows may lack a holder.
fn with_short_rows<'a>(state: &'a State, unsettled: &[&'a PgRecord], pool: Option<StoragePoolId>) -> Vec<&'a PgRecord> {
    let is_meant = |own| pool.is_none_or(|pool| pool == own);
    let devices = state.unsound_devices().filter(|device| is_meant(device.pool));
    let mut all = state.busy_rows_or_naming(devices.map(|device| device.id));
    all.retain(|record| is_meant(record.config.pg.pool));
    all.retain(|record| unsettled.binary_search_by_key(&record.config.pg, |own| own.config.pg).is_err());
    all.extend(unsettled);
    all
}

/// How many groups are in each state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PgCounts {
    pub healthy: usize,
    pub degraded: usize,
    pub unavailable: usize,
}

impl PgCounts {
    /// Of the whole system.
    pub fn of_all(state: &State) -> Self {
        Self::of(state, state.pgs().len(), &with_short_rows(state, &state.unsettled_pgs(), None))
    }

    fn of(state: &State, total: usize, unsettled: &[&PgRecord]) -> Self {
        let all = Vec::from_iter(unsettled.iter().map(|record| pg_health(state, record)));
        let count = |health| all.iter().filter(|own| **own == health).count();
        let (degraded, unavailable) = (count(PgHealth::Degraded), count(PgHealth::Unavailable));
        Self { healthy: total - degraded - unavailable, degraded, unavailable }
    }
}

/// The group of the metadata manager as one member sees it; `None` before there is a system.
pub fn cluster_view(
    state: &State,
    answered_by: MdmId,
    leader: Option<MdmId>,
    connected: &BTreeSet<MdmId>,
) -> Option<ClusterView> {
    let record = state.system()?;
    let system = &record.system;
    let member = |mdm: &mdm_api::model::Mdm| MdmView {
        connected: mdm.id == answered_by || connected.contains(&mdm.id),
        mdm: mdm.clone(),
    };
    let members = state.mdms().values().map(member).collect();
    // The former one too while it is trusted: until all managers have new certificates, some show one of it.
    let authority_pem = (state.authorities() > 1).then(|| state.trusted_authorities_pem());
    Some(ClusterView { system: system.id, name: system.name.clone(), members, leader, answered_by, authority_pem })
}

/// What the leader knows of the clients.
pub struct Clients {
    /// For how long each has not been heard of, in milliseconds.
    pub silent_ms: BTreeMap<SdcId, u64>,
    /// Those that follow the map at the leader.
    pub follows: BTreeSet<SdcId>,
    /// A client that was last seen less than this many milliseconds ago counts as connected.
    pub seen_ms: u64,
    /// Mapped volumes that a client's host cannot use, and why, as the client says.
    pub unserved: BTreeMap<(SdcId, VolumeId), String>,
}

impl Clients {
    /// True if the client follows the map at the leader, or was heard lately.
    pub(crate) fn is_connected(&self, sdc: SdcId) -> bool {
        self.silent_ms.get(&sdc).copied().unwrap_or(0) < self.seen_ms || self.follows.contains(&sdc)
    }
}

/// Volumes that changed after a revision, and those that went; `None` where all have to be told.
pub fn volumes_since(state: &State, from: Revision) -> Option<(Vec<Volume>, Vec<VolumeId>)> {
    if from == Revision(0) || from > state.revision() || !state.changes.reaches_back_to(from) {
        return None;
    }
    let volume = |key| match key {
        MapKey::Volume(id) => Some(id),
        _ => None,
    };
    let changed = state.changes.changed_since(from).filter_map(volume);
    let changed = changed.filter_map(|id| state.volumes().get(&id).cloned());
    let (trashed, changed): (Vec<Volume>, _) = changed.partition(Volume::is_trashed);
    let removed = state.changes.removed_since(from).filter_map(volume);
    Some((changed, removed.chain(trashed.iter().map(|volume| volume.id)).collect()))
}

/// Everything, with the volumes that are to be told.
pub fn system_view(state: &State, view: &LeaderView<'_>, volumes: Vec<Volume>) -> Option<SystemView> {
    assessed_view(state, view, Some(volumes), None)
}

fn since_s(state: &State, alerts: &[Alert]) -> Vec<u64> {
    alerts.iter().map(|alert| state.alert_since_s(alert).unwrap_or(0)).collect()
}

/// The same with an assessment that was made a moment ago, if one is given. Without `volumes`, their figures are left out too.
pub fn assessed_view(
    state: &State,
    view: &LeaderView<'_>,
    volumes: Option<Vec<Volume>>,
    recent: Option<Summary>,
) -> Option<SystemView> {
    let (observed, clients) = (view.observed, view.clients);
    let survey = Survey::of(state, observed);
    let nvme = Paths::of(state, observed, view.now).view();
    let nvme_hosts: BTreeSet<SdcId> = nvme.paths.iter().map(|path| path.host).collect();
    let sdc = |sdc: &mdm_api::model::Sdc| {
        // An NVMe host is silent whenever its targets are down. Plugins must not take its volumes for that.
        if sdc.kind() == SdcKind::NvmeHost {
            return SdcView { connected: nvme_hosts.contains(&sdc.id), silent_ms: 0, sdc: sdc.clone() };
        }
        let silent_ms = clients.silent_ms.get(&sdc.id).copied().unwrap_or(0);
        SdcView { connected: silent_ms < clients.seen_ms || clients.is_connected(sdc.id), silent_ms, sdc: sdc.clone() }
    };
    let device = |row: &Row<'_>| DeviceView {
        used_bytes: row.report.map_or(0, |report| report.used_bytes),
        problem: row.report.and_then(|report| report.problem.clone()),
        disk: state.disks().get(&row.id).cloned(),
        device: row.device.clone(),
        hardware: hardware(view, row),
    };
    let unsettled = state.unsettled_pgs();
    let Summary { alerts, assessment } = recent.unwrap_or_else(|| Facts::of(state, view, &survey).report().summary);
    let hosts = LazyCell::new(|| Hosts::of(state));
    let pool = |pool: &StoragePool| {
        let prospects = Prospects::of(&survey, pool, |sds| hosts.number_of(sds));
        pool_view(state, view, (&survey, of_pool(&unsettled, pool.id)), &assessment, pool, &prospects)
    };
    let local_groups = state.storage_pools().keys().map(|pool| (*pool, state.pgs.local_count(*pool) as u64));
    let mut extra = ViewExtra {
        trash: Some(Vec::new()),
        coding_estimates: super::coding_estimates::views(state, observed, &survey),
        backup_stores: super::backup_stores::views(state, view.observed, view.now),
        local_groups: local_groups.filter(|(_, count)| *count > 0).collect(),
        ..ViewExtra::default()
    };
    let mut volume_use = if volumes.is_some() { volume_use(state, observed) } else { Vec::new() };
    if volumes.is_some() {
        extra.snapshot_gains = super::forecast::snapshot_gains(state, observed, &survey, &mut volume_use);
        extra.trash = Some(super::trash::views(state, &volume_use));
        extra.shares = super::shares::views(state, view.observed, view.now);
        extra.file_systems = Some(crate::observed::file_systems::views(state, observed, view.now));
        extra.localities = localities(state, observed, view.now);
    }
    let has_volumes = volumes.is_some();
    let mut volumes = volumes.unwrap_or_default();
    volumes.retain(|volume| !volume.is_trashed());
    if state.volume_count() < state.volumes.len() {
        volume_use.retain(|used| !state.volumes[&used.volume].is_trashed());
    }
    Some(SystemView {
        extra,
        system: state.system()?.system.clone(),
        revision: state.revision(),
        protection_domains: state.protection_domains().values().cloned().collect(),
        fault_sets: state.fault_sets().values().cloned().collect(),
        storage_pools: state.storage_pools().values().map(pool).collect(),
        sds: state.sds().values().cloned().collect(),
        devices: survey.all().iter().map(device).collect(),
        sdcs: state.sdcs().values().map(sdc).collect(),
        volumes,
        mutes: state.mutes(),
        mappings: state.mappings().values().cloned().collect(),
        cluster: view.cluster.clone(),
        alerts_since_s: since_s(state, &alerts),
        alerts,
        io: Vec::new(), // known to the node
        device_io: Vec::new(),
        hour: Vec::new(),
        volume_use,
        unavailable_volumes: assessment.volumes.iter().map(|(volume, _)| *volume).collect(),
        assessment,
        versions: observed.versions.list(state),
        blank_disks: observed.blank_disks.offered(state),
        jobs: crate::answers::jobs::views(state, &observed.runners),
        job_runners: state.job_runners.iter().copied().collect(),
        policies: state.policy_views(),
        projects: if has_volumes { state.project_views() } else { Vec::new() },
        scope: None,
        nvme,
        replication: crate::answers::replication::view(state, &observed.replicators, view.now, view.time_s),
    })
}

/// `None` if nothing is known.
fn hardware(view: &LeaderView<'_>, row: &Row<'_>) -> Option<Box<Hardware>> {
    /// Probes and scrubs cause a few.
    const IDLE_OPERATIONS_MAX: u64 = 10;
    let mut found = Hardware::default();
    let times = view.observed.latencies.of_disk(row.device, view.now);
    found.times = (times.operations() > IDLE_OPERATIONS_MAX).then_some(times);
    found.health = row.health().copied();
    found.discard_problem = row.report.and_then(|report| report.discard_problem.clone());
    found.chunk_table_percent = row.report.map(|report| report.places_percent).filter(|percent| *percent > 0);
    found.is_opening = view.observed.opening_advances(row.device, view.now);
    found.opening = view.observed.opening_progress(row.device, view.now);
    found.erased_percent = row.report.and_then(|report| match report.erasure? {
        // A disk is a little larger than the space that its device offers.
        ErasureProgress::Zeroed(bytes) => Some(bytes.saturating_mul(100).checked_div(row.device.size_bytes)?.min(99)),
        ErasureProgress::Done => Some(100),
        ErasureProgress::Failed => None,
    });
    let heartbeat = row.report.and_then(|_| view.observed.heartbeat_record(row.device.sds));
    let threaded = heartbeat.and_then(|last| last.heartbeat.extra.threaded_devices.as_ref());
    found.uses_io_uring = threaded.map(|devices| !devices.contains(&row.device.id));
    let growth = row.report.and_then(|report| report.can_grow);
    found.can_grow_by_bytes =
        growth.map(|to| to.size_bytes.saturating_sub(row.device.size_bytes)).filter(|bytes| *bytes > 0);
    (found != Hardware::default()).then(|| Box::new(found))
}

/// A storage pool, and how much data it can hold and still take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolCount {
    /// The name of its protection domain: pools of two domains may be called alike.
    pub protection_domain: String,
    pub name: String,
    pub room: PoolRoom,
    pub capacity: PoolCapacity,
    /// Only its figures are set.
    pub coding: PoolCoding,
    pub local_groups: u64,
}

/// The room of all storage pools.
pub fn pool_counts(state: &State, observed: &Observed) -> Vec<PoolCount> {
    let survey = Survey::of(state, observed);
    let one = |pool: &StoragePool| {
        let domain = state.protection_domains().get(&pool.protection_domain);
        let protection_domain = domain.map_or_else(String::new, |domain| domain.name.clone());
        let capacity = crate::observed::capacity::of_pool(state, &survey, pool);
        let coding = crate::observed::room::coding_figures(&survey, pool).unwrap_or_default();
        let (name, local_groups) = (pool.name.clone(), state.pgs.local_count(pool.id) as u64);
        PoolCount { protection_domain, name, room: room(&survey, pool), capacity, coding, local_groups }
    };
    state.storage_pools().values().map(one).collect()
}

/// Accounts, without their passwords.
pub fn users(state: &State) -> Vec<User> {
    state.users().map(|record| record.user.clone()).collect()
}

fn pool_view(
    state: &State,
    view: &LeaderView<'_>,
    (survey, unsettled): (&Survey<'_>, &[&PgRecord]),
    assessment: &Assessment,
    pool: &StoragePool,
    prospects: &Prospects,
) -> StoragePoolView {
    let with_rows = with_short_rows(state, unsettled, Some(pool.id));
    let mut counts = PgCounts::of(state, state.pgs.count_in(pool.id), &with_rows);
    let shard_bytes = shard_bytes_left(state, survey, pool, &with_rows);
    let whole = whole_but_unmovable(state, view.observed, survey, pool, unsettled);
    counts.healthy += whole;
    counts.degraded -= whole;
    let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
    let devices = || {
        survey.in_pool(pool.id).filter(|row| matches!(row.device.state, DeviceState::Normal | DeviceState::Removing))
    };
    let Missing { to_make, awaited, servers, layer_bytes } = missing(state, view.observed, survey, pool, unsettled);
    // A device that cannot be used has no room for anybody.
    let is_usable = |row: &&Row<'_>| row.report.is_none_or(|report| report.problem.is_none());
    let capacity_bytes: u64 = devices().filter(is_usable).map(|row| row.device.size_bytes).sum();
    // The copies on a disconnected server count until they are rebuilt elsewhere.
    let holding = devices().filter(is_usable).filter(|row| row.is_fit || row.copies > 0);
    let used_bytes = holding.filter_map(|row| row.report).map(|report| report.used_bytes).sum();
    let is_copying = to_make > 0 && assessment.pools.iter().any(|own| own.pool == pool.id && own.is_copying);
    let room = room(survey, pool);
    StoragePoolView {
        pool: pool.clone(),
        capacity_bytes,
        used_bytes,
        healthy_pgs: count(counts.healthy),
        degraded_pgs: count(counts.degraded),
        unavailable_pgs: count(counts.unavailable),
        rebuild_chunks_left: (to_make + awaited)
            .saturating_mul(layer_bytes)
            .saturating_add(shard_bytes)
            .div_ceil(CHUNK_BYTES),
        // The pace of shards is not measured.
        rebuild_remaining_s: (is_copying && shard_bytes == 0)
            .then(|| view.observed.seconds_for(pool.id, to_make, view.now))
            .flatten(),
        // Copies that are being made fill devices, too, but not for long.
        full_in_s: (to_make == 0 && shard_bytes == 0)
            .then(|| {
                let free_bytes = room.free_bytes.saturating_mul(pool.copies.into());
                view.observed.seconds_until_used(devices().map(|row| row.id), free_bytes, view.now)
            })
            .flatten(),
        awaited: servers.into_iter().collect(),
        room: Some(room),
        healing: prospects.of_unit,
        server_healing: prospects.of_server,
        healable_bytes: prospects.healable_bytes,
        comparison: state.comparison(pool.id).cloned(),
        capacity: crate::observed::capacity::of_pool(state, survey, pool),
    }
}

/// What is to be rebuilt or moved in the rows of these groups. A position counts in full until it is complete.
fn shard_bytes_left(state: &State, survey: &Survey<'_>, pool: &StoragePool, groups: &[&PgRecord]) -> u64 {
    let is_done = |position: &Position| {
        position.is_settled() && position.holder.is_some_and(|holder| state.is_fit(holder) && state.is_counted(holder))
    };
    match groups.iter().flat_map(|record| record.config.positions()).filter(|(_, position)| !is_done(position)).count()
    {
        0 => 0,
        positions => position_bytes(survey, pool).saturating_mul(positions as u64),
    }
}

/// Groups with all their copies, one of which must leave its device and finds no space. While such a copy moves, its
/// group counts as degraded, because scripts wait for the move by that figure.
fn whole_but_unmovable(
    state: &State,
    observed: &Observed,
    survey: &Survey<'_>,
    pool: &StoragePool,
    unsettled: &[&PgRecord],
) -> usize {
    let space = LazyCell::new(|| CopySpace::of(observed, survey, pool));
    let is_unmovable = |record: &PgRecord| {
        let working = record.config.isr.iter().copied().filter(|device| state.is_fit(*device));
        record.config.isr.iter().any(|device| !state.is_staying(*device))
            && state.spread(working) >= usize::from(pool.copies)
            && needs_target(state, observed, pool, record)
            && space.is_awaited_by(state, record)
    };
    unsettled.iter().filter(|record| is_unmovable(record)).count()
}

/// Copies of chunk layers that a pool lacks.
#[derive(Default)]
struct Missing {
    /// Those that are made, or will be.
    to_make: u64,
    /// Those that a server in maintenance has or catches up with when it returns.
    awaited: u64,
    /// These servers.
    servers: BTreeSet<SdsId>,
    /// What an average layer counts as.
    layer_bytes: u64,
}

/// Layers that groups lack: as their primaries count them where they are catching somebody up, else as many as an
/// average group has.
fn missing(
    state: &State,
    observed: &Observed,
    survey: &Survey<'_>,
    pool: &StoragePool,
    unsettled: &[&PgRecord],
) -> Missing {
    let mut resyncs: BTreeMap<PgId, &ResyncReport> = BTreeMap::new();
    for (sds, last) in observed.heartbeat_records() {
        for report in last.heartbeat.resync.iter().filter(|report| report.pg.pool == pool.id) {
            let leads = state.pg(report.pg).and_then(|config| config.primary).and_then(|p| state.sds_of(p));
            if report.chunks_total > 0 && leads.is_some_and(|leader| leader.id == *sds) {
                resyncs.insert(report.pg, report);
            }
        }
    }
    let pool_bytes = striped_bytes(survey, pool).saturating_sub(reserved_bytes(survey, pool));
    let pg_count = u64::from(pool.pg_count.max(1));
    let replaced = unsettled.iter().filter(|record| record.replacing.is_some() && !record.config.pg.is_local());
    let whole = replaced.filter_map(|record| resyncs.get(&record.config.pg).copied());
    let layer_bytes = crate::observed::pace::layer_bytes(resyncs.values().copied(), whole, pool_bytes / pg_count);
    // Of whole groups: their layers are counted at the end.
    let (mut to_make, mut awaited) = (0, 0);
    let (mut found, mut is_balancing) = (Missing::default(), false);
    for record in unsettled {
        is_balancing |=
            record.replacing.is_some_and(|r| record.config.isr.contains(&r.from) && state.is_staying(r.from));
        let staying = state.spread(state.counted_isr(record));
        let lacks = usize::from(pool.copies).saturating_sub(staying);
        let servers = awaited_servers(state, record);
        let waits = lacks > 0 && servers.len() >= lacks;
        let (chunks, groups) = if waits {
            found.servers.extend(servers);
            (&mut found.awaited, &mut awaited)
        } else {
            (&mut found.to_make, &mut to_make)
        };
        match resyncs.remove(&record.config.pg) {
            Some(report) => *chunks += report.chunks_total.saturating_sub(report.chunks_done),
            None => {
                let moves = usize::from(record.replacing.is_some_and(|r| record.config.learners.contains(&r.to)));
                let (pg, copies) = (record.config.pg, lacks.max(moves) as u64);
                if pg.is_local() {
                    *chunks += copies * observed.local.of_group(pg).div_ceil(layer_bytes);
                } else {
                    *groups += copies;
                }
            }
        }
    }
    // Groups that are settled by now, though their primaries have yet to say so.
    found.to_make += resyncs.values().map(|report| report.chunks_total.saturating_sub(report.chunks_done)).sum::<u64>();
    if is_balancing {
        // A few groups move at a time; the others follow.
        let table = PoolTable::of(state, pool.id);
        let too_few = |device: &DeviceId| u64::try_from(table.deficit(*device)).unwrap_or(0) / ONE;
        to_make += table.slots.keys().map(too_few).sum::<u64>();
    }
    found.layer_bytes = layer_bytes;
    let of_groups = |groups: u64| groups.saturating_mul(pool_bytes / layer_bytes).div_ceil(pg_count);
    found.to_make += of_groups(to_make);
    found.awaited += of_groups(awaited);
    found
}

/// Servers that are off for maintenance and have a copy of the group that nobody makes elsewhere.
fn awaited_servers(state: &State, record: &PgRecord) -> Vec<SdsId> {
    let learners = record.config.learners.iter().filter(|device| state.is_staying(**device));
    let servers = learners.filter_map(|device| state.sds_of(*device)).filter(|sds| !sds.connected);
    servers.filter(|sds| sds.maintenance.is_some_and(|own| !own.protected)).map(|sds| sds.id).collect()
}

#[cfg(test)]
mod tests {
    use mdm_api::command::{AdminCommand, ObjectRef};

    use super::*;
    use crate::testing::{GIB, World};

    #[test]
    fn who_has_seen_a_revision_is_told_what_changed_after_it() {
        let mut world = World::new(2, 1, 2, 4);
        let first = world.add_volume("first", GIB);
        let seen = world.state.revision();
        assert_eq!(volumes_since(&world.state, seen), Some((vec![], vec![])));
        let second = world.add_volume("second", GIB);
        let (changed, removed) = volumes_since(&world.state, seen).expect("known");
        assert_eq!((changed.iter().map(|volume| volume.id).collect(), removed), (vec![second], vec![]));
        let (key, value) = ("a".to_owned(), "b".to_owned());
        let label = AdminCommand::LabelVolume { volume: ObjectRef(first.to_string()), key, value };
        world.admin(label).expect("labelled");
        let (changed, _) = volumes_since(&world.state, seen).expect("known");
        assert_eq!(changed.len(), 2, "a label is a change");
        assert_eq!(volumes_since(&world.state, Revision(0)), None, "who has seen nothing is told all");
        assert_eq!(
            volumes_since(&world.state, world.state.revision().next()),
            None,
            "as who has seen more than there is"
        );
    }
}
