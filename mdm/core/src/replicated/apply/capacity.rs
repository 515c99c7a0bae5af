//! Thick volumes, and the settings of a pool for compression.
//!
//! Data servers keep the reservations (I44). Here a command is refused if its pool has no space for the one that it would add.

use std::collections::BTreeSet;

use mdm_api::capacity::{Compress, PACK_AFTER_S_MAX};
use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::StoragePoolId;
use mdm_api::limits::VOLUME_GRANULE_BYTES;
use mdm_api::map::MapKey;
use mdm_api::model::Volume;
use mdm_api::text::size;

use super::{object, refuse};
use crate::replicated::names::named;
use crate::replicated::state::State;

/// Refuses a time that a pool cannot have.
pub(super) fn check_pack_after(pack_after_s: Option<u64>) -> Result<(), CommandError> {
    if pack_after_s.is_some_and(|seconds| !(1..=PACK_AFTER_S_MAX).contains(&seconds)) {
        return refuse(ErrorCode::InvalidArgument, "--pack-after is out of range", "give a time from 1s to 365d");
    }
    Ok(())
}

impl State {
    pub(super) fn set_compression(
        &mut self,
        pool: &ObjectRef,
        compress: Option<Compress>,
        pack_after_s: Option<u64>,
    ) -> CommandResult {
        let id = self.find_pool(pool)?.id;
        if let Some(settings) = self.pools.get_mut(&id).map(|pool| &mut pool.compression) {
            settings.compress = compress.unwrap_or(settings.compress);
            settings.pack_after_s = pack_after_s.unwrap_or(settings.pack_after_s);
        }
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    pub(super) fn begin_estimate(&mut self, pool: &ObjectRef, at_s: u64) -> CommandResult {
        let id = self.find_pool(pool)?.id;
        if let Some(asked) = self.pools.get_mut(&id).map(|pool| &mut pool.compression.estimate_s) {
            // The time also tells two estimates apart.
            *asked = Some(asked.map_or(at_s, |last| at_s.max(last + 1)));
        }
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    pub(super) fn set_thick(&mut self, volume: &ObjectRef, is_thick: bool) -> CommandResult {
        let volume = self.find_open_volume(volume)?.clone();
        let id = volume.id;
        if volume.is_thick == is_thick {
            return object(id.0);
        }
        if is_thick && volume.is_local() {
            let message = format!("Volume '{}' is local, and only striped volumes can be thick", volume.name);
            return refuse(ErrorCode::WrongState, message, "convert it first with `scli volume move --layout striped`");
        }
        if is_thick {
            // Servers count the space of volumes with a delay.
            self.check_reservation(volume.pool, volume.size_bytes, &[]).map_err(|mut error| {
                error.remedy += ". If the volume was written just now, try again in a minute";
                error
            })?;
        }
        self.volumes.put(Volume { is_thick, ..volume });
        self.touch(MapKey::Volume(id));
        object(id.0)
    }

    /// The sizes of a pool's thick volumes.
    pub(crate) fn thick_bytes(&self, pool: StoragePoolId) -> u64 {
        self.volumes.thick().filter(|volume| volume.pool == pool).map(|volume| volume.size_bytes).sum()
    }

    /// Refuses snapshots of these volumes if a thick one could not reserve its whole size again.
    pub(super) fn check_snapshot_room(&self, sources: &[&Volume]) -> Result<(), CommandError> {
        let pools = BTreeSet::from_iter(sources.iter().filter(|volume| volume.is_thick).map(|volume| volume.pool));
        pools.into_iter().try_for_each(|pool| self.check_reservation(pool, 0, sources))
    }

    /// Refuses to reserve `added` bytes more, and to take what the thick ones among `sources` have written out of their reservations.
    pub(super) fn check_reservation(
        &self,
        pool: StoragePoolId,
        added: u64,
        sources: &[&Volume],
    ) -> Result<(), CommandError> {
        let Some(room) = self.thick_room.iter().find(|room| room.pool == pool) else { return Ok(()) };
        let is_counted = |volume: &&Volume| volume.is_thick && volume.pool == pool;
        let names = Vec::from_iter(sources.iter().copied().filter(is_counted).map(|volume| volume.name.as_str()));
        if added == 0 && names.is_empty() {
            return Ok(());
        }
        let Some(max_bytes) = room.max_bytes else {
            let message = "Not all data servers have reported their free space yet";
            return refuse(ErrorCode::Busy, message, "try again in a moment");
        };
        // The measurement may be older than snapshots that are not complete.
        let incomplete = self.volumes.transient().filter(|volume| volume.is_incomplete());
        let earlier = incomplete.filter_map(|snapshot| self.volumes.get(&snapshot.origin?.volume));
        let sizes = sources.iter().copied().chain(earlier).filter(is_counted).map(|volume| volume.size_bytes);
        let needed = added + sizes.sum::<u64>().min(room.written_bytes);
        let free = max_bytes.saturating_sub(self.thick_bytes(pool)) / VOLUME_GRANULE_BYTES * VOLUME_GRANULE_BYTES;
        if needed <= free {
            return Ok(());
        }
        let name = self.pools.get(&pool).map_or("", |pool| &pool.name);
        let shortage = format!("but storage pool '{name}' can reserve only {}", size(free));
        let (message, remedy) = match names[..] {
            [] => (
                format!("The thick volume needs {} more, {shortage}", size(needed)),
                "add devices, remove volumes or snapshots, or use a thin volume",
            ),
            [name] => (
                format!("A snapshot of thick volume '{name}' must reserve {} again, {shortage}", size(needed)),
                "add devices, remove volumes or snapshots, or make the volume thin with `scli volume set-provisioning`",
            ),
            _ => (
                format!(
                    "Snapshots of the thick volumes {} must reserve {} again, {shortage}",
                    named(names),
                    size(needed)
                ),
                "add devices, remove volumes or snapshots, or make the volumes thin with `scli volume set-provisioning`",
            ),
        };
        refuse(ErrorCode::VolumeTooLarge, message, remedy)
    }
}
