//! Apply jobs: committed entries are written in place, folded per layer, so that a hot block is written once, and
//! written in order of position.
//!
//! A job takes one layer, folds its committed entries to one content for each block, writes that to the layer's units, and
//! only when all writes are done changes the record in memory. Until then reads are served from the entries. Overwriting in
//! place is safe: the journal holds what is being written until a checkpoint made it durable, so a torn block is written
//! again after a crash (I20). One job at a time per layer keeps the order (I10).
//!
//! Direct writes are in place already: their units become the layer's. For as long as such an entry is kept, its units
//! are its only copy, so what is written on top of them goes to a fresh unit, together with what stays of the old one.

use bytes::Bytes;
use mdm_api::epoch::{Seq, Version};
use mdm_api::ids::PgId;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::entry::EntryBody;
use sds_api::stripe::Stripe;

use crate::action::Action;
use crate::io::{DiskError, DiskOp, IoClass};
use crate::layer::{Effect, Layer, bits, units_of};
use crate::mutants::StoreMutant;
use crate::sparse::loose::{Address, may_be_loose, segment_of};
use crate::state::State;
use crate::state::operations::{Operation, for_each_run};
use crate::table::page_of;
use crate::table::pages::Waiter;
use crate::tasks::apply::ApplyQueue;

/// What becomes of one block.
pub(super) enum Content {
    /// It reads as zeros.
    Zero,
    /// It is in a unit that becomes the layer's.
    There { checksum: u32 },
    /// It is in a stripe, and gets only its checksum.
    Coded { checksum: u32 },
    /// It gets content: the checksum, and the bytes once they are known. Without bytes the copy is bad: the checksum is
    /// recorded all the same, so that the block reads as bad and is repaired, and nothing stale is served.
    Data { checksum: u32, bytes: Option<Bytes>, offset: u64 },
}

impl Content {
    pub(super) fn checksum(&self) -> u32 {
        match self {
            Self::Zero => 0,
            Self::There { checksum } | Self::Coded { checksum } | Self::Data { checksum, .. } => *checksum,
        }
    }

    fn take_bytes(&mut self) -> Option<Bytes> {
        let Self::Data { bytes, .. } = self else { return None };
        bytes.take()
    }
}

/// A block and what becomes of it.
pub(super) struct Target {
    pub(super) block: u16,
    pub(super) content: Content,
}

/// Content to be read: from the journal, or from a unit that must not be overwritten.
struct Fetch {
    offset: u64,
    targets: Vec<usize>,
}

/// One layer that is being applied.
pub(super) struct Job {
    pub(super) key: LayerKey,
    pub(super) slot: u32,
    pub(super) pg: PgId,
    /// The entries that are folded.
    pub(super) seqs: Vec<Seq>,
    pub(super) version: Option<Version>,
    /// Ascending.
    pub(super) targets: Vec<Target>,
    fetches: Vec<Fetch>,
    /// Blocks that move to a fresh unit, until they are read. If that fails, they keep their old places too (I46).
    pub(super) unread: BlockMap,
    /// Units of the chunk and what takes their place: unused ones.
    pub(super) fresh: Vec<(usize, u32)>,
    /// New blocks in shared units, ascending.
    pub(super) loose: Vec<(u16, Address)>,
    /// The same: units of large writes.
    pub(super) taken: Vec<(usize, u32, Seq)>,
    /// The stripe of its newest `Encode`. The blocks that later entries change are not among the cold ones.
    pub(super) stripe: Option<Box<Stripe>>,
    /// Repairs that the job writes in place.
    pub(super) repairs: Vec<u64>,
    /// The segments that it writes to, one bit each.
    written: u16,
    /// It writes to a unit that a large write in the log still needs.
    is_on_pins: bool,
    /// Reads or writes that have not ended, including those that wait to be sent.
    operations_left: usize,
}

impl Job {
    /// True if it frees nothing, and changes only blocks and the version of a record (I55).
    pub(super) fn only_adds_to(&self, layer: &Layer) -> bool {
        let only_writes = self.targets.iter().all(|target| matches!(target.content, Content::Data { .. }));
        let moves_blocks = self.fresh.iter().any(|(au, _)| layer.present.touches_au(*au));
        let cold = layer.cold();
        let unpacks = !cold.is_empty() && self.targets.iter().any(|target| cold.contains(target.block));
        layer.recorded && only_writes && !moves_blocks && !unpacks && self.stripe.is_none()
    }

