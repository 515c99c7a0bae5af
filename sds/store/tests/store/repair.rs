//! A repaired block is good from the moment of the answer on, however busy the device is, and nothing older than what is there
//! ever comes back by a repair (F15).

use bytes::Bytes;
use mdm_api::epoch::Seq;
use sds_api::answer::{Answer, Piece, PieceContent, StoreError};
use sds_api::block::BlockRange;
use sds_api::checksum::crc32c;
use sds_api::store::Request;
use sds_store::action::Action;
use sds_store::layout::Geometry;
use sds_store::store::Options;

use crate::support::model::{data, fill, layer, pg, write};
use crate::support::{Machine, open};

const SIZE: u64 = 16 << 20;
const JOURNAL: u64 = 1 << 20;
const BLOCKS: u64 = 16;

fn options() -> Options {
    Options { scrub_period_ms: 0, ..Options::default() }
}

/// A chunk whose block `n` holds `n`, applied; and somebody who goes on writing to another one.
fn busy(options: Options) -> (Machine, u64) {
    let mut machine = Machine::fresh_with(SIZE, JOURNAL, options);
    for seq in 1..=BLOCKS {
        append(&mut machine, seq, 0, seq as u16 - 1, seq - 1);
    }
    machine.call(Request::SaveState { pg: pg(0), through: Seq(BLOCKS), state: Bytes::new() }).unwrap();
    machine.call(Request::Checkpoint).unwrap();
    machine.run_disk();
    append(&mut machine, BLOCKS + 1, 1, 0, 0);
    (machine, BLOCKS + 1)
}

fn append(machine: &mut Machine, seq: u64, chunk: u64, block: u16, value: u64) {
    let entries = vec![write(pg(0), 1, seq, layer(1, chunk, 0), block, &[value])];
    machine.call(Request::Append { entries }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(seq) });
}

/// Where the first blocks of chunk 0 are on the medium.
fn data_block(machine: &Machine, block: u64) -> u64 {
    let first = Geometry::new(SIZE, JOURNAL).unwrap().data_offset / 4096;
    // Block 0 holds zeros, so it cannot be found by its content.
    let find = |value| machine.disk.pages_with(&fill(value)).into_iter().find(|at| *at >= first).unwrap();
    if block == 0 { find(1) - 1 } else { find(block) }
}

fn repair(machine: &mut Machine, block: u64) -> Result<Answer, StoreError> {
    let good = data(&[block]);
    machine.call(Request::Repair { layer: layer(1, 0, 0), block: block as u16, checksum: crc32c(&good), data: good })
}

/// Blocks of chunk 0 that cannot be read. All others are what they were written with.
fn bad(machine: &mut Machine) -> Vec<u16> {
    let blocks = BlockRange::new(0, BLOCKS as u16).unwrap();
    let Ok(Answer::Read(pieces)) = machine.call(Request::Read { layer: layer(1, 0, 0), blocks }) else { panic!() };
    let mut bad = Vec::new();
    for piece in pieces {
        match piece.content {
            PieceContent::Data { bytes, .. } => {
                let written: Vec<u64> = piece.blocks.iter().map(u64::from).collect();
                assert_eq!(bytes, data(&written), "{:?}", piece.blocks);
            }
            PieceContent::Bad { .. } => bad.extend(piece.blocks.iter()),
            PieceContent::Coded { .. } => panic!("a coded block"),
            PieceContent::Zeros => panic!("zeros at {:?}", piece.blocks),
        }
    }
    bad
}

