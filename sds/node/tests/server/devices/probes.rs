//! Disks that die while nobody uses them.

use mdm_api::model::DeviceState;
use sds_node::limits::PROBE_MS;
use sds_store::io::DiskError;

use super::{problem, report};
use crate::world::{Disk, World, device};

fn idle() -> World {
    let mut world = World::without_scrub(2);
    world.place(&[device(1), device(2)], &[]);
    world.wait_ms(16_000);
    world
}

fn disk(world: &mut World) -> &mut Disk {
    world.disks.get_mut(&device(1)).unwrap()
}

#[test]
fn an_idle_disk_that_dies_fails_with_its_true_cause() {
    for cause in [DiskError::Io, DiskError::Gone] {
        let mut world = idle();
        let condition = &mut disk(&mut world).medium.condition;
        (condition.read_errs, condition.read_error) = (true, Some(cause));
        world.wait_ms(PROBE_MS + 1000);
        assert_eq!(world.map.device(device(1)).unwrap().state, DeviceState::Failed);
        assert_eq!((problem(&world, 1), problem(&world, 2)), (Some(cause.to_string()), None));
    }
}

#[test]
fn an_idle_disk_that_falls_silent_gets_one_read_for_the_watchdog_to_see() {
    let mut world = idle();
    disk(&mut world).stall(true);
    for _ in 0..3 {
        world.wait_ms(PROBE_MS + 1000);
        assert_eq!(disk(&mut world).medium.in_flight.len(), 1);
    }
}

#[test]
fn probes_avoid_a_bad_sector_and_cost_one_read_that_no_statistics_show() {
    let mut world = idle();
    disk(&mut world).medium.unreadable.push(0);
    world.wait_ms(PROBE_MS + 1000);
    let (reads, before) = (disk(&mut world).medium.reads(), report(&world, 1).unwrap());
    world.wait_ms(3 * PROBE_MS);
    assert_eq!(disk(&mut world).medium.reads() - reads, 3);
    assert_eq!((report(&world, 1).unwrap().io, problem(&world, 1)), (before.io, None));
}
