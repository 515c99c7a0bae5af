//! Takes a merge entry from its append to its relocation.

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::{CHUNK_AUS, LayerKey};
use sds_api::entry::{Entry, EntryBody};
use sds_api::merge::LayerMaps;

use super::plan::plan;
use super::table::{MergeId, OpenMerge};
use crate::action::Action;
use crate::error::StoreError;
use crate::fetch::Waiter;
use crate::io::IoClass;
use crate::layer::{Effect, Layer};
use crate::layout::RECORDS_PER_PAGE;
use crate::limits::APPLY_JOBS_MAX;
use crate::relocation::Relocation;
use crate::store::Store;

/// The work of a merge on its blocks, in visits of layers.
const MERGE_COST: u64 = 32;

/// The older layer first.
fn by_age(one: LayerKey, other: LayerKey) -> [LayerKey; 2] {
    if (one < other) != mutants::is_on(Mutant::MergeTheWrongWay) { [one, other] } else { [other, one] }
}

impl Store {
    /// The blocks of a layer after the entries up to `through`.
    pub(crate) fn maps_through(&self, key: LayerKey, through: Seq) -> LayerMaps {
        let Some(layer) = self.layers.get(&key) else { return LayerMaps::default() };
        let dropped_at = self.pgs.get(&layer.pg()).and_then(|pg| pg.drops.newest(key, through));
        let mut maps = if dropped_at < Some(layer.version.seq) { layer.maps() } else { LayerMaps::default() };
        for pending in layer.pending().filter(|pending| dropped_at < Some(pending.seq) && pending.seq <= through) {
            let mut change = LayerMaps::default();
            match pending.effect {
                Effect::Write => change.present.insert_range(pending.blocks),
                Effect::Zero => change.zeroed.insert_range(pending.blocks),
                Effect::Merge => {
                    let source = self.merges.open[&(key.chunk, pending.seq)].source;
                    change = self.maps_through(source, Seq(pending.seq.0 - 1));
                    if source < key {
                        std::mem::swap(&mut maps, &mut change);
                    }
                }
            }
            maps = change.over(maps);
        }
        maps
    }

    /// True if the layer has a pack, or may be getting one: from the packer, a copy or an open merge.
    pub(crate) fn may_have_pack(&self, key: LayerKey) -> bool {
        let may_be_packed =
            |layer: &Layer| layer.pack().is_some() || layer.active().is_some_and(|active| active.holds > 0);
        let mut layers = self.merges.sources_for(key).chain([key]).filter_map(|key| self.layers.get(&key));
        (self.totals.packs > 0 || self.packer.has_job()) && layers.any(may_be_packed)
    }

    #[inline(never)]
    fn units_for_merge(&self, source: LayerKey, target: LayerKey, seq: Seq) -> u8 {
        let [older, newer] = by_age(source, target).map(|key| self.maps_through(key, Seq(seq.0 - 1)));
        newer.units_taken(older, self.may_have_pack(source) || self.may_have_pack(target))
    }

    /// The units that an entry takes as a merge, or why it must wait.
    pub(crate) fn admit_merge(&mut self, entry: &Entry) -> Result<u64, StoreError> {
        let EntryBody::Merge { source, target, .. } = entry.body else { return Ok(0) };
        // The primary has seen a map that allows the format.
        self.upgrade_format();
        let follows_copy = self.installs.values().any(|install| install.is_copy_in(target.chunk));
        if !self.has_format_3 || follows_copy {
            return Err(StoreError::NoJournalSpace);
        }
        Ok(self.units_for_merge(source, target, entry.version.seq).into())
    }

    #[inline(never)]
    pub(crate) fn open_merge(&mut self, entry: &Entry) {
        let EntryBody::Merge { source, target, .. } = entry.body else { return };
        self.packer.cancel(source);
        self.packer.cancel(target);
        let merge = OpenMerge { pg: entry.pg, source, target, reserved_units: 0, pinned: Default::default() };
        self.merges.open.insert((target.chunk, entry.version.seq), merge);
    }

    /// I24. All earlier entries of the chunk must be pending or applied.
    pub(crate) fn reserve_for_merge(&mut self, id: MergeId) {
        let Some(merge) = self.merges.open.get(&id) else { return };
        let units = self.units_for_merge(merge.source, merge.target, id.1);
        self.units.reserve(units.into());
        self.merges.open.entry(id).and_modify(|merge| merge.reserved_units = units);
    }

    /// From now on, the entry is only a drop of its source. Returns the merge if it was open.
    pub(crate) fn close_merge(&mut self, id: MergeId) -> Option<OpenMerge> {
        let merge = self.merges.open.remove(&id)?;
        self.merges.without_record.remove(&id);
        self.units.unreserve(merge.reserved_units.into());
        merge.pinned.iter().for_each(|page| self.checksum_cache.unpin(*page));
        Some(merge)
    }

