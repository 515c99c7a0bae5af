//! `bench managers`: what a large system costs its leading metadata manager and its data servers.
//!
//! The real state machines run in one thread on virtual time, without network or disk. One manager serves all followers, so its figures
//! for map deltas are those of all managers together.

pub mod build;
mod cells;
mod daemons;
mod growth;
pub mod manager;
pub mod meter;
mod server;
pub mod world;

use anyhow::ensure;
use clap::{Args, value_parser};
use mdm_api::coding::Scheme;

use crate::Format;

/// The size of the system.
#[derive(Args)]
pub struct Size {
    /// Data servers.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(3..))]
    servers: u32,
    /// Devices of each data server.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    devices: u32,
    /// Placement groups of all pools together: a power of two.
    #[arg(long, default_value_t = 65_536, value_parser = power_of_two)]
    groups: u32,
    /// Storage pools, which share the servers and groups equally: a power of two.
    #[arg(long, default_value_t = 4, value_parser = power_of_two)]
    pools: u32,
    /// Volumes, each mapped to one client.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    volumes: u32,
    /// Data clients.
    #[arg(long, default_value_t = 5000, value_parser = value_parser!(u32).range(1..))]
    clients: u32,
    /// Give every group a row of this scheme, such as 4+1.
    #[arg(long, value_name = "SCHEME")]
    rows: Option<Scheme>,
}

#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    size: Size,
    /// Fail if a figure is above its target.
    #[arg(long)]
    check: bool,
    /// Also run with a half and a quarter of the size, and show how the CPU time of each cell grows.
    #[arg(long)]
    growth: bool,
}

impl Size {
    fn divided(&self, by: u32) -> Self {
        let [servers, groups, volumes, clients] =
            [self.servers, self.groups, self.volumes, self.clients].map(|count| count.div_ceil(by));
        Self { servers, groups, volumes, clients, ..*self }
    }
}

fn power_of_two(text: &str) -> Result<u32, String> {
    text.parse()
        .ok()
        .filter(|number: &u32| number.is_power_of_two())
        .ok_or_else(|| "it must be a power of two".to_owned())
}

pub fn run(arguments: &Arguments, format: Format) -> anyhow::Result<()> {
    let Size { servers, groups, pools, .. } = arguments.size.divided(if arguments.growth { 4 } else { 1 });
    ensure!(servers / pools >= 3 && groups >= pools, "each pool needs three servers and a group: use fewer --pools");
    if arguments.growth {
        return growth::run(&arguments.size, arguments.check, format);
    }
    let mut figures = Vec::new();
    cells::run(&arguments.size, |figure| {
        if format == Format::Table {
            let cells::Figure { cell, what, unit, value, target } = figure;
            let verdict = if value > target { "  missed" } else { "" };
            println!("{cell:<12} {what:<24} {value:>10.1} {unit}   target {target:>6} {unit}{verdict}");
        }
        figures.push(figure);
    })?;
    if format == Format::Json {
        println!("{}", serde_json::to_string_pretty(&figures)?);
    }
    let missed = figures.iter().filter(|figure| figure.value > figure.target).count();
    ensure!(!arguments.check || missed == 0, "{missed} of {} figures are above their targets", figures.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cell_runs_to_its_end_and_measures_something() {
        for rows in [None, Scheme::new(2, 1)] {
            let mut cells = Vec::new();
            cells::run(
                &Size { servers: 4, devices: 2, groups: 32, pools: 1, volumes: 4, clients: 2, rows },
                |figure| {
                    assert!(figure.value > 0.0 || figure.what == "sent", "{}: {}", figure.cell, figure.what);
                    cells.push(figure.cell);
                },
            )
            .unwrap();
            cells.dedup();
            assert_eq!(cells.len(), 11);
        }
    }

    #[test]
    #[ignore = "speed: compares CPU times"]
    fn twice_the_system_costs_about_twice_as_much_in_every_cell() {
        let size =
            Size { servers: 500, devices: 10, groups: 32_768, pools: 4, volumes: 5000, clients: 2500, rows: None };
        growth::run(&size, true, Format::Table).unwrap();
    }
}
