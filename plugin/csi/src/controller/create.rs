//! Creating, growing, changing and deleting volumes.

use std::sync::Arc;

use mdm_api::command::{AdminCommand, SystemView};
use mdm_api::error::ErrorCode;
use mdm_api::ids::VolumeId;
use mdm_api::model::CSI_NAME_LABEL;
use plugin_volumes::core::labels::{Owner, Spec};
use plugin_volumes::trial;
use plugin_volumes::volume_task::reference;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::Controller;
use crate::core::plan::Plan;
use crate::core::size::{Range, overhead, usable};
use crate::core::status::{missing, required};
use crate::core::{parameters, show};
use crate::proto::{
    self, ById, ControllerExpandVolumeRequest, ControllerExpandVolumeResponse, ControllerModifyVolumeRequest,
    CreateVolumeRequest, Empty, Map, VolumeEntry, signed,
};

impl Controller {
    pub async fn create_volume(
        self: Arc<Self>,
        request: CreateVolumeRequest,
        until: Instant,
    ) -> Result<VolumeEntry, Status> {
        let plan = Plan::of(&request)?;
        let (this, key) = (self.clone(), format!("the name {:?}", plan.name));
        self.turns.run(&key, until, async move { this.create(&plan, request, until).await }).await
    }

    async fn create(&self, plan: &Plan, request: CreateVolumeRequest, until: Instant) -> Result<VolumeEntry, Status> {
        let view = self.view(until).await?;
        let topology = self.topology(&view);
        let requisite = request.accessibility_requirements.map(|needs| needs.requisite).unwrap_or_default();
        if !requisite.is_empty() && !requisite.iter().any(|asked| show::is_within(asked, &topology)) {
            return Err(Status::resource_exhausted(format!(
                "the volume is required on nodes of another system; this controller serves system {}",
                view.system.id
            )));
        }
        self.try_options(plan, &view).await?;
        let view =
            self.create_once(CSI_NAME_LABEL, &plan.name, until, |view| plan.command(view, self.defaults)).await?;
        let volume = show::labelled(&view, CSI_NAME_LABEL, &plan.name).next();
        let volume = volume.ok_or_else(|| Status::aborted("the volume is gone: try again"))?;
        let size_bytes = plan.accepts(&view, volume)?;
        if size_bytes > usable(volume) {
            let grow =
                AdminCommand::ResizeVolume { volume: reference(volume.id), size_bytes: size_bytes + overhead(volume) };
            self.complete_clone(volume.id, grow, until).await?;
        }
        if plan.is_thick() && !volume.is_thick {
            let reserve = AdminCommand::SetThick { volume: reference(volume.id), is_thick: true };
            self.complete_clone(volume.id, reserve, until).await?;
        }
        let (capacity_bytes, content_source) = (signed(size_bytes), request.volume_content_source);
        let volume = proto::Volume { capacity_bytes, content_source, ..show::volume(volume, topology) };
        Ok(VolumeEntry { volume: Some(volume), status: None })
    }

    /// Refuses options of `mkfs` and `mount` with which no container could ever use a new volume.
    async fn try_options(&self, plan: &Plan, view: &SystemView) -> Result<(), Status> {
        if let Ok(
            AdminCommand::AddVolume { size_bytes, labels, .. }
            | AdminCommand::AddThickVolume { size_bytes, labels, .. }
            | AdminCommand::AddStripedVolume { size_bytes, labels, .. }
            | AdminCommand::AddLocalVolume { size_bytes, labels, .. },
        ) = plan.command(view, self.defaults)
            && let Some(spec) = plan.spec(&labels)
        {
            let tried = trial::check(&spec, size_bytes, &self.directory).await;
            tried.map_err(|failure| Status::invalid_argument(failure.text))?;
        }
        Ok(())
    }

    /// Gives a new clone its size or its reservation. One that cannot get it is removed, because the caller will not ask for that.
    async fn complete_clone(&self, id: VolumeId, command: AdminCommand, until: Instant) -> Result<(), Status> {
        let done = self.ensure(command, &[], until).await;
        if done.as_ref().is_err_and(|error| error.code() == Code::ResourceExhausted) {
            self.remove(id, false, until).await?;
        }
        done
    }