    /// The target has taken the blocks, or is dropped.
    pub(crate) fn end_merge(&mut self, id: MergeId) {
        let Some(OpenMerge { pg, source, .. }) = self.close_merge(id) else { return };
        self.merges.note_end(id.0);
        self.layers.withheld += 1;
        if self.pgs.get(&pg).is_some_and(|group| id.1 <= group.queued_through) {
            self.removals.single.push_back((pg, source, id.1));
        }
        if self.layers.get(&source).is_some_and(|layer| layer.pending().any(|pending| pending.seq > id.1)) {
            self.queue_layer(source);
        }
    }

    pub(crate) fn has_ready_merge(&self) -> bool {
        self.merges.attempts_left > 0 && !self.merges.due.is_empty() && self.may_relocate()
    }

    /// Tries to begin the merge that has waited longest. False if no attempt is due.
    pub(crate) fn advance_merges(&mut self, out: &mut Vec<Action>) -> bool {
        let is_ready = self.has_ready_merge();
        let Some(id) = self.merges.due.pop_front_if(|_| is_ready) else { return false };
        self.merges.attempts_left = (self.merges.attempts_left - 1).min(self.merges.due.len());
        if !self.try_merge(id, out) {
            self.merges.due.push_back(id);
        }
        true
    }

    /// Something has ended that merges may have waited for.
    pub(crate) fn wake_merges(&mut self) {
        self.merges.attempts_left = self.merges.due.len();
    }

    /// False if it has to wait.
    fn try_merge(&mut self, id: MergeId, out: &mut Vec<Action>) -> bool {
        let Some(&OpenMerge { pg, source, target, .. }) = self.merges.open.get(&id) else { return true };
        let Some(group) = self.pgs.get(&pg).filter(|group| !group.forgetting && id.1 <= group.queued_through) else {
            return true;
        };
        let committed = group.queued_through;
        let keys = by_age(source, target);
        self.note_lack_of_record(id, keys);
        let follows_merge = keys.iter().any(|key| self.merges.out_of(*key).any(|seq| seq < id.1));
        if follows_merge || keys.iter().any(|key| self.is_in_use(*key)) {
            return false;
        }
        keys.into_iter().for_each(|key| self.drop_before_change(pg, key, committed));
        if !self.merges.open.contains_key(&id) {
            return true;
        }
        if keys.map(|key| self.prepare_to_merge(id, pg, key, out)) != [true; 2] {
            return false;
        }
        self.slice.charge(MERGE_COST);
        let [older, newer] = keys.map(|key| self.layers.get(&key).map(Layer::placement).unwrap_or_default());
        let mut plan = plan(&older, &newer);
        let Some(units) = self.units.allocate_run(plan.fresh.count_ones()) else { return false };
        for (segment, unit) in (0..CHUNK_AUS).filter(|segment| plan.fresh >> segment & 1 == 1).zip(units) {
            plan.merged.aus[segment] = unit;
        }
        let old = [(keys[0], older), (keys[1], newer)].into_iter().filter(|(key, _)| self.layers.get(key).is_some());
        self.relocate(Relocation::new(pg, target, Some(id.1), old.collect(), plan.merged, plan.moved), out);
        true
    }

    /// A merge that waits for a record must not keep its device from the merges that free one (I56).
    fn note_lack_of_record(&mut self, id: MergeId, keys: [LayerKey; 2]) {
        let waits = |key| self.layers.get(key).is_some_and(|layer| !self.layers.is_record(layer.slot));
        let follows_waiting = || self.merges.without_record.range((id.0, Seq(0))..id).next().is_some();
        if self.layers.lacks_records() && (keys.iter().any(waits) || follows_waiting()) {
            self.merges.without_record.insert(id);
        } else {
            self.merges.without_record.remove(&id);
        }
    }

    /// Brings one of its layers into the data area, and its checksums into memory. True once both are there.
    fn prepare_to_merge(&mut self, id: MergeId, pg: PgId, key: LayerKey, out: &mut Vec<Action>) -> bool {
        let has_record = self.has_record(key);
        let Some(layer) = self.layers.get(&key) else { return true };
        let page = layer.slot / RECORDS_PER_PAGE as u32;
        let is_pinned = layer.active().is_some_and(|active| active.pins() != 0);
        let has_earlier_work = !layer.repairs().is_empty() || layer.pending().any(|pending| pending.seq < id.1);
        let Some(merge) = self.merges.open.get_mut(&id).filter(|_| has_record) else { return false };
        if !merge.pinned.contains(&page) {
            merge.pinned.push(page);
            self.checksum_cache.pin(page);
        }
        if !self.is_page_here(page) {
            if self.fetching.len() < APPLY_JOBS_MAX && !self.fetching.contains_key(&page) {
                self.fetch_page(page, Waiter::Merge, IoClass::Apply, out);
            }
        } else if is_pinned {
            if self.pgs.get(&pg).is_some_and(|group| group.states_on_their_way == 0) {
                self.ask_for_state(pg, out);
            }
        } else if has_earlier_work {
            self.start_job(key, layer.slot, out);
        } else {
            return true;
        }
        false
    }
}
