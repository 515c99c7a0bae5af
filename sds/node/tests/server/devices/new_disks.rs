//! A disk that holds data is formatted only on request, and a device of the system never.

use mdm_api::disk::DiskLabel;
use mdm_api::ids::DeviceIncarnation;
use mdm_api::map::{MapKey, MapObject};
use mdm_api::model::{Device, DeviceState};
use sds_node::Event;

use crate::world::{DEVICE_BYTES, Disk, World, device, sds};

/// Records the disk as a new device of server 1.
fn record(world: &mut World, number: u64, disk: Disk, may_erase: bool) {
    let first = world.map.device(device(1)).unwrap().clone();
    let record = Device {
        id: device(number),
        incarnation: DeviceIncarnation(number),
        path: format!("/dev/{number}"),
        opened_by: None,
        state: DeviceState::Adding,
        erase_by: first.opened_by.filter(|_| may_erase),
        ..first
    };
    world.disks.insert(device(number), disk);
    world.change(vec![MapObject::Device(record)], vec![]);
}

/// Waits until the device is in use, or refused with this reason.
fn outcome(world: &mut World, number: u64) -> Result<(), String> {
    let is_adding =
        |world: &World| world.map.device(device(number)).is_some_and(|new| new.state == DeviceState::Adding);
    world.run_until("it is added or refused", |world| !is_adding(world));
    world.refusals.pop().map_or(Ok(()), |(_, reason)| Err(reason))
}

fn add(world: &mut World, number: u64, disk: &Disk, may_erase: bool) -> Result<(), String> {
    record(world, number, disk.copy(), may_erase);
    outcome(world, number)
}

fn with_data() -> Disk {
    let mut disk = Disk::blank(DEVICE_BYTES);
    disk.medium.overwrite(2 << 20, b"somebody needs this");
    disk
}

/// Begins to format a blank disk, and stops after the mark.
fn begin_format(world: &mut World, number: u64) {
    let mut disk = Disk::blank(DEVICE_BYTES);
    disk.holds_from = Some(4096);
    record(world, number, disk, false);
    world.wait_ms(100);
}

/// The disk of a device as another path shows it.
fn same_disk(world: &World, number: u64) -> Disk {
    world.disks[&device(number)].copy()
}

#[test]
fn a_disk_with_data_is_formatted_only_on_request() {
    let mut world = World::new(1);
    assert!(add(&mut world, 5, &with_data(), false).unwrap_err().contains("--erase"));
    assert_eq!(add(&mut world, 6, &with_data(), true), Ok(()));
}

#[test]
fn a_removed_device_is_erased_only_on_request() {
    let mut world = World::new(2);
    world.change(vec![], vec![MapKey::Device(device(2))]);
    let disk = same_disk(&world, 2);
    assert!(add(&mut world, 5, &disk, false).unwrap_err().contains("was removed from this system"));
    assert_eq!(add(&mut world, 6, &disk, true), Ok(()));
}

#[test]
fn a_request_to_erase_does_not_outlive_the_server_process() {
    let mut world = World::new(1);
    world.kill(sds(1));
    record(&mut world, 5, with_data(), true);
    world.start(sds(1));
    assert!(outcome(&mut world, 5).unwrap_err().contains("not empty"));
}

#[test]
fn a_device_is_not_added_again_by_another_path_even_while_it_is_being_formatted() {
    let mut world = World::new(2);
    begin_format(&mut world, 5);
    for (number, existing, may_erase) in [(6, 2, false), (7, 2, true), (8, 5, false), (9, 5, true)] {
        let disk = same_disk(&world, existing);
        assert!(add(&mut world, number, &disk, may_erase).unwrap_err().contains("is already device"), "{number}");
    }
}

#[test]
fn a_newer_device_that_the_map_does_not_show_yet_is_not_taken_for_a_removed_one() {
    let mut world = World::new(1);
    add(&mut world, 9, &Disk::blank(DEVICE_BYTES), false).unwrap();
    world.change(vec![], vec![MapKey::Device(device(9))]);
    let disk = same_disk(&world, 9);
    assert!(add(&mut world, 5, &disk, true).unwrap_err().contains("is already device"));
}

#[test]
fn an_interrupted_format_is_repeated_without_a_request_to_erase() {
    let mut world = World::new(1);
    begin_format(&mut world, 5);
    let marked = same_disk(&world, 5);
    world.kill(sds(1));
    world.disks.insert(device(5), marked.copy());
    world.start(sds(1));
    assert_eq!(outcome(&mut world, 5), Ok(()));

    world.change(vec![], vec![MapKey::Device(device(5))]);
    assert_eq!(add(&mut world, 6, &marked, false), Ok(()));
}

#[test]
fn a_blank_disk_with_the_wwn_of_a_device_is_refused() {
    let mut world = World::new(2);
    let known = Device { wwn: "naa.5001".to_owned(), ..world.map.device(device(2)).unwrap().clone() };
    world.change(vec![MapObject::Device(known)], vec![]);
    for (number, wwn, may_erase, is_added) in
        [(5, "naa.5001", false, false), (6, "naa.5002", false, true), (7, "naa.5001", true, true)]
    {
        record(&mut world, number, Disk::blank(DEVICE_BYTES), may_erase);
        world.send(sds(1), Event::DeviceLabelled { device: device(number), label: DiskLabel::default().with_wwn(wwn) });
        assert_eq!(outcome(&mut world, number).is_ok(), is_added, "{number}");
    }
}
