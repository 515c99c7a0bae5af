//! What operators are told before and after a failure is what then happens, under a load that is verified.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::blocks::Writer;
use cluster::file_system::FileSystem;
use cluster::gaps;
use cluster::nbd::Client;
use cluster::system::{Options, System, with_system};
use cluster::{copies, shell};
use harness::time_limit;
use serde_json::Value;

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(240);
/// The longest time without a write when a server fails.
const PAUSE: Duration = Duration::from_secs(4);
const SAFE: i32 = 0;
const AT_RISK: i32 = 3;
const UNAVAILABLE: i32 = 4;
const NO: i32 = 3;

fn json(system: &System, arguments: &[&str]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&system.scli(&[arguments, &["--output", "json"]].concat())?)?)
}

/// What all devices hold together.
fn used_bytes(system: &System) -> anyhow::Result<u64> {
    let devices = json(system, &["device", "list"])?;
    devices.as_array().into_iter().flatten().map(|device| device["used_bytes"].as_u64().context("no size")).sum()
}

fn exit_code(system: &System, arguments: &[&str]) -> anyhow::Result<i32> {
    system.try_scli(arguments)?.status.code().context("it was killed")
}

fn wait_status(system: &System, wanted: i32) -> anyhow::Result<Duration> {
    let since = Instant::now();
    shell::wait_until("the status follows", TIMEOUT, || Ok(exit_code(system, &["status"])? == wanted))?;
    Ok(since.elapsed())
}

fn has_alert(system: &System, code: &str) -> anyhow::Result<bool> {
    Ok(json(system, &["alert", "list"])?.as_array().context("no list")?.iter().any(|alert| alert["code"] == code))
}

/// Makes a file for a device of a server.
fn blank(system: &System, server: &str, name: &str, mib: u64) -> anyhow::Result<String> {
    let path = system.directory().join(server).join(name);
    std::fs::File::create(&path)?.set_len(mib * MIB)?;
    Ok(path.display().to_string())
}

fn add_devices(system: &System, servers: &[&str], name: &str, mib: u64) -> anyhow::Result<()> {
    for server in servers {
        let path = blank(system, server, name, mib)?;
        system.scli(&["device", "add", "--sds", server, "--storage-pool", "pool1", "--path", &path])?;
    }
    Ok(())
}

/// A volume of the pool that is written from the beginning on.
struct Data {
    client: Client,
    written: u64,
}

impl Data {
    /// Until the pool is so full.
    fn fill(&mut self, system: &System, percent: u64) -> anyhow::Result<()> {
        let capacity = json(system, &["storage-pool", "show", "pool1"])?["data_capacity_bytes"].as_u64();
        let wanted = capacity.context("no capacity")? / 100 * percent;
        while self.written < wanted {
            self.client.write(self.written, &[7; MIB as usize])?;
            self.written += MIB;
        }
        Ok(())
    }
}

/// A server fails for good, and everybody is told so.
fn lose(system: &System, server: &str) -> anyhow::Result<()> {
    system.kill(server)?;
    shell::wait_until("it can be given up", TIMEOUT, || {
        Ok(!system.scli(&["sds", "remove", server, "--force"])?.is_empty())
    })
}

/// A pool loses servers until it cannot heal any more. `is_mended`: then it gets more space.
fn lose_servers(is_mended: bool) -> anyhow::Result<()> {
    let options = Options { mdm: 1, sds: 4, devices: 1, volumes: vec!["data:1800MiB"], ..Options::default() };
    with_system(&options, |system| {
        let pool =
            |field: &str| Ok::<_, anyhow::Error>(json(system, &["storage-pool", "show", "pool1"])?[field].clone());
        let can_heal = || Ok(pool("can_heal")? == "yes");
        let mut data = Data { client: Client::connect(&system.nbd("data")?)?, written: 0 };
        data.fill(system, 60)?;
        shell::wait_until("it can heal", TIMEOUT, can_heal)?;
        ensure!(!has_alert(system, "pool_cannot_heal")?, "an alert without a reason");
        data.fill(system, 75)?;
        shell::wait_until("an alert names what is missing", TIMEOUT, || has_alert(system, "pool_cannot_heal"))?;
        add_devices(system, &["sds1", "sds2", "sds3", "sds4"], "more", 512)?;
        shell::wait_until("it can heal again", TIMEOUT, can_heal)?;
        lose(system, "sds1")?;
        wait_status(system, SAFE)?;

        data.fill(system, 75)?;
        let says_no = || Ok(pool("can_heal")?.as_str().is_some_and(|text| text.starts_with("no: ")));
        shell::wait_until("it could not heal once more", TIMEOUT, says_no)?;
        lose(system, "sds2")?;
        shell::wait_until("the rebuild lacks space", TIMEOUT, || has_alert(system, "copies_wait_for_space"))?;
        let mut chunks = (0..data.written).step_by(16 * MIB as usize);
        chunks.try_for_each(|place| data.client.write(place, &[7; MIB as usize]))?;
        ensure!(!has_alert(system, "pool_full")?, "the rebuild has filled the pool");
        ensure!(pool("degraded")?.as_u64() > Some(0), "it has healed though it said that it could not");
        if is_mended {
            add_devices(system, &["sds3", "sds4"], "last", 1024)?;
            wait_status(system, SAFE)?;
        }
        let mut block = [0; 4096];
        for place in (0..data.written).step_by(MIB as usize) {
            data.client.read(place, &mut block)?;
            ensure!(block == [7; 4096], "{place} has changed");
        }
        data.client.close()
    })
}

