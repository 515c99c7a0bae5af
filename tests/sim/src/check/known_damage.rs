//! I63: what was known of bad blocks stays known. After a restart of everything, the system is not `SAFE` while a block is lost that
//! was known to be, or while a disk that has needed repairs has more bad blocks. The checker reads the disks themselves.

use std::collections::BTreeSet;

use mdm_api::assessment::Safety;
use mdm_api::damage::ISOLATED_BLOCKS_MAX;
use mdm_api::ids::{DeviceId, PgId};
use sds_api::block::LayerKey;

use crate::clock::{MS, SECOND, Time};
use crate::disk::Decay;
use crate::host::Host;
use crate::world::World;

/// All copies learn of a loss, and save it, within this time.
const SAVED_WITHIN: Time = 3 * SECOND;
/// For so long the status is watched after the restart, in steps that are shorter than the time between two heartbeats.
const WATCHED_FOR: Time = 20 * SECOND;
const WATCH_STEP: Time = 20 * MS;
const SERVED_WITHIN: Time = 60 * SECOND;

/// The disks that corrupt all their data at the end of a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    OneServer,
    AllServers,
}

impl Corruption {
    /// One seed in eight has each.
    pub fn of_seed(seed: u64) -> Option<Self> {
        match seed % 8 {
            1 => Some(Self::OneServer),
            6 => Some(Self::AllServers),
            _ => None,
        }
    }
}

impl World {
    /// Corrupts the data, lets clients read a part of it, and restarts everything.
    pub(crate) fn corrupt_and_restart(&mut self, corruption: Corruption) -> Result<(), String> {
        let (servers, data) = (self.core.directory.sds_nodes.clone(), self.core.plan.data_offset());
        self.core.watch.may_lose_blocks = true;
        for (place, node) in servers.iter().copied().enumerate() {
            self.crash(node, false);
            let is_struck = corruption == Corruption::AllServers || place == self.core.plan.damaged_sds;
            for slot in (0..self.slots_of(node)).filter(|_| is_struck) {
                self.note_damage(node, slot);
                self.change_disk(node, slot, |slot| _ = slot.disk.decay(data, 64, Decay::Flips));
            }
        }
        self.note_exposed();
        servers.iter().for_each(|node| self.power_on(*node));
        for host in &mut self.hosts {
            if let Host::Sdc(host) = host {
                host.volumes.iter_mut().for_each(|volume| volume.read_everything(1));
            }
        }
        self.wake_clients();
        self.run_until(SERVED_WITHIN, World::is_quiet);
        self.restart_with_known_damage().map(drop)
    }

    /// Restarts all managers and data servers. True if the system says `SAFE` afterwards, and is right.
    pub(crate) fn restart_with_known_damage(&mut self) -> Result<bool, String> {
        let (lost, repaired) = (self.known_lost_blocks(), self.repaired_devices());
        if !lost.is_empty() {
            self.run_for(SAVED_WITHIN);
        }
        let directory = &self.core.directory;
        let mut nodes = [&directory.mdm_nodes[..], &directory.sds_nodes].concat();
        nodes.retain(|node| self.core.reach[*node].running);
        let power_lost = self.core.rng.one_in(2);
        nodes.iter().for_each(|node| self.crash(*node, power_lost));
        nodes.iter().for_each(|node| self.power_on(*node));
        self.core.marks.hit_if("I63", !lost.is_empty() || !repaired.is_empty());
        let end = self.core.now + WATCHED_FOR;
        while self.core.now < end && self.core.watch.failure.is_none() {
            self.run_for(WATCH_STEP);
            if self.view().is_some_and(|view| view.assessment.safety == Safety::Safe) {
                let wrong = self.forgotten_loss(&lost).or_else(|| self.unscrubbed_block(&repaired));
                return wrong.map_or(Ok(true), |text| Err(self.wrong(&text)));
            }
        }
        Ok(false)
    }

    fn known_lost_blocks(&self) -> BTreeSet<(PgId, LayerKey, u16)> {
        let leaders = self.data_nodes().flat_map(|server| server.leaders());
        let layers = leaders.flat_map(|(pg, _, replica)| replica.lost_layers().map(move |lost| (pg, lost)));
        layers.flat_map(|(pg, (layer, blocks))| Vec::from_iter(blocks.iter().map(|block| (pg, layer, block)))).collect()
    }

    /// Those with more repairs since their opening than one bad sector explains.
    fn repaired_devices(&self) -> Vec<DeviceId> {
        let stores = self.data_nodes().flat_map(|server| server.open_stores());
        stores.filter(|(_, store)| store.counters().repairs > ISOLATED_BLOCKS_MAX).map(|(device, _)| device).collect()
    }

    /// True if a volume outside the trash shows the layer. The status speaks only of those.
    fn is_in_use(&self, layer: LayerKey) -> bool {
        let mut volumes = self.state().into_iter().flat_map(|state| state.volumes().values());
        volumes.any(|volume| volume.vtree == layer.chunk.vtree && !volume.is_removed() && volume.shows(layer.snap_seq))
    }

    fn forgotten_loss(&self, known: &BTreeSet<(PgId, LayerKey, u16)>) -> Option<String> {
        let groups = BTreeSet::from_iter(known.iter().map(|(pg, ..)| *pg));
        groups.into_iter().find_map(|pg| {
            let mut lost = self.lost_blocks(self.state()?.pg(pg)?).into_iter();
            let block =
                lost.find(|(layer, block, _)| known.contains(&(pg, *layer, *block)) && self.is_in_use(*layer))?;
            Some(format!("I63: the status is SAFE, and {block:?} is still lost"))
        })
    }

    fn unscrubbed_block(&self, repaired: &[DeviceId]) -> Option<String> {
        let configs = self.state()?.pgs().values().map(|record| &record.config);
        let copies = configs.flat_map(|config| config.isr.iter().map(|device| (config.pg, *device)));
        copies.filter(|(_, device)| repaired.contains(device)).find_map(|(pg, device)| {
            let block = self.plain_blocks_on(pg, device)?.bad.into_iter().find(|(layer, ..)| self.is_in_use(*layer))?;
            Some(format!("I63: the status is SAFE, although {device} has needed repairs, and {block:?} is still bad"))
        })
    }
}
