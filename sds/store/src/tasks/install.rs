//! Copies of whole layers on their way in: data to fresh units, durable, then one journal record that claims them.
//!
//! Until the record is durable nothing refers to the units; a crash leaves the old layer. From the request on nothing is
//! applied to the layer: entries beyond the copy's version go on top of it, never under it.
//!
//! A pack replaces its layer in the same way. Without the record, a checkpoint that is already running would free the old units while
//! the durable page still names them (I19).

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use mdm_api::space::Use;
use sds_api::answer::{Answer, StoreError};
use sds_api::block::{AU_BLOCKS, AU_BYTES, BLOCK_BYTES, CHUNK_AUS, CHUNK_BLOCKS, ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::buf::aligned;
use sds_api::store::{LayerContent, Token};
use sds_api::stripe::Stripe;

use crate::action::Action;
use crate::census::Census;
use crate::io::{DiskOp, IoClass};
use crate::journal::record::{InstallRecord, NO_AU, Record};
use crate::journal::{Journal, split_buffers};
use crate::log::control::Control;
use crate::log::frames::Item;
use crate::mutants::StoreMutant;
use crate::pack::codec::Image;
use crate::pack::record::{CONTAINERS_MAX, Pack};
use crate::placement::DataPlace;
use crate::space::Reason;
use crate::sparse::loose::{ADDRESS_BYTES, LooseBlocks, may_be_loose};
use crate::state::State;
use crate::state::due::Due;
use crate::state::operations::Operation;
use crate::table::group_index::{family_of, is_valid};

/// Bytes of the longest record of a copy. Half the blocks with their addresses are longer than all without.
const RECORD_BYTES_MAX: usize = 384 + (4 + ADDRESS_BYTES) * CHUNK_BLOCKS as usize / 2;
/// Copies that wait for each other.
const CLAIMS_PER_FRAME: usize = 32;

/// The blocks of a copy that get no plain units.
pub(crate) enum ColdPart {
    None,
    /// Some blocks of its content, compressed.
    Image(Image),
    /// Blocks beside its content, with the checksums of all blocks.
    Stripe(Box<Stripe>, Vec<u32>),
}

/// A copy on its way in.
struct Install {
    /// `None` for the store's own pack.
    token: Option<Token>,
    pg: PgId,
    /// Its group is being forgotten: it comes to nothing.
    cancelled: bool,
    record: InstallRecord,
    writes_left: usize,
    /// Its record is in the journal.
    is_claimed: bool,
}

/// The copies on their way in.
#[derive(Default)]
pub(crate) struct Installs {
    installs: BTreeMap<u64, Install>,
}

impl Installs {
    /// True if a copy of one of the chunk's layers is on its way in.
    pub(crate) fn has_copy_in(&self, chunk: ChunkId) -> bool {
        self.installs.values().any(|install| install.token.is_some() && install.record.layer.chunk == chunk)
    }

    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn count(&self, census: &mut Census) {
        for record in self.installs.values().map(|install| &install.record) {
            census.holds.push(record.layer);
            census
                .places
                .extend(record.units().map(DataPlace::Unit).chain(record.loose.addresses().map(DataPlace::Loose)));
        }
    }

    pub(crate) fn has_any_in(&self, pg: PgId) -> bool {
        self.installs.values().any(|install| install.pg == pg)
    }

    /// The group is being forgotten.
    pub(crate) fn cancel(&mut self, pg: PgId) {
        self.installs.values_mut().filter(|install| install.pg == pg).for_each(|install| install.cancelled = true);
    }

    /// The device has failed. Returns the tokens of the requests that wait.
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = Token> {
        std::mem::take(&mut self.installs).into_values().filter_map(|install| install.token)
    }

    /// Writes the blocks that are not in the image to plain units, and the image to containers.
    pub(crate) fn begin_install(
        &mut self,
        state: &mut State,
        token: Option<Token>,
        (pg, key): (PgId, LayerKey),
        content: LayerContent,
        cold: ColdPart,
        out: &mut Vec<Action>,
    ) -> Result<(), StoreError> {
        state.admit_replacement()?;
        state.admit_page_changes()?;
        state.admit_after_merges(key)?;
        let (image, coded) = match cold {
            ColdPart::None => (None, None),
            ColdPart::Image(image) => (Some(image), None),
            ColdPart::Stripe(stripe, checksums) => (None, Some((stripe, checksums))),
        };
        let present = coded.as_ref().map_or(content.present, |(stripe, _)| content.present.union(stripe.cold));
        let plain = image.as_ref().map_or(content.present, |image| content.present.difference(image.cold));
        let sparse = loose_blocks_of_copy(state, key, present, plain);
        let dense = plain.difference(sparse);
        let copied = (0..CHUNK_AUS).filter(|au| dense.touches_au(*au)).fold(0, |mask, au| mask | 1 << au);
        let shared_units = state.space.shared().units_for(family_of(key), sparse.count());
        let containers = image.as_ref().map_or(0, |image| image.bytes.len().div_ceil(AU_BYTES));
        if !has_units_for_copy(state, key, copied, containers as u64 + shared_units) || !has_record_for_copy(state, key)
        {
            return Err(StoreError::NoSpace);
        }
        // The room for the claim is kept from here on: a copy that was begun does not fail for want of it.
        let cost = Journal::<Item>::cost(RECORD_BYTES_MAX, 0);
        if !state.log.reserve_room(cost) {
            return Err(StoreError::NoJournalSpace);
        }
        // After all that a copy may have to wait for: it is tried again and again, and this is what costs.
        if image.is_none() && !content.verify() {
            state.log.unreserve_room(cost);
            return Err(StoreError::Malformed);
        }
        let mut aus = [NO_AU; CHUNK_AUS];
        let units = state.space.allocate_run(copied.count_ones()).expect("the units were counted");
        for (au, unit) in (0..CHUNK_AUS).filter(|au| dense.touches_au(*au)).zip(units) {
            aus[au] = unit;
        }
        let mut loose = LooseBlocks::default();
        sparse.iter().for_each(|block| loose.insert(block, state.space.allocate_loose(family_of(key))));
        let pack = image.as_ref().map(|image| {
            let mut pack = Pack { cold: image.cold, sizes: image.sizes, containers: [NO_AU; CONTAINERS_MAX] };
            let units = state.space.allocate_run(containers as u32).expect("the containers were counted");
            pack.containers.iter_mut().zip(units).for_each(|(container, unit)| *container = unit);
            Box::new(pack)
        });
        let slot = state.layer_or_new(pg, key, Seq(0)).expect("a slot was seen to be free").slot;
        let active = state.table.active_at(slot);
        active.holds += 1;
        active.leaving |= !copied;
        state.refresh_reservation(key);
        state.table.has_record(key);
        let (stripe, all_checksums) = coded.unzip();
        let record = InstallRecord {
            pg,
            layer: key,
            version: content.version,
            present,
            zeroed: content.zeroed,
            aus,
            checksums: all_checksums.unwrap_or(content.checksums),
            pack,
            stripe,
            loose,
        };
        let writes = data_writes(state, &record, content.data, image.map(|image| image.bytes));
        let id = state.operations.fresh_id();
        let writes_left = writes.len();
        self.installs.insert(id, Install { token, pg, cancelled: false, record, writes_left, is_claimed: false });
        for (offset, buffers) in writes {
            let op = DiskOp::Write { offset, buffers, durable: true };
            state.operations.submit(Operation::Install(id), IoClass::Background, op, out);
        }
        self.claim_written(state, pg, out);
        Ok(())
    }

    pub(crate) fn install_written(&mut self, state: &mut State, id: u64, out: &mut Vec<Action>) {
        let install = self.installs.get_mut(&id).expect("a copy waits for its writes");
        install.writes_left -= 1;
        let pg = install.pg;
        self.claim_written(state, pg, out);
    }

    /// The copies of a group that are written together share a journal frame, unless there are very many.
    fn claim_written(&mut self, state: &mut State, pg: PgId, out: &mut Vec<Action>) {
        let unclaimed = self.installs.iter().filter(|(_, install)| install.pg == pg && !install.is_claimed);
        let batch = unclaimed.take(CLAIMS_PER_FRAME).map(|(id, install)| (install.writes_left == 0).then_some(*id));
        if let Some(batch) = batch.collect::<Option<Vec<u64>>>().filter(|batch| !batch.is_empty()) {
            batch.into_iter().for_each(|id| self.claim(state, id, out));
            self.claim_written(state, pg, out);
        }
    }

    /// The data is durable: the record that claims its units goes to the journal.
    fn claim(&mut self, state: &mut State, id: u64, out: &mut Vec<Action>) {
        self.installs.entry(id).and_modify(|install| install.is_claimed = true);
        let install = &self.installs[&id];
        let (key, token) = (install.record.layer, install.token);
        state.log.unreserve_room(Journal::<Item>::cost(RECORD_BYTES_MAX, 0));
        if install.cancelled || token.is_none() && state.pack_target().is_none() {
            let result = Err(StoreError::NotFound);
            let install = self.installs.remove(&id).expect("it was just there");
            install.record.units().for_each(|au| state.space.give_back(au));
            state.space.free(install.record.loose.addresses().map(DataPlace::Loose), Reason::Cancelled, state.moment());
            release_hold(state, key);
            return end_install(state, token, result, out);
        }
        if token.is_none() && state.options.has(StoreMutant::PackWithoutRecord) {
            return self.install_durable(state, id, state.log.journal().head() - 1, out);
        }
        let record = Record::Install(install.record.clone());
        state.log.add_control(Bytes::new(), RECORD_BYTES_MAX, &record, Control::Install { id, layer: key });
    }

    /// The claim is durable: the layer is replaced.
    pub(crate) fn install_durable(&mut self, state: &mut State, id: u64, lsn: u64, out: &mut Vec<Action>) {
        let install = self.installs.remove(&id).expect("a copy waits for its record");
        let key = install.record.layer;
        let version = install.record.version;
        state.replace_record(&install.record, lsn);
        let active = state.table.active_mut(&key).expect("a held layer stays");
        let pending = active.pending.iter().map(|pending| pending.seq);
        let under: Vec<_> = pending.take_while(|seq| *seq <= version.seq).collect();
        active.pending.drain(..under.len());
        if !active.pending.is_empty() {
            state.queue_layer(key);
        }
        for seq in under {
            state.mark_applied(install.pg, seq);
        }
        release_hold(state, key);
        state.counters.packs += u64::from(install.record.pack.is_some());
        end_install(state, install.token, Ok(Answer::Done), out);
    }
}

/// Refuses a copy that does not fit its layer, or that must wait for a merge.
pub(crate) fn admit_copy(state: &mut State, pg: PgId, key: LayerKey, content: &LayerContent) -> Result<(), StoreError> {
    let is_misplaced = !is_valid(key.chunk) || state.table.get(&key).is_some_and(|layer| layer.pg() != pg);
    if is_misplaced || content.present.intersects(&content.zeroed) {
        return Err(StoreError::Malformed);
    }
    state.admit_after_merges(key)?;
    if state.log.groups().get(&pg).is_some_and(|pg| pg.forgetting) {
        return Err(StoreError::OutOfOrder);
    }
    if state.table.get(&key).is_some_and(|layer| layer.version.seq > content.version.seq) {
        return Err(StoreError::Committed);
    }
    Ok(())
}

/// A copy must not take more space than its original, and merges give loose blocks to first layers too.
fn loose_blocks_of_copy(state: &State, key: LayerKey, present: BlockMap, plain: BlockMap) -> BlockMap {
    let may_share = state.has_format_3() && !state.space.reservations().covers(key);
    let sparse = (0..CHUNK_AUS).filter(|au| may_share && may_be_loose(&present, &present.difference(plain), *au));
    sparse.fold(BlockMap::EMPTY, |all, au| all.union(plain.in_segment(au)))
}

/// True if there are units for a copy that has these, and for what is written to those of the layer that it lacks.
fn has_units_for_copy(state: &State, key: LayerKey, copied: u16, other_units: u64) -> bool {
    let layer = state.table.get(&key);
    let replaced =
        layer.map_or(0, |layer| (layer.units().count() + layer.loose().len().div_ceil(AU_BLOCKS.into())) as u64);
    let left_bare = layer.map_or(0, |layer| state.units_written(layer) & layer.units_kept() & !copied);
    let wanted = u64::from(copied.count_ones()) + other_units;
    let mut kept = Use::Install.free_units(state.space.units().total(), 1);
    if wanted <= replaced {
        // It gives back as many when the tail has passed, and a full device must get back in sync. Half of what is free
        // and of what waits for the tail stays: copies one behind the other would leave writers nothing.
        kept = kept.min(state.space.units().quarantined());
    } else if !state.space.reservations().covers(key) {
        kept += state.space.reservations().owed_units(); // I44
    }
    let wanted = wanted + u64::from(left_bare.count_ones());
    wanted == 0 || state.space.units().available() >= wanted + kept
}

fn has_record_for_copy(state: &State, key: LayerKey) -> bool {
    let has_record = state.table.get(&key).is_some_and(|layer| state.table.layers().is_record(layer.slot));
    has_record || state.table.layers().free_slots() > Use::Install.free_units(state.table.layers().slot_count(), 1)
}

/// Runs of plain blocks and of the pack's pages that lie together on the device, with their data.
fn data_writes(
    state: &State,
    record: &InstallRecord,
    data: Vec<Bytes>,
    pages: Option<Bytes>,
) -> Vec<(u64, Vec<Bytes>)> {
    let geometry = &state.super_block.geometry;
    let plain = record.plain();
    let of_blocks = plain
        .iter()
        .filter_map(|block| record.loose.address(&record.aus, block))
        .map(|address| (address.unit, address.index.into()));
    let of_pages =
        record.pack.iter().flat_map(|pack| pack.units()).flat_map(|unit| (0..AU_BLOCKS).map(move |page| (unit, page)));
    let page_count = pages.as_ref().map_or(0, |pages| pages.len() / BLOCK_BYTES);
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for offset in of_blocks.chain(of_pages.take(page_count)).map(|(unit, block)| geometry.au_block(unit, block)) {
        match runs.last_mut() {
            Some((start, length)) if *start + *length == offset => *length += BLOCK_BYTES as u64,
            _ => runs.push((offset, BLOCK_BYTES as u64)),
        }
    }
    let data = if pages.is_some() { only_blocks(record.present, &data, plain) } else { data };
    let mut rest: Vec<Bytes> = data.into_iter().chain(pages.filter(|pages| !pages.is_empty())).map(aligned).collect();
    let mut writes = Vec::with_capacity(runs.len());
    for (offset, length) in runs {
        let (now, later) = split_buffers(rest, length);
        writes.push((offset, now));
        rest = later;
    }
    writes
}

fn end_install(state: &mut State, token: Option<Token>, result: Result<Answer, StoreError>, out: &mut Vec<Action>) {
    match token {
        Some(token) => out.push(Action::Done { token, result }),
        None => state.hand_on(Due::PackEnded),
    }
}

fn release_hold(state: &mut State, key: LayerKey) {
    let active = state.table.active_mut(&key).expect("a held layer stays");
    active.holds -= 1;
    if active.holds == 0 {
        active.leaving = 0;
    }
    state.refresh_reservation(key);
    state.drop_if_unused(key);
}

/// The data of the `wanted` blocks among the `present` ones.
fn only_blocks(present: BlockMap, data: &[Bytes], wanted: BlockMap) -> Vec<Bytes> {
    let blocks =
        data.iter().flat_map(|piece| piece.as_chunks::<BLOCK_BYTES>().0.iter().map(|block| piece.slice_ref(block)));
    present.iter().zip(blocks).filter(|(block, _)| wanted.contains(*block)).map(|(_, bytes)| bytes).collect()
}
