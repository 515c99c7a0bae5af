//! Units come free, and layers are applied once, whatever else is under way.

use bytes::Bytes;
use mdm_api::epoch::{Seq, Term, Version};
use mdm_api::ids::VtreeId;
use mdm_api::space::Use;
use sds_api::answer::{Answer, PieceContent, StoreError};
use sds_api::block::{BlockRange, LayerKey, LayerSet};
use sds_api::checksum::block_checksums;
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::{LayerContent, Request, Token};
use sds_store::action::Action;
use sds_store::io::DiskOp;
use sds_store::limits::SLICE_LAYERS;
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use crate::support::model::{data, layer, pg, write, zero};
use crate::support::{Machine, open};

/// Of each unit of a chunk the first block.
fn one_in_each_unit() -> Vec<u16> {
    (0..256).step_by(16).collect()
}

/// A copy of a layer that has these blocks.
fn install(key: LayerKey, blocks: &[u16]) -> Request {
    let bytes = data(&vec![5; blocks.len()]);
    let version = Version { term: Term(1), seq: Seq(1) };
    let (present, checksums) = (blocks.iter().copied().collect(), block_checksums(&bytes));
    let content = LayerContent { version, present, checksums, data: vec![bytes], ..LayerContent::default() };
    Request::Install { pg: pg(1), layer: key, content }
}

/// So many chunks of tree 1 have a record each, and nothing else.
fn with_records(machine: &mut Machine, count: u64) {
    for seq in 1..=count {
        machine.call(Request::Append { entries: vec![zero(pg(0), 1, seq, layer(1, seq, 0), 0, 1)] }).unwrap();
    }
    machine.request(Request::Commit { pg: pg(0), through: Seq(count) });
    machine.call(Request::Checkpoint).unwrap();
}

/// Tree 1 is dropped by the entry after these. The next frame of the journal says that it is committed.
fn drop_tree(machine: &mut Machine, count: u64) -> Token {
    let (version, body) =
        (Version { term: Term(1), seq: Seq(count + 1) }, EntryBody::Drop { layers: LayerSet::Tree(VtreeId(1)) });
    machine.call(Request::Append { entries: vec![Entry { pg: pg(0), version, identity: None, body }] }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: version.seq });
    machine.request(Request::Promise { pg: pg(2), term: Term(1) })
}

#[test]
fn units_come_free_behind_an_entry_that_waits_for_them_to_be_committed() {
    let mut machine = Machine::fresh(16 << 20, 256 << 10);
    // The content on which this one goes has yet to be installed, and there is no room for it.
    machine.call(Request::Append { entries: vec![write(pg(1), 1, 1, layer(2, 0, 0), 0, &[9])] }).unwrap();
    machine.call(Request::Append { entries: vec![write(pg(0), 1, 1, layer(1, 0, 0), 0, &[1])] }).unwrap();
    machine.call(Request::Append { entries: vec![zero(pg(0), 1, 2, layer(1, 0, 0), 0, 256)] }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(1) });
    machine.call(Request::Checkpoint).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(2) });
    for _ in 0..60 {
        machine.tick(1000);
        machine.run_disk();
        let is_asked = machine.actions.iter().any(|action| matches!(action, Action::WantState { .. }));
        machine.actions.clear();
        if is_asked {
            machine.call(Request::SaveState { pg: pg(0), through: Seq(2), state: Bytes::new() }).unwrap();
        }
    }
    assert_eq!(machine.store.space().aus_quarantined, 0, "{}", machine.store.describe());
}

// Found by simulation: the group of a learner that was dropped and taken back at once.
#[test]
fn a_layer_that_was_forgotten_and_made_anew_is_applied_once() {
    let mut machine = Machine::fresh(16 << 20, 256 << 10);
    for round in 0..2 {
        for (seq, byte) in (1..=3).zip(round * 3 + 1..) {
            machine.call(Request::Append { entries: vec![write(pg(0), 1, seq, layer(1, 0, 0), 0, &[byte])] }).unwrap();
        }
        machine.request(Request::Commit { pg: pg(0), through: Seq(3) });
        // The next frame of the journal says so too, and the layer stands in the queue.
        let other = write(pg(1), 1, round + 1, layer(2, 0, 0), 0, &[9]);
        machine.call(Request::Append { entries: vec![other] }).unwrap();
        if round == 0 {
            machine.call(Request::ForgetPg { pg: pg(0) }).unwrap();
        }
    }
    // All that waits is applied at once.
    machine.call(Request::Checkpoint).unwrap();
    let read = Request::Read { layer: layer(1, 0, 0), blocks: BlockRange::new(0, 1).unwrap() };
    let Ok(Answer::Read(pieces)) = machine.call(read) else { panic!("refused") };
    assert!(matches!(&pieces[0].content, PieceContent::Data { bytes, .. } if *bytes == data(&[6])), "{pieces:?}");
}

