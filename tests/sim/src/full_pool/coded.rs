//! P12, S3 and S8 with erasure coding: pools that are full, have unequal servers, or lose shards.
//!
//! The data fills one volume after the other. The last volume takes only the writes that must not hang.

use std::ops::Range;

use mdm_api::coding::{CodingChoice, Position, Scheme};
use mdm_api::command::AdminCommand;
use mdm_api::ids::DeviceId;
use mdm_api::model::RebuildSpeed;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::space::UNIT_BYTES;
use mdm_view::coding_estimate::Forecast;

use super::{HANGS_AFTER, HEALED_WITHIN, STEP_WITHIN, Scenario, WHOLE};
use crate::clock::SECOND;
use crate::cluster::{self, add_device, command};
use crate::faults::coding::{CodingPlan, coding_command};
use crate::faults::speed_command;
use crate::layouts::Layouts;
use crate::net::NodeId;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::run::{Outcome, play};
use crate::trace::Trace;
use crate::world::World;

/// What many seeds together must reach.
pub const REACHED: [&str; 11] =
    [UNEQUAL, DISCARDS, PAUSED, DEGRADED, LATE_ENCODING, ACCEPTED, REFUSED, SALVAGE, BAD_SHARDS, REMOVAL, FORECAST];
const UNEQUAL: &str = "the servers differ in size";
const DISCARDS: &str = "writes hang, and parts of the stripes are discarded";
const PAUSED: &str = "that happens while rebuilds are paused";
const DEGRADED: &str = "that happens while a server is down";
const LATE_ENCODING: &str = "a nearly full pool grows cold";
const ACCEPTED: &str = "a nearly full pool gets a scheme";
const REFUSED: &str = "a scheme does not fit";
const SALVAGE: &str = "a nearly full pool loses stripes";
const BAD_SHARDS: &str = "bad shards wait for the end of a pause";
const REMOVAL: &str = "a needed holder is to be removed by force";
const FORECAST: &str = "a coded snapshot is removed";

const CHUNKS: u64 = 32;
const DATA_VOLUMES: usize = 11;
const DEVICE_BYTES: u64 = 76 << 20;
/// Rebuilds stop at 85 % of such a device, and writes at about 93 %. Work that has begun may end between the two.
const BACKGROUND_PERCENT_MAX: u64 = 90;
/// What such a device advances for shards, with one batch.
const ADVANCED_PERCENT: u64 = 5;
/// Data does not grow cold in the time of a seed.
const DAY_S: u64 = 86_400;
/// Encoding has ended if nothing changes for so long.
const AT_REST_AFTER_S: u64 = 12;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Case {
    Discards,
    LateEncoding,
    NewScheme,
    Salvage,
    BadShards,
    Removal,
    Forecast,
}

/// Runs a seed.
pub fn run(seed: u64, prints: bool) -> Outcome {
    use Case::{BadShards, Discards, Forecast, LateEncoding, NewScheme, Removal, Salvage};
    let mut rng = Rng::new(seed ^ 0x434f_4446);
    let case =
        *rng.pick(&[Discards, Discards, Discards, LateEncoding, NewScheme, Salvage, BadShards, Removal, Forecast]);
    // With two copies, a bad shard leaves no spare one, and is rebuilt during a pause too.
    let copies = if case == BadShards || rng.one_in(5) { 3 } else { 2 };
    let scheme = Scheme::new(*rng.pick(&[2, 2, 2, 3, 4]), copies - 1).expect("there is such a scheme");
    let plan = Plan {
        mdms: 1,
        sds: scheme.width() + rng.index(2),
        devices: 1,
        sdcs: 1,
        volumes: DATA_VOLUMES + 1,
        chunks: CHUNKS,
        pg_count: match case {
            // With many groups, any two servers would share copies too.
            Removal => 1,
            // Each group has a partly filled unit on each holder. Beside so little data, many of them would be a tenth of the space.
            Forecast => 1,
            _ => 16,
        },
        copies,
        min_isr: copies - 1,
        device_bytes: DEVICE_BYTES,
        journal_bytes: 8 << 20,
        workers: 4,
        scrub_period_ms: if matches!(case, Salvage | BadShards) { 10_000 } else { 0 },
        searches_journals: false,
        // A rebuild would make the holder unnecessary.
        rebuild_grace_ms: if case == Removal { 60_000 } else { 3000 },
        upgrade_ms: 0,
        faults: Vec::new(),
        coding: CodingPlan::default(),
        // Only striped volumes are encoded.
        layouts: Layouts::Striped,
        has_fault_sets: false,
        shares_hosts: false,
        has_second_pool: false,
        ..Plan::draw(seed)
    };
    play(World::new(seed, plan, Trace::new(prints)), |world, outcome| {
        Coded { pool: Scenario { world, rng, snapshots: Vec::new(), grown: 0 }, scheme }.play(case)?;
        // Reads of lost stripes fail, as they should.
        if case == Salvage { Ok(()) } else { world.check_data(outcome, false) }
    })
}

