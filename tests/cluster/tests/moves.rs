//! Volumes that go on in another pool, or in a tree of their own, while they are used.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::gaps::Writer;
use cluster::nbd::{Address, Client};
use cluster::system::{Options, System, with_system};
use cluster::worker::Worker;
use cluster::{copies, shell};
use serde_json::Value;

const MIB: u64 = 1 << 20;
const BLOCK_BYTES: usize = 4096;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Gives each server a device of another pool.
fn add_pool(system: &System, name: &str) -> anyhow::Result<()> {
    system.scli(&["storage-pool", "add", "--name", name, "--copies", "2", "--placement-groups", "64"])?;
    for server in system.nodes("sds")? {
        let path = system.directory().join(&server).join(name);
        std::fs::File::create(&path)?.set_len(512 * MIB)?;
        let path = path.display().to_string();
        system.scli(&["device", "add", "--sds", &server, "--storage-pool", name, "--path", &path])?;
    }
    Ok(())
}

fn listed(system: &System, noun: &str) -> anyhow::Result<Vec<Value>> {
    let text = system.scli(&[noun, "list", "--output", "json"])?;
    serde_json::from_str(&text).with_context(|| format!("no list: {text}"))
}

/// The pool of each volume.
fn places(system: &System) -> anyhow::Result<Vec<(String, String)>> {
    let text = |row: &Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
    let rows = listed(system, "volume")?;
    Ok(rows.iter().map(|row| (text(row, "name"), text(row, "storage_pool"))).collect())
}

fn used(system: &System, pool: &str) -> anyhow::Result<u64> {
    let pools = listed(system, "storage-pool")?;
    let pool = pools.iter().find(|found| found["name"] == pool).context("no such pool")?;
    pool["used_bytes"].as_u64().context("a pool says how much is used")
}

/// What volumes take by themselves and together with others, in MiB.
fn uses(system: &System) -> anyhow::Result<Vec<(String, u64, u64)>> {
    let mib = |row: &Value, key: &str| row[key].as_u64().unwrap_or_default() / MIB;
    let name = |row: &Value| row["name"].as_str().unwrap_or_default().to_owned();
    let rows = listed(system, "volume")?;
    Ok(rows.iter().map(|row| (name(row), mib(row, "own_bytes"), mib(row, "shared_bytes"))).collect())
}

/// Writes a value to some blocks of every second chunk.
fn fill(address: &Address, value: u8) -> anyhow::Result<()> {
    let mut client = Client::connect(address)?;
    for offset in (0..client.size_bytes()).step_by(2 * MIB as usize) {
        client.write(offset + u64::from(value) * BLOCK_BYTES as u64, &[value; 8 * BLOCK_BYTES])?;
    }
    client.close()
}

/// Everything that a volume has, mapped for a moment.
fn content(system: &System, volume: &str) -> anyhow::Result<Vec<u8>> {
    system.scli(&["volume", "map", volume, "--sdc", "sdc1", "--access", "read-only"])?;
    let mut client = Client::connect(&system.nbd(volume)?)?;
    let content = client.read_all()?;
    client.close()?;
    system.scli(&["volume", "unmap", volume])?;
    Ok(content)
}

/// Overwrites blocks and reads each at once, until it is told to stop; the last numbers that were written.
fn use_it(client: &mut Client, stop: &AtomicBool) -> anyhow::Result<Vec<(u64, u64)>> {
    let (mut number, mut last) = (0u64, vec![0; 40]);
    let (mut found, place) = ([0; BLOCK_BYTES], |slot: usize| slot as u64 * MIB + MIB / 2);
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let slot = (number * 7 % 40) as usize;
        client.write(place(slot), &number.to_le_bytes().repeat(BLOCK_BYTES / 8))?;
        last[slot] = number;
        let other = (number * 13 % 40) as usize;
        client.read(place(other), &mut found)?;
        ensure!(found[..8] == last[other].to_le_bytes(), "after {number} writes, block {other} is not {}", last[other]);
    }
    Ok(last.into_iter().enumerate().map(|(slot, number)| (place(slot), number)).collect())
}

