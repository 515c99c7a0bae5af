//! The case of a pool with erasure coding: its data is encoded, opened, rebuilt and removed.

use mdm_api::coding::{CodingChoice, CodingCommand, Position, Scheme};
use mdm_api::command::AdminCommand;
use mdm_api::model::RebuildSpeed;
use sds_api::block::CHUNK_BYTES;

use super::client::{Kind, Load};
use super::figure::Limit::Unlimited;
use super::figure::figure;
use super::server::Server;
use super::world::World;
use super::{Figures, MIB, peak_mib};

fn records(world: &World) -> u64 {
    world.servers.iter().map(Server::records).sum()
}

fn coded_layers(world: &World) -> u64 {
    let stores = world.servers.iter().filter_map(Server::node).flat_map(|node| node.open_stores());
    stores.map(|(_, store)| store.coded_bytes()).sum::<u64>() / (2 * CHUNK_BYTES as u64)
}

/// True if no shards are missing, moving or kept on a working device.
fn are_rows_settled(world: &World) -> bool {
    let state = world.manager.state();
    let is_settled = |position: &Position| {
        position.is_settled()
            && position.devices().all(|device| state.is_fit(device) == (position.holder == Some(device)))
    };
    state.pgs().values().all(|record| record.config.positions().all(|(_, position)| is_settled(position)))
}

pub fn whole_life(world: &mut World) -> Figures {
    let chunks = world.scale.layers / 4;
    world.grow_to(3)?;
    world.add_volume("data")?;
    world.attach("data")?;
    world.run(Load::each(Kind::LargeWrite, chunks))?;
    let rebuild = Some(RebuildSpeed::Fast);
    world.command(AdminCommand::SetStoragePool { storage_pool: "pool".into(), copies: 0, min_isr: 0, rebuild })?;
    let choice = Scheme::new(2, 1).map(CodingChoice::Scheme);
    let set = CodingCommand::Set { storage_pool: "pool".into(), choice, code_after_s: Some(1), accepts_no_spare: true };
    world.command(AdminCommand::Coding(set))?;
    let encoding =
        world.until("all layers are encoded", |world| coded_layers(world) == chunks && are_rows_settled(world))?;

    world.kill(&[0, 1, 2])?;
    world.setup.memory.budget_bytes = Some(0);
    world.start_gauge();
    let began = world.now;
    world.start(&[0, 1, 2])?;
    world.heal()?;
    let (opening, per_layer) = (world.now.ms_since(began) as f64 / 1000.0, peak_mib(world)? * MIB / chunks as f64);

    world.kill(&[2])?;
    world.grow_to(4)?;
    let rebuilding = world.until("the shards are rebuilt", are_rows_settled)?;
    world.start(&[2])?;
    world.command(AdminCommand::UnmapVolume { volume: "data".into(), sdc: None })?;
    world.remove_volume("data")?;
    let removal = world.until("all records are free", |world| records(world) == 0)?;
    Ok(vec![
        figure("seconds until all layers are encoded with 2+1", encoding, Unlimited),
        figure("seconds until all groups serve after a restart", opening, Unlimited),
        figure("bytes of memory for each chunk, on all servers together", per_layer.round(), Unlimited),
        figure("seconds until a server's shards are rebuilt", rebuilding, Unlimited),
        figure("seconds until a removal has freed all", removal, Unlimited),
    ])
}
