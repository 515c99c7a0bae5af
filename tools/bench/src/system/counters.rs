//! What the devices of a system have done, from the metrics of its data servers.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::ashlar::System;
use super::interrupt;
use super::program::answer;

/// Longer than an idle device waits for its next checkpoint, and than metrics are old.
const LULL: Duration = Duration::from_millis(2500);
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Sums over all devices.
#[derive(Clone, Copy, Debug)]
pub struct DeviceCounters {
    pub reads: f64,
    pub writes: f64,
    pub written_bytes: f64,
    pub payload_bytes: f64,
    pub bytes: f64,
    pub free_bytes: f64,
}

impl DeviceCounters {
    pub fn read(system: &System) -> anyhow::Result<Self> {
        let text =
            answer(Command::new("curl").args(["--silent", "--fail", "--noproxy", "*"]).args(system.metrics_urls()?))?;
        let sum = |name: &str| {
            let start = format!("ashlar_sds_{name}{{");
            let values =
                text.lines().filter(|line| line.starts_with(&start)).filter_map(|line| line.rsplit(' ').next());
            let values: Vec<f64> = values.map(str::parse).collect::<Result<_, _>>()?;
            ensure!(!values.is_empty(), "the data servers have no metric {name}");
            Ok(values.iter().sum::<f64>())
        };
        Ok(Self {
            reads: sum("device_reads_total")?,
            writes: sum("device_writes_total")?,
            written_bytes: sum("device_written_bytes_total")?,
            payload_bytes: sum("payload_bytes_total")?,
            bytes: sum("device_bytes")?,
            free_bytes: sum("device_free_bytes")?,
        })
    }

    /// Once the devices write no more.
    pub fn at_rest(system: &System) -> anyhow::Result<Self> {
        let began = Instant::now();
        let mut last = Self::read(system)?;
        loop {
            interrupt::check()?;
            std::thread::sleep(LULL);
            let now = Self::read(system)?;
            if now.writes == last.writes {
                return Ok(now);
            }
            ensure!(began.elapsed() < WAIT_MAX, "the devices still write after {} s", WAIT_MAX.as_secs());
            last = now;
        }
    }
}
