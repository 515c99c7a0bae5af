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
