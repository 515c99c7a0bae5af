//! The opening of a device: from bytes to a running store, or to the reason why not.
//!
//! ```text
//! super blocks 0, 3 (else a search for 1) -> 1, 2 -> root -> directory -> pages -> ring, once around
//!   -> last frames again -> flush -> unreadable blocks again -> super blocks 0, 1 -> 2, 3 -> Opened
//! ```
//!
//! Nothing is written before everything was read. The super block gets a higher open count, and records what was found wrong, so
//! that a restart does not forget it.
//!
//! After a failed write or flush, a cache may return data that it will never write to the medium. A new flush does not help. So the
//! frames that were not known to be durable are written again. All other unflushed data is written again by the replay.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use mdm_api::ids::{DeviceId, DeviceIncarnation, SystemId};
use mdm_api::mutants::{self, Mutant};

use crate::error::OpenError;
use crate::io::{DiskDone, DiskError, DiskOp, DiskRequest, IoClass, OpId};
use crate::journal::scan::{EndVerdict, Scanned, Scanner};
use crate::layout::{
    Geometry, PAGE, PAGES_PER_DIRECTORY, RECORDS_PER_PAGE, SUPER_AREA_BYTES, SUPER_COPIES, default_journal_bytes,
    last_super_offset,
};
use crate::limits::{JOURNAL_BYTES_MAX, JOURNAL_BYTES_MIN, OPEN_READ_BYTES, OPEN_READS, READ_TRIES};
use crate::meta::page::{Kind, LocationRef, decode_page, decode_refs, is_current};
use crate::mutants::StoreMutant;
use crate::recovered::{Recovered, Suspicion, Verdict};
use crate::replay::Replay;
use crate::store::{Options, Store};
use crate::superblock::{Copy, FORMAT_VERSION, SUPER_MAGIC, SuperBlock, quorum};

/// What the opener is told about the device.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenParameters {
    /// Bytes of the device as it is now.
    pub size_bytes: u64,
    /// Whose it must be; none: anybody's.
    pub system: Option<SystemId>,
    /// Which it must be.
    pub device: Option<DeviceId>,
    /// Which life of it.
    pub incarnation: Option<DeviceIncarnation>,
    /// How the store is to run.
    pub options: Options,
}

/// An open device.
pub struct Opened {
    pub store: Store,
    /// What it knows.
    pub recovered: Recovered,
}

/// Pieces of a wanted range, in order; `None` where the device could not deliver.
type Parts = Vec<(u64, Option<Bytes>)>;

/// Reads ranges, several at a time, and hands them over in order. A range that fails is read again block by block, and a
/// block a few times: one that fails for good makes the copy suspect, and that may be the only one.
#[derive(Default)]
struct Reader {
    wanted: VecDeque<(u64, u64)>,
    slots: VecDeque<Slot>,
    first_slot: u64,
    in_flight: BTreeMap<OpId, (u64, usize, u32)>,
    next_op: u64,
    /// The first and the last block that could not be read.
    unreadable: Option<[u64; 2]>,
}

struct Slot {
    offset: u64,
    parts: Vec<(u64, Option<Result<Bytes, DiskError>>)>,
}

impl Reader {
    fn want(&mut self, offset: u64, length: u64) {
        let mut at = 0;
        while at < length {
            let piece = OPEN_READ_BYTES.min(length - at);
            self.wanted.push_back((offset + at, piece));
            at += piece;
        }
    }

    fn pump(&mut self, out: &mut Vec<DiskRequest>) {
        while self.in_flight.len() < OPEN_READS
            && let Some((offset, length)) = self.wanted.pop_front()
        {
            let slot = self.first_slot + self.slots.len() as u64;
            self.slots.push_back(Slot { offset, parts: vec![(length, None)] });
            self.send((slot, 0, 1), offset, length, out);
        }
    }

