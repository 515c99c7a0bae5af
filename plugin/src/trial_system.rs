//! Tells the plugin of a trial system from the real one. Both use the same socket, and Docker cannot tell them apart.

use std::path::{Path, PathBuf};

use anyhow::bail;
use mdm_api::launcher::VARIABLE;
use tokio::net::UnixStream;

use crate::config::Config;

/// Fails if a trial system serves the socket of this configuration, unless the configuration is that system's own.
pub(crate) async fn refuse_other(config: &Config) -> anyhow::Result<()> {
    // A shell that was prepared for a trial passes the variable on to any plugin, so its file `dev.json` must be there too.
    let is_other = |file: &PathBuf| {
        file.with_file_name("docker/password") != config.password_file && file.with_file_name("dev.json").exists()
    };
    match serving(&config.socket).await.filter(is_other) {
        Some(file) => bail!(
            "the trial system in {} serves {}, so it would get the volumes of this host: stop it with `ashlar-dev down`",
            file.parent().unwrap_or(&file).display(),
            config.socket.display()
        ),
        None => Ok(()),
    }
}

/// The configuration of the trial's plugin that listens there. It is the last word of its command line.
async fn serving(socket: &Path) -> Option<PathBuf> {
    let process = UnixStream::connect(socket).await.ok()?.peer_cred().ok()?.pid()?;
    let read = |file: &str| {
        Some(String::from_utf8_lossy(&std::fs::read(format!("/proc/{process}/{file}")).ok()?).into_owned())
    };
    let mark = format!("{VARIABLE}=trial:");
    read("environ")?.split('\0').find(|variable| variable.starts_with(&mark))?;
    let line = read("cmdline")?;
    line.split_terminator('\0').next_back().map(PathBuf::from).filter(|file| file.ends_with("docker.toml"))
}
