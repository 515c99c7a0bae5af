//! Repairs: good copies from a peer of blocks that were bad, in the data area or in an entry that is not applied yet
//! (F15).
//!
//! The good copy is in the journal and in memory when the repair is answered, and is written in place by the next job
//! on its layer, which on a busy device may be much later. Always true: until then the block is read from here, never
//! from the bad place; and a good copy counts only for as long as it is what the record says, so it never hides
//! anything newer.

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::{BLOCK_BYTES, CHUNK_BLOCKS, LayerKey};
use sds_api::checksum::crc32c;
use sds_api::entry::EntryBody;

use crate::action::{Action, Answer};
use crate::append::Accepted;
use crate::control::Control;
use crate::error::StoreError;
use crate::frames::Item;
use crate::journal::record::Record;
use crate::journal::{Journal, Purpose};
use crate::layer::{Effect, Repair};
use crate::store::Store;
use sds_api::store::Token;

/// A repair that waits for room in the journal, or for a merge.
pub(crate) struct WaitingRepair {
    pub(crate) token: Token,
    layer: LayerKey,
    block: u16,
    checksum: u32,
    data: Bytes,
}

impl Store {
    pub(crate) fn repair(&mut self, token: Token, layer: LayerKey, block: u16, checksum: u32, data: Bytes) -> Accepted {
        if block >= CHUNK_BLOCKS || data.len() != BLOCK_BYTES || crc32c(&data) != checksum {
            return Err(StoreError::Malformed);
        }
        let is_committed = |pg, seq| self.pgs.get(&pg).is_some_and(|pg| seq <= pg.committed);
        if self.merges.delays(layer.chunk, is_committed) {
            self.repairs_waiting.push_back(WaitingRepair { token, layer, block, checksum, data }); // I50
            return Ok(None);
        }
        let slot = self.layers.get(&layer).ok_or(StoreError::NotFound)?.slot;
        let over = self.bad_entry(slot, block, checksum);
        if over.is_none() && !self.is_repair_due(slot, block, checksum) {
            return Err(StoreError::Changed);
        }
        if self.repaired(slot, block, over).is_some() {
            return Ok(Some(Answer::Done));
        }
        if Journal::<Item>::cost(64, BLOCK_BYTES) > self.journal.room(Purpose::Data) {
            self.repairs_waiting.push_back(WaitingRepair { token, layer, block, checksum, data });
            return Ok(None);
        }
        self.journal_repair(Some(token), layer, block, checksum, data);
        Ok(None)
    }

    /// Does nothing if the repair would have to wait: the old place is read again later.
    pub(crate) fn repair_from_old_place(&mut self, layer: LayerKey, block: u16, checksum: u32, data: Bytes) {
        let Some(slot) = self.layers.get(&layer).map(|layer| layer.slot) else { return };
        let is_same = self.checksum_cache.get(slot).is_some_and(|recorded| recorded[usize::from(block)] == checksum);
        let has_room = Journal::<Item>::cost(64, BLOCK_BYTES) <= self.journal.room(Purpose::Data);
        if is_same && has_room && !self.merges.delays(layer.chunk, |_, _| true) {
            self.journal_repair(None, layer, block, checksum, data);
        }
    }

    fn journal_repair(&mut self, token: Option<Token>, layer: LayerKey, block: u16, checksum: u32, data: Bytes) {
        let data = sds_api::buf::aligned(data);
        let record = Record::Repair { layer, block, checksum };
        let control = Control::Repair { token, layer, block, checksum, data: data.clone() };
        self.add_control(data, 64, &record, control);
    }

    /// Repairs for which there was no room are tried again.
    pub(crate) fn retry_repairs(&mut self, out: &mut Vec<Action>) {
        for _ in 0..self.repairs_waiting.len() {
            if Journal::<Item>::cost(64, BLOCK_BYTES) > self.journal.room(Purpose::Data) {
                return;
            }
            let Some(WaitingRepair { token, layer, block, checksum, data }) = self.repairs_waiting.pop_front() else {
                return;
            };
            match self.repair(token, layer, block, checksum, data) {
                Ok(None) => {}
                Ok(Some(answer)) => out.push(Action::Done { token, result: Ok(answer) }),
                Err(error) => out.push(Action::Done { token, result: Err(error) }),
            }
        }
    }

    /// The newest committed entry for a block, if that is what was read, and what must hold this.
    fn bad_entry(&self, slot: u32, block: u16, checksum: u32) -> Option<Seq> {
        let layer = self.layers.at(slot)?;
        let pg = self.pgs.get(&layer.pg())?;
        let newest =
            layer.pending().rev().filter(|pending| pg.is_visible(pending.seq) && pending.effect != Effect::Merge);
        let newest = newest.into_iter().find(|pending| pending.blocks.iter().any(|at| at == block))?;
        let entry = &pg.log.get(&newest.seq)?.entry;
        let EntryBody::Write { blocks, checksums, data, .. } = &entry.body else { return None };
        let is_its = checksums.get(usize::from(block - blocks.first())) == Some(&checksum);
        (is_its && data.is_empty()).then_some(newest.seq)
    }

