//! Alerts about devices that have failed, cannot be used, or have lost blocks.

use std::collections::BTreeSet;

use mdm_api::command::Severity;
use mdm_api::ids::DeviceId;
use mdm_api::model::{Device, DeviceState, Volume};
use mdm_api::remedy::{Condition, Remedy};
use mdm_api::text::size;

use super::Problem;
use super::remedies::{best, device_title, text};
use super::shards::end_of_hold;
use crate::answers::assessment::Facts;
use crate::observed::kept::{groups_with_lost_blocks, is_needed};
use crate::planning::reconcile::garbage::{missing_bytes, superseded};
use crate::replicated::affected::volumes_in;
use crate::replicated::names::named;

const NOT_OPENED: &str = "Its SDS is running but has not opened this device";

pub(super) fn check(facts: &Facts<'_>) -> Vec<Problem> {
    let lost = facts.lost_blocks.iter().map(|(device, (count, volumes))| lost_blocks(facts, *device, *count, volumes));
    let waiting = superseded(facts.state).filter_map(|old| waiting_replacement(facts, old));
    let troubled = facts.causes.devices.iter().filter_map(|(device, remedy)| troubled(facts, *device, *remedy));
    let unreported = facts.unreported.late.iter().filter_map(|device| unreported(facts, *device));
    lost.chain(waiting).chain(troubled).chain(unreported).collect()
}

/// A server that is silent, and a device with a problem, have alerts of their own.
fn unreported(facts: &Facts<'_>, device: DeviceId) -> Option<Problem> {
    let sds = facts.state.sds_of(device)?.id;
    (!facts.causes.unheard.contains_key(&sds) && !facts.causes.devices.contains_key(&device)).then(|| {
        let (object, remedy) = (device_title(facts.state, device), Remedy::Wait { until: Condition::DeviceInUse });
        Problem::new(facts, Severity::Warning, "device_not_opened", object, NOT_OPENED.to_owned(), vec![remedy])
    })
}

fn lost_blocks(facts: &Facts<'_>, device: DeviceId, count: u64, volumes: &[&Volume]) -> Problem {
    let state = facts.state;
    let blocks = if count == 1 { "A block has".to_owned() } else { format!("{count} blocks have") };
    let names = named(volumes.iter().map(|volume| &volume.name));
    // A copy that is offline may still have them.
    let damaged = groups_with_lost_blocks(state, facts.view.observed);
    let configs = state.pgs.naming(device).map(|record| &record.config);
    let configs = configs.filter(|config| damaged.is_empty() || damaged.contains(&config.pg));
    let absent = BTreeSet::from_iter(configs.flat_map(|config| config.holders()).filter(|other| !state.is_fit(*other)));
    let they_are = if count == 1 { "it is" } else { "they are" };
    let noun = if volumes.len() == 1 { "volume" } else { "volumes" };
    let place = if absent.is_empty() { "left" } else { "online" };
    let message = format!(
        "{blocks} no good copy {place}: reads of the {noun} {names} fail there until {they_are} repaired or overwritten"
    );
    let comeback = |other: &DeviceId| facts.causes.servers.get(&state.sds_of(*other)?.id).copied();
    let remedies = best(&absent.iter().filter_map(comeback).chain([Remedy::RestoreBackup]).collect());
    let mut problem =
        Problem::new(facts, Severity::Critical, "blocks_lost", device_title(state, device), message, remedies);
    if let Some(disk) = absent.into_iter().find(|other| comeback(other).is_none()) {
        problem = problem.note(&format!(
            "But {} may still have them: reconnect it first, and if it has failed, run `scli device clear-error {disk}`",
            device_title(state, disk)
        ));
    }
    problem
}

