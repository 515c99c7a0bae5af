//! Pools that encode their cold data, on real processes.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use cluster::nbd::Client;
use cluster::system::{Options, System, with_system};
use cluster::{copies, document, fio, programs, shell};
use serde_json::Value;

const MIB: f64 = 1_048_576.0;
const TIMEOUT: Duration = Duration::from_secs(900);

/// The sum of a metric over all devices.
fn total(system: &System, name: &str) -> anyhow::Result<f64> {
    system.nodes("sds")?.iter().map(|server| Ok(system.device_metric(server, name)? as f64)).sum()
}

fn pool(system: &System) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&system.scli(&["-o", "json", "storage-pool", "show", "pool1"])?)?)
}

fn set_pool(system: &System, options: &str) -> anyhow::Result<String> {
    system.scli(&Vec::from_iter("storage-pool set pool1".split(' ').chain(options.split(' '))))
}

fn used_mib(system: &System) -> anyhow::Result<f64> {
    Ok((total(system, "bytes")? - total(system, "free_bytes")?) / MIB)
}

fn used_records(system: &System) -> anyhow::Result<f64> {
    Ok(total(system, "records")? - total(system, "records_free")?)
}

/// Runs `fio` on the whole volume. Each block carries its offset and a checksum.
fn run_fio(system: &System, options: &str) -> anyhow::Result<()> {
    let (folder, uri) = (tempfile::tempdir()?, system.nbd("data")?.uri);
    let job = format!(
        "[data]\nioengine=nbd\nuri={uri}\niodepth=8\nverify=crc32c\nverify_interval=4k\nverify_fatal=1\nverify_state_save=0\n{options}\n"
    );
    let done = fio::run(folder.path(), &job, TIMEOUT)?;
    ensure!(done.iter().any(|job| job.reads + job.writes > 0), "fio has done nothing");
    Ok(())
}

/// Kills all daemons, compares the copies, and exports the volume without one server.
fn inspect_stopped_devices(system: &System) -> anyhow::Result<()> {
    let mut client = Client::connect(&system.nbd("data")?)?;
    let content = client.read_all()?;
    client.close()?;
    let devices = system
        .nodes("sds")?
        .iter()
        .map(|server| copies::devices(system, server))
        .collect::<anyhow::Result<Vec<_>>>()?
        .concat();
    copies::kill_all(system, &devices)?;
    shell::run(Command::new(programs::path("inspect")?).arg("compare").args(&devices))?;
    let verified = shell::run(Command::new(programs::path("inspect")?).arg("verify").arg(&devices[0]))?;
    ensure!(verified.contains("of the good ones are coded"), "{verified}");
    let folder = tempfile::tempdir()?;
    let (image, mut export) = (folder.path().join("image"), Command::new(programs::path("inspect")?));
    export.args(["export", "--volume", "data", "--state"]).arg(system.directory().join("mdm1"));
    shell::run(export.arg("--to").arg(&image).args(&devices[1..]))?;
    ensure!(std::fs::read(&image)? == content, "the export has another content");
    // Each group has two copies on three devices. So two devices have all copies, and the third gives none of its own.
    for (with_copies, is_whole) in [(&devices[..2], true), (&devices[..1], false)] {
        let (image, mut export) = (folder.path().join(format!("{is_whole}")), Command::new(programs::path("inspect")?));
        export.args(["-o", "json", "export", "--volume", "data", "--state"]).arg(system.directory().join("mdm1"));
        export.arg("--to").arg(&image).arg("--shards-from").arg(&devices[2]).args(with_copies);
        let report: serde_json::Value = serde_json::from_slice(&export.output()?.stdout)?;
        let (absent, missing) = (report["placement_groups_absent"].as_u64(), report["missing_bytes"].as_u64());
        ensure!((absent == Some(0)) == is_whole && missing < Some(content.len() as u64 * 2 / 3), "{report}");
        let pairs = std::fs::read(&image)?.into_iter().zip(&content);
        ensure!(pairs.filter(|(found, written)| found != *written).count() as u64 <= missing.unwrap_or_default());
    }
    Ok(())
}

