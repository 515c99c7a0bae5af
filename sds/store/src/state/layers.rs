//! The life of a layer, with the space that it has or is promised: it comes, is replaced, and goes.

use std::ops::Range;

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::{CHUNK_BLOCKS, LayerKey};
use sds_api::blockmap::BlockMap;

use crate::cold::Cold;
use crate::journal::record::InstallRecord;
use crate::layer::{Layer, Repair, follows_snapshot, units_of};
use crate::placement::{DataPlace, Placement};
use crate::space::Reason;
use crate::state::State;
use crate::state::due::Due;
use crate::table::edit::NewChecksums;
use crate::table::page_of;

impl State {
    /// See [`crate::table::ChunkTable::layer_or_new`].
    pub(crate) fn layer_or_new(&mut self, pg: PgId, key: LayerKey, seq: Seq) -> Option<&Layer> {
        self.table.layer_or_new(pg, key, seq).inspect(|layer| self.log.add_group(layer.pg()))
    }

    /// Lets a layer go that nothing holds any more.
    pub(crate) fn drop_if_unused(&mut self, key: LayerKey) {
        let reserved = self.table.remove_if_unused(key);
        self.space.unreserve(reserved);
    }

    /// Puts a layer in the apply queue, unless it is there.
    pub(crate) fn queue_layer(&mut self, key: LayerKey) {
        let Some(active) = self.table.active_mut(&key) else { return };
        if !active.queued {
            active.queued = true;
            self.due.push_back(Due::Apply(key));
        }
    }

    /// The layer has these units now, or has been promised them; one bit each (I44).
    #[inline]
    pub(crate) fn count_thick(&mut self, slot: u32, units: u16) {
        if let Some((family, before)) = self.table.set_thick_units(slot, units) {
            self.space.count_thick(family, before, units);
        }
    }

    /// The same for a layer that has changed.
    pub(crate) fn recount_thick(&mut self, slot: u32) {
        let units = self.table.at(slot).expect("it has just changed").units_with_pending();
        self.count_thick(slot, units);
    }

    /// Promises to a layer exactly the units that its pending writes still need.
    pub(crate) fn refresh_reservation(&mut self, key: LayerKey) {
        let Some(layer) = self.table.get(&key) else { return };
        let (slot, thick_units) = (layer.slot, layer.units_with_pending());
        let needs_review = layer.active().is_some_and(|active| active.reserved != 0 || !active.pending.is_empty());
        if needs_review {
            let wanted = self.units_written(layer) & !layer.units_kept();
            let active = self.table.active_at(slot);
            self.space.unreserve(u64::from(active.reserved.count_ones()));
            self.space.reserve(u64::from(wanted.count_ones()));
            active.reserved = wanted;
        }
        self.count_thick(slot, thick_units);
    }

    /// The units of the chunk that a layer's pending writes lie in, but for those that bring their own; one bit each.
    pub(crate) fn units_written(&self, layer: &Layer) -> u16 {
        let pg = self.log.groups().get(&layer.pg()).expect("a group with layers has a log");
        let needs_room = |seq: &Seq| pg.log.get(seq).is_some_and(|log| log.direct.is_none());
        let writes = layer.pending().filter(|pending| pending.writes() && needs_room(&pending.seq));
        writes.fold(0, |mask, pending| mask | units_of(pending.blocks))
    }

    /// True if writes may give the layer loose blocks.
    pub(crate) fn shares_units(&self, key: LayerKey) -> bool {
        self.has_format_3() && follows_snapshot(key) && !self.space.reservations().covers(key)
    }

    /// Frees all that a layer has in the data area.
    fn release_space(&mut self, slot: u32, reason: Reason) {
        let layer = self.table.at(slot).expect("it was just there");
        self.space.free(layer.places(), reason, self.moment());
        self.table.check_sources_soon(layer.key.chunk);
    }

    /// Frees the places that a merge or a repacking has left.
    pub(crate) fn free_unless_in(&mut self, old: &Placement, kept: &[&Placement]) {
        let units = old.units().filter(|unit| kept.iter().flat_map(|kept| kept.units()).all(|other| other != *unit));
        let is_gone = |&(block, address): &_| kept.iter().all(|kept| kept.loose.get(block) != Some(address));
        let loose = old.loose.iter().filter(is_gone).map(|(_, address)| DataPlace::Loose(address));
        self.space.free(units.map(DataPlace::Unit).chain(loose), Reason::Moved, self.moment());
    }

