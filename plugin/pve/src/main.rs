//! `ashlar-pve`: carries out the calls of Proxmox VE's storage layer, one in each process.
//!
//! ```text
//!   PVE::Storage ──▶ AshlarPlugin.pm ──▶ calls ──▶ runner ◀──▶ pve-core decides
//!                                                    │
//!                                    managers, data client, other nodes by SSH
//! ```
//!
//! The answer goes to the standard output. Warnings and the error go to the standard error, one in a line.

mod args;
mod calls;
mod client;
mod lock;
mod lvm;
mod nodes;
mod runner;
mod stream;

use std::error::Error;
use std::process::ExitCode;

use clap::error::ContextKind;
use clap::{CommandFactory, Parser};
use daemon::printing::{print, printable};

use args::{Arguments, Command};

/// The exit code of the argument parser.
const USAGE_ERROR: u8 = 2;

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // Proxmox's users have not typed this command line, so its flags and its help mean nothing to them.
            let (Some(value), Some(why)) = (error.get(ContextKind::InvalidValue), error.source()) else { error.exit() };
            warn(&format!("'{value}' is not valid: {why}"));
            return ExitCode::from(USAGE_ERROR);
        }
    };
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            warn(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(Arguments { options, command }: Arguments) -> anyhow::Result<()> {
    let call = match command {
        Command::Man { directory } => return daemon::manual::write(Arguments::command(), directory.as_deref()),
        Command::FilterLvm => return lvm::add_filter(),
        Command::Call(call) => call,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let answer = runtime.block_on(calls::answer(options, call));
    // A request to the data client may have outlasted the call's time.
    runtime.shutdown_background();
    match answer? {
        answer if answer.is_empty() => Ok(()),
        answer => Ok(print(&format!("{answer}\n"))?),
    }
}

fn warn(text: &str) {
    eprintln!("{}", printable(text));
}
