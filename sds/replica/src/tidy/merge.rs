//! Merges of two layers of a chunk. Several run at once.
//!
//! ```text
//!   chunk held and drained ─▶ what both have ─▶ see `way` ─▶ one entry without data
//!                                                         ─▶ or ordinary writes and zeros
//!                                                         ─▶ or both stay, and the older one loses its dead blocks
//! ```
//!
//! Always true: no merge writes to a layer while its drop is not committed. Nobody would remove that layer again.

use bytes::Bytes;
use sds_api::answer::{Answer, StoreError, StoreResult};
use sds_api::block::{BlockRange, LayerKey, LayerSet};
use sds_api::entry::EntryBody;
use sds_api::merge::LayerMaps;
use sds_api::store::Request;

use super::pair::{Direction, Pair, Side};
use super::plan::Step;
use super::way::{Reason, Way};
use super::writes;
use crate::budget::charge;
use crate::credits::{CreditCheck, Ticket, write_cost};
use crate::limits::{MERGES_AT_ONCE, MERGES_AT_ONCE_BEHIND, MERGES_IN_A_ROW};
use crate::overlap::Mode;
use crate::replica::{Cx, Purpose, Replica};

/// More merges at once for each pass that a group is behind. A sudden rise would make the rate of clients swing.
const MERGES_PER_LAG: usize = 4;

/// The first two layers of a step on their way to become one.
#[derive(Debug)]
pub(super) struct Merge {
    step: Step,
    /// Owner of the chunk's blocks.
    lock: u64,
    /// The older and the newer layer, as they are known.
    sides: [Option<Side>; 2],
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Choosing {
        is_read: bool,
    },
    /// The source is being read: for writes in this direction, or else only to check it.
    Reading(Option<Direction>),
    /// The source has a bad block.
    Unreadable,
    /// The last entry comes first.
    Ordering(Vec<EntryBody>),
}

/// How the work on two layers ends.
#[derive(Clone, Copy)]
enum End {
    Merged {
        source: LayerKey,
    },
    /// Dead blocks of the older layer were zeroed, so a merge may be possible now.
    Shrunk,
    Left(Reason),
    /// The whole step waits for the next pass.
    PutOff,
}

impl Merge {
    fn pair(&self) -> Option<Pair> {
        let is_head = self.step.is_head && self.step.layers.len() == 2;
        let [older, newer] = self.sides;
        Some(Pair { older: older?, newer: newer?, is_head, is_fold: self.step.is_fold, covered: self.step.covered() })
    }
}

impl Replica {
    /// Orders what is ready, and begins more merges.
    pub(super) fn advance_merges(&mut self, cx: &mut Cx<'_>) {
        while self.advance_first_merge(cx).is_some() {}
        while self.ready_merge().is_none() && self.begin_merge(cx).is_some() {}
    }

    fn ready_merge(&mut self) -> Option<&mut Merge> {
        let has_maps = |merge: &Merge| merge.sides.iter().all(Option::is_some);
        self.tidying()?.merges.iter_mut().find(|merge| has_maps(merge) && !matches!(merge.stage, Stage::Reading(_)))
    }

    /// `None` if no merge is ready, or the first one has to wait.
    fn advance_first_merge(&mut self, cx: &mut Cx<'_>) -> Option<()> {
        let merge = self.ready_merge()?;
        let (lock, pair) = (merge.lock, merge.pair()?);
        let way = match &mut merge.stage {
            &mut Stage::Choosing { is_read } => self.choose_way(cx, &pair, is_read),
            Stage::Reading(_) => Way::Wait,
            Stage::Unreadable => Way::Leave(Reason::Blocked),
            Stage::Ordering(entries) => {
                let entries = std::mem::take(entries);
                return self.order_entries(cx, lock, &pair, entries).then_some(());
            }
        };
        match way {
            Way::Entry { units } => self.order_merge_entry(cx, lock, &pair, units),
            Way::ReadFirst => self.read_source(cx, lock, pair.keys()[0], None),
            Way::Writes(direction) if writes::moved(&pair, direction).present.is_empty() => {
                self.set_stage(lock, Stage::Ordering(writes::entries(&pair, direction, None)));
            }
            Way::Writes(direction) => self.read_source(cx, lock, pair.sides(direction)[0].key, Some(direction)),
            Way::Leave(reason) => self.leave(cx, lock, &pair, reason),
            Way::Wait => return None,
        }
        Some(())
    }

