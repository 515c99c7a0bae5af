//! Keeps the old places of blocks that a merge, or the move of a segment to a fresh unit, could not read (I46).
//!
//! The error may pass, and no other copy may have the block. So these places get a record of their own, in the
//! checkpoint that has the new ones. From time to time, the store reads the block in its layer. While it is bad there,
//! the store reads the old place, and repairs the block if that succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::PgId;
use sds_api::block::{BlockRange, ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;

use crate::action::{Action, Piece, PieceContent};
use crate::checksum_cache::BlockChecksums;
use crate::layer::Layer;
use crate::layout::RECORDS_PER_PAGE;
use crate::meta::page::RecordParts;
use crate::parts::Part;
use crate::placement::Placement;
use crate::store::Store;

/// The pause between two attempts doubles: a hard disk takes seconds for a bad sector.
const PAUSE_MS_MIN: u64 = 500;
const PAUSE_MS_MAX: u64 = 64_000;

type SourceId = (ChunkId, u64);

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
    reading: Option<SourceId>,
}

impl KeptSources {
    pub(crate) fn insert(&mut self, places: Layer, checksums: Box<BlockChecksums>, slot: Option<u32>) {
        let id = (places.key.chunk, self.inserted);
        self.inserted += 1;
        self.by_id.insert(id, KeptSource { places, checksums, slot, due: Nanos(0), pause_ms: PAUSE_MS_MIN });
        self.by_slot.extend(slot.map(|slot| (slot, id)));
        self.by_due.insert((Nanos(0), id));
    }

    pub(crate) fn of_chunk(&self, chunk: ChunkId) -> impl Iterator<Item = &Layer> {
        self.by_id.range(ids_of(chunk)).map(|(_, kept)| &kept.places)
    }

    pub(crate) fn record(&self, slot: u32) -> Option<RecordParts<'_>> {
        let kept = &self.by_id[self.by_slot.get(&slot)?];
        Some(RecordParts {
            layer: &kept.places,
            checksums: &kept.checksums,
            lost: BlockMap::EMPTY,
            is_kept_source: true,
        })
    }

    /// A layer of the chunk was repaired or removed.
    pub(crate) fn check_soon(&mut self, chunk: ChunkId) {
        for (id, kept) in self.by_id.range_mut(ids_of(chunk)) {
            self.by_due.remove(&(kept.due, *id));
            kept.due = Nanos(0);
            self.by_due.insert((kept.due, *id));
        }
    }

    fn begin_attempt(&mut self, now: Nanos) -> Option<SourceId> {
        let (_, id) = *self.by_due.first().filter(|(due, _)| *due <= now && self.reading.is_none())?;
        let kept = self.by_id.get_mut(&id)?;
        kept.due = now.plus_ms(kept.pause_ms);
        kept.pause_ms = PAUSE_MS_MAX.min(2 * kept.pause_ms);
        self.by_due.pop_first();
        self.by_due.insert((kept.due, id));
        Some(*self.reading.insert(id))
    }
}

/// The bad blocks among these, with their checksums.
pub(crate) fn bad_blocks(pieces: &[Piece]) -> impl Iterator<Item = (u16, u32)> {
    let bad = pieces.iter().filter_map(|piece| match &piece.content {
        PieceContent::Bad { checksums, .. } => Some(piece.blocks.iter().zip(checksums.iter().copied())),
        PieceContent::Zeros | PieceContent::Data { .. } => None,
    });
    bad.flatten()
}

impl Store {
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
            self.encode_before_change(slot / RECORDS_PER_PAGE as u32);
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

    fn free_source(&mut self, id: SourceId) {
        self.prepare_source_change(id);
        let Some(kept) = self.kept_sources.by_id.remove(&id) else { return };
        self.kept_sources.by_due.remove(&(kept.due, id));
        self.free_unless_in(&kept.places.placement(), &[]);
        if let Some(slot) = kept.slot {
            self.kept_sources.by_slot.remove(&slot);
            self.layers.free_record(slot);
            // Until the next checkpoint, an opening finds the record in use.
            self.merges.note_end(id.0);
            self.layers.withheld += 1;
        }
    }

    pub(crate) fn check_kept_source(&mut self, out: &mut Vec<Action>) {
        if self.options.only_reads || !self.may_change_records() {
            return;
        }
        let Some(id) = self.kept_sources.begin_attempt(self.now) else { return };
        self.record_source(id);
        let places = &self.kept_sources.by_id[&id].places;
        let first = places.present.iter().next().unwrap_or(0);
        let blocks = places.present.iter().last().and_then(|last| BlockRange::new(first, last + 1 - first));
        self.read_merged_layer(self.final_target(places.key, Seq(0)), blocks.unwrap_or(BlockRange::WHOLE), out);
    }

    pub(crate) fn merged_layer_read(&mut self, layer: LayerKey, pieces: &[Piece], out: &mut Vec<Action>) {
        let Some(id) = self.kept_sources.reading.take() else { return };
        let KeptSource { places, checksums, .. } = &self.kept_sources.by_id[&id];
        // After another merge, the read says nothing.
        if self.final_target(places.key, Seq(0)) != layer {
            return;
        }
        let is_kept =
            |&(block, checksum): &_| places.present.contains(block) && checksums[usize::from(block)] == checksum;
        let parts = Vec::from_iter(bad_blocks(pieces).filter(is_kept).filter_map(|(block, checksum)| {
            Some(Part::waiting(BlockRange::new(block, 1)?, self.stored_at(places, block), vec![checksum]))
        }));
        if parts.is_empty() {
            return self.free_source(id);
        }
        // After a restart, nobody else knows of them.
        self.report_bad_blocks(layer, pieces, out);
        let pack = places.pack().cloned().map(Box::new);
        self.kept_sources.reading = Some(id);
        self.read_old_places(layer, parts, pack, out);
    }

    pub(crate) fn old_places_read(&mut self, pieces: Vec<Piece>) {
        let Some(id) = self.kept_sources.reading.take() else { return };
        let layer = self.kept_sources.by_id[&id].places.key;
        for piece in pieces {
            if let PieceContent::Data { bytes, checksums } = piece.content {
                self.repair_from_old_place(layer, piece.blocks.first(), checksums[0], bytes);
            }
        }
    }
}
