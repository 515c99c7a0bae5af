//! The cases that each need a system of their own, with one volume.

use anyhow::{Context, ensure};
use sds_api::block::{AU_BLOCKS, CHUNK_BLOCKS};

use super::client::{Kind, Load};
use super::disk::Speed;
use super::figure::Limit::{AtMost, Below, Unlimited};
use super::figure::figure;
use super::fill::Family;
use super::operator::Setup;
use super::server::Server;
use super::world::World;
use super::{Figures, MIB, counted, peak_mib};

/// What the design allows the index for each layer.
const INDEX_LAYER_BYTES: f64 = 216.0;
/// After so long, an idle store has made a checkpoint.
const CHECKPOINT_MS: u64 = 3000;

/// Two servers with so many chunks. The gauge shows all their memory.
fn build(world: &mut World, chunks: u64) -> anyhow::Result<()> {
    world.grow_to(2)?;
    // With one block in each unit, a chunk takes as much space and memory as a full one.
    let blocks = (0..CHUNK_BLOCKS).step_by(AU_BLOCKS.into()).collect();
    let family = Family { volume: world.add_volume("data")?, chunks, blocks };
    world.restart(|world| world.fill(&[family]).map(|()| world.start_gauge()))
}

/// What has waited for checkpoints since the servers started.
fn waiting(world: &World, when: &str) -> Figures {
    let stores = world.servers.iter().filter_map(Server::store);
    let pages = stores.map(|(_, counters)| counters.checkpoint_pages_max).max().context("no store is open")?;
    let above = peak_mib(world)? / 2.0 - world.scale.layers as f64 * INDEX_LAYER_BYTES / MIB;
    Ok(vec![
        figure(format!("{when}: most pages in a checkpoint"), pages as f64, AtMost(8192.0)),
        figure(format!("{when}: MiB above the index, each server"), above, AtMost(256.0)),
    ])
}

/// Empties slow disks. Both servers are killed when `begin` returns.
fn empty(world: &mut World, begin: impl FnOnce(&mut World) -> anyhow::Result<()>) -> Figures {
    build(world, world.scale.layers)?;
    world.set_speed(Speed::SLOW_WRITES);
    let began = world.now;
    begin(world)?;
    let mut figures = waiting(world, "before a kill")?;
    world.kill(&[0, 1])?;
    world.start_gauge();
    world.start(&[0, 1])?;
    world.heal()?;
    let is_empty = |server: &Server| {
        server.store().is_some_and(|(space, _)| space.aus_unused() == space.aus_total) && server.records() == 0
    };
    world.until("all records and units are free", |world| world.servers.iter().all(is_empty))?;
    figures.extend(waiting(world, "after a kill")?);
    figures.push(figure("records left", world.servers.iter().map(Server::records).sum::<u64>() as f64, AtMost(0.0)));
    figures.push(figure("seconds until all is free", (world.now.ms_since(began) / 1000) as f64, Unlimited));
    Ok(figures)
}

pub fn trim(world: &mut World) -> Figures {
    empty(world, |world| {
        world.attach("data")?;
        world.run(Load { depth: 512, ..Load::each(Kind::Trim, world.scale.layers) })
    })
}

pub fn removal(world: &mut World) -> Figures {
    empty(world, |world| {
        world.remove_volume("data")?;
        world.until("half the layers are gone", |world| world.servers[0].records() <= world.scale.layers / 2)?;
        Ok(())
    })
}

pub fn chunk_memory(world: &mut World) -> Figures {
    let chunks = world.scale.layers.saturating_mul(2).min(100_000);
    build(world, chunks)?;
    Ok(vec![figure(format!("MiB for {chunks} chunks, each server"), peak_mib(world)? / 2.0, Below(150.0))])
}

pub fn rare_writes(world: &mut World) -> Figures {
    world.scale.disk_bytes = world.scale.large_disk_bytes;
    build(world, world.scale.layers)?;
    world.attach("data")?;
    let load = Load::random_writes(world.scale.layers, 1.0);
    let mut write = |left| {
        world.run(Load { left, ..load })?;
        world.pass(CHECKPOINT_MS).map(|()| counted(&world.servers, |counters| counters.disk_written_bytes))
    };
    // The first two checkpoints after an opening write whole roots.
    write(1)?;
    let before = write(1)?;
    let kib = (write(20)? - before) / 20.0 / 2.0 / 1024.0;
    Ok(vec![figure("KiB to each disk for one write of 8 KiB a second", kib, Below(64.0))])
}

pub fn scrub(world: &mut World) -> Figures {
    let chunks = (world.scale.layers / 25).min(2000);
    world.setup = Setup { scrub_period_ms: 10_000, ..Setup::default() };
    world.grow_to(2)?;
    world.add_volume("data")?;
    world.attach("data")?;
    world.run(Load::each(Kind::LargeWrite, chunks))?;
    world.pass(CHECKPOINT_MS)?;
    let mut after_pass = || {
        let passes = |world: &World| counted(&world.servers[..1], |counters| counters.scrubs);
        let before = passes(world);
        world.until("a scrub has ended", |world| passes(world) > before)?;
        world.servers[0].store().map(|(_, counters)| counters).context("the store is closed")
    };
    let before = after_pass()?;
    let after = after_pass()?;
    ensure!(after.disk_read_bytes - before.disk_read_bytes >= chunks << 20, "a scrub has not read all data");
    let reads = (after.disk_reads - before.disk_reads) as f64;
    Ok(vec![figure("disk reads for each MiB of large writes", reads / chunks as f64, AtMost(2.0))])
}

/// Each snapshot has a layer in every chunk. A quarter of them are removed from the middle.
pub fn many_snapshots(world: &mut World) -> Figures {
    let snapshots = world.scale.snapshots;
    let chunks = world.scale.layers.div_ceil(snapshots);
    world.grow_to(2)?;
    world.add_volume("data")?;
    let mut families = Vec::new();
    for number in 0..snapshots {
        let block = (number % u64::from(CHUNK_BLOCKS)) as u16;
        families.push(Family { volume: world.volume("data")?, chunks, blocks: [block].into_iter().collect() });
        world.add_snapshot("data", number)?;
    }
    world.restart(|world| world.fill(&families))?;
    world.pass(CHECKPOINT_MS)?;
    // A slow disk falls behind the merges that its primary orders.
    world.set_speed(Speed::SLOW_WRITES);
    let began = world.now;
    let removed = snapshots / 4;
    (snapshots * 3 / 8..)
        .take(removed as usize)
        .try_for_each(|number| world.remove_volume(&format!("data{number}")))?;
    let left = (snapshots - removed) * chunks;
    // The record of a merged layer is free only after the next checkpoint, so records do not show what is done.
    let due = (removed * chunks).saturating_sub(counted(&world.servers[..1], |counters| counters.merges) as u64);
    let shown: u64 = world.servers.iter().filter_map(Server::node).map(|node| node.stats().backlog.merge_layers).sum();
    world.until("all layers are merged", |world| world.servers.iter().all(|server| server.records() == left))?;
    Ok(vec![
        figure("merges that are due after the last removal", due as f64, Unlimited),
        figure("merges that the backlog shows then", shown as f64, Unlimited),
        figure("% by which the two differ", (100 * shown.abs_diff(due) / due.max(1)) as f64, AtMost(20.0)),
        figure("seconds until all are done", (world.now.ms_since(began) / 1000) as f64, Unlimited),
    ])
}
