//! The node service.
//!
//! Staging mounts a volume below the driver's state directory, by the machine that the Docker plugin uses too; the staging path
//! only names that. Publishing is a bind mount from there.

mod context;
mod pods;
mod restage;
mod stats;
mod target;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use context::Context;
use mdm_api::ids::VolumeId;
use plugin_volumes::core::facts::{Device, DeviceNumber};
use plugin_volumes::core::machine::{Answer, Event, Reason, Staged};
use plugin_volumes::core::mounts;
use plugin_volumes::core::record::Purpose;
use plugin_volumes::host::device_of;
use plugin_volumes::scan::all_mounts;
use plugin_volumes::system::left;
use plugin_volumes::tools::DATA;
use plugin_volumes::volumes::Volumes;
pub use pods::Pods;
pub use restage::Unstaged;
use sdc_api::LocalStatus;
use sdc_client::cipher::HEADER_BYTES;
use tokio::time::Instant;
use tonic::Status;

use crate::core::capability::Access;
use crate::core::show;
use crate::core::size::{Range, usable};
use crate::core::status::{of_refusal, of_system, required};
use crate::proto::{
    AtPath, Empty, Mode, NodeExpandVolumeRequest, NodeExpandVolumeResponse, NodeGetInfoResponse,
    NodePublishVolumeRequest, NodeStageVolumeRequest, signed,
};
use crate::turns::Turns;

/// Stages and publishes volumes on this host.
pub struct Node {
    /// The name of the driver.
    pub driver: String,
    pub volumes: Arc<Volumes<Context>>,
    pub turns: Turns,
    pub unstaged: Unstaged,
    pub pods: Pods,
}

fn volume_id(id: &str) -> Result<VolumeId, Status> {
    id.parse()
        .map_err(|_| Status::not_found(format!("there is no volume with the id {id:?}: `scli volume list` shows ids")))
}

fn absolute(field: &str, path: &str) -> Result<PathBuf, Status> {
    let path = PathBuf::from(required(field, path)?);
    if path.is_absolute() && path.file_name().is_some() {
        Ok(path)
    } else {
        Err(Status::invalid_argument(format!("the {field} {path:?} is not an absolute path")))
    }
}

/// Runs system calls that may block on another thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Status> + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::unavailable(format!("a task failed: {error}")))?
}

/// The device that the data client has made of a volume.
fn device(status: &LocalStatus, id: VolumeId) -> Option<Device> {
    device_of(status.volumes.iter().find(|local| local.volume == id)?).ok().flatten()
}

/// The device with this number if it is the volume's and works, or why not.
fn working(status: &LocalStatus, id: VolumeId, number: DeviceNumber) -> Result<Device, String> {
    let problem = status.volumes.iter().find(|local| local.volume == id).and_then(|local| local.problem.clone());
    let own = device(status, id).filter(|own| own.number == number);
    let own = own.ok_or("the volume was unmapped from this node, and its I/O fails: restart the pod")?;
    problem.map_or(Ok(own), Err)
}

/// True if the device is that of a volume other than `id`.
fn is_of_another(status: &LocalStatus, id: VolumeId, number: DeviceNumber) -> bool {
    let others = status.volumes.iter().filter(|local| local.volume != id);
    others.filter_map(|local| device_of(local).ok().flatten()).any(|device| device.number == number)
}

impl Node {
    fn mount_point(&self, id: VolumeId) -> PathBuf {
        self.volumes.context().host.mount_point(&id.to_string())
    }

    /// What the data client of this host serves.
    pub async fn client_status(&self) -> Result<LocalStatus, Status> {
        self.volumes.context().host.status().await.map_err(|failure| {
            Status::unavailable(format!("{}: install the package ashlar-sdc on this node, and start it", failure.text))
        })
    }

    pub async fn info(self: Arc<Self>, _: Empty, _: Instant) -> Result<NodeGetInfoResponse, Status> {
        let status = self.client_status().await?;
        let unjoined = || Status::unavailable("the data client of this node has not joined a system: run `sdc join`");
        let system = status.systems.first().ok_or_else(unjoined)?;
        let accessible_topology = Some(show::topology(&self.driver, system.system));
        Ok(NodeGetInfoResponse { node_id: system.sdc.to_string(), accessible_topology })
    }

    pub async fn stage(self: Arc<Self>, request: NodeStageVolumeRequest, until: Instant) -> Result<Empty, Status> {
        required("volume id", &request.volume_id)?;
        absolute("staging target path", &request.staging_target_path)?;
        let Access { purpose, .. } = Access::of(request.volume_capability.as_ref())?;
        let (this, id) = (self.clone(), volume_id(&request.volume_id)?);
        let work = async move {
            this.unstaged.forget(id);
            this.bring_up(id, request.staging_target_path, purpose, until).await.map(|()| Empty {})
        };
        self.turns.run(&id.to_string(), until, work).await
    }

    async fn bring_up(&self, id: VolumeId, path: String, purpose: Purpose, until: Instant) -> Result<(), Status> {
        self.client_status().await?;
        let event = |token, deadline| Event::Stage { token, path, purpose, deadline };
        self.volumes.ask(&id.to_string(), left(until), event).await.map(drop).map_err(of_refusal)
    }

