//! The placement groups of a pool that cannot be read, cannot be written or lack copies, and what each of them waits for.

use std::cell::{LazyCell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::assessment::{PoolAssessment, PoolCoding, Safety};
use mdm_api::capacity::PoolCapacity;
use mdm_api::command::PoolRoom;
use mdm_api::comparison::Difference;
use mdm_api::control::DeviceReport;
use mdm_api::ids::{DeviceId, PgId, SdsId, VolumeId};
use mdm_api::model::{StoragePool, Volume};
use mdm_api::mutants::{self, Mutant};
use mdm_api::remedy::{Condition, Remedy};

use super::causes::fix_link;
use super::rows::RowFacts;
use super::{Facts, coding};
use crate::observed::groups::TAKEOVER_MS;
use crate::observed::local::LocalBytes;
use crate::observed::room::{CopySpace, coded_bytes, data_bytes, fits, needs_target, room, saved_by_coding};
use crate::planning::reconcile::{balance, local};
use crate::replicated::placement::{Slot, ZoneLimit};
use crate::replicated::state::{FaultUnit, PgRecord, of_pool};

/// Advised space brings a pool down to this level, and adds at least a tenth.
const ADVISED_PERCENT: u64 = 70;
/// Less could not be divided into devices for several servers.
pub(crate) const ADVISED_BYTES_MIN: u64 = 1 << 30;
/// Rebalancing is enough if it brings a pool down to this level.
const RELIEVED_PERCENT: u64 = 85;
pub(super) const COPYING: Remedy = Remedy::Wait { until: Condition::Copied };

/// Groups in one condition, and what helps them.
#[derive(Default)]
pub(crate) struct Affected {
    pub(crate) groups: BTreeSet<PgId>,
    pub(crate) remedies: BTreeSet<Remedy>,
}

impl Affected {
    pub(super) fn add(&mut self, record: &PgRecord, remedy: Remedy) {
        self.groups.insert(record.config.pg);
        self.remedies.insert(remedy);
    }
}

pub(crate) struct PoolFacts<'a> {
    pub(crate) pool: &'a StoragePool,
    pub(crate) room: PoolRoom,
    /// With the reservations of thick volumes.
    pub(crate) data_bytes: u64,
    pub(crate) capacity: PoolCapacity,
    /// The copies that a group needs to be safe. While copies are added, it is the former number.
    pub(crate) demanded: u8,
    /// Groups that nobody serves.
    pub(crate) unserved: Affected,
    /// How many of them wait only because the journal of their last working copy is torn.
    pub(crate) unconfirmed: usize,
    /// Groups with too few working copies for writes.
    pub(crate) read_only: Affected,
    /// Devices that lead some of these two kinds, and do not respond.
    pub(super) stalled_primaries: BTreeSet<DeviceId>,
    /// Volumes that clients cannot open because of these groups, although they may have no data in them.
    pub(crate) unopened: BTreeSet<VolumeId>,
    /// Groups that are served with fewer copies than demanded.
    pub(crate) degraded: Affected,
    /// Groups that need one more copy, also for a removal or a higher number of copies.
    pub(crate) lacking: Affected,
    /// Those of them that find no space for it.
    pub(crate) without_space: Vec<PgId>,
    /// Some of them wait for a stopped server only for a minute: another device can take the copy.
    pub(crate) is_rebuilt_later: bool,
    /// Devices on which writes wait for space, and their groups.
    pub(crate) full_devices: BTreeSet<DeviceId>,
    pub(crate) full: BTreeSet<PgId>,
    /// Those of these groups in which writes to thick volumes wait too.
    pub(crate) overcommitted: BTreeSet<PgId>,
    /// It has a volume, snapshot or clone that is not thick.
    pub(crate) has_thin_volumes: bool,
    /// Places where copies differ that are both still in sync.
    pub(crate) differences: Vec<&'a Difference>,
    pub(crate) rows: RowFacts,
    /// `None` if it has neither a scheme nor rows.
    pub(crate) coding: Option<PoolCoding>,
    failures_survived: Option<u8>,
    /// What `data_bytes` is less because data is coded.
    saved_by_coding: u64,
    /// Its coded data, counted once.
    coded_bytes: u64,
    local: &'a LocalBytes,
    has_progress: bool,
    /// Copies are moving to other devices.
    is_rebalancing: bool,
}

