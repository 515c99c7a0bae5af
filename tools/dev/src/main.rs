//! `dev`: a whole system of real processes on this machine, for people and for tests.
//!
//! One directory holds everything: configurations, data, logs, devices, and `dev.json`, which says what was started.
//! Nodes are called `mdm1..`, `sds1..`, `sdc1..`. They are ordinary daemons with ordinary configurations, made a system by
//! the ordinary commands (`create-system`, `join`, the verbs of `scli`), so what works here works on three hosts.
//!
//! Always true: only processes that this tool started are ever signalled (a process is known by its id *and* its start
//! time); every node that was started is in `dev.json` before anything else happens to it; `down --wipe` leaves nothing.

mod admin;
mod build;
mod docker;
mod needs;
mod network;
mod node;
mod peer;
mod progress;
mod state;
mod status;
mod up;
mod volume;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use daemon::cli::wrong_line;

use crate::state::State;

/// Run a complete Ashlar system on this machine, for trials, development and tests.
#[derive(Parser)]
#[command(name = build::name(), version, propagate_version = true)]
struct Arguments {
    /// Directory of the system.
    #[arg(long, global = true, env = "ASHLAR_DEV_DIR")]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a system, create a volume, attach and mount it.
    Up(up::UpArguments),
    /// Show nodes, volumes and health.
    Status {
        /// Output format.
        #[arg(long, short, value_enum, default_value_t = status::Format::Table)]
        output: status::Format,
    },
    /// Send a signal to a node; default SIGKILL.
    Kill {
        /// The node, such as sds1; or `all`.
        name: String,
        /// KILL, TERM, STOP, CONT, HUP, INT, QUIT or ABRT.
        #[arg(long, default_value = "KILL")]
        signal: String,
    },
    /// Start a stopped node; `all` starts every stopped node.
    Start {
        /// The node.
        name: String,
    },
    /// Freeze a node's process (SIGSTOP).
    Pause {
        /// The node.
        name: String,
    },
    /// Resume a paused node.
    Resume {
        /// The node.
        name: String,
    },
    /// Drop all packets between two nodes; only with `up --isolate`.
    Cut {
        /// One node.
        a: String,
        /// The other node, or `all`.
        b: String,
        /// Drop only the packets from the first node to the second.
        #[arg(long)]
        one_way: bool,
    },
    /// Restore all network links that `cut` has blocked.
    Heal,
    /// Make this system and another one peers for replication, as site-a and site-b; both need `up --replicators`.
    Peer {
        /// The directory of the other system.
        other: PathBuf,
    },
    /// Print the environment variables that scli needs to reach the system, for `eval`.
    Env,
    /// Unmount and detach the volumes, and stop all nodes.
    Down {
        /// Also delete the system's directory with all its data.
        #[arg(long)]
        wipe: bool,
    },
    /// Write the man pages into a directory.
    #[command(hide = true)]
    Man {
        /// The directory.
        directory: PathBuf,
    },
}

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => return wrong_line(build::name(), &error),
    };
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}: {error:#}", build::name());
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    let directory = state::directory(arguments.dir)?;
    match arguments.command {
        Command::Up(up) => up::up(&directory, &up),
        Command::Status { output } => status::show(&State::load(&directory)?, output),
        Command::Kill { name, signal } => node::signal(&State::load(&directory)?, &name, &signal),
        Command::Start { name } => node::start(&mut State::lock(&directory)?, &name),
        Command::Pause { name } => node::signal(&State::load(&directory)?, &name, "STOP"),
        Command::Resume { name } => node::signal(&State::load(&directory)?, &name, "CONT"),
        Command::Cut { a, b, one_way } => network::cut(&State::load(&directory)?, &a, &b, one_way),
        Command::Heal => network::heal(&State::load(&directory)?),
        Command::Peer { other } => {
            peer::pair([&State::load(&directory)?, &State::load(&state::directory(Some(other))?)?])
        }
        Command::Env => admin::print_environment(&State::load(&directory)?),
        Command::Down { wipe } => up::down(&directory, wipe),
        Command::Man { directory } => daemon::manual::write(Arguments::command(), Some(&directory)),
    }
}
