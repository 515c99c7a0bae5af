//! Alerts about the space of local volumes.

use mdm_api::command::{Alert, Severity};
use mdm_api::text::size;

use super::alert;
use super::remedies::device_title;
use crate::answers::assessment::{Facts, PoolFacts, space_percent};
use crate::replicated::affected::volumes_in;
use crate::replicated::names::named;

/// Local copies should have left a device long before it is this full.
const FULL_PERCENT: u64 = 90;
/// From this fill of the pool on, its own alert says what to do.
const POOL_PERCENT: u64 = 80;
/// A group that takes more than this part of a device may find no place in a rebuild.
const LARGE_PART: u64 = 4;

pub(super) fn check(facts: &Facts<'_>, own: &PoolFacts<'_>) -> impl Iterator<Item = Alert> {
    full_device(facts, own).into_iter().chain(large_group(facts, own))
}

fn full_device(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Alert> {
    // Reservations, or a full file system under the device, are not the doing of local volumes.
    let working = facts.survey.in_pool(own.pool.id).filter(|row| row.is_fit);
    let filled = working.filter(|row| row.local_bytes() >= row.device.size_bytes / 100 * (100 - FULL_PERCENT));
    let (percent, device) = filled.filter_map(|row| Some((space_percent(row.report?), row.id))).max()?;
    if percent < FULL_PERCENT || own.room.used_percent() >= POOL_PERCENT {
        return None;
    }
    let message = format!(
        "Local volumes have filled {} to {percent} %. Their writes slow down until copies have moved to other devices",
        device_title(facts.state, device)
    );
    let remedy = "the copies move by themselves. If this lasts, check with `scli status` that the other servers work and that \
                  rebuilding is not paused, or add devices (`scli device add`)";
    Some(alert(Severity::Warning, "local_device_full", format!("storage pool {}", own.pool.name), message, remedy))
}

fn large_group(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Alert> {
    let (bytes, pg) = facts.survey.local(own.pool.id).largest;
    let largest_device = facts.survey.in_pool(own.pool.id).filter_map(|row| Some(row.slot?.weight)).max()?;
    if bytes <= largest_device / LARGE_PART {
        return None;
    }
    let groups = [pg].into();
    let volumes = named(volumes_in(facts.state, &groups).map(|volume| &volume.name));
    let message = format!(
        "One placement group of the local volumes {volumes} takes {}, more than a quarter of a device. A rebuild may find no space for it",
        size(bytes)
    );
    let remedy = "remove snapshots of these volumes, make their clones independent (`scli volume flatten`), or add larger devices";
    let object = format!("storage pool {}", own.pool.name);
    (!volumes.is_empty()).then(|| alert(Severity::Warning, "local_group_large", object, message, remedy))
}
