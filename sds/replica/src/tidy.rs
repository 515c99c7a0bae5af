//! Layer cleanup after a snapshot was removed or a volume restored: layers that no volume sees are dropped, and two layers that
//! the same volumes see are merged. The layers of a [`crate::Fold`] are merged into its base, which the chunk may not have yet.
//!
//! ```text
//!   list ─▶ steps ─▶ chunk held and drained ─▶ what both have ─▶ what has to move is read ─▶ written to the other, in order
//!                                                                                            ─▶ the one that is left is dropped
//! ```
//!
//! Always true:
//! - Every volume reads the same before, between and after the entries of a step, so an interrupted step does no harm: the
//!   next primary starts over.
//! - Once the same volumes see two layers, that stays true: a snapshot or clone sees every layer that its source sees.
//!   So an old map is as good as a new one.
//! - No merge writes to a layer after its drop was ordered. Nobody would remove that layer again.
//! - A pass ends only when its merges are committed. After a complete one, no volume sees a layer in the branches of a fold.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mdm_api::epoch::{Seq, SnapSeq, Version};
use mdm_api::mutants::{self, Mutant};
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, BlockRange, CHUNK_AUS, LayerKey, LayerSet};
use sds_api::blockmap::BlockMap;
use sds_api::buf::AlignedBuf;
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::{LayerContent, Request};

use crate::action::Action;
use crate::credits::{CreditCheck, Ticket, write_cost};
use crate::event::StoreDone;
use crate::leader::TransferState;
use crate::limits::IN_FLIGHT_ENTRIES_MAX;
use crate::overlap::Mode;
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;
use crate::tree::{ShownBy, Trees};

/// How much may be written to give a unit back where a volume writes to the newer of two layers.
const HEAD_BLOCKS_PER_UNIT: usize = 64;

/// What there is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Nobody shows these.
    Drop(LayerSet),
    /// The same volumes show all of these, the oldest first. `is_head`: to the last one a volume writes.
    Merge { layers: VecDeque<LayerKey>, is_head: bool },
    /// The same, but all go into the first one.
    Fold { layers: VecDeque<LayerKey> },
}

/// Two layers on their way to become one.
#[derive(Debug)]
struct Merge {
    layers: VecDeque<LayerKey>,
    is_head: bool,
    is_fold: bool,
    /// Owner of the chunk's blocks.
    lock: u64,
    /// The older one goes into the newer one.
    is_up: bool,
    /// Data and zeros of the first two layers, as they are known.
    maps: [Option<(BlockMap, BlockMap)>; 2],
    /// To be ordered, the last one first.
    entries: Vec<EntryBody>,
}

/// One pass over the layers of the group.
#[derive(Debug)]
pub(crate) struct Tidying {
    pass: u64,
    trees: Arc<Trees>,
    is_listed: bool,
    steps: VecDeque<Step>,
    merge: Option<Merge>,
    /// Something could not be done now.
    is_partial: bool,
    /// The last entry of its merges.
    ordered: Seq,
}

/// What there is to do in a group with these layers, which come in order.
fn steps(layers: &[(LayerKey, Version)], trees: &Trees) -> VecDeque<Step> {
    let (mut drops, mut merges) = (BTreeSet::new(), Vec::new());
    for chunk in layers.chunk_by(|(left, _), (right, _)| left.chunk == right.chunk) {
        let vtree = chunk[0].0.chunk.vtree;
        let Some(tree) = trees.get(&vtree) else { continue };
        let mut alike: BTreeMap<ShownBy, VecDeque<LayerKey>> = BTreeMap::new();
        let mut folds: BTreeMap<SnapSeq, VecDeque<LayerKey>> = BTreeMap::new();
        for (layer, _) in chunk {
            match (tree.shown_by(layer.snap_seq), tree.base_of(layer.snap_seq)) {
                (Some(_), Some(base)) => {
                    folds
                        .entry(base)
                        .or_insert_with(|| [LayerKey { snap_seq: base, ..*layer }].into())
                        .push_back(*layer);
                }
                (Some(by), None) => alike.entry(by).or_default().push_back(*layer),
                (None, _) => _ = drops.insert(LayerSet::Snapshot(vtree, layer.snap_seq)),
            }
        }
        if !folds.is_empty() {
            // Other merges wait for the next pass: they must not skip the layers of a fold that is put off.
            merges.extend(folds.into_values().map(|layers| Step::Fold { layers }));
            continue;
        }
        for layers in alike.into_values().filter(|layers| layers.len() > 1) {
            let is_head = layers.back().is_some_and(|layer| tree.is_written(layer.snap_seq));
            merges.push(Step::Merge { layers, is_head });
        }
    }
    drops.into_iter().map(Step::Drop).chain(merges).collect()
}

