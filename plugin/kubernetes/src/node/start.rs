//! The start of a daemon's pod. This process becomes the daemon.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::{ADMIN_DIRECTORY, Place, config, load_nbd, succeed};
use crate::core::role::{Role, address};

/// Where the Secret with join tokens is mounted.
const TOKENS_DIRECTORY: &str = "/run/secrets/join";
/// The key of a token that an administrator has stored for all nodes.
const SHARED_TOKEN: &str = "token";
/// The key of a token for daemons that have an identity, after the loss of all managers.
const REJOIN_TOKEN: &str = "rejoin";
const DISK_CHECK_PAUSE: Duration = Duration::from_secs(600);

/// A join token, as the operator stores it.
#[derive(Serialize, Deserialize)]
pub struct StoredToken {
    pub token: String,
    pub issued_s: u64,
}

/// Marks the error of a daemon that could not join.
#[derive(Debug)]
pub struct NoIdentity;

impl std::fmt::Display for NoIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("this daemon has not joined the system")
    }
}

/// Returns only if the daemon cannot be started.
pub fn start(role: Role, place: &Place) -> anyhow::Error {
    let prepared = config::write(role, place).and_then(|path| {
        if config::identity(role)?.is_none() {
            join(role, place, &path).context(NoIdentity)?;
        } else if let Ok(token) = read_token(REJOIN_TOKEN)
            && let Err(error) = join_with(&token, role, &path)
        {
            tracing::warn!("cannot join with the token '{REJOIN_TOKEN}', so the identity stays: {error:#}");
        }
        if role == Role::Server {
            // It ends with the container.
            Command::new("ashlar-kube").arg("check-disks").spawn().context("cannot start the check of the disks")?;
        }
        Ok(path)
    });
    if role == Role::Client {
        load_nbd();
    }
    prepared.map_or_else(
        |error| error,
        |path| replace_with(Command::new(role.program()).args(["run", "--config"]).arg(path)),
    )
}

/// Does what the timer `ashlar-sds-health` does on a host with packages.
pub fn check_disks() -> ! {
    loop {
        if let Err(error) = succeed(Command::new("sds").arg("health")) {
            tracing::warn!("cannot check the health of the disks: {error:#}");
        }
        std::thread::sleep(DISK_CHECK_PAUSE);
    }
}

fn read_token(key: &str) -> std::io::Result<String> {
    std::fs::read_to_string(Path::new(TOKENS_DIRECTORY).join(key))
}

fn join(role: Role, place: &Place, config: &Path) -> anyhow::Result<()> {
    let token = match read_token(&role.token_key(&place.node)) {
        Ok(text) => serde_json::from_str::<StoredToken>(&text)?.token,
        Err(_) => read_token(SHARED_TOKEN).ok().context("there is no join token for it")?,
    };
    join_with(&token, role, config)
}

fn join_with(token: &str, role: Role, config: &Path) -> anyhow::Result<()> {
    let mut command = Command::new(role.program());
    let joined = succeed(command.args(["join", "--config"]).arg(config).env("ASHLAR_JOIN_TOKEN", token.trim()))?;
    tracing::info!("{}", joined.lines().next().unwrap_or_default());
    Ok(())
}

/// Logs in as `admin` at this node's manager, and runs `scli`. Returns only if it cannot.
pub fn scli(place: &Place, arguments: &[String]) -> anyhow::Error {
    let command = || {
        let mut command = Command::new("scli");
        command.env("ASHLAR_SESSION", std::env::temp_dir().join("session.json"));
        command
    };
    let (manager, authority) =
        (address(&place.ip, Role::Manager.ports()[0]), Role::Manager.directory() + "/authority.pem");
    let login =
        ["login", "--mdm", &manager, "--ca", &authority, "--password-file", &format!("{ADMIN_DIRECTORY}/password")];
    succeed(command().args(login))
        .context("cannot log in with the password in the Secret ashlar-admin")
        .map_or_else(|error| error, |_| replace_with(command().args(arguments)))
}

fn replace_with(command: &mut Command) -> anyhow::Error {
    anyhow::Error::new(command.exec()).context(format!("cannot run {}", command.get_program().display()))
}
