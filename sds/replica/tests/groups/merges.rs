//! Merges of layers that meet the removal of their tree, or a full pool.

use std::cell::Cell;
use std::sync::Arc;

use mdm_api::epoch::{AttachGeneration, RequestNumber, SnapSeq};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::Volume;
use sds_api::block::{BLOCK_BYTES, LayerKey, LayerSet};
use sds_api::checksum::crc32c;
use sds_api::client::{ClientOperation, RequestIdentity};
use sds_api::entry::WriteIdentity;
use sds_api::merge::MergeRoom;
use sds_api::peer::CreditGrant;
use sds_replica::{ClientRef, Event, Tree};

use crate::world::clients::layer;
use crate::world::{Options, World, device};

fn write_block(world: &mut World, layer: LayerKey, block: u64, request: u64) {
    let (request, data) = (RequestNumber(request), bytes::Bytes::from(vec![1; BLOCK_BYTES]));
    let (volume, sdc, session) = (VolumeId(1), SdcId(7), AttachGeneration(1));
    let identity = Some(WriteIdentity { volume, sdc, session, request, oldest_unacked: request });
    let operation = ClientOperation::Write {
        identity: RequestIdentity { request, oldest_unacked: request },
        offset: (block as usize * BLOCK_BYTES) as u32,
        checksums: vec![crc32c(&data)].into(),
        data,
    };
    let client = ClientRef { connection: 0, tag: request.0 };
    world.step(world.primary().unwrap(), Event::Client { client, operation, identity, layer, since: None });
}

#[test]
fn a_merge_does_not_bring_back_a_tree_that_is_being_dropped() {
    for moment in 0..40 {
        let mut world = World::healthy(Options::quiet(2));
        let (primary, vtree) = (world.primary().unwrap(), layer(0).chunk.vtree);
        for number in 0..4 {
            write_block(
                &mut world,
                LayerKey { snap_seq: SnapSeq(number % 2), ..layer(number / 2) },
                number % 2,
                number + 1,
            );
            world.run(50, |_| false);
        }
        assert_eq!(world.nodes[primary].store.layers().len(), 4);
        // Only a snapshot is left, which sees both layers.
        let ancestors = vec![SnapSeq(1)];
        let snapshot = Volume { vtree, snap_seq: SnapSeq::first_of(1), ancestors, ..Volume::default() };
        world
            .step(primary, Event::Tidy { pass: 1, trees: Arc::new([(vtree, Arc::new(Tree::of([&snapshot])))].into()) });
        let events = Cell::new(0);
        world.run(1_000, |_| events.replace(events.get() + 1) >= moment);
        world.nodes[primary].slow = true;
        world.step(primary, Event::Drop { layers: LayerSet::Tree(vtree) });
        world.run(3_000, |_| false);
        let left: Vec<usize> = world.nodes.iter().map(|node| node.store.layers().len()).collect();
        assert_eq!(left, [0, 0], "dropped after {moment} events");
    }
}

/// Five loose blocks in each of two layers would need a whole unit together.
fn with_growing_merge() -> World {
    let mut world = World::healthy(Options::quiet(2));
    for block in 0..10 {
        write_block(&mut world, LayerKey { snap_seq: SnapSeq(1 + block / 5), ..layer(0) }, block, block + 1);
        world.run(50, |_| false);
    }
    world
}

/// The layers of each copy after a pass.
fn layers_after(world: &mut World, pass: u64) -> Vec<usize> {
    let vtree = layer(0).chunk.vtree;
    let volume = Volume { vtree, snap_seq: SnapSeq(2), ..Volume::default() };
    let trees = Arc::new([(vtree, Arc::new(Tree::of([&volume])))].into());
    world.step(world.primary().unwrap(), Event::Tidy { pass, trees });
    world.run(3_000, |_| false);
    world.nodes.iter().map(|node| node.store.layers().len()).collect()
}

#[test]
fn a_merge_that_would_take_space_waits_while_the_pool_is_full() {
    let mut world = with_growing_merge();
    let primary = world.primary().unwrap();
    for (pass, aus, layers) in [(1, 0, 2), (2, 64, 1)] {
        let context = &mut world.nodes[primary].context;
        context.background.room = MergeRoom::of_units(aus);
        let share = CreditGrant { aus, thick_aus: 0, journal_bytes: 8 << 20 };
        context.credits.set_credit(device(primary), device(primary), share);
        assert_eq!(layers_after(&mut world, pass), [layers; 2], "pass {pass}");
    }
}

#[test]
fn a_merge_that_would_take_space_spares_a_fuller_secondary_unless_that_lacks_records() {
    for (lacks_records, layers) in [(false, 2), (true, 1)] {
        let mut world = with_growing_merge();
        let primary = world.primary().unwrap();
        let secondary = 1 - primary;
        let room = &mut world.nodes[secondary].context.background.room;
        room.growth_units = 0;
        room.lacks_records = lacks_records;
        assert_eq!(layers_after(&mut world, 1), [layers; 2]);
    }
}
