//! What runs on a node. None of it uses the Kubernetes API.

mod config;
mod hold;
mod start;
mod survey;
mod tasks;

use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
pub use hold::{rescue, set_hold, wait_for_release};
pub use start::{NoIdentity, StoredToken, check_disks, scli, start};
pub use tasks::carry_out;

/// Where the Secret with the password of `admin` is mounted.
pub const ADMIN_DIRECTORY: &str = "/run/secrets/admin";
/// The host's root folder, for a privileged pod that sees the host's processes.
const HOST: &str = "/proc/1/root";
/// The file of a pod's termination message. The usual one would be in the host's /dev.
pub const REPORT: &str = "/tmp/report";
/// Kubernetes keeps so much of a termination message.
const REPORT_BYTES_MAX: usize = 4096;

/// What a pod is told of its node and its release.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Place {
    /// The node's name.
    #[arg(long, env = "NODE_NAME")]
    pub node: String,
    /// The node's IP address.
    #[arg(long, env = "NODE_IP")]
    pub ip: String,
    /// The metadata managers, as host:port, separated by commas.
    #[arg(long, env = "MANAGERS", default_value = "", hide_default_value = true)]
    pub managers: String,
    /// The port of the console and the REST API; 0: none.
    #[arg(long, env = "CONSOLE_PORT", default_value_t = 0)]
    pub console_port: u16,
    /// Serve metrics at the node's address instead of 127.0.0.1.
    #[arg(long, env = "PUBLIC_METRICS")]
    pub public_metrics: bool,
    /// The time after which a silent data server counts as dead.
    #[arg(long, env = "DEAD_AFTER_MS")]
    pub dead_after_ms: Option<u32>,
    /// The memory of a data server for its index and its checksum cache.
    #[arg(long, env = "MEMORY_BUDGET_MIB")]
    pub memory_budget_mib: Option<u32>,
    /// The table `backup_stores` of a data client, as JSON.
    #[arg(long, env = "BACKUP_STORES", value_parser = |text: &str| serde_json::from_str::<toml::Table>(text))]
    pub backup_stores: Option<toml::Table>,
}

/// Leaves a text in the pod's status, where the operator reads it.
pub fn report(text: &str) -> std::io::Result<()> {
    let mut file = std::fs::File::options().write(true).truncate(true).open(REPORT)?;
    std::io::Write::write_all(&mut file, text.as_bytes())
}

/// Runs a program that must succeed, and returns what it printed.
fn succeed(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", errors.lines().last().unwrap_or(&format!("{program}: {}", output.status)));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Loads the host's nbd module, if it has one. The data client uses FUSE otherwise.
fn load_nbd() {
    if let Err(error) = succeed(Command::new("modprobe").arg("nbd")) {
        tracing::info!("cannot load the nbd module: {error:#}");
    }
}
