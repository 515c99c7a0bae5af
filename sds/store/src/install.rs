//! Copies of whole layers on their way in: data to fresh units, durable, then one journal record that claims them.
//!
//! Until the record is durable nothing refers to the units; a crash leaves the old layer. From the request on nothing is
//! applied to the layer: entries beyond the copy's version go on top of it, never under it.
//!
//! A pack replaces its layer in the same way. Without the record, a checkpoint that is already running would free the old units while
//! the durable page still names them (I19).

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::{AU_BLOCKS, AU_BYTES, BLOCK_BYTES, CHUNK_AUS, CHUNK_BLOCKS, ChunkId, LayerKey};
use sds_api::buf::aligned;

use crate::action::{Action, Answer};
use crate::append::Accepted;
use crate::error::StoreError;
use crate::frames::{Item, split_buffers};
use crate::group_index::{family_of, is_valid};
use crate::io::{DiskOp, IoClass};
use crate::journal::record::{InstallRecord, NO_AU, Record};
use crate::journal::{Journal, Purpose};
use crate::layout::RECORDS_PER_PAGE;
use crate::limits::COPIES_KEEP;
use crate::mutants::StoreMutant;
use crate::operations::Operation;
use crate::pack::codec::Image;
use crate::pack::record::{CONTAINERS_MAX, Pack, plain_blocks};
use crate::sparse::loose::{ADDRESS_BYTES, LooseBlocks, may_be_loose};
use crate::store::Store;
use sds_api::blockmap::BlockMap;
use sds_api::store::{LayerContent, Token};

/// Bytes of the longest record of a copy. Half the blocks with their addresses are longer than all without.
const RECORD_BYTES_MAX: usize = 384 + (4 + ADDRESS_BYTES) * CHUNK_BLOCKS as usize / 2;

/// Copies that wait for each other.
const CLAIMS_PER_FRAME: usize = 32;

/// A copy on its way in.
pub(crate) struct Install {
    /// `None` for the store's own pack.
    pub(crate) token: Option<Token>,
    pub(crate) pg: PgId,
    /// Its group is being forgotten: it comes to nothing.
    pub(crate) cancelled: bool,
    record: InstallRecord,
    writes_left: usize,
    /// Its record is in the journal.
    is_claimed: bool,
}

impl Install {
    pub(crate) fn is_copy_in(&self, chunk: ChunkId) -> bool {
        self.token.is_some() && self.record.layer.chunk == chunk
    }
}

impl Store {
    pub(crate) fn install(
        &mut self,
        token: Token,
        pg: PgId,
        key: LayerKey,
        content: LayerContent,
        out: &mut Vec<Action>,
    ) -> Accepted {
        let is_misplaced = !is_valid(key.chunk) || self.layers.get(&key).is_some_and(|layer| layer.pg() != pg);
        if is_misplaced || content.present.intersects(&content.zeroed) {
            return Err(StoreError::Malformed);
        }
        self.admit_after_merges(key)?;
        if self.pgs.get(&pg).is_some_and(|pg| pg.forgetting) {
            return Err(StoreError::OutOfOrder);
        }
        if self.layers.get(&key).is_some_and(|layer| layer.version.seq > content.version.seq) {
            return Err(StoreError::Committed);
        }
        let packed = content.is_packed.then(|| content.clone());
        let image = if content.is_packed { self.image_of_copy(&content, out)? } else { None };
        self.begin_install(Some(token), (pg, key), content, image, out)?;
        self.packer.cancel(key);
        packed.inspect(|content| self.packer.copies.remove(content));
        Ok(None)
    }

