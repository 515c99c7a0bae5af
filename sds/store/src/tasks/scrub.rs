//! The scrub: everything is read again, slowly, so that damage is found while there is a good copy to repair it from.
//!
//! One pass takes super blocks, both locations of the directory and of every page (the older ones too: they are the
//! next to be written, and a sector that cannot be read is better known before), all units of all layers, and last the
//! frames of the journal that are still needed. One read at a time, spread evenly over [`Options::scrub_period_ms`].
//! Where a pass stands is in the super block, so that a restart goes on there.
//!
//! After a repair the scrub is *urgent*, also if it is switched off: it goes on at a fixed rate until it has read everything without
//! another repair (I63).
//!
//! What is found: a bad block is named in [`Action::BadBlock`], and whoever has another copy repairs it; metadata is
//! written again by the next checkpoint, at the other location; of a bad frame all that still hangs on it is applied,
//! or written again at the head, and the tail passes it.
//!
//! Always true: nothing is checked that changed between the read and its end; a scrub writes nothing itself. A read that fails counts
//! only if the device has passed a probe and the read fails again, so an unplugged disk has no damage.
//!
//! [`Options::scrub_period_ms`]: crate::store::Options::scrub_period_ms

use std::collections::VecDeque;

use bytes::Bytes;
use mdm_api::epoch::Nanos;
use sds_api::block::{AU_BLOCKS, AU_BYTES, BLOCK_BYTES, BlockRange, CHUNK_AUS, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::lost::MARK;

use crate::action::{Action, Damage};
use crate::census::Census;
use crate::change_log::block::LogBlock;
use crate::damage::RepairHistory;
use crate::io::{DiskError, DiskOp, IoClass};
use crate::journal::record::NO_AU;
use crate::journal::{Mark, scan};
use crate::layout::{PAGE, PAGES_PER_DIRECTORY, SUPER_COPIES};
use crate::limits::{URGENT_SCRUB_RATE, URGENT_SCRUB_RATE_SLOW};
use crate::meta::page::{Kind, LocationRef, is_current};
use crate::pack::sizes;
use crate::state::State;
use crate::state::due::{Due, OwnRead};
use crate::state::operations::Operation;
use crate::state::work::IsBeingWritten;
use crate::superblock::{Copy, SuperBlock};
use crate::table::PER_PAGE;
use crate::table::pages::{PagePin, Waiter};

/// Places without anything to read that are passed in one go.
const PASSED_AT_ONCE: usize = 256;
/// Milliseconds that a scrub may be behind its time and catch up: more would be a burst after a pause.
const CATCH_UP_MS: u64 = 1000;
/// Times that a unit is read again because it changed meanwhile. What is written that often has been checked.
const TRIES_MAX: u8 = 3;
/// An urgent scrub has a checkpoint save its place this often, because an idle device makes none.
const SAVED_EVERY_MS: u64 = 60_000;

/// What is checked next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Super(usize),
    Root(u8),
    Directory(u64, u8),
    Page(u32, u8),
    /// The checksums of a page's layers.
    Checksums(u32),
    Unit(u32, usize),
    /// The same part of the chunk in the layer's pack, or in shared units.
    Segment(u32, usize),
    /// A copy of a block of the change log, and where the log ended when the pass came to it.
    Changes {
        position: u64,
        copy: u8,
        end: u64,
    },
    /// The first frame from a position on, up to where the journal ended when the pass came to it.
    Frame(u64, u64),
}

impl Place {
    fn is_behind_pages(self) -> bool {
        matches!(self, Self::Changes { .. } | Self::Frame(..))
    }

    fn is_metadata(self) -> bool {
        matches!(self, Self::Super(_) | Self::Root(_) | Self::Directory(..) | Self::Page(..))
    }
}

