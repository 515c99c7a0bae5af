//! Lists the chunks of a group in which two volumes differ. It visits only the chunks with a layer that one of them
//! shows and the other does not.

use std::collections::BTreeSet;

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::PgId;
use sds_api::block::{BlockRange, ChunkId, LayerKey, LayerSet};
use sds_api::blockmap::BlockMap;
use sds_api::store::Token;

use crate::action::{Action, Answer};
use crate::group_index::families_in;
use crate::store::Store;

/// A request for more chunks waits for slices (I45).
const CHUNKS_AT_ONCE: usize = 2;
/// The work on the blocks of one chunk, in visits.
const CHUNK_COST: u64 = 16;

/// A [`sds_api::store::Request::Changed`] in progress.
pub(crate) struct ChangeList {
    pub(crate) token: Token,
    first: LayerKey,
    since: Option<SnapSeq>,
    left: BTreeSet<u64>,
    found: Vec<(u64, BlockMap)>,
}

impl Store {
    pub(crate) fn changed(
        &mut self,
        token: Token,
        pg: PgId,
        first: LayerKey,
        end: u64,
        since: Option<SnapSeq>,
    ) -> Option<Answer> {
        let left = self.chunks_to_compare(pg, first, end, since);
        let mut list = ChangeList { token, first, since, left, found: Vec::new() };
        if list.left.len() > CHUNKS_AT_ONCE && !self.options.only_reads {
            self.change_lists.push_back(list);
            return None;
        }
        while self.compare_next(&mut list) {}
        Some(Answer::Changed(list.found))
    }

    fn chunks_to_compare(&self, pg: PgId, first: LayerKey, end: u64, since: Option<SnapSeq>) -> BTreeSet<u64> {
        let Some(group) = self.pgs.get(&pg) else { return BTreeSet::new() };
        let is_shown = self.branches.seen_from(first);
        let is_shown_before = since.map(|snap_seq| self.branches.seen_from(LayerKey { snap_seq, ..first }));
        let differs = |layer| is_shown(layer) != is_shown_before.as_ref().is_some_and(|is_shown| is_shown(layer));
        let families = group.layers.families.range(families_in(Some(LayerSet::Tree(first.chunk.vtree))));
        families
            .filter(|((_, layer), _)| differs(*layer))
            .flat_map(|(_, family)| family.indexes_from(first.chunk.index).take_while(|index| *index < end))
            .collect()
    }

    /// False if no chunk was left.
    fn compare_next(&self, list: &mut ChangeList) -> bool {
        let Some(index) = list.left.pop_first() else { return false };
        let layer = LayerKey { chunk: ChunkId { index, ..list.first.chunk }, ..list.first };
        let blocks = match list.since {
            Some(snap_seq) => self.differences(layer, LayerKey { snap_seq, ..layer }, BlockRange::WHOLE),
            None => self.status(layer, BlockRange::WHOLE),
        };
        list.found.extend((!blocks.is_empty()).then_some((index, blocks)));
        true
    }

    /// Compares one chunk for the oldest request. False if there is no request.
    pub(crate) fn advance_change_list(&mut self, out: &mut Vec<Action>) -> bool {
        let Some(mut list) = self.change_lists.pop_front() else { return false };
        self.slice.charge(CHUNK_COST);
        self.compare_next(&mut list);
        if list.left.is_empty() {
            out.push(Action::Done { token: list.token, result: Ok(Answer::Changed(list.found)) });
        } else {
            self.change_lists.push_front(list);
        }
        true
    }
}
