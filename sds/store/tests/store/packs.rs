//! Layers are packed and read the same; damage, overwrites and copies of packs.

use bytes::Bytes;
use sds_api::answer::{Answer, PieceContent, StoreError};
use sds_api::block::{BLOCK_BYTES, BlockRange, CHUNK_BYTES, LayerKey};
use sds_api::checksum::block_checksums;
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::{LayerContent, Request};
use sds_store::action::Action;
use sds_store::io::DiskOp;
use sds_store::store::Options;
use sds_store::superblock::{Copy, SuperBlock};

use crate::support::model::{layer, pg, write, zero};
use crate::support::{FORCED, Machine, Random, open};

const SIZE: u64 = 16 << 20;
const JOURNAL: u64 = 2 << 20;

/// A chunk whose blocks begin with so many random bytes. With 2,300, each segment takes 10 pages, so many lie in two containers.
fn chunk(seed: u64, random_bytes: usize) -> Bytes {
    let (mut random, mut bytes) = (Random(seed), vec![0; CHUNK_BYTES]);
    bytes.chunks_mut(BLOCK_BYTES).for_each(|block| random.fill(&mut block[..random_bytes]));
    bytes.into()
}

fn key() -> LayerKey {
    layer(1, 0, 0)
}

fn apply(machine: &mut Machine, entry: Entry) {
    let through = entry.version.seq;
    machine.call(Request::Append { entries: vec![entry] }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through });
    machine.call(Request::SaveState { pg: pg(0), through, state: Bytes::new() }).unwrap();
    machine.call(Request::Checkpoint).unwrap();
}

fn write_chunk(machine: &mut Machine, seq: u64, layer: LayerKey, data: &Bytes) {
    let body =
        EntryBody::Write { layer, blocks: BlockRange::WHOLE, checksums: block_checksums(data), data: data.clone() };
    apply(machine, Entry { body, ..zero(pg(0), 1, seq, layer, 0, 1) });
}

fn rest(machine: &mut Machine) {
    for _ in 0..30 {
        machine.tick(300);
        machine.run_disk();
    }
}

fn with_chunk(data: &Bytes, options: Options) -> Machine {
    give_chunk(Machine::fresh_with(SIZE, JOURNAL, options), data)
}

/// The same on a stored device that has no packs in its format.
fn stored_with_chunk(data: &Bytes) -> Machine {
    give_chunk(Machine::of_first_format(SIZE, JOURNAL, Options::default()), data)
}

fn give_chunk(mut machine: Machine, data: &Bytes) -> Machine {
    machine.store.set_packing(None);
    write_chunk(&mut machine, 1, key(), data);
    machine
}

fn packed(data: &Bytes, options: Options) -> Machine {
    let mut machine = with_chunk(data, options);
    machine.store.set_packing(FORCED);
    rest(&mut machine);
    machine.store.set_packing(None);
    machine
}

fn used(machine: &Machine) -> u64 {
    let space = machine.store.space();
    space.aus_total - space.aus_free - space.aus_quarantined
}

/// Each block of the chunk; `None` if it is bad.
fn blocks(machine: &mut Machine) -> Vec<Option<Bytes>> {
    let Ok(Answer::Read(pieces)) = machine.call(Request::Read { layer: key(), blocks: BlockRange::WHOLE }) else {
        panic!("no answer")
    };
    let block = |content: &PieceContent, index: usize| match content {
        PieceContent::Data { bytes, .. } => Some(bytes.slice(index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES)),
        PieceContent::Zeros => Some(vec![0; BLOCK_BYTES].into()),
        PieceContent::Bad { .. } => None,
        PieceContent::Coded { .. } => panic!("a coded block"),
    };
    pieces.iter().flat_map(|piece| (0..piece.blocks.count().into()).map(|index| block(&piece.content, index))).collect()
}

fn content(machine: &mut Machine) -> Vec<u8> {
    Vec::from_iter(blocks(machine).into_iter().map(Option::unwrap)).concat()
}

fn capture(machine: &mut Machine) -> LayerContent {
    let Ok(Answer::Captured(content)) = machine.call(Request::Capture { layer: key() }) else { panic!("no copy") };
    content
}

