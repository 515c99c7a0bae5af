//! `bench`: measures a component against the bare device, alternating between the two in one run.
//!
//! Absolute figures from one machine say little; ratios to the bare device, measured minutes apart on the same machine, say much.
//! So every benchmark of I/O measures both in turn and prints the ratio.

mod managers;
mod median;
mod memory;
mod opening;
mod record;
mod size;
mod store;
mod system;

use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};

/// Measures parts of Ashlar beside their ceilings.
#[derive(Parser)]
#[command(name = "bench", version)]
struct Arguments {
    /// How to show it.
    #[arg(long, short, global = true, value_enum, default_value_t = Format::Table)]
    output: Format,
    #[command(subcommand)]
    command: Command,
}

/// How to show it.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For people.
    Table,
    /// For programs.
    Json,
}

#[derive(Subcommand)]
enum Command {
    /// The chunk store beside the bare device.
    Store(store::Arguments),
    /// Memory and opening time of a filled store, on a device that keeps journal and metadata and makes its data up.
    Memory(memory::Arguments),
    /// How long a real data server takes to open two full disks, on one core and on two.
    Opening(opening::Arguments),
    /// A whole system on this machine beside the bare disk, qemu-nbd and others.
    System(system::Arguments),
    /// What a system of hundreds of servers costs its metadata manager, on virtual time.
    Managers(managers::Arguments),
    /// Whole data servers with many layers on disks of terabytes, on virtual time.
    Size(size::Arguments),
    /// The network of `system --hosts`.
    #[command(hide = true)]
    Wire(system::wire::Arguments),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.command {
        Command::Store(options) => store::run(&options, arguments.output),
        Command::Memory(options) => memory::run(&options, arguments.output),
        Command::Opening(options) => opening::run(&options, arguments.output),
        Command::System(options) => system::run(&options, arguments.output),
        Command::Managers(options) => managers::run(&options, arguments.output),
        Command::Wire(options) => system::wire::run(&options),
        Command::Size(options) => size::run(&options, arguments.output),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}
