//! Promises about devices that were given up too early, and devices that are elsewhere.

use mdm_api::command::{DaemonCommand, PresentedDevice};
use mdm_api::ids::{DeviceId, SdsId};
use mdm_api::model::DeviceState;

use crate::replicated::state::State;
use crate::testing::{GIB, World};

fn fail(world: &mut World, device: DeviceId, reason: &str) {
    let sds = world.state.devices()[&device].sds;
    let (incarnation, reason) = (world.process(sds), reason.to_owned());
    world.daemon(DaemonCommand::DeviceFailed { sds, incarnation, device, reason, open_count: None }).unwrap();
}

fn present(world: &mut World, device: PresentedDevice) -> SdsId {
    let sds = world.state.devices()[&device.device].sds;
    world.register_with(sds, |devices| *devices = vec![device]);
    sds
}

fn is_served(state: &State) -> bool {
    state.pgs().values().all(|record| record.config.primary.is_some())
}

// Earlier releases gave devices up for that, the last copies too.
#[test]
fn devices_that_were_failed_for_a_stall_return_with_all_they_hold() {
    for reason in ["no space left on the backing file system", "operation hung"] {
        let mut world = World::new(2, 1, 2, 16);
        world.add_volume("v", GIB);
        let devices: Vec<DeviceId> = world.state.devices().keys().copied().collect();
        devices.iter().for_each(|device| fail(&mut world, *device, reason));
        assert!(!is_served(&world.state));
        for device in devices {
            let presented = world.presented(device);
            present(&mut world, presented);
            let record = &world.state.devices()[&device];
            assert_eq!((record.state, record.error.as_ref()), (DeviceState::Normal, None));
        }
        assert!(is_served(&world.state));
    }
}

// I22, F13.
#[test]
fn a_restart_alone_does_not_bring_back_a_failed_device_that_no_data_waits_for() {
    let mut world = World::new(2, 1, 2, 4);
    let device = *world.state.devices().keys().next().unwrap();
    fail(&mut world, device, "input/output error");
    let presented = world.presented(device);
    present(&mut world, presented);
    assert_eq!(world.state.devices()[&device].state, DeviceState::Failed);
}

#[test]
fn the_path_at_which_a_device_was_found_is_recorded() {
    let mut world = World::new(2, 2, 2, 4);
    let sds = *world.state.sds().keys().next().unwrap();
    let devices = world.state.devices_of(sds);
    let path = |world: &World, index: usize| world.state.devices()[&devices[index]].path.clone();
    let (first, second) = (path(&world, 0), path(&world, 1));
    world.register_with(sds, |presented| {
        presented[0].path = Some(second.clone());
        presented[1].path = Some(first.clone());
    });
    assert_eq!((path(&world, 0), path(&world, 1)), (second.clone(), first.clone()), "they have swapped");
    world.register_with(sds, |presented| presented[0].path = Some("no path".to_owned()));
    assert_eq!(path(&world, 0), second);
    assert!(world.state.devices()[&devices[0]].opened_by.is_some());
}
