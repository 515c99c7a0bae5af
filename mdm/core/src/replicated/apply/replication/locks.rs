//! What replication keeps from users, besides what the roles of its volumes refuse.

use mdm_api::command::ObjectRef;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::{NAME_LABELS, Volume};
use mdm_api::replication::{Group, Part};
use mdm_api::roles::closed;

use super::cuts::may_meet;
use crate::replicated::apply::refuse;
use crate::replicated::state::State;

impl State {
    /// Refuses a pool in which the volumes of a peer land.
    pub(in crate::replicated::apply) fn check_no_landing(&self, pool: &ObjectRef) -> Result<(), CommandError> {
        let pool = self.find_pool(pool)?;
        self.replication.peers.values().find(|peer| peer.pool == pool.id).map_or(Ok(()), |peer| {
            let message = format!("The volumes of peer '{}' land in storage pool '{}'", peer.name, pool.name);
            refuse(ErrorCode::StoragePoolNotEmpty, message, "choose another with `scli peer set --storage-pool`")
        })
    }

    /// The group of a member or a landing volume.
    fn group_of_member(&self, volume: &Volume) -> Option<&Group> {
        self.group_of(volume).filter(|_| volume.is_replica(Part::Member) || volume.is_replica(Part::Landing))
    }

    /// A container that starts at the target too early must not get an empty volume under the name of a replicated one.
    pub(in crate::replicated::apply) fn check_name_label(
        &self,
        key: &str,
        value: &str,
        project: Option<&str>,
    ) -> Result<(), CommandError> {
        if !NAME_LABELS.contains(&key) {
            return Ok(());
        }
        let has_label = |id: &VolumeId| {
            self.labels_of_cut(*id).get(key).is_some_and(|own| own == value)
                && may_meet(project, self.project_of_cut(*id).as_deref())
        };
        let is_reserved = |group: &&Group| group.cuts.last().is_some_and(|cut| cut.snapshots.values().any(has_label));
        let targets = self.groups().values().filter(|group| group.role.is_target());
        targets.filter(is_reserved).try_for_each(|group| Err(closed(group, self.peer_name(group), value)))
    }

    /// Refuses a host that opens a guarded volume.
    pub(in crate::replicated::apply) fn check_guard(&self, volume: VolumeId, sdc: SdcId) -> Result<(), CommandError> {
        let group = self.volumes.get(&volume).and_then(|volume| self.group_of_member(volume));
        group.filter(|group| group.is_guarded && !self.is_replicator(sdc)).map_or(Ok(()), |group| {
            let (name, peer) = (&group.name, self.peer_name(group));
            let message = format!("Replication group '{name}' is guarded, because {peer} may have taken over");
            refuse(ErrorCode::WrongState, message, format!("see `scli replication show {name}`"))
        })
    }
}
