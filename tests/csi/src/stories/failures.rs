//! Drivers that are killed, and nodes that are cut off or restart.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use cluster::programs;
use cluster::shell::wait_until;
use csi::proto::{CreateVolumeRequest, Map, NodeGetVolumeStatsResponse, NodePublishVolumeRequest};
use serde_json::Value;
use tonic::Code;

use crate::calls::{
    ATTACH, DELETE_SNAPSHOT, DETACH, PUBLISH, Pod, STAGE, STATS, UNPUBLISH, UNSTAGE, Volume, by_id, claim,
    from_snapshot, write,
};
use crate::site::{Site, TIMEOUT};

/// The whole life of a volume, and of a larger one that is restored from its snapshot.
fn life(site: &Site, kind: &str, number: u64) -> anyhow::Result<()> {
    let size_mib = if kind == "xfs" { 320 } else { 16 };
    let volume = site.create(&claim("life", kind, size_mib))?;
    let pod = site.pod(0, &volume, "life").start()?;
    pod.write(number)?;
    // Growing a mounted ext4 needs CAP_SYS_RESOURCE, which root lacks on some test machines.
    if kind != "ext4" {
        pod.expand(size_mib + 16)?;
    }
    let snapshot = site.snapshot(&volume, "life", Map::new())?;
    pod.stop()?;
    let volume_content_source = from_snapshot(&snapshot);
    let restored =
        site.create(&CreateVolumeRequest { volume_content_source, ..claim("restored", kind, size_mib + 32) })?;
    ensure!(site.json(&["volume", "show", "restored"])?["size_bytes"] == (size_mib + 32) << 20);
    let pod = site.pod(1, &restored, "life");
    site.controller.ask(ATTACH, &pod.attach())?;
    pod.node.driver.ask(STAGE, &pod.stage())?;
    pod.node.driver.ask(PUBLISH, &NodePublishVolumeRequest { readonly: true, ..pod.publish() })?;
    pod.demand(number).and_then(|()| pod.stop())?;
    site.controller.ask(DELETE_SNAPSHOT, &by_id(&snapshot))?;
    site.delete(&volume).and_then(|()| site.delete(&restored))
}

pub fn a_driver_that_is_killed_at_any_step_loses_and_leaves_nothing(site: &Site) -> anyhow::Result<()> {
    for kind in if site.is_long { &["ext4", "xfs", "block"][..] } else { &["ext4"] } {
        for step in 1.. {
            site.countdown.store(step, Ordering::SeqCst);
            life(site, kind, step.unsigned_abs()).with_context(|| format!("{kind}, killed after step {step}"))?;
            let was_killed = site.countdown.swap(0, Ordering::SeqCst) <= 0;
            site.nodes
                .iter()
                .map(|node| &node.driver)
                .chain([&site.controller])
                .try_for_each(|driver| driver.revive())?;
            site.demand_clean().with_context(|| format!("{kind}, killed after step {step}"))?;
            if !was_killed {
                ensure!(step > 20, "the drivers log only {step} steps");
                println!("csi:   {kind}: killed after each of {} steps", step - 1);
                break;
            }
        }
    }
    Ok(())
}

