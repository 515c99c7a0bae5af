//! Devices that stand still for a while: their file system is full, or frozen as for a backup. Nothing is given up for that, and
//! I/O goes on by itself.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::file_system::FileSystem;
use cluster::nbd::{Address, Client};
use cluster::system::{Options, System, with_system};

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a device may be silent before it counts as stalled.
const LONG: Duration = Duration::from_secs(8);

fn options() -> Options {
    Options {
        mdm: 1,
        sds: 2,
        devices: 1,
        device_size: "512MiB",
        volumes: vec!["demo:32MiB"],
        patient: false,
        ..Options::default()
    }
}

/// A volume whose copies are on these devices of the two servers alone.
fn volume_on(system: &System, devices: [&Path; 2]) -> anyhow::Result<Address> {
    let options = harness::pool_options();
    let add = ["storage-pool", "add", "--name", "slow", "--copies", "2"];
    system.scli(&Vec::from_iter(add.into_iter().chain(options.iter().map(String::as_str))))?;
    for (server, device) in ["sds1", "sds2"].into_iter().zip(devices) {
        let path = device.to_str().context("a path")?;
        system.scli(&["device", "add", "--sds", server, "--storage-pool", "slow", "--path", path])?;
    }
    system.scli(&["volume", "add", "--name", "slow", "--storage-pool", "slow", "--size", "256MiB"])?;
    system.scli(&["volume", "map", "slow", "--sdc", "sdc1"])?;
    system.nbd_at("slow", "sdc1")
}

fn content(number: u64) -> Vec<u8> {
    vec![(number % 250) as u8 + 1; MIB as usize]
}

fn write(address: &Address, chunks: std::ops::Range<u64>) -> anyhow::Result<()> {
    let mut client = Client::connect(address)?;
    for chunk in chunks {
        client.write(chunk * MIB, &content(chunk))?;
    }
    client.close()
}

fn check(address: &Address, chunks: std::ops::Range<u64>) -> anyhow::Result<()> {
    let mut client = Client::connect(address)?;
    let mut found = vec![0; MIB as usize];
    for chunk in chunks {
        client.read(chunk * MIB, &mut found)?;
        ensure!(found == content(chunk), "chunk {chunk} has changed");
    }
    client.close()
}

/// What is said of devices, and that none of them was given up.
fn devices(system: &System) -> anyhow::Result<()> {
    let list = system.scli(&["device", "list"])?;
    ensure!(!list.to_lowercase().contains("failed"), "a device was given up:\n{list}");
    Ok(())
}

#[test]
fn a_full_file_system_under_both_copies_stops_writes_until_there_is_room_and_nothing_else() {
    let Some(small) = FileSystem::make(700).unwrap() else { return };
    let run = |system: &System| {
        let address = volume_on(system, [&small.sparse("a")?, &small.sparse("b")?])?;
        write(&address, 0..32)?;
        let other = small.fill()?;
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| write(&address, 32..160));
            let began = Instant::now();
            while began.elapsed() < LONG {
                check(&address, 0..32)?;
                devices(system)?;
            }
            ensure!(!writer.is_finished(), "it was written without room");
            std::fs::remove_file(&other)?;
            writer.join().map_err(|_| anyhow::anyhow!("the writer has panicked"))?
        })?;
        check(&address, 0..160)?;
        devices(system)?;
        system.wait_healthy(TIMEOUT).map(drop)
    };
    with_system(&options(), run).unwrap();
}

#[test]
fn writes_go_on_without_a_device_that_is_silent_and_it_returns_by_itself() {
    let (Some(one), Some(two)) = (FileSystem::make(700).unwrap(), FileSystem::make(700).unwrap()) else { return };
    let run = |system: &System| {
        let address = volume_on(system, [&one.sparse("a")?, &two.sparse("b")?])?;
        write(&address, 0..32)?;
        // Writes cannot go on without the last copy.
        system.wait_healthy(TIMEOUT)?;
        one.freeze(true)?;
        let began = Instant::now();
        let written = write(&address, 16..48);
        println!("written beside a silent device after {:?}", began.elapsed());
        written?;
        one.freeze(false)?;
        system.wait_healthy(TIMEOUT)?;
        devices(system)?;
        // Both at once: nobody can go on, and all of it goes on afterwards.
        one.freeze(true)?;
        two.freeze(true)?;
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| write(&address, 40..72));
            std::thread::sleep(LONG);
            let was_stuck = !writer.is_finished();
            one.freeze(false)?;
            two.freeze(false)?;
            ensure!(was_stuck, "it was written to frozen devices");
            writer.join().map_err(|_| anyhow::anyhow!("the writer has panicked"))?
        })?;
        check(&address, 0..72)?;
        devices(system)?;
        system.wait_healthy(TIMEOUT).map(drop)
    };
    with_system(&options(), run).unwrap();
}
