//! Tokens let in whom they are for, and nobody as a daemon that is there already; on real processes.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::system::{Options, System, with_system};
use cluster::{programs, shell};

const TIMEOUT: Duration = Duration::from_secs(40);

/// A node's configuration on a host of its own: another data directory.
fn elsewhere(system: &System, node: &str, folder: &Path) -> anyhow::Result<PathBuf> {
    let text = std::fs::read_to_string(system.directory().join(format!("{node}.toml")))?;
    let own = system.directory().join(node);
    let other = text.replace(&format!("{own:?}"), &format!("{:?}", folder.join(node)));
    ensure!(other != text, "{text}");
    let path = folder.join(format!("{node}.toml"));
    std::fs::write(&path, other)?;
    Ok(path)
}

fn join(program: &str, config: &Path, token: &str) -> anyhow::Result<Output> {
    let mut join = std::process::Command::new(programs::path(program)?);
    shell::output(join.arg("join").arg("--config").arg(config).env("ASHLAR_JOIN_TOKEN", token.trim()))
}

fn demand_refused(output: &Output, words: &[&str]) -> anyhow::Result<()> {
    let line = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(!output.status.success() && words.iter().all(|word| line.contains(word)), "{line}");
    Ok(())
}

#[test]
fn a_token_makes_nobody_a_manager_or_a_server_that_is_there() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        let folder = tempfile::tempdir().context("cannot make a directory")?;
        let hosts = system.scli(&["system", "join-token"])?;

        // The configuration of a manager that is not there yet.
        let manager = elsewhere(system, "mdm1", folder.path())?;
        let text = std::fs::read_to_string(&manager)?.replace("\"mdm1\"", "\"mdm9\"");
        std::fs::write(&manager, text)?;
        demand_refused(&join("mdm", &manager, &hosts)?, &["not for a metadata manager", "--for mdm"])?;
        let members = system.scli(&["mdm", "list"])?;
        ensure!(!members.contains("mdm9"), "{members}");

        let config = elsewhere(system, "sds1", folder.path())?;
        demand_refused(&join("sds", &config, &hosts)?, &["has joined already", "scli sds reset sds1"])?;
        let named = system.scli(&["system", "join-token", "--for", "sds:sds1"])?;
        demand_refused(&join("sds", &config, &named)?, &["already runs at"])?;

        // It loses who it was, not its devices, and is let in again as itself.
        system.kill("sds1")?;
        std::fs::remove_file(system.directory().join("sds1/identity"))?;
        let config = system.directory().join("sds1.toml");
        shell::wait_until("the dead one is not heard any more", TIMEOUT, || {
            Ok(join("sds", &config, &named)?.status.success())
        })?;
        system.start("sds1")?;
        system.wait_healthy(TIMEOUT)?;

        // A reset shuts out a server that runs. It joins again with its data directory as it is.
        system.scli(&["sds", "reset", "sds2"])?;
        system.kill("sds2")?;
        let (config, token) =
            (system.directory().join("sds2.toml"), system.scli(&["system", "join-token", "--for", "sds:sds2"])?);
        shell::wait_until("it has joined again", TIMEOUT, || Ok(join("sds", &config, &token)?.status.success()))?;
        system.start("sds2")?;
        system.wait_healthy(TIMEOUT)?;
        let tokens = system.scli(&["join-token", "list"])?;
        ensure!(tokens.lines().any(|line| line.contains("sds:sds1") && line.contains("used")), "{tokens}");
        ensure!(!tokens.contains("ashlar1."), "a secret is shown once: {tokens}");
        Ok(())
    })
    .unwrap();
}
