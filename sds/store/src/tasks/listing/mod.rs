//! Answers the queries of [`sds_api::listing`], one page at a time. A page takes at most half a slice (I45).

pub(crate) mod changed;
mod coding;
pub(crate) mod gains;
pub(crate) mod sample;

use std::collections::VecDeque;

use mdm_api::epoch::Version;
use mdm_api::ids::PgId;
use mdm_api::mutants;
use mdm_api::mutants::Mutant;
use sds_api::answer::Answer;
use sds_api::block::{ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::listing::{FamilyKey, ListedFamily, ListedLayer, Page, Query};
use sds_api::store::Token;

use crate::action::Action;
use crate::layer::Layer;
use crate::limits::MERGES_DUE_MAX;
use crate::state::State;
use crate::table::group_index::{GroupIndex, family_of};

/// Chunks in a page whose reader acts on each of them in the same step.
const CHUNKS_PER_PAGE: usize = 64;
/// A page counts as so many visits, for the work of its reader.
const PAGE_COST: u64 = 32;

/// Queries that wait for a slice.
#[derive(Default)]
pub(crate) struct Queries {
    queries: VecDeque<(Token, PgId, Query)>,
}

impl Queries {
    pub(crate) fn push(&mut self, token: Token, pg: PgId, query: Query) {
        self.queries.push_back((token, pg, query));
    }

    /// The device has failed. Returns the tokens of the requests that wait.
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = Token> {
        self.queries.drain(..).map(|(token, ..)| token)
    }

    /// The place of the oldest query that need not wait. A primary orders merges only as fast as its device does them.
    pub(crate) fn next_query(&self, state: &State, busy_merges: usize) -> Option<usize> {
        let is_behind = busy_merges >= MERGES_DUE_MAX && !state.options.only_reads;
        self.queries.iter().position(|(.., query)| !(is_behind && matches!(query, Query::Chunks { .. })))
    }

    /// Answers the oldest query. False if there is none.
    pub(crate) fn answer_query(&mut self, state: &mut State, busy_merges: usize, out: &mut Vec<Action>) -> bool {
        let Some((token, pg, query)) = self.next_query(state, busy_merges).and_then(|at| self.queries.remove(at))
        else {
            return false;
        };
        let empty = GroupIndex::default();
        let group = state.table.group(pg).unwrap_or(&empty);
        let page = match query {
            Query::Layers { from, through, most } => Ok(list_layers(state, group, from, through, most)),
            Query::Chunks { from } => Ok(list_family(state, group, from)),
            Query::Families { from } => Ok(list_families(state, pg, group, from)),
            Query::Chunk { chunk } => {
                Ok(Page::Layers { layers: listed_layers(state, chunk, true).collect(), next: None })
            }
            Query::EmptyLayers => Ok(list_empty_layers(state, pg)),
            Query::Space { from } => Ok(coding::list_space(state, group, from)),
            Query::Stripes { from, through } => Ok(coding::list_stripes(state, pg, from, through)),
            Query::WholeChunks { from, through, most } => {
                Ok(coding::list_whole_chunks(state, group, from, through, most))
            }
        };
        let rows = match &page {
            Ok(Page::Layers { layers, .. }) => layers.len(),
            Ok(Page::Families { families, .. }) => families.len(),
            Ok(Page::Space { layers, .. }) => layers.len(),
            Ok(Page::Stripes { stripes, .. }) => stripes.len(),
            _ => 0,
        };
        state.slice.charge(PAGE_COST + 4 * rows as u64);
        out.push(Action::Done { token, result: page.map(Answer::Page) });
        true
    }
}

/// The number of visits at which a page that begins now is full.
fn page_end(state: &State) -> u64 {
    if mutants::is_on(Mutant::ListWholeGroup) {
        return u64::MAX;
    }
    state.table.layers().visits() + state.options.slice_layers.div_ceil(2)
}

/// The layers of a chunk that have committed content, oldest first.
fn listed_layers(state: &State, chunk: ChunkId, with_maps: bool) -> impl Iterator<Item = ListedLayer> {
    let listed = |layer: &Layer| {
        let listed = ListedLayer::new(layer.key, state.version_of(layer), layer.written().count());
        if with_maps { listed.with_maps(state.committed_maps(layer.key)) } else { listed }
    };
    let all = state.table.layers().of_chunk(chunk).map(listed).filter(|layer| layer.version != Version::default());
    Vec::from_iter(all).into_iter().rev()
}

fn list_layers(state: &State, group: &GroupIndex, from: LayerKey, through: LayerKey, most: usize) -> Page {
    let end = page_end(state);
    let mut layers = Vec::new();
    for chunk in group.chunks.iter_from(from.chunk).take_while(|chunk| *chunk <= through.chunk) {
        if state.table.layers().visits() >= end {
            return Page::Layers { layers, next: Some(LayerKey { chunk, ..LayerKey::default() }) };
        }
        for layer in listed_layers(state, chunk, false).filter(|layer| (from..=through).contains(&layer.key)) {
            if layers.len() == most {
                return Page::Layers { layers, next: Some(layer.key) };
            }
            layers.push(layer);
        }
    }
    Page::Layers { layers, next: None }
}

fn list_family(state: &State, group: &GroupIndex, from: LayerKey) -> Page {
    let end = page_end(state);
    let family = group.families.get(&family_of(from));
    let mut layers = Vec::new();
    for (count, index) in family.into_iter().flat_map(|family| family.indexes_from(from.chunk.index)).enumerate() {
        let chunk = ChunkId { index, ..from.chunk };
        if count == CHUNKS_PER_PAGE || state.table.layers().visits() >= end {
            return Page::Layers { layers, next: Some(LayerKey { chunk, ..from }) };
        }
        layers.extend(listed_layers(state, chunk, true));
    }
    Page::Layers { layers, next: None }
}

fn list_families(state: &State, pg: PgId, group: &GroupIndex, from: FamilyKey) -> Page {
    let mut tree = None;
    let mut families = Vec::new();
    for (count, (key, family)) in (0..).zip(group.families.range(from..)) {
        let is_next_tree = *tree.get_or_insert(key.0) != key.0;
        if is_next_tree || count == state.options.slice_layers.div_ceil(2) {
            return Page::Families { families, next: Some(*key) };
        }
        if !state.log.groups().get(&pg).is_some_and(|pg| pg.drops.covers_family(*key)) {
            families.push(ListedFamily::new(*key, family.layers(), family.created, family.written));
        }
    }
    Page::Families { families, next: None }
}

/// A chunk without such a layer is not looked at again until one of its layers loses its data.
fn list_empty_layers(state: &mut State, pg: PgId) -> Page {
    let end = page_end(state);
    let mut layers = Vec::new();
    let Some(group) = state.table.group(pg) else { return Page::Layers { layers, next: None } };
    let chunks = Vec::from_iter(group.maybe_empty.iter_from(ChunkId::default()).take(CHUNKS_PER_PAGE + 1));
    for (count, chunk) in chunks.into_iter().enumerate() {
        if count == CHUNKS_PER_PAGE || state.table.layers().visits() >= end {
            return Page::Layers { layers, next: Some(LayerKey { chunk, ..LayerKey::default() }) };
        }
        let found = layers.len();
        // Layers of other branches count too, so the answer does not depend on the map.
        let mut older_data = BlockMap::EMPTY;
        for layer in Vec::from_iter(state.table.layers().of_chunk(chunk)).into_iter().rev() {
            let is_empty = layer.recorded && layer.present.is_empty() && !layer.zeroed().intersects(&older_data);
            let is_dropped =
                || state.log.groups().get(&pg).is_some_and(|pg| pg.drops.of_layer(layer.key).next().is_some());
            if is_empty && layer.is_at_rest() && !is_dropped() {
                layers.push(ListedLayer::new(layer.key, layer.version, 0));
            }
            older_data = older_data.union(layer.written());
        }
        if layers.len() == found {
            state.table.note_not_empty(pg, chunk);
        }
    }
    Page::Layers { layers, next: None }
}

/// All layers at once, for offline tools.
pub(crate) fn list_chunks(state: &State, pg: PgId) -> Vec<(LayerKey, Version)> {
    let chunks = state.table.group(pg).into_iter().flat_map(|group| group.chunks.iter_from(ChunkId::default()));
    chunks.flat_map(|chunk| listed_layers(state, chunk, false)).map(|layer| (layer.key, layer.version)).collect()
}