impl Replica {
    /// A pass over the group's layers; ignored unless this is the serving primary: the server asks again when roles change.
    pub(crate) fn on_tidy(&mut self, cx: &mut Cx<'_>, pass: u64, trees: Arc<Trees>) {
        if self.role != Role::Primary || self.lead().tidying.is_some() {
            return;
        }
        let (steps, merge) = (VecDeque::new(), None);
        self.lead().tidying =
            Some(Box::new(Tidying { pass, trees, is_listed: false, steps, merge, is_partial: false, ordered: Seq(0) }));
        self.store(cx, Purpose::TidyListing, Request::ListChunks { pg: self.me.pg });
    }

    pub(crate) fn tidy_listed(&mut self, done: &StoreDone) {
        if let (StoreDone::Chunks(chunks), Some(tidying)) = (done, &mut self.lead().tidying) {
            (tidying.steps, tidying.is_listed) = (steps(chunks, &tidying.trees), true);
        }
    }

    /// Goes on with the pass, as far as the budget of copies and credits allow.
    pub(crate) fn advance_tidying(&mut self, cx: &mut Cx<'_>) {
        loop {
            if self.role != Role::Primary || self.lead().transfer != TransferState::Idle {
                return;
            }
            if !self.has_min_isr() {
                // The copies that bring a member back need the chunk.
                self.end_merge(cx, true);
                return;
            }
            let (pool, committed) = (self.me.pg.pool, self.log.committed());
            let Some(tidying) = &mut self.lead().tidying else { return };
            if tidying.merge.is_some() {
                if !self.order_merge(cx) {
                    return;
                }
                continue;
            }
            if !tidying.is_listed {
                return;
            }
            let budget = cx.budget(pool);
            match tidying.steps.front() {
                None if committed < tidying.ordered => return,
                None => {
                    let (pass, is_complete) = (tidying.pass, !tidying.is_partial);
                    self.lead().tidying = None;
                    cx.out.push(Action::Tidied { pass, is_complete });
                    return;
                }
                Some(Step::Drop(layers)) => {
                    let layers = *layers;
                    tidying.steps.pop_front();
                    self.on_drop(layers);
                }
                Some(Step::Merge { .. } | Step::Fold { .. })
                    if !budget.is_open || budget.in_use >= budget.slots.max(1) =>
                {
                    return;
                }
                Some(Step::Merge { .. } | Step::Fold { .. }) => {
                    budget.in_use += 1;
                    self.begin_merge(cx);
                }
            }
        }
    }

    fn begin_merge(&mut self, cx: &mut Cx<'_>) {
        let lock = self.number();
        let Some(tidying) = &mut self.lead().tidying else { return };
        let (layers, is_head, is_fold) = match tidying.steps.pop_front() {
            Some(Step::Merge { layers, is_head }) => (layers, is_head, false),
            Some(Step::Fold { layers }) => (layers, false, true),
            Some(Step::Drop(_)) | None => return,
        };
        let chunk = layers[0].chunk;
        tidying.merge =
            Some(Merge { layers, is_head, is_fold, lock, is_up: true, maps: [None, None], entries: Vec::new() });
        if self.lead().overlaps.claim(chunk, lock, BlockRange::WHOLE, Mode::Exclusive) {
            self.ask_maps(cx);
        }
    }

    /// True if the chunk that is held now is held for a merge, which goes on.
    pub(crate) fn merge_locked(&mut self, cx: &mut Cx<'_>, lock: u64) -> bool {
        let merge = self.lead().tidying.as_ref().and_then(|tidying| tidying.merge.as_ref());
        let is_its = merge.is_some_and(|merge| merge.lock == lock);
        if is_its {
            self.ask_maps(cx);
        }
        is_its
    }

    fn merge(&mut self) -> Option<&mut Merge> {
        self.leader.as_mut()?.tidying.as_mut()?.merge.as_mut()
    }

    /// The merge that holds its chunk under this lock, if it still does.
    fn merge_under(&mut self, lock: u64) -> Option<&mut Merge> {
        self.merge().filter(|merge| merge.lock == lock)
    }

