//! Placement groups that nobody serves, and the volumes that have a part in given groups.

use std::collections::BTreeSet;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{PgId, StoragePoolId};
use mdm_api::model::{StoragePool, Volume};
use mdm_api::placement::{CHUNK_BYTES, pg_index};

use crate::observed::Observed;
use crate::state::State;

/// A group without a primary is being taken over, up to here.
pub(crate) const TAKEOVER_MS: u64 = 3000;

/// Groups that nobody serves, and not only for the moment in which another server takes over.
pub(crate) fn unserved(state: &State, observed: &Observed, now: Nanos) -> BTreeSet<PgId> {
    let unled = state.pgs.unled().map(|record| record.config.pg);
    unled.filter(|pg| observed.unavailable_ms(*pg, now) >= TAKEOVER_MS).collect()
}

/// The volumes of which at least one chunk lies in one of the groups; those that are being removed are left out.
pub(crate) fn volumes_in<'a>(state: &'a State, groups: &'a BTreeSet<PgId>) -> impl Iterator<Item = &'a Volume> {
    let pools: BTreeSet<StoragePoolId> = groups.iter().map(|pg| pg.pool).collect();
    let pools: Vec<&StoragePool> = pools.iter().filter_map(|pool| state.storage_pools().get(pool)).collect();
    let volumes = (!pools.is_empty()).then(|| state.volumes().values()).into_iter().flatten();
    volumes.filter(move |volume| {
        let pool = pools.binary_search_by_key(&volume.pool, |pool| pool.id);
        pool.is_ok_and(|place| !volume.removing && has_part_in(volume, pools[place], groups))
    })
}

fn has_part_in(volume: &Volume, pool: &StoragePool, groups: &BTreeSet<PgId>) -> bool {
    // As many chunks as there are groups visit every group once.
    let chunks = volume.size_bytes.div_ceil(CHUNK_BYTES);
    let lies_in = |chunk| PgId { pool: pool.id, index: pg_index(volume.vtree, chunk, pool.pg_count) };
    chunks >= u64::from(pool.pg_count) || (0..chunks).any(|chunk| groups.contains(&lies_in(chunk)))
}

#[cfg(test)]
mod tests {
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
