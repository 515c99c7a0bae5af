//! Layers move into stripes and out of them: what the store keeps, frees and answers.

use std::collections::BTreeSet;

use sds_api::answer::{Answer, PieceContent, StoreError};
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;
use sds_api::store::Request;
use sds_api::stripe::CodedLayer;
use sds_store::store::Options;

use crate::packs::versions;
use crate::support::compare::{compare_read, touched};
use crate::support::model::{BLOCKS, Content, data, encode, layer, pg, stripe};
use crate::support::scene::Scene;
use crate::support::{FORCED, Machine, open};

fn key() -> LayerKey {
    layer(1, 0, 0)
}

fn filled(options: Options) -> Scene {
    let mut scene = Scene::for_stripes(32, options);
    scene.fill(1);
    scene
}

/// Its layer is in a stripe of batch 1.
fn coded() -> Scene {
    let mut scene = filled(Options::default());
    scene.encode(key(), 1);
    scene.settle();
    scene
}

fn capture(scene: &mut Scene, layer: LayerKey) -> Box<CodedLayer> {
    let answer = scene.machine.call(Request::Capture { layer });
    let Ok(Answer::Coded(copy)) = answer else { panic!("{answer:?}") };
    copy
}

/// The batches in which a stripe has ended, once everything is applied.
fn ended(scene: &mut Scene) -> Vec<Option<u32>> {
    scene.settle();
    scene.machine.store.take_ended_stripes().into_iter().map(|(_, batch)| batch).collect()
}

#[test]
fn an_encoding_frees_units_pack_and_loose_blocks_and_changes_no_map_or_checksum() {
    for (key, packing) in [(key(), None), (key(), FORCED), (layer(1, 0, 1), None)] {
        let mut scene = Scene::for_stripes(32, Options::default());
        scene.write(key, 0, 64);
        scene.write(key, 100, 2);
        scene.zero(key, 20, 3);
        scene.machine.store.set_packing(packing);
        scene.rest();
        let space = scene.machine.store.space();
        assert_eq!((space.aus_packed > 0, space.loose_blocks > 0), (packing.is_some(), key.snap_seq.0 > 0));
        let Ok(Answer::Captured(before)) = scene.machine.call(Request::Capture { layer: key }) else { panic!() };
        let counted = Vec::from_iter(scene.machine.store.layer_bytes());
        scene.encode(key, 1);
        // From its commit, when it is applied, and after an opening.
        for step in [Scene::settle, Scene::restart, Scene::rest] {
            let copy = capture(&mut scene, key);
            assert_eq!((&copy.stripe, &copy.checksums), (&stripe(1, before.present), &before.checksums));
            assert_eq!((copy.plain.present, copy.plain.zeroed), (BlockMap::EMPTY, before.zeroed));
            assert!(copy.plain.version > before.version);
            assert_eq!(scene.machine.store.committed_version(key), copy.plain.version);
            let maps = Answer::Maps { present: before.present, zeroed: before.zeroed, has_packs: true, is_coded: true };
            assert_eq!(scene.machine.call(Request::Maps { layer: key }), Ok(maps));
            assert!(scene.machine.store.plan_fast_read(scene.machine.now, key, touched()).is_none());
            scene.check();
            step(&mut scene);
            let (space, spared) = (scene.machine.store.space(), scene.machine.store.coded_bytes());
            assert_eq!((space.aus_packed, space.loose_blocks, spared), (0, 0, counted[0].1));
            let by_scheme = mdm_api::coding::Scheme::ALL.map(|own| scene.machine.store.coded_bytes_with(own));
            assert_eq!(
                by_scheme,
                mdm_api::coding::Scheme::ALL.map(|own| if own == copy.stripe.scheme() { spared } else { 0 })
            );
            assert!(scene.machine.store.has_stripes());
            assert_eq!(Vec::from_iter(scene.machine.store.layer_bytes()), counted);
        }
        assert_eq!((scene.used_units(), ended(&mut scene)), (0, vec![]));
    }
}

