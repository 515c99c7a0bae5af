//! The limit of a volume's access: nobody writes to a volume that is limited to reading, whatever its mappings allow.
//!
//! Servers and clients go by the mappings alone. So a limit takes the right to write from them, and they remember that they had it.

use mdm_api::command::{CommandAnswer, CommandResult, ObjectRef};
use mdm_api::epoch::Revision;
use mdm_api::feature::Feature;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::map::MapKey;
use mdm_api::model::{AccessMode, LOCK_LABEL, Origin};

use super::mapping::change_access;
use super::object;
use crate::replicated::state::State;

impl State {
    /// Makes a volume read-only for all clients, or lifts that limit. Clients whose access changes reopen it, as after
    /// [`Self::set_mapping_access`].
    pub(super) fn set_access_limit(&mut self, volume: &ObjectRef, access: AccessMode) -> CommandResult {
        let found = self.find_open_volume(volume)?;
        let (id, is_limited) = (found.id, access == AccessMode::ReadOnly);
        if found.is_read_only() != is_limited {
            self.change_limit(id, access);
        }
        // P8: a client that is being unmapped can write until its fence holds. Earlier rules did not wait for it.
        let awaits_unmaps = is_limited && self.log_rules >= Feature::LocalVolumes.log_rules();
        // A retry after a timeout waits for the same fences.
        let waiting = self.mappings_of(id).filter(|mapping| !mapping.fenced && (awaits_unmaps || !mapping.revoked));
        let (sdcs, fences): (Vec<SdcId>, Vec<Revision>) =
            waiting.map(|mapping| (mapping.sdc, mapping.fence_revision)).unzip();
        match fences.into_iter().max() {
            Some(fence_revision) => Ok(CommandAnswer::Unmapping { volume: id, sdcs, fence_revision }),
            None => object(id.0),
        }
    }

