//! Keeps a manager from starting while its pod runs: for a planned shutdown, or a rescue.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, anyhow};

use super::start::replace_with;
use super::{Place, config};
use crate::core::role::Role;

/// In the node's /run, so a hold ends with the next boot.
const MARKER: &str = "/run/ashlar-manager/hold";

/// Begins or ends the hold.
pub fn set_hold(is_held: bool) -> anyhow::Result<()> {
    let changed = match (is_held, Path::new(MARKER).exists()) {
        (true, _) => std::fs::write(MARKER, ""),
        (false, true) => std::fs::remove_file(MARKER),
        (false, false) => Ok(()),
    };
    changed.with_context(|| format!("cannot change {MARKER}: run this command in a manager's pod"))
}

/// False if the pod is told to end first.
pub async fn wait_for_release() -> anyhow::Result<bool> {
    if !Path::new(MARKER).exists() {
        return Ok(true);
    }
    tracing::warn!("this manager is held until its node boots, or until `ashlar-kube release`");
    let released = async {
        while Path::new(MARKER).exists() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        () = daemon::signal::end()? => Ok(false),
        () = released => Ok(true),
    }
}

/// Runs `mdm rescue`. Returns only if it cannot.
pub fn rescue(place: &Place, arguments: &[String]) -> anyhow::Error {
    if !Path::new(MARKER).exists() {
        return anyhow!("stop this manager first: run `ashlar-kube hold`, and delete its pod");
    }
    match config::write(Role::Manager, place) {
        Ok(path) => replace_with(Command::new("mdm").args(["rescue", "--config"]).arg(path).args(arguments)),
        Err(error) => error,
    }
}
