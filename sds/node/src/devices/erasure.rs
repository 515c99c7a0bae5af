//! Erases the disk of a device that leaves the system.
//!
//! Always true: a disk is erased only if the map has the request for its device, no group in that map names the device, and the disk's
//! own super block names this system, device and incarnation. A device that the map merely lacks is never touched (I46).

use mdm_api::erasure::ErasureProgress;
use mdm_api::ids::DeviceId;

use super::Devices;
use super::cx::{Cx, Due};
use super::device::{Device, Stage};
use crate::action::{Action, DiskToErase, Severity};

impl Devices {
    /// Begins the erasures that the map requests, and ends those that it no longer does.
    pub(crate) fn follow_erasures(&mut self, cx: &mut Cx<'_>) {
        if !cx.process.is_current() {
            return;
        }
        let differs = |(device, slot): (&DeviceId, &Device)| match (&slot.stage, self.erase_request(cx, *device)) {
            // An opening that is under way would take the disk's lock afterwards.
            (Stage::Requested, _) | (Stage::Erasing(_), Some(_)) => None,
            (Stage::Erasing(_), None) => Some((*device, None)),
            (_, disk) => disk.map(|disk| (*device, Some(disk))),
        };
        for (device, disk) in Vec::from_iter(self.all.iter().filter_map(differs)) {
            match disk {
                Some(disk) => self.begin_erasure(cx, disk),
                None => self.stop_device(cx, device, "its erasure was interrupted: remove it".to_owned()),
            }
        }
    }

    fn erase_request(&self, cx: &Cx<'_>, device: DeviceId) -> Option<DiskToErase> {
        let record =
            cx.map().device(device).filter(|record| record.is_being_erased() && record.sds == cx.process.sds())?;
        // The configurations are searched only until the erasure has begun.
        let has_begun = self.all.get(&device).is_some_and(|slot| slot.erasure().is_some());
        let mut configs = cx.map().pgs();
        let is_free = has_begun
            || configs.all(|config| config.holders().chain(config.shard_devices()).all(|holder| holder != device));
        is_free.then_some(DiskToErase { system: cx.process.settings().system, device, incarnation: record.incarnation })
    }

    fn begin_erasure(&mut self, cx: &mut Cx<'_>, disk: DiskToErase) {
        let device = disk.device;
        cx.due.push(Due::EndGroups(device));
        let Some(before) = self.all.remove(&device) else { return };
        if !before.is_closed() {
            cx.act(Action::CloseDevice { device });
        }
        let path = before.path;
        self.slices.close(before.stage);
        self.all.insert(device, Device::new(path.clone(), Stage::Erasing(ErasureProgress::Zeroed(0)), cx.now()));
        cx.act(Action::notice(Severity::Information, format!("device {device} at {path}: erasing its disk")));
        cx.act(Action::EraseDevice { disk, path });
    }

    pub(crate) fn erasure_advanced(&mut self, device: DeviceId, progress: ErasureProgress) {
        if let Some(Stage::Erasing(known)) = self.all.get_mut(&device).map(|slot| &mut slot.stage) {
            *known = progress;
        }
    }
}
