//! Volumes and snapshots as CSI shows them, and how its ids find them.

use mdm_api::command::SystemView;
use mdm_api::ids::{SystemId, VolumeId};
use mdm_api::model::{CSI_GROUP_LABEL, Volume};
use plugin_volumes::core::labels::Owner;
use tonic::Status;

use super::size::usable;
use crate::proto::{self, Map, Snapshot, Timestamp, Topology, VolumeCondition, signed};

/// Entries of a page, at most: gRPC clients refuse responses above 4 MiB.
const PAGE_MAX: usize = 1000;

/// The segment that all nodes and volumes of a system have.
pub fn topology(driver: &str, system: SystemId) -> Topology {
    Topology { segments: Map::from([(format!("{driver}/system"), system.to_string())]) }
}

/// True unless the topology names another system.
pub fn is_within(asked: &Topology, own: &Topology) -> bool {
    own.segments.iter().all(|(key, value)| asked.segments.get(key).is_none_or(|asked| asked == value))
}

/// A volume by its id. A snapshot is found too: it can be used as a read-only volume.
pub fn find_volume<'a>(view: &'a SystemView, id: &str) -> Result<&'a Volume, Status> {
    Owner::Csi.find(view, id).ok_or_else(|| {
        Status::not_found(match view.volumes.iter().find(|volume| volume.name == id && !volume.removing) {
            Some(named) => format!("{id:?} is the name of a volume: use its id, {}", named.id),
            None => format!("there is no volume with the id {id:?}"),
        })
    })
}

/// A snapshot by its id.
pub fn find_snapshot<'a>(view: &'a SystemView, id: &str) -> Result<&'a Volume, Status> {
    let found = Owner::Csi.find(view, id).filter(|volume| volume.snapshot_origin().is_some());
    found.ok_or_else(|| Status::not_found(format!("there is no snapshot with the id {id:?}")))
}

/// The volumes or snapshots that have this label.
pub fn labelled<'a>(view: &'a SystemView, key: &'a str, value: &'a str) -> impl Iterator<Item = &'a Volume> {
    view.volumes.iter().filter(move |volume| !volume.removing && volume.labels.get(key).is_some_and(|own| own == value))
}

pub fn volume(volume: &Volume, topology: Topology) -> proto::Volume {
    proto::Volume {
        capacity_bytes: signed(usable(volume)),
        volume_id: volume.id.to_string(),
        content_source: None,
        accessible_topology: vec![topology],
    }
}

/// Whether the volume can be read and written.
pub fn condition(view: &SystemView, volume: &Volume) -> VolumeCondition {
    let pool = view.storage_pools.iter().find(|pool| pool.pool.id == volume.pool);
    let (abnormal, message) = if pool.is_some_and(|pool| pool.free_for_data() == 0 && pool.unavailable_pgs == 0) {
        (true, "the storage pool is full: add disks, or remove volumes")
    } else if view.unavailable_volumes.contains(&volume.id) {
        (true, "parts of the volume are unavailable: see `scli status`")
    } else if pool.is_some_and(|pool| pool.degraded_pgs > 0) {
        (false, "the volume is served, but its pool is missing copies: see `scli status`")
    } else {
        (false, "healthy")
    };
    VolumeCondition { abnormal, message: message.to_owned() }
}

/// The id of the group snapshot that a snapshot belongs to. Its members were taken in one revision.
pub fn group_id(view: &SystemView, snapshot: &Volume) -> Option<String> {
    let origin = snapshot.snapshot_origin().filter(|_| snapshot.labels.contains_key(CSI_GROUP_LABEL))?;
    Some(format!("{}-{}", view.system.id, origin.taken.0))
}

pub fn snapshot(view: &SystemView, snapshot: &Volume) -> Snapshot {
    Snapshot {
        size_bytes: signed(usable(snapshot)),
        snapshot_id: snapshot.id.to_string(),
        source_volume_id: snapshot.origin.map(|origin| origin.volume.to_string()).unwrap_or_default(),
        creation_time: Some(Timestamp { seconds: signed(snapshot.created_s) }),
        ready_to_use: !snapshot.is_incomplete(),
        group_snapshot_id: group_id(view, snapshot).unwrap_or_default(),
    }
}

/// One page of a list, and the token of the next. A token is the last id of a page, so it stays valid when volumes come and go.
pub fn page<'a>(
    all: impl Iterator<Item = &'a Volume>,
    token: &str,
    max_entries: i32,
) -> Result<(Vec<&'a Volume>, String), Status> {
    let most = match usize::try_from(max_entries) {
        Ok(0) => PAGE_MAX,
        Ok(most) => most.min(PAGE_MAX),
        Err(_) => return Err(Status::invalid_argument("max_entries must not be negative")),
    };
    let invalid = |_| Status::aborted(format!("the token {token:?} is invalid: list again from the start"));
    let after: Option<VolumeId> = (!token.is_empty()).then(|| token.parse()).transpose().map_err(invalid)?;
    // A view has its volumes in the order of their ids.
    let mut rest = all.filter(|volume| !volume.removing && after.is_none_or(|after| volume.id > after));
    let page: Vec<&Volume> = rest.by_ref().take(most).collect();
    let next = page.last().filter(|_| rest.next().is_some()).map(|last| last.id.to_string());
    Ok((page, next.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_bounded_and_miss_nothing_when_volumes_go_between_them() {
        let mut all: Vec<Volume> = (1..=2500).map(|id| Volume { id: VolumeId(id), ..Volume::default() }).collect();
        let (mut token, mut sizes) = (String::new(), Vec::new());
        loop {
            let (entries, next) = page(all.iter(), &token, 0).unwrap();
            sizes.push(entries.len());
            if next.is_empty() {
                break;
            }
            all.retain(|volume| volume.id.to_string() != next);
            token = next;
        }
        assert_eq!(sizes, [1000, 1000, 500]);
        assert_eq!(page(all.iter(), "10", 0).unwrap_err().code(), tonic::Code::Aborted);
    }
}
