//! Promises about the return of failed devices.

use mdm_api::command::{AdminCommand, CommandResult, DaemonCommand, PresentedDevice, StoreVerdict};
use mdm_api::error::ErrorCode;
use mdm_api::ids::DeviceId;
use mdm_api::model::DeviceState;

use crate::testing::{GIB, Live, World, code, id};

/// As many servers as copies, with one device each.
fn system(copies: u8) -> (World, Vec<DeviceId>) {
    let mut world = World::new(usize::from(copies), 1, copies, 8);
    world.add_volume("v", GIB);
    let devices = world.state.devices().keys().copied().collect();
    (world, devices)
}

fn fail_opening(world: &mut World, device: DeviceId, open_count: u64) {
    let sds = world.state.devices()[&device].sds;
    let (incarnation, reason, open_count) = (world.process(sds), "input/output error".to_owned(), Some(open_count));
    world.daemon(DaemonCommand::DeviceFailed { sds, incarnation, device, reason, open_count }).unwrap();
}

fn fail(world: &mut World, device: DeviceId) {
    fail_opening(world, device, world.state.devices()[&device].open_count);
}

fn present(world: &mut World, device: PresentedDevice) -> CommandResult {
    let sds = world.state.devices()[&device.device].sds;
    world.daemon(DaemonCommand::PresentDevice { sds, incarnation: world.process(sds), device })
}

fn reopen(world: &mut World, device: DeviceId) -> CommandResult {
    present(world, world.presented(device))
}

fn clear(world: &mut World, device: DeviceId) -> CommandResult {
    world.admin(AdminCommand::ClearDeviceError { device: id(device.0) })
}

fn state_of(world: &World, device: DeviceId) -> DeviceState {
    world.state.devices()[&device].state
}

#[test]
fn a_device_with_last_copies_returns_without_a_command_and_leads_in_a_new_term() {
    let (mut world, devices) = system(2);
    fail(&mut world, devices[0]);
    let pg = world.pg_ids()[0];
    let term = world.pg(pg).term;
    fail(&mut world, devices[1]);
    assert!(reopen(&mut world, devices[0]).is_err(), "no data waits for it");
    reopen(&mut world, devices[1]).unwrap();
    assert!(world.state.pgs().values().all(|record| record.config.primary == Some(devices[1])));
    assert!(world.pg(pg).term > term);
}

#[test]
fn another_device_returns_only_after_its_error_is_cleared() {
    let (mut world, devices) = system(2);
    let device = devices[0];
    assert_eq!(code(clear(&mut world, device)), ErrorCode::WrongState);
    fail(&mut world, device);
    assert!(reopen(&mut world, device).unwrap_err().message.contains("clear-error"));
    clear(&mut world, device).unwrap();
    fail(&mut world, device);
    assert!(reopen(&mut world, device).is_err(), "one command allows one attempt");
    clear(&mut world, device).unwrap();
    reopen(&mut world, device).unwrap();
    let mut live = Live::new(world);
    live.pass(5000);
    assert!(live.all_healthy());
}

#[test]
fn devices_return_without_a_command_while_too_few_copies_are_left_for_writes() {
    let (mut world, devices) = system(3);
    fail(&mut world, devices[0]);
    assert!(reopen(&mut world, devices[0]).is_err());
    fail(&mut world, devices[1]);
    reopen(&mut world, devices[0]).unwrap();
}

#[test]
fn late_reports_of_an_earlier_opening_change_nothing() {
    let (mut world, devices) = system(2);
    let last = devices[1];
    devices.iter().for_each(|device| fail(&mut world, *device));
    // It fails again before the managers have heard of the opening.
    let opened = world.presented(last);
    fail_opening(&mut world, last, opened.open_count);
    assert_eq!(code(present(&mut world, opened.clone())), ErrorCode::Stale);
    assert!(!world.state.devices()[&last].suspect);
    reopen(&mut world, last).unwrap();
    fail_opening(&mut world, last, opened.open_count);
    assert_eq!(state_of(&world, last), DeviceState::Normal);
}

// I12.
#[test]
fn a_device_that_was_rolled_back_while_it_was_failed_does_not_lead() {
    let (mut world, devices) = system(2);
    let last = devices[1];
    devices.iter().for_each(|device| fail(&mut world, *device));
    let outdated = PresentedDevice { open_count: 1, verdict: StoreVerdict::Suspect, ..world.presented(last) };
    present(&mut world, outdated).unwrap();
    assert_eq!(state_of(&world, last), DeviceState::Failed);
    reopen(&mut world, last).unwrap();
    assert!(world.state.pgs().values().all(|record| record.config.primary.is_none()));
}

#[test]
fn a_device_that_returns_keeps_its_older_copies_of_unavailable_data() {
    let (mut world, devices) = system(2);
    devices.iter().for_each(|device| fail(&mut world, *device));
    clear(&mut world, devices[0]).unwrap();
    reopen(&mut world, devices[0]).unwrap();
    let mut live = Live::new(world);
    live.pass(120_000);
    assert!(live.world.state.pgs().values().all(|record| record.config.learners == [devices[0]]));
}
