//! The scene `coded`: what erasure coding costs in requests, and what it saves in space.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::{RATE, RATE_RATIO, READ, Row, STORED, Stage, WRITE};
use crate::system::ashlar::System;
use crate::system::cell::{Cell, THROUGH};
use crate::system::counters::DeviceCounters;
use crate::system::interrupt;
use crate::system::job::{Extent, Outcome};
use crate::system::program::answer;
use crate::system::target::Workers;

const SINGLE_READ: Cell = Cell { depth: 1, ..READ };
const SINGLE_WRITE: Cell = Cell { depth: 1, ..WRITE };
/// While the volume is encoded, this part of it is written.
const HOT_PART: u64 = 8;
/// The server that is stopped, and its pool.
const HOLDER: &str = "sds1";
const POOL: &str = "pool1";
const CODED: &str = "coded_bytes";
const CHANGE_MAX: Duration = Duration::from_secs(1800);
const POLL: Duration = Duration::from_millis(500);

impl Row {
    fn against(mut self, mirrored: &Self) -> Self {
        self.figures[RATE_RATIO] = self.figures[RATE].zip(mirrored.figures[RATE]).map(|(own, other)| own / other);
        self
    }
}

fn set_pool(system: &System, options: &[&str]) -> anyhow::Result<()> {
    system.scli(&[&["storage-pool", "set", POOL], options].concat()).map(drop)
}

fn code_after(system: &System, age: &str) -> anyhow::Result<()> {
    set_pool(system, &["--erasure-coding", "2+1", "--code-after", age, "--accept-no-spare"])
}

fn pool_figure(system: &System, field: &str) -> anyhow::Result<u64> {
    let pool: serde_json::Value =
        serde_json::from_str(&system.scli(&["storage-pool", "show", POOL, "--output", "json"])?)?;
    Ok(pool.get(field).with_context(|| format!("the pool has no field '{field}'"))?.as_u64().unwrap_or(0))
}

fn wait_for(system: &System, field: &str, is_enough: impl Fn(u64) -> bool) -> anyhow::Result<()> {
    work_until(system, field, is_enough, || {
        std::thread::sleep(POLL);
        Ok(())
    })
}

/// Repeats `work` until a figure of the pool is enough.
fn work_until(
    system: &System,
    field: &str,
    is_enough: impl Fn(u64) -> bool,
    work: impl Fn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let began = Instant::now();
    while !is_enough(pool_figure(system, field)?) {
        ensure!(began.elapsed() < CHANGE_MAX, "waited {} s for '{field}' of the pool", CHANGE_MAX.as_secs());
        interrupt::check()?;
        work()?;
    }
    Ok(())
}

impl Stage<'_> {
    pub(super) fn coded(&self) -> anyhow::Result<Vec<Row>> {
        let Some(system) = self.target.workers.system() else { return self.coded_turns(|| Ok(())) };
        let hot = Stage { size: self.size / HOT_PART, ..*self };
        let mut rows = vec![
            self.turn("mirrored-read-d32", READ, 0)?,
            self.turn("mirrored-read-d1", SINGLE_READ, 1)?,
            self.turn("mirrored-write-d32", WRITE, 2)?,
            self.turn("mirrored-write-d1", SINGLE_WRITE, 3)?,
            hot.row("mirrored-hot-write", || hot.timed(WRITE, 4))?,
        ];
        let while_encoding = self.while_encoding(system, &hot)?;
        let coded = self.coded_turns(|| self.encode_all(system))?;
        let compared =
            Vec::from_iter(coded.into_iter().chain([while_encoding]).zip(&rows).map(|(own, other)| own.against(other)));
        let without_holder = self.without_holder(system)?.against(&rows[0]);
        rows.extend(compared.into_iter().chain([without_holder]));
        set_pool(system, &["--erasure-coding", "off"])?;
        wait_for(system, CODED, |bytes| bytes == 0)?;
        Ok(rows)
    }

    /// Idle servers encode a volume within seconds, so the writes begin at once. The first turn after coded data was reported counts.
    fn while_encoding(&self, system: &System, hot: &Self) -> anyhow::Result<Row> {
        self.counters_at_rest()?;
        code_after(system, "1s")?;
        work_until(system, CODED, |bytes| bytes > 0, || hot.timed(WRITE, 5).map(drop))?;
        let outcome = hot.timed(WRITE, 8)?;
        ensure!(
            pool_figure(system, CODED)? < self.size - hot.size,
            "the encoding has ended before the turn: give a larger --size"
        );
        Ok(self.rate_row("hot-write-while-encoding", &outcome))
    }

    /// Each kind of write begins on data that `encode` has just coded.
    fn coded_turns(&self, encode: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<Vec<Row>> {
        encode()?;
        let mut rows = vec![
            self.turn("coded-read-d32", READ, 0)?,
            self.turn("coded-read-d1", SINGLE_READ, 1)?,
            self.turn("coded-write-d32", WRITE, 2)?,
        ];
        encode()?;
        rows.push(self.turn("coded-write-d1", SINGLE_WRITE, 3)?);
        Ok(rows)
    }

    /// Afterwards nothing is encoded again for a day.
    fn encode_all(&self, system: &System) -> anyhow::Result<()> {
        code_after(system, "1d")?;
        self.target.ask(&THROUGH, self.size, Extent::Once, self.folder)?;
        wait_for(system, CODED, |bytes| bytes == 0)?;
        code_after(system, "1s")?;
        wait_for(system, CODED, |bytes| bytes >= self.size)?;
        code_after(system, "1d")
    }

    /// The stopped server has no counters, so only the rate is known.
    fn without_holder(&self, system: &System) -> anyhow::Result<Row> {
        self.encode_all(system)?;
        let holder = system.daemons.iter().find(|daemon| daemon.name == HOLDER);
        let holder =
            holder.and_then(|daemon| Pid::from_raw(daemon.id.try_into().ok()?)).context("the holder does not run")?;
        kill_process(holder, Signal::STOP)?;
        // The first turn waits for the new primaries.
        let outcome = self.timed(READ, 6).and_then(|_| self.timed(READ, 7));
        kill_process(holder, Signal::CONT)?;
        let outcome = outcome?;
        // Not `scli wait healthy`: the library's client is disconnected between its turns, which is an alert.
        wait_for(system, "degraded", |groups| groups == 0)?;
        Ok(self.rate_row("coded-read-d32-without-holder", &outcome))
    }

    fn rate_row(&self, cell: &'static str, outcome: &Outcome) -> Row {
        let mut row = Row { cell, target: self.target.name.clone(), figures: Default::default() };
        row.figures[RATE] = Some(outcome.requests as f64 / outcome.seconds);
        row
    }

    fn turn(&self, name: &'static str, cell: Cell, turn: usize) -> anyhow::Result<Row> {
        let mut row = self.row(name, || self.timed(cell, turn))?;
        row.figures[STORED] = self.used_bytes()?.map(|bytes| bytes / self.size as f64);
        Ok(row)
    }

    fn used_bytes(&self) -> anyhow::Result<Option<f64>> {
        match &self.target.workers {
            Workers::System { system, .. } => DeviceCounters::read(system).map(|own| Some(own.bytes - own.free_bytes)),
            Workers::Peer(_, folder) if folder.join("used").exists() => {
                let printed = answer(Command::new(folder.join("used")).current_dir(folder))?;
                printed.trim().parse().map(Some).context("the peer's program 'used' must print a number of bytes")
            }
            _ => Ok(None),
        }
    }
}
