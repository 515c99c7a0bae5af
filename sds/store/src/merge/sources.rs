//! Keeps the old places of blocks that a merge could not read (I46).
//!
//! The error may pass, and no other copy may have the block. So the merge frees nothing yet. From time to time, the
//! store reads the block in the merged layer. While it is bad there, the store reads the old place, and repairs the
//! block if that succeeds. Only memory has these places: an opening frees them.

use std::collections::BTreeMap;

use mdm_api::epoch::{Nanos, Seq};
use sds_api::block::{BlockRange, ChunkId, LayerKey};

use crate::action::{Action, Piece, PieceContent};
use crate::parts::{Part, Source};
use crate::placement::Placement;
use crate::store::Store;

/// Merges whose sources are kept. A disk with more is failing.
const KEPT_MAX: usize = 1024;
/// The pause between two attempts doubles: a hard disk takes seconds for a bad sector.
const PAUSE_MS_MIN: u64 = 500;
const PAUSE_MS_MAX: u64 = 64_000;

/// For each block, its old place and its checksum.
pub(crate) type UnreadBlocks = BTreeMap<u16, (Source, u32)>;

struct KeptSource {
    /// The layer that has the blocks now.
    layer: LayerKey,
    unread: UnreadBlocks,
    /// Both layers before the merge, the older one first; and its result.
    old: Vec<Placement>,
    new: Placement,
    due: Nanos,
    pause_ms: u64,
}

#[derive(Default)]
pub(crate) struct KeptSources {
    waiting: Vec<KeptSource>,
    reading: Option<KeptSource>,
}

impl KeptSources {
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.len() < KEPT_MAX
    }

    pub(crate) fn insert(&mut self, layer: LayerKey, unread: UnreadBlocks, old: Vec<Placement>, new: Placement) {
        self.waiting.push(KeptSource { layer, unread, old, new, due: Nanos(0), pause_ms: PAUSE_MS_MIN });
    }

    fn all(&mut self) -> impl Iterator<Item = &mut KeptSource> {
        self.waiting.iter_mut().chain(&mut self.reading)
    }

    pub(crate) fn follow_merge(&mut self, source: LayerKey, target: LayerKey) {
        self.all().filter(|kept| kept.layer == source).for_each(|kept| kept.layer = target);
    }

    /// A layer of the chunk was repaired or removed.
    pub(crate) fn check_soon(&mut self, chunk: ChunkId) {
        self.all().filter(|kept| kept.layer.chunk == chunk).for_each(|kept| kept.due = Nanos(0));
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
    pub(crate) fn check_kept_source(&mut self, out: &mut Vec<Action>) {
        let sources = &mut self.merges.sources;
        if sources.reading.is_some() {
            return;
        }
        let Some(at) = sources.waiting.iter().position(|kept| kept.due <= self.now) else { return };
        let kept = sources.reading.insert(sources.waiting.remove(at));
        kept.due = self.now.plus_ms(kept.pause_ms);
        kept.pause_ms = PAUSE_MS_MAX.min(2 * kept.pause_ms);
        let layer = kept.layer;
        self.read_merged_layer(self.final_target(layer, Seq(0)), out);
    }

    pub(crate) fn merged_layer_read(&mut self, layer: LayerKey, pieces: &[Piece], out: &mut Vec<Action>) {
        let Some(mut kept) = self.merges.sources.reading.take() else { return };
        // After another merge, the read says nothing.
        if self.final_target(kept.layer, Seq(0)) == layer {
            let bad = BTreeMap::from_iter(bad_blocks(pieces));
            kept.unread.retain(|block, (_, checksum)| bad.get(block) == Some(checksum));
        }
        if kept.unread.is_empty() {
            kept.old.iter().for_each(|old| self.free_unless_in(old, &kept.new));
            return;
        }
        let parts = Vec::from_iter(kept.unread.iter().filter_map(|(block, (source, checksum))| {
            Some(Part::waiting(BlockRange::new(*block, 1)?, *source, vec![*checksum]))
        }));
        // The older layer's pack stays, so only the newer one's blocks have moved.
        let pack = kept.old.last().and_then(|newer| newer.pack.clone());
        self.merges.sources.reading = Some(kept);
        self.read_old_places(layer, parts, pack, out);
    }

    pub(crate) fn old_places_read(&mut self, pieces: Vec<Piece>) {
        let Some(kept) = self.merges.sources.reading.take() else { return };
        for piece in pieces {
            if let PieceContent::Data { bytes, checksums } = piece.content {
                self.repair_from_old_place(kept.layer, piece.blocks.first(), checksums[0], bytes);
            }
        }
        self.merges.sources.waiting.push(kept);
    }
}