/// What is computed for a pool only if a group needs a new place for a copy.
#[derive(Default)]
struct Targets<'a> {
    space: OnceCell<CopySpace<'a>>,
    /// How each fault unit with a troubled device becomes a target again, the best remedy first.
    returns: OnceCell<BTreeSet<Return>>,
}

/// What makes a fault unit a target for copies again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Return {
    pub(crate) remedy: Remedy,
    pub(crate) unit: FaultUnit,
    pub(crate) zone: Option<ZoneLimit>,
}

impl<'a> PoolFacts<'a> {
    pub(super) fn of(facts: &Facts<'a>, pool: &'a StoragePool, troubled: &[&PgRecord]) -> Self {
        let state = facts.state;
        let is_current = |difference: &&Difference| {
            let isr = state.pg(difference.pg).map_or(&[][..], |config| &config.isr);
            isr.contains(&difference.devices.0) && isr.contains(&difference.devices.1)
        };
        let differences = state.comparison(pool.id).into_iter().flat_map(|last| &last.differences);
        let capacity = crate::observed::capacity::of_pool(state, facts.survey, pool);
        let is_thin = |volume: &Volume| volume.pool == pool.id && !volume.is_thick && !volume.is_removed();
        let mut own = Self {
            pool,
            room: room(facts.survey, pool),
            data_bytes: data_bytes(facts.survey, pool),
            capacity,
            overcommitted: BTreeSet::new(),
            has_thin_volumes: capacity.thick_bytes == 0 || state.volumes().values().any(is_thin),
            demanded: state.growing.get(&pool.id).map_or(pool.copies, |growing| growing.from.min(pool.copies)),
            unserved: Affected::default(),
            read_only: Affected::default(),
            stalled_primaries: BTreeSet::new(),
            unopened: BTreeSet::new(),
            degraded: Affected::default(),
            lacking: Affected::default(),
            unconfirmed: 0,
            without_space: Vec::new(),
            is_rebuilt_later: false,
            full_devices: BTreeSet::new(),
            full: BTreeSet::new(),
            differences: differences.filter(is_current).collect(),
            rows: RowFacts::default(),
            coding: None,
            failures_survived: None,
            coded_bytes: coded_bytes(facts.survey, pool),
            saved_by_coding: saved_by_coding(facts.survey, pool),
            local: &facts.view.observed.local,
            is_rebalancing: troubled.iter().any(|record| record.replacing.is_some()),
            has_progress: facts.view.observed.is_copying(pool.id, facts.view.now),
        };
        let targets = Targets::default();
        troubled.iter().for_each(|record| own.classify(facts, &targets, record));
        own.rows = RowFacts::of(facts, &own, of_pool(&facts.troubled_rows, pool.id));
        (own.coding, own.failures_survived) = (coding::of(facts, &own), coding::failures_survived(facts, &own));
        own
    }

