//! For how long the devices of a data server have had layers that they could neither encode nor mirror again.
//!
//! Such layers come and go in a healthy pool: one may change while it is encoded. Only those that stay show that coding is behind.

use std::collections::BTreeMap;

use mdm_api::coding::CodingReport;
use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;

/// A device is behind if each of its reports for so long had such layers.
pub(crate) const BEHIND_MS: u64 = 3_600_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct DueLayers {
    since: BTreeMap<DeviceId, Nanos>,
}

impl DueLayers {
    pub(super) fn note(&mut self, now: Nanos, reports: &[(DeviceId, CodingReport)]) {
        let due = reports.iter().filter(|(_, report)| report.layers_due > 0);
        self.since = due.map(|(device, _)| (*device, self.since.get(device).copied().unwrap_or(now))).collect();
    }

    pub(crate) fn is_behind(&self, device: DeviceId, now: Nanos) -> bool {
        self.since.get(&device).is_some_and(|since| now.ms_since(*since) >= BEHIND_MS)
    }
}
