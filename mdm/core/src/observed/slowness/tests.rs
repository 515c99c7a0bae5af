//! What counts as slow, and what the managers do about it, over hours of measurements.

use mdm_api::command::AdminCommand;
use mdm_api::control::DeviceReport;
use mdm_api::slow::SlowStage;

use super::*;
use crate::planning::reconcile::slow::marks;
use crate::testing::{GIB, World, id};

/// A window of a disk that does so many operations of this size, each with this latency, so many at a time.
fn work(operations: u64, kib: u64, latency_us: u64, depth: u64) -> DiskLoad {
    let latency_us = operations * latency_us;
    DiskLoad { operations, bytes: (operations * kib) << 10, busy_us: latency_us / depth, latency_us }
}

fn fast() -> DiskLoad {
    work(1000, 4, 100, 1)
}

fn slow() -> DiskLoad {
    work(20, 4, 500_000, 1)
}

fn idle() -> DiskLoad {
    work(2, 4, 50, 1)
}

/// Four servers with one device each.
struct Pool {
    world: World,
    observed: Observed,
    now: Nanos,
    totals: [[u64; 4]; 4],
    rotational: [bool; 4],
    /// The servers that find the first one slow.
    witnesses: Vec<usize>,
    lossy_links: Vec<(usize, usize)>,
    used_percent: u64,
}

impl Pool {
    fn new() -> Self {
        let mut world = World::new(4, 1, 2, 8);
        world.add_volume("v", GIB);
        let mut pool = Self {
            world,
            observed: Observed::default(),
            now: Nanos(0),
            totals: [[0; 4]; 4],
            rotational: [false; 4],
            witnesses: Vec::new(),
            lossy_links: Vec::new(),
            used_percent: 1,
        };
        pool.run(2, [idle(); 4]);
        pool
    }

    fn run(&mut self, windows: u64, loads: [DiskLoad; 4]) {
        for _ in 0..windows {
            self.now = self.now.plus_ms(WINDOW_S * 1000);
            let devices: Vec<_> = self.world.state.devices().values().cloned().collect();
            for (place, device) in devices.iter().enumerate() {
                let more: [u64; 4] = loads[place].into();
                self.totals[place].iter_mut().zip(more).for_each(|(total, more)| *total += more);
                let mut heartbeat = self.world.heartbeat(device.sds);
                heartbeat.devices = vec![DeviceReport {
                    device: device.id,
                    used_bytes: device.size_bytes / 100 * self.used_percent,
                    free_bytes: device.size_bytes / 100 * (100 - self.used_percent),
                    load: self.totals[place].into(),
                    is_rotational: self.rotational[place],
                    ..DeviceReport::default()
                }];
                heartbeat.slow_peers.extend(self.witnesses.contains(&place).then_some((devices[0].sds, 80_000)));
                let lossy = self.lossy_links.iter().filter(|(from, _)| *from == place);
                heartbeat.extra.lossy_peers = lossy.map(|(_, to)| (devices[*to].sds, 20)).collect();
                self.observed.heartbeat(self.now, heartbeat, u64::MAX);
            }
            self.observed.note_registered(&self.world.state, self.now);
            if let Some(command) = marks(&self.world.state, &self.observed) {
                self.world.run(command).unwrap();
            }
        }
    }

    fn stages(&self) -> Vec<Option<SlowStage>> {
        self.world.state.devices().values().map(|device| device.slow.stage).collect()
    }

    fn is_unmarked(&self) -> bool {
        self.world.state.devices().values().all(|device| device.slow.is_clear())
    }
}

#[test]
fn a_slow_disk_is_demoted_after_half_a_minute_and_evacuated_after_five_more() {
    let (mut pool, loads) = (Pool::new(), [slow(), fast(), idle(), idle()]);
    pool.run(2, loads);
    assert!(pool.is_unmarked());
    pool.run(1, loads);
    assert_eq!(pool.stages(), [Some(SlowStage::Demoted), None, None, None]);
    pool.run(29, loads);
    assert_eq!(pool.stages()[0], Some(SlowStage::Demoted));
    pool.run(1, loads);
    assert_eq!(pool.stages(), [Some(SlowStage::Evacuated), None, None, None]);
}

#[test]
fn each_mark_lasts_twice_as_long_until_an_operator_clears_it() {
    let mut pool = Pool::new();
    let device = *pool.world.state.devices().keys().next().unwrap();
    let mark_lasts_s = |pool: &mut Pool| {
        pool.run(3, [slow(), fast(), fast(), fast()]);
        let is_over = |_: &u64| {
            pool.run(1, [idle(); 4]);
            pool.stages()[0].is_none()
        };
        (1..).find(is_over).unwrap() * WINDOW_S
    };
    assert_eq!([(); 3].map(|()| mark_lasts_s(&mut pool)), [600, 1200, 2400]);
    pool.run(3, [slow(), fast(), fast(), fast()]);
    pool.run(3, [idle(); 4]);
    pool.world.admin(AdminCommand::ClearDeviceError { device: id(device.0) }).unwrap();
    pool.run(1, [idle(); 4]);
    assert!(pool.is_unmarked());
    assert_eq!(mark_lasts_s(&mut pool), 600);
}