    fn classify(&mut self, facts: &Facts<'a>, targets: &Targets<'a>, record: &PgRecord) {
        let (state, observed, config) = (facts.state, facts.view.observed, &record.config);
        let says = |device, flag: fn(&DeviceReport) -> bool| facts.survey.report(device).is_some_and(flag);
        let Some(primary) = config.primary.filter(|primary| observed.stalled().get(primary) != Some(&true)) else {
            let stuck_ms = match config.primary {
                Some(primary) => observed.lost_ms(primary, facts.view.now),
                None => observed.unavailable_ms(config.pg, facts.view.now),
            };
            self.stalled_primaries.extend(config.primary.filter(|_| stuck_ms >= TAKEOVER_MS));
            self.unconfirmed += usize::from(stuck_ms >= TAKEOVER_MS && state.unconfirmed_survivor(record).is_some());
            let affected = match config.primary {
                _ if stuck_ms < TAKEOVER_MS => &mut self.degraded,
                Some(primary) if says(primary, |report| report.file_system_full) => &mut self.read_only,
                _ => &mut self.unserved,
            };
            return affected.add(record, revival(facts, record));
        };
        let working: Vec<DeviceId> = config.isr.iter().copied().filter(|id| observed.responds(state, *id)).collect();
        for device in working.iter().filter(|device| says(**device, |report| report.full)) {
            let is_overcommitted = says(*device, |report| report.capacity.is_overcommitted);
            self.overcommitted.extend(is_overcommitted.then_some(config.pg));
            if self.has_thin_volumes || is_overcommitted {
                self.full_devices.insert(*device);
                self.full.insert(config.pg);
            }
        }
        let copies = state.spread(working.iter().copied());
        let counted = || state.spread(working.iter().copied().filter(|device| state.is_counted(*device)));
        if copies >= usize::from(self.pool.copies) && counted() >= usize::from(self.pool.copies) {
            return;
        }
        let space = needs_target(state, observed, self.pool, record).then(|| self.space(facts, targets));
        self.without_space.extend(space.filter(|space| space.is_awaited_by(state, record)).map(|_| config.pg));
        // A pause does not hold back data with a single copy.
        let pause = self.pause().filter(|_| config.isr.len() > 1);
        let remedy = self.obstacle(facts, targets, record, primary).or(pause).unwrap_or(COPYING);
        if !self.is_rebuilt_later && matches!(remedy, Remedy::Start { .. } | Remedy::FixFlapping { .. }) {
            self.is_rebuilt_later = space.is_some_and(|space| space.has_target(state, record));
        }
        self.lacking.add(record, remedy);
        if copies < usize::from(self.demanded) {
            self.degraded.add(record, remedy);
        }
        let writers = || {
            state.spread(config.isr.iter().copied().filter(|id| working.contains(id) || facts.causes.is_unmanaged(*id)))
        };
        if copies < usize::from(self.pool.min_isr) && writers() < usize::from(self.pool.min_isr) {
            // With a flapping member, writes hang again soon after the copy is made.
            let flapping = record.members().filter_map(|device| facts.causes.flapping_repair_at(state, device)).min();
            self.read_only.add(record, flapping.filter(|_| remedy == COPYING).unwrap_or(remedy));
        }
    }

    /// What must happen before a group gets its next copy. `None`: the system makes it automatically.
    fn obstacle(
        &self,
        facts: &Facts<'a>,
        targets: &Targets<'a>,
        record: &PgRecord,
        primary: DeviceId,
    ) -> Option<Remedy> {
        let (state, causes) = (facts.state, &facts.causes);
        let cause = |device| {
            let own = causes.devices.get(&device).copied();
            own.or_else(|| causes.link(state, primary, device)).or_else(|| causes.flapping_repair_at(state, device))
        };
        let has_space = |device| !facts.survey.report(device).is_some_and(|report| report.copies_wait || report.full);
        if record.config.learners.iter().any(|device| cause(*device).is_none() && has_space(*device)) {
            return None;
        }
        if let Some(newer) =
            record.config.extra.kept.iter().find(|kept| kept.is_newer && record.config.learners.is_empty())
        {
            return Some(Remedy::DropKeptCopies { device: newer.device });
        }
        // A member that returns needs only the writes that it has missed. Nothing is rebuilt in place of one in maintenance.
        let returns = |device| match cause(device)? {
            COPYING if state.is_in_maintenance(device) => {
                Some(Remedy::EndMaintenance { sds: state.sds_of(device)?.id })
            }
            Remedy::ReplaceDisk { .. } | Remedy::Wait { .. } if !state.is_in_maintenance(device) => None,
            remedy => Some(remedy),
        };
        if let Some(remedy) = record.members().filter(|device| state.is_staying(*device)).filter_map(returns).min() {
            return Some(remedy);
        }
        let space = self.space(facts, targets);
        if space.has_target(state, record) || mutants::is_on(Mutant::WaitWithoutTarget) {
            return causes.link_to_all(state, &[primary], space.targets(state, record));
        }
        let working = || state.staying_isr(record).filter(|device| !causes.devices.contains_key(device));
        let taken = state.taken_by(working());
        let mut returning = targets.returns.get_or_init(|| self.returns(facts)).iter();
        Some(match returning.find(|own| taken.is_free(own.unit, own.zone)) {
            Some(own) => own.remedy,
            None if space.is_awaited_by(state, record) => self.more_space(),
            None => Remedy::AddServer { pool: self.pool.id },
        })
    }

