//! Pools: groups that are not served or have too few copies, and the room that is left.

use std::collections::BTreeSet;

use mdm_api::advice::Healing;
use mdm_api::command::{Alert, Severity};
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::limits::PAUSE_S;
use mdm_api::model::{DeviceState, Sds, StoragePool, Volume};
use mdm_api::text::{size, span};

use super::{LeaderView, alert, named};
use crate::affected::{unserved, volumes_in};
use crate::healing;
use crate::observed::Observed;
use crate::placement::Units;
use crate::room::{CopySpace, needs_target, room};
use crate::state::{FaultUnit, PgRecord, State, of_pool};
use crate::survey::Survey;

/// Percent of a pool in use that deserve a word, and that are nearly too late.
const FILLING_PERCENT: u64 = 80;
const NEARLY_FULL_PERCENT: u64 = 90;
/// From here on it counts that more was promised than there is.
const PROMISES_PERCENT: u64 = 50;
const OVERPROMISED: &str = "pool_overpromised";
const FREE_SPACE: &str = "add devices (`scli device add`), free unused blocks (`fstrim`) or remove volumes";

pub(super) fn check(state: &State, view: &LeaderView<'_>, survey: &Survey<'_>, unsettled: &[&PgRecord]) -> Vec<Alert> {
    let unserved = unserved(state, view.observed, view.now);
    let of = |pool: &StoragePool| {
        // Of a pool that is nearly full that says enough.
        let fullness = fullness(state, survey, pool);
        let is_nearly_full = fullness.as_ref().is_some_and(|alert| alert.code != OVERPROMISED);
        let room = fullness.into_iter().chain(if is_nearly_full { None } else { healing(state, survey, pool) });
        let stopped = copying_stopped(state, view.observed, survey, of_pool(unsettled, pool.id), pool);
        copies(state, survey, of_pool(unsettled, pool.id), &unserved, pool, stopped.is_some())
            .into_iter()
            .chain(stopped)
            .chain(room)
            .chain(paused(pool, view.time_s))
    };
    state.storage_pools().values().flat_map(of).collect()
}

/// Groups need a copy for which no device has space.
fn copying_stopped(
    state: &State,
    observed: &Observed,
    survey: &Survey<'_>,
    unsettled: &[&PgRecord],
    pool: &StoragePool,
) -> Option<Alert> {
    let mut lacking = unsettled.iter().filter(|record| needs_target(state, observed, pool, record)).peekable();
    let space = lacking.peek().map(|_| CopySpace::of(observed, survey, pool))?;
    let waiting = lacking.filter(|record| space.is_awaited_by(state, record)).count();
    let message = format!(
        "Copying has stopped to keep space for writes: {waiting} of {} placement groups need a copy, about {} in all",
        state.pgs.count_in(pool.id),
        size(space.group_bytes.saturating_mul(waiting as u64))
    );
    let remedy = format!("{FREE_SPACE}; copying then resumes automatically");
    (waiting > 0).then(|| {
        alert(Severity::Warning, "copies_wait_for_space", format!("storage pool {}", pool.name), message, remedy)
    })
}

/// Somebody has paused the copies, and may have forgotten it.
fn paused(pool: &StoragePool, time_s: u64) -> Option<Alert> {
    let left = span(pool.paused_until_s?.saturating_sub(time_s).min(PAUSE_S));
    let message =
        format!("Rebuilding is paused and resumes in {left}. Until then only data with a single copy is copied");
    let remedy = format!("`scli storage-pool set {} --rebuild gentle` ends the pause", pool.name);
    Some(alert(Severity::Warning, "rebuild_paused", format!("storage pool {}", pool.name), message, remedy))
}

/// After a failure there would be no room for all copies. Where there are only as many servers as copies, that is so by choice.
fn healing(state: &State, survey: &Survey<'_>, pool: &StoragePool) -> Option<Alert> {
    let Some(Healing::NeedsBytes(bytes)) = healing::healing(survey, pool) else { return None };
    let unit = match healing::largest_unit(survey, pool)? {
        FaultUnit::Sds(id) => format!("SDS {}", state.sds().get(&id)?.name),
        FaultUnit::FaultSet(id) => format!("fault set {}", state.fault_sets().get(&id)?.name),
    };
    let bytes = size(bytes);
    let message = format!("If {unit} fails, the other servers do not have enough free space for its copies");
    let remedy = format!(
        "add devices with a total of {bytes}, spread over the servers like the existing devices, or remove volumes"
    );
    Some(alert(Severity::Warning, "pool_cannot_heal", format!("storage pool {}", pool.name), message, remedy))
}

