//! Alerts about local volumes.

use std::collections::BTreeSet;

use mdm_api::command::{Alert, Severity};
use mdm_api::ids::PgId;
use mdm_api::model::Volume;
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
    full_device(facts, own).into_iter().chain(large_group(facts, own)).chain(clones_apart(facts, own))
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

fn clones_apart(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Alert> {
    let trees = facts.view.observed.homes.trees().range(PgId::local(own.pool.id));
    let torn = BTreeSet::from_iter(trees.filter(|(_, tree)| tree.is_torn()).map(|(_, tree)| tree.vtree));
    torn.first()?;
    let is_clone = |volume: &&Volume| volume.origin.is_some_and(|origin| origin.is_clone) && !volume.is_removed();
    let clones = facts.state.volumes().values().filter(is_clone).filter(|volume| torn.contains(&volume.vtree));
    let clones = named(clones.map(|volume| &volume.name));
    let message = format!(
        "The local clones {clones} share their disks with volumes that are used on other hosts, so some of them read over the network"
    );
    let remedy = "give each clone its own data with `scli volume flatten`";
    let object = format!("storage pool {}", own.pool.name);
    (!clones.is_empty()).then(|| alert(Severity::Warning, "local_clones_apart", object, message, remedy))
}
