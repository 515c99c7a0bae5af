//! Publishing a volume to a node maps it to the node's data client; unpublishing unmaps it.
//!
//! Always true: an unmap is confirmed by the metadata manager, which waits for the fence (I17). It is never concluded from a view.

use std::sync::Arc;

use mdm_api::command::{AdminCommand, SystemView};
use mdm_api::error::ErrorCode;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::AccessMode;
use mdm_api::share::ShareCommand;
use plugin_volumes::core::conflict::{Conflict, conflict};
use plugin_volumes::core::facts::InSystem;
use plugin_volumes::core::labels::Owner;
use plugin_volumes::core::record::Purpose;
use plugin_volumes::core::replay;
use plugin_volumes::volume_task::reference;
use tokio::time::Instant;
use tonic::Status;

use super::Controller;
use crate::core::capability::Access;
use crate::core::show;
use crate::core::status::required;
use crate::proto::{ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest, Empty, Mode};

impl Controller {
    pub async fn publish_volume(
        self: Arc<Self>,
        request: ControllerPublishVolumeRequest,
        until: Instant,
    ) -> Result<Empty, Status> {
        let key = required("volume id", &request.volume_id)?.to_owned();
        required("node id", &request.node_id)?;
        let access = Access::of(request.volume_capability.as_ref())?;
        let this = self.clone();
        self.turns
            .run(&key, until, async move { this.publish(&request, &access, until).await.map(|()| Empty {}) })
            .await
    }

    async fn publish(
        &self,
        request: &ControllerPublishVolumeRequest,
        access: &Access,
        until: Instant,
    ) -> Result<(), Status> {
        // Each round but the last ends one mapping that is in the way.
        loop {
            let view = self.view(until).await?;
            let volume = show::find_volume(&view, &request.volume_id)?;
            let node = find_node(&view, &request.node_id)?;
            let mut system = InSystem::of(&view, volume, node, Owner::Csi);
            system.spec.read_only = request.readonly || access.is_read_only() || volume.is_read_only();
            system.spec.shared = access.mode == Mode::MultiNodeMultiWriter && !access.is_share();
            let is_published_otherwise = if access.is_share() {
                !system.spec.is_share && system.own_mapping.is_some_and(|own| !own.is_going)
            } else {
                system.spec.is_share
            };
            if is_published_otherwise {
                let text =
                    format!("volume '{}' is published with another access mode: unpublish it first", volume.name);
                return Err(Status::failed_precondition(text));
            }
            let wanted = system.spec.access();
            let leaving = system.holders.iter().find(|holder| holder.is_going).map(|holder| holder.sdc);
            let in_the_way = match system.own_mapping {
                Some(own) if own.is_going => node,
                Some(own) if own.access == wanted => return Ok(()),
                Some(_) => {
                    let has = if wanted == AccessMode::ReadOnly { "read-write" } else { "read-only" };
                    let text =
                        format!("volume '{}' is already published {has} to this node: unpublish it first", volume.name);
                    return Err(Status::already_exists(text));
                }
                None => match (leaving, conflict(&self.policy, &system)) {
                    (Some(sdc), _) => sdc,
                    (None, None) => return self.map(&system, node, access, until).await,
                    (None, Some(Conflict::TakeFrom(sdc))) => {
                        tracing::warn!(volume = %volume.name, %sdc, "taking the volume from a node that is unreachable");
                        sdc
                    }
                    (None, Some(Conflict::Wait(why) | Conflict::Taken { why, .. })) => {
                        return Err(Status::failed_precondition(format!("volume '{}' is in use: {why}", volume.name)));
                    }
                },
            };
            self.unmap(volume.id, Some(in_the_way), until).await?;
        }
    }

    async fn map(&self, system: &InSystem, node: SdcId, access: &Access, until: Instant) -> Result<(), Status> {
        if system.replays.is_announced {
            // The node lost its last mapping during a journal replay. The label would make it treat the new one as read-only.
            self.ensure(replay::withdraw(system.volume, node), &[], until).await?;
        }
        let spec = &system.spec;
        if access.is_share() {
            let volume = reference(system.volume);
            let add =
                ShareCommand::AddUser { volume, sdc: reference(node), access: spec.access(), limits: spec.limits };
            return self.ensure(AdminCommand::Share(add), &[], until).await;
        }
        let command = AdminCommand::MapVolume {
            volume: reference(system.volume),
            sdc: reference(node),
            access: spec.access(),
            limits: if access.purpose == Purpose::Block { spec.limits } else { spec.mapping_limits() },
            // Only beside the holders that were seen: the manager then refuses if a first one came in between.
            allow_multiple: !system.holders.is_empty(),
        };
        self.ensure(command, &[], until).await
    }

    async fn unmap(&self, volume: VolumeId, node: Option<SdcId>, until: Instant) -> Result<(), Status> {
        let command = AdminCommand::UnmapVolume { volume: reference(volume), sdc: node.map(reference) };
        self.ensure(command, &[ErrorCode::NotMapped, ErrorCode::VolumeNotFound, ErrorCode::SdcNotFound], until).await
    }

    pub async fn unpublish_volume(
        self: Arc<Self>,
        request: ControllerUnpublishVolumeRequest,
        until: Instant,
    ) -> Result<Empty, Status> {
        let volume = required("volume id", &request.volume_id)?.parse::<VolumeId>();
        let node = (!request.node_id.is_empty()).then(|| request.node_id.parse::<SdcId>()).transpose();
        // Nothing can have been published under what is no id.
        let (Ok(volume), Ok(node)) = (volume, node) else { return Ok(Empty {}) };
        let this = self.clone();
        let work = async move { this.unmap(volume, node, until).await.map(|()| Empty {}) };
        self.turns.run(&request.volume_id, until, work).await
    }
}

fn find_node(view: &SystemView, id: &str) -> Result<SdcId, Status> {
    let known = id.parse().ok().filter(|id| view.sdcs.iter().any(|client| client.sdc.id == *id));
    known.ok_or_else(|| {
        Status::not_found(format!(
            "this system has no data client with the id {id:?}: run `sdc join` on the node, then restart the driver there"
        ))
    })
}
