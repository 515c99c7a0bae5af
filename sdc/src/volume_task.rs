//! The task of one mapped volume: serves it over NBD, and keeps its block device in step. [`sdc_volume::mapping`] opens it.
//!
//! Always true: a device outlives neither its mapping nor (except over a restart of this daemon) its volume.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mdm_api::epoch::AttachGeneration;
use mdm_api::ids::VolumeId;
use mdm_api::map::ClusterMap;
use mdm_api::model::{AccessMode, Mapping, Volume as VolumeRecord};
use sdc_nbd::attach::{AttachError, Pace, VolumeSpec};
use sdc_nbd::serve::Ending;
use sdc_volume::mapping::{Frontend, MappedVolume, OpenFailure, Session, SessionEnd, mapping_of};

use crate::manager::Manager;
use crate::table::Refusal;

/// How long connections of a volume that was taken away may finish what they have.
const EVICT_GRACE: Duration = Duration::from_secs(1);
/// Pause before something that failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The mapping of this client, if the volume is there and the mapping not taken away. What belongs to a job is left out: only its task
/// opens it.
pub fn mapped(map: &ClusterMap, volume: VolumeId, manager: &Manager) -> Option<(Mapping, VolumeRecord)> {
    mapping_of(map, volume, manager.sdc()).filter(|(mapping, _)| mapping.job.is_none())
}

/// Serves one volume under one mapping until the mapping is gone.
pub async fn run(manager: Arc<Manager>, volume: VolumeId, under: AttachGeneration) {
    let mapping = MappedVolume::new(manager.host().clone(), volume, under);
    mapping.run(&NbdFrontend { manager: &manager, volume, mapping: &mapping }).await;
    take_away(&manager, volume).await;
}

struct NbdFrontend<'a> {
    manager: &'a Arc<Manager>,
    volume: VolumeId,
    mapping: &'a MappedVolume,
}

impl Frontend for NbdFrontend<'_> {
    async fn serve(&self, mut session: Session) {
        let export = Arc::new(self.manager.export(session.volume().clone()));
        self.manager.serve(self.volume, session.name(), &export);
        self.follow(&mut session).await;
        export.note_end();
        // Connections hold on to the session that has ended. Their clients come back for the next one.
        self.manager.unserve(self.volume);
        self.manager.server().evict(&export, Ending::Resume, EVICT_GRACE).await;
    }

    fn open_failed(&self, failure: &OpenFailure) {
        if matches!(failure, OpenFailure::Locked(_)) {
            let refusal = if failure.is_lasting() { Refusal::Lasting } else { Refusal::Passing };
            self.manager.refuse(self.volume, failure.to_string(), refusal);
        } else {
            self.manager.set_problem(self.volume, Some(failure.to_string()));
        }
    }

    async fn requested(&self) {
        self.manager.asked(self.volume).await;
    }
}

impl NbdFrontend<'_> {
    /// Keeps the device in step with the volume. Returns when the session has ended, or must be fenced.
    async fn follow(&self, session: &mut Session) {
        let Self { manager, volume, mapping } = *self;
        let mut bounded = None;
        loop {
            let size_bytes = session.volume().size_bytes();
            let failed = update_device(manager, mapping, volume, size_bytes, &mut bounded).await.is_err();
            tokio::select! {
                changed = session.changed() => {
                    manager.rename(volume, session.name());
                    match changed {
                        Ok(()) => {}
                        Err(SessionEnd::Failed(error)) => return manager.set_problem(volume, Some(error.to_string())),
                        Err(_) => return,
                    }
                }
                () = manager.asked(volume) => if manager.takes_fence(volume) { return; },
                () = tokio::time::sleep(RETRY_PAUSE), if failed => {}
            }
        }
    }
}

/// A device and the limits to which its queue is fitted.
type Bounded = Option<(PathBuf, Pace)>;

/// Makes the device if it is wanted and not there, takes it away if it is not, lets it grow if the volume has, and fits it to the limits.
async fn update_device(
    manager: &Arc<Manager>,
    mapping: &MappedVolume,
    volume: VolumeId,
    size_bytes: u64,
    bounded: &mut Bounded,
) -> Result<(), AttachError> {
    if manager.wants_device(volume) {
        attach(manager, mapping, volume, size_bytes).await?;
    }
    take_unwanted(manager, volume).await?;
    resize(manager, volume, size_bytes).await?;
    bound(manager, mapping, volume, bounded).await
}

/// Lets the device have no more in flight than its limits allow in time.
async fn bound(
    manager: &Arc<Manager>,
    mapping: &MappedVolume,
    volume: VolumeId,
    bounded: &mut Bounded,
) -> Result<(), AttachError> {
    let Some(attached) = manager.device(volume) else { return Ok(()) };
    let Some((mapping, _)) = mapping.current() else { return Ok(()) };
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
    mapping: &MappedVolume,
    volume: VolumeId,
    size_bytes: u64,
) -> Result<(), AttachError> {
    if manager.device(volume).is_some() {
        return Ok(());
    }
    let Some((mapping, record)) = mapping.current() else { return Ok(()) };
    let spec = VolumeSpec {
        name: record.name.clone(),
        id: volume.0,
        generation: mapping.mapped.0,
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
