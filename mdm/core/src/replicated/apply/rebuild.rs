//! A storage pool's rebuild speed, and resuming after a pause.

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::error::CommandError;
use mdm_api::ids::StoragePoolId;
use mdm_api::limits::PAUSE_S;
use mdm_api::map::MapKey;
use mdm_api::model::RebuildSpeed;

use super::done;
use crate::replicated::state::State;

impl State {
    /// A pause keeps the speed that is to hold after it.
    pub(super) fn set_rebuild(
        &mut self,
        pool: &ObjectRef,
        speed: Option<RebuildSpeed>,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let (id, Some(speed)) = (self.find_pool(pool)?.id, speed) else { return Ok(()) };
        let Some(record) = self.pools.get_mut(&id) else { return Ok(()) };
        if speed == RebuildSpeed::Paused {
            record.paused_until_s = Some(at_s.saturating_add(PAUSE_S));
        } else {
            (record.speed, record.paused_until_s) = (speed, None);
        }
        self.touch(MapKey::StoragePool(id));
        Ok(())
    }

    /// Copies are made again, unless another pause has begun since.
    pub(super) fn pauses_over(&mut self, pauses: &[(StoragePoolId, u64)]) -> CommandResult {
        for (id, until_s) in pauses {
            if let Some(record) = self.pools.get_mut(id).filter(|pool| pool.paused_until_s == Some(*until_s)) {
                record.paused_until_s = None;
                self.touch(MapKey::StoragePool(*id));
            }
        }
        done()
    }
}
