//! Merges of two layers, which each copy carries out by itself.
//!
//! A merge entry is a pending entry of its target, and a drop of its source. It is *open* until the target has taken
//! the source's blocks. Meanwhile, reads of the target look into the source, and no drop removes it.
//!
//! Always true (I50):
//! - A merge overwrites only blocks that its own entry hides. So it needs no journal, and a replay can repeat it.
//! - Both records change in one step, and so in one checkpoint.
//! - No copy, removal or repair of the chunk is journaled before that checkpoint: a replay would do these first.

use mdm_api::epoch::Seq;
use mdm_api::mutants;
use mdm_api::mutants::Mutant;
use sds_api::block::{LayerKey, LayerSet};
use sds_api::entry::{Entry, EntryBody};
use sds_api::merge::LayerMaps;

use crate::entries::MergeId;
use crate::layer::{Effect, Layer};
use crate::state::State;
use crate::state::due::{Cause, Due};
use crate::table::merges::OpenMerge;

/// The older layer first.
pub(crate) fn by_age(one: LayerKey, other: LayerKey) -> [LayerKey; 2] {
    if (one < other) != mutants::is_on(Mutant::MergeTheWrongWay) { [one, other] } else { [other, one] }
}

impl State {
    /// The blocks of a layer after the entries up to `through`.
    pub(crate) fn maps_through(&self, key: LayerKey, through: Seq) -> LayerMaps {
        let Some(layer) = self.table.get(&key) else { return LayerMaps::default() };
        let dropped_at = self.log.groups().get(&layer.pg()).and_then(|pg| pg.drops.newest(key, through));
        let mut maps = if dropped_at < Some(layer.version.seq) { layer.maps() } else { LayerMaps::default() };
        for pending in layer.pending().filter(|pending| dropped_at < Some(pending.seq) && pending.seq <= through) {
            let mut change = LayerMaps::default();
            match pending.effect {
                Effect::Write => change.present.insert_range(pending.blocks),
                Effect::Zero => change.zeroed.insert_range(pending.blocks),
                Effect::Encode => {}
                Effect::Merge => {
                    let source = self.table.merges().open()[&(key.chunk, pending.seq)].source;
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

    /// True if the layer has a pack or a stripe, or may be getting one: from the packer, an entry, a copy or an open merge.
    pub(crate) fn may_have_pack(&self, key: LayerKey) -> bool {
        let may_be_packed = |layer: &Layer| {
            layer.pack().is_some()
                || Self::may_have_stripe(layer)
                || layer.active().is_some_and(|active| active.holds > 0)
        };
        let mut layers = self.table.merges().sources_for(key).chain([key]).filter_map(|key| self.table.get(&key));
        (self.table.has_packs() || self.work.is_packing() || self.has_stripe_format()) && layers.any(may_be_packed)
    }

    #[inline(never)]
    pub(crate) fn units_for_merge(&self, source: LayerKey, target: LayerKey, seq: Seq) -> u8 {
        let [older, newer] = by_age(source, target).map(|key| self.maps_through(key, Seq(seq.0 - 1)));
        newer.units_taken(older, self.may_have_pack(source) || self.may_have_pack(target))
    }

    #[inline(never)]
    pub(super) fn open_merge(&mut self, entry: &Entry) {
        let EntryBody::Merge { source, target, .. } = entry.body else {
            unreachable!("only a merge entry opens a merge")
        };
        self.work.cancel_packing(source);
        self.work.cancel_packing(target);
        self.table.insert_merge(entry.pg, source, target, entry.version.seq);
    }

    /// I24. All earlier entries of the chunk must be pending or applied.
    pub(crate) fn reserve_for_merge(&mut self, id: MergeId) {
        let Some(merge) = self.table.merges().open().get(&id) else { return };
        let units = self.units_for_merge(merge.source, merge.target, id.1);
        self.space.reserve(units.into());
        self.table.set_merge_units(id, units);
    }

    /// From now on, the entry is only a drop of its source. Returns the merge if it was open.
    pub(crate) fn close_merge(&mut self, id: MergeId) -> Option<OpenMerge> {
        let merge = self.table.remove_merge(id)?;
        self.due.push_back(Due::MergeClosed(id));
        self.space.unreserve(merge.reserved_units.into());
        Some(merge)
    }

    /// The target has taken the blocks, or is dropped.
    pub(super) fn end_merge(&mut self, id: MergeId) {
        let OpenMerge { pg, source, .. } = self.close_merge(id).expect("the merge is open");
        self.table.note_merge_end(id.0);
        if self.log.groups().get(&pg).is_some_and(|group| id.1 <= group.queued_through) {
            self.due.push_back(Due::Remove(pg, Cause::Drop { layers: LayerSet::One(source), seq: id.1 }));
        }
        if self.table.get(&source).is_some_and(|layer| layer.pending().any(|pending| pending.seq > id.1)) {
            self.queue_layer(source);
        }
    }
}