#[test]
fn a_repaired_block_is_read_from_its_repair_while_its_place_is_still_bad() {
    for checksum_cache_bytes in [0, Options::default().checksum_cache_bytes] {
        let (mut machine, _) = busy(Options { checksum_cache_bytes, ..options() });
        let (rotten, unreadable) = (data_block(&machine, 3), data_block(&machine, 9));
        machine.disk.rot(rotten);
        machine.disk.unreadable.push(unreadable);
        assert_eq!(bad(&mut machine), [3, 9]);
        let written = machine.store.counters().in_place_writes;
        for block in [3, 9] {
            assert_eq!(repair(&mut machine, block), Ok(Answer::Done));
        }
        assert_eq!(bad(&mut machine), [], "{checksum_cache_bytes}");
        let captured = machine.call(Request::Capture { layer: layer(1, 0, 0) });
        assert!(matches!(captured, Ok(Answer::Captured(_))), "{captured:?}");
        assert_eq!(machine.store.counters().in_place_writes, written, "nothing has gone home yet");
        // Nor does a power cut undo what was answered.
        let (store, _) = open(&mut machine.disk.without_cache(), options()).unwrap();
        machine.store = store;
        machine.disk.in_flight.clear();
        assert_eq!(bad(&mut machine), [], "{checksum_cache_bytes}, after a restart");
    }
}

#[test]
fn a_scrub_does_not_name_a_block_that_is_repaired() {
    let (mut machine, mut seq) = busy(Options { scrub_period_ms: 400, ..options() });
    let rotten = data_block(&machine, 3);
    machine.disk.rot(rotten);
    repair(&mut machine, 3).unwrap();
    machine.actions.clear();
    let before = machine.store.counters();
    while machine.store.counters().scrubs < before.scrubs + 2 {
        seq += 1;
        append(&mut machine, seq, 1, 0, seq);
        machine.tick(20);
        machine.run_disk();
        assert!(!machine.actions.iter().any(|action| matches!(action, Action::BadBlock { .. })));
        if machine.store.counters().in_place_writes > before.in_place_writes {
            break; // it is written in place
        }
    }
}

#[test]
fn a_repair_waits_for_room_in_the_journal() {
    let (mut machine, mut seq) = busy(options());
    let rotten = data_block(&machine, 3);
    machine.disk.rot(rotten);
    // Entries that nobody commits fill the journal.
    loop {
        seq += 1;
        let entries = vec![write(pg(0), 1, seq, layer(1, 1, 0), 0, &[seq])];
        match machine.call(Request::Append { entries }) {
            Ok(_) => {}
            Err(error) => break assert_eq!(error, StoreError::NoJournalSpace),
        }
    }
    let good = data(&[3]);
    let request = Request::Repair { layer: layer(1, 0, 0), block: 3, checksum: crc32c(&good), data: good };
    let token = machine.request(request);
    machine.run_disk();
    assert!(!machine.actions.iter().any(|action| matches!(action, Action::Done { token: t, .. } if *t == token)));
    machine.call(Request::Truncate { pg: pg(0), after: Seq(BLOCKS + 1) }).unwrap();
    machine.call(Request::SaveState { pg: pg(0), through: Seq(BLOCKS + 1), state: Bytes::new() }).unwrap();
    assert_eq!(machine.answer(token), Ok(Answer::Done));
    assert_eq!(bad(&mut machine), []);
}

#[test]
fn a_repair_never_brings_back_what_was_overwritten() {
    let (mut machine, seq) = busy(Options { checksum_cache_bytes: 0, ..options() });
    let rotten = data_block(&machine, 3);
    machine.disk.rot(rotten);
    repair(&mut machine, 3).unwrap();
    append(&mut machine, seq + 1, 0, 3, 77);
    let read = |machine: &mut Machine| {
        let blocks = BlockRange::new(3, 1).unwrap();
        machine.call(Request::Read { layer: layer(1, 0, 0), blocks })
    };
    let is_new = |answer: Result<Answer, StoreError>| {
        let Ok(Answer::Read(pieces)) = answer else { return false };
        matches!(&pieces[0].content, PieceContent::Data { bytes, .. } if *bytes == data(&[77]))
    };
    assert!(is_new(read(&mut machine)));
    machine.call(Request::Checkpoint).unwrap();
    assert!(is_new(read(&mut machine)));
    // Also if the page that knows the newer checksum is lost, and the journal still tells of the repair.
    let (store, _) = open(&mut machine.disk.without_cache(), Options { checksum_cache_bytes: 0, ..options() }).unwrap();
    machine.store = store;
    machine.disk.in_flight.clear();
    let geometry = Geometry::new(SIZE, JOURNAL).unwrap();
    for page in 0..8 {
        for side in 0..2 {
            machine.disk.rot(geometry.page_location(page, side) / 4096);
        }
    }
    let answer = read(&mut machine);
    let is_bad = matches!(&answer, Ok(Answer::Read(pieces)) if matches!(pieces[0].content, PieceContent::Bad { .. }));
    assert!(is_bad || is_new(answer.clone()), "{answer:?}");
}

