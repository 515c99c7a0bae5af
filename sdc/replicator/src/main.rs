//! `replicator`: carries cuts and summaries between two systems. This is the shell around `replicator-core`.
//!
//! | module | owns |
//! |---|---|
//! | [`config`] | the configuration file |
//! | [`state`] | what all tasks share. They run on one thread |
//! | [`leader`] | reports to the leader, and the tasks that follow from its answers |
//! | [`connection`] | TLS and messages between two replicators |
//! | [`server`] | the port: a peer's news, and its questions |
//! | [`news`] | this system's news |
//! | [`transfer`] | open volumes, and the receiver's line |
//! | [`metrics`] | metrics for Prometheus |

mod config;
mod connection;
mod leader;
mod metrics;
mod news;
mod server;
mod state;
mod transfer;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, CommandFactory, Parser, Subcommand};
use daemon::log::LogFormat;
use daemon::printing::print;
use daemon::token::TokenArguments;
use mdm_api::control::JoinRole;
use sdc_volume::identity;
use tokio::net::TcpListener;
use tokio::task::{LocalSet, spawn_local};

use crate::config::Config;
use crate::state::State;

/// Ashlar replicator: copies volumes to another system, and receives that system's volumes.
#[derive(Debug, Parser)]
#[command(name = "replicator", version, propagate_version = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct ConfigFile {
    /// The configuration file.
    #[arg(long, default_value = "/etc/ashlar/replicator.toml")]
    config: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Carry the data of the system's replication groups.
    Run {
        #[command(flatten)]
        file: ConfigFile,
        /// Format of the log.
        #[arg(long, value_enum, default_value_t = LogFormat::Text)]
        log_format: LogFormat,
    },
    /// Validate the configuration file and print the values in effect; start nothing.
    Check(ConfigFile),
    /// Join a system, with a token from `scli system join-token --for replicator`.
    Join {
        #[command(flatten)]
        file: ConfigFile,
        /// The join token.
        #[command(flatten)]
        token: TokenArguments,
    },
    /// Print the man page.
    #[command(hide = true)]
    Man {
        /// Write the pages of all commands into this directory instead.
        directory: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    daemon::cli::main("replicator", |arguments: Arguments| dispatch(arguments.command))
}

fn dispatch(command: Command) -> anyhow::Result<()> {
    let runtime =
        || tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start the runtime");
    match command {
        Command::Run { file, log_format } => {
            let config = Config::load(&file.config)?;
            daemon::log::start(log_format);
            LocalSet::new().block_on(&runtime()?, run(config))
        }
        Command::Check(file) => {
            let config = Config::load(&file.config)?;
            daemon::config::check_listeners(
                &file.config,
                &[("listen", Some(config.listen)), ("metrics_listen", config.metrics_listen)],
            )?;
            daemon::config::show(&file.config, &config, &[])
        }
        Command::Join { file, token } => {
            let (config, token) = (Config::load(&file.config)?, token.read()?);
            let role = |guid| JoinRole::Replicator { guid, name: Some(config.name.clone()) };
            let system = runtime()?.block_on(identity::join_as(&config.data_directory, role, &token))?.system;
            Ok(print(&format!("This host is the replicator {} of system {system}.\n", config.name))?)
        }
        Command::Man { directory } => daemon::manual::write(Arguments::command(), directory.as_deref()),
    }
}

async fn run(config: Config) -> anyhow::Result<()> {
    daemon::files::raise().context("cannot raise the limit of open files")?;
    let end = daemon::signal::end()?;
    let state = State::connect(&config)?;
    let listener =
        TcpListener::bind(config.listen).await.with_context(|| format!("cannot listen on {}", config.listen))?;
    if let Some(address) = config.metrics_listen {
        let metrics = state.metrics.clone();
        tokio::spawn(daemon::metrics::serve_at(address, move || metrics.text()));
    }
    spawn_local(server::serve(state.clone(), listener));
    tracing::info!(listen = %config.listen, "started");
    let (guid, host) =
        (identity::guid(&config.data_directory)?, rustix::system::uname().nodename().to_string_lossy().into_owned());
    let work = async {
        state.host.link.register(guid, Some(config.name), host).await;
        tokio::join!(leader::follow(&state), state.host.report(Default::default))
    };
    tokio::select! {
        () = end => tracing::info!("shutting down"),
        _ = work => {}
    }
    Ok(())
}
