//! Volumes that do not begin empty: snapshots, clones, backups, and volumes that exist already.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, ensure};
use cluster::shell::{self, wait_until};
use csi::proto::{
    CreateSnapshotRequest, CreateVolumeGroupSnapshotRequest, CreateVolumeRequest, GroupRequest, GroupResponse,
    ListSnapshotsRequest, ListSnapshotsResponse, Map, Mode, VolumeContentSource,
};
use tonic::Code;

use super::usual::reported_mib;
use crate::calls::{
    ATTACH, CREATE, DELETE, DELETE_SNAPSHOT, SNAPSHOT, STAGE, Volume, by_id, capability, claim, from_snapshot, map,
    write,
};
use crate::site::{Site, TIMEOUT};

pub fn a_snapshot_is_restored_into_a_larger_volume(site: &Site) -> anyhow::Result<()> {
    let encrypted = |name, size_mib| CreateVolumeRequest {
        parameters: map(&[("encryption-key", "tenant")]),
        ..claim(name, "xfs", size_mib)
    };
    let volume = site.create(&encrypted("first", 320))?;
    ensure!(site.json(&["volume", "show", "first"])?["labels"]["encryption-key"] == "tenant");
    let pod = site.pod(0, &volume, "first").start()?;
    pod.write(1)?;
    let snapshot = site.snapshot(&volume, "first", Map::new())?;
    pod.write(2)?;
    ensure!(site.snapshot(&volume, "first", Map::new())? == snapshot);
    let volume_content_source = from_snapshot(&snapshot);
    let restore = |size_mib| CreateVolumeRequest {
        volume_content_source: volume_content_source.clone(),
        ..encrypted("restored", size_mib)
    };
    site.controller.refuses(CREATE, &restore(1 << 20), Code::ResourceExhausted, "larger than storage pool")?;
    let other_key = CreateVolumeRequest { parameters: map(&[("encryption-key", "other")]), ..restore(320) };
    site.controller.refuses(CREATE, &other_key, Code::InvalidArgument, "is encrypted with the key 'tenant'")?;
    let restored = site.create(&restore(512))?;
    site.controller.refuses(CREATE, &encrypted("restored", 512), Code::AlreadyExists, "another content source")?;
    let source = Some(VolumeContentSource { snapshot: None, volume: Some(by_id(&volume.id)) });
    let clone = site.create(&CreateVolumeRequest { volume_content_source: source, ..encrypted("clone", 320) })?;
    // Beside their source, whose file system has the same UUID.
    let (older, newer) = (site.pod(0, &restored, "restored").start()?, site.pod(0, &clone, "clone").start()?);
    older.demand(1).and_then(|()| newer.demand(2))?;
    ensure!(reported_mib(&older)? == reported_mib(&pod)? + 192, "the restored file system does not fill its volume");
    newer.expand(384)?;
    let of_clone =
        CreateSnapshotRequest { source_volume_id: clone.id.clone(), name: "first".to_owned(), parameters: Map::new() };
    site.controller.refuses(SNAPSHOT, &of_clone, Code::AlreadyExists, "other source volumes")?;
    site.controller.refuses(DELETE, &by_id(&snapshot), Code::FailedPrecondition, "is a snapshot")?;
    let locked = site.snapshot(&clone, "locked", map(&[("locked-for", "15s")]))?;
    site.controller.refuses(DELETE_SNAPSHOT, &by_id(&locked), Code::FailedPrecondition, "is locked")?;
    pod.stop().and_then(|()| site.delete(&volume))?;
    let request = ListSnapshotsRequest { source_volume_id: volume.id.clone(), ..Default::default() };
    let listed: ListSnapshotsResponse = site.controller.call("Controller/ListSnapshots", &request)?;
    ensure!(listed.entries.len() == 1, "a snapshot outlives its volume: {listed:?}");
    site.controller.ask(DELETE_SNAPSHOT, &by_id(&snapshot))?;
    older.stop().and_then(|()| newer.stop())?;
    site.delete(&restored).and_then(|()| site.delete(&clone))?;
    wait_until("the lock has expired", TIMEOUT, || site.controller.ask(DELETE_SNAPSHOT, &by_id(&locked)).map(|()| true))
}

