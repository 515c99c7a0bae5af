//! A device of a data server: pages in memory, and everything that media do to them.
//!
//! By the rules of `sds_store::io`: a write without `durable` may reach the medium in any subset, torn at 512 bytes, until a
//! flush that began after it had ended; a durable write that ended is on the medium, whole. At a power cut operations under
//! way count as not ended. When only the process dies the kernel keeps what it was given.

mod decay;
mod power;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use sds_api::buf::AlignedBuf;
use sds_store::io::{DiskDone, DiskError, DiskOp, DiskRequest, IoClass};

pub use self::decay::Decay;
pub use crate::PAGE;
use crate::rng::Rng;
use crate::{MS, Medium, Time};

static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

static NOISE: [u8; PAGE as usize] = [0xa5; PAGE as usize];

/// What a device does with discards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Discards {
    /// It carries them out.
    #[default]
    Work,
    /// It answers with an error.
    Fail,
    /// It takes 20 s for each, and serves everything else meanwhile.
    Stall,
}

/// How a device behaves.
#[derive(Clone, Copy, Debug, Default)]
pub struct Condition {
    /// Times that everything takes; 0 and 1: as usual.
    pub slowness: u64,
    /// Times that writing home takes besides, while clients are served as usual: what is busy does that last.
    pub apply_slowness: u64,
    /// Reads that fail, of a million.
    pub read_errors_ppm: u64,
    /// So many reads go well, and none after them.
    pub reads_left: Option<u64>,
    /// Of so many reads the last one fails, and goes well when it is tried again.
    pub stutters_every: Option<u64>,
    /// What failed reads answer, if not [`DiskError::Io`].
    pub read_error: Option<DiskError>,
    /// Every write and flush fails from now on.
    pub fails_writes: bool,
    /// Every write and flush fails for the time being. What they carried may stay readable, although it never reaches the medium.
    pub errs: bool,
    /// Every read fails for the time being.
    pub read_errs: bool,
    /// The next flush fails, and takes with it what it was to make durable; all goes on as if nothing had been.
    pub fails_flush: bool,
    /// No operation ends any more.
    pub hangs: bool,
    /// The next power cut lets only the first sector of each page through.
    pub tears: bool,
    /// The next write goes elsewhere.
    pub misdirects: bool,
    /// The file system below has no room: what is written to new places waits.
    pub full: bool,
    /// It answers nothing before that time, and then everything.
    pub silent_until: Time,
    pub discards: Discards,
    /// A hard disk: it does one operation at a time, and each takes 5 ms more.
    pub seeks: bool,
}

/// When an operation began.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    number: u64,
    /// For a flush: writes that had ended when it began.
    through: u64,
}

/// What came of an operation whose time was over.
#[derive(Debug)]
pub enum Finished {
    /// It ended.
    Done(DiskDone),
    /// It goes on for so long.
    Later(Time),
    /// A write found no room; it is tried again after so long.
    NoRoom(Time),
    /// It never ends, or nobody knows of it any more.
    Never,
}

/// How often an operation that cannot end is looked at again.
const AGAIN: Time = 250 * MS;

/// What was done to a device.
#[derive(Clone, Copy, Debug, Default)]
pub struct Damage {
    pub read_errors: u64,
    /// Write and flush errors.
    pub write_errors: u64,
    /// Pages that rotted.
    pub rotten: u64,
    /// Writes that went elsewhere.
    pub misdirected: u64,
    /// Sectors of undurable writes that a power cut took.
    pub lost_sectors: u64,
    /// Pages that were left torn.
    pub torn: u64,
}

impl Damage {
    /// True if the device has ever done anything but what it was told.
    pub fn is_any(&self) -> bool {
        self.read_errors + self.write_errors + self.rotten + self.misdirected > 0
    }

    /// Adds another device's.
    pub fn add(&mut self, other: &Self) {
        self.read_errors += other.read_errors;
        self.write_errors += other.write_errors;
        self.rotten += other.rotten;
        self.misdirected += other.misdirected;
        self.lost_sectors += other.lost_sectors;
        self.torn += other.torn;
    }
}