    /// Writes the blocks that are not in the image to plain units, and the image to containers.
    pub(crate) fn begin_install(
        &mut self,
        token: Option<Token>,
        (pg, key): (PgId, LayerKey),
        content: LayerContent,
        image: Option<Image>,
        out: &mut Vec<Action>,
    ) -> Result<(), StoreError> {
        self.admit_replacement()?;
        self.admit_page_changes()?;
        self.admit_after_merges(key)?;
        let plain = image.as_ref().map_or(content.present, |image| content.present.difference(image.cold));
        let sparse = self.loose_blocks_of_copy(key, content.present, plain);
        let dense = plain.difference(sparse);
        let copied = (0..CHUNK_AUS).filter(|au| dense.touches_au(*au)).fold(0, |mask, au| mask | 1 << au);
        let shared_units = self.shared.units_for(family_of(key), sparse.count());
        let containers = image.as_ref().map_or(0, |image| image.bytes.len().div_ceil(AU_BYTES));
        if !self.has_units_for_copy(key, copied, containers as u64 + shared_units) || !self.has_record_for_copy(key) {
            return Err(StoreError::NoSpace);
        }
        // The room for the claim is kept from here on: a copy that was begun does not fail for want of it.
        let cost = Journal::<Item>::cost(RECORD_BYTES_MAX, 0);
        if !self.journal.reserve(cost, Purpose::Control) {
            return Err(StoreError::NoJournalSpace);
        }
        // After all that a copy may have to wait for: it is tried again and again, and this is what costs.
        if image.is_none() && !content.verify() {
            self.journal.unreserve(cost);
            return Err(StoreError::Malformed);
        }
        let mut aus = [NO_AU; CHUNK_AUS];
        let units = self.units.allocate_run(copied.count_ones()).expect("the units were counted");
        for (au, unit) in (0..CHUNK_AUS).filter(|au| dense.touches_au(*au)).zip(units) {
            aus[au] = unit;
        }
        let mut loose = LooseBlocks::default();
        sparse.iter().for_each(|block| loose.insert(block, self.shared.allocate(family_of(key), &mut self.units)));
        let pack = image.as_ref().map(|image| {
            let mut pack = Pack { cold: image.cold, sizes: image.sizes, containers: [NO_AU; CONTAINERS_MAX] };
            let units = self.units.allocate_run(containers as u32).expect("the containers were counted");
            pack.containers.iter_mut().zip(units).for_each(|(container, unit)| *container = unit);
            Box::new(pack)
        });
        let active = self.layer_or_new(pg, key, Seq(0)).expect("a slot was seen to be free").active_mut();
        active.holds += 1;
        active.leaving |= !copied;
        self.refresh_reservation(key);
        self.has_record(key);
        let record = InstallRecord {
            pg,
            layer: key,
            version: content.version,
            present: content.present,
            zeroed: content.zeroed,
            aus,
            checksums: content.checksums,
            pack,
            loose,
        };
        let writes = self.data_writes(&record, content.data, image.map(|image| image.bytes));
        let id = self.operations.fresh_id();
        let writes_left = writes.len();
        self.installs.insert(id, Install { token, pg, cancelled: false, record, writes_left, is_claimed: false });
        for (offset, buffers) in writes {
            let op = DiskOp::Write { offset, buffers, durable: true };
            self.operations.submit(Operation::Install(id), IoClass::Background, op, out);
        }
        self.claim_written(pg, out);
        Ok(())
    }

    /// A copy must not take more space than its original, and merges give loose blocks to first layers too.
    fn loose_blocks_of_copy(&self, key: LayerKey, present: BlockMap, plain: BlockMap) -> BlockMap {
        let may_share = self.has_format_3 && !self.reservations.covers(key);
        let sparse = (0..CHUNK_AUS).filter(|au| may_share && may_be_loose(&present, &present.difference(plain), *au));
        sparse.fold(BlockMap::EMPTY, |all, au| all.union(plain.in_segment(au)))
    }

    /// True if there are units for a copy that has these, and for what is written to those of the layer that it lacks.
    fn has_units_for_copy(&self, key: LayerKey, copied: u16, other_units: u64) -> bool {
        let layer = self.layers.get(&key);
        let replaced =
            layer.map_or(0, |layer| (layer.units().count() + layer.loose().len().div_ceil(AU_BLOCKS.into())) as u64);
        let left_bare = layer.map_or(0, |layer| self.units_written(layer) & layer.units_kept() & !copied);
        let wanted = u64::from(copied.count_ones()) + other_units;
        let mut kept = self.units.total() / COPIES_KEEP;
        if wanted <= replaced {
            // It gives back as many when the tail has passed, and a full device must get back in sync. Half of what is free
            // and of what waits for the tail stays: copies one behind the other would leave writers nothing.
            kept = kept.min(self.units.quarantined());
        } else if !self.reservations.covers(key) {
            kept += self.reservations.owed_units(); // I44
        }
        let wanted = wanted + u64::from(left_bare.count_ones());
        wanted == 0 || self.units.available() >= wanted + kept
    }

