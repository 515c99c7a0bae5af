//! The system of release 0.4.0. The README in its archive says what it holds.
//!
//! The checks hold on any later date. A policy that is due runs once at the start, which removes none of the stored
//! snapshots and backups, but replaces the base of the backups.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use cluster::clocks::Clocks;
use cluster::released::{FIFTH, Release};
use cluster::system::{System, with_stored};
use cluster::{commands, programs, shell};
use mdm_api::command::AdminCommand;
use mdm_api::model::{AccessMode, Limits};
use mdm_api::share::ShareCommand;
use serde_json::Value;

use crate::formats::wait_for_devices;
use crate::peers::{check_project_account, wait_for_policies, wait_whole};
use crate::{TIMEOUT, VOLUME_FIELDS};
use crate::{check_contents, check_list, check_objects, checksums, list, read, sum};

const DAY_S: u64 = 24 * 3600;
/// The fields of each stored list that are neither measured nor change with time.
const FIELDS: [(&str, &[&str]); 12] = [
    ("device", &["name", "path", "sds", "size_bytes", "storage_pool"]),
    ("job", &["backup", "created_s", "kind", "requester", "state", "target", "volume", "written_bytes"]),
    ("policy", &["keep", "keep_monthly", "kind", "locked", "name", "schedule", "store", "verify", "volumes"]),
    ("project", &["max_size_bytes", "max_volumes", "name"]),
    ("sdc", &["guid", "name", "runs_all_jobs"]),
    ("sds", &["addresses", "devices", "name", "protection_domain"]),
    ("snapshot", VOLUME_FIELDS),
    ("storage-pool", &["copies", "min_in_sync", "name", "placement_groups", "protection_domain", "rebuild"]),
    ("storage-pool", &["compress", "discard", "media", "pack_after", "thick_bytes", "trash_time"]),
    ("user", &["name", "project", "role"]),
    ("volume", VOLUME_FIELDS),
    ("volume", &["policies", "project", "provisioning"]),
];
const TRASH_FIELDS: &[&str] = &["expires_s", "name", "removed_by", "removed_s", "size_bytes", "storage_pool"];

#[test]
fn a_system_that_the_fifth_release_stored_opens_whole() {
    with_stored(&FIFTH, &programs::path("dev").unwrap(), |system| check_system(system, now_s()?)).unwrap();
}

#[test]
fn it_also_opens_a_year_later_with_an_expired_trash_and_due_policies() {
    with_stored_a_year_later(&FIFTH, check_system).unwrap();
}

/// `check` also gets the time of the start, by the clock of the daemons.
pub fn with_stored_a_year_later(
    release: &Release,
    check: fn(&System, u64) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // `true` starts nothing, so that the daemons never see the right time.
    with_stored(release, Path::new("true"), |system| {
        let clocks = Clocks::of_stopped(system)?;
        clocks.set(&["all"], 366)?;
        clocks.start("all")?;
        let started_s = now_s()? + 366 * DAY_S;
        check(system, started_s)?;
        wait_for_policies(system, "weekly", started_s - DAY_S)
    })
}

pub fn now_s() -> anyhow::Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())
}

fn check_system(system: &System, started_s: u64) -> anyhow::Result<()> {
    check_objects_and_data(system, started_s)?;
    wait_for_devices(system)
}

/// Checks what the system of the next release has too. `started_s` is by the clock of the daemons.
pub fn check_objects_and_data(system: &System, started_s: u64) -> anyhow::Result<()> {
    wait_whole(system)?;
    check_contents(system)?;
    for (noun, fields) in FIELDS {
        let mut stored: Vec<Value> = serde_json::from_str(&read(system, &format!("lists/{noun}.json"))?)?;
        stored.retain(|object| object["labels"]["backup.of"].is_null());
        check_objects(system, noun, &stored, fields)?;
    }
    check_trash(system, started_s)?;
    // The first backup has whole blocks, and the others have patches.
    check_backups(system, "nas", "backup-checksums")?;
    check_project_account(system, "orders", "db")
}

/// The removed volume comes back with its data until it expires, and is deleted afterwards.
fn check_trash(system: &System, started_s: u64) -> anyhow::Result<()> {
    let stored: Value = serde_json::from_str(&read(system, "lists/trash.json")?)?;
    let expires_s = stored[0]["expires_s"].as_u64().context("the stored trash is empty")?;
    if started_s > expires_s {
        return shell::wait_until("the trash is empty", TIMEOUT, || Ok(list(system, "trash")?.is_empty()));
    }
    if started_s + 3600 > expires_s {
        // It may expire at any step of this test.
        return Ok(());
    }
    check_list(system, "trash", "lists/trash.json", TRASH_FIELDS)?;
    for (volume, expected) in checksums(system, "trash-checksums")? {
        system.scli(&["trash", "restore", &volume])?;
        system.scli(&["volume", "map", &volume, "--sdc", "sdc1"])?;
        ensure!(sum(system, &volume)? == expected, "{volume} has another content after the trash");
    }
    Ok(())
}

/// Restores each backup that a stored file of checksums names.
pub fn check_backups(system: &System, store: &str, file: &str) -> anyhow::Result<()> {
    for (index, (id, expected)) in checksums(system, file)?.into_iter().enumerate() {
        let restored = format!("{store}-{index}");
        system.scli(&["backup", "restore", &id, "--from", store, "--name", &restored, "--storage-pool", "pool1"])?;
        system.scli(&["volume", "map", &restored, "--sdc", "sdc1"])?;
        ensure!(sum(system, &restored)? == expected, "the backup {id} has another content");
    }
    Ok(())
}

/// Gives a row to each list that is new in this release. `sdc2` must be away, so that the share gets no mount.
pub fn add_new_objects(system: &System) -> anyhow::Result<()> {
    system.scli(&["storage-pool", "set-trash", "pool1", "--keep-for", "1d"])?;
    for name in ["binned", "uploads"] {
        system.scli(&["volume", "add", "--name", name, "--size", "8MiB", "--storage-pool", "pool1"])?;
    }
    system.scli(&["volume", "remove", "binned", "--trash"])?;
    // Otherwise it would serve the share on a machine that has NFS-Ganesha.
    system.scli(&["sdc", "deny-jobs", "sdc1"])?;
    let (access, limits) = (AccessMode::ReadWrite, Limits::default());
    let add = ShareCommand::AddUser { volume: "uploads".into(), sdc: "sdc2".into(), access, limits };
    commands::send(system, [AdminCommand::Share(add)])?;
    ["protection", "share", "trash"].into_iter().try_for_each(|noun| {
        shell::wait_until(&format!("{noun} list has a row"), TIMEOUT, || Ok(!list(system, noun)?.is_empty()))
    })
}
