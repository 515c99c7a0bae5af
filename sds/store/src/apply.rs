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
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, CHUNK_AUS, LayerKey};
use sds_api::checksum::crc32c;
use sds_api::entry::EntryBody;

use crate::action::Action;
use crate::fetch::Waiter;
use crate::io::{DiskError, DiskOp, IoClass};
use crate::journal::record::NO_AU;
use crate::layer::{Effect, Layer, bits};
use crate::layout::RECORDS_PER_PAGE;
use crate::mutants::StoreMutant;
use crate::operations::{Operation, for_each_run};
use crate::sparse::loose::{Address, may_be_loose, segment_of};
use crate::store::Store;
use sds_api::blockmap::BlockMap;

/// What becomes of one block.
enum Content {
    /// It reads as zeros.
    Zero,
    /// It is in a unit that becomes the layer's.
    There { checksum: u32 },
    /// It gets content: the checksum, and the bytes once they are known. Without bytes the copy is bad: the checksum is
    /// recorded all the same, so that the block reads as bad and is repaired, and nothing stale is served.
    Data { checksum: u32, bytes: Option<Bytes>, offset: u64 },
}

impl Content {
    fn checksum(&self) -> u32 {
        match self {
            Self::Zero => 0,
            Self::There { checksum } | Self::Data { checksum, .. } => *checksum,
        }
    }

    fn take_bytes(&mut self) -> Option<Bytes> {
        let Self::Data { bytes, .. } = self else { return None };
        bytes.take()
    }
}

/// A block and what becomes of it.
struct Target {
    block: u16,
    content: Content,
}

/// Content to be read: from the journal, or from a unit that must not be overwritten.
struct Fetch {
    offset: u64,
    targets: Vec<usize>,
}

/// One layer that is being applied.
pub(crate) struct Job {
    key: LayerKey,
    slot: u32,
    pg: PgId,
    /// The entries that are folded.
    seqs: Vec<Seq>,
    version: Option<Version>,
    /// Ascending.
    targets: Vec<Target>,
    fetches: Vec<Fetch>,
    /// Blocks that move to a fresh unit, until they are read. If that fails, they keep their old places too (I46).
    unread: BlockMap,
    /// Units of the chunk and what takes their place: unused ones.
    fresh: Vec<(usize, u32)>,
    /// New blocks in shared units, ascending.
    loose: Vec<(u16, Address)>,
    /// The same: units of large writes.
    taken: Vec<(usize, u32, Seq)>,
    /// Repairs that the job writes in place.
    repairs: Vec<u64>,
    /// The segments that it writes to, one bit each.
    written: u16,
    /// It writes to a unit that a large write in the log still needs.
    is_on_pins: bool,
    operations_left: usize,
}

impl Job {
    pub(crate) fn pg(&self) -> PgId {
        self.pg
    }

    /// True if it frees nothing, and changes only blocks and the version of a record (I55).
    fn only_adds_to(&self, layer: &Layer) -> bool {
        let only_writes = self.targets.iter().all(|target| matches!(target.content, Content::Data { .. }));
        let moves_blocks = self.fresh.iter().any(|(au, _)| layer.present.touches_au(*au));
        let unpacks =
            layer.pack().is_some_and(|pack| self.targets.iter().any(|target| pack.cold.contains(target.block)));
        layer.recorded && only_writes && !moves_blocks && !unpacks
    }

    /// True if the layer has data in all blocks of the job.
    fn is_within(&self, layer: &Layer) -> bool {
        self.targets.iter().all(|target| layer.present.contains(target.block))
    }

    /// True if the job writes the block in place.
    fn writes(&self, block: u16) -> bool {
        let found = self.targets.binary_search_by_key(&block, |target| target.block);
        found.is_ok_and(|at| matches!(self.targets[at].content, Content::Data { .. }))
    }
}

