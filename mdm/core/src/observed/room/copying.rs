//! Which devices of a pool have space for one more copy of a group, and which groups find none.

use std::collections::BTreeMap;

use mdm_api::ids::{DeviceId, PgId};
use mdm_api::model::StoragePool;
use mdm_api::space::Use;

use super::{Levels, striped_bytes, usable_bytes, used_bytes};
use crate::observed::Observed;
use crate::observed::local::LocalBytes;
use crate::observed::survey::{Row, Survey};
use crate::replicated::placement::{Slot, ZoneLimit};
use crate::replicated::state::{FaultUnit, PgRecord, State};

/// Copies that break the rule for zones fill a device to at most this level, so that its zone stays writable.
const CROWDING_PERCENT: u64 = 75;

/// The space that is left for new copies, after those in progress.
pub(crate) struct CopySpace<'a> {
    /// What a copy of an average striped group takes.
    pub(crate) group_bytes: u64,
    local: &'a LocalBytes,
    /// `None` in a pool without local groups.
    levels: Option<Levels>,
    /// Bytes below the limit for copies. Devices beyond it are left out.
    left: BTreeMap<DeviceId, u64>,
    /// The part of these bytes that lies above [`CROWDING_PERCENT`]. Empty unless the pool follows the rule for zones.
    margins: BTreeMap<DeviceId, u64>,
    /// Fault units with a device that works, each with the most that is left on such a device.
    working: BTreeMap<(FaultUnit, Option<ZoneLimit>), Option<u64>>,
}

impl<'a> CopySpace<'a> {
    pub(crate) fn of(observed: &'a Observed, survey: &Survey<'_>, pool: &StoragePool) -> Self {
        let group_bytes = striped_bytes(survey, pool).div_ceil(pool.pg_count.max(1).into());
        let levels = (survey.state().pgs.local_count(pool.id) > 0).then(|| Levels::of(observed, survey, pool));
        let (left, margins, working) = Default::default();
        let mut space = Self { group_bytes, local: &observed.local, levels, left, margins, working };
        let (rows, slots): (Vec<&Row<'_>>, Vec<Slot>) =
            survey.in_pool(pool.id).filter_map(|row| Some((row, row.slot?))).unzip();
        for ((row, slot), usable) in rows.into_iter().zip(&slots).zip(usable_bytes(&slots, pool, Use::Copy)) {
            let local = space.levels.as_ref().map_or(0, |levels| levels.incoming(row.id));
            let coming = row.striped.new.saturating_mul(group_bytes).saturating_add(local);
            if let Some(left) = usable.checked_sub(used_bytes(row).unwrap_or_default().saturating_add(coming))
                && !row.report.is_some_and(|report| report.full || report.nearly_full || report.copies_wait)
            {
                space.left.insert(row.id, left);
                let margin = usable.saturating_sub(slot.weight / 100 * CROWDING_PERCENT);
                space.margins.extend(slot.zone.map(|_| (row.id, margin)));
            }
            let is_in_service = row.is_fit && row.sds.is_some_and(|sds| sds.maintenance.is_none());
            if is_in_service && !observed.stalled().contains_key(&row.id) {
                let most = space.working.entry((slot.unit, slot.zone)).or_default();
                *most = space.left.get(&row.id).copied().max(*most);
            }
        }
        space
    }

    /// What one copy of a group takes.
    pub(crate) fn bytes_of(&self, pg: PgId) -> u64 {
        if pg.is_local() { self.local.of_group(pg) } else { self.group_bytes }
    }

    /// True if one more copy of a striped group fits on the device.
    pub(crate) fn has_space(&self, device: DeviceId) -> bool {
        self.left.get(&device).is_some_and(|left| *left >= self.group_bytes)
    }

    /// True if a copy of this group fits on the device.
    pub(crate) fn fits(&self, pg: PgId, device: DeviceId) -> bool {
        self.left.get(&device).is_some_and(|left| *left >= self.bytes_of(pg))
    }

    /// The same for a copy that its zone holds in place of another zone.
    pub(crate) fn fits_with_margin(&self, pg: PgId, device: DeviceId) -> bool {
        let known = self.left.get(&device).zip(self.margins.get(&device));
        known.is_some_and(|(left, margin)| *left >= self.bytes_of(pg).saturating_add(*margin))
    }

    /// Counts in a copy that was just planned.
    pub(crate) fn take(&mut self, pg: PgId, device: DeviceId) {
        let bytes = self.bytes_of(pg);
        if let Some(left) = self.left.get_mut(&device) {
            *left = left.saturating_sub(bytes);
        }
        self.levels.iter_mut().for_each(|levels| levels.add(device, bytes));
    }

    /// The same for a copy that takes the place of another one.
    pub(crate) fn take_move(&mut self, pg: PgId, from: DeviceId, to: DeviceId) {
        let bytes = self.bytes_of(pg);
        self.take(pg, to);
        self.levels.iter_mut().for_each(|levels| levels.remove(from, bytes));
    }

    /// `None` in a pool without local groups.
    pub(crate) fn levels(&self) -> Option<&Levels> {
        self.levels.as_ref()
    }

    /// True if only a lack of space keeps a group that [needs a target](needs_target) from getting one.
    pub(crate) fn is_awaited_by(&self, state: &State, record: &PgRecord) -> bool {
        let taken = state.taken_by(state.staying_isr(record));
        self.working.keys().any(|(unit, zone)| taken.is_free(*unit, *zone)) && !self.has_target(state, record)
    }

    /// True if a device could take the group's next copy now.
    pub(crate) fn has_target(&self, state: &State, record: &PgRecord) -> bool {
        self.targets(state, record).next().is_some()
    }

    /// The fault units of these devices.
    pub(crate) fn targets<'s>(&'s self, state: &'s State, record: &'s PgRecord) -> impl Iterator<Item = FaultUnit> {
        let (bytes, taken) = (self.bytes_of(record.config.pg), state.taken_by(state.staying_isr(record)));
        let with_space = self.working.iter().filter(move |(_, most)| **most >= Some(bytes)).map(|(place, _)| *place);
        with_space.filter(move |(unit, zone)| taken.is_free(*unit, *zone)).map(|(unit, _)| unit)
    }
}

/// True if the group lacks a copy, and none is being made. Ask this first: a [`CopySpace`] takes a pass over all devices.
pub(crate) fn needs_target(state: &State, observed: &Observed, pool: &StoragePool, record: &PgRecord) -> bool {
    let has_stopped = |device| observed.report(state, device).is_some_and(|report| report.copies_wait);
    let is_coming = |device: &DeviceId| {
        observed.is_well(state, *device) && !has_stopped(*device) || state.is_in_maintenance(*device)
    };
    record.config.primary.is_some()
        && !record.config.learners.iter().any(is_coming)
        && state.spread(state.counted_isr(record)) < usize::from(pool.copies)
}

#[cfg(test)]
mod tests;