/// The snapshot has the file only in its journal. Two nodes stage the claim at the same moment.
pub fn a_read_only_claim_from_a_snapshot_has_all_synced_files(site: &Site) -> anyhow::Result<()> {
    for kind in ["ext4", "xfs"] {
        let volume = site.create(&claim("source", kind, 320))?;
        let writer = site.pod(0, &volume, "source").start()?;
        writer.write(7)?;
        let snapshot = site.snapshot(&volume, "source", Map::new())?;
        let restored = site.create(&CreateVolumeRequest {
            volume_content_source: from_snapshot(&snapshot),
            volume_capabilities: vec![capability(kind, Mode::MultiNodeReaderOnly)],
            ..claim("restored", kind, 320)
        })?;
        let readers = [0, 1].map(|node| site.pod(node, &restored, "reader"));
        readers.iter().try_for_each(|reader| site.controller.ask(ATTACH, &reader.attach()))?;
        std::thread::scope(|scope| {
            let stagings = readers.each_ref().map(|pod| scope.spawn(|| pod.node.driver.ask(STAGE, &pod.stage())));
            stagings.into_iter().try_for_each(|staging| staging.join().ok().context("a call panicked")?)
        })?;
        let shown = site.json(&["volume", "show", "restored"])?;
        let mappings = shown["mapped_to"].as_array().context("no mappings")?;
        ensure!(mappings.iter().all(|mapping| mapping["access"] == "read-only"), "{shown}");
        ensure!(!shown["labels"].to_string().contains("replay"), "{shown}");
        for reader in readers {
            let reader = reader.start()?;
            reader.demand(7).context(kind)?;
            ensure!(reader.write(8).is_err(), "a read-only claim was written");
            reader.stop()?;
        }
        site.controller.ask(DELETE_SNAPSHOT, &by_id(&snapshot))?;
        writer.stop().and_then(|()| site.delete(&volume)).and_then(|()| site.delete(&restored))?;
    }
    Ok(())
}

/// A program writes each number to its log on one node, and then to its data on another.
pub fn a_group_snapshot_is_one_moment(site: &Site) -> anyhow::Result<()> {
    let volumes = [site.create(&claim("log", "block", 8))?, site.create(&claim("data", "block", 8))?];
    let pods = [site.pod(0, &volumes[0], "log").start()?, site.pod(1, &volumes[1], "data").start()?];
    let (stop, written) = (AtomicBool::new(false), AtomicU64::new(0));
    let source_volume_ids = volumes.iter().map(|volume| volume.id.clone()).collect();
    let request =
        CreateVolumeGroupSnapshotRequest { name: "group".to_owned(), source_volume_ids, parameters: Map::new() };
    let take = || site.controller.call::<GroupResponse>("GroupController/CreateVolumeGroupSnapshot", &request);
    let taken = std::thread::scope(|scope| {
        let writer = scope.spawn(|| -> anyhow::Result<()> {
            let files = [pods[0].open()?, pods[1].open()?];
            for number in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                files.iter().try_for_each(|file| write(file, number))?;
                written.store(number, Ordering::Relaxed);
            }
            Ok(())
        });
        let taken = wait_until("it writes", TIMEOUT, || Ok(written.load(Ordering::Relaxed) > 10)).and_then(|()| take());
        stop.store(true, Ordering::Relaxed);
        writer.join().ok().context("the writer panicked")?.and(taken)
    })?;
    ensure!(take()? == taken, "a repeated request took new snapshots");
    let group = taken.group_snapshot.clone().context("no group")?;
    let mut numbers = Vec::new();
    for (volume, pod) in volumes.iter().zip(&pods) {
        pod.stop().and_then(|()| site.delete(volume))?;
        let snapshot =
            group.snapshots.iter().find(|snapshot| snapshot.source_volume_id == volume.id).context("no member")?;
        let volume_content_source = from_snapshot(&snapshot.snapshot_id);
        let restored = site.create(&CreateVolumeRequest { volume_content_source, ..claim("restored", "block", 8) })?;
        let pod = site.pod(1, &restored, "restored").start()?;
        numbers.push(pod.read()?);
        pod.stop().and_then(|()| site.delete(&restored))?;
    }
    ensure!(numbers[1] > 10 && (numbers[1]..=numbers[1] + 1).contains(&numbers[0]), "log and data have {numbers:?}");
    let snapshot_ids: Vec<String> = group.snapshots.iter().map(|snapshot| snapshot.snapshot_id.clone()).collect();
    let whole = GroupRequest { group_snapshot_id: group.group_snapshot_id, snapshot_ids };
    let (get, delete) = ("GroupController/GetVolumeGroupSnapshot", "GroupController/DeleteVolumeGroupSnapshot");
    ensure!(site.controller.call::<GroupResponse>(get, &whole)? == taken);
    let part = GroupRequest { snapshot_ids: whole.snapshot_ids[..1].to_vec(), ..whole.clone() };
    site.controller.refuses(delete, &part, Code::InvalidArgument, "not listed")?;
    // As after a deletion that was interrupted.
    site.controller.ask(DELETE_SNAPSHOT, &by_id(&whole.snapshot_ids[0]))?;
    site.controller.ask(delete, &whole).and_then(|()| site.controller.ask(delete, &whole))?;
    site.controller.refuses(get, &whole, Code::NotFound, "no group snapshot")
}

