//! Disks that change their size. A device grows only by an operator's command, since the new end of its disk may hold other data.

use mdm_api::disk::DeviceGrowth;
use mdm_api::ids::DeviceId;
use mdm_api::text::size;
use sds_api::block::AU_BYTES;

use crate::action::{Action, Severity};
use crate::commands::Purpose;
use crate::devices::{Device, Stage};
use crate::node::Node;

impl Device {
    /// What it could grow to.
    pub(crate) fn possible_growth(&self) -> Option<DeviceGrowth> {
        let grown = self.open()?.store.geometry().grown(self.disk_bytes)?;
        Some(DeviceGrowth { disk_bytes: self.disk_bytes, size_bytes: grown.au_count * AU_BYTES as u64 })
    }
}

impl Node {
    /// A disk that is smaller than its store has lost data, even if it gets its size back. Its copies must not count any more.
    pub(crate) fn device_resized(&mut self, device: DeviceId, size_bytes: u64, out: &mut Vec<Action>) {
        let Some(slot) = self.devices.get_mut(&device) else { return };
        slot.disk_bytes = size_bytes;
        out.push(Action::notice(
            Severity::Information,
            format!("device {device} at {}: its disk has {} now", slot.path, size(size_bytes)),
        ));
        let store = match &mut slot.stage {
            Stage::Open(open) => &mut open.store,
            Stage::Loading { store, .. } => store,
            _ => return,
        };
        let needed = store.geometry().size_bytes;
        if size_bytes < needed {
            store
                .fail(format!("its disk has shrunk from {} to {}", size(needed), size(size_bytes)), &mut self.outcomes);
            self.queue_outcomes(device);
        }
    }

    /// Carries out what the map orders, and reports the end.
    pub(crate) fn grow_devices(&mut self, out: &mut Vec<Action>) {
        let ordered = self.devices.keys().filter_map(|device| Some((*device, self.map.device(*device)?.grow_to?)));
        for (device, disk_bytes) in ordered.filter(|(device, _)| self.is_usable(*device)).collect::<Vec<_>>() {
            let Some(slot) = self.devices.get_mut(&device) else { continue };
            let Stage::Open(open) = &mut slot.stage else { continue };
            if !open.store.grow(disk_bytes.min(slot.disk_bytes)) {
                let size_bytes = open.store.space().aus_total * AU_BYTES as u64;
                self.command(Purpose::Grown(device, DeviceGrowth { disk_bytes, size_bytes }), out);
            }
        }
    }
}