impl Store {
    /// `slot`: where the layer was last seen.
    pub(crate) fn start_job(&mut self, key: LayerKey, slot: u32, out: &mut Vec<Action>) {
        let Some(layer) = self.layers.get_mut_near(&key, slot) else { return };
        if layer.is_busy() {
            // A layer that was removed and made anew meanwhile stands in the queue twice.
            return;
        }
        let pg_id = layer.pg();
        let Some(pg) = self.pgs.get(&pg_id).filter(|pg| !pg.forgetting) else { return };
        let mut slot = layer.slot;
        if !pg.drops.is_empty() || !self.layers.is_record(slot) {
            self.drop_before_change(pg_id, key, pg.queued_through);
            let has_record = self.has_record(key);
            let Some(layer) = self.layers.get_mut(&key) else { return };
            if !has_record {
                layer.active_mut().queued = true;
                self.apply_queue.without_record.push_back(key);
                return;
            }
            slot = layer.slot;
        }
        let page = slot / RECORDS_PER_PAGE as u32;
        if !self.is_page_here(page) {
            let layer = self.layers.get_mut(&key).expect("it was just there");
            layer.active_mut().queued = true;
            self.apply_queue.jobs_fetching += 1;
            self.fetch_page(page, Waiter::Job(key), IoClass::Apply, out);
            return;
        }
        self.checksum_cache.pin(page);
        self.begin_checksums(slot);
        let Some(mut job) = self.fold(key) else {
            self.checksum_cache.unpin(page);
            self.drop_if_unused(key);
            return;
        };
        if job.is_on_pins && !self.is_hurried() {
            self.checksum_cache.unpin(page);
            self.park(job.pg, key, out);
            return;
        }
        if !self.find_room(&mut job) {
            // No unit to be had before the next checkpoint, or before a state lets go of what would have to move: later.
            self.checksum_cache.unpin(page);
            if job.is_on_pins {
                self.park(job.pg, key, out);
            } else {
                self.give_up_repairs_without_space(slot);
                self.queue_layer(key);
            }
            return;
        }
        self.find_fetches(&mut job);
        self.layers.at_mut(slot).expect("it was just folded").active_mut().busy = true;
        let id = self.operations.fresh_id();
        job.operations_left = job.fetches.len();
        for (part, fetch) in job.fetches.iter().enumerate() {
            let op = DiskOp::Read { offset: fetch.offset, length: (fetch.targets.len() * BLOCK_BYTES) as u32 };
            self.operations.submit(Operation::JobRead(id, part), IoClass::Apply, op, out);
        }
        let is_ready = job.fetches.is_empty();
        self.apply_queue.jobs.insert(id, job);
        if is_ready {
            self.write_in_place(id, out);
        }
    }

    /// There is no time to wait for states.
    pub(crate) fn is_hurried(&self) -> bool {
        self.is_draining() || self.is_idle() || self.journal.used() > self.journal.ring_bytes() / 2
    }

    /// The layer waits for a state of its group that lets the large write go: cheaper than moving what it wrote.
    fn park(&mut self, pg_id: PgId, key: LayerKey, out: &mut Vec<Action>) {
        let Some(layer) = self.layers.get_mut(&key) else { return };
        layer.active_mut().queued = true;
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        pg.parked.push(key);
        self.apply_queue.parked += 1;
        self.ask_for_state(pg_id, out);
    }

    pub(crate) fn ask_for_state(&mut self, pg_id: PgId, out: &mut Vec<Action>) {
        if let Some(pg) = self.pgs.get_mut(&pg_id).filter(|pg| !pg.state_wanted) {
            pg.state_wanted = true;
            out.push(Action::WantState { pg: pg_id });
        }
    }

