//! Every mutant of the store is found: a test that cannot fail proves nothing.

#![allow(clippy::unwrap_used)]

mod support;

use std::panic::{AssertUnwindSafe, catch_unwind};

use mdm_api::epoch::Seq;
use sds_api::blockmap::BlockMap;
use sds_api::checksum::block_checksums;
use sds_api::store::{LayerContent, Request};
use sds_store::mutants::{ALL, StoreMutant};
use sds_store::store::Options;
use support::model::{data, layer, pg, write};
use support::world::{number, options_of, run, run_merging};
use support::{FORCED, Machine, Random, open};

const SIZE: u64 = 16 << 20;
const JOURNAL: u64 = 256 << 10;
const STEPS: u64 = 3000;

/// A seed that finds it.
fn found_by(mutant: StoreMutant, seeds: u64) -> Option<u64> {
    // Large writes are small here in every seed but the third, so that every way is gone.
    let needs_format_3 = matches!(mutant, StoreMutant::FreeMovedBlocks | StoreMutant::SkipSweep);
    let run = if needs_format_3 { run_merging } else { run };
    let is_found = |seed: &u64| {
        let options = Options { mutant: Some(mutant), ..options_of(*seed) };
        catch_unwind(AssertUnwindSafe(|| run(*seed, STEPS, options))).is_err()
    };
    (1..=seeds).find(is_found)
}

#[test]
fn every_planted_bug_is_found_by_the_enumeration() {
    let seeds = number("STORE_PLANTED_SEEDS", 150);
    // These have tests of their own below: a busy device hides them, or shows them in few seeds.
    let apart = [StoreMutant::TrustLoneSuper, StoreMutant::PackWithoutRecord, StoreMutant::IgnorePins];
    for mutant in ALL.into_iter().filter(|mutant| !apart.contains(mutant)) {
        let seed = found_by(mutant, seeds);
        println!("{mutant:?}: found by seed {seed:?}");
        assert!(seed.is_some(), "{mutant:?} is not found within {seeds} seeds");
    }
}

#[test]
fn a_lone_super_block_that_is_trusted_is_found() {
    let machine = Machine::fresh(SIZE, JOURNAL);
    let places = machine.store.super_block().geometry.super_offsets.map(|offset| offset / 4096);
    let opens = |mutant| {
        let mut disk = machine.disk.crash(&mut Random(1));
        places.iter().skip(1).for_each(|block| disk.rot(*block));
        open(&mut disk, Options { mutant, ..Options::default() }).is_ok()
    };
    assert_eq!((opens(None), opens(Some(StoreMutant::TrustLoneSuper))), (false, true));
}

#[test]
fn overwriting_the_only_copy_of_a_large_write_is_found() {
    let keeps_entry = |mutant| {
        let mut machine = Machine::fresh_with(SIZE, 2 << 20, Options { mutant, ..Options::default() });
        for (seq, values) in [(1, &[1; 32][..]), (2, &[2])] {
            machine.call(Request::Append { entries: vec![write(pg(0), 1, seq, layer(1, 0, 0), 0, values)] }).unwrap();
            machine.request(Request::Commit { pg: pg(0), through: Seq(seq) });
            machine.call(Request::Checkpoint).unwrap();
        }
        machine.call(Request::ReadEntry { pg: pg(0), seq: Seq(1) }).is_ok()
    };
    assert_eq!((keeps_entry(None), keeps_entry(Some(StoreMutant::IgnorePins))), (true, false));
}

/// An idle device packs two layers while checkpoints run. True if a unit becomes usable that a power cut would give back to a layer (I19).
fn frees_units_too_early(seed: u64, mutant: Option<StoreMutant>) -> bool {
    let (mut machine, mut random) =
        (Machine::fresh_with(SIZE, 2 << 20, Options { mutant, ..Options::default() }), Random(seed));
    // Copies leave nothing that the journal must keep, so a checkpoint moves its tail to its head.
    for chunk in 1..=2 {
        let bytes = data(&[chunk; 256]);
        let (present, checksums) = (BlockMap::ALL, block_checksums(&bytes));
        let content = LayerContent { present, checksums, data: vec![bytes], ..LayerContent::default() };
        machine.call(Request::Install { pg: pg(0), layer: layer(1, chunk, 0), content }).unwrap();
    }
    machine.call(Request::Checkpoint).unwrap();
    machine.store.set_packing(FORCED);
    for _ in 0..150 {
        if random.chance(20) {
            machine.request(Request::Checkpoint);
        }
        match machine.disk.in_flight.len() as u64 {
            0 => machine.tick(50),
            count => machine.complete(random.below(count) as usize),
        }
        let (opened, _) = open(&mut machine.disk.crash(&mut random), Options::default()).unwrap();
        if machine.store.space().aus_free > opened.space().aus_free {
            return true;
        }
    }
    assert_eq!(machine.store.counters().packs, 2, "seed {seed}");
    false
}

#[test]
fn a_pack_without_its_journal_record_is_found() {
    let is_found = |mutant| (1..=20).any(|seed| frees_units_too_early(seed, mutant));
    assert_eq!((is_found(None), is_found(Some(StoreMutant::PackWithoutRecord))), (false, true));
}
