//! What a small request costs: system calls. A busy machine changes their number, so the limit is one of speed.

use std::time::Instant;

use anyhow::{Context, ensure};
use cluster::nbd::Client;
use cluster::system::{Options, System, with_system};
use harness::checks_speed;
use serde_json::Value;
use usage::CallCounter;

const BLOCK: usize = 4096;
const REQUESTS: u64 = 2000;

/// Calls of servers and client for one request at a time, as measured. To be lowered with what makes them fewer.
const READ_CALLS: f64 = 9.9;
const WRITE_CALLS: f64 = 21.6;
/// What a run may have more, in parts of the figure.
const TOLERANCE: f64 = 0.15;

/// System calls of all servers and clients while `body` runs. `None` where nobody may trace.
fn calls(system: &System, body: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Option<f64>> {
    let processes = system.processes()?.into_iter().filter(|(name, _)| !name.starts_with("mdm"));
    let counters: Option<Vec<CallCounter>> = processes.map(|(_, id)| CallCounter::attach(id)).collect();
    let Some(counters) = counters else { return Ok(None) };
    let outcome = body();
    let counts: Option<Vec<u64>> = counters.into_iter().map(CallCounter::count).collect();
    outcome?;
    Ok(counts.map(|counts| counts.iter().sum::<u64>() as f64))
}

/// Calls for each request, without those that are made anyhow in that time.
fn for_each(system: &System, mut request: impl FnMut(u64) -> anyhow::Result<()>) -> anyhow::Result<Option<f64>> {
    let began = Instant::now();
    let busy = calls(system, || (0..REQUESTS).try_for_each(&mut request))?;
    let took = began.elapsed();
    let idle = calls(system, || {
        std::thread::sleep(took); // as long as the requests took: it is time that is measured
        Ok(())
    })?;
    Ok(busy.zip(idle).map(|(busy, idle)| (busy - idle) / REQUESTS as f64))
}

#[test]
fn a_small_request_makes_no_more_system_calls_than_recorded() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["demo:256MiB"], ..Options::default() };
    let run = |system: &System| {
        let mut client = Client::connect(&system.nbd("demo")?)?;
        let place = |number: u64| number * 7919 % 16384 * BLOCK as u64;
        let mut block = vec![7; BLOCK];
        let Some(writes) = for_each(system, |number| client.write(place(number), &block))? else {
            harness::skip("nobody may trace here");
            return Ok(());
        };
        let reads = for_each(system, |number| client.read(place(number), &mut block))?.unwrap_or_default();
        println!("{reads:.1} calls for a read, {writes:.1} for a write");
        for (what, calls, recorded) in [("read", reads, READ_CALLS), ("write", writes, WRITE_CALLS)] {
            ensure!(calls > 2.0, "{calls:.1} calls for a {what}: that cannot be");
            ensure!(
                !checks_speed() || calls <= recorded * (1.0 + TOLERANCE),
                "a {what} of 4 KiB makes {calls:.1} system calls; recorded are {recorded}"
            );
        }
        ensure!(!sockets_to_servers(system)?.is_empty(), "the client uses TCP to servers of its own host");
        client.close()
    };
    with_system(&options, run).unwrap();
}

/// Connected unix sockets of data servers.
fn sockets_to_servers(system: &System) -> anyhow::Result<Vec<String>> {
    let shown: Value = serde_json::from_str(&system.scli(&["system", "show", "--output", "json"])?)?;
    let id = shown["id"].as_str().context("the system has an id")?;
    let name = format!("@ashlar/{id}/sds/");
    let is_connected = |line: &&str| line.contains(&name) && line.split_whitespace().nth(5) == Some("03");
    Ok(std::fs::read_to_string("/proc/net/unix")?.lines().filter(is_connected).map(str::to_owned).collect())
}
