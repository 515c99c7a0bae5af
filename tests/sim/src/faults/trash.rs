//! The trash. What is restored from it is read like any snapshot, and it gives way only for a reason.

use mdm_api::command::AdminCommand;
use mdm_api::trash::TrashCommand;

use crate::cluster::command;
use crate::plan::Fault;
use crate::world::World;

impl World {
    /// Restores those of these volumes that are in the trash. False if the trash has given way to a shortage of space.
    pub(super) fn restore_from_trash<'a>(&mut self, names: impl Iterator<Item = &'a str>) -> Result<bool, String> {
        let can_lack_space = self.core.plan.faults.iter().any(|fault| matches!(fault, Fault::FillPool | Fault::Full));
        // An incident can fill a file system.
        let may_give_way = can_lack_space || self.core.plan.follows_remedies;
        for name in names {
            let restore = TrashCommand::Restore { volume: name.into(), name: None, as_thin: false };
            let is_restored = command(self, AdminCommand::Trash(restore)).is_ok();
            self.core.marks.hit_if("trash", is_restored);
            let state = self.state().ok_or("nobody leads")?;
            let is_deleted = state.volumes().values().all(|volume| volume.name != name);
            if is_deleted && may_give_way {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
