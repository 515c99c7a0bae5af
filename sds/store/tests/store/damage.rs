//! A repair starts a scrub, and what is known of bad blocks survives a power cut (I63).

use crate::support::Machine;
use crate::support::model::{data, layer, pg, write};
use bytes::Bytes;
use mdm_api::damage::DiskDamage;
use mdm_api::epoch::Seq;
use random::Random;
use sds_api::answer::Answer;
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::lost::MARK;
use sds_api::store::Request;
use sds_store::action::Action;
use sds_store::limits::URGENT_SCRUB_RATE_SLOW;
use sds_store::store::Options;

const CHUNKS: u64 = 12;

/// The first block of each chunk holds the chunk's number and 1, and so do the others and 1000.
fn filled(scrub_period_ms: u64) -> Machine {
    let mut machine = Machine::fresh_with(64 << 20, 8 << 20, Options { scrub_period_ms, ..Options::default() });
    machine.store.set_packing(None); // `rot` finds only plain blocks.
    for chunk in 0..CHUNKS {
        let values = Vec::from_iter((0..256).map(|block| if block == 0 { chunk + 1 } else { chunk + 1000 }));
        let entries = vec![write(pg(0), 1, chunk + 1, layer(1, chunk, 0), 0, &values)];
        machine.call(Request::Append { entries }).unwrap();
    }
    machine.request(Request::Commit { pg: pg(0), through: Seq(CHUNKS) });
    machine.call(Request::SaveState { pg: pg(0), through: Seq(CHUNKS), state: Bytes::new() }).unwrap();
    machine.call(Request::Checkpoint).unwrap();
    machine
}

fn rot(machine: &mut Machine, chunk: u64) {
    let place = *machine.disk.pages_with(&data(&[chunk + 1])).last().unwrap();
    machine.disk.rot(place);
}

fn repair(machine: &mut Machine, chunk: u64) {
    let good = data(&[chunk + 1]);
    machine.call(Request::Repair { layer: layer(1, chunk, 0), block: 0, checksum: crc32c(&good), data: good }).unwrap();
}

/// Repairs what the scrub finds, as a replica does.
fn run(machine: &mut Machine, ms: u64) {
    for _ in 0..ms / 20 {
        machine.tick(20);
        machine.run_disk();
        for action in std::mem::take(&mut machine.actions) {
            if let Action::BadBlock { layer, .. } = action {
                repair(machine, layer.chunk.index);
            }
        }
    }
}

fn damage(machine: &Machine) -> Option<(u64, bool)> {
    machine.store.disk_damage().map(|DiskDamage { bad_blocks, is_scrubbed, .. }| (bad_blocks, is_scrubbed))
}

#[test]
fn a_repair_has_the_whole_disk_scrubbed_although_the_power_fails_at_once() {
    let mut machine = filled(Options::default().scrub_period_ms);
    (0..CHUNKS).for_each(|chunk| rot(&mut machine, chunk));
    run(&mut machine, 10_000);
    assert_eq!(damage(&machine), None, "the regular scrub takes a week");
    repair(&mut machine, 5);
    machine.reopen_after_crash(&mut Random(1)).unwrap();
    machine.store.set_packing(None);
    assert_eq!(damage(&machine), Some((1, false)));
    run(&mut machine, 10_000);
    assert_eq!(damage(&machine), Some((CHUNKS, true)));
    machine.reopen_after_crash(&mut Random(2)).unwrap();
    assert_eq!(damage(&machine), Some((CHUNKS, true)));
}

#[test]
fn the_count_ends_with_the_next_regular_scrub() {
    let mut machine = filled(30_000);
    rot(&mut machine, 3);
    repair(&mut machine, 3);
    run(&mut machine, 10_000);
    assert_eq!(damage(&machine), Some((1, true)));
    run(&mut machine, 60_000);
    assert_eq!(damage(&machine), None);
}

#[test]
fn an_urgent_scrub_keeps_to_its_rate_and_stops_when_it_has_read_everything() {
    let mut machine = filled(0);
    machine.store.set_slow_disk(true);
    rot(&mut machine, 3);
    repair(&mut machine, 3);
    run(&mut machine, 10_000);
    let read = machine.store.counters().scrubbed_bytes;
    assert!((CHUNKS << 20..(2 * CHUNKS) << 20).contains(&read), "{read}");
    assert_eq!(damage(&machine), None);
    // A disk that goes on corrupting data is read all the time.
    for round in 0..100 {
        rot(&mut machine, round % CHUNKS);
        repair(&mut machine, round % CHUNKS);
        run(&mut machine, 40);
    }
    let more = machine.store.counters().scrubbed_bytes - read;
    assert!((URGENT_SCRUB_RATE_SLOW..6 * URGENT_SCRUB_RATE_SLOW).contains(&more), "{more} in 4 s");
}

#[test]
fn the_first_lost_blocks_are_saved_at_once() {
    let mut machine = filled(0);
    let blocks = BlockMap::from_iter([0, 200]);
    assert!(machine.store.remember_losses(&[(layer(1, 7, 0), blocks)].into_iter().collect()));
    run(&mut machine, 20);
    machine.reopen_after_crash(&mut Random(1)).unwrap();
    assert_eq!(Vec::from_iter(machine.store.remembered_losses()), [(pg(0), layer(1, 7, 0), blocks)]);
}

#[test]
fn a_block_that_was_lost_before_it_came_does_not_count_against_the_disk_after_a_restart() {
    for is_scrubbed in [true, false] {
        let (mut machine, layer) = (filled(0), layer(1, 3, 0));
        let Ok(Answer::Captured(mut content)) = machine.call(Request::Capture { layer }) else { panic!("no layer") };
        content.data = vec![[&MARK[..], &content.data.concat()[MARK.len()..]].concat().into()];
        machine.call(Request::Install { pg: pg(0), layer, content }).unwrap();
        machine.reopen_after_crash(&mut Random(1)).unwrap();
        machine.store.set_packing(None);
        if is_scrubbed {
            // The repair of another block starts a scrub.
            rot(&mut machine, 5);
            repair(&mut machine, 5);
            run(&mut machine, 10_000);
        } else {
            machine.call(Request::Capture { layer }).unwrap_err();
            repair(&mut machine, 3);
        }
        assert!(machine.call(Request::Capture { layer }).is_ok(), "scrubbed: {is_scrubbed}");
        assert_eq!(damage(&machine), is_scrubbed.then_some((1, true)));
    }
}
