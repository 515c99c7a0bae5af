//! A volume as `docker volume inspect` shows it.

use mdm_api::command::SystemView;
use mdm_api::model::{AccessMode, Volume};
pub use plugin_volumes::tools::Usage;
use serde_json::{Value, json};

use super::labels::{self, Spec};
use super::users;

/// Below this, a pool counts as full: a file system needs some space even to mount.
pub const POOL_SPARE_BYTES: u64 = 32 << 20;

/// A refusal, with what is wrong with the volume's storage if that may be the cause.
pub fn with_cause(view: &SystemView, name: &str, refusal: String) -> String {
    let Some(volume) = labels::Owner::Docker.find(view, name) else { return refusal };
    let pool = view.storage_pools.iter().find(|pool| pool.pool.id == volume.pool);
    match pool.filter(|pool| pool.room.is_some() && pool.free_for_data() < POOL_SPARE_BYTES && !volume.is_thick) {
        Some(pool) if pool.unavailable_pgs == 0 => format!(
            "{refusal}. Its storage pool {} is full, so its writes hang: add a disk, or remove a volume or snapshot that is \
             not mounted",
            pool.pool.name
        ),
        _ if view.unavailable_volumes.contains(&volume.id) => {
            format!("{refusal}. Parts of the volume are unavailable: see `scli status`")
        }
        _ => refusal,
    }
}

/// The `Status` of a volume.
pub fn status(view: &SystemView, volume: &Volume, usage: Option<Usage>, mounts: usize) -> Value {
    let spec = Spec::of(&volume.labels);
    let pool = view.storage_pools.iter().find(|pool| pool.pool.id == volume.pool);
    let domain =
        pool.and_then(|pool| view.protection_domains.iter().find(|domain| domain.id == pool.pool.protection_domain));
    let health = pool.map_or("unknown", |pool| match (pool.unavailable_pgs, pool.degraded_pgs) {
        (0, _) if view.unavailable_volumes.contains(&volume.id) => "unavailable in part",
        (0, 0) => "healthy",
        (0, _) => "degraded",
        _ => "unavailable in part",
    });
    let mapped = view.mappings.iter().filter(|mapping| mapping.volume == volume.id);
    let mapped: Vec<Value> = mapped
        .map(|mapping| {
            let client = view.sdcs.iter().find(|client| client.sdc.id == mapping.sdc);
            json!({
                "host": client.and_then(|c| c.sdc.name.clone()).unwrap_or_else(|| mapping.sdc.to_string()),
                "access": if mapping.access == AccessMode::ReadOnly { "read-only" } else { "read-write" },
                "reachable": client.is_some_and(|client| client.connected),
            })
        })
        .collect();
    let fill = view.file_system(volume.id).and_then(|known| known.fill.as_ref());
    json!({
        "id": volume.id.to_string(),
        "system-name": volume.name,
        "size-bytes": volume.size_bytes,
        "used-bytes": usage.map(|usage| usage.used_bytes).or(fill.map(|fill| fill.used_bytes)),
        "filesystem-bytes": usage.map(|usage| usage.size_bytes).or(fill.map(|fill| fill.size_bytes)),
        "inodes": fill.map(|fill| fill.inodes),
        "used-inodes": fill.map(|fill| fill.used_inodes),
        "max-size-bytes": volume.max_size_bytes(),
        "used-by": users::titles(view, volume.id, None),
        "fstype": spec.filesystem.name(),
        "state": spec.state.word(),
        "pool": pool.map(|pool| pool.pool.name.clone()),
        "protection-domain": domain.map(|domain| domain.name.clone()),
        "copies": pool.map(|pool| pool.pool.copies),
        "health": health,
        "mapped": mapped,
        "mounts-here": mounts,
        "read-only": spec.read_only,
        "shared": spec.shared,
        "access": if spec.is_share { "many" } else { "one" },
        "iops": spec.limits.iops,
        "bandwidth-bytes-per-s": spec.limits.bandwidth_bytes_per_s,
    })
}

/// Docker's volumes among all, with their names.
pub fn named(view: &SystemView) -> impl Iterator<Item = (&str, &Volume)> {
    let open = view.volumes.iter().filter(|volume| !volume.removing);
    open.filter_map(|volume| Some((volume.labels.get(labels::NAME)?.as_str(), volume)))
}