    /// `place`: which slot, which of its parts, and for the how manieth time.
    fn send(&mut self, place: (u64, usize, u32), offset: u64, length: u64, out: &mut Vec<DiskRequest>) {
        let id = OpId(self.next_op);
        self.next_op += 1;
        self.in_flight.insert(id, place);
        let op = DiskOp::Read { offset, length: length as u32 };
        out.push(DiskRequest { id, class: IoClass::Foreground, op });
    }

    fn done(&mut self, done: DiskDone, out: &mut Vec<DiskRequest>) {
        let Some((number, part, tries)) = self.in_flight.remove(&done.id) else { return };
        let slot = &mut self.slots[(number - self.first_slot) as usize];
        let length = slot.parts[part].0;
        let result = done.result.and_then(|b| if b.len() as u64 == length { Ok(b) } else { Err(DiskError::Io) });
        if result.is_err() && length > PAGE {
            let (offset, count) = (slot.offset, length / PAGE);
            slot.parts = (0..count).map(|_| (PAGE, None)).collect();
            for index in 0..count {
                self.send((number, index as usize, 1), offset + index * PAGE, PAGE, out);
            }
            return;
        }
        if result.is_err() {
            let offset = slot.offset + part as u64 * PAGE;
            if tries < READ_TRIES {
                self.send((number, part, tries + 1), offset, length, out);
                return;
            }
            self.unreadable.get_or_insert([offset; 2])[1] = offset;
        }
        slot.parts[part].1 = Some(result);
        self.pump(out);
    }

    fn next(&mut self) -> Option<(u64, Parts)> {
        if !self.slots.front()?.parts.iter().all(|(_, result)| result.is_some()) {
            return None;
        }
        let slot = self.slots.pop_front()?;
        self.first_slot += 1;
        let parts = slot.parts.into_iter().map(|(length, result)| (length, result.and_then(Result::ok)));
        Some((slot.offset, parts.collect()))
    }

    /// Nothing more is wanted; what is on its way still comes.
    fn forget_wanted(&mut self) {
        self.wanted.clear();
    }

    fn is_done(&self) -> bool {
        self.wanted.is_empty() && self.slots.is_empty()
    }
}

/// A block of a range that was read.
fn block_at(start: u64, parts: &Parts, offset: u64, length: u64) -> Option<Bytes> {
    let mut at = start;
    for (part, bytes) in parts {
        if offset >= at && offset + length <= at + part {
            let from = (offset - at) as usize;
            return bytes.as_ref().map(|bytes| bytes.slice(from..from + length as usize));
        }
        at += part;
    }
    None
}

enum Phase {
    OuterSupers,
    Search,
    /// By the geometry of one that was good; reading that one a second time may fail.
    InnerSupers(Geometry),
    Root(Gathered),
    Directory,
    Pages,
    Ring(Box<Scanner>),
    /// The last frames of the journal.
    Rewrite,
    /// What was read may be in the device's cache only: a process that was killed has not made it durable.
    Flush,
    /// The device works now. If a block that was unreadable can be read, the error has passed and must not count as damage.
    Recheck,
    WriteFirst,
    WriteSecond,
    Ended,
}

impl Phase {
    /// True once the verdict is known.
    fn is_concluded(&self) -> bool {
        matches!(self, Self::Rewrite | Self::Flush | Self::Recheck | Self::WriteFirst | Self::WriteSecond | Self::Ended)
    }
}

/// Bytes gathered from several reads.
type Gathered = Vec<u8>;

/// Opens a device; a pure state machine like the store itself.
pub struct Opener {
    parameters: OpenParameters,
    phase: Phase,
    reader: Reader,
    copies: [Copy; SUPER_COPIES],
    /// Super blocks that are all zeros: they were erased, and other data may have been too.
    blank_copies: u64,
    /// There was something that may have been a super block.
    is_damaged: bool,
    newest: u64,
    store: Option<Store>,
    replay: Replay,
    directory: Vec<LocationRef>,
    /// Pages from the first to the last one that was ever written.
    page_end: u64,
    lost_pages: u64,
    sound: bool,
    contradiction: Option<u64>,
    verdict: Verdict,
    writes_left: usize,
}

