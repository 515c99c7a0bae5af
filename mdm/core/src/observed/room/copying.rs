//! Which devices of a pool have space for one more copy of a group, and which groups find none.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::DeviceId;
use mdm_api::model::StoragePool;
use mdm_api::space::Use;

use super::{copy_bytes, usable_bytes, used_bytes};
use crate::observed::Observed;
use crate::observed::survey::Survey;
use crate::replicated::placement::Slot;
use crate::replicated::state::{FaultUnit, PgRecord, State};

/// The space that is left for new copies, after those in progress.
pub(crate) struct CopySpace {
    /// What a copy of an average group takes.
    pub(crate) group_bytes: u64,
    /// Bytes below the limit for copies. Devices beyond it are left out.
    left: BTreeMap<DeviceId, u64>,
    /// Fault units with a device that works, and those where such a device has space.
    working: BTreeSet<FaultUnit>,
    with_space: BTreeSet<FaultUnit>,
}

impl CopySpace {
    pub(crate) fn of(observed: &Observed, survey: &Survey<'_>, pool: &StoragePool) -> Self {
        let group_bytes = copy_bytes(survey, pool).div_ceil(pool.pg_count.max(1).into());
        let mut space =
            Self { group_bytes, left: BTreeMap::new(), working: BTreeSet::new(), with_space: BTreeSet::new() };
        let (rows, slots): (Vec<_>, Vec<Slot>) =
            survey.in_pool(pool.id).filter_map(|row| Some((row, row.slot?))).unzip();
        for ((row, slot), usable) in rows.into_iter().zip(&slots).zip(usable_bytes(&slots, pool, Use::Copy)) {
            let taken = used_bytes(row).unwrap_or_default().saturating_add(row.new_copies.saturating_mul(group_bytes));
            if let Some(left) = usable.checked_sub(taken)
                && !row.report.is_some_and(|report| report.full || report.nearly_full || report.copies_wait)
            {
                space.left.insert(row.id, left);
            }
            let is_in_service = row.is_fit && row.sds.is_some_and(|sds| sds.maintenance.is_none());
            if is_in_service && !observed.stalled().contains_key(&row.id) {
                space.working.insert(slot.unit);
                space.with_space.extend(space.has_space(row.id).then_some(slot.unit));
            }
        }
        space
    }

    /// True if one more copy fits on the device.
    pub(crate) fn has_space(&self, device: DeviceId) -> bool {
        self.left.get(&device).is_some_and(|left| *left >= self.group_bytes)
    }

    /// Counts in a copy that was just planned.
    pub(crate) fn take(&mut self, device: DeviceId) {
        if let Some(left) = self.left.get_mut(&device) {
            *left = left.saturating_sub(self.group_bytes);
        }
    }

    /// True if only a lack of space keeps a group that [needs a target](needs_target) from getting one.
    pub(crate) fn is_awaited_by(&self, state: &State, record: &PgRecord) -> bool {
        has_free_unit(&self.working, state, record) && !self.has_target(state, record)
    }

    /// True if a device could take the group's next copy now.
    pub(crate) fn has_target(&self, state: &State, record: &PgRecord) -> bool {
        has_free_unit(&self.with_space, state, record)
    }

    /// The fault units of these devices.
    pub(crate) fn targets<'s>(&'s self, state: &'s State, record: &'s PgRecord) -> impl Iterator<Item = FaultUnit> {
        free_units(&self.with_space, state, record)
    }
}

fn free_units<'s>(
    units: &'s BTreeSet<FaultUnit>,
    state: &'s State,
    record: &'s PgRecord,
) -> impl Iterator<Item = FaultUnit> {
    units.iter().copied().filter(|unit| state.staying_isr(record).all(|device| state.fault_unit(device) != Some(*unit)))
}

fn has_free_unit(units: &BTreeSet<FaultUnit>, state: &State, record: &PgRecord) -> bool {
    free_units(units, state, record).next().is_some()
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
