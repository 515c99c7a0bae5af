//! An assessment for managers before release 0.3.0, which send only alerts and counts. It is needed during an upgrade.

use mdm_api::assessment::{Assessment, Impact, PoolAssessment, Safety};
use mdm_api::command::{StoragePoolView, SystemView};

pub(super) fn assessment(view: &SystemView) -> Assessment {
    let has = |codes: &[&str]| view.alerts.iter().any(|alert| codes.contains(&alert.code.as_str()));
    let pool = |pool: &StoragePoolView| {
        let data_in = |groups| pool.used_by(groups) / u64::from(pool.pool.copies.max(1));
        let incomplete = pool.degraded_pgs + pool.unavailable_pgs;
        let mut own = PoolAssessment::default();
        (own.pool, own.data_bytes) = (pool.pool.id, data_in(pool.healthy_pgs + incomplete));
        if has(&super::ABOUT_COPIES) {
            (own.incomplete_groups, own.incomplete_bytes) = (incomplete.into(), data_in(incomplete));
        }
        own.is_copying = pool.rebuild_remaining_s.is_some();
        own
    };
    let mut found = Assessment::default();
    if has(&["groups_not_served", "pool_full", "blocks_lost"]) {
        found.safety = Safety::Unavailable;
    } else if has(&["groups_degraded", "copies_differ"]) {
        found.safety = Safety::AtRisk;
    }
    found.volumes = view.unavailable_volumes.iter().map(|volume| (*volume, Impact::Hangs)).collect();
    found.pools = view.storage_pools.iter().map(pool).collect();
    found
}
