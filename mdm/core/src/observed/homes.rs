//! The *home* of each local tree: the host of its users. It follows from the mappings and from what clients report, and is never stored.
//!
//! A new leader knows no homes, so all their waits begin again.

use std::collections::{BTreeMap, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, SdcId, VolumeId, VtreeId};
use mdm_api::io::IoReport;
use mdm_api::location::{Distance, HOST_SERVERS_MAX, LocalState, Location};
use mdm_api::model::{AccessMode, Volume};

use super::local::LocalBytes;
use crate::replicated::jobs::Details;
use crate::replicated::state::State;

/// The time between two looks at the mappings.
const LOOK_EVERY_MS: u64 = 1000;
/// A client that has not repeated its location for so long has none.
const LOCATION_KEPT_MS: u64 = 30_000;
/// Among several hosts, the requests of so long decide.
const REQUESTS_KEPT_MS: u64 = 60_000;
/// A home gets the primaries of the copies that it has after so long.
const HAND_OVER_AFTER_MS: u64 = 10_000;
/// It gets new copies after a wait that grows with the tree. So a short visit copies nothing.
const WAIT_MS_PER_GIB: u64 = 60_000;
const WAIT_MS_MAX: u64 = 30 * 60_000;
/// The shortest wait of a tree that has had another home. A new volume need not wait so long.
const NEXT_HOME_WAIT_MS_MIN: u64 = 2 * 60_000;
/// Clones that are used on different hosts for so long are worth an alert.
const APART_MS_MAX: u64 = 60 * 60_000;

/// The host to which a tree's data is to move.
#[derive(Clone, Debug)]
pub(crate) struct Home {
    /// A user on that host.
    pub(crate) sdc: SdcId,
    pub(crate) location: Location,
    /// For how long the tree has been used there. Pauses do not count, and do not undo it.
    used_ms: u64,
    /// How much of that counts towards new copies: guests that maintenance has driven here will leave again.
    settled_ms: u64,
    /// What the size of the tree demands. `None` until the size is known.
    wait_ms: Option<u64>,
    wait_ms_min: u64,
}

impl Home {
    pub(crate) fn distance(&self, state: &State, device: DeviceId) -> Distance {
        let server = state.sds_of(device);
        server.map_or(Distance::Elsewhere, |server| self.location.distance(server, |id| state.sds().get(&id)))
    }

    /// The time until it gets primaries.
    pub(crate) fn primaries_in_ms(&self) -> u64 {
        HAND_OVER_AFTER_MS.saturating_sub(self.used_ms)
    }

    /// The time until it gets new copies.
    pub(crate) fn copies_in_ms(&self) -> u64 {
        self.wait_ms.map_or(WAIT_MS_MAX, |wait_ms| wait_ms.max(self.wait_ms_min).saturating_sub(self.settled_ms))
    }
}

/// A local tree that has, or has had, users.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub(crate) vtree: VtreeId,
    /// The present home or the last one. A container that restarts there goes on with its wait.
    last: Option<Home>,
    /// Why it has no home at present.
    homeless: Option<LocalState>,
    /// For how long different volumes of it have been used on different hosts.
    apart_ms: u64,
}

impl Tree {
    /// True if its clones seem to stay on different hosts. Only one of these can have the data.
    pub(crate) fn is_torn(&self) -> bool {
        self.apart_ms >= APART_MS_MAX && self.homeless != Some(LocalState::Unused)
    }

    /// Its home, or why it has none.
    pub(crate) fn home(&self) -> Result<&Home, LocalState> {
        self.last.as_ref().filter(|_| self.homeless.is_none()).ok_or(self.homeless.unwrap_or(LocalState::Unused))
    }
}

/// The users of a tree on one host.
struct Host<'a> {
    sdc: SdcId,
    location: Option<&'a Location>,
    requests: u64,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Homes {
    locations: BTreeMap<SdcId, (Nanos, Location)>,
    /// The recent reports of each mapping of a local volume.
    requests: BTreeMap<(VolumeId, SdcId), VecDeque<(Nanos, u64)>>,
    /// By their first groups.
    trees: BTreeMap<PgId, Tree>,
    looked_at: Option<Nanos>,
}