    /// The blocks that its `Encode` moves into a stripe.
    pub(super) fn encoded(&self) -> BlockMap {
        self.stripe.as_ref().map_or(BlockMap::EMPTY, |stripe| stripe.cold)
    }

    /// True if the layer has data in all blocks of the job.
    pub(super) fn is_within(&self, layer: &Layer) -> bool {
        self.targets.iter().all(|target| layer.present.contains(target.block))
    }

    /// True if the job writes the block in place.
    pub(super) fn writes(&self, block: u16) -> bool {
        let found = self.targets.binary_search_by_key(&block, |target| target.block);
        found.is_ok_and(|at| matches!(self.targets[at].content, Content::Data { .. }))
    }
}

impl ApplyQueue {
    /// `slot`: where the layer was last seen.
    pub(crate) fn start_job(&mut self, state: &mut State, key: LayerKey, slot: u32, out: &mut Vec<Action>) {
        let Some(layer) = state.table.get_near(&key, slot) else { return };
        if layer.is_busy() {
            // A layer that was removed and made anew meanwhile stands in the queue twice.
            return;
        }
        let pg_id = layer.pg();
        let mut slot = layer.slot;
        let Some(pg) = state.log.groups().get(&pg_id).filter(|pg| !pg.forgetting) else {
            // Its repairs would hold up the journal's tail, for which its removal may have to wait.
            let void = state.table.retain_repairs(slot, |_, _| false);
            state.log.end_repairs(void);
            return state.drop_if_unused(key);
        };
        if !pg.drops.is_empty() || !state.table.layers().is_record(slot) {
            state.drop_before_change(pg_id, key, pg.queued_through);
            let has_record = state.table.has_record(key);
            let Some(layer) = state.table.get(&key) else { return };
            slot = layer.slot;
            if !has_record {
                state.table.active_at(slot).queued = true;
                state.work.set_waits_for_record(true);
                self.without_record.push_back(key);
                return;
            }
        }
        let page = page_of(slot);
        if !state.table.is_page_here(page) {
            state.table.active_mut(&key).expect("it was just there").queued = true;
            self.jobs_fetching += 1;
            state.work.job_began();
            state.fetch_page(page, Waiter::Job(key), IoClass::Apply, out);
            return;
        }
        let pin = state.table.pin(page);
        state.table.begin_checksums(slot);
        let Some(mut job) = fold(state, key) else {
            state.table.unpin(pin);
            state.drop_if_unused(key);
            return;
        };
        if job.is_on_pins && !state.is_hurried() {
            state.table.unpin(pin);
            self.park(state, job.pg, key, out);
            return;
        }
        if !find_room(state, &mut job) {
            // No unit to be had before the next checkpoint, or before a state lets go of what would have to move: later.
            state.table.unpin(pin);
            if job.is_on_pins {
                self.park(state, job.pg, key, out);
            } else {
                give_up_repairs_without_space(state, slot);
                state.queue_layer(key);
            }
            return;
        }
        let first_lsn = job.seqs.first().and_then(|seq| state.log.logged(job.pg, *seq)?.lsn);
        self.oldest = self.oldest.max(first_lsn.unwrap_or_default());
        find_fetches(&mut job);
        state.table.active_at(slot).busy = true;
        let id = state.operations.fresh_id();
        job.operations_left = job.fetches.len();
        for (part, fetch) in job.fetches.iter().enumerate() {
            let op = DiskOp::Read { offset: fetch.offset, length: (fetch.targets.len() * BLOCK_BYTES) as u32 };
            state.operations.submit(Operation::JobRead(id, part), IoClass::Apply, op, out);
        }
        let is_ready = job.fetches.is_empty();
        self.jobs.insert(id, (job, pin));
        state.work.job_began();
        if is_ready {
            self.write_in_place(state, id, out);
        }
    }

