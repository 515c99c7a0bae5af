//! The Ashlar volume that an import fills: its names, and its mount.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::ids::VolumeId;
use mdm_api::model::Volume;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use super::steps::Stage;
use crate::ask;
use crate::core::{labels, names};
use crate::system::System;

/// How long a request to the managers may take.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// Plugins of all releases refuse to mount a volume with an invalid option in a label, and quote the value.
const LOCK_LABEL: &str = "docker.read-only";
const LOCKED: &str = "(unfinished import: run ashlar-docker import again)";
/// Mounts its first argument at the second, says so, and ends when its input does.
const HOLD: &str = "mount --bind \"$1\" \"$2\" && echo && read -r _";

/// The name of the copy until it is complete.
pub fn temporary_name(name: &str) -> String {
    format!("{name}.importing")
}

/// The copy of one import.
pub struct Target<'a> {
    pub system: &'a System,
    pub socket: &'a Path,
    pub name: &'a str,
    /// An existing directory, which the holder covers in its own mount namespace.
    pub spare_folder: PathBuf,
    /// Where the plugin has mounted the volume, and the holder of that mount.
    pub mount: Option<(PathBuf, Child)>,
}

impl Target<'_> {
    pub fn stage(&self, volume: Option<&Volume>) -> Stage {
        let Some(volume) = volume else { return Stage::Missing };
        let is_locked = volume.labels.get(LOCK_LABEL).is_some_and(|value| value == LOCKED);
        match (labels::is_named(volume, self.name), is_locked) {
            (true, true) => Stage::Claimed,
            (true, false) => Stage::Open,
            (false, true) => Stage::Between,
            (false, false) => Stage::Filling,
        }
    }

    pub async fn create(&self, options: &BTreeMap<String, String>) -> anyhow::Result<()> {
        let request = json!({ "Name": temporary_name(self.name), "Opts": options });
        ask::plugin(self.socket, "/VolumeDriver.Create", &request).await.map(drop)
    }

    /// The plugin unmounts what no container has. So a process holds the volume as a container would, and ends with this one.
    pub async fn mount(&mut self) -> anyhow::Result<PathBuf> {
        if let Some((folder, _)) = &self.mount {
            return Ok(folder.clone());
        }
        let request = json!({ "Name": temporary_name(self.name), "ID": "import" });
        let mounted = ask::plugin(self.socket, "/VolumeDriver.Mount", &request).await?;
        let folder = PathBuf::from(mounted["Mountpoint"].as_str().unwrap_or_default());
        ensure!(folder.is_absolute(), "the plugin did not say where it has mounted the volume");
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--propagation", "slave", "sh", "-c", HOLD, "sh"])
            .arg(&folder)
            .arg(&self.spare_folder);
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot run unshare")?;
        let held = holder.stdout.take().context("unshare has no output")?.read_u8().await;
        held.with_context(|| format!("cannot hold the mount at {}", folder.display()))?;
        self.mount = Some((folder.clone(), holder));
        Ok(folder)
    }

    /// Returns when the volume is unmounted and unmapped.
    pub async fn unmount(&mut self) -> anyhow::Result<()> {
        if let Some((_, mut holder)) = self.mount.take() {
            holder.kill().await.context("cannot end the process that holds the mount")?;
        }
        ask::plugin(self.socket, "/Ashlar.Release", &json!({ "Name": temporary_name(self.name) })).await.map(drop)
    }

    /// Gives the volume its final name, under which it cannot be mounted yet.
    pub async fn claim(&self, volume: VolumeId) -> anyhow::Result<()> {
        self.label(volume, LOCK_LABEL, LOCKED).await?;
        self.rename(volume, self.name).await?;
        self.label(volume, labels::NAME, self.name).await
    }

    pub async fn unclaim(&self, volume: VolumeId) -> anyhow::Result<()> {
        let name = temporary_name(self.name);
        self.label(volume, labels::NAME, &name).await?;
        self.rename(volume, &name).await?;
        self.label(volume, LOCK_LABEL, "").await
    }

    /// Lets containers mount it.
    pub async fn open(&self, volume: VolumeId, is_read_only: bool) -> anyhow::Result<()> {
        self.label(volume, LOCK_LABEL, if is_read_only { "true" } else { "" }).await
    }

    pub async fn remove(&self) -> anyhow::Result<()> {
        ask::plugin(self.socket, "/VolumeDriver.Remove", &json!({ "Name": temporary_name(self.name) })).await.map(drop)
    }

    async fn label(&self, volume: VolumeId, key: &str, value: &str) -> anyhow::Result<()> {
        let (volume, key, value) = (ObjectRef(volume.to_string()), key.to_owned(), value.to_owned());
        Ok(self.system.change(AdminCommand::LabelVolume { volume, key, value }, TIMEOUT).await.map(drop)?)
    }

    async fn rename(&self, volume: VolumeId, name: &str) -> anyhow::Result<()> {
        let (volume, name) = (ObjectRef(volume.to_string()), names::system_name(name));
        Ok(self.system.change(AdminCommand::RenameVolume { volume, name }, TIMEOUT).await.map(drop)?)
    }
}