    pub async fn unstage(self: Arc<Self>, request: AtPath, until: Instant) -> Result<Empty, Status> {
        required("volume id", &request.volume_id)?;
        absolute("staging target path", &request.path)?;
        let Ok(id) = volume_id(&request.volume_id) else { return Ok(Empty {}) };
        let this = self.clone();
        let work = async move {
            this.unstaged.note(id, &request.path);
            this.take_down(id, &request.path, until).await.map(|()| Empty {})
        };
        self.turns.run(&id.to_string(), until, work).await
    }

    async fn take_down(&self, id: VolumeId, path: &str, until: Instant) -> Result<(), Status> {
        let name = id.to_string();
        let Some(record) = self.volumes.record(&name).await else { return Ok(()) };
        if !record.ids.is_empty() && !record.ids.contains_key(path) {
            // A late call for an earlier staging.
            return Ok(());
        }
        // Nomad unpublishes a volume even after this call has failed, and what is only cached would then be lost.
        let point = self.mount_point(id);
        // A turn of its own: writes wait for as long as the pool is full, and must tie up one thread at most.
        let flush = async move { Ok(blocking(move || target::flush(&point)).await) };
        let flushed = tokio::time::timeout_at(until, self.turns.run(&format!("the flush of {id}"), until, flush)).await;
        let stalled = |_| {
            Status::unavailable(format!("the cached writes of volume {id} are still waiting: `scli status` says why"))
        };
        if let Err(error) = flushed.map_err(stalled)?? {
            tracing::warn!(volume = %id, why = error.message(), "the last writes of its containers may be lost");
        }
        let status = self.client_status().await.ok();
        let device = status.and_then(|status| working(&status, id, device(&status, id)?.number).ok());
        if let Some(device) = device.clone().filter(|_| record.purpose == Some(Purpose::Block))
            && let Some(target) = blocking(move || target::of_device(&device)).await?
        {
            return Err(Status::failed_precondition(format!(
                "volume {id} is still published at {target}: unpublish it first"
            )));
        }
        match (self.volumes.ask(&name, left(until), |token, deadline| Event::Clear { token, deadline }).await, device) {
            (Ok(_), _) => Ok(()),
            (Err(refusal), Some(device)) if refusal.reason == Reason::InUse => {
                let point = self.mount_point(id).display().to_string();
                let tables = blocking(|| Ok(all_mounts()?)).await?;
                let holder = mounts::other_point(&tables, device.number, mounts::ending(&point))
                    .map(|at| format!("; it is mounted at {at}"));
                Err(Status::failed_precondition(refusal.text + &holder.unwrap_or_default()))
            }
            (Err(refusal), _) => Err(of_refusal(refusal)),
        }
    }

    /// Makes sure that a staged volume has the device of its current mapping, with at least this size.
    async fn confirm(&self, id: VolumeId, size_bytes: u64, until: Instant) -> Result<Staged, Status> {
        let event = |token, deadline| Event::Confirm { token, size_bytes, deadline };
        match self.volumes.ask(&id.to_string(), left(until), event).await.map_err(of_refusal)? {
            Answer::Staged(staged) => Ok(staged),
            other => Err(Status::internal(format!("unexpected result of a request: {other:?}"))),
        }
    }

    pub async fn publish(self: Arc<Self>, request: NodePublishVolumeRequest, until: Instant) -> Result<Empty, Status> {
        required("volume id", &request.volume_id)?;
        let path = absolute("target path", &request.target_path)?;
        let access = Access::of(request.volume_capability.as_ref())?;
        if request.staging_target_path.is_empty() {
            return Err(Status::failed_precondition("the request has no staging target path: stage the volume first"));
        }
        let (this, id) = (self.clone(), volume_id(&request.volume_id)?);
        let work = async move {
            this.bind(id, &request, &access, &path, until).await?;
            this.pods.published(path, id, &request.volume_context).await;
            Ok(Empty {})
        };
        self.turns.run(&id.to_string(), until, work).await
    }

