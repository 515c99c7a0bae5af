//! What a scrub finds is repaired, whoever finds it, whatever happens to those who are asked.

use crate::world::clients::layer;
use crate::world::{Options, World};
use sds_api::block::{CHUNK_BLOCKS, LayerKey};
use sds_replica::Event;

/// Two copies with four blocks of data, on which nobody waits for anything.
fn written() -> World {
    written_with(Options::quiet(2))
}

fn written_with(options: Options) -> World {
    let mut world = World::healthy(options);
    let op = world.begin(0, 0, 0, 8, true);
    world.wait(0, op).unwrap();
    world.run(200, |_| false);
    world
}

fn spoil(world: &mut World, node: usize, block: u16) {
    world.nodes[node].store.bad.insert((layer(0), block));
}

fn find(world: &mut World, node: usize, block: u16) {
    world.step(node, Event::BadBlock { layer: layer(0), block });
}

#[test]
fn a_bad_block_is_repaired_in_every_role_without_anybody_reading_it() {
    for is_primary in [true, false] {
        let mut world = written();
        let primary = world.primary().unwrap();
        let node = if is_primary { primary } else { 1 - primary };
        for block in 0..4 {
            spoil(&mut world, node, block);
            find(&mut world, node, block);
        }
        assert!(world.run(2_000, |world| world.nodes[node].store.bad.is_empty()), "primary: {is_primary}");
        world.run(100, |_| false);
        assert_eq!(world.bad_blocks, [true; 4], "primary: {is_primary}");
        world.check_copies();
    }
}

#[test]
fn what_was_found_is_kept_while_there_is_nobody_to_ask() {
    let mut world = written();
    let node = 1 - world.primary().unwrap();
    spoil(&mut world, node, 2);
    world.crash(1 - node, 0);
    find(&mut world, node, 2);
    world.run(500, |_| false);
    assert!(!world.nodes[node].store.bad.is_empty(), "nobody has a good copy to give");
    world.start(1 - node);
    assert!(world.run(10_000, |world| world.nodes[node].store.bad.is_empty()), "{}", world.state());
}

#[test]
fn a_block_that_is_bad_everywhere_is_said_to_be_lost_and_nothing_is_made_up() {
    let mut world = written();
    let primary = world.primary().unwrap();
    for node in [primary, 1 - primary] {
        spoil(&mut world, node, 1);
        find(&mut world, node, 1);
    }
    world.run(3_000, |_| false);
    assert!(world.bad_blocks.contains(&false) && !world.bad_blocks.contains(&true), "{:?}", world.bad_blocks);
    assert!(world.nodes.iter().all(|node| node.store.bad.contains(&(layer(0), 1))));
}

#[test]
fn a_secondary_asks_once_in_each_scrub_for_a_block_that_is_known_to_be_lost() {
    let mut world = written();
    let secondary = 1 - world.primary().unwrap();
    (0..2).for_each(|node| spoil(&mut world, node, 1));
    let [first, second] = [(); 2].map(|()| {
        find(&mut world, secondary, 1);
        world.run(1_000, |_| false);
        world.member_questions
    });
    assert_eq!(second - first, 1);
}

#[test]
fn a_write_in_between_is_not_undone_by_a_repair() {
    for delay_ms in 0..20 {
        let mut world = written();
        let node = 1 - world.primary().unwrap();
        spoil(&mut world, node, 1);
        let op = world.begin(0, 0, 2, 2, true);
        world.run(delay_ms, |_| false);
        find(&mut world, node, 1);
        world.wait(0, op).unwrap();
        assert!(world.run(3_000, |world| world.nodes[node].store.bad.is_empty()), "{delay_ms}: {}", world.state());
        world.run(200, |_| false);
        world.check_copies();
    }
}

#[test]
fn a_copy_that_is_away_for_a_moment_is_waited_for() {
    for ms in [5, 40, 150] {
        let mut world = written();
        let primary = world.primary().unwrap();
        spoil(&mut world, primary, 1);
        world.cut(primary, 1 - primary, ms);
        let op = world.begin(0, 0, 0, 8, false);
        assert!(world.wait(0, op).is_ok(), "{ms} ms");
    }
}

