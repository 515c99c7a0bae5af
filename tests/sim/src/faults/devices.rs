//! What happens to devices: they become slow, fail, and forget.

use mdm_api::ids::DeviceId;
use sds_store::layout::Geometry;

use super::{Memory, Undo};
use crate::clock::{MS, SECOND};
use crate::disk::Decay;
use crate::host::Host;
use crate::net::NodeId;
use crate::plan::Fault;
use crate::world::World;

impl World {
    pub(super) fn slow_disk(&mut self, node: NodeId, slowness: u64) -> bool {
        match &mut self.hosts[node] {
            Host::Sds(host) => {
                let slot = self.faults.rng.index(host.slots.len());
                self.set_disk_slowness(node, slot, slowness);
                self.until(Undo::Disk(node, slot));
            }
            Host::Mdm(host) => {
                host.slowness = slowness * 10;
                self.until(Undo::Files(node));
            }
            _ => return false,
        }
        true
    }

    /// What may take data. In most seeds it strikes one server, and only while nothing else is broken: these seeds must
    /// lose nothing.
    pub(super) fn damage(&mut self, fault: Fault) -> bool {
        let servers = self.core.directory.sds_nodes.clone();
        let is_compound = fault.destroys() && !self.is_sound();
        if !self.core.plan.damage_anytime {
            return !is_compound && self.damage_disk_of(servers[self.core.plan.damaged_sds], fault);
        }
        let node = self.pick(&servers);
        let is_done = self.damage_disk_of(node, fault);
        self.core.marks.hit_if("damage during a fault", is_done && is_compound);
        is_done
    }

    pub(super) fn damage_disk_of(&mut self, node: NodeId, fault: Fault) -> bool {
        let Host::Sds(host) = &self.hosts[node] else { return false };
        let Some(geometry) = Geometry::new(self.core.plan.device_bytes, self.core.plan.journal_bytes) else {
            return false;
        };
        let slot = self.faults.rng.index(host.slots.len());
        let is_watched = node == self.core.directory.sds_nodes[self.core.plan.damaged_sds];
        let forgotten = (fault == Fault::RotMetadata && is_watched).then(|| self.forgotten_location()).flatten();
        let slot = forgotten.map_or(slot, |(slot, _)| slot);
        let is_in_use = self.core.directory.devices.values().any(|place| *place == (node, slot));
        if host.slots[slot].is_borrowed || !is_in_use {
            return false;
        }
        if fault == Fault::RollBackDevice {
            return self.roll_back_disk(node, slot);
        }
        self.note_damage(node, slot);
        if fault == Fault::WipeDevice {
            return self.wipe_device(node, slot);
        }
        if matches!(fault, Fault::WriteError | Fault::FlushError | Fault::Hang) {
            self.mark_device(node, slot);
        }
        let Host::Sds(host) = &mut self.hosts[node] else { return false };
        let disk = &mut host.slots[slot].disk;
        let kept = match fault {
            Fault::ReadErrors => {
                disk.condition.read_errors_ppm = 20_000;
                // A copy that is the only one may be asked for just then.
                self.core.watch.may_miss_blocks = true;
                self.until(Undo::Disk(node, slot));
                return true;
            }
            Fault::WriteError => {
                disk.condition.fails_writes = true;
                return true;
            }
            Fault::FlushError => {
                disk.condition.fails_flush = true;
                return true;
            }
            Fault::Hang => {
                disk.condition.hangs = true;
                self.core.marks.hit("F19");
                self.note_stall(node);
                return true;
            }
            Fault::BadSector => disk.spoil(),
            Fault::Decay => return self.decay(node, slot, geometry.data_offset),
            Fault::Misdirect => {
                disk.condition.misdirects = true;
                Some(0)
            }
            Fault::RotMetadata => match forgotten {
                Some((_, page)) => {
                    self.core.marks.hit("stale");
                    disk.rot_page(page)
                }
                None => disk.rot_any(geometry.page_offset, geometry.data_offset, &[]),
            },
            _ => disk.rot_any(0, disk.size(), &geometry.super_offsets),
        };
        if let (Fault::Rot | Fault::RotMetadata, Some(page)) = (fault, kept) {
            let place = page * crate::disk::PAGE;
            let ring = self.core.plan.journal();
            self.core.marks.hit_if("F17", ring.contains(&place));
            self.core.marks.hit_if("F18", !ring.contains(&place) && place < geometry.data_offset);
        }
        self.core.watch.may_lose_blocks |= kept.is_some();
        if fault == Fault::RotMetadata && kept.is_some() {
            // Pages are looked at when a device is opened; back at once, it is in sync still, and nothing is compared.
            self.crash(node, false);
            self.undo_after(50 * MS, Undo::Start(node));
        }
        kept.is_some()
    }

