//! Applies to each store what the map says of its device and its pool: media, discards, compression, format and size.

use mdm_api::capacity::{Compress, ESTIMATE_LAYERS, ESTIMATE_S, Estimate};
use mdm_api::disk::DeviceGrowth;
use mdm_api::ids::DeviceId;
use mdm_api::space::UNIT_BYTES;
use sds_api::block::AU_BYTES;
use sds_store::io::DiskError;
use sds_store::pack::Packing;
use smallvec::SmallVec;

use super::Devices;
use super::cx::{Cx, DeviceNews};
use super::device::Stage;
use crate::action::{Action, Severity};

/// The least sample of one device, so that its own figure means something.
const SAMPLE_LAYERS_MIN: u64 = 16;

impl Devices {
    pub(crate) fn follow_settings(&mut self, cx: &mut Cx<'_>) {
        self.grow_devices(cx);
        self.follow_media(cx);
        self.follow_discard_settings(cx);
        self.follow_compression(cx);
        self.follow_format(cx);
    }

    fn follow_media(&mut self, cx: &mut Cx<'_>) {
        for (device, slot) in &mut self.all {
            let pool = cx.process.pool_of(*device);
            slot.queue.is_hard_disk = pool.is_some_and(|pool| !pool.media.is_ssd());
        }
    }

    fn follow_discard_settings(&mut self, cx: &mut Cx<'_>) {
        let capable = self.all.iter().filter(|(_, slot)| slot.can_discard).map(|(device, _)| *device);
        for device in capable.collect::<Vec<_>>() {
            let pool = cx.process.pool_of(device);
            // A disk that the system has not accepted may be needed as it is.
            let is_wanted = pool.is_some_and(|pool| !pool.discard_off) && self.is_usable(cx.process, device);
            let Some(slot) = self.all.get_mut(&device) else { continue };
            let Stage::Open(open) = &mut slot.stage else { continue };
            let error = open.store.set_discards(is_wanted);
            if let (None, Some(error)) = (std::mem::replace(&mut slot.discard_error, error), error) {
                cx.act(Action::notice(
                    Severity::Warning,
                    format!("device {device} at {}: {}", slot.path, describe_discard_error(error)),
                ));
            }
        }
    }

    fn follow_compression(&mut self, cx: &mut Cx<'_>) {
        let time_s = cx.process.manager_time_s();
        for device in SmallVec::<DeviceId, 32>::from_iter(self.all.keys().copied()) {
            let pool = cx.process.pool_of(device);
            // A disk that the system has not accepted may be needed as it is.
            let pool = pool.filter(|_| self.is_usable(cx.process, device) && !cx.process.is_stopping());
            let Some(Stage::Open(open)) = self.all.get_mut(&device).map(|slot| &mut slot.stage) else { continue };
            let packing = pool.filter(|pool| pool.compression.compress == Compress::Cold).map(|pool| Packing {
                after_ms: pool.compression.pack_after_s.saturating_mul(1000),
                speed: pool.rebuild_speed(),
            });
            open.store.inner_mut().set_packing(packing);
            let Some((pool, asked_s)) = pool.and_then(|pool| Some((pool, pool.compression.estimate_s?))) else {
                continue;
            };
            let Some(time_s) = time_s else { continue };
            if time_s >= asked_s + ESTIMATE_S {
                // It would describe other data by now.
                open.estimate = None;
            } else if open.estimate.is_none_or(|begun| begun.asked_s != asked_s) {
                let devices = cx.map().devices().filter(|other| other.pool == pool.id).count() as u64;
                open.store.inner_mut().begin_sample(ESTIMATE_LAYERS.div_ceil(devices).max(SAMPLE_LAYERS_MIN));
                let space = open.store.space();
                let used_bytes =
                    space.aus_total.saturating_sub(space.aus_unused() + space.aus_quarantined) * UNIT_BYTES;
                open.estimate = Some(Estimate { asked_s, used_bytes, ..Estimate::default() });
                self.next_store_tick = cx.now();
            }
        }
    }

    /// Gives format 3 to stored devices of an earlier format, and a change log to those that were short of records.
    fn follow_format(&mut self, cx: &mut Cx<'_>) {
        if self.keeps_first_format || !cx.process.has_begun() {
            return;
        }
        // A disk that the system has not accepted may be needed as it is.
        let usable =
            self.all.keys().copied().filter(|device| self.is_usable(cx.process, *device) && !cx.process.is_stopping());
        for device in SmallVec::<DeviceId, 32>::from_iter(usable) {
            if let Some(Stage::Open(open)) = self.all.get_mut(&device).map(|slot| &mut slot.stage) {
                open.store.inner_mut().upgrade_format();
            }
        }
    }

    /// A device grows only by an operator's command, since the new end of its disk may hold other data.
    /// Carries out what the map requests, and reports the end.
    fn grow_devices(&mut self, cx: &mut Cx<'_>) {
        let requested = self.all.keys().filter_map(|device| Some((*device, cx.map().device(*device)?.grow_to?)));
        for (device, disk_bytes) in
            requested.filter(|(device, _)| self.is_usable(cx.process, *device)).collect::<Vec<_>>()
        {
            let Some(slot) = self.all.get_mut(&device) else { continue };
            let Stage::Open(open) = &mut slot.stage else { continue };
            if !open.store.grow(disk_bytes.min(slot.disk_bytes)) {
                let size_bytes = open.store.space().aus_total * AU_BYTES as u64;
                cx.tell(device, DeviceNews::Grown(DeviceGrowth { disk_bytes, size_bytes }));
            }
        }
    }
}

/// For users.
pub(super) fn describe_discard_error(error: DiskError) -> String {
    let cause = if error == DiskError::Hung { "one took more than 3 s".to_owned() } else { error.to_string() };
    format!("discards have stopped ({cause}), so the disk does not learn of freed space; the data is not affected")
}
