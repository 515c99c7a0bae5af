//! How full the devices of a pool will be once the copies under way have moved. Local groups are placed by this.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::config::PgConfig;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::model::StoragePool;
use mdm_api::space::{UNIT_BYTES, Use};

use super::{scaled, usable_bytes, used_bytes};
use crate::observed::Observed;
use crate::observed::survey::Survey;
use crate::replicated::limits::LOCAL_COPIES_MAX;
use crate::replicated::placement::{Slot, Taken, ZoneLimit, greatest};
use crate::replicated::state::FaultUnit;

/// One percentage point of a fill.
pub(crate) const POINT: u64 = 1 << 24;
/// In a pool that is fuller than the limit for local copies, they may stay this far above its mean.
const ABOVE_MEAN: u64 = 2 * POINT;
/// A copy that follows its user must leave its device this far below that limit. The gap keeps it from going back and forth.
const FOLLOWING_GAP: u64 = 5 * POINT;

struct Level {
    unit: FaultUnit,
    zone: Option<ZoneLimit>,
    size_bytes: u64,
    /// What it holds now, and the same part of its size as it has used of its space or its chunk table, whichever is more.
    used_bytes: u64,
    taken_bytes: u64,
    /// The bytes of local copies that are coming and going.
    incoming: u64,
    outgoing: u64,
    /// See [`Use::LocalCopy`].
    limit_bytes: u64,
    /// Its groups, and how many its journal can hold.
    groups: u64,
    groups_max: u64,
}

impl Level {
    fn limit(&self) -> u64 {
        scaled(self.limit_bytes, 100 * POINT, self.size_bytes)
    }

    fn fill_with(&self, added: u64) -> u64 {
        // A copy that leaves frees records in proportion to its bytes.
        let left = self.taken_bytes - scaled(self.taken_bytes, self.outgoing.min(self.used_bytes), self.used_bytes);
        scaled(left.saturating_add(self.incoming).saturating_add(added), 100 * POINT, self.size_bytes)
    }
}

/// The devices of a pool that placement may use.
pub(crate) struct Levels {
    all: BTreeMap<DeviceId, Level>,
    /// Of those that work and are not being evacuated. Where copies cannot change their zone, each zone has its own.
    means: BTreeMap<Option<ZoneLimit>, u64>,
    /// The copies of local groups in each fault unit.
    local_copies: BTreeMap<FaultUnit, u64>,
}

impl Levels {
    pub(crate) fn of(observed: &Observed, survey: &Survey<'_>, pool: &StoragePool) -> Self {
        let (state, local) = (survey.state(), &observed.local);
        let (rows, slots): (Vec<_>, Vec<Slot>) =
            survey.in_pool(pool.id).filter_map(|row| Some((row, row.slot?))).unzip();
        let (mut all, mut sums) = (BTreeMap::new(), BTreeMap::<_, (u64, u64)>::new());
        let zones = BTreeSet::from_iter(slots.iter().filter_map(|slot| slot.zone));
        let are_zones_apart =
            zones.iter().map(|zone| usize::from(zone.copies_max)).sum::<usize>() == pool.copies.into();
        let mut local_copies = BTreeMap::new();
        for ((row, slot), limit_bytes) in rows.into_iter().zip(&slots).zip(usable_bytes(&slots, pool, Use::LocalCopy)) {
            let used_bytes = used_bytes(row).unwrap_or_default();
            let of_table = row.report.map_or(0, |report| slot.weight / 100 * report.places_percent.min(100));
            // Retired copies go within seconds. Where writes are about to hang, that is not counted on.
            let is_short = row.report.is_some_and(|report| report.nearly_full);
            let retired = state.pgs.kept_local(row.id, pool.id).filter(|_| !is_short);
            let level = Level {
                unit: slot.unit,
                zone: slot.zone,
                size_bytes: slot.weight,
                used_bytes,
                taken_bytes: used_bytes.max(of_table),
                incoming: 0,
                outgoing: retired.map(|pg| local.of_group(pg)).sum(),
                // Local groups can bring a device more primaries to keep space for than striped ones do.
                limit_bytes: limit_bytes
                    .min(Use::LocalCopy.used_bytes(slot.weight, row.copies.min(slots.len() as u64))),
                groups: row.copies + row.kept,
                groups_max: observed.groups_max(row.device, slot.weight),
            };
            if row.is_fit && !state.is_evacuated(row.id) {
                let (taken, size) = sums.entry(slot.zone.filter(|_| are_zones_apart)).or_default();
                (*taken, *size) = (taken.saturating_add(level.taken_bytes), size.saturating_add(slot.weight));
            }
            all.insert(row.id, level);
            *local_copies.entry(slot.unit).or_default() += row.copies - row.striped.all;
        }
        for record in state.pgs.busy_within(PgId::local(pool.id)) {
            let bytes = local.of_group(record.config.pg);
            for device in &record.new_copies {
                all.entry(*device).and_modify(|level| level.incoming += bytes);
            }
            if let Some(plan) = record.replacing {
                all.entry(plan.from).and_modify(|level| level.outgoing += bytes);
            }
        }
        let means = sums.into_iter().map(|(zone, (taken, size))| (zone, scaled(taken, 100 * POINT, size))).collect();
        Self { all, means, local_copies }
    }

