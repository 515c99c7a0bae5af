//! A disk in memory that forgets what was not flushed, and what drives a store on it.
//!
//! The disk follows the media rules of `sds_store::io` and takes every liberty that they give.

#![allow(dead_code)]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, DeviceIncarnation, SystemId};
pub use random::Random;
use sds_api::buf::AlignedBuf;
use sds_api::store::{Request, Token};
use sds_store::action::Action;
use sds_store::error::OpenError;
use sds_store::event::Event;
use sds_store::format::{FormatParameters, Formatter};
use sds_store::io::{DiskDone, DiskError, DiskOp, DiskRequest, OpId};
use sds_store::open::{OpenParameters, Opened, Opener};
use sds_store::pack::{PackTask, Packing};
use sds_store::recovered::Recovered;
use sds_store::store::{Options, Store};

pub mod compare;
pub mod model;
pub mod scene;
pub mod trace;
pub mod world;

type Block = Arc<[u8; 4096]>;

/// The medium, its cache, and what is on its way.
#[derive(Clone, Default)]
pub struct Disk {
    pub durable: BTreeMap<u64, Block>,
    /// Completed writes that no flush covers yet, in order.
    cache: Vec<(u64, u64, Block)>,
    next: u64,
    /// Operations handed in and not completed; flushes remember what they cover.
    pub in_flight: VecDeque<(DiskRequest, u64)>,
    /// Blocks that cannot be read.
    pub unreadable: Vec<u64>,
    /// So many reads go well, and none after them.
    pub reads_left: Option<u64>,
    /// Of so many reads the last one fails, and goes well when it is tried again.
    pub stutters_every: Option<u64>,
    reads: u64,
    pub size: u64,
    /// Breaks the rules on purpose: flushes do nothing.
    pub fail_writes: bool,
}

fn blocks_of(offset: u64, buffers: &[Bytes]) -> Vec<(u64, Block)> {
    let all = buffers.concat();
    assert!(all.len().is_multiple_of(4096) && offset.is_multiple_of(4096), "whole blocks");
    let number = |index: usize| offset / 4096 + index as u64;
    all.as_chunks::<4096>().0.iter().enumerate().map(|(i, b)| (number(i), Arc::new(*b))).collect()
}

impl Disk {
    pub fn new(size: u64) -> Self {
        Self { size, ..Self::default() }
    }

    pub fn submit(&mut self, request: DiskRequest) {
        let (offset, length) = match &request.op {
            DiskOp::Read { offset, length } => (*offset, u64::from(*length)),
            DiskOp::Write { offset, buffers, .. } => (*offset, buffers.iter().map(|b| b.len() as u64).sum()),
            DiskOp::Discard { offset, length } => (*offset, *length),
            DiskOp::Flush => (0, 0),
        };
        assert!(offset + length <= self.size, "within the device");
        self.in_flight.push_back((request, self.next));
    }

    fn visible(&self, block: u64) -> Block {
        let cached = self.cache.iter().rev().find(|(_, number, _)| *number == block).map(|(.., data)| data.clone());
        cached.or_else(|| self.durable.get(&block).cloned()).unwrap_or_else(|| Arc::new([0; 4096]))
    }