fn copies(
    state: &State,
    survey: &Survey<'_>,
    unsettled: &[&PgRecord],
    unserved: &BTreeSet<PgId>,
    pool: &StoragePool,
    lacks_space: bool,
) -> Vec<Alert> {
    let total = state.pgs.count_in(pool.id);
    let (mut unavailable, mut thin, mut whole) = (Vec::new(), Vec::new(), total);
    // While copies are added, groups with as many as before lack nothing.
    let growing = state.growing.get(&pool.id);
    let demanded = growing.map_or(pool.copies, |growing| growing.from.min(pool.copies));
    for record in unsettled.iter().copied() {
        let copies = || state.spread(record.config.isr.iter().copied().filter(|device| state.is_fit(*device)));
        whole -= usize::from(growing.is_some() && copies() < usize::from(pool.copies));
        match record.config.primary {
            None if unserved.contains(&record.config.pg) => unavailable.push(record),
            Some(_) if copies() < usize::from(demanded) => thin.push(record),
            _ => {}
        }
    }
    let object = format!("storage pool {}", pool.name);
    let volumes = |groups: &[&PgRecord]| {
        let groups = groups.iter().map(|record| record.config.pg).collect();
        named(volumes_in(state, &groups).map(|volume| &volume.name))
    };
    let not_served = (!unavailable.is_empty()).then(|| {
        let count = unavailable.len();
        let message = match volumes(&unavailable) {
            none if none.is_empty() => format!("{count} of {total} placement groups are unavailable; no volume uses them"),
            volumes => format!(
                "{count} of {total} placement groups are unavailable: parts of the volumes {volumes} cannot be read or written"
            ),
        };
        let in_sync = unavailable.iter().flat_map(|record| record.config.isr.iter().copied());
        let remedy = match missing(state, in_sync, |_| true) {
            servers if servers.is_empty() => match damaged(state, &unavailable) {
                devices if devices.is_empty() => "check the logs of the data servers".to_owned(),
                devices => format!(
                    "the last copies are damaged: restore from a backup, or accept data loss with `scli device accept-loss` on {}",
                    named(devices)
                ),
            },
            servers => format!("start {}, or reconnect the devices there: they have the last copies", named(servers)),
        };
        alert(Severity::Critical, "groups_not_served", object.clone(), message, remedy)
    });
    let degraded = (!thin.is_empty()).then(|| {
        let risk = match volumes(&thin) {
            none if none.is_empty() => "; no volume uses them".to_owned(),
            volumes => format!(": another failure can stop the volumes {volumes} or lose their data"),
        };
        let message = format!("{} of {total} placement groups have fewer than {demanded} copies{risk}", thin.len());
        let has_failed = survey.in_pool(pool.id).any(|row| row.device.state == DeviceState::Failed);
        // Copies are made where there are enough servers to keep them apart.
        let is_rebuilt = Units::of(survey.in_pool(pool.id).filter(|row| row.is_fit).filter_map(|row| row.slot))
            .usable_bytes(pool.copies)
            > 0;
        let members = || thin.iter().flat_map(|record| record.members());
        let remedy = match missing(state, members(), |sds| !sds.connected) {
            servers if servers.is_empty() && lacks_space => format!("the rebuild waits for space: {FREE_SPACE}"),
            servers if servers.is_empty() && is_rebuilt => "wait: the missing copies are being rebuilt".to_owned(),
            servers if servers.is_empty() && has_failed => {
                "put the failed devices back into use with `scli device clear-error`, or replace them".to_owned()
            }
            servers if servers.is_empty() => {
                format!("add a device on another server: too few servers have one to keep {} copies", pool.copies)
            }
            servers if servers.is_subset(&missing(state, members(), |sds| sds.maintenance.is_some())) => {
                format!("start {} when the maintenance is done", named(servers))
            }
            servers if is_rebuilt => {
                format!(
                    "start {}; after a minute the copies are rebuilt on other servers, if they have space",
                    named(servers)
                )
            }
            servers => format!("start {}: too few other servers are left to rebuild the copies", named(servers)),
        };
        alert(Severity::Warning, "groups_degraded", object.clone(), message, remedy)
    });
    let added = growing.map(|_| {
        let message =
            format!("Copies are being added: {whole} of {total} placement groups have {} copies", pool.copies);
        let remedy = if lacks_space {
            format!("the other copies wait for space: {FREE_SPACE}")
        } else {
            "wait: nothing is at risk meanwhile".to_owned()
        };
        alert(Severity::Warning, "copies_being_added", object, message, remedy)
    });
    not_served.into_iter().chain(degraded).chain(added).collect()
}

