//! What orchestrators do every day.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, ensure};
use cluster::shell::wait_until;
use csi::proto::{
    ControllerModifyVolumeRequest, CreateVolumeRequest, GetCapacityRequest, GetCapacityResponse, ListVolumesRequest,
    ListVolumesResponse, Mode, NodeGetVolumeStatsResponse, NodePublishVolumeRequest, VolumeEntry,
};
use tonic::Code;

use crate::calls::{
    ATTACH, DETACH, PUBLISH, Pod, STAGE, STATS, UNPUBLISH, UNSTAGE, Volume, by_id, capability, claim, map,
};
use crate::site::{Site, TIMEOUT};

/// Does something in ten threads at once.
fn ten_at_once<T: Send>(work: impl Fn() -> anyhow::Result<T> + Sync) -> anyhow::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..10).map(|_| scope.spawn(&work)).collect();
        threads.into_iter().map(|thread| thread.join().ok().context("a thread panicked")?).collect()
    })
}

pub fn repeated_and_simultaneous_calls_take_effect_once(site: &Site) -> anyhow::Result<()> {
    let parameters = map(&[("uid", "70"), ("mode", "0700")]);
    let request = CreateVolumeRequest { parameters, ..claim(&"ü".repeat(64), "", 64) };
    let all = ten_at_once(|| site.create(&request))?;
    ensure!(all.iter().all(|volume| volume.id == all[0].id) && site.json(&["volume", "list"])?[1].is_null());
    let pod = site.pod(0, &all[0], "pod");
    let node = &pod.node.driver;
    ten_at_once(|| site.controller.ask(ATTACH, &pod.attach()))?;
    ten_at_once(|| node.ask(STAGE, &pod.stage()))?;
    ten_at_once(|| node.ask(PUBLISH, &pod.publish()))?;
    ensure!(pod.node.machine.mount_table()?.matches(&pod.target).count() == 1, "it is mounted more than once");
    let top = pod.node.machine.path(&pod.target);
    ensure!(std::fs::read_dir(&top)?.count() == 0, "a new volume is not empty");
    ensure!((top.metadata()?.uid(), top.metadata()?.mode() & 0o777) == (70, 0o700));
    pod.write(1)?;
    let is_reported = |pods: &[&str]| {
        let shown = site.json(&["volume", "show", &all[0].id])?;
        let names = shown["containers"].as_array().into_iter().flatten().filter_map(|user| user["name"].as_str());
        Ok(names.eq(pods.iter().copied()) && shown["inodes"].is_u64())
    };
    wait_until("the node reports the pod and the file system", TIMEOUT, || is_reported(&["shop/db-0"]))?;
    // A late unstage must not take the volume from under its container.
    node.refuses(UNSTAGE, &pod.at_staging(), Code::FailedPrecondition, &format!("mounted at {}", pod.target))?;
    node.ask(PUBLISH, &pod.publish())?;
    pod.demand(1)?;
    ten_at_once(|| node.ask(UNPUBLISH, &pod.at_target()))?;
    wait_until("the node reports that the pod has gone", TIMEOUT, || is_reported(&[]))?;
    ensure!(!top.exists(), "the target path is still there");
    ten_at_once(|| node.ask(UNSTAGE, &pod.at_staging()))?;
    node.refuses(PUBLISH, &pod.publish(), Code::FailedPrecondition, "stage it first")?;
    ten_at_once(|| site.controller.ask(DETACH, &pod.detach()))?;
    node.refuses(STAGE, &pod.stage(), Code::FailedPrecondition, "publish it to this node first")?;
    ten_at_once(|| site.delete(&all[0])).map(drop)
}

/// The size of a published volume in MiB, as its node reports it.
pub fn reported_mib(pod: &Pod) -> anyhow::Result<i64> {
    let stats: NodeGetVolumeStatsResponse = pod.node.driver.call(STATS, &pod.at_target())?;
    ensure!(stats.volume_condition.as_ref().is_some_and(|condition| !condition.abnormal), "{stats:?}");
    Ok(stats.usage.first().context("no usage")?.total >> 20)
}

