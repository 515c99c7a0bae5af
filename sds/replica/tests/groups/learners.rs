//! A learner that loses its stream while its connection stays up.

use sds_replica::{Event, Identity, Replica, Urgency};

use crate::world::{Options, World, device, pg, server};

/// The manager drops the learner and adds it again. Only the learner hears of the first step, and forgets the group. A write that
/// the primary sends meanwhile is lost.
fn drop_and_add_again(world: &mut World, learner: usize) {
    let mut config = world.manager.config.clone();
    (config.epoch, config.learners) = (config.epoch.next(), vec![]);
    let locations = world.manager.locations(&config);
    world.step(learner, Event::Config { config: config.clone(), min_isr: 1, urgency: Urgency::LastCopy, locations });
    assert!(world.run(100, |world| world.nodes[learner].replica.is_none()), "{}", world.state());
    world.begin(0, 0, 0, 2, true);
    world.run(200, |_| false);
    assert!(world.all_answered(), "{}", world.state());

    let node = &mut world.nodes[learner];
    let incarnation = node.incarnation;
    let identity = Identity { pg: pg(), device: device(learner), server: server(learner), incarnation };
    node.replica = Some(Replica::new(identity, None, &mut node.context));
    let primary = world.primary().unwrap();
    let incarnation = world.nodes[primary].incarnation;
    world.step(learner, Event::PeerConnected { device: device(primary), incarnation });
    world.manager.config = config;
    world.manager.add_learner(device(learner));
}

#[test]
fn a_learner_that_was_dropped_and_added_again_unnoticed_joins_without_further_writes() {
    let mut world = World::healthy(Options::quiet(3));
    let primary = world.primary().unwrap();
    let (secondary, learner) = ((primary + 1) % 3, (primary + 2) % 3);
    // I27: a long read grant keeps it a learner for a while.
    crate::read_grants::grant(&mut world, secondary);
    world.crash(learner, 0);
    world.begin(0, 0, 0, 2, true);
    assert!(world.run(3000, World::all_answered), "{}", world.state());
    world.start(learner);
    assert!(world.run(1000, |world| world.committed_at(learner) == world.committed_at(primary)), "{}", world.state());

    drop_and_add_again(&mut world, learner);
    assert!(world.run(10_000, World::is_healthy), "{}", world.state());
    world.finish();
}
