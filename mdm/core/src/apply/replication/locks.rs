//! What users cannot do to the volumes of a replication group (I38, I39).

use mdm_api::command::{AdminCommand as Admin, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::job::JobOrder;
use mdm_api::model::{LOCK_LABEL, Volume};
use mdm_api::replication::{Group, Part};

use super::cuts::{NAME_LABELS, may_meet};
use crate::alerts::remedies::client_name;
use crate::apply::refuse;
use crate::state::State;

impl State {
    /// Refuses a command that would disturb a group. A volume can always be unmapped (P8).
    pub(in crate::apply) fn check_replication_locks(
        &self,
        command: &Admin,
        project: Option<&str>,
    ) -> Result<(), CommandError> {
        if let Admin::MapVolume { sdc, .. } | Admin::AllowJobs { sdc, .. } | Admin::SetMappingAccess { sdc, .. } =
            command
            && let Some(sdc) = self.find_sdc(sdc).ok().filter(|sdc| sdc.is_replicator)
        {
            let message = format!("'{}' is a replicator, and serves no volumes", client_name(sdc));
            return refuse(ErrorCode::InvalidArgument, message, "use a data client");
        }
        if self.replication.is_unset() {
            return Ok(());
        }
        let find = |volume: &ObjectRef| self.find_volume(volume).ok();
        let open = |volume: &ObjectRef| find(volume).map_or(Ok(()), |volume| self.check_open(volume));
        let changeable =
            |volume: &ObjectRef| open(volume).and_then(|()| find(volume).map_or(Ok(()), |own| self.check_no_cut(own)));
        match command {
            Admin::AddVolume { labels, .. } | Admin::AddThickVolume { labels, .. } => {
                labels.iter().try_for_each(|(key, value)| self.check_name_label(key, value, project))
            }
            Admin::AddSnapshots { snapshots, .. } => snapshots.iter().try_for_each(|one| {
                open(&one.volume)?;
                one.labels.iter().try_for_each(|(key, value)| self.check_name_label(key, value, project))
            }),
            Admin::MapVolume { volume, .. } | Admin::StartJob { order: JobOrder::Backup { volume, .. }, .. } => {
                open(volume)
            }
            Admin::LabelVolume { key, .. } if key == LOCK_LABEL => Ok(()),
            Admin::LabelVolume { volume, key, value } => {
                changeable(volume).and_then(|()| self.check_name_label(key, value, project))
            }
            Admin::ResizeVolume { volume, .. } | Admin::SetAccessLimit { volume, .. } => changeable(volume),
            Admin::RestoreVolume { volume, snapshot, .. } => {
                let origin =
                    find(snapshot).and_then(|own| own.origin).map(|origin| ObjectRef(origin.volume.to_string()));
                open(snapshot)?;
                volume.as_ref().or(origin.as_ref()).map_or(Ok(()), changeable)
            }
            Admin::RemoveVolume { volume, .. } => find(volume).map_or(Ok(()), |volume| self.check_removable(volume)),
            Admin::StartJob { order: JobOrder::Move { volume, .. }, .. } => {
                find(volume).map_or(Ok(()), |moved| self.check_movable(|member| member.vtree == moved.vtree))
            }
            Admin::StartJob { order: JobOrder::Flatten { volume }, .. } => find(volume).map_or(Ok(()), |clone| {
                self.check_no_cut(clone)?;
                self.check_movable(|member| {
                    member.vtree == clone.vtree && member.origin.is_some() || member.id == clone.id
                })
            }),
            Admin::RemoveStoragePool { storage_pool } => {
                let pool = self.find_pool(storage_pool)?;
                self.replication.peers.values().find(|peer| peer.pool == pool.id).map_or(Ok(()), |peer| {
                    let message = format!("The volumes of peer '{}' land in storage pool '{}'", peer.name, pool.name);
                    refuse(
                        ErrorCode::StoragePoolNotEmpty,
                        message,
                        "choose another with `scli peer set --storage-pool`",
                    )
                })
            }
            _ => Ok(()),
        }
    }

    /// The group of a member or a landing volume.
    fn group_of_member(&self, volume: &Volume) -> Option<&Group> {
        self.group_of(volume).filter(|_| volume.is_replica(Part::Member) || volume.is_replica(Part::Landing))
    }

    fn check_open(&self, volume: &Volume) -> Result<(), CommandError> {
        match self.group_of_member(volume).filter(|group| !group.role.is_open()) {
            Some(group) => self.closed(group, &volume.name),
            None => Ok(()),
        }
    }

    fn closed(&self, group: &Group, volume: &str) -> Result<(), CommandError> {
        let (name, peer) = (&group.name, self.peer_name(group));
        if group.role.is_target() {
            let message = format!("Volume '{volume}' is the copy of a volume at {peer}, in replication group '{name}'");
            return refuse(
                ErrorCode::WrongState,
                message,
                "to use it here, see `scli replication test`, `switchover` and `failover`",
            );
        }
        let message = format!("Volume '{volume}' is closed while replication group '{name}' moves to {peer}");
        refuse(ErrorCode::WrongState, message, format!("see `scli replication show {name}`"))
    }

    fn check_no_cut(&self, volume: &Volume) -> Result<(), CommandError> {
        match self.group_of(volume).filter(|_| volume.is_replica(Part::Cut)) {
            Some(group) => {
                let message = format!("'{}' belongs to a cut of replication group '{}'", volume.name, group.name);
                refuse(
                    ErrorCode::WrongState,
                    message,
                    "the group removes it when it has expired; clone it to change it",
                )
            }
            None => Ok(()),
        }
    }

    fn check_removable(&self, volume: &Volume) -> Result<(), CommandError> {
        self.check_no_cut(volume)?;
        self.group_of_member(volume).map_or(Ok(()), |Group { name, .. }| {
            let remedy =
                format!("take it out first, at the source: `scli replication remove-volume {name} {}`", volume.name);
            refuse(ErrorCode::WrongState, format!("Volume '{}' is in replication group '{name}'", volume.name), remedy)
        })
    }

    /// A move takes the cuts along, so none may be in transit.
    fn check_movable(&self, is_moved: impl Fn(&Volume) -> bool) -> Result<(), CommandError> {
        for group in self.groups().values() {
            let Some(member) = self.member_volumes(group).find(|member| is_moved(member)) else { continue };
            self.check_open(member)?;
            if group.pause.is_none() {
                let message = format!("Volume '{}' is in replication group '{}'", member.name, group.name);
                return refuse(
                    ErrorCode::WrongState,
                    message,
                    format!("run `scli replication pause {}` first", group.name),
                );
            }
        }
        Ok(())
    }

    /// A container that starts at the target too early must not get an empty volume under the name of a replicated one.
    fn check_name_label(&self, key: &str, value: &str, project: Option<&str>) -> Result<(), CommandError> {
        if !NAME_LABELS.contains(&key) {
            return Ok(());
        }
        let has_label = |id: &VolumeId| {
            self.labels_of_cut(*id).get(key).is_some_and(|own| own == value)
                && may_meet(project, self.project_of_cut(*id).as_deref())
        };
        let is_reserved = |group: &&Group| group.cuts.last().is_some_and(|cut| cut.snapshots.values().any(has_label));
        let targets = self.groups().values().filter(|group| group.role.is_target());
        targets.filter(is_reserved).try_for_each(|group| self.closed(group, value))
    }

    /// Refuses a host that opens a guarded volume.
    pub(in crate::apply) fn check_guard(&self, volume: VolumeId, sdc: SdcId) -> Result<(), CommandError> {
        let group = self.volumes.get(&volume).and_then(|volume| self.group_of_member(volume));
        group.filter(|group| group.is_guarded && !self.is_replicator(sdc)).map_or(Ok(()), |group| {
            let (name, peer) = (&group.name, self.peer_name(group));
            let message = format!("Replication group '{name}' is guarded, because {peer} may have taken over");
            refuse(ErrorCode::WrongState, message, format!("see `scli replication show {name}`"))
        })
    }
}