#[test]
fn a_write_or_a_zero_takes_its_blocks_out_and_the_last_one_ends_the_stripe() {
    for last in [Scene::write, Scene::zero] {
        let mut scene = coded();
        scene.write(key(), 0, 3);
        scene.zero(key(), 3, BLOCKS - 4);
        scene.check();
        assert_eq!((ended(&mut scene), scene.used_units()), (vec![], 1));
        assert_eq!(capture(&mut scene, key()).stripe.cold, BlockMap::from_iter([BLOCKS - 1]));
        last(&mut scene, key(), BLOCKS - 1, 1);
        assert_eq!((ended(&mut scene), ended(&mut scene)), (vec![Some(1)], vec![]));
        assert_eq!((scene.machine.store.stripes(), scene.machine.store.coded_bytes()), (vec![], 0));
        scene.check();
    }
}

#[test]
fn a_stripe_that_ends_before_any_record_names_it_is_reported() {
    let mut scene = filled(Options::default());
    scene.encode(key(), 1);
    scene.encode(key(), 2);
    scene.write(key(), 0, BLOCKS);
    assert_eq!(ended(&mut scene), [Some(1), Some(2)]);
    scene.check();
}

#[test]
fn too_many_ended_stripes_are_reported_as_all_of_their_group() {
    let mut scene = Scene::for_stripes(32, Options { slice_layers: 2, ..Options::default() });
    for chunk in 0..8 {
        scene.write(layer(1, chunk, 0), 0, 1);
        scene.encode(layer(1, chunk, 0), chunk as u32);
    }
    scene.settle();
    let layers = Vec::from_iter(scene.model.folded.keys().copied());
    scene.machine.call(Request::RemoveLayers { pg: pg(0), layers }).unwrap();
    let reported = ended(&mut scene);
    assert_eq!((reported[0], reported.len()), (None, 1 + 4));
}

#[test]
fn a_second_encoding_takes_the_overwritten_blocks_and_ends_the_first_stripe() {
    let mut scene = coded();
    scene.write(key(), 14, 4);
    assert_eq!((ended(&mut scene), scene.used_units()), (vec![], 2));
    scene.encode(key(), 2);
    scene.check();
    assert_eq!((ended(&mut scene), scene.used_units()), (vec![Some(1)], 0));
    scene.check();
}

#[test]
fn a_copy_of_a_coded_layer_needs_only_the_space_of_its_plain_blocks() {
    let mut scene = coded();
    scene.write(key(), 5, 2);
    scene.zero(key(), 30, 2);
    let content = capture(&mut scene, key());
    let mut learner = filled(Options::default());
    learner.model.folded.insert(key(), Content::of_coded(&content));
    let mut malformed = content.clone();
    malformed.checksums.pop();
    let mut install = |content| learner.machine.call(Request::InstallCoded { pg: pg(0), layer: key(), content });
    assert_eq!((install(malformed), install(content.clone())), (Err(StoreError::Malformed), Ok(Answer::Done)));
    learner.check();
    learner.settle();
    assert_eq!((learner.used_units(), capture(&mut learner, key())), (1, content));
}

#[test]
fn a_merge_passes_the_stripe_of_the_older_layer_to_its_target_in_either_direction() {
    for (source, target) in [(1, 0), (0, 1)] {
        let mut scene = coded();
        scene.write(layer(1, 0, 1), 4, 2);
        scene.zero(layer(1, 0, 1), 40, 2);
        scene.merge(0, source, target);
        scene.check();
        assert!(!ended(&mut scene).contains(&None));
        let copy = capture(&mut scene, layer(1, 0, target));
        assert_eq!((copy.stripe.cold.count(), copy.plain.present.count()), (BLOCKS - 4, 2));
        assert_eq!(scene.machine.store.stripes(), [(pg(0), layer(1, 0, target), copy.stripe)]);
        scene.check();
    }
}

