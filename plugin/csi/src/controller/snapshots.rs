//! Snapshots of one volume, and of several at one moment. All are read-only.

use std::collections::BTreeSet;
use std::sync::Arc;

use mdm_api::command::{AdminCommand, NewSnapshot, SystemView};
use mdm_api::ids::VolumeId;
use mdm_api::model::{CSI_GROUP_LABEL, CSI_SNAPSHOT_LABEL, Volume};
use plugin_volumes::volume_task::reference;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::Controller;
use crate::core::status::{missing, required};
use crate::core::{names, parameters, show};
use crate::proto::{
    ById, CreateSnapshotRequest, CreateVolumeGroupSnapshotRequest, Empty, GroupRequest, GroupResponse,
    ListSnapshotsRequest, ListSnapshotsResponse, Map, Snapshot, SnapshotEntry, VolumeGroupSnapshot,
};

/// Snapshots that are to be taken together.
struct Order {
    /// The label that keeps `name`.
    label: &'static str,
    name: String,
    /// The ids of the volumes.
    sources: Vec<String>,
    labels: Map,
}

impl Order {
    fn command(&self, view: &SystemView) -> Result<AdminCommand, Status> {
        let mut labels = self.labels.clone();
        labels.insert(self.label.to_owned(), self.name.clone());
        let snapshots = self.sources.iter().map(|source| {
            let id = show::find_volume(view, source)?.id;
            let is_member = self.label == CSI_GROUP_LABEL;
            let name = if is_member { names::of_member(&self.name, id) } else { names::of_snapshot(&self.name) };
            Ok(NewSnapshot { volume: reference(id), name, labels: labels.clone() })
        });
        let snapshots = snapshots.collect::<Result<_, Status>>()?;
        Ok(AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: true })
    }
}

impl Controller {
    /// Takes the snapshots, or finds them.
    async fn take(self: Arc<Self>, order: Order, until: Instant) -> Result<Vec<Snapshot>, Status> {
        let (this, key) = (self.clone(), format!("the snapshot {:?}", order.name));
        let work = async move {
            let view = this.create_once(order.label, &order.name, until, |view| order.command(view)).await?;
            let all: Vec<Snapshot> =
                show::labelled(&view, order.label, &order.name).map(|one| show::snapshot(&view, one)).collect();
            if ids(all.iter().map(|snapshot| &snapshot.source_volume_id)) != ids(&order.sources) {
                return Err(Status::already_exists(format!(
                    "the snapshot {:?} exists, with other source volumes: choose another name",
                    order.name
                )));
            }
            Ok(all)
        };
        self.turns.run(&key, until, work).await
    }

    pub async fn create_snapshot(
        self: Arc<Self>,
        request: CreateSnapshotRequest,
        until: Instant,
    ) -> Result<SnapshotEntry, Status> {
        names::check(&request.name)?;
        required("source volume id", &request.source_volume_id)?;
        let labels = parameters::of_snapshot(&request.parameters, "volumesnapshot")?;
        let order =
            Order { label: CSI_SNAPSHOT_LABEL, name: request.name, sources: vec![request.source_volume_id], labels };
        Ok(SnapshotEntry { snapshot: self.take(order, until).await?.pop() })
    }

    pub async fn create_group(
        self: Arc<Self>,
        request: CreateVolumeGroupSnapshotRequest,
        until: Instant,
    ) -> Result<GroupResponse, Status> {
        names::check(&request.name)?;
        if request.source_volume_ids.is_empty() {
            return Err(missing("source volume ids"));
        }
        let labels = parameters::of_snapshot(&request.parameters, "volumegroupsnapshot")?;
        let order = Order { label: CSI_GROUP_LABEL, name: request.name, sources: request.source_volume_ids, labels };
        self.take(order, until).await.map(group)
    }

    async fn remove_snapshot(&self, snapshot: &Volume, until: Instant) -> Result<(), Status> {
        self.remove(snapshot.id, true, until).await.map_err(|error| match error.code() {
            Code::PermissionDenied if snapshot.locked_until().is_some() => Status::failed_precondition(error.message()),
            _ => error,
        })
    }

