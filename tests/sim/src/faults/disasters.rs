//! Two faults at once that are known for losing mirrored data.

use mdm_api::command::AdminCommand;
use mdm_api::recovery::RecoveryCommand;

use super::Undo;
use crate::clock::{MS, SECOND};
use crate::net::NodeId;
use crate::plan::Fault;
use crate::world::World;

impl World {
    /// A server is off until its copies are rebuilt, and the rebuild meets bad sectors.
    pub(super) fn rot_during_absence(&mut self) -> bool {
        let mut servers = self.core.directory.sds_nodes.clone();
        let absent = servers.remove(self.faults.rng.index(servers.len()));
        let rotting = self.pick(&servers);
        if !self.core.reach[absent].running || !self.damage_disk_of(rotting, Fault::Decay) {
            return false;
        }
        self.crash(absent, true);
        self.core.marks.hit("damage during a fault");
        self.undo_after(12 * SECOND, Undo::Power(absent));
        true
    }

    /// From now on all writes stay under way, so that a power cut tears them.
    pub(crate) fn hold_writes(&mut self) {
        for node in self.core.directory.sds_nodes.clone() {
            let is_running = self.core.reach[node].running;
            let slots = self.sds(node).into_iter().flat_map(|host| &mut host.slots);
            for slot in slots.filter(|_| is_running) {
                slot.disk.condition.hangs = true;
                slot.disk.condition.tears = true;
            }
        }
    }

    /// A power cut in the middle of writes, after which one server stays off.
    pub(super) fn begin_torn_blackout(&mut self) -> bool {
        let late = self.pick(&self.core.directory.sds_nodes.clone());
        self.hold_writes();
        self.undo_after(250 * MS, Undo::Blackout(late));
        true
    }

    /// All data servers lose their power, and all but one get it back.
    pub(crate) fn black_out(&mut self, late: NodeId) {
        let servers = self.core.directory.sds_nodes.clone();
        servers.iter().for_each(|node| self.crash(*node, true));
        servers.into_iter().filter(|node| *node != late).for_each(|node| self.power_on(node));
    }

    pub(super) fn continue_blackout(&mut self, late: NodeId) {
        self.black_out(late);
        if self.faults.is_over {
            return self.power_on(late);
        }
        self.undo_after(5 * SECOND, Undo::ResumePool);
        self.undo_after(9 * SECOND, Undo::Power(late));
    }

    pub(crate) fn resume_command(&mut self) -> AdminCommand {
        self.core.watch.was_resumed = true;
        AdminCommand::Recovery(RecoveryCommand::ResumePool { storage_pool: "pool".into() })
    }

    /// A server has moved to a new machine, with a copy of its disks. The old machine is kept.
    pub(crate) fn copy_machine(&mut self, node: NodeId) {
        self.crash(node, false);
        let Some(host) = self.sds(node) else { return };
        let disks = host.slots.iter().map(|slot| slot.disk.duplicate()).collect();
        self.faults.old_machine = Some((node, disks));
        self.start(node);
    }

    /// The old machine starts in place of the new one, or the other way round.
    pub(super) fn swap_machines(&mut self) {
        let Some((node, mut disks)) = self.faults.old_machine.take() else { return };
        self.crash(node, true);
        for (slot, other) in self.sds(node).into_iter().flat_map(|host| &mut host.slots).zip(&mut disks) {
            other.condition = slot.disk.condition;
            std::mem::swap(&mut slot.disk, other);
            slot.is_borrowed = !slot.is_borrowed;
            slot.pinned = slot.is_borrowed.then(|| slot.disk.image());
        }
        self.faults.is_old_machine_on = !self.faults.is_old_machine_on;
        self.faults.old_machine = self.faults.is_old_machine_on.then_some((node, disks));
        self.power_on(node);
    }
}
