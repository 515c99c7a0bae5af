//! Local groups come and go with their trees, and old daemons never meet one.

use mdm_api::coding::CodingCommand;
use mdm_api::command::{AdminCommand, CommandAnswer, NewSnapshot};
use mdm_api::control::PeerRole;
use mdm_api::model::{AccessMode, Limits};

use super::*;
use crate::answers::admit::by_servers;
use crate::replicated::command::LeaderCommand;
use crate::testing::{GIB, Live, World, code, id, local_volume};

/// The band of a pool whose devices have 4 GiB.
const BAND: u64 = GIB / 2;

fn groups_of(world: &World, volume: VolumeId) -> Vec<&PgRecord> {
    world.state.pgs.within(world.state.range_of(&world.state.volumes[&volume])).collect()
}

fn resize(volume: VolumeId, size_bytes: u64) -> AdminCommand {
    AdminCommand::ResizeVolume { volume: id(volume.0), size_bytes }
}

fn remove(world: &mut World, volume: VolumeId) {
    world.admin(AdminCommand::RemoveVolume { volume: id(volume.0), only_snapshot: false }).unwrap();
    world.leader(LeaderCommand::VolumesDropped(vec![volume])).unwrap();
}

#[test]
fn a_new_tree_has_all_its_copies_and_is_led_by_the_server_that_was_asked_for() {
    let mut world = World::new(5, 2, 3, 64);
    let volume = world.add_local_volume("db", BAND + 1, Some("sds4"));
    let groups = groups_of(&world, volume);
    assert_eq!(groups.len(), 8);
    for config in groups.iter().map(|record| &record.config) {
        assert_eq!(world.state.spread(config.isr.iter().copied()), 3);
        assert_eq!(world.state.sds_of(config.primary.unwrap()).unwrap().name, "sds4");
    }
}

#[test]
fn growth_adds_groups_on_the_same_server_and_moves_nothing() {
    let mut world = World::new(4, 1, 2, 64);
    let volume = world.add_local_volume("db", BAND, Some("sds2"));
    let before = Vec::from_iter(groups_of(&world, volume).into_iter().cloned());
    world.admin(resize(volume, 3 * BAND)).unwrap();
    let after = groups_of(&world, volume);
    assert_eq!((after.len(), &after[..4]), (12, &Vec::from_iter(&before)[..]));
    assert!(after.iter().all(|record| record.config.primary == before[0].config.primary));
}

#[test]
fn new_groups_avoid_a_server_that_is_down_and_wait_if_all_are() {
    let mut world = World::new(3, 1, 2, 16);
    let volume = world.add_local_volume("db", BAND, Some("sds1"));
    let servers = Vec::from_iter(world.state.sds().keys().copied());
    world.down(servers[0]);
    world.admin(resize(volume, 2 * BAND)).unwrap();
    let is_whole = |record: &&PgRecord| record.config.isr.iter().filter(|own| world.state.is_fit(**own)).count() == 2;
    assert!(groups_of(&world, volume)[4..].iter().all(is_whole));
    servers[1..].iter().for_each(|sds| world.down(*sds));
    world.admin(resize(volume, 3 * BAND)).unwrap();
    assert!(groups_of(&world, volume)[8..].iter().all(|record| record.config.primary.is_none()));
    let mut live = Live::new(world);
    servers.iter().for_each(|sds| live.restart(*sds));
    live.pass(20_000);
    assert!(live.all_healthy());
}

