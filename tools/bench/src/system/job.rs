//! One run of `fio`: its arguments and its results.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::{Deserializer, Value};

use super::cell::Cell;

/// Where requests go.
#[derive(Clone, Debug)]
pub enum Reach {
    /// To a file, past the page cache.
    File {
        /// The file.
        path: PathBuf,
        /// The engine of fio that does it.
        engine: &'static str,
    },
    /// To a server, by its URI.
    Nbd(String),
    /// Wherever these options of fio say: they name an engine, such as `rbd`.
    Engine(Vec<String>),
}

/// How long it runs.
#[derive(Clone, Copy, Debug)]
pub enum Extent {
    /// Once over the whole volume.
    Once,
    /// So many seconds, at places that follow from a seed.
    Seconds(u64, usize),
    /// So many requests, at such places.
    Requests(u64, usize),
}

fn is_mixed(cell: &Cell) -> bool {
    (1..100).contains(&cell.write_percent())
}

/// The command-line arguments for fio.
pub fn arguments(cell: &Cell, reach: &Reach, size: u64, extent: Extent) -> Vec<String> {
    let mut arguments = vec![
        "--output-format=json".to_owned(),
        format!("--name={}", cell.name),
        format!("--rw={}", cell.pattern),
        format!("--bs={}", cell.bytes),
        format!("--iodepth={}", cell.depth),
        format!("--offset={}", cell.shift),
        format!("--size={}", cell.span(size)),
        // From the moment a request is made, and not from when the kernel has taken it.
        "--lat_percentiles=1".to_owned(),
        "--clat_percentiles=0".to_owned(),
    ];
    if is_mixed(cell) {
        arguments.extend([format!("--rwmixwrite={}", cell.write_percent()), "--unified_rw_reporting=1".to_owned()]);
    }
    if let Extent::Seconds(seconds, seed) = extent {
        arguments.extend(["--time_based".to_owned(), format!("--runtime={seconds}"), format!("--randseed={seed}")]);
    }
    if let Extent::Requests(count, seed) = extent {
        arguments.extend([format!("--number_ios={count}"), format!("--randseed={seed}")]);
    }
    if !matches!(extent, Extent::Once) {
        // Otherwise fio ignores the seed.
        arguments.push("--randrepeat=0".to_owned());
    }
    if cell.is_random() && matches!(extent, Extent::Seconds(..)) {
        arguments.extend(["--norandommap".to_owned(), format!("--blockalign={}", cell.stride)]);
    }
    match reach {
        Reach::File { path, engine } => {
            arguments.extend([format!("--filename={}", path.display()), format!("--ioengine={engine}")]);
            // A write is answered when it is durable, as it is by the others.
            arguments.extend(["--direct=1".to_owned(), "--sync=dsync".to_owned()]);
        }
        Reach::Nbd(uri) => arguments.extend(["--ioengine=nbd".to_owned(), format!("--uri={uri}")]),
        Reach::Engine(options) => arguments.extend_from_slice(options),
    }
    arguments
}

/// The arguments for a cell that writes files into a directory, and removes them. Large files fill a third of the volume, and each is
/// synced when it is closed. Small writes are appended to one file for that many seconds, and each is synced.
pub fn file_arguments(cell: &Cell, directory: &Path, size: u64, seconds: u64) -> Vec<String> {
    let common = "--output-format=json --rw=write --ioengine=psync --fallocate=none --create_on_open=1 --unlink=1 \
                  --lat_percentiles=1 --clat_percentiles=0";
    let own = if cell.is_large() {
        let (files, bytes) = ((size / 3 / cell.bytes).max(1), cell.bytes);
        let write_bytes = if bytes.is_multiple_of(1 << 20) { 1 << 20 } else { bytes };
        format!(
            "--nrfiles={files} --filesize={bytes} --bs={write_bytes} --openfiles=1 --file_service_type=sequential --fsync_on_close=1"
        )
    } else {
        format!("--size={} --bs={} --sync=dsync --runtime={seconds}", size / 3, cell.bytes)
    };
    let named = [format!("--name={}", cell.name), format!("--directory={}", directory.display())];
    named.into_iter().chain(common.split_whitespace().chain(own.split(' ')).map(str::to_owned)).collect()
}

/// What a run did.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Outcome {
    /// Requests that were answered.
    pub requests: u64,
    pub bytes: u64,
    /// How long it ran.
    pub seconds: f64,
    /// Half of the answers took no longer, in microseconds.
    pub p50_us: f64,
    /// One of a hundred took longer.
    pub p99_us: f64,
    pub longest_us: f64,
    /// CPU time of fio itself, in microseconds.
    pub cpu_us: f64,
}

