//! The leader's part in the order of a restore: it finds the backups, and refuses what the volumes' users or the pool's space forbid.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::catalogue::ListedBackup;
use mdm_api::command::AdminCommand as Admin;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::StoragePoolId;
use mdm_api::job::{JobOrder, RESTORING_LABEL};
use mdm_api::labels::GUEST_LABEL;
use mdm_api::model::Volume;
use mdm_api::restore::{RestoreOrder, has_name};
use mdm_api::text::{printable, size};
use mdm_api::trash::FULL_PERCENT;

use super::refuse;
use crate::observed::room::room;
use crate::observed::survey::Survey;
use crate::observed::trash::{trash_bytes, use_of};
use crate::observed::volume_use::volume_use;
use crate::replicated::names::{client_name, named};
use crate::{Observed, State};

/// A replacement may fill a pool so far. The rest is a margin for estimates, and for writes meanwhile.
const REPLACEMENT_PERCENT: u64 = FULL_PERCENT - 5;

/// The command as it is logged. The log refuses an order whose backup is unknown.
pub(crate) fn admit(state: &State, observed: &Observed, mut command: Admin) -> Result<Admin, CommandError> {
    let Admin::StartJob { order: job, .. } = &mut command else { return Ok(command) };
    if let JobOrder::RestoreSet(order) = job
        && order.volumes.is_empty()
        && let Some((store, named, all)) = find(state, observed, order)?
    {
        order.store.clone_from(store);
        order.choose(named, all)?;
    }
    if let JobOrder::RestoreSet(order) = job
        && order.replaces()
    {
        order.follow_renames(
            state.system().map(|record| record.system.id).unwrap_or_default(),
            state.volumes.values(),
        )?;
    }
    if let JobOrder::RestoreSet(order) = &*job
        && state.running_job_with(job).is_none()
    {
        check_unused(state, observed, order)?;
        check_whole(state, observed, order)?;
        check_space(state, observed, order)?;
    }
    Ok(command)
}

/// A store, a backup, and all backups of that store.
type Found<'a> = (&'a String, &'a ListedBackup, &'a [ListedBackup]);

/// The backup with the order's id, or the newest one of this system's volume with that name.
fn find<'a>(state: &State, observed: &'a Observed, order: &RestoreOrder) -> Result<Option<Found<'a>>, CommandError> {
    let stores = || observed.catalogues.named().filter(|(store, _)| order.store.is_empty() || **store == order.store);
    let all = || stores().flat_map(|(store, all)| all.iter().map(move |backup| (store, backup, all)));
    let with_id = Vec::from_iter(all().filter(|(_, backup, _)| backup.id == order.backup));
    if with_id.iter().any(|(store, ..)| *store != with_id[0].0) {
        let stores = named(with_id.iter().map(|(store, ..)| *store));
        let message = format!("Several stores have a backup {}: {stores}", order.backup);
        return refuse(ErrorCode::InvalidArgument, message, "choose one with --from");
    }
    if let Some(found) = with_id.first() {
        return Ok(Some(*found));
    }
    let system = state.system().map(|record| record.system.id.to_string());
    let is_own = |backup: &ListedBackup| Some(&backup.system) == system.as_ref();
    let of_name = || all().filter(|(_, backup, _)| is_own(backup) && has_name(backup, &order.backup));
    let Some(newest) = of_name().max_by_key(|(_, backup, _)| backup.taken_s) else { return Ok(None) };
    // Only the entries in the store can tell which of two sites or clocks is right.
    let is_plain = of_name().all(|(store, backup, _)| store == newest.0 && backup.identity == newest.1.identity)
        && of_name().last().is_some_and(|(_, last, _)| last == newest.1)
        && all().all(|(_, backup, _)| is_own(backup) || backup.identity != newest.1.identity);
    if !is_plain {
        let message = format!(
            "Several volumes, stores or systems have backups of '{}'. A volume that was created again counts as another one",
            order.backup
        );
        let remedy = format!("give an id from `scli backup list`, such as {} in the store {}", newest.1.id, newest.0);
        return refuse(ErrorCode::InvalidArgument, message, remedy);
    }
    Ok(Some(newest))
}

/// Refuses to put back only some of a container's volumes that have backups in the store, unless the user has named them.
fn check_whole(state: &State, observed: &Observed, order: &RestoreOrder) -> Result<(), CommandError> {
    let users_of = |volume: &Volume| observed.file_systems.users_of(volume.id).map(|(sdc, user)| (sdc, user.title()));
    let present = Vec::from_iter(order.volumes.iter().filter_map(|volume| state.volume_named(&volume.name)));
    let users = BTreeSet::from_iter(present.iter().flat_map(|volume| users_of(volume)));
    if !order.replaces() || !order.only.is_empty() || users.is_empty() {
        return Ok(());
    }
    let is_left_out = |volume: &&Volume| {
        volume.needs_protection()
            && volume.extra.backups.contains_key(&order.store)
            && present.iter().all(|own| own.id != volume.id)
    };
    let shared = |volume: &Volume| users_of(volume).find(|user| users.contains(user));
    let mut left_out = state.volumes.values().filter(is_left_out);
    let Some((other, (_, user))) = left_out.find_map(|volume| Some((&volume.name, shared(volume)?))) else {
        return Ok(());
    };
    let message =
        format!("The {user} also uses the volume {other}, which is not in the set of backup {}", order.backup);
    refuse(ErrorCode::WrongState, message, "choose another backup, or name the volumes to replace with --only")
}

