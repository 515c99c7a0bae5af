//! Snapshots of volumes in use, by real processes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::gaps::{Writer, percentile};
use cluster::nbd::{Address, Client};
use cluster::system::{Options, System, with_system};
use cluster::worker::Worker;
use cluster::{copies, shell};

const MIB: usize = 1 << 20;
const BLOCK_BYTES: usize = 4096;
const SNAPSHOTS: usize = 12;
const SNAPSHOTS_MEASURED: usize = 20;
/// One of them is taken while a server dies.
const KILLED_AT: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Places in both volumes, in the order in which they are written: each in another chunk, and so in other groups.
fn places() -> impl Iterator<Item = (usize, u64)> {
    (0..24).map(|place| (place % 2, place as u64 / 2 * (3 << 20) + 4096 * (place as u64 % 7)))
}

/// Writes a growing number to one place after the other; each write is answered before the next one begins.
fn write(clients: &mut [Client; 2], round: &AtomicU64, stop: &AtomicBool) -> anyhow::Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let number = round.fetch_add(1, Ordering::Relaxed) + 1;
        let block = number.to_le_bytes().repeat(BLOCK_BYTES / 8);
        for (volume, offset) in places() {
            clients[volume].write(offset, &block)?;
        }
    }
    Ok(())
}

fn read(addresses: &[Address; 2]) -> anyhow::Result<Vec<u64>> {
    let mut clients = [Client::connect(&addresses[0])?, Client::connect(&addresses[1])?];
    let mut block = [0; BLOCK_BYTES];
    places()
        .map(|(volume, offset)| {
            clients[volume].read(offset, &mut block)?;
            Ok(u64::from_le_bytes(block[..8].try_into().context("eight bytes")?))
        })
        .collect()
}

/// Everything that was written before some moment, and nothing that came later.
fn is_one_moment(found: &[u64]) -> bool {
    found.windows(2).all(|pair| pair[0] >= pair[1]) && found[0] - found[found.len() - 1] <= 1
}

/// Bytes in use in the pool.
fn used(system: &System) -> anyhow::Result<u64> {
    let pools: serde_json::Value =
        serde_json::from_str(&system.scli(&["storage-pool", "list", "--output", "json"])?)?;
    pools[0]["used_bytes"].as_u64().context("a pool says how much is used")
}

fn take_and_compare(system: &System) -> anyhow::Result<()> {
    let addresses = [system.nbd("data")?, system.nbd("log")?];
    let mut clients = [Client::connect(&addresses[0])?, Client::connect(&addresses[1])?];
    let round = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&round);
    let writer = Worker::start(move |stop| write(&mut clients, &counted, stop));
    let mut before = Vec::new();
    for number in 0..SNAPSHOTS {
        let last = round.load(Ordering::Relaxed);
        shell::wait_until("everything is overwritten", TIMEOUT, || Ok(round.load(Ordering::Relaxed) > last + 1))?;
        let begun = round.load(Ordering::Relaxed);
        let name = format!("s{number}");
        if number == KILLED_AT {
            system.kill("sds1")?;
        }
        // Where a server dies just then none is taken, and it is asked again.
        shell::wait_until("a snapshot is taken", TIMEOUT, || {
            let output = system.try_scli(&["snapshot", "add", "data", "log", "--name", &name])?;
            let said = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success() || said.contains("No snapshot was taken"), "{said}");
            Ok(output.status.success())
        })?;
        before.push((name, begun, round.load(Ordering::Relaxed)));
        if number == KILLED_AT {
            system.start("sds1")?;
        }
    }
    writer.finish()??;
    system.wait_healthy(TIMEOUT)?;
    for (name, begun, ended) in &before {
        let names = [format!("{name}-data"), format!("{name}-log")];
        for name in &names {
            system.scli(&["volume", "map", name, "--sdc", "sdc1", "--access", "read-only"])?;
        }
        let found = read(&[system.nbd(&names[0])?, system.nbd(&names[1])?])?;
        ensure!(is_one_moment(&found), "{name} shows no moment that there was: {found:?}");
        ensure!(found[0] + 1 >= *begun && found[0] <= *ended, "{name}: {begun} to {ended}, found {found:?}");
        for name in &names {
            system.scli(&["volume", "unmap", name])?;
        }
    }
    let (full, last) = (used(system)?, read(&addresses)?);
    for (name, ..) in before.iter().step_by(2).chain(before.iter().skip(1).step_by(2)) {
        system.scli(&["snapshot", "remove", &format!("{name}-data")])?;
        system.scli(&["snapshot", "remove", &format!("{name}-log")])?;
    }
    // Of 12 places in each volume, with one unit of 64 KiB on two devices, nothing is left but the newest.
    shell::wait_until("the space of removed snapshots is free again", TIMEOUT, || {
        let now = used(system)?;
        Ok(now < full && now <= 2 * 24 * (64 << 10))
    })?;
    ensure!(read(&addresses)? == last, "the volumes are what they were");
    copies::identical(system, "data")
}

