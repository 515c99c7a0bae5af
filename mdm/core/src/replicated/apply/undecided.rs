//! Pools that decide their number of copies when they get their first volume.
//!
//! Until then the record has the number that the pool would get now. So lists, capacities and all checks of the first volume see what
//! will hold for it.

use std::collections::BTreeSet;

use mdm_api::copies::default_copies;
use mdm_api::ids::StoragePoolId;
use mdm_api::map::MapKey;
use mdm_api::model::DeviceState;

use crate::replicated::state::{FaultUnit, State};

impl State {
    /// A device counts also while it is being added, has failed or is offline: a passing state must not cost a copy for good.
    /// One that only waits for its erasure is as good as gone.
    pub(super) fn units_with_devices(&self, pool: StoragePoolId) -> usize {
        let own = self.devices_with_servers().filter(|(device, _)| device.pool == pool);
        let own = own
            .filter(|(device, _)| device.state != DeviceState::Removing || self.devices[&device.id].erasure.is_none());
        own.filter_map(|(_, sds)| sds.map(FaultUnit::of)).collect::<BTreeSet<_>>().len()
    }

    /// To be called when the devices of a pool or their fault units have changed.
    pub(super) fn follow_fault_units(&mut self, pool: StoragePoolId) {
        if self.pools.get(&pool).is_some_and(|pool| pool.undecided.is_some()) {
            self.set_open_copies(pool, default_copies(self.units_with_devices(pool)));
        }
    }

    /// The pool keeps its present number from now on.
    pub(super) fn fix_copies(&mut self, pool: StoragePoolId) {
        if self.pools.get_mut(&pool).and_then(|pool| pool.undecided.take()).is_some() {
            self.touch(MapKey::StoragePool(pool));
        }
    }

    /// A pool that is yet to decide keeps this number from now on.
    pub(super) fn fix_copies_at(&mut self, pool: StoragePoolId, copies: u8) {
        self.set_open_copies(pool, copies);
        self.fix_copies(pool);
    }

    fn set_open_copies(&mut self, id: StoragePoolId, copies: u8) {
        let changed = self.pools.get(&id).filter(|pool| pool.copies != copies);
        let Some(undecided) = changed.and_then(|pool| pool.undecided) else { return };
        // A rescue can bring back volumes that are newer than the record of their pool.
        if self.volumes.values().any(|volume| volume.pool == id) {
            return self.fix_copies(id);
        }
        // A large pool keeps the groups that were made for a first volume which was then refused.
        self.discard_table(id);
        let min_isr = self.min_isr_for(copies, undecided.min_isr).expect("1 and 2 in sync suit any number of copies");
        self.pools.entry(id).and_modify(|pool| (pool.copies, pool.min_isr) = (copies, min_isr));
        self.touch(MapKey::StoragePool(id));
    }
}

#[cfg(test)]
mod tests;
