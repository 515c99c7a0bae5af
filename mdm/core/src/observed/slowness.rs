//! Finds disks and data servers that are much slower than their peers.
//!
//! Time is divided into windows. In each, a disk has a *cost*: its busy time for each unit of work. A longer queue raises the latency
//! but not the cost, so a busy disk does not look slow. A server is judged by round trips and lost packets.
//!
//! Every member keeps this record, so a new leader continues with it. [`crate::planning::reconcile::slow`] acts on it.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, SdsId, StoragePoolId};
use mdm_api::slow::{DiskLoad, SlowMark};

use crate::observed::Observed;
use crate::observed::survey::{Row, Survey};
use crate::replicated::state::{FaultUnit, State};

#[cfg(test)]
mod tests;

pub(crate) const WINDOW_S: u64 = 10;
/// A disk is judged in a window with so many operations, or so much busy time. A marked disk is judged by any operation.
const OPERATIONS_MIN: u64 = 10;
const BUSY_US_MIN: u64 = 2_000_000;
/// A disk is slow at so many times the cost of its peers.
const SLOW_FACTOR: u64 = 10;
/// A marked disk has recovered below a third of each limit, so that marks do not come and go.
const RECOVERY_DIVISOR: u64 = 3;
/// No disk that works has this cost, whatever its peers do.
const POOL_SLOW_COST_US: u64 = 100_000;
/// A server whose disks move this many bytes a second answers late because it is busy.
const BUSY_SERVER_BYTES_PER_S: u64 = 50 << 20;

/// How fast a disk was in a window.
#[derive(Clone, Copy, Debug)]
struct Speed {
    cost_us: u64,
    latency_us: u64,
}

/// A disk is slow only beyond both figures. Small reads cost far less than large writes, so the peers alone are no measure.
const SSD_LIMITS: Speed = Speed { cost_us: 1000, latency_us: 20_000 };
const HARD_DISK_LIMITS: Speed = Speed { cost_us: 50_000, latency_us: 200_000 };

impl Speed {
    /// A disk on which no operation ends is stalled, not slow.
    fn of(window: DiskLoad, is_any_enough: bool) -> Option<Self> {
        let is_judged = is_any_enough || window.operations >= OPERATIONS_MIN || window.busy_us >= BUSY_US_MIN;
        (is_judged && window.operations > 0)
            .then(|| Self { cost_us: window.cost_us(), latency_us: window.latency_us / window.operations })
    }

    fn is_beyond(self, limits: Self, divisor: u64) -> bool {
        self.cost_us >= limits.cost_us / divisor && self.latency_us >= limits.latency_us / divisor
    }
}

/// Why a device counts as slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The mean latency of its disk, and that of the median peer.
    Disk { latency_us: u64, peer_latency_us: u64 },
    /// The round trip to its server.
    Server { round_trip_us: u64 },
    /// The share of packets that are lost to or from its server.
    Loss { percent: u8 },
}

/// Which of the last windows were slow, the newest in the lowest bit.
#[derive(Clone, Copy, Debug, Default)]
struct Recent(u8);

impl Recent {
    fn push(&mut self, is_slow: bool) {
        self.0 = (self.0 << 1 | u8::from(is_slow)) & 0b1111;
    }

    fn is_last_slow(self) -> bool {
        self.0 & 1 == 1
    }

    /// Three of four, with the last one.
    fn is_lasting(self) -> bool {
        self.is_last_slow() && self.0.count_ones() >= 3
    }
}

/// What is known of one device.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Track {
    load: Option<DiskLoad>,
    /// In the last window in which it was judged, or else by its probes. An idle disk is still a peer.
    speed: Option<Speed>,
    recent: Recent,
    /// Of the last slow window.
    pub(crate) evidence: Option<Evidence>,
    mark: SlowMark,
    /// Slow windows since it was marked.
    pub(crate) slow_windows: u64,
    /// Fast windows since the last slow one.
    pub(crate) fast_windows: u64,
}

impl Track {
    /// True if an unmarked device deserves the mark.
    pub(crate) fn is_lastingly_slow(&self) -> bool {
        self.recent.is_lasting()
    }

    pub(crate) fn loses_packets(&self) -> bool {
        matches!(self.evidence, Some(Evidence::Loss { .. }))
    }

    pub(crate) fn is_slow_now(&self) -> bool {
        self.recent.is_last_slow()
    }

    fn count(&mut self, mark: SlowMark, evidence: Option<Evidence>, is_judged: bool) {
        if std::mem::replace(&mut self.mark, mark).count != mark.count || !mark.is_set() {
            (self.slow_windows, self.fast_windows) = (0, 0);
        }
        self.recent.push(evidence.is_some());
        if evidence.is_some() {
            (self.evidence, self.slow_windows, self.fast_windows) = (evidence, self.slow_windows + 1, 0);
        } else {
            self.fast_windows += u64::from(is_judged);
        }
    }
}

/// One device in the window that has just ended.
struct Sample<'a> {
    row: &'a Row<'a>,
    track: Track,
    speed: Option<Speed>,
    bytes: u64,
}

