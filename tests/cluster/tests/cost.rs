//! What a request costs: system calls, messages and journal frames. A busy machine changes their numbers, so the limits and
//! their loads are those of speed.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::nbd::Client;
use cluster::system::{Options, System, with_system};
use cluster::{fio, shell};
use harness::checks_speed;
use serde_json::Value;
use usage::CallCounter;

const BLOCK: usize = 4096;
const REQUESTS: u64 = 2000;
const TIMEOUT: Duration = Duration::from_secs(300);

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

fn check_calls(system: &System, client: &mut Client) -> anyhow::Result<()> {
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
            calls <= recorded * (1.0 + TOLERANCE),
            "a {what} of 4 KiB makes {calls:.1} system calls; recorded are {recorded}"
        );
    }
    Ok(())
}

#[test]
fn a_small_request_makes_no_more_system_calls_than_recorded() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["demo:256MiB"], ..Options::default() };
    let run = |system: &System| {
        let mut client = Client::connect(&system.nbd("demo")?)?;
        let mut found = [0; BLOCK];
        client.write(0, &[7; BLOCK])?;
        client.read(0, &mut found)?;
        ensure!(found == [7; BLOCK], "the block is not what was written");
        if checks_speed() {
            check_calls(system, &mut client)?;
        }
        ensure!(!sockets_to_servers(system)?.is_empty(), "the client uses TCP to servers of its own host");
        client.close()
    };
    with_system(&options, run).unwrap();
}

/// The sum of a counter over all data servers and all its labels.
fn total(system: &System, name: &str) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for server in system.nodes("sds")? {
        for line in system.metrics(&server)?.lines().filter(|line| line.starts_with(name)) {
            sum += line.rsplit(' ').next().unwrap_or_default().parse::<f64>().with_context(|| line.to_owned())?;
        }
    }
    Ok(sum)
}

/// Writes so many MiB at this depth, and gives the growth of the counters for each write.
fn for_each_write<const N: usize>(
    system: &System,
    mib: u64,
    kib: u64,
    depth: u32,
    counters: [&str; N],
) -> anyhow::Result<[f64; N]> {
    let totals = || counters.iter().map(|name| total(system, name)).collect::<anyhow::Result<Vec<f64>>>();
    // Metrics are renewed once a second.
    let served = || total(system, "ashlar_sds_operation_bytes_total");
    let (before, bytes_before) = (totals()?, served()?);
    let job = format!(
        "[w]\nioengine=nbd\nuri={}\nrw=randwrite\nbs={kib}k\niodepth={depth}\nio_size={mib}m\n",
        system.nbd("demo")?.uri
    );
    let writes: u64 = fio::run(system.directory(), &job, TIMEOUT)?.iter().map(|job| job.writes).sum();
    shell::wait_until("the metrics count all writes", TIMEOUT, || {
        Ok(served()? - bytes_before >= (writes * kib * 1024) as f64)
    })?;
    let after = totals()?;
    Ok(std::array::from_fn(|at| (after[at] - before[at]) / writes as f64))
}

#[test]
fn deep_queues_share_messages_and_frames_and_no_write_waits_for_a_timer() {
    let options = Options { mdm: 1, sds: 3, devices: 1, volumes: vec!["demo:256MiB"], ..Options::default() };
    let run = |system: &System| {
        let mib = if checks_speed() { 64 } else { 1 };
        let [messages, frames] =
            for_each_write(system, mib, 4, 32, ["ashlar_sds_peer_messages_total", "ashlar_sds_journal_frames_total"])?;
        println!("{messages:.2} messages and {frames:.2} frames for each write at depth 32");
        ensure!(!checks_speed() || messages <= 1.0 && frames <= 0.6, "{messages:.2} messages, {frames:.2} frames");
        let [waits] = for_each_write(system, 64, 1024, 16, ["ashlar_sds_credit_waits_total"])?;
        let by_timer = total(system, "ashlar_sds_credit_timeouts_total")?;
        ensure!(waits > 0.0 && by_timer == 0.0, "{waits:.2} waits for each large write, {by_timer} ended by a timer");
        Ok(())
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
