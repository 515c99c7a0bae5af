//! P3: as long as one copy that is in sync is good, nobody is told that a block cannot be read.

use mdm_api::coding::Row;
use mdm_api::config::PgConfig;
use mdm_api::ids::{DeviceId, PgId};

use crate::disk::Disk;
use crate::host::Host;
use crate::host::sds::Slot;
use crate::net::NodeId;
use crate::world::World;

/// A client was told that no copy of a block is good.
#[derive(Clone, Debug)]
pub struct Unread {
    pub pg: PgId,
    /// Its primary.
    pub device: DeviceId,
    /// Who was in sync, as far as the primary knew.
    pub isr: Vec<DeviceId>,
}

impl World {
    fn disk_of(&self, device: DeviceId) -> Option<&Disk> {
        let (node, slot) = *self.core.directory.devices.get(&device)?;
        match &self.hosts[node] {
            Host::Sds(host) => Some(&host.slots.get(slot)?.disk),
            _ => None,
        }
    }

    /// A block was given up: no device that is in sync, for the primary and for the metadata manager, may be whole.
    pub fn check_unread(&mut self) {
        for Unread { pg, device, isr } in std::mem::take(&mut self.core.watch.unread) {
            let Some(config) = self.core.watch.newest(pg) else { continue };
            let in_sync = isr.iter().filter(|device| config.isr.contains(device));
            let whole = in_sync.copied().find(|device| self.disk_of(*device).is_some_and(Disk::is_sound));
            match whole {
                // It was lost before, and the others were told so.
                Some(_) if self.core.watch.exposed.contains(&pg) => {}
                Some(_) if self.lacks_sound_shards(config) => drop(self.core.watch.exposed.insert(pg)),
                Some(whole) => {
                    let text = format!("P3: {device} gives a block of {pg} up, and {whole}, which is in sync, has it");
                    self.core.watch.fail(self.core.now, text);
                }
                None => drop(self.core.watch.exposed.insert(pg)),
            }
        }
    }

    fn lacks_sound_shards(&self, config: &PgConfig) -> bool {
        config
            .extra
            .rows
            .iter()
            .any(|row| row.spare_shards(|holder| self.disk_of(holder).is_some_and(Disk::is_sound)) < 0)
    }

    /// Notes which groups depend on damaged devices alone, or have too few shards on others.
    pub fn note_exposed(&mut self) {
        if !self.core.watch.is_damaged {
            return;
        }
        self.check_rollbacks();
        let Some(state) = self.state() else { return };
        // Other seeds lose a disk only while its groups have other copies.
        let is_dead = |slot: &Slot| self.core.plan.damage_anytime && slot.is_dead_for_good();
        // A store may have written over its damage while there was no manager to ask for the groups.
        let is_known_damaged = |device: &DeviceId| {
            let is_suspect = state.devices().get(device).is_some_and(|own| own.suspect);
            self.core.plan.damage_anytime && is_suspect && self.core.watch.last_copies.damaged_at.contains_key(device)
        };
        let is_bad = |device: &DeviceId| {
            is_known_damaged(device)
                || self.slot_of(*device).is_none_or(|slot| !slot.disk.is_sound() || slot.is_lost || is_dead(slot))
        };
        let lacks_shards = |config: &PgConfig| {
            config.extra.rows.iter().any(|row: &Row| row.spare_shards(|holder| !is_bad(&holder)) < 0)
        };
        let configs = || state.pgs().values().map(|record| &record.config);
        let exposed = configs().filter(|config| config.isr.iter().all(is_bad) || lacks_shards(config));
        let exposed: Vec<PgId> = exposed.map(|config| config.pg).collect();
        // Unlike a dead disk, one that was rolled back answers. A stripe that lacks too many shards then fails its reads.
        let loses_stripes = self.core.marks.count("F39") > 0 && configs().any(lacks_shards);
        let absent = Vec::from_iter(state.devices().keys().copied().filter(|device| !state.is_fit(*device)));
        let noticed = Vec::from_iter(state.devices().values().filter(|device| device.suspect).map(|device| device.id));
        self.core.watch.may_lose_blocks |= loses_stripes;
        self.core.watch.exposed.extend(exposed);
        self.core.watch.last_copies.absent_at.extend(absent.into_iter().map(|device| (device, self.core.now)));
        noticed.into_iter().for_each(|device| self.unpin_image(device));
    }

    /// A fault damages this disk.
    pub(crate) fn note_damage(&mut self, node: NodeId, slot: usize) {
        self.core.watch.is_damaged = true;
        let devices = self.core.directory.devices.iter().filter(|(_, place)| **place == (node, slot));
        self.core.watch.last_copies.damaged_at.extend(devices.map(|(device, _)| (*device, self.core.now)));
    }
}
