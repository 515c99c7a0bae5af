//! Local copies leave full devices, and then stay where they are.

use std::collections::BTreeMap;

use mdm_api::command::AdminCommand;
use random::Random;

use super::*;
use crate::testing::{GIB, Live, World};

const MIB: u64 = 1 << 20;

/// A pool of devices with 4 GiB, and a local volume of four groups for each of these sizes of a group.
fn pool(servers: usize, devices: usize, near: Option<&str>, group_bytes: impl IntoIterator<Item = u64>) -> Live {
    let mut live = Live::new(World::new(servers, devices, 2, 64));
    live.group_bytes = Some(0);
    for (number, bytes) in group_bytes.into_iter().enumerate() {
        let volume = live.world.add_local_volume(&format!("v{number}"), 4 * MIB, near);
        let state = &live.world.state;
        live.local_bytes
            .extend(state.pgs.within(state.range_of(&state.volumes[&volume])).map(|own| (own.config.pg, bytes)));
    }
    live
}

fn percents(live: &Live) -> Vec<u64> {
    live.world.state.devices().keys().map(|device| live.local_bytes_on(*device) * 100 / (4 * GIB)).collect()
}

fn primaries(live: &Live) -> BTreeMap<PgId, Option<DeviceId>> {
    live.local_bytes.keys().map(|pg| (*pg, live.world.pg(*pg).primary)).collect()
}

fn assert_at_rest(live: &mut Live) {
    let before = live.world.state.pgs().clone();
    live.pass(10_000);
    assert!(live.all_healthy() && *live.world.state.pgs() == before, "copies still move: {:?}", percents(live));
}

#[test]
fn a_full_server_gives_away_only_what_it_must() {
    let mut live = pool(5, 1, Some("sds1"), [64 * MIB; 15]);
    assert_eq!(percents(&live)[0], 93);
    live.pass(30_000);
    assert!((75..=80).contains(&percents(&live)[0]), "{:?}", percents(&live));
    assert_at_rest(&mut live);
}

#[test]
fn evening_leaves_the_primaries_on_their_server() {
    let mut live = pool(4, 1, Some("sds1"), [32 * MIB; 20]);
    let before = primaries(&live);
    live.pass(30_000);
    assert_eq!(primaries(&live), before);
    assert_at_rest(&mut live);
}

#[test]
fn a_new_server_takes_copies_that_are_not_primaries() {
    let mut live = pool(3, 1, None, [32 * MIB; 24]);
    live.world.add_server(1);
    live.pass(60_000);
    let percents = percents(&live);
    assert!(percents[..3].iter().all(|percent| *percent <= 43) && percents[3] >= 20, "{percents:?}");
    assert_at_rest(&mut live);
}

#[test]
fn nothing_moves_while_rebuilding_is_paused() {
    let mut live = pool(5, 1, Some("sds1"), [64 * MIB; 15]);
    let (storage_pool, rebuild) = ("pool".into(), Some(RebuildSpeed::Paused));
    live.world.admin(AdminCommand::SetStoragePool { storage_pool, copies: 0, min_isr: 0, rebuild }).unwrap();
    live.pass(10_000);
    assert_eq!(percents(&live)[0], 93);
}

#[test]
fn moves_end_with_no_device_far_above_the_others_however_unequal_the_volumes_are() {
    for seed in 0..random::cases(6) {
        let mut rng = Random(seed);
        let (servers, devices) = (3 + rng.below(3), 1 + rng.below(2));
        // Each volume has eight copies of groups.
        let mut left = servers * devices * 4 * GIB * (30 + rng.below(55)) / 100 / 8;
        let sizes = Vec::from_iter(std::iter::from_fn(|| {
            let bytes = left.min((16 * MIB) << rng.below(4));
            left -= bytes;
            (bytes > 0).then_some(bytes)
        }));
        let mut live = pool(servers as usize, devices as usize, (seed % 2 == 0).then_some("sds1"), sizes);
        live.pass(40_000);
        let percents = percents(&live);
        let mean = percents.iter().sum::<u64>() / percents.len() as u64;
        assert!(percents.iter().all(|percent| *percent <= 80.max(mean + 6)), "seed {seed}: {percents:?}");
        assert_at_rest(&mut live);
    }
}