    async fn bind(
        &self,
        id: VolumeId,
        request: &NodePublishVolumeRequest,
        access: &Access,
        path: &Path,
        until: Instant,
    ) -> Result<(), Status> {
        let (name, staging) = (id.to_string(), &request.staging_target_path);
        self.restage(id, staging, &access.purpose, until).await?;
        let record = self.volumes.record(&name).await.filter(|record| record.ids.contains_key(staging));
        let unstaged =
            || Status::failed_precondition(format!("volume {id} is not staged at {staging}: stage it first"));
        let fits = record.ok_or_else(unstaged)?.purpose.is_some_and(|own| own.serves(&access.purpose));
        let staged = self.confirm(id, 0, until).await?;
        let status = self.client_status().await?;
        let device = device(&status, id).filter(|device| device.number == staged.device);
        let device =
            device.ok_or_else(|| Status::aborted(format!("the device of volume {id} has just changed: try again")))?;
        let point = self.mount_point(id);
        let source = match access.purpose {
            Purpose::Block => PathBuf::from(&device.path),
            Purpose::FileSystem { .. } if staged.in_data => point.join(DATA),
            Purpose::FileSystem { .. } => point.clone(),
        };
        let bind = target::Bind {
            source,
            target: path.to_owned(),
            scratch: self.volumes.context().host.staging(&name),
            is_block: access.purpose == Purpose::Block,
            is_read_only: request.readonly || access.is_read_only(),
        };
        let is_alone = access.mode == Mode::SingleNodeSingleWriter;
        blocking(move || {
            match target::mounted(&bind.target)? {
                Some(number) if number == device.number && fits && bind.is_done()? => return Ok(()),
                Some(number) if number == device.number || is_of_another(&status, id, number) => {
                    let text = format!(
                        "{} is already published with other arguments: unpublish it first",
                        bind.target.display()
                    );
                    return Err(Status::already_exists(text));
                }
                _ if !fits => {
                    return Err(Status::failed_precondition(format!("volume {id} is staged with another capability")));
                }
                // What an earlier mapping left.
                Some(_) => target::unmount(&bind.target, true)?,
                None => {}
            }
            let other =
                || if bind.is_block { target::of_device(&device) } else { target::of_file_system(&device, &point) };
            match is_alone.then(other).transpose()?.flatten() {
                Some(other) => Err(Status::failed_precondition(format!(
                    "volume {id} allows one user, and is published at {other}"
                ))),
                None => bind.carry_out(),
            }
        })
        .await
    }

    pub async fn unpublish(self: Arc<Self>, request: AtPath, until: Instant) -> Result<Empty, Status> {
        required("volume id", &request.volume_id)?;
        let path = absolute("target path", &request.path)?;
        let Ok(id) = volume_id(&request.volume_id) else { return Ok(Empty {}) };
        let this = self.clone();
        let work = async move {
            // This must work without the data client too.
            let status = this.client_status().await.ok();
            let target = path.clone();
            let done = blocking(move || {
                if let Some(number) = target::mounted(&path)? {
                    if status.as_ref().is_some_and(|status| is_of_another(status, id, number)) {
                        // A late call: the path belongs to another volume now.
                        return Ok(Empty {});
                    }
                    let is_dead = status.is_some_and(|status| working(&status, id, number).is_err());
                    target::unmount(&path, is_dead)?;
                }
                target::remove(&path).map(|()| Empty {})
            })
            .await?;
            this.pods.unpublished(&target, id).await;
            Ok(done)
        };
        self.turns.run(&id.to_string(), until, work).await
    }

    /// The device that is published at a path, or staged under that name.
    async fn locate(&self, id: VolumeId, path: &str, status: Option<&LocalStatus>) -> Result<Place, Status> {
        let record = self.volumes.record(&id.to_string()).await.filter(|record| record.ids.contains_key(path));
        let own = status.and_then(|status| device(status, id));
        let path = match (record.and_then(|record| record.purpose), own) {
            (Some(Purpose::Block), Some(own)) => return Ok(Place { path: own.path.into(), number: own.number }),
            (Some(_), _) => self.mount_point(id),
            (None, _) => PathBuf::from(path),
        };
        let looked = path.clone();
        let number = blocking(move || target::mounted(&looked)).await?;
        let number = number.filter(|number| !status.is_some_and(|status| is_of_another(status, id, *number)));
        let absent = || Status::not_found(format!("volume {id} is not published at {}", path.display()));
        Ok(Place { number: number.ok_or_else(absent)?, path })
    }

    pub async fn expand(
        self: Arc<Self>,
        request: NodeExpandVolumeRequest,
        until: Instant,
    ) -> Result<NodeExpandVolumeResponse, Status> {
        required("volume id", &request.volume_id)?;
        required("volume path", &request.volume_path)?;
        let range = Range::of(request.capacity_range.as_ref())?;
        let (this, id) = (self.clone(), volume_id(&request.volume_id)?);
        let work = async move {
            this.locate(id, &request.volume_path, Some(&this.client_status().await?)).await?;
            let view = this.volumes.context().system.view(left(until)).await.map_err(|error| of_system(&error))?;
            let volume = show::find_volume(&view, &request.volume_id)?;
            let size_bytes = usable(volume);
            if range.required > size_bytes {
                return Err(Status::out_of_range(format!(
                    "the volume has only {size_bytes} bytes: expand it on the controller first"
                )));
            }
            // A data client may also encrypt volumes that have no label for it. Devices grow in one step.
            let least = volume.size_bytes.saturating_sub(HEADER_BYTES);
            // To Kubernetes a failed precondition here means "not while it is in use", and it would stop trying.
            let staged = this.confirm(id, least, until).await.map_err(|error| match error.code() {
                tonic::Code::FailedPrecondition => Status::internal(error.message()),
                _ => error,
            })?;
            Ok(NodeExpandVolumeResponse { capacity_bytes: signed(staged.size_bytes) })
        };
        self.turns.run(&id.to_string(), until, work).await
    }
}

/// A mount, or a device file, of a volume.
struct Place {
    path: PathBuf,
    number: DeviceNumber,
}
