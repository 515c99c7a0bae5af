//! What people are told about zones, and which commands about them are refused.

use mdm_api::error::ErrorCode;
use mdm_api::zone::ZoneCommand;

use super::*;
use crate::testing::code;

/// Two rooms of three servers with two copies, once all copies have their places.
fn rooms() -> (Watch, Vec<SdsId>) {
    let mut watch = Watch::new(6);
    let world = &mut watch.live.world;
    let servers = Vec::from_iter(world.state.sds().keys().copied());
    for sds in &servers {
        world.move_server(*sds, &format!("host{sds}:7072"));
    }
    world.set_zone("room-a", servers[..3].iter().map(|sds| sds.0)).unwrap();
    watch.live.pass(6000);
    assert_eq!(codes(&watch), ["zone_critical"], "half of the servers have no zone");
    watch.live.world.set_zone("room-b", servers[3..].iter().map(|sds| sds.0)).unwrap();
    watch.live.pass(120_000);
    assert_eq!(codes(&watch), [""; 0]);
    (watch, servers)
}

/// The alerts, but for the one about its single manager.
fn problems(watch: &Watch) -> Vec<mdm_api::command::Alert> {
    watch.alerts().into_iter().filter(|alert| alert.code != "mdm_too_few").collect()
}

fn codes(watch: &Watch) -> Vec<String> {
    problems(watch).into_iter().map(|alert| alert.code).collect()
}

fn order(watch: &mut Watch, command: ZoneCommand) -> mdm_api::command::CommandResult {
    watch.live.world.admin(AdminCommand::Zone(command))
}

#[test]
fn a_room_that_is_offline_is_named_in_place_of_its_servers() {
    let (mut watch, servers) = rooms();
    servers[3..].iter().for_each(|sds| watch.live.kill(*sds));
    watch.live.pass(5000);
    let alerts = problems(&watch);
    assert!(alerts.iter().any(|alert| alert.code == "zone_away" && alert.object == "zone room-b"), "{alerts:#?}");
    assert!(alerts.iter().all(|alert| !format!("{alert:?}").contains("sds4")), "{alerts:#?}");
}

#[test]
fn a_room_with_half_of_the_managers_is_named_unless_it_has_all_data_servers() {
    let (mut watch, servers) = rooms();
    watch.live.world.add_voter("second", &format!("host{}", servers[0]), 6612);
    watch.live.world.add_voter("third", &format!("host{}", servers[1]), 6613);
    assert!(codes(&watch).contains(&"managers_in_one_zone".to_owned()), "{:?}", codes(&watch));
    watch.live.world.set_zone("room-a", servers.iter().map(|sds| sds.0)).unwrap();
    assert!(!codes(&watch).contains(&"managers_in_one_zone".to_owned()), "{:?}", codes(&watch));
}

#[test]
fn three_copies_in_two_rooms_are_said_to_stop_with_one_of_them() {
    let (mut watch, _) = rooms();
    let storage_pool = "pool".into();
    watch
        .live
        .world
        .admin(AdminCommand::SetStoragePool { storage_pool, copies: 3, min_isr: 2, rebuild: None })
        .unwrap();
    watch.live.pass(120_000);
    let alerts = problems(&watch);
    assert!(
        matches!(&alerts[..], [only] if only.code == "zone_critical" && only.remedy.contains("--copies 4")),
        "{alerts:#?}"
    );
}

#[test]
fn more_copies_in_two_rooms_are_refused_if_the_data_would_not_fit() {
    let (mut watch, _) = rooms();
    let mut ask = |used_bytes, copies| {
        watch.report(|report| (report.used_bytes, report.free_bytes) = (used_bytes, 4 * GIB - used_bytes));
        let command = AdminCommand::SetStoragePool { storage_pool: "pool".into(), copies, min_isr: 0, rebuild: None };
        crate::answers::admit::by_servers(&watch.live.world.state, &watch.live.observed, command)
    };
    for copies in [3, 4] {
        assert!(ask(GIB, copies).is_ok());
        assert!(ask(3 * GIB, copies).unwrap_err().message.contains("% full with"));
    }
}

#[test]
fn only_one_room_at_a_time_goes_into_maintenance_or_rehearses_its_failure() {
    let (mut watch, servers) = rooms();
    let maintain = |zone: &str| ZoneCommand::Maintain { zone: zone.into(), for_s: 600 };
    let rehearse = |zone: &str| ZoneCommand::Rehearse { zone: zone.into() };
    order(&mut watch, maintain("room-a")).unwrap();
    for refused in [maintain("room-b"), rehearse("room-b"), rehearse("room-a")] {
        assert_eq!(code(order(&mut watch, refused)), ErrorCode::WrongState);
    }
    let state = &watch.live.world.state;
    assert!(servers.iter().enumerate().all(|(at, sds)| state.sds()[sds].maintenance.is_some() == (at < 3)));
    order(&mut watch, ZoneCommand::EndMaintenance { zone: "room-a".into() }).unwrap();
    watch.live.pass(10_000);
    order(&mut watch, rehearse("room-b")).unwrap();
    assert_eq!(code(order(&mut watch, rehearse("room-a"))), ErrorCode::WrongState);
    let state = &watch.live.world.state;
    assert!(servers.iter().enumerate().all(|(at, sds)| state.sds()[sds].rehearsal_s.is_some() == (at >= 3)));
}

#[test]
fn a_spread_pool_refuses_what_would_end_its_protection() {
    let (mut watch, servers) = rooms();
    let world = &mut watch.live.world;
    world.add_fault_set("rack", &servers[..2]);
    assert_eq!(code(world.set_zone("room-b", [servers[0].0])), ErrorCode::WrongState, "a fault set is divided");
    assert!(crate::testing::rows::set_coding(world, "2+1").is_err());
    let sds = world.add_server(0);
    let add = AdminCommand::AddDevice { name: None, sds: id(sds.0), storage_pool: None, path: "/dev/new".to_owned() };
    assert_eq!(code(world.admin(add.clone())), ErrorCode::WrongState, "its server has no zone");
    world.set_zone("room-b", [sds.0]).unwrap();
    world.admin(add).unwrap();
}
