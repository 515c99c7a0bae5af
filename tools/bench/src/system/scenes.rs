//! The cells of volumes as users have them: with snapshots, erasure coded, or so large that no two writes share their metadata.

mod coded;

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::anyhow;

use super::cell::{Cell, cell};
use super::counters::DeviceCounters;
use super::job::{Extent, Outcome};
use super::show::table;
use super::target::Target;
use crate::median::median;

const READ: Cell = cell("4k-read-d32", "randread", 4 << 10, 32);
const WRITE: Cell = cell("4k-write-d32", "randwrite", 4 << 10, 32);
const PAGES: Cell = cell("8k-write-d32", "randwrite", 8 << 10, 32);
/// In the scene `wide`, one block of so many bytes has data.
pub const WIDE_STRIDE: u64 = 1 << 20;
/// Rolling snapshots: so many are kept, and a turn lasts so many periods.
const ROLLING: u32 = 4;
const ROLLING_PERIODS: u64 = 6;
const KEPT_SNAPSHOTS: u32 = 24;
/// The part of the volume that changes after each of these, and before the removal of a single one.
const CHANGED_PART: u64 = 200;
const REMOVED_PART: u64 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scene {
    /// Rolling snapshots, the removal of one, and 24 of them, beside the same requests without any.
    Snapshots,
    /// One block in each MiB of the volume, on sparse devices. Give a large --size, such as 192GiB.
    Wide,
    /// Reads, small writes and space with the scheme 2+1, beside two copies. A peer must be coded from the start.
    Coded,
}

impl Scene {
    /// Each rolling snapshot may keep a whole volume. In a full pool, clients pause for a second.
    pub fn volumes_per_disk(self) -> u64 {
        match self {
            Self::Snapshots => u64::from(ROLLING) + 2,
            Self::Wide => 1,
            Self::Coded => 3,
        }
    }
}

const FIGURES: [(&str, &str); 11] = [
    ("rate", "REQUESTS/S"),
    ("longest_ms", "LONGEST MS"),
    ("servers_cpu_us", "SERVERS' CPU US"),
    ("disk_reads", "DISK READS"),
    ("disk_writes", "DISK WRITES"),
    ("written", "WRITTEN"),
    ("sent", "SENT"),
    ("space", "SPACE"),
    ("cpu_ratio", "CPU RATIO"),
    ("rate_ratio", "RATE RATIO"),
    ("stored", "STORED"),
];
/// Positions in [`FIGURES`].
const RATE: usize = 0;
const CPU: usize = 2;
const CPU_RATIO: usize = 8;
const RATE_RATIO: usize = 9;
const STORED: usize = 10;
const LEGEND: &str = "CPU time and disk operations are for each request, with the work that follows. WRITTEN, SENT and SPACE are bytes of\n\
one copy for each changed byte. The requests of a removal are the writes before it. CPU RATIO compares a turn\n\
with the mean of the turns without snapshots before and after it. RATE RATIO compares it with the same\n\
                      requests to mirrored data. STORED is the disk space for each byte of the volume after the turn.";

struct Row {
    cell: &'static str,
    target: String,
    figures: [Option<f64>; FIGURES.len()],
}

impl Row {
    /// A machine's speed drifts within minutes. A plain turn on each side cancels most of that.
    fn between(mut self, before: Self, after: Self) -> [Self; 3] {
        let plain = before.figures[CPU].zip(after.figures[CPU]).map(|(before, after)| before.midpoint(after));
        self.figures[CPU_RATIO] = self.figures[CPU].zip(plain).map(|(own, plain)| own / plain);
        [before, self, after]
    }

    /// Shows how much single turns differ, which the medians hide.
    fn progress(&self) -> String {
        let ratio = self.figures[CPU_RATIO].map(|ratio| format!(", ratio {ratio:.2}")).unwrap_or_default();
        let cpu = self.figures[CPU].map(|cpu| format!(", {cpu:.1} us of CPU")).unwrap_or_default();
        format!("{}: {:.0}/s{cpu}{ratio}", self.cell, self.figures[RATE].unwrap_or_default())
    }
}

/// All turns.
pub struct Rows(Vec<Row>);

struct Stage<'a> {
    target: &'a Target,
    size: u64,
    seconds: u64,
    period_s: u64,
    folder: &'a Path,
    seed: usize,
}