    fn has_record_for_copy(&self, key: LayerKey) -> bool {
        let has_record = self.layers.get(&key).is_some_and(|layer| self.layers.is_record(layer.slot));
        has_record || self.layers.free_slots() > self.layers.slot_count() / COPIES_KEEP
    }

    /// Runs of plain blocks and of the pack's pages that lie together on the device, with their data.
    fn data_writes(&self, record: &InstallRecord, data: Vec<Bytes>, pages: Option<Bytes>) -> Vec<(u64, Vec<Bytes>)> {
        let geometry = &self.super_block.geometry;
        let plain = plain_blocks(record.present, record.pack.as_deref());
        let of_blocks = plain
            .iter()
            .filter_map(|block| record.loose.address(&record.aus, block))
            .map(|address| (address.unit, address.index.into()));
        let of_pages = record
            .pack
            .iter()
            .flat_map(|pack| pack.units())
            .flat_map(|unit| (0..AU_BLOCKS).map(move |page| (unit, page)));
        let page_count = pages.as_ref().map_or(0, |pages| pages.len() / BLOCK_BYTES);
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for offset in of_blocks.chain(of_pages.take(page_count)).map(|(unit, block)| geometry.au_block(unit, block)) {
            match runs.last_mut() {
                Some((start, length)) if *start + *length == offset => *length += BLOCK_BYTES as u64,
                _ => runs.push((offset, BLOCK_BYTES as u64)),
            }
        }
        let data = if pages.is_some() { only_blocks(record.present, &data, plain) } else { data };
        let mut rest: Vec<Bytes> =
            data.into_iter().chain(pages.filter(|pages| !pages.is_empty())).map(aligned).collect();
        let mut writes = Vec::with_capacity(runs.len());
        for (offset, length) in runs {
            let (now, later) = split_buffers(rest, length);
            writes.push((offset, now));
            rest = later;
        }
        writes
    }

    pub(crate) fn install_written(&mut self, id: u64, out: &mut Vec<Action>) {
        let Some(install) = self.installs.get_mut(&id) else { return };
        install.writes_left -= 1;
        let pg = install.pg;
        self.claim_written(pg, out);
    }

    /// The copies of a group that are written together share a journal frame, unless there are very many.
    fn claim_written(&mut self, pg: PgId, out: &mut Vec<Action>) {
        let unclaimed = self.installs.iter().filter(|(_, install)| install.pg == pg && !install.is_claimed);
        let batch = unclaimed.take(CLAIMS_PER_FRAME).map(|(id, install)| (install.writes_left == 0).then_some(*id));
        if let Some(batch) = batch.collect::<Option<Vec<u64>>>().filter(|batch| !batch.is_empty()) {
            batch.into_iter().for_each(|id| self.claim(id, out));
            self.claim_written(pg, out);
        }
    }

    /// The data is durable: the record that claims its units goes to the journal.
    fn claim(&mut self, id: u64, out: &mut Vec<Action>) {
        self.installs.entry(id).and_modify(|install| install.is_claimed = true);
        let install = &self.installs[&id];
        let (key, token) = (install.record.layer, install.token);
        self.journal.unreserve(Journal::<Item>::cost(RECORD_BYTES_MAX, 0));
        if install.cancelled || token.is_none() && self.pack_target().is_none() {
            let result = Err(StoreError::NotFound);
            let install = self.installs.remove(&id).expect("it was just there");
            install.record.units().for_each(|au| self.units.give_back(au));
            install.record.loose.addresses().for_each(|address| self.release_loose(address, self.journal.head() + 1));
            self.release_hold(key);
            return self.end_install(token, result, out);
        }
        if token.is_none() && self.options.has(StoreMutant::PackWithoutRecord) {
            return self.install_durable(id, self.journal.head() - 1, out);
        }
        let record = Record::Install(install.record.clone());
        self.add_install(record, RECORD_BYTES_MAX, id, key);
    }

