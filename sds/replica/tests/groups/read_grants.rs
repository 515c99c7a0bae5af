//! What a replica promises by a read grant. With the usual timing a grant ends before it matters, so these grants last longer.

use crate::world::{MS, Options, World, device, server};

const GRANT_MS: u64 = 5000;

/// The primary gives a grant to the secondary on that node. Returns when it ends.
pub fn grant(world: &mut World, holder: usize) -> u64 {
    let primary = world.primary().unwrap();
    let (now, epoch) = (world.local(primary), world.manager.config.epoch);
    let replica = world.nodes[primary].replica.as_mut().unwrap();
    assert!(replica.give_read_grant(now, epoch, server(holder), now.plus_ms(GRANT_MS)));
    world.now + GRANT_MS * MS
}

/// Two copies, and a grant to the secondary, which is then dropped from the ISR. Returns that node, and when the grant ends.
fn with_a_dropped_holder() -> (World, usize, u64) {
    let mut world = World::healthy(Options::quiet(2));
    let holder = 1 - world.primary().unwrap();
    let until = grant(&mut world, holder);
    world.crash(holder, 0);
    let write = world.begin(0, 0, 0, 2, true);
    assert!(world.run(3000, |world| !world.manager.config.isr.contains(&device(holder))), "{}", world.state());
    assert!(world.result(0, write).is_none());
    (world, holder, until)
}

// I26
#[test]
fn nothing_is_committed_without_a_member_while_its_read_grant_holds() {
    let (mut world, holder, until) = with_a_dropped_holder();
    assert!(world.run(2 * GRANT_MS, World::all_answered), "{}", world.state());
    assert!((until..until + 1500 * MS).contains(&world.now), "at {} ms, not {} ms", world.now / MS, until / MS);
    world.start(holder);
    world.finish();
}

// I27
#[test]
fn no_learner_joins_while_a_read_grant_holds() {
    let mut world = World::healthy(Options::quiet(3));
    let primary = world.primary().unwrap();
    let (holder, learner) = ((primary + 1) % 3, (primary + 2) % 3);
    let until = grant(&mut world, holder);
    world.crash(learner, 0);
    world.begin(0, 0, 0, 2, true);
    assert!(world.run(3000, World::all_answered), "{}", world.state());
    world.start(learner);
    assert!(world.run(3 * GRANT_MS, |world| world.manager.config.isr.contains(&device(learner))), "{}", world.state());
    assert!(world.now >= until, "at {} ms, before {} ms", world.now / MS, until / MS);
    world.finish();
}
