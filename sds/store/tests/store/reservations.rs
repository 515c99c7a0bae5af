//! The store counts what thick volumes have written, and keeps the rest of their space for them (I44).

use std::collections::BTreeSet;

use mdm_api::epoch::{Seq, SnapSeq, Term, Version};
use mdm_api::ids::VtreeId;
use sds_api::answer::StoreError;
use sds_api::blockmap::BlockMap;
use sds_api::checksum::block_checksums;
use sds_api::store::{LayerContent, Request};

use crate::support::model::{data, layer, pg, write, zero};
use crate::support::{FORCED, Machine};

fn reserve(machine: &mut Machine, snap_seq: u64, chunks: u64) {
    machine.store.reserve(&BTreeSet::from([(VtreeId(1), SnapSeq(snap_seq))]), chunks);
}

fn figures(machine: &Machine) -> [u64; 3] {
    let space = machine.store.space();
    [space.aus_thick, space.aus_owed, space.records_owed]
}

fn settle(machine: &mut Machine, through: u64) {
    machine.request(Request::Commit { pg: pg(0), through: Seq(through) });
    machine.call(Request::Checkpoint).unwrap();
}

#[test]
fn a_write_counts_from_its_arrival_until_it_is_discarded_or_left_to_a_snapshot() {
    let mut machine = Machine::fresh(16 << 20, 1 << 20);
    reserve(&mut machine, 0, 2);
    let entries = vec![
        write(pg(0), 1, 1, layer(1, 0, 0), 15, &[1, 2]),
        write(pg(0), 1, 2, layer(2, 0, 0), 0, &[3]),
        write(pg(0), 1, 3, layer(1, 1, 0), 0, &[4; 64]),
    ];
    machine.call(Request::Append { entries }).unwrap();
    assert_eq!(figures(&machine), [6, 26, 0]);
    machine.call(Request::Truncate { pg: pg(0), after: Seq(2) }).unwrap();
    settle(&mut machine, 2);
    assert_eq!(figures(&machine), [2, 30, 1]);
    machine.call(Request::Append { entries: vec![zero(pg(0), 2, 3, layer(1, 0, 0), 0, 16)] }).unwrap();
    settle(&mut machine, 3);
    assert_eq!(figures(&machine), [1, 31, 1]);
    reserve(&mut machine, 1, 2);
    assert_eq!(figures(&machine), [0, 32, 2]);
    reserve(&mut machine, 0, 2);
    assert_eq!(figures(&machine), [1, 31, 1]);
    machine.call(Request::ForgetPg { pg: pg(0) }).unwrap();
    assert_eq!(figures(&machine), [0, 32, 2]);
}

#[test]
fn only_copies_of_thick_volumes_may_take_the_reserved_space() {
    let mut machine = Machine::fresh(16 << 20, 1 << 20);
    let chunks = machine.store.space().aus_total / 16;
    reserve(&mut machine, 0, chunks);
    let bytes = data(&[5; 256]);
    let version = Version { term: Term(1), seq: Seq(1) };
    let content = LayerContent {
        version,
        present: BlockMap::ALL,
        checksums: block_checksums(&bytes),
        data: vec![bytes],
        ..LayerContent::default()
    };
    let mut install =
        |vtree| machine.call(Request::Install { pg: pg(0), layer: layer(vtree, 0, 0), content: content.clone() }).err();
    assert_eq!([install(2), install(1)], [Some(StoreError::NoSpace), None]);
}

#[test]
fn large_overwrites_leave_the_reserved_units_alone_and_thick_data_is_not_packed() {
    let mut machine = Machine::fresh(16 << 20, 4 << 20);
    let chunks = machine.store.space().aus_total / 16;
    reserve(&mut machine, 0, chunks);
    machine.store.set_packing(FORCED);
    for seq in 1..=3 {
        machine.call(Request::Append { entries: vec![write(pg(0), 1, seq, layer(1, 0, 0), 0, &[seq; 256])] }).unwrap();
        let space = machine.store.space();
        assert!(space.aus_free >= space.aus_owed, "{space:?}");
        settle(&mut machine, seq);
    }
    (0..20).for_each(|_| machine.tick(100));
    assert!(machine.tasks.is_empty() && machine.store.counters().compressed_layers == 0);
}
