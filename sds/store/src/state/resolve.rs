//! Finds the newest committed place of each block: entries, then the data area, then older layers.

use mdm_api::epoch::{Seq, Version};
use mdm_api::ids::PgId;
use sds_api::answer::Answer;
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::entry::EntryBody;
use sds_api::merge::LayerMaps;

use crate::layer::{Effect, Layer, Pending};
use crate::log::group::{LogEntry, Pg};
use crate::pack::cache::SegmentKey;
use crate::state::State;

/// Where a block is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Nowhere: zeros.
    Absent,
    /// Zeroed.
    Zero(LayerKey),
    /// In an entry, as its block number so and so; on the device there, if not in memory.
    Log { layer: LayerKey, pg: PgId, seq: Seq, index: usize, offset: u64 },
    /// In the data area.
    DataArea { layer: LayerKey, slot: u32, offset: u64 },
    /// In a pack.
    Packed { layer: LayerKey, segment: SegmentKey },
    /// In a stripe: that of this `Encode` entry, or else that of the layer's record. Without a checksum, the record in the slot has it.
    Coded { layer: LayerKey, entry: Option<Seq>, slot: u32, checksum: Option<u32> },
    /// In a good copy over a bad one, of an entry or in the data area.
    Repaired { layer: LayerKey, slot: u32, over: Option<Seq> },
}

impl Source {
    /// The layer that the block's data is in; none if it reads as zeros.
    pub(crate) fn data_layer(self) -> Option<LayerKey> {
        match self {
            Self::Absent | Self::Zero(_) => None,
            Self::Log { layer, .. }
            | Self::DataArea { layer, .. }
            | Self::Packed { layer, .. }
            | Self::Coded { layer, .. }
            | Self::Repaired { layer, .. } => Some(layer),
        }
    }

    /// The layer and its slot, if the block's checksum is in that layer's record.
    pub(crate) fn record(self) -> Option<(LayerKey, u32)> {
        match self {
            Self::DataArea { layer, slot, .. } | Self::Packed { layer, segment: SegmentKey { slot, .. } } => {
                Some((layer, slot))
            }
            Self::Coded { layer, slot, checksum, .. } => checksum.is_none().then_some((layer, slot)),
            Self::Absent | Self::Zero(_) | Self::Log { .. } | Self::Repaired { .. } => None,
        }
    }
}

/// The places of some blocks, as far as they are found.
struct Search {
    blocks: BlockRange,
    sources: Vec<Source>,
    open: BlockMap,
}

impl Search {
    fn decide(&mut self, blocks: BlockMap, source: impl Fn(u16) -> Source) {
        for block in blocks.intersection(self.open).iter() {
            self.sources[usize::from(block - self.blocks.first())] = source(block);
        }
        self.open = self.open.difference(blocks);
    }
}

impl State {
    /// Where on the device a block of an entry's payload is.
    pub(crate) fn payload_offset(&self, log: &LogEntry, blocks: BlockRange, index: usize) -> u64 {
        let geometry = &self.super_block.geometry;
        match &log.direct {
            Some(direct) => {
                let block = blocks.first() + index as u16;
                geometry.au_block(direct.aus[usize::from(block / AU_BLOCKS)], block % AU_BLOCKS)
            }
            None => geometry.ring_pieces(log.payload_lsn + (index * BLOCK_BYTES) as u64, 0)[0].0,
        }
    }

    /// Where a present block is in the data area.
    pub(crate) fn stored_at(&self, layer: &Layer, block: u16) -> Source {
        let (slot, segment) = (layer.slot, usize::from(block / AU_BLOCKS));
        if layer.pack().is_some_and(|pack| pack.cold.contains(block)) {
            return Source::Packed { layer: layer.key, segment: SegmentKey { slot, base: layer.base, segment } };
        }
        if layer.stripe().is_some_and(|stripe| stripe.cold.contains(block)) {
            return Source::Coded { layer: layer.key, entry: None, slot, checksum: None };
        }
        let offset = layer.address(block).offset(&self.super_block.geometry);
        Source::DataArea { layer: layer.key, slot, offset }
    }