    /// Puts a copied record in the place of the layer's, whose units are free once the tail has passed `lsn`.
    pub(crate) fn replace_record(&mut self, install: &InstallRecord, lsn: u64) {
        let slot = self.table.get(&install.layer).expect("the layer was made for the copy").slot;
        self.release_space(slot, Reason::Replaced { lsn });
        let mut checksums = Box::new([0; CHUNK_BLOCKS as usize]);
        for (block, sum) in install.present.iter().zip(&install.checksums) {
            checksums[usize::from(block)] = *sum;
        }
        let pin = self.table.pin(page_of(slot));
        self.table.edit(slot, NewChecksums::All(checksums, BlockMap::EMPTY), |layer| {
            layer.clear();
            // One past: a record that was made just before the claim, with the head there, is older than the claim.
            (layer.base, layer.recorded) = (lsn + 1, true);
            (layer.version, layer.present, layer.aus) = (install.version, install.present, install.aus);
            let cold = Cold::of(install.pack.as_deref(), install.stripe.as_deref());
            layer.set_extras(install.zeroed, cold, install.loose.clone());
            let active = layer.active_mut();
            active.pinned.clear();
            self.log.end_repairs(std::mem::take(&mut active.repairs));
        });
        self.table.unpin(pin);
        if self.table.at(slot).and_then(Layer::pack).is_some() {
            self.due.push_back(Due::Packed(slot));
        }
    }

    /// Removes what a layer has in the data area and takes its effect from its entries up to `through`.
    pub(crate) fn remove_layer(&mut self, pg_id: PgId, key: LayerKey, through: Seq, reason: Reason) {
        let Some(layer) = self.table.get(&key).filter(|layer| layer.pg() == pg_id) else { return };
        let (slot, is_recorded) = (layer.slot, layer.recorded);
        let active = self.table.active_at(slot);
        let superseded: Vec<Seq> =
            active.pending.iter().map(|pending| pending.seq).take_while(|seq| *seq <= through).collect();
        active.pending.drain(..superseded.len());
        active.pinned.clear();
        let is_superseded = |repair: &mut Repair| repair.over.is_none_or(|seq| seq <= through);
        let repairs = active.repairs.extract_if(.., is_superseded).collect();
        if is_recorded {
            self.release_space(slot, reason);
            self.table.edit(slot, NewChecksums::Gone, Layer::clear);
        }
        self.log.end_repairs(repairs);
        for seq in superseded {
            self.mark_applied(pg_id, seq);
        }
        self.refresh_reservation(key);
        self.drop_if_unused(key);
    }

    /// The newest entry up to `through` that drops what a layer holds as of `as_of`, unless a merge needs that first.
    pub(crate) fn drop_of(&self, pg: PgId, key: LayerKey, as_of: Seq, through: Seq) -> Option<Seq> {
        let through = through.min(self.table.merges().barrier(key, as_of));
        self.log.groups().get(&pg)?.drops.newest(key, through).filter(|seq| as_of <= *seq)
    }

    /// True if an entry drops the layer or merges it into another, or its group is being forgotten.
    pub(crate) fn is_leaving(&self, layer: &Layer) -> bool {
        self.log
            .groups()
            .get(&layer.pg())
            .is_none_or(|pg| pg.forgetting || pg.drops.of_layer(layer.key).next().is_some())
    }

    /// Carries out the drops of this layer that are committed for certain, ahead of their turn.
    pub(crate) fn drop_before_change(&mut self, pg: PgId, key: LayerKey, committed: Seq) {
        if let Some(seq) = self.drop_of(pg, key, Seq(0), committed) {
            self.drop_layer(pg, key, seq);
        }
    }

    /// Takes their effect from the pending entries of a layer in this range.
    fn drop_entries(&mut self, pg: PgId, key: LayerKey, seqs: Range<Seq>) {
        let Some(active) = self.table.active_mut(&key) else { return };
        let dropped = Vec::from_iter(active.pending.iter().map(|pending| pending.seq).filter(|seq| seqs.contains(seq)));
        active.pending.retain(|pending| !seqs.contains(&pending.seq));
        dropped.into_iter().for_each(|seq| self.mark_applied(pg, seq));
        self.refresh_reservation(key);
        self.drop_if_unused(key);
    }

    pub(crate) fn drop_layer(&mut self, pg: PgId, key: LayerKey, seq: Seq) {
        let earlier_merge = self.table.merges().out_of(key).rfind(|merge| *merge < seq);
        if let Some(merge) = earlier_merge {
            self.drop_entries(pg, key, merge..seq);
        } else if self.table.get(&key).is_some_and(|layer| layer.version.seq <= seq) {
            self.remove_layer(pg, key, seq, Reason::Dropped);
        }
    }
}
