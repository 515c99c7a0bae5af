//! Probes of idle devices, so that a dead or silent disk is noticed before a client needs it (F13, F19).
//!
//! A probe reads one super block. The store fails if it can read none, and a probe without an answer is a stall like any other.

use mdm_api::ids::DeviceId;
use sds_store::io::DiskDone;

use crate::devices::{Device, Stage};
use crate::limits::PROBE_MS;
use crate::node::Node;

impl Node {
    /// Probes all devices at the same moment, so that an idle server wakes up once for them.
    pub(crate) fn probe_devices(&mut self) {
        if self.now < self.next_probe {
            return;
        }
        self.next_probe = self.now.next_of_every(PROBE_MS);
        for device in self.devices.keys().copied().collect::<Vec<_>>() {
            if let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) {
                open.store.probe_if_idle(self.now, &mut self.outcomes);
                self.queue_outcomes(device);
            }
        }
    }

    /// True if these completions only say that the device still responds.
    pub(crate) fn is_passed_probe(&self, device: DeviceId, done: &[DiskDone]) -> bool {
        let [DiskDone { id, result: Ok(_) }] = done else { return false };
        self.devices.get(&device).and_then(Device::open).is_some_and(|open| open.store.is_probe(*id))
    }
}
