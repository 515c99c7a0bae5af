//! I46: the last good copy of a block is never deleted or overwritten, and it is used once its disk is back.
//!
//! The checker reads the disks themselves. It does so only for groups that have depended on damaged disks alone.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::PositionId;
use mdm_api::config::PgConfig;
use mdm_api::ids::{DeviceId, PgId};
use sds_api::block::LayerKey;
use sds_replica::Status;

use super::copies::{Block, Blocks, Copy};
use crate::clock::{SECOND, Time};
use crate::world::World;

/// A proof that a group is intact may be so much older than the return of a kept copy, or than its departure.
const PROOF_AGE: Time = 7 * SECOND;
/// Blocks are repaired within this time after the faults.
const REPAIRED_WITHIN: Time = 120 * SECOND;

#[derive(Debug, Default)]
pub struct LastCopies {
    /// The configurations that were just replaced.
    pub(super) replaced: Vec<PgConfig>,
    /// When a fault last damaged each device.
    pub damaged_at: BTreeMap<DeviceId, Time>,
    /// When each device was last seen to be offline.
    pub(super) absent_at: BTreeMap<DeviceId, Time>,
    /// When each copy was last a member.
    member_at: BTreeMap<(PgId, DeviceId), Time>,
    /// Blocks that only copies outside the ISR had at the last look, with one such device.
    endangered: BTreeMap<PgId, (Time, BTreeMap<Block, DeviceId>)>,
}

impl World {
    /// A cold block is good if the devices that the configuration names have enough of its shards.
    fn blocks_on(&self, config: &PgConfig, device: DeviceId) -> Option<Blocks> {
        let mut blocks = self.plain_blocks_on(config.pg, device)?;
        let stripes = Vec::from_iter(blocks.coded.iter().map(|(_, coded)| &coded.stripe));
        let shards = self.shards_on_disks(config, &stripes, |position| position.devices().collect());
        for (layer, coded) in &blocks.coded {
            let found = shards.cold_blocks(&coded.stripe, &coded.checksums);
            for ((block, checksum), found) in coded.stripe.cold.iter().zip(&coded.checksums).zip(found) {
                let set = if found.is_some() { &mut blocks.good } else { &mut blocks.bad };
                set.insert((*layer, block, *checksum));
            }
        }
        Some(blocks)
    }

    pub(super) fn plain_blocks_on(&self, pg: PgId, device: DeviceId) -> Option<Blocks> {
        let mut disk = self.slot_of(device).filter(|slot| !slot.is_lost)?.disk.duplicate();
        let protocol = &self.core.watch.protocol;
        Copy::open_without(&mut disk, |entry| protocol.is_superseded(entry) || protocol.is_open_merge(entry))
            .ok()?
            .blocks(pg)
            .ok()
    }

    /// The blocks that all in-sync copies know, and of which none has the content.
    pub(super) fn lost_blocks(&self, config: &PgConfig) -> BTreeSet<Block> {
        let mut lost: Option<BTreeSet<Block>> = None;
        for bad in config.isr.iter().map(|device| self.blocks_on(config, *device).unwrap_or_default().bad) {
            let still = lost.take().map_or_else(|| bad.clone(), |lost| &lost & &bad);
            if lost.insert(still).is_empty() {
                break;
            }
        }
        lost.unwrap_or_default()
    }

    /// True if the leader is deleting, or has deleted, every volume that shows the layer.
    fn is_removed(&self, layer: LayerKey) -> bool {
        self.state().is_some_and(|state| {
            let mut tree = state.volumes().values().filter(|volume| volume.vtree == layer.chunk.vtree);
            !tree.any(|volume| !volume.removing && volume.shows(layer.snap_seq))
        })
    }

    /// Those of the blocks that one of the devices has.
    fn found_on(&self, config: &PgConfig, lost: &BTreeSet<Block>, devices: &[DeviceId]) -> BTreeMap<Block, DeviceId> {
        let found = |device: &DeviceId| {
            let good = self.blocks_on(config, *device).unwrap_or_default().good;
            Vec::from_iter(good.intersection(lost).map(|block| (*block, *device)))
        };
        devices.iter().filter(|_| !lost.is_empty()).flat_map(found).collect()
    }