#[test]
fn a_group_is_forgotten_only_when_no_copy_for_it_is_on_its_way() {
    let mut machine = Machine::fresh(16 << 20, 256 << 10);
    let key = layer(1, 0, 0);
    machine.request(install(key, &[0]));
    let forgotten = machine.request(Request::ForgetPg { pg: pg(1) });
    while machine.disk.in_flight.len() > 1 {
        machine.complete(1);
    }
    let is_answered = |action: &Action| matches!(action, Action::Done { token, .. } if *token == forgotten);
    assert!(!machine.actions.iter().any(is_answered), "the copy's data is still being written");
    machine.complete(0);
    machine.answer(forgotten).unwrap();
    // The group returns, and has what is written to it then.
    machine.call(Request::Append { entries: vec![write(pg(1), 1, 1, key, 0, &[6])] }).unwrap();
    machine.request(Request::Commit { pg: pg(1), through: Seq(1) });
    let Ok(Answer::Chunks(chunks)) = machine.call(Request::ListChunks { pg: pg(1) }) else { panic!("no list") };
    assert_eq!(chunks, [(key, Version { term: Term(1), seq: Seq(1) })]);
}

#[test]
fn a_copy_in_the_record_of_a_dropped_layer_is_there_after_a_crash() {
    let mut machine = Machine::fresh(24 << 20, 8 << 20);
    let count = machine.store.space().records_total;
    with_records(&mut machine, count);
    let frame = drop_tree(&mut machine, count);
    machine.answer(frame).unwrap();
    assert_eq!(machine.store.space().records_free, count);
    machine.call(install(layer(2, 0, 0), &[0])).unwrap();
    let (_, recovered) = open(&mut machine.disk.without_cache(), Options::default()).unwrap();
    assert_eq!(recovered.verdict, Verdict::Clean);
}

#[test]
fn zeros_that_find_no_record_keep_nothing_that_comes_after_them() {
    let mut machine = Machine::fresh(24 << 20, 8 << 20);
    let count = machine.store.space().records_total;
    with_records(&mut machine, count);
    let key = layer(2, 0, 0);
    machine.call(Request::Append { entries: vec![zero(pg(0), 1, count + 1, key, 0, 1)] }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(count + 1) });
    machine.call(Request::Checkpoint).unwrap();
    let (_, recovered) = open(&mut machine.disk.without_cache(), Options::default()).unwrap();
    assert_eq!(recovered.verdict, Verdict::Clean);
    // What frees records comes after it in the same group.
    let frame = drop_tree(&mut machine, count + 1);
    machine.answer(frame).unwrap();
    machine.call(Request::Checkpoint).unwrap();
    assert_eq!(machine.store.space().records_free, count - 1);
    let Ok(Answer::Chunks(chunks)) = machine.call(Request::ListChunks { pg: pg(0) }) else { panic!("no list") };
    assert_eq!(chunks, [(key, Version { term: Term(1), seq: Seq(count + 1) })]);
}

#[test]
fn copies_leave_units_for_what_has_to_be_applied() {
    let mut machine = Machine::fresh(16 << 20, 256 << 10);
    let refused = (0..).find_map(|index| machine.call(install(layer(1, index, 0), &one_in_each_unit())).err());
    assert_eq!(refused, Some(StoreError::NoSpace));
    let space = machine.store.space();
    assert!(space.aus_free >= Use::Install.free_units(space.aus_total, 1), "{space:?}");
    machine.call(Request::Append { entries: vec![write(pg(0), 1, 1, layer(2, 0, 0), 0, &[1])] }).unwrap();
}

