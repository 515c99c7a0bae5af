//! Two rooms with two copies in each, a third manager elsewhere, and a client in the first room.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::figures::metric;
use cluster::nbd::{Address, Client};
use cluster::registers::Registers;
use cluster::system::{Options, System, with_system};
use cluster::{gaps, shell};
use harness::{checks_speed, time_limit};
use serde_json::Value;

const MIB: u64 = 1 << 20;
const CHUNKS: u64 = 32;
const TIMEOUT: Duration = Duration::from_secs(240);
const NEAR: [&str; 4] = ["sds1", "sds2", "sds3", "mdm1"];
const FAR: [&str; 4] = ["sds4", "sds5", "sds6", "mdm2"];
const READS: &str = "ashlar_sds_operation_seconds_count{op=\"read\"}";
const SECONDARY_READS: &str = "ashlar_sds_secondary_reads_total";

fn content() -> Vec<u8> {
    (0..CHUNKS * MIB).map(|at| (at / 4096 % 251) as u8 + 1).collect()
}

fn json(system: &System, words: &[&str]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&system.scli(&[&["-o", "json"], words].concat())?)?)
}

fn says(system: &System, text: &str) -> anyhow::Result<()> {
    shell::wait_until(text, TIMEOUT, || {
        Ok(String::from_utf8_lossy(&system.try_scli(&["status"])?.stdout)
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains(text))
    })
}

fn of_room(system: &System, room: &[&str], name: &str) -> anyhow::Result<f64> {
    room[..3].iter().map(|server| metric(&system.metrics(server)?, name)).sum()
}

/// All at one moment, and without closing a connection.
fn signal(system: &System, signal: &str, nodes: &[&str]) -> anyhow::Result<()> {
    let pids = nodes.iter().map(|node| Ok(system.pid(node)?.to_string())).collect::<anyhow::Result<Vec<_>>>()?;
    shell::run(Command::new("bash").args(["-c", "kill \"$@\"", "kill", signal]).args(pids)).map(drop)
}

/// The pool has data when it gets its zones and its four copies.
fn make_rooms(system: &System, kept: &Address) -> anyhow::Result<()> {
    let mut client = Client::connect(kept)?;
    (0..).zip(content().chunks(MIB as usize)).try_for_each(|(at, chunk)| client.write(at * MIB, chunk))?;
    client.close()?;
    system.scli(&[&["zone", "set", "near"], &NEAR[..]].concat())?;
    system.scli(&[&["zone", "set", "far"], &FAR[..]].concat())?;
    for (zone, host, refusal) in [
        ("Far", "sds1", "only in letter case"),
        ("third", "nobody", "no host 'nobody'"),
        ("sds1", "sds3", "name of a host"),
    ] {
        let said = system.try_scli(&["zone", "set", zone, "sds2", host])?.stderr;
        ensure!(String::from_utf8_lossy(&said).contains(refusal), "a slip has made the zone {zone}");
    }
    system.scli(&["storage-pool", "set", "pool1", "--copies", "4"])?;
    // The room with the leading manager is the harder one to lose.
    system.scli(&["zone", "prefer", "far"])?;
    says(system, "Either of near and far can fail. If they lose each other, far continues.")?;
    system.scli(&["wait", "healthy", "--timeout", "4min"]).map(drop)
}

fn reads_stay_in_the_room(system: &System, kept: &Address) -> anyhow::Result<()> {
    let (mut client, content) = (Client::connect(kept)?, content());
    let (near_before, far_before) = (of_room(system, &NEAR, SECONDARY_READS)?, of_room(system, &FAR, READS)?);
    shell::wait_until("secondaries in the room serve reads", TIMEOUT, || {
        ensure!(client.read_all()? == content, "the volume has another content");
        Ok(of_room(system, &NEAR, SECONDARY_READS)? >= near_before + 4.0 * CHUNKS as f64)
    })?;
    ensure!(of_room(system, &FAR, SECONDARY_READS)? == 0.0, "a secondary in the other room served a read");
    // On a busy machine, a read that has waited long enough goes to its primary.
    let crossed = of_room(system, &FAR, READS)? - far_before;
    println!("{crossed} reads left the room");
    ensure!(crossed == 0.0 || !checks_speed());
    client.close()
}

fn write_every_chunk(address: &Address) -> anyhow::Result<()> {
    let mut client = Client::connect(address)?;
    (0..CHUNKS).try_for_each(|chunk| client.write(chunk * MIB, &[7; 4096]))?;
    client.close()
}

fn lose_a_room(system: &System, timed: &Address) -> anyhow::Result<()> {
    let (writer, since) = (gaps::Writer::start_with_pauses(timed, Duration::from_millis(2))?, Instant::now());
    signal(system, "-STOP", &FAR)?;
    write_every_chunk(timed)?;
    says(system, "far is offline.")?;
    let pause = writer.longest_since(since);
    println!("the longest pause took {pause:?}");
    ensure!(pause < time_limit(Duration::from_secs(3)));
    writer.finish().map(drop)
}

fn lose_a_disk(system: &System, kept: &Address, timed: &Address) -> anyhow::Result<()> {
    system.kill(NEAR[2])?;
    ensure!(Client::connect(kept)?.read_all()? == content(), "data was lost with the disk");
    // These writes end once their groups have a second copy again.
    write_every_chunk(timed)?;
    ensure!(json(system, &["storage-pool", "show", "pool1"])?["min_in_sync"] == 2, "fewer copies are demanded");
    Ok(())
}

#[test]
fn two_rooms_keep_reads_apart_and_lose_nothing_with_a_room_and_then_a_disk() {
    if harness::skip_without_root() {
        return;
    }
    let options = Options {
        sds: 6,
        devices: 1,
        device_size: "1GiB",
        volumes: vec!["kept:32MiB", "timed:32MiB", "checked:32MiB"],
        isolate: true,
        patient: false,
        more: &["--share-hosts"],
        ..Options::default()
    };
    let run = |system: &System| {
        let (kept, timed) = (system.nbd("kept")?, system.nbd("timed")?);
        make_rooms(system, &kept)?;
        reads_stay_in_the_room(system, &kept)?;
        let registers = Registers::start(&[system.nbd("checked")?], 4, 1)?;
        lose_a_room(system, &timed)?;
        lose_a_disk(system, &kept, &timed)?;
        FAR.into_iter().try_for_each(|node| system.kill(node))?;
        system.start("all")?;
        says(system, "Either of near and far can fail.")?;
        println!("{} requests are linearizable", registers.finish()?.steps);
        system.scli(&["wait", "healthy", "--timeout", "4min"])?;
        ensure!(Client::connect(&kept)?.read_all()? == content(), "the volume has another content");
        Ok(())
    };
    with_system(&options, run).unwrap();
}