#[test]
fn a_busy_disk_is_not_slow() {
    let small_reads = work(4_000_000, 4, 80, 32);
    for (busy, is_rotational) in [
        (work(80_000, 4, 40_000, 320), false),
        (work(2000, 1024, 320_000, 64), false),
        (work(2000, 4, 1_900_000, 380), true),
        (work(400, 4, 25_000, 1), true),
    ] {
        let mut pool = Pool::new();
        pool.rotational[0] = is_rotational;
        pool.run(60, [busy, small_reads, small_reads, idle()]);
        assert!(pool.is_unmarked(), "{busy:?}");
    }
}

#[test]
fn a_hard_disk_can_be_slow_too() {
    let (mut pool, normal) = (Pool::new(), work(1000, 4, 8000, 1));
    pool.rotational = [true; 4];
    pool.run(3, [slow(), normal, normal, normal]);
    assert_eq!(pool.stages(), [Some(SlowStage::Demoted), None, None, None]);
}

#[test]
fn one_long_stall_is_not_slowness_but_repeated_stalls_are() {
    let mut pool = Pool::new();
    let (partly, wholly) = (work(1, 4, 5_000_000, 1), DiskLoad { busy_us: 10_000_000, ..DiskLoad::default() });
    for load in [partly, wholly, wholly, wholly, partly, fast()] {
        pool.run(1, [load, fast(), fast(), fast()]);
    }
    assert!(pool.is_unmarked());
    pool.run(3, [partly, fast(), fast(), fast()]);
    assert!(!pool.is_unmarked());
}

#[test]
fn a_pool_avoids_one_server_at_most_and_none_if_all_are_slow() {
    let mut pool = Pool::new();
    pool.run(10, [slow(), slow(), fast(), fast()]);
    assert_eq!(pool.stages(), [Some(SlowStage::Demoted), None, None, None]);
    assert_eq!(pool.observed.slowness.suspects().count(), 2, "both get an alert");
    let mut pool = Pool::new();
    pool.run(10, [slow(); 4]);
    assert!(pool.is_unmarked());
    assert_eq!(pool.observed.slowness.pool_latency_us(pool.world.pg_ids()[0].pool), Some(500_000));
}

#[test]
fn a_slow_disk_keeps_its_copies_while_the_pool_needs_its_space() {
    let (mut pool, loads) = (Pool::new(), [slow(), fast(), fast(), fast()]);
    let state = &pool.world.state;
    let first = state.devices().values().next().unwrap().clone();
    let others_hold =
        crate::observed::room::fits(state, &state.storage_pools()[&first.pool], |device| device != first.id);
    // The data takes this share of what the three others hold. Four disks with two copies hold twice the size of one.
    let stage_at = |percent: u64| {
        pool.used_percent = others_hold * percent / (2 * first.size_bytes);
        pool.run(40, loads);
        pool.stages()[0].unwrap()
    };
    let (demoted, evacuated) = (SlowStage::Demoted, SlowStage::Evacuated);
    assert_eq!([81, 50, 81, 92].map(stage_at), [demoted, evacuated, evacuated, demoted]);
}

#[test]
fn a_server_is_slow_if_most_others_say_so_and_it_is_not_busy() {
    let (mut pool, rebuilt) = (Pool::new(), work(1000, 1024, 1000, 1));
    pool.witnesses = vec![1];
    pool.run(10, [fast(); 4]);
    pool.witnesses = vec![1, 2];
    pool.run(10, [rebuilt, fast(), fast(), fast()]);
    assert!(pool.is_unmarked());
    pool.run(3, [fast(); 4]);
    assert_eq!(pool.stages(), [Some(SlowStage::Demoted), None, None, None]);
}

#[test]
fn a_server_that_loses_packets_in_either_direction_is_evacuated_after_half_a_minute() {
    let evacuated = Some(SlowStage::Evacuated);
    for (links, stage) in [([(1, 0), (2, 0)], evacuated), ([(0, 1), (0, 2)], evacuated), ([(0, 1), (1, 0)], None)] {
        let mut pool = Pool::new();
        pool.lossy_links = links.into();
        pool.run(3, [idle(); 4]);
        assert_eq!(pool.stages(), [stage, None, None, None]);
    }
}

#[test]
fn servers_between_two_that_lose_packets_are_not_blamed() {
    let mut pool = Pool::new();
    pool.lossy_links = vec![(0, 1), (0, 2), (0, 3), (1, 2), (1, 3)];
    pool.run(3, [idle(); 4]);
    let devices = pool.world.state.devices().keys();
    let is_slow = devices.map(|device| pool.observed.slowness.track(*device).unwrap().is_slow_now());
    assert_eq!(Vec::from_iter(is_slow), [true, true, false, false]);
}
