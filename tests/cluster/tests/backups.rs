//! Backups of volumes in use, by real processes.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::nbd::{Address, Client};
use cluster::shell;
use cluster::system::{Options, System, with_system};
use cluster::worker::Worker;
use serde_json::Value;

const MIB: usize = 1 << 20;
const BLOCK_BYTES: usize = 4096;
const TIMEOUT: Duration = Duration::from_secs(60);
/// From here on blocks are written while a backup is made.
const BUSY: usize = 60 * MIB;

/// Writes 64 KiB of every MiB from one to another one; no two blocks are alike.
fn fill(address: &Address, from: usize, to: usize, round: u64) -> anyhow::Result<()> {
    let mut client = Client::connect(address)?;
    for at in from..to {
        let word = |word: u64| (word * (at as u64 + 7) * round).to_le_bytes();
        client.write((at * MIB) as u64, &(0..8192).flat_map(word).collect::<Vec<u8>>())?;
    }
    client.close()
}

/// Does something with backups; the answer.
fn backup(system: &System, arguments: &[&str]) -> anyhow::Result<Value> {
    let all = [&["--output", "json", "backup"], arguments].concat();
    Ok(serde_json::from_str(&system.scli(&all)?)?)
}

fn written(answer: &Value) -> anyhow::Result<u64> {
    Ok(answer["written_bytes"].as_str().context("a backup says what was written")?.parse()?)
}

/// Bytes of a volume that are said to differ from a snapshot of it, as other tools ask for them.
fn differing(data: &Address, snapshot: &str) -> anyhow::Result<u64> {
    let context = format!("--map=qemu:dirty-bitmap:{snapshot}");
    let map: Value = serde_json::from_str(&shell::run(Command::new("nbdinfo").args([&context, "--json", &data.uri]))?)?;
    let runs = map.as_array().context("a map is a list")?;
    Ok(runs.iter().filter(|run| run["type"] == 1).filter_map(|run| run["length"].as_u64()).sum())
}

