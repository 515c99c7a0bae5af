//! Comparisons of copies with each other, and what operators do about copies that differ.
//!
//! Nothing is repaired by itself: each of the copies is what its checksums say, and only people can find out which one is right.

use std::collections::BTreeSet;

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::comparison::{Comparison, DIFFERENCES_MAX};
use mdm_api::error::ErrorCode;
use mdm_api::ids::{PgId, StoragePoolId};
use mdm_api::map::MapKey;

use super::{done, object, refuse};
use crate::replicated::state::State;

impl State {
    pub(super) fn verify_pool(&mut self, pool: &ObjectRef, at_s: u64) -> CommandResult {
        let id = self.find_pool(pool)?.id;
        self.compare(id, at_s);
        object(id.0)
    }

    /// Starts a comparison, or restarts one in progress, so that it covers everything written up to this request.
    pub(super) fn compare(&mut self, pool: StoragePoolId, at_s: u64) {
        let last = self.comparisons.get(&pool).map(|comparison| comparison.number);
        let Some(record) = self.pools.get_mut(&pool) else { return };
        record.comparing = Some(at_s.max(last.max(record.comparing).map_or(0, |last| last + 1)));
        self.touch(MapKey::StoragePool(pool));
    }

    pub(super) fn compared(&mut self, pool: StoragePoolId, comparison: &Comparison, at_s: u64) -> CommandResult {
        if let Some(record) = self.pools.get_mut(&pool).filter(|record| record.comparing == Some(comparison.number)) {
            record.comparing = None;
            let mut comparison = Comparison { ended_s: at_s, ..comparison.clone() };
            comparison.differences.truncate(DIFFERENCES_MAX);
            self.comparisons.insert(pool, comparison);
            self.touch(MapKey::StoragePool(pool));
        }
        done()
    }

    /// Takes a device out of the groups in which its copy differs, so that another one is made. Others must have what it has.
    pub(super) fn recopy_device(&mut self, device: &ObjectRef) -> CommandResult {
        let device = self.find_device(device)?;
        let (id, name) = (device.id, device.name.clone());
        let differences = self.comparisons.values().flat_map(|comparison| &comparison.differences);
        let of_it = differences.filter(|difference| difference.devices.0 == id || difference.devices.1 == id);
        let groups: BTreeSet<PgId> = of_it.map(|difference| difference.pg).collect();
        if groups.is_empty() {
            return refuse(
                ErrorCode::WrongState,
                format!("No copy on device '{name}' is known to differ from another one"),
                "compare the copies with `scli storage-pool verify`",
            );
        }
        let records = || groups.iter().filter_map(|pg| self.pgs.get(pg));
        let alone = records()
            .filter(|record| !record.config.isr.iter().any(|other| *other != id && self.can_lead(record, *other)));
        let alone = alone.count();
        if alone > 0 {
            return refuse(
                ErrorCode::WrongState,
                format!("Device '{name}' has the last good copy of {alone} of these placement groups"),
                "wait until their other copies are in sync: see `scli status`",
            );
        }
        let mut trial = self.clone();
        let mut leads = trial.leads();
        for pg in &groups {
            trial.force_out(*pg, id, &mut leads)?;
        }
        for comparison in trial.comparisons.values_mut() {
            comparison.differences.retain(|difference| difference.devices.0 != id && difference.devices.1 != id);
        }
        *self = trial;
        object(id.0)
    }
}

#[cfg(test)]
mod tests;