    /// Notes the block for the next job on the layer, if it is still the same.
    pub(crate) fn note_repair(
        &mut self,
        lsn: u64,
        key: LayerKey,
        block: u16,
        checksum: u32,
        data: Bytes,
    ) -> Result<Answer, StoreError> {
        let slot = self.layers.get(&key).ok_or(StoreError::Changed)?.slot;
        let over = self.bad_entry(slot, block, checksum);
        if over.is_none() && !self.is_repair_due(slot, block, checksum) {
            return Err(StoreError::Changed);
        }
        self.journal.need(lsn);
        let is_sure = self.checksum_cache.get(slot).is_some();
        let layer = self.layers.at_mut(slot).ok_or(StoreError::Changed)?;
        self.resident += data.len();
        layer.active_mut().repairs.push(Repair { over, lsn, block, checksum, data, is_sure });
        self.kept_sources.check_soon(key.chunk);
        self.queue_layer(key);
        Ok(Answer::Done)
    }

    /// True if the block in the data area is still the one that a repair restores, as far as is known.
    pub(crate) fn is_repair_due(&self, slot: u32, block: u16, checksum: u32) -> bool {
        let is_present = self.layers.at(slot).is_some_and(|layer| layer.present.contains(block));
        let recorded = self.checksum_cache.get(slot).map(|checksums| checksums[usize::from(block)]);
        is_present && (recorded.is_none_or(|sum| sum == checksum) || self.checksum_cache.lost(slot).contains(block))
    }

    /// The good copy of a block that is not written in place yet, if it is known to be what must be there.
    pub(crate) fn repaired(&self, slot: u32, block: u16, over: Option<Seq>) -> Option<&Repair> {
        let repairs = self.layers.at(slot)?.repairs();
        if mutants::is_on(Mutant::ReadBadPlace)
            || repairs.is_empty()
            || over.is_none() && self.checksum_cache.get(slot).is_none()
        {
            return None;
        }
        let is_due = |repair: &Repair| over.is_some() || self.is_repair_due(slot, block, repair.checksum);
        repairs.iter().rev().find(|repair| repair.block == block && repair.over == over && is_due(repair))
    }

    /// A job has changed the data area. Entries were applied with their bad blocks; and good copies of what was there
    /// before are for nothing. The checksums are in memory.
    pub(crate) fn review_repairs(&mut self, slot: u32, applied: &[Seq]) {
        let Some(layer) = self.layers.at_mut(slot).filter(|layer| !layer.repairs().is_empty()) else { return };
        let repairs = layer.active_mut().repairs.iter_mut();
        repairs
            .filter(|repair| repair.over.is_some_and(|seq| applied.contains(&seq)))
            .for_each(|repair| repair.over = None);
        self.retain_repairs(slot, |store, repair| {
            repair.over.is_some() || store.is_repair_due(slot, repair.block, repair.checksum)
        });
    }

    /// Checksums are lost: what was not compared with them may be old, and is fetched again.
    pub(crate) fn drop_unsure_repairs(&mut self, slot: u32) {
        self.retain_repairs(slot, |_, repair| repair.is_sure || repair.over.is_some());
    }

    /// The repair of a packed block needs a unit that nobody has reserved. If there is none, it is served from memory
    /// until it would fill the journal and stop the device. Then the block is bad again, and is fetched at its next
    /// read.
    pub(crate) fn give_up_repairs_without_space(&mut self, slot: u32) {
        let Some(plain) = self.layers.at(slot).map(|layer| layer.plain()) else { return };
        if self.journal.used() > self.journal.ring_bytes() / 2 {
            self.retain_repairs(slot, |_, repair| repair.over.is_some() || plain.contains(repair.block));
        }
    }

    fn retain_repairs(&mut self, slot: u32, stays: impl Fn(&Self, &Repair) -> bool) {
        let Some(layer) = self.layers.at_mut(slot).filter(|layer| !layer.repairs().is_empty()) else { return };
        let repairs = std::mem::take(&mut layer.active_mut().repairs);
        let (left, gone): (Vec<Repair>, Vec<Repair>) = repairs.into_iter().partition(|repair| stays(self, repair));
        if let Some(layer) = self.layers.at_mut(slot) {
            layer.active_mut().repairs = left;
        }
        self.end_repairs(gone);
    }

    /// They are written in place, or for nothing: memory and journal let them go.
    pub(crate) fn end_repairs(&mut self, repairs: Vec<Repair>) {
        for repair in repairs {
            self.resident -= repair.data.len();
            self.journal.release(repair.lsn);
        }
    }
}
