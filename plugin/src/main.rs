//! `ashlar-docker`: the Docker volume plugin.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use daemon::printing::printed;
use daemon::token::TokenArguments;
use plugin::config::Config;
use plugin::{check, import, join, prune, run};

/// Docker volume plugin for Ashlar.
#[derive(Parser)]
#[command(name = "ashlar-docker", version, about, max_term_width = 100)]
struct Arguments {
    /// Configuration file; environment variables ASHLAR_DOCKER_<KEY> override it.
    #[arg(long, global = true, default_value = "/etc/ashlar/docker.toml")]
    config: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the plugin until it is stopped.
    Run,
    /// Set up and start the data client and the plugin, with a token from `scli system docker-token`.
    #[command(mut_arg("token", |arg| arg.help("The token. Other users of this host can see it: prefer --token-file")))]
    Join(TokenArguments),
    /// Test the data client, the login, the tools, the plugin, and Docker or Podman; exit code 1 if one fails.
    Check,
    /// Move a Docker volume of another driver, or a directory, into Ashlar. Run it again to continue after an interruption.
    Import(import::Arguments),
    /// List the anonymous volumes that no container on any host refers to.
    Prune {
        /// Move them to the trash.
        #[arg(long)]
        remove: bool,
    },
    /// Release mounts that no container uses any more, then unmount the volume.
    Release {
        /// The volume.
        volume: String,
        /// Release only the mount with this id.
        #[arg(long)]
        id: Option<String>,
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
        Err(error) => match printed(error.print()) {
            Ok(()) => return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2)),
            Err(error) => {
                eprintln!("ashlar-docker: {error}");
                return ExitCode::FAILURE;
            }
        },
    };
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ashlar-docker: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    let config = || Config::load(&arguments.config, std::env::vars());
    match &arguments.command {
        Command::Run => {
            let config = config()?;
            daemon::log::start(daemon::log::LogFormat::Text);
            block_on(run::run(config))
        }
        Command::Join(token) => block_on(join::run(&arguments.config, &config()?, &token.read()?)),
        Command::Check => block_on(check::run(&config()?)),
        Command::Prune { remove } => block_on(prune::run(&config()?, *remove)),
        Command::Import(import) => block_on(import::run(&config()?, import)),
        Command::Release { volume, id } => run::release(&config()?.socket, volume, id.as_deref()),
        Command::Man { directory } => daemon::manual::write(Arguments::command(), Some(directory)),
    }
}

fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(work);
    // A tool that hangs on storage must not keep the process from ending.
    runtime.shutdown_background();
    result
}