    fn end_install(&mut self, token: Option<Token>, result: Result<Answer, StoreError>, out: &mut Vec<Action>) {
        match token {
            Some(token) => out.push(Action::Done { token, result }),
            None => self.packer.end(self.now),
        }
    }

    fn release_hold(&mut self, key: LayerKey) {
        if let Some(layer) = self.layers.get_mut(&key) {
            let active = layer.active_mut();
            active.holds -= 1;
            if active.holds == 0 {
                active.leaving = 0;
            }
        }
        self.refresh_reservation(key);
        self.drop_if_unused(key);
    }

    /// The claim is durable: the layer is replaced.
    pub(crate) fn install_durable(&mut self, id: u64, lsn: u64, out: &mut Vec<Action>) {
        let Some(install) = self.installs.remove(&id) else { return };
        let key = install.record.layer;
        let version = install.record.version;
        self.replace_record(&install.record, lsn);
        if install.token.is_some() {
            self.backpressure.layer_recorded(key, self.now);
        }
        let active = self.layers.get_mut(&key).expect("a held layer stays").active_mut();
        let pending = active.pending.iter().map(|pending| pending.seq);
        let under: Vec<_> = pending.take_while(|seq| *seq <= version.seq).collect();
        active.pending.drain(..under.len());
        if !active.pending.is_empty() {
            self.queue_layer(key);
        }
        for seq in under {
            self.mark_applied(install.pg, seq);
        }
        self.release_hold(key);
        self.counters.packs += u64::from(install.record.pack.is_some());
        self.end_install(install.token, Ok(Answer::Done), out);
    }

    /// Puts a copied record in the place of the layer's, whose units are free once the tail has passed `lsn`.
    pub(crate) fn replace_record(&mut self, install: &InstallRecord, lsn: u64) {
        let slot = self.layers.get(&install.layer).expect("the layer was made for the copy").slot;
        self.change_record(slot, |store| store.replace_in_slot(slot, install, lsn));
        if install.pack.is_some() {
            self.packer.schedule.tried(slot);
        }
    }

    fn replace_in_slot(&mut self, slot: u32, install: &InstallRecord, lsn: u64) {
        self.release_space(slot, lsn + 1);
        let layer = self.layers.at_mut(slot).expect("it was just there");
        layer.clear();
        // One past: a record that was made just before the claim, with the head there, is older than the claim.
        (layer.base, layer.recorded) = (lsn + 1, true);
        (layer.version, layer.present, layer.aus) = (install.version, install.present, install.aus);
        layer.set_extras(install.zeroed, install.pack.clone(), install.loose.clone());
        let active = layer.active_mut();
        active.pinned.clear();
        let repairs = std::mem::take(&mut active.repairs);
        self.end_repairs(repairs);
        let mut checksums = Box::new([0; CHUNK_BLOCKS as usize]);
        for (block, sum) in install.present.iter().zip(&install.checksums) {
            checksums[usize::from(block)] = *sum;
        }
        let page = slot / RECORDS_PER_PAGE as u32;
        self.checksum_cache.pin(page);
        self.checksum_cache.set(slot, checksums, BlockMap::EMPTY);
        self.touch(slot);
        self.checksum_cache.unpin(page);
    }
}

/// The data of the `wanted` blocks among the `present` ones.
fn only_blocks(present: BlockMap, data: &[Bytes], wanted: BlockMap) -> Vec<Bytes> {
    let blocks = data.iter().flat_map(|piece| piece.chunks_exact(BLOCK_BYTES).map(|block| piece.slice_ref(block)));
    present.iter().zip(blocks).filter(|(block, _)| wanted.contains(*block)).map(|(_, bytes)| bytes).collect()
}