pub fn volumes_grow_and_change_their_limits_while_in_use(site: &Site) -> anyhow::Result<()> {
    site.json(&["policy", "add", "--name", "yearly", "--every", "366d", "--keep", "1"])?;
    for (kind, option, (field, value)) in
        [("xfs", ("thick", "true"), ("provisioning", "thick")), ("block", ("layout", "local"), ("layout", "local"))]
    {
        let request = CreateVolumeRequest {
            parameters: map(&[("iops", "5000"), ("bandwidth", "200MiB"), ("policy", "yearly"), option]),
            ..claim("grows", kind, 320)
        };
        let volume = site.create(&request)?;
        ensure!(site.json(&["policy", "show", "yearly"])?["volumes"][0] == "grows", "the policy does not cover it");
        ensure!(site.json(&["volume", "show", "grows"])?[field] == value);
        let pod = site.pod(1, &volume, "pod").start()?;
        pod.write(7)?;
        let before = reported_mib(&pod)?;
        pod.expand(512)?;
        ensure!(reported_mib(&pod)? == before + 192, "{kind} did not grow");
        pod.demand(7)?;
        let limits = || -> anyhow::Result<_> {
            let mapping = &site.json(&["volume", "show", "grows"])?["mapped_to"][0];
            Ok((mapping["iops"].as_u64(), mapping["bandwidth_bytes_per_s"].as_u64()))
        };
        ensure!(limits()? == (Some(5000), Some(200 << 20)), "{:?}", limits()?);
        let modify =
            ControllerModifyVolumeRequest { volume_id: volume.id.clone(), mutable_parameters: map(&[("iops", "900")]) };
        site.controller.ask("Controller/ControllerModifyVolume", &modify)?;
        ensure!(limits()? == (Some(900), Some(200 << 20)), "{:?}", limits()?);
        pod.stop()?;
        site.delete(&volume)?;
    }
    site.json(&["policy", "remove", "yearly"]).map(drop)
}

pub fn access_modes_decide_who_else_may_use_a_volume(site: &Site) -> anyhow::Result<()> {
    for kind in ["ext4", "block"] {
        let volume = site.create(&claim("modes", kind, 64))?;
        let with = |mode| Volume { capability: capability(kind, mode), ..volume.clone() };
        // Several pods of one node, one of them read-only, and no other node.
        let (one, two) = (site.pod(0, &volume, "one").start()?, site.pod(0, &volume, "two"));
        let node = &one.node.driver;
        one.write(1)?;
        node.ask(PUBLISH, &NodePublishVolumeRequest { readonly: true, ..two.publish() })?;
        two.demand(1)?;
        ensure!(kind == "block" || two.write(2).is_err(), "a read-only target was written");
        node.refuses(PUBLISH, &two.publish(), Code::AlreadyExists, "other arguments")?;
        node.ask(UNPUBLISH, &two.at_target())?;
        node.refuses(UNSTAGE, &one.at_staging(), Code::FailedPrecondition, &one.target)?;
        for mode in [Mode::SingleNodeWriter, Mode::MultiNodeReaderOnly] {
            let elsewhere = site.pod(1, &with(mode), "elsewhere");
            site.controller.refuses(ATTACH, &elsewhere.attach(), Code::FailedPrecondition, "mapped to host host1")?;
        }
        // One pod.
        let alone = site.pod(0, &with(Mode::SingleNodeSingleWriter), "alone");
        node.refuses(PUBLISH, &alone.publish(), Code::FailedPrecondition, "allows one user")?;
        one.stop()?;
        let alone = alone.start()?.start()?;
        alone.stop()?;
        // Readers on all nodes.
        let readers = [0, 1].map(|node| site.pod(node, &with(Mode::MultiNodeReaderOnly), "reader").start());
        let readers = readers.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        site.controller.refuses(ATTACH, &one.attach(), Code::AlreadyExists, "read-only")?;
        for reader in readers {
            reader.demand(1)?;
            ensure!(reader.write(2).is_err(), "a reader has written");
            reader.stop()?;
        }
        site.delete(&volume)?;
    }
    // Writers on all nodes.
    let volume_capabilities = vec![capability("block", Mode::MultiNodeMultiWriter)];
    let volume = site.create(&CreateVolumeRequest { volume_capabilities, ..claim("shared", "block", 64) })?;
    let (one, two) = (site.pod(0, &volume, "pod").start()?, site.pod(1, &volume, "pod").start()?);
    one.write(3)?;
    two.demand(3)?;
    one.stop().and_then(|()| two.stop()).and_then(|()| site.delete(&volume))
}