/// Overwrites the second half of a volume with large requests, until it is told to stop.
fn write_much(client: &mut Client, stop: &AtomicBool) -> anyhow::Result<()> {
    let data = vec![7; 4 * MIB as usize];
    while !stop.load(Ordering::Relaxed) {
        for at in (32 * MIB..64 * MIB).step_by(data.len()) {
            client.write(at, &data)?;
        }
    }
    Ok(())
}

fn move_and_compare(system: &System) -> anyhow::Result<()> {
    add_pool(system, "fast")?;
    let data = system.nbd("data")?;
    fill(&data, 1)?;
    system.scli(&["snapshot", "add", "data", "--name", "first", "--read-only"])?;
    fill(&data, 2)?;
    system.scli(&["snapshot", "add", "data", "--name", "second"])?;
    system.scli(&["volume", "clone", "first", "--name", "other"])?;
    system.scli(&["volume", "map", "other", "--sdc", "sdc1"])?;
    fill(&system.nbd("other")?, 3)?;
    system.scli(&["volume", "unmap", "other"])?;
    // The first writes take 32 units, and those after a snapshot only their 256 blocks.
    let expected = [("data", 0, 3), ("busy", 0, 0), ("first", 0, 2), ("second", 0, 3), ("other", 1, 2)];
    let expected = expected.map(|(name, own, shared)| (name.to_owned(), own, shared));
    shell::wait_until("it is known what each volume takes", TIMEOUT, || Ok(uses(system)? == expected))
        .with_context(|| format!("{:?}", uses(system)))?;
    let before: Vec<Vec<u8>> =
        ["first", "second", "other"].iter().map(|name| content(system, name)).collect::<anyhow::Result<_>>()?;
    let mut client = Client::connect(&data)?;
    let user = Worker::start(move |stop| use_it(&mut client, stop));
    let writer = Writer::start(&system.nbd("busy")?)?;
    // More is under way at any time than may be left for the end.
    let mut busy = Vec::new();
    for _ in 0..8 {
        let mut client = Client::connect(&system.nbd("busy")?)?;
        busy.push(Worker::start(move |stop| write_much(&mut client, stop)));
    }
    let begun = Instant::now();
    for volume in ["data", "busy"] {
        system.scli(&["volume", "move", volume, "--storage-pool", "fast"])?;
    }
    println!("writes stood still for {:?} at most", writer.longest_since(begun));
    busy.into_iter().try_for_each(|busy| busy.finish()?)?;
    ensure!(places(system)?.iter().all(|(_, pool)| pool == "fast"), "{:?}", places(system)?);
    let after: Vec<Vec<u8>> =
        ["first", "second", "other"].iter().map(|name| content(system, name)).collect::<anyhow::Result<_>>()?;
    ensure!(before == after, "a snapshot has another content in its new place");
    let again = system.try_scli(&["volume", "move", "data", "--storage-pool", "fast"])?;
    ensure!(String::from_utf8_lossy(&again.stderr).contains("is there already"), "{again:?}");
    shell::wait_until("the old pool is empty", TIMEOUT, || Ok(used(system, "pool1")? == 0))?;

    // A snapshot is still one of its volume, and a clone can do without the others.
    system.scli(&["volume", "flatten", "other"])?;
    system.scli(&["snapshot", "remove", "first"])?;
    ensure!(content(system, "other")? == before[2], "a clone that stands alone has lost something");
    writer.finish()?;
    let last = user.finish()??;
    let mut found = [0; BLOCK_BYTES];
    let mut client = Client::connect(&data)?;
    for (place, number) in last {
        client.read(place, &mut found)?;
        ensure!(found[..8] == number.to_le_bytes(), "at {place} is not what was written last");
    }
    client.close()?;
    system.scli(&["volume", "unmap", "data"])?;
    system.scli(&["snapshot", "restore", "second", "--discard"])?;
    ensure!(content(system, "data")? == before[1], "the volume returns to its snapshot");
    system.scli(&["volume", "map", "data", "--sdc", "sdc1"])?;
    system.wait_healthy(TIMEOUT)?;
    copies::identical(system, "data")
}

