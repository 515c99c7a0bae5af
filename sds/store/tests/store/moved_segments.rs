//! A write can move its segment to a fresh unit. That must not destroy a neighbour which is unreadable just then.

use sds_api::store::Request;
use sds_store::limits::LARGE_BLOCKS_MIN;
use sds_store::store::Options;

use crate::support::model::{layer, pg};
use crate::support::scene::Scene;
use crate::support::{Machine, open};

/// The first write leaves eight loose blocks, or units that its entry still needs.
const FIRST_WRITES: [u16; 2] = [8, LARGE_BLOCKS_MIN];

/// Block 7 is unreadable, and the write that moves it is committed.
fn before_move(first_write: u16) -> Scene {
    let mut scene = Scene::new(32, Options::default());
    scene.write(layer(1, 0, 1), 0, first_write);
    scene.machine.call(Request::Checkpoint).unwrap();
    scene.machine.disk.unreadable = vec![scene.place_of(8)];
    scene.write(layer(1, 0, 1), 8, 1);
    scene
}

#[test]
fn an_unreadable_block_is_reported_and_returns_when_the_error_passes() {
    for first_write in FIRST_WRITES {
        let mut scene = before_move(first_write);
        let units = u64::from(first_write.div_ceil(16));
        scene.rest();
        scene.settle();
        scene.restart();
        scene.rest();
        assert_eq!(scene.used_units(), units + 1);
        assert_eq!(scene.bad_blocks(), [(layer(1, 0, 1), 7)]);
        scene.machine.disk.unreadable.clear();
        (0..3).for_each(|_| scene.rest());
        scene.check();
        assert_eq!(scene.used_units(), units);
    }
}

#[test]
fn an_unreadable_block_outlasts_a_power_cut_at_every_write() {
    for first_write in FIRST_WRITES {
        let mut scene = before_move(first_write);
        scene.rest_with_images(|scene, mut disk| {
            disk.unreadable.clear();
            let (store, _) = open(&mut disk, scene.options).unwrap();
            let mut after = Scene { machine: Machine::new(disk, store), model: scene.model.clone(), ..*scene };
            after.machine.request(Request::Commit { pg: pg(0), through: scene.model.committed });
            after.rest();
            after.check();
        });
        assert_eq!(scene.bad_blocks(), [(layer(1, 0, 1), 7)]);
    }
}

/// A write has moved the unreadable block 7 while so many records were free.
fn moved_in_full_table(records_free: u64) -> Scene {
    let mut scene = Scene::new(16, Options::default());
    scene.write(layer(1, 0, 1), 0, 8);
    scene.zero(layer(1, 1, 1), 0, 1);
    (1..=scene.machine.store.space().records_free - records_free)
        .for_each(|chunk| scene.zero(layer(1, chunk, 0), 0, 1));
    scene.settle();
    assert_eq!(scene.machine.store.space().records_free, records_free);
    scene.machine.disk.unreadable = vec![scene.place_of(8)];
    scene.write(layer(1, 0, 1), 8, 1);
    scene.settle();
    scene.rest();
    assert_eq!(scene.bad_blocks(), [(layer(1, 0, 1), 7)]);
    assert_eq!(scene.machine.store.space().records_free, 0);
    scene
}

fn check_after_error_has_passed(scene: &mut Scene) {
    scene.machine.disk.unreadable.clear();
    (0..3).for_each(|_| scene.rest());
    scene.check();
}

#[test]
fn an_unreadable_block_returns_in_a_full_chunk_table() {
    let mut scene = moved_in_full_table(0);
    check_after_error_has_passed(&mut scene);
    assert_eq!(scene.used_units(), 1);
}

#[test]
fn an_old_place_gets_the_next_free_record_and_then_outlasts_a_restart() {
    let mut scene = moved_in_full_table(0);
    scene.merge(1, 1, 0);
    scene.settle();
    (0..3).for_each(|_| scene.rest());
    scene.restart();
    check_after_error_has_passed(&mut scene);
}

#[test]
fn zeros_wait_for_the_last_record_until_an_old_place_gives_it_back() {
    let mut scene = moved_in_full_table(1);
    scene.zero(layer(2, 0, 0), 0, 1);
    scene.rest();
    scene.restart();
    scene.machine.request(Request::Commit { pg: pg(0), through: scene.model.committed });
    check_after_error_has_passed(&mut scene);
    scene.settle();
    assert_eq!(scene.used_units(), 1);
}
