//! Pools with local volumes: they fill as far as others, however unequal the volumes are, and their groups may come and go quickly.

use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef};
use mdm_api::placement::CHUNK_BYTES;

use super::{HANGS_AFTER, HEALED_WITHIN, STEP_WITHIN, Scenario, WHOLE};
use crate::clock::{MS, SECOND, Time};
use crate::cluster::{self, command};
use crate::faults::coding::CodingPlan;
use crate::faults::snapshots::snapshot_of;
use crate::host::volume::Load;
use crate::layouts::{Layouts, local_volume, striped_volume};
use crate::plan::Plan;
use crate::rng::Rng;
use crate::run::{Outcome, play};
use crate::statements::Extent;
use crate::trace::Trace;
use crate::world::World;

/// What many seeds together must reach.
pub const REACHED: [&str; 7] = [FILLED, ONE_HOST, OUTGROWN, WAITED, HEALED, CHURN, RETURNED];
const FILLED: &str = "a mixed pool fills to 90 %";
const ONE_HOST: &str = "all local volumes begin on one host";
const OUTGROWN: &str = "a writer fills twice the capacity of its host";
const WAITED: &str = "a write waits for copies to move";
const HEALED: &str = "a pool with unequal volumes heals after a yes";
const CHURN: &str = "ten volumes come and go each second";
const RETURNED: &str = "a disk returns with groups that are gone";

const DEVICE_BYTES: u64 = 96 << 20;
/// A pool takes so many percent of what it is said to hold.
const FILLED_PERCENT: u64 = 90;
const CHURN_SECONDS: u64 = 8;
/// Beside them, a snapshot or an unmap takes no longer than this.
const COMMAND_WITHIN: Time = 2 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Case {
    Fill,
    Outgrow,
    LoseServer,
    Churn,
}

/// Runs a seed.
pub fn run(seed: u64, prints: bool) -> Outcome {
    let mut rng = Rng::new(seed ^ 0x4c4f_4346);
    let case = *rng.pick(&[Case::Fill, Case::Outgrow, Case::LoseServer, Case::Churn]);
    let sds = if case == Case::Outgrow { 6 } else { 3 + rng.index(2) };
    let plan = Plan {
        mdms: 1,
        sds,
        devices: if sds == 3 { 1 + rng.index(2) } else { 1 },
        sdcs: 1,
        volumes: 1,
        pg_count: 16,
        copies: 2,
        min_isr: 1,
        device_bytes: DEVICE_BYTES,
        journal_bytes: 8 << 20,
        workers: 4,
        scrub_period_ms: 0,
        rebuild_grace_ms: if case == Case::Churn { 60_000 } else { 3000 },
        upgrade_ms: 0,
        hard_disks: false,
        faults: Vec::new(),
        coding: CodingPlan::default(),
        layouts: Layouts::Local,
        ..Plan::draw(seed)
    };
    play(World::new(seed, plan, Trace::new(prints)), |world, outcome| {
        Local { pool: Scenario { world, rng, snapshots: Vec::new(), grown: 0 } }.play(case)?;
        world.check_data(outcome, false)
    })
}

struct Local<'a> {
    pool: Scenario<'a>,
}

