//! Local groups that no map has are built from their copies.

use mdm_api::ids::VolumeId;

use super::knowledge::{after_power_cut, finish};
use super::*;
use crate::testing::GIB;

/// The rescue from the maps of `old`, by servers that report the local trees of the world.
fn rescue(world: &World, old: &State) -> Rescue {
    let mut rescue = after_power_cut(world, old, old, &[]);
    let local = world
        .state
        .volumes()
        .values()
        .filter_map(|own| Some((own.vtree, PgId { pool: own.pool, index: own.first_group? })));
    rescue.told.values_mut().for_each(|told| told.extra.local_trees = local.clone().collect());
    rescue
}

fn members(state: &State, volume: VolumeId) -> Vec<(PgId, BTreeSet<DeviceId>)> {
    let groups = state.pgs.within(state.range_of(&state.volumes[&volume]));
    groups.map(|record| (record.config.pg, record.config.isr.iter().copied().collect())).collect()
}

fn system() -> (World, VolumeId, State) {
    let mut world = World::new(5, 1, 2, 32);
    let volume = world.add_local_volume("db", GIB / 2, Some("sds1"));
    let old = world.state.clone();
    (world, volume, old)
}

#[test]
fn a_tree_that_is_newer_than_all_maps_keeps_its_holders_and_its_indexes() {
    let (mut world, _, old) = system();
    let new = world.add_local_volume("new", GIB, Some("sds3"));
    let renewed = finish(&rescue(&world, &old));
    assert_eq!(members(&renewed, new), members(&world.state, new));
    let next_first = |state: &State| state.pools.values().find_map(|pool| pool.local).unwrap().next_first;
    assert!(next_first(&renewed) > next_first(&world.state));
}

#[test]
fn the_bands_by_which_a_volume_has_grown_keep_their_holders() {
    let (mut world, volume, old) = system();
    world.admin(AdminCommand::ResizeVolume { volume: id(volume.0), size_bytes: 2 * GIB }).unwrap();
    assert_eq!(members(&finish(&rescue(&world, &old)), volume), members(&world.state, volume));
}

#[test]
fn a_tree_whose_bands_no_map_knows_is_left_for_an_export() {
    let mut world = World::new(3, 1, 2, 8);
    world.add_volume("striped", GIB);
    let old = world.state.clone();
    world.add_local_volume("db", GIB, None);
    let rescue = rescue(&world, &old);
    assert_eq!(Vec::from_iter(rescue.doubts().into_iter().map(|doubt| doubt.cause)), [Cause::UnknownBands]);
    assert_eq!(finish(&rescue).pgs().len(), 8);
}