    /// What the committed entries of a layer come to, up to its next merge.
    fn fold(&mut self, key: LayerKey) -> Option<Box<Job>> {
        let layer = self.layers.get(&key)?;
        let (active, pg) = (layer.active()?, self.pgs.get(&layer.pg())?);
        let through = pg.queued_through.min(self.merges.barrier(key, Seq(0)));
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
        let geometry = &self.super_block.geometry;
        // From the newest on: what is decided stays so.
        for seq in job.seqs.iter().rev() {
            let log = pg.log.get(seq).expect("a pending entry is in the log");
            job.version.get_or_insert(log.entry.version);
            let (blocks, written_data) = match &log.entry.body {
                EntryBody::Write { blocks, checksums, data, .. } => (*blocks, Some((checksums, data))),
                EntryBody::Zero { blocks, .. } => (*blocks, None),
                _ => unreachable!("only entries with an effect are pending"),
            };
            for (index, block) in blocks.iter().enumerate().filter(|(_, block)| !decided.contains(*block)) {
                let au = usize::from(block / AU_BLOCKS);
                let content = match (written_data, &log.direct) {
                    (None, _) => Content::Zero,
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
                written |= crate::layer::units_of(blocks);
            }
        }
        for repair in active.repairs.iter().rev().filter(|repair| repair.over.is_none()) {
            if !decided.contains(repair.block) && self.is_repair_due(layer.slot, repair.block, repair.checksum) {
                let content = Content::Data { checksum: repair.checksum, bytes: Some(repair.data.clone()), offset: 0 };
                job.targets.push(Target { block: repair.block, content });
                decided.insert(repair.block);
            }
        }
        job.targets.sort_by_key(|target| target.block);
        let data = job.targets.iter().filter(|target| matches!(target.content, Content::Data { .. }));
        job.written = data.fold(0, |mask, target| mask | 1 << segment_of(target.block));
        job.is_on_pins = active.pins() & job.written != 0 && !self.options.has(StoreMutant::IgnorePins);
        Some(job)
    }

    /// Gets a unit for every part of the chunk that needs a fresh one. False, and nothing taken, if there are too few.
    fn find_room(&mut self, job: &mut Job) -> bool {
        let layer = self.layers.get(&job.key).expect("it was just folded");
        let without_unit = layer.without_unit(job.written);
        if without_unit == 0 && !job.is_on_pins {
            return true;
        }
        let pins = layer.active().filter(|_| job.is_on_pins).map_or(0, |active| active.pins());
        let (loose_segments, new_loose) = self.plan_loose_blocks(job, layer, without_unit);
        let family = layer.family();
        let new = without_unit & !loose_segments;
        let pinned = job.written & !without_unit & pins;
        // Nobody has reserved a unit for the repair of a cold block.
        let promised = layer.active().filter(|_| layer.pack().is_some()).map_or(u16::MAX, |active| active.reserved);
        if u64::from((pinned | new & !promised).count_ones()) > self.units.available() {
            return false; // The units that are left are promised to entries (I24).
        }
        let Some(units) = self.units.allocate_run((new | pinned).count_ones()) else { return false };
        for (au, unit) in bits(new | pinned).zip(units) {
            job.fresh.push((au, unit));
            self.move_remaining(job, au);
        }
        job.loose.extend(new_loose.iter().map(|block| (block, self.shared.allocate(family, &mut self.units))));
        job.targets.sort_by_key(|target| target.block);
        true
    }

    /// Which of these segments are loose, one bit each, and those of their blocks that need an address.
    fn plan_loose_blocks(&self, job: &Job, layer: &Layer, without_unit: u16) -> (u16, BlockMap) {
        let data = job.targets.iter().filter(|target| matches!(target.content, Content::Data { .. }));
        let new = BlockMap::from_iter(data.map(|target| target.block)).difference(layer.present);
        // The reserved units may be needed for later entries of the same segments, or for the job's other segments.
        let units = self.shared.units_for(layer.family(), new.count());
        let may_add = self.shares_units(job.key)
            && (units == 0 || units + u64::from(job.written.count_ones()) <= self.units.available());
        let is_loose = |au: &usize| {
            may_be_loose(&layer.present.union(new), &layer.cold(), *au) && (may_add || !new.touches_au(*au))
        };
        bits(without_unit)
            .filter(is_loose)
            .fold((0, BlockMap::EMPTY), |(segments, blocks), au| (segments | 1 << au, blocks.union(new.in_segment(au))))
    }

    /// A segment gets a fresh unit: its loose blocks, or those in a unit that must not be overwritten, move there.
    fn move_remaining(&self, job: &mut Job, au: usize) {
        let Some(layer) = self.layers.at(job.slot).filter(|layer| layer.present.touches_au(au)) else { return };
        let (Some(checksums), lost) = (self.checksum_cache.get(job.slot), self.checksum_cache.lost(job.slot)) else {
            return;
        };
        let decided: BlockMap = job.targets.iter().map(|target| target.block).collect();
        for block in layer.plain().in_segment(au).difference(decided).iter() {
            if !lost.contains(block) {
                let offset = layer.address(block).offset(&self.super_block.geometry);
                let content = Content::Data { checksum: checksums[usize::from(block)], bytes: None, offset };
                job.targets.push(Target { block, content });
                // Older formats have no record for old places.
                if self.has_format_3 {
                    job.unread.insert(block);
                }
            }
        }
    }

    /// What must be read: runs of blocks that lie together.
    fn find_fetches(&self, job: &mut Job) {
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

    pub(crate) fn job_read_done(
        &mut self,
        id: u64,
        part: usize,
        result: Result<Bytes, DiskError>,
        out: &mut Vec<Action>,
    ) {
        let Some(job) = self.apply_queue.jobs.get_mut(id) else { return };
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
                self.counters.bad_blocks += 1;
            }
            *bytes = found;
        }
        job.operations_left -= 1;
        if job.operations_left == 0 {
            self.write_in_place(id, out);
        }
    }