/// Names all who must be stopped. The log would name only one host.
fn check_unused(state: &State, observed: &Observed, order: &RestoreOrder) -> Result<(), CommandError> {
    let users_of = |volume: &Volume| {
        let mapped = state.mappings_of(volume.id).filter(|own| own.job.is_none() && !own.revoked).map(|own| own.sdc);
        let sharing = volume.share().into_iter().flat_map(|share| share.active_users().map(|(sdc, _)| sdc));
        let mut hosts = Vec::from_iter(mapped.chain(sharing));
        hosts.sort_unstable();
        hosts.dedup();
        let on_host = |sdc| {
            let host = state.sdcs.get(&sdc).map(client_name).unwrap_or_default();
            let users = observed.file_systems.users_of(volume.id).filter(|(own, user)| *own == sdc && !user.is_stopped);
            let guest = volume.labels.get(GUEST_LABEL).map(|guest| printable(guest).to_string());
            match named(users.map(|(_, user)| user.title()).chain(guest)) {
                users if users.is_empty() => format!("on {host}"),
                users => format!("by {users} on {host}"),
            }
        };
        (!hosts.is_empty()).then(|| format!("{} is in use {}", volume.name, named(hosts.into_iter().map(on_host))))
    };
    let present = order.volumes.iter().filter_map(|volume| state.volume_named(&volume.name));
    let used = Vec::from_iter(present.filter(|_| order.replaces()).filter_map(users_of));
    if used.is_empty() {
        return Ok(());
    }
    let message = format!("Cannot replace volumes that are in use: {}", used.join("; "));
    refuse(ErrorCode::VolumeMapped, message, "stop their users, or unmap them")
}

/// The restored data needs space beside the present data, and a pool that is nearly full would delete that from its trash at once.
fn check_space(state: &State, observed: &Observed, order: &RestoreOrder) -> Result<(), CommandError> {
    if order.volumes.is_empty() {
        return Ok(());
    }
    let (uses, mut needed) = (volume_use(state, observed), BTreeMap::<StoragePoolId, u64>::new());
    let data_of = |volume: &Volume| use_of(&uses, volume.id).own_bytes + use_of(&uses, volume.id).shared_bytes;
    let mut with_trash = BTreeSet::new();
    for volume in &order.volumes {
        let Ok(pool) = state.pool_of_restore(order, &volume.name) else { return Ok(()) };
        let present = state.volume_named(&volume.name);
        with_trash.extend(present.map(|present| present.pool));
        // The present data is the best guess for a backup of an earlier release.
        let data_bytes = volume.data_bytes.or(present.map(data_of)).unwrap_or(0);
        let is_begun = |own: &&Volume| own.pool == pool && own.labels.get(RESTORING_LABEL) == Some(&volume.backup);
        let copied_bytes = state.volumes.transient().filter(is_begun).map(data_of).max().unwrap_or(0);
        let sum = needed.entry(pool).or_default();
        *sum = sum.saturating_add(data_bytes.saturating_sub(copied_bytes));
    }
    let survey = Survey::of(state, observed);
    for (pool, needed) in needed.into_iter().map(|(pool, bytes)| (&state.pools[&pool], bytes)) {
        let room = room(&survey, pool);
        let kept_percent = if with_trash.contains(&pool.id) { 100 - REPLACEMENT_PERCENT } else { 0 };
        let free_bytes = room.free_bytes + trash_bytes(state, observed, &survey, pool);
        let free_bytes = free_bytes.saturating_sub(room.capacity_bytes / 100 * kept_percent);
        // The log refuses a pool without devices, in better words.
        if room.capacity_bytes > 0 && needed > free_bytes {
            let (name, needed, free) = (&pool.name, size(needed), size(free_bytes));
            let limit =
                (kept_percent > 0).then(|| format!(" below {REPLACEMENT_PERCENT} %, where it still keeps a trash"));
            let limit = limit.unwrap_or_default();
            let message = format!(
                "The restore needs {needed} beside the present data, but storage pool '{name}' has {free} free{limit}"
            );
            let remedy = "add devices, choose another pool with --storage-pool, or remove volumes: those of the set are created again";
            return refuse(ErrorCode::VolumeTooLarge, message, remedy);
        }
    }
    Ok(())
}