#[test]
fn a_unit_that_is_promised_to_an_entry_is_there_when_it_is_applied() {
    let options = Options { large_blocks_min: 16, ..Options::default() };
    let mut machine = Machine::fresh_with(16 << 20, 4 << 20, options);
    // A large write is in place, and still spoken of by the journal: what is written over it goes elsewhere.
    machine.call(Request::Append { entries: vec![write(pg(0), 1, 1, layer(1, 0, 0), 0, &[1; 16])] }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(1) });
    machine.call(Request::Checkpoint).unwrap();
    // All other units are promised.
    let mut last = 0;
    while machine.store.space().aus_free > 0 {
        last += 1;
        let (chunk, block) = (last / 16, last % 16 * 16);
        let entry = write(pg(1), 1, last, layer(2, chunk, 0), block as u16, &[last]);
        machine.call(Request::Append { entries: vec![entry] }).unwrap();
    }
    machine.call(Request::Append { entries: vec![write(pg(0), 1, 2, layer(1, 0, 0), 0, &[2])] }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(2) });
    machine.call(Request::Checkpoint).unwrap();
    machine.request(Request::Commit { pg: pg(1), through: Seq(last) });
    machine.call(Request::Checkpoint).unwrap();
    assert_eq!(machine.store.space().aus_reserved, 0, "{}", machine.store.describe());
    // A state lets go of the large write, and there is no need to move anything.
    assert!(machine.actions.iter().any(|action| matches!(action, Action::WantState { pg: of } if *of == pg(0))));
    machine.call(Request::SaveState { pg: pg(0), through: Seq(2), state: Bytes::new() }).unwrap();
    machine.call(Request::Checkpoint).unwrap();
    let read = Request::Read { layer: layer(1, 0, 0), blocks: BlockRange::new(0, 1).unwrap() };
    let Ok(Answer::Read(pieces)) = machine.call(read) else { panic!("refused") };
    assert!(matches!(&pieces[0].content, PieceContent::Data { bytes, .. } if *bytes == data(&[2])), "{pieces:?}");
}

#[test]
fn a_removed_volume_is_taken_apart_in_short_steps() {
    let mut machine = Machine::fresh(4 << 30, 32 << 20);
    let count = 2 * SLICE_LAYERS;
    with_records(&mut machine, count);
    let before = machine.store.space().records_free;
    drop_tree(&mut machine, count);
    machine.complete(0);
    assert!(machine.store.removal_backlog() > count / 2);
    while machine.store.wants_slice() {
        let visits = machine.store.visits();
        machine.tick(1);
        assert!(machine.store.visits() - visits <= SLICE_LAYERS);
    }
    assert_eq!((machine.store.space().records_free, machine.store.removal_backlog()), (before + count, 0));
}

#[test]
fn a_copy_that_has_no_room_is_refused_before_its_checksums_are_looked_at() {
    let damaged = |index| {
        let mut request = install(layer(1, index, 0), &one_in_each_unit());
        let Request::Install { content, .. } = &mut request else { unreachable!() };
        content.checksums[0] ^= 1;
        request
    };
    let mut machine = Machine::fresh(16 << 20, 256 << 10);
    assert_eq!(machine.call(damaged(0)).err(), Some(StoreError::Malformed));
    let full = (0..).find(|index| machine.call(install(layer(1, *index, 0), &one_in_each_unit())).is_err()).unwrap();
    assert_eq!(machine.call(damaged(full)).err(), Some(StoreError::NoSpace));
}

