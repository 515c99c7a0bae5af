//! Lists the chunks of a group in which two volumes differ. It visits only the layers that one of them shows and the other does not.

use std::collections::BTreeSet;

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::PgId;
use sds_api::block::{BlockRange, ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;

use crate::store::Store;

impl Store {
    /// See [`sds_api::store::Request::Changed`].
    pub(crate) fn changed(&self, pg: PgId, first: LayerKey, end: u64, since: Option<SnapSeq>) -> Vec<(u64, BlockMap)> {
        let Some(group) = self.pgs.get(&pg) else { return Vec::new() };
        let ChunkId { vtree, index: start } = first.chunk;
        let is_shown = self.branches.seen_from(first);
        let is_shown_before = since.map(|snap_seq| self.branches.seen_from(LayerKey { snap_seq, ..first }));
        let differs = |layer| is_shown(layer) != is_shown_before.as_ref().is_some_and(|is_shown| is_shown(layer));
        let families = group.layers.range((vtree, SnapSeq(0))..=(vtree, SnapSeq(u64::MAX)));
        let slots = families.filter(|((_, layer), _)| differs(*layer)).flat_map(|(_, slots)| slots);
        let chunks = slots.filter_map(|slot| self.layers.at(*slot)).map(|layer| layer.key.chunk.index);
        let blocks = |index| {
            let layer = LayerKey { chunk: ChunkId { vtree, index }, ..first };
            let blocks = match since {
                Some(snap_seq) => self.differences(layer, LayerKey { snap_seq, ..layer }, BlockRange::WHOLE),
                None => self.status(layer, BlockRange::WHOLE),
            };
            (!blocks.is_empty()).then_some((index, blocks))
        };
        BTreeSet::from_iter(chunks.filter(|index| (start..end).contains(index)))
            .into_iter()
            .filter_map(blocks)
            .collect()
    }
}