    /// Writes runs of blocks that lie together in one unit.
    fn write_in_place(&mut self, id: u64, out: &mut Vec<Action>) {
        let job = &mut **self.apply_queue.jobs.get_mut(id).expect("the job has just become ready");
        let layer = self.layers.at(job.slot).expect("a busy layer stays");
        let mut aus = layer.aus;
        job.fresh.iter().for_each(|(au, unit)| aus[*au] = *unit);
        let geometry = &self.super_block.geometry;
        let mut write = |offset, buffers: Vec<Bytes>| {
            job.operations_left += 1;
            self.counters.in_place_writes += 1;
            self.counters.in_place_bytes += (buffers.len() * BLOCK_BYTES) as u64;
            let op = DiskOp::Write { offset, buffers, durable: false };
            self.operations.submit(Operation::JobWrite(id), IoClass::Apply, op, out);
        };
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
            self.apply_queue.needs_no_disk = true;
            self.finish_job(id);
        }
    }

    pub(crate) fn job_write_done(&mut self, id: u64) {
        let Some(job) = self.apply_queue.jobs.get_mut(id) else { return };
        job.operations_left -= 1;
        if job.operations_left == 0 {
            self.finish_job(id);
        }
    }

    /// All is written (without being durable): the record says so from now on, and the next checkpoint will.
    fn finish_job(&mut self, id: u64) {
        let job = self.apply_queue.jobs.remove(id).expect("a job ends once");
        // Once the tail reaches this position, a replay sees no record of these units; it cannot get there while the job's
        // entries are needed. Records in flight, including second copies of the entries, lie before the bound.
        let (head, until) = (self.journal.head(), self.journal.bound());
        let only_adds = self.layers.at(job.slot).is_some_and(|layer| job.only_adds_to(layer));
        let only_overwrites = only_adds && self.layers.at(job.slot).is_some_and(|layer| job.is_within(layer));
        if only_overwrites {
            self.encode_before_change(job.slot / RECORDS_PER_PAGE as u32);
        } else {
            if !job.unread.is_empty() {
                self.keep_old_places(job.slot, job.unread);
            }
            self.change_record(job.slot, |store| {
                store.change_units(&job, until);
                store.change_blocks(&job, only_adds, until);
            });
        }
        self.checksum_cache
            .update(job.slot, job.targets.iter().map(|target| (target.block, target.content.checksum())));
        let layer = self.layers.at_mut(job.slot).expect("a busy layer stays");
        layer.changes = layer.changes.wrapping_add(1);
        if let Some(version) = job.version {
            layer.version = version;
            if !layer.recorded {
                // Removals that a replay meets before this position are older than the record.
                layer.base = head;
                layer.recorded = true;
                self.backpressure.layer_recorded(job.key, self.now);
            }
        }
        let active = layer.active_mut();
        active.busy = false;
        active.pending.drain(..job.seqs.len());
        if !active.repairs.is_empty() {
            let done = active.repairs.extract_if(.., |repair| job.repairs.contains(&repair.lsn)).collect();
            self.end_repairs(done);
            self.review_repairs(job.slot, &job.seqs);
        }
        let layer = self.layers.at_mut(job.slot).expect("a busy layer stays");
        let active = layer.active_mut();
        let pg = self.pgs.get(&job.pg);
        let is_due = active.pending.front().is_some_and(|next| pg.is_some_and(|pg| next.seq <= pg.queued_through));
        let more = is_due || !active.repairs.is_empty();
        if only_adds {
            self.log_changes(job.slot, job.targets.iter().map(|target| target.block));
        } else {
            self.touch(job.slot);
        }
        self.wake_merges();
        self.checksum_cache.unpin(job.slot / RECORDS_PER_PAGE as u32);
        if more {
            self.queue_layer(job.key);
        }
        for seq in &job.seqs {
            self.mark_applied(job.pg, *seq);
        }
        self.refresh_reservation(job.key);
        self.drop_if_unused(job.key);
    }

    fn change_units(&mut self, job: &Job, until: u64) {
        let layer = self.layers.at_mut(job.slot).expect("a busy layer stays");
        let fresh = job.fresh.iter().map(|(au, unit)| (*au, *unit, None));
        let taken = job.taken.iter().map(|(au, unit, seq)| (*au, *unit, Some(*seq)));
        for (au, unit, seq) in fresh.chain(taken) {
            if layer.aus[au] != NO_AU && !job.unread.touches_au(au) {
                self.units.quarantine(layer.aus[au], until);
            }
            layer.aus[au] = unit;
            let active = layer.active_mut();
            active.unpin(au);
            if let Some(seq) = seq {
                active.pinned.push((seq, 1 << au));
                let log = self.pgs.get_mut(&job.pg).and_then(|pg| pg.log.get_mut(&seq));
                let direct =
                    log.and_then(|log| log.direct.as_mut()).expect("a large write is kept until it is applied");
                // Not its own only in a suspect store, where something else had claimed it before (I19).
                self.direct_units -= u64::from(direct.owned >> au & 1);
                direct.owned &= !(1 << au);
            }
        }
    }

    fn change_blocks(&mut self, job: &Job, only_adds: bool, until: u64) {
        let layer = self.layers.at_mut(job.slot).expect("a busy layer stays");
        let mut zeroed = layer.zeroed();
        for Target { block, content } in &job.targets {
            match content {
                Content::Zero => {
                    layer.present.remove(*block);
                    zeroed.insert(*block);
                }
                Content::There { .. } | Content::Data { .. } => {
                    layer.present.insert(*block);
                    zeroed.remove(*block);
                }
            }
        }
        let mut pack = layer.take_pack();
        if let Some(pack) = &mut pack {
            job.targets.iter().for_each(|target| pack.cold.remove(target.block));
            pack.release_unneeded(|unit| self.units.quarantine(unit, until));
        }
        let mut loose = layer.take_loose();
        if !only_adds {
            loose.remove_if(|block| job.unread.contains(block)).for_each(drop);
            let is_gone = |block| !layer.present.contains(block) || layer.aus[segment_of(block)] != NO_AU;
            loose.remove_if(is_gone).for_each(|address| self.shared.release(address, &mut self.units, until));
        }
        job.loose.iter().for_each(|(block, address)| loose.insert(*block, *address));
        layer.set_extras(zeroed, pack, loose);
        if only_adds {
            return;
        }
        let plain = layer.plain();
        for au in 0..CHUNK_AUS {
            if layer.aus[au] != NO_AU && !plain.touches_au(au) {
                self.units.quarantine(layer.aus[au], until);
                layer.aus[au] = NO_AU;
                layer.active_mut().unpin(au);
            }
        }
    }

    /// True if a job is writing any of the blocks of a layer in place.
    pub(crate) fn is_being_written(&self, key: LayerKey, blocks: &BlockMap) -> bool {
        let busy = self.layers.get(&key).is_some_and(|layer| layer.is_busy());
        let writes = |job: &Job| job.key == key && blocks.iter().any(|block| job.writes(block));
        busy && (self.apply_queue.jobs.values().map(Box::as_ref).any(writes)
            || self.relocations.values().any(|job| job.target.chunk == key.chunk))
    }
}