#[test]
fn snapshots_of_two_volumes_under_load_show_one_moment_and_give_their_space_back() {
    let options = Options { volumes: vec!["data:64MiB", "log:64MiB"], ..Options::default() };
    with_system(&options, take_and_compare).unwrap();
}

#[test]
fn a_volume_returns_to_a_snapshot_and_a_clone_goes_its_own_way() {
    let options = Options { volumes: vec!["data:64MiB"], ..Options::default() };
    let fill = |address: &Address, value: u8| -> anyhow::Result<()> {
        let mut client = Client::connect(address)?;
        client.write(5 << 20, &[value; 2 * BLOCK_BYTES])?;
        client.close()
    };
    let first = |address: &Address| -> anyhow::Result<[u8; 2]> {
        let (mut client, mut blocks) = (Client::connect(address)?, [0; 2 * BLOCK_BYTES]);
        client.read(5 << 20, &mut blocks)?;
        Ok([blocks[0], blocks[BLOCK_BYTES]])
    };
    with_system(&options, |system| {
        let data = system.nbd("data")?;
        fill(&data, 1)?;
        system.scli(&["snapshot", "add", "data", "--name", "morning"])?;
        fill(&data, 2)?;
        system.scli(&["volume", "clone", "morning", "--name", "other"])?;
        system.scli(&["volume", "map", "other", "--sdc", "sdc1"])?;
        let other = system.nbd("other")?;
        ensure!(first(&other)? == [1, 1]);
        fill(&other, 3)?;
        let refused = system.try_scli(&["snapshot", "restore", "morning"])?;
        ensure!(String::from_utf8_lossy(&refused.stderr).contains("unmount it there"), "in use it stays as it is");
        system.scli(&["volume", "unmap", "data"])?;
        system.scli(&["snapshot", "restore", "morning", "--keep-as", "noon"])?;
        for name in ["data", "noon"] {
            system.scli(&["volume", "map", name, "--sdc", "sdc1"])?;
        }
        ensure!(first(&system.nbd("data")?)? == [1, 1], "as it was in the morning");
        ensure!(first(&system.nbd("noon")?)? == [2, 2], "what it had is kept");
        ensure!(first(&other)? == [3, 3], "a clone has nothing to do with it");
        system.scli(&["volume", "unmap", "other"])?;
        ensure!(!system.scli(&["snapshot", "list"])?.contains("other"), "a clone is a volume");
        ensure!(!system.try_scli(&["snapshot", "remove", "other"])?.status.success(), "and has data of its own");
        for name in ["monday", "tuesday"] {
            system.scli(&["snapshot", "add", "data", "--name", name, "--series", "daily", "--keep", "1"])?;
        }
        shell::wait_until("the last one of the series is left", TIMEOUT, || {
            let left = system.scli(&["snapshot", "list"])?;
            Ok(!left.contains("monday") && left.contains("tuesday") && left.contains("noon"))
        })?;
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_volume_that_is_limited_to_reading_refuses_writes_on_all_its_hosts_until_the_limit_is_lifted() {
    let options = Options { sdc: 2, volumes: vec!["data:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        system.scli(&["volume", "map", "data", "--sdc", "sdc2", "--allow-multiple"])?;
        let addresses = [system.nbd("data")?, system.nbd_at("data", "sdc2")?];
        let mut clients = [Client::connect(&addresses[0])?, Client::connect(&addresses[1])?];
        for (client, value) in clients.iter_mut().zip([1, 2]) {
            ensure!(!client.is_read_only());
            client.write(0, &[value; BLOCK_BYTES])?;
        }
        let limit = |access: &str| system.scli(&["volume", "set-access-limit", "data", "--access", access]);
        ensure!(limit("read-only")?.contains("volume data is read-only"));
        for (client, address) in clients.iter_mut().zip(&addresses) {
            ensure!(client.write(0, &[3; BLOCK_BYTES]).is_err(), "who had it open writes no more");
            let mut again = None;
            shell::wait_until("the volume is served read-only", TIMEOUT, || {
                again = Some(Client::connect(address)?).filter(Client::is_read_only);
                Ok(again.is_some())
            })?;
            let (mut client, mut block) = (again.context("connected")?, [0; BLOCK_BYTES]);
            let refused = client.write(0, &[4; BLOCK_BYTES]).map_err(|error| error.to_string());
            ensure!(refused.as_ref().is_err_and(|error| error.ends_with("I/O error 1")), "EPERM: {refused:?}");
            client.read(0, &mut block)?;
            ensure!(block == [2; BLOCK_BYTES], "it has what was written before");
        }
        limit("read-write")?;
        for (address, value) in addresses.iter().zip([5, 6]) {
            let write = || Client::connect(address)?.write(0, &[value; BLOCK_BYTES]);
            shell::wait_until("it takes writes again", TIMEOUT, || write().map(|()| true))?;
        }
        copies::identical(system, "data")
    })
    .unwrap();
}

/// Writes every block, and then reads them.
fn overwrite(address: &Address, value: u8) -> anyhow::Result<()> {
    let mut client = Client::connect(address)?;
    for offset in (0..client.size_bytes()).step_by(MIB) {
        client.write(offset, &vec![value; MIB])?;
    }
    let mut found = vec![0; MIB];
    for offset in (0..client.size_bytes()).step_by(MIB) {
        client.read(offset, &mut found)?;
        ensure!(found.iter().all(|byte| *byte == value), "something else is at {offset}");
    }
    client.close()
}

#[test]
fn a_pool_that_is_full_of_snapshots_has_room_again_when_they_are_removed() {
    let volumes = vec!["data:112MiB"];
    let options = Options { mdm: 1, sds: 2, devices: 1, device_size: "256MiB", volumes, ..Options::default() };
    with_system(&options, |system| {
        let data = system.nbd("data")?;
        overwrite(&data, 1)?;
        system.scli(&["snapshot", "add", "data", "--name", "first"])?;
        let mut client = Client::connect(&data)?;
        for offset in (0..client.size_bytes()).step_by(MIB) {
            client.write(offset + 4096, &[2; BLOCK_BYTES])?;
        }
        client.close()?;
        system.scli(&["snapshot", "add", "data", "--name", "second"])?;
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| overwrite(&data, 3));
            let full = || Ok(system.scli(&["--output", "json", "alert", "list"])?.contains("\"pool_full\""));
            shell::wait_until("an alert says that the pool is full", TIMEOUT, full)?;
            ensure!(!writer.is_finished(), "it was written without room");
            system.scli(&["snapshot", "remove", "first"])?;
            system.scli(&["snapshot", "remove", "second"])?;
            writer.join().map_err(|_| anyhow::anyhow!("the writer has panicked"))?
        })?;
        copies::identical(system, "data")
    })
    .unwrap();
}

