//! Merges of two layers of a chunk. Several run at once.
//!
//! ```text
//!   chunk held and drained ─▶ what both have ─▶ one entry without data: see `local`
//!                                            ─▶ or what has to move is read, and written to the other layer
//! ```
//!
//! Always true: no merge writes to a layer while its drop is not committed. Nobody would remove that layer again.

use bytes::Bytes;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, BlockRange, CHUNK_AUS, LayerKey, LayerSet};
use sds_api::blockmap::BlockMap;
use sds_api::buf::AlignedBuf;
use sds_api::entry::{Entry, EntryBody};
use sds_api::merge::LayerMaps;
use sds_api::store::{LayerContent, Request};

use super::local::{Decision, LocalMerge};
use super::plan::Step;
use crate::budget::charge;
use crate::credits::{CreditCheck, Ticket, write_cost};
use crate::event::StoreDone;
use crate::limits::{MERGES_AT_ONCE, MERGES_AT_ONCE_BEHIND};
use crate::overlap::Mode;
use crate::replica::{Cx, Purpose, Replica};

/// How much may be written to give a unit back where a volume writes to the newer of two layers.
const HEAD_BLOCKS_PER_UNIT: usize = 64;

/// More merges at once for each pass that a group is behind. A sudden rise would make the rate of clients swing.
const MERGES_PER_LAG: usize = 4;

/// Two layers on their way to become one.
#[derive(Debug)]
pub(super) struct Merge {
    step: Step,
    /// Owner of the chunk's blocks.
    lock: u64,
    /// The older one goes into the newer one.
    is_up: bool,
    /// Data and zeros of the first two layers, as they are known.
    maps: [Option<(BlockMap, BlockMap)>; 2],
    /// To be ordered, the last one first.
    entries: Vec<EntryBody>,
    /// Set while each copy is to merge by itself.
    local: Option<LocalMerge>,
}

impl Replica {
    /// Orders what is ready, and begins more merges.
    pub(super) fn advance_merges(&mut self, cx: &mut Cx<'_>) {
        while let Some(lock) = self.ready_merge() {
            let is_handled = match self.merge_under(lock).and_then(|merge| merge.local) {
                Some(local) => self.order_local_merge(cx, lock, local),
                None => self.order_merge(cx, lock),
            };
            if !is_handled {
                return;
            }
        }
        while self.begin_merge(cx).is_some() {}
    }

    fn ready_merge(&mut self) -> Option<u64> {
        self.tidying()?
            .merges
            .iter()
            .find(|merge| merge.local.is_some() || !merge.entries.is_empty())
            .map(|merge| merge.lock)
    }

    pub(super) fn put_off_merges(&mut self, cx: &mut Cx<'_>) {
        while let Some(lock) = self.tidying().and_then(|tidying| tidying.merges.last()).map(|merge| merge.lock) {
            self.end_merge(cx, lock, true);
        }
    }

    /// `None` if none can begin now.
    fn begin_merge(&mut self, cx: &mut Cx<'_>) -> Option<()> {
        let is_behind = cx.budget(self.me.pg.pool).merges.earned >= MERGES_AT_ONCE_BEHIND as u64;
        let tidying = self.tidying()?;
        let next = tidying.steps.front()?;
        let extra = if is_behind && next.is_small { tidying.lag as usize * MERGES_PER_LAG } else { 0 };
        let most = (MERGES_AT_ONCE + extra).min(MERGES_AT_ONCE_BEHIND);
        let chunk = (tidying.merges.len() < most).then_some(next.layers[0].chunk)?;
        // A drop waits until no chunk of its tree is held.
        let is_drop_waiting = self.lead().drops.iter().any(|layers| layers.vtree() == chunk.vtree);
        if is_drop_waiting || !cx.budget(self.me.pg.pool).merges.begin() {
            return None;
        }
        let lock = self.number();
        let tidying = self.tidying()?;
        let step = tidying.steps.pop_front()?;
        tidying.merges.push(Merge { step, lock, is_up: true, maps: [None, None], entries: Vec::new(), local: None });
        if self.lead().overlaps.claim(chunk, lock, BlockRange::WHOLE, Mode::Exclusive) {
            self.ask_maps(cx, lock);
        }
        Some(())
    }

