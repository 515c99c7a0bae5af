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

#[test]
fn a_merge_that_would_take_space_waits_while_the_pool_is_full() {
    let mut world = World::healthy(Options::quiet(2));
    let primary = world.primary().unwrap();
    let vtree = layer(0).chunk.vtree;
    // Five loose blocks in each layer would need a whole unit together.
    for block in 0..10 {
        write_block(&mut world, LayerKey { snap_seq: SnapSeq(1 + block / 5), ..layer(0) }, block, block + 1);
        world.run(50, |_| false);
    }
    let volume = Volume { vtree, snap_seq: SnapSeq(2), ..Volume::default() };
    for (pass, aus, layers) in [(1, 0, 2), (2, 64, 1)] {
        let context = &mut world.nodes[primary].context;
        context.background.merges_locally = true;
        context.background.room = MergeRoom::of_units(aus);
        let share = CreditGrant { aus, thick_aus: 0, journal_bytes: 8 << 20 };
        context.credits.set_share(device(primary), device(primary), share);
        world.step(primary, Event::Tidy { pass, trees: Arc::new([(vtree, Arc::new(Tree::of([&volume])))].into()) });
        world.run(3_000, |_| false);
        assert!(world.nodes.iter().all(|node| node.store.layers().len() == layers), "pass {pass}");
    }
}