impl Homes {
    /// A client reports.
    pub fn note(&mut self, state: &State, sdc: SdcId, report: &IoReport, now: Nanos) {
        if let Some(location) = &report.location {
            let known = location.servers.iter().copied().filter(|sds| state.sds().contains_key(sds));
            let zone = state.sdcs().get(&sdc).and_then(|sdc| sdc.zone);
            self.locations.insert(sdc, (now, Location { servers: known.take(HOST_SERVERS_MAX).collect(), zone }));
        }
        if self.trees.is_empty() {
            return;
        }
        for (id, times) in &report.times {
            let is_local = state.volumes().get(id).is_some_and(|volume| volume.is_local());
            if is_local && state.mappings().contains_key(&(*id, sdc)) {
                let count = times.reads.requests.saturating_add(times.writes.requests);
                self.requests.entry((*id, sdc)).or_default().push_back((now, count));
            }
        }
    }

    /// The home of a group's tree.
    pub(crate) fn of_group(&self, pg: PgId) -> Option<&Home> {
        self.trees.get(&PgId { index: pg.first_of_tree()?, ..pg })?.home().ok()
    }

    /// True if the device is on the home of the group's tree.
    pub(crate) fn is_at_home(&self, state: &State, pg: PgId, device: DeviceId) -> bool {
        self.of_group(pg).is_some_and(|home| home.distance(state, device) == Distance::SameHost)
    }

    /// The trees by their first groups. Those that never had a user under this leader are left out.
    pub(crate) fn trees(&self) -> &BTreeMap<PgId, Tree> {
        &self.trees
    }

    /// Finds the homes, and counts their time.
    pub(super) fn observe(&mut self, state: &State, bytes: &LocalBytes, now: Nanos) {
        if self.looked_at.is_some_and(|at| now.ms_since(at) < LOOK_EVERY_MS) {
            return;
        }
        // Nothing is known of a time in which this member stood still.
        let passed_ms = self.looked_at.replace(now).map_or(0, |at| now.ms_since(at).min(2 * LOOK_EVERY_MS));
        self.forget(state, now);
        if state.storage_pools().keys().all(|pool| state.pgs.local_count(*pool) == 0) {
            return;
        }
        let is_in_maintenance = |pool| state.pgs.holdings_in(pool).any(|(device, _)| state.is_in_maintenance(device));
        let in_maintenance = Vec::from_iter(state.storage_pools().keys().copied().filter(|id| is_in_maintenance(*id)));
        self.trees.values_mut().for_each(|tree| tree.homeless = Some(LocalState::Unused));
        for (first, (volume, users)) in users(state) {
            let found = self.find(&users).map(|(sdc, location)| (sdc, location.clone()));
            let are_apart = self.are_apart(&users);
            let tree = self.trees.entry(first).or_insert(Tree {
                vtree: volume.vtree,
                last: None,
                homeless: None,
                apart_ms: 0,
            });
            tree.apart_ms = if are_apart { tree.apart_ms + passed_ms } else { 0 };
            tree.homeless = found.as_ref().err().copied();
            let Ok((sdc, location)) = found else { continue };
            let mut home = match tree.last.take() {
                Some(last) if last.location.is_shared_with(&location) => {
                    let settled_ms = last.settled_ms + if in_maintenance.contains(&first.pool) { 0 } else { passed_ms };
                    Home { sdc, location, used_ms: last.used_ms + passed_ms, settled_ms, ..last }
                }
                last => {
                    let wait_ms_min = if last.is_some() { NEXT_HOME_WAIT_MS_MIN } else { HAND_OVER_AFTER_MS };
                    Home { sdc, location, used_ms: 0, settled_ms: 0, wait_ms: None, wait_ms_min }
                }
            };
            home.wait_ms = home.wait_ms.or_else(|| wait_ms(state, bytes, volume));
            tree.last = Some(home);
        }
    }

    fn forget(&mut self, state: &State, now: Nanos) {
        self.locations.retain(|_, (at, _)| now.ms_since(*at) < LOCATION_KEPT_MS);
        self.requests.retain(|_, reports| {
            reports.retain(|(at, _)| now.ms_since(*at) < REQUESTS_KEPT_MS);
            !reports.is_empty()
        });
        self.trees.retain(|first, _| state.pgs().contains_key(first));
    }