    pub(super) fn put_off_merges(&mut self, cx: &mut Cx<'_>) {
        while let Some(lock) = self.tidying().and_then(|tidying| tidying.merges.last()).map(|merge| merge.lock) {
            self.end_merge(cx, lock, End::PutOff);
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
        tidying.merges.push(Merge { step, lock, sides: [None, None], stage: Stage::Choosing { is_read: false } });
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

    fn set_stage(&mut self, lock: u64, stage: Stage) {
        self.merge_under(lock).expect("the merge has not ended").stage = stage;
    }

    /// The merge holds its chunk, so no more drops of its tree are ordered.
    fn ask_maps(&mut self, cx: &mut Cx<'_>, lock: u64) {
        let Some(merge) = self.merge_under(lock) else { return };
        let pair = [merge.step.layers[0], merge.step.layers[1]];
        if pair.iter().any(|layer| self.is_being_dropped(*layer)) {
            return self.end_merge(cx, lock, End::PutOff);
        }
        for (at, layer) in pair.into_iter().enumerate() {
            self.store(cx, Purpose::MergeMaps { lock, at }, Request::Maps { layer });
        }
    }

    pub(crate) fn merge_maps(&mut self, (lock, at): (u64, usize), result: &StoreResult) {
        if let (&Ok(Answer::Maps { present, zeroed, has_packs, is_coded }), Some(merge)) =
            (result, self.merge_under(lock))
        {
            let maps = LayerMaps { present, zeroed };
            merge.sides[at] = Some(Side { key: merge.step.layers[at], maps, is_packed: has_packs, is_coded });
        }
    }

    fn order_merge_entry(&mut self, cx: &mut Cx<'_>, lock: u64, pair: &Pair, units: u8) {
        let [source, target] = pair.keys();
        self.order_for_pass(cx, EntryBody::Merge { source, target, units });
        // A learner that is being fed does not get the merge.
        if self.resyncs().next().is_some() {
            self.order_for_pass(cx, EntryBody::Drop { layers: LayerSet::One(source) });
        }
        cx.budget(self.me.pg.pool).merges.charged += charge(pair.moved_bytes());
        if let Some(poll) = self.tidying().and_then(|tidying| tidying.poll.as_mut()) {
            poll.take(pair.most_units());
        }
        self.end_merge(cx, lock, End::Merged { source });
        let overloaded = self.resyncs().filter(|(_, resync)| resync.is_overloaded()).map(|(learner, _)| learner);
        Vec::from_iter(overloaded).into_iter().for_each(|learner| self.restart_member(cx, learner));
    }

    /// Frees what it can without a merge. Zeros need no unit, and the older layer has its record.
    fn leave(&mut self, cx: &mut Cx<'_>, lock: u64, pair: &Pair, reason: Reason) {
        let dead = pair.freeable().union(pair.dead().intersection(self.bad.of_layer(pair.older.key)));
        let is_shrunk = self.merge_under(lock).is_some_and(|merge| merge.step.is_shrunk);
        if dead.is_empty() || is_shrunk || reason == Reason::Minor {
            self.end_merge(cx, lock, End::Left(reason));
        } else {
            self.set_stage(lock, Stage::Ordering(writes::zeros(pair.older.key, dead).collect()));
        }
    }

    fn read_source(&mut self, cx: &mut Cx<'_>, lock: u64, layer: LayerKey, writes: Option<Direction>) {
        self.set_stage(lock, Stage::Reading(writes));
        self.store(cx, Purpose::MergeSource { lock, layer }, Request::Capture { layer });
    }

    /// The source has been read.
    pub(crate) fn merge_source(&mut self, cx: &mut Cx<'_>, (lock, layer): (u64, LayerKey), result: StoreResult) {
        let pool = self.me.pg.pool;
        let Some(merge) = self.merge_under(lock) else { return };
        let (Some(pair), &Stage::Reading(direction)) = (merge.pair(), &merge.stage) else { return };
        match result {
            Ok(Answer::Captured(copy)) => {
                let bytes: usize = copy.data.iter().map(Bytes::len).sum();
                let budget = cx.budget(pool);
                budget.merges.charged += charge(bytes);
                merge.stage = Stage::Choosing { is_read: true };
                if let Some(direction) = direction {
                    budget.copied += bytes as u64;
                    merge.stage = Stage::Ordering(writes::entries(&pair, direction, Some(&copy)));
                }
            }
            Ok(Answer::Coded(content)) => self.decode(cx, Purpose::MergeSource { lock, layer }, layer, content),
            Err(StoreError::BadBlocks { layer, blocks }) => {
                merge.stage = Stage::Unreadable;
                // They are repaired as those that a scrub finds.
                blocks.iter().for_each(|block| self.on_bad_block(layer, block));
            }
            Err(StoreError::LostStripe { layer, blocks }) => {
                merge.stage = Stage::Unreadable;
                // The first lost block stands for all.
                blocks.iter().take(1).for_each(|block| self.on_bad_block(layer, block));
            }
            _ => self.end_merge(cx, lock, End::PutOff),
        }
    }

    /// Orders entries as far as bounds and credits allow. False if the rest has to wait.
    fn order_entries(&mut self, cx: &mut Cx<'_>, lock: u64, pair: &Pair, mut entries: Vec<EntryBody>) -> bool {
        let mut end = End::Shrunk;
        while let Some(entry) = entries.pop() {
            let cost = match entry {
                EntryBody::Write { layer, blocks, .. } => {
                    Some(cx.context.credits.charge(layer, write_cost(Some(blocks))))
                }
                EntryBody::Drop { layers: LayerSet::One(source) } => {
                    end = End::Merged { source };
                    None
                }
                _ => Some(write_cost(None)),
            };
            match cost.map_or(CreditCheck::Enough, |cost| self.check_credit(cx.context, cost, Ticket::FIRST)) {
                CreditCheck::Enough if self.has_room_to_tidy() => self.order_for_pass(cx, entry),
                CreditCheck::Enough | CreditCheck::Wait => {
                    self.ask_for_credit();
                    entries.push(entry);
                    self.set_stage(lock, Stage::Ordering(entries));
                    return false;
                }
                CreditCheck::NoSpace => {
                    // Where a full device has room for one more unit, each makes room for the next.
                    let pieces = writes::by_unit(&entry);
                    if pieces.len() == 1 {
                        self.leave(cx, lock, pair, Reason::Blocked);
                        return true;
                    }
                    entries.extend(pieces);
                }
            }
        }
        self.end_merge(cx, lock, end);
        true
    }

    /// Lets go of the chunk. What is left of the step comes next.
    fn end_merge(&mut self, cx: &mut Cx<'_>, lock: u64, end: End) {
        let Some(tidying) = self.tidying() else { return };
        let Some(Merge { mut step, .. }) = tidying.merges.extract_if(.., |merge| merge.lock == lock).next() else {
            return;
        };
        let chunk = step.layers[0].chunk;
        step.is_shrunk = matches!(end, End::Shrunk);
        match end {
            End::Merged { source } => {
                step.layers.retain(|layer| *layer != source);
                step.merged += 1;
            }
            End::Shrunk => {}
            End::Left(reason) if !step.is_fold => {
                step.layers.pop_front();
                if reason == Reason::Blocked {
                    tidying.plan.put_off(chunk.vtree, 1);
                } else {
                    tidying.plan.deferred.insert(chunk.vtree);
                }
            }
            End::Left(_) | End::PutOff => tidying.plan.put_off(chunk.vtree, std::mem::take(&mut step.layers).len() - 1),
        }
        if step.layers.len() > 1 && step.merged == MERGES_IN_A_ROW {
            tidying.plan.repeats_family = true;
        } else if step.layers.len() > 1 {
            tidying.steps.push_front(step);
        }
        cx.budget(self.me.pg.pool).merges.running -= 1;
        let granted = self.lead().overlaps.release(chunk, lock);
        self.entered(cx, granted);
    }
}
