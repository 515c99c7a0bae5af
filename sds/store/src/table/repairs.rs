//! Decides which good copies of bad blocks still count. Those that do not are returned: the journal must let them go.

use mdm_api::epoch::Seq;
use mdm_api::mutants;
use mdm_api::mutants::Mutant;

use crate::layer::{Layer, Repair};
use crate::table::ChunkTable;

impl ChunkTable {
    /// True if the block in the data area is still the one that a repair restores, as far as is known.
    pub(crate) fn is_repair_due(&self, slot: u32, block: u16, checksum: u32) -> bool {
        let is_present = self.layers.at(slot).is_some_and(|layer| layer.present.contains(block));
        let recorded = self.checksum_cache.get(slot).map(|checksums| checksums[usize::from(block)]);
        is_present && (recorded.is_none_or(|sum| sum == checksum) || self.checksum_cache.lost(slot).contains(block))
    }

    /// The good copy of a block that is not written in place yet, if it is known to be what must be there.
    pub(crate) fn repaired(&self, slot: u32, block: u16, over: Option<Seq>) -> Option<&Repair> {
        let repairs = self.layers.at(slot)?.repairs();
        if mutants::is_on(Mutant::ReadBadPlace)
            || repairs.is_empty()
            || over.is_none() && self.checksum_cache.get(slot).is_none()
        {
            return None;
        }
        let is_due = |repair: &Repair| over.is_some() || self.is_repair_due(slot, block, repair.checksum);
        repairs.iter().rev().find(|repair| repair.block == block && repair.over == over && is_due(repair))
    }

    /// A job has changed the data area. Entries were applied with their bad blocks; and good copies of what was there
    /// before are for nothing. The checksums are in memory.
    #[must_use]
    pub(crate) fn review_repairs(&mut self, slot: u32, applied: &[Seq]) -> Vec<Repair> {
        let Some(layer) = self.layers.at_mut(slot).filter(|layer| !layer.repairs().is_empty()) else {
            return Vec::new();
        };
        let repairs = layer.active_mut().repairs.iter_mut();
        repairs
            .filter(|repair| repair.over.is_some_and(|seq| applied.contains(&seq)))
            .for_each(|repair| repair.over = None);
        self.retain_repairs(slot, |table, repair| {
            repair.over.is_some() || table.is_repair_due(slot, repair.block, repair.checksum)
        })
    }

    /// The repairs that hold the frame at `lsn`, for diagnosing a stall.
    pub(crate) fn describe_repairs(&self, lsn: u64) -> String {
        let all = self.layers.iter().flat_map(|layer| layer.repairs().iter().map(move |repair| (layer, repair)));
        let describe = |(layer, repair): (&Layer, &Repair)| {
            format!(" repair of block {} of {:?} in {}, over {:?}", repair.block, layer.key, layer.pg(), repair.over)
        };
        all.filter(|(_, repair)| repair.lsn == lsn).map(describe).collect()
    }

    /// Checksums are lost: what was not compared with them may be old, and is fetched again.
    pub(super) fn drop_unsure_repairs(&mut self, slot: u32) -> Vec<Repair> {
        self.retain_repairs(slot, |_, repair| repair.is_sure || repair.over.is_some())
    }

    #[must_use]
    pub(crate) fn retain_repairs(&mut self, slot: u32, stays: impl Fn(&Self, &Repair) -> bool) -> Vec<Repair> {
        let Some(layer) = self.layers.at_mut(slot).filter(|layer| !layer.repairs().is_empty()) else {
            return Vec::new();
        };
        let repairs = std::mem::take(&mut layer.active_mut().repairs);
        let (left, gone): (Vec<Repair>, Vec<Repair>) = repairs.into_iter().partition(|repair| stays(self, repair));
        self.active_at(slot).repairs = left;
        gone
    }
}