    /// True if these are users of several volumes, and of several hosts with data servers.
    fn are_apart(&self, users: &[(VolumeId, SdcId)]) -> bool {
        let located = users.iter().filter_map(|(volume, sdc)| Some((volume, &self.locations.get(sdc)?.1)));
        let mut located = located.filter(|(_, location)| !location.servers.is_empty());
        let Some((first, host)) = located.next() else { return false };
        located.clone().any(|(volume, _)| volume != first) && located.any(|(_, other)| !other.is_shared_with(host))
    }

    /// The host of all these users, or the one that has sent three quarters of their requests.
    fn find(&self, users: &[(VolumeId, SdcId)]) -> Result<(SdcId, &Location), LocalState> {
        let mut hosts: Vec<Host<'_>> = Vec::new();
        for user @ (_, sdc) in users {
            let location = self.locations.get(sdc).map(|(_, location)| location);
            let reports = self.requests.get(user).into_iter().flatten();
            let requests = reports.fold(0_u64, |sum, (_, count)| sum.saturating_add(*count));
            let is_same = |host: &&mut Host<'_>| {
                host.sdc == *sdc || host.location.zip(location).is_some_and(|(one, other)| one.is_shared_with(other))
            };
            match hosts.iter_mut().find(is_same) {
                Some(host) => host.requests = host.requests.saturating_add(requests),
                None => hosts.push(Host { sdc: *sdc, location, requests }),
            }
        }
        let all: u128 = hosts.iter().map(|host| u128::from(host.requests)).sum();
        let is_main = |host: &&Host<'_>| hosts.len() == 1 || all > 0 && 4 * u128::from(host.requests) >= 3 * all;
        // Users that have not reported may share a host.
        let are_located = hosts.iter().all(|host| host.location.is_some());
        let undecided = if are_located { LocalState::SeveralUsers } else { LocalState::Locating };
        let host = hosts.iter().find(is_main).ok_or(undecided)?;
        let location = host.location.ok_or(LocalState::Locating)?;
        if location.servers.is_empty() { Err(LocalState::NoServer) } else { Ok((host.sdc, location)) }
    }
}

type Users<'a> = BTreeMap<PgId, (&'a Volume, Vec<(VolumeId, SdcId)>)>;

/// For each local tree, one of its volumes and its users: the writable mappings of data clients, except those of snapshots and jobs. The
/// tree into which a volume is being moved has the users of that volume.
fn users(state: &State) -> Users<'_> {
    let moves = state.active_jobs().filter_map(|job| match &job.details {
        Details::Move(moving) => Some(moving),
        Details::Backup(_) | Details::Restore(_) => None,
    });
    let future = moves.flat_map(|moving| {
        moving.parts.iter().flat_map(|part| state.mappings_of(part.volume)).map(|mapping| (moving.work, mapping))
    });
    let mut all = Users::new();
    for (of_tree, mapping) in state.mappings().values().map(|mapping| (mapping.volume, mapping)).chain(future) {
        let Some(volume) = state.volumes().get(&of_tree) else { continue };
        let Some(index) = volume.first_group else { continue };
        if mapping.access == AccessMode::ReadWrite
            && !mapping.revoked
            && mapping.job.is_none()
            && !state.is_nvme_host(mapping.sdc)
            && state.volumes().get(&mapping.volume).is_some_and(|used| used.snapshot_origin().is_none())
        {
            let (_, users) = all.entry(PgId { pool: volume.pool, index }).or_insert((volume, Vec::new()));
            users.push((mapping.volume, mapping.sdc));
        }
    }
    all
}

/// `None` until the primaries have reported all groups of the volume's tree.
fn wait_ms(state: &State, bytes: &LocalBytes, volume: &Volume) -> Option<u64> {
    let mut groups = state.pgs.within(state.range_of(volume));
    let sum = groups.try_fold(0_u64, |sum, record| Some(sum.saturating_add(bytes.reported(record.config.pg)?)))?;
    Some(((sum >> 20).saturating_mul(WAIT_MS_PER_GIB) >> 10).min(WAIT_MS_MAX))
}