/// What was on a device.
#[derive(Clone, Debug)]
pub struct Image(BTreeMap<u64, Bytes>);

impl Image {
    /// The content of a real device.
    pub fn of(content: &[u8]) -> Self {
        let written = (0..).zip(content.chunks(PAGE as usize)).filter(|(_, page)| page.iter().any(|byte| *byte != 0));
        Self(written.map(|(number, page)| (number, AlignedBuf::copy_of(page).freeze())).collect())
    }
}

/// A device.
#[derive(Clone)]
pub struct Disk {
    size: u64,
    pages: BTreeMap<u64, Bytes>,
    /// Completed and not flushed: versions in order.
    cached: BTreeMap<u64, Vec<(u64, Bytes)>>,
    /// Pages that the cache returns after an error and never writes, as Linux does with its page cache.
    stranded: BTreeMap<u64, Bytes>,
    /// The operations under way, the oldest first. A test may reorder them.
    pub in_flight: VecDeque<(DiskRequest, Start)>,
    /// Pages that cannot be read, even after they are written again.
    pub unreadable: Vec<u64>,
    /// Pages that cannot be read until they are written again.
    bad_sectors: BTreeSet<u64>,
    /// Pages that do not hold what was last written to them, each with the write that went wrong; 0: none did.
    damaged: BTreeMap<u64, u64>,
    /// When a hard disk has done all that it was asked.
    free_at: Time,
    next: u64,
    reads: u64,
    writes: u64,
    rng: Rng,
    /// How it behaves now.
    pub condition: Condition,
    /// What was done to it.
    pub damage: Damage,
}

impl Disk {
    /// A blank device.
    pub fn new(size: u64, rng: Rng) -> Self {
        Self {
            size,
            pages: BTreeMap::new(),
            cached: BTreeMap::new(),
            stranded: BTreeMap::new(),
            in_flight: VecDeque::new(),
            unreadable: Vec::new(),
            bad_sectors: BTreeSet::new(),
            damaged: BTreeMap::new(),
            free_at: 0,
            next: 0,
            reads: 0,
            writes: 0,
            rng,
            condition: Condition::default(),
            damage: Damage::default(),
        }
    }

    /// A blank device, for a test that has no seed.
    pub fn blank(size: u64) -> Self {
        Self::new(size, Rng::new(0))
    }

    /// Bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Moves its end. New space is blank.
    pub fn resize(&mut self, size: u64) {
        self.size = size;
    }

    /// True while operations are under way.
    pub fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Takes an operation, which [`Self::complete`] ends. Returns its number.
    pub fn submit(&mut self, request: DiskRequest) -> u64 {
        let (offset, length) = match &request.op {
            DiskOp::Read { offset, length } => (*offset, u64::from(*length)),
            DiskOp::Write { offset, buffers, .. } => (*offset, buffers.iter().map(|bytes| bytes.len() as u64).sum()),
            DiskOp::Discard { offset, length } => (*offset, *length),
            DiskOp::Flush => (0, 0),
        };
        assert!((offset | length).is_multiple_of(PAGE), "an operation covers whole pages");
        assert!(offset + length <= self.size, "an operation stays within the device");
        self.next += 1;
        self.in_flight.push_back((request, Start { number: self.next, through: self.writes }));
        self.next
    }

    /// Takes an operation, which [`Self::finish`] ends. Returns its number, and how long it takes unless it hangs.
    pub fn begin(&mut self, request: DiskRequest) -> (u64, Option<Time>) {
        let base = match &request.op {
            DiskOp::Read { length, .. } => 60_000 + u64::from(*length) / 3,
            DiskOp::Write { buffers, durable, .. } => {
                let bytes: usize = buffers.iter().map(Bytes::len).sum();
                bytes as u64 / 2 + if *durable { 40_000 } else { 15_000 }
            }
            DiskOp::Flush => 80_000,
            DiskOp::Discard { .. } => 20_000,
        };
        let home = if request.class == IoClass::Apply { self.condition.apply_slowness.max(1) } else { 1 };
        let takes = (base + self.rng.around(base / 4 + 1)) * self.condition.slowness.max(1) * home;
        let is_stalled = matches!(request.op, DiskOp::Discard { .. }) && self.condition.discards == Discards::Stall;
        (self.submit(request), (!self.condition.hangs).then_some(if is_stalled { 20_000 * MS } else { takes }))
    }