pub fn measure(scene: Scene, arguments: &super::Arguments, targets: &[Target], folder: &Path) -> anyhow::Result<Rows> {
    let mut rows = Vec::new();
    for round in 1..=usize::from(arguments.rounds) {
        for target in targets.iter().cycle().skip(round).take(targets.len()) {
            eprintln!("{}, round {round} of {}", target.name, arguments.rounds);
            let stage = Stage {
                target,
                size: arguments.size,
                seconds: arguments.seconds,
                period_s: arguments.snapshot_period,
                folder,
                seed: 100 * round,
            };
            let turns = match scene {
                Scene::Snapshots => stage.snapshots(),
                Scene::Wide => stage.wide(),
                Scene::Coded => stage.coded(),
            };
            for row in turns? {
                eprintln!("  {}", row.progress());
                rows.push(row);
            }
        }
    }
    Ok(Rows(rows))
}

impl Stage<'_> {
    fn wide(&self) -> anyhow::Result<Vec<Row>> {
        let row = |name, cell| self.row(name, || self.timed(Cell { stride: WIDE_STRIDE, ..cell }, 0));
        Ok(vec![row("wide-write", WRITE)?, row("wide-read", READ)?])
    }

    fn snapshots(&self) -> anyhow::Result<Vec<Row>> {
        let mut rows = Vec::from(self.writes()?);
        rows.push(self.removal()?);
        let plain_reads = |turn| self.row("read", || self.timed(READ, turn));
        let before = plain_reads(1)?;
        rows.push(self.row("8k-write-24-snapshots", || self.scattered_writes())?);
        let layered = self.row("read-24-snapshots", || self.timed(READ, 2))?;
        self.remove(0..KEPT_SNAPSHOTS)?;
        rows.extend(layered.between(before, plain_reads(4)?));
        Ok(rows)
    }

    fn writes(&self) -> anyhow::Result<[Row; 3]> {
        let before = self.plain_writes(0)?;
        let rolling = self.row("write-rolling", || self.rolling())?;
        Ok(rolling.between(before, self.plain_writes(6)?))
    }

    /// Two such turns last as long as the rolling one. In a short turn, the idle time after it would count.
    fn plain_writes(&self, turn: usize) -> anyhow::Result<Row> {
        // The warm-up pays for the servers' buffers. After its merges, each chunk has only the layer that is written.
        self.target.workers.snapshot("add", 0)?;
        self.writes_for(1, 5)?;
        self.remove(0..1)?;
        self.row("write", || self.writes_for(ROLLING_PERIODS / 2, turn))
    }

    fn writes_for(&self, periods: u64, turn: usize) -> anyhow::Result<Outcome> {
        Stage { seconds: periods * self.period_s, ..*self }.timed(WRITE, turn)
    }

    fn scattered_writes(&self) -> anyhow::Result<Outcome> {
        let mut all = Outcome::default();
        for number in 0..KEPT_SNAPSHOTS {
            let one = self.snapshot_and_change(number, PAGES, CHANGED_PART)?;
            all.requests += one.requests;
            all.bytes += one.bytes;
            all.seconds += one.seconds;
            all.longest_us = all.longest_us.max(one.longest_us);
        }
        Ok(all)
    }

    fn timed(&self, cell: Cell, turn: usize) -> anyhow::Result<Outcome> {
        self.target.ask(&cell, self.size, Extent::Seconds(self.seconds, self.seed + turn), self.folder)
    }

    fn snapshot_and_change(&self, number: u32, cell: Cell, part: u64) -> anyhow::Result<Outcome> {
        self.target.workers.snapshot("add", number)?;
        let extent = Extent::Requests((self.size / part / cell.bytes).max(1), self.seed + number as usize);
        self.target.ask(&cell, self.size, extent, self.folder)
    }

    fn remove(&self, mut numbers: impl Iterator<Item = u32>) -> anyhow::Result<()> {
        numbers.try_for_each(|number| self.target.workers.snapshot("remove", number))
    }

    /// The turn ends without snapshots, so it pays for the merges of all its writes.
    fn rolling(&self) -> anyhow::Result<Outcome> {
        let workers = &self.target.workers;
        let period = Duration::from_secs(self.period_s);
        let (stop, stopped) = mpsc::channel::<()>();
        let roll = move || {
            let mut taken = 1;
            while stopped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                workers.snapshot("add", taken)?;
                taken.checked_sub(ROLLING).map_or(Ok(()), |oldest| workers.snapshot("remove", oldest))?;
                taken += 1;
            }
            anyhow::Ok(taken)
        };
        workers.snapshot("add", 0)?;
        let (outcome, taken) = std::thread::scope(|scope| {
            let rolling = scope.spawn(roll);
            let outcome = self.writes_for(ROLLING_PERIODS, 3);
            drop(stop);
            (outcome, rolling.join().map_err(|_| anyhow!("the thread of the snapshots has panicked")))
        });
        let taken = taken??;
        self.remove(taken.saturating_sub(ROLLING)..taken)?;
        outcome
    }

    fn removal(&self) -> anyhow::Result<Row> {
        let Outcome { requests, bytes, .. } = self.snapshot_and_change(0, WRITE, REMOVED_PART)?;
        self.row("removal", || {
            let began = Instant::now();
            self.remove(0..1)?;
            self.target.wait_until_idle()?;
            Ok(Outcome { requests, bytes, seconds: began.elapsed().as_secs_f64(), ..Outcome::default() })
        })
    }

    fn counters_at_rest(&self) -> anyhow::Result<Option<DeviceCounters>> {
        self.target.wait_until_idle()?;
        self.target.workers.system().map(DeviceCounters::at_rest).transpose()
    }

    fn row(&self, cell: &'static str, work: impl FnOnce() -> anyhow::Result<Outcome>) -> anyhow::Result<Row> {
        let counters = self.counters_at_rest()?;
        let usage = self.target.usage();
        let outcome = work()?;
        let counted = self.counters_at_rest()?.zip(counters);
        let used = self.target.usage().since(&usage);
        let servers = used.iter().filter(|(process, _)| counted.is_none() || process.program == "sds");
        let cpu_us = servers.map(|(_, used)| used.cpu_ns as f64 / 1e3).sum::<f64>();
        let requests = outcome.requests as f64;
        let copied_bytes = 2.0 * outcome.bytes as f64;
        let growth =
            |of: fn(&DeviceCounters) -> f64, per: f64| counted.map(|(after, before)| (of(&after) - of(&before)) / per);
        let figures = [
            Some(requests / outcome.seconds),
            (outcome.longest_us > 0.0).then_some(outcome.longest_us / 1e3),
            Some(cpu_us / requests),
            growth(|own| own.reads, requests),
            growth(|own| own.writes, requests),
            growth(|own| own.written_bytes, copied_bytes),
            growth(|own| own.payload_bytes, copied_bytes),
            growth(|own| -own.free_bytes, copied_bytes),
            None,
            None,
            None,
        ];
        Ok(Row { cell, target: self.target.name.clone(), figures })
    }
}

