//! The task of one mapped volume: its life on this host.
//!
//! ```text
//!   mapped ──▶ opening ──▶ served ──▶ attached (by policy or by request)
//!                ▲            │ the session is over (fenced, or its device was taken away by force), still mapped
//!                └────────────┘
//!   unmapped, or mapped anew ──▶ connections ended, device taken away, volume closed
//! ```
//!
//! Always true: a volume is served only under the mapping that is in the map; a device outlives neither its mapping nor
//! (except over a restart of this daemon) its volume.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mdm_api::epoch::AttachGeneration;
use mdm_api::ids::VolumeId;
use mdm_api::map::ClusterMap;
use mdm_api::model::{AccessMode, Mapping, Volume as VolumeRecord};
use sdc_client::runtime::{Cluster, OpenError};
use sdc_client::session::Policy;
use sdc_nbd::attach::{AttachError, Pace, VolumeSpec};
use sdc_nbd::export::Export;
use sdc_nbd::serve::Ending;
use tokio::sync::watch;

use crate::content::{Content, UnlockError};
use crate::data_thread::DataThread;
use crate::export::{VolumeExport, is_copy, policy};
use crate::keys::CommandFailed;
use crate::manager::Manager;
use crate::table::Refusal;

/// How long connections of a volume that was taken away may finish what they have.
const EVICT_GRACE: Duration = Duration::from_secs(1);
/// Pause before something that failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Pause before a volume is tried again that could not be decrypted.
const LOCKED_PAUSE: Duration = Duration::from_secs(30);

/// The mapping of this client, if the volume is there and the mapping not taken away.
pub fn mapped(map: &ClusterMap, volume: VolumeId, manager: &Manager) -> Option<(Mapping, VolumeRecord)> {
    let mapping = map.mapping(volume, manager.sdc()).filter(|mapping| !mapping.revoked)?;
    let record = map.volume(volume).filter(|record| !record.removing)?;
    Some((mapping.clone(), record.clone()))
}

/// Serves one volume under one mapping until the mapping is gone.
pub async fn run(manager: Arc<Manager>, volume: VolumeId, under: AttachGeneration) {
    let mut map = manager.link().map();
    let thread = manager.data_threads().least_used();
    loop {
        let still = |map: &ClusterMap| mapped(map, volume, &manager).filter(|(mapping, _)| mapping.mapped == under);
        let Some((mapping, record)) = still(&map.borrow_and_update()) else { break };
        let opened = tokio::select! {
            opened = open(&manager, &thread, &record) => opened,
            () = gone(&manager, &mut map, volume, under) => break,
        };
        match opened {
            Ok(Ok(content)) => {
                let metrics = manager.metrics().of_volume(volume);
                let export = {
                    let _there = thread.runtime.enter();
                    Arc::new(VolumeExport::new(content, &record, mapping.limits, metrics))
                };
                manager.serve(volume, &record.name, &export);
                serve_until_over(&manager, &mut map, volume, under, &export).await;
                // Connections hold on to the session that is over; their clients come back for the next one.
                manager.unserve(volume);
                manager.server().evict(&export, Ending::Resume, EVICT_GRACE).await;
            }
            Ok(Err(locked)) => {
                let problem = format!("{locked:#}");
                tracing::error!(volume = %record.name, %problem, "the volume cannot be decrypted");
                let is_passing = locked.chain().any(|cause| cause.is::<CommandFailed>());
                manager.refuse(volume, problem, if is_passing { Refusal::Passing } else { Refusal::Lasting });
                tokio::select! {
                    () = tokio::time::sleep(LOCKED_PAUSE) => {}
                    () = manager.asked(volume) => {}
                    () = changed(&manager, &mut map, &record, under) => {}
                }
            }
            Err(error) => {
                tracing::warn!(volume = %record.name, %error, "the volume cannot be opened");
                manager.set_problem(volume, Some(error.to_string()));
                tokio::select! {
                    () = tokio::time::sleep(RETRY_PAUSE) => {}
                    () = gone(&manager, &mut map, volume, under) => break,
                }
            }
        }
    }
    take_away(&manager, volume).await;
}

/// Opens a volume, and decrypts it if it is encrypted; the inner error is about that.
async fn open(
    manager: &Manager,
    thread: &DataThread,
    record: &VolumeRecord,
) -> Result<anyhow::Result<Content>, OpenError> {
    if is_copy(record) {
        return Ok(Ok(Content::plain(thread.client.open(record.id, Policy::default()).await?)));
    }
    // Without its key it is not even opened.
    let cipher = match manager.encryption().cipher(record).await {
        Ok(cipher) => cipher,
        Err(error) => return Ok(Err(error)),
    };
    let volume = thread.client.open(record.id, policy(record)).await?;
    let Some(cipher) = cipher else { return Ok(Ok(Content::plain(volume))) };
    match Content::encrypted(volume, cipher).await {
        Err(UnlockError::Io(error)) => Err(error.into()),
        decrypted => Ok(decrypted.map_err(anyhow::Error::from)),
    }
}