    /// Devices answer nothing for a while, or have no room for what is new, and then all is as it was. Several at once, so that
    /// often no copy of a group answers.
    pub(super) fn stall(&mut self, fault: Fault) -> bool {
        let all = self.faults.rng.one_in(2);
        let one = self.pick(&self.core.directory.sds_nodes.clone());
        let duration = *self.faults.rng.pick(&[1, 4, 7, 20, 60]) * SECOND;
        let until = self.core.now + duration;
        for node in self.core.directory.sds_nodes.clone() {
            let Host::Sds(host) = &mut self.hosts[node] else { continue };
            for slot in host.slots.iter_mut().filter(|_| all || node == one) {
                match fault {
                    Fault::Silence => slot.disk.condition.silent_until = until,
                    _ => slot.disk.condition.full = true,
                }
            }
            if fault == Fault::Silence && (all || node == one) {
                self.note_stall(node);
            }
        }
        self.undo_after(duration, Undo::Stall);
        true
    }

    /// All of them answer, and have room.
    pub(crate) fn unstall(&mut self) {
        for node in self.core.directory.sds_nodes.clone() {
            let Host::Sds(host) = &mut self.hosts[node] else { continue };
            for slot in &mut host.slots {
                slot.disk.condition.silent_until = 0;
                slot.disk.condition.full = false;
            }
        }
    }

    /// Much of what is at home on a device goes bad at once, while clients read it and the device writes home late: what was
    /// repaired is asked for again before it is in its place (F15).
    fn decay(&mut self, node: NodeId, slot: usize, data_offset: u64) -> bool {
        let how = *self.faults.rng.pick(&[Decay::Zeros, Decay::Flips, Decay::Unreadable]);
        let share = *self.faults.rng.pick(&[2, 16, 64]);
        let apply_slowness = *self.faults.rng.pick(&[1, 30, 1000]);
        let Host::Sds(host) = &mut self.hosts[node] else { return false };
        let disk = &mut host.slots[slot].disk;
        let count = disk.decay(data_offset, share, how);
        disk.condition.apply_slowness = apply_slowness;
        self.core.watch.slowed.extend((apply_slowness > 1).then_some(node));
        self.core.trace.line(self.core.now, || format!("{count} pages of host {node}, slot {slot}: {how:?}"));
        self.core.watch.may_lose_blocks |= count > 0;
        self.until(Undo::Disk(node, slot));
        count > 0
    }

    /// True if nothing else is broken: what one device loses is elsewhere.
    pub(super) fn is_sound(&self) -> bool {
        self.faults.active.is_empty() && self.is_redundant()
    }

    /// A disk that was rolled back is accepted as a suspect one when its open count has caught up. It then counts as intact again.
    pub(crate) fn note_returned_disks(&mut self) {
        for (node, slot) in self.core.directory.devices.clone().into_values() {
            if self.recorded_openings(node, slot).is_some()
                && let Host::Sds(host) = &mut self.hosts[node]
            {
                host.slots[slot].is_lost = false;
            }
        }
    }

    pub(crate) fn unpin_image(&mut self, device: DeviceId) {
        let Some((node, slot)) = self.core.directory.devices.get(&device).copied() else { return };
        if let Some(slot) = self.sds(node).map(|host| &mut host.slots[slot]).filter(|slot| !slot.is_borrowed) {
            slot.pinned = None;
        }
    }

    fn wipe_device(&mut self, node: NodeId, slot: usize) -> bool {
        if self.sds(node).is_none_or(|host| host.slots[slot].is_sick()) {
            return false;
        }
        self.faults.memory = Memory::default();
        self.crash(node, false);
        if let Some(host) = self.sds(node) {
            host.slots[slot].is_lost = true;
            host.slots[slot].disk.wipe();
        }
        self.until(Undo::Start(node));
        true
    }
}
