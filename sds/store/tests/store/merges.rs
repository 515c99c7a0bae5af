//! A device merges two layers by itself: what that costs, and what may go wrong meanwhile.

use sds_api::answer::{Answer, PieceContent, StoreError};
use sds_api::listing::Query;
use sds_api::store::Request;
use sds_store::limits::MERGES_DUE_MAX;
use sds_store::store::Options;

use crate::support::FORCED;
use crate::support::compare::touched;
use crate::support::model::{layer, merge, pg};
use crate::support::scene::Scene;

fn changed(chunks: u64) -> Scene {
    let mut scene = Scene::new(32, Options::default());
    scene.fill(chunks);
    for chunk in 0..chunks {
        [4, 36, 70, 100].into_iter().for_each(|first| scene.write(layer(1, chunk, 1), first, 2));
    }
    scene.settle();
    scene
}

#[test]
fn a_merge_writes_at_most_twice_the_change_in_either_direction() {
    for (source, target) in [(1, 0), (0, 1)] {
        let mut scene = changed(16);
        let before = scene.machine.store.counters();
        (0..16).for_each(|chunk| scene.merge(chunk, source, target));
        scene.settle();
        let after = scene.machine.store.counters();
        assert_eq!((after.merges, after.relocated_bytes), (16, 16 * 8 * 4096));
        assert!(after.disk_written_bytes - before.disk_written_bytes <= 2 * after.relocated_bytes);
        assert_eq!(scene.used_units(), 16 * 7);
        scene.check();
    }
}

#[test]
fn a_chain_of_merges_and_later_writes_survives_a_power_cut_at_every_write() {
    for packing in [None, FORCED] {
        let mut scene = changed(1);
        scene.write(layer(1, 0, 2), 6, 70);
        scene.write(layer(1, 0, 2), 102, 8);
        scene.zero(layer(1, 0, 3), 30, 20);
        scene.settle();
        scene.machine.store.set_packing(packing);
        scene.rest();
        assert_eq!(scene.machine.store.counters().packs, 2 * u64::from(packing.is_some()));
        [(2, 1), (1, 0), (0, 3)].into_iter().for_each(|(source, target)| scene.merge(0, source, target));
        scene.write(layer(1, 0, 3), 3, 4);
        scene.rest_with_power_cuts();
        assert_eq!(scene.machine.store.counters().merges, 3);
    }
}

#[test]
fn a_bad_block_stays_bad_through_a_merge_and_is_repaired_in_the_target() {
    let mut scene = changed(1);
    let target = layer(1, 0, 0);
    scene.machine.disk.rot(scene.place_of(scene.value));
    scene.merge(0, 1, 0);
    for merges in [0, 1] {
        assert_eq!(scene.machine.store.counters().merges, merges);
        let Ok(Answer::Read(pieces)) = scene.machine.call(Request::Read { layer: target, blocks: touched() }) else {
            panic!()
        };
        let bad =
            pieces.iter().filter(|piece| matches!(piece.content, PieceContent::Bad { layer, .. } if layer == target));
        assert_eq!(Vec::from_iter(bad.flat_map(|piece| piece.blocks.iter())), [101]);
        scene.rest();
    }
    assert_eq!(scene.bad_blocks(), [(target, 101)]);
    scene.repair(target, 101, scene.value);
    scene.check();
}

// I63.
#[test]
fn on_a_disk_that_needs_repairs_a_merge_also_reports_the_bad_blocks_that_it_does_not_move() {
    let (mut scene, target) = (Scene::new(32, Options::default()), layer(1, 0, 0));
    scene.machine.store.set_packing(None);
    scene.write(target, 0, 64);
    let last = scene.value;
    scene.write(layer(1, 0, 1), 4, 1);
    scene.settle();
    scene.repair(layer(1, 0, 1), 4, scene.value);
    let pass_a_second = |scene: &mut Scene| {
        for _ in 0..50 {
            scene.machine.tick(20);
            scene.machine.run_disk();
        }
    };
    // The scrub that the repair starts has passed the block before it decays.
    pass_a_second(&mut scene);
    scene.machine.disk.rot(scene.place_of(last));
    scene.merge(0, 1, 0);
    scene.settle();
    pass_a_second(&mut scene);
    assert_eq!(scene.bad_blocks(), [(target, 63)]);
}