pub fn versions(machine: &Machine) -> [u16; 4] {
    machine.store.super_block().geometry.super_offsets.map(|offset| {
        match SuperBlock::decode(&machine.disk.read_page(offset / 4096)[..]) {
            Copy::Good(block) => block.version(),
            other => panic!("{other:?}"),
        }
    })
}

#[test]
fn a_packed_layer_takes_less_and_answers_everything_as_before() {
    let data = chunk(1, 2300);
    let (mut plain, mut packed) = (with_chunk(&data, Options::default()), packed(&data, Options::default()));
    for _ in 0..2 {
        let space = packed.store.space();
        assert_eq!((used(&plain), used(&packed), space.aus_packed, space.aus_unpacked), (16, 10, 10, 16));
        assert!(content(&mut packed) == data);
        for request in [
            Request::Digest { layer: key() },
            Request::ListChunks { pg: pg(0) },
            Request::Status { layer: key(), blocks: BlockRange::WHOLE, since: None },
            Request::Changed { pg: pg(0), layer: key(), end: 1, since: None },
        ] {
            assert_eq!(packed.call(request.clone()), plain.call(request));
        }
        let Ok(Answer::Maps { present, zeroed, has_packs: false, .. }) = plain.call(Request::Maps { layer: key() })
        else {
            panic!()
        };
        assert_eq!(
            packed.call(Request::Maps { layer: key() }),
            Ok(Answer::Maps { present, zeroed, has_packs: true, is_coded: false })
        );
        assert!(packed.store.layer_bytes().eq(plain.store.layer_bytes()));
        packed.reopen_after_crash(&mut Random(1)).unwrap();
    }
}

#[test]
fn a_layer_of_zeros_is_packed_into_no_unit() {
    let data = chunk(1, 0);
    let mut machine = packed(&data, Options::default());
    for _ in 0..2 {
        assert!(used(&machine) == 0 && content(&mut machine) == data && capture(&mut machine).present.count() == 256);
        machine.reopen_after_crash(&mut Random(1)).unwrap();
    }
}

#[test]
fn only_plain_blocks_take_the_fast_path() {
    let mut machine = packed(&chunk(1, 2300), Options::default());
    apply(&mut machine, write(pg(0), 1, 2, key(), 3, &[7]));
    let mut is_fast = |first, count| {
        machine.store.plan_fast_read(machine.now, key(), BlockRange::new(first, count).unwrap()).is_some()
    };
    assert_eq!([is_fast(3, 1), is_fast(3, 2), is_fast(4, 1), is_fast(100, 1)], [true, false, false, false]);
}

#[test]
fn small_reads_in_order_read_each_quarter_once() {
    let mut machine = packed(&chunk(1, 2300), Options { scrub_period_ms: 0, ..Options::default() });
    let before = machine.store.counters().disk_read_bytes;
    for block in 0..256 {
        machine.call(Request::Read { layer: key(), blocks: BlockRange::new(block, 1).unwrap() }).unwrap();
    }
    // A quarter has 10 KiB, in three pages.
    assert_eq!(machine.store.counters().disk_read_bytes - before, 64 * 3 * 4096);
}

#[test]
fn incompressible_data_is_tried_once_and_the_device_keeps_its_format() {
    let mut machine = stored_with_chunk(&chunk(1, BLOCK_BYTES));
    machine.store.set_packing(FORCED);
    rest(&mut machine);
    assert_eq!((machine.store.counters().compressed_layers, versions(&machine)), (1, [1; 4]));
    write_chunk(&mut machine, 2, key(), &chunk(2, 100));
    rest(&mut machine);
    assert_eq!((machine.store.counters().compressed_layers, used(&machine), versions(&machine)), (2, 1, [2; 4]));
}

#[test]
fn all_super_blocks_have_the_new_version_before_a_pack_is_written() {
    let mut machine = stored_with_chunk(&chunk(1, 100));
    let data_offset = machine.store.super_block().geometry.data_offset;
    let data = data_offset..machine.store.super_block().geometry.super_offsets[3];
    machine.store.set_packing(FORCED);
    let is_pack = |op: &DiskOp| matches!(op, DiskOp::Write { offset, .. } if data.contains(offset));
    while !machine.disk.in_flight.iter().any(|(request, _)| is_pack(&request.op)) {
        if machine.disk.in_flight.is_empty() { machine.tick(10) } else { machine.complete(0) }
    }
    assert_eq!(versions(&machine), [2; 4]);
}

