//! Moves blocks within the data area, for merges and for repacking: read, write, and then change the records.
//!
//! Nothing is journaled. The old places stay in quarantine until a checkpoint has the new ones (I19).

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::{BLOCK_BYTES, CHUNK_BLOCKS, LayerKey};
use sds_api::blockmap::BlockMap;

use crate::action::{Action, Piece, PieceContent};
use crate::checksum_cache::BlockChecksums;
use crate::io::{DiskOp, IoClass};
use crate::kept_sources::bad_blocks;
use crate::layer::Layer;
use crate::limits::{APPLY_OPERATIONS_AT_EASE, APPLY_OPERATIONS_MAX};
use crate::mutants::StoreMutant;
use crate::operations::{Operation, for_each_run};
use crate::parts::Source;
use crate::placement::Placement;
use crate::store::Store;

/// No more relocations begin while so many blocks are moving.
const MOVING_BLOCKS_MAX: u16 = 64;

pub(crate) struct Relocation {
    pub(crate) pg: PgId,
    pub(crate) target: LayerKey,
    /// The entry, if this is a merge.
    merge: Option<Seq>,
    /// The layers as they are, the oldest first.
    old: Vec<(LayerKey, Placement)>,
    new: Placement,
    moved: BlockMap,
    /// With their checksums.
    bad_blocks: Vec<(u16, u32)>,
    writes_left: usize,
}

impl Relocation {
    pub(crate) fn new(
        pg: PgId,
        target: LayerKey,
        merge: Option<Seq>,
        old: Vec<(LayerKey, Placement)>,
        new: Placement,
        moved: BlockMap,
    ) -> Self {
        Self { pg, target, merge, old, new, moved, bad_blocks: Vec::new(), writes_left: 0 }
    }
}

impl Store {
    pub(crate) fn may_relocate(&self) -> bool {
        let moving: u16 = self.relocations.values().map(|job| job.moved.count()).sum();
        let operations_max = if self.relocations.is_empty() { APPLY_OPERATIONS_MAX } else { APPLY_OPERATIONS_AT_EASE };
        let has_turn = self.operations.of_jobs < operations_max;
        has_turn && moving < MOVING_BLOCKS_MAX && self.controls.is_empty() && self.may_change_records()
    }

    pub(crate) fn relocate(&mut self, job: Relocation, out: &mut Vec<Action>) {
        for (key, _) in &job.old {
            self.layers.get_mut(key).expect("it was just planned").active_mut().busy = true;
        }
        if job.moved.is_empty() {
            return self.finish_relocation(job, out);
        }
        let moved = job.moved;
        let mut sources = Vec::with_capacity(moved.count().into());
        sources.extend(moved.iter().map(self.old_places(&job)));
        let id = self.operations.fresh_id();
        let target = job.target;
        self.relocations.insert(id, job);
        self.read_for_relocation(id, target, moved, &sources, out);
    }

    fn old_places(&self, job: &Relocation) -> impl Fn(u16) -> Source {
        let layers = Vec::from_iter(job.old.iter().filter_map(|(key, _)| self.layers.get(key)));
        move |block| {
            let newest = layers.iter().rfind(|layer| layer.present.contains(block));
            self.stored_at(newest.expect("only present blocks move"), block)
        }
    }

    /// A bad block is not written. It keeps its checksum, so it stays bad until it is repaired.
    pub(crate) fn relocation_read(&mut self, id: u64, pieces: Vec<Piece>, out: &mut Vec<Action>) {
        let Some(job) = self.relocations.get_mut(&id) else { return };
        let mut blocks = Vec::with_capacity(pieces.len());
        job.bad_blocks.extend(bad_blocks(&pieces));
        for piece in pieces {
            let PieceContent::Data { mut bytes, .. } = piece.content else { continue };
            self.counters.relocated_bytes += bytes.len() as u64;
            for block in piece.blocks.iter() {
                let offset = job.new.address(block).expect("it was planned").offset(&self.super_block.geometry);
                blocks.push((offset, bytes.split_to(BLOCK_BYTES)));
            }
        }
        job.writes_left = 1;
        for_each_run(blocks.into_iter(), |offset, buffers| {
            job.writes_left += 1;
            let op = DiskOp::Write { offset, buffers, durable: false };
            self.operations.submit(Operation::Relocation(id), IoClass::Apply, op, out);
        });
        self.relocation_written(id, out);
    }

    pub(crate) fn relocation_written(&mut self, id: u64, out: &mut Vec<Action>) {
        let Some(job) = self.relocations.get_mut(&id) else { return };
        job.writes_left -= 1;
        if job.writes_left == 0
            && let Some(job) = self.relocations.remove(&id)
        {
            self.finish_relocation(job, out);
        }
    }

    fn finish_relocation(&mut self, job: Relocation, out: &mut Vec<Action>) {
        match job.merge {
            Some(seq) => self.finish_merge(&job, seq),
            // The block may be readable again later, and this may be its last copy.
            None if !job.bad_blocks.is_empty() => self.free_unless_in(&job.new, &[&job.old[0].1]),
            None => {
                self.free_unless_in(&job.old[0].1, &[&job.new]);
                self.repacker.blocks_moved();
                self.edit_record(job.target, |layer| layer.set_placement(job.new.clone()));
            }
        }
        for (key, _) in &job.old {
            let layer = self.layers.get_mut(key).expect("a busy layer stays");
            layer.active_mut().busy = false;
            if !layer.is_at_rest() {
                self.queue_layer(*key);
            }
            self.refresh_reservation(*key);
            self.drop_if_unused(*key);
        }
        self.wake_merges();
        if !job.bad_blocks.is_empty() {
            self.record_sources(job.target.chunk);
            // After a crash, they may only have been overwritten by later entries.
            self.check_layer(self.final_target(job.target, Seq(0)), out);
        }
    }

