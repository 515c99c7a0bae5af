//! What the shell reports of the disks: their labels and health, a new size, and stalls. Idle disks are probed, so that a dead or silent
//! one is noticed before a client needs it (F13, F19).
//!
//! A probe reads one super block. The store fails if it can read none, and a probe without an answer is a stall like any other.

use std::collections::BTreeMap;

use mdm_api::disk::DiskLabel;
use mdm_api::health::DiskHealth;
use mdm_api::ids::DeviceId;
use mdm_api::mutants::{self, Mutant};
use mdm_api::text::size;
use sds_store::io::{DiskDone, DiskError};

use super::Devices;
use super::cx::{Cx, Due};
use super::device::{Device, Stage};
use super::stall::describe_stall;
use crate::action::{Action, Severity};
use crate::limits::PROBE_MS;

impl Devices {
    pub(crate) fn device_labelled(&mut self, device: DeviceId, label: DiskLabel) {
        if let Some(slot) = self.all.get_mut(&device) {
            slot.label = Some(label);
        }
    }

    pub(crate) fn device_is_rotational(&mut self, device: DeviceId) {
        if let Some(slot) = self.all.get_mut(&device) {
            slot.is_rotational = true;
        }
    }

    pub(crate) fn device_uses_threads(&mut self, device: DeviceId) {
        if let Some(slot) = self.all.get_mut(&device) {
            slot.uses_threads = true;
        }
    }

    pub(crate) fn device_discards(&mut self, device: DeviceId) {
        if let Some(slot) = self.all.get_mut(&device) {
            slot.can_discard = true;
        }
    }

    /// A disk that is smaller than its store has lost data, even if it gets its size back. Its copies must not count any more.
    pub(crate) fn device_resized(&mut self, cx: &mut Cx<'_>, device: DeviceId, size_bytes: u64) {
        let Some(slot) = self.all.get_mut(&device) else { return };
        slot.disk_bytes = size_bytes;
        cx.act(Action::notice(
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
                .fail(format!("its disk has shrunk from {} to {}", size(needed), size(size_bytes)), cx.work.outcomes());
            cx.work.queue_outcomes(device);
        }
    }

    /// A device has stalled, or answers again.
    pub(crate) fn device_stalled(
        &mut self,
        cx: &mut Cx<'_>,
        device: DeviceId,
        cause: Option<DiskError>,
        holds_writes: bool,
    ) {
        let now = cx.now();
        if let Some(cause) = cause.filter(|_| mutants::is_on(Mutant::FailStalledDevice)) {
            return self.device_gone(cx, device, cause);
        }
        let Some(slot) = self.all.get_mut(&device) else { return };
        slot.meter.set_paused(now, cause == Some(DiskError::NoSpace));
        slot.queue.is_bypassed = holds_writes;
        if !slot.stalls.note(now, cause, holds_writes) {
            return;
        }
        if cause == Some(DiskError::NoSpace) && matches!(slot.stage, Stage::Formatting { .. }) {
            // The device holds no data worth waiting for, and the user who adds it is waiting for the result.
            let reason = "the file system that holds the device is full: free space there, and add it again".to_owned();
            return self.not_opened(cx, device, reason);
        }
        let (severity, text) = match cause {
            Some(cause) => (Severity::Warning, describe_stall(cause)),
            None => (Severity::Information, "it responds again".to_owned()),
        };
        cx.act(Action::notice(severity, format!("device {device} at {}: {text}", slot.path)));
        cx.due.push(Due::Register);
    }

    /// Probes all devices at the same moment, so that an idle server wakes up once for them.
    pub(crate) fn probe_devices(&mut self, cx: &mut Cx<'_>) {
        if cx.now() < self.next_probe {
            return;
        }
        self.next_probe = cx.now().next_of_every(PROBE_MS);
        for device in self.all.keys().copied().collect::<Vec<_>>() {
            if let Some(Stage::Open(open)) = self.all.get_mut(&device).map(|slot| &mut slot.stage) {
                open.store.probe_if_idle(cx.process.now(), cx.work.outcomes());
                cx.work.queue_outcomes(device);
            }
        }
    }

    /// True if these completions only say that the device still responds.
    pub(crate) fn is_passed_probe(&self, device: DeviceId, done: &[DiskDone]) -> bool {
        let [DiskDone { id, result: Ok(_) }] = done else { return false };
        self.all.get(&device).and_then(Device::open).is_some_and(|open| open.store.is_probe(*id))
    }

    /// The health of the host's disks, by serial number.
    pub(crate) fn set_disk_health(&mut self, disks: BTreeMap<String, DiskHealth>) {
        self.disk_health = disks;
    }
}