/// Devices that are there and have the only copy of such a group, in doubt.
fn damaged(state: &State, groups: &[&PgRecord]) -> BTreeSet<String> {
    let alone = groups.iter().filter(|record| record.config.isr.iter().all(|device| record.suspects.contains(device)));
    let devices = alone.flat_map(|record| &record.config.isr).filter_map(|id| state.devices().get(id));
    devices.map(|device| format!("device {}", device.name)).collect()
}

/// Servers of that kind, of the devices that cannot be counted on now.
fn missing(
    state: &State,
    devices: impl Iterator<Item = DeviceId>,
    is_meant: impl Fn(&Sds) -> bool,
) -> BTreeSet<String> {
    let devices: BTreeSet<DeviceId> = devices.filter(|device| !state.is_fit(*device)).collect();
    let servers = devices.into_iter().filter_map(|device| state.sds_of(device)).filter(|sds| is_meant(sds));
    servers.map(|sds| format!("SDS {}", sds.name)).collect()
}

fn fullness(state: &State, survey: &Survey<'_>, pool: &StoragePool) -> Option<Alert> {
    // What was last heard of a server that is away holds for nobody.
    let reports = || survey.in_pool(pool.id).filter(|row| row.is_fit).filter_map(|row| row.report);
    let full = reports().filter(|report| report.full).count();
    let object = format!("storage pool {}", pool.name);
    let remedy = FREE_SPACE;
    if full > 0 {
        let devices = if full == 1 { "A device is".to_owned() } else { format!("{full} devices are") };
        let message = format!("{devices} full: writes hang until space is free");
        return Some(alert(Severity::Critical, "pool_full", object, message, remedy));
    }
    // Full of many small layers rather than of data.
    let places = reports().map(|report| report.places_percent).max().unwrap_or_default();
    if places >= FILLING_PERCENT {
        let severity = if places >= NEARLY_FULL_PERCENT { Severity::Critical } else { Severity::Warning };
        let message = format!("A device has used {places} % of its chunk table: at 100 % writes hang");
        let remedy = "remove snapshots with `scli snapshot remove`, or add devices with `scli device add`";
        return Some(alert(severity, "pool_nearly_full", object, message, remedy));
    }
    let room = room(survey, pool);
    let percent = room.used_percent();
    if percent < PROMISES_PERCENT {
        return None;
    }
    let is_promise = |v: &&Volume| v.pool == pool.id && !v.removing && !v.is_copy(|id| state.volumes().get(&id));
    let promised: u64 = state.volumes().values().filter(is_promise).map(|v| v.size_bytes).sum();
    let promises = promised.saturating_mul(100) / room.capacity_bytes.max(1);
    let (severity, code) = match percent {
        NEARLY_FULL_PERCENT.. => (Severity::Critical, "pool_nearly_full"),
        FILLING_PERCENT.. => (Severity::Warning, "pool_nearly_full"),
        _ if promises > 100 => (Severity::Warning, OVERPROMISED),
        _ => return None,
    };
    let outgrow = if promises > 100 {
        format!(", and its volumes are provisioned to {promises} % of its capacity")
    } else {
        String::new()
    };
    let message = format!("{percent} % full{outgrow}; when it is full, writes hang");
    Some(alert(severity, code, object, message, remedy))
}