    /// The layer waits for a state of its group that lets the large write go: cheaper than moving what it wrote.
    fn park(&mut self, state: &mut State, pg_id: PgId, key: LayerKey, out: &mut Vec<Action>) {
        state.table.active_mut(&key).expect("it was just folded").queued = true;
        self.parked.entry(pg_id).or_default().push(key);
        state.log.ask_for_state(pg_id, out);
    }

    pub(crate) fn job_read_done(
        &mut self,
        state: &mut State,
        id: u64,
        part: usize,
        result: Result<Bytes, DiskError>,
        out: &mut Vec<Action>,
    ) {
        let (job, _) = self.jobs.get_mut(id).expect("a job waits for its operations");
        for (index, target) in job.fetches[part].targets.iter().enumerate() {
            let Target { block, content } = &mut job.targets[*target];
            let Content::Data { checksum, bytes, .. } = content else { continue };
            let found = result.as_ref().ok().and_then(|all| {
                let range = index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES;
                (all.len() >= range.end).then(|| all.slice(range)).filter(|found| crc32c(found) == *checksum)
            });
            if found.is_some() {
                job.unread.remove(*block);
            } else {
                state.counters.bad_blocks += 1;
            }
            *bytes = found;
        }
        job.operations_left -= 1;
        if job.operations_left == 0 {
            self.write_in_place(state, id, out);
        }
    }

    /// Writes runs of blocks that lie together in one unit.
    fn write_in_place(&mut self, state: &mut State, id: u64, out: &mut Vec<Action>) {
        let pace = self.pace(state);
        let job = &mut *self.jobs.get_mut(id).expect("the job has just become ready").0;
        let layer = state.table.at(job.slot).expect("a busy layer stays");
        let mut aus = layer.aus;
        job.fresh.iter().for_each(|(au, unit)| aus[*au] = *unit);
        let geometry = &state.super_block.geometry;
        let mut write = |offset, buffers| job.operations_left += self.writes.push(id, offset, buffers, pace);
        // New loose blocks lie together. In the order of the chunk, each other block would split their write.
        let mut targets = job.targets.iter_mut();
        let new_loose = job.loose.iter().filter_map(|(block, address)| {
            let target = targets.find(|target| target.block == *block).expect("both are ascending");
            Some((address.offset(geometry), target.content.take_bytes()?))
        });
        for_each_run(new_loose, &mut write);
        let others = job.targets.iter_mut().filter_map(|target| {
            let bytes = target.content.take_bytes()?;
            let address = layer.loose().address(&aus, target.block).expect("the job has found room");
            Some((address.offset(geometry), bytes))
        });
        for_each_run(others, write);
        if job.operations_left == 0 {
            self.needs_no_disk = true;
            self.finish_job(state, id);
        }
        self.writes.send(state, pace, out);
    }

    /// A write of so many blocks has ended.
    pub(crate) fn job_write_done(&mut self, state: &mut State, id: u64, blocks: usize) {
        self.writes.note_end(blocks);
        let (job, _) = self.jobs.get_mut(id).expect("a job waits for its operations");
        job.operations_left -= 1;
        if job.operations_left == 0 {
            self.finish_job(state, id);
        }
    }
}

