//! How many placement groups the journal of a device can hold.

use mdm_api::journal;
use mdm_api::model::Device;

use crate::observed::Observed;

impl Observed {
    /// The size of the journal comes from the device's server, or else follows from its bytes for data.
    pub(crate) fn groups_max(&self, device: &Device, data_bytes: u64) -> u64 {
        let reported = self.heartbeat_record(device.sds).map(|last| &last.heartbeat.extra.small_journals);
        let reported = reported.into_iter().flatten().find(|(id, _)| *id == device.id);
        journal::groups_max(reported.map_or_else(|| journal::estimated_bytes(data_bytes), |(_, bytes)| *bytes))
    }
}