    /// The merge holds its chunk, so no more drops of its tree are ordered.
    fn ask_maps(&mut self, cx: &mut Cx<'_>) {
        let Some(merge) = self.merge() else { return };
        let (lock, pair) = (merge.lock, [merge.layers[0], merge.layers[1]]);
        // The store shows a layer until its drop is committed.
        let drops_pair = |entry: &Entry| matches!(entry.body, EntryBody::Drop { layers } if pair.iter().any(|layer| layers.contains(*layer)));
        if self.log.range(self.log.committed(), self.log.last().seq).any(drops_pair) {
            return self.end_merge(cx, true);
        }
        for (at, layer) in pair.into_iter().enumerate() {
            self.store(cx, Purpose::MergeMaps { lock, at }, Request::Maps { layer });
        }
    }

    pub(crate) fn merge_maps(&mut self, cx: &mut Cx<'_>, (lock, at): (u64, usize), done: &StoreDone) {
        let (StoreDone::Maps { present, zeroed }, Some(merge)) = (done, self.merge_under(lock)) else { return };
        merge.maps[at] = Some((*present, *zeroed));
        let [Some(older), Some(newer)] = merge.maps else { return };
        let up = if merge.is_fold {
            Some(false)
        } else if cx.context.credits.is_thick(merge.layers[1]) {
            // The space in the newer layer is reserved anyway, so each unit of the older one is a gain.
            Some(true)
        } else {
            direction(older, newer, merge.is_head && merge.layers.len() == 2)
        };
        let Some(up) = up else {
            merge.layers.truncate(1);
            return self.end_merge(cx, false);
        };
        merge.is_up = up;
        let source = merge.layers[usize::from(!up)];
        let data = if up { older.0.difference(newer.0.union(newer.1)) } else { newer.0 };
        if !data.is_empty() {
            self.store(cx, Purpose::MergeSource { lock }, Request::Capture { layer: source });
        } else {
            self.plan_merge(None);
        }
    }

    /// What one of the layers has is in hand.
    pub(crate) fn merge_source(&mut self, cx: &mut Cx<'_>, lock: u64, done: StoreDone) {
        if self.merge_under(lock).is_none() {
            return;
        }
        match done {
            StoreDone::Layer(Some(copy)) => {
                cx.budget(self.me.pg.pool).copied += copy.data.iter().map(Bytes::len).sum::<usize>() as u64;
                self.plan_merge(Some(&copy));
            }
            StoreDone::BadBlocks(layer, blocks) => {
                // They are repaired as those that a scrub finds; the layers are merged another time.
                blocks.into_iter().for_each(|block| self.on_bad_block(layer, block));
                self.end_merge(cx, true);
            }
            _ => self.end_merge(cx, true),
        }
    }

    /// Decides the entries that make one layer of two.
    fn plan_merge(&mut self, copy: Option<&LayerContent>) {
        let Some(merge) = self.merge() else { return };
        let [Some(older), Some(newer)] = merge.maps else { return };
        let up = merge.is_up;
        let (source, target) = if up { (0, 1) } else { (1, 0) };
        let (source, target) = (merge.layers[source], merge.layers[target]);
        let hides = up && !mutants::is_on(Mutant::MergeTheWrongWay);
        let hidden = if hides { newer.0.union(newer.1) } else { BlockMap::EMPTY };
        let from = if up { older } else { newer };
        let (data, zeros) = (from.0.difference(hidden), from.1.difference(hidden));
        // Taken from the end.
        merge.entries = vec![EntryBody::Drop { layers: LayerSet::One(source) }];
        merge.entries.extend(zeros.runs().into_iter().map(|blocks| EntryBody::Zero { layer: target, blocks }));
        if let Some(copy) = copy {
            merge.entries.extend(data.runs().into_iter().map(|blocks| written(copy, target, blocks)));
        }
        merge.layers.retain(|layer| *layer != source);
    }

