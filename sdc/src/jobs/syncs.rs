//! Syncs the file systems on a volume before a policy takes its snapshot. The leader does not wait for ever, so nothing here times out.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use mdm_api::ids::VolumeId;
use mdm_api::task::SyncRequest;
use sdc_api::mounts::{check_sync, sync_command};
use tokio::process::Command;
use tokio::task::{JoinSet, spawn_blocking};

use crate::manager::Manager;

/// Runs one sync of each volume at a time, so a volume that hangs gathers no processes.
#[derive(Default)]
pub(super) struct Syncer {
    busy: BTreeSet<VolumeId>,
    /// At most one request of each policy for each busy volume. A sync that runs may have begun before their writes.
    waiting: Vec<SyncRequest>,
    running: JoinSet<(SyncRequest, bool)>,
}

impl Syncer {
    /// `asked`: all that the leader still waits for. `new`: those of them that were not given before.
    pub(super) fn assign(&mut self, manager: &Arc<Manager>, asked: &[SyncRequest], new: Vec<SyncRequest>) {
        self.waiting.retain(|request| asked.contains(request));
        self.waiting.extend(new);
        if self.waiting.is_empty() {
            return;
        }
        let devices = manager.devices();
        for request in self.waiting.extract_if(.., |request| self.busy.insert(request.volume)) {
            let device = devices.get(&request.volume).cloned();
            self.running.spawn(async move {
                let synced = sync(device).await;
                if let Err(error) = &synced {
                    tracing::warn!(volume = %request.volume, "cannot sync the volume before its snapshot: {error:#}");
                }
                (request, synced.is_ok())
            });
        }
    }

    /// The number of the next sync that ends, and whether it has succeeded. `None` if none runs.
    pub(super) async fn ended(&mut self) -> Option<(u64, bool)> {
        let (request, has_succeeded) = self.running.join_next().await?.ok()?;
        self.busy.remove(&request.volume);
        Some((request.number, has_succeeded))
    }
}

/// A volume without a device has no file system that this host has mounted.
async fn sync(device: Option<PathBuf>) -> anyhow::Result<()> {
    let Some(device) = device else { return Ok(()) };
    let command = spawn_blocking(move || sync_command(&device)).await?.context("cannot read the mount tables")?;
    let Some(command) = command else { return Ok(()) };
    Ok(check_sync(Command::from(command).output().await)?)
}
