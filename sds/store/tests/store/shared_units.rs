//! Sparse layers take the space of their blocks, and are read as cheaply as others.

use sds_api::answer::Answer;
use sds_api::block::{AU_BLOCKS, BlockRange, LayerSet};
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::Request;
use sds_store::store::Options;

use crate::support::Random;
use crate::support::compare::touched;
use crate::support::model::{BLOCKS, Cell, layer, pg, value_of, zero};
use crate::support::scene::Scene;

/// Each snapshot is followed by one write of 8 KiB in each of 8 chunks.
fn with_snapshots(count: u64) -> Scene {
    let mut scene = Scene::new(64, Options::default());
    let mut random = Random(1);
    scene.fill(8);
    for snap in 1..=count {
        (0..8).for_each(|chunk| scene.write(layer(1, chunk, snap), 2 * random.below(56) as u16, 2));
    }
    scene.settle();
    scene
}

#[test]
fn scattered_writes_under_24_snapshots_take_their_own_size_and_a_drop_frees_it() {
    let mut scene = with_snapshots(24);
    let base = u64::from(8 * BLOCKS / AU_BLOCKS);
    assert_eq!(scene.used_units() - base, 24);
    let key = layer(1, 0, 24);
    let body = EntryBody::Drop { layers: LayerSet::Snapshot(key.chunk.vtree, key.snap_seq) };
    scene.commit(|seq| Entry { body, ..zero(pg(0), 1, seq, key, 0, 1) });
    scene.settle();
    assert_eq!(scene.used_units() - base, 23);
    scene.check();
}

#[test]
fn reads_under_24_snapshots_take_the_short_path_unless_a_newer_layer_hides_the_block() {
    let mut scene = with_snapshots(24);
    scene.zero(layer(1, 0, 25), 0, 1);
    scene.settle();
    scene.write(layer(1, 0, 26), 1, 1);
    let machine = &mut scene.machine;
    for block in 0..BLOCKS {
        let planned = machine.store.plan_fast_read(machine.now, layer(1, 0, 26), BlockRange::new(block, 1).unwrap());
        assert_eq!(planned.is_some(), block > 1, "{block}");
        let Some((request, read)) = planned else { continue };
        machine.disk.submit(request);
        let bytes = machine.disk.complete(machine.disk.in_flight.len() - 1).result.unwrap();
        let newest = (0..=24).rev().find_map(|snap| scene.model.folded[&layer(1, 0, snap)].cells[usize::from(block)]);
        assert_eq!(newest, Some(Cell::Value(value_of(&bytes))));
        assert!(machine.store.check_fast_read(read, &bytes).is_some());
    }
}

#[test]
fn a_large_read_takes_the_base_in_one_piece() {
    let mut scene = with_snapshots(6);
    let before = scene.machine.store.counters().disk_reads;
    scene.machine.call(Request::Read { layer: layer(1, 0, 6), blocks: touched() }).unwrap();
    assert!(scene.machine.store.counters().disk_reads - before <= 1 + 6);
}

fn write_single_blocks(scene: &mut Scene, blocks: impl IntoIterator<Item = u16>) {
    blocks.into_iter().for_each(|block| scene.write(layer(1, 0, 1), block, 1));
    scene.settle();
}

#[test]
fn new_loose_blocks_take_one_disk_write_despite_overwrites_between_them() {
    let mut scene = with_snapshots(0);
    write_single_blocks(&mut scene, [10, 20, 30]);
    let before = scene.machine.store.counters().in_place_writes;
    write_single_blocks(&mut scene, [5, 10, 15, 30, 35]);
    assert_eq!(scene.machine.store.counters().in_place_writes - before, 1 + 2);
    scene.check();
}

#[test]
fn a_segment_that_gets_its_own_unit_reads_adjacent_loose_blocks_at_once() {
    let mut scene = with_snapshots(0);
    write_single_blocks(&mut scene, [1, 3, 5, 7]);
    write_single_blocks(&mut scene, [0, 2, 4, 6]);
    let before = scene.machine.store.counters().disk_reads;
    write_single_blocks(&mut scene, [8]);
    assert_eq!(scene.machine.store.counters().disk_reads - before, 1);
    assert_eq!(scene.machine.store.space().loose_blocks, 0);
    scene.check();
}

#[test]
fn a_copy_of_sparse_layers_takes_no_more_space() {
    let mut scene = with_snapshots(3);
    let mut copy = Scene::new(64, Options::default());
    for &layer in scene.model.folded.keys().rev() {
        let Ok(Answer::Captured(content)) = scene.machine.call(Request::Capture { layer }) else { panic!() };
        copy.machine.call(Request::Install { pg: pg(0), layer, content }).unwrap();
    }
    assert_eq!(copy.used_units(), scene.used_units());
    scene.check_image(copy.machine.disk.without_cache());
}