#[test]
fn every_block_of_a_read_may_be_bad_on_one_copy_or_the_other() {
    let mut world = written();
    let primary = world.primary().unwrap();
    for block in 0..4 {
        spoil(&mut world, if block % 2 == 0 { primary } else { 1 - primary }, block);
    }
    let op = world.begin(0, 0, 0, 8, false);
    assert!(world.wait(0, op).is_ok());
}

/// A pair that leads on a copy with a lost block, and whose other member returns after a write to the same chunk.
fn returns_to_a_lost_block(keeps_it: bool) -> World {
    // Where the journal keeps nothing for a member that comes back soon, it gets copies.
    let quiet = Options::quiet(2);
    let retained_bytes = if keeps_it { quiet.retained_bytes } else { 0 };
    let mut world = written_with(Options { retained_bytes, ..quiet });
    let primary = world.primary().unwrap();
    // Otherwise its journal would still have a good copy.
    world.step(1 - primary, Event::WantState);
    world.run(200, |_| false);
    world.crash(1 - primary, 9);
    assert!(world.run(5_000, |world| world.manager.config.isr.len() == 1));
    spoil(&mut world, primary, 1);
    if !keeps_it {
        spoil(&mut world, 1 - primary, 1);
    }
    let op = world.begin(0, 0, 6, 2, true);
    world.wait(0, op).unwrap();
    world.start(1 - primary);
    assert!(world.run(10_000, World::is_healthy), "the group has its copies: {}", world.state());
    world
}

#[test]
fn a_returning_member_keeps_a_block_that_only_its_journal_has() {
    let mut world = written_with(Options { retained_bytes: 0, ..Options::quiet(2) });
    let primary = world.primary().unwrap();
    world.crash(1 - primary, 9);
    assert!(world.run(5_000, |world| world.manager.config.isr.len() == 1));
    spoil(&mut world, primary, 1);
    let op = world.begin(0, 0, 6, 2, true);
    world.wait(0, op).unwrap();
    world.start(1 - primary);
    assert!(world.run(10_000, World::is_healthy), "{}", world.state());
    let op = world.begin(0, 0, 0, 8, false);
    assert!(world.wait(0, op).is_ok());
}

#[test]
fn a_lost_block_costs_its_group_no_copy_and_stays_an_error_until_it_is_written() {
    let mut world = returns_to_a_lost_block(false);
    let primary = world.primary().unwrap();
    for node in [primary, 1 - primary] {
        let count = |world: &World| world.nodes[node].replica.as_ref().unwrap().lost_blocks();
        world.run(100, |_| false);
        assert_eq!(count(&world), 1, "node {node} counts it");
    }
    let op = world.begin(0, 0, 0, 8, false);
    assert_eq!(world.wait(0, op), Err(sds_api::client::ClientError::Medium));
    let op = world.begin(0, 0, 4, 4, false);
    assert!(world.wait(0, op).is_ok(), "that block alone");
    assert_eq!(world.bad_blocks.iter().filter(|repaired| !**repaired).count(), 1, "named once");
    // The other one leads: it knows no better, and says so.
    world.crash(primary, 9);
    assert!(world.run(10_000, |world| world.primary() == Some(1 - primary)));
    let op = world.begin(0, 0, 2, 2, false);
    assert_eq!(world.wait(0, op), Err(sds_api::client::ClientError::Medium));
    let op = world.begin(0, 0, 2, 2, true);
    world.wait(0, op).unwrap();
    let op = world.begin(0, 0, 0, 8, false);
    assert!(world.wait(0, op).is_ok());
    assert_eq!(world.nodes[1 - primary].replica.as_ref().unwrap().lost_blocks(), 0);
    world.finish();
}

#[test]
fn what_a_returning_member_still_has_heals_what_was_lost_meanwhile() {
    let mut world = returns_to_a_lost_block(true);
    let op = world.begin(0, 0, 0, 8, false);
    assert!(world.wait(0, op).is_ok());
    world.finish();
}

