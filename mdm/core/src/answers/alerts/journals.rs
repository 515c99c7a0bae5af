//! Pools with more placement groups than the journals of their devices can hold.

use mdm_api::command::{Alert, Severity};
use mdm_api::model::StoragePool;

use super::alert;
use super::remedies::device_title;
use crate::answers::assessment::Facts;

pub(super) fn check(facts: &Facts<'_>, pool: &StoragePool) -> Option<Alert> {
    let working = facts.survey.in_pool(pool.id).filter(|row| row.is_fit);
    let limits = working.map(|row| (row, facts.view.observed.groups_max(row.device, row.device.size_bytes)));
    let (row, most) = limits.filter(|(row, most)| row.copies > *most).max_by_key(|(row, most)| row.copies - most)?;
    let message = format!(
        "The journal of {} can hold {most} placement groups, but it has {}: writes can hang",
        device_title(facts.state, row.id),
        row.copies
    );
    let remedy = "add devices to the pool on each of its servers (`scli device add`), or replace its devices with larger ones \
                  (`scli device replace`). A device that grows keeps its journal";
    Some(alert(Severity::Critical, "pool_too_many_groups", format!("storage pool {}", pool.name), message, remedy))
}
