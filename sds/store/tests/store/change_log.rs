//! Small writes go to the change log instead of their pages: what that saves, and damage in it.

use sds_store::action::{Action, Damage};
use sds_store::change_log::block::LogRoot;
use sds_store::recovered::{Suspicion, Verdict};
use sds_store::store::Options;

use crate::support::model::layer;
use crate::support::scene::Scene;
use crate::support::{Random, open};

fn log(scene: &Scene) -> LogRoot {
    scene.machine.store.super_block().change_log.unwrap()
}

/// The block of the disk that has a copy of the last block of the log.
fn last_block(scene: &Scene, copy: u8) -> u64 {
    log(scene).offset(&scene.machine.store.super_block().geometry, log(scene).head - 1, copy) / 4096
}

#[test]
fn wide_writes_take_few_metadata_writes_over_three_laps_of_the_log() {
    // As on a full disk, an eighth of the records is in use.
    let mut scene = Scene::new(512, Options { checksum_cache_bytes: 0, ..Options::default() });
    let mut random = Random(1);
    (0..500).for_each(|chunk| scene.write(layer(1, chunk, 0), 0, 1));
    scene.settle();
    let before = scene.machine.store.counters();
    while log(&scene).head < 3 * log(&scene).blocks {
        (0..130).for_each(|_| scene.write(layer(1, random.below(500), 0), random.below(2) as u16, 1));
        scene.settle();
    }
    let after = scene.machine.store.counters();
    let percent = (after.pages - before.pages) * 100 / (after.entries - before.entries);
    assert!(percent <= 12, "{percent} blocks of metadata for 100 writes");
    scene.check();
}

/// The log has an overwritten block, a new loose one, and one in a new unit.
fn logged(options: Options) -> Scene {
    let mut scene = Scene::new(32, options);
    (0..2).for_each(|snap| scene.write(layer(1, 0, snap), 0, 1));
    scene.settle();
    [(0, 0), (1, 5), (0, 50)].into_iter().for_each(|(snap, block)| scene.write(layer(1, 0, snap), block, 1));
    scene.settle();
    assert_eq!((log(&scene).tail, log(&scene).head), (0, 1));
    scene
}

#[test]
fn an_opening_needs_one_good_copy_of_the_log_and_is_suspect_without() {
    let scene = logged(Options::default());
    for copy in [0, 1] {
        let mut disk = scene.machine.disk.without_cache();
        disk.unreadable.push(last_block(&scene, copy));
        let healed = scene.check_image(disk.clone());
        assert_eq!(healed.store.super_block().change_log.unwrap().tail, 1, "the damaged block is no longer needed");
        disk.rot(last_block(&scene, 1 - copy));
        let (_, recovered) = open(&mut disk, scene.options).unwrap();
        assert_eq!(recovered.verdict, Verdict::Suspect { why: Suspicion::PagesLost { pages: 1 } });
    }
}

#[test]
fn the_scrub_heals_the_log_from_memory_even_without_a_good_copy() {
    let mut scene = logged(Options { scrub_period_ms: 1000, checksum_cache_bytes: 0, ..Options::default() });
    (0..2).for_each(|copy| scene.machine.disk.rot(last_block(&scene, copy)));
    scene.rest();
    assert!(scene.machine.actions.iter().any(|action| matches!(action, Action::Damaged { damage: Damage::Metadata })));
    scene.check();
}

#[test]
fn a_block_of_an_interrupted_checkpoint_is_not_taken_for_the_right_one() {
    let mut scene = logged(Options::default());
    let mut other = Scene::new(32, Options::default());
    for _ in 0..2 {
        other.write(layer(1, 0, 0), 0, 1);
        other.settle();
    }
    for block in [0, 1].map(|copy| last_block(&scene, copy)) {
        scene.machine.disk.overwrite(block * 4096, &other.machine.disk.read_page(block));
    }
    let (_, recovered) = open(&mut scene.machine.disk.without_cache(), scene.options).unwrap();
    assert!(matches!(recovered.verdict, Verdict::Suspect { .. }));
}

#[test]
fn a_device_that_needs_all_its_records_takes_the_format_without_a_log() {
    let mut scene = Scene::before_upgrade(16, Options::default());
    let records = scene.machine.store.space().records_total;
    (0..records).for_each(|chunk| scene.write(layer(1, chunk, 0), 0, 1));
    scene.machine.store.upgrade_format();
    scene.settle();
    scene.write(layer(1, 0, 0), 0, 1);
    scene.settle();
    assert_eq!(log(&scene).blocks, 0);
    scene.check();
}
