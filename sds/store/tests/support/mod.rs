//! Drives a store on a disk in memory, which takes every liberty that the media rules of `sds_store::io` give.

#![allow(dead_code)]

use std::collections::VecDeque;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, DeviceIncarnation, SystemId};
pub use random::Random;
pub use rig::disk::Disk;
use sds_api::store::{Request, Token};
use sds_store::action::Action;
use sds_store::error::OpenError;
use sds_store::event::Event;
use sds_store::format::{FormatParameters, Formatter};
use sds_store::io::OpId;
use sds_store::open::{OpenParameters, Opened, Opener};
use sds_store::pack::{PackTask, Packing};
use sds_store::recovered::Recovered;
use sds_store::store::{Options, Store};

pub mod compare;
pub mod model;
pub mod scene;
pub mod trace;
pub mod world;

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
        out.drain(..).for_each(|request| _ = disk.submit(request));
        let done = disk.complete(0);
        if let Some(result) = formatter.step(done, &mut out) {
            disk.in_flight.clear();
            return result.map(|_| ());
        }
    }
}

pub fn open_parameters(disk: &Disk, options: Options) -> OpenParameters {
    OpenParameters {
        size_bytes: disk.size(),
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
        out.drain(..).for_each(|request| _ = disk.submit(request));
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
        let mut disk = Disk::blank(size);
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
        if self.disk.size() <= CHECKED_BYTES_MAX {
            self.store.check_invariants();
        }
        for action in out.drain(..) {
            trace::note(&action);
            match action {
                Action::Disk(request) => _ = self.disk.submit(request),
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
