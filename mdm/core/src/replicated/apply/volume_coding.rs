//! Volumes that are excluded from erasure coding. A V-Tree shares its layers, so all its volumes have the same setting.

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::error::ErrorCode;

use super::{object, refuse};
use crate::State;

impl State {
    pub(super) fn set_volume_coding(&mut self, volume: &ObjectRef, stays_mirrored: bool) -> CommandResult {
        let volume = self.find_open_volume(volume)?;
        if !stays_mirrored && volume.is_local() {
            let message = format!("Volume '{}' is local, and only striped volumes can be erasure-coded", volume.name);
            return refuse(ErrorCode::WrongState, message, "convert it first with `scli volume move --layout striped`");
        }
        let (id, vtree) = (volume.id, volume.vtree);
        // Those in the trash too, because data servers keep a tree mirrored while any of its volumes says so.
        let tree = self.volumes.values().filter(|other| other.vtree == vtree);
        let changed = tree.filter(|other| other.extra.stays_mirrored != stays_mirrored).map(|other| other.id);
        for other in Vec::from_iter(changed) {
            self.change_volume(other, |volume| volume.extra.stays_mirrored = stays_mirrored);
        }
        object(id.0)
    }

    /// True if a pool or a volume has a setting for erasure coding, which earlier releases would drop.
    pub(crate) fn has_coding_settings(&self) -> bool {
        self.pools.values().any(|pool| pool.extra.coding.is_some())
            || self.volumes.values().any(|volume| volume.extra.stays_mirrored)
    }
}
