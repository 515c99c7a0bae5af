//! How fast copies are made is what `storage-pool set --rebuild` says, and a pause holds for all but the last copies.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::gaps::Writer;
use cluster::nbd::{Address, Client};
use cluster::runs::let_pass;
use cluster::runs::rebuild::{copied, of_a_lost_device, write_at_random};
use cluster::shell;
use cluster::system::{Options, System, with_system};
use harness::checks_speed;

const TIMEOUT: Duration = Duration::from_secs(120);
/// How long each speed is watched.
const WATCHED: Duration = Duration::from_secs(3);
/// Short enough to see each update of a counter by itself.
const POLL: Duration = Duration::from_millis(250);
const SERVERS: [&str; 3] = ["sds1", "sds2", "sds3"];

fn all_copied(system: &System) -> anyhow::Result<u64> {
    Ok(copied(system, &SERVERS)?.iter().sum())
}

fn set(system: &System, speed: &str) -> anyhow::Result<()> {
    system.scli(&["storage-pool", "set", "data", "--rebuild", speed]).map(drop)
}

/// Bytes per second that are copied at a speed: the sum of each server's best second.
///
/// A mean over the whole watch would be too low. Servers update their counters only once a second, and a fast rebuild ends early.
fn rate(system: &System, speed: &str) -> anyhow::Result<f64> {
    set(system, speed)?;
    let began = Instant::now();
    let mut counted = copied(system, &SERVERS)?;
    let mut best = [0; SERVERS.len()];
    while began.elapsed() < WATCHED {
        let_pass(POLL);
        let latest = copied(system, &SERVERS)?;
        for ((best, before), after) in best.iter_mut().zip(&counted).zip(&latest) {
            *best = (after - before).max(*best);
        }
        counted = latest;
    }
    Ok(best.iter().sum::<u64>() as f64)
}

/// Beside a writer that never rests.
fn compare_speeds(system: &System, address: &Address) -> anyhow::Result<()> {
    let writer = write_at_random(address)?;
    let (gentle, fast) = (rate(system, "gentle")?, rate(system, "fast")?);
    let mib = f64::from(1 << 20);
    println!("gentle {:.0} MiB/s, fast {:.0} MiB/s", gentle / mib, fast / mib);
    ensure!(gentle > 0.0 && fast > 3.0 * gentle, "fast is not three times as fast as gentle");
    writer.finish()?.map(drop)
}

fn add_device(system: &System, server: &str, name: &str) -> anyhow::Result<()> {
    let path: PathBuf = system.directory().join(server).join(name);
    std::fs::File::create(&path)?.set_len(3 << 30)?;
    let path = path.display().to_string();
    system
        .scli(&["device", "add", "--name", name, "--sds", server, "--storage-pool", "data", "--path", &path])
        .map(drop)
}

#[test]
fn a_pause_holds_for_all_but_the_last_copies_and_fast_is_three_times_as_fast_as_gentle() {
    let options = Options { mdm: 1, devices: 1, volumes: vec!["demo:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        // Few groups: most of the time goes to data.
        system.scli(&["storage-pool", "add", "--name", "data", "--placement-groups", "32"])?;
        add_device(system, "sds1", "one")?;
        add_device(system, "sds2", "two")?;
        // Enough for both speeds to be watched, or else more than the 64 MiB that a server keeps in memory for an absent one.
        let size = if checks_speed() { "1536MiB" } else { "128MiB" };
        system.scli(&["volume", "add", "--name", "data", "--storage-pool", "data", "--size", size])?;
        system.scli(&["volume", "map", "data", "--sdc", "sdc1"])?;
        let address = system.nbd_at("data", "sdc1")?;
        system.wait_healthy(TIMEOUT)?;

        // Only sds1 gets the data, so only sds1 copies. Several fast servers would be limited by the one disk that they share here.
        system.kill("sds2")?;
        Client::connect(&address)?.fill()?;
        let writer = Writer::start_with_pauses(&address, Duration::from_millis(50))?;
        set(system, "paused")?;
        ensure!(system.scli(&["alert", "list"])?.contains("rebuild_paused"), "nobody is reminded of the pause");
        system.start("sds2")?;
        shell::wait_until("the last copies are copied", TIMEOUT, || Ok(all_copied(system)? > 16 << 20))?;

        if checks_speed() {
            compare_speeds(system, &address)?;
        }
        set(system, "fast")?;
        system.wait_healthy(TIMEOUT)?;
        shell::wait_until("the counters include the whole rebuild", TIMEOUT, || Ok(rate(system, "fast")? == 0.0))?;

        set(system, "paused")?;
        add_device(system, "sds3", "three")?;
        system.scli(&["device", "remove", "one"])?;
        ensure!(rate(system, "paused")? == 0.0, "copied during a pause though each group has two copies");
        let copied_before = all_copied(system)?;
        set(system, "gentle")?;
        shell::wait_until("copying goes on after the pause", TIMEOUT, || Ok(all_copied(system)? > copied_before))?;
        writer.finish().map(drop)
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

/// Prints how long writes take before and during a gentle rebuild of 4 GiB.
#[test]
#[ignore = "speed: a measurement"]
fn a_gentle_rebuild_leaves_the_median_of_writes_alone() {
    let found = of_a_lost_device("gentle").unwrap_or_else(|error| panic!("{error:#}"));
    let ratio = found.meanwhile.p50.as_secs_f64() / found.before.p50.as_secs_f64();
    println!(
        "{} MiB copied in {:?}: {:?}, then {:?}: {ratio:.2}",
        found.copied_bytes >> 20,
        found.span,
        found.before,
        found.meanwhile
    );
    assert!(ratio < 1.1, "writes take {ratio:.2} times as long");
}
