//! The short path of a write leaves exactly the actions and the state of the general one, and needs each of its conditions for that.

use std::sync::Arc;

use bytes::Bytes;
use mdm_api::epoch::{AttachGeneration, RequestNumber, SnapSeq};
use mdm_api::ids::{SdcId, VolumeId, VtreeId};
use sds_api::block::{BLOCK_BYTES, ChunkId, LayerKey, LayerSet};
use sds_api::checksum::crc32c;
use sds_api::client::{ClientOperation, RequestIdentity};
use sds_api::entry::WriteIdentity;
use sds_replica::{Action, ClientRef, Condition, Event, FastWrites};

use crate::world::{Options, World, device};

const SEEDS: u64 = 6;
/// In this seed nothing happens but writes and [`restart_member`].
const RESTARTS: u64 = 5;
/// The clients of the world use another tree.
const TREE: VtreeId = VtreeId(9);
const LAYER: LayerKey = LayerKey { chunk: ChunkId { vtree: TREE, index: 0 }, snap_seq: SnapSeq(0) };

/// A write of a whole block; some have a wrong checksum.
fn write(number: u64, is_damaged: bool) -> Event {
    let (request, data) = (RequestNumber(number), Bytes::from(vec![number as u8; BLOCK_BYTES]));
    let (volume, sdc, session) = (VolumeId(9), SdcId(9), AttachGeneration(1));
    let operation = ClientOperation::Write {
        identity: RequestIdentity { request, oldest_unacked: request },
        offset: 0,
        checksums: vec![crc32c(&data) ^ u32::from(is_damaged)].into(),
        data,
    };
    Event::Client {
        client: ClientRef { connection: 0, tag: u64::MAX - number },
        operation,
        identity: Some(WriteIdentity { volume, sdc, session, request, oldest_unacked: request }),
        layer: LAYER,
        since: None,
    }
}

/// Adds the work that the world's clients and faults do not cause.
fn disturb(world: &mut World, number: u64) {
    let Some(primary) = world.primary() else { return };
    let others = (0..world.options.nodes).filter(|node| *node != primary);
    let target = world.manager.config.isr.iter().copied().find(|member| *member != device(primary));
    if let Some(target) = target.filter(|_| number.is_multiple_of(40)) {
        world.manager.move_to(target);
        world.publish();
    }
    let event = match world.rng.below(24) {
        0 => {
            Event::Fence { fence: number, volume: VolumeId(8), sdc: SdcId(8), below: AttachGeneration(2), stays: false }
        }
        1 => Event::Drop { layers: LayerSet::Tree(TREE) },
        2 => Event::Tidy { pass: number, trees: Arc::default() },
        3 => Event::Compare { number, members: others.map(device).collect() },
        4 => write(number, true),
        5 => {
            world.nodes[primary].store.bad.insert((LAYER, 0));
            Event::BadBlock { layer: LAYER, block: 0 }
        }
        _ => write(number, false),
    };
    world.step(primary, event);
    // The same write again, or the next ones.
    for next in 0..world.rng.below(4) {
        world.step(primary, write(number + next, false));
    }
}

/// A member misses writes, and is copied to during further ones.
fn restart_member(world: &mut World, number: u64) {
    let Some(primary) = world.primary() else { return };
    let member = (primary + 1) % world.options.nodes;
    let is_out = !world.manager.config.isr.contains(&device(member));
    if world.is_healthy() {
        world.crash(member, 0);
    } else if is_out && !world.nodes[member].up {
        world.nodes[member].slow = true;
        world.start(member);
    }
    world.step(primary, write(number, false));
}

type Step = (Vec<Action>, String);

/// The steps of a seed. The run ends at the first that differs from `expected`.
fn steps(seed: u64, fast_writes: FastWrites, expected: &[Step]) -> Vec<Step> {
    let options = match seed {
        // A primary without members has nobody to wait for, and here too few copies for writes.
        0 => Options { min_isr: 2, ..Options::quiet(1) },
        RESTARTS => Options { retained_bytes: 0, ..Options::quiet(2) },
        _ => Options::drawn(seed),
    };
    let act = if seed == RESTARTS { restart_member } else { disturb };
    let journal_share = if seed.is_multiple_of(2) { 24 << 10 } else { 8 << 20 };
    let mut world = World::new(seed, Options { fast_writes, journal_share, ..options });
    world.steps = Some(Vec::new());
    for number in (4..800).step_by(4) {
        let checked = world.steps.as_ref().map_or(0, Vec::len);
        world.run(20, |_| false);
        act(&mut world, number);
        if world.steps.iter().flatten().zip(expected).skip(checked).any(|(step, expected)| step != expected) {
            break;
        }
    }
    world.steps.unwrap_or_default()
}

#[test]
fn the_short_path_equals_the_general_one_and_differs_without_any_of_its_conditions() {
    let seeds = random::cases(SEEDS);
    // It takes all seeds to show that each condition is needed.
    let mut unnoticed = if seeds == SEEDS { Condition::ALL.to_vec() } else { Vec::new() };
    // A short run has the restarts, and a seed with faults.
    for seed in (0..SEEDS).rev().take(seeds as usize + 1) {
        let general = steps(seed, FastWrites::Off, &[]);
        let short = steps(seed, FastWrites::On, &general);
        for (number, (short, general)) in short.iter().zip(&general).enumerate() {
            assert_eq!(short, general, "seed {seed}, step {number}");
        }
        assert_eq!(short.len(), general.len(), "seed {seed}");
        // The world's own checks may notice it first.
        let without = |condition| std::panic::catch_unwind(|| steps(seed, FastWrites::Without(condition), &general));
        unnoticed.retain(|condition| without(*condition).is_ok_and(|broken| broken == general));
    }
    assert_eq!(unnoticed, []);
}

#[test]
fn writes_that_keep_coming_do_not_put_off_the_removal_of_a_silent_member() {
    let mut world = World::healthy(Options::quiet(2));
    let primary = world.primary().unwrap();
    world.step(primary, write(1, false));
    let deadline =
        |world: &World| world.nodes[primary].replica.as_ref().unwrap().deadline(&world.nodes[primary].context);
    let first_deadline = deadline(&world);
    world.cut(1 - primary, primary, 60_000);
    for number in 2..5 {
        world.run(4, |_| false);
        world.step(primary, write(number, false));
        assert_eq!(deadline(&world), first_deadline);
    }
    assert!(world.run(1_500, |world| world.manager.config.isr.len() == 1), "{}", world.state());
}
