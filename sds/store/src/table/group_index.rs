//! The layers of one group in order: by chunk for lists, and by family for drops, merges and figures.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use mdm_api::epoch::{Seq, SnapSeq};
use mdm_api::ids::VtreeId;
use sds_api::block::{ChunkId, LayerKey, LayerSet};
use sds_api::listing::FamilyKey;

/// True if the index can hold the chunk. The largest volume has a quarter of that many.
pub(crate) fn is_valid(chunk: ChunkId) -> bool {
    u32::try_from(chunk.index).is_ok()
}

fn indexes_from(indexes: &BTreeSet<u32>, first: u64) -> impl Iterator<Item = u64> {
    u32::try_from(first).into_iter().flat_map(|first| indexes.range(first..)).map(|index| u64::from(*index))
}

/// An ordered set of chunks, in about 12 bytes each.
#[derive(Default)]
pub(crate) struct ChunkSet(BTreeMap<VtreeId, BTreeSet<u32>>);

impl ChunkSet {
    pub(crate) fn insert(&mut self, chunk: ChunkId) {
        self.0.entry(chunk.vtree).or_default().insert(chunk.index as u32);
    }

    pub(crate) fn remove(&mut self, chunk: ChunkId) {
        let Some(indexes) = self.0.get_mut(&chunk.vtree) else { return };
        indexes.remove(&(chunk.index as u32));
        if indexes.is_empty() {
            self.0.remove(&chunk.vtree);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter_from(&self, first: ChunkId) -> impl Iterator<Item = ChunkId> {
        self.0.range(first.vtree..).flat_map(move |(vtree, indexes)| {
            let start = if *vtree == first.vtree { first.index } else { 0 };
            indexes_from(indexes, start).map(|index| ChunkId { vtree: *vtree, index })
        })
    }
}

/// See [`sds_api::listing::ListedFamily`].
#[derive(Default)]
pub(crate) struct Family {
    indexes: BTreeSet<u32>,
    /// The space that its layers count as.
    pub(crate) bytes: u64,
    pub(crate) created: Seq,
    pub(crate) written: Seq,
}

impl Family {
    pub(crate) fn layers(&self) -> u64 {
        self.indexes.len() as u64
    }

    pub(crate) fn indexes_from(&self, first: u64) -> impl Iterator<Item = u64> {
        indexes_from(&self.indexes, first)
    }
}

#[derive(Default)]
pub(crate) struct GroupIndex {
    pub(crate) chunks: ChunkSet,
    pub(crate) families: BTreeMap<FamilyKey, Family>,
    /// Chunks that may have a layer that holds no data and hides none.
    pub(crate) maybe_empty: ChunkSet,
    /// The blocks that were discarded from layers that have kept their stripes.
    pub(crate) discarded_coded_blocks: u64,
}

impl GroupIndex {
    /// `seq`: the entry that creates the layer, or 0.
    pub(crate) fn insert(&mut self, key: LayerKey, seq: Seq) {
        self.chunks.insert(key.chunk);
        let family =
            self.families.entry(family_of(key)).or_insert_with(|| Family { created: seq, ..Family::default() });
        family.indexes.insert(key.chunk.index as u32);
    }

    pub(crate) fn remove(&mut self, key: LayerKey, is_last_of_chunk: bool) {
        if is_last_of_chunk {
            self.chunks.remove(key.chunk);
            self.maybe_empty.remove(key.chunk);
        }
        let family = self.families.get_mut(&family_of(key)).expect("a layer is in the index of its family");
        assert!(family.indexes.remove(&(key.chunk.index as u32)), "a layer leaves its family once");
        if family.indexes.is_empty() {
            self.families.remove(&family_of(key));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.families.is_empty()
    }

    /// The layer of a set that follows `after`, family by family. Without a set: of the whole group.
    pub(crate) fn next_in(&self, set: Option<LayerSet>, after: Option<LayerKey>) -> Option<LayerKey> {
        if let Some(LayerSet::One(key)) = set {
            return after.is_none().then_some(key);
        }
        let all = families_in(set);
        let first = after.map_or(*all.start(), family_of);
        self.families.range(first..=*all.end()).find_map(|(key, family)| {
            let start = after.filter(|_| *key == first).map_or(0, |after| after.chunk.index + 1);
            let index = family.indexes_from(start).next()?;
            Some(LayerKey { chunk: ChunkId { vtree: key.0, index }, snap_seq: key.1 })
        })
    }

    /// The number of layers in a set, or in the whole group.
    pub(crate) fn count_in(&self, set: Option<LayerSet>) -> u64 {
        match set {
            Some(LayerSet::One(_)) => 1,
            _ => self.families.range(families_in(set)).map(|(_, family)| family.layers()).sum(),
        }
    }
}

pub(crate) fn family_of(key: LayerKey) -> FamilyKey {
    (key.chunk.vtree, key.snap_seq)
}

pub(crate) fn families_in(set: Option<LayerSet>) -> RangeInclusive<FamilyKey> {
    match set {
        None => (VtreeId(0), SnapSeq(0))..=(VtreeId(u64::MAX), SnapSeq(u64::MAX)),
        Some(LayerSet::Tree(vtree)) => (vtree, SnapSeq(0))..=(vtree, SnapSeq(u64::MAX)),
        Some(LayerSet::Snapshot(vtree, snap_seq)) => (vtree, snap_seq)..=(vtree, snap_seq),
        Some(LayerSet::One(key)) => family_of(key)..=family_of(key),
    }
}
