//! P12: a pool or its chunk tables fill up, and an administrator who follows `status` gets the writes going again.
//!
//! Three volumes take part: a database with snapshots, files of which most are deleted, and one that only grows.

pub mod coded;
pub mod local;

use std::ops::Range;

use mdm_api::capacity::Compress;
use mdm_api::command::Alert;
use mdm_api::placement::CHUNK_BYTES;
use sdc_client::io::IoRequest;

use crate::clock::{MS, SECOND, Time};
use crate::cluster::{self, command};
use crate::faults::capacity::compress_command;
use crate::history::{BLOCK, written};
use crate::host::Host;
use crate::host::volume::Volume;
use crate::net::NodeId;
use crate::plan::{Plan, SMALL_DEVICE};
use crate::rng::Rng;
use crate::run::{Outcome, play};
use crate::statements::SET_UP;
use crate::trace::Trace;
use crate::workload::{Drawn, read, write};
use crate::world::World;

/// What many seeds together must reach.
pub const REACHED: [&str; 8] = [SPACE, TABLE, NEARLY_FULL, SERVER_DOWN, LEARNER, LOST_BLOCK, REMOVAL, TRIM];
const SPACE: &str = "writes hang for lack of space";
const TABLE: &str = "writes hang for lack of records";
const NEARLY_FULL: &str = "snapshots are removed from a nearly full pool";
const SERVER_DOWN: &str = "space is freed while a server is down";
const LEARNER: &str = "space is freed beside a learner";
const LOST_BLOCK: &str = "a lost block is overwritten in a newer layer";
const REMOVAL: &str = "the status names snapshots to remove";
const TRIM: &str = "the status advises a trim";

const DATABASE: usize = 0;
const FILES: usize = 1;
const GROWING: usize = 2;
const CHUNKS: u64 = 64;
const WHOLE: Range<u64> = 0..256;
/// The chunks of the database and of the files that are written whole.
const DENSE_CHUNKS: u64 = 20;
/// A request hangs if it takes longer than a failover.
const HANGS_AFTER: Time = 4 * SECOND;
/// A step of the administrator has its effect, and the status shows it, within this time.
const STEP_WITHIN: Time = 40 * SECOND;
const STEPS_MAX: usize = 5;
/// What a device may take after a pass, of what its volumes show. A degraded group leaves merges that free less than a quarter.
const TIDY_PERCENT: u64 = 125;
const HEALED_WITHIN: Time = 180 * SECOND;

/// Runs a seed.
pub fn run(seed: u64, prints: bool) -> Outcome {
    let mut rng = Rng::new(seed ^ 0x4655_4c4c);
    let sds = *rng.pick(&[2, 2, 3]);
    let plan = Plan {
        mdms: 1,
        sds,
        devices: 1,
        sdcs: 1,
        volumes: 3,
        chunks: CHUNKS,
        pg_count: *rng.pick(&[4, 8]),
        copies: 2,
        min_isr: 1,
        device_bytes: SMALL_DEVICE,
        journal_bytes: 8 << 20,
        workers: 4,
        scrub_period_ms: 0,
        searches_journals: false,
        rebuild_grace_ms: 3000,
        upgrade_ms: 0,
        faults: Vec::new(),
        ..Plan::draw(seed)
    };
    play(World::new(seed, plan, Trace::new(prints)), |world, outcome| {
        Scenario { world, rng, snapshots: Vec::new(), grown: 0 }.play()?;
        world.check_data(outcome, false)
    })
}

struct Scenario<'a> {
    world: &'a mut World,
    rng: Rng,
    /// Their names, the oldest first.
    snapshots: Vec<String>,
    /// The chunks of the growing volume that were written.
    grown: u64,
}

