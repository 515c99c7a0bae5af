//! What the removal of devices costs: room that the others must have, and data of which no other copy is left.

use std::collections::BTreeSet;

use mdm_api::coding::CodingCommand;
use mdm_api::command::AdminCommand as Admin;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, PgId, StoragePoolId, VtreeId};
use mdm_api::model::{StoragePool, Volume};
use mdm_api::recovery::RecoveryCommand;
use mdm_api::remedy::Remedy;
use mdm_api::space::Use;
use mdm_api::text::size;

use super::refuse;
use crate::answers::alerts::remedies::{device_title, text};
use crate::answers::schemes::SchemeFit;
use crate::observed::kept::is_needed;
use crate::observed::survey::Survey;
use crate::observed::trash::lasting_bytes;
use crate::observed::{kept, room};
use crate::replicated::affected::{devices_removed, volumes_in};
use crate::replicated::apply::rows::needed_shards;
use crate::replicated::names::named;
use crate::replicated::placement::slots;
use crate::{Observed, State};

/// Volumes that are to be named one by one; of more than these the storage pool is named.
const NAMED_MAX: usize = 4;

/// The command as it is logged. Refuses to lose data that is not named.
pub(super) fn accepted(state: &State, command: Admin) -> Result<Admin, CommandError> {
    let leaving = devices_removed(state, &command, true);
    let (command, accepted) = match command {
        Admin::RemoveDevice { device, force, accept_loss, erase } => {
            (Admin::RemoveDevice { device, force, accept_loss: Vec::new(), erase }, accept_loss)
        }
        Admin::RemoveSds { sds, force, accept_loss, erase } => {
            (Admin::RemoveSds { sds, force, accept_loss: Vec::new(), erase }, accept_loss)
        }
        command => return Ok(command),
    };
    let configs = state.pgs().values().map(|record| &record.config);
    let lost = configs.filter(|config| config.isr.iter().all(|device| leaving.contains(device)));
    let (lost, last): (BTreeSet<PgId>, Vec<&[DeviceId]>) = lost.map(|config| (config.pg, &config.isr[..])).unzip();
    let (mut lost, mut last) = (lost, last.concat());
    for device in &leaving {
        let configs = state.pgs.with_shards_on(*device).map(|record| &record.config);
        for config in configs.filter(|config| state.may_lose_stripes(config, |holder| leaving.contains(&holder))) {
            if state.is_fit(*device) {
                return Err(needed_shards(*device));
            }
            lost.insert(config.pg);
            last.push(*device);
        }
    }
    // A device that works and has a last copy is not removed by force at all: that refusal says more.
    if !last.iter().any(|device| state.is_fit(*device)) {
        check_named(state, &volumes_in(state, &lost).collect::<Vec<_>>(), &accepted)?;
    }
    Ok(command)
}