/// Cuts off the node of a pod that overwrites one block all the time, and starts the pod on the other node.
fn cut<'a>(site: &'a Site, volume: &Volume, old: &Pod, to: usize, round: u64) -> anyhow::Result<Pod<'a>> {
    let (file, acknowledged) = (old.open()?, AtomicU64::new(0));
    let (first, mark) = (round << 32, round << 32 | u64::from(u32::MAX));
    let new = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let end = Instant::now() + 3 * TIMEOUT;
            let mut numbers = (first..mark).take_while(|_| Instant::now() < end);
            numbers.try_for_each(|number| write(&file, number).map(|()| acknowledged.store(number, Ordering::SeqCst)))
        });
        wait_until("the pod writes", TIMEOUT, || Ok(acknowledged.load(Ordering::SeqCst) > first + 5))?;
        old.node.machine.link(false)?;
        let moved = (|| {
            // In some rounds the orchestrator has forgotten the old node, and the controller takes the volume away by itself.
            if round % 5 == 3 {
                let new = site.pod(to, volume, "cut");
                wait_until("the volume is taken", TIMEOUT, || {
                    site.controller.ask(ATTACH, &new.attach()).map(|()| true)
                })?;
            } else {
                site.controller.ask(DETACH, &old.detach())?;
            }
            let new = site.pod(to, volume, "cut").start()?;
            let found = new.read()?;
            new.write(mark)?;
            anyhow::Ok((new, found))
        })();
        old.node.machine.link(true)?;
        let (new, found) = moved?;
        ensure!(writer.join().ok().context("the writer panicked")?.is_err(), "the old pod's writes never failed");
        let last = acknowledged.load(Ordering::SeqCst);
        ensure!(
            (last..=last + 1).contains(&found),
            "the old pod was told that {last} is stored, and the new one read {found}"
        );
        Ok(new)
    })?;
    wait_until("the old node has cleaned up by itself", TIMEOUT, || {
        match &old.node.leftovers(&["state/volumes", "state/records"])?[..] {
            [] => Ok(true),
            left => bail!("{left:?}"),
        }
    })?;
    let stats: NodeGetVolumeStatsResponse = old.node.driver.call(STATS, &old.at_target())?;
    ensure!(stats.volume_condition.is_some_and(|condition| condition.abnormal), "a dead volume is reported as healthy");
    // Although the pod still has its file open.
    old.leave()?;
    drop(file);
    // From the servers, not from the node's cache.
    new.leave()?;
    let new = new.start()?;
    new.demand(mark).context("a write arrived after the fence")?;
    Ok(new)
}

pub fn no_write_of_a_cut_off_node_arrives_after_the_move(site: &Site) -> anyhow::Result<()> {
    let kinds: &[(&str, u64)] =
        if site.is_long { &[("ext4", 10), ("xfs", 5), ("block", 5)] } else { &[("block", 1), ("ext4", 3)] };
    for (kind, rounds) in kinds {
        let volume = site.create(&claim("cut", kind, 320))?;
        let mut pod = site.pod(0, &volume, "cut").start()?;
        for round in 1..=*rounds {
            pod = cut(site, &volume, &pod, usize::from(round % 2 == 1), round)
                .with_context(|| format!("{kind}, cut {round}"))?;
        }
        pod.stop().and_then(|()| site.delete(&volume))?;
        println!("csi:   {kind}: cut off {rounds} times");
    }
    Ok(())
}

/// The node still has the mount of its earlier mapping, with old data in its cache.
pub fn a_volume_returns_to_a_node_that_missed_its_move(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&claim("returns", "ext4", 64))?;
    let first = site.pod(0, &volume, "pod").start()?;
    first.write(1)?;
    first.node.machine.link(false)?;
    let away = (|| {
        site.controller.ask(DETACH, &first.detach())?;
        let second = site.pod(1, &volume, "pod").start()?;
        second.write(2).and_then(|()| second.stop())?;
        site.controller.ask(ATTACH, &first.attach())
    })();
    first.node.machine.link(true).and(away)?;
    let again = first.start()?;
    again.demand(2).and_then(|()| again.write(3))?;
    again.stop().and_then(|()| site.delete(&volume))
}

/// Nomad goes on to unpublish the volume all the same.
pub fn a_refused_unstage_loses_no_write(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&claim("cached", "ext4", 64))?;
    let first = site.pod(0, &volume, "pod").start()?;
    std::fs::write(first.file(), "not synced")?;
    first.node.driver.refuses(UNSTAGE, &first.at_staging(), Code::FailedPrecondition, "mounted at")?;
    site.controller.ask(DETACH, &first.detach())?;
    let second = site.pod(1, &volume, "pod").start()?;
    ensure!(std::fs::read_to_string(second.file())? == "not synced");
    first.leave().and_then(|()| second.stop()).and_then(|()| site.delete(&volume))
}

