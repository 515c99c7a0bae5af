//! Remedies in JSON, and as the thing that copying waits for.

use mdm_api::command::SystemView;
use mdm_api::control::PeerRole;
use mdm_api::ids::StoragePoolId;
use mdm_api::remedy::Remedy;
use serde_json::{Value, json};

/// The remedies of the alert at this place in the list.
pub fn json(view: &SystemView, alert: usize) -> Value {
    view.remedies(alert).iter().map(|remedy| json!(remedy.shown())).collect()
}

/// The end of the sentence "The copies wait for".
pub(crate) fn awaited(view: &SystemView, remedy: Remedy) -> String {
    let name = |daemon| {
        let server = view.sds.iter().find(|sds| PeerRole::Sds(sds.id) == daemon);
        server.map_or("the metadata managers".to_owned(), |sds| format!("SDS {}", sds.name))
    };
    let zones = &view.system.zones;
    match remedy {
        Remedy::Start { daemon } | Remedy::Rejoin { daemon } => name(daemon),
        Remedy::StartZone { zone } => format!("zone {}", zones.name(zone)),
        Remedy::FixZoneLink { from, to } => format!("the link between {} and {}", zones.name(from), zones.name(to)),
        Remedy::EndZoneMaintenance { zone } => format!("the end of the maintenance of zone {}", zones.name(zone)),
        Remedy::FixLink { from, to } => format!("the link between {} and {}", name(from), name(to)),
        Remedy::FixFlapping { sds } => format!("a steady link of {}", name(PeerRole::Sds(sds))),
        Remedy::EndMaintenance { sds } => format!("the end of the maintenance of {}", name(PeerRole::Sds(sds))),
        Remedy::ResumeRebuild { .. } => "the end of the pause".to_owned(),
        Remedy::FreeFileSystem { .. } | Remedy::AddSpace { .. } => "space".to_owned(),
        Remedy::RepairDisk { .. } | Remedy::ReplaceDisk { .. } => "a working disk".to_owned(),
        Remedy::AddServer { pool } if has_fault_sets(view, pool) => "a device in another fault set".to_owned(),
        Remedy::AddServer { .. } => "a device on another server".to_owned(),
        _ => "an operator".to_owned(),
    }
}

fn has_fault_sets(view: &SystemView, pool: StoragePoolId) -> bool {
    let is_in_pool = |sds| view.devices.iter().any(|one| one.device.sds == sds && one.device.pool == pool);
    view.sds.iter().any(|sds| sds.fault_set.is_some() && is_in_pool(sds.id))
}