    pub(crate) fn pause(&self) -> Option<Remedy> {
        self.pool.paused_until_s.map(|_| Remedy::ResumeRebuild { pool: self.pool.id })
    }

    fn space<'t>(&self, facts: &Facts<'a>, targets: &'t Targets<'a>) -> &'t CopySpace<'a> {
        targets.space.get_or_init(|| CopySpace::of(facts.view.observed, facts.survey, self.pool))
    }

    pub(crate) fn returns(&self, facts: &Facts<'_>) -> BTreeSet<Return> {
        let mut best = BTreeMap::new();
        for (row, sds) in facts.survey.in_pool(self.pool.id).filter_map(|row| Some((row, row.sds?))) {
            if let Some(remedy) = facts.causes.outage(row).filter(|remedy| *remedy != COPYING) {
                let Slot { unit, zone, .. } = Slot::on(sds, 0, self.pool.extra.zone_copies_max);
                best.entry((unit, zone)).and_modify(|known| *known = remedy.min(*known)).or_insert(remedy);
            }
        }
        best.into_iter().map(|((unit, zone), remedy)| Return { remedy, unit, zone }).collect()
    }

    /// The remedy for a pool that is short of space.
    pub(crate) fn more_space(&self) -> Remedy {
        self.space_for(self.room.used_bytes().max(self.data_bytes) / ADVISED_PERCENT * 100)
    }

    /// The devices that raise its capacity to so many bytes of data. An eighth more covers their journals and reserves.
    pub(crate) fn space_for(&self, wanted: u64) -> Remedy {
        let missing = wanted.saturating_sub(self.room.capacity_bytes).max(self.room.capacity_bytes / 10) / 8 * 9;
        Remedy::AddSpace {
            pool: self.pool.id,
            bytes: missing.saturating_mul(self.pool.copies.into()).max(ADVISED_BYTES_MIN),
        }
    }

    /// The remedies for a pool that is full or nearly so. New `space` helps only after data has moved to it, and data moves only while
    /// the pool has all its copies.
    pub(crate) fn relief(&self, facts: &Facts<'_>, space: Remedy) -> Vec<Remedy> {
        let outages = self.returns(facts).into_iter().map(|own| own.remedy);
        let obstacles = outages.chain(self.lacking.remedies.iter().copied()).chain(self.pause());
        let first = obstacles.filter(|remedy| !matches!(remedy, Remedy::AddSpace { .. } | Remedy::Wait { .. })).min();
        let even = fits(facts.state, self.pool, |device| !facts.causes.devices.contains_key(&device));
        let is_enough = self.without_space.is_empty() && self.data_bytes <= even / 100 * RELIEVED_PERCENT;
        match first {
            None if is_enough && self.will_rebalance(facts) => {
                vec![self.broken_link(facts).unwrap_or(Remedy::Wait { until: Condition::Rebalanced })]
            }
            None if is_enough && self.is_fullest_deleting(facts) => vec![Remedy::Wait { until: Condition::Deleted }],
            _ => first.into_iter().chain([space]).collect(),
        }
    }

    /// A slow device may still hold a removed volume that the others have deleted.
    fn is_fullest_deleting(&self, facts: &Facts<'_>) -> bool {
        let reports = facts.survey.in_pool(self.pool.id).filter_map(|row| row.report.zip(row.sds));
        let fullest = reports.min_by_key(|(report, _)| report.free_bytes);
        let last = fullest.and_then(|(_, sds)| facts.view.observed.heartbeat_record(sds.id));
        last.is_some_and(|last| last.heartbeat.extra.backlog.removal_layers > 0)
    }

    /// No data moves to the servers at the ends of a broken link.
    fn broken_link(&self, facts: &Facts<'_>) -> Option<Remedy> {
        let is_in_pool = |sds: SdsId| facts.state.devices.of(sds).any(|device| device.pool == self.pool.id);
        facts.causes.broken_links.iter().find(|(from, to)| is_in_pool(*from) || is_in_pool(*to)).copied().map(fix_link)
    }

    /// Also true before the first move, and between two moves.
    fn will_rebalance(&self, facts: &Facts<'_>) -> bool {
        let (state, observed) = (facts.state, facts.view.observed);
        let space = LazyCell::new(|| CopySpace::of(observed, facts.survey, self.pool));
        let may_receive =
            |device| observed.is_well(state, device) && !state.is_in_maintenance(device) && space.has_space(device);
        let is_relieved = |device: &DeviceId| local::relieves(observed, facts.survey, self.pool, *device);
        self.is_rebalancing
            || self.full_devices.iter().any(is_relieved)
            || self.lacking.groups.is_empty() && balance::has_move(state, self.pool, may_receive)
    }

    /// Uncompressed, not coded, and without reservations.
    fn written_bytes(&self) -> u64 {
        let saved = self.capacity.packed.saved_bytes() / u64::from(self.pool.copies);
        self.data_bytes.saturating_sub(self.capacity.reserved_bytes) + saved + self.saved_by_coding
    }

    /// The data in these groups, each byte counted once. Striped groups count as average ones.
    pub(crate) fn bytes_in(&self, groups: impl Iterator<Item = PgId>) -> u64 {
        self.part_of(self.written_bytes(), groups)
    }

    /// The same without coded data.
    pub(crate) fn mirrored_bytes_in(&self, groups: impl Iterator<Item = PgId>) -> u64 {
        self.part_of(self.written_bytes().saturating_sub(self.coded_bytes), groups)
    }

    fn part_of(&self, all_bytes: u64, groups: impl Iterator<Item = PgId>) -> u64 {
        let (local, striped): (Vec<_>, Vec<_>) = groups.partition(|pg| pg.is_local());
        let striped_bytes = all_bytes.saturating_sub(self.local.of_pool(self.pool.id).bytes);
        let bytes = u128::from(striped_bytes) * striped.len() as u128 / u128::from(self.pool.pg_count.max(1));
        let of_local = local.into_iter().map(|pg| u128::from(self.local.of_group(pg)));
        u64::try_from(bytes + of_local.sum::<u128>()).unwrap_or(u64::MAX)
    }

    pub(super) fn safety(&self) -> Safety {
        let stopped = [&self.unserved.groups, &self.read_only.groups, &self.full, &self.rows.unreadable.groups];
        if stopped.iter().any(|groups| !groups.is_empty()) || !self.rows.lost.is_empty() {
            Safety::Unavailable
        } else if self.degraded.groups.is_empty() && self.rows.degraded.groups.is_empty() && self.differences.is_empty()
        {
            Safety::Safe
        } else {
            Safety::AtRisk
        }
    }

    pub(super) fn assessment(&self) -> PoolAssessment {
        let lacking = &self.lacking.remedies | &self.rows.lacking.remedies;
        let mut needs = self.unserved.remedies.iter().chain(&lacking).copied();
        let needs = needs.find(|remedy| !matches!(remedy, Remedy::Wait { .. }));
        let mut own =
            PoolAssessment { pool: self.pool.id, data_bytes: self.written_bytes(), ..PoolAssessment::default() };
        let has_all_copies = |pg: &&PgId| !self.unserved.groups.contains(pg) && !self.degraded.groups.contains(pg);
        let short_of_shards = self.rows.degraded.groups.iter().filter(has_all_copies);
        let incomplete = self.unserved.groups.iter().chain(&self.degraded.groups).chain(short_of_shards).copied();
        own.incomplete_groups = incomplete.clone().count() as u64;
        own.incomplete_bytes = self.bytes_in(incomplete);
        own.is_copying = self.has_progress && (needs.is_none() || lacking.contains(&COPYING));
        own.copying_needs = needs.or(self.pause());
        (own.coding, own.failures_survived) = (self.coding, self.failures_survived);
        own
    }
}

/// What gives a group a working primary again.
fn revival(facts: &Facts<'_>, record: &PgRecord) -> Remedy {
    let cause = |devices: &[DeviceId]| devices.iter().filter_map(|id| facts.causes.devices.get(id)).min().copied();
    cause(&record.config.isr).unwrap_or_else(|| match record.config.isr[..] {
        // The operator should see all older copies before giving anything up.
        [device] if record.suspects.contains(&device) => {
            let start = cause(&record.config.learners).filter(|remedy| matches!(remedy, Remedy::Start { .. }));
            start.unwrap_or(Remedy::AcceptLoss { device })
        }
        _ => Remedy::Wait { until: Condition::FailedOver },
    })
}