    /// Completes one operation.
    pub fn complete(&mut self, index: usize) -> DiskDone {
        let (request, covers) = self.in_flight.remove(index).unwrap();
        let done = |result| DiskDone { id: request.id, result };
        match &request.op {
            DiskOp::Read { offset, length } => {
                let blocks = offset / 4096..(offset + u64::from(*length)) / 4096;
                let is_dead = self.reads_left == Some(0);
                self.reads_left = self.reads_left.map(|left| left.saturating_sub(1));
                self.reads += 1;
                let stutters = self.stutters_every.is_some_and(|every| self.reads.is_multiple_of(every));
                if is_dead || stutters || blocks.clone().any(|block| self.unreadable.contains(&block)) {
                    return done(Err(DiskError::Io));
                }
                let mut out = AlignedBuf::zeroed(*length as usize);
                for (at, block) in out.as_chunks_mut::<4096>().0.iter_mut().zip(blocks) {
                    at.copy_from_slice(self.visible(block).as_ref());
                }
                done(Ok(out.freeze()))
            }
            _ if self.fail_writes => done(Err(DiskError::Io)),
            DiskOp::Write { offset, buffers, durable } => {
                for (number, data) in blocks_of(*offset, buffers) {
                    if *durable {
                        self.cache.retain(|(_, cached, _)| *cached != number);
                        self.durable.insert(number, data);
                    } else {
                        self.cache.push((self.next, number, data));
                        self.next += 1;
                    }
                }
                done(Ok(Bytes::new()))
            }
            DiskOp::Flush => {
                let cache = std::mem::take(&mut self.cache);
                for (id, number, data) in cache {
                    if id < covers {
                        self.durable.insert(number, data);
                    } else {
                        self.cache.push((id, number, data));
                    }
                }
                done(Ok(Bytes::new()))
            }
            DiskOp::Discard { offset, length } => {
                let blocks = offset / 4096..(offset + length) / 4096;
                self.cache.retain(|(_, number, _)| !blocks.contains(number));
                self.durable.retain(|number, _| !blocks.contains(number));
                done(Ok(Bytes::new()))
            }
        }
    }

    /// What the medium may hold after the power went: any subset of what is not durable, torn at 512 bytes.
    pub fn crash(&self, random: &mut Random) -> Self {
        let mut durable = self.durable.clone();
        let mut maybe: Vec<(u64, Block)> = self.cache.iter().map(|(_, number, data)| (*number, data.clone())).collect();
        for (request, _) in &self.in_flight {
            if let DiskOp::Write { offset, buffers, .. } = &request.op {
                maybe.extend(blocks_of(*offset, buffers));
            }
        }
        let (none, whole) =
            [(100, 0), (0, 100), (50, 50), (20, 40), (60, 30), (5, 90), (90, 5)][random.below(7) as usize];
        for (number, data) in maybe {
            let what = random.below(100);
            if what < none {
                continue;
            }
            let mut block = *durable.get(&number).cloned().unwrap_or_else(|| Arc::new([0; 4096]));
            for (sector, bytes) in block.as_chunks_mut::<512>().0.iter_mut().enumerate() {
                if what < none + whole || random.chance(50) {
                    bytes.copy_from_slice(&data[sector * 512..(sector + 1) * 512]);
                }
            }
            durable.insert(number, Arc::new(block));
        }
        Self { durable, size: self.size, unreadable: self.unreadable.clone(), ..Self::default() }
    }

    /// Of the first write on its way the first block reaches the medium.
    pub fn tear_first_write(&mut self) {
        let Some((DiskRequest { op: DiskOp::Write { offset, buffers, .. }, .. }, _)) = self.in_flight.pop_front()
        else {
            panic!("no write is on its way");
        };
        let (number, data) = blocks_of(offset, &buffers).swap_remove(0);
        self.durable.insert(number, data);
    }

    /// Who asked has been killed: the first write on its way ends in the device's cache, and nobody makes it durable.
    pub fn orphan_first_write(&mut self) {
        let Some((DiskRequest { op: DiskOp::Write { offset, buffers, .. }, .. }, _)) = self.in_flight.pop_front()
        else {
            panic!("no write is on its way");
        };
        self.cache.extend(blocks_of(offset, &buffers).into_iter().map(|(number, data)| (self.next, number, data)));
        self.next += 1;
    }

    /// The first write on its way fails. The cache returns its data, but no flush ever covers it.
    pub fn strand_first_write(&mut self) {
        let before = self.cache.len();
        self.orphan_first_write();
        self.cache[before..].iter_mut().for_each(|(id, ..)| *id = u64::MAX);
    }

    /// Nothing that was not flushed reaches the medium.
    pub fn without_cache(&self) -> Self {
        Self { durable: self.durable.clone(), size: self.size, ..Self::default() }
    }

    /// Turns bits of a block over.
    pub fn rot(&mut self, block: u64) {
        let mut data = *self.visible(block);
        data[100] ^= 0x55;
        data[3000] ^= 0xaa;
        self.cache.retain(|(_, number, _)| *number != block);
        self.durable.insert(block, Arc::new(data));
    }

