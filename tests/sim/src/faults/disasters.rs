//! Two faults at once that are known for losing mirrored data.

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::ids::DeviceId;
use mdm_api::recovery::RecoveryCommand;
use mdm_api::remedy::Remedy;

use super::Undo;
use crate::clock::{MS, SECOND};
use crate::cluster::command;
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

    pub(crate) fn resume_command(&mut self, storage_pool: ObjectRef) -> AdminCommand {
        self.core.watch.was_resumed = true;
        AdminCommand::Recovery(RecoveryCommand::ResumePool { storage_pool })
    }

    /// A copy with a torn journal waits for a second one, and so do fences. If that one is lost for good, the operator
    /// resumes the pool, as an alert must advise. False if no group waits for such a disk.
    pub(crate) fn resume_pool_with_lost_disk(&mut self) -> Result<bool, String> {
        let (Some(state), Some(view)) = (self.state(), self.view()) else { return Ok(false) };
        let is_lost =
            |device: &DeviceId| self.slot_of(*device).is_none_or(|slot| slot.is_lost || slot.is_dead_for_good());
        let mut waiting = state.pgs().values().filter(|record| record.config.primary.is_none());
        let is_advised =
            |pool| (0..view.alerts.len()).any(|alert| view.remedies(alert).contains(&Remedy::ResumePool { pool }));
        let found = waiting.find(|record| record.config.isr.iter().any(is_lost) && is_advised(record.config.pg.pool));
        let Some(pool) = found.map(|record| record.config.pg.pool) else { return Ok(false) };
        let resume = self.resume_command(ObjectRef(pool.to_string()));
        command(self, resume).map(|_| true)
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