    /// Groups have new configurations, of which no server knows yet.
    pub(crate) fn check_deletions(&mut self) {
        for before in std::mem::take(&mut self.core.watch.last_copies.replaced) {
            let holders = before.positions().flat_map(|(_, position)| position.members());
            let members = before.isr.iter().chain(&before.learners).copied().chain(holders);
            self.core.watch.last_copies.member_at.extend(members.map(|device| ((before.pg, device), self.core.now)));
            if let Err(text) = self.check_change(&before) {
                self.core.watch.fail(self.core.now, text);
            }
        }
    }

    fn check_change(&mut self, before: &PgConfig) -> Result<(), String> {
        let pg = before.pg;
        let watch = &mut self.core.watch;
        let Some(config) = watch.newest(pg).cloned().filter(|_| watch.exposed.contains(&pg)) else { return Ok(()) };
        let has_spares = config.holders().chain(before.holders()).any(|device| !config.isr.contains(&device));
        let (looked_at, endangered) = watch.last_copies.endangered.remove(&pg).unwrap_or_default();
        let is_named = |(id, device): &(PositionId, DeviceId)| {
            config.position(*id).is_some_and(|at| at.devices().any(|own| own == *device))
        };
        let positions = before.positions().flat_map(|(id, at)| at.devices().map(move |device| (id, device)));
        let former_holders = Vec::from_iter(positions.filter(|at| !is_named(at)).map(|(_, device)| device));
        if watch.accepts_loss || !has_spares && endangered.is_empty() && former_holders.is_empty() {
            return Ok(());
        }
        let mut lost = self.lost_blocks(&config);
        // The drop of a removed layer may reach the disk of a learner before that of its primary.
        lost.retain(|(layer, ..)| !self.is_removed(*layer));
        // A released copy stays on a stalled disk for some time, even if its device has become a learner again since.
        let is_leftover = |device: &DeviceId| self.data_nodes().any(|node| node.is_deleting_former_copy(pg, *device));
        let spares = config.holders().skip(config.isr.len()).filter(|device| !is_leftover(device));
        let spared = self.found_on(&config, &lost, &Vec::from_iter(spares));
        lost.retain(|block| !spared.contains_key(block));

        let known = &self.core.watch.last_copies;
        let is_damaged_since = |device: &DeviceId, time| known.damaged_at.get(device).is_some_and(|at| *at >= time);
        // A device that is removed before the release of its copies is not erased.
        let is_in_system = |device: &DeviceId| !self.core.watch.retired.contains_key(device);
        let is_unexcused = |device: &DeviceId| {
            let present_since = known.absent_at.get(device).max(known.member_at.get(&(pg, *device)));
            let proof = present_since.map_or(0, |at| at.saturating_sub(PROOF_AGE));
            is_in_system(device)
                && !config
                    .isr
                    .iter()
                    .copied()
                    .chain(config.shard_devices())
                    .any(|member| is_damaged_since(&member, proof))
        };
        let released = before.holders().filter(|device| config.holders().all(|other| other != *device));
        let released = Vec::from_iter(released.filter(is_unexcused));
        if let Some((block, device)) = self.found_on(&config, &lost, &released).pop_first() {
            return Err(format!("I46: {pg} deletes its copy on {device}, which is the last good one of {block:?}"));
        }
        if !former_holders.is_empty()
            && former_holders.iter().all(is_unexcused)
            && let Some((block, _)) = self.found_on(before, &lost, &config.isr).pop_first()
        {
            return Err(format!("I46: {pg} deletes its shards on {former_holders:?}, without which {block:?} is lost"));
        }
        let is_overwritten = |(block, device): &(Block, DeviceId)| {
            let slot = self.slot_of(*device).filter(|slot| !slot.is_lost);
            let is_intact = slot.is_some_and(|slot| !slot.disk.damage.is_any() && !slot.disk.has_bad_sectors());
            // Its copy of a cold block lies on other disks.
            let is_cold = || {
                let coded = self.plain_blocks_on(pg, *device).unwrap_or_default().coded;
                coded.iter().any(|(layer, coded)| *layer == block.0 && coded.stripe.cold.contains(block.1))
            };
            let has_damaged_shards =
                || config.shard_devices().any(|holder| is_damaged_since(&holder, looked_at)) && is_cold();
            // A stalled disk has only finished a newer write. Either nobody has led since the last look, and the members have lost its
            // entry, or the primary cannot apply it yet, because it changes a part of the bad block.
            let is_superseded = || {
                let good = self.blocks_on(&config, *device).unwrap_or_default().good;
                (before.primary.is_none() || self.is_level_with_primary(&config, *device))
                    && good.iter().any(|other| (other.0, other.1) == (block.0, block.1))
            };
            lost.contains(block)
                && config.names(*device)
                && is_intact
                && !is_damaged_since(device, looked_at)
                && !has_damaged_shards()
                && !is_superseded()
        };
        if let Some((block, device)) = endangered.into_iter().find(is_overwritten) {
            return Err(format!("I46: {pg} has overwritten the last good copy of {block:?}, on {device}"));
        }
        self.core.marks.hit_if("I46", !spared.is_empty());
        self.core.watch.last_copies.endangered.insert(pg, (self.core.now, spared));
        Ok(())
    }

