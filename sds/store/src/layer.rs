//! One layer of a chunk, as it is in memory while the store is open.
//!
//! The resident part is small, since there is one for every chunk on the device: where its data is and how old, without
//! the checksums (the table caches those). What goes on with a layer is kept apart and only while something does.

use std::collections::VecDeque;

use bytes::Bytes;
use mdm_api::epoch::{Seq, SnapSeq, Version};
use mdm_api::ids::{PgId, StoragePoolId, VtreeId};
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, BlockRange, CHUNK_AUS, CHUNK_BLOCKS, LayerKey};
use sds_api::merge::{LayerMaps, segment_space};

use crate::cold::Cold;
use crate::extras::Extras;
use crate::journal::record::NO_AU;
use crate::pack::record::Pack;
use crate::placement::{DataPlace, Placement};
use crate::sparse::loose::{Address, LooseBlocks};
use sds_api::blockmap::BlockMap;
use sds_api::stripe::Stripe;

/// The checksums of one layer; 0 for blocks without data.
pub type BlockChecksums = [u32; CHUNK_BLOCKS as usize];

/// A good copy of a block whose place is bad.
#[derive(Clone, Debug)]
pub(crate) struct Repair {
    /// The entry whose data is bad, in the journal or in a unit of its own; none: the block in the data area is, and is
    /// to be rewritten.
    pub(crate) over: Option<Seq>,
    /// The frame that holds it, needed until it is done.
    pub(crate) lsn: u64,
    pub(crate) block: u16,
    /// What the record must still say, if it still knows.
    pub(crate) checksum: u32,
    /// The content.
    pub(crate) data: Bytes,
    /// What the record says was known when this was noted. Else it may be older than what is there.
    pub(crate) is_sure: bool,
}

/// What an entry does to the blocks of a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Write,
    Zero,
    Merge,
    Encode,
}

/// An entry that is not applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    pub(crate) seq: Seq,
    pub(crate) blocks: BlockRange,
    pub(crate) effect: Effect,
}

impl Pending {
    pub(crate) fn writes(&self) -> bool {
        self.effect == Effect::Write
    }
}

/// Bytes of memory that a layer takes for the first entry that is pending: mostly it is the only one.
pub(crate) const PENDING_BYTES: usize = size_of::<Active>() + 4 * size_of::<Pending>() + 32;

/// The same for an open merge.
pub(crate) const OPEN_MERGE_BYTES: usize = 96;

/// What goes on with a layer.
#[derive(Default)]
pub(crate) struct Active {
    /// Entries for it that are not applied, ascending.
    pub(crate) pending: VecDeque<Pending>,
    /// Blocks to rewrite.
    pub(crate) repairs: Vec<Repair>,
    /// It is being applied; no second job and no removal until that is done.
    pub(crate) busy: bool,
    /// Copies on their way in: nothing is applied until they are there.
    pub(crate) holds: u32,
    /// Units that these copies lack, one bit each: the layer's own go, so what is written there needs others.
    pub(crate) leaving: u16,
    /// It waits to be applied.
    pub(crate) queued: bool,
    /// Units promised to its pending entries, one bit each.
    pub(crate) reserved: u16,
    /// Units that an applied entry in the log still speaks of, one bit each: not to be overwritten in place.
    pub(crate) pinned: Vec<(Seq, u16)>,
}

impl Active {
    fn is_over(&self) -> bool {
        self.pending.is_empty()
            && self.repairs.is_empty()
            && !self.busy
            && self.holds == 0
            && !self.queued
            && self.reserved == 0
            && self.pinned.is_empty()
    }

    /// Units not to be overwritten in place, one bit each.
    pub(crate) fn pins(&self) -> u16 {
        self.pinned.iter().fold(0, |all, (_, mask)| all | mask)
    }

    /// A unit is no longer the layer's: nobody minds what becomes of its place in the chunk.
    pub(crate) fn unpin(&mut self, au: usize) {
        self.pinned.iter_mut().for_each(|(_, mask)| *mask &= !(1 << au));
        self.pinned.retain(|(_, mask)| *mask != 0);
    }
}

/// One layer of a chunk.
pub(crate) struct Layer {
    pub(crate) key: LayerKey,
    pool: StoragePoolId,
    pg_index: u32,
    /// Its place in the metadata pages.
    pub(crate) slot: u32,
    /// The last write applied.
    pub(crate) version: Version,
    /// Journal position before which everything is older than what is in the data area: removals and copies at lower
    /// ones are done.
    pub(crate) base: u64,
    /// Blocks with data in the data area.
    pub(crate) present: BlockMap,
    extras: Option<Box<Extras>>,
    /// Saves a look into the extras of each layer that a read passes.
    has_zeros: bool,
    /// Its plain units, [`NO_AU`] where there is none.
    pub(crate) aus: [u32; CHUNK_AUS],
    /// The next older and the next newer layer of the chunk; for the table of layers.
    pub(crate) older: u32,
    pub(crate) newer: u32,

