//! `bench size`: checks that no step and no queue of a data server grows with what it stores (I45).
//!
//! Real data servers and a real manager run in one thread, on synthetic disks. All times are virtual, except CPU time.

mod client;
mod coded;
mod disk;
mod figure;
mod fill;
mod gauge;
mod operator;
mod server;
mod shared;
mod single;
mod world;

use anyhow::{Context, ensure};
use clap::builder::PossibleValuesParser;
use clap::{Args, value_parser};
use sds_store::counters::Counters;
use sds_store::limits::JOURNAL_BYTES_MAX;

use crate::Format;
use figure::{Figure, Limit, figure, print_row};
use server::{Server, Work};
use world::World;

const MIB: f64 = 1_048_576.0;

type Figures = anyhow::Result<Vec<Figure>>;
type Case = (&'static str, fn(&mut World) -> Figures);

/// Each runs alone, or after any of those before it.
const SHARED: [Case; 11] = [
    ("opening", shared::opening),
    ("figures", shared::figures),
    ("empty-snapshot", shared::empty_snapshot),
    ("verify", shared::verify),
    ("new-term", shared::new_term),
    ("reads", shared::reads),
    ("return", shared::comeback),
    ("merges", shared::merges),
    ("rebuild", shared::rebuild),
    ("forget", shared::forget),
    ("snapshot", shared::snapshot),
];
const SINGLE: [Case; 7] = [
    ("chunk-memory", single::chunk_memory),
    ("trim", single::trim),
    ("removal", single::removal),
    ("20-tb", single::rare_writes),
    ("scrub", single::scrub),
    ("many-snapshots", single::many_snapshots),
    ("coded", coded::whole_life),
];

#[derive(Args)]
pub struct Arguments {
    /// Layers on each disk.
    #[arg(long, value_name = "N", default_value_t = 50_000, value_parser = value_parser!(u64).range(1000..=6_000_000))]
    layers: u64,
    /// Run only this case. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = PossibleValuesParser::new(names()))]
    only: Vec<String>,
    /// Fail if a criterion is missed.
    #[arg(long)]
    check: bool,
}

fn names() -> impl Iterator<Item = &'static str> {
    SHARED.iter().chain(&SINGLE).map(|(name, _)| *name)
}

#[derive(Clone, Copy)]
pub struct Scale {
    layers: u64,
    disk_bytes: u64,
    large_disk_bytes: u64,
    journal_bytes: u64,
    /// From one snapshot to the next, in the case `merges`.
    period_ms: u64,
    periods: u64,
    /// Of one volume, in the case `many-snapshots`.
    snapshots: u64,
}

/// The sum of a counter of the servers' stores.
fn counted(servers: &[Server], counter: impl Fn(Counters) -> u64) -> f64 {
    servers.iter().filter_map(Server::store).map(|(_, counters)| counter(counters)).sum::<u64>() as f64
}

fn peak_mib(world: &World) -> anyhow::Result<f64> {
    Ok(world.gauge.as_ref().context("memory is not being measured")?.peak_bytes as f64 / MIB)
}

/// Runs a case, and adds the figures that all cases have. A case that fails takes the filled system with it.
fn measure((name, case): Case, scale: Scale, filled: &mut Option<World>) -> Figures {
    let is_shared = SHARED.iter().any(|(shared, _)| *shared == name);
    let mut world = filled.take().filter(|_| is_shared).map_or_else(|| World::new(scale), Ok)?;
    if is_shared && world.servers.is_empty() {
        shared::build(&mut world)?;
    }
    world.work = Work::default();
    let mut figures = case(&mut world)?;
    world.gauge = None;
    let Work { cost, step_layers_max, .. } = world.work;
    figures.push(figure("most layers in a step", step_layers_max as f64, Limit::AtMost(8192.0)));
    figures.push(figure("longest step, ms of CPU time", cost.longest_step.as_secs_f64() * 1000.0, Limit::Unlimited));
    let excess = world.servers.iter().find_map(|server| server.node()?.excess_work());
    figures.extend(excess.map(|text| figure(format!("since a server's start, {text}"), 1.0, Limit::AtMost(0.0))));
    *filled = is_shared.then_some(world);
    Ok(figures)
}

pub fn run(arguments: &Arguments, format: Format) -> anyhow::Result<()> {
    let scale = Scale {
        layers: arguments.layers,
        disk_bytes: 7_680_000_000_000,
        large_disk_bytes: 20_000_000_000_000,
        journal_bytes: JOURNAL_BYTES_MAX,
        period_ms: 5000,
        periods: 30,
        snapshots: 2000,
    };
    if format == Format::Table {
        print_row(["case", "criterion", "measured", "limit", "verdict"]);
    }
    let is_wanted = |(name, _): &Case| arguments.only.is_empty() || arguments.only.iter().any(|only| only == name);
    let mut filled = None;
    let mut all = Vec::new();
    let mut failed = Vec::new();
    for case in SHARED.into_iter().chain(SINGLE).filter(is_wanted) {
        let figures = measure(case, scale, &mut filled).unwrap_or_else(|error| {
            failed.push(case.0);
            vec![figure(format!("failed: {error:#}"), 1.0, Limit::AtMost(0.0))]
        });
        for figure in figures.into_iter().map(|figure| Figure { case: case.0, ..figure }) {
            if format == Format::Table {
                figure.print();
            }
            all.push(figure);
        }
    }
    if format == Format::Json {
        println!("{}", serde_json::to_string_pretty(&all)?);
    }
    ensure!(failed.is_empty(), "these cases did not reach their end: {}", failed.join(", "));
    let missed = all.iter().filter(|figure| !figure.is_met()).count();
    ensure!(!arguments.check || missed == 0, "missed criteria: {missed}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Scale = Scale {
        layers: 1000,
        disk_bytes: 16 << 30,
        large_disk_bytes: 32 << 30,
        journal_bytes: 16 << 20,
        period_ms: 50,
        periods: 5,
        snapshots: 8,
    };

    /// These describe a steady state or a long task, which a small system does not have. Only `bench size --check` holds them.
    const NEED_FULL_SIZE: [&str; 6] = [
        "% change of its records",
        "NVMe: ",
        "layers left to copy when two servers return",
        "devices that forgot half their layers",
        "disk reads for each MiB of large writes",
        "% by which the two differ",
    ];

    #[test]
    fn every_case_meets_its_criteria_at_a_small_size() {
        let (mut filled, mut missed) = (None, Vec::new());
        for case in SHARED.into_iter().chain(SINGLE) {
            let figures = measure(case, SMALL, &mut filled).context(case.0).unwrap();
            let needs_size = |figure: &Figure| NEED_FULL_SIZE.iter().any(|start| figure.criterion.starts_with(start));
            let unmet = figures.into_iter().filter(|figure| !figure.is_met() && !needs_size(figure));
            missed.extend(unmet.map(|figure| format!("{}: {} is {}", case.0, figure.criterion, figure.value)));
        }
        assert!(missed.is_empty(), "{missed:#?}");
    }

    #[test]
    fn a_long_step_gets_a_server_declared_dead() {
        let mut world = World::new(SMALL).unwrap();
        world.grow_to(2).unwrap();
        world.add_volume("data").unwrap();
        world.pass(3000).unwrap();
        world.servers[0].process.as_mut().unwrap().busy_until = world.now.plus_ms(2000);
        assert_eq!(world.pass(2000).unwrap_err().to_string(), "the healthy server sds0 was declared dead");
    }
}