/// A pair whose other member has returned, and has no room for what it has missed. Returns the primary too.
fn with_a_learner_without_room() -> (World, usize) {
    let mut world = written_with(Options { retained_bytes: 0, ..Options::quiet(2) });
    let primary = world.primary().unwrap();
    world.step(1 - primary, Event::WantState);
    world.run(200, |_| false);
    world.crash(1 - primary, 9);
    assert!(world.run(5_000, |world| world.manager.config.isr.len() == 1));
    let op = world.begin(0, 1, 0, 2, true);
    world.wait(0, op).unwrap();
    world.nodes[1 - primary].store.is_full = true;
    world.start(1 - primary);
    assert!(world.run(10_000, |world| !world.nodes[1 - primary].store.waiting.is_empty()), "{}", world.state());
    (world, primary)
}

#[test]
fn the_only_copy_is_repaired_from_a_learner_that_waits_for_space() {
    let (mut world, primary) = with_a_learner_without_room();
    spoil(&mut world, primary, 1);
    find(&mut world, primary, 1);
    assert!(world.run(1_000, |world| world.nodes[primary].store.bad.is_empty()), "{}", world.state());
    assert_eq!(world.manager.config.isr.len(), 1);
}

#[test]
fn the_only_copy_calls_nothing_lost_after_a_scrub_and_asks_again_after_the_next() {
    let (mut world, primary) = with_a_learner_without_room();
    spoil(&mut world, primary, 1);
    spoil(&mut world, 1 - primary, 1);
    find(&mut world, primary, 1);
    world.run(1_000, |_| false);
    assert_eq!(world.nodes[primary].replica.as_ref().unwrap().lost_blocks(), 0);

    world.nodes[1 - primary].store.bad.clear();
    world.run(1_000, |_| false);
    assert!(!world.nodes[primary].store.bad.is_empty(), "a bad sector is not read over and over");
    find(&mut world, primary, 1);
    assert!(world.run(1_000, |world| world.nodes[primary].store.bad.is_empty()), "{}", world.state());
}

/// All blocks of two chunks, which are too many to be copied as lost at once.
fn two_chunks() -> impl Iterator<Item = (LayerKey, u16)> {
    (0..2).flat_map(|chunk| (0..CHUNK_BLOCKS).map(move |block| (layer(chunk), block)))
}

/// A pair whose other member has returned half a minute ago. Neither can read those two chunks. Returns the primary too.
fn with_a_stuck_copy() -> (World, usize) {
    let mut world = World::healthy(Options { retained_bytes: 0, ..Options::quiet(2) });
    let write = |world: &mut World, halves| {
        for chunk in 0..2 {
            let op = world.begin(0, chunk, 0, halves, true);
            world.wait(0, op).unwrap();
        }
    };
    write(&mut world, 2 * u64::from(CHUNK_BLOCKS));
    let primary = world.primary().unwrap();
    world.run(200, |_| false);
    world.step(1 - primary, Event::WantState);
    world.run(200, |_| false);
    world.crash(1 - primary, 9);
    assert!(world.run(5_000, |world| world.manager.config.isr.len() == 1));
    write(&mut world, 2);
    world.nodes.iter_mut().for_each(|node| node.store.bad.extend(two_chunks()));
    world.start(1 - primary);
    assert!(!world.run(30_000, World::is_healthy), "the copy waits for the disk to recover");
    (world, primary)
}

#[test]
fn a_copy_that_waits_for_a_bad_disk_does_not_ask_for_its_blocks_at_every_try() {
    let (mut world, _) = with_a_stuck_copy();
    let asked = world.spare_questions;
    assert!(asked >= two_chunks().count(), "{asked} questions");
    assert!(!world.run(20_000, |world| world.spare_questions > asked));
}

#[test]
fn a_learner_is_asked_once_more_before_blocks_are_copied_as_lost() {
    let (mut world, primary) = with_a_stuck_copy();
    world.nodes[1 - primary].store.bad.clear();
    assert!(world.run(40_000, World::is_healthy), "{}", world.state());
    // The learner has missed a write to the first block.
    let op = world.begin(0, 1, 2, 2 * u64::from(CHUNK_BLOCKS - 1), false);
    assert!(world.wait(0, op).is_ok());
}

#[test]
fn a_copy_goes_on_at_the_next_try_when_the_bad_disk_recovers() {
    let (mut world, primary) = with_a_stuck_copy();
    world.nodes[primary].store.bad.clear();
    assert!(world.run(6_000, World::is_healthy), "{}", world.state());
}