    /// Writes bytes past everybody.
    pub fn overwrite(&mut self, offset: u64, bytes: &[u8]) {
        let number = offset / 4096;
        let mut data = *self.visible(number);
        let at = (offset % 4096) as usize;
        data[at..at + bytes.len()].copy_from_slice(bytes);
        self.durable.insert(number, Arc::new(data));
    }

    /// The numbers of the blocks that hold this.
    pub fn blocks_with(&self, content: &[u8]) -> Vec<u64> {
        self.durable.iter().filter(|(_, block)| block[..] == *content).map(|(number, _)| *number).collect()
    }

    pub fn is_written(&self, block: u64) -> bool {
        self.durable.contains_key(&block)
    }
}

pub const SYSTEM: SystemId = SystemId(0x11);
pub const DEVICE: DeviceId = DeviceId(0x22);
pub const INCARNATION: DeviceIncarnation = DeviceIncarnation(0x33);

pub fn parameters(size: u64, journal: u64) -> FormatParameters {
    FormatParameters {
        system: SYSTEM,
        device: DEVICE,
        incarnation: INCARNATION,
        size_bytes: size,
        salt: 0x5a17,
        journal_bytes: Some(journal),
        force: false,
    }
}

/// Formats a disk, to the end.
pub fn format(disk: &mut Disk, parameters: FormatParameters) -> Result<(), sds_store::error::FormatError> {
    run_formatter(disk, Formatter::new(parameters)?)
}

fn run_formatter(disk: &mut Disk, mut formatter: Formatter) -> Result<(), sds_store::error::FormatError> {
    let mut out = Vec::new();
    formatter.start(&mut out);
    loop {
        out.drain(..).for_each(|request| disk.submit(request));
        let done = disk.complete(0);
        if let Some(result) = formatter.step(done, &mut out) {
            disk.in_flight.clear();
            return result.map(|_| ());
        }
    }
}

pub fn open_parameters(disk: &Disk, options: Options) -> OpenParameters {
    OpenParameters {
        size_bytes: disk.size,
        system: Some(SYSTEM),
        device: Some(DEVICE),
        incarnation: Some(INCARNATION),
        after_open_count: 0,
        options,
    }
}

/// Opens a disk, to the end.
pub fn open(disk: &mut Disk, options: Options) -> Result<(Store, Recovered), OpenError> {
    open_as(disk, open_parameters(disk, options))
}

pub fn open_as(disk: &mut Disk, parameters: OpenParameters) -> Result<(Store, Recovered), OpenError> {
    let mut opener = Opener::new(parameters);
    let mut out = Vec::new();
    opener.start(&mut out)?;
    loop {
        out.drain(..).for_each(|request| disk.submit(request));
        let done = disk.complete(0);
        if let Some(result) = opener.step(done, &mut out) {
            let Opened { store, recovered } = result?;
            store.check_invariants();
            return Ok((store, recovered));
        }
    }
}

/// Packs every layer as soon as it can.
pub const FORCED: Option<Packing> = Some(Packing { after_ms: 0, speed: mdm_api::model::RebuildSpeed::Fast });

/// The store of a disk up to this size recounts itself after each event. A larger one does so when it is opened.
const CHECKED_BYTES_MAX: u64 = 64 << 20;

/// A store, its disk, and the time.
pub struct Machine {
    pub disk: Disk,
    pub store: Store,
    pub now: Nanos,
    pub token: u64,
    pub actions: VecDeque<Action>,
    /// The next event is not the last of its turn: no upkeep follows it.
    pub defers_upkeep: bool,
    /// Layers that wait to be compressed.
    pub tasks: VecDeque<Box<PackTask>>,
    scratch: Vec<Action>,
}

impl Machine {
    /// With `STORE_PACKED` in the environment, it packs by force.
    pub fn new(disk: Disk, mut store: Store) -> Self {
        store.set_packing(std::env::var_os("STORE_PACKED").and(FORCED));
        Self {
            tasks: VecDeque::new(),
            disk,
            store,
            now: Nanos(1_000_000_000),
            token: 0,
            actions: VecDeque::new(),
            defers_upkeep: false,
            scratch: Vec::new(),
        }
    }