/// What is being read.
enum Step {
    /// A super block, as of this sequence.
    Super(u64),
    /// The metadata at the place of the pass, as it was referred to.
    Meta(LocationRef),
    Checksums,
    /// A super block, to see whether the device responds at all.
    Probe,
    Unit(Unit),
    Segment,
    Changes,
    Frame {
        mark: Mark,
        end: u64,
        pieces: Vec<Option<Result<Bytes, DiskError>>>,
    },
}

/// Adjacent units of a layer, from its unit `au` on.
struct Unit {
    key: LayerKey,
    slot: u32,
    au: usize,
    unit: u32,
    last_au: usize,
    changes: u32,
    reading: BlockRange,
    left: VecDeque<BlockRange>,
    tries: u8,
}

/// Where the scrub of a device stands.
pub(crate) struct Scrub {
    place: Place,
    /// Where the pass goes on behind the directory: a pass before the last restart came so far.
    resumes_at: u32,
    due: Nanos,
    /// The time of the next read if the scrub is urgent.
    urgent_due: Nanos,
    /// Bytes a second.
    urgent_rate: u64,
    saved_at: Nanos,
    step: Option<Step>,
    /// A read at this place has failed, and the device was probed.
    is_probed: bool,
    /// The page whose checksums are kept in memory meanwhile.
    pinned: Option<PagePin>,
}

impl Scrub {
    /// Goes on at a page.
    pub(crate) fn from(page: u32) -> Self {
        Self {
            place: Place::Super(0),
            resumes_at: page,
            due: Nanos(0),
            urgent_due: Nanos(0),
            urgent_rate: URGENT_SCRUB_RATE,
            saved_at: Nanos(0),
            step: None,
            is_probed: false,
            pinned: None,
        }
    }

    pub(crate) fn set_slow_disk(&mut self, is_slow: bool) {
        self.urgent_rate = if is_slow { URGENT_SCRUB_RATE_SLOW } else { URGENT_SCRUB_RATE };
    }

    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn count(&self, census: &mut Census) {
        census.pins.extend(self.pinned.as_ref().map(PagePin::page));
    }

    /// The device has passed a probe.
    pub(crate) fn probe_passed(&mut self) {
        self.step.take_if(|step| matches!(step, Step::Probe));
    }

    /// The page that it has come to.
    fn page(&self) -> u32 {
        match self.place {
            Place::Super(_) | Place::Root(_) | Place::Directory(..) => self.resumes_at,
            Place::Page(page, _) | Place::Checksums(page) => page,
            Place::Unit(slot, _) | Place::Segment(slot, _) => slot / PER_PAGE,
            Place::Changes { .. } | Place::Frame(..) => 0,
        }
    }

    /// Goes on with the scrub, if it is time.
    pub(crate) fn scrub(&mut self, state: &mut State, out: &mut Vec<Action>) {
        // Until the system has accepted the device, no replica would hear of a bad block.
        if state.log.journal().is_held() {
            return;
        }
        let period_ms = state.options.scrub_period_ms;
        let is_urgent = state.super_block.damage.repairs.wants_scrub();
        let is_due = period_ms > 0 && state.time() >= self.due || is_urgent && state.time() >= self.urgent_due;
        if self.step.is_some() || is_urgent && !self.goes_on_urgently(state) || !is_due {
            return;
        }
        for _ in 0..PASSED_AT_ONCE {
            if self.place.is_metadata() && state.table.is_checkpointing() {
                return; // what it is about to write says nothing until it has
            }
            let bytes = self.begin_place(state, out);
            if bytes > 0 {
                let earliest = Nanos(state.time().0.saturating_sub(CATCH_UP_MS * 1_000_000));
                let period_ns = u128::from(period_ms) * 1_000_000;
                let share_ns = u128::from(bytes) * period_ns / u128::from(bytes_of_a_pass(state));
                // What an urgent scrub reads ahead of its time does not delay the regular one.
                let from = self.due.clamp(earliest, state.time());
                self.due = Nanos(from.0.saturating_add(share_ns as u64));
                let urgent_from = self.urgent_due.clamp(earliest, state.time());
                self.urgent_due = Nanos(urgent_from.0 + bytes * 1_000_000_000 / self.urgent_rate);
                state.counters.scrubbed_bytes += bytes;
                return;
            }
            self.next_place(state);
            if self.place == Place::Super(0) {
                return; // a pass has ended
            }
        }
    }

