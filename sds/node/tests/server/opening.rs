//! Devices that are opened on other threads. The tests are these threads, and hold a task for as long as they like.

use mdm_api::ids::DeviceId;
use mdm_api::map::{MapKey, MapObject};
use mdm_api::model::{Device, DeviceState};
use sds_node::{Event, MemoryLimits, Node, OpeningTask};

use crate::world::{DEVICE_BYTES, Disk, World, device, sds};

/// A server with devices 1 and 2 that has just restarted. Both wait for a thread.
fn restarted(threads: usize) -> World {
    let mut world = World::new(1);
    let first = world.map.device(device(1)).unwrap().clone();
    let (path, state) = ("/dev/2".to_owned(), DeviceState::Adding);
    world.disks.insert(device(2), Disk::blank(DEVICE_BYTES));
    let second = Device { id: device(2), path, state, open_count: 0, opened_by: None, ..first };
    world.change(vec![MapObject::Device(second)], vec![]);
    world.run_until("both devices are in use", |world| in_use(world).len() == 2);
    world.kill(sds(1));
    world.start(sds(1));
    node(&mut world).set_opening_threads(threads);
    world.wait_ms(5);
    world
}

fn node(world: &mut World) -> &mut Node {
    &mut world.servers.get_mut(&sds(1)).unwrap().node
}

fn take_task(world: &mut World) -> Option<OpeningTask> {
    node(world).take_opening_task()
}

fn run_task(world: &mut World, mut task: OpeningTask) {
    task.run();
    world.end_opening_task(sds(1), task);
}

fn run_all_tasks(world: &mut World) {
    while let Some(task) = take_task(world) {
        run_task(world, task);
    }
}

fn open(world: &World) -> Vec<DeviceId> {
    world.servers[&sds(1)].node.open_stores().map(|(device, _)| device).collect()
}

/// The devices that the managers count on.
fn in_use(world: &World) -> Vec<DeviceId> {
    let process = world.servers[&sds(1)].node.incarnation();
    let held = world.map.devices().filter(|device| process.is_some() && device.opened_by == process);
    held.map(|device| device.id).collect()
}

#[test]
fn a_device_serves_while_another_is_still_being_opened() {
    let mut world = restarted(2);
    let held = take_task(&mut world).unwrap();
    run_all_tasks(&mut world);
    world.run_until("the second device is in use", |world| in_use(world) == [device(2)]);
    assert_eq!(open(&world), [device(2)]);
    run_task(&mut world, held);
    run_all_tasks(&mut world);
    world.run_until("both devices are in use", |world| in_use(world).len() == 2);
    assert_eq!(node(&mut world).excess_work(), None);
}

#[test]
fn devices_take_turns_on_one_thread_and_all_report_progress() {
    let mut world = restarted(1);
    let mut percents = Vec::new();
    while let Some(task) = take_task(&mut world) {
        assert!(take_task(&mut world).is_none(), "the only thread is busy");
        // Each device waits longer for its next turn than it may stand still.
        world.wait_ms(7000);
        let now = world.now;
        let heartbeat = node(&mut world).heartbeat(now);
        let (reported, progress): (Vec<_>, Vec<_>) = heartbeat.extra.opening_progress.into_iter().unzip();
        assert_eq!((heartbeat.opening.len() + open(&world).len(), &reported), (2, &heartbeat.opening));
        percents.push(Vec::from_iter(progress.iter().map(|progress| progress.percent)));
        run_task(&mut world, task);
    }
    assert_eq!(open(&world).len(), 2);
    assert_eq!(percents[0], [0, 0]);
    let alone = percents.iter().filter(|percents| percents.len() == 1).count();
    assert_eq!(alone, 1, "the second device is one task behind the first: {percents:?}");
}

#[test]
fn an_opening_whose_task_does_not_return_is_no_longer_reported() {
    let mut world = restarted(1);
    let _held = take_task(&mut world).unwrap();
    world.wait_ms(8000);
    let now = world.now;
    let heartbeat = node(&mut world).heartbeat(now);
    assert_eq!((heartbeat.opening, heartbeat.extra.opening_progress), (vec![], vec![]));
}

#[test]
fn the_late_task_of_a_failed_opening_does_not_disturb_the_next_opening() {
    let mut world = restarted(3);
    let (late, other) = (take_task(&mut world).unwrap(), take_task(&mut world).unwrap());
    world.lose_device(1);
    world.wait_ms(3000);
    let next = take_task(&mut world).expect("the device is tried again");
    run_task(&mut world, late);
    assert!(take_task(&mut world).is_none(), "both openers are still away");
    run_task(&mut world, next);
    run_task(&mut world, other);
    run_all_tasks(&mut world);
    world.run_until("both devices are in use", |world| in_use(world).len() == 2);
}

#[test]
fn a_device_that_is_removed_during_its_opening_frees_its_thread_and_stays_closed() {
    let mut world = restarted(1);
    let late = take_task(&mut world).unwrap();
    world.run_until("the server is in service", |world| world.servers[&sds(1)].node.is_current());
    world.change(vec![], vec![MapKey::Device(device(1))]);
    world.wait_ms(5);
    let reads = world.disks[&device(1)].medium.reads();
    run_task(&mut world, late);
    run_all_tasks(&mut world);
    assert_eq!((open(&world), world.disks[&device(1)].medium.reads()), (vec![device(2)], reads));
}

#[test]
fn a_server_that_stops_waits_for_no_opening_and_begins_no_task() {
    let mut world = restarted(2);
    let _held = take_task(&mut world).unwrap();
    world.send(sds(1), Event::Drain);
    world.wait_ms(5);
    assert!(node(&mut world).is_drained() && take_task(&mut world).is_none());
}

#[test]
fn an_index_counts_against_the_memory_limit_while_another_thread_has_it() {
    let mut world = restarted(2);
    // This is enough for the process and one device.
    let mut limits = MemoryLimits::default();
    (limits.host_bytes, limits.cgroup_bytes) = (1 << 30, Some(78 << 20));
    node(&mut world).set_memory_limits(limits);
    let mut first = take_task(&mut world).unwrap();
    let second = take_task(&mut world).unwrap();
    while node(&mut world).stats().memory.needed_bytes < 64 << 20 {
        run_task(&mut world, first);
        first = take_task(&mut world).unwrap();
    }
    run_task(&mut world, second);
    run_all_tasks(&mut world);
    let trouble = node(&mut world).stats().devices[1].trouble.clone().unwrap();
    assert!(trouble.contains("may use only 78 MiB"), "{trouble}");
    run_task(&mut world, first);
    run_all_tasks(&mut world);
    assert_eq!(open(&world), [device(1)]);
}
