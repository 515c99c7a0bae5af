//! The shutdown of the host, for a data client in a pod. It does what `ashlar-volumes.service` does for a packaged one.
//!
//! systemd stops all containers at the same moment. The volumes' users then still have data to write, and a device without a data
//! client would hang the host.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::process::Command;

/// A transient unit that does nothing. Units stop in the opposite order of their start, so the network outlasts the pods.
const ORDER_UNIT: &str = "ashlar-pods.service";
const ORDER: [&str; 2] = ["--property=After=network.target network-online.target", "--property=Before=kubepods.slice"];
/// Where the container and the host have their programs.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
const STATE_QUERY: [&str; 2] = ["systemctl", "is-system-running"];
const ATTEMPTS: usize = 10;
/// How long the host's systemd may take to answer.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Makes the host keep its network until the pods have ended.
pub async fn prepare() {
    if let Err(error) = add_order().await {
        tracing::warn!("a shutdown of this host may stop its network before volumes are detached: {error:#}");
    }
}

async fn add_order() -> anyhow::Result<()> {
    if on_host(&["systemctl", "is-active", ORDER_UNIT]).await?.status.success() {
        return Ok(());
    }
    let start =
        ["systemd-run", "--remain-after-exit", "--description=Network for Ashlar volumes", "--unit", ORDER_UNIT];
    let started = on_host(&[&start[..], &ORDER, &["true"]].concat()).await?;
    ensure!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr).trim());
    Ok(())
}

/// If the host is shutting down, waits for the volumes' users and detaches all devices. The daemon must still be serving.
pub async fn detach_if_stopping(control_socket: &Path) -> anyhow::Result<()> {
    if !is_stopping().await? {
        return Ok(());
    }
    tracing::info!("the host is shutting down: detaching all volumes");
    let program =
        std::env::current_exe().context("cannot find the path of the sdc executable")?.with_file_name("drv_cfg");
    let mut command = Command::new(program);
    command.args(["--detach_all", "--host_mounts"]).env("ASHLAR_SDC_SOCKET", control_socket).env("PATH", PATH);
    let status = command.status().await;
    ensure!(status.context("cannot run drv_cfg")?.success(), "drv_cfg --detach_all has failed");
    Ok(())
}

/// True if the host's systemd says that it is shutting down. A host may have none.
pub async fn has_begun(is_in_pod: bool) -> bool {
    let answer = if is_in_pod { on_host(&STATE_QUERY).await } else { run(&STATE_QUERY).await };
    answer.is_ok_and(|answer| answer.stdout.trim_ascii() == b"stopping")
}

async fn is_stopping() -> anyhow::Result<bool> {
    // systemd signals every process of the container until it finds no new one, so it may hit the question too.
    for _ in 0..ATTEMPTS {
        let answer = on_host(&STATE_QUERY).await?;
        if answer.status.signal().is_none() {
            let state = String::from_utf8_lossy(&answer.stdout);
            tracing::info!(state = state.trim(), "asked the host's systemd for its state");
            return Ok(state.trim() == "stopping");
        }
    }
    bail!("systemctl was killed {ATTEMPTS} times")
}

async fn on_host(words: &[&str]) -> anyhow::Result<Output> {
    run(&[&["nsenter", "--mount", "--target=1"], words].concat()).await
}

async fn run(words: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new(words[0]);
    command.env("PATH", PATH);
    let output = command.args(&words[1..]).stdin(Stdio::null()).kill_on_drop(true).output();
    tokio::time::timeout(TIMEOUT, output)
        .await
        .context("the host's systemd does not answer")?
        .with_context(|| format!("cannot run {}", words[0]))
}