    /// Decides the open blocks that the layer has, after the entries up to `through`.
    fn resolve_layer(&self, layer: &Layer, through: Seq, search: &mut Search) {
        let pg = self.log.groups().get(&layer.pg()).expect("a group with layers has a log");
        let dropped_at = pg.dropped_through(layer.key, through);
        let wanted = search.blocks;
        let counts = |pending: &&Pending| {
            let is_current = pending.seq <= through && dropped_at < Some(pending.seq);
            pending.blocks.overlaps(wanted) && is_current && pg.is_visible(pending.seq)
        };
        let mut older_sources = Vec::new();
        // The newest `Encode`, and the blocks that no later entry changes.
        let mut encoding = None;
        for pending in layer.pending().rev().filter(counts) {
            if pending.effect == Effect::Encode {
                encoding.get_or_insert((pending.seq, search.open));
            } else if pending.effect != Effect::Merge {
                self.resolve_entry(layer, pg, pending, search);
            } else if let Some(source) =
                self.table.get(&self.table.merges().open()[&(layer.key.chunk, pending.seq)].source)
            {
                let before = Seq(pending.seq.0 - 1);
                if source.key > layer.key {
                    self.resolve_layer(source, before, search);
                } else {
                    older_sources.push((source, before));
                }
            }
            if search.open.is_empty() {
                break;
            }
        }
        if !search.open.is_empty() && dropped_at < Some(layer.version.seq) {
            search.decide(layer.present, |block| {
                self.repair_of(layer, block, None).unwrap_or_else(|| self.stored_at(layer, block))
            });
            search.decide(layer.zeroed(), |_| Source::Zero(layer.key));
        }
        older_sources.into_iter().rev().for_each(|(source, before)| self.resolve_layer(source, before, search));
        if let Some((seq, blocks)) = encoding {
            self.resolve_encoding(layer, seq, blocks.difference(search.open), search);
        }
    }

    /// An `Encode` has moved the data of these blocks, which are decided, into its stripe.
    #[cold]
    fn resolve_encoding(&self, layer: &Layer, seq: Seq, blocks: BlockMap, search: &mut Search) {
        let (_, stripe) = self.encoding(layer.pg(), seq).expect("a pending entry is in the log");
        for block in blocks.intersection(stripe.cold).iter() {
            let source = &mut search.sources[usize::from(block - search.blocks.first())];
            let (slot, checksum) = match *source {
                Source::Absent | Source::Zero(_) => continue,
                Source::DataArea { slot, .. } | Source::Packed { segment: SegmentKey { slot, .. }, .. } => (slot, None),
                Source::Coded { slot, checksum, .. } => (slot, checksum),
                Source::Repaired { slot, over, .. } => {
                    (slot, self.table.repaired(slot, block, over).map(|repair| repair.checksum))
                }
                Source::Log { pg, seq, index, .. } => {
                    let body = self.log.logged(pg, seq).map(|log| &log.entry.body);
                    let Some(EntryBody::Write { checksums, .. }) = body else {
                        unreachable!("only writes have content")
                    };
                    (layer.slot, Some(checksums[index]))
                }
            };
            *source = Source::Coded { layer: layer.key, entry: Some(seq), slot, checksum };
        }
    }

    fn resolve_entry(&self, layer: &Layer, pg: &Pg, &Pending { seq, blocks, effect }: &Pending, search: &mut Search) {
        let log = pg.log.get(&seq).expect("a pending entry is in the log");
        search.decide(blocks.iter().collect(), |block| {
            if effect == Effect::Zero {
                return Source::Zero(layer.key);
            }
            let index = usize::from(block - blocks.first());
            let offset = self.payload_offset(log, blocks, index);
            self.repair_of(layer, block, Some(seq)).unwrap_or(Source::Log {
                layer: layer.key,
                pg: layer.pg(),
                seq,
                index,
                offset,
            })
        });
    }

    fn repair_of(&self, layer: &Layer, block: u16, over: Option<Seq>) -> Option<Source> {
        if layer.repairs().is_empty() {
            return None;
        }
        let (slot, checksum) = (layer.slot, self.table.repaired(layer.slot, block, over)?.checksum);
        // The repair of a coded block restores only its checksum.
        if over.is_none() && layer.stripe().is_some_and(|stripe| stripe.cold.contains(block)) {
            return Some(Source::Coded { layer: layer.key, entry: None, slot, checksum: Some(checksum) });
        }
        Some(Source::Repaired { layer: layer.key, slot, over })
    }