    pub(super) async fn remove(&self, id: VolumeId, only_snapshot: bool, until: Instant) -> Result<(), Status> {
        let command = AdminCommand::RemoveVolume { volume: reference(id), only_snapshot };
        self.ensure(command, &[ErrorCode::VolumeNotFound], until).await
    }

    pub async fn delete_volume(self: Arc<Self>, request: ById, until: Instant) -> Result<Empty, Status> {
        let Ok(id) = required("volume id", &request.id)?.parse::<VolumeId>() else { return Ok(Empty {}) };
        let this = self.clone();
        let work = async move {
            let view = this.view(until).await?;
            if show::find_snapshot(&view, &request.id).is_ok() {
                return Err(Status::failed_precondition(format!("{id} is a snapshot: delete it as a snapshot")));
            }
            if let Some(volume) = view.volumes.iter().find(|volume| volume.id == id && !volume.removing) {
                this.ensure(view.careful_removal(volume), &[ErrorCode::VolumeNotFound], until).await?;
            }
            Ok(Empty {})
        };
        self.turns.run(&id.to_string(), until, work).await
    }

    pub async fn expand_volume(
        self: Arc<Self>,
        request: ControllerExpandVolumeRequest,
        until: Instant,
    ) -> Result<ControllerExpandVolumeResponse, Status> {
        let key = required("volume id", &request.volume_id)?.to_owned();
        let range = Range::of(Some(request.capacity_range.as_ref().ok_or_else(|| missing("capacity range"))?))?;
        let this = self.clone();
        let work = async move {
            let view = this.view(until).await?;
            let volume = show::find_volume(&view, &request.volume_id)?;
            // A late or repeated request for less than it has is fulfilled.
            let size_bytes = if range.required <= usable(volume) { usable(volume) } else { range.choose(0, 0)? };
            let command =
                AdminCommand::ResizeVolume { volume: reference(volume.id), size_bytes: size_bytes + overhead(volume) };
            // After RESOURCE_EXHAUSTED, Kubernetes ignores a corrected size and asks for this one for ever.
            this.ensure(command, &[ErrorCode::SizeCanOnlyGrow], until).await.map_err(|error| match error.code() {
                Code::ResourceExhausted => Status::out_of_range(error.message()),
                _ => error,
            })?;
            // Also for raw volumes: only the node knows when its device has the new size. A share's owner grows it.
            let node_expansion_required = volume.share().is_none();
            Ok(ControllerExpandVolumeResponse { capacity_bytes: signed(size_bytes), node_expansion_required })
        };
        self.turns.run(&key, until, work).await
    }

    pub async fn modify_volume(
        self: Arc<Self>,
        request: ControllerModifyVolumeRequest,
        until: Instant,
    ) -> Result<Empty, Status> {
        let key = required("volume id", &request.volume_id)?.to_owned();
        let given = parameters::of_volume(&Map::new(), &request.mutable_parameters)?;
        let this = self.clone();
        let work = async move {
            let id = show::find_volume(&*this.view(until).await?, &request.volume_id)?.id;
            for (name, value) in given.kept() {
                let (key, value) = (Owner::Csi.label(name), value.to_owned());
                this.ensure(AdminCommand::LabelVolume { volume: reference(id), key, value }, &[], until).await?;
            }
            let view = this.view(until).await?;
            let limits =
                Spec::for_owner(Owner::Csi, &show::find_volume(&view, &request.volume_id)?.labels).mapping_limits();
            for mapping in view.mappings.iter().filter(|mapping| mapping.volume == id && mapping.limits != limits) {
                let command =
                    AdminCommand::SetMappingLimits { volume: reference(id), sdc: reference(mapping.sdc), limits };
                this.ensure(command, &[ErrorCode::NotMapped], until).await?;
            }
            Ok(Empty {})
        };
        self.turns.run(&key, until, work).await
    }
}
