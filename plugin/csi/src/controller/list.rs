//! Questions about volumes and space.

use std::collections::BTreeMap;
use std::sync::Arc;

use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::limits::VOLUME_GRANULE_BYTES;
use mdm_api::model::Volume;
use plugin_volumes::core::placement;
use tokio::time::Instant;
use tonic::Status;

use super::Controller;
use crate::core::capability::Access;
use crate::core::status::{missing, required};
use crate::core::{parameters, plan, show};
use crate::proto::{
    ById, Confirmed, GetCapacityRequest, GetCapacityResponse, ListVolumesRequest, ListVolumesResponse, Map,
    ValidateVolumeCapabilitiesRequest, ValidateVolumeCapabilitiesResponse, VolumeEntry, VolumeStatus, signed,
};

/// The nodes that each volume is published to.
type Published = BTreeMap<VolumeId, Vec<String>>;

fn published(view: &SystemView) -> Published {
    let mut nodes = Published::new();
    for mapping in view.mappings.iter().filter(|mapping| !mapping.revoked) {
        nodes.entry(mapping.volume).or_default().push(mapping.sdc.to_string());
    }
    for share in view.volumes.iter().filter(|volume| volume.share().is_some()) {
        nodes.insert(share.id, view.hosts_using(share).iter().map(|(sdc, _)| sdc.to_string()).collect());
    }
    nodes
}

impl Controller {
    fn entry(&self, view: &SystemView, volume: &Volume, nodes: &Published) -> VolumeEntry {
        let published_node_ids = nodes.get(&volume.id).cloned().unwrap_or_default();
        let status = VolumeStatus { published_node_ids, volume_condition: Some(show::condition(view, volume)) };
        VolumeEntry { volume: Some(show::volume(volume, self.topology(view))), status: Some(status) }
    }

    pub async fn get_volume(self: Arc<Self>, request: ById, until: Instant) -> Result<VolumeEntry, Status> {
        required("volume id", &request.id)?;
        let view = self.view(until).await?;
        Ok(self.entry(&view, show::find_volume(&view, &request.id)?, &published(&view)))
    }

    /// Lists all volumes, since any of them can be provisioned statically, and the snapshots that are in use as volumes.
    pub async fn list_volumes(
        self: Arc<Self>,
        request: ListVolumesRequest,
        until: Instant,
    ) -> Result<ListVolumesResponse, Status> {
        let view = self.view(until).await?;
        let nodes = published(&view);
        let all =
            view.volumes.iter().filter(|volume| volume.snapshot_origin().is_none() || nodes.contains_key(&volume.id));
        let (page, next_token) = show::page(all, &request.starting_token, request.max_entries)?;
        let entries = page.into_iter().map(|volume| self.entry(&view, volume, &nodes)).collect();
        Ok(ListVolumesResponse { entries, next_token })
    }

    pub async fn validate(
        self: Arc<Self>,
        request: ValidateVolumeCapabilitiesRequest,
        until: Instant,
    ) -> Result<ValidateVolumeCapabilitiesResponse, Status> {
        required("volume id", &request.volume_id)?;
        if request.volume_capabilities.is_empty() {
            return Err(missing("volume capabilities"));
        }
        let view = self.view(until).await?;
        let volume = show::find_volume(&view, &request.volume_id)?;
        let given = Access::of_all(&request.volume_capabilities)
            .and_then(|_| parameters::of_volume(&request.parameters, &request.mutable_parameters));
        let objection = match given {
            Ok(given) => plan::difference(&view, volume, &given).map(|has| format!("the volume {has}")),
            Err(error) => Some(error.message().to_owned()),
        };
        let ValidateVolumeCapabilitiesRequest {
            volume_context,
            volume_capabilities,
            parameters,
            mutable_parameters,
            ..
        } = request;
        let confirmed = Confirmed { volume_context, volume_capabilities, parameters, mutable_parameters };
        Ok(ValidateVolumeCapabilitiesResponse {
            confirmed: objection.is_none().then_some(confirmed),
            message: objection.unwrap_or_default(),
        })
    }

    pub async fn capacity(
        self: Arc<Self>,
        request: GetCapacityRequest,
        until: Instant,
    ) -> Result<GetCapacityResponse, Status> {
        let given = parameters::of_volume(&request.parameters, &Map::new())?;
        let view = self.view(until).await?;
        let is_here = request.accessible_topology.is_none_or(|asked| show::is_within(&asked, &self.topology(&view)));
        // Kubernetes asks with an unknown access mode, so only the file system is looked at.
        let mounts = request.volume_capabilities.iter().filter_map(|capability| capability.mount.as_ref());
        let is_supported =
            mounts.map(|mount| mount.fs_type.to_ascii_lowercase()).all(|kind| ["", "ext4", "xfs"].contains(&&*kind));
        let pools = view
            .storage_pools
            .iter()
            .filter(|pool| is_here && is_supported && placement::matches(&view, &pool.pool, &given));
        let rooms: Vec<_> = pools.map(|pool| pool.data_room()).filter(|room| room.free_bytes > 0).collect();
        let allowed = view.own_project().map_or(u64::MAX, |project| project.free_bytes());
        Ok(GetCapacityResponse {
            available_capacity: signed(allowed.min(rooms.iter().map(|room| room.free_bytes).sum())),
            // A thin volume may be larger than the free space, but not larger than its pool.
            maximum_volume_size: Some(signed(
                rooms.iter().map(|room| room.capacity_bytes).max().unwrap_or_default().min(allowed),
            )),
            minimum_volume_size: Some(signed(VOLUME_GRANULE_BYTES)),
        })
    }
}