#[test]
fn a_read_that_a_merge_overtakes_names_the_target_as_the_layer_of_its_cold_blocks() {
    let (mut scene, target, other) = (coded(), layer(1, 0, 1), layer(1, 0, 2));
    scene.write(other, 100, 1);
    scene.settle();
    scene.write(target, 4, 2);
    scene.merge(0, 0, 1);
    assert_eq!(scene.machine.store.counters().merges, 0);
    let before = scene.machine.disk.in_flight.len();
    let token = scene.machine.request(Request::Read { layer: other, blocks: touched() });
    let slow_reads = scene.machine.disk.in_flight.split_off(before);
    scene.rest();
    assert_eq!((slow_reads.len(), scene.machine.store.counters().merges), (1, 1));
    scene.machine.disk.in_flight.extend(slow_reads);
    let Ok(Answer::Read(pieces)) = scene.machine.answer(token) else { panic!("no answer") };
    assert_eq!(compare_read(&scene.model.folded, other, pieces), Ok(()));
}

#[test]
fn a_merge_that_hides_all_cold_blocks_ends_the_stripe() {
    let mut scene = coded();
    scene.write(layer(1, 0, 1), 0, BLOCKS);
    scene.merge(0, 1, 0);
    assert_eq!((ended(&mut scene), scene.machine.store.stripes()), (vec![Some(1)], vec![]));
    scene.check();
}

/// No primary orders this. Only a copy that differs from its primary can meet it.
#[test]
fn a_merge_of_two_stripes_keeps_the_older_one_and_gives_errors_for_the_blocks_of_the_other() {
    let mut scene = coded();
    scene.write(layer(1, 0, 1), 4, 2);
    scene.encode(layer(1, 0, 1), 2);
    scene.settle();
    scene.merge(0, 1, 0);
    for step in [Scene::settle, Scene::restart] {
        step(&mut scene);
        let Ok(Answer::Read(pieces)) = scene.machine.call(Request::Read { layer: key(), blocks: touched() }) else {
            panic!()
        };
        let (bad, others): (Vec<_>, Vec<_>) =
            pieces.iter().partition(|piece| matches!(piece.content, PieceContent::Bad { .. }));
        assert_eq!(Vec::from_iter(bad.iter().flat_map(|piece| piece.blocks.iter())), [4, 5]);
        assert!(others.iter().all(|piece| matches!(piece.content, PieceContent::Coded { .. })));
    }
}

/// A primary merges by writes if the newer layer is coded, and learns that from this answer.
#[test]
fn a_layer_counts_as_coded_while_the_merge_that_brings_it_a_stripe_is_only_an_entry() {
    let mut scene = coded();
    scene.write(layer(1, 0, 1), 4, 2);
    let is_coded = |scene: &mut Scene| {
        matches!(scene.machine.call(Request::Maps { layer: layer(1, 0, 1) }), Ok(Answer::Maps { is_coded: true, .. }))
    };
    assert!(!is_coded(&mut scene));
    scene.merge(0, 0, 1);
    assert!(is_coded(&mut scene) && scene.machine.store.counters().merges == 0);
}

#[test]
fn the_scrub_checks_only_plain_blocks_and_a_cold_one_takes_no_repair() {
    let mut scene = filled(Options { scrub_period_ms: 1000, ..Options::default() });
    let mut places = BTreeSet::from_iter((1..=scene.value).map(|value| scene.place_of(value)));
    scene.encode(key(), 1);
    scene.write(key(), 9, 1);
    scene.settle();
    places.insert(scene.place_of(scene.value));
    places.into_iter().for_each(|place| scene.machine.disk.rot(place));
    scene.rest();
    assert_eq!(scene.bad_blocks(), [(key(), 9)]);
    let data = data(&[1]);
    let repair = Request::Repair { layer: key(), block: 0, checksum: sds_api::checksum::crc32c(&data), data };
    assert_eq!(scene.machine.call(repair), Err(StoreError::Coded));
    scene.repair(key(), 9, scene.value);
    scene.check();
}

