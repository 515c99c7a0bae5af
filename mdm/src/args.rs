//! The command line of `mdm`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use daemon::log::LogFormat;
use daemon::token::TokenArguments;

/// Ashlar metadata manager (MDM): stores the configuration and decides which servers hold and lead the data.
#[derive(Debug, Parser)]
#[command(name = "mdm", version, after_help = "ASHLAR_LOG sets the log level, for example ASHLAR_LOG=debug.")]
pub struct Arguments {
    /// Format of the log on standard error.
    #[arg(long, value_enum, default_value = "text", global = true)]
    pub log_format: LogFormat,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a system; this host becomes its first metadata manager.
    CreateSystem(CreateSystem),
    /// Join a system as an additional metadata manager.
    Join(Join),
    /// Reset a forgotten password; run as root on the host of a running metadata manager.
    SetPassword(SetPassword),
    /// Recover the system with this manager alone, after most or all managers were lost for good.
    Rescue(Rescue),
    /// Run the metadata manager of this host.
    Run(Run),
    /// Validate the configuration file and print the values in effect; start nothing.
    Check(Run),
    /// Print the manual page.
    Man {
        /// Write the pages of all commands to this directory instead.
        directory: Option<PathBuf>,
    },
}

/// How results are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text.
    Text,
    /// JSON, for scripts.
    Json,
}

/// Arguments of `mdm create-system`.
#[derive(Debug, Args)]
pub struct CreateSystem {
    /// Configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Name of the system.
    #[arg(long)]
    pub name: String,
    /// File that holds the password of `admin`.
    #[arg(long, value_name = "FILE", required_unless_present = "admin_password_stdin")]
    pub admin_password_file: Option<PathBuf>,
    /// Read the password of `admin` from the standard input.
    #[arg(long, conflicts_with = "admin_password_file")]
    pub admin_password_stdin: bool,
    /// Output format.
    #[arg(long, value_enum, default_value = "text")]
    pub output: Output,
}

/// Arguments of `mdm join`.
#[derive(Debug, Args)]
pub struct Join {
    /// Configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Join token from `scli system join-token --for mdm`.
    #[command(flatten)]
    pub token: TokenArguments,
    /// Join as a tie-breaker, which votes and stores the log but does not run commands.
    #[arg(long)]
    pub tie_breaker: bool,
    /// Output format.
    #[arg(long, value_enum, default_value = "text")]
    pub output: Output,
}

/// Arguments of `mdm set-password`.
#[derive(Debug, Args)]
pub struct SetPassword {
    /// Configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Name of the user.
    #[arg(long, default_value = "admin")]
    pub user: String,
    /// File that holds the new password.
    #[arg(long, value_name = "FILE", required_unless_present = "password_stdin")]
    pub password_file: Option<PathBuf>,
    /// Read the new password from the standard input.
    #[arg(long, conflicts_with = "password_file")]
    pub password_stdin: bool,
}

/// Arguments of `mdm rescue`.
#[derive(Debug, Args)]
pub struct Rescue {
    /// Configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Name of the system, to confirm the recovery; default: a prompt.
    #[arg(long, value_name = "NAME")]
    pub system: Option<String>,
    /// Do not wait for this data server or device, which is gone for good; data stored only there is lost.
    #[arg(long, value_name = "SDS")]
    pub without: Vec<String>,
    /// With --system: continue although the rescue cannot know everything about this volume.
    #[arg(long, value_name = "VOLUME", requires = "system")]
    pub accept_loss: Vec<String>,
    /// If all managers are lost: the file `map` from the data directory of any data server.
    #[arg(long, value_name = "FILE", requires = "admin_password_file")]
    pub map: Option<PathBuf>,
    /// With --map: file that holds the new password of `admin`.
    #[arg(long, value_name = "FILE", requires = "map")]
    pub admin_password_file: Option<PathBuf>,
    /// Output format.
    #[arg(long, value_enum, default_value = "text")]
    pub output: Output,
}

/// Arguments of `mdm run` and `mdm check`.
#[derive(Debug, Args)]
pub struct Run {
    /// Configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }
}
