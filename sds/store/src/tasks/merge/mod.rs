//! Takes a committed merge entry to its relocation. [`crate::state`] has the rules of merges (I50).

mod plan;

use std::collections::{BTreeSet, VecDeque};

use mdm_api::epoch::Seq;
use sds_api::block::{CHUNK_AUS, LayerKey};

use crate::action::Action;
use crate::entries::MergeId;
use crate::io::IoClass;
use crate::layer::Layer;
use crate::limits::APPLY_JOBS_MAX;
use crate::state::State;
use crate::state::due::Move;
use crate::state::merges::by_age;
use crate::table::merges::OpenMerge;
use crate::table::page_of;
use crate::table::pages::Waiter;
use crate::tasks::merge::plan::plan;

/// The work of a merge on its blocks, in visits of layers.
const MERGE_COST: u64 = 32;

/// The committed merges that have not begun.
#[derive(Default)]
pub(crate) struct MergeQueue {
    waiting: VecDeque<MergeId>,
    /// Those among them that wait for a record, or for a merge that does.
    without_record: BTreeSet<MergeId>,
    /// How many of them are worth an attempt before something else happens.
    attempts_left: usize,
}

/// How an attempt at a merge begins.
pub(crate) enum Attempt {
    /// Nothing is left to do.
    Void,
    Waits,
    /// [`prepare_to_merge`] comes next, for each of these layers. The older is the first.
    Prepare([LayerKey; 2]),
}

/// How far a layer is from being merged.
pub(crate) enum Readiness {
    Ready,
    Waits,
    /// Its earlier entries or repairs must be applied. It is in this slot.
    Apply(u32),
}

impl MergeQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The due merges that wait only for the device.
    pub(crate) fn busy_count(&self) -> usize {
        self.waiting.len().saturating_sub(self.without_record.len())
    }

    /// True if one is worth an attempt.
    pub(crate) fn has_attempts(&self) -> bool {
        self.attempts_left > 0 && !self.waiting.is_empty()
    }

    pub(crate) fn push(&mut self, id: MergeId) {
        self.waiting.push_back(id);
        self.wake();
    }

    /// Its attempt has failed.
    pub(crate) fn postpone(&mut self, id: MergeId) {
        self.waiting.push_back(id);
    }

    pub(crate) fn closed(&mut self, id: MergeId) {
        self.without_record.remove(&id);
    }

    /// Something has ended that merges may have waited for.
    pub(crate) fn wake(&mut self) {
        self.attempts_left = self.waiting.len();
    }

    pub(crate) fn has_ready_merge(&self, state: &State) -> bool {
        self.has_attempts() && state.may_relocate()
    }

    /// Takes the merge that has waited longest, if an attempt is due.
    pub(crate) fn next_attempt(&mut self, state: &State) -> Option<MergeId> {
        let is_ready = self.has_ready_merge(state);
        let id = self.waiting.pop_front_if(|_| is_ready)?;
        self.attempts_left = (self.attempts_left - 1).min(self.waiting.len());
        Some(id)
    }

    pub(crate) fn begin_attempt(&mut self, state: &mut State, id: MergeId) -> Attempt {
        let Some(&OpenMerge { pg, source, target, .. }) = state.table.merges().open().get(&id) else {
            return Attempt::Void;
        };
        let Some(group) = state.log.groups().get(&pg).filter(|group| !group.forgetting && id.1 <= group.queued_through)
        else {
            return Attempt::Void;
        };
        let committed = group.queued_through;
        let keys = by_age(source, target);
        self.note_lack_of_record(state, id, keys);
        let follows_merge = keys.iter().any(|key| state.table.merges().out_of(*key).any(|seq| seq < id.1));
        if follows_merge || keys.iter().any(|key| state.table.is_in_use(*key)) {
            return Attempt::Waits;
        }
        keys.into_iter().for_each(|key| state.drop_before_change(pg, key, committed));
        if state.table.merges().open().contains_key(&id) { Attempt::Prepare(keys) } else { Attempt::Void }
    }

    /// A merge that waits for a record must not keep its device from the merges that free one (I56).
    fn note_lack_of_record(&mut self, state: &State, id: MergeId, keys: [LayerKey; 2]) {
        let waits = |key| state.table.get(key).is_some_and(|layer| !state.table.layers().is_record(layer.slot));
        let follows_waiting = || self.without_record.range((id.0, Seq(0))..id).next().is_some();
        if state.table.layers().lacks_records() && (keys.iter().any(waits) || follows_waiting()) {
            self.without_record.insert(id);
        } else {
            self.without_record.remove(&id);
        }
    }
}

/// Both layers are ready. `None` if there are too few units.
pub(crate) fn plan_merge(state: &mut State, id: MergeId, keys: [LayerKey; 2]) -> Option<Move> {
    let OpenMerge { pg, target, .. } = state.table.merges().open()[&id];
    state.slice.charge(MERGE_COST);
    let [older, newer] = keys.map(|key| state.table.get(&key).map(Layer::placement).unwrap_or_default());
    let mut plan = plan(&older, &newer);
    let units = state.space.allocate_run(plan.fresh.count_ones())?;
    for (segment, unit) in (0..CHUNK_AUS).filter(|segment| plan.fresh >> segment & 1 == 1).zip(units) {
        plan.merged.aus[segment] = unit;
    }
    let old = [(keys[0], older), (keys[1], newer)].into_iter().filter(|(key, _)| state.table.get(key).is_some());
    Some(Move { pg, target, merge: Some(id.1), old: old.collect(), new: plan.merged, moved: plan.moved })
}

/// Brings one of its layers into the data area, and its checksums into memory. It is ready once both are there.
pub(crate) fn prepare_to_merge(state: &mut State, id: MergeId, key: LayerKey, out: &mut Vec<Action>) -> Readiness {
    let has_record = state.table.has_record(key);
    let Some(layer) = state.table.get(&key) else { return Readiness::Ready };
    let (pg, slot, page) = (layer.pg(), layer.slot, page_of(layer.slot));
    let is_pinned = layer.active().is_some_and(|active| active.pins() != 0);
    let has_earlier_work = !layer.repairs().is_empty() || layer.pending().any(|pending| pending.seq < id.1);
    if !has_record || !state.table.pin_for_merge(id, page) {
        return Readiness::Waits;
    }
    if !state.table.is_page_here(page) {
        if state.table.may_fetch(page, APPLY_JOBS_MAX) {
            state.fetch_page(page, Waiter::Merge, IoClass::Apply, out);
        }
    } else if is_pinned {
        if state.log.groups().get(&pg).is_some_and(|group| group.states_on_their_way == 0) {
            state.log.ask_for_state(pg, out);
        }
    } else if has_earlier_work {
        return Readiness::Apply(slot);
    } else {
        return Readiness::Ready;
    }
    Readiness::Waits
}
