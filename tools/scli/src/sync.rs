//! A snapshot has what was written to its volume. What programs wrote to files may still be in the memory of the host that has the
//! volume mounted, for half a minute: on this host it is written out first, for others there is a hint.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use mdm_api::command::{ObjectRef, SystemView};
use mdm_api::ids::VolumeId;
use mdm_api::model::AccessMode;
use sdc_api::LocalStatus;
use sdc_api::client::status_here;
use sdc_api::mounts::{check_sync, sync_command};
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::ask;
use crate::session::Session;

/// How long a volume's file systems may take. A volume whose writes hang must not keep anybody from taking a snapshot of it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Who may have unwritten data of a volume.
#[derive(Debug, Default, PartialEq, Eq)]
struct Writers {
    /// Its block device on this host.
    device: Option<PathBuf>,
    /// Names of other clients.
    others: BTreeSet<String>,
}

/// Has this host write out what it holds for volumes of which snapshots are about to be taken.
pub async fn write_out(session: &Session, volumes: impl IntoIterator<Item = &ObjectRef>) -> anyhow::Result<()> {
    let view = ask::system_view(session).await?;
    // Without a data client, or without the right to ask it, no volume is known to be mounted here.
    let here = status_here().ok();
    let mut tasks = JoinSet::new();
    for named in volumes {
        let volume = view.volumes.iter().find(|volume| ask::means(&named.0, &volume.name, volume.id));
        let Some(volume) = volume else { continue };
        let Writers { device, others } = writers(&view, here.as_ref(), volume.id);
        if !others.is_empty() {
            let hosts = others.into_iter().collect::<Vec<_>>().join(", ");
            eprintln!(
                "scli: volume {} is mapped to {hosts}: the snapshot may lack what was written to files there within the last \
                 30 seconds; run `sync` there before you take a snapshot",
                volume.name
            );
        }
        if let Some(device) = device {
            let name = volume.name.clone();
            tasks.spawn(async move { (name, sync(&device).await) });
        }
    }
    while let Some(done) = tasks.join_next().await {
        if let (volume, Err(error)) = done? {
            eprintln!("scli: volume {volume}: the snapshot may lack what was written to files just now: {error:#}");
        }
    }
    Ok(())
}

fn writers(view: &SystemView, here: Option<&LocalStatus>, volume: VolumeId) -> Writers {
    let own = here.and_then(|here| here.systems.iter().find(|system| system.system == view.system.id));
    let mut writers = Writers::default();
    let hosts = view.volumes.iter().filter(|own| own.id == volume).flat_map(|own| view.hosts_using(own));
    for (sdc, _) in hosts.filter(|(_, access)| *access != AccessMode::ReadOnly) {
        if own.is_some_and(|own| own.sdc == sdc) {
            let local = here.and_then(|here| here.volumes.iter().find(|local| local.volume == volume));
            writers.device = local.and_then(|local| local.device.as_ref()).map(PathBuf::from);
        } else {
            let client = view.sdcs.iter().find(|client| client.sdc.id == sdc);
            let name = client.and_then(|client| client.sdc.name.clone());
            writers.others.insert(name.unwrap_or_else(|| sdc.to_string()));
        }
    }
    writers
}

async fn sync(device: &Path) -> anyhow::Result<()> {
    let command =
        sync_command(device).with_context(|| format!("cannot see what is mounted from {}", device.display()))?;
    let Some(command) = command else { return Ok(()) };
    let done = tokio::time::timeout(TIMEOUT, Command::from(command).output()).await;
    Ok(check_sync(done.with_context(|| format!("its file systems were not synced within {TIMEOUT:?}"))?)?)
}