    /// How long an operation takes with its wait for the ones before it.
    pub fn in_turn(&mut self, now: Time, takes: Time) -> Time {
        if !self.condition.seeks {
            return takes;
        }
        self.free_at = self.free_at.max(now) + 5 * MS + takes;
        self.free_at - now
    }

    /// An operation is over.
    pub fn finish(&mut self, now: Time, number: u64) -> Finished {
        if self.condition.hangs {
            return Finished::Never;
        }
        if self.condition.silent_until > now {
            return Finished::Later((self.condition.silent_until - now).min(AGAIN) + self.rng.below(MS));
        }
        let Some(index) = self.in_flight.iter().position(|(_, start)| start.number == number) else {
            return Finished::Never;
        };
        if self.condition.full && self.needs_room(&self.in_flight[index].0.op) {
            return Finished::NoRoom(AGAIN);
        }
        Finished::Done(self.complete(index))
    }

    /// Ends the operation at this index of [`Self::in_flight`].
    pub fn complete(&mut self, index: usize) -> DiskDone {
        let (request, Start { through, .. }) = self.in_flight.remove(index).expect("the operation is under way");
        let result = match request.op {
            DiskOp::Read { offset, length } => self.read(offset, u64::from(length)),
            DiskOp::Write { offset, buffers, durable } => self.write(offset, &buffers, durable),
            DiskOp::Flush => self.flush(through),
            DiskOp::Discard { offset, length } => self.discard(offset, length),
        };
        DiskDone { id: request.id, result }
    }

    /// True for a write that reaches a place where nothing was written yet.
    fn needs_room(&self, op: &DiskOp) -> bool {
        let DiskOp::Write { offset, buffers, .. } = op else { return false };
        let pages = buffers.iter().map(Bytes::len).sum::<usize>() as u64 / PAGE;
        (offset / PAGE..offset / PAGE + pages).any(|page| self.page(page).is_none())
    }

    fn read(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        let (first, count) = (offset / PAGE, length / PAGE);
        self.reads += 1;
        let Condition { reads_left, stutters_every, read_errs, .. } = self.condition;
        self.condition.reads_left = reads_left.map(|left| left.saturating_sub(1));
        let is_bad =
            (first..first + count).any(|page| self.bad_sectors.contains(&page) || self.unreadable.contains(&page));
        let stutters = stutters_every.is_some_and(|every| self.reads.is_multiple_of(every));
        if is_bad || read_errs || stutters || reads_left == Some(0) || self.rng.ppm(self.condition.read_errors_ppm) {
            self.damage.read_errors += 1;
            return Err(self.condition.read_error.unwrap_or(DiskError::Io));
        }
        if count == 1 {
            return Ok(self.page(first).map_or(Bytes::from_static(&ZEROS), sds_api::buf::aligned));
        }
        let mut buffer = AlignedBuf::zeroed(length as usize);
        for (page, part) in (first..first + count).zip(buffer.as_chunks_mut::<{ PAGE as usize }>().0) {
            if let Some(bytes) = self.page(page) {
                part.copy_from_slice(&bytes);
            }
        }
        Ok(buffer.freeze())
    }

    fn page(&self, page: u64) -> Option<Bytes> {
        let cached = self.cached.get(&page).and_then(|versions| versions.last()).map(|(_, bytes)| bytes);
        self.stranded.get(&page).or(cached).or_else(|| self.pages.get(&page)).cloned()
    }