#[test]
fn a_pool_heals_after_a_failure_if_and_only_if_it_said_so() {
    lose_servers(false).unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "long: full devices are given up after a minute"]
fn a_full_pool_heals_when_it_gets_more_space() {
    lose_servers(true).unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
fn copies_are_added_and_taken_away_under_load_and_while_servers_die() {
    let options = Options { mdm: 1, devices: 1, volumes: vec!["demo:128MiB"], ..Options::default() };
    with_system(&options, |system| {
        Client::connect(&system.nbd("demo")?)?.fill()?;
        system.wait_healthy(TIMEOUT)?;
        let set = |copies: &str| system.scli(&["storage-pool", "set", "pool1", "--copies", copies]).map(drop);
        let writer = gaps::Writer::start(&system.nbd("demo")?)?;
        let limit = time_limit(Duration::from_millis(100));
        for copies in [3, 2] {
            let since = Instant::now();
            set(&copies.to_string())?;
            system.wait_healthy(TIMEOUT)?;
            shell::wait_until("surplus copies are deleted", TIMEOUT, || {
                Ok(used_bytes(system)? < (copies * 128 + 8) * MIB)
            })?;
            let longest = writer.longest_since(since);
            println!("to {copies} copies: {:?}, longest time without a write {longest:?}", since.elapsed());
            ensure!(longest < limit, "a write waited for {longest:?}");
        }
        writer.finish()?;
        for copies in [3, 2] {
            let blocks = Writer::start(&system.nbd("demo")?, 128)?;
            set(&copies.to_string())?;
            system.kill("sds3")?;
            shell::wait_until("it is missed", TIMEOUT, || Ok(exit_code(system, &["status"])? != SAFE))?;
            system.start("sds3")?;
            system.wait_healthy(TIMEOUT)?;
            let expected = blocks.finish()?;
            ensure!(!expected.has_failed() && expected.answered() > 0, "a write failed");
            copies::so_many_on_devices(system, copies)?;
            expected.check(&system.nbd("demo")?)?;
        }
        Ok(())
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
fn after_a_yes_a_server_dies_without_an_outage_and_the_status_follows() {
    // A rehearsal is five seconds of silence.
    let options = Options { devices: 1, volumes: vec!["demo:64MiB"], patient: false, ..Options::default() };
    with_system(&options, |system| {
        system.wait_healthy(TIMEOUT)?;
        wait_status(system, SAFE)?;
        let blocks = Writer::start(&system.nbd("demo")?, 64)?;
        let writer = gaps::Writer::start(&system.nbd("demo")?)?;
        ensure!(exit_code(system, &["can", "stop", "sds2"])? == 0, "it may not be stopped");
        let since = Instant::now();
        system.kill("sds2")?;
        let told = wait_status(system, AT_RISK)?;
        ensure!(exit_code(system, &["can", "stop", "sds1"])? == NO, "both have the same data");
        let refused = system.try_scli(&["rehearse", "sds1"])?;
        ensure!(refused.status.code() == Some(NO), "{}", String::from_utf8_lossy(&refused.stderr));
        system.start("sds2")?;
        let back = wait_status(system, SAFE)?;
        let longest = writer.longest_since(since);
        println!(
            "at risk after {told:?}, safe again {back:?} after its start, longest time without a write {longest:?}"
        );
        ensure!(longest < time_limit(PAUSE), "a write waited for {longest:?}");

        let since = Instant::now();
        let seen = json(system, &["rehearse"])?;
        let longest = writer.longest_since(since);
        println!("rehearsed: {seen}, longest time without another write {longest:?}");
        ensure!(seen["longest_wait_ms"].as_u64().is_some_and(|ms| ms > 100), "no write has waited: {seen}");
        ensure!(longest < time_limit(PAUSE), "a write waited for {longest:?}");
        ensure!(!system.scli(&["volume", "list"])?.contains("rehearsal"), "its volume is still there");
        writer.finish()?;
        let expected = blocks.finish()?;
        ensure!(!expected.has_failed() && expected.answered() > 0, "a write failed");
        expected.check(&system.nbd("demo")?)
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
fn a_client_that_is_cut_off_from_the_leader_and_a_server_is_said_to_hang() {
    if harness::skip_without_root() {
        return;
    }
    let options = Options { sds: 2, devices: 1, isolate: true, volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        system.wait_healthy(TIMEOUT)?;
        let blocks = Writer::start(&system.nbd("demo")?, 64)?;
        shell::wait_until("it writes", TIMEOUT, || Ok(blocks.rounds() > 0))?;
        system.dev(&["cut", "sdc1", &system.leader()?])?;
        system.dev(&["cut", "sdc1", "sds2"])?;
        wait_status(system, UNAVAILABLE)?;
        ensure!(has_alert(system, "sds_unreachable")?, "no alert names the server");
        system.dev(&["heal"])?;
        wait_status(system, SAFE)?;
        let expected = blocks.finish()?;
        ensure!(!expected.has_failed(), "a write failed");
        expected.check(&system.nbd("demo")?)
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

fn used_bytes_of(system: &System, device: &str) -> anyhow::Result<u64> {
    json(system, &["device", "show", device])?["used_bytes"].as_u64().context("no size")
}

#[test]
fn a_failed_disk_is_replaced_by_one_command() {
    let Some(broken) = FileSystem::make(1100).unwrap() else { return };
    let options = Options { mdm: 1, devices: 1, volumes: vec!["demo:192MiB"], ..Options::default() };
    with_system(&options, |system| {
        let path = broken.sparse("device")?.display().to_string();
        system.scli(&[
            "device",
            "add",
            "--name",
            "broken",
            "--sds",
            "sds1",
            "--storage-pool",
            "pool1",
            "--path",
            &path,
        ])?;
        Client::connect(&system.nbd("demo")?)?.fill()?;
        system.wait_healthy(TIMEOUT)?;
        let blocks = Writer::start(&system.nbd("demo")?, 192)?;
        let show = |name: &str| json(system, &["device", "show", name]);

        broken.fail()?;
        shell::wait_until("the disk has failed", TIMEOUT, || Ok(show("broken")?["state"] == "failed"))?;
        let new = blank(system, "sds1", "new", 1024)?;
        system.scli(&["device", "replace", "broken", "--path", &new])?;
        system.wait_healthy(TIMEOUT)?;
        let count = || Ok::<_, anyhow::Error>(json(system, &["device", "list"])?.as_array().map_or(0, Vec::len));
        shell::wait_until("the old disk is not listed any more", TIMEOUT, || Ok(count()? == 4))?;
        ensure!(show("broken")?["path"] == new.as_str(), "the new one has another name");

        // Four devices share two copies of 192 MiB.
        let has_share = || Ok(used_bytes_of(system, "broken")? > 96 * MIB * 3 / 4);
        shell::wait_until("the new disk has its share", TIMEOUT, has_share)?;
        let expected = blocks.finish()?;
        ensure!(!expected.has_failed() && expected.answered() > 0, "a write failed");
        expected.check(&system.nbd("demo")?)
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
fn data_moves_back_when_the_removal_of_a_disk_is_cancelled() {
    let options = Options { mdm: 1, devices: 1, volumes: vec!["demo:192MiB"], ..Options::default() };
    with_system(&options, |system| {
        let device = "sds2-device1";
        Client::connect(&system.nbd("demo")?)?.fill()?;
        system.wait_healthy(TIMEOUT)?;
        let blocks = Writer::start(&system.nbd("demo")?, 192)?;
        // Three devices share two copies of 192 MiB.
        let share = 128 * MIB;
        let has_share = || Ok(used_bytes_of(system, device)? > share * 7 / 8);
        shell::wait_until("the disk has its share", TIMEOUT, has_share)?;

        // A server in maintenance mode takes no new copies. So only half of the data can move, however long this takes.
        system.scli(&["sds", "maintenance", "sds3"])?;
        system.scli(&["device", "remove", device])?;
        shell::wait_until("a quarter has moved", TIMEOUT, || Ok(used_bytes_of(system, device)? < share * 3 / 4))?;
        // It may be refused for a moment, while another copy of a group moves.
        shell::wait_until("the disk is kept", TIMEOUT, || system.scli(&["device", "keep", device]).map(|_| true))?;
        system.scli(&["sds", "maintenance", "sds3", "--end"])?;

        system.wait_healthy(TIMEOUT)?;
        shell::wait_until("the data is back", TIMEOUT, has_share)?;
        let shown = json(system, &["device", "show", device])?;
        ensure!(shown["state"] == "normal", "{shown}");
        let expected = blocks.finish()?;
        ensure!(!expected.has_failed() && expected.answered() > 0, "a write failed");
        expected.check(&system.nbd("demo")?)
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}
