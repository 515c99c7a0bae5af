//! The marks of slow devices.

use mdm_api::command::CommandResult;
use mdm_api::ids::DeviceId;
use mdm_api::map::MapKey;
use mdm_api::slow::{SlowMark, SlowStage};

use super::done;
use crate::replicated::command::SlowChange;
use crate::replicated::state::State;

impl State {
    /// True if the device is marked as slow.
    pub fn is_slow(&self, device: DeviceId) -> bool {
        self.devices.get(&device).is_some_and(|device| device.slow.is_set())
    }

    /// True if the device is so slow that its copies belong elsewhere.
    pub(crate) fn is_evacuated(&self, device: DeviceId) -> bool {
        self.devices.get(&device).is_some_and(|device| device.slow.stage == Some(SlowStage::Evacuated))
    }

    pub(super) fn mark_slow_devices(&mut self, changes: &[SlowChange]) -> CommandResult {
        for SlowChange { device, from, to } in changes.iter().copied() {
            if self.devices.get(&device).is_some_and(|record| record.slow == from) {
                let count = from.count.saturating_add(u8::from(!from.is_set()));
                self.set_slow_mark(device, SlowMark { stage: to, count });
            }
        }
        done()
    }

    pub(super) fn set_slow_mark(&mut self, id: DeviceId, mark: SlowMark) {
        if let Some(device) = self.devices.get_mut(&id).filter(|device| device.slow != mark) {
            device.slow = mark;
            self.touch(MapKey::Device(id));
        }
    }
}
