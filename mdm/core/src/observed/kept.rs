//! What the leader knows of data that the system does not delete by itself (I46).

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::config::PgConfig;
use mdm_api::control::PeerRole;
use mdm_api::feature::Feature;
use mdm_api::ids::{DeviceId, PgId, VtreeId};

use crate::observed::Observed;
use crate::replicated::state::{PgRecord, State};

/// The groups whose primaries report lost blocks.
pub(crate) fn groups_with_lost_blocks(state: &State, observed: &Observed) -> BTreeSet<PgId> {
    observed
        .connected_records(state)
        .flat_map(|(_, last)| &last.heartbeat.extra.leftovers.damaged_groups)
        .copied()
        .collect()
}

/// True if some acknowledged writes are only in a copy that is set aside.
pub(crate) fn has_newer_copies(state: &State) -> bool {
    state.pgs.keepers().any(|device| state.pgs.keeping(device).any(|record| record.config.keeps_newer(device)))
}

/// True if a kept copy on the device may have data that the in-sync copies are known to lack.
pub(crate) fn is_needed(state: &State, observed: &Observed, device: DeviceId) -> bool {
    let damaged = groups_with_lost_blocks(state, observed);
    let mut configs = state.pgs.keeping(device).map(|record| &record.config);
    configs.any(|config| config.keeps_newer(device) || damaged.contains(&config.pg))
        || state
            .pgs
            .with_shards_on(device)
            .any(|record| damaged.contains(&record.config.pg) && keeps_shards(&record.config, device))
}

fn keeps_shards(config: &PgConfig, device: DeviceId) -> bool {
    config.positions().any(|(_, position)| position.kept.contains(&device))
}

/// True if the kept copies of an emptied device still hold up its removal. Those of an absent device are never checked,
/// and nothing erases them.
pub(crate) fn holds_up_removal(state: &State, observed: &Observed, device: DeviceId) -> bool {
    let will_be_checked = |record: &PgRecord| {
        let server = record.config.primary.and_then(|primary| state.sds_of(primary));
        !server.is_some_and(|sds| observed.versions.lacks(PeerRole::Sds(sds.id), Feature::KeptCopies))
    };
    let has_kept_shards = state.pgs.with_shards_on(device).next().is_some();
    is_needed(state, observed, device)
        || observed.responds(state, device) && (has_kept_shards || state.pgs.keeping(device).any(will_be_checked))
}

/// The trees that have no volume and may be somebody's data, with their bytes.
pub(crate) fn orphans(state: &State, observed: &Observed) -> BTreeMap<VtreeId, u64> {
    let mut orphans: BTreeMap<VtreeId, u64> = BTreeMap::new();
    for (vtree, bytes) in
        observed.connected_records(state).flat_map(|(_, last)| &last.heartbeat.extra.leftovers.orphans)
    {
        orphans.entry(*vtree).and_modify(|sum| *sum = sum.saturating_add(*bytes)).or_insert(*bytes);
    }
    orphans.retain(|vtree, _| state.rescue_notes().is_none_or(|notes| !notes.freed_trees.contains(vtree)));
    orphans
}
