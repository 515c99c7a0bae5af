//! Backup stores as rows.

use mdm_api::backup_store::{StoreCheck, StoreView};
use mdm_api::command::SystemView;
use mdm_api::ids::SdcId;
use serde_json::{Value, json};

use crate::rows::Row;

/// All named stores.
pub fn rows(view: &SystemView) -> Vec<Row> {
    let client = |id: &SdcId| json!(crate::rows::name_of_client(view, *id));
    let row = |store: &StoreView| {
        let Row(mut fields) = checked(&store.name, &store.check);
        let policies = view.policies.iter().filter(|own| own.policy.settings.store.as_ref() == Some(&store.name));
        fields.push(("clients", store.clients.iter().map(client).collect()));
        fields.push(("policies", policies.map(|own| json!(own.policy.name)).collect()));
        Row(fields)
    };
    view.extra.backup_stores.iter().map(row).collect()
}

/// What a check has found in a store.
pub fn checked(name: &str, check: &StoreCheck) -> Row {
    let contents = check.contents.as_ref();
    let problem = check.problem.as_ref().or(contents.and_then(|own| own.cleanup_problem.as_ref()));
    Row(vec![
        ("name", json!(name)),
        ("state", json!(check.state().word())),
        ("backups", json!(contents.map(|own| own.backups))),
        ("damaged", json!(contents.map(|own| own.damaged_count))),
        ("size_bytes", json!(contents.map(|own| own.size_bytes))),
        ("free_bytes", json!(check.free_bytes)),
        ("checked_s", json!(Some(check.checked_s).filter(|time_s| *time_s > 0))),
        ("problem", json!(problem)),
        ("counted_s", json!(contents.map(|own| own.counted_s))),
        ("damaged_backups", contents.map_or(Value::Array(Vec::new()), |own| json!(own.damaged))),
    ])
}