/// Prints how long a read takes with more and more snapshots, between each of which a part was overwritten.
#[test]
#[ignore = "speed: a measurement"]
fn reads_are_as_fast_with_a_hundred_snapshots() {
    let options = Options { volumes: vec!["data:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        let data = system.nbd("data")?;
        overwrite(&data, 1)?;
        let mut client = Client::connect(&data)?;
        // A number that visits every block once, before it comes back to the first.
        let (blocks, mut place) = (client.size_bytes() / BLOCK_BYTES as u64, 0);
        let mut next = || {
            place = (place + 6151) % blocks;
            place * BLOCK_BYTES as u64
        };
        let mut taken = 0;
        for snapshots in [0, 1, 10, 100] {
            for number in taken..snapshots {
                system.scli(&["snapshot", "add", "data", "--name", &format!("s{number}")])?;
                (0..200).try_for_each(|_| client.write(next(), &[2; BLOCK_BYTES]))?;
            }
            taken = snapshots;
            let mut times: Vec<Duration> = Vec::new();
            for _ in 0..blocks {
                let begun = Instant::now();
                client.read(next(), &mut [0; BLOCK_BYTES])?;
                times.push(begun.elapsed());
            }
            times.sort();
            println!(
                "{snapshots} snapshots: half within {:?}, 99 % within {:?}",
                percentile(&times, 50),
                percentile(&times, 99)
            );
        }
        client.close()
    })
    .unwrap();
}

/// Prints how long writes stand still while a snapshot of 16 volumes is taken, with all that the machine can do, and with load that
/// leaves it some time.
#[test]
#[ignore = "speed: a measurement"]
fn writes_to_sixteen_volumes_hardly_notice_a_snapshot() {
    let names: Vec<String> = (0..16).map(|number| format!("v{number}")).collect();
    let volumes: Vec<String> = names.iter().map(|name| format!("{name}:64MiB")).collect();
    let volumes = volumes.iter().map(|volume| &*volume.clone().leak()).collect();
    with_system(&Options { volumes, ..Options::default() }, |system| {
        for (pause, load) in [(Duration::from_millis(20), "some load"), (Duration::ZERO, "full load")] {
            let writer = |name: &String| Writer::start_with_pauses(&system.nbd(name)?, pause);
            let writers: Vec<Writer> = names.iter().map(writer).collect::<anyhow::Result<_>>()?;
            let mut longest = [Vec::new(), Vec::new()];
            for number in 0..SNAPSHOTS_MEASURED {
                for (is_taken, longest) in [false, true].into_iter().zip(&mut longest) {
                    let begun = Instant::now();
                    if is_taken {
                        let name = format!("s{number}");
                        let mut arguments = vec!["snapshot", "add", "--name", &name];
                        arguments.extend(names.iter().map(String::as_str));
                        system.scli(&arguments)?;
                    }
                    std::thread::sleep(Duration::from_millis(100));
                    longest.extend(writers.iter().map(|writer| writer.longest_since(begun).saturating_sub(pause)));
                }
                for name in &names {
                    system.scli(&["snapshot", "remove", &format!("s{number}-{name}")])?;
                }
            }
            for (mut gaps, what) in longest.into_iter().zip(["without", "with a snapshot"]) {
                gaps.sort();
                let (half, most) = (percentile(&gaps, 50), percentile(&gaps, 99));
                println!("{load}, {what}: half within {half:?}, 99 % within {most:?}");
            }
            writers.into_iter().try_for_each(|writer| writer.finish().map(drop))?;
        }
        Ok(())
    })
    .unwrap();
}
