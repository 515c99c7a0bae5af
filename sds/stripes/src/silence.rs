//! Devices that have let a read wait too long (F35). A frozen server keeps its connections, so its links show nothing.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;

use crate::limits::ANSWER_MS;

/// Reads ask these devices last, so that not every read waits for them.
#[derive(Default)]
pub(crate) struct Silence {
    noted_at: BTreeMap<DeviceId, Nanos>,
}

impl Silence {
    /// The device has not answered in time. Earlier notes that have run out are dropped.
    pub(crate) fn note(&mut self, device: DeviceId, now: Nanos) {
        self.noted_at.retain(|_, at| now.ms_since(*at) < ANSWER_MS);
        self.noted_at.insert(device, now);
    }

    /// A message has come from the device.
    pub(crate) fn end(&mut self, device: DeviceId) {
        self.noted_at.remove(&device);
    }

    /// A note runs out, because the late answer may have been lost with its connection.
    pub(crate) fn includes(&self, device: DeviceId, now: Nanos) -> bool {
        self.noted_at.get(&device).is_some_and(|at| now.ms_since(*at) < ANSWER_MS)
    }
}