    /// Grows with every change in the data area: reads notice that what they planned on has moved.
    pub(crate) changes: u32,
    /// True if there is anything in the data area: only then it goes into a page.
    pub(crate) recorded: bool,
    /// The units that would count as written of a reservation, one bit each.
    pub(crate) thick_units: u16,
    active: Option<Box<Active>>,
}

impl Layer {
    /// Nothing yet.
    pub(crate) fn new(pg: PgId, key: LayerKey) -> Self {
        Self {
            key,
            pool: pg.pool,
            pg_index: pg.index,
            slot: 0,
            version: Version::default(),
            base: 0,
            present: BlockMap::EMPTY,
            extras: None,
            has_zeros: false,
            thick_units: 0,
            aus: [NO_AU; CHUNK_AUS],
            older: 0,
            newer: 0,

            changes: 0,
            recorded: false,
            active: None,
        }
    }

    /// By which its group finds it.
    pub(crate) fn family(&self) -> (VtreeId, SnapSeq) {
        (self.key.chunk.vtree, self.key.snap_seq)
    }

    /// The group of the chunk.
    pub(crate) fn pg(&self) -> PgId {
        PgId { pool: self.pool, index: self.pg_index }
    }

    /// Blocks that read as zeros and hide older layers.
    pub(crate) fn zeroed(&self) -> BlockMap {
        self.extras.as_deref().filter(|_| self.has_zeros).map_or(BlockMap::EMPTY, Extras::zeroed)
    }

    pub(crate) fn pack(&self) -> Option<&Pack> {
        self.extras.as_ref()?.pack()
    }

    pub(crate) fn stripe(&self) -> Option<&Stripe> {
        self.extras.as_ref()?.stripe()
    }

    pub(crate) fn take_cold(&mut self) -> Option<Cold> {
        self.extras.as_mut()?.take_cold()
    }

    pub(crate) fn loose(&self) -> &LooseBlocks {
        self.extras.as_deref().map_or(LooseBlocks::NONE, Extras::loose)
    }

    pub(crate) fn take_loose(&mut self) -> LooseBlocks {
        self.extras.as_deref_mut().map(Extras::take_loose).unwrap_or_default()
    }

    /// A pack or a stripe without cold blocks is left out.
    pub(crate) fn set_extras(&mut self, zeroed: BlockMap, cold: Option<Cold>, loose: LooseBlocks) {
        let cold = cold.filter(|cold| !cold.blocks().is_empty());
        self.has_zeros = !zeroed.is_empty();
        let has_extras = self.has_zeros || cold.is_some() || !loose.is_empty();
        let new = Extras::new(zeroed, cold, loose);
        match &mut self.extras {
            Some(old) if has_extras => **old = new,
            extras => *extras = has_extras.then(|| Box::new(new)),
        }
    }

    pub(crate) fn extra_bytes(&self) -> u64 {
        self.extras.as_deref().map_or(0, Extras::memory_bytes) as u64
    }

    pub(crate) fn maps(&self) -> LayerMaps {
        LayerMaps { present: self.present, zeroed: self.zeroed() }
    }

    pub(crate) fn placement(&self) -> Placement {
        Placement {
            maps: self.maps(),
            aus: self.aus,
            pack: self.pack().cloned().map(Box::new),
            stripe: self.stripe().cloned().map(Box::new),
            loose: self.loose().clone(),
        }
    }

    pub(crate) fn set_placement(&mut self, Placement { maps, aus, pack, stripe, loose }: Placement) {
        self.present = maps.present;
        self.aus = aus;
        self.set_extras(maps.zeroed, Cold::of(pack.as_deref(), stripe.as_deref()), loose);
        self.changes = self.changes.wrapping_add(1);
    }

    /// Where a plain block is.
    pub(crate) fn address(&self, block: u16) -> Address {
        self.loose().address(&self.aus, block).expect("a plain block has a unit, or is loose")
    }

    pub(crate) fn cold(&self) -> BlockMap {
        self.extras.as_deref().map_or(BlockMap::EMPTY, Extras::cold)
    }

    /// Blocks with data in plain units.
    pub(crate) fn plain(&self) -> BlockMap {
        self.present.difference(self.cold())
    }

    /// The space that it counts as. All its copies have the same figure, whatever their packs and units.
    pub(crate) fn unpacked_bytes(&self) -> u64 {
        let present = self.present.to_bytes();
        let segments = present.as_chunks().0.iter().map(|segment| u16::from_le_bytes(*segment));
        let blocks: u64 = if follows_snapshot(self.key) {
            segments.map(|segment| u64::from(segment_space(segment.count_ones() as u16))).sum()
        } else {
            segments.filter(|segment| *segment != 0).count() as u64 * u64::from(AU_BLOCKS)
        };
        blocks * BLOCK_BYTES as u64
    }

    /// The space that it takes on the device, in blocks.
    pub(crate) fn stored_blocks(&self) -> u16 {
        self.units().count() as u16 * AU_BLOCKS + self.loose().len() as u16
    }