/// What the committed entries of a layer come to, up to its next merge.
fn fold(state: &State, key: LayerKey) -> Option<Box<Job>> {
    let layer = state.table.get(&key)?;
    let (active, pg) = (layer.active()?, state.log.groups().get(&layer.pg())?);
    let through = pg.queued_through.min(state.table.merges().barrier(key, Seq(0)));
    let due = active.pending.iter().take_while(|pending| pending.seq <= through && pending.effect != Effect::Merge);
    let mut job = Box::new(Job {
        key,
        slot: layer.slot,
        pg: layer.pg(),
        seqs: Vec::with_capacity(active.pending.len()),
        version: None,
        targets: Vec::with_capacity(active.pending.len()),
        fetches: Vec::new(),
        unread: BlockMap::EMPTY,
        fresh: Vec::new(),
        loose: Vec::new(),
        taken: Vec::new(),
        stripe: None,
        repairs: active.repairs.iter().filter(|repair| repair.over.is_none()).map(|repair| repair.lsn).collect(),
        written: 0,
        is_on_pins: false,
        operations_left: 0,
    });
    job.seqs.extend(due.map(|pending| pending.seq));
    if job.seqs.is_empty() && job.repairs.is_empty() {
        return None;
    }
    let (mut decided, mut written) = (BlockMap::EMPTY, 0_u16);
    let geometry = &state.super_block.geometry;
    // From the newest on: what is decided stays so.
    for seq in job.seqs.iter().rev() {
        let log = pg.log.get(seq).expect("a pending entry is in the log");
        if !(mutants::is_on(Mutant::EncodeKeepsVersion) && matches!(log.entry.body, EntryBody::Encode { .. })) {
            job.version.get_or_insert(log.entry.version);
        }
        let (blocks, written_data) = match &log.entry.body {
            EntryBody::Write { blocks, checksums, data, .. } => (*blocks, Some((checksums, data))),
            EntryBody::Zero { blocks, .. } => (*blocks, None),
            EntryBody::Encode { stripe, .. } => {
                job.stripe.get_or_insert_with(|| {
                    let mut stripe = stripe.clone();
                    stripe.cold = stripe.cold.difference(decided);
                    stripe
                });
                continue;
            }
            _ => unreachable!("only entries with an effect are pending"),
        };
        for (index, block) in blocks.iter().enumerate().filter(|(_, block)| !decided.contains(*block)) {
            let au = usize::from(block / AU_BLOCKS);
            let content = match (written_data, &log.direct) {
                (None, _) => Content::Zero,
                (Some((checksums, _)), _) if job.stripe.as_ref().is_some_and(|stripe| stripe.cold.contains(block)) => {
                    Content::Coded { checksum: checksums[index] }
                }
                (Some((checksums, _)), Some(direct)) if written & 1 << au == 0 => {
                    if job.taken.last().is_none_or(|(last, ..)| *last != au) {
                        job.taken.push((au, direct.aus[au], *seq));
                    }
                    Content::There { checksum: checksums[index] }
                }
                (Some((checksums, _)), Some(direct)) => {
                    let offset = geometry.au_block(direct.aus[au], block % AU_BLOCKS);
                    Content::Data { checksum: checksums[index], bytes: None, offset }
                }
                (Some((checksums, data)), None) => {
                    let range = index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES;
                    let bytes = (!data.is_empty()).then(|| data.slice(range));
                    let lsn = log.payload_lsn + (index * BLOCK_BYTES) as u64;
                    let offset = if data.is_empty() { geometry.ring_pieces(lsn, 0)[0].0 } else { 0 };
                    Content::Data { checksum: checksums[index], bytes, offset }
                }
            };
            job.targets.push(Target { block, content });
        }
        decided.insert_range(blocks);
        if written_data.is_some() {
            written |= units_of(blocks);
        }
    }
    for repair in active.repairs.iter().rev().filter(|repair| repair.over.is_none()) {
        if !decided.contains(repair.block) && state.table.is_repair_due(layer.slot, repair.block, repair.checksum) {
            let stripe = job.stripe.as_deref().or(layer.stripe());
            let content = if stripe.is_some_and(|stripe| stripe.cold.contains(repair.block)) {
                Content::Coded { checksum: repair.checksum }
            } else {
                Content::Data { checksum: repair.checksum, bytes: Some(repair.data.clone()), offset: 0 }
            };
            job.targets.push(Target { block: repair.block, content });
            decided.insert(repair.block);
        }
    }
    job.targets.sort_by_key(|target| target.block);
    let data = job.targets.iter().filter(|target| matches!(target.content, Content::Data { .. }));
    job.written = data.fold(0, |mask, target| mask | 1 << segment_of(target.block));
    job.is_on_pins = active.pins() & job.written != 0 && !state.options.has(StoreMutant::IgnorePins);
    Some(job)
}

