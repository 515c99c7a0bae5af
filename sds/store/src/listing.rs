//! Answers the queries of [`sds_api::listing`], one page at a time. A page takes at most half a slice (I45).

use mdm_api::epoch::Version;
use mdm_api::ids::PgId;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::{ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::listing::{FamilyKey, ListedFamily, ListedLayer, Page, Query};

use crate::action::{Action, Answer};
use crate::error::StoreError;
use crate::group_index::family_of;
use crate::layer::Layer;
use crate::limits::MERGES_DUE_MAX;
use crate::pg::Pg;
use crate::store::Store;

/// Chunks in a page whose reader acts on each of them in the same step.
const CHUNKS_PER_PAGE: usize = 64;
/// A page counts as so many visits, for the work of its reader.
const PAGE_COST: u64 = 32;

impl Store {
    /// The place of the oldest query that need not wait. A primary orders merges only as fast as its device does them.
    pub(crate) fn next_query(&self) -> Option<usize> {
        let is_behind = self.merges.busy_count() >= MERGES_DUE_MAX && !self.options.only_reads;
        self.queries.iter().position(|(.., query)| !(is_behind && matches!(query, Query::Chunks { .. })))
    }

    /// Answers the oldest query. False if there is none.
    pub(crate) fn answer_query(&mut self, out: &mut Vec<Action>) -> bool {
        let Some((token, pg, query)) = self.next_query().and_then(|at| self.queries.remove(at)) else { return false };
        let empty = Pg::default();
        let group = self.pgs.get(&pg).map_or(&empty, Box::as_ref);
        let page = match query {
            Query::Layers { from, through, most } => Ok(self.list_layers(group, from, through, most)),
            Query::Chunks { from } => Ok(self.list_family(group, from)),
            Query::Families { from } => Ok(self.list_families(group, from)),
            Query::Chunk { chunk } => {
                Ok(Page::Layers { layers: self.listed_layers(chunk, true).collect(), next: None })
            }
            Query::EmptyLayers => Ok(self.list_empty_layers(pg)),
            _ => Err(StoreError::Malformed),
        };
        let rows = match &page {
            Ok(Page::Layers { layers, .. }) => layers.len(),
            Ok(Page::Families { families, .. }) => families.len(),
            _ => 0,
        };
        self.slice.charge(PAGE_COST + 4 * rows as u64);
        out.push(Action::Done { token, result: page.map(Answer::Page) });
        true
    }

    /// The number of visits at which a page that begins now is full.
    fn page_end(&self) -> u64 {
        if mutants::is_on(Mutant::ListWholeGroup) {
            return u64::MAX;
        }
        self.layers.visits() + self.options.slice_layers.div_ceil(2)
    }

    /// The layers of a chunk that have committed content, oldest first.
    fn listed_layers(&self, chunk: ChunkId, with_maps: bool) -> impl Iterator<Item = ListedLayer> {
        let listed = |layer: &Layer| {
            let listed = ListedLayer::new(layer.key, self.version_of(layer), layer.written().count());
            if with_maps { listed.with_maps(self.committed_maps(layer.key)) } else { listed }
        };
        let all = self.layers.of_chunk(chunk).map(listed).filter(|layer| layer.version != Version::default());
        Vec::from_iter(all).into_iter().rev()
    }

    fn list_layers(&self, group: &Pg, from: LayerKey, through: LayerKey, most: usize) -> Page {
        let end = self.page_end();
        let mut layers = Vec::new();
        for chunk in group.layers.chunks.iter_from(from.chunk).take_while(|chunk| *chunk <= through.chunk) {
            if self.layers.visits() >= end {
                return Page::Layers { layers, next: Some(LayerKey { chunk, ..LayerKey::default() }) };
            }
            for layer in self.listed_layers(chunk, false).filter(|layer| (from..=through).contains(&layer.key)) {
                if layers.len() == most {
                    return Page::Layers { layers, next: Some(layer.key) };
                }
                layers.push(layer);
            }
        }
        Page::Layers { layers, next: None }
    }

    fn list_family(&self, group: &Pg, from: LayerKey) -> Page {
        let end = self.page_end();
        let family = group.layers.families.get(&family_of(from));
        let mut layers = Vec::new();
        for (count, index) in family.into_iter().flat_map(|family| family.indexes_from(from.chunk.index)).enumerate() {
            let chunk = ChunkId { index, ..from.chunk };
            if count == CHUNKS_PER_PAGE || self.layers.visits() >= end {
                return Page::Layers { layers, next: Some(LayerKey { chunk, ..from }) };
            }
            layers.extend(self.listed_layers(chunk, true));
        }
        Page::Layers { layers, next: None }
    }

    fn list_families(&self, group: &Pg, from: FamilyKey) -> Page {
        let mut tree = None;
        let mut families = Vec::new();
        for (count, (key, family)) in (0..).zip(group.layers.families.range(from..)) {
            let is_next_tree = *tree.get_or_insert(key.0) != key.0;
            if is_next_tree || count == self.options.slice_layers.div_ceil(2) {
                return Page::Families { families, next: Some(*key) };
            }
            if !group.drops.covers_family(*key) {
                families.push(ListedFamily::new(*key, family.layers(), family.created, family.written));
            }
        }
        Page::Families { families, next: None }
    }

    /// A chunk without such a layer is not looked at again until one of its layers loses its data.
    fn list_empty_layers(&mut self, pg: PgId) -> Page {
        let end = self.page_end();
        let mut layers = Vec::new();
        let Some(group) = self.pgs.get_mut(&pg) else { return Page::Layers { layers, next: None } };
        let chunks = Vec::from_iter(group.layers.maybe_empty.iter_from(ChunkId::default()).take(CHUNKS_PER_PAGE + 1));
        for (count, chunk) in chunks.into_iter().enumerate() {
            if count == CHUNKS_PER_PAGE || self.layers.visits() >= end {
                return Page::Layers { layers, next: Some(LayerKey { chunk, ..LayerKey::default() }) };
            }
            let found = layers.len();
            // Layers of other branches count too, so the answer does not depend on the map.
            let mut older_data = BlockMap::EMPTY;
            for layer in Vec::from_iter(self.layers.of_chunk(chunk)).into_iter().rev() {
                let is_empty = layer.recorded && layer.present.is_empty() && !layer.zeroed().intersects(&older_data);
                if is_empty && layer.is_at_rest() && group.drops.of_layer(layer.key).next().is_none() {
                    layers.push(ListedLayer::new(layer.key, layer.version, 0));
                }
                older_data = older_data.union(layer.written());
            }
            if layers.len() == found {
                group.layers.maybe_empty.remove(chunk);
            }
        }
        Page::Layers { layers, next: None }
    }

    /// All layers at once, for offline tools.
    pub(crate) fn list_chunks(&self, pg: PgId) -> Vec<(LayerKey, Version)> {
        let chunks = self.pgs.get(&pg).into_iter().flat_map(|group| group.layers.chunks.iter_from(ChunkId::default()));
        chunks.flat_map(|chunk| self.listed_layers(chunk, false)).map(|layer| (layer.key, layer.version)).collect()
    }
}
