//! Disks that grow, shrink and get their space back, fault sets that change, and the parts of a volume's latency.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::blocks::Writer;
use cluster::nbd::Client;
use cluster::shell::wait_until;
use cluster::system::{Options, System, with_system};
use serde_json::Value;

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

fn with_servers(sds: usize, body: impl FnOnce(&System) -> anyhow::Result<()>) {
    let options =
        Options { mdm: 1, sds, devices: 1, device_size: "256MiB", volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, body).unwrap_or_else(|error| panic!("{error:#}"));
}

fn json(system: &System, arguments: &[&str]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&system.scli(&[&["-o", "json"], arguments].concat())?)?)
}

fn device(system: &System) -> anyhow::Result<Value> {
    json(system, &["device", "show", "sds1-device1"])
}

fn file(system: &System) -> PathBuf {
    system.directory().join("sds1/device1")
}

fn resize(system: &System, bytes: u64) -> anyhow::Result<()> {
    Ok(std::fs::File::options().write(true).open(file(system))?.set_len(bytes)?)
}

fn refusal(system: &System, arguments: &[&str]) -> anyhow::Result<String> {
    let output = system.try_scli(arguments)?;
    ensure!(!output.status.success(), "{arguments:?} is not refused");
    Ok(String::from_utf8(output.stderr)?)
}

fn under_writes(system: &System, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let writer = Writer::start(&system.nbd("demo")?, 64)?;
    wait_until("it writes", TIMEOUT, || Ok(writer.rounds() > 0))?;
    work()?;
    let expected = writer.finish()?;
    ensure!(!expected.has_failed(), "a write failed");
    expected.check(&system.nbd("demo")?)
}

#[test]
fn a_device_grows_in_use_and_the_copies_on_a_disk_that_shrank_do_not_count() {
    with_servers(2, |system| {
        let grow = ["device", "grow", "sds1-device1"];
        let size = || device(system)?["size_bytes"].as_u64().context("no size");
        let before = size()?;
        ensure!(refusal(system, &grow)?.contains("no unused space"));
        under_writes(system, || {
            resize(system, 512 * MIB)?;
            wait_until("the space is shown", TIMEOUT, || Ok(device(system)?["can_grow_by_bytes"] == 256 * MIB))?;
            ensure!(size()? == before, "it grew by itself");
            system.scli(&grow)?;
            system.kill("sds1")?;
            system.start("sds1")?;
            system.wait_healthy(TIMEOUT).map(drop)
        })?;
        ensure!(size()? == before + 256 * MIB);
        // A write makes a file longer again, so the server may see any size.
        wait_until("the shrinking is shown", TIMEOUT, || {
            resize(system, 400 * MIB)?;
            Ok(device(system)?["error"].as_str().is_some_and(|error| error.contains("shrunk from 512 MiB to ")))
        })?;
        resize(system, 512 * MIB)?;
        wait_until("its copies do not count", TIMEOUT, || Ok(device(system)?["state"] == "failed"))?;
        ensure!(!system.try_scli(&["can", "stop", "sds2"])?.status.success(), "the other copy may be stopped");
        system.scli(&["device", "clear-error", "sds1-device1"])?;
        system.wait_healthy(TIMEOUT).map(drop)
    });
}

#[test]
fn a_sparse_file_gets_the_space_of_trimmed_data_back() {
    with_servers(2, |system| {
        let allocated = || anyhow::Ok(std::fs::metadata(file(system))?.blocks() * 512);
        let mut client = Client::connect(&system.nbd("demo")?)?;
        (0..64).try_for_each(|chunk| client.write(chunk * MIB, &vec![7; MIB as usize]))?;
        let full = allocated()?;
        client.trim(0, 48 << 20)?;
        wait_until("the file has shrunk", TIMEOUT, || Ok(allocated()? < full - 24 * MIB))?;
        ensure!(client.read_all()?[48 << 20..].iter().all(|byte| *byte == 7), "the rest has changed");
        system.scli(&["storage-pool", "set", "pool1", "--discard", "off", "--media", "hdd"])?;
        let pool = json(system, &["storage-pool", "show", "pool1"])?;
        ensure!(pool["discard"] == false && pool["media"] == "hdd", "{pool}");
        Ok(())
    });
}

#[test]
fn why_slow_names_the_limits_of_a_mapping() {
    with_servers(2, |system| {
        system.scli(&["volume", "limit", "demo", "--sdc", "sdc1", "--iops", "20"])?;
        under_writes(system, || {
            wait_until("the limits are named", TIMEOUT, || {
                let found = json(system, &["volume", "why-slow", "demo"])?;
                Ok(found["slowest"] == "client_queue" && found["message"].to_string().contains("scli volume limit"))
            })?;
            let text = system.scli(&["volume", "why-slow", "demo"])?;
            ensure!(text.contains("CLIENT QUEUE") && text.lines().all(|line| line.len() <= 100), "{text}");
            ensure!(system.metrics("sds1")?.contains("ashlar_sds_device_operation_seconds_bucket"));
            system.scli(&["volume", "limit", "demo", "--sdc", "sdc1", "--iops", "0"]).map(drop)
        })
    });
}

#[test]
fn two_servers_join_a_fault_set_in_use_and_may_then_fail_together() {
    with_servers(3, |system| {
        let join = |sds| ["sds", "set-fault-set", sds, "--fault-set", "rack"];
        system.scli(&["fault-set", "add", "--name", "rack"])?;
        under_writes(system, || {
            system.scli(&join("sds1"))?;
            system.scli(&join("sds2"))?;
            ensure!(refusal(system, &join("sds3"))?.contains("only 1 server or fault set"));
            wait_until("all copies are apart", TIMEOUT, || Ok(system.status()?["placement_groups"]["degraded"] == 0))?;
            system.kill("sds1")?;
            system.kill("sds2")
        })
    });
}
