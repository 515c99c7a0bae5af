//! The cost of frequent snapshots: for the volume's writer, and for the reader of another volume, in a pool with many chunks.

use std::fmt::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::figures::cpu_ns;
use crate::fio::{self, Job};
use crate::runs::{let_pass, show};
use crate::system::{Options, System, with_system};

/// How long each period is measured.
const SPAN: Duration = Duration::from_secs(60);
/// Seconds between snapshots, after a first run without any.
const PERIODS: [Option<u32>; 3] = [Some(10), Some(60), None];
const FIO_TIMEOUT: Duration = Duration::from_secs(600);

struct Row {
    period_s: Option<u32>,
    writes: Job,
    reads: Job,
    /// Of both data servers.
    cpu: Duration,
}

/// Returns a table of the figures.
pub fn run() -> anyhow::Result<String> {
    let volumes = vec!["written:1GiB", "read:256MiB"];
    let options = Options { mdm: 1, sds: 2, devices: 1, device_size: "32GiB", volumes, ..Options::default() };
    with_system(&options, |system| {
        let folder = tempfile::tempdir()?;
        let fill = |volume: &str, pattern: &str| {
            fio::run(folder.path(), &job(system, volume, &format!("{pattern}\niodepth=16"))?, FIO_TIMEOUT)
        };
        // One block in each of 100,000 chunks.
        for volume in (0..10).map(|number| format!("sparse{number}")) {
            system.scli(&["volume", "add", "--name", &volume, "--size", "10000MiB"])?;
            system.scli(&["volume", "map", &volume, "--sdc", "sdc1"])?;
            fill(&volume, "rw=write:1020k\nbs=4k\nnumber_ios=10000")?;
        }
        for volume in ["written", "read"] {
            fill(volume, "rw=write\nbs=1m")?;
        }
        let mut rows = vec![measure(system, folder.path(), None)?];
        system.scli(&["snapshot", "add", "written", "--name", "older"])?;
        for period_s in PERIODS {
            rows.push(measure(system, folder.path(), period_s)?);
        }
        table(&rows)
    })
}

fn job(system: &System, volume: &str, options: &str) -> anyhow::Result<String> {
    Ok(format!("[{volume}]\nioengine=nbd\nthread\nuri={}\n{options}\n", system.nbd(volume)?.uri))
}

fn cpu_of_servers(system: &System) -> anyhow::Result<Duration> {
    let servers = system.processes()?.into_iter().filter(|(name, _)| name.starts_with("sds"));
    servers.map(|(_, pid)| cpu_ns(pid).map(Duration::from_nanos)).sum()
}

fn measure(system: &System, folder: &Path, period_s: Option<u32>) -> anyhow::Result<Row> {
    let timed = format!("bs=4k\ntime_based\nrandrepeat=0\nruntime={}", SPAN.as_secs());
    let jobs = job(system, "written", &format!("{timed}\nrw=randwrite\niodepth=32"))?
        + &job(system, "read", &format!("{timed}\nrw=randread\niodepth=1"))?;
    let before = cpu_of_servers(system)?;
    let (done, taken) = std::thread::scope(|scope| {
        let load = scope.spawn(|| fio::run(folder, &jobs, FIO_TIMEOUT));
        let taken = period_s.map_or(Ok(()), |period_s| take_snapshots(system, Duration::from_secs(period_s.into())));
        (load.join().expect("it does not panic"), taken)
    });
    taken?;
    let [writes, reads] = done?.try_into().ok().context("fio reports other jobs")?;
    Ok(Row { period_s, writes, reads, cpu: cpu_of_servers(system)? - before })
}

/// Takes a snapshot in each period, and then removes the one before it.
fn take_snapshots(system: &System, period: Duration) -> anyhow::Result<()> {
    let started = Instant::now();
    for round in 0..SPAN.div_duration_f64(period) as u32 {
        let_pass((period * round).saturating_sub(started.elapsed()));
        system.scli(&["snapshot", "add", "written", "--name", "newer"])?;
        system.scli(&["snapshot", "remove", "older"])?;
        system.scli(&["volume", "rename", "newer", "--new-name", "older"])?;
    }
    Ok(())
}

fn table(rows: &[Row]) -> anyhow::Result<String> {
    let mut text = "| snapshots | writes a second | their p99 | reads a second | their p99 | servers' CPU time for each write |\n|---|---|---|---|---|---|\n".to_owned();
    for Row { period_s, writes, reads, cpu } in rows {
        let period = period_s.map_or("none".to_owned(), |seconds| format!("every {seconds} s"));
        let [write_rate, read_rate] = [writes.writes, reads.reads].map(|count| count / SPAN.as_secs());
        let cpu_us = cpu.as_micros() / u128::from(writes.writes.max(1));
        writeln!(
            text,
            "| {period} | {write_rate} | {} | {read_rate} | {} µs | {cpu_us} µs |",
            show(writes.p99),
            reads.p99.as_micros()
        )?;
    }
    Ok(text)
}