impl Local<'_> {
    fn play(&mut self, case: Case) -> Result<(), String> {
        cluster::build(self.pool.world)?;
        self.pool.world.wait(HEALED_WITHIN, "the new cluster is not redundant", World::is_redundant)?;
        self.pool.world.run_for(5 * SECOND);
        match case {
            Case::Fill => self.fill(),
            Case::Outgrow => self.outgrow_host(),
            Case::LoseServer => self.lose_server(),
            Case::Churn => self.churn(),
        }?;
        self.await_rest()
    }

    /// S8: the pool takes what it is said to hold.
    fn fill(&mut self) -> Result<(), String> {
        self.write_unequal_volumes(self.capacity_chunks()? * FILLED_PERCENT / 100)?;
        self.pool.note(FILLED);
        Ok(())
    }

    /// One volume at full speed. It is slowed, and gets no error.
    fn outgrow_host(&mut self) -> Result<(), String> {
        let chunks = 2 * (DEVICE_BYTES - self.pool.world.core.plan.data_offset()) / CHUNK_BYTES;
        let place = self.add(local_volume("large", None, chunks * CHUNK_BYTES, Some(0)))?;
        (0..chunks).for_each(|chunk| self.pool.ask_to_write(place, chunk, WHOLE));
        while !self.pool.world.is_quiet() {
            let answered = self.pool.world.core.history.answered;
            self.await_write(|world| world.core.history.answered > answered)?;
        }
        self.pool.note(OUTGROWN);
        Ok(())
    }

    /// S4: if the pool is said to heal, it does.
    fn lose_server(&mut self) -> Result<(), String> {
        let percent = self.pool.rng.between(30, 70);
        self.write_unequal_volumes(self.capacity_chunks()? * percent / 100)?;
        self.await_rest()?;
        let (world, place) = (&mut *self.pool.world, self.pool.rng.index(2));
        let server = world.core.directory.sds_nodes[place];
        world.try_loss(place, Extent::Host)?;
        let was_lost = !world.core.reach[server].running;
        world.power_on(server);
        if was_lost {
            self.pool.note(HEALED);
        }
        Ok(())
    }

    /// Groups that come and go delay no fence, and leave nothing on a disk that was away.
    fn churn(&mut self) -> Result<(), String> {
        let old = self.add(local_volume("old", None, 6 * CHUNK_BYTES, Some(1)))?;
        self.pool.write(old, 0..6, 0..8);
        self.remove(old)?;
        let kept = self.add(self.pool.world.core.plan.add_volume("kept", None, 6 * CHUNK_BYTES))?;
        self.pool.write(kept, 0..6, 0..8);
        let away = self.pool.rng.one_in(2).then(|| self.pool.world.core.directory.sds_nodes[0]);
        if let Some(server) = away {
            self.pool.world.crash(server, true);
            self.pool.world.run_for(2 * HANGS_AFTER);
        }
        self.remove(kept)?;
        for second in 0..CHURN_SECONDS {
            self.churn_for_a_second(second)?;
        }
        self.pool.note(CHURN);
        for name in (10 * CHURN_SECONDS - 10..10 * CHURN_SECONDS).map(|number| format!("brief{number}")) {
            command(self.pool.world, removal(&name))?;
        }
        if let Some(server) = away {
            self.pool.world.power_on(server);
            self.pool.note(RETURNED);
        }
        Ok(())
    }

    fn churn_for_a_second(&mut self, second: u64) -> Result<(), String> {
        let world = &mut *self.pool.world;
        let (volume, sdc) = world.core.directory.mappings[0];
        let unmap = AdminCommand::UnmapVolume { volume: "v0".into(), sdc: None };
        let is_unmapping = second % 4 == 1;
        let asked = world.operator().command(match second % 4 {
            1 => unmap,
            2 => cluster::map_command(volume, sdc),
            _ => snapshot_of(volume, &format!("s{second}")),
        });
        let began = world.core.now;
        for number in 10 * second..10 * second + 10 {
            world.operator().command(local_volume(&format!("brief{number}"), None, CHUNK_BYTES, None));
            if let Some(older) = number.checked_sub(10) {
                world.operator().command(removal(&format!("brief{older}")));
            }
            world.run_for(100 * MS);
        }
        world.run_until(began + COMMAND_WITHIN - world.core.now, |world| world.answer(asked).is_some());
        match world.take_answer(asked) {
            Some(Some(Ok(_))) if is_unmapping => world.core.watch.fence(&mut world.core.history, volume, sdc),
            Some(Some(Ok(_))) => {}
            other => {
                return Err(world.wrong(&format!("liveness: a command beside new local volumes has led to {other:?}")));
            }
        }
        Ok(())
    }

    /// Volumes of very different sizes, most of them local, are written in turns.
    fn write_unequal_volumes(&mut self, mut chunks: u64) -> Result<(), String> {
        let (servers, is_one_host) = (self.pool.world.core.plan.sds, self.pool.rng.one_in(2));
        if is_one_host {
            self.pool.note(ONE_HOST);
        }
        let mut unwritten = Vec::new();
        while chunks > 0 {
            let size = self.pool.rng.between(1, 3).pow(2) << self.pool.rng.below(5);
            let (name, size) = (format!("v{}", unwritten.len() + 1), size.min(chunks));
            let near = if is_one_host { 0 } else { self.pool.rng.index(servers) };
            let add = match self.pool.rng.one_in(4) {
                true => striped_volume(&name, None, size * CHUNK_BYTES),
                false => local_volume(&name, None, size * CHUNK_BYTES, Some(near)),
            };
            unwritten.push((self.add(add)?, 0..size));
            chunks -= size;
        }
        while !unwritten.is_empty() {
            let at = self.pool.rng.index(unwritten.len());
            let (place, left) = &mut unwritten[at];
            match left.next() {
                Some(chunk) => self.pool.ask_to_write(*place, chunk, WHOLE),
                None => drop(unwritten.swap_remove(at)),
            }
            self.await_write(World::is_quiet)?;
        }
        Ok(())
    }

    fn await_write(&mut self, is_done: impl Fn(&World) -> bool) -> Result<(), String> {
        if self.pool.world.run_until(SECOND, &is_done) {
            return Ok(());
        }
        self.pool.note(WAITED);
        self.pool.wait(STEP_WITHIN, "a write waits although the pool has space (P12)", is_done)
    }

    /// Moves come to an end.
    fn await_rest(&mut self) -> Result<(), String> {
        let end = self.pool.world.core.now + HEALED_WITHIN;
        let mut before = None;
        while before.replace(self.pool.world.core.watch.configs) != Some(self.pool.world.core.watch.configs) {
            if self.pool.world.core.now > end {
                return Err(self.pool.world.wrong("liveness: copies move without an end"));
            }
            self.pool.world.watch_until(10 * SECOND, |_| false)?;
        }
        self.pool.wait(HEALED_WITHIN, "the pool does not heal", World::is_redundant)
    }

    fn capacity_chunks(&self) -> Result<u64, String> {
        let view = self.pool.world.view().ok_or("nobody leads")?;
        Ok(view.storage_pools[0].data_room().capacity_bytes / CHUNK_BYTES)
    }

    /// Adds and maps a volume, and returns its place.
    fn add(&mut self, add: AdminCommand) -> Result<usize, String> {
        let world = &mut *self.pool.world;
        let CommandAnswer::Volume { id, .. } = command(world, add)? else { return Err("no volume".to_owned()) };
        let (place, sdc) = (world.core.directory.places, world.core.directory.mappings[0].1);
        cluster::map(world, id, place, sdc)?;
        world.core.directory.places += 1;
        world.core.directory.volumes.push(id);
        self.pool.volume(place.into()).load = Load::None;
        Ok(place.into())
    }

    fn remove(&mut self, place: usize) -> Result<(), String> {
        let world = &mut *self.pool.world;
        let id = world.core.directory.volumes[place];
        command(world, AdminCommand::UnmapVolume { volume: ObjectRef(id.to_string()), sdc: None })?;
        world.core.directory.mappings.retain(|(volume, _)| *volume != id);
        command(world, removal(&id.to_string())).map(drop)
    }
}

fn removal(volume: &str) -> AdminCommand {
    AdminCommand::RemoveVolume { volume: volume.into(), only_snapshot: false }
}
