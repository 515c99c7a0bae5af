//! Compressed pools and thick volumes, on real processes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::nbd::Client;
use cluster::system::{Options, System, with_system};
use cluster::{copies, programs, shell};
use serde_json::Value;

const MIB: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(90);

/// A chunk in which each word comes `repeats` times. With 1, it does not compress.
fn chunk(number: usize, repeats: usize) -> Vec<u8> {
    let word = |index: usize| {
        let mixed = ((number * MIB + index / (8 * repeats) * 8 + index % 8) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9).to_le_bytes()
    };
    (0..MIB / 8).flat_map(word).collect()
}

/// Writes a whole volume, and returns its content.
fn fill(system: &System, volume: &str, repeats: impl Fn(usize) -> usize) -> anyhow::Result<Vec<u8>> {
    let mut client = Client::connect(&system.nbd(volume)?)?;
    let mut content = Vec::new();
    for number in 0..client.size_bytes() as usize / MIB {
        content.extend(chunk(number, repeats(number)));
        client.write((number * MIB) as u64, &content[number * MIB..])?;
    }
    client.close()?;
    Ok(content)
}

fn check(system: &System, volume: &str, content: &[u8]) -> anyhow::Result<()> {
    let mut client = Client::connect(&system.nbd(volume)?)?;
    ensure!(client.read_all()? == content, "{volume} has another content");
    client.close()
}

fn json(system: &System, words: &[&str]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&system.scli(&[&["--output", "json"], words].concat())?)?)
}

fn pool_figure(system: &System, field: &str) -> anyhow::Result<u64> {
    Ok(json(system, &["storage-pool", "list"])?[0][field].as_u64().unwrap_or(0))
}

fn compress(system: &System, setting: &str) -> anyhow::Result<()> {
    system.scli(&["storage-pool", "set", "pool1", "--compress", setting, "--pack-after", "1s"]).map(drop)
}

fn wait_for_packs(system: &System, server: &str, count: u64) -> anyhow::Result<()> {
    shell::wait_until("the packs", TIMEOUT, || Ok(system.device_metric(server, "packs_total")? >= count))
}

/// The version of a device's format.
fn format_of(device: &Path) -> anyhow::Result<u64> {
    let shown =
        shell::run(Command::new(programs::path("inspect")?).args(["--output", "json", "superblock"]).arg(device))?;
    serde_json::from_str::<Value>(&shown)?[0]["format"].as_u64().context("no format")
}

fn two_servers() -> Options {
    Options { mdm: 1, sds: 2, devices: 1, device_size: "256MiB", volumes: vec!["data:32MiB"], ..Options::default() }
}

#[test]
fn the_estimate_foretells_the_saving_and_dense_data_is_tried_once() {
    with_system(&two_servers(), |system| {
        let content = fill(system, "data", |number| 1 + number % 4 * 2)?;
        let (mut estimate, mut sampled) = (0, 0);
        // Only applied writes are sampled.
        shell::wait_until("a sample of all chunks", TIMEOUT, || {
            let answer = json(system, &["storage-pool", "estimate", "pool1"])?;
            estimate = answer["saving_bytes"].as_str().context("no saving")?.parse()?;
            sampled += answer["chunks"].as_str().context("no chunks")?.parse::<u64>()?;
            Ok(answer["chunks"] == "64")
        })?;
        compress(system, "cold")?;
        for server in ["sds1", "sds2"] {
            wait_for_packs(system, server, 24)?;
        }
        shell::wait_until("the saving", TIMEOUT, || {
            Ok(pool_figure(system, "saved_bytes")?.abs_diff(estimate) <= estimate / 10)
        })?;
        ensure!(estimate > 24 * MIB as u64, "{estimate}");
        // A chunk that changes later is packed after more sweeps, which pass the dense ones.
        let mut client = Client::connect(&system.nbd("data")?)?;
        client.write(MIB as u64, &content[MIB..2 * MIB])?;
        client.close()?;
        let mut attempts = 0;
        for server in ["sds1", "sds2"] {
            wait_for_packs(system, server, 25)?;
            attempts += system.device_metric(server, "pack_attempts_total")?;
        }
        ensure!(attempts == sampled + 2 * 33);
        check(system, "data", &content)
    })
    .unwrap();
}

/// Leaves `sds1` with packs and `sds2` without.
fn pack_one_copy(system: &System, count: u64) -> anyhow::Result<()> {
    system.stop("sds2")?;
    compress(system, "cold")?;
    wait_for_packs(system, "sds1", count)?;
    compress(system, "off")?;
    system.start("sds2")?;
    system.wait_healthy(TIMEOUT)?;
    ensure!(system.device_metric("sds2", "packed_bytes")? == 0);
    Ok(())
}

