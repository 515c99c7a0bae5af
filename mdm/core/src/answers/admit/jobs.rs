//! The leader's checks of new jobs, and of commands that meet a policy's snapshot.

use mdm_api::command::{AdminCommand as Admin, ObjectRef};
use mdm_api::control::PeerRole;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::{Footprint, Use};
use mdm_api::job::JobOrder;
use mdm_api::layout::LayoutKind;
use mdm_api::model::{KEY_LABEL, Volume};
use mdm_api::text::size;

use super::refuse;
use crate::observed::room::room;
use crate::observed::survey::Survey;
use crate::observed::trash::trash_bytes;
use crate::observed::volume_use::volume_use;
use crate::replicated::names::client_name;
use crate::{Observed, State};

/// Refuses a move that the volume's client cannot complete, and a move or a flatten for which the pool has no space.
pub(super) fn check_move(
    state: &State,
    observed: &Observed,
    command: &Admin,
    footprint: &Footprint<'_>,
) -> Result<(), CommandError> {
    let moved = footprint.volumes.iter().find(|subject| matches!(subject.usage, Use::Move | Use::Flatten));
    let moved = moved.and_then(|subject| state.find_subject(subject));
    let Some(volume) = moved.filter(|own| state.move_of(own.id).is_none()) else { return Ok(()) };
    let mut is_conversion = false;
    if let Admin::StartJob { order: JobOrder::Convert { layout, .. }, sdc } = command {
        is_conversion = *layout != LayoutKind::of(volume);
        if *layout == LayoutKind::Local {
            check_clients_know_local(state, observed, volume, sdc.as_ref())?;
        }
    }
    let pool = state.target_pool(&ObjectRef(volume.id.to_string()), footprint.new_volume.flatten());
    let Some(pool) = pool.ok().and_then(|pool| state.pools.get(&pool)) else { return Ok(()) };
    let used = volume_use(state, observed).into_iter().find(|own| own.volume == volume.id);
    let thick = state.volumes.thick().filter(|own| own.vtree == volume.vtree);
    let (job, copied, reserved): (_, _, u64) = match command {
        Admin::StartJob { order: JobOrder::Flatten { .. }, .. } => {
            let reserved = if volume.is_thick { volume.size_bytes } else { 0 };
            ("flatten", used.map_or(0, |own| own.own_bytes + own.shared_bytes), reserved)
        }
        _ if pool.id == volume.pool && !is_conversion => return Ok(()),
        _ => ("move", used.map_or(0, |own| own.tree_bytes), thick.map(|own| own.size_bytes).sum()),
    };
    let survey = Survey::of(state, observed);
    let mut room = room(&survey, pool);
    room.free_bytes += trash_bytes(state, observed, &survey, pool);
    // The log refuses a pool without devices, in better words.
    if room.capacity_bytes > 0 && copied + reserved > room.free_bytes {
        let (name, needed, free) = (&pool.name, size(copied + reserved), size(room.free_bytes));
        let message = format!("The {job} needs {needed}, but storage pool '{name}' has {free} free");
        let remedy = if reserved > 0 {
            format!(
                "a thick volume needs space for its data and for its size: make it thin for the {job}, or add devices to that pool"
            )
        } else {
            "add devices to that pool, or remove volumes or snapshots".to_owned()
        };
        return Err(CommandError::new(ErrorCode::VolumeTooLarge, message, remedy));
    }
    Ok(())
}

/// Refuses to make a tree local while one of its users, or a client that may run the job, could not open it afterwards.
fn check_clients_know_local(
    state: &State,
    observed: &Observed,
    volume: &Volume,
    runner: Option<&ObjectRef>,
) -> Result<(), CommandError> {
    let tree = state.volumes().values().filter(|own| own.vtree == volume.vtree);
    let runners = runner.and_then(|sdc| state.find_sdc(sdc).ok()).map(|sdc| sdc.id).into_iter();
    let mut clients =
        tree.flat_map(|own| state.users_of(own.id)).chain(runners).chain(state.job_runners.iter().copied());
    let old = clients.find(|sdc| observed.versions.lacks(PeerRole::Sdc(*sdc), Feature::LocalVolumes));
    old.and_then(|sdc| state.sdcs.get(&sdc)).map_or(Ok(()), |sdc| {
        let message = format!("SDC '{}' runs a release without local volumes", client_name(sdc));
        refuse(ErrorCode::WrongState, message, "upgrade it to 0.6.0 or later")
    })
}