    /// False once an urgent scrub has read everything. It ends when its last findings have had the time to be repaired.
    fn goes_on_urgently(&mut self, state: &mut State) -> bool {
        if !state.super_block.damage.repairs.has_read_all(1, self.page()) {
            if state.time().ms_since(self.saved_at) >= SAVED_EVERY_MS {
                self.saved_at = state.time();
                state.demand.note_news();
            }
            return true;
        }
        if !state.may_await_repairs() {
            let is_last = state.options.scrub_period_ms == 0;
            state.change_repair_history(|history| history.end_scrub(is_last));
        }
        false
    }

    fn next_place(&mut self, state: &mut State) {
        let before = self.place;
        self.move_on(state);
        state.super_block.scrub_page = self.page();
        let repairs = &mut state.super_block.damage.repairs;
        if self.place.is_behind_pages() && !before.is_behind_pages() {
            repairs.note_lap();
        }
        if !repairs.wants_scrub() && repairs.has_read_all(2, self.page()) {
            state.change_repair_history(|history| *history = RepairHistory::default());
        }
    }

    fn move_on(&mut self, state: &mut State) {
        let pages = state.table.meta().page_count() as u32;
        let directories = u64::from(pages).div_ceil(PAGES_PER_DIRECTORY);
        let page_or_end = |page: u32, state: &State| {
            if page < pages {
                Place::Page(page, 0)
            } else {
                changes_from(state, 0, state.table.change_log().durable().head)
            }
        };
        let resumes_at = self.resumes_at;
        self.is_probed = false;
        self.place = match self.place {
            Place::Super(copy) if copy + 1 < SUPER_COPIES => Place::Super(copy + 1),
            Place::Super(_) => Place::Root(0),
            Place::Root(0) => Place::Root(1),
            Place::Root(_) if directories > 0 => Place::Directory(0, 0),
            Place::Directory(block, 0) => Place::Directory(block, 1),
            Place::Directory(block, _) if block + 1 < directories => Place::Directory(block + 1, 0),
            Place::Root(_) | Place::Directory(..) => page_or_end(resumes_at, state),
            Place::Page(page, 0) => Place::Page(page, 1),
            Place::Page(page, _) => Place::Checksums(page),
            Place::Checksums(page) if self.pinned.is_none() => page_or_end(page + 1, state), // It has no layers.
            Place::Checksums(page) => Place::Unit(page * PER_PAGE, 0),
            Place::Unit(slot, au)
                if state.table.at(slot).is_some_and(|layer| layer.pack().is_some() || !layer.loose().is_empty()) =>
            {
                Place::Segment(slot, au)
            }
            Place::Unit(slot, au) | Place::Segment(slot, au) if au + 1 < CHUNK_AUS => Place::Unit(slot, au + 1),
            Place::Unit(slot, _) | Place::Segment(slot, _) if (slot + 1) % PER_PAGE != 0 => Place::Unit(slot + 1, 0),
            Place::Unit(slot, _) | Place::Segment(slot, _) => {
                self.release_checksums(state);
                page_or_end(slot / PER_PAGE + 1, state)
            }
            Place::Changes { position, copy: 0, end } => Place::Changes { position, copy: 1, end },
            Place::Changes { position, end, .. } => changes_from(state, position + 1, end),
            Place::Frame(lsn, until) => match frame_from(state, lsn, until) {
                Some((_, end)) => Place::Frame(end, until),
                None => {
                    state.counters.scrubs += 1;
                    self.resumes_at = 0;
                    Place::Super(0)
                }
            },
        };
    }