    /// After the faults, no block stays lost that a working disk has.
    pub(crate) fn check_returned_copies(&mut self) -> Result<(), String> {
        let end = self.core.now + REPAIRED_WITHIN;
        while self.core.watch.failure.is_none()
            && let Some((pg, (block, device))) = self.unused_good_copy()
        {
            if self.core.now >= end {
                let copies = self.data_nodes().flat_map(|server| server.replicas()).filter(|(own, ..)| *own == pg);
                let copies = Vec::from_iter(copies.map(|(_, device, status)| (device, status)));
                return Err(self.wrong(&format!("I46: {block:?} stays lost, although {device} has it: {copies:?}")));
            }
            self.resume_rebuilds()?;
            self.run_for(REPAIRED_WITHIN / 8);
        }
        Ok(())
    }

    fn status_of(&self, pg: PgId, device: DeviceId) -> Option<Status> {
        let mut replicas = self.data_nodes().flat_map(|server| server.replicas());
        replicas.find(|(own, at, _)| (*own, *at) == (pg, device)).map(|(.., status)| status)
    }

    /// True if a running copy is complete, and has committed exactly what the primary has.
    fn is_level_with_primary(&self, config: &PgConfig, device: DeviceId) -> bool {
        let committed = |device| self.status_of(config.pg, device).filter(|own| own.complete).map(|own| own.committed);
        committed(device).is_some_and(|own| config.primary.and_then(committed) == Some(own))
    }

    /// What a running copy has without the entries that it does not know to be committed. It applies no such entry.
    fn committed_blocks(&self, pg: PgId, device: DeviceId) -> Option<Blocks> {
        let status = self.status_of(pg, device)?;
        let mut disk = self.slot_of(device)?.disk.duplicate();
        Copy::open_without(&mut disk, |entry| entry.version.seq > status.committed).ok()?.blocks(pg).ok()
    }

    /// True if a suspect copy has the block only in an entry that it does not know to be committed.
    fn is_in_doubtful_entry(&self, pg: PgId, device: DeviceId, block: &Block) -> bool {
        self.status_of(pg, device).is_some_and(|status| status.suspect)
            && self.plain_blocks_on(pg, device).is_some_and(|all| all.good.contains(block))
            && self.committed_blocks(pg, device).is_some_and(|committed| !committed.good.contains(block))
    }

    fn unused_good_copy(&self) -> Option<(PgId, (Block, DeviceId))> {
        let state = self.state()?;
        let works = |device: &DeviceId| {
            let answers = self.slot_of(*device).is_some_and(|slot| !slot.is_sick() && !self.is_dead(slot));
            state.is_fit(*device) && answers
        };
        let exposed = self.core.watch.exposed.iter().filter_map(|pg| state.pg(*pg));
        // A block is lost only when all holders have said so.
        let answer =
            |config: &PgConfig| config.positions().filter_map(|(_, at)| at.holder).all(|holder| works(&holder));
        exposed.filter(|config| config.primary.is_some() && config.isr.iter().all(works) && answer(config)).find_map(
            |config| {
                let spares = Vec::from_iter(config.holders().skip(config.isr.len()).filter(works));
                spares.first()?;
                let mut found = self.found_on(config, &self.lost_blocks(config), &spares).into_iter();
                Some((config.pg, found.find(|(block, device)| !self.is_in_doubtful_entry(config.pg, *device, block))?))
            },
        )
    }
}