#[test]
fn the_packer_leaves_a_coded_layer_alone() {
    let mut scene = coded();
    scene.write(key(), 0, 64);
    scene.machine.store.set_packing(FORCED);
    scene.rest();
    assert_eq!((scene.machine.store.counters().packs, scene.used_units()), (0, 4));
}

#[test]
fn a_digest_tells_stripes_and_cold_blocks_apart_whether_they_are_applied_or_not() {
    let digest = |scene: &mut Scene| match scene.machine.call(Request::Digest { layer: key() }) {
        Ok(Answer::Digest(found)) => found.digest.0,
        other => panic!("{other:?}"),
    };
    let mut scene = filled(Options::default());
    let mut digests = BTreeSet::from([digest(&mut scene)]);
    let write_the_same_again = |scene: &mut Scene| {
        scene.value = 0;
        scene.write(key(), 0, 1);
    };
    for change in
        [|scene: &mut Scene| scene.encode(key(), 1), |scene: &mut Scene| scene.encode(key(), 2), write_the_same_again]
    {
        change(&mut scene);
        let first = digest(&mut scene);
        scene.settle();
        scene.restart();
        assert!(digest(&mut scene) == first && digests.insert(first));
    }
}

#[test]
fn a_device_keeps_format_3_until_it_is_asked_for_stripes() {
    let mut scene = Scene::new(32, Options::default());
    scene.fill(1);
    scene.machine.store.set_packing(FORCED);
    scene.rest();
    scene.restart();
    assert_eq!(versions(&scene.machine), [3; 4]);
    assert!(!scene.machine.store.ask_for_stripe_format());
    scene.rest();
    scene.restart();
    assert_eq!((versions(&scene.machine), scene.machine.store.ask_for_stripe_format()), ([4; 4], true));
}

#[test]
fn all_super_blocks_have_format_4_before_a_stripe_is_accepted() {
    let content = capture(&mut coded(), key());
    let entries = vec![encode(pg(0), 1, 2, key(), content.stripe.clone())];
    for request in [Request::Append { entries }, Request::InstallCoded { pg: pg(0), layer: key(), content }] {
        for begin in [Scene::new, Scene::before_upgrade] {
            let mut scene = begin(32, Options::default());
            scene.fill(1);
            let mut steps = 0;
            while scene.machine.call(request.clone()) == Err(StoreError::NoJournalSpace) {
                assert!(steps < 100);
                scene.check_image(scene.machine.disk.crash(&mut random::Random(steps)));
                step(&mut scene.machine);
                steps += 1;
                let is_taken = scene.machine.store.ask_for_stripe_format();
                assert!(!is_taken || versions(&scene.machine) == [4; 4]);
            }
            assert!(steps > 0 && versions(&scene.machine) == [4; 4]);
        }
    }
}

fn step(machine: &mut Machine) {
    if machine.disk.in_flight.is_empty() { machine.tick(50) } else { machine.complete(0) }
}

#[test]
fn an_awaited_checkpoint_covers_all_that_was_journaled_although_an_earlier_one_is_running() {
    let mut scene = coded();
    scene.machine.request(Request::Checkpoint);
    scene.zero(key(), 0, BLOCKS);
    let journaled = scene.machine.store.counters().journal_bytes;
    assert!(scene.machine.store.super_block().checkpoint.durable < journaled);
    assert_eq!(scene.machine.call(Request::AwaitCheckpoint), Ok(Answer::Done));
    let (store, _) = open(&mut scene.machine.disk.without_cache(), scene.options).unwrap();
    assert!(store.super_block().checkpoint.durable >= journaled);
}
