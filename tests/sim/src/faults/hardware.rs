//! Disks that change without failing, and servers that change their fault set or their addresses.

use mdm_api::address::{AddressChange, AddressRole};
use mdm_api::command::AdminCommand;
use mdm_api::health::{DiskHealth, Verdict};

use super::Undo;
use crate::clock::SECOND;
use crate::core::Input;
use crate::disk::Discards;
use crate::host::sds::Slot;
use crate::net::NodeId;
use crate::world::World;

/// What a disk says about itself.
pub(crate) fn health(word: &str) -> Option<DiskHealth> {
    let mut health = DiskHealth { verdict: Some(Verdict::Passed), ..DiskHealth::default() };
    match word {
        "is-failing" => health.verdict = Some(Verdict::SpareLow),
        "is-worn" => health.wear_percent = Some(95),
        "is-hot" => (health.is_hot, health.temperature_c) = (true, Some(75)),
        "is-good" => {}
        _ => return None,
    }
    Some(health)
}

/// The one fault set of a simulated system.
pub(crate) const FAULT_SET: &str = "rack";

pub(crate) fn set_fault_set(server: usize, is_member: bool) -> AdminCommand {
    AdminCommand::SetFaultSet {
        sds: format!("sds{server}").as_str().into(),
        fault_set: is_member.then(|| FAULT_SET.into()),
    }
}

pub(crate) fn add_second_address(server: usize) -> AdminCommand {
    AdminCommand::ChangeSdsAddress {
        sds: format!("sds{server}").as_str().into(),
        address: format!("spare{server}:7000"),
        change: AddressChange::Add(AddressRole::All),
    }
}

impl World {
    /// Changes a disk, and lets its server notice.
    pub(crate) fn change_disk(&mut self, server: NodeId, slot: usize, change: impl FnOnce(&mut Slot)) {
        if let Some(host) = self.sds(server) {
            change(&mut host.slots[slot]);
            self.core.later(server, 0, Input::DisksChanged);
        }
    }

    fn pick_disk(&mut self) -> (NodeId, usize) {
        let server = self.pick(&self.core.directory.sds_nodes.clone());
        let slots = self.slots_of(server);
        (server, self.faults.rng.index(slots))
    }

    pub(super) fn join_fault_set(&mut self) -> bool {
        let servers = self.core.directory.sds_nodes.len();
        let first = self.faults.rng.index(servers);
        for server in [first, (first + 1) % servers] {
            self.operator().command(set_fault_set(server, true));
            let duration = self.duration() + 2 * SECOND;
            self.undo_after(duration, Undo::FaultSet(server));
        }
        true
    }

    pub(super) fn grow_disk(&mut self) -> bool {
        let (server, slot) = self.pick_disk();
        let Some(device) = self.sds(server).and_then(|host| host.slots[slot].device()) else { return false };
        let bytes = self.faults.rng.between(1, 16) << 20;
        self.change_disk(server, slot, |slot| slot.disk.resize(slot.disk.size() + bytes));
        self.until(Undo::Grow(device));
        true
    }

    pub(super) fn spoil_discards(&mut self) -> bool {
        let (server, slot) = self.pick_disk();
        let discards = *self.faults.rng.pick(&[Discards::Fail, Discards::Stall]);
        self.change_disk(server, slot, |slot| slot.disk.condition.discards = discards);
        self.core.plan.discards
    }

    pub(super) fn report_bad_health(&mut self) -> bool {
        let (server, slot) = self.pick_disk();
        let word = *self.faults.rng.pick(&["is-failing", "is-worn", "is-hot"]);
        let Some(health) = health(word) else { return false };
        self.change_disk(server, slot, |slot| slot.health = health);
        self.until(Undo::Health(server, slot));
        true
    }
}
