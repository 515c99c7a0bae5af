//! What people are told about the space of local volumes.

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