pub fn existing_volumes_and_restored_backups_can_be_used(site: &Site) -> anyhow::Result<()> {
    let existing = |name: &str| -> anyhow::Result<Volume> {
        let id = site.json(&["volume", "show", name])?["id"].as_str().context("no id")?.to_owned();
        Ok(Volume { id, capability: capability("", Mode::SingleNodeWriter) })
    };
    site.system.scli(&["volume", "add", "--name", "by-hand", "--size", "32MiB"])?;
    site.system.scli(&["volume", "set-project", "by-hand", "--project", "csi"])?;
    let volume = existing("by-hand")?;
    let by_name = site.pod(0, &Volume { id: "by-hand".to_owned(), ..volume.clone() }, "pod");
    site.controller.refuses(ATTACH, &by_name.attach(), Code::NotFound, &format!("use its id, {}", volume.id))?;
    site.controller.refuses(CREATE, &claim("by-hand", "", 32), Code::AlreadyExists, "did not create")?;
    let pod = site.pod(0, &volume, "pod").start()?;
    pod.write(5).and_then(|()| pod.stop())?;

    site.system.scli(&["volume", "label", "by-hand", "--key", "csi.claim", "--value", "shop/db"])?;
    let (target, socket) = (format!("file://{}", pod.node.own("backups")), pod.node.own("run/sdc.sock"));
    std::fs::create_dir(pod.node.own("backups"))?;
    let backup =
        |arguments: &[&str]| shell::run(site.system.scli_command(arguments)?.env("ASHLAR_SDC_SOCKET", &socket));
    backup(&["backup", "add", "shop/db", "--to", &target])?;
    backup(&["backup", "restore", "by-hand", "--from", &target, "--name", "restored"])?;
    ensure!(site.json(&["volume", "show", "restored"])?["claim"].is_null(), "two volumes have one claim");
    let restored = existing("restored")?;
    let pod = site.pod(1, &restored, "pod").start()?;
    pod.demand(5).and_then(|()| pod.stop())?;
    let kept: ListSnapshotsResponse =
        site.controller.call("Controller/ListSnapshots", &ListSnapshotsRequest::default())?;
    for snapshot in kept.entries.into_iter().filter_map(|entry| entry.snapshot) {
        site.controller.ask(DELETE_SNAPSHOT, &by_id(&snapshot.snapshot_id))?;
    }
    site.delete(&volume).and_then(|()| site.delete(&restored))
}