    pub fn fresh(size: u64, journal: u64) -> Self {
        Self::fresh_with(size, journal, Options::default())
    }

    pub fn fresh_with(size: u64, journal: u64, options: Options) -> Self {
        Self::formatted(size, Formatter::new(parameters(size, journal)).unwrap(), options)
    }

    /// An empty device of format 1, as stored devices began.
    pub fn of_first_format(size: u64, journal: u64, options: Options) -> Self {
        Self::formatted(size, Formatter::of_first_format(parameters(size, journal)).unwrap(), options)
    }

    fn formatted(size: u64, formatter: Formatter, options: Options) -> Self {
        let mut disk = Disk::new(size);
        run_formatter(&mut disk, formatter).unwrap();
        let (store, recovered) = open(&mut disk, options).unwrap();
        assert_eq!(recovered.open_count, 1);
        Self::new(disk, store)
    }

    pub fn event(&mut self, event: Event) {
        let mut out = std::mem::take(&mut self.scratch);
        self.store.handle(self.now, event, &mut out);
        if !std::mem::take(&mut self.defers_upkeep) {
            self.store.begin_slice();
            self.store.upkeep(&mut out);
            self.store.end_slice();
        }
        if self.disk.size <= CHECKED_BYTES_MAX {
            self.store.check_invariants();
        }
        for action in out.drain(..) {
            trace::note(&action);
            match action {
                Action::Disk(request) => self.disk.submit(request),
                Action::Pack(task) => self.tasks.push_back(task),
                other => self.actions.push_back(other),
            }
        }
        self.scratch = out;
    }

    pub fn request(&mut self, request: Request) -> Token {
        self.token += 1;
        let token = Token(self.token);
        self.event(Event::Request { token, request });
        token
    }

    pub fn tick(&mut self, ms: u64) {
        self.compress();
        self.now = self.now.plus_ms(ms);
        self.event(Event::Tick);
    }

    /// Runs one task, if there is one.
    pub fn compress(&mut self) {
        if let Some(task) = self.tasks.pop_front() {
            self.event(Event::Packed(Box::new(task.run())));
        }
    }

    /// Completes one operation, if there is one.
    pub fn complete(&mut self, index: usize) {
        let done = self.disk.complete(index);
        self.event(Event::Disk(done));
    }

    pub fn run_disk(&mut self) {
        while !self.disk.in_flight.is_empty() {
            self.complete(0);
        }
    }

    /// Runs until the request is answered.
    pub fn answer(&mut self, token: Token) -> Result<sds_api::answer::Answer, sds_api::answer::StoreError> {
        for _ in 0..1_000_000 {
            let found = self.actions.iter().position(|o| matches!(o, Action::Done { token: t, .. } if *t == token));
            if let Some(index) = found {
                let Some(Action::Done { result, .. }) = self.actions.remove(index) else { unreachable!() };
                return result;
            }
            if self.disk.in_flight.is_empty() { self.tick(50) } else { self.complete(0) }
        }
        panic!("never answered: {}", self.store.describe());
    }

    pub fn call(&mut self, request: Request) -> Result<sds_api::answer::Answer, sds_api::answer::StoreError> {
        let token = self.request(request);
        self.answer(token)
    }

    /// Waits for the end of the groups that an opening has left half forgotten, as a server does.
    pub fn finish_forgetting(&mut self) {
        for pg in self.store.groups_being_forgotten() {
            self.call(Request::ForgetPg { pg }).unwrap();
        }
    }

    /// Power fails; the disk as it may be then is opened again.
    pub fn reopen_after_crash(&mut self, random: &mut Random) -> Result<Recovered, OpenError> {
        let mut disk = self.disk.crash(random);
        let (store, recovered) = open(&mut disk, Options::default())?;
        let (now, token) = (self.now, self.token);
        *self = Self::new(disk, store);
        (self.now, self.token) = (now, token);
        Ok(recovered)
    }
}

/// An id that no operation has.
pub const NO_OP: OpId = OpId(u64::MAX);
