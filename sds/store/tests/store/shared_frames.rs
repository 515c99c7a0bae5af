//! Records that share a frame have one position in the journal. A replay still takes them in their order.

use mdm_api::epoch::{Seq, Term, Version};
use sds_api::answer::Answer;
use sds_api::block::LayerKey;
use sds_api::checksum::block_checksums;
use sds_api::store::{LayerContent, Request};
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use crate::support::model::{data, layer, pg};
use crate::support::{Machine, open};

fn key() -> LayerKey {
    layer(1, 0, 0)
}

fn version(seq: u64) -> Version {
    Version { term: Term(1), seq: Seq(seq) }
}

/// A copy without data, which has nothing to write before its record.
fn empty_copy(seq: u64) -> Request {
    let content = LayerContent { version: version(seq), zeroed: [1].into_iter().collect(), ..LayerContent::default() };
    Request::Install { pg: pg(0), layer: key(), content }
}

/// The layers after a copy and these requests have shared a frame, and the power has failed.
fn layers_after_copy_and(requests: &[Request]) -> Vec<(LayerKey, Version)> {
    let mut machine = Machine::fresh(16 << 20, 1 << 20);
    let bytes = data(&[7]);
    let present = [0].into_iter().collect();
    let content = LayerContent {
        version: version(5),
        present,
        checksums: block_checksums(&bytes),
        data: vec![bytes],
        ..LayerContent::default()
    };
    let mut tokens = vec![machine.request(Request::Install { pg: pg(0), layer: key(), content })];
    machine.defers_upkeep = true;
    machine.complete(0);
    for (left, request) in (0..requests.len()).rev().zip(requests) {
        machine.defers_upkeep = left > 0;
        tokens.push(machine.request(request.clone()));
    }
    tokens.into_iter().for_each(|token| assert_eq!(machine.answer(token), Ok(Answer::Done)));
    assert_eq!(machine.store.counters().frames, 1);

    let mut found = Vec::new();
    // The first opening replays the frame, and the second finds it in the pages too.
    for _ in 0..2 {
        let mut disk = machine.disk.without_cache();
        let (store, recovered) = open(&mut disk, Options::default()).unwrap();
        assert_eq!(recovered.verdict, Verdict::Clean);
        machine = Machine::new(disk, store);
        let Ok(Answer::Chunks(layers)) = machine.call(Request::ListChunks { pg: pg(0) }) else { panic!("no list") };
        found.push(layers);
        machine.call(Request::Checkpoint).unwrap();
    }
    assert_eq!(found[0], found[1]);
    found.remove(0)
}

fn removal() -> Request {
    Request::RemoveLayers { pg: pg(0), layers: vec![key()] }
}

#[test]
fn a_copy_that_was_removed_in_its_own_frame_stays_removed() {
    assert_eq!(layers_after_copy_and(&[removal()]), []);
}

#[test]
fn a_copy_whose_group_was_forgotten_in_its_own_frame_stays_gone() {
    assert_eq!(layers_after_copy_and(&[Request::ForgetPg { pg: pg(0) }]), []);
}

#[test]
fn the_last_copy_of_a_layer_in_a_frame_counts() {
    assert_eq!(layers_after_copy_and(&[empty_copy(6)]), [(key(), version(6))]);
    assert_eq!(layers_after_copy_and(&[removal(), empty_copy(6)]), [(key(), version(6))]);
}