/// Fills the volume, waits until it is encoded with 2+1, and verifies it while each server is dead in turn.
fn encode_and_kill(volume: &'static str, mib: f64, records_per_mib: f64) -> anyhow::Result<()> {
    let more = &["--placement-groups", "16"];
    let options =
        Options { mdm: 1, devices: 1, device_size: "4GiB", volumes: vec![volume], more, ..Options::default() };
    with_system(&options, |system| {
        set_pool(system, "--rebuild fast")?;
        let refused = set_pool(system, "--erasure-coding auto").err().map(|error| format!("{error:#}"));
        ensure!(refused.as_ref().is_some_and(|text| text.contains("--accept-no-spare")), "{refused:?}");
        let done = set_pool(system, "--erasure-coding auto --code-after 5s --accept-no-spare")?;
        ensure!(done.contains("with 2+1 once it has not changed for 5 s"), "{done}");
        let write_and_encode = || {
            run_fio(system, "rw=write\nbs=1m\ndo_verify=0")?;
            shell::wait_until("the data is encoded", TIMEOUT, || {
                Ok((1.5 * mib..=1.5 * mib + 0.2).contains(&used_mib(system)?))
            })
        };
        write_and_encode()?;
        let records = used_records(system)? / mib;
        println!("{mib} MiB take {:.1} MiB, and {records:.2} records for each", used_mib(system)?);
        ensure!(records <= records_per_mib);
        for server in system.nodes("sds")? {
            system.kill(&server)?;
            run_fio(system, "rw=read\nbs=1m")?;
            run_fio(system, "rw=randwrite\nbs=4k\nio_size=1m\nrandrepeat=0")?;
            system.start(&server)?;
            system.wait_healthy(TIMEOUT)?;
        }
        // The scattered writes may have had all layers mirrored again. A single one leaves its layer coded.
        write_and_encode()?;
        run_fio(system, "rw=randwrite\nbs=4k\nio_size=4k")?;
        inspect_stopped_devices(system)?;
        system.start("all")?;
        system.wait_healthy(TIMEOUT)?;
        run_fio(system, "rw=read\nbs=1m")?;
        system.scli(&["volume", "unmap", "data"])?;
        system.scli(&["volume", "remove", "data"])?;
        shell::wait_until("all shards are deleted", TIMEOUT, || Ok(used_records(system)? == 0.0))
    })
}

#[test]
fn the_estimate_names_the_saving_and_an_excluded_volume_is_mirrored_again() {
    let more = &["--erasure-coding", "2+1", "--code-after", "1", "--placement-groups", "4"];
    let options = Options { mdm: 1, devices: 1, volumes: vec!["data:16MiB"], more, ..Options::default() };
    with_system(&options, |system| {
        let json = |words: &[&str]| -> anyhow::Result<serde_json::Value> {
            Ok(serde_json::from_str(&system.scli(&[&["-o", "json"], words].concat())?)?)
        };
        let takes = |mib: f64| shell::wait_until("the size", TIMEOUT, || Ok((used_mib(system)? - mib).abs() < 0.2));
        let estimate = ["storage-pool", "estimate", "pool1", "--erasure-coding", "auto"];
        let mut client = Client::connect(&system.nbd("data")?)?;
        (0..16).try_for_each(|chunk| client.write(chunk << 20, &vec![7; 1 << 20]))?;
        takes(24.0)?;
        let (text, answer) = (system.scli(&estimate)?, json(&estimate)?);
        println!("{text}\n{answer}");
        ensure!(text.starts_with("With 2+1, about") && answer["saving_bytes"] == 8 << 20);
        ensure!(json(&["volume", "show", "data"])?["coding"] == "on");
        println!("{}", system.scli(&["volume", "set-coding", "data", "--coding", "off"])?);
        ensure!(json(&["volume", "show", "data"])?["coding"] == "off");
        takes(32.0)?;
        ensure!(json(&estimate)?["verdict"] == "excluded_volumes");
        ensure!(client.read_all()?.iter().all(|byte| *byte == 7));
        client.close()
    })
    .unwrap();
}

#[test]
fn encoded_data_takes_less_space_and_is_read_while_each_server_is_dead() {
    // With so few chunks in a group, some batches have a single layer.
    encode_and_kill("data:64MiB", 64.0, 5.0).unwrap();
}