impl Scenario<'_> {
    fn play(&mut self) -> Result<(), String> {
        cluster::build(self.world)?;
        self.world.wait(HEALED_WITHIN, "the new cluster is not redundant", World::is_redundant)?;
        self.world.run_for(3 * SECOND);
        if self.rng.one_in(4) {
            self.lose_and_overwrite_block()?;
        }
        let is_nearly_full = self.rng.one_in(5);
        let is_compressed = is_nearly_full || self.rng.one_in(3);
        self.write_first_data(is_compressed)?;
        if is_nearly_full { self.remove_while_nearly_full() } else { self.fill_and_free() }?;
        self.clean_up()
    }

    fn note(&mut self, what: &'static str) {
        self.world.core.marks.hit(what);
        self.world.core.trace.line(self.world.core.now, || format!("scenario: {what}"));
    }

    fn lose_and_overwrite_block(&mut self) -> Result<(), String> {
        self.write(GROWING, CHUNKS - 1..CHUNKS, 0..1);
        self.world.leave_layer(GROWING)?;
        self.world.run_for(5 * SECOND);
        self.world.core.watch.may_lose_blocks = true;
        for node in self.world.core.directory.sds_nodes.clone() {
            self.world.note_damage(node, 0);
            let data = self.world.core.plan.data_offset();
            self.world.change_disk(node, 0, |slot| slot.disk.rot_all(data));
        }
        self.ask(GROWING, read((CHUNKS - 1) * CHUNK_BYTES, BLOCK));
        self.wait(STEP_WITHIN, "no alert names the lost block", |world| alert(world, "blocks_lost").is_some())?;
        self.write(GROWING, CHUNKS - 1..CHUNKS, 0..1);
        self.note(LOST_BLOCK);
        self.wait(STEP_WITHIN, "an overwritten block stays lost", |world| alert(world, "blocks_lost").is_none())
    }

    fn write_first_data(&mut self, is_compressed: bool) -> Result<(), String> {
        self.write(FILES, 0..DENSE_CHUNKS, WHOLE);
        self.write(FILES, DENSE_CHUNKS..CHUNKS, 63..65);
        self.world.leave_layer(FILES)?;
        self.world.core.history.is_compressible = is_compressed;
        self.write(DATABASE, 0..DENSE_CHUNKS, WHOLE);
        // A rebuilt copy lacks these zeros, and must still count as equal after its merges.
        self.trim(DATABASE, 0..DENSE_CHUNKS, 254..255);
        self.world.run_until(HANGS_AFTER, World::is_quiet);
        if is_compressed {
            command(self.world, compress_command(Compress::Cold))?;
            self.world.run_for(10 * SECOND);
            // With the default of a day, nothing more is compressed in the time of a seed.
            if !self.rng.one_in(3) {
                command(self.world, compress_command(Compress::Off))?;
            }
        }
        Ok(())
    }

    /// Merges into compressed data take space, and must leave it to the clients.
    fn remove_while_nearly_full(&mut self) -> Result<(), String> {
        self.snapshot(DATABASE)?;
        for segment in 0..16 {
            self.write(DATABASE, 0..DENSE_CHUNKS, 17 * segment..17 * segment + 1);
        }
        while self.free_chunks() > 12 && self.grow(1) {
            self.world.run_for(SECOND);
        }
        let free = self.free_chunks().min(12);
        self.note(NEARLY_FULL);
        self.remove_all_snapshots()?;
        self.world.run_for(20 * SECOND);
        if !self.grow((free / 2).min(CHUNKS - self.grown)) {
            return Err(self.world.wrong("I56: the removal of a snapshot has filled the pool"));
        }
        Ok(())
    }

    fn free_chunks(&self) -> u64 {
        self.world.view().map_or(0, |view| view.storage_pools[0].free_for_data() / CHUNK_BYTES)
    }

    fn fill_and_free(&mut self) -> Result<(), String> {
        let server = *self.rng.pick(&self.world.core.directory.sds_nodes);
        let stop = self.rng.below(4);
        if stop < 2 {
            self.world.crash(server, true);
            self.world.run_for(2 * HANGS_AFTER);
        }
        if self.rng.one_in(2) { self.fill_table() } else { self.fill_space() }?;
        if stop == 2 {
            self.world.crash(server, true);
        }
        self.ask_to_write(FILES, 0, 0..64);
        self.ask_to_write(DATABASE, CHUNKS - 1, WHOLE);
        for _ in 0..STEPS_MAX {
            if self.world.run_until(STEP_WITHIN, World::is_quiet) {
                return Ok(());
            }
            let Some(Alert { remedy, .. }) = alert(self.world, "pool_full") else {
                return Err(self.world.wrong("S2: writes hang, and the pool is not said to be full"));
            };
            if !self.world.core.reach[server].running && self.rng.one_in(2) {
                self.begin_slow_rebuild(server);
            }
            self.follow(&remedy)?;
            if self.rng.one_in(4) {
                self.cut_power();
            }
        }
        self.wait(STEP_WITHIN, "the advice does not let writes go on (P12)", World::is_quiet)
    }

    /// Small writes everywhere take a record in each round. A weekly trim then takes the last ones.
    fn fill_table(&mut self) -> Result<(), String> {
        let keeps_files = self.rng.one_in(2);
        if keeps_files {
            self.snapshot(FILES)?;
        }
        let most = self.rng.between(1, 6);
        loop {
            self.snapshot(DATABASE)?;
            let first = self.rng.below(16 - most);
            let count = self.rng.between(1, most);
            if !self.write(DATABASE, 0..CHUNKS, first..first + count) {
                break;
            }
        }
        self.note(TABLE);
        self.take_last_records()?;
        self.trim(FILES, 0..CHUNKS, 64..65);
        let end = self.world.core.now + HEALED_WITHIN;
        while !keeps_files && !self.volume(FILES).is_quiet() {
            if self.world.core.now > end || self.world.core.watch.failure.is_some() {
                return Err(self.world.wrong("liveness: a trim without a snapshot waits for records (P12)"));
            }
            self.world.run_for(SECOND);
        }
        Ok(())
    }

    /// Trims under snapshots take records, and free nothing.
    fn take_last_records(&mut self) -> Result<(), String> {
        for (block, chunk) in (32..64).flat_map(|block| (0..DENSE_CHUNKS).map(move |chunk| (block, chunk))) {
            let stores = self.world.data_nodes().flat_map(|server| server.open_stores());
            if stores.map(|(_, store)| store.space().records_free).min() == Some(0) {
                break;
            }
            if chunk == 0 {
                self.snapshot(DATABASE)?;
            }
            self.trim(DATABASE, chunk..chunk + 1, block..block + 1);
            self.world.run_for(20 * MS);
        }
        Ok(())
    }

    fn fill_space(&mut self) -> Result<(), String> {
        let mut has_space = true;
        for _ in 0..self.rng.below(4) {
            self.snapshot(DATABASE)?;
            for _ in 0..self.rng.between(1, 4) {
                let (first, count) = (self.rng.below(128), *self.rng.pick(&[1, 5, 7, 40, 128]));
                has_space = has_space && self.write(DATABASE, 0..DENSE_CHUNKS, first..first + count);
            }
        }
        if has_space && self.grow(CHUNKS) {
            self.write(DATABASE, DENSE_CHUNKS..CHUNKS, WHOLE);
        }
        self.note(SPACE);
        Ok(())
    }

    /// Removes the snapshots that the status names. If it names none, trims the deleted files.
    fn follow(&mut self, remedy: &str) -> Result<(), String> {
        if is_feeding(self.world) {
            self.note(LEARNER);
        }
        if self.world.data_nodes().count() < self.world.core.plan.sds {
            self.note(SERVER_DOWN);
        }
        let named = named_snapshots(remedy, &self.snapshots);
        if named.is_empty() && remedy.contains("fstrim") {
            self.note(TRIM);
            self.trim(FILES, 0..CHUNKS, 64..256);
        }
        for name in named {
            self.note(REMOVAL);
            self.snapshots.retain(|other| *other != name);
            self.world.remove_snapshot(&name)?;
        }
        Ok(())
    }

    /// The server returns, and has received some of its layers.
    fn begin_slow_rebuild(&mut self, server: NodeId) {
        self.world.power_on(server);
        self.world.run_until(STEP_WITHIN, is_feeding);
        self.world.set_disk_slowness(server, 0, 30);
        self.world.run_for(self.rng.below(500 * MS));
    }

    /// All running servers lose their power in the middle of their merges.
    fn cut_power(&mut self) {
        self.world.run_for(self.rng.below(200 * MS));
        let mut servers = self.world.core.directory.sds_nodes.clone();
        servers.retain(|node| self.world.core.reach[*node].running);
        servers.iter().for_each(|node| self.world.crash(*node, true));
        servers.iter().for_each(|node| self.world.power_on(*node));
    }

    /// Most data goes, and its space must come free also while a server is down. With all servers back, no alert may be left.
    fn clean_up(&mut self) -> Result<(), String> {
        self.remove_all_snapshots()?;
        self.trim(GROWING, 0..CHUNKS, WHOLE);
        self.trim(DATABASE, DENSE_CHUNKS..CHUNKS, 16..256);
        self.trim(FILES, 0..CHUNKS, 64..256);
        self.wait(HEALED_WITHIN, "trims are not answered", World::is_quiet)?;
        self.world.await_space(TIDY_PERCENT, HEALED_WITHIN)?;
        self.world.end_slowness();
        self.world.core.directory.sds_nodes.clone().into_iter().for_each(|node| self.world.power_on(node));
        let is_lasting = |alert: &Alert| SET_UP.contains(&alert.code.as_str()) || alert.code == "pool_overpromised";
        self.wait(HEALED_WITHIN, "alerts are left", |world| {
            world.is_quiet()
                && world.is_redundant()
                && world.view().is_some_and(|view| view.alerts.iter().all(is_lasting))
        })
    }

    /// Looks once a second, because a view is costly.
    fn wait(&mut self, bound: Time, what: &str, holds: impl Fn(&World) -> bool) -> Result<(), String> {
        if self.world.watch_until(bound, holds)? { Ok(()) } else { Err(self.world.wrong(&format!("liveness: {what}"))) }
    }

    fn snapshot(&mut self, place: usize) -> Result<(), String> {
        let name = format!("v{place}-{}", self.snapshots.len());
        self.world.take_snapshot(place, &name)?;
        self.snapshots.push(name);
        Ok(())
    }

    fn remove_all_snapshots(&mut self) -> Result<(), String> {
        std::mem::take(&mut self.snapshots).iter().try_for_each(|name| self.world.remove_snapshot(name))
    }

    /// Writes so many more chunks that do not compress. False if one hangs, or the volume is full.
    fn grow(&mut self, chunks: u64) -> bool {
        self.world.core.history.is_compressible = false;
        let wanted = self.grown..self.grown + chunks;
        self.grown = wanted.end.min(CHUNKS);
        wanted.end <= CHUNKS && self.write(GROWING, wanted, WHOLE)
    }

    /// Writes these blocks in one chunk after the other. False if a write hangs.
    fn write(&mut self, place: usize, mut chunks: Range<u64>, blocks: Range<u64>) -> bool {
        chunks.all(|chunk| {
            self.ask_to_write(place, chunk, blocks.clone());
            self.world.run_until(HANGS_AFTER, World::is_quiet)
        })
    }

    fn ask_to_write(&mut self, place: usize, chunk: u64, blocks: Range<u64>) {
        let (offset, length) = bytes_of(chunk, &blocks);
        let drawn = write(&mut self.world.core.history, place as u8, offset, length);
        self.ask(place, drawn);
    }

    /// Does not wait for the answers.
    fn trim(&mut self, place: usize, chunks: Range<u64>, blocks: Range<u64>) {
        for (offset, length) in chunks.map(|chunk| bytes_of(chunk, &blocks)) {
            let request = IoRequest::Zero { offset, length: length as u64 };
            self.ask(place, Drawn { request, writes: written(place as u8, offset, length, 0), reads: 0, offset });
        }
    }

    fn ask(&mut self, place: usize, drawn: Drawn) {
        self.volume(place).ask(drawn);
        self.world.wake_clients();
    }

    fn volume(&mut self, place: usize) -> &mut Volume {
        let Host::Sdc(client) = &mut self.world.hosts[self.world.core.directory.sdc_nodes[0]] else {
            unreachable!("the directory names it as a client")
        };
        &mut client.volumes[place]
    }
}

/// The offset and the length.
fn bytes_of(chunk: u64, blocks: &Range<u64>) -> (u64, usize) {
    (chunk * CHUNK_BYTES + blocks.start * BLOCK as u64, (blocks.end - blocks.start) as usize * BLOCK)
}

fn is_feeding(world: &World) -> bool {
    world.data_nodes().flat_map(|server| server.leaders()).any(|(.., replica)| replica.is_feeding())
}

fn alert(world: &World, code: &str) -> Option<Alert> {
    world.view()?.alerts.into_iter().find(|alert| alert.code == code)
}

/// The snapshots that a text names, one by one or as "from FIRST to LAST".
fn named_snapshots(text: &str, all: &[String]) -> Vec<String> {
    let words = Vec::from_iter(text.split([' ', ',', ';']));
    let place = |word: &str| all.iter().position(|name| name == word);
    let is_in_range = |at: usize| {
        words.windows(3).any(|three| {
            three[1] == "to"
                && place(three[0]).zip(place(three[2])).is_some_and(|(first, last)| (first..=last).contains(&at))
        })
    };
    let named = all.iter().enumerate().filter(|(at, name)| words.contains(&name.as_str()) || is_in_range(*at));
    named.map(|(_, name)| name.clone()).collect()
}