impl Rows {
    /// One row for each cell and target, in the order of the cells.
    fn medians(&self) -> Vec<Row> {
        let mut rows = Vec::from_iter(&self.0);
        rows.sort_by_key(|row| (self.0.iter().position(|first| first.cell == row.cell), &row.target));
        let of_turns = |turns: &[&Row]| {
            let figure = |at: usize| turns.iter().map(|turn| turn.figures[at]).collect::<Option<Vec<_>>>().map(median);
            Row { cell: turns[0].cell, target: turns[0].target.clone(), figures: std::array::from_fn(figure) }
        };
        rows.chunk_by(|one, next| (one.cell, &one.target) == (next.cell, &next.target)).map(of_turns).collect()
    }

    pub fn text(&self) -> String {
        let head =
            Vec::from_iter(["CELL", "TARGET"].into_iter().chain(FIGURES.map(|(_, head)| head)).map(str::to_owned));
        let number = |value: f64| format!("{value:.*}", if value < 100.0 { 2 } else { 0 });
        let line = |row: Row| {
            let figures = row.figures.map(|figure| figure.map_or_else(|| "-".to_owned(), number));
            [row.cell.to_owned(), row.target].into_iter().chain(figures).collect()
        };
        format!("{}\n{LEGEND}", table(&head, self.medians().into_iter().map(line)))
    }

    pub fn json(&self) -> serde_json::Value {
        let object = |row: Row| {
            let mut object = serde_json::json!({ "cell": row.cell, "target": row.target });
            FIGURES.iter().zip(row.figures).for_each(|((key, _), figure)| object[key] = figure.into());
            object
        };
        self.medians().into_iter().map(object).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(cell: &'static str, cpu_us: f64) -> Row {
        let figures = FIGURES.map(|(key, _)| (key == "servers_cpu_us").then_some(cpu_us));
        Row { cell, target: "library".to_owned(), figures }
    }

    #[test]
    fn a_drifting_machine_and_one_disturbed_round_do_not_change_the_cpu_ratio() {
        let round = |[before, rolling, after]: [f64; 3]| {
            turn("write-rolling", rolling).between(turn("write", before), turn("write", after))
        };
        let rounds = [[60.0, 100.0, 100.0], [140.0, 150.0, 100.0], [60.0, 200.0, 60.0]];
        let shown = Rows(rounds.into_iter().flat_map(round).collect()).json();
        assert!(shown[0]["cpu_ratio"].is_null());
        assert_eq!(shown[1]["cpu_ratio"], 1.25);
    }
}