    fn check_changes(&self, state: &mut State, result: &Result<Bytes, DiskError>, out: &mut Vec<Action>) {
        let Place::Changes { position, .. } = self.place else {
            unreachable!("the scrub stays at a place until it is read")
        };
        let is_whole =
            result.as_ref().is_ok_and(|bytes| LogBlock::decode(bytes, state.super_block.salt, position).is_some());
        if !is_whole && position >= state.table.change_log().durable().tail {
            state.table.note_log_damage(position);
            damaged(state, Damage::Metadata, out);
        }
    }

    fn release_checksums(&mut self, state: &mut State) {
        if let Some(pin) = self.pinned.take() {
            state.table.unpin(pin);
        }
    }

    /// Reads what there is at the place: so many bytes.
    fn begin_place(&mut self, state: &mut State, out: &mut Vec<Action>) -> u64 {
        let geometry = state.super_block.geometry;
        let place = self.place;
        match place {
            Place::Super(_) if state.demand.growth().is_some() => 0, // the last one is moving
            Place::Super(copy) => {
                let step = Step::Super(state.super_block.sequence);
                self.read_for_scrub(state, step, &[(geometry.super_offsets[copy], PAGE)], out)
            }
            Place::Root(_) | Place::Directory(..) | Place::Page(..) => {
                let (reference, offset, length) = location_of(state, place);
                if reference.generation == 0 {
                    return 0; // never written
                }
                self.read_for_scrub(state, Step::Meta(reference), &[(offset, length)], out)
            }
            Place::Checksums(page) => self.begin_checksums_of(state, page, out),
            Place::Unit(slot, au) => self.begin_unit(state, slot, au, 0, out),
            Place::Segment(slot, au) => self.begin_segment(state, slot, au),
            Place::Changes { position, copy, .. } => {
                let offset = state.table.change_log().durable().offset(&geometry, position, copy);
                self.read_for_scrub(state, Step::Changes, &[(offset, PAGE)], out)
            }
            Place::Frame(lsn, until) => match frame_from(state, lsn, until) {
                Some((mark, end)) => {
                    let pieces = geometry.ring_pieces(mark.lsn, end - mark.lsn);
                    let pieces: Vec<(u64, u64)> = pieces.into_iter().filter(|(_, length)| *length > 0).collect();
                    let none = pieces.iter().map(|_| None).collect();
                    self.read_for_scrub(state, Step::Frame { mark, end, pieces: none }, &pieces, out)
                }
                None => 0,
            },
        }
    }

    fn read_for_scrub(&mut self, state: &mut State, step: Step, reads: &[(u64, u64)], out: &mut Vec<Action>) -> u64 {
        self.step = Some(step);
        for (piece, (offset, length)) in reads.iter().enumerate() {
            let op = DiskOp::Read { offset: *offset, length: *length as u32 };
            state.operations.submit(Operation::Scrub(piece), IoClass::Background, op, out);
        }
        reads.iter().map(|(_, length)| length).sum()
    }

    fn begin_checksums_of(&mut self, state: &mut State, page: u32, out: &mut Vec<Action>) -> u64 {
        let holds_any = (page * PER_PAGE..(page + 1) * PER_PAGE).any(|slot| state.table.at(slot).is_some());
        if !holds_any {
            return 0;
        }
        assert!(self.pinned.replace(state.table.pin(page)).is_none(), "the scrub pins one page at a time");
        if state.table.is_page_here(page) {
            return 0;
        }
        self.step = Some(Step::Checksums);
        state.fetch_page(page, Waiter::Scrub, IoClass::Background, out);
        PAGE
    }

    /// The checksums that were asked for are in memory.
    pub(crate) fn scrub_page_here(&mut self, state: &mut State, out: &mut Vec<Action>) {
        self.step = None;
        self.next_place(state);
        self.scrub(state, out);
    }