    /// True if the chunk that is held now is held for a merge, which goes on.
    pub(crate) fn merge_locked(&mut self, cx: &mut Cx<'_>, lock: u64) -> bool {
        let is_its = self.merge_under(lock).is_some();
        self.ask_maps(cx, lock);
        is_its
    }

    /// The merge that holds its chunk under this lock, if it still does.
    fn merge_under(&mut self, lock: u64) -> Option<&mut Merge> {
        self.tidying()?.merges.iter_mut().find(|merge| merge.lock == lock)
    }

    /// The merge holds its chunk, so no more drops of its tree are ordered.
    fn ask_maps(&mut self, cx: &mut Cx<'_>, lock: u64) {
        let Some(merge) = self.merge_under(lock) else { return };
        let pair = [merge.step.layers[0], merge.step.layers[1]];
        // The store shows a layer until its drop is committed.
        let drops_pair = |entry: &Entry| matches!(entry.body, EntryBody::Drop { layers } if pair.iter().any(|layer| layers.contains(*layer)));
        if self.log.range(self.log.committed(), self.log.last().seq).any(drops_pair) {
            return self.end_merge(cx, lock, true);
        }
        for (at, layer) in pair.into_iter().enumerate() {
            self.store(cx, Purpose::MergeMaps { lock, at }, Request::Maps { layer });
        }
    }

    pub(crate) fn merge_maps(&mut self, cx: &mut Cx<'_>, (lock, at): (u64, usize), done: &StoreDone) {
        let (StoreDone::Maps { present, zeroed, has_packs }, Some(merge)) = (done, self.merge_under(lock)) else {
            return;
        };
        merge.maps[at] = Some((*present, *zeroed));
        let [Some(older), Some(newer)] = merge.maps else { return };
        let maps = [older, newer].map(|(present, zeroed)| LayerMaps { present, zeroed });
        merge.local = LocalMerge::new(&merge.step, maps, *has_packs);
        if merge.local.is_none() {
            self.merge_by_writes(cx, lock);
        }
    }

    /// Orders the entry, or goes on by writes. False if it has to wait.
    fn order_local_merge(&mut self, cx: &mut Cx<'_>, lock: u64, local: LocalMerge) -> bool {
        let LocalMerge { source, target, .. } = local;
        match self.decide_local_merge(cx, &local) {
            Decision::Wait => {
                self.lead().members.values_mut().for_each(|member| member.wants_grant = true);
                return false;
            }
            Decision::Write => self.merge_by_writes(cx, lock),
            Decision::Skip => {
                if let Some(tidying) = self.tidying() {
                    tidying.plan.put_off.insert(target.chunk.vtree);
                }
                if let Some(merge) = self.merge_under(lock) {
                    merge.step.layers.pop_front();
                }
                self.end_merge(cx, lock, false);
            }
            Decision::Order { units } => {
                let seq = self.order(cx, None, EntryBody::Merge { source, target, units });
                self.lead().overlaps.add_write(target.chunk, seq, BlockRange::WHOLE);
                cx.budget(self.me.pg.pool).merges.charged += charge(local.bytes());
                if let Some(tidying) = self.tidying() {
                    tidying.ordered = seq;
                }
                if let Some(merge) = self.merge_under(lock) {
                    merge.step.layers.retain(|layer| *layer != source);
                }
                self.end_merge(cx, lock, false);
            }
        }
        true
    }

