//! A journal that was cut short gives its positions out again, while metadata pages still name the old ones.

use mdm_api::epoch::{Seq, Term, Version};
use sds_api::answer::{Answer, StoreError};
use sds_api::block::LayerKey;
use sds_api::checksum::block_checksums;
use sds_api::store::{LayerContent, Request};
use sds_store::layout::Geometry;
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use crate::support::model::{data, layer, pg, write};
use crate::support::{Machine, open};

const SIZE: u64 = 16 << 20;
const JOURNAL: u64 = 1 << 20;
const WRITES: u64 = 8;

fn key() -> LayerKey {
    layer(1, 0, 0)
}

/// Power fails, and the device is opened again.
fn restart(machine: &mut Machine) -> Verdict {
    let mut disk = machine.disk.without_cache();
    let (store, recovered) = open(&mut disk, Options::default()).unwrap();
    *machine = Machine::new(disk, store);
    recovered.verdict
}

/// A page has a layer that was made late in the journal, and the journal is damaged near its start.
fn cut_short() -> Machine {
    let mut machine = Machine::fresh(SIZE, JOURNAL);
    // An entry that is never committed keeps the tail at the start.
    machine.call(Request::Append { entries: vec![write(pg(1), 1, 1, layer(2, 0, 0), 0, &[1])] }).unwrap();
    for seq in 1..=WRITES {
        machine.call(Request::Append { entries: vec![write(pg(0), 1, seq, key(), seq as u16, &[seq])] }).unwrap();
    }
    machine.request(Request::Commit { pg: pg(0), through: Seq(WRITES) });
    machine.call(Request::Checkpoint).unwrap();
    machine.disk.rot(Geometry::new(SIZE, JOURNAL).unwrap().journal_offset / 4096 + 2);
    assert!(matches!(restart(&mut machine), Verdict::Suspect { .. }));
    assert_eq!(layers(&mut machine), [(key(), version(WRITES))]);
    machine
}

/// As a data server does it: a request for which the journal has no room is repeated.
fn insist(machine: &mut Machine, request: &Request) {
    let mut answer = machine.call(request.clone());
    if answer == Err(StoreError::NoJournalSpace) {
        machine.run_disk();
        answer = machine.call(request.clone());
    }
    assert_eq!(answer, Ok(Answer::Done));
}

fn version(seq: u64) -> Version {
    Version { term: Term(1), seq: Seq(seq) }
}

fn layers(machine: &mut Machine) -> Vec<(LayerKey, Version)> {
    let Ok(Answer::Chunks(layers)) = machine.call(Request::ListChunks { pg: pg(0) }) else { panic!("no list") };
    layers
}

#[test]
fn a_copy_onto_a_damaged_device_survives_the_next_power_cut() {
    let mut machine = cut_short();
    machine.call(Request::DoubtsSaved).unwrap();
    let content = LayerContent {
        version: version(20),
        present: [0, 70].into_iter().collect(),
        checksums: block_checksums(&data(&[70, 77])),
        data: vec![data(&[70, 77])],
        ..LayerContent::default()
    };
    insist(&mut machine, &Request::Install { pg: pg(0), layer: key(), content: content.clone() });
    assert!(matches!(restart(&mut machine), Verdict::CopiesInDoubt { .. }));
    let Ok(Answer::Captured(found)) = machine.call(Request::Capture { layer: key() }) else { panic!("no layer") };
    assert_eq!((found.version, found.present, found.checksums), (content.version, content.present, content.checksums));
}

#[test]
fn a_layer_removed_from_a_damaged_device_stays_removed_after_the_next_power_cut() {
    for removal in [Request::RemoveLayers { pg: pg(0), layers: vec![key()] }, Request::ForgetPg { pg: pg(0) }] {
        let mut machine = cut_short();
        insist(&mut machine, &removal);
        restart(&mut machine);
        assert_eq!(layers(&mut machine), [], "after {removal:?}");
    }
}