    fn begin_unit(&mut self, state: &mut State, slot: u32, au: usize, tries: u8, out: &mut Vec<Action>) -> u64 {
        let Some(layer) = state.table.at(slot).filter(|layer| layer.recorded) else { return 0 };
        let (unit, first) = (layer.aus[au], au as u16 * AU_BLOCKS);
        let plain = layer.plain();
        // In a layer with a pack, the pass goes unit by unit.
        let is_adjacent = |next: &usize| {
            layer.pack().is_none()
                && layer.aus[*next] != NO_AU
                && layer.aus[*next] == layer.aus[next - 1].wrapping_add(1)
        };
        let last_au = (au + 1..CHUNK_AUS).take_while(is_adjacent).last().unwrap_or(au);
        let mut present = (first..(last_au as u16 + 1) * AU_BLOCKS).filter(|block| plain.contains(*block));
        let (Some(from), true) = (present.next(), unit != NO_AU) else { return 0 };
        let to = present.next_back().unwrap_or(from);
        let Some(reading) = BlockRange::new(from, to - from + 1) else { return 0 };
        let (key, changes, left) = (layer.key, layer.changes, VecDeque::new());
        self.read_unit(state, Unit { key, slot, au, unit, last_au, changes, reading, left, tries }, out)
    }

    fn begin_segment(&mut self, state: &mut State, slot: u32, au: usize) -> u64 {
        let Some(layer) = state.table.at(slot) else { return 0 };
        let pages = match layer.pack().filter(|pack| pack.cold.touches_au(au)) {
            Some(pack) => pack.sizes.pages(sizes::of_segment(au)).len().max(1),
            None if layer.aus[au] == NO_AU => layer.present.in_segment(au).count().into(),
            None => 0,
        };
        let Some(blocks) = BlockRange::new(au as u16 * AU_BLOCKS, AU_BLOCKS).filter(|_| pages > 0) else { return 0 };
        let key = layer.key;
        let bytes = pages as u64 * PAGE;
        self.step = Some(Step::Segment);
        state.hand_on(OwnRead::Scrub { layer: key, blocks }.into());
        bytes
    }

    pub(crate) fn segment_scrubbed(&mut self, state: &mut State) {
        self.step = None;
        self.next_place(state);
    }

    fn read_unit(&mut self, state: &mut State, unit: Unit, out: &mut Vec<Action>) -> u64 {
        let within_run = u32::from(unit.reading.first() / AU_BLOCKS) - unit.au as u32;
        let offset = state.super_block.geometry.au_block(unit.unit + within_run, unit.reading.first() % AU_BLOCKS);
        let length = unit.reading.bytes() as u64;
        self.read_for_scrub(state, Step::Unit(unit), &[(offset, length)], out)
    }

    pub(crate) fn scrub_read(
        &mut self,
        state: &mut State,
        piece: usize,
        result: Result<Bytes, DiskError>,
        is_being_written: IsBeingWritten<'_>,
        out: &mut Vec<Action>,
    ) {
        match self.step.take() {
            None | Some(Step::Checksums | Step::Probe | Step::Segment) => {}
            Some(Step::Super(_) | Step::Meta(_) | Step::Changes | Step::Unit(_))
                if result.is_err() && !self.is_probed =>
            {
                return self.probe_for_scrub(state);
            }
            Some(Step::Super(sequence)) => check_super(state, sequence, &result, out),
            Some(Step::Meta(reference)) => self.check_location(state, reference, &result, out),
            Some(Step::Changes) => self.check_changes(state, &result, out),
            Some(Step::Unit(unit)) => {
                if self.check_unit(state, unit, result, is_being_written, out) {
                    return;
                }
            }
            Some(Step::Frame { mark, end, mut pieces }) => {
                pieces[piece] = Some(result);
                if pieces.iter().any(Option::is_none) {
                    self.step = Some(Step::Frame { mark, end, pieces });
                    return;
                }
                if pieces.iter().flatten().any(Result::is_err) && !self.is_probed {
                    return self.probe_for_scrub(state);
                }
                check_frame(state, mark, end, pieces, out);
            }
        }
        self.next_place(state);
    }

    /// The place is read again if the device passes.
    fn probe_for_scrub(&mut self, state: &mut State) {
        (self.step, self.is_probed) = (Some(Step::Probe), true);
        state.hand_on(Due::Probe);
    }