    /// The mean fill of the devices that can take this one's copies.
    pub(crate) fn mean(&self, device: DeviceId) -> u64 {
        let of_zone = self.all.get(&device).and_then(|level| self.means.get(&level.zone));
        of_zone.or(self.means.get(&None)).copied().unwrap_or(0)
    }

    pub(crate) fn devices(&self) -> impl Iterator<Item = DeviceId> {
        self.all.keys().copied()
    }

    /// How full a device will be with so many more bytes, in [`POINT`]s. One that placement may not use is full.
    pub(crate) fn fill_with(&self, device: DeviceId, added: u64) -> u64 {
        self.all.get(&device).map_or(u64::MAX, |level| level.fill_with(added))
    }

    /// The fill above which a device gives local copies away.
    pub(crate) fn ceiling(&self, device: DeviceId) -> u64 {
        self.all.get(&device).map_or(0, Level::limit).max(self.mean(device) + ABOVE_MEAN)
    }

    /// True if a copy of a group of so many bytes may follow its user to a device. That needs space to spare, and a place in the budget.
    pub(crate) fn is_spacious(&self, device: DeviceId, group: &PgConfig, bytes: u64) -> bool {
        let bytes = group.isr.iter().map(|member| self.weight_on(*member, bytes)).max().unwrap_or(bytes);
        self.all.get(&device).is_some_and(|level| {
            level.fill_with(bytes).saturating_add(FOLLOWING_GAP) <= level.limit()
                && level.groups < level.groups_max
                && self.local_copies[&level.unit] < LOCAL_COPIES_MAX as u64
        })
    }

    /// What so many of a device's bytes add to its fill. That is more than the bytes where the chunk table is fuller than the space.
    pub(crate) fn weight_on(&self, device: DeviceId, bytes: u64) -> u64 {
        let weigh = |level: &Level| scaled(level.taken_bytes, bytes.min(level.used_bytes), level.used_bytes);
        self.all.get(&device).map_or(0, weigh).max(bytes)
    }

    /// The bytes of local copies that are on their way to a device.
    pub(crate) fn incoming(&self, device: DeviceId) -> u64 {
        self.all.get(&device).map_or(0, |level| level.incoming)
    }

    /// True if local copies with data are leaving a device.
    pub(crate) fn has_outgoing(&self, device: DeviceId) -> bool {
        self.all.get(&device).is_some_and(|level| level.outgoing > 0)
    }

    /// Of the devices in free places that `may` and whose journals can hold one more group, the emptiest. Each group counts as one
    /// unit more than it has, so that empty ones spread too.
    pub(crate) fn emptiest(&self, taken: &Taken, may: impl Fn(DeviceId) -> bool) -> Option<DeviceId> {
        let free = self
            .all
            .iter()
            .filter(|(_, level)| taken.is_free(level.unit, level.zone) && level.groups < level.groups_max);
        let ranked = free.map(|(device, level)| (Reverse(level.fill_with(level.groups * UNIT_BYTES)), *device));
        greatest(ranked, may).map(|(_, device)| device)
    }

    /// Counts in a copy that was just planned.
    pub(crate) fn add(&mut self, device: DeviceId, bytes: u64) {
        self.all
            .entry(device)
            .and_modify(|level| (level.incoming, level.groups) = (level.incoming + bytes, level.groups + 1));
    }

    /// Counts out a copy that is to leave.
    pub(crate) fn remove(&mut self, device: DeviceId, bytes: u64) {
        self.all.entry(device).and_modify(|level| level.outgoing += bytes);
    }
}