impl Opener {
    /// Begins.
    pub fn new(parameters: OpenParameters) -> Self {
        Self {
            parameters,
            phase: Phase::OuterSupers,
            reader: Reader::default(),
            copies: [Copy::Bad; SUPER_COPIES],
            blank_copies: 0,
            is_damaged: false,
            newest: 0,
            store: None,
            replay: Replay::default(),
            directory: Vec::new(),
            page_end: 0,
            lost_pages: 0,
            sound: true,
            contradiction: None,
            verdict: Verdict::Clean,
            writes_left: 0,
        }
    }

    /// The first operations. An error if the device is too small to be one.
    pub fn start(&mut self, out: &mut Vec<DiskRequest>) -> Result<(), OpenError> {
        let last = last_super_offset(self.parameters.size_bytes);
        if last == 0 {
            return Err(OpenError::NotFormatted);
        }
        self.reader.want(0, PAGE);
        self.reader.want(last, PAGE);
        self.reader.pump(out);
        Ok(())
    }

    /// Takes a result; at the end returns the store.
    pub fn step(&mut self, done: DiskDone, out: &mut Vec<DiskRequest>) -> Option<Result<Opened, OpenError>> {
        let result = match self.phase {
            Phase::Ended => return None,
            _ if self.phase.is_concluded() => self.written(done, out),
            _ => {
                self.reader.done(done, out);
                self.advance(out).map(|()| None)
            }
        };
        match result {
            Ok(None) => None,
            Ok(Some(opened)) => {
                self.phase = Phase::Ended;
                Some(Ok(opened))
            }
            Err(error) => {
                self.phase = Phase::Ended;
                Some(Err(error))
            }
        }
    }

    fn advance(&mut self, out: &mut Vec<DiskRequest>) -> Result<(), OpenError> {
        while let Some((offset, parts)) = self.reader.next() {
            match &mut self.phase {
                Phase::OuterSupers => {
                    let index = if offset == 0 { 0 } else { SUPER_COPIES - 1 };
                    self.take_super(index, &parts);
                }
                Phase::Search => {
                    let page = parts.first().and_then(|(_, bytes)| bytes.clone()).unwrap_or_default();
                    if let Copy::Good(block) = SuperBlock::decode(&page) {
                        self.copies[1] = Copy::Good(block);
                        self.reader.forget_wanted();
                    }
                }
                Phase::InnerSupers(geometry) => {
                    let index = geometry.super_offsets.iter().position(|place| *place == offset);
                    self.take_super(index.unwrap_or(0), &parts);
                }
                Phase::Root(bytes) => {
                    for (length, part) in &parts {
                        match part {
                            Some(part) => bytes.extend_from_slice(part),
                            None => bytes.resize(bytes.len() + *length as usize, 0),
                        }
                    }
                }
                Phase::Directory => self.take_directory(offset, &parts),
                Phase::Pages => self.take_pages(offset, &parts),
                Phase::Ring(scanner) => {
                    for (length, part) in parts {
                        match part {
                            Some(part) => scanner.feed(part),
                            None => scanner.feed_unreadable(length),
                        }
                    }
                    self.scan()?;
                }
                Phase::Rewrite
                | Phase::Flush
                | Phase::Recheck
                | Phase::WriteFirst
                | Phase::WriteSecond
                | Phase::Ended => {}
            }
            self.reader.pump(out);
        }
        while self.reader.is_done() && !self.phase.is_concluded() {
            self.next_phase(out)?;
            self.reader.pump(out);
        }
        Ok(())
    }

    fn take_super(&mut self, index: usize, parts: &Parts) {
        let page = parts.first().and_then(|(_, bytes)| bytes.clone()).unwrap_or_default();
        // The last one's place is known for certain only the second time: the device may have grown.
        let is_certain = index == 0 || matches!(self.phase, Phase::InnerSupers(_));
        self.blank_copies += u64::from(is_certain && !page.is_empty() && page.iter().all(|byte| *byte == 0));
        let resembles_one = page.starts_with(&SUPER_MAGIC) || page.is_empty();
        self.is_damaged |= resembles_one;
        self.copies[index] = SuperBlock::decode(&page);
    }