fn troubled(facts: &Facts<'_>, id: DeviceId, remedy: Remedy) -> Option<Problem> {
    let state = facts.state;
    let device = state.devices().get(&id)?;
    let is_offline = facts.causes.servers.contains_key(&device.sds);
    let (code, message) = match (device.state, facts.survey.report(id).and_then(|report| report.problem.as_deref())) {
        (DeviceState::Failed, _) => ("device_failed", failure(facts, device)),
        // The alert about the server says enough.
        _ if is_offline => return None,
        (_, Some(problem)) => ("device_unusable", format!("Unavailable: {problem}")),
        _ if !facts.causes.broken_devices.contains(&id) => return None,
        (DeviceState::Adding, _) => ("device_not_ready", "Added but not formatted yet; it holds no data".to_owned()),
        _ => ("device_not_opened", NOT_OPENED.to_owned()),
    };
    let remedies =
        if remedy == (Remedy::Wait { until: Condition::Copied }) { of_emptied(facts, device) } else { vec![remedy] };
    let mut problem = Problem::new(facts, Severity::Warning, code, device_title(state, id), message, remedies);
    if facts.causes.without_memory.contains(&id) {
        problem.alert.remedy = "keep the disk. Give its SDS more memory, and restart the SDS".to_owned();
    }
    Some(problem)
}

/// A device that is being emptied waits for whatever its pool waits for.
pub(super) fn of_emptied(facts: &Facts<'_>, device: &Device) -> Vec<Remedy> {
    let wait = Remedy::Wait { until: Condition::Copied };
    let Some(own) = facts.pools.iter().find(|own| own.pool.id == device.pool) else { return vec![wait] };
    if let Some(lacking) = [&own.lacking, &own.rows.lacking].into_iter().find(|lacking| !lacking.remedies.is_empty()) {
        return best(&lacking.remedies);
    }
    // No copying ends this wait (I46).
    if is_needed(facts.state, facts.view.observed, device.id) {
        return vec![Remedy::DropKeptCopies { device: device.id }];
    }
    let is_held = facts.state.pgs.with_shards_on(device.id).any(|record| record.config.extra.holds_shards);
    vec![end_of_hold(facts, own).filter(|_| is_held).map_or(wait, |device| Remedy::DropKeptCopies { device })]
}

fn failure(facts: &Facts<'_>, device: &Device) -> String {
    let state = facts.state;
    let why = device.error.as_deref().unwrap_or("its error was cleared, and its SDS is opening it");
    let alone = state.pgs.naming(device.id).map(|record| &record.config).filter(|config| config.isr == [device.id]);
    let alone = alone.map(|config| config.pg).collect();
    let volumes = named(volumes_in(state, &alone).map(|volume| &volume.name));
    if !volumes.is_empty() {
        format!(
            "Failed ({why}), and has the last copies of parts of the volumes {volumes}. Its SDS tries it every 10 s"
        )
    } else if state.pgs.unled_in(device.pool).next().is_some() {
        format!("Failed ({why}); it may have older copies of data that is unavailable")
    } else if state.are_shards_awaited(device.id) {
        format!("Failed ({why}), and has shards that coded data needs. Its SDS tries it every 10 s")
    } else if is_needed(state, facts.view.observed, device.id) {
        format!("Failed ({why}); its copies are set aside, and may have data that no other device has")
    } else {
        format!("Failed ({why}); other devices have copies of its data")
    }
}

/// The new disk is too small, so the old one is not emptied.
fn waiting_replacement(facts: &Facts<'_>, old: &Device) -> Option<Problem> {
    let state = facts.state;
    let missing = missing_bytes(state, facts.survey, old);
    let pool = state.storage_pools().get(&old.pool).filter(|_| missing > 0 && old.state == DeviceState::Normal)?;
    let message = format!(
        "Its replacement waits for space: without this device, {} of the data in storage pool {} would not fit",
        size(missing),
        pool.name
    );
    let space = Remedy::AddSpace { pool: pool.id, bytes: missing.saturating_mul(pool.copies.into()) };
    // Another failure may have taken the space away.
    let own = facts.pools.iter().find(|own| own.pool.id == pool.id)?;
    let first = [&own.lacking, &own.rows.lacking, &own.unserved].into_iter().find_map(|groups| groups.remedies.first());
    let space = first.copied().unwrap_or(space);
    let cancel = Remedy::CancelReplacement { device: old.id };
    let object = device_title(state, old.id);
    let mut problem = Problem::new(facts, Severity::Warning, "replacement_waits", object, message, vec![space]);
    problem.remedies.push(cancel);
    Some(problem.note(&format!("Or {}", text(state, facts.view.observed, &[cancel]))))
}