/// Each volume that loses data must be named, or its storage pool.
fn check_named(state: &State, volumes: &[&Volume], accepted: &[String]) -> Result<(), CommandError> {
    // A pool that is called like one of the volumes goes by its id.
    let called = |pool: &StoragePool| {
        let is_clear = volumes.iter().all(|volume| volume.name != pool.name);
        if is_clear { pool.name.clone() } else { pool.id.to_string() }
    };
    let pools = |volume: &Volume| state.storage_pools().get(&volume.pool).into_iter();
    let is_accepted = |volume: &&Volume| {
        let mut names = vec![volume.name.clone(), volume.id.to_string()];
        names.extend(pools(volume).flat_map(|pool| [called(pool), pool.id.to_string()]));
        accepted.iter().any(|text| names.contains(text))
    };
    let missing: Vec<&Volume> = volumes.iter().copied().filter(|volume| !is_accepted(volume)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let to_name: BTreeSet<String> = if missing.len() > NAMED_MAX {
        missing.iter().flat_map(|volume| pools(volume)).map(called).collect()
    } else {
        missing.iter().map(|volume| volume.name.clone()).collect()
    };
    let options: Vec<String> = to_name.iter().map(|name| format!("--accept-loss {name}")).collect();
    let names = named(volumes.iter().map(|volume| volume.name.clone()));
    refuse(
        ErrorCode::WrongState,
        format!("That would remove the last copies of parts of the volumes {names}"),
        format!("to keep the data, reconnect the devices; to lose it permanently, add {}", options.join(" ")),
    )
}

/// Refuses to give up a device whose kept copies are needed (I46), and to free a tree that no server reports.
pub(super) fn check_leftovers(state: &State, observed: &Observed, command: &Admin) -> Result<(), CommandError> {
    if let Admin::Recovery(RecoveryCommand::FreeOrphan { tree }) = command
        && let Ok(vtree) = tree.0.parse::<VtreeId>()
        && !kept::orphans(state, observed).contains_key(&vtree)
    {
        return refuse(ErrorCode::NotFound, format!("No orphaned data has the id {vtree}"), "see `scli alert list`");
    }
    // Other devices are emptied first, and that waits for their kept copies.
    let mut removed = devices_removed(state, command, false);
    let is_emptied = |device| state.has_position(device) && state.is_staying(device);
    removed.retain(|device| !state.pgs.holdings().contains_key(device) && !is_emptied(*device));
    check_dispensable(state, observed, &removed)
}

/// Refuses more copies than the devices of a pool have room for.
pub(super) fn check_copies(state: &State, observed: &Observed, command: &Admin) -> Result<(), CommandError> {
    let (Admin::SetStoragePool { storage_pool, copies, .. } | Admin::ConfigureStoragePool { storage_pool, copies, .. }) =
        command
    else {
        return Ok(());
    };
    let Ok(pool) = state.find_pool(storage_pool).cloned() else { return Ok(()) };
    let survey = Survey::of(state, observed);
    let (data, copies) = (lasting_bytes(state, observed, &survey, &pool), *copies);
    let wanted = StoragePool { copies, ..pool.clone() };
    let data = room::with_copies(&survey, &pool, &wanted, data);
    let slots = Vec::from_iter(state.slots_with(&wanted).into_values());
    let [fits, capacity] = [Use::Copy, Use::Write].map(|limit| room::holds(&slots, &wanted, limit));
    // With too few servers the command itself is refused.
    if copies <= pool.copies || data <= fits || capacity == 0 {
        return Ok(());
    }
    let percent = (u128::from(data) * 100).div_ceil(capacity.into());
    refuse(
        ErrorCode::WrongState,
        format!(
            "Storage pool '{}' would be {percent} % full with {copies} copies. It has {} of data, but copying stops at {} to keep \
             space for writes",
            pool.name,
            size(data),
            size(fits)
        ),
        "add devices first, or remove volumes",
    )
}

/// Refuses a scheme, or the end of erasure coding, with which the data would not fit.
pub(super) fn check_coding(state: &State, observed: &Observed, command: &Admin) -> Result<(), CommandError> {
    let Admin::Coding(CodingCommand::Set { storage_pool, choice: Some(choice), accepts_no_spare, .. }) = command else {
        return Ok(());
    };
    // The command itself refuses an unknown pool, and a scheme that the pool cannot have.
    let Ok(pool) = state.find_pool(storage_pool) else { return Ok(()) };
    let wanted = state.choose_scheme(pool, *choice, *accepts_no_spare);
    let Some(wanted) = wanted.ok().filter(|wanted| *wanted != pool.scheme()) else { return Ok(()) };
    SchemeFit::of(state, observed, &Survey::of(state, observed), pool).check(state, wanted)
}

/// Refuses a third copy whose parity shard would take the spare server of erasure coding. Returns the command as it is logged.
pub(super) fn keep_spare(state: &State, mut command: Admin) -> Result<Admin, CommandError> {
    let Admin::ConfigureStoragePool { storage_pool, copies, accepts_no_spare, .. } = &mut command else {
        return Ok(command);
    };
    let is_accepted = std::mem::take(accepts_no_spare);
    let Some(pool) = state.find_pool(storage_pool).ok().filter(|pool| *copies > pool.copies && !is_accepted) else {
        return Ok(command);
    };
    // With fewer servers, the command itself is refused.
    let wanted = StoragePool { copies: *copies, ..pool.clone() }.scheme();
    let Some(scheme) = wanted.filter(|scheme| scheme.width() == state.fault_units_of(pool)) else { return Ok(command) };
    refuse(
        ErrorCode::TooFewFaultUnits,
        format!(
            "With {copies} copies, storage pool '{}' would have the scheme {scheme}, which leaves no spare server. The shards of a lost \
             server could not be rebuilt until it is replaced",
            pool.name
        ),
        "add devices on one more server first, or add --accept-no-spare",
    )
}

/// Refuses a fault set with which the copies of a pool could not be kept apart for lack of space.
pub(super) fn check_fault_set(state: &State, observed: &Observed, command: &Admin) -> Result<(), CommandError> {
    let Admin::SetFaultSet { sds, fault_set: Some(set) } = command else { return Ok(()) };
    let (Ok(sds), Ok(set)) = (state.find_sds(sds), state.find_fault_set(set)) else { return Ok(()) };
    let remedy = "add devices outside this fault set first, or remove volumes";
    check_fit_after(state, &state.with_fault_set(sds.id, Some(set.id)), observed, "in different fault sets", remedy)
}

/// Refuses a change of fault sets or zones after which the data of a pool would not fit. `how` says where the copies must then be.
pub(super) fn check_fit_after(
    state: &State,
    changed: &State,
    observed: &Observed,
    how: &str,
    remedy: &str,
) -> Result<(), CommandError> {
    let survey = Survey::of(state, observed);
    for pool in state.storage_pools().values().filter(|pool| state.pgs.count_in(pool.id) > 0) {
        let (data, fits) =
            (lasting_bytes(state, observed, &survey, pool), room::fits_mix(changed, &survey, pool, |_| true));
        // With too few servers the command itself is refused.
        if fits > 0 && data > fits && fits < room::fits_mix(state, &survey, pool, |_| true) {
            let (name, data, fits) = (&pool.name, size(data), size(fits));
            let message =
                format!("Storage pool '{name}' has {data} of data, but only {fits} would fit with its copies {how}");
            return refuse(ErrorCode::WrongState, message, remedy);
        }
    }
    Ok(())
}

/// Refuses to copy the data off devices if the others of their pool could not take it. The copying would never end.
pub(super) fn check_room(state: &State, observed: &Observed, command: &Admin) -> Result<(), CommandError> {
    let mut leaving = devices_removed(state, command, false);
    let mut is_maintenance = false;
    if let Admin::MaintainSds { sds, protected: true, .. } = command {
        leaving.extend(state.find_sds(sds).into_iter().flat_map(|sds| state.devices_of(sds.id)));
        is_maintenance = true;
    }
    if leaving.is_empty() {
        return Ok(());
    }
    let survey = Survey::of(state, observed);
    // What is away has its copies made elsewhere, and what is out for protected maintenance has them there already: neither has
    // to be moved.
    let is_there = |device: DeviceId| state.is_fit(device) && survey.report(device).is_some();
    let is_moved = |device: &&DeviceId| is_there(**device) && state.is_counted(**device);
    let pools = leaving.iter().filter(is_moved).filter_map(|id| state.devices().get(id));
    for pool in pools.map(|device| device.pool).collect::<BTreeSet<StoragePoolId>>() {
        let Some(pool) = state.storage_pools().get(&pool) else { continue };
        let stays = |device: DeviceId| !leaving.contains(&device);
        // While one that stays is away, nobody can tell, and without volumes there is nothing to be moved.
        let is_known = slots(state, pool.id).into_keys().filter(|device| stays(*device)).all(is_there);
        if !is_known || !state.volumes.listed().any(|volume| volume.pool == pool.id) {
            continue;
        }
        let (data, room) = (lasting_bytes(state, observed, &survey, pool), room::fits_mix(state, &survey, pool, stays));
        // With too few other servers, protected maintenance is refused for that reason. So is all that leaves too few for the rows.
        let lacks_units_for_rows = room == 0 && room::fits(state, pool, stays) > 0;
        if data > room && !(is_maintenance && room == 0) && !lacks_units_for_rows {
            let remedy = match room {
                0 if pool.extra.zone_copies_max.is_some() => {
                    "add a device on another server of that zone first. To give the zone up, run `scli zone leave` for its hosts"
                }
                0 => "add a device on another server first: too few servers would be left for all copies",
                _ => "add devices first, or remove volumes",
            };
            let (data, room) = (data >> 20, room >> 20);
            return refuse(
                ErrorCode::WrongState,
                format!(
                    "Storage pool '{}' has {data} MiB of data, but the other devices can hold only {room} MiB and keep space for writes",
                    pool.name
                ),
                remedy,
            );
        }
    }
    Ok(())
}

/// Refuses if one of the devices has such a copy.
pub(crate) fn check_dispensable(
    state: &State,
    observed: &Observed,
    devices: &BTreeSet<DeviceId>,
) -> Result<(), CommandError> {
    let Some(device) = devices.iter().copied().find(|device| is_needed(state, observed, *device)) else {
        return Ok(());
    };
    let message =
        format!("The copies that are set aside on {} may have data that no other has", device_title(state, device));
    let first = if state.is_fit(device) { "" } else { "bring the device back if you can; " };
    let remedy = first.to_owned() + &text(state, observed, &[Remedy::DropKeptCopies { device }]);
    Err(CommandError::new(ErrorCode::WrongState, message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{GIB, Live, World, id};

    #[test]
    fn volumes_that_lose_their_last_copies_by_force_must_be_named() {
        let mut world = World::new(2, 1, 2, 64);
        for name in ["data", "db"] {
            world.add_volume(name, GIB);
        }
        let mut live = Live::new(world);
        live.pass(2000);
        let servers: Vec<_> = live.world.state.sds().keys().copied().collect();
        let devices: Vec<DeviceId> = live.world.state.devices().keys().copied().collect();
        for sds in &servers {
            live.kill(*sds);
            live.pass(5000);
        }
        // The first to go has no copy that counts any more, the last one has them all.
        let state = &live.world.state;
        let by_force = |device: DeviceId, names: &[&str]| {
            let accept_loss = names.iter().map(|name| (*name).to_owned()).collect();
            accepted(state, Admin::RemoveDevice { device: id(device.0), force: true, accept_loss, erase: false })
        };
        assert!(by_force(devices[0], &[]).is_ok(), "nothing is lost: released scripts go on");
        let error = by_force(devices[1], &[]).unwrap_err();
        assert!(error.message.contains("data, db"), "{error}");
        assert!(error.remedy.contains("--accept-loss data --accept-loss db"), "{error}");
        let error = by_force(devices[1], &["data", "dbx"]).unwrap_err();
        assert!(error.remedy.ends_with("add --accept-loss db"), "{error}");
        let logged =
            Admin::RemoveDevice { device: id(devices[1].0), force: true, accept_loss: Vec::new(), erase: false };
        for names in [&["data", "db"][..], &["pool"]] {
            assert_eq!(by_force(devices[1], names), Ok(logged.clone()), "the log has what it always had");
        }
        let server = |accept_loss| Admin::RemoveSds { sds: id(servers[1].0), force: true, accept_loss, erase: false };
        assert!(accepted(state, server(Vec::new())).is_err());
        assert!(accepted(state, server(vec!["pool".to_owned()])).is_ok());
        let emptied =
            Admin::RemoveDevice { device: id(devices[1].0), force: false, accept_loss: Vec::new(), erase: false };
        assert!(accepted(state, emptied).is_ok(), "without force nothing is lost");
    }

    #[test]
    fn of_many_volumes_the_pool_is_named() {
        let mut world = World::new(2, 1, 2, 64);
        for number in 0..6 {
            world.add_volume(&format!("v{number}"), GIB);
        }
        world.add_volume("pool", GIB);
        let mut live = Live::new(world);
        live.pass(2000);
        for sds in live.world.state.sds().keys().copied().collect::<Vec<_>>() {
            live.kill(sds);
            live.pass(5000);
        }
        let (state, last) = (&live.world.state, *live.world.state.devices().keys().last().unwrap());
        let by_force = |name: &str| {
            accepted(
                state,
                Admin::RemoveDevice {
                    device: id(last.0),
                    force: true,
                    accept_loss: vec![name.to_owned()],
                    erase: false,
                },
            )
        };
        let pool = state.storage_pools().keys().next().unwrap().to_string();
        let error = by_force("pool").unwrap_err();
        assert!(error.remedy.ends_with(&format!("--accept-loss {pool}")), "a volume is called like its pool: {error}");
        assert!(by_force(&pool).is_ok());
    }
}
