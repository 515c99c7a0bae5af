//! `sds`: arguments in, one line out when something is wrong.

use std::process::ExitCode;

use clap::CommandFactory;
use daemon::printing::print;
use sds::allocator::Allocator;
use sds::args::{Arguments, Command};
use sds::config::Config;
use sds::{blank_disks, erase, health, identity, run};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    sds::allocator::keep_freed_memory();
    sds::allocator::map_large_allocations();
    sds_api::buf::use_huge_blocks();
    daemon::cli::main("sds", |arguments: Arguments| {
        daemon::log::start(arguments.log_format);
        dispatch(arguments.command)
    })
}

fn dispatch(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Join(arguments) => {
            let membership = identity::join(&arguments.config, &arguments.token.read()?)?;
            let (system, sds, config) = (membership.system, membership.sds, arguments.config.display());
            Ok(print(&format!(
                "Joined system {system} as data server {sds}.\nStart it with: sds run --config {config}\n"
            ))?)
        }
        Command::Run(arguments) => {
            // Before there are threads: volumes of this very host may be written back through it.
            let refused = daemon::memory::carry_io();
            run::run(&arguments.config, &refused)
        }
        Command::Check(arguments) => {
            let (path, config) = (&arguments.config, Config::read(&arguments.config)?);
            let mut listeners = vec![("listen", Some(config.listen)), ("metrics_listen", config.metrics_listen)];
            listeners.extend(config.also_listen.iter().map(|address| ("also_listen", Some(*address))));
            daemon::config::check_listeners(path, &listeners)?;
            daemon::config::show(path, &config, &[])
        }
        Command::Health => Ok(print(&health::check()?)?),
        Command::BlankDisks => Ok(print(&blank_disks::paths()?)?),
        Command::Erase { directory, system } => erase::erase(&directory, system),
        Command::Man { directory } => daemon::manual::write(Arguments::command(), directory.as_deref()),
    }
}