    fn check_location(
        &self,
        state: &mut State,
        reference: LocationRef,
        result: &Result<Bytes, DiskError>,
        out: &mut Vec<Action>,
    ) {
        let place = self.place;
        if location_of(state, place).0 != reference {
            return; // written anew meanwhile
        }
        let (kind, index, location) = match place {
            Place::Root(location) => (Kind::Root, 0, location),
            Place::Directory(block, location) => (Kind::Directory, block, location),
            Place::Page(page, location) => (Kind::Page, u64::from(page), location),
            _ => return,
        };
        let salt = state.super_block.salt;
        // The other location may hold anything that can be read: what was never written, or what a power cut left of a
        // write.
        let is_good =
            |bytes: &Bytes| location != reference.location || is_current(bytes, kind, salt, index, &reference);
        if result.as_ref().is_ok_and(is_good) {
            return;
        }
        // The page that is written again takes what refers to it along.
        let page = match place {
            Place::Page(page, _) => page,
            Place::Directory(block, _) => (block * PAGES_PER_DIRECTORY) as u32,
            _ => 0,
        };
        state.table.touch_page(page);
        damaged(state, Damage::Metadata, out);
    }

    /// True if more of the unit is being read.
    fn check_unit(
        &mut self,
        state: &mut State,
        mut unit: Unit,
        result: Result<Bytes, DiskError>,
        is_being_written: IsBeingWritten<'_>,
        out: &mut Vec<Action>,
    ) -> bool {
        // A merge may have overwritten blocks of a layer that is leaving.
        let Some(layer) = state.table.at(unit.slot).filter(|layer| layer.key == unit.key && !state.is_leaving(layer))
        else {
            return false;
        };
        let (pg, present) = (layer.pg(), layer.plain());
        // A process before this one may have written in place what this one has yet to apply.
        let mut pending = BlockMap::EMPTY;
        layer.pending().for_each(|entry| pending.insert_range(entry.blocks));
        let has_changed = layer.changes != unit.changes || layer.aus[unit.au] != unit.unit;
        let again = |scrub: &mut Self, state: &mut State, out: &mut Vec<Action>| {
            unit.tries < TRIES_MAX && scrub.begin_unit(state, unit.slot, unit.au, unit.tries + 1, out) > 0
        };
        if has_changed {
            return again(self, state, out);
        }
        let (Some(checksums), lost) = (state.table.checksums().get(unit.slot), state.table.checksums().lost(unit.slot))
        else {
            return false;
        };
        let is_good = |block: u16, bytes: &Bytes| {
            let at = usize::from(block - unit.reading.first()) * BLOCK_BYTES;
            bytes.get(at..at + BLOCK_BYTES).is_some_and(|found| crc32c(found) == checksums[usize::from(block)])
        };
        let is_in_place = |block: &u16| {
            present.contains(*block)
                && !pending.contains(*block)
                && state.table.repaired(unit.slot, *block, None).is_none()
        };
        let read = unit.reading.iter().filter(is_in_place);
        let bad: Vec<u16> = match &result {
            Ok(bytes) => read.filter(|block| lost.contains(*block) || !is_good(*block, bytes)).collect(),
            Err(DiskError::Io) if unit.reading.count() == 1 => read.collect(),
            Err(DiskError::Io) => {
                unit.left = read.filter_map(|block| BlockRange::new(block, 1)).collect();
                Vec::new()
            }
            // An error of the whole device is handled elsewhere.
            Err(_) => Vec::new(),
        };
        if !bad.is_empty() && is_being_written(state, unit.key, &bad.iter().copied().collect()) {
            return again(self, state, out);
        }
        for block in bad {
            let at = usize::from(block - unit.reading.first()) * BLOCK_BYTES;
            if result.as_ref().is_ok_and(|bytes| bytes.get(at..at + BLOCK_BYTES) == Some(&MARK)) {
                state.findings.account_for(unit.key, block);
            }
            state.counters.bad_blocks += 1;
            state.note_bad_block(unit.key, block);
            state.await_repair();
            out.push(Action::BadBlock { pg, layer: unit.key, block });
        }
        if let Some(next) = unit.left.pop_front() {
            unit.reading = next;
            self.read_unit(state, unit, out);
            return true;
        }
        self.place = Place::Unit(unit.slot, unit.last_au);
        false
    }
}

