//! One volume on two data threads, beside the same volume on one.

use std::time::Instant;

use anyhow::ensure;
use cluster::figures::{cpu_ns, metric};
use cluster::fio;
use cluster::nbd::{Address, Client};
use cluster::runs::HEALING;
use cluster::system::{Options, System, with_system};
use harness::{DEADLINE_MIN, checks_speed};

const DEPTH: u32 = 64;
/// Single rounds vary by a tenth, so their mean has a standard error of about 0.01.
const ROUNDS: usize = 100;

/// Runs a system in which `sdc1` has one data thread and `sdc2` two. Both serve the volume.
fn with_clients(body: impl FnOnce(&System, [Address; 2]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let options = Options { mdm: 1, sdc: 2, devices: 1, ..Options::default() };
    let run = |system: &System| {
        system.scli(&["volume", "map", "demo", "--sdc", "sdc2", "--allow-multiple"])?;
        for (client, threads) in [("sdc1", 1), ("sdc2", 2)] {
            system.stop(client)?;
            let path = system.directory().join(format!("{client}.toml"));
            std::fs::write(&path, format!("data_threads = {threads}\n{}", std::fs::read_to_string(&path)?))?;
            system.start(client)?;
        }
        system.wait_healthy(HEALING)?;
        body(system, [system.nbd_at("demo", "sdc1")?, system.nbd_at("demo", "sdc2")?])
    };
    with_system(&options, run)
}

/// The requests that each thread of `sdc2` has served.
fn served(system: &System) -> anyhow::Result<[f64; 2]> {
    let metrics = system.metrics("sdc2")?;
    let of = |thread: u8| metric(&metrics, &format!("ashlar_sdc_thread_io_total{{thread=\"{thread}\"}}"));
    Ok([of(0)?, of(1)?])
}

/// `at_depth_1`: the requests that one thread has served alone.
fn check_shares(system: &System, at_depth_1: f64) -> anyhow::Result<()> {
    let [first, second] = served(system)?;
    let share = first / (first + second);
    println!("the threads served {:.1} and {:.1} % of the requests", 100.0 * share, 100.0 * (1.0 - share));
    let is_shared = if checks_speed() { (0.4..=0.6).contains(&share) } else { first.min(second) > at_depth_1 };
    ensure!(is_shared, "the threads served {first} and {second} requests");
    Ok(())
}

#[test]
fn two_threads_share_the_reads_of_a_deep_queue() {
    with_clients(|system, [_, two]| {
        let shallow = fio::read_at_random(system.directory(), &two, 1, 1)? as f64;
        let counts = served(system)?;
        ensure!(counts.contains(&0.0) && counts.contains(&shallow), "one thread serves depth 1, not {counts:?}");
        // Until a count is reached: the machine may be much busier now than it was at depth 1.
        let (deadline, seconds) = (Instant::now() + DEADLINE_MIN, if checks_speed() { 4 } else { 1 });
        while served(system)?.iter().any(|count| *count <= shallow) && Instant::now() < deadline {
            fio::read_at_random(system.directory(), &two, DEPTH, seconds)?;
        }
        check_shares(system, shallow)
    })
    .unwrap();
}

/// Microseconds of CPU time for each read: of that client, and of it and the data servers.
fn cpu_us(system: &System, client: &str, address: &Address) -> anyhow::Result<[f64; 2]> {
    let processes = system.processes()?;
    let sum = |counts: &dyn Fn(&str) -> bool| -> anyhow::Result<u64> {
        processes.iter().filter(|(name, _)| counts(name)).map(|(_, id)| cpu_ns(*id)).sum()
    };
    let sample = || anyhow::Ok([sum(&|name| name == client)?, sum(&|name| name == client || name.starts_with("sds"))?]);
    let before = sample()?;
    let reads = fio::read_at_random(system.directory(), address, DEPTH, 1)? as f64;
    let after = sample()?;
    Ok([0, 1].map(|which| (after[which] - before[which]) as f64 / reads / 1e3))
}

/// The geometric mean, and its relative standard error.
fn mean(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let logs: Vec<f64> = values.map(f64::ln).collect();
    let count = logs.len() as f64;
    let mean = logs.iter().sum::<f64>() / count;
    let variance = logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0);
    (mean.exp(), (variance / count).sqrt())
}

/// Prints the CPU time of a read with one thread and with two.
#[test]
#[ignore = "speed: measures CPU time"]
fn two_threads_share_reads_evenly_while_their_cost_is_measured() {
    with_clients(|system, addresses| {
        Client::connect(&addresses[0])?.fill()?;
        let round = |number: usize| {
            let mut round = [[0.0; 2]; 2];
            // Each comes first in every other round.
            for client in [number % 2, 1 - number % 2] {
                round[client] = cpu_us(system, ["sdc1", "sdc2"][client], &addresses[client])?;
            }
            anyhow::Ok(round)
        };
        let rounds: Vec<[[f64; 2]; 2]> = (0..ROUNDS).map(round).collect::<anyhow::Result<_>>()?;
        let ratio = |which: usize| mean(rounds.iter().map(|[one, two]| two[which] / one[which]));
        for (which, name) in ["client", "client and servers"].into_iter().enumerate() {
            let [(one, _), (two, _)] = [0, 1].map(|client| mean(rounds.iter().map(|round| round[client][which])));
            let (ratio, error) = ratio(which);
            println!("{name}: {one:.1} us with one thread, {two:.1} us with two, ratio {ratio:.3}, error {error:.3}");
        }
        check_shares(system, 0.0)
    })
    .unwrap();
}
