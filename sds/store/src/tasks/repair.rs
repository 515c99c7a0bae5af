//! Repairs: good copies from a peer of blocks that were bad, in the data area or in an entry that is not applied yet
//! (F15).
//!
//! The good copy is in the journal and in memory when the repair is answered, and is written in place by the next job
//! on its layer, which on a busy device may be much later. Always true: until then the block is read from here, never
//! from the bad place; and a good copy counts only for as long as it is what the record says, so it never hides
//! anything newer.

use std::collections::VecDeque;

use mdm_api::epoch::Seq;
use sds_api::answer::{Answer, StoreError};
use sds_api::block::{BLOCK_BYTES, BlockRange, CHUNK_BLOCKS, LayerKey};
use sds_api::checksum::crc32c;
use sds_api::entry::EntryBody;
use sds_api::store::Token;

use crate::action::{Accepted, Action};
use crate::journal::record::Record;
use crate::journal::{Journal, Purpose};
use crate::layer::{Effect, Repair};
use crate::log::control::Control;
use crate::log::frames::Item;
use crate::state::State;
use crate::state::due::{Due, GoodBlock};
use crate::state::resolve::Source;

/// The repairs that wait for room in the journal, or for a merge.
#[derive(Default)]
pub(crate) struct Repairs {
    waiting: VecDeque<(Token, GoodBlock)>,
}

impl Repairs {
    /// The device has failed. Returns the tokens of the requests that wait.
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = Token> {
        self.waiting.drain(..).map(|(token, _)| token)
    }

    pub(crate) fn repair(&mut self, state: &mut State, token: Token, good: GoodBlock) -> Accepted {
        let GoodBlock { layer, block, checksum, ref data } = good;
        if block >= CHUNK_BLOCKS || data.len() != BLOCK_BYTES || crc32c(data) != checksum {
            return Err(StoreError::Malformed);
        }
        let is_committed = |pg, seq| state.log.groups().get(&pg).is_some_and(|pg| seq <= pg.committed);
        if state.table.merges_delay(layer.chunk, is_committed) {
            self.waiting.push_back((token, good)); // I50
            return Ok(None);
        }
        let slot = state.table.get(&layer).ok_or(StoreError::NotFound)?.slot;
        let over = bad_entry(state, slot, block, checksum);
        if over.is_none() && !state.table.is_repair_due(slot, block, checksum) {
            return Err(StoreError::Changed);
        }
        if is_coded_and_known(state, layer, block) {
            return Err(StoreError::Coded);
        }
        if state.table.repaired(slot, block, over).is_some() {
            return Ok(Some(Answer::Done));
        }
        if Journal::<Item>::cost(64, BLOCK_BYTES) > state.log.journal().room(Purpose::Data) {
            self.waiting.push_back((token, good));
            return Ok(None);
        }
        journal_repair(state, Some(token), good);
        Ok(None)
    }

    /// Repairs for which there was no room are tried again.
    pub(crate) fn retry_repairs(&mut self, state: &mut State, out: &mut Vec<Action>) {
        for _ in 0..self.waiting.len() {
            if Journal::<Item>::cost(64, BLOCK_BYTES) > state.log.journal().room(Purpose::Data) {
                return;
            }
            let (token, good) = self.waiting.pop_front().expect("each turn takes at most one");
            match self.repair(state, token, good) {
                Ok(None) => {}
                Ok(Some(answer)) => out.push(Action::Done { token, result: Ok(answer) }),
                Err(error) => out.push(Action::Done { token, result: Err(error) }),
            }
        }
    }
}

/// True if the block is in a stripe, and its checksum is not lost: nothing on this device is to be repaired.
fn is_coded_and_known(state: &State, layer: LayerKey, block: u16) -> bool {
    let Some(blocks) = BlockRange::new(block, 1) else { return false };
    let [Source::Coded { slot, checksum, .. }] = state.resolve(layer, blocks, false)[..] else { return false };
    let checksums = state.table.checksums();
    checksum.is_some() || checksums.get(slot).is_some() && !checksums.lost(slot).contains(block)
}

/// Does nothing if the repair would have to wait: the old place is read again later.
pub(crate) fn repair_from_old_place(state: &mut State, good: GoodBlock) {
    let GoodBlock { layer, block, checksum, .. } = good;
    let Some(slot) = state.table.get(&layer).map(|layer| layer.slot) else { return };
    let is_same = state.table.checksums().get(slot).is_some_and(|recorded| recorded[usize::from(block)] == checksum);
    let has_room = Journal::<Item>::cost(64, BLOCK_BYTES) <= state.log.journal().room(Purpose::Data);
    if is_same && has_room && !state.table.merges_delay(layer.chunk, |_, _| true) {
        journal_repair(state, None, good);
    }
}

/// False if the repair would have to wait.
pub(crate) fn repair_from_journal(state: &mut State, good: GoodBlock) -> bool {
    let has_room = Journal::<Item>::cost(64, BLOCK_BYTES) <= state.log.journal().room(Purpose::Data);
    let may_begin = has_room && !state.table.merges_delay(good.layer.chunk, |_, _| true);
    if may_begin {
        journal_repair(state, None, good);
    }
    may_begin
}

fn journal_repair(state: &mut State, token: Option<Token>, good: GoodBlock) {
    let GoodBlock { layer, block, checksum, data } = good;
    let data = sds_api::buf::aligned(data);
    let record = Record::Repair { layer, block, checksum };
    let control = Control::Repair { token, layer, block, checksum, data: data.clone() };
    state.log.add_control(data, 64, &record, control);
}

/// The newest committed entry for a block, if that is what was read, and what must hold this.
fn bad_entry(state: &State, slot: u32, block: u16, checksum: u32) -> Option<Seq> {
    let layer = state.table.at(slot)?;
    let pg = state.log.groups().get(&layer.pg())?;
    let newest = layer
        .pending()
        .rev()
        .filter(|pending| pg.is_visible(pending.seq) && matches!(pending.effect, Effect::Write | Effect::Zero));
    let newest = newest.into_iter().find(|pending| pending.blocks.iter().any(|at| at == block))?;
    let entry = &pg.log.get(&newest.seq)?.entry;
    let EntryBody::Write { blocks, checksums, data, .. } = &entry.body else { return None };
    let is_its = checksums.get(usize::from(block - blocks.first())) == Some(&checksum);
    (is_its && data.is_empty()).then_some(newest.seq)
}

/// Notes the block for the next job on the layer, if it is still the same.
pub(crate) fn note_repair(state: &mut State, lsn: u64, good: GoodBlock) -> Result<Answer, StoreError> {
    let GoodBlock { layer: key, block, checksum, data } = good;
    let slot = state.table.get(&key).ok_or(StoreError::Changed)?.slot;
    let over = bad_entry(state, slot, block, checksum);
    if over.is_none() && !state.table.is_repair_due(slot, block, checksum) {
        return Err(StoreError::Changed);
    }
    let is_sure = state.table.checksums().get(slot).is_some();
    let repair = Repair { over, lsn, block, checksum, data, is_sure };
    state.log.keep_repair(&repair);
    state.table.active_at(slot).repairs.push(repair);
    state.table.check_sources_soon(key.chunk);
    state.queue_layer(key);
    state.hand_on(Due::Repaired(slot));
    Ok(Answer::Done)
}
