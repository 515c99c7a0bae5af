//! Keeps a manager from starting while its pod runs: for a planned shutdown, or a rescue.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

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

/// Runs `mdm rescue`.
pub fn rescue(place: &Place, arguments: &[String]) -> anyhow::Result<()> {
    ensure!(Path::new(MARKER).exists(), "stop this manager first: run `ashlar-kube hold`, and delete its pod");
    let path = config::write(Role::Manager, place)?;
    let status = Command::new("mdm").args(["rescue", "--config"]).arg(path).args(arguments).status();
    ensure!(status.context("cannot run mdm")?.success(), "the rescue has failed");
    eprintln!("In a pod, start the manager with `ashlar-kube release`. The operator joins the other managers.");
    Ok(())
}
