//! Disks that go back to an image of themselves (F39), and the checks that the system notices this (I62).

use std::collections::BTreeMap;

use mdm_api::epoch::JournalPosition;
use mdm_api::event::{Event, EventFilter};
use mdm_api::ids::DeviceId;

use super::{Memory, Undo};
use crate::clock::{MS, SECOND, Time};
use crate::host::sds::Slot;
use crate::net::NodeId;
use crate::plan::Fault;
use crate::world::World;

/// The managers record the position of a journal within this time.
const RECORDED_WITHIN: Time = 10 * SECOND;
/// The other servers stay off for longer than the managers wait for them.
const OTHERS_RETURN_AFTER: Time = 7 * SECOND;

/// What the managers know of a disk that was rolled back.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Knowledge {
    /// With the number of their last event before the rollback.
    Nothing(u64),
    /// They distrust it, and have not accepted an opening of it yet.
    Refused,
    /// They have accepted it as a suspect one.
    Noticed,
}

/// The devices that were rolled back and are not up to date again.
#[derive(Default)]
pub(super) struct Rollbacks(BTreeMap<DeviceId, Knowledge>);

impl Rollbacks {
    pub(super) fn are_noticed(&self) -> bool {
        self.0.values().all(|known| *known == Knowledge::Noticed)
    }
}

impl World {
    pub(super) fn take_first_images(&mut self) {
        if self.core.plan.faults.contains(&Fault::RollBackDevice) {
            for node in self.core.directory.sds_nodes.clone() {
                self.sds(node).into_iter().flat_map(|host| &mut host.slots).for_each(Slot::take_image);
            }
        }
    }

    /// The server crashes, and returns with an older disk. Sometimes the other hosts fail with it, and their disks may go back too.
    pub(super) fn roll_back_disk(&mut self, node: NodeId, slot: usize) -> bool {
        if !self.restore_image(node, slot) {
            return false;
        }
        let mut others = self.core.directory.sds_nodes.clone();
        others.retain(|other| *other != node && self.core.reach[*other].powered);
        if self.faults.rng.one_in(2) {
            self.until(Undo::Start(node));
            return true;
        }
        let strikes_all = self.core.plan.damage_anytime && self.faults.rng.one_in(3);
        for other in others {
            if strikes_all {
                self.restore_image(other, 0);
            }
            self.crash(other, true);
            self.undo_after(OTHERS_RETURN_AFTER, Undo::Power(other));
        }
        if self.faults.rng.one_in(2) {
            // It opens its disks several times before a manager hears of it.
            self.core.directory.mdm_nodes.clone().into_iter().for_each(|manager| self.cut_power(manager));
            (1..4).for_each(|turn| self.undo_after(turn * 300 * MS, Undo::Restart(node)));
        }
        self.start(node);
        true
    }

    /// Kills the server and restores the disk, unless its image is of the last seconds. Without an image, it takes one for later.
    fn restore_image(&mut self, node: NodeId, slot: usize) -> bool {
        let mut devices = self.core.directory.devices.iter();
        let Some((&device, _)) = devices.find(|(_, place)| **place == (node, slot)) else { return false };
        let recorded = self.state().and_then(|state| state.journal_position(device));
        let Some(place) = self.sds(node).map(|host| &mut host.slots[slot]) else { return false };
        let Some(position) = place.position_of_image() else {
            place.take_image();
            return false;
        };
        if place.is_sick() || place.is_borrowed || Some(position) >= recorded || self.faults.loss.is_some() {
            return false;
        }
        self.note_damage(node, slot);
        self.faults.memory = Memory::default();
        let last = self.state().and_then(|state| state.events(&EventFilter::default(), 0).pop());
        self.faults.rollbacks.0.insert(device, Knowledge::Nothing(last.map_or(0, |event| event.number)));
        self.core.marks.hit("F39");
        self.crash(node, false);
        if let Some(place) = self.sds(node).map(|host| &mut host.slots[slot]) {
            place.is_lost = true;
            place.roll_back();
        }
        true
    }

    /// A disk that was rolled back is in sync nowhere until the managers have distrusted it. Once it is up to date, it counts as intact.
    pub(crate) fn check_rollbacks(&mut self) {
        for (device, known) in self.faults.rollbacks.0.clone() {
            let (node, slot) = self.core.directory.devices[&device];
            let is_accepted = self.recorded_openings(node, slot).is_some();
            let Some(state) = self.state() else { return };
            let Some(record) = state.devices().get(&device) else {
                self.faults.rollbacks.0.remove(&device);
                continue;
            };
            let is_in_sync = state.pgs().values().any(|group| group.config.isr.contains(&device));
            // A disk with few groups may be distrusted, and be up to date again, between two looks. An event then tells of it.
            let object = format!("device {} of SDS {}", record.name, state.sds()[&record.sds].name);
            let is_told = |event: &Event| event.alert.code == "device_rolled_back" && event.alert.object == object;
            let is_unknown = || {
                matches!(known, Knowledge::Nothing(after)
                if !state.events(&EventFilter { after, within_s: None }, 0).iter().any(is_told))
            };
            if is_accepted && record.suspect {
                self.core.marks.hit_if("I62", known != Knowledge::Noticed);
                self.faults.rollbacks.0.insert(device, Knowledge::Noticed);
            } else if record.suspect && matches!(known, Knowledge::Nothing(_)) {
                // It may be accepted and catch up before the next look.
                self.faults.rollbacks.0.insert(device, Knowledge::Refused);
            } else if is_accepted && is_in_sync && is_unknown() {
                let text = format!("I62: {device} was rolled back, and counts as in sync");
                self.core.watch.fail(self.core.now, text);
            } else if is_accepted {
                self.faults.rollbacks.0.remove(&device);
                self.sds(node).into_iter().for_each(|host| host.slots[slot].is_lost = false);
            }
        }
    }

    /// Only a rollback of the last seconds may go unnoticed.
    pub(crate) fn check_recorded_positions(&mut self) -> Result<(), String> {
        let reports = self.data_nodes().flat_map(|server| server.heartbeat(Default::default()).devices);
        let reached: Vec<(DeviceId, JournalPosition)> =
            reports.filter_map(|report| Some((report.device, report.journal?))).collect();
        self.wait(RECORDED_WITHIN, "I62: the positions of the journals are not recorded", |world| {
            world.state().is_some_and(|state| {
                reached.iter().all(|(device, position)| {
                    let is_current = state.devices().get(device).is_some_and(|own| own.open_count == position.opening);
                    !is_current || !state.is_fit(*device) || state.journal_position(*device) >= Some(*position)
                })
            })
        })
    }
}