impl Sample<'_> {
    fn unit(&self) -> Option<FaultUnit> {
        self.row.sds.map(FaultUnit::of)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Slowness {
    /// When the last window ended.
    pub(crate) measured_at: Nanos,
    /// The devices that are in use.
    tracks: BTreeMap<DeviceId, Track>,
    /// Those of them that deserve the mark or have it.
    suspects: BTreeSet<DeviceId>,
    /// The windows in which most disks of a pool were very slow, and the least latency of these disks.
    pools: BTreeMap<StoragePoolId, (Recent, u64)>,
}

impl Slowness {
    pub(crate) fn is_due(&self, now: Nanos) -> bool {
        now.ms_since(self.measured_at) >= WINDOW_S * 1000
    }

    pub(crate) fn track(&self, device: DeviceId) -> Option<&Track> {
        self.tracks.get(&device)
    }

    /// The devices that deserve the mark or have it, in order.
    pub(crate) fn suspects(&self) -> impl Iterator<Item = (DeviceId, &Track)> {
        self.suspects.iter().map(|device| (*device, &self.tracks[device]))
    }

    /// The devices that were slow in the last window, in order.
    pub(crate) fn slow_now(&self) -> impl Iterator<Item = (DeviceId, &Track)> {
        self.tracks.iter().filter(|(_, track)| track.is_slow_now()).map(|(device, track)| (*device, track))
    }

    /// The latency of most disks of a pool, if they are lastingly slow together.
    pub(crate) fn pool_latency_us(&self, pool: StoragePoolId) -> Option<u64> {
        self.pools.get(&pool).filter(|(recent, _)| recent.is_lasting()).map(|(_, latency_us)| *latency_us)
    }

    /// The record with the window that ends now.
    pub(crate) fn next(&self, state: &State, observed: &Observed, now: Nanos) -> Self {
        let survey = Survey::of(state, observed);
        let sample = |row| self.sample(row);
        let pools = state.storage_pools().keys();
        let pools: Vec<(StoragePoolId, Vec<Sample<'_>>)> =
            pools.map(|pool| (*pool, survey.in_pool(*pool).filter_map(sample).collect())).collect();
        let mut servers = slow_servers(state, observed, now);
        servers.extend(lossy_servers(state, observed, now));
        let busy_bytes = BUSY_SERVER_BYTES_PER_S * now.ms_since(self.measured_at) / 1000;
        let mut moved: BTreeMap<SdsId, u64> = servers.keys().map(|sds| (*sds, 0)).collect();
        for sample in pools.iter().flat_map(|(_, samples)| samples) {
            moved.entry(sample.row.device.sds).and_modify(|bytes| *bytes = bytes.saturating_add(sample.bytes));
        }
        servers.retain(|sds, _| moved[sds] < busy_bytes);
        let (mut tracks, mut slow_pools) = (Vec::new(), BTreeMap::new());
        for (pool, samples) in &pools {
            let mut peers = Peers::of(samples);
            for sample in samples {
                let of_server = servers.get(&sample.row.device.sds).copied();
                let (mut track, evidence) = (sample.track, peers.judge(sample).or(of_server));
                track.count(sample.row.device.slow, evidence, sample.speed.is_some());
                tracks.push((sample.row.id, track));
            }
            let (mut recent, _) = self.pools.get(pool).copied().unwrap_or_default();
            let latency_us = latency_of_slow_majority(samples, survey.in_pool(*pool).count());
            recent.push(latency_us.is_some());
            slow_pools.insert(*pool, (recent, latency_us.unwrap_or_default()));
        }
        let suspects = tracks.iter().filter(|(_, track)| track.is_lastingly_slow() || track.mark.is_set());
        let suspects = suspects.map(|(device, _)| *device).collect();
        Self { measured_at: now, tracks: tracks.into_iter().collect(), suspects, pools: slow_pools }
    }

    /// `None` for a device that is not in use. It begins with a new record when it returns.
    fn sample<'a>(&self, row: &'a Row<'a>) -> Option<Sample<'a>> {
        let load = row.report.filter(|_| row.is_fit)?.load;
        let mut track = self.tracks.get(&row.id).copied().unwrap_or_default();
        let window = track.load.replace(load).and_then(|earlier| load.since(earlier)).unwrap_or_default();
        let speed = Speed::of(window, row.device.slow.is_set());
        track.speed = speed.or(track.speed).or(Speed::of(window, true));
        Some(Sample { row, track, speed, bytes: window.bytes })
    }
}

/// The disks of a pool, to compare one of them with.
struct Peers {
    /// In order of cost.
    speeds: Vec<(Option<FaultUnit>, Speed)>,
    /// The median of the disks outside each fault unit.
    medians: BTreeMap<Option<FaultUnit>, Option<Speed>>,
}

impl Peers {
    fn of(samples: &[Sample<'_>]) -> Self {
        let unmarked = samples.iter().filter(|one| !one.row.device.slow.is_set());
        let mut speeds: Vec<_> = unmarked.filter_map(|one| Some((one.unit(), one.track.speed?))).collect();
        speeds.sort_by_key(|(_, speed)| speed.cost_us);
        Self { speeds, medians: BTreeMap::new() }
    }

    fn judge(&mut self, sample: &Sample<'_>) -> Option<Evidence> {
        let limits = if sample.row.report?.is_rotational { HARD_DISK_LIMITS } else { SSD_LIMITS };
        let divisor = if sample.row.device.slow.is_set() { RECOVERY_DIVISOR } else { 1 };
        let own = sample.speed.filter(|speed| speed.is_beyond(limits, divisor))?;
        let Some(peer) = self.median_outside(sample.unit()) else {
            // A marked disk has not recovered just because its peers are gone.
            return sample.track.evidence.filter(|_| sample.row.device.slow.is_set());
        };
        (own.cost_us >= peer.cost_us.saturating_mul(SLOW_FACTOR / divisor))
            .then_some(Evidence::Disk { latency_us: own.latency_us, peer_latency_us: peer.latency_us })
    }

    /// Of two in the middle, the slower one.
    fn median_outside(&mut self, unit: Option<FaultUnit>) -> Option<Speed> {
        *self.medians.entry(unit).or_insert_with(|| {
            let others = || self.speeds.iter().filter(|(other, _)| *other != unit);
            others().nth(others().count() / 2).map(|(_, speed)| *speed)
        })
    }
}

/// Devices that are not in use count as fast: a pool is not slow because its only working disk is.
fn latency_of_slow_majority(samples: &[Sample<'_>], devices: usize) -> Option<u64> {
    let slow = || samples.iter().filter_map(|one| one.speed).filter(|speed| speed.cost_us >= POOL_SLOW_COST_US);
    slow().map(|speed| speed.latency_us).min().filter(|_| 2 * slow().count() > devices)
}

/// Servers that at least two other fault units find slow, and at least half of the servers that they work with.
fn slow_servers(state: &State, observed: &Observed, now: Nanos) -> BTreeMap<SdsId, Evidence> {
    let mut reports: BTreeMap<SdsId, Vec<(FaultUnit, u64)>> = BTreeMap::new();
    for (witness, last) in observed.heartbeat_records().filter(|(_, last)| now.ms_since(last.at) < WINDOW_S * 500) {
        for (sds, round_trip_us) in &last.heartbeat.slow_peers {
            let unit = state.sds().get(witness).map(FaultUnit::of);
            reports.entry(*sds).or_default().extend(unit.map(|unit| (unit, *round_trip_us)));
        }
    }
    let confirmed = |(sds, reports): (SdsId, Vec<(FaultUnit, u64)>)| {
        let units: BTreeSet<FaultUnit> = reports.iter().map(|(unit, _)| *unit).collect();
        let partners = observed.heartbeat_record(sds)?.heartbeat.leases_with.len();
        let round_trip_us = reports.iter().map(|(_, round_trip_us)| *round_trip_us).min()?;
        (units.len() >= 2 && 2 * reports.len() >= partners).then_some((sds, Evidence::Server { round_trip_us }))
    };
    reports.into_iter().filter_map(confirmed).collect()
}

/// Servers whose links to at least two other fault units, and to half of their partners, lose packets.
fn lossy_servers(state: &State, observed: &Observed, now: Nanos) -> BTreeMap<SdsId, Evidence> {
    let mut links: BTreeMap<SdsId, BTreeMap<SdsId, u8>> = BTreeMap::new();
    for (sender, last) in observed.heartbeat_records().filter(|(_, last)| now.ms_since(last.at) < WINDOW_S * 500) {
        for (receiver, percent) in &last.heartbeat.extra.lossy_peers {
            for (end, other) in [(sender, receiver), (receiver, sender)] {
                let worst = links.entry(*end).or_default().entry(*other).or_default();
                *worst = (*percent).max(*worst);
            }
        }
    }
    // The share of its partners that these are, in percent, if they are enough to blame it.
    let blame = |sds: SdsId, others: &[SdsId]| {
        let units = BTreeSet::from_iter(others.iter().filter_map(|other| state.sds().get(other)).map(FaultUnit::of));
        let partners = observed.heartbeat_record(sds)?.heartbeat.leases_with.len().max(others.len());
        (units.len() >= 2 && 2 * others.len() >= partners).then(|| 100 * others.len() / partners)
    };
    let share = |(sds, own): (&SdsId, &BTreeMap<SdsId, u8>)| (*sds, blame(*sds, &Vec::from_iter(own.keys().copied())));
    let shares = BTreeMap::from_iter(links.iter().map(share));
    let confirmed = |(sds, own): (SdsId, BTreeMap<SdsId, u8>)| {
        // A server between two bad ones has bad links too. A link is blamed on the end that has fewer good ones.
        let unexplained = Vec::from_iter(own.keys().copied().filter(|other| shares[other] <= shares[&sds]));
        blame(sds, &unexplained)?;
        Some((sds, Evidence::Loss { percent: unexplained.iter().map(|other| own[other]).min()? }))
    };
    links.into_iter().filter_map(confirmed).collect()
}