pub fn lists_come_in_pages_and_show_nodes_and_claims(site: &Site) -> anyhow::Result<()> {
    let name = |number| format!("pvc-1b4e28ba-2fa1-11d2-883f-0016d3cca42{number}");
    let create = |number| {
        let own = format!("data-db-{number}");
        let parameters = map(&[("csi.storage.k8s.io/pvc/namespace", "shop"), ("csi.storage.k8s.io/pvc/name", &own)]);
        site.create(&CreateVolumeRequest { parameters, ..claim(&name(number), "", 8) })
    };
    let all = (0..5).map(create).collect::<anyhow::Result<Vec<_>>>()?;
    let pod = site.pod(1, &all[3], "pod");
    site.controller.ask(ATTACH, &pod.attach())?;
    let (mut request, mut listed) = (ListVolumesRequest { max_entries: 2, starting_token: String::new() }, Vec::new());
    for size in [2, 2, 1] {
        let page: ListVolumesResponse = site.controller.call("Controller/ListVolumes", &request)?;
        ensure!(page.entries.len() == size && page.next_token.is_empty() == (size == 1), "{page:?}");
        listed.extend(page.entries);
        request.starting_token = page.next_token;
    }
    ensure!(listed[3] == site.controller.call::<VolumeEntry>("Controller/ControllerGetVolume", &by_id(&all[3].id))?);
    let status = listed[3].status.as_ref().context("no status")?;
    ensure!(
        status.published_node_ids == [pod.node.id.clone()]
            && status.volume_condition.as_ref().is_some_and(|c| !c.abnormal)
    );
    let room: GetCapacityResponse = site.controller.call("Controller/GetCapacity", &GetCapacityRequest::default())?;
    ensure!((1 << 30..6 << 30).contains(&room.available_capacity), "{room:?}");
    // `scli` shows the claim, and finds the volume by it and by its long name. A copy does not pass for it.
    ensure!(site.system.scli(&["volume", "list", "-o", "wide"])?.contains("shop/data-db-3"));
    site.system.scli(&["volume", "clone", "shop/data-db-3", "--name", "copy"])?;
    ensure!(site.json(&["volume", "show", "copy"])?["claim"].is_null());
    ensure!(site.json(&["volume", "show", &name(3)])?["id"] == all[3].id && create(3)?.id == all[3].id);
    site.system.scli(&["volume", "remove", "copy"])?;
    site.controller.ask(DETACH, &pod.detach())?;
    all.iter().try_for_each(|volume| site.delete(volume))
}

pub fn many_volumes_move_and_leave_nothing(site: &Site) -> anyhow::Result<()> {
    let (count, next) = (if site.is_long { 100 } else { 20 }, AtomicU64::new(0));
    let each = |number: u64| {
        let (name, from) = (format!("many-{number}"), usize::from(number.is_multiple_of(2)));
        let volume = site.create(&claim(&name, "ext4", 16))?;
        let pod = site.pod(from, &volume, &name).start()?;
        pod.write(number).and_then(|()| pod.stop())?;
        let pod = site.pod(1 - from, &volume, &name).start()?;
        pod.demand(number).and_then(|()| pod.stop()).and_then(|()| site.delete(&volume))
    };
    let numbers =
        || std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|number| *number < count);
    ten_at_once(|| numbers().try_for_each(each))?;
    println!("csi:   {count} volumes, ten at a time");
    Ok(())
}
