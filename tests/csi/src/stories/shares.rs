//! Shares with the real NFS server. libnfs stands in for the kernel's NFS client, which `tests/guest` has.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::shell::{self, wait_until};
use csi::proto::{ControllerPublishVolumeRequest, Mode};
use serde_json::Value;
use tonic::Code;

use crate::calls::{ATTACH, DELETE, DETACH, Pod, STAGE, Volume, by_id, capability, shared_claim};
use crate::nfs::{Client, DENIED, OK};
use crate::site::{Node, Site, TIMEOUT};

/// Debian's libnfs cannot write more than about 4,000 bytes at once.
const SAMPLE: &str = "/etc/os-release";
const RENEWAL_PAUSE: Duration = Duration::from_secs(3);

/// Runs a program in the network namespace of the node's one share.
fn as_user(node: &Node, line: &str) -> anyhow::Result<String> {
    node.machine.bash(&format!("timeout 120 nsenter --net=$(echo {}/*.net) {line}", node.own("run/sdc.shares")))
}

fn url(file: &str) -> String {
    format!("'nfs://127.0.0.1/data{file}?version=4'")
}

fn wait_for_file(node: &Node, file: &str) -> anyhow::Result<()> {
    wait_until(
        "the share lists the file",
        TIMEOUT,
        || Ok(as_user(node, &format!("nfs-ls {}", url("")))?.contains(file)),
    )
}

pub(super) fn served_by(site: &Site, node: &Node) -> anyhow::Result<Value> {
    let mut share = Value::Null;
    let served = wait_until("the node serves the share", TIMEOUT, || {
        share = site.json(&["share", "list"])?[0].take();
        Ok(share["state"] == "serving" && share["owner"] == node.machine.name.as_str())
    });
    served.with_context(|| share.to_string()).map(|()| share)
}

/// The first node becomes the owner.
pub(super) fn publish<'a>(site: &'a Site, volume: &Volume, second_reads_only: bool) -> anyhow::Result<[Pod<'a>; 2]> {
    let pods = [0, 1].map(|node| site.pod(node, volume, "web"));
    site.controller.ask(ATTACH, &pods[0].attach())?;
    served_by(site, pods[0].node)?;
    site.controller.ask(ATTACH, &ControllerPublishVolumeRequest { readonly: second_reads_only, ..pods[1].attach() })?;
    for Pod { node, .. } in &pods {
        let has_namespace = || Ok(node.machine.bash(&format!("ls {}/*.net", node.own("run/sdc.shares"))).is_ok());
        wait_until("the node is a user", TIMEOUT, has_namespace)?;
    }
    Ok(pods)
}

pub fn a_share_serves_only_its_users_and_outlasts_its_owner(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&shared_claim("uploads", 64))?;
    let [writer, reader] = publish(site, &volume, true)?;
    as_user(writer.node, &format!("nfs-cp {SAMPLE} {}", url("/file")))?;
    as_user(reader.node, &format!("nfs-cat {} | cmp {SAMPLE}", url("/file")))?;
    wait_until("the owner reports how full the share is", TIMEOUT, || {
        Ok(site.json(&["volume", "show", "uploads"])?["filesystem_used_bytes"].as_u64() > Some(0))
    })?;
    let refusal = as_user(reader.node, &format!("nfs-cp {SAMPLE} {} 2>&1 || true", url("/other")))?;
    ensure!(refusal.contains("ROFS"), "a reader is not refused: {refusal}");
    let address = served_by(site, writer.node)?["address"].as_str().context("no address")?.to_owned();
    strangers_get_nothing(writer.node, &address)?;
    let exclusive = Volume { capability: capability("", Mode::SingleNodeMultiWriter), ..volume.clone() };
    let alone = site.pod(0, &exclusive, "alone");
    site.controller.refuses(ATTACH, &alone.attach(), Code::FailedPrecondition, "another access mode")?;
    site.controller.refuses(DELETE, &by_id(&volume.id), Code::FailedPrecondition, "in use as a share")?;
    if let Err(error) = reader.node.driver.ask(STAGE, &reader.stage()) {
        ensure!(error.to_string().contains("its kernel has no NFS"), "{error:#}");
    }
    reader.leave()?;

    shell::succeed("kill", &["-KILL", &writer.node.nfs_server()?])?;
    wait_for_file(reader.node, "file")?;
    writer.node.kill_client()?;
    served_by(site, reader.node)?;
    writer.node.start_client()?;
    wait_for_file(writer.node, "file")?;
    let server = reader.node.nfs_server()?;
    site.controller.ask(DETACH, &reader.detach())?;
    wait_for_file(writer.node, "file")?;
    ensure!(reader.node.nfs_server()? == server, "the owner has stopped because its own pod has left");
    site.json(&["share", "hand-over", "uploads"])?;
    served_by(site, writer.node)?;
    site.controller.ask(DETACH, &writer.detach())?;
    wait_until("the port has closed", TIMEOUT, || Ok(TcpStream::connect(&address).is_err()))?;

    let alone = alone.start()?;
    ensure!(std::fs::read(alone.file())? == std::fs::read(SAMPLE)?, "the file has changed");
    alone.stop()?;
    site.delete(&volume)
}