#[test]
fn a_backup_has_one_moment_of_a_volume_and_writes_only_what_has_changed() {
    let options = Options { volumes: vec!["data:96MiB"], ..Options::default() };
    with_system(&options, |system| {
        let (folder, data) = (tempfile::tempdir()?, system.nbd("data")?);
        let target = &format!("file://{}", folder.path().display());
        fill(&data, 0, 50, 1)?;
        let made = backup(system, &["add", "data", "--to", target])?;
        let full = written(&made)?;
        ensure!(full > 50 * 16_384, "{full} bytes of a full backup");
        let refused = system.try_scli(&["volume", "set-access-limit", "data-1", "--access", "read-write"])?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("base of the next backup"), "{refused:?}");
        system.scli(&["volume", "map", "data-1", "--sdc", "sdc1", "--access", "read-only"])?;
        system.nbd("data-1")?;
        ensure!(differing(&data, "data-1")? == 0);
        fill(&data, 3, 6, 2)?;
        ensure!(differing(&data, "data-1")? == 3 * 65_536);
        let ranges = system.scli(&["--output", "json", "snapshot", "diff", "data-1", "data"])?;
        let ranges: Vec<[u64; 2]> = serde_json::from_str::<Vec<Value>>(&ranges)?
            .iter()
            .filter_map(|range| Some([range["offset"].as_u64()?, range["length"].as_u64()?]))
            .collect();
        ensure!(ranges == [3, 4, 5].map(|at| [at * MIB as u64, 65_536]), "{ranges:?}");
        system.scli(&["volume", "unmap", "data-1"])?;
        let quiet = Client::connect(&data)?.read_all()?;
        // The next one is made while blocks get growing numbers, one after the other, and a server dies.
        let (round, address) = (Arc::new(AtomicU64::new(0)), data.clone());
        let counted = Arc::clone(&round);
        let writer = Worker::start(move |stop| {
            let mut client = Client::connect(&address)?;
            while !stop.load(Ordering::Relaxed) {
                let number = counted.fetch_add(1, Ordering::Relaxed) + 1;
                for place in 0..30 {
                    client.write((BUSY + place * MIB) as u64, &number.to_le_bytes().repeat(BLOCK_BYTES / 8))?;
                }
            }
            client.close()
        });
        shell::wait_until("everything was overwritten", TIMEOUT, || Ok(round.load(Ordering::Relaxed) > 2))?;
        let before = round.load(Ordering::Relaxed);
        system.kill("sds1")?;
        let mut less = 0;
        shell::wait_until("a backup is made", TIMEOUT, || {
            // Where a server dies just then no snapshot is taken, and it is asked again.
            let output = system.try_scli(&["--output", "json", "backup", "add", "data", "--to", target])?;
            let said = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success() || said.contains("No snapshot was taken"), "{said}");
            if output.status.success() {
                less = written(&serde_json::from_slice(&output.stdout)?)?;
            }
            Ok(output.status.success())
        })?;
        system.start("sds1")?;
        writer.finish()??;
        ensure!(less < full / 2, "{less} bytes after {full}");
        backup(system, &["verify", "data", "--from", target])?;
        let file = folder.path().join("image");
        backup(system, &["restore", "data", "--from", target, "--to-file", &file.display().to_string()])?;
        let image = std::fs::read(&file)?;
        ensure!(image.len() == quiet.len() && image[..BUSY] == quiet[..BUSY], "the quiet part is as it was");
        let numbers =
            (0..30).map(|place| image[BUSY + place * MIB..].first_chunk().map(|first| u64::from_le_bytes(*first)));
        let numbers: Vec<u64> = numbers.collect::<Option<_>>().context("within the image")?;
        let is_one_moment = numbers.is_sorted_by(|one, next| one >= next) && numbers[0] <= numbers[29] + 1;
        ensure!(is_one_moment && numbers[0] >= before, "{numbers:?} from {before} on");
        backup(system, &["restore", "data", "--from", target, "--name", "again"])?;
        system.scli(&["volume", "map", "again", "--sdc", "sdc1"])?;
        ensure!(Client::connect(&system.nbd("again")?)?.read_all()? == image, "the volume is what the file is");
        // One snapshot is kept for the next backup, and removed backups take nothing with them that others have.
        let snapshots: Value = serde_json::from_str(&system.scli(&["--output", "json", "snapshot", "list"])?)?;
        ensure!(snapshots.as_array().map(Vec::len) == Some(1), "{snapshots}");
        let listed = backup(system, &["list", "--from", target])?;
        let first = listed[0]["id"].as_str().context("a backup has an id")?;
        backup(system, &["remove", first, "--from", target])?;
        backup(system, &["verify", "data", "--from", target])?;
        ensure!(backup(system, &["list", "--from", target])?.as_array().map(Vec::len) == Some(1));
        Ok(())
    })
    .unwrap();
}

#[test]
fn an_unchanged_volume_of_a_tebibyte_takes_fewer_than_10_000_requests() {
    let options = Options {
        mdm: 1,
        sds: 2,
        devices: 1,
        device_size: "1200GiB",
        volumes: vec!["data:1TiB"],
        ..Options::default()
    };
    with_system(&options, |system| {
        let folder = tempfile::tempdir()?;
        let add = ["add", "data", "--to", &format!("file://{}", folder.path().display())];
        let requests = || {
            let metrics = system.metrics("sds1")? + &system.metrics("sds2")?;
            let counts = metrics.lines().filter(|line| line.starts_with("ashlar_sds_operation_seconds_count"));
            anyhow::Ok(counts.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>())
        };
        let data = system.nbd("data")?;
        [0, 1 << 19].into_iter().try_for_each(|at| fill(&data, at, at + 2, 1))?;
        backup(system, &add)?;
        let before = requests()?;
        ensure!(written(&backup(system, &add)?)? == 0);
        shell::wait_until("the metrics show the backup", TIMEOUT, || Ok(requests()? >= before + 4096))?;
        let count = requests()? - before;
        println!("{count} requests");
        ensure!(count < 10_000);
        Client::connect(&data)?.write(1 << 39, &[9; BLOCK_BYTES])?;
        ensure!((1..BLOCK_BYTES as u64).contains(&written(&backup(system, &add)?)?), "one page is stored");
        Ok(())
    })
    .unwrap();
}