    pub async fn delete_snapshot(self: Arc<Self>, request: ById, until: Instant) -> Result<Empty, Status> {
        required("snapshot id", &request.id)?;
        if let Ok(snapshot) = show::find_snapshot(&*self.view(until).await?, &request.id) {
            self.remove_snapshot(snapshot, until).await?;
        }
        Ok(Empty {})
    }

    pub async fn delete_group(self: Arc<Self>, request: GroupRequest, until: Instant) -> Result<Empty, Status> {
        required("group snapshot id", &request.group_snapshot_id)?;
        for snapshot in members(&*self.view(until).await?, &request)? {
            self.remove_snapshot(snapshot, until).await?;
        }
        Ok(Empty {})
    }

    pub async fn get_snapshot(self: Arc<Self>, request: ById, until: Instant) -> Result<SnapshotEntry, Status> {
        required("snapshot id", &request.id)?;
        let view = self.view(until).await?;
        Ok(SnapshotEntry { snapshot: Some(show::snapshot(&view, show::find_snapshot(&view, &request.id)?)) })
    }

    pub async fn get_group(self: Arc<Self>, request: GroupRequest, until: Instant) -> Result<GroupResponse, Status> {
        let id = required("group snapshot id", &request.group_snapshot_id)?;
        let view = self.view(until).await?;
        match members(&view, &request)? {
            none if none.is_empty() => Err(Status::not_found(format!("there is no group snapshot with the id {id:?}"))),
            fewer if fewer.len() < ids(&request.snapshot_ids).len() => {
                Err(Status::invalid_argument(format!("group snapshot {id} lacks some of the listed snapshots")))
            }
            all => Ok(group(all.into_iter().map(|one| show::snapshot(&view, one)).collect())),
        }
    }

    pub async fn list_snapshots(
        self: Arc<Self>,
        request: ListSnapshotsRequest,
        until: Instant,
    ) -> Result<ListSnapshotsResponse, Status> {
        let view = self.view(until).await?;
        let fits =
            |filter: &str, id: VolumeId| filter.is_empty() || filter.parse().is_ok_and(|asked: VolumeId| asked == id);
        let all = view.volumes.iter().filter(|volume| {
            let is_of_source =
                volume.snapshot_origin().is_some_and(|origin| fits(&request.source_volume_id, origin.volume));
            is_of_source && fits(&request.snapshot_id, volume.id)
        });
        let (page, next_token) = show::page(all, &request.starting_token, request.max_entries)?;
        let entries =
            page.into_iter().map(|one| SnapshotEntry { snapshot: Some(show::snapshot(&view, one)) }).collect();
        Ok(ListSnapshotsResponse { entries, next_token })
    }
}

/// Ids as a set; none stands for whatever is not an id.
fn ids<'a>(texts: impl IntoIterator<Item = &'a String>) -> BTreeSet<Option<VolumeId>> {
    texts.into_iter().map(|text| text.parse().ok()).collect()
}

/// The snapshots of a group. The request may list more, since an interrupted deletion has removed some, but not fewer.
fn members<'a>(view: &'a SystemView, request: &GroupRequest) -> Result<Vec<&'a Volume>, Status> {
    let is_member = |volume: &&Volume| show::group_id(view, volume).is_some_and(|id| id == request.group_snapshot_id);
    let all: Vec<&Volume> = view.volumes.iter().filter(|volume| !volume.removing).filter(is_member).collect();
    let listed = ids(&request.snapshot_ids);
    match all.iter().find(|member| !listed.is_empty() && !listed.contains(&Some(member.id))) {
        Some(member) => {
            Err(Status::invalid_argument(format!("the group also has snapshot {}, which is not listed", member.id)))
        }
        None => Ok(all),
    }
}

fn group(snapshots: Vec<Snapshot>) -> GroupResponse {
    let Snapshot { group_snapshot_id, creation_time, ready_to_use, .. } =
        snapshots.first().cloned().unwrap_or_default();
    GroupResponse {
        group_snapshot: Some(VolumeGroupSnapshot { group_snapshot_id, snapshots, creation_time, ready_to_use }),
    }
}