/// Ends when the mapping is not the one any more, or the volume may have another key.
async fn changed(
    manager: &Manager,
    map: &mut watch::Receiver<Arc<ClusterMap>>,
    record: &VolumeRecord,
    under: AttachGeneration,
) {
    let is_same = |map: &ClusterMap| {
        mapped(map, record.id, manager).is_some_and(|(mapping, now)| {
            mapping.mapped == under && (&now.name, &now.labels) == (&record.name, &record.labels)
        })
    };
    if map.wait_for(|map| !is_same(map)).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Ends when the mapping is not the one any more.
async fn gone(
    manager: &Manager,
    map: &mut watch::Receiver<Arc<ClusterMap>>,
    volume: VolumeId,
    under: AttachGeneration,
) {
    let changed = map.wait_for(|map| mapped(map, volume, manager).is_none_or(|(mapping, _)| mapping.mapped != under));
    if changed.await.is_err() {
        // The map is not followed any more: the daemon ends, and this task with it.
        std::future::pending::<()>().await;
    }
}

/// Returns when the mapping is gone or the session is over.
async fn serve_until_over(
    manager: &Arc<Manager>,
    map: &mut watch::Receiver<Arc<ClusterMap>>,
    volume: VolumeId,
    under: AttachGeneration,
    export: &Arc<VolumeExport>,
) {
    let limits = follow_limits(manager, map.clone(), volume, export);
    tokio::select! {
        () = follow_volume(manager, map, volume, under, export) => {}
        () = limits => {}
    }
}

/// Lets the limits of the mapping hold as soon as they are known; for ever. Not between other work: attaching may wait for
/// requests that wait for a limit.
async fn follow_limits(
    manager: &Manager,
    mut map: watch::Receiver<Arc<ClusterMap>>,
    volume: VolumeId,
    export: &VolumeExport,
) {
    loop {
        if let Some((mapping, record)) = mapped(&map.borrow_and_update(), volume, manager) {
            export.set_limits(mapping.limits);
            export.set_tree(record.vtree);
        }
        if map.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Attaches if wanted, and lets the device follow the volume; returns when the mapping is gone or the session is over.
async fn follow_volume(
    manager: &Arc<Manager>,
    map: &mut watch::Receiver<Arc<ClusterMap>>,
    volume: VolumeId,
    under: AttachGeneration,
    export: &Arc<VolumeExport>,
) {
    let mut state = export.volume().watch();
    let mut bounded = None;
    loop {
        state.mark_unchanged();
        let size_bytes = export.size_bytes();
        let failed = update_device(manager, map, volume, under, size_bytes, &mut bounded).await.is_err();
        tokio::select! {
            changed = map.changed() => {
                if changed.is_err() { return; }
                let Some((mapping, record)) = mapped(&map.borrow_and_update(), volume, manager) else { return };
                if mapping.mapped != under { return; }
                manager.rename(volume, &record.name);
                if policy(&record) != export.policy() { return; }
            }
            changed = state.changed() => {
                if changed.is_err() { return; }
                if let Some(error) = state.borrow().failed.clone() {
                    tracing::warn!(%volume, %error, "connection to the volume ended; opening it again");
                    manager.set_problem(volume, Some(error.to_string()));
                    return;
                }
            }
            () = manager.asked(volume) => if manager.takes_fence(volume) { return; },
            () = tokio::time::sleep(RETRY_PAUSE), if failed => {}
        }
    }
}

/// A device and the limits to which its queue is fitted.
type Bounded = Option<(PathBuf, Pace)>;

/// Makes the device if it is wanted and not there, takes it away if it is not, lets it grow if the volume has, and fits it to the limits.
async fn update_device(
    manager: &Arc<Manager>,
    map: &watch::Receiver<Arc<ClusterMap>>,
    volume: VolumeId,
    under: AttachGeneration,
    size_bytes: u64,
    bounded: &mut Bounded,
) -> Result<(), AttachError> {
    if manager.wants_device(volume) {
        attach(manager, map, volume, under, size_bytes).await?;
    }
    take_unwanted(manager, volume).await?;
    resize(manager, volume, size_bytes).await?;
    bound(manager, map, volume, bounded).await
}

/// Lets the device have no more in flight than its limits allow in time.
async fn bound(
    manager: &Arc<Manager>,
    map: &watch::Receiver<Arc<ClusterMap>>,
    volume: VolumeId,
    bounded: &mut Bounded,
) -> Result<(), AttachError> {
    let Some(attached) = manager.device(volume) else { return Ok(()) };
    let Some((mapping, _)) = mapped(&map.borrow(), volume, manager) else { return Ok(()) };
    let pace = Pace { requests: mapping.limits.iops, bytes: mapping.limits.bandwidth_bytes_per_s };
    let wanted = Some((attached.device.clone(), pace));
    if *bounded == wanted {
        return Ok(());
    }
    match manager.attacher()?.bound(&attached, pace).await {
        Ok(()) => {}
        Err(error @ AttachError::TooSlow { .. }) => tracing::warn!(%error, "a limit is too low for a block device"),
        Err(error) => {
            tracing::warn!(volume = %attached.volume.name, %error, "cannot adjust the device queue to the volume's limits");
            return Err(error);
        }
    }
    *bounded = wanted;
    Ok(())
}

/// Makes the volume a block device, if it is none.
async fn attach(
    manager: &Arc<Manager>,
    map: &watch::Receiver<Arc<ClusterMap>>,
    volume: VolumeId,
    under: AttachGeneration,
    size_bytes: u64,
) -> Result<(), AttachError> {
    if manager.device(volume).is_some() {
        return Ok(());
    }
    let Some((mapping, record)) = mapped(&map.borrow(), volume, manager) else { return Ok(()) };
    let spec = VolumeSpec {
        name: record.name.clone(),
        id: volume.0,
        generation: under.0,
        // By id: the name of the export outlives a renaming.
        export: volume.to_string(),
        size_bytes,
        read_only: mapping.access == AccessMode::ReadOnly,
    };
    let attached = match manager.attacher() {
        Ok(attacher) => attacher.attach(spec).await,
        Err(error) => Err(error),
    };
    match attached {
        Ok(attached) => {
            tracing::info!(volume = %record.name, device = %attached.device.display(), "attached");
            manager.set_problem(volume, None);
            manager.set_device(volume, Some(attached));
            Ok(())
        }
        Err(error) => {
            tracing::warn!(volume = %record.name, %error, "the volume cannot be attached");
            manager.set_problem(volume, Some(error.to_string()));
            Err(error)
        }
    }
}

/// Takes away a device that was being made when a tool asked to have none.
async fn take_unwanted(manager: &Arc<Manager>, volume: VolumeId) -> Result<(), AttachError> {
    let Some(attached) = manager.take_unwanted(volume) else { return Ok(()) };
    let taken = match manager.attacher() {
        Ok(attacher) => attacher.take_away(&attached, false).await,
        Err(error) => Err(error),
    };
    let is_gone = matches!(taken, Ok(()) | Err(AttachError::NotAttached(_)));
    manager.has_left(volume, is_gone);
    if is_gone { Ok(()) } else { taken }
}

/// Lets the device grow with the volume.
async fn resize(manager: &Arc<Manager>, volume: VolumeId, size_bytes: u64) -> Result<(), AttachError> {
    let Some(mut attached) = manager.device(volume) else { return Ok(()) };
    if attached.volume.size_bytes >= size_bytes {
        return Ok(());
    }
    let result = manager.attacher()?.grow(&attached, size_bytes).await;
    match &result {
        Ok(()) => {
            tracing::info!(volume = %attached.volume.name, size_bytes, "the device has grown");
            attached.volume.size_bytes = size_bytes;
            manager.set_device(volume, Some(attached));
            manager.set_problem(volume, None);
        }
        Err(error) => {
            tracing::warn!(volume = %attached.volume.name, %error, "cannot resize the device");
            manager.set_problem(volume, Some(error.to_string()));
        }
    }
    result
}

/// Nothing of the volume is left on this host afterwards.
async fn take_away(manager: &Arc<Manager>, volume: VolumeId) {
    while let Some(attached) = manager.device(volume) {
        let detached = match manager.attacher() {
            // By force: the mapping is gone, nothing that its users still write would be accepted (P8).
            Ok(attacher) => attacher.take_away(&attached, true).await,
            Err(error) => Err(error),
        };
        match detached {
            Ok(()) | Err(AttachError::NotAttached(_)) => manager.set_device(volume, None),
            Err(error) => {
                tracing::warn!(volume = %attached.volume.name, %error, "cannot detach the device; trying again");
                let problem = "the volume was unmapped from this host, and its I/O fails: stop the programs that have its device open";
                manager.set_problem(volume, Some(problem.to_owned()));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
    manager.forget(volume);
    tracing::info!(%volume, "the volume is no longer served on this host");
}