#[test]
fn a_block_that_is_unreadable_during_its_merges_returns_when_the_error_passes() {
    let mut scene = changed(1);
    scene.machine.disk.unreadable = vec![scene.place_of(scene.value)];
    scene.write(layer(1, 0, 2), 9, 1);
    for (source, target) in [(1, 0), (0, 2)] {
        scene.merge(0, source, target);
        scene.settle();
        scene.rest();
    }
    assert_eq!(scene.used_units(), 7 + 1);
    scene.machine.disk.unreadable.clear();
    (0..3).for_each(|_| scene.rest());
    scene.check();
    assert_eq!(scene.used_units(), 7);
}

#[test]
fn unreadable_blocks_of_both_layers_outlast_merges_and_restarts() {
    let mut scene = Scene::new(32, Options::default());
    for (snapshot, first) in [(1, 0), (2, 6)] {
        scene.write(layer(1, 0, snapshot), first, 6);
    }
    scene.write(layer(1, 0, 3), 14, 1);
    scene.settle();
    scene.machine.disk.unreadable = vec![scene.place_of(2), scene.place_of(9)];
    for (source, target) in [(2, 1), (1, 3)] {
        scene.merge(0, source, target);
        scene.settle();
        scene.rest();
        scene.restart();
        assert!(scene.used_units() >= 3);
        scene.rest();
        assert!(scene.bad_blocks().contains(&(layer(1, 0, target), 8)));
    }
    scene.machine.disk.unreadable.clear();
    (0..3).for_each(|_| scene.rest());
    scene.restart();
    scene.check();
    assert_eq!(scene.used_units(), 1);
}

#[test]
fn an_unreadable_block_outlasts_its_merge_and_a_restart_in_a_full_chunk_table() {
    let mut scene = Scene::new(16, Options::default());
    scene.fill(1);
    scene.write(layer(1, 0, 1), 6, 1);
    (1..=scene.machine.store.space().records_free).for_each(|chunk| scene.zero(layer(1, chunk, 0), 0, 1));
    scene.settle();
    assert_eq!(scene.machine.store.space().records_free, 0);
    scene.machine.disk.unreadable = vec![scene.place_of(scene.value)];
    scene.merge(0, 1, 0);
    scene.settle();
    assert!(!scene.bad_blocks().is_empty());
    scene.restart();
    scene.machine.disk.unreadable.clear();
    (0..3).for_each(|_| scene.rest());
    scene.check();
}

#[test]
fn merges_that_wait_for_records_do_not_hold_up_those_that_free_some() {
    let mut scene = Scene::new(96, Options::default());
    let waiting = MERGES_DUE_MAX as u64;
    let pairs = scene.machine.store.space().records_free.div_ceil(2);
    for (chunk, snapshot) in (0..pairs).flat_map(|chunk| [(chunk, 0), (chunk, 1)]) {
        scene.zero(layer(1, chunk, snapshot), 0, 1);
    }
    scene.settle();
    // A journal of 0.4.0 may hold such merges.
    for chunk in 0..waiting {
        scene.zero(layer(1, chunk, 2), 1, 1);
        scene.merge(chunk, 1, 2);
    }
    scene.rest();
    assert_eq!(scene.machine.store.counters().merges, 0);
    let query = Query::Chunks { from: layer(1, waiting, 1) };
    assert!(matches!(scene.machine.call(Request::List { pg: pg(0), query }), Ok(Answer::Page(_))));
    (waiting..3 * waiting).for_each(|chunk| scene.merge(chunk, 1, 0));
    scene.rest();
    assert_eq!(scene.machine.store.counters().merges, 3 * waiting);
}

#[test]
fn while_layers_wait_for_records_trims_leave_half_of_the_journal_to_merges() {
    let mut scene = Scene::new(16, Options::default());
    (0..=scene.machine.store.space().records_free).for_each(|chunk| scene.zero(layer(1, chunk, 0), 0, 1));
    while scene.machine.store.accepts_zeros(layer(1, 0, 0)) {
        scene.zero(layer(1, 0, 0), 0, 1);
    }
    let space = scene.machine.store.space();
    assert!(space.journal_free > space.journal_total * 2 / 5, "{space:?}");
}

