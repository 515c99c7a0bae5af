//! Disks fail all writes and flushes for a while, or all operations, and then work again with all their data (F13, F14).
//!
//! This destroys nothing, so it may hit all copies at once and excuses no loss.

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::ids::DeviceId;
use mdm_api::model::{Device, DeviceState};

use super::Undo;
use crate::clock::{SECOND, Time};
use crate::cluster;
use crate::host::Host;
use crate::host::sds::Slot;
use crate::net::NodeId;
use crate::world::World;

/// Devices that are needed return within this time, and requests are answered within it after that.
const BACK_WITHIN: Time = 60 * SECOND;

fn clear_error(device: DeviceId) -> AdminCommand {
    AdminCommand::ClearDeviceError { device: ObjectRef(device.to_string()) }
}

impl World {
    /// One disk, or all disks of all servers.
    pub(super) fn begin_errors(&mut self) -> bool {
        let nodes = self.core.directory.sds_nodes.iter().copied();
        let mut disks: Vec<(NodeId, usize)> =
            nodes.flat_map(|node| (0..self.slots_of(node)).map(move |slot| (node, slot))).collect();
        if self.faults.rng.one_in(2) {
            disks = vec![*self.faults.rng.pick(&disks)];
        }
        let is_unplugged = self.faults.rng.one_in(2);
        for (node, slot) in &disks {
            self.mark_device(*node, *slot);
            if let Some(host) = self.sds(*node) {
                let slot = &mut host.slots[*slot];
                (slot.disk.condition.errs, slot.has_erred) = (true, true);
                slot.disk.condition.read_errs |= is_unplugged;
            }
        }
        self.until(Undo::Errors(disks));
        true
    }

    pub(super) fn end_errors(&mut self, disks: &[(NodeId, usize)]) {
        for (node, slot) in disks {
            if let Some(host) = self.sds(*node) {
                let condition = &mut host.slots[*slot].disk.condition;
                (condition.errs, condition.read_errs) = (false, false);
            }
        }
        if !self.faults.is_over && self.faults.rng.one_in(2) {
            self.until(Undo::ClearErrors);
        }
    }

    /// An operator clears the errors while other faults go on.
    pub(super) fn clear_errors_early(&mut self) {
        if !self.faults.is_over {
            for device in self.failed_but_intact().map(|device| device.id).collect::<Vec<_>>() {
                self.operator().command(clear_error(device));
            }
        }
    }

    pub(crate) fn slot_of(&self, device: DeviceId) -> Option<&Slot> {
        let (node, slot) = *self.core.directory.devices.get(&device)?;
        let Host::Sds(host) = &self.hosts[node] else { return None };
        host.slots.get(slot)
    }

    /// Devices that have failed, and whose disks work.
    fn failed_but_intact(&self) -> impl Iterator<Item = &Device> {
        let devices = self.state().into_iter().flat_map(|state| state.devices().values());
        let is_intact = |slot: &Slot| slot.has_erred && !slot.is_failing();
        devices
            .filter(move |device| device.state == DeviceState::Failed && self.slot_of(device.id).is_some_and(is_intact))
    }

    /// True if every server has a device, and no fault has destroyed one.
    fn has_all_disks(&self) -> bool {
        let Some(state) = self.state() else { return false };
        !self.core.watch.is_damaged
            && state.sds().keys().all(|sds| state.devices().values().any(|device| device.sds == *sds))
    }

    /// After the faults, all I/O must resume without an operator. Then an operator clears the remaining errors.
    pub(crate) fn await_failed_devices(&mut self) -> Result<(), String> {
        let has_erred =
            |slot: &Slot| slot.has_erred && slot.disk.damage.write_errors + slot.disk.damage.read_errors > 0;
        if !self.hosts.iter().any(|host| matches!(host, Host::Sds(host) if host.slots.iter().any(has_erred))) {
            return Ok(());
        }
        self.core.marks.hit("passing errors");
        // A server may not have reported a failure yet.
        self.run_for(8 * SECOND);
        self.wait(BACK_WITHIN, "a failed device with last copies did not return", |world| {
            let has_last_copy = |state: &mdm_core::State, id| state.pgs().values().any(|pg| pg.config.isr == [id]);
            world.state().is_some_and(|state| !world.failed_but_intact().any(|device| has_last_copy(state, device.id)))
        })?;
        if self.has_all_disks() {
            self.wait(BACK_WITHIN, "volumes are not removed after disk errors", World::guests_have_no_volumes)?;
            self.wait(BACK_WITHIN, "I/O did not resume after disk errors", World::is_quiet)?;
        }
        for device in self.failed_but_intact().map(|device| device.id).collect::<Vec<_>>() {
            // A stalled discard may outlast the faults.
            let is_free = |world: &Self| !world.slot_of(device).is_some_and(Slot::is_closing);
            self.wait(BACK_WITHIN, "a failed disk stays locked", is_free)?;
            let answer = cluster::command(self, clear_error(device));
            // It may have returned by itself meanwhile. One that was damaged besides may not open.
            let is_failed = self.failed_but_intact().any(|failed| failed.id == device);
            if is_failed && !self.core.watch.is_damaged && self.core.watch.failure.is_none() {
                return Err(format!("F13: {device} has not returned after its error was cleared: {answer:?}"));
            }
        }
        Ok(())
    }
}