#[test]
fn a_committed_write_whose_data_is_bad_before_it_goes_home_is_repaired_too() {
    // In the journal, and in units of its own.
    for (large_blocks_min, count) in [(64, 3), (16, 16)] {
        let options = Options { payload_cache_bytes: 0, large_blocks_min, ..options() };
        let mut machine = Machine::fresh_with(SIZE, JOURNAL, options);
        let values: Vec<u64> = (0..count).collect();
        let token = machine.request(Request::Append { entries: vec![write(pg(0), 1, 1, layer(1, 0, 0), 0, &values)] });
        machine.answer(token).unwrap();
        let held = |machine: &Machine| machine.disk.pages_with(&data(&[2]));
        let place = held(&machine)[0];
        machine.disk.rot(place);
        machine.request(Request::Commit { pg: pg(0), through: Seq(1) });
        let read = |machine: &mut Machine| {
            let blocks = BlockRange::new(0, count as u16).unwrap();
            let Ok(Answer::Read(pieces)) = machine.call(Request::Read { layer: layer(1, 0, 0), blocks }) else {
                panic!()
            };
            let is_bad = |piece: &&Piece| matches!(piece.content, PieceContent::Bad { .. });
            pieces.iter().filter(is_bad).flat_map(|piece| piece.blocks.iter()).collect::<Vec<u16>>()
        };
        assert_eq!(read(&mut machine), [2], "{count}");
        assert_eq!(repair(&mut machine, 2), Ok(Answer::Done));
        assert_eq!(read(&mut machine), [], "{count}");
        machine.call(Request::Checkpoint).unwrap();
        machine.call(Request::Checkpoint).unwrap();
        assert_eq!(read(&mut machine), [], "{count}, at home");
        let (store, _) = open(&mut machine.disk.without_cache(), options).unwrap();
        machine.store = store;
        machine.disk.in_flight.clear();
        assert_eq!(read(&mut machine), [], "{count}, after a restart");
    }
}

/// The removal pauses until the units that it has freed leave their quarantine, and that needs the journal's tail to move.
#[test]
fn a_repair_that_was_not_applied_does_not_hold_up_the_removal_of_its_group() {
    const CHUNKS: u64 = 14;
    let mut machine = Machine::fresh_with(64 << 20, 8 << 20, Options { dirty_pages_max: 4, ..options() });
    for seq in 1..=CHUNKS {
        let entries = vec![write(pg(0), 1, seq, layer(1, seq, 0), 0, &Vec::from_iter(seq * 256..(seq + 1) * 256))];
        machine.call(Request::Append { entries }).unwrap();
        machine.request(Request::Commit { pg: pg(0), through: Seq(seq) });
        machine.call(Request::SaveState { pg: pg(0), through: Seq(seq), state: Bytes::new() }).unwrap();
        machine.call(Request::Checkpoint).unwrap();
    }
    append(&mut machine, CHUNKS + 1, 0, 0, 1);
    let (value, last) = (CHUNKS * 256, layer(1, CHUNKS, 0));
    machine.disk.pages_with(&fill(value)).into_iter().for_each(|page| machine.disk.rot(page));
    let good = data(&[value]);
    machine.call(Request::Repair { layer: last, block: 0, checksum: crc32c(&good), data: good }).unwrap();

    machine.request(Request::ForgetPg { pg: pg(0) });
    for _ in 0..300 {
        machine.run_disk();
        machine.tick(1000);
    }
    assert_eq!(machine.store.removal_backlog(), 0, "{}", machine.store.describe());
}