    /// Orders the entries of a merge as far as bounds and credits allow. True if it has come to its end.
    fn order_merge(&mut self, cx: &mut Cx<'_>) -> bool {
        while let Some(entry) = self.merge().and_then(|merge| merge.entries.pop()) {
            let in_flight = self.log.last().seq.0 - self.log.committed().0;
            let changed = match &entry {
                EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } => Some((*layer, *blocks)),
                _ => None,
            };
            let is_write = matches!(entry, EntryBody::Write { .. });
            let cost = write_cost(changed.map(|(_, blocks)| blocks).filter(|_| is_write));
            let credit = changed.map_or(CreditCheck::Enough, |(layer, _)| {
                self.check_credit(cx.context, cx.context.credits.charge(layer, cost), Ticket::FIRST)
            });
            if credit == CreditCheck::NoSpace {
                // Where a full device has room for one more unit, each makes room for the next.
                match (by_unit(&entry), self.merge()) {
                    (pieces, Some(merge)) if pieces.len() > 1 => merge.entries.extend(pieces),
                    _ => {
                        self.end_merge(cx, true);
                        return true;
                    }
                }
                continue;
            }
            if credit == CreditCheck::Wait || in_flight >= IN_FLIGHT_ENTRIES_MAX {
                self.lead().members.values_mut().for_each(|member| member.wants_grant = true);
                if let Some(merge) = self.merge() {
                    merge.entries.push(entry);
                }
                return false;
            }
            let is_last = changed.is_none();
            let seq = self.order(cx, None, entry);
            if let Some(tidying) = &mut self.lead().tidying {
                tidying.ordered = seq;
            }
            if let Some((layer, blocks)) = changed {
                self.lead().overlaps.add_write(layer.chunk, seq, blocks);
            }
            if is_last {
                self.end_merge(cx, false);
                return true;
            }
        }
        false // it waits for its chunk, or for the store
    }

    /// Lets go of the chunk. What is left of the step comes next.
    fn end_merge(&mut self, cx: &mut Cx<'_>, is_put_off: bool) {
        let Some(tidying) = &mut self.lead().tidying else { return };
        let Some(merge) = tidying.merge.take() else { return };
        tidying.is_partial |= is_put_off;
        let chunk = merge.layers[0].chunk;
        if !is_put_off && merge.layers.len() > 1 {
            let Merge { layers, is_head, is_fold, .. } = merge;
            tidying.steps.push_front(if is_fold { Step::Fold { layers } } else { Step::Merge { layers, is_head } });
        }
        cx.budget(self.me.pg.pool).in_use -= 1;
        let granted = self.lead().overlaps.release(chunk, merge.lock);
        self.entered(cx, granted);
    }
}

impl Tidying {
    /// Copies of the budget that it has under way.
    pub(crate) fn slots(&self) -> u32 {
        u32::from(self.merge.is_some())
    }
}

/// Which way it is less to write: true if the older layer goes into the newer one. `is_head`: a volume writes to the newer one, which so
/// has to stay; both do until it is worth it, as each unit that they both have is.
fn direction(older: (BlockMap, BlockMap), newer: (BlockMap, BlockMap), is_head: bool) -> Option<bool> {
    let moved = usize::from(older.0.difference(newer.0.union(newer.1)).count());
    if !is_head {
        return Some(moved <= usize::from(newer.0.count()));
    }
    let units = (0..CHUNK_AUS).filter(|unit| older.0.touches_au(*unit) && newer.0.touches_au(*unit));
    (moved <= HEAD_BLOCKS_PER_UNIT * units.count()).then_some(true)
}

/// Some blocks of a copy as a write to another layer.
fn written(copy: &LayerContent, layer: LayerKey, blocks: BlockRange) -> EntryBody {
    let content = copy.data.iter().flat_map(|piece| piece.chunks_exact(BLOCK_BYTES));
    let wanted =
        copy.present.iter().zip(content.zip(&copy.checksums)).filter(|(number, _)| blocks.iter().any(|b| b == *number));
    let mut data = AlignedBuf::zeroed(blocks.bytes());
    let mut checksums = Vec::with_capacity(usize::from(blocks.count()));
    for ((_, (block, sum)), place) in wanted.zip(data.chunks_exact_mut(BLOCK_BYTES)) {
        place.copy_from_slice(block);
        checksums.push(*sum);
    }
    EntryBody::Write { layer, blocks, checksums, data: data.freeze() }
}