    fn write(&mut self, offset: u64, buffers: &[Bytes], durable: bool) -> Result<Bytes, DiskError> {
        if self.condition.errs && self.rng.one_in(2) {
            self.damage.write_errors += 1;
            self.stranded.extend(split(offset, buffers));
            return Err(DiskError::Io);
        }
        if self.condition.fails_writes || self.condition.errs {
            self.damage.write_errors += 1;
            // Some of it may have got there all the same.
            let parts = split(offset, buffers);
            let keep = self.rng.index(parts.len() + 1);
            self.store(&parts[..keep], false);
            return Err(DiskError::Io);
        }
        let mut parts = split(offset, buffers);
        if self.condition.misdirects {
            self.condition.misdirects = false;
            self.damage.misdirected += 1;
            let shift = self.rng.between(1, 64);
            let meant: Vec<u64> = parts.iter().map(|(page, _)| *page).collect();
            parts.iter_mut().for_each(|(page, _)| *page = (*page + shift) % (self.size / PAGE));
            self.store(&parts, durable);
            let wrong = meant.into_iter().chain(parts.iter().map(|(page, _)| *page));
            self.damaged.extend(wrong.map(|page| (page, self.writes)));
            return Ok(Bytes::new());
        }
        self.store(&parts, durable);
        Ok(Bytes::new())
    }

    fn store(&mut self, parts: &[(u64, Bytes)], durable: bool) {
        self.writes += 1;
        for (page, bytes) in parts {
            self.bad_sectors.remove(page);
            self.stranded.remove(page);
            if durable {
                self.cached.remove(page);
                self.heal(*page, self.writes);
                self.set(*page, bytes.clone());
            } else {
                self.cached.entry(*page).or_default().push((self.writes, bytes.clone()));
            }
        }
    }

    /// That write has reached the medium.
    fn heal(&mut self, page: u64, write: u64) {
        if self.damaged.get(&page).is_some_and(|wrong| *wrong < write) {
            self.damaged.remove(&page);
        }
    }

    fn set(&mut self, page: u64, bytes: Bytes) {
        if bytes[..] == ZEROS[..] {
            self.pages.remove(&page);
        } else {
            self.pages.insert(page, bytes);
        }
    }

    fn flush(&mut self, through: u64) -> Result<Bytes, DiskError> {
        if self.condition.fails_writes {
            self.damage.write_errors += 1;
            return Err(DiskError::Io);
        }
        if self.condition.errs {
            self.damage.write_errors += 1;
            for (page, mut versions) in std::mem::take(&mut self.cached) {
                if let Some((_, bytes)) = versions.pop().filter(|_| self.rng.one_in(2)) {
                    self.stranded.entry(page).or_insert(bytes);
                }
            }
            return Err(DiskError::Io);
        }
        if std::mem::take(&mut self.condition.fails_flush) {
            // What could not be written counts as clean from then on.
            self.damage.write_errors += 1;
            self.cached.clear();
            return Err(DiskError::Io);
        }
        for (page, mut versions) in std::mem::take(&mut self.cached) {
            let later = versions.iter().position(|(write, _)| *write > through).unwrap_or(versions.len());
            let rest = versions.split_off(later);
            if let Some((write, bytes)) = versions.pop() {
                self.heal(page, write);
                self.set(page, bytes);
            }
            if !rest.is_empty() {
                self.cached.insert(page, rest);
            }
        }
        Ok(Bytes::new())
    }

    fn discard(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        if self.condition.discards == Discards::Fail {
            return Err(DiskError::Io);
        }
        let range = offset / PAGE..(offset + length) / PAGE;
        let written = self.pages.range(range.clone()).map(|(page, _)| *page);
        let written: BTreeSet<u64> = written.chain(self.cached.range(range).map(|(page, _)| *page)).collect();
        for page in written {
            self.cached.remove(&page);
            // Contents are undefined afterwards.
            let content = if self.rng.one_in(8) { &NOISE } else { &ZEROS };
            self.set(page, Bytes::from_static(content));
        }
        Ok(Bytes::new())
    }

