//! How much space the trash holds. Commands count it as free, because the trash gives way when a pool fills up.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::VolumeUse;
use mdm_api::ids::VolumeId;
use mdm_api::model::StoragePool;

use crate::observed::survey::Survey;
use crate::observed::volume_use::volume_use;
use crate::observed::{Observed, capacity, room};
use crate::replicated::state::State;

/// The entry of a volume in a result of [`volume_use`].
pub(crate) fn use_of(uses: &[VolumeUse], id: VolumeId) -> VolumeUse {
    uses.binary_search_by_key(&id, |own| own.volume).map(|place| uses[place]).unwrap_or_default()
}

/// What the deletion of a pool's trash frees at least, counted once.
pub(crate) fn trash_bytes(state: &State, observed: &Observed, survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    let trash = Vec::from_iter(state.volumes.trash().map(|(volume, _)| volume).filter(|own| own.pool == pool.id));
    if trash.is_empty() {
        return 0;
    }
    let uses = volume_use(state, observed);
    let living = BTreeSet::from_iter(state.volumes.listed().map(|volume| volume.vtree));
    let mut by_tree = BTreeMap::new();
    for volume in trash {
        let used = use_of(&uses, volume.id);
        let bytes = by_tree.entry(volume.vtree).or_insert(0);
        *bytes = if living.contains(&volume.vtree) { *bytes + used.own_bytes } else { used.tree_bytes };
    }
    // The figures of volumes do not know of compression or erasure coding, and are older than those of devices.
    let saved = capacity::of_pool(state, survey, pool).packed.saved_bytes() / u64::from(pool.copies);
    let saved = saved + room::saved_by_coding(survey, pool);
    by_tree.values().sum::<u64>().saturating_sub(saved).min(room::data_bytes(survey, pool))
}

/// [`room::data_bytes`] without the trash.
pub(crate) fn lasting_bytes(state: &State, observed: &Observed, survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    room::data_bytes(survey, pool) - trash_bytes(state, observed, survey, pool)
}