impl Outcome {
    /// From the time of each request, for senders other than fio.
    pub fn of_latencies(
        mut took: Vec<Duration>,
        request_bytes: u64,
        elapsed: Duration,
        cpu_ns: u64,
    ) -> anyhow::Result<Self> {
        took.sort_unstable();
        let longest_of = |percent: usize| took.get(took.len() * percent / 100).context("not one request was answered");
        Ok(Self {
            requests: took.len() as u64,
            bytes: took.len() as u64 * request_bytes,
            seconds: elapsed.as_secs_f64(),
            p50_us: longest_of(50)?.as_nanos() as f64 / 1e3,
            p99_us: longest_of(99)?.as_nanos() as f64 / 1e3,
            longest_us: took.last().map_or(0.0, |longest| longest.as_nanos() as f64 / 1e3),
            cpu_us: cpu_ns as f64 / 1e3,
        })
    }
}

/// Reads the report about the one job of a run.
pub fn outcome(text: &str, cell: &Cell) -> anyhow::Result<Outcome> {
    // fio writes notes before its report, and may behind it.
    let start = if text.starts_with('{') { Some(0) } else { text.find("\n{") };
    let report = start.and_then(|at| Deserializer::from_str(&text[at..]).into_iter::<Value>().next());
    let report = report.with_context(|| format!("fio gave no report: {text}"))?.context("fio's report is no JSON")?;
    let job = &report["jobs"][0];
    if job["error"] != 0 {
        bail!("fio: {}: error {}", cell.name, job["error"]);
    }
    let side = &job[if is_mixed(cell) {
        "mixed"
    } else if cell.writes() {
        "write"
    } else {
        "read"
    }];
    let number = |of: &Value, key: &str| of[key].as_f64().with_context(|| format!("fio does not report {key}"));
    let latency = &side["lat_ns"]["percentile"];
    let processor_percent = number(job, "usr_cpu")? + number(job, "sys_cpu")?;
    let outcome = Outcome {
        requests: side["total_ios"].as_u64().context("fio does not report total_ios")?,
        bytes: side["io_bytes"].as_u64().context("fio does not report io_bytes")?,
        seconds: number(side, "runtime")? / 1e3,
        p50_us: number(latency, "50.000000")? / 1e3,
        p99_us: number(latency, "99.000000")? / 1e3,
        longest_us: side["lat_ns"]["max"].as_f64().unwrap_or_default() / 1e3,
        cpu_us: processor_percent / 100.0 * number(job, "job_runtime")? * 1e3,
    };
    if outcome.requests == 0 || outcome.seconds <= 0.0 {
        bail!("fio: {}: not one request was answered", cell.name);
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::cell::{THROUGH, chosen};

    fn cell(name: &str) -> Cell {
        chosen(&[name.to_owned()]).unwrap()[0]
    }

    fn report(error: i32, requests: u64) -> String {
        format!(
            r#"fio: connected to NBD server
{{"jobs": [{{"error": {error}, "usr_cpu": 10.0, "sys_cpu": 15.0, "job_runtime": 2000,
  "read": {{"total_ios": 0}},
  "write": {{"total_ios": {requests}, "io_bytes": 8192, "runtime": 2000,
    "lat_ns": {{"percentile": {{"50.000000": 4000, "99.000000": 90000}}}}}}}}]}}
a note behind it
"#
        )
    }

    #[test]
    fn a_report_is_read_between_notes() {
        let found = outcome(&report(0, 2), &cell("4k-write-d1")).unwrap();
        let expected = Outcome {
            requests: 2,
            bytes: 8192,
            seconds: 2.0,
            p50_us: 4.0,
            p99_us: 90.0,
            longest_us: 0.0,
            cpu_us: 500_000.0,
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn a_run_that_failed_or_did_nothing_is_an_error() {
        let write = cell("4k-write-d1");
        assert!(outcome(&report(5, 2), &write).is_err());
        assert!(outcome(&report(0, 0), &write).is_err());
        assert!(outcome(&report(0, 2), &cell("4k-read-d1")).is_err(), "nothing was read");
        assert!(outcome("fio: no such engine", &write).is_err());
    }

    #[test]
    fn a_file_is_written_durably_and_past_the_cache() {
        let file = Reach::File { path: "raw".into(), engine: "libaio" };
        let asked = arguments(&cell("4k-write-d32"), &file, 1 << 20, Extent::Seconds(5, 2)).join(" ");
        for part in ["--direct=1 --sync=dsync", "--iodepth=32", "--runtime=5", "--randseed=2", "--rw=randwrite"] {
            assert!(asked.contains(part), "{part}: {asked}");
        }
        let mixed = arguments(&cell("4k-mixed"), &file, 1 << 20, Extent::Once).join(" ");
        assert!(
            mixed.contains("--rw=randrw") && mixed.contains("--rwmixwrite=30") && !asked.contains("mix"),
            "{mixed}"
        );
        let engine = Reach::Engine(vec!["--ioengine=rbd".to_owned(), "--rbdname=x".to_owned()]);
        assert!(arguments(&THROUGH, &engine, 1 << 20, Extent::Once).join(" ").ends_with(" --ioengine=rbd --rbdname=x"));
        let through = arguments(&THROUGH, &Reach::Nbd("nbd://x".to_owned()), 1 << 20, Extent::Once).join(" ");
        assert!(through.contains("--uri=nbd://x") && !through.contains("time_based"), "{through}");
    }
}
