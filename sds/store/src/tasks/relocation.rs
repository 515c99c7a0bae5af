//! Moves blocks within the data area, for merges and for repacking: read, write, and then change the records.
//!
//! Nothing is journaled. The old places stay in quarantine until a checkpoint has the new ones (I19).

use std::collections::BTreeMap;

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::answer::{Piece, PieceContent};
use sds_api::block::{BLOCK_BYTES, CHUNK_BLOCKS, ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;

use crate::action::Action;
use crate::census::Census;
use crate::io::{DiskOp, IoClass};
use crate::layer::{BlockChecksums, Layer};
use crate::state::State;
use crate::state::bad_blocks::bad_blocks;
use crate::state::due::{Due, Move, OwnRead};
use crate::state::operations::{Operation, for_each_run};
use crate::state::resolve::Source;
use crate::table::edit::NewChecksums;

struct Relocation {
    plan: Move,
    /// With their checksums.
    bad_blocks: Vec<(u16, u32)>,
    writes_left: usize,
}

/// The relocations that wait for the disk.
#[derive(Default)]
pub(crate) struct Relocations {
    relocations: BTreeMap<u64, Relocation>,
}

impl Relocations {
    pub(crate) fn is_empty(&self) -> bool {
        self.relocations.is_empty()
    }

    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn count(&self, state: &State, census: &mut Census) {
        assert_eq!(state.work.relocations(), self.relocations.len(), "the relocations under way");
        for Move { old, new, .. } in self.relocations.values().map(|job| &job.plan) {
            census.busy.extend(old.iter().map(|(key, _)| *key));
            let taken_over = Vec::from_iter(old.iter().flat_map(|(_, old)| old.places()));
            census.places.extend(new.places().filter(|place| !taken_over.contains(place)));
        }
    }

    pub(crate) fn has_any_in(&self, pg: PgId) -> bool {
        self.relocations.values().any(|job| job.plan.pg == pg)
    }

    pub(crate) fn is_moving(&self, chunk: ChunkId) -> bool {
        self.relocations.values().any(|job| job.plan.target.chunk == chunk)
    }

    pub(crate) fn relocate(&mut self, state: &mut State, plan: Move) {
        let job = Relocation { plan, bad_blocks: Vec::new(), writes_left: 0 };
        for (key, _) in &job.plan.old {
            state.table.active_mut(key).expect("it was just planned").busy = true;
        }
        if job.plan.moved.is_empty() {
            return finish_relocation(state, job);
        }
        let moved = job.plan.moved;
        let mut sources = Vec::with_capacity(moved.count().into());
        sources.extend(moved.iter().map(old_places(state, &job)));
        let id = state.operations.fresh_id();
        let target = job.plan.target;
        self.relocations.insert(id, job);
        state.work.relocation_began(moved.count());
        state.hand_on(OwnRead::Relocation { id, layer: target, blocks: moved, sources }.into());
    }

    /// A bad block is not written. It keeps its checksum, so it stays bad until it is repaired.
    pub(crate) fn relocation_read(&mut self, state: &mut State, id: u64, pieces: Vec<Piece>, out: &mut Vec<Action>) {
        let job = self.relocations.get_mut(&id).expect("a relocation waits for its operations");
        let mut blocks = Vec::with_capacity(pieces.len());
        job.bad_blocks.extend(bad_blocks(&pieces));
        for piece in pieces {
            let PieceContent::Data { mut bytes, .. } = piece.content else { continue };
            state.counters.relocated_bytes += bytes.len() as u64;
            for block in piece.blocks.iter() {
                let offset = job.plan.new.address(block).expect("it was planned").offset(&state.super_block.geometry);
                blocks.push((offset, bytes.split_to(BLOCK_BYTES)));
            }
        }
        job.writes_left = 1;
        for_each_run(blocks.into_iter(), |offset, buffers| {
            job.writes_left += 1;
            let op = DiskOp::Write { offset, buffers, durable: false };
            state.operations.submit(Operation::Relocation(id), IoClass::Apply, op, out);
        });
        self.relocation_written(state, id);
    }

    pub(crate) fn relocation_written(&mut self, state: &mut State, id: u64) {
        let job = self.relocations.get_mut(&id).expect("a relocation waits for its operations");
        job.writes_left -= 1;
        if job.writes_left == 0
            && let Some(job) = self.relocations.remove(&id)
        {
            state.work.relocation_ended(job.plan.moved.count());
            finish_relocation(state, job);
        }
    }
}

fn old_places(state: &State, job: &Relocation) -> impl Fn(u16) -> Source {
    let layers = Vec::from_iter(job.plan.old.iter().filter_map(|(key, _)| state.table.get(key)));
    move |block| {
        let newest = layers.iter().rfind(|layer| layer.present.contains(block));
        state.stored_at(newest.expect("only present blocks move"), block)
    }
}

fn finish_relocation(state: &mut State, job: Relocation) {
    match job.plan.merge {
        Some(seq) => finish_merge(state, &job, seq),
        // The block may be readable again later, and this may be its last copy.
        None if !job.bad_blocks.is_empty() => state.free_unless_in(&job.plan.new, &[&job.plan.old[0].1]),
        None => {
            state.free_unless_in(&job.plan.old[0].1, &[&job.plan.new]);
            state.hand_on(Due::Repacked);
            edit_record(state, job.plan.target, NewChecksums::Same, |layer| layer.set_placement(job.plan.new.clone()));
        }
    }
    for (key, _) in &job.plan.old {
        state.table.active_mut(key).expect("a busy layer stays").busy = false;
        if state.table.get(key).is_some_and(|layer| !layer.is_at_rest()) {
            state.queue_layer(*key);
        }
        state.refresh_reservation(*key);
        state.drop_if_unused(*key);
    }
    state.hand_on(Due::WakeMerges);
    if !job.bad_blocks.is_empty() {
        state.table.record_sources(job.plan.target.chunk);
    }
    // After a crash, bad blocks may only have been overwritten by later entries. And a merge makes the replica forget those that wait
    // for their repair, also the ones that stay in place (I63).
    if !job.bad_blocks.is_empty() || job.plan.merge.is_some() && state.expects_bad_blocks() {
        state.hand_on(OwnRead::Check(state.final_target(job.plan.target, Seq(0))).into());
    }
}

fn finish_merge(state: &mut State, job: &Relocation, seq: Seq) {
    let mut checksums = Box::new([0; CHUNK_BLOCKS as usize]);
    let mut lost = BlockMap::EMPTY;
    for layer in job.plan.old.iter().filter_map(|(key, _)| state.table.get(key)).filter(|layer| layer.recorded) {
        let known = state.table.checksums().get(layer.slot).expect("the page is pinned");
        let kept = layer.present.intersection(job.plan.new.maps.present);
        kept.iter().map(usize::from).for_each(|block| checksums[block] = known[block]);
        lost = lost.difference(kept).union(state.table.checksums().lost(layer.slot).intersection(kept));
    }
    free_or_keep_sources(state, job, &checksums, lost);
    for (key, _) in &job.plan.old {
        if *key != job.plan.target {
            state.table.retarget_sources(*key, job.plan.target);
            edit_record(state, *key, NewChecksums::Gone, Layer::clear);
        }
    }
    let log = state.log.groups().get(&job.plan.pg).and_then(|pg| pg.log.get(&seq));
    let version = log.expect("a pending entry is in the log").entry.version;
    let head = state.log.journal().head();
    edit_record(state, job.plan.target, NewChecksums::All(checksums, lost), |layer| {
        layer.set_placement(job.plan.new.clone());
        layer.version = version;
        layer.base = head;
        layer.recorded = true;
        layer.active_mut().pending.pop_front();
    });
    state.counters.merges += 1;
    state.mark_applied(job.plan.pg, seq);
}

/// `lost`: blocks without a checksum. Nothing could verify their old places.
fn free_or_keep_sources(state: &mut State, job: &Relocation, checksums: &BlockChecksums, lost: BlockMap) {
    let mut unread = job.bad_blocks.iter().map(|(block, _)| *block).collect::<BlockMap>().difference(lost);
    for (_, old) in job.plan.old.iter().rev() {
        if !unread.intersects(&old.maps.present) {
            state.free_unless_in(old, &[&job.plan.new]);
            continue;
        }
        let kept = old.restricted_to(unread);
        unread = unread.difference(old.maps.present);
        state.free_unless_in(old, &[&job.plan.new, &kept]);
        state.table.keep_source(job.plan.pg, job.plan.target, kept, checksums);
    }
}

fn edit_record(state: &mut State, key: LayerKey, checksums: NewChecksums, edit: impl FnOnce(&mut Layer)) {
    let slot = state.table.get(&key).expect("a busy layer stays").slot;
    state.table.edit(slot, checksums, edit);
}
