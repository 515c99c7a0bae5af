//! Switches the discards of each store by its disk and its pool, and says when they have stopped.

use mdm_api::ids::DeviceId;
use sds_store::io::DiskError;

use crate::action::{Action, Severity};
use crate::devices::Stage;
use crate::node::Node;

/// For users.
pub(crate) fn describe(error: DiskError) -> String {
    let cause = if error == DiskError::Hung { "one took more than 3 s".to_owned() } else { error.to_string() };
    format!("discards have stopped ({cause}), so the disk does not learn of freed space; the data is not affected")
}

impl Node {
    pub(crate) fn device_discards(&mut self, device: DeviceId) {
        if let Some(slot) = self.devices.get_mut(&device) {
            slot.can_discard = true;
        }
    }

    pub(crate) fn follow_discard_settings(&mut self, out: &mut Vec<Action>) {
        let capable = self.devices.iter().filter(|(_, slot)| slot.can_discard).map(|(device, _)| *device);
        for device in capable.collect::<Vec<_>>() {
            let pool = self.map.device(device).and_then(|record| self.map.storage_pool(record.pool));
            // A disk that the system has not accepted may be needed as it is.
            let is_wanted = pool.is_some_and(|pool| !pool.discard_off) && self.is_usable(device);
            let Some(slot) = self.devices.get_mut(&device) else { continue };
            let Stage::Open(open) = &mut slot.stage else { continue };
            let error = open.store.set_discards(is_wanted);
            if let (None, Some(error)) = (std::mem::replace(&mut slot.discard_error, error), error) {
                out.push(Action::notice(
                    Severity::Warning,
                    format!("device {device} at {}: {}", slot.path, describe(error)),
                ));
            }
        }
    }
}
