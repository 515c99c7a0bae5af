//! The journal gives a lost block back, and never an older version of it (I46).

use bytes::Bytes;
use mdm_api::epoch::Seq;
use sds_api::answer::{Answer, PieceContent};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::buf::AlignedBuf;
use sds_api::checksum::crc32c;
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::Request;
use sds_store::action::Action;
use sds_store::store::Options;

use crate::support::Machine;
use crate::support::model::{data, layer, merge, pg, write};

const JOURNAL: u64 = 2 << 20;

fn fresh() -> Machine {
    let mut machine = Machine::fresh_with(32 << 20, JOURNAL, Options { scrub_period_ms: 0, ..Options::default() });
    machine.store.set_packing(None); // `rot_in_place` finds only plain blocks.
    machine
}

/// The entry is applied, and the tail passes it.
fn settle(machine: &mut Machine, entry: Entry) {
    let through = entry.version.seq;
    machine.call(Request::Append { entries: vec![entry] }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through });
    machine.call(Request::SaveState { pg: pg(0), through, state: Bytes::new() }).unwrap();
    machine.call(Request::Checkpoint).unwrap();
}

/// The journal lies before the data area.
fn rot_in_place(machine: &mut Machine, content: &[u8]) {
    let place = *machine.disk.pages_with(content).last().unwrap();
    machine.disk.rot(place);
}

/// What block 0 of the layer holds after a search.
fn search(machine: &mut Machine, layer: LayerKey) -> Option<Bytes> {
    machine.actions.clear();
    machine.store.search_journal(layer, 0);
    for _ in 0..100 {
        machine.tick(20);
        machine.run_disk();
    }
    let is_restored = machine.actions.iter().any(|action| matches!(action, Action::Restored { block: 0, .. }));
    let blocks = BlockRange::new(0, 1).unwrap();
    let Ok(Answer::Read(mut pieces)) = machine.call(Request::Read { layer, blocks }) else { panic!("no answer") };
    let found = if let PieceContent::Data { bytes, .. } = pieces.remove(0).content { Some(bytes) } else { None };
    assert_eq!(found.is_some(), is_restored);
    found
}

/// All such blocks have the same checksum.
fn ending_in_its_crc(value: u8) -> Bytes {
    let mut block = [value; 4096];
    let crc = crc32c(&block[..4092]);
    block[4092..].copy_from_slice(&crc.to_le_bytes());
    AlignedBuf::copy_of(&block).freeze()
}

/// Writes the content to so many blocks.
fn write_of(seq: u64, content: &Bytes, count: usize) -> Entry {
    let mut entry = write(pg(0), 1, seq, layer(1, 0, 0), 0, &vec![1; count]);
    let EntryBody::Write { checksums, data, .. } = &mut entry.body else { unreachable!() };
    checksums[0] = crc32c(content);
    *data = AlignedBuf::copy_of(&[&content[..], &data[4096..]].concat()).freeze();
    entry
}

#[test]
fn a_block_comes_back_from_behind_the_tail_wherever_the_ring_ends() {
    let mut machine = fresh();
    for seq in 1..=60 {
        settle(&mut machine, write(pg(0), 1, seq, layer(1, 0, 0), 0, &Vec::from_iter(100 * seq..100 * seq + 20)));
        rot_in_place(&mut machine, &data(&[100 * seq]));
        assert_eq!(search(&mut machine, layer(1, 0, 0)), Some(data(&[100 * seq])), "write {seq}");
    }
    assert!(machine.store.counters().journal_bytes > 2 * JOURNAL);
}

#[test]
fn a_block_comes_back_after_a_merge() {
    for (source, target) in [(0, 1), (1, 0)] {
        let mut machine = fresh();
        settle(&mut machine, write(pg(0), 1, 1, layer(1, 0, source), 0, &[7]));
        settle(&mut machine, write(pg(0), 1, 2, layer(1, 0, target), 1, &[8]));
        settle(&mut machine, merge(pg(0), 1, 3, layer(1, 0, source), layer(1, 0, target)));
        let copies = machine.disk.pages_with(&data(&[7]));
        copies[1..].iter().for_each(|place| machine.disk.rot(*place));
        assert_eq!(search(&mut machine, layer(1, 0, target)), Some(data(&[7])));
    }
}

#[test]
fn another_version_with_the_same_checksum_is_never_taken() {
    let (old, new) = (ending_in_its_crc(1), ending_in_its_crc(2));
    assert_eq!(crc32c(&old), crc32c(&new));
    let cases: [(&str, fn(&mut Machine, &Bytes), bool); 5] = [
        ("the journal has both", |machine, new| settle(machine, write_of(2, new, 1)), true),
        ("the new one bypassed the journal", |machine, new| settle(machine, write_of(2, new, 256)), false),
        (
            "the new one is damaged there",
            |machine, new| {
                settle(machine, write_of(2, new, 1));
                machine.disk.rot(machine.disk.pages_with(new)[0]);
            },
            false,
        ),
        (
            "the head of its frame is damaged",
            |machine, new| {
                settle(machine, write_of(2, new, 1));
                machine.disk.rot(machine.disk.pages_with(new)[0] - 1);
            },
            false,
        ),
        (
            "a third one was never committed",
            |machine, new| {
                settle(machine, write_of(2, new, 1));
                machine.call(Request::Append { entries: vec![write_of(3, &ending_in_its_crc(3), 1)] }).unwrap();
                machine.call(Request::Truncate { pg: pg(0), after: Seq(2) }).unwrap();
            },
            false,
        ),
    ];
    for (case, overwrite, comes_back) in cases {
        let mut machine = fresh();
        settle(&mut machine, write_of(1, &old, 1));
        overwrite(&mut machine, &new);
        rot_in_place(&mut machine, &new);
        assert_eq!(search(&mut machine, layer(1, 0, 0)), comes_back.then(|| new.clone()), "{case}");
    }
}

#[test]
fn the_journal_is_not_read_again_for_a_block_that_it_lacks() {
    let mut machine = fresh();
    let content = data(&[7]);
    settle(&mut machine, write_of(1, &content, 256));
    rot_in_place(&mut machine, &content);
    assert_eq!(search(&mut machine, layer(1, 0, 0)), None);
    let before = machine.store.counters().disk_read_bytes;
    assert_eq!(search(&mut machine, layer(1, 0, 0)), None);
    assert_eq!(machine.store.counters().disk_read_bytes - before, 2 * 4096, "only the block is read, twice");
}
