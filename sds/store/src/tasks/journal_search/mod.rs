//! Looks for lost blocks in the journal (I46). The ring keeps the data of a small write for a whole lap, long after the tail has
//! passed it.
//!
//! ```text
//! blocks are asked for -> each is read again, for its checksum -> the ring is read, from the oldest frame on -> repairs
//! ```
//!
//! One search serves many blocks. It has one read under way, and a pause follows it, so that searches take a fifth of the time at most.

mod trail;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mdm_api::epoch::{Nanos, Version};
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::Piece;
use sds_api::block::{BlockRange, CHUNK_BYTES, LayerKey};
use sds_api::blockmap::BlockMap;

use self::trail::{Sought, Trail};
use crate::action::Action;
use crate::io::{DiskError, DiskOp, IoClass};
use crate::layout::PAGE;
use crate::state::State;
use crate::state::bad_blocks::bad_blocks;
use crate::state::due::{Due, GoodBlock, OwnRead};
use crate::state::operations::Operation;

/// The layers that may wait for a search. A further one is left out until it is asked for again.
const ASKED_LAYERS_MAX: usize = 4096;
/// A search takes no further layer once it has this many blocks: 4 MiB of data.
const SOUGHT_MAX: usize = 1024;
/// The most blocks in [`JournalSearch::missing`].
const MISSING_MAX: usize = 16_384;
/// How often a search reads the newest frames again, because the layer of a block that it has found was written meanwhile.
const ROUNDS_MAX: u8 = 8;
/// The pause after a search is so many times as long as the search, and at least [`PAUSE_MS`].
const PAUSE_FACTOR: u64 = 4;
const PAUSE_MS: u64 = 1000;

/// It changes with the applied content of a layer.
type Stamp = Option<(Version, u64)>;

fn stamp(state: &State, layer: LayerKey) -> Stamp {
    state.table.get(&layer).map(|layer| (layer.version, layer.base))
}

/// A pass over the ring.
struct Scan {
    trail: Trail,
    /// It reads up to here. All entries that the layers had applied at their stamps lie before.
    end: u64,
    stamps: BTreeMap<LayerKey, Stamp>,
    rounds: u8,
    /// A read has failed, so pages before this position are read one by one.
    singly_before: u64,
    /// A page could not be read. That may pass, so another search may find more.
    has_gaps: bool,
}

impl Scan {
    fn begin_round(&mut self, state: &State, sought: &BTreeSet<Sought>) {
        self.end = state.log.journal().durable();
        self.stamps = sought.iter().map(|one| (one.layer, stamp(state, one.layer))).collect();
        self.rounds += 1;
    }

    /// The offset and the length of the next read.
    fn next_read(&self, state: &State) -> (u64, u64) {
        let position = self.trail.position();
        let most = if position < self.singly_before { PAGE } else { CHUNK_BYTES as u64 };
        state.super_block.geometry.ring_pieces(position, most.min(self.end - position))[0]
    }
}

#[derive(Default)]
pub(crate) struct JournalSearch {
    asked: BTreeMap<LayerKey, BlockMap>,
    /// The blocks of the present search.
    sought: BTreeSet<Sought>,
    scan: Option<Box<Scan>>,
    is_reading: bool,
    /// Blocks that the journal did not have. It cannot get them later, except by a write that makes them good.
    missing: BTreeSet<Sought>,
    began: Nanos,
    paused_until: Nanos,
}

impl JournalSearch {
    pub(crate) fn ask(&mut self, state: &State, layer: LayerKey, block: u16) {
        let has_room = self.asked.len() < ASKED_LAYERS_MAX || self.asked.contains_key(&layer);
        if has_room && state.options.searches_journal && !mutants::is_on(Mutant::SkipJournalSearch) {
            self.asked.entry(layer).or_insert(BlockMap::EMPTY).insert(block);
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_reading || !self.asked.is_empty() || !self.sought.is_empty()
    }

    pub(crate) fn advance(&mut self, state: &mut State, out: &mut Vec<Action>) {
        if self.is_reading || !self.is_busy() || state.time() < self.paused_until {
            return;
        }
        if self.scan.is_none() && self.sought.len() < SOUGHT_MAX && !self.asked.is_empty() {
            return self.read_asked(state);
        }
        let scan = self.scan.get_or_insert_with(|| {
            self.began = state.time();
            let oldest = state.log.journal().head().saturating_sub(state.log.journal().ring_bytes());
            let trail = Trail::new(state.super_block.salt, oldest, &self.sought);
            let mut scan =
                Scan { trail, end: 0, stamps: BTreeMap::new(), rounds: 0, singly_before: 0, has_gaps: false };
            scan.begin_round(state, &self.sought);
            Box::new(scan)
        });
        if scan.trail.position() >= scan.end {
            return self.end_round(state);
        }
        let (offset, length) = scan.next_read(state);
        self.is_reading = true;
        let op = DiskOp::Read { offset, length: length as u32 };
        state.operations.submit(Operation::JournalSearch, IoClass::Background, op, out);
    }

    fn read_asked(&mut self, state: &mut State) {
        let Some((layer, asked)) = self.asked.pop_first() else { return };
        let ends = asked.iter().next().zip(asked.iter().last());
        if let Some(blocks) = ends.and_then(|(first, last)| BlockRange::new(first, last + 1 - first)) {
            self.is_reading = true;
            state.hand_on(OwnRead::Sought { layer, blocks }.into());
        }
    }

    pub(crate) fn sought_read(&mut self, layer: LayerKey, pieces: &[Piece]) {
        self.is_reading = false;
        let bad = bad_blocks(pieces).map(|(block, checksum)| Sought { layer, block, checksum });
        self.sought.extend(bad.filter(|one| !self.missing.contains(one)));
    }

    pub(crate) fn journal_read(&mut self, state: &State, result: Result<Bytes, DiskError>) {
        self.is_reading = false;
        let scan = self.scan.as_mut().expect("a search waits for its read");
        let (_, length) = scan.next_read(state);
        match result {
            Ok(bytes) if bytes.len() as u64 == length => scan.trail.follow(&bytes),
            _ if length > PAGE => scan.singly_before = scan.trail.position() + length,
            _ => {
                scan.has_gaps = true;
                scan.trail.follow_unreadable_page();
            }
        }
    }

    /// Repairs what was found, unless its layer has changed since the round began: a newer write may lie behind the round's end.
    fn end_round(&mut self, state: &mut State) {
        let Some(mut scan) = self.scan.take() else { return };
        if self.missing.len() > MISSING_MAX {
            self.missing.clear();
        }
        for one in std::mem::take(&mut self.sought) {
            let Sought { layer, block, checksum } = one;
            let Some(now @ (applied, _)) = stamp(state, layer) else { continue };
            match scan.trail.data_of(one) {
                None if scan.has_gaps => {}
                None => _ = self.missing.insert(one),
                Some(_) if scan.stamps[&layer] != Some(now) => _ = self.sought.insert(one),
                Some((version, data)) if version <= applied => {
                    state.hand_on(Due::FoundInJournal(Box::new(GoodBlock { layer, block, checksum, data })));
                }
                // The entry is not applied, so the block is about to be written anyway.
                Some(_) => {}
            }
        }
        if !self.sought.is_empty() && scan.rounds < ROUNDS_MAX {
            scan.begin_round(state, &self.sought);
            self.scan = Some(scan);
            return;
        }
        std::mem::take(&mut self.sought).into_iter().for_each(|one| self.ask(state, one.layer, one.block));
        self.paused_until = state.time().plus_ms(PAUSE_MS.max(PAUSE_FACTOR * state.time().ms_since(self.began)));
    }
}
