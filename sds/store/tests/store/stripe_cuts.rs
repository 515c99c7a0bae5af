//! No power cut loses a block or a stripe, whatever else happens to a coded layer.

use std::collections::BTreeSet;

use random::Random;
use sds_api::answer::Answer;
use sds_api::block::{LayerKey, LayerSet};
use sds_api::entry::{Entry, EntryBody};
use sds_api::listing::{Page, Query};
use sds_api::store::Request;
use sds_store::store::Options;

use crate::support::FORCED;
use crate::support::compare::compare_contents;
use crate::support::model::{BLOCKS, Content, layer, pg, zero};
use crate::support::scene::Scene;

#[test]
fn encodings_writes_and_a_merge_survive_a_power_cut_at_every_write() {
    for packing in [None, FORCED] {
        let (older, newer) = (layer(1, 0, 0), layer(1, 0, 1));
        let mut scene = Scene::for_stripes(16, Options::default());
        scene.write(older, 0, 48);
        scene.write(newer, 30, 3);
        scene.machine.store.set_packing(packing);
        scene.rest();
        scene.encode(older, 1);
        scene.write(older, 14, 4);
        scene.rest_with_power_cuts();
        scene.encode(older, 2);
        scene.merge(0, 0, 1);
        scene.rest_with_power_cuts();
        scene.zero(newer, 0, 48);
        scene.rest_with_power_cuts();
        assert_eq!((scene.machine.store.counters().merges, scene.machine.store.stripes()), (1, vec![]));
    }
}

#[test]
fn a_power_cut_during_a_copy_leaves_the_plain_layer_or_the_coded_one() {
    let key = layer(1, 0, 0);
    let [mut primary, mut learner] = [(); 2].map(|()| Scene::for_stripes(16, Options::default()));
    [&mut primary, &mut learner].into_iter().for_each(|scene| scene.write(key, 0, 20));
    learner.settle();
    primary.encode(key, 1);
    primary.write(key, 3, 2);
    let Ok(Answer::Coded(content)) = primary.machine.call(Request::Capture { layer: key }) else { panic!() };
    let token = learner.machine.request(Request::InstallCoded { pg: pg(0), layer: key, content });
    learner.rest_with_images(|scene, mut disk| {
        let (store, _) = crate::support::open(&mut disk, scene.options).unwrap();
        let is_done =
            |action: &_| matches!(action, sds_store::action::Action::Done { token: own, .. } if *own == token);
        let is_coded = !store.stripes().is_empty() || scene.machine.actions.iter().any(is_done);
        let expected = if is_coded { &primary.model } else { &scene.model };
        compare_contents(&mut crate::support::Machine::new(disk, store), 0, &expected.folded, true).unwrap();
    });
    assert_eq!(learner.machine.answer(token), Ok(Answer::Done));
}

/// One entry or copy that a primary might send. `batch` has not been used yet.
fn change(scene: &mut Scene, random: &mut Random, batch: u32) {
    let key = layer(1, 0, random.below(3));
    let first = random.below(48) as u16;
    let count = if random.chance(70) { random.between(1, 4) } else { random.between(16, 48) } as u16;
    let (first, count) = if random.chance(5) { (0, BLOCKS) } else { (first, count) };
    let content = scene.model.folded.get(&key).cloned().unwrap_or_default();
    let older = scene.model.folded.range(..key).next_back().map(|(older, _)| older.snap_seq.0);
    match (random.below(12), older) {
        (0..3, _) if !content.present().is_empty() => scene.encode(key, batch),
        (3..6, Some(older)) if content != Content::default() && content.batch().is_none() => {
            let (source, target) = if random.chance(50) { (older, key.snap_seq.0) } else { (key.snap_seq.0, older) };
            scene.merge(0, source, target);
        }
        (6, _) if content.batch().is_some() => copy_onto_itself(scene, key),
        (7, _) if random.chance(40) => scene.commit(|seq| Entry {
            body: EntryBody::Drop { layers: LayerSet::One(key) },
            ..zero(pg(0), 1, seq, key, 0, 1)
        }),
        (8, _) => scene.zero(key, first, count),
        _ => scene.write(key, first, count),
    }
}

fn copy_onto_itself(scene: &mut Scene, layer: LayerKey) {
    let Ok(Answer::Coded(content)) = scene.machine.call(Request::Capture { layer }) else { panic!("no copy") };
    let install = Request::InstallCoded { pg: pg(0), layer, content };
    for _ in 0..100 {
        if scene.machine.call(install.clone()).is_ok() {
            return;
        }
        // It waits for the merges of its chunk, and these may wait for a state.
        scene.save_state();
        scene.machine.tick(50);
        scene.machine.run_disk();
    }
    panic!("the copy is refused: {}", scene.machine.store.describe());
}

/// The batches that the committed content needs, by the store's list and by the model.
fn needed_batches(scene: &mut Scene) -> [BTreeSet<(LayerKey, u32)>; 2] {
    let answer = scene.machine.call(Request::List { pg: pg(0), query: Query::Stripes { from: 0, through: u32::MAX } });
    let Ok(Answer::Page(Page::Stripes { stripes, next: None })) = answer else { panic!("{answer:?}") };
    let listed = stripes.iter().filter(|named| named.is_needed).map(|named| (named.layer, named.stripe.batch().number));
    let expected = scene.model.folded.iter().filter_map(|(key, content)| Some((*key, content.batch()?)));
    [listed.collect(), expected.collect()]
}

#[test]
fn random_changes_keep_every_block_list_every_needed_stripe_and_report_every_ended_one() {
    for seed in 0..random::cases(60) {
        println!("seed {seed}");
        let mut random = Random(seed);
        let checksum_cache_bytes = if seed % 3 == 0 { 0 } else { 1 << 20 };
        let mut scene =
            Scene::for_stripes(16, Options { large_blocks_min: 16, checksum_cache_bytes, ..Options::default() });
        scene.machine.store.set_packing(FORCED.filter(|_| seed % 2 == 1));
        let mut unreported = BTreeSet::new();
        for batch in 0..30 {
            change(&mut scene, &mut random, batch);
            for _ in 0..random.below(2) * random.below(12) {
                match scene.machine.disk.in_flight.len() {
                    0 => scene.machine.tick(300),
                    count => scene.machine.complete(random.index(count)),
                }
            }
            if random.chance(25) {
                scene.check_image(scene.machine.disk.crash(&mut random));
            }
            if random.chance(30) {
                compare_contents(&mut scene.machine, 0, &scene.model.folded, true).unwrap();
            }
            if random.chance(15) {
                scene.save_state();
            }
            let [listed, expected] = needed_batches(&mut scene);
            assert_eq!(listed, expected);
            unreported.extend(expected.iter().map(|(_, batch)| *batch));
        }
        scene.settle();
        scene.check();
        let reported = scene.machine.store.take_ended_stripes().into_iter().filter_map(|(_, batch)| batch);
        let known = BTreeSet::from_iter(reported.chain(scene.model.folded.values().filter_map(Content::batch)));
        assert!(unreported.is_subset(&known), "{unreported:?} against {known:?}");
    }
}