/// Gets a unit for every part of the chunk that needs a fresh one. False, and nothing taken, if there are too few.
fn find_room(state: &mut State, job: &mut Job) -> bool {
    let layer = state.table.get(&job.key).expect("it was just folded");
    let without_unit = layer.without_unit(job.written);
    if without_unit == 0 && !job.is_on_pins {
        return true;
    }
    let pins = layer.active().filter(|_| job.is_on_pins).map_or(0, |active| active.pins());
    let (loose_segments, new_loose) = plan_loose_blocks(state, job, layer, without_unit);
    let family = layer.family();
    let new = without_unit & !loose_segments;
    let pinned = job.written & !without_unit & pins;
    // Nobody has reserved a unit for the repair of a cold block.
    let promised = layer.active().filter(|_| layer.pack().is_some()).map_or(u16::MAX, |active| active.reserved);
    if u64::from((pinned | new & !promised).count_ones()) > state.space.units().available() {
        return false; // The units that are left are promised to entries (I24).
    }
    let Some(units) = state.space.allocate_run((new | pinned).count_ones()) else { return false };
    for (au, unit) in bits(new | pinned).zip(units) {
        job.fresh.push((au, unit));
        move_remaining(state, job, au);
    }
    job.loose.extend(new_loose.iter().map(|block| (block, state.space.allocate_loose(family))));
    job.targets.sort_by_key(|target| target.block);
    true
}

/// Which of these segments are loose, one bit each, and those of their blocks that need an address.
fn plan_loose_blocks(state: &State, job: &Job, layer: &Layer, without_unit: u16) -> (u16, BlockMap) {
    let data = job.targets.iter().filter(|target| matches!(target.content, Content::Data { .. }));
    let new = BlockMap::from_iter(data.map(|target| target.block)).difference(layer.present);
    // The reserved units may be needed for later entries of the same segments, or for the job's other segments.
    let units = state.space.shared().units_for(layer.family(), new.count());
    let may_add = state.shares_units(job.key)
        && (units == 0 || units + u64::from(job.written.count_ones()) <= state.space.units().available());
    let is_loose = |au: &usize| {
        may_be_loose(&layer.present.union(new), &layer.cold().union(job.encoded()), *au)
            && (may_add || !new.touches_au(*au))
    };
    bits(without_unit)
        .filter(is_loose)
        .fold((0, BlockMap::EMPTY), |(segments, blocks), au| (segments | 1 << au, blocks.union(new.in_segment(au))))
}

/// A segment gets a fresh unit: its loose blocks, or those in a unit that must not be overwritten, move there.
fn move_remaining(state: &State, job: &mut Job, au: usize) {
    let Some(layer) = state.table.at(job.slot).filter(|layer| layer.present.touches_au(au)) else { return };
    let checksums = state.table.checksums().get(job.slot).expect("the page is pinned");
    let lost = state.table.checksums().lost(job.slot);
    let decided: BlockMap = job.targets.iter().map(|target| target.block).collect();
    for block in layer.plain().in_segment(au).difference(decided.union(job.encoded())).iter() {
        if !lost.contains(block) {
            let offset = layer.address(block).offset(&state.super_block.geometry);
            let content = Content::Data { checksum: checksums[usize::from(block)], bytes: None, offset };
            job.targets.push(Target { block, content });
            // Older formats have no record for old places.
            if state.has_format_3() {
                job.unread.insert(block);
            }
        }
    }
}

/// What must be read: runs of blocks that lie together.
fn find_fetches(job: &mut Job) {
    let missing = job.targets.iter().enumerate().filter_map(|(index, target)| {
        let Content::Data { bytes: None, offset, .. } = target.content else { return None };
        Some((offset, index))
    });
    let mut missing = Vec::from_iter(missing);
    missing.sort_unstable();
    for run in missing.chunk_by(|one, next| one.0 + BLOCK_BYTES as u64 == next.0) {
        job.fetches.push(Fetch { offset: run[0].0, targets: run.iter().map(|(_, index)| *index).collect() });
    }
}

/// The repair of a packed block needs a unit that nobody has reserved. If there is none, it is served from memory
/// until it would fill the journal and stop the device. Then the block is bad again, and is fetched at its next
/// read.
fn give_up_repairs_without_space(state: &mut State, slot: u32) {
    let layer = state.table.at(slot).expect("it was just folded");
    let (key, plain) = (layer.key, layer.plain());
    if state.log.journal().used() > state.log.journal().ring_bytes() / 2 {
        let gone = state.table.retain_repairs(slot, |_, repair| repair.over.is_some() || plain.contains(repair.block));
        // Counting their next repairs would start the scrub again, which would find them again.
        gone.iter().for_each(|repair| _ = state.findings.account_for(key, repair.block));
        state.log.end_repairs(gone);
    }
}
