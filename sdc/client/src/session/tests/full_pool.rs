//! Discards in a pool that has no space for writes.

use super::world::{CELL, CHUNK, Faults, SIZE, World};
use super::{QUIET, quiet, range};
use crate::io::{IoId, IoOutput, IoRequest};
use crate::limits::REQUEST_WINDOW;
use crate::session::{Event, Policy};

const BLOCK: u64 = 4096;

fn full() -> World {
    let mut world = quiet();
    world.is_full = true;
    world
}

pub(super) fn run_for(world: &mut World, ms: u64) {
    let end = world.now + ms * 1_000_000;
    while world.now < end && world.run_one() {}
}

/// Discards the bytes, and checks that this ends while the pool is full.
fn discard(world: &mut World, offset: u64, length: u64) {
    let id = world.submit(IoRequest::Zero { offset, length });
    run_for(world, 5000);
    assert_eq!(world.results.get(&id), Some(&Ok(IoOutput::Done)), "the discard waits");
}

fn free_space(world: &mut World) {
    (world.is_full, world.faults) = (false, QUIET);
    world.run_all();
    world.check_content();
}

/// A write whose first send is lost with its connection.
fn write_in_doubt(world: &mut World) -> IoId {
    world.faults.drop_connection = 100;
    let id = world.write(0, BLOCK);
    while world.session.stats().connections_lost == 0 {
        assert!(world.run_one());
    }
    world.faults = QUIET;
    run_for(world, 2000);
    id
}

#[test]
fn a_discard_passes_the_waiting_write_of_a_killed_program_which_never_takes_effect() {
    for is_in_doubt in [false, true] {
        let mut world = full();
        let write = if is_in_doubt { write_in_doubt(&mut world) } else { world.write(0, 2 * CHUNK) };
        run_for(&mut world, 100);
        world.event(Event::Cancel(write));
        discard(&mut world, 0, SIZE);
        assert!(world.released.contains(&write));
        free_space(&mut world);
    }
}

#[test]
fn a_write_that_a_discard_has_passed_leaves_the_discarded_blocks_out() {
    let mut world = full();
    let first = world.write(CELL, 2 * CHUNK);
    let second = world.write(CHUNK, 8 * BLOCK);
    run_for(&mut world, 100);
    discard(&mut world, 2 * BLOCK, BLOCK);
    discard(&mut world, CHUNK - BLOCK, 3 * BLOCK);
    let later = world.write(CHUNK, CELL);
    assert!(!world.results.contains_key(&first) && !world.results.contains_key(&second));
    free_space(&mut world);
    assert!([first, second, later].iter().all(|id| world.results[id].is_ok()));
}

#[test]
fn a_write_that_may_have_arrived_ends_with_the_discard_that_covers_it() {
    let mut world = full();
    let write = write_in_doubt(&mut world);
    discard(&mut world, 0, CHUNK);
    assert_eq!(world.results[&write], Ok(IoOutput::Done));
    free_space(&mut world);
}

#[test]
fn waiting_writes_do_not_keep_discards_out_of_the_window_of_their_group() {
    let mut world = full();
    for block in 0..REQUEST_WINDOW + 10 {
        world.write(block * BLOCK, BLOCK);
    }
    run_for(&mut world, 100);
    discard(&mut world, CHUNK - BLOCK, BLOCK);
    free_space(&mut world);
}

#[test]
fn changes_keep_their_order_through_all_faults_while_the_pool_is_often_full() {
    for seed in 0..random::cases(300) {
        let mut world = World::new(seed, Faults::ALL, Policy::default());
        for _ in 0..100 {
            world.is_full ^= world.rng.chance(10);
            let (offset, length) = range(&mut world.rng);
            match world.rng.below(4) {
                0 => world.submit(IoRequest::Read { offset, length }),
                1 => world
                    .submit(IoRequest::Zero { offset: offset / BLOCK * BLOCK, length: length.next_multiple_of(BLOCK) }),
                _ => world.write(offset, length),
            };
            for _ in 0..world.rng.below(30) {
                world.run_one();
            }
        }
        free_space(&mut world);
        assert!(world.results.values().all(Result::is_ok), "seed {seed}");
    }
}
