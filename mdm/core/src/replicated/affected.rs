//! The volumes that have a part in given groups, and the devices that a command removes.

use std::collections::BTreeSet;

use mdm_api::command::AdminCommand as Admin;
use mdm_api::ids::DeviceId;
use mdm_api::ids::{PgId, StoragePoolId};
use mdm_api::layout::Layout;
use mdm_api::model::{StoragePool, Volume};

use crate::replicated::state::State;

/// The volumes of which at least one chunk lies in one of the groups; those that are being removed are left out.
pub(crate) fn volumes_in<'a>(state: &'a State, groups: &'a BTreeSet<PgId>) -> impl Iterator<Item = &'a Volume> {
    let pools: BTreeSet<StoragePoolId> = groups.iter().map(|pg| pg.pool).collect();
    let pools: Vec<&StoragePool> = pools.iter().filter_map(|pool| state.storage_pools().get(pool)).collect();
    let volumes = (!pools.is_empty()).then(|| state.volumes().values()).into_iter().flatten();
    volumes.filter(move |volume| {
        let pool = pools.binary_search_by_key(&volume.pool, |pool| pool.id);
        pool.is_ok_and(|place| !volume.is_removed() && has_part_in(volume, pools[place], groups))
    })
}

pub(crate) fn has_part_in(volume: &Volume, pool: &StoragePool, groups: &BTreeSet<PgId>) -> bool {
    Layout::of(pool, volume).is_none_or(|layout| layout.uses_any(volume.size_bytes, groups))
}

/// The devices that a command removes, by force or not.
pub(crate) fn devices_removed(state: &State, command: &Admin, by_force: bool) -> BTreeSet<DeviceId> {
    match command {
        Admin::RemoveDevice { device, force, .. } if *force == by_force => {
            state.find_device(device).iter().map(|device| device.id).collect()
        }
        Admin::RemoveSds { sds, force, .. } if *force == by_force => {
            let sds = state.find_sds(sds).map(|sds| sds.id);
            state.devices().values().filter(|device| Ok(device.sds) == sds).map(|device| device.id).collect()
        }
        _ => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::placement::pg_index;

    use super::*;
    use crate::testing::{GIB, World};

    #[test]
    fn a_small_volume_suffers_only_with_the_groups_that_it_uses() {
        let mut world = World::new(2, 1, 2, 64);
        let (small, large) = (world.add_volume("small", 3 << 20), world.add_volume("large", GIB));
        let state = &world.state;
        let vtree = state.volumes()[&small].vtree;
        for pg in world.pg_ids() {
            let groups = BTreeSet::from([pg]);
            let found: Vec<_> = volumes_in(state, &groups).map(|volume| volume.id).collect();
            let is_used = (0..3).any(|chunk| pg_index(vtree, chunk, 64) == pg.index);
            assert_eq!(found, if is_used { vec![small, large] } else { vec![large] }, "{pg}");
        }
        assert_eq!(volumes_in(state, &BTreeSet::new()).count(), 0);
    }
}