#[test]
fn all_that_a_nearly_full_device_has_can_be_copied_to_it_again() {
    let mut machine = Machine::fresh(32 << 20, 1 << 20);
    machine.store.set_packing(None); // A pack would be smaller than the copy that replaces it.
    // Three full units: with smaller copies, the records would run out first.
    let copy = |index| install(layer(1, index, 0), &Vec::from_iter(0..48));
    let count = (0..).find(|index| machine.call(copy(*index)).is_err()).unwrap();
    // What is written takes what copies leave, but for the units of two copies.
    let mut last = 0;
    while machine.store.space().aus_free > 6 {
        last += 1;
        let entry = write(pg(0), 1, last, layer(2, last / 16, 0), (last % 16 * 16) as u16, &[last]);
        machine.call(Request::Append { entries: vec![entry] }).unwrap();
    }
    assert!(Use::Install.free_units(machine.store.space().aus_total, 1) > 6);
    for index in 0..count {
        let is_there = (0..100).any(|_| {
            machine.tick(100);
            machine.run_disk();
            machine.call(copy(index)).is_ok()
        });
        assert!(is_there, "{index} of {count}: {}", machine.store.describe());
    }
    assert_eq!(machine.call(copy(count)).err(), Some(StoreError::NoSpace), "what is new leaves units free");
}

#[test]
fn what_is_written_where_a_copy_has_nothing_gets_a_unit_on_a_full_device() {
    let mut machine = Machine::fresh(16 << 20, 4 << 20);
    let key = layer(1, 0, 0);
    machine.call(install(key, &[0, 16])).unwrap();
    // The layer has a unit for this write, and will not have it when the copy is there.
    let copy = machine.request(install(key, &[0]));
    machine.request(Request::Append { entries: vec![write(pg(1), 1, 2, key, 16, &[7])] });
    let mut last = 0;
    while machine.store.space().aus_free > 0 {
        last += 1;
        let entry = write(pg(0), 1, last, layer(2, last / 16, 0), (last % 16 * 16) as u16, &[last]);
        machine.request(Request::Append { entries: vec![entry] });
    }
    machine.answer(copy).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(last) });
    machine.request(Request::Commit { pg: pg(1), through: Seq(2) });
    machine.call(Request::Checkpoint).unwrap();
    assert_eq!(machine.store.space().aus_reserved, 0, "{}", machine.store.describe());
}

#[test]
fn a_journal_that_is_damaged_before_a_drop_gives_a_suspect_store() {
    let mut machine = Machine::fresh(24 << 20, 8 << 20);
    let count = machine.store.space().records_total;
    with_records(&mut machine, count);
    let frame = machine.request(Request::Promise { pg: pg(2), term: Term(1) });
    let DiskOp::Write { offset, .. } = machine.disk.in_flight[0].0.op else { panic!("no frame is on its way") };
    machine.answer(frame).unwrap();
    let frame = drop_tree(&mut machine, count);
    machine.answer(frame).unwrap();
    // All records have new owners, and what is left of the journal tells only of the old ones.
    let entries = (1..=count).map(|seq| zero(pg(1), 1, seq, layer(2, seq, 0), 0, 1)).collect();
    machine.call(Request::Append { entries }).unwrap();
    machine.request(Request::Commit { pg: pg(1), through: Seq(count) });
    machine.call(Request::Checkpoint).unwrap();
    let mut disk = machine.disk.without_cache();
    disk.rot(offset / 4096);
    let (store, recovered) = open(&mut disk, Options::default()).unwrap();
    assert!(matches!(recovered.verdict, Verdict::Suspect { .. }), "{:?}", recovered.verdict);
    Machine::new(disk, store).call(Request::Checkpoint).unwrap();
}

#[test]
fn a_write_keeps_its_record_through_a_crash_when_zeros_of_another_group_wait_for_one() {
    let mut machine = Machine::fresh(24 << 20, 8 << 20);
    let count = machine.store.space().records_total - 1;
    with_records(&mut machine, count);
    let key = layer(2, 0, 0);
    machine.call(Request::Append { entries: vec![write(pg(1), 1, 1, key, 0, &[1])] }).unwrap();
    machine.call(Request::Append { entries: vec![zero(pg(0), 1, count + 1, layer(3, 0, 0), 0, 1)] }).unwrap();
    let mut disk = machine.disk.without_cache();
    let (store, recovered) = open(&mut disk, Options::default()).unwrap();
    assert_eq!(recovered.verdict, Verdict::Clean);
    let mut machine = Machine::new(disk, store);
    machine.request(Request::Commit { pg: pg(0), through: Seq(count + 1) });
    machine.request(Request::Commit { pg: pg(1), through: Seq(1) });
    machine.call(Request::Checkpoint).unwrap();
    assert_eq!(machine.store.space().aus_reserved, 0, "the write is in its place");
}