#[test]
fn a_thick_volume_writes_to_whole_units_and_keeps_the_rest_reserved() {
    let mut scene = with_snapshots(0);
    let key = layer(1, 0, 1);
    scene.machine.store.reserve(&[(key.chunk.vtree, key.snap_seq)].into(), 1);
    scene.write(key, 0, 1);
    scene.settle();
    let space = scene.machine.store.space();
    assert_eq!((space.aus_shared, space.aus_thick, space.aus_owed), (0, 1, 15));
}

/// Four shared units, each with two blocks left. The last value is in block 23 of chunk 3.
fn underused(options: Options) -> Scene {
    let mut scene = Scene::new(32, options);
    for chunk in 0..4 {
        scene.write(layer(1, chunk, 0), 0, 1);
        [0, 16].into_iter().for_each(|first| scene.write(layer(1, chunk, 1), first, 8));
    }
    scene.settle();
    (0..4).for_each(|chunk| scene.zero(layer(1, chunk, 1), 1, 22));
    scene.settle();
    assert_eq!(scene.machine.store.space().aus_shared, 4);
    scene
}

#[test]
fn underused_units_are_repacked_with_a_power_cut_at_every_write() {
    for checksum_cache_bytes in [0, 1 << 20] {
        let mut scene = underused(Options { checksum_cache_bytes, ..Options::default() });
        scene.rest_with_power_cuts();
        let space = scene.machine.store.space();
        assert_eq!((space.aus_shared, space.loose_blocks, space.aus_quarantined), (1, 8, 0));
    }
}

#[test]
fn repacking_leaves_an_unreadable_block_where_it_is() {
    let mut scene = underused(Options::default());
    scene.machine.disk.unreadable.push(scene.place_of(scene.value));
    scene.rest();
    assert_eq!(scene.bad_blocks(), [(layer(1, 3, 1), 23)]);
    scene.machine.disk.unreadable.clear();
    scene.check();
}

#[test]
fn the_scrub_finds_a_bad_block_in_a_shared_unit_and_its_neighbours_stay_good() {
    let mut scene = Scene::new(32, Options { scrub_period_ms: 1000, ..Options::default() });
    scene.fill(2);
    (0..2).for_each(|chunk| scene.write(layer(1, chunk, 1), 40, 2));
    scene.settle();
    scene.machine.disk.rot(scene.place_of(scene.value));
    scene.rest();
    assert_eq!(scene.bad_blocks(), [(layer(1, 1, 1), 41)]);
    scene.repair(layer(1, 1, 1), 41, scene.value);
    scene.settle();
    scene.check();
}

#[test]
fn the_checksums_for_a_repair_take_no_read_of_data() {
    let mut scene = with_snapshots(1);
    let layer = layer(1, 0, 1);
    let Ok(Answer::Captured(content)) = scene.machine.call(Request::Capture { layer }) else { panic!("no content") };
    let reads = scene.machine.store.counters().disk_reads;
    let Ok(Answer::Checksums(known)) = scene.machine.call(Request::Checksums { layer }) else { panic!("no list") };
    assert_eq!(known, Vec::from_iter(content.present.iter().zip(content.checksums)));
    assert_eq!(scene.machine.store.counters().disk_reads, reads);
}

#[test]
fn a_copy_that_is_journaled_after_its_drop_does_not_return() {
    let mut scene = with_snapshots(1);
    let key = layer(1, 0, 1);
    let Ok(Answer::Captured(content)) = scene.machine.call(Request::Capture { layer: key }) else { panic!("no layer") };
    let through = scene.model.committed.next();
    let drop = Entry { body: EntryBody::Drop { layers: LayerSet::One(key) }, ..zero(pg(0), 1, through.0, key, 0, 1) };
    scene.machine.call(Request::Append { entries: vec![drop.clone()] }).unwrap();
    // An uncommitted entry keeps the tail between the two.
    scene.machine.call(Request::Append { entries: vec![zero(pg(1), 1, 1, layer(2, 0, 0), 0, 1)] }).unwrap();
    scene.machine.call(Request::Install { pg: pg(0), layer: key, content }).unwrap();
    scene.machine.request(Request::Commit { pg: pg(0), through });
    scene.model.entries = [(through, drop)].into();
    scene.model.commit(through);
    scene.settle();
    scene.check();
}
