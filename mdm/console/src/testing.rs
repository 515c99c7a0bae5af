//! A small system, and a user who looks at it.

use std::collections::BTreeMap;

use mdm_api::command::SystemView;
use mdm_api::control::Account;
use mdm_api::ids::MdmId;
use mdm_api::model::UserRole;
use serde_json::json;

use crate::{Answers, Seen, Typed};

/// Two servers, each with a disk called `disk1`, and a pool.
pub fn system() -> SystemView {
    let sds = |id: u64| {
        json!({
            "id": id, "name": format!("sds{id}"), "protection_domain": 9, "fault_set": null, "addresses": [], "incarnation": 1,
            "connected": true,
        })
    };
    let disk = |sds: u64| {
        let device = json!({
            "id": 10 + sds, "name": "disk1", "sds": sds, "pool": 8, "path": "/dev/sdb", "incarnation": 1, "open_count": 1,
            "opened_by": 1, "size_bytes": 1, "state": "Normal", "suspect": false, "error": null,
        });
        json!({ "device": device, "used_bytes": 0 })
    };
    let pool = json!({
        "pool": { "id": 8, "name": "pool1", "protection_domain": 9, "copies": 2, "min_isr": 1, "pg_count": 8, "placement_version": 1 },
        "capacity_bytes": 0, "used_bytes": 0, "healthy_pgs": 8, "degraded_pgs": 0, "dark_pgs": 0, "rebuild_chunks_left": 0,
    });
    let view = json!({
        "system": { "id": 1, "name": "dev" }, "revision": 1, "protection_domains": [], "fault_sets": [], "storage_pools": [pool],
        "sds": [sds(1), sds(2)], "devices": [disk(1), disk(2)], "sdcs": [], "volumes": [], "mappings": [],
        "cluster": { "system": 1, "name": "dev", "members": [], "leader": null, "answered_by": 3 },
    });
    serde_json::from_value(view).unwrap()
}

pub fn as_administrator<T>(view: &SystemView, look: impl FnOnce(&Seen<'_>) -> T) -> T {
    let (answers, query, consoles, account) =
        (Answers::default(), Typed::default(), BTreeMap::new(), Account::default());
    look(&Seen {
        view,
        role: UserRole::Administrator,
        account: &account,
        answers: &answers,
        query: &query,
        own: MdmId(3),
        consoles: &consoles,
        now_s: 0,
        random: 1,
    })
}
