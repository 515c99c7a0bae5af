//! Keeps the old places of blocks that a merge, or the move of a segment to a fresh unit, could not read (I46).
//!
//! The error may pass, and no other copy may have the block. So these places get a record of their own, in the
//! checkpoint that has the new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use mdm_api::epoch::Nanos;
use mdm_api::ids::PgId;
use sds_api::block::{ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;

use crate::census::Census;
use crate::layer::{BlockChecksums, Layer};
use crate::meta::page::RecordParts;
use crate::placement::Placement;
use crate::table::{ChunkTable, page_of};

/// The pause between two attempts doubles: a hard disk takes seconds for a bad sector.
const PAUSE_MS_MIN: u64 = 500;
const PAUSE_MS_MAX: u64 = 64_000;

pub(crate) type SourceId = (ChunkId, u64);

fn ids_of(chunk: ChunkId) -> RangeInclusive<SourceId> {
    (chunk, 0)..=(chunk, u64::MAX)
}

struct KeptSource {
    /// The old places, with the key of the layer that has the blocks now.
    places: Layer,
    checksums: Box<BlockChecksums>,
    /// `None` while the chunk table is full.
    slot: Option<u32>,
    due: Nanos,
    pause_ms: u64,
}

#[derive(Default)]
pub(crate) struct KeptSources {
    by_id: BTreeMap<SourceId, KeptSource>,
    by_slot: BTreeMap<u32, SourceId>,
    by_due: BTreeSet<(Nanos, SourceId)>,
    inserted: u64,
}

impl KeptSources {
    pub(super) fn insert(&mut self, places: Layer, checksums: Box<BlockChecksums>, slot: Option<u32>) -> &Layer {
        let id = (places.key.chunk, self.inserted);
        self.inserted += 1;
        self.by_id.insert(id, KeptSource { places, checksums, slot, due: Nanos(0), pause_ms: PAUSE_MS_MIN });
        self.by_slot.extend(slot.map(|slot| (slot, id)));
        self.by_due.insert((Nanos(0), id));
        &self.by_id[&id].places
    }

    pub(crate) fn of_chunk(&self, chunk: ChunkId) -> impl Iterator<Item = &Layer> {
        self.by_id.range(ids_of(chunk)).map(|(_, kept)| &kept.places)
    }

    /// The old places, and the checksums of their blocks.
    pub(crate) fn get(&self, id: SourceId) -> (&Layer, &BlockChecksums) {
        let kept = &self.by_id[&id];
        (&kept.places, &kept.checksums)
    }

    pub(super) fn record(&self, slot: u32) -> Option<RecordParts<'_>> {
        let kept = &self.by_id[self.by_slot.get(&slot)?];
        Some(RecordParts {
            layer: &kept.places,
            checksums: &kept.checksums,
            lost: BlockMap::EMPTY,
            is_kept_source: true,
        })
    }

    pub(super) fn count(&self, census: &mut Census) {
        census.places.extend(self.by_id.values().flat_map(|kept| kept.places.places()));
    }

    pub(super) fn records(&self) -> u64 {
        self.by_slot.len() as u64
    }

    /// A layer of the chunk was repaired or removed.
    fn check_soon(&mut self, chunk: ChunkId) {
        for (id, kept) in self.by_id.range_mut(ids_of(chunk)) {
            self.by_due.remove(&(kept.due, *id));
            kept.due = Nanos(0);
            self.by_due.insert((kept.due, *id));
        }
    }

    fn begin_attempt(&mut self, now: Nanos) -> Option<SourceId> {
        let (_, id) = *self.by_due.first().filter(|(due, _)| *due <= now)?;
        let kept = self.by_id.get_mut(&id)?;
        kept.due = now.plus_ms(kept.pause_ms);
        kept.pause_ms = PAUSE_MS_MAX.min(2 * kept.pause_ms);
        self.by_due.pop_first();
        self.by_due.insert((kept.due, id));
        Some(id)
    }
}

impl ChunkTable {
    pub(crate) fn keep_source(&mut self, pg: PgId, key: LayerKey, old: Placement, all_checksums: &BlockChecksums) {
        let mut places = Layer::new(pg, key);
        places.set_placement(old);
        let mut checksums: Box<BlockChecksums> = Box::new([0; _]);
        places.present.iter().map(usize::from).for_each(|block| checksums[block] = all_checksums[block]);
        self.kept_sources.insert(places, checksums, None);
    }

    /// An apply job is about to give these blocks new places. It must not free the old ones.
    #[cold]
    pub(crate) fn keep_old_places(&mut self, slot: u32, unread: BlockMap) {
        let layer = self.layers.at(slot).expect("a busy layer stays");
        let key = layer.key;
        let checksums = *self.checksum_cache.get(slot).expect("the page is pinned");
        self.keep_source(layer.pg(), key, layer.placement().restricted_to(unread), &checksums);
        self.record_sources(key.chunk);
    }

    /// A merge calls this after it has freed the record of its source, which may be the only free one.
    pub(crate) fn record_sources(&mut self, chunk: ChunkId) {
        for id in Vec::from_iter(self.kept_sources.by_id.range(ids_of(chunk)).map(|(id, _)| *id)) {
            self.record_source(id);
        }
    }

    fn record_source(&mut self, id: SourceId) {
        if self.kept_sources.by_id[&id].slot.is_none()
            && let Some(slot) = self.layers.take_any_record()
        {
            self.kept_sources.by_id.entry(id).and_modify(|kept| kept.slot = Some(slot));
            self.prepare_source_change(id);
            self.kept_sources.by_slot.insert(slot, id);
        }
    }

    /// A running checkpoint gets the old record, and the next one the new.
    fn prepare_source_change(&mut self, id: SourceId) {
        if let Some(slot) = self.kept_sources.by_id[&id].slot {
            self.encode_before_change(page_of(slot));
            self.touch(slot);
        }
    }

    pub(crate) fn retarget_sources(&mut self, source: LayerKey, target: LayerKey) {
        let in_chunk = self.kept_sources.by_id.range(ids_of(source.chunk));
        for id in Vec::from_iter(in_chunk.filter(|(_, kept)| kept.places.key == source).map(|(id, _)| *id)) {
            self.prepare_source_change(id);
            self.kept_sources.by_id.entry(id).and_modify(|kept| kept.places.key = target);
        }
    }

    /// See [`KeptSources::check_soon`].
    pub(crate) fn check_sources_soon(&mut self, chunk: ChunkId) {
        self.kept_sources.check_soon(chunk);
    }

    /// The kept source whose check is due. It gets a record, if it still lacks one.
    pub(crate) fn begin_source_check(&mut self, now: Nanos) -> Option<SourceId> {
        self.kept_sources.begin_attempt(now).inspect(|id| self.record_source(*id))
    }

    /// Returns its places, which must be freed.
    #[must_use]
    pub(crate) fn remove_source(&mut self, id: SourceId) -> Placement {
        self.prepare_source_change(id);
        let kept = self.kept_sources.by_id.remove(&id).expect("it was just there");
        self.kept_sources.by_due.remove(&(kept.due, id));
        if let Some(slot) = kept.slot {
            self.kept_sources.by_slot.remove(&slot);
            self.layers.free_record(slot);
            self.note_merge_end(id.0);
        }
        kept.places.placement()
    }
}
