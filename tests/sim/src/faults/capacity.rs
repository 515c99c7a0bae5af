//! An operator changes compression and thick volumes under the load.

use mdm_api::capacity::Compress;
use mdm_api::command::{AdminCommand, ObjectRef};

use crate::world::World;

/// The pool compresses what has not changed for a second, or nothing more.
pub fn compress_command(compress: Compress) -> AdminCommand {
    AdminCommand::ConfigureStoragePool {
        storage_pool: "pool".into(),
        copies: 0,
        min_isr: 0,
        rebuild: None,
        media: None,
        discard: None,
        compress: Some(compress),
        pack_after_s: Some(1),
        layout: None,
        accepts_no_spare: false,
    }
}

impl World {
    pub(super) fn change_compression(&mut self) -> bool {
        let command = match self.faults.rng.below(6) {
            0 => compress_command(Compress::Off),
            1 => AdminCommand::EstimateCompression { storage_pool: "pool".into() },
            _ => compress_command(Compress::Cold),
        };
        self.operator().command(command);
        true
    }

    pub(super) fn change_provisioning(&mut self) -> bool {
        let [_, .., last] = self.core.directory.volumes[..] else { return false };
        let is_thick = self.faults.rng.one_in(2);
        self.operator().command(AdminCommand::SetThick { volume: ObjectRef(last.to_string()), is_thick });
        true
    }
}