#[test]
fn a_volume_in_use_goes_to_another_pool_with_its_snapshots_and_loses_nothing() {
    let options = Options { volumes: vec!["data:64MiB", "busy:64MiB"], ..Options::default() };
    with_system(&options, move_and_compare).unwrap();
}

#[test]
fn a_move_is_cancelled_without_its_runner_and_survives_the_loss_of_scli_runner_and_leader() {
    let options = Options { volumes: vec!["data:512MiB"], ..Options::default() };
    with_system(&options, |system| {
        add_pool(system, "fast")?;
        for value in [1, 9, 17] {
            fill(&system.nbd("data")?, value)?;
        }
        let read = || Client::connect(&system.nbd("data")?)?.read_all();
        let (before, moving) = (read()?, ["volume", "move", "data", "--storage-pool", "fast"]);
        // The job waits for its runner.
        system.kill("sdc1")?;
        system.scli(&[&moving[..], &["--no-wait"]].concat())?;
        let refused = system.try_scli(&["snapshot", "add", "data"])?;
        let said = String::from_utf8_lossy(&refused.stderr);
        ensure!(said.contains("is being moved") && said.contains("scli job cancel"), "{said}");
        system.scli(&["volume", "move", "data", "--cancel"])?;
        shell::wait_until("nothing is left of it", TIMEOUT, || {
            Ok(places(system)? == [("data".to_owned(), "pool1".to_owned())])
        })?;
        system.scli(&["snapshot", "add", "data"])?;

        let mut scli = system.scli_command(&moving)?.spawn()?;
        shell::wait_until("it has begun", TIMEOUT, || Ok(listed(system, "job")?.len() == 2))?;
        scli.kill()?;
        scli.wait()?;
        system.start("sdc1")?;
        let job = || Ok::<_, anyhow::Error>(listed(system, "job")?.swap_remove(1));
        shell::wait_until("it copies", TIMEOUT, || Ok(job()?["done_percent"].as_u64() > Some(0)))?;
        for node in [&system.leader()?, "sdc1"] {
            system.kill(node)?;
            system.start(node)?;
        }
        shell::wait_until("the volume is moved, and nothing else is left", 2 * TIMEOUT, || {
            let places = places(system)?;
            Ok(places.len() == 2 && places.iter().all(|(_, pool)| pool == "fast") && job()?["state"] == "done")
        })?;
        ensure!(read()? == before, "it has another content");
        Ok(())
    })
    .unwrap();
}

#[test]
fn what_a_larger_clone_has_beyond_the_end_of_its_volume_stays_its_own() {
    let options = Options { volumes: vec!["data:16MiB"], ..Options::default() };
    with_system(&options, |system| {
        add_pool(system, "fast")?;
        system.scli(&["snapshot", "add", "data", "--name", "first"])?;
        system.scli(&["volume", "clone", "first", "--name", "large"])?;
        system.scli(&["volume", "resize", "large", "--size", "32MiB"])?;
        system.scli(&["volume", "map", "large", "--sdc", "sdc1"])?;
        fill(&system.nbd("large")?, 3)?;
        system.scli(&["volume", "unmap", "large"])?;
        system.scli(&["volume", "move", "data", "--storage-pool", "fast"])?;
        system.scli(&["volume", "resize", "data", "--size", "32MiB"])?;
        let data = system.nbd("data")?;
        shell::wait_until("the volume has grown", TIMEOUT, || Ok(Client::connect(&data)?.size_bytes() == 32 * MIB))?;
        ensure!(Client::connect(&data)?.read_all()?.iter().all(|byte| *byte == 0), "it shows what the clone has");
        ensure!(content(system, "large")?[16 * MIB as usize..].contains(&3), "and the clone has lost it");
        Ok(())
    })
    .unwrap();
}