    /// The layer that shows what this one holds as of an entry: itself, or the target of its open merges.
    pub(crate) fn final_target(&self, key: LayerKey, as_of: Seq) -> LayerKey {
        self.table
            .merges()
            .final_target(key, as_of, |pg, seq| self.log.groups().get(&pg).is_some_and(|pg| pg.is_visible(seq)))
    }

    /// The layer in which all copies have this data, whether or not they have done their merges.
    pub(crate) fn owner(&self, source: Source) -> Option<LayerKey> {
        let as_of = match source {
            Source::Log { seq, .. }
            | Source::Repaired { over: Some(seq), .. }
            | Source::Coded { entry: Some(seq), .. } => seq,
            _ => Seq(0),
        };
        source.data_layer().map(|key| self.final_target(key, as_of))
    }

    /// Where each of the blocks is; `through` older layers, or in this one alone.
    pub(crate) fn resolve(&self, layer: LayerKey, blocks: BlockRange, through: bool) -> Vec<Source> {
        let sources = vec![Source::Absent; usize::from(blocks.count())];
        let mut search = Search { blocks, sources, open: blocks.iter().collect() };
        let is_seen = self.branches.seen_from(layer);
        let most = if through { usize::MAX } else { 1 };
        let found = self.table.layers().through(layer).take(most).filter(|found| through || found.key == layer);
        for layer in found.filter(|found| is_seen(found.key.snap_seq)) {
            self.resolve_layer(layer, Seq(u64::MAX), &mut search);
            if search.open.is_empty() {
                break;
            }
        }
        search.sources
    }

    /// The version of a layer's committed content.
    pub(crate) fn version_of(&self, layer: &Layer) -> Version {
        let pg = self.log.groups().get(&layer.pg()).expect("a group with layers has a log");
        let newest = layer.pending().rev().find(|pending| pg.is_visible(pending.seq));
        let newest = newest.and_then(|pending| pg.log.get(&pending.seq)).map(|log| log.entry.version);
        let version = newest.unwrap_or(layer.version);
        let is_dropped = pg.dropped_at(layer.key).is_some_and(|drop| version.seq <= drop);
        if is_dropped { Version::default() } else { version }
    }

    pub(crate) fn status(&self, layer: LayerKey, blocks: BlockRange) -> BlockMap {
        let sources = self.resolve(layer, blocks, true);
        let data = blocks.iter().zip(sources).filter(|(_, source)| source.data_layer().is_some());
        data.map(|(block, _)| block).collect()
    }

    /// Blocks that these two layers may show otherwise: each has it from another place. What one volume has written since it was
    /// copied from the other is in a layer of its own, and only layers that the same volumes show are merged.
    pub(crate) fn differences(&self, layer: LayerKey, other: LayerKey, blocks: BlockRange) -> BlockMap {
        let origins = |layer| self.resolve(layer, blocks, true).into_iter().map(|source| self.owner(source));
        let pairs = blocks.iter().zip(origins(layer).zip(origins(other)));
        pairs.filter(|(_, (one, other))| one != other).map(|(block, _)| block).collect()
    }

    pub(crate) fn committed_maps(&self, layer: LayerKey) -> LayerMaps {
        let pg = self.table.get(&layer).and_then(|layer| self.log.groups().get(&layer.pg()));
        self.maps_through(layer, pg.map_or(Seq(0), |pg| pg.committed.min(pg.durable)))
    }

    /// True if an older layer of the chunk has data, which the zeros of this layer may hide.
    pub(crate) fn has_older_data(&self, layer: LayerKey) -> bool {
        let mut older = self.table.layers().through(layer).filter(|found| found.key != layer);
        older.any(|found| !self.committed_maps(found.key).present.is_empty())
    }

    /// Of one layer, not read through: blocks with data, and those that hide older layers.
    pub(crate) fn maps(&self, layer: LayerKey) -> Answer {
        let maps = self.committed_maps(layer);
        let is_coded = self.committed_stripe(layer).is_some();
        Answer::Maps { present: maps.present, has_packs: self.may_have_pack(layer), is_coded, zeroed: maps.zeroed }
    }
}