/// Bytes that a pass reads, as things are now.
fn bytes_of_a_pass(state: &State) -> u64 {
    let units = state.space.units().total() - state.space.units().available().min(state.space.units().total());
    let pages = state.table.meta().page_count() as u64;
    let metadata = 2 * PAGE * (pages + pages.div_ceil(PAGES_PER_DIRECTORY)) + 2 * state.super_block.geometry.root_bytes;
    let log = state.table.change_log().durable();
    units * AU_BYTES as u64
        + metadata
        + 2 * PAGE * (log.head - log.tail)
        + state.log.journal().used()
        + SUPER_COPIES as u64 * PAGE
}

fn changes_from(state: &State, position: u64, end: u64) -> Place {
    let position = position.max(state.table.change_log().durable().tail);
    if position < end {
        Place::Changes { position, copy: 0, end }
    } else {
        Place::Frame(state.log.journal().tail(), state.log.journal().durable())
    }
}

fn frame_from(state: &State, lsn: u64, until: u64) -> Option<(Mark, u64)> {
    state.log.journal().frame_from(lsn).filter(|(_, end)| *end <= until)
}

/// What refers to a location of metadata, where it lies and how long it is.
fn location_of(state: &State, place: Place) -> (LocationRef, u64, u64) {
    let geometry = &state.super_block.geometry;
    match place {
        Place::Root(location) => {
            let root = &state.super_block.checkpoint;
            let reference =
                LocationRef { generation: root.generation, crc: root.root_crc, location: root.root_location };
            (reference, geometry.root_location(location), geometry.root_bytes)
        }
        Place::Directory(block, location) => {
            (state.table.meta().directory(block as usize), geometry.directory_location(block, location), PAGE)
        }
        Place::Page(page, location) => {
            (state.table.meta().page(page), geometry.page_location(u64::from(page), location), PAGE)
        }
        _ => unreachable!("only metadata has homes"),
    }
}

fn check_super(state: &mut State, sequence: u64, result: &Result<Bytes, DiskError>, out: &mut Vec<Action>) {
    if state.table.is_checkpointing() || state.super_block.sequence != sequence {
        return;
    }
    let is_good = |bytes: &Bytes| matches!(SuperBlock::decode(bytes), Copy::Good(found) if found.sequence == sequence);
    if !result.as_ref().is_ok_and(is_good) {
        damaged(state, Damage::SuperBlock, out);
    }
}

fn damaged(state: &mut State, damage: Damage, out: &mut Vec<Action>) {
    state.counters.damages += 1;
    state.demand.note_damaged_metadata();
    state.table.distrust_roots();
    out.push(Action::Damaged { damage });
}

fn check_frame(
    state: &mut State,
    mark: Mark,
    end: u64,
    pieces: Vec<Option<Result<Bytes, DiskError>>>,
    out: &mut Vec<Action>,
) {
    if state.log.journal().tail() > mark.lsn {
        return; // its place may be another's by now
    }
    let pieces: Option<Vec<Bytes>> = pieces.into_iter().map(|piece| piece.and_then(Result::ok)).collect();
    let whole = pieces.map(|pieces| match <[Bytes; 1]>::try_from(pieces) {
        Ok([only]) => only,
        Err(pieces) => Bytes::from(pieces.concat()),
    });
    if !whole.is_some_and(|whole| scan::is_as_written(state.super_block.salt, &mark, end, &whole)) {
        state.demand.note_rotten_frame(end);
        state.counters.damages += 1;
        out.push(Action::Damaged { damage: Damage::Journal });
    }
}