#[test]
#[ignore = "long: writes 1 GiB, and reads it four times"]
fn a_gibibyte_is_encoded_in_batches() {
    encode_and_kill("data:1GiB", 1024.0, 3.6).unwrap();
}

#[test]
fn a_pool_shows_what_coding_and_compression_save_until_its_data_is_mirrored_again() {
    let more = &["--erasure-coding", "2+1", "--code-after", "3600", "--placement-groups", "4"];
    let options = Options { mdm: 1, devices: 1, volumes: vec!["data:16MiB"], more, ..Options::default() };
    with_system(&options, |system| {
        set_pool(system, "--rebuild fast --compress cold")?;
        run_fio(system, "rw=write\nbs=1m\ndo_verify=0\nbuffer_compress_percentage=50\nbuffer_compress_chunk=4k")?;
        set_pool(system, "--code-after 1s")?;
        // Compression and coding together explain all that the devices use less than two copies would.
        shell::wait_until("the savings add up", TIMEOUT, || {
            let pool = pool(system)?;
            let mib = |key: &str| pool[key].as_f64().unwrap_or_default() / MIB;
            Ok(pool["coding_progress"] == "16 MiB of 16 MiB coded (100 %)"
                && (mib("saved_by_coding_bytes") - 8.0).abs() < 0.5
                && (mib("saved_bytes") + used_mib(system)? - 32.0).abs() < 0.5)
        })?;
        let coded = pool(system)?;
        ensure!(coded["packed_bytes"].as_f64() < Some(16.0 * MIB) && coded["unpacked_bytes"] == 24 << 20, "{coded}");
        let list = system.scli(&["storage-pool", "list"])?;
        ensure!(["SCHEME", "2+1", "SAVED"].iter().all(|word| list.contains(word)), "{list}");
        let status: Value = serde_json::from_str(&system.scli(&["-o", "json", "status"])?)?;
        ensure!(status["failures_survived"] == 1, "{status}");
        shell::wait_until("the metrics have the coded data", TIMEOUT, || {
            let is_right = |line: &str| line.starts_with("ashlar_mdm_pool_coded_bytes{") && line.ends_with(" 16777216");
            Ok(system.metrics("mdm1")?.lines().any(is_right))
        })?;
        set_pool(system, "--erasure-coding off")?;
        shell::wait_until("the pool only mirrors", TIMEOUT, || Ok(pool(system)?["scheme"].is_null()))?;
        run_fio(system, "rw=read\nbs=1m")
    })
    .unwrap();
}

#[test]
fn each_command_of_the_guide_has_its_effect() {
    let more = &["--placement-groups", "4"];
    let options =
        Options { mdm: 1, sds: 6, devices: 1, volumes: vec!["data:16MiB", "db:8MiB"], more, ..Options::default() };
    with_system(&options, |system| {
        set_pool(system, "--rebuild fast")?;
        set_pool(system, "--code-after 1s")?;
        run_fio(system, "rw=write\nbs=1m\ndo_verify=0")?;
        let mut db = Client::connect(&system.nbd("db")?)?;
        (0..8).try_for_each(|chunk| db.write(chunk << 20, &vec![7; 1 << 20]))?;
        let guide = document::read("docs/guides/use-erasure-coding.md")?;
        let commands = Vec::from_iter(guide.lines().filter_map(|line| line.strip_prefix("scli ")));
        // The MiB that are coded after each of them.
        let coded = [0, 24, 24, 24, 16, 16, 0];
        ensure!(commands.len() == coded.len(), "the guide has these commands: {commands:?}");
        for (command, mib) in commands.into_iter().zip(coded) {
            system.scli(&Vec::from_iter(command.split(' ')))?;
            shell::wait_until(command, TIMEOUT, || {
                let pool = pool(system)?;
                let bytes = |key: &str| pool[key].as_u64().unwrap_or(0);
                Ok(bytes("coded_bytes") == mib << 20 && bytes("coding_left_bytes") == 0)
            })?;
        }
        ensure!(db.read_all()?.iter().all(|byte| *byte == 7));
        db.close()?;
        run_fio(system, "rw=read\nbs=1m")
    })
    .unwrap();
}