#[test]
fn groups_go_with_the_last_volume_of_their_tree_and_their_indexes_never_return() {
    let mut world = World::new(3, 1, 2, 8);
    world.add_volume("other", GIB);
    let volume = world.add_local_volume("db", BAND, None);
    let first = world.state.volumes[&volume].first_group;
    let snapshots = vec![NewSnapshot { volume: id(volume.0), name: "clone".to_owned(), labels: Default::default() }];
    let answer = world.admin(AdminCommand::AddSnapshots { snapshots, is_clone: true, is_read_only: false });
    let Ok(CommandAnswer::Snapshots { taken, volumes }) = answer else { panic!("{answer:?}") };
    world.leader(LeaderCommand::SnapshotsComplete { taken }).unwrap();
    world.admin(resize(volumes[0], 2 * BAND)).unwrap();
    assert_eq!((world.state.volumes[&volumes[0]].first_group, world.state.pgs().len()), (first, 16));
    remove(&mut world, volumes[0]);
    assert_eq!(world.state.pgs().len(), 16);
    remove(&mut world, volume);
    assert_eq!(world.state.pgs().len(), 8);
    let next = world.add_local_volume("db", BAND, None);
    assert!(world.state.volumes[&next].first_group > first);
}

#[test]
fn a_local_volume_beyond_the_budget_is_refused_and_an_old_one_still_grows() {
    let mut world = World::new(2, 1, 2, 4);
    let small = world.add_local_volume("small", BAND_BYTES_MIN, None);
    let pool = world.state.volumes[&small].pool;
    let template = groups_of(&world, small)[0].clone();
    for index in (LOCAL_INDEXES.end - LOCAL_COPIES_MAX as u32..).take(LOCAL_COPIES_MAX - 4) {
        let mut record = template.clone();
        record.config.pg = PgId { pool, index };
        world.state.pgs.put(record);
    }
    let error = world.state.check_local_tree(pool, LocalOrder::default(), BAND).unwrap_err();
    assert!(error.message.contains(&format!("only {LOCAL_COPIES_MAX} placement groups")), "{error}");
    world.admin(resize(small, 2 * BAND)).unwrap();
}

#[test]
fn a_local_volume_can_become_neither_thick_nor_erasure_coded() {
    let mut world = World::new(3, 1, 2, 8);
    let volume = world.add_local_volume("db", BAND, None);
    assert_eq!(
        code(world.admin(AdminCommand::SetThick { volume: id(volume.0), is_thick: true })),
        ErrorCode::WrongState
    );
    let code_it = CodingCommand::SetVolume { volume: id(volume.0), stays_mirrored: false };
    assert_eq!(code(world.admin(AdminCommand::Coding(code_it))), ErrorCode::WrongState);
}

#[test]
fn daemons_of_0_5_0_prevent_the_first_local_volume_and_never_get_one() {
    let mut live = Live::new(World::new(3, 1, 2, 8));
    let server = PeerRole::Sds(*live.world.state.sds().keys().next().unwrap());
    let sdc = live.world.add_sdc(1);
    let runs = |live: &mut Live, daemon, version: &str| {
        live.observed.versions.note(&live.world.state, live.now, daemon, version.to_owned());
    };
    runs(&mut live, server, "0.5.0");
    runs(&mut live, PeerRole::Sdc(sdc), "0.5.0");
    live.observed.versions.admit_server(&live.world.state, server).unwrap();
    let error = by_servers(&live.world.state, &live.observed, local_volume("db", GIB, None)).unwrap_err();
    assert!(error.message.ends_with("sds1"), "{error}");
    runs(&mut live, server, "0.6.0");
    by_servers(&live.world.state, &live.observed, local_volume("db", GIB, None)).unwrap();
    let (local, striped) = (live.world.add_local_volume("db", GIB, None), live.world.add_volume("old", GIB));
    runs(&mut live, server, "0.5.0");
    let (state, observed) = (&live.world.state, &live.observed);
    assert!(observed.versions.admit_server(state, server).is_err());
    for (volume, is_allowed) in [(local, false), (striped, true)] {
        let (access, limits) = (AccessMode::ReadWrite, Limits::default());
        let map =
            AdminCommand::MapVolume { volume: id(volume.0), sdc: id(sdc.0), access, limits, allow_multiple: false };
        assert_eq!(by_servers(state, observed, map).is_ok(), is_allowed);
        assert_eq!(observed.versions.admit_user(state, PeerRole::Sdc(sdc), volume).is_ok(), is_allowed);
    }
}