/// The volume is detached by force while no program has it open. The kernel would give its number to the next device.
pub fn a_raw_target_never_leads_to_another_volume(site: &Site) -> anyhow::Result<()> {
    let volumes = [site.create(&claim("old", "block", 8))?, site.create(&claim("new", "block", 8))?];
    let old = site.pod(0, &volumes[0], "old").start()?;
    site.controller.ask(DETACH, &old.detach())?;
    wait_until("the node has unstaged the volume", TIMEOUT, || Ok(old.node.leftovers(&["state/records"])?.is_empty()))?;
    old.node.kill_client().and_then(|()| old.node.start_client())?;
    let new = site.pod(0, &volumes[1], "new").start()?;
    new.write(1)?;
    let number = |pod: &Pod| std::fs::metadata(pod.file()).map(|file| file.rdev());
    ensure!(number(&old)? != number(&new)?, "two volumes have one device number");
    ensure!(old.write(2).is_err(), "the old target can still be written");
    new.demand(1)?;
    old.leave().and_then(|()| new.stop())?;
    volumes.iter().try_for_each(|volume| site.delete(volume))
}

/// The pod has the volume mounted in its own namespace, so unmounting it on the host writes nothing out.
pub fn a_shutdown_keeps_the_cached_writes_of_a_pod_that_still_runs(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&claim("cached", "ext4", 64))?;
    let first = site.pod(0, &volume, "pod").start()?;
    let (socket, drv_cfg) = (first.node.own("run/sdc.sock"), programs::path("drv_cfg")?.canonicalize()?);
    let shutdown = format!("ASHLAR_SDC_SOCKET={socket} nsenter -m -t $$ {} --detach_all --wait 0", drv_cfg.display());
    let pod = format!("echo not synced > {}/file; {shutdown}; exit", first.target);
    first.node.machine.bash(&format!("unshare --mount --propagation private sh -ec \"{pod}\"; exit"))?;
    first.stop()?;
    let second = site.pod(1, &volume, "pod").start()?;
    ensure!(std::fs::read_to_string(second.file())? == "not synced\n");
    second.stop().and_then(|()| site.delete(&volume))
}

/// As under Nomad, where the host sees the driver's mounts at another path than the driver's container.
pub fn the_state_directory_may_have_a_second_path(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&claim("twice", "ext4", 64))?;
    let node = &site.nodes[1];
    let (state, second) = (node.own("state"), node.own("second"));
    node.machine
        .bash(&format!("mkdir {second}; mount --bind --make-shared {state} {state}; mount --bind {state} {second}"))?;
    let pod = site.pod(1, &volume, "pod").start()?;
    ensure!(node.machine.mount_table()?.contains(&format!("{second}/volumes/{}", volume.id)));
    pod.stop().and_then(|()| site.delete(&volume))?;
    node.machine.bash(&format!("umount {second} {state}")).map(drop)
}

pub fn a_node_that_restarts_stages_its_volumes_again(site: &Site) -> anyhow::Result<()> {
    let volumes = [site.create(&claim("again", "ext4", 64))?, site.create(&claim("forgotten", "ext4", 64))?];
    let pods = [site.pod(1, &volumes[0], "again").start()?, site.pod(1, &volumes[1], "forgotten").start()?];
    let node = pods[0].node;
    // An update of the driver does not disturb its volumes.
    node.driver.kill()?;
    pods.iter().try_for_each(|pod| pod.write(1))?;
    // After a restart of the host no mount is left, and the records are from another boot.
    for (pod, volume) in pods.iter().zip(&volumes) {
        node.machine.bash(&format!("umount {} {}", pod.target, node.own(&format!("state/volumes/{}", volume.id))))?;
        let path = node.own(&format!("state/records/{}.json", volume.id));
        let mut record: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
        record["boot"] = "an earlier one".into();
        std::fs::write(&path, record.to_string())?;
    }
    node.kill_client()?;
    node.driver.revive().and_then(|()| node.start_client())?;
    let [again, forgotten] = pods;
    node.driver.ask(PUBLISH, &again.publish()).and_then(|()| again.demand(1))?;
    let again = again.start()?;
    again.demand(1).and_then(|()| again.stop())?;
    // The orchestrator never unstages this one.
    node.driver.ask(UNPUBLISH, &forgotten.at_target())?;
    site.controller.ask(DETACH, &forgotten.detach())?;
    volumes.iter().try_for_each(|volume| site.delete(volume))
}