pub fn a_share_finishes_a_slow_format_after_its_user_has_given_up(site: &Site) -> anyhow::Result<()> {
    let mut claim = shared_claim("slow", 64);
    claim.parameters.insert("bandwidth".to_owned(), "512KiB".to_owned());
    let volume = site.create(&claim)?;
    let pod = site.pod(0, &volume, "web");
    let state = || anyhow::Ok(site.json(&["volume", "show", "slow"])?["labels"]["csi.state"].take());
    site.controller.ask(ATTACH, &pod.attach())?;
    wait_until("the format has begun", TIMEOUT, || Ok(matches!(state()?.as_str(), Some("making" | "made"))))?;
    site.controller.ask(DETACH, &pod.detach())?;
    wait_until("the share has ended", TIMEOUT, || Ok(site.json(&["share", "list"])?[0].is_null()))?;
    ensure!(state()? == "made", "the format was abandoned");
    site.delete(&volume)
}

/// The owner's probes measure the time here. Each read of the volume is one, because the file system needs none.
pub fn an_idle_share_writes_nothing_and_keeps_its_locks(site: &Site) -> anyhow::Result<()> {
    let mut claim = shared_claim("idle", 64);
    // Otherwise the kernel zeroes the tables of inodes at some time after the mount.
    claim.parameters.insert("mkfs-opts".to_owned(), "-E lazy_itable_init=0".to_owned());
    let volume = site.create(&claim)?;
    let pods = publish(site, &volume, false)?;
    let owner = pods[0].node;
    let mut users = [Client::connect(owner, "one")?, Client::connect(pods[1].node, "other")?];
    ensure!(users[0].lock("file")? == OK, "the file cannot be locked");
    let file = users[1].open("file")?;
    let mut idle_for = |probes: u64| {
        let end = owner.requests("read")? + probes;
        wait_until("the owner probes by reading", TIMEOUT, || {
            users.iter_mut().try_for_each(|user| user.renew().and_then(|()| user.ask_for_space(&file)))?;
            Ok(owner.requests("read")? >= end)
        })
    };
    idle_for(1)?;
    shell::succeed("sync", &["--file-system", &format!("/proc/{}/root/run/volume", owner.nfs_server()?)])?;
    let before = owner.requests("write")?;
    // That is longer than the lease of the last write.
    idle_for(5)?;
    let writes = owner.requests("write")? - before;
    ensure!(writes == 0, "an idle share has written {writes} times");
    ensure!(users[1].lock("file")? == DENIED, "the lock is lost");
    ensure!(owner.requests("write")? > before, "a call about a file has passed without the lease of a write");
    pods.iter().try_for_each(Pod::stop)?;
    site.delete(&volume)
}

fn strangers_get_nothing(owner: &Node, address: &str) -> anyhow::Result<()> {
    ensure!(owner.machine.bash("ss -Hltn sport = 2049")?.is_empty(), "local users can reach NFS");
    let mut stranger = TcpStream::connect(address)?;
    stranger.write_all(&[0x80; 44])?;
    let mut answer = Vec::new();
    stranger.read_to_end(&mut answer)?;
    ensure!(answer.len() <= 7, "a stranger gets more than an alert of TLS: {answer:?}");
    Ok(())
}

/// With users that only renew their leases, as their kernels do. It begins when the new file system has come to rest.
fn idle_gib_per_day(site: &Site, pods: &[Pod<'_>; 2]) -> anyhow::Result<f64> {
    let mut users = [Client::connect(pods[0].node, "one")?, Client::connect(pods[1].node, "other")?];
    let file = users[0].open("idle")?;
    let mut written_after = |renewals: u32| {
        for _ in 0..renewals {
            std::thread::sleep(RENEWAL_PAUSE);
            users.iter_mut().try_for_each(|user| user.ask_for_space(&file))?;
        }
        let metrics = site
            .system
            .nodes("sds")?
            .iter()
            .map(|server| site.system.metrics(server))
            .collect::<Result<String, _>>()?;
        let lines = metrics.lines().filter(|line| line.starts_with("ashlar_sds_device_written_bytes_total"));
        let bytes = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
        anyhow::Ok((Instant::now(), bytes))
    };
    let ((began, before), (ended, after)) = (written_after(20)?, written_after(40)?);
    Ok((after - before) / (ended - began).as_secs_f64() * 86_400.0 / f64::from(1 << 30))
}

/// Prints the rates of one share: directly at Ganesha, through the owner's relay, and through both relays with TLS.
pub fn print_rates(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&shared_claim("rates", 2048))?;
    let pods = publish(site, &volume, false)?;
    println!("an idle share writes {:.3} GiB a day to the disks", idle_gib_per_day(site, &pods)?);
    let mut namespaces = vec![format!("direct=/proc/{}/ns/net", pods[0].node.nfs_server()?)];
    for (name, Pod { node, .. }) in ["owner", "other host"].into_iter().zip(&pods) {
        let pin = node.machine.bash(&format!("echo {}/*.net", node.own("run/sdc.shares")))?;
        namespaces.push(format!("{name}={}", node.machine.path(pin.trim()).display()));
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/share-rates");
    print!("{}", shell::run(std::process::Command::new(script).args(namespaces))?);
    pods.iter().try_for_each(Pod::stop)?;
    site.delete(&volume)
}