    /// The first page, as a tool reads it.
    pub fn first_page(&mut self) -> Result<Bytes, DiskError> {
        self.read(0, PAGE)
    }

    /// Makes these pages zeros on the medium.
    pub fn zero(&mut self, pages: std::ops::Range<u64>) -> Result<(), DiskError> {
        if self.condition.fails_writes || self.condition.errs {
            return Err(DiskError::Io);
        }
        self.pages.retain(|page, _| !pages.contains(page));
        self.cached.retain(|page, _| !pages.contains(page));
        self.stranded.retain(|page, _| !pages.contains(page));
        self.damaged.retain(|page, _| !pages.contains(page));
        self.bad_sectors.retain(|page| !pages.contains(page));
        Ok(())
    }

    /// Everything on it is gone: another device, or this one wiped.
    pub fn wipe(&mut self) {
        self.pages.clear();
        self.stranded.clear();
        self.cached.clear();
        self.bad_sectors.clear();
        self.damaged.clear();
    }

    /// What is on the medium, for an older state of it to come back.
    pub fn image(&self) -> Image {
        Image(self.pages.clone())
    }

    /// A healthy disk with only the durable pages of this one.
    pub fn without_cache(&self) -> Self {
        Self { pages: self.pages.clone(), ..Self::blank(self.size) }
    }

    /// Another disk that reads as this one does, with its bad sectors.
    pub fn duplicate(&self) -> Self {
        let mut pages = self.pages.clone();
        pages.extend(self.cached.keys().filter_map(|page| Some((*page, self.page(*page)?))));
        Self { pages, bad_sectors: self.bad_sectors.clone(), ..Self::blank(self.size) }
    }

    /// An older state comes back: a restored virtual machine, a copy that was mistaken for the device.
    pub fn restore(&mut self, image: Image) {
        self.wipe();
        self.pages = image.0;
    }

    /// What a page reads as.
    pub fn read_page(&self, page: u64) -> Bytes {
        self.page(page).unwrap_or(Bytes::from_static(&ZEROS))
    }

    /// Puts bytes on the medium, within one page, without the knowledge of its store.
    pub fn overwrite(&mut self, offset: u64, bytes: &[u8]) {
        let mut page = AlignedBuf::copy_of(&self.read_page(offset / PAGE));
        page[(offset % PAGE) as usize..][..bytes.len()].copy_from_slice(bytes);
        self.cached.remove(&(offset / PAGE));
        self.set(offset / PAGE, page.freeze());
    }

    /// The durable pages that hold something, between two offsets.
    pub fn held(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, &Bytes)> {
        self.pages.range(from / PAGE..to / PAGE).map(|(page, bytes)| (*page, bytes))
    }

    /// The numbers of the durable pages with this content.
    pub fn pages_with(&self, content: &[u8]) -> Vec<u64> {
        self.pages.iter().filter(|(_, bytes)| bytes[..] == *content).map(|(page, _)| *page).collect()
    }

    /// True if a durable page holds something other than zeros.
    pub fn is_written(&self, page: u64) -> bool {
        self.pages.contains_key(&page)
    }

    /// The reads so far, with those that have failed.
    pub fn reads(&self) -> u64 {
        self.reads
    }

    /// The writes so far.
    pub fn writes(&self) -> u64 {
        self.writes
    }
}

impl Medium for Disk {
    fn at_once(&mut self, request: DiskRequest) -> DiskDone {
        let (number, _) = self.begin(request);
        match self.finish(Time::MAX, number) {
            Finished::Done(done) => done,
            other => panic!("a device that is looked at answers: {other:?}"),
        }
    }
}

fn split(offset: u64, buffers: &[Bytes]) -> Vec<(u64, Bytes)> {
    let mut parts = Vec::new();
    let mut page = offset / PAGE;
    for buffer in buffers {
        for at in (0..buffer.len()).step_by(PAGE as usize) {
            parts.push((page, buffer.slice(at..at + PAGE as usize)));
            page += 1;
        }
    }
    parts
}
