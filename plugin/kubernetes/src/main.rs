//! `ashlar-kube`: the entry point of every pod of the chart.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use daemon::cli::wrong_line;
use daemon::log::LogFormat;
use kubernetes::core::role::{EXIT_NO_IDENTITY, Role};
use kubernetes::node::{self, NoIdentity, Place};
use kubernetes::operator::{self, Identity};

/// Runs Ashlar inside Kubernetes. The Helm chart starts it.
#[derive(Parser)]
#[command(name = "ashlar-kube", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create the system, join nodes, and guard drains and upgrades.
    Operator(Identity),
    /// Remove the operator's objects and labels, unless volumes are in use.
    Uninstall(Identity),
    /// Join a daemon if it has no identity, and run it.
    Start {
        role: Role,
        #[command(flatten)]
        place: Place,
    },
    /// Carry out one task of the operator on this node.
    Task {
        /// The task, as JSON.
        task: String,
        #[command(flatten)]
        place: Place,
    },
    /// Do nothing until told to end.
    Guard,
    /// Check the health of this node's disks regularly.
    CheckDisks,
    /// In a manager's pod: the next pod does not start the manager, until the node boots.
    Hold,
    /// Let a held manager start.
    Release,
    /// Run `mdm rescue`, in the pod of a held manager.
    #[command(disable_help_flag = true)]
    Rescue {
        #[command(flatten)]
        place: Place,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run scli as admin, in a manager's pod.
    #[command(disable_help_flag = true)]
    Scli {
        #[command(flatten)]
        place: Place,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => return wrong_line("ashlar-kube", &error),
    };
    daemon::log::start(LogFormat::Text);
    let Err(error) = dispatch(arguments.command) else { return ExitCode::SUCCESS };
    let text = format!("{error:#}").replace('\n', " ");
    eprintln!("ashlar-kube: {text}");
    if let Err(error) = node::report(&text) {
        tracing::debug!(%error, "cannot write the termination message");
    }
    if error.is::<NoIdentity>() { ExitCode::from(EXIT_NO_IDENTITY) } else { ExitCode::FAILURE }
}

fn dispatch(command: Command) -> anyhow::Result<()> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match command {
        Command::Operator(identity) => runtime()?.block_on(operator::run(identity)),
        Command::Uninstall(identity) => runtime()?.block_on(operator::uninstall(identity)),
        Command::CheckDisks => node::check_disks(),
        Command::Hold => node::set_hold(true),
        Command::Release => node::set_hold(false),
        Command::Rescue { place, arguments } => node::rescue(&place, &arguments),
        Command::Start { role: Role::Manager, .. } if !runtime()?.block_on(node::wait_for_release())? => Ok(()),
        Command::Start { role, place } => Err(node::start(role, &place)),
        Command::Task { task, place } => Ok(node::report(&node::carry_out(serde_json::from_str(&task)?, &place)?)?),
        Command::Guard => runtime()?.block_on(async {
            daemon::signal::end()?.await;
            Ok(())
        }),
        Command::Scli { place, arguments } => Err(node::scli(&place, &arguments)),
    }
}