    fn geometry(&self) -> Geometry {
        self.store.as_ref().expect("chosen before").super_block.geometry
    }

    /// Neither super block whose place is known is good. The second stands behind the journal: looked for where it would be
    /// by default, and, if there was something, wherever it could be.
    fn search(&mut self) {
        let size = self.parameters.size_bytes;
        let default = Geometry::new(size, default_journal_bytes(size)).map(|geometry| geometry.super_offsets);
        default.iter().flat_map(|offsets| &offsets[1..3]).for_each(|offset| self.reader.want(*offset, PAGE));
        if self.is_damaged {
            let first = (SUPER_AREA_BYTES + JOURNAL_BYTES_MIN).next_multiple_of(SUPER_AREA_BYTES);
            let last = (SUPER_AREA_BYTES + JOURNAL_BYTES_MAX).min(size.saturating_sub(PAGE));
            (first..=last).step_by(SUPER_AREA_BYTES as usize).for_each(|offset| self.reader.want(offset, PAGE));
        }
    }

    fn next_phase(&mut self, out: &mut Vec<DiskRequest>) -> Result<(), OpenError> {
        match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::OuterSupers => {
                let outer = [self.copies[0], self.copies[SUPER_COPIES - 1]];
                if let Some(version) = outer.iter().find_map(|c| if let Copy::Newer(v) = c { Some(*v) } else { None }) {
                    return Err(OpenError::NewerVersion { found: version, known: FORMAT_VERSION });
                }
                if !outer.iter().any(|copy| matches!(copy, Copy::Good(_))) {
                    self.phase = Phase::Search;
                    self.search();
                    return Ok(());
                }
                self.read_inner_supers()?;
            }
            Phase::Search => {
                self.read_inner_supers()?;
            }
            Phase::InnerSupers(tried) => {
                if let Some(smaller) = self.geometry_before_growth(tried) {
                    self.read_supers_of(smaller);
                    return Ok(());
                }
                let store = self.choose()?;
                let (geometry, root) = (store.super_block.geometry, store.super_block.checkpoint);
                self.store = Some(store);
                self.phase = Phase::Root(Vec::new());
                if root.generation > 0 {
                    self.reader.want(geometry.root_location(root.root_location), geometry.root_bytes);
                }
            }
            Phase::Root(bytes) => self.load_root(&bytes),
            Phase::Directory => {
                self.phase = Phase::Pages;
                self.reader.want(self.geometry().page_location(0, 0), 2 * PAGE * self.page_end);
            }
            Phase::Pages => self.begin_ring(),
            Phase::Ring(scanner) => self.conclude(&scanner, out),
            Phase::Rewrite | Phase::Flush | Phase::Recheck | Phase::WriteFirst | Phase::WriteSecond | Phase::Ended => {}
        }
        Ok(())
    }

    /// A super block is known, and with it the places of the others.
    fn read_inner_supers(&mut self) -> Result<(), OpenError> {
        let good = |copy: &Copy| if let Copy::Good(block) = copy { Some(block.geometry) } else { None };
        let Some(geometry) = self.copies.iter().find_map(good) else {
            // What could not be read is not known to be blank.
            return Err(if self.reader.unreadable.is_some() { DiskError::Io.into() } else { OpenError::NotFormatted });
        };
        let found = self.parameters.size_bytes;
        if geometry.size_bytes > found {
            return Err(OpenError::Truncated { found, expected: geometry.size_bytes });
        }
        self.read_supers_of(geometry);
        Ok(())
    }

    fn read_supers_of(&mut self, geometry: Geometry) {
        self.phase = Phase::InnerSupers(geometry);
        geometry.super_offsets[1..].iter().for_each(|offset| self.reader.want(*offset, PAGE));
    }

    /// If a growth was interrupted, the two copies that agree may be 2 and the former 3.
    fn geometry_before_growth(&self, tried: Geometry) -> Option<Geometry> {
        let good = self
            .copies
            .iter()
            .filter_map(|copy| if let Copy::Good(block) = copy { Some(block.geometry) } else { None });
        let mut smaller = good.filter(|geometry| geometry.size_bytes < tried.size_bytes);
        smaller.next().filter(|_| quorum(&self.copies).chosen.is_none())
    }

    /// Finds the super block that counts and compares it with what the caller expects.
    fn choose(&mut self) -> Result<Store, OpenError> {
        let mut quorum = quorum(&self.copies);
        if self.parameters.options.has(StoreMutant::TrustLoneSuper) {
            let newest = self.copies.iter().filter_map(|copy| if let Copy::Good(b) = copy { Some(*b) } else { None });
            quorum.chosen = newest.max_by_key(|block| block.sequence);
        }
        self.newest = quorum.newest;
        let Some(block) = quorum.chosen else {
            return Err(OpenError::TooFewSuperBlocks { valid: quorum.valid, newest: quorum.newest });
        };
        let expected = self.parameters;
        if let Some(system) = expected.system.filter(|system| *system != block.system) {
            return Err(OpenError::OtherSystem { found: block.system, expected: system });
        }
        if let Some(device) = expected.device.filter(|device| *device != block.device) {
            return Err(OpenError::OtherDevice { found: block.device, expected: device });
        }
        if let Some(incarnation) = expected.incarnation.filter(|incarnation| *incarnation != block.incarnation) {
            return Err(OpenError::OtherIncarnation { found: block.incarnation, expected: incarnation });
        }
        Ok(Store::blank(block, self.parameters.options))
    }

    fn load_root(&mut self, bytes: &[u8]) {
        let store = self.store.as_mut().expect("chosen before");
        let (geometry, root, salt) = (store.super_block.geometry, store.super_block.checkpoint, store.super_block.salt);
        self.phase = Phase::Directory;
        if root.generation == 0 {
            return;
        }
        let location = LocationRef { generation: root.generation, crc: root.root_crc, location: root.root_location };
        if !is_current(bytes, Kind::Root, salt, 0, &location) {
            self.lost_pages += geometry.page_count;
            return;
        }
        self.directory = decode_refs(bytes);
        self.directory.truncate(geometry.directory_count as usize);
        for (block, reference) in self.directory.iter().enumerate() {
            store.meta.load_directory(block, *reference);
            if reference.generation > 0 {
                self.reader.want(geometry.directory_location(block as u64, reference.location), PAGE);
            }
        }
    }

    fn take_directory(&mut self, offset: u64, parts: &Parts) {
        let geometry = self.geometry();
        let store = self.store.as_mut().expect("chosen before");
        let block = (offset - geometry.directory_offset) / PAGE / 2;
        let reference = self.directory[block as usize];
        let bytes = block_at(offset, parts, offset, PAGE).unwrap_or_default();
        if !is_current(&bytes, Kind::Directory, store.super_block.salt, block, &reference) {
            self.lost_pages += PAGES_PER_DIRECTORY.min(geometry.page_count - block * PAGES_PER_DIRECTORY);
            return;
        }
        for (index, reference) in decode_refs(&bytes).into_iter().take(PAGES_PER_DIRECTORY as usize).enumerate() {
            let page = block * PAGES_PER_DIRECTORY + index as u64;
            if reference.generation > 0 && page < geometry.page_count {
                store.meta.load_page(page as usize, reference);
                self.page_end = self.page_end.max(page + 1);
            }
        }
    }

    fn take_pages(&mut self, offset: u64, parts: &Parts) {
        let geometry = self.geometry();
        let store = self.store.as_mut().expect("chosen before");
        let length: u64 = parts.iter().map(|(length, _)| length).sum();
        let first = (offset - geometry.page_offset) / PAGE / 2;
        let last = (offset + length - geometry.page_offset).div_ceil(2 * PAGE);
        for page in first..last {
            let reference = store.meta.page(page as u32);
            if reference.generation == 0 {
                continue;
            }
            let place = geometry.page_location(page, reference.location);
            let mut bytes = block_at(offset, parts, place, PAGE).unwrap_or_default();
            let mut current = is_current(&bytes, Kind::Page, store.super_block.salt, page, &reference);
            if !current && mutants::is_on(Mutant::StaleMetadataCopy) {
                let older = geometry.page_location(page, 1 - reference.location);
                bytes = block_at(offset, parts, older, PAGE).unwrap_or_default();
                current = decode_page(&bytes).is_some();
            }
            let Some(records) = current.then(|| decode_page(&bytes)).flatten() else {
                self.lost_pages += 1;
                store.touch_page(page as u32);
                continue;
            };
            for (index, record) in records.into_iter().enumerate() {
                let slot = page * RECORDS_PER_PAGE + index as u64;
                if let Some(record) = record {
                    self.sound &= store.load_record(slot as u32, record, &mut self.replay);
                }
            }
        }
    }

    fn begin_ring(&mut self) {
        let store = self.store.as_mut().expect("chosen before");
        store.layers.finish_loading();
        let (geometry, root, salt) = (store.super_block.geometry, store.super_block.checkpoint, store.super_block.salt);
        let mut scanner = Scanner::new(geometry.journal_bytes, salt, root.tail, root.tail_chain, root.tail_incarnation);
        scanner.goes_on(store.super_block.resumed_at, store.super_block.open_count);
        scanner.ignores_chain = self.parameters.options.has(StoreMutant::IgnoreChain);
        self.phase = Phase::Ring(Box::new(scanner));
        for (offset, length) in geometry.ring_pieces(root.tail, geometry.journal_bytes) {
            self.reader.want(offset, length);
        }
    }

    fn scan(&mut self) -> Result<(), OpenError> {
        let Phase::Ring(scanner) = &mut self.phase else { return Ok(()) };
        let store = self.store.as_mut().expect("chosen before");
        loop {
            match scanner.advance() {
                Scanned::Frame(frame) => {
                    let lsn = frame.head.lsn;
                    if !store.replay_frame(frame, &mut self.replay) && self.contradiction.is_none() {
                        self.contradiction = Some(lsn);
                    }
                }
                Scanned::NeedMore | Scanned::Ended => return Ok(()),
                Scanned::Newer(found) => {
                    return Err(OpenError::NewerVersion { found, known: FORMAT_VERSION });
                }
            }
        }
    }

    /// All is read: the verdict, and the super block that remembers it.
    fn conclude(&mut self, scanner: &Scanner, out: &mut Vec<DiskRequest>) {
        let end = &scanner.end();
        let store = self.store.as_mut().expect("chosen before");
        let mut replay = std::mem::take(&mut self.replay);
        self.sound &= store.finish_replay(&mut replay);
        let twice = replay.twice;
        let block = &mut store.super_block;
        let known = block.checkpoint.durable;
        let unconfirmed = scanner.unconfirmed_from(known.max(block.resumed_at));
        let contradiction = self.contradiction.or((!self.sound).then_some(end.lsn));
        let why = match end.verdict {
            EndVerdict::Corrupt => Some(Suspicion::JournalCorrupt { lsn: end.lsn }),
            EndVerdict::Contradiction => Some(Suspicion::JournalContradiction { lsn: end.lsn }),
            _ if end.lsn < known => Some(Suspicion::JournalShort { lsn: end.lsn, known }),
            _ if self.lost_pages > 0 => Some(Suspicion::PagesLost { pages: self.lost_pages }),
            // Before the first opening it is a format that was cut short.
            _ if self.blank_copies > 0 && block.open_count > 0 => Some(Suspicion::Wiped { copies: self.blank_copies }),
            _ if twice > 0 => Some(Suspicion::ClaimedTwice { units: twice }),
            _ => contradiction.map(|lsn| Suspicion::JournalContradiction { lsn }),
        };
        block.tail_uncertain |= end.verdict == EndVerdict::Uncertain;
        self.verdict = match why {
            Some(why) => Verdict::Suspect { why },
            None if block.suspect && !block.doubts_saved => Verdict::Suspect { why: Suspicion::FoundEarlier },
            None if block.suspect => Verdict::CopiesInDoubt { tail_uncertain: block.tail_uncertain },
            None if block.tail_uncertain => Verdict::TailUncertain,
            None => Verdict::Clean,
        };
        block.suspect |= why.is_some();
        block.doubts_saved &= why.is_none();
        block.open_count += 1;
        block.resumed_at = end.lsn;
        block.sequence = self.newest + 1;
        let incarnation = block.open_count;
        store.journal.resume(end, incarnation);
        if mutants::is_on(Mutant::OpenWithoutFlush) {
            self.phase = Phase::WriteFirst;
            self.write_supers(0, out);
            return;
        }
        for (lsn, frame) in unconfirmed {
            let mut rest = frame.clone();
            for (offset, length) in self.geometry().ring_pieces(*lsn, frame.len() as u64) {
                if length > 0 {
                    let buffers = vec![rest.split_to(length as usize)];
                    self.ask(Phase::Rewrite, DiskOp::Write { offset, buffers, durable: false }, out);
                }
            }
        }
        if self.writes_left == 0 {
            self.ask(Phase::Flush, DiskOp::Flush, out);
        }
    }

    /// One more operation of a phase after the verdict.
    fn ask(&mut self, phase: Phase, op: DiskOp, out: &mut Vec<DiskRequest>) {
        self.phase = phase;
        self.writes_left += 1;
        out.push(DiskRequest { id: self.next_op(), class: IoClass::Foreground, op });
    }

    fn next_op(&mut self) -> OpId {
        self.reader.next_op += 1;
        OpId(self.reader.next_op - 1)
    }

    fn write_supers(&mut self, first: usize, out: &mut Vec<DiskRequest>) {
        let store = self.store.as_ref().expect("chosen before");
        let bytes = store.super_block.encode().freeze();
        let offsets = store.super_block.geometry.super_offsets;
        for offset in &offsets[first..first + 2] {
            let id = self.next_op();
            let op = DiskOp::Write { offset: *offset, buffers: vec![bytes.clone()], durable: true };
            out.push(DiskRequest { id, class: IoClass::Foreground, op });
        }
        self.writes_left = 2;
    }

    fn written(&mut self, done: DiskDone, out: &mut Vec<DiskRequest>) -> Result<Option<Opened>, OpenError> {
        match (&self.phase, done.result) {
            // The next opening reads everything again.
            (Phase::Recheck, Ok(_)) => return Err(DiskError::Io.into()),
            (Phase::Recheck, Err(_)) | (_, Ok(_)) => {}
            (_, Err(error)) => return Err(error.into()),
        }
        self.writes_left -= 1;
        if self.writes_left > 0 {
            return Ok(None);
        }
        match (&self.phase, self.reader.unreadable.filter(|_| self.verdict != Verdict::Clean)) {
            (Phase::Rewrite, _) => {
                self.ask(Phase::Flush, DiskOp::Flush, out);
                return Ok(None);
            }
            (Phase::Flush, Some(offsets)) => {
                for offset in offsets {
                    self.ask(Phase::Recheck, DiskOp::Read { offset, length: PAGE as u32 }, out);
                }
                return Ok(None);
            }
            _ => {}
        }
        let next = match self.phase {
            Phase::Flush | Phase::Recheck => Some((Phase::WriteFirst, 0)),
            Phase::WriteFirst => Some((Phase::WriteSecond, 2)),
            _ => None,
        };
        if let Some((phase, first)) = next {
            self.phase = phase;
            self.write_supers(first, out);
            return Ok(None);
        }
        let mut store = self.store.take().expect("chosen before");
        store.operations.next_op = self.reader.next_op;
        let recovered =
            Recovered { verdict: self.verdict, open_count: store.super_block.open_count, pgs: store.recovered_pgs() };
        Ok(Some(Opened { store, recovered }))
    }
}