#[test]
fn writes_and_discards_free_the_containers() {
    let data = chunk(1, 2300);
    let mut machine = packed(&data, Options::default());
    apply(&mut machine, zero(pg(0), 1, 2, key(), 0, 128));
    assert_eq!(used(&machine), 5);
    assert!(content(&mut machine) == [&vec![0; CHUNK_BYTES / 2], &data[CHUNK_BYTES / 2..]].concat());
    write_chunk(&mut machine, 3, key(), &chunk(2, 2300));
    let space = machine.store.space();
    assert_eq!((used(&machine), space.aus_packed, space.aus_unpacked), (16, 0, 0));
}

#[test]
fn damage_in_a_pack_is_found_by_the_scrub_and_repaired() {
    let data = chunk(1, 2300);
    for (page, is_unreadable) in [(0, false), (5, false), (15, false), (16, true), (159, false)] {
        let mut machine = packed(&data, Options { scrub_period_ms: 1000, ..Options::default() });
        // The plain layer had the first 16 units.
        let place = machine.store.super_block().geometry.au_block(16, 0) / 4096 + page;
        if is_unreadable {
            machine.disk.unreadable.push(place)
        } else {
            machine.disk.rot(place)
        }
        rest(&mut machine);
        let found = machine
            .actions
            .drain(..)
            .filter_map(|action| if let Action::BadBlock { block, .. } = action { Some(block) } else { None });
        let found = std::collections::BTreeSet::from_iter(found.map(usize::from));
        let read = blocks(&mut machine);
        assert!((0..256).filter(|block| read[*block].is_none()).eq(found.iter().copied()), "page {page}: {found:?}");
        assert!(
            !found.is_empty() && found.iter().all(|block| block / 16 == page as usize / 10),
            "page {page}: {found:?}"
        );
        for block in found {
            let good = data.slice(block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES);
            machine
                .call(Request::Repair {
                    layer: key(),
                    block: block as u16,
                    checksum: block_checksums(&good)[0],
                    data: good,
                })
                .unwrap();
        }
        assert!(content(&mut machine) == data);
        rest(&mut machine);
        machine.reopen_after_crash(&mut Random(1)).unwrap();
        assert!(content(&mut machine) == data && used(&machine) == 11, "page {page}");
    }
}

#[test]
fn the_repair_of_a_packed_block_does_not_stop_a_full_device_and_counts_once() {
    let data = chunk(1, 2300);
    let mut machine = packed(&data, Options::default());
    let block = data.slice(..BLOCK_BYTES);
    let mut seq = 1;
    let mut write = |machine: &mut Machine, unit: u64| {
        seq += 1;
        let layer = layer(2, unit / 16, 0);
        let blocks = BlockRange::new(unit as u16 % 16 * 16, 1).unwrap();
        let body = EntryBody::Write { layer, blocks, checksums: block_checksums(&block), data: block.clone() };
        let entry = Entry { body, ..zero(pg(0), 1, seq, layer, 0, 1) };
        let through = entry.version.seq;
        machine.call(Request::Append { entries: vec![entry] }).unwrap();
        machine.request(Request::Commit { pg: pg(0), through });
        machine.call(Request::SaveState { pg: pg(0), through, state: Bytes::new() }).unwrap();
        machine.tick(100);
        machine.run_disk();
    };
    machine.call(Request::Checkpoint).unwrap();
    (0..machine.store.space().aus_free).for_each(|unit| write(&mut machine, unit));
    let repair =
        || Request::Repair { layer: key(), block: 0, checksum: block_checksums(&block)[0], data: block.clone() };
    machine.call(repair()).unwrap();

    // Overwrites need no unit, and take more than the whole journal.
    (0..JOURNAL / BLOCK_BYTES as u64).for_each(|_| write(&mut machine, 0));
    assert_eq!(machine.store.space().aus_free, 0);

    // The repair was given up for that. Its repetition is no new damage.
    machine.call(repair()).unwrap();
    assert_eq!(machine.store.disk_damage().map(|damage| damage.bad_blocks), Some(1));
}