    fn merge_by_writes(&mut self, cx: &mut Cx<'_>, lock: u64) {
        let Some(merge) = self.merge_under(lock) else { return };
        merge.local = None;
        let [Some(older), Some(newer)] = merge.maps else { return };
        let up = if merge.step.is_fold {
            Some(false)
        } else if cx.context.credits.is_thick(merge.step.layers[1]) {
            // The space in the newer layer is reserved anyway, so each unit of the older one is a gain.
            Some(true)
        } else {
            direction(older, newer, merge.step.is_head && merge.step.layers.len() == 2)
        };
        let Some(up) = up else {
            merge.step.layers.truncate(1);
            return self.end_merge(cx, lock, false);
        };
        merge.is_up = up;
        let source = merge.step.layers[usize::from(!up)];
        let data = if up { older.0.difference(newer.0.union(newer.1)) } else { newer.0 };
        if !data.is_empty() {
            self.store(cx, Purpose::MergeSource { lock }, Request::Capture { layer: source });
        } else {
            self.plan_merge(lock, None);
        }
    }

    /// What one of the layers has is in hand.
    pub(crate) fn merge_source(&mut self, cx: &mut Cx<'_>, lock: u64, done: StoreDone) {
        if self.merge_under(lock).is_none() {
            return;
        }
        match done {
            StoreDone::Layer(Some(copy)) => {
                let bytes: usize = copy.data.iter().map(Bytes::len).sum();
                let budget = cx.budget(self.me.pg.pool);
                budget.copied += bytes as u64;
                budget.merges.charged += charge(bytes);
                self.plan_merge(lock, Some(&copy));
            }
            StoreDone::BadBlocks(layer, blocks) => {
                // They are repaired as those that a scrub finds; the layers are merged another time.
                blocks.into_iter().for_each(|block| self.on_bad_block(layer, block));
                self.end_merge(cx, lock, true);
            }
            _ => self.end_merge(cx, lock, true),
        }
    }

    /// Decides the entries that make one layer of two.
    fn plan_merge(&mut self, lock: u64, copy: Option<&LayerContent>) {
        let Some(merge) = self.merge_under(lock) else { return };
        let [Some(older), Some(newer)] = merge.maps else { return };
        let up = merge.is_up;
        let (source, target) = if up { (0, 1) } else { (1, 0) };
        let (source, target) = (merge.step.layers[source], merge.step.layers[target]);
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
        merge.step.layers.retain(|layer| *layer != source);
    }

    /// Orders the entries of a merge as far as bounds and credits allow. True if it has come to its end.
    fn order_merge(&mut self, cx: &mut Cx<'_>, lock: u64) -> bool {
        while let Some(entry) = self.merge_under(lock).and_then(|merge| merge.entries.pop()) {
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
                match (by_unit(&entry), self.merge_under(lock)) {
                    (pieces, Some(merge)) if pieces.len() > 1 => merge.entries.extend(pieces),
                    _ => {
                        self.end_merge(cx, lock, true);
                        return true;
                    }
                }
                continue;
            }
            if credit == CreditCheck::Wait || !self.has_room_to_tidy() {
                self.lead().members.values_mut().for_each(|member| member.wants_grant = true);
                if let Some(merge) = self.merge_under(lock) {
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
                self.end_merge(cx, lock, false);
                return true;
            }
        }
        false
    }

    /// Lets go of the chunk. What is left of the step comes next.
    fn end_merge(&mut self, cx: &mut Cx<'_>, lock: u64, is_put_off: bool) {
        let Some(tidying) = self.tidying() else { return };
        let Some(merge) = tidying.merges.extract_if(.., |merge| merge.lock == lock).next() else { return };
        let chunk = merge.step.layers[0].chunk;
        if is_put_off {
            tidying.plan.put_off.insert(chunk.vtree);
        } else if merge.step.layers.len() > 1 {
            tidying.steps.push_front(merge.step);
        }
        cx.budget(self.me.pg.pool).merges.running -= 1;
        let granted = self.lead().overlaps.release(chunk, lock);
        self.entered(cx, granted);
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
    let wanted = copy
        .present
        .iter()
        .zip(content.zip(&copy.checksums))
        .filter(|(number, _)| (blocks.first()..blocks.end()).contains(number));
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
    use mdm_api::epoch::SnapSeq;
    use mdm_api::ids::VtreeId;
    use sds_api::block::ChunkId;

    use super::*;

    fn layer(index: u64, snap_seq: SnapSeq) -> LayerKey {
        LayerKey { chunk: ChunkId { vtree: VtreeId(1), index }, snap_seq }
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
