//! Large writes that do not begin at an allocation unit.

use std::ops::Range;

use super::full_pool::run_for;
use super::world::{CHUNK, Faults, SIZE, World};
use super::{QUIET, quiet};
use crate::io::{IoId, IoOutput, IoRequest};
use crate::session::{Event, Policy};

const KIB: u64 = 1024;
const BLOCK: u64 = 4 * KIB;

/// The requests, in KiB, that the servers get for these writes when all are submitted at once.
fn requests_for(writes: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut world = quiet();
    writes.into_iter().for_each(|write| _ = world.write(write.start * KIB, (write.end - write.start) * KIB));
    world.run_all();
    world.check_content();
    assert!(world.results.values().all(Result::is_ok));
    world.ordered.sort_by_key(|bytes| bytes.start);
    world.ordered.iter().map(|bytes| bytes.start / KIB..bytes.end / KIB).collect()
}

/// Three writes of 128 KiB, one behind the other. The tail of the second travels with the third.
fn stream(world: &mut World) -> [IoId; 3] {
    let ids = [0, 1, 2].map(|number| world.write(BLOCK + number * 128 * KIB, 128 * KIB));
    assert_eq!(world.session.joined_writes(), 1);
    ids
}

#[test]
fn the_whole_units_of_a_write_go_alone_if_there_are_two_or_more() {
    assert_eq!(requests_for([4..1028, 2052..2180]), [4..64, 64..1024, 1024..1028, 2052..2180]);
    assert_eq!(requests_for([0..132, 188..320]), [0..128, 128..132, 188..192, 192..320]);
    assert_eq!(requests_for([0..1024, 1024..1152]), [0..1024, 1024..1152]);
}

#[test]
fn a_stream_of_shifted_writes_reaches_the_servers_as_whole_units() {
    let writes = (0..5).map(|number| 4 + 128 * number..132 + 128 * number);
    assert_eq!(requests_for(writes), [4..132, 132..256, 256..384, 384..512, 512..640, 640..644]);
}

#[test]
fn small_writes_and_writes_at_depth_one_never_wait_for_the_next() {
    assert_eq!(requests_for([4..68, 68..132, 132..196]), [4..68, 68..132, 132..196]);
    let mut world = quiet();
    for number in 0..3 {
        world.write(BLOCK + number * 128 * KIB, 128 * KIB);
        world.run_all();
    }
    assert_eq!((world.applied, world.session.joined_writes()), (3, 0));
}

#[test]
fn a_tail_is_written_although_the_write_that_carries_it_is_cancelled() {
    let mut world = quiet();
    let [_, second, third] = stream(&mut world);
    world.event(Event::Cancel(third));
    world.run_all();
    assert_eq!(world.results[&second], Ok(IoOutput::Done));
    assert_eq!(world.content[(256 * KIB / 512) as usize], second.0);
    assert!(world.released.contains(&third));
}

#[test]
fn a_discard_passes_each_of_two_joined_writes_in_a_full_pool() {
    for passed in [1, 2] {
        let mut world = quiet();
        world.is_full = true;
        stream(&mut world);
        let discard = world.submit(IoRequest::Zero { offset: BLOCK + passed * 128 * KIB, length: 128 * KIB });
        run_for(&mut world, 5000);
        assert_eq!(world.results.get(&discard), Some(&Ok(IoOutput::Done)), "write {passed}");
        world.is_full = false;
        world.run_all();
        world.check_content();
        assert!(world.results.values().all(Result::is_ok), "write {passed}");
    }
}

/// Streams that cross each other and the borders of chunks, with reads, discards and flushes between their writes.
fn storm(seed: u64, cancels: bool) -> World {
    let mut world = World::new(seed, Faults::ALL, Policy::default());
    let mut ends = [BLOCK, CHUNK - 65 * BLOCK];
    for _ in 0..40 {
        world.is_full ^= world.rng.chance(if world.is_full { 30 } else { 5 });
        let (end, blocks) = (&mut ends[world.rng.below(2) as usize], 24 + world.rng.below(40));
        let near = end.saturating_sub(world.rng.below(48) * BLOCK);
        let id = match world.rng.below(10) {
            0 => world.submit(IoRequest::Read { offset: near, length: 8 * BLOCK }),
            1 => world.submit(IoRequest::Zero { offset: near, length: blocks * BLOCK }),
            2 if world.rng.chance(50) => world.submit(IoRequest::Flush),
            2 => world.write(near, 2 * BLOCK),
            _ => world.write(std::mem::replace(end, (*end + blocks * BLOCK) % (SIZE / 2)), blocks * BLOCK),
        };
        if cancels && world.rng.chance(15) {
            let victim = IoId(id.0.saturating_sub(world.rng.below(3)));
            world.event(Event::Cancel(victim));
        }
        (0..world.rng.below(4)).for_each(|_| _ = world.run_one());
    }
    (world.is_full, world.faults) = (false, QUIET);
    world.run_all();
    assert_eq!(world.released.len(), 40, "seed {seed}");
    assert!(world.session.pieces.iter().next().is_none() && world.session.with_tails.is_empty(), "seed {seed}");
    world
}

#[test]
fn joined_writes_keep_their_order_and_take_effect_once_through_all_faults() {
    let (cases, mut joined) = (random::cases(150), 0);
    for seed in 0..cases {
        let world = storm(seed, false);
        assert!(world.results.len() == 40 && world.results.values().all(Result::is_ok), "seed {seed}");
        world.check_content();
        joined += world.session.joined_writes();
    }
    assert!(joined >= cases, "only {joined} writes were joined");
}

#[test]
fn cancelled_writes_of_a_stream_leave_nothing_behind() {
    (0..random::cases(100)).for_each(|seed| drop(storm(seed, true)));
}