#[test]
fn a_layer_with_a_bad_block_is_reported_and_not_packed() {
    let data = chunk(1, 2300);
    let mut machine = with_chunk(&data, Options { scrub_period_ms: 0, ..Options::default() });
    machine.disk.rot(machine.disk.pages_with(&data[..BLOCK_BYTES])[0]);
    machine.store.set_packing(FORCED);
    machine.actions.clear();
    (0..6).for_each(|_| machine.tick(10));
    machine.complete(0);
    assert!(matches!(machine.actions.front(), Some(Action::BadBlock { block: 0, .. })) && machine.tasks.is_empty());
}

#[test]
fn a_layer_with_a_bad_block_is_not_read_again_for_packing_until_it_is_repaired() {
    let data = chunk(1, 2300);
    let mut machine = with_chunk(&data, Options { scrub_period_ms: 0, ..Options::default() });
    let block = data.slice(..BLOCK_BYTES);
    machine.disk.rot(machine.disk.pages_with(&block)[0]);
    machine.store.set_packing(FORCED);
    rest(&mut machine);
    assert_eq!((machine.store.counters().bad_blocks, machine.store.counters().compressed_layers), (1, 0));

    machine
        .call(Request::Repair { layer: key(), block: 0, checksum: block_checksums(&block)[0], data: block })
        .unwrap();
    rest(&mut machine);
    assert!(content(&mut machine) == data && capture(&mut machine).is_packed);
}

#[test]
fn a_copy_of_a_packed_layer_needs_only_its_packed_space() {
    let data = chunk(1, 2300);
    let copy = capture(&mut packed(&data, Options::default()));
    let mut learner = Machine::fresh(SIZE, JOURNAL);
    let install = Request::Install { pg: pg(0), layer: key(), content: copy };
    assert_eq!(learner.call(install.clone()), Err(StoreError::Compressing));
    while learner.call(install.clone()) == Err(StoreError::Compressing) {
        rest(&mut learner);
    }
    let space = learner.store.space();
    assert_eq!((space.aus_total - space.aus_free, learner.store.counters().compressed_layers), (10, 1));
    assert!(content(&mut learner) == data && capture(&mut learner).is_packed);
}

#[test]
fn a_layer_that_is_removed_at_any_step_of_its_packing_stays_removed() {
    for steps in 0..30 {
        let mut machine = with_chunk(&chunk(1, 100), Options::default());
        machine.store.set_packing(FORCED);
        for _ in 0..steps {
            if machine.disk.in_flight.is_empty() { machine.tick(1) } else { machine.complete(0) }
        }
        machine.call(Request::RemoveLayers { pg: pg(0), layers: vec![key()] }).unwrap();
        let mut disk = machine.disk.without_cache();
        let (store, _) = open(&mut disk, Options::default()).unwrap();
        for mut machine in [machine, Machine::new(disk, store)] {
            rest(&mut machine);
            assert_eq!(
                (machine.call(Request::ListChunks { pg: pg(0) }), used(&machine)),
                (Ok(Answer::Chunks(vec![])), 0),
                "{steps}"
            );
        }
    }
}

#[test]
fn an_estimate_changes_nothing_and_predicts_the_saving() {
    let mut machine = stored_with_chunk(&chunk(0, 2300));
    for (seq, random_bytes) in (2..).zip([BLOCK_BYTES, 100, 1000, 3900]) {
        write_chunk(&mut machine, seq, layer(1, seq, 0), &chunk(seq, random_bytes));
    }
    machine.store.begin_sample(1000);
    rest(&mut machine);
    let sample = machine.store.sample().unwrap();
    assert_eq!((sample.layers, sample.units, used(&machine), versions(&machine)), (5, 80, 80, [1; 4]));
    machine.store.set_packing(FORCED);
    rest(&mut machine);
    assert_eq!(used(&machine), 80 - sample.saved_units);
}

#[test]
fn all_other_tests_pass_while_every_layer_is_packed_by_force() {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.env("STORE_PACKED", "1").args(["--skip", "packed_by_force"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
