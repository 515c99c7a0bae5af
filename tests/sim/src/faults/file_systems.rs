//! A file system that fills up, so that the leader lets its volume grow under the clients' requests.

use mdm_api::command::{AdminCommand, ObjectRef, Query};
use mdm_api::control::Request;
use mdm_api::file_system::{Fill, HostReport, MAX_SIZE_LABEL, VolumeReport};
use mdm_api::ids::VolumeId;

use crate::world::World;

/// Below the level of the alert, which no operator of the simulator could resolve.
const USED_PERCENT: u64 = 78;

impl World {
    /// Gives a volume a maximum size, and reports as its host's plugin would. False if it is mapped to nobody.
    pub(super) fn fill_file_system(&mut self, volume: VolumeId, max_bytes: u64) -> bool {
        let found = self.state().and_then(|state| {
            let mapping = state.mappings().values().find(|mapping| mapping.volume == volume)?;
            Some((mapping.sdc, state.volumes().get(&volume)?.size_bytes))
        });
        let Some((sdc, size_bytes)) = found else { return false };
        let (key, value) = (MAX_SIZE_LABEL.to_owned(), format!("{max_bytes}B"));
        self.operator().command(AdminCommand::LabelVolume { volume: ObjectRef(volume.to_string()), key, value });
        let mut fill = Fill::default();
        (fill.used_bytes, fill.available_bytes, fill.device_bytes) = (USED_PERCENT, 100 - USED_PERCENT, size_bytes);
        for report in HostReport::split(sdc, [VolumeReport::new(volume, Some(fill), None)]) {
            self.operator().ask(Request::Query(Query::FileSystems(report)));
        }
        true
    }
}