#[test]
fn comparisons_backups_exports_and_moves_are_right_with_one_copy_packed() {
    with_system(&two_servers(), |system| {
        let folder = tempfile::tempdir()?;
        let (store, image) = (format!("file://{}", folder.path().display()), folder.path().join("image"));
        let mut content = fill(system, "data", |_| 4)?;
        system.scli(&["backup", "add", "data", "--to", &store])?;
        let mut client = Client::connect(&system.nbd("data")?)?;
        for number in 0..8 {
            content[number * MIB..][..MIB / 2].copy_from_slice(&chunk(100 + number, 8)[..MIB / 2]);
            client.write((number * MIB) as u64, &content[number * MIB..][..MIB / 2])?;
        }
        client.close()?;
        pack_one_copy(system, 40)?;

        system.scli(&["storage-pool", "verify", "pool1"])?;
        shell::wait_until("the comparison", TIMEOUT, || {
            let status = system.scli(&["status"])?;
            Ok(status.split_whitespace().collect::<Vec<_>>().join(" ").contains("No differences were found."))
        })?;
        let written: usize = json(system, &["backup", "add", "data", "--to", &store])?["written_bytes"]
            .as_str()
            .context("no written bytes")?
            .parse()?;
        ensure!((1..8 * MIB).contains(&written), "{written}");
        system.scli(&["backup", "restore", "data", "--from", &store, "--to-file", &image.display().to_string()])?;
        ensure!(std::fs::read(&image)? == content, "the backup has another content");

        let devices = [copies::devices(system, "sds1")?, copies::devices(system, "sds2")?].concat();
        copies::kill_all(system, &devices)?;
        ensure!([format_of(&devices[0])?, format_of(&devices[1])?] == [3, 3]);
        let exported = folder.path().join("export");
        let mut export = Command::new(programs::path("inspect")?);
        export.args(["export", "--volume", "data", "--state"]).arg(system.directory().join("mdm1"));
        shell::run(export.arg("--to").arg(&exported).arg(&devices[0]))?;
        ensure!(std::fs::read(&exported)? == content, "the export has another content");
        system.start("all")?;
        system.wait_healthy(TIMEOUT)?;

        system.scli(&["storage-pool", "add", "--name", "other", "--copies", "2", "--placement-groups", "16"])?;
        for server in ["sds1", "sds2"] {
            let path = system.directory().join(server).join("other");
            std::fs::File::create(&path)?.set_len(256 * MIB as u64)?;
            let path = path.display().to_string();
            system.scli(&["device", "add", "--sds", server, "--storage-pool", "other", "--path", &path])?;
        }
        system.wait_healthy(TIMEOUT)?;
        system.scli(&["volume", "move", "data", "--storage-pool", "other"])?;
        check(system, "data", &content)
    })
    .unwrap();
}

#[test]
fn a_thick_volume_is_overwritten_in_a_pool_that_thin_volumes_have_filled() {
    let options = Options { sds: 3, volumes: vec!["thin:256MiB"], ..two_servers() };
    with_system(&options, |system| {
        system.scli(&["volume", "add", "--name", "thick", "--size", "96MiB", "--thick"])?;
        system.scli(&["volume", "map", "thick", "--sdc", "sdc1"])?;
        // With this label, a write that has to wait for space fails.
        for volume in ["thin", "thick"] {
            system.scli(&["volume", "label", volume, "--key", "when-full", "--value", "fail"])?;
        }
        ensure!(fill(system, "thin", |_| 1).is_err(), "the pool is not full");
        let refused = system.try_scli(&["volume", "add", "--name", "more", "--size", "32MiB", "--thick"])?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("can reserve only"), "{refused:?}");
        for repeats in [1, 2, 3] {
            let content = fill(system, "thick", |_| repeats)?;
            check(system, "thick", &content)?;
        }
        shell::wait_until("all is written", TIMEOUT, || Ok(pool_figure(system, "reserved_bytes")? == 0))?;
        let refused = system.try_scli(&["snapshot", "add", "thick", "--name", "before"])?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("must reserve 96"), "{refused:?}");
        system.kill("sds3")?;
        let content = fill(system, "thick", |_| 4)?;
        check(system, "thick", &content)
    })
    .unwrap();
}

#[test]
fn zeros_take_no_space_in_holes_and_a_thick_volume_keeps_its_reservation() {
    with_system(&two_servers(), |system| {
        let uri = system.nbd("data")?.uri;
        let data_mib_after = |commands: &[&str]| -> anyhow::Result<u64> {
            let commands = commands.iter().flat_map(|command| ["-c", command]);
            shell::run(Command::new("qemu-io").args(["-f", "raw"]).args(commands).arg(&uri))?;
            let map = shell::run(Command::new("qemu-img").args(["map", "--output=json", "-f", "raw", &uri]))?;
            let runs: Vec<Value> = serde_json::from_str(&map)?;
            Ok(runs.iter().filter(|run| run["data"] == true).filter_map(|run| run["length"].as_u64()).sum::<u64>()
                >> 20)
        };
        // `write -z` sends WRITE_ZEROES with NO_HOLE.
        ensure!(
            data_mib_after(&["write -P 0 0 8M", "write -P 0 8389120 4M", "write -P 0 20M 4k", "write -z 16M 16M"])?
                == 0
        );
        ensure!(data_mib_after(&["write -P 7 2M 3M", "write -z 0 32M"])? == 3);
        check(system, "data", &vec![0; 32 * MIB])?;

        system.scli(&["volume", "set-provisioning", "data", "--provisioning", "thick"])?;
        ensure!(data_mib_after(&["write -P 7 0 32M", "write -P 0 0 32M"])? == 0);
        shell::wait_until(
            "the reservation",
            TIMEOUT,
            || Ok(pool_figure(system, "reserved_bytes")? >= 32 * MIB as u64),
        )?;
        check(system, "data", &vec![0; 32 * MIB])
    })
    .unwrap();
}
