//! Lists the chunks of a group in which two volumes differ. It visits only the chunks with a layer that one of them
//! shows and the other does not.

use std::collections::{BTreeSet, VecDeque};

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::PgId;
use sds_api::answer::Answer;
use sds_api::block::{BlockRange, ChunkId, LayerKey, LayerSet};
use sds_api::blockmap::BlockMap;
use sds_api::store::Token;

use crate::action::Action;
use crate::state::State;
use crate::table::group_index::families_in;

/// A request for more chunks waits for slices (I45).
const CHUNKS_AT_ONCE: usize = 2;
/// The work on the blocks of one chunk, in visits.
const CHUNK_COST: u64 = 16;

/// A [`sds_api::store::Request::Changed`] in progress.
struct ChangeList {
    token: Token,
    first: LayerKey,
    since: Option<SnapSeq>,
    left: BTreeSet<u64>,
    found: Vec<(u64, BlockMap)>,
}

/// Those that wait for a slice.
#[derive(Default)]
pub(crate) struct ChangeLists {
    change_lists: VecDeque<ChangeList>,
}

impl ChangeLists {
    pub(crate) fn is_empty(&self) -> bool {
        self.change_lists.is_empty()
    }

    /// The device has failed. Returns the tokens of the requests that wait.
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = Token> {
        self.change_lists.drain(..).map(|list| list.token)
    }

    pub(crate) fn changed(
        &mut self,
        state: &State,
        token: Token,
        pg: PgId,
        first: LayerKey,
        end: u64,
        since: Option<SnapSeq>,
    ) -> Option<Answer> {
        let left = chunks_to_compare(state, pg, first, end, since);
        let mut list = ChangeList { token, first, since, left, found: Vec::new() };
        if list.left.len() > CHUNKS_AT_ONCE && !state.options.only_reads {
            self.change_lists.push_back(list);
            return None;
        }
        while compare_next(state, &mut list) {}
        Some(Answer::Changed(list.found))
    }

    /// Compares one chunk for the oldest request. False if there is no request.
    pub(crate) fn advance_change_list(&mut self, state: &mut State, out: &mut Vec<Action>) -> bool {
        let Some(mut list) = self.change_lists.pop_front() else { return false };
        state.slice.charge(CHUNK_COST);
        compare_next(state, &mut list);
        if list.left.is_empty() {
            out.push(Action::Done { token: list.token, result: Ok(Answer::Changed(list.found)) });
        } else {
            self.change_lists.push_front(list);
        }
        true
    }
}

fn chunks_to_compare(state: &State, pg: PgId, first: LayerKey, end: u64, since: Option<SnapSeq>) -> BTreeSet<u64> {
    let Some(group) = state.table.group(pg) else { return BTreeSet::new() };
    let is_shown = state.branches.seen_from(first);
    let is_shown_before = since.map(|snap_seq| state.branches.seen_from(LayerKey { snap_seq, ..first }));
    let differs = |layer| is_shown(layer) != is_shown_before.as_ref().is_some_and(|is_shown| is_shown(layer));
    let families = group.families.range(families_in(Some(LayerSet::Tree(first.chunk.vtree))));
    families
        .filter(|((_, layer), _)| differs(*layer))
        .flat_map(|(_, family)| family.indexes_from(first.chunk.index).take_while(|index| *index < end))
        .collect()
}

/// False if no chunk was left.
fn compare_next(state: &State, list: &mut ChangeList) -> bool {
    let Some(index) = list.left.pop_first() else { return false };
    let layer = LayerKey { chunk: ChunkId { index, ..list.first.chunk }, ..list.first };
    let blocks = match list.since {
        Some(snap_seq) => state.differences(layer, LayerKey { snap_seq, ..layer }, BlockRange::WHOLE),
        None => state.status(layer, BlockRange::WHOLE),
    };
    list.found.extend((!blocks.is_empty()).then_some((index, blocks)));
    true
}