/// Refuses a key that a data client of the volume does not have. It could not open the volume again.
pub(super) fn check_key(state: &State, observed: &Observed, footprint: &Footprint<'_>) -> Result<(), CommandError> {
    let ([subject], [(KEY_LABEL, key)]) = (&footprint.volumes[..], &footprint.labels[..]) else { return Ok(()) };
    let is_new_key = subject.usage == Use::SetKey && !key.is_empty();
    let Some(volume) = state.find_subject(subject).filter(|_| is_new_key) else { return Ok(()) };
    let lacking = state.users_of(volume.id).find(|sdc| observed.runners.lacks_key(*sdc, key));
    lacking.and_then(|sdc| state.sdcs.get(&sdc)).map_or(Ok(()), |sdc| {
        let message =
            format!("Volume '{}' is mapped to SDC '{}', which has no key '{key}'", volume.name, client_name(sdc));
        refuse(ErrorCode::VolumeMapped, message, "name a key from its sdc.toml, or unmap the volume first")
    })
}

/// True if the command would be refused because a policy or a replication group is taking a snapshot of its volume. Users cannot foresee
/// that, so the leader lets it wait. `is_stepping`: the leader's last steps are not applied yet.
pub fn meets_policy(state: &State, command: &Admin, is_stepping: bool) -> bool {
    if state.policies.is_empty() && state.groups().is_empty() {
        return false;
    }
    let footprint = command.footprint();
    if let Some(group) = footprint.cloned_group {
        return state
            .find_group(group)
            .is_ok_and(|group| is_stepping || crate::replicated::replication::plan::is_busy(state, group));
    }
    let named = footprint.volumes.iter().filter(|subject| subject.usage.waits_for_snapshots());
    let is_queued = |id| state.policies.values().any(|record| record.queue.iter().any(|queued| queued.volume == id));
    let is_busy =
        |volume: &Volume| volume.cut.is_some() || is_stepping && (is_queued(volume.id) || volume.replica.is_some());
    let source = |volume: &Volume| state.volumes.get(&volume.snapshot_origin()?.volume);
    let mut volumes = named.filter_map(|subject| state.find_subject(subject));
    volumes.any(|volume| is_busy(volume) || source(volume).is_some_and(is_busy))
}

#[cfg(test)]
mod tests {
    use mdm_api::command::NewSnapshot;
    use mdm_api::control::{Heartbeat, LayerUse};
    use mdm_api::epoch::SnapSeq;

    use super::*;
    use crate::answers::admit::by_servers;
    use crate::testing::{GIB, Live, World};

    #[test]
    fn a_flatten_whose_copy_would_not_fit_is_refused() {
        for (group_bytes, fits) in [(GIB / 16, true), (GIB / 3, false)] {
            let mut live = Live::new(World::new(3, 1, 2, 16));
            let volume = live.world.add_volume("db", 2 * GIB);
            let snapshots =
                vec![NewSnapshot { volume: "db".into(), name: "test".to_owned(), labels: Default::default() }];
            live.world.admin(Admin::AddSnapshots { snapshots, is_clone: true, is_read_only: false }).unwrap();
            let layer = (live.world.state.volumes[&volume].vtree, SnapSeq(0));
            for sds in live.world.state.sds().keys() {
                let layers = Some(LayerUse { from: layer, bytes: vec![(layer, GIB)], is_end: true });
                live.observed.heartbeat(live.now, Heartbeat { layers, ..live.world.heartbeat(*sds) }, 1200);
            }
            live.group_bytes = Some(group_bytes);
            live.pass(3000);
            let flatten = Admin::StartJob { order: JobOrder::Flatten { volume: "test".into() }, sdc: None };
            let refusal = by_servers(&live.world.state, &live.observed, flatten).err().map(|error| error.code);
            assert_eq!(refusal, (!fits).then_some(ErrorCode::VolumeTooLarge));
        }
    }
}