#[test]
fn an_unreadable_pack_outlasts_its_merge_and_a_restart() {
    let mut scene = Scene::new(32, Options::default());
    scene.fill(1);
    scene.write(layer(1, 0, 1), 6, 70);
    scene.settle();
    scene.machine.store.set_packing(FORCED);
    scene.rest();
    assert_eq!(scene.machine.store.counters().packs, 2);
    scene.machine.store.set_packing(None);
    let geometry = scene.machine.store.super_block().geometry;
    let data_area = geometry.au_block(0, 0)..geometry.au_block(64, 0);
    scene.machine.disk.unreadable = (data_area.start / 4096..data_area.end / 4096).collect();
    scene.merge(0, 1, 0);
    scene.settle();
    scene.rest();
    assert!(!scene.bad_blocks().is_empty());
    scene.restart();
    scene.machine.disk.unreadable.clear();
    (0..3).for_each(|_| scene.rest());
    scene.check();
}

#[test]
fn the_old_place_of_an_unreadable_block_is_freed_when_the_block_is_overwritten() {
    let mut scene = changed(1);
    scene.machine.disk.rot(scene.place_of(scene.value));
    scene.merge(0, 1, 0);
    scene.rest();
    assert_eq!(scene.used_units(), 7 + 1);
    scene.write(layer(1, 0, 0), 101, 1);
    (0..3).for_each(|_| scene.rest());
    assert_eq!(scene.used_units(), 7);
    scene.check();
}

#[test]
fn a_repair_during_a_merge_outlasts_a_power_cut() {
    let mut scene = changed(1);
    scene.machine.disk.rot(scene.place_of(scene.value));
    scene.merge(0, 1, 0);
    scene.repair(layer(1, 0, 0), 101, scene.value);
    scene.check();
}

#[test]
fn a_device_without_a_free_unit_merges_and_gains_space() {
    let mut scene = changed(8);
    scene.rest();
    for number in 0..scene.machine.store.space().aus_free {
        scene.write(layer(2, number / 7, 0), 16 * (number % 7) as u16, 1);
        // While a write is being applied, its unit counts twice.
        scene.machine.run_disk();
    }
    scene.settle();
    assert_eq!(scene.machine.store.space().aus_free, 0);
    (0..8).for_each(|chunk| scene.merge(chunk, 0, 1));
    scene.settle();
    scene.rest();
    assert_eq!(scene.machine.store.space().aus_free, 4);
}

#[test]
fn the_first_merge_waits_for_the_new_format_which_survives_a_power_cut_at_every_write() {
    let mut scene = Scene::before_upgrade(32, Options::default());
    scene.fill(1);
    scene.write(layer(1, 0, 1), 3, 1);
    let entries = vec![merge(pg(0), 1, 3, layer(1, 0, 1), layer(1, 0, 0))];
    assert_eq!(scene.machine.call(Request::Append { entries }), Err(StoreError::NoJournalSpace));
    scene.rest_with_power_cuts();
    scene.merge(0, 1, 0);
    assert_eq!(scene.check_image(scene.machine.disk.without_cache()).store.super_block().version(), 3);
}

fn digest(scene: &mut Scene, snapshot: u64) -> Answer {
    scene.machine.call(Request::Digest { layer: layer(1, 0, snapshot) }).unwrap()
}

/// Two devices with the same entries, except that they zero different empty blocks of one layer.
fn with_other_zeros(snapshot: u64) -> [Scene; 2] {
    [20, 40].map(|first| {
        let mut scene = Scene::new(32, Options::default());
        scene.zero(layer(1, 0, snapshot), first, 2);
        scene.write(layer(1, 0, 0), 0, 2);
        scene.write(layer(1, 0, 1), 4, 2);
        scene
    })
}

#[test]
fn zeros_that_a_merge_takes_from_the_first_layer_do_not_change_the_digest() {
    let mut scenes = with_other_zeros(0);
    scenes.iter_mut().for_each(|scene| scene.merge(0, 0, 1));
    // While the merge is only an entry, and after it is done.
    for _ in 0..2 {
        let [one, other] = scenes.each_mut().map(|scene| digest(scene, 1));
        assert_eq!(one, other);
        scenes.iter_mut().for_each(Scene::settle);
    }
}

#[test]
fn zeros_above_a_layer_with_data_are_part_of_the_digest() {
    let [one, other] = with_other_zeros(1).each_mut().map(|scene| digest(scene, 1));
    assert_ne!(one, other);
}