    fn change_limit(&mut self, id: VolumeId, access: AccessMode) {
        let is_limited = access == AccessMode::ReadOnly;
        let (revision, generation) = (self.next_revision(), self.next_generation());
        if let Some(volume) = self.volumes.get_mut(&id) {
            volume.is_limited = is_limited;
            volume.origin = volume.origin.map(|origin| Origin { is_read_only: false, ..origin });
            // A lock that is over, or a text that never was one: it must not hold from now on.
            volume.labels.remove(LOCK_LABEL);
        }
        self.touch(MapKey::Volume(id));
        let mut changed = Vec::new();
        for mapping in self.mappings.values_mut().filter(|mapping| mapping.volume == id && !mapping.revoked) {
            let is_other = if is_limited { mapping.access == AccessMode::ReadWrite } else { mapping.is_limited };
            if is_other {
                mapping.is_limited = is_limited;
                change_access(mapping, access, generation, revision);
                changed.push(mapping.sdc);
            }
        }
        changed.into_iter().for_each(|sdc| self.touch(MapKey::Mapping(id, sdc)));
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::command::{AdminCommand, DaemonCommand, NewSnapshot};
    use mdm_api::error::ErrorCode;
    use mdm_api::model::{Limits, Mapping};

    use super::*;
    use crate::testing::{GIB, Live, World, code, id};

    fn limit(world: &mut World, volume: VolumeId, access: AccessMode) -> CommandResult {
        world.admin(AdminCommand::SetAccessLimit { volume: id(volume.0), access })
    }

    fn open(world: &mut World, volume: VolumeId, sdc: SdcId, opener: u64) {
        world.daemon(DaemonCommand::OpenMapping { volume, sdc, opener }).unwrap();
    }

    fn mapping(world: &World, volume: VolumeId, sdc: SdcId) -> Mapping {
        world.state.mappings()[&(volume, sdc)].clone()
    }

    #[test]
    fn a_limited_volume_takes_no_writes_of_anybody_and_takes_them_again_from_whoever_could_write() {
        let mut world = World::new(3, 1, 2, 16);
        let volume = world.add_volume("db", GIB);
        let [writer, reader, later] = [1, 2, 3].map(|number| world.add_sdc(number));
        world.map(volume, writer).unwrap();
        let (access, limits) = (AccessMode::ReadOnly, Limits::default());
        let map =
            AdminCommand::MapVolume { volume: id(volume.0), sdc: id(reader.0), access, limits, allow_multiple: true };
        world.admin(map).unwrap();
        open(&mut world, volume, writer, 5);
        open(&mut world, volume, reader, 6);
        let before = [writer, reader].map(|sdc| mapping(&world, volume, sdc));

        let answer = limit(&mut world, volume, AccessMode::ReadOnly);
        let Ok(CommandAnswer::Unmapping { sdcs, fence_revision, .. }) = answer else { panic!("{answer:?}") };
        assert_eq!((sdcs, fence_revision), (vec![writer], world.state.revision()), "what it had under way is fenced");
        let limited = mapping(&world, volume, writer);
        assert!(limited.access == AccessMode::ReadOnly && !limited.fenced && limited.mapped > before[0].mapped);
        assert_eq!(mapping(&world, volume, reader), before[1], "who only reads is left alone");
        let again = limit(&mut world, volume, AccessMode::ReadOnly);
        assert!(
            matches!(again, Ok(CommandAnswer::Unmapping { .. })),
            "who asks again waits for the same fence: {again:?}"
        );

        world.map(volume, later).unwrap();
        assert_eq!(mapping(&world, volume, later).access, AccessMode::ReadOnly);
        let write =
            AdminCommand::SetMappingAccess { volume: id(volume.0), sdc: id(writer.0), access: AccessMode::ReadWrite };
        assert_eq!(code(world.admin(write)), ErrorCode::InvalidArgument);

        limit(&mut world, volume, AccessMode::ReadWrite).unwrap();
        let access = [writer, reader, later].map(|sdc| mapping(&world, volume, sdc).access);
        assert_eq!(access, [AccessMode::ReadWrite, AccessMode::ReadOnly, AccessMode::ReadWrite]);
    }

    #[test]
    fn a_limit_to_reading_waits_for_a_client_that_is_being_unmapped() {
        let mut world = World::new(3, 1, 2, 16);
        let (volume, writer) = (world.add_volume("db", GIB), world.add_sdc(1));
        world.map(volume, writer).unwrap();
        open(&mut world, volume, writer, 5);
        let unmapping = world.admin(AdminCommand::UnmapVolume { volume: id(volume.0), sdc: None }).unwrap();
        assert_eq!(limit(&mut world, volume, AccessMode::ReadOnly), Ok(unmapping));
        assert_eq!(limit(&mut world, volume, AccessMode::ReadWrite), object(volume.0));
    }

    #[test]
    fn a_read_only_snapshot_becomes_writable_but_not_while_it_is_locked() {
        let mut world = World::new(3, 1, 2, 16);
        let db = world.add_volume("db", GIB);
        limit(&mut world, db, AccessMode::ReadOnly).unwrap();
        let mut live = Live::new(world);
        let mut take = |labels: &[(&str, &str)], is_read_only| {
            let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let snapshots = vec![NewSnapshot { volume: id(db.0), name: String::new(), labels }];
            let add = AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only };
            let Ok(CommandAnswer::Snapshots { volumes, .. }) = live.world.admin(add) else { panic!() };
            live.pass(1000);
            volumes[0]
        };
        let (plain, locked, writable) = (take(&[], true), take(&[(LOCK_LABEL, "+1000")], true), take(&[], false));
        let mut world = live.world;
        let is_read_only = |world: &World, volume: VolumeId| world.state.volumes()[&volume].is_read_only();
        assert!(!is_read_only(&world, writable), "the limit of its volume is not its own");
        limit(&mut world, plain, AccessMode::ReadWrite).unwrap();
        assert!(!is_read_only(&world, plain));
        assert_eq!(code(limit(&mut world, locked, AccessMode::ReadWrite)), ErrorCode::PermissionDenied);
        world.skip_s(2000);
        limit(&mut world, locked, AccessMode::ReadWrite).unwrap();
        assert!(!is_read_only(&world, locked));
    }

    #[test]
    fn a_limit_makes_no_lock_of_a_label_that_was_none() {
        let mut world = World::new(3, 1, 2, 16);
        let labels = [(LOCK_LABEL.to_owned(), "9999999999999".to_owned())].into();
        let add = AdminCommand::AddVolume { name: "v".to_owned(), storage_pool: None, size_bytes: GIB, labels };
        let Ok(CommandAnswer::Volume { id: volume, .. }) = world.admin(add) else { panic!() };
        limit(&mut world, volume, AccessMode::ReadOnly).unwrap();
        limit(&mut world, volume, AccessMode::ReadWrite).unwrap();
    }
}