struct Coded<'a> {
    pool: Scenario<'a>,
    scheme: Scheme,
}

impl Coded<'_> {
    fn play(&mut self, case: Case) -> Result<(), String> {
        cluster::build(self.pool.world)?;
        let may_differ = matches!(case, Case::Discards | Case::LateEncoding | Case::NewScheme);
        if may_differ && !self.pool.rng.one_in(if case == Case::Discards { 2 } else { 4 }) {
            self.enlarge_servers()?;
        }
        command(self.pool.world, speed_command(RebuildSpeed::Fast))?;
        self.pool.world.wait(HEALED_WITHIN, "the new cluster is not redundant", World::is_redundant)?;
        self.pool.world.run_for(10 * SECOND);
        match case {
            Case::Discards => self.discard_in_full_pool(),
            Case::LateEncoding => self.encode_late(),
            Case::NewScheme => self.ask_for_scheme(),
            Case::Salvage => self.lose_stripes(),
            Case::BadShards => self.damage_shards_in_pause(),
            Case::Removal => self.remove_needed_holder(),
            Case::Forecast => self.remove_snapshot(),
        }
    }

    /// As many servers as there are copies get three times the space.
    fn enlarge_servers(&mut self) -> Result<(), String> {
        self.pool.note(UNEQUAL);
        let world = &mut *self.pool.world;
        for place in (0..usize::from(world.core.plan.copies)).flat_map(|place| [place; 2]) {
            let slot = world.plug_in_disk(world.core.directory.sds_nodes[place]);
            add_device(world, place, slot)?;
        }
        Ok(())
    }

    fn code_after(&mut self, seconds: u64) -> Result<(), String> {
        command(self.pool.world, coding_command("pool", CodingChoice::Scheme(self.scheme), seconds)).map(drop)
    }

    /// P12: the space of discarded blocks comes back.
    fn discard_in_full_pool(&mut self) -> Result<(), String> {
        self.code_after(1)?;
        while self.add_chunks(8) {
            self.pool.world.run_for(3 * SECOND);
        }
        // Encoding may still free some space.
        while self.pool.world.run_until(AT_REST_AFTER_S * SECOND, World::is_quiet) && self.has_unwritten_chunks() {
            while self.add_chunks(1) {}
        }
        self.pool.note(DISCARDS);
        if self.pool.rng.one_in(2) {
            self.code_after(DAY_S)?;
        }
        let (is_paused, is_degraded) = (self.pool.rng.one_in(3), self.pool.rng.one_in(3));
        if is_paused {
            self.pool.note(PAUSED);
            command(self.pool.world, speed_command(RebuildSpeed::Paused))?;
        }
        let server = *self.pool.rng.pick(&self.pool.world.core.directory.sds_nodes);
        if is_degraded {
            self.pool.note(DEGRADED);
            self.pool.world.crash(server, true);
            self.pool.world.run_for(2 * HANGS_AFTER);
        }
        // A group that cannot encode replaces only stripes whose copies would take at most half as much.
        let kept = 16 * self.pool.rng.between(1, if is_degraded { 3 } else { 12 });
        let first = 16 * self.pool.rng.below((WHOLE.end - kept) / 16 + 1);
        for discarded in [0..first, first + kept..WHOLE.end].into_iter().filter(|blocks| !blocks.is_empty()) {
            (0..DATA_VOLUMES).for_each(|place| self.pool.trim(place, self.written_of(place), discarded.clone()));
        }
        self.demand_writes("discards do not let writes go on (P12)")?;
        self.pool.world.power_on(server);
        command(self.pool.world, speed_command(RebuildSpeed::Fast))?;
        self.pool.wait(HEALED_WITHIN, "the pool does not heal", World::is_redundant)?;
        // The chunks of the last volume, and the last one of the data, may be whole.
        let blocks = self.pool.grown * kept + CHUNKS * 16 + WHOLE.end;
        let most_bytes = blocks * 4096 * u64::from(self.pool.world.core.plan.copies) * 11 / 10;
        self.pool
            .wait(HEALED_WITHIN, "stripes take more than copies would (I56)", |world| world.used_bytes() <= most_bytes)
    }

    /// P12: encoding leaves the space that writes need, also on servers that gain nothing from it.
    fn encode_late(&mut self) -> Result<(), String> {
        self.code_after(DAY_S)?;
        self.fill_with_copies(60..80)?;
        self.pool.note(LATE_ENCODING);
        let before = self.pool.world.fullest_percent();
        self.code_after(1)?;
        self.await_rest();
        self.demand_room(before, "the encoding has taken the space that writes need (P12)")?;
        self.demand_free_space()
    }

    /// S8: a scheme that is accepted fits, and one that is refused was not recommended.
    fn ask_for_scheme(&mut self) -> Result<(), String> {
        self.fill_with_copies(40..95)?;
        let estimate = self.pool.world.coding_estimate(Some(self.scheme))?;
        let answer = Forecast::of(&estimate, Some(self.scheme)).ok_or("the estimate lacks the scheme")?.json();
        let (pays, free) = (answer["pays"] == true, self.pool.free_chunks());
        if let Err(refusal) = self.code_after(1) {
            self.pool.note(REFUSED);
            return if pays {
                Err(self.pool.world.wrong(&format!("S8: the estimate recommends this: {refusal}")))
            } else {
                Ok(())
            };
        }
        self.pool.note(ACCEPTED);
        self.await_rest();
        let (world, chunks) = (&*self.pool.world, self.pool.grown);
        let coded = world.named_stripes().len() as u64;
        if coded < chunks * 4 / 5 {
            return Err(world.wrong(&format!("S8: the scheme was accepted, and only {coded} of {chunks} chunks fit")));
        }
        if pays && answer["more_data_percent"].as_i64() >= Some(25) && self.pool.free_chunks() < free / 2 {
            return Err(world.wrong(&format!("S8: the estimate promised a gain, and {free} MiB were free before")));
        }
        self.demand_free_space()
    }

    /// P12: what is left of lost stripes is mirrored only as far as that leaves room for writes.
    fn lose_stripes(&mut self) -> Result<(), String> {
        self.code_after(1)?;
        let percent = self.pool.rng.between(55, 75);
        while self.pool.world.fullest_percent() < percent && self.add_chunks(4) {
            self.pool.world.run_for(5 * SECOND);
        }
        self.await_rest();
        self.pool.note(SALVAGE);
        let before = self.pool.world.fullest_percent();
        self.pool.world.core.watch.accepts_loss = true;
        let servers = self.pool.world.core.directory.sds_nodes.clone();
        servers.into_iter().take(self.scheme.parity() + 1).for_each(|server| self.rot(server));
        self.pool.world.run_for(20 * SECOND);
        self.await_rest();
        self.demand_room(before, "lost stripes have filled the pool (P12)")
    }

    /// S3: bad shards count from the moment that they are known.
    fn damage_shards_in_pause(&mut self) -> Result<(), String> {
        self.encode_few_chunks(16)?;
        command(self.pool.world, speed_command(RebuildSpeed::Paused))?;
        self.pool.note(BAD_SHARDS);
        let holder = *self.pool.rng.pick(&self.holders());
        self.rot(self.pool.world.core.directory.devices[&holder].0);
        self.pool.world.watch_until(STEP_WITHIN, |_| false)?;
        self.pool.world.check_failures_survived()?;
        command(self.pool.world, speed_command(RebuildSpeed::Fast))?;
        let parity = self.scheme.parity();
        self.pool.wait(HEALED_WITHIN, "bad shards are not rebuilt", |world| {
            world.is_redundant() && world.failures_survived() == Some(parity)
        })
    }

    /// I46: a holder without which stripes cannot be read is not removed without a question.
    fn remove_needed_holder(&mut self) -> Result<(), String> {
        self.encode_few_chunks(4)?;
        let holders = self.holders();
        let stopped = &holders[..=self.scheme.parity()];
        let world = &mut *self.pool.world;
        let servers = Vec::from_iter(stopped.iter().map(|holder| world.core.directory.devices[holder].0));
        let stays_on = self.pool.rng.one_in(3);
        servers.iter().skip(stays_on.into()).for_each(|server| world.crash(*server, true));
        world.run_for(2 * HANGS_AFTER);
        let device = stopped[0].to_string().as_str().into();
        if command(world, AdminCommand::RemoveDevice { device, force: true, accept_loss: Vec::new(), erase: false })
            .is_ok()
        {
            return Err(world.wrong("I46: needed shards were removed without a question"));
        }
        servers.iter().for_each(|server| world.power_on(*server));
        self.pool.note(REMOVAL);
        self.pool.wait(HEALED_WITHIN, "the pool does not heal", World::is_redundant)
    }

    /// S8: the removal of a coded snapshot frees what was forecast.
    fn remove_snapshot(&mut self) -> Result<(), String> {
        self.encode_few_chunks(CHUNKS)?;
        self.pool.snapshot(0)?;
        let changed = 32 * self.pool.rng.between(3, 8);
        let first = 16 * self.pool.rng.below((WHOLE.end - changed) / 16 + 1);
        // Slow writes give batches of one layer.
        let pause = *self.pool.rng.pick(&[0, SECOND / 4, 2 * SECOND]);
        for chunk in 0..CHUNKS {
            self.pool.write(0, chunk..chunk + 1, first..first + changed);
            self.pool.world.run_for(pause);
        }
        self.pool.note(FORECAST);
        let snapshot = self.pool.snapshots.remove(0);
        self.pool.world.remove_as_forecast(&[&snapshot]).map(drop)
    }

    fn encode_few_chunks(&mut self, chunks: u64) -> Result<(), String> {
        self.code_after(1)?;
        self.add_chunks(chunks);
        self.pool.wait(STEP_WITHIN, "the data is not encoded", |world| world.named_stripes().len() as u64 == chunks)?;
        self.await_rest();
        Ok(())
    }

    /// Those of the first group, beginning with the ones that have no copy of it.
    fn holders(&self) -> Vec<DeviceId> {
        let stripes = self.pool.world.named_stripes();
        let Some((config, _)) = stripes.first() else { return Vec::new() };
        let positions = config.target_row().into_iter().flat_map(|row| &row.positions);
        let mut holders = Vec::from_iter(positions.filter_map(Position::complete_holder));
        holders.sort_by_key(|holder| config.isr.contains(holder));
        holders
    }

    fn rot(&mut self, server: NodeId) {
        let world = &mut *self.pool.world;
        world.core.watch.may_lose_blocks = true;
        world.note_damage(server, 0);
        let data = world.core.plan.data_offset();
        world.change_disk(server, 0, |slot| slot.disk.rot_all(data));
    }

    fn has_unwritten_chunks(&self) -> bool {
        self.pool.grown < DATA_VOLUMES as u64 * CHUNKS
    }

    fn written_of(&self, place: usize) -> Range<u64> {
        0..self.pool.grown.saturating_sub(place as u64 * CHUNKS).min(CHUNKS)
    }

    /// False if a write hangs, or all volumes are written.
    fn add_chunks(&mut self, count: u64) -> bool {
        (0..count).all(|_| {
            let (place, chunk) = ((self.pool.grown / CHUNKS) as usize, self.pool.grown % CHUNKS);
            self.has_unwritten_chunks() && {
                self.pool.grown += 1;
                self.pool.write(place, chunk..chunk + 1, WHOLE)
            }
        })
    }

    /// Writes until the fullest device has some of these percents of what writes can use.
    fn fill_with_copies(&mut self, percents: Range<u64>) -> Result<(), String> {
        let view = self.pool.world.view().ok_or("nobody leads")?;
        let percent = self.pool.rng.between(percents.start, percents.end);
        self.add_chunks(view.storage_pools[0].data_room().capacity_bytes * percent / 100 / CHUNK_BYTES);
        self.pool.world.run_for(5 * SECOND);
        Ok(())
    }

    /// Waits until the used space stands still.
    fn await_rest(&mut self) {
        let mut before = None;
        while before.replace(self.pool.world.used_bytes()) != Some(self.pool.world.used_bytes()) {
            self.pool.world.run_for(AT_REST_AFTER_S * SECOND);
        }
    }

    /// The fullest device had so many percent. Work in the background must have stopped about where rebuilds do.
    fn demand_room(&mut self, before: u64, failure: &str) -> Result<(), String> {
        let percent = self.pool.world.fullest_percent();
        if percent > BACKGROUND_PERCENT_MAX.max(before + ADVANCED_PERCENT) {
            return Err(self.pool.world.wrong(&format!("{failure}: a device went from {before} % to {percent} %")));
        }
        self.demand_writes(failure)
    }

    /// A small write to each group, and all that waited before, must be answered.
    fn demand_writes(&mut self, failure: &str) -> Result<(), String> {
        (0..self.pool.world.core.plan.pg_count.into())
            .for_each(|chunk| self.pool.ask_to_write(DATA_VOLUMES, chunk, 0..16));
        self.pool.wait(2 * STEP_WITHIN, failure, World::is_quiet)
    }

    /// S8: four fifths of the free space can be written, also if that data is encoded meanwhile.
    fn demand_free_space(&mut self) -> Result<(), String> {
        self.pool.world.run_for(5 * SECOND);
        let free = self.pool.free_chunks();
        for _ in 0..free * 4 / 5 {
            if !self.add_chunks(1) && !self.pool.world.run_until(STEP_WITHIN, World::is_quiet) {
                return Err(self
                    .pool
                    .world
                    .wrong(&format!("S8: not even 80 % of {free} MiB of free space can be written")));
            }
            self.pool.world.run_for(SECOND / 4);
        }
        Ok(())
    }
}

impl World {
    /// The used units and all units of each open device.
    fn fills(&self) -> impl Iterator<Item = (u64, u64)> {
        let spaces = self.data_nodes().flat_map(|server| server.open_stores()).map(|(_, store)| store.space());
        spaces.map(|space| (space.aus_total - space.aus_unused() - space.aus_quarantined, space.aus_total))
    }

    fn used_bytes(&self) -> u64 {
        self.fills().map(|(used, _)| used * UNIT_BYTES).sum()
    }

    pub(crate) fn fullest_percent(&self) -> u64 {
        self.fills().map(|(used, all)| (100 * used).div_ceil(all)).max().unwrap_or_default()
    }
}
