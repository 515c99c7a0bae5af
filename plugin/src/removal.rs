//! What other hosts have to do with the removal of a volume.
//!
//! Docker refuses to remove a volume that a container on its own host refers to. The plugin extends this to all living hosts.

use std::time::Duration;

use mdm_api::command::{AdminCommand, SystemView};
use mdm_api::error::ErrorCode;
use mdm_api::file_system::{LONG_SILENT_MS, REPORT_MS};
use mdm_api::ids::SdcId;
use mdm_api::model::Volume;
use mdm_client::ClientError;
use plugin_volumes::volume_task::reference;
use tokio::time::{Instant, sleep};

use crate::core::labels::Owner;
use crate::core::machine::Preempt;
use crate::core::users;
use crate::system::left;
use crate::volume_task::TaskContext;

/// Another host reports the end of a container within this time.
const REPORT_WAIT: Duration = Duration::from_millis(REPORT_MS + 2000);
/// A new leader has heard all hosts within this time.
const LEADER_WAIT: Duration = Duration::from_millis(2 * REPORT_MS + 1000);
const PAUSE: Duration = Duration::from_millis(250);

/// Refuses a volume that a container on another living host refers to, and unmaps it from hosts that have long been silent.
pub(crate) async fn clear_other_hosts(
    context: &TaskContext,
    preempt: Preempt,
    name: &str,
    until: Instant,
) -> Result<(), String> {
    let (begun, own) = (Instant::now(), context.host.sdc().await.ok());
    let may_wait = |longest: Duration| begun.elapsed() < longest && begun.elapsed() < left(until);
    loop {
        let view = context.system.view(left(until)).await.map_err(|error| error.to_string())?;
        let Some(volume) = Owner::Docker.find(&view, name) else { return Ok(()) };
        let is_held = view.hosts_using(volume).iter().any(|(sdc, _)| !is_long_silent(&view, *sdc));
        let users = users::titles(&view, volume.id, own);
        let is_new_leader = view.extra.file_systems.as_ref().is_some_and(|all| !all.is_complete) && view.sdcs.len() > 1;
        if is_held {
            // The removal itself says where.
            return Ok(());
        } else if users.is_empty() && !(is_new_leader && may_wait(LEADER_WAIT)) {
            return if preempt == Preempt::Never { Ok(()) } else { unmap_silent(context, &view, volume, until).await };
        } else if !users.is_empty() && !may_wait(REPORT_WAIT) {
            return Err(format!("volume '{name}' is in use by {}: remove that first", users.join(", ")));
        }
        sleep(PAUSE).await;
    }
}

fn is_long_silent(view: &SystemView, sdc: SdcId) -> bool {
    view.sdcs.iter().any(|client| client.sdc.id == sdc && !client.connected && client.silent_ms >= LONG_SILENT_MS)
}

/// Only if the volume goes to the trash: such a host may be cut off rather than dead, and still need its data.
async fn unmap_silent(context: &TaskContext, view: &SystemView, volume: &Volume, until: Instant) -> Result<(), String> {
    if !matches!(view.careful_removal(volume), AdminCommand::Trash(_)) {
        return Ok(());
    }
    for (sdc, _) in view.hosts_using(volume) {
        let host = users::host_name(view, sdc);
        let unmap = AdminCommand::UnmapVolume { volume: reference(volume.id), sdc: Some(reference(sdc)) };
        match context.system.change(unmap, left(until)).await {
            Ok(_) => {
                tracing::warn!(volume = %volume.name, host, "unmapped the volume from a host that has long been silent")
            }
            Err(ClientError::Refused(error)) if error.code == ErrorCode::NotMapped => {}
            Err(error) => return Err(format!("cannot unmap the volume from the disconnected host {host}: {error}")),
        }
    }
    Ok(())
}
