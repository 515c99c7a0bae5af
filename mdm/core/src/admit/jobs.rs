//! The leader's checks of new jobs, and of the policies that containers name.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand as Admin, ObjectRef};
use mdm_api::control::PeerRole;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::job::JobOrder;
use mdm_api::model::Volume;
use mdm_api::policy::CONTAINER_POLICY_LABELS;
use mdm_api::replication::{GroupChange, ReplicationCommand};
use mdm_api::text::size;

use super::refuse;
use crate::alerts::remedies::client_name;
use crate::room::room;
use crate::survey::Survey;
use crate::volume_use::volume_use;
use crate::{Observed, State};

/// A misspelt option `policy` would leave a volume without snapshots or backups.
pub(super) fn check_policy_names(state: &State, command: &Admin) -> Result<(), CommandError> {
    let check = |key: &str, names: &str| {
        let names = names.split(',').filter(|name| !name.is_empty() && CONTAINER_POLICY_LABELS.contains(&key));
        let mut unknown = names.filter(|name| state.policies.values().all(|record| record.policy.name != *name));
        unknown.next().map_or(Ok(()), |name| {
            refuse(ErrorCode::InvalidArgument, format!("There is no policy '{name}'"), "`scli policy list` shows all")
        })
    };
    let check_all = |labels: &BTreeMap<String, String>| labels.iter().try_for_each(|(key, value)| check(key, value));
    match command {
        Admin::AddVolume { labels, .. } | Admin::AddThickVolume { labels, .. } => check_all(labels),
        Admin::AddSnapshots { snapshots, .. } => snapshots.iter().try_for_each(|snapshot| check_all(&snapshot.labels)),
        Admin::LabelVolume { key, value, .. } => check(key, value),
        _ => Ok(()),
    }
}

/// Refuses a move that the volume's client cannot complete, or for which the pool has no space.
pub(super) fn check_move(state: &State, observed: &Observed, command: &Admin) -> Result<(), CommandError> {
    let (volume, pool): (_, Option<&ObjectRef>) = match command {
        Admin::StartJob { order: JobOrder::Move { volume, storage_pool }, .. } => (volume, Some(storage_pool)),
        Admin::StartJob { order: JobOrder::Flatten { volume }, .. } => (volume, None),
        _ => return Ok(()),
    };
    let Some(volume) = state.find_volume(volume).ok().filter(|own| state.move_of(own.id).is_none()) else {
        return Ok(());
    };
    let is_old = |sdc: &_| observed.versions.is_before_0_3(PeerRole::Sdc(*sdc));
    if let Some(sdc) = state.users_of(volume.id).find(is_old).and_then(|sdc| state.sdcs.get(&sdc)) {
        let message = format!("SDC '{}' has the volume, and runs a release without jobs", client_name(sdc));
        return refuse(ErrorCode::WrongState, message, "upgrade it, then try again");
    }
    let Some(pool) = pool.and_then(|pool| state.find_pool(pool).ok()).filter(|pool| pool.id != volume.pool) else {
        return Ok(());
    };
    let room = room(&Survey::of(state, observed), pool);
    let needed =
        volume_use(state, observed).into_iter().find(|own| own.volume == volume.id).map_or(0, |own| own.tree_bytes);
    let thick = state.volumes.thick().filter(|own| own.vtree == volume.vtree);
    let reserved: u64 = thick.map(|own| own.size_bytes).sum();
    let needed = needed + reserved;
    // The log refuses a pool without devices, in better words.
    if room.capacity_bytes > 0 && needed > room.free_bytes {
        let (name, free) = (&pool.name, size(room.free_bytes));
        let message = format!("The move needs {}, but storage pool '{name}' has {free} free", size(needed));
        let remedy = if reserved > 0 {
            "a thick volume needs space for its data and for its size: make it thin for the move, or add devices to that pool"
        } else {
            "add devices to that pool, or remove snapshots of the volume"
        };
        return refuse(ErrorCode::VolumeTooLarge, message, remedy);
    }
    Ok(())
}

/// True if the command would be refused because a policy or a replication group is taking a snapshot of its volume. Users cannot foresee
/// that, so the leader lets it wait. `is_stepping`: the leader's last steps are not applied yet.
pub fn meets_policy(state: &State, command: &Admin, is_stepping: bool) -> bool {
    let named: Vec<&ObjectRef> = match command {
        _ if state.policies.is_empty() && state.groups().is_empty() => return false,
        Admin::Replication(ReplicationCommand::ChangeGroup { group, change: GroupChange::Test { .. } }) => {
            return state
                .find_group(group)
                .is_ok_and(|group| is_stepping || crate::replication::plan::is_busy(state, group));
        }
        Admin::MapVolume { volume, .. }
        | Admin::StartJob {
            order: JobOrder::Move { volume, .. } | JobOrder::Flatten { volume } | JobOrder::Backup { volume, .. },
            ..
        } => vec![volume],
        Admin::AddSnapshots { snapshots, .. } => snapshots.iter().map(|snapshot| &snapshot.volume).collect(),
        Admin::RestoreVolume { volume, snapshot, .. } => volume.iter().chain([snapshot]).collect(),
        _ => return false,
    };
    let is_queued = |id| state.policies.values().any(|record| record.queue.iter().any(|queued| queued.volume == id));
    let is_busy =
        |volume: &Volume| volume.cut.is_some() || is_stepping && (is_queued(volume.id) || volume.replica.is_some());
    let source = |volume: &Volume| state.volumes.get(&volume.snapshot_origin()?.volume);
    let mut volumes = named.into_iter().filter_map(|volume| state.find_volume(volume).ok());
    volumes.any(|volume| is_busy(volume) || source(volume).is_some_and(is_busy))
}