    /// Its containers, and the segments that have no plain unit because they are in the pack.
    pub(crate) fn pack_figures(&self) -> (u64, u64) {
        let Some(pack) = self.pack() else { return (0, 0) };
        let cold = (0..CHUNK_AUS).filter(|au| self.aus[*au] == NO_AU && pack.cold.touches_au(*au));
        (pack.units().count() as u64, cold.count() as u64)
    }

    /// What goes on, if anything does.
    pub(crate) fn active(&self) -> Option<&Active> {
        self.active.as_deref()
    }

    /// The place for what goes on.
    pub(crate) fn active_mut(&mut self) -> &mut Active {
        self.active.get_or_insert_default()
    }

    /// Gives memory back when nothing goes on any more.
    pub(crate) fn tidy(&mut self) {
        if self.active.as_ref().is_some_and(|active| active.is_over()) {
            self.active = None;
        }
    }

    /// Entries that are not applied, ascending.
    pub(crate) fn pending(&self) -> impl DoubleEndedIterator<Item = &Pending> {
        self.active.iter().flat_map(|active| &active.pending)
    }

    /// Blocks to rewrite.
    pub(crate) fn repairs(&self) -> &[Repair] {
        self.active.as_ref().map_or(&[], |active| &active.repairs)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.busy)
    }

    /// True if nothing is about to change the layer.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.active().is_none_or(|active| {
            active.pending.is_empty() && active.repairs.is_empty() && !active.busy && active.holds == 0
        })
    }

    /// Blocks with data in the data area or in a pending entry.
    pub(crate) fn written(&self) -> BlockMap {
        let mut blocks = self.present;
        self.pending().filter(|pending| pending.writes()).for_each(|pending| blocks.insert_range(pending.blocks));
        blocks
    }

    /// True if nothing holds it in memory.
    pub(crate) fn is_unused(&self) -> bool {
        !self.recorded && self.is_at_rest()
    }

    /// What was in the data area is gone.
    pub(crate) fn clear(&mut self) {
        (self.version, self.base, self.present) = (Version::default(), 0, BlockMap::EMPTY);
        (self.extras, self.aus, self.recorded) = (None, [NO_AU; CHUNK_AUS], false);
        self.changes = self.changes.wrapping_add(1);
    }

    /// The units that it has, with its containers.
    pub(crate) fn units(&self) -> impl Iterator<Item = u32> + '_ {
        self.aus.iter().copied().filter(|au| *au != NO_AU).chain(self.pack().into_iter().flat_map(Pack::units))
    }

    /// All that it has in the data area.
    pub(crate) fn places(&self) -> impl Iterator<Item = DataPlace> + '_ {
        self.units().map(DataPlace::Unit).chain(self.loose().addresses().map(DataPlace::Loose))
    }

    /// The units that it keeps, and those that its pending writes lie in; one bit each.
    pub(crate) fn units_with_pending(&self) -> u16 {
        let writes = self.pending().filter(|pending| pending.writes());
        writes.fold(self.units_kept(), |mask, pending| mask | units_of(pending.blocks))
    }

    /// The units that writing these blocks needs and that the layer neither has nor was promised.
    #[inline(always)]
    pub(crate) fn units_wanted(&self, blocks: BlockRange) -> u16 {
        let (reserved, leaving) = self.active().map_or((0, 0), |active| (active.reserved, active.leaving));
        (self.without_unit(units_of(blocks)) | units_of(blocks) & leaving) & !reserved
    }

    /// Those of these segments that have no plain unit, one bit each.
    #[inline]
    pub(crate) fn without_unit(&self, segments: u16) -> u16 {
        bits(segments).filter(|au| self.aus[*au] == NO_AU).fold(0, |mask, au| mask | 1 << au)
    }

    /// The units that the layer has, also when the copies on their way are there, one bit each.
    pub(crate) fn units_kept(&self) -> u16 {
        let leaving = self.active.as_ref().map_or(0, |active| active.leaving);
        (0..CHUNK_AUS).filter(|au| self.aus[*au] != NO_AU).fold(0, |mask, au| mask | 1 << au) & !leaving
    }
}

/// False for the first layer of a tree. That one usually fills up, so loose blocks would soon have to move.
pub(crate) fn follows_snapshot(key: LayerKey) -> bool {
    key.snap_seq != SnapSeq(0)
}

/// The units (0..16) of a chunk that some blocks lie in, one bit each.
#[inline]
pub(crate) fn units_of(blocks: BlockRange) -> u16 {
    let first = blocks.first() / AU_BLOCKS;
    if blocks.count() == 1 {
        return 1 << first;
    }
    let last = (blocks.end() - 1) / AU_BLOCKS;
    u16::MAX << first & u16::MAX >> (CHUNK_AUS as u16 - 1 - last)
}

/// The numbers of the bits that are set, ascending.
pub(crate) fn bits(mut mask: u16) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = mask.trailing_zeros() as usize;
        mask &= mask.checked_sub(1)?;
        Some(lowest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_at_rest_is_small() {
        // With a place in the table of chunks, one in the group's list and the location of its page this stays below
        // 256.
        assert!(size_of::<Option<Layer>>() <= 192, "{}", size_of::<Option<Layer>>());
    }
}
