//! The scenarios, each with its figures and their targets.

use std::time::Duration;

use anyhow::Context;
use mdm_api::command::{AdminCommand, Query};
use mdm_api::control::{ControlMessage, PeerRole, Request, encode_small};
use mdm_api::epoch::Revision;
use mdm_api::ids::VolumeId;
use mdm_api::map::MapView;
use mdm_api::timing::Timing;
use mdm_node::Event;
use serde::Serialize;

use super::Size;
use super::build::{add_volume, by_id, map_volume};
use super::growth::Turn;
use super::meter::Cost;
use super::server::Bystander;
use super::world::{RESTART_MS, World, created};

/// Virtual seconds for which a lasting state is watched.
const WATCHED_S: u32 = 20;
/// Volumes that go through their life, and how many at a time.
const LIVES: usize = 100;
const AT_ONCE: usize = 20;
/// How often short cells run when growth is measured.
const REPEATS: usize = 5;

/// One measured value.
#[derive(Serialize)]
pub struct Figure {
    pub cell: &'static str,
    pub what: &'static str,
    pub unit: &'static str,
    pub value: f64,
    /// The most that is acceptable with 1,000 servers.
    pub target: f64,
}

/// The figures of one cell: what, unit, value and target.
type Figures = Vec<(&'static str, &'static str, f64, f64)>;

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn mb(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

const CELLS: [(&str, fn(&mut World) -> anyhow::Result<Figures>); 11] = [
    ("build", build),
    ("rest", rest),
    ("list", list),
    ("state", state),
    ("first map", first_map),
    ("one command", one_command),
    ("delta", delta),
    ("death", death),
    ("row", row),
    ("rebuild", rebuild),
    ("blackout", blackout),
];

/// Builds a system and runs all cells on it. `show` gets each figure as soon as it is known.
pub fn run(size: &Size, mut show: impl FnMut(Figure)) -> anyhow::Result<()> {
    let mut world = World::build(size).context("cannot build the system")?;
    for (cell, measure) in CELLS {
        for (what, unit, value, target) in measure(&mut world).with_context(|| format!("in the cell '{cell}'"))? {
            show(Figure { cell, what, unit, value, target });
        }
        recover(&mut world).with_context(|| format!("after the cell '{cell}'"))?;
    }
    Ok(())
}

/// The CPU time of each cell, for [`super::growth`]. Short cells are repeated, and their median counts. So is `state`: its first
/// save repeats a part of the build, which differs with the size.
pub fn costs(size: &Size, turn: Turn) -> anyhow::Result<Vec<(&'static str, f64)>> {
    let mut world = World::build(size).context("cannot build the system")?;
    world.manager.turn = Some(turn);
    let mut costs = Vec::new();
    for (cell, measure) in CELLS {
        let mut runs = Vec::new();
        for _ in 0..if ["list", "state", "delta", "death"].contains(&cell) { REPEATS } else { 1 } {
            let figures = measure(&mut world).with_context(|| format!("in the cell '{cell}'"))?;
            runs.extend(
                figures.iter().find(|(what, unit, ..)| *unit == "ms" && *what != "virtual time").map(|figure| figure.2),
            );
            recover(&mut world).with_context(|| format!("after the cell '{cell}'"))?;
        }
        runs.sort_by(f64::total_cmp);
        // A larger system is built by more commands, and the cost of one is compared.
        let commands = if cell == "build" { f64::from(size.volumes) } else { 1.0 };
        costs.push((cell, runs.get(runs.len() / 2).context("the cell has no CPU time")? / commands));
    }
    Ok(costs)
}

fn recover(world: &mut World) -> anyhow::Result<()> {
    world.heal()?;
    world.pass(1000)?;
    world.manager.cost = Cost::default();
    Ok(())
}

fn build(world: &mut World) -> anyhow::Result<Figures> {
    let cost = world.manager.cost;
    Ok(vec![("CPU", "ms", ms(cost.cpu), 60_000.0), ("longest step", "ms", ms(cost.longest_step), 50.0)])
}

fn watch(world: &mut World, target_ms: f64) -> anyhow::Result<Figures> {
    world.manager.cost = Cost::default();
    world.pass(u64::from(WATCHED_S) * 1000)?;
    Ok(vec![("CPU per second", "ms", ms(world.manager.cost.cpu / WATCHED_S), target_ms)])
}

fn rest(world: &mut World) -> anyhow::Result<Figures> {
    watch(world, 150.0)
}

fn list(world: &mut World) -> anyhow::Result<Figures> {
    let result = Ok(Box::new(world.manager.call(world.tool, |_| Request::Query(Query::System))?));
    let (cost, bytes) = (world.manager.cost, encode_small(&ControlMessage::Response { id: 0, result }).len());
    Ok(vec![("longest step", "ms", ms(cost.longest_step), 30.0), ("sent", "MB", mb(bytes as u64), 5.0)])
}

/// Commands fill the log until the manager saves its state.
fn state(world: &mut World) -> anyhow::Result<Figures> {
    world.manager.saving = None;
    let saving = loop {
        world.manager.cost = Cost::default();
        world.run_all([AdminCommand::RenameSystem { name: "bench".to_owned() }])?;
        if let Some(saving) = world.manager.saving {
            break saving;
        }
    };
    Ok(vec![
        ("memory of the process", "MB", mb(usage::resident_bytes()), 500.0),
        ("size", "MB", mb(world.state().to_bytes().len() as u64), 50.0),
        ("CPU of the saving thread", "ms", ms(saving.cpu), 20_000.0),
        ("longest step of a save", "ms", ms(world.manager.cost.longest_step), 50.0),
    ])
}

fn first_map(world: &mut World) -> anyhow::Result<Figures> {
    let servers = world.servers.iter().map(|server| (PeerRole::Sds(server.id), MapView::Sds(server.id)));
    let clients = world.clients.iter().map(|client| (PeerRole::Sdc(client.id), MapView::Sdc(client.id)));
    let all: Vec<_> = servers.chain(clients).collect();
    for (peer, view) in all {
        let connection = world.manager.connect(peer)?;
        world.manager.feed(vec![Event::Follow { connection, view, have: Revision(0) }])?;
        world.manager.feed(vec![Event::Disconnected { connection, was_reset: false }])?;
    }
    let cost = world.manager.cost;
    Ok(vec![("CPU", "ms", ms(cost.cpu), 5000.0), ("sent", "MB", mb(cost.bytes), 10_000.0)])
}

/// Volumes are created, mapped, opened, unmapped and removed. The heartbeats of that time are included.
fn one_command(world: &mut World) -> anyhow::Result<Figures> {
    for _ in 0..LIVES / AT_ONCE {
        let adds: Vec<_> = world
            .pools
            .iter()
            .cycle()
            .zip(0..AT_ONCE)
            .map(|(pool, number)| add_volume(format!("new{number}"), *pool))
            .collect();
        let volumes = world.run_all(adds)?.into_iter().map(|answer| created(answer).map(VolumeId));
        let volumes: Vec<VolumeId> = volumes.collect::<anyhow::Result<_>>()?;
        let client = world.clients[0].id;
        world.run_all(volumes.iter().map(|volume| map_volume(*volume, client)))?;
        volumes.iter().try_for_each(|volume| world.open(*volume, 0))?;
        world.run_all(volumes.iter().map(|volume| AdminCommand::UnmapVolume { volume: by_id(volume.0), sdc: None }))?;
        world.run_all(
            volumes.iter().map(|volume| AdminCommand::RemoveVolume { volume: by_id(volume.0), only_snapshot: false }),
        )?;
    }
    Ok(vec![("CPU per command", "ms", ms(world.manager.cost.cpu) / (5 * LIVES) as f64, 2.0)])
}

/// Another server's device changes.
fn delta(world: &mut World) -> anyhow::Result<Figures> {
    let mut bystander = Bystander::start(world)?;
    let device = world.servers[0].devices.first().context("there is no device")?.0;
    world.run_all([AdminCommand::RenameDevice {
        device: by_id(device),
        name: format!("renamed{}", world.state().revision().0),
    }])?;
    // Otherwise a small map is still in the processor's cache from being loaded.
    world.tick()?;
    Ok(vec![("step of a data server", "ms", ms(bystander.follow(world)?.longest_step), 5.0)])
}

/// Silences the first servers, and waits until no group that has a primary counts on them.
fn silence(world: &mut World, count: usize) -> anyhow::Result<Cost> {
    world.servers.iter_mut().take(count).for_each(|server| server.is_silent = true);
    world.until("the servers count as dead", |world| {
        let state = world.state();
        let is_over = |isr: &[_]| isr.iter().all(|device| state.is_fit(*device));
        world.servers.iter().take(count).all(|server| state.sds().get(&server.id).is_some_and(|sds| !sds.connected))
            && state.pgs().values().all(|record| record.config.primary.is_none() || is_over(&record.config.isr))
    })?;
    Ok(world.manager.cost)
}

fn death(world: &mut World) -> anyhow::Result<Figures> {
    let cost = silence(world, 1)?;
    Ok(vec![("CPU", "ms", ms(cost.cpu), 200.0), ("sent", "MB", mb(cost.bytes), 20.0)])
}

/// 40 of 1,000 servers.
fn row(world: &mut World) -> anyhow::Result<Figures> {
    let cost = silence(world, (world.servers.len() / 25).max(1))?;
    Ok(vec![("CPU", "ms", ms(cost.cpu), 1000.0), ("longest step", "ms", ms(cost.longest_step), 50.0)])
}

/// 8 of 1,000 servers are lost for good: about 1,000 of 65,536 groups are copied.
fn rebuild(world: &mut World) -> anyhow::Result<Figures> {
    silence(world, (world.servers.len() / 125).max(1))?;
    world.pass(Timing::DEFAULT.rebuild_grace_ms + 2000)?;
    let longest_step = ("longest step", "ms", ms(world.manager.cost.longest_step), 50.0);
    Ok([watch(world, 250.0)?, vec![longest_step]].concat())
}

/// All data servers lose power, and start again together.
fn blackout(world: &mut World) -> anyhow::Result<Figures> {
    silence(world, world.servers.len())?;
    world.pass(RESTART_MS)?;
    world.manager.cost = Cost::default();
    (0..world.servers.len()).try_for_each(|place| world.register(place))?;
    let took_ms = world.until("all groups have a primary", |world| {
        world.state().pgs().values().all(|record| record.config.primary.is_some())
    })?;
    Ok(vec![("virtual time", "ms", took_ms as f64, 10_000.0), ("CPU", "ms", ms(world.manager.cost.cpu), 10_000.0)])
}
