//! Devices whose disks have grown.

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::disk::DeviceGrowth;
use mdm_api::ids::{DeviceId, ProcessIncarnation, SdsId};
use mdm_api::map::MapKey;

use super::{done, object};
use crate::replicated::state::State;

impl State {
    pub(super) fn grow_device(&mut self, device: &ObjectRef, to: Option<DeviceGrowth>) -> CommandResult {
        let id = self.find_device(device)?.id;
        if let (Some(device), Some(to)) = (self.devices.get_mut(&id), to) {
            device.grow_to = Some(to.disk_bytes);
            self.touch(MapKey::Device(id));
        }
        object(id.0)
    }

    /// A late report ends no newer order, and never makes a device smaller.
    pub(super) fn device_grown(
        &mut self,
        sds: SdsId,
        process: ProcessIncarnation,
        id: DeviceId,
        to: DeviceGrowth,
    ) -> CommandResult {
        self.check_process(sds, process)?;
        if let Some(device) = self.devices.get_mut(&id).filter(|device| device.sds == sds && device.grow_to.is_some()) {
            device.size_bytes = device.size_bytes.max(to.size_bytes.min(to.disk_bytes));
            device.grow_to.take_if(|ordered| *ordered == to.disk_bytes);
            self.touch(MapKey::Device(id));
        }
        done()
    }
}
