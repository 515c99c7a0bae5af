//! `ashlar-csi`: the CSI driver.

use std::process::ExitCode;

use clap::Parser;
use csi::config::{Common, OfController, OfNode};
use daemon::printing::printed;

/// CSI driver for Ashlar: volumes for Kubernetes, Nomad and Swarm.
#[derive(Parser)]
#[command(name = "ashlar-csi", version, max_term_width = 100)]
enum Command {
    /// Create, publish and delete volumes and snapshots. Needs no privileges.
    Controller {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        controller: OfController,
    },
    /// Format and mount volumes on this host. Needs root and the host's data client.
    Node {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        node: OfNode,
    },
    /// Serve both on one socket, as Swarm expects.
    All {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        controller: OfController,
        #[command(flatten)]
        node: OfNode,
    },
}

fn main() -> ExitCode {
    let result = match Command::try_parse() {
        Ok(command) => run(command).map(|()| ExitCode::SUCCESS),
        Err(error) => printed(error.print())
            .map(|()| ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2)))
            .map_err(Into::into),
    };
    result.unwrap_or_else(|error| {
        eprintln!("ashlar-csi: {error:#}");
        ExitCode::FAILURE
    })
}

fn run(command: Command) -> anyhow::Result<()> {
    let (common, controller, node) = match command {
        Command::Controller { common, controller } => (common, Some(controller), None),
        Command::Node { common, node } => (common, None, Some(node)),
        Command::All { common, controller, node } => (common, Some(controller), Some(node)),
    };
    daemon::log::start(daemon::log::LogFormat::Text);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(csi::run::run(common, controller, node));
    // A tool that hangs on storage must not keep the driver from ending.
    runtime.shutdown_background();
    result
}