/// A write as writes to one allocation unit each.
fn by_unit(entry: &EntryBody) -> Vec<EntryBody> {
    let EntryBody::Write { layer, blocks, checksums, data } = entry else { return Vec::new() };
    let mut pieces = Vec::new();
    let mut first = blocks.first();
    while first < blocks.end() {
        let end = (first / AU_BLOCKS + 1).saturating_mul(AU_BLOCKS).min(blocks.end());
        let within = usize::from(first - blocks.first())..usize::from(end - blocks.first());
        pieces.extend(BlockRange::new(first, end - first).map(|blocks| EntryBody::Write {
            layer: *layer,
            blocks,
            checksums: checksums[within.clone()].to_vec(),
            data: data.slice(within.start * BLOCK_BYTES..within.end * BLOCK_BYTES),
        }));
        first = end;
    }
    pieces
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::VtreeId;
    use mdm_api::model::Volume;
    use sds_api::block::ChunkId;

    use super::*;
    use crate::tree::Tree;

    fn volume(snap_seq: SnapSeq, ancestors: &[SnapSeq]) -> Volume {
        Volume { snap_seq, ancestors: ancestors.to_vec(), ..Volume::default() }
    }

    fn layer(index: u64, snap_seq: SnapSeq) -> LayerKey {
        LayerKey { chunk: ChunkId { vtree: VtreeId(1), index }, snap_seq }
    }

    #[test]
    fn only_what_no_volume_tells_apart_is_merged_and_only_what_none_shows_is_dropped() {
        let (gone, copy) = (SnapSeq::first_of(4), SnapSeq::first_of(8));
        // Snapshots were taken after 0, 1 and 2. The one after 1 is still there; of another one only what it wrote is left.
        let volumes = [volume(SnapSeq(3), &[]), volume(copy, &[SnapSeq(1)])];
        let trees = Trees::from([(VtreeId(1), Tree::of(&volumes))]);
        let layers = |index, seqs: &[SnapSeq]| -> Vec<(LayerKey, Version)> {
            seqs.iter().map(|seq| (layer(index, *seq), Version::default())).collect()
        };
        let all = [0, 1, 2, 3].map(SnapSeq);
        let found = steps(&[layers(0, &all), layers(1, &[SnapSeq(0), SnapSeq(2), gone, copy])].concat(), &trees);
        let merge =
            |seqs: [u64; 2], is_head| Step::Merge { layers: seqs.map(|seq| layer(0, SnapSeq(seq))).into(), is_head };
        assert_eq!(found[0], Step::Drop(LayerSet::Snapshot(VtreeId(1), gone)));
        assert_eq!(found.len(), 3);
        assert!(found.contains(&merge([0, 1], false)) && found.contains(&merge([2, 3], true)), "{found:?}");
    }

    #[test]
    fn less_is_written_and_a_layer_in_use_is_kept() {
        let (few, many): (BlockMap, BlockMap) = ((0..2).collect(), (64..128).collect());
        let nothing = BlockMap::EMPTY;
        assert_eq!(direction((few, nothing), (many, nothing), false), Some(true));
        assert_eq!(direction((many, nothing), (few, nothing), false), Some(false));
        assert_eq!(direction((many, nothing), (few, many), false), Some(true), "what is hidden need not be moved");
        assert_eq!(direction((many, nothing), (few, many), true), Some(true));
        let full = BlockMap::ALL;
        assert_eq!(direction((full, nothing), (few, nothing), true), None, "much to write for one unit");
        let spread: BlockMap = [0, 16, 64, 80].into_iter().collect();
        assert_eq!(direction((full, nothing), (spread, nothing), true), Some(true));
    }

    #[test]
    fn a_write_in_pieces_is_the_same_write() {
        let blocks = BlockRange::new(10, 30).unwrap();
        let data: Vec<u8> = (0..30 * BLOCK_BYTES).map(|byte| (byte / BLOCK_BYTES) as u8).collect();
        let (layer, checksums) = (layer(0, SnapSeq(0)), (0..30).collect());
        let pieces = by_unit(&EntryBody::Write { layer, blocks, checksums, data: Bytes::from(data.clone()) });
        let (mut at, mut found) = (10, (Vec::new(), Vec::new()));
        for piece in pieces {
            let EntryBody::Write { blocks, checksums, data, .. } = piece else { panic!("not a write") };
            assert_eq!(blocks.first(), at);
            assert_eq!(write_cost(Some(blocks)).aus, 1);
            at = blocks.end();
            found.0.extend(checksums);
            found.1.extend_from_slice(&data);
        }
        assert!(at == 40 && found.0 == (0..30).collect::<Vec<u32>>() && found.1 == data);
    }
}
