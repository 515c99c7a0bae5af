//! What people are told about local volumes.

use mdm_api::command::NewSnapshot;
use mdm_api::io::IoReport;
use mdm_api::location::Location;

use super::*;

/// The alerts when the groups of one local volume take these bytes, and nothing can move.
fn codes(group_bytes: [u64; 4]) -> Vec<String> {
    let mut watch = Watch::new(6);
    let live = &mut watch.live;
    live.world.add_local_volume("db", GIB / 2, Some("sds1"));
    let (storage_pool, rebuild) = ("pool".into(), Some(mdm_api::model::RebuildSpeed::Paused));
    live.world.admin(AdminCommand::SetStoragePool { storage_pool, copies: 0, min_isr: 0, rebuild }).unwrap();
    live.local_bytes = live.world.pg_ids().into_iter().filter(|pg| pg.is_local()).zip(group_bytes).collect();
    live.group_bytes = Some(0);
    live.pass(3000);
    watch.codes().into_iter().filter(|code| code.starts_with("local_")).collect()
}

#[test]
fn a_group_that_may_find_no_place_and_a_device_that_local_volumes_have_filled_are_named() {
    assert_eq!(codes([GIB / 2; 4]), [""; 0]);
    assert_eq!(codes([GIB + 1, 0, 0, 0]), ["local_group_large"]);
    assert_eq!(codes([37 * GIB / 10, 0, 0, 0]), ["local_device_full", "local_group_large"]);
}

#[test]
fn a_clone_that_stays_on_another_host_than_its_source_is_named_after_an_hour() {
    let mut watch = Watch::new(3);
    let world = &mut watch.live.world;
    let source = world.add_local_volume("db", GIB / 2, None);
    let snapshots = vec![NewSnapshot { volume: "db".into(), name: "test".to_owned(), labels: Default::default() }];
    world.admin(AdminCommand::AddSnapshots { snapshots, is_clone: true, is_read_only: false }).unwrap();
    watch.live.pass(3000);
    let world = &mut watch.live.world;
    let clone = world.state.find_volume(&"test".into()).unwrap().id;
    let clients = [(source, 1), (clone, 2)].map(|(volume, number)| {
        let sdc = world.add_sdc(number);
        world.map(volume, sdc).unwrap();
        sdc
    });
    let servers = Vec::from_iter(world.state.sds().keys().copied());
    let mut is_named_after = |minutes: u64, hosts: [usize; 2]| {
        for _ in 0..3 * minutes {
            let live = &mut watch.live;
            for (sdc, host) in clients.into_iter().zip(hosts) {
                let report = IoReport {
                    location: Some(Location { servers: vec![servers[host]], zone: None }),
                    ..Default::default()
                };
                live.observed.homes.note(&live.world.state, sdc, &report, live.now);
            }
            live.pass(20_000);
        }
        watch.codes().contains(&"local_clones_apart".to_owned())
    };
    assert_eq!(
        [is_named_after(59, [0, 1]), is_named_after(2, [0, 1]), is_named_after(1, [0, 0])],
        [false, true, false]
    );
}
