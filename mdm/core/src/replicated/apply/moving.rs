//! Moving a volume to another pool, or to a V-Tree of its own.
//!
//! The client has copied the volume to a target volume created for the move, and has no I/O in flight on either. Here the two swap their
//! storage and keep everything else. The generations that the client names must still be current: if it has lost the mapping and another
//! client may have written, nothing changes.

use std::collections::BTreeSet;
use std::mem::swap;

use mdm_api::command::{CommandResult, ObjectRef, VolumeMove};
use mdm_api::epoch::AttachGeneration;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdcId, StoragePoolId, VolumeId};
use mdm_api::map::MapKey;
use mdm_api::model::MOVE_LABEL;

use super::{done, refuse};
use crate::replicated::state::State;

impl State {
    /// Moves all these volumes or none, for `scli` 0.2.0.
    pub(super) fn move_volumes(&mut self, sdc: SdcId, moves: &[VolumeMove]) -> CommandResult {
        let mut named = BTreeSet::new();
        for one in moves {
            self.check_move(sdc, one)?;
            if !named.insert(one.volume) || !named.insert(one.to) {
                return refuse(ErrorCode::InvalidArgument, "A volume is named twice", "name each once");
            }
        }
        moves.iter().for_each(|one| self.swap_places(one.volume, one.to));
        done()
    }

    /// Two volumes swap their storage, and keep everything else.
    pub(super) fn swap_places(&mut self, volume: VolumeId, to: VolumeId) {
        let (Some(mut volume), Some(mut to)) = (self.volumes.get(&volume).cloned(), self.volumes.get(&to).cloned())
        else {
            return;
        };
        swap(&mut volume.pool, &mut to.pool);
        swap(&mut volume.vtree, &mut to.vtree);
        swap(&mut volume.first_group, &mut to.first_group);
        swap(&mut volume.snap_seq, &mut to.snap_seq);
        swap(&mut volume.ancestors, &mut to.ancestors);
        to.labels.remove(MOVE_LABEL);
        for moved in [volume, to] {
            self.touch(MapKey::Volume(moved.id));
            self.volumes.put(moved);
        }
    }

    /// True if the volume has no mapping but this one, and no older generation can write.
    pub(super) fn is_open_only_by(&self, volume: VolumeId, only: Option<(SdcId, AttachGeneration)>) -> bool {
        let open = self.mappings_of(volume).map(|own| (own.sdc, own.generation, own.fenced && !own.revoked));
        open.eq(only.map(|(sdc, generation)| (sdc, generation, true)))
    }

    fn check_move(&self, sdc: SdcId, one: &VolumeMove) -> Result<(), CommandError> {
        let volume = self.find_calm_volume(&ObjectRef(one.volume.to_string()))?;
        let to = self.find_calm_volume(&ObjectRef(one.to.to_string()))?;
        let domain = |pool: StoragePoolId| self.pools.get(&pool).map(|pool| pool.protection_domain);
        let is_made_for_it = to.labels.get(MOVE_LABEL).is_some_and(|tree| *tree == volume.vtree.to_string());
        if !is_made_for_it || to.size_bytes < volume.size_bytes || domain(volume.pool) != domain(to.pool) {
            let message = format!(
                "Volume '{}' cannot be moved to '{}', which is not a valid target for this move",
                volume.name, to.name
            );
            return refuse(ErrorCode::InvalidArgument, message, "start the move again");
        }
        if !self.is_open_only_by(volume.id, one.generation.map(|generation| (sdc, generation))) {
            let message = format!("Volume '{}' was remapped during the move", volume.name);
            return refuse(ErrorCode::VolumeMapped, message, "start the move again on the host where it is mapped");
        }
        if self.mappings.values().any(|mapping| mapping.volume == to.id && mapping.sdc != sdc) {
            let message = format!("Volume '{}' is also mapped to another SDC", to.name);
            return refuse(ErrorCode::VolumeMapped, message, "unmap it there");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mdm_api::command::{AdminCommand, CommandAnswer, DaemonCommand};
    use mdm_api::model::Volume;

    use super::*;
    use crate::testing::{GIB, World, code};

    /// A volume, another one that was made to take its place, and a client that has the first.
    fn copied() -> (World, Volume, Volume, SdcId, AttachGeneration) {
        let mut world = World::new(3, 1, 2, 16);
        let volume = world.add_volume("db", GIB);
        let volume = world.state.volumes()[&volume].clone();
        let labels = BTreeMap::from([(MOVE_LABEL.to_owned(), volume.vtree.to_string())]);
        let add = AdminCommand::AddVolume { name: "copy".to_owned(), storage_pool: None, size_bytes: GIB, labels };
        let Ok(CommandAnswer::Volume { id: copy, .. }) = world.admin(add) else { panic!() };
        let sdc = world.add_sdc(1);
        world.map(volume.id, sdc).unwrap();
        let open = DaemonCommand::OpenMapping { volume: volume.id, sdc, opener: 5 };
        let Ok(CommandAnswer::Opened { generation, .. }) = world.daemon(open) else { panic!() };
        let copy = world.state.volumes()[&copy].clone();
        (world, volume, copy, sdc, generation)
    }

    fn place(world: &World, volume: VolumeId) -> (StoragePoolId, mdm_api::ids::VtreeId) {
        let volume = &world.state.volumes()[&volume];
        (volume.pool, volume.vtree)
    }

    #[test]
    fn a_volume_goes_on_in_the_place_of_its_copy_and_keeps_all_else() {
        let (mut world, volume, copy, sdc, generation) = copied();
        let one = VolumeMove { volume: volume.id, to: copy.id, generation: Some(generation) };
        world.daemon(DaemonCommand::MoveVolumes { sdc, moves: vec![one] }).unwrap();
        assert_eq!(place(&world, volume.id), (copy.pool, copy.vtree));
        assert_eq!(place(&world, copy.id), (volume.pool, volume.vtree));
        let now = world.state.volumes()[&volume.id].clone();
        assert_eq!(Volume { vtree: volume.vtree, ..now }, volume);
        let again = world.daemon(DaemonCommand::MoveVolumes { sdc, moves: vec![one] });
        assert_eq!(code(again), ErrorCode::InvalidArgument, "back it goes by another move");
    }

    #[test]
    fn a_volume_that_somebody_else_may_have_written_stays_where_it_is() {
        let (mut world, volume, copy, sdc, generation) = copied();
        let other = world.add_sdc(2);
        let ask = |world: &mut World, sdc, generation| {
            let moves = vec![VolumeMove { volume: volume.id, to: copy.id, generation }];
            code(world.daemon(DaemonCommand::MoveVolumes { sdc, moves }))
        };
        assert_eq!(ask(&mut world, other, Some(generation)), ErrorCode::VolumeMapped);
        assert_eq!(ask(&mut world, sdc, None), ErrorCode::VolumeMapped, "it is open");
        // The client has restarted: the data that its previous process copied may be stale.
        world.daemon(DaemonCommand::OpenMapping { volume: volume.id, sdc, opener: 6 }).unwrap();
        assert_eq!(ask(&mut world, sdc, Some(generation)), ErrorCode::VolumeMapped);
        assert_eq!(place(&world, volume.id), (volume.pool, volume.vtree));
    }
}