    fn finish_merge(&mut self, job: &Relocation, seq: Seq) {
        let mut checksums = Box::new([0; CHUNK_BLOCKS as usize]);
        let mut lost = BlockMap::EMPTY;
        for layer in job.old.iter().filter_map(|(key, _)| self.layers.get(key)).filter(|layer| layer.recorded) {
            let known = self.checksum_cache.get(layer.slot).expect("the page is pinned");
            let kept = layer.present.intersection(job.new.maps.present);
            kept.iter().map(usize::from).for_each(|block| checksums[block] = known[block]);
            lost = lost.difference(kept).union(self.checksum_cache.lost(layer.slot).intersection(kept));
        }
        self.free_or_keep_sources(job, &checksums, lost);
        for (key, _) in &job.old {
            if *key != job.target {
                self.retarget_sources(*key, job.target);
                let slot = self.edit_record(*key, Layer::clear);
                self.checksum_cache.clear(slot);
            }
        }
        let log = self.pgs.get(&job.pg).and_then(|pg| pg.log.get(&seq));
        let version = log.expect("a pending entry is in the log").entry.version;
        let head = self.journal.head();
        let slot = self.edit_record(job.target, |layer| {
            layer.set_placement(job.new.clone());
            layer.version = version;
            layer.base = head;
            layer.recorded = true;
            layer.active_mut().pending.pop_front();
        });
        self.checksum_cache.set(slot, checksums, lost);
        self.touch(slot);
        self.counters.merges += 1;
        self.mark_applied(job.pg, seq);
    }

    /// `lost`: blocks without a checksum. Nothing could verify their old places.
    fn free_or_keep_sources(&mut self, job: &Relocation, checksums: &BlockChecksums, lost: BlockMap) {
        let mut unread = job.bad_blocks.iter().map(|(block, _)| *block).collect::<BlockMap>().difference(lost);
        for (_, old) in job.old.iter().rev() {
            if !unread.intersects(&old.maps.present) {
                self.free_unless_in(old, &[&job.new]);
                continue;
            }
            let kept = old.restricted_to(unread);
            unread = unread.difference(old.maps.present);
            self.free_unless_in(old, &[&job.new, &kept]);
            self.keep_source(job.pg, job.target, kept, checksums);
        }
    }

    /// Returns the layer's slot.
    fn edit_record(&mut self, key: LayerKey, edit: impl FnOnce(&mut Layer)) -> u32 {
        let slot = self.layers.get(&key).expect("a busy layer stays").slot;
        self.change_record(slot, |store| edit(store.layers.at_mut(slot).expect("it was just there")));
        self.touch(slot);
        slot
    }

    pub(crate) fn free_unless_in(&mut self, old: &Placement, kept: &[&Placement]) {
        // A running checkpoint may move the tail to the head, and it still has the old places.
        let until = if self.options.has(StoreMutant::FreeMovedBlocks) { 0 } else { self.journal.bound() + 1 };
        for unit in old.units().filter(|unit| kept.iter().flat_map(|kept| kept.units()).all(|other| other != *unit)) {
            self.units.quarantine(unit, until);
        }
        let is_gone = |&(block, address): &_| kept.iter().all(|kept| kept.loose.get(block) != Some(address));
        for (_, address) in old.loose.iter().filter(is_gone) {
            self.release_loose(address, until);
        }
    }

    /// Free units that neither entries nor thick volumes are promised.
    pub(crate) fn spare_units(&self) -> u64 {
        self.units.available().saturating_sub(self.reservations.owed_units())
    }

    pub(crate) fn wants_repacking(&self) -> bool {
        self.repacker.is_sweeping() && self.relocations.is_empty() && !self.is_draining() && self.may_relocate()
    }

    /// Visits the next slot of the sweep. False if none is due.
    pub(crate) fn advance_repacking(&mut self, out: &mut Vec<Action>) -> bool {
        if !self.wants_repacking() {
            return false;
        }
        let slot = self.repacker.next_slot(self.now, self.layers.used_slots());
        let is_free = |layer: &&Layer| !layer.loose().is_empty() && layer.is_at_rest() && !self.is_leaving(layer);
        let Some(layer) = slot.and_then(|slot| self.layers.at(slot)).filter(is_free) else { return true };
        let moved = self.repacker.choose(layer.loose(), &self.shared);
        if moved.is_empty() || self.shared.units_for(layer.family(), moved.count()) > self.spare_units() {
            return true;
        }
        let mut new = layer.placement();
        moved.iter().for_each(|block| new.loose.insert(block, self.shared.allocate(layer.family(), &mut self.units)));
        let old = vec![(layer.key, layer.placement())];
        self.relocate(Relocation::new(layer.pg(), layer.key, None, old, new, moved), out);
        true
    }
}
