//! No shard is forgotten because the log of a rescue is old.

use mdm_api::coding::Scheme;

use super::*;
use crate::testing::rows::{coded, set_coding};

/// The rescue from the state `own`, after all servers have lost their maps. Their shards are as in `world`.
fn rescued(world: &World, own: &State, without: Option<SdsId>) -> State {
    let mut rescue = Rescue::new(NOW, mdm(world), log_of(own), without.iter().map(|sds| id(sds.0)).collect());
    for sds in servers(world).into_iter().filter(|sds| Some(*sds) != without) {
        let mut told = after_restart(recollection(world, sds, 5));
        for config in world.state.pgs().values().map(|record| &record.config) {
            let held = config.positions().flat_map(|(id, at)| at.devices().map(move |device| (config.pg, id, device)));
            told.extra.positions.extend(held.filter(|(.., device)| told.devices.contains(device)));
        }
        rescue.hear(NOW, told);
    }
    let state = rescue.finish(NOW, NOW_S, &[1; 32]).unwrap();
    for (pg, record) in state.pgs() {
        assert_eq!(record.config.check(), Ok(()));
        assert!(record.config.epoch > world.pg(*pg).epoch, "I1");
        assert!(record.config.positions().all(|(_, position)| position.is_incomplete), "I59");
        assert!(record.config.extra.rows.iter().all(|row| !state.is_row_doubled(row)));
    }
    assert_eq!(State::from_bytes(&state.to_bytes()).unwrap(), state);
    state
}

fn holders(state: &State) -> Vec<Vec<DeviceId>> {
    state.pgs().values().flat_map(|record| &record.config.extra.rows).map(|row| row.holders().collect()).collect()
}

#[test]
fn positions_that_have_moved_go_to_the_devices_that_have_their_shards() {
    let mut live = coded(4, 1, "2+1");
    let own = live.world.state.clone();
    let sds = id(servers(&live.world)[0].0);
    live.world.admin(AdminCommand::MaintainSds { sds, for_s: 7200, protected: true }).unwrap();
    live.pass(6000);
    assert_ne!(holders(&own), holders(&live.world.state));
    let state = rescued(&live.world, &own, None);
    assert_eq!(holders(&state), holders(&live.world.state));
    for (pg, record) in own.pgs() {
        let config = state.pg(*pg).unwrap();
        let is_named = |id, device| config.position(id).unwrap().devices().any(|own| Some(own) == device);
        assert!(record.config.positions().all(|(id, position)| is_named(id, position.holder)));
        assert!(!config.extra.holds_shards);
    }
}

#[test]
fn rows_and_the_setting_are_made_from_the_shards() {
    let mut world = World::new(5, 1, 2, 8);
    world.add_volume("v", 1 << 30);
    let own = world.state.clone();
    set_coding(&mut world, "3+1").unwrap();
    let mut live = crate::testing::Live::new(world);
    live.pass(4000);
    let state = rescued(&live.world, &own, None);
    assert_eq!(holders(&state), holders(&live.world.state));
    assert_eq!(state.storage_pools().values().next().unwrap().scheme(), Scheme::new(3, 1));
    assert!(state.pgs().values().all(|record| record.config.target_row().is_some()));
    assert!(state.rescue_losses.iter().any(|loss| loss.contains("erasure coding")));
}

#[test]
fn groups_keep_their_configurations_once_coding_is_off_and_their_rows_are_gone() {
    let mut live = coded(4, 1, "2+1");
    set_coding(&mut live.world, "off").unwrap();
    live.pass(6000);
    let world = &live.world;
    assert!(holders(&world.state).is_empty());
    let mut rescue = begin(world, &world.state);
    servers(world).into_iter().for_each(|sds| rescue.hear(NOW, recollection(world, sds, 5)));
    let state = rescue.finish(NOW, NOW_S, &[1; 32]).unwrap();
    for (pg, record) in state.pgs() {
        assert_eq!(record.config, world.pg(*pg));
    }
}

#[test]
fn shards_are_held_if_a_device_is_given_up_or_there_are_too_many_rows() {
    let mut live = coded(5, 1, "2+1");
    let is_held = |state: &State| state.pgs().values().all(|record| record.config.extra.holds_shards);
    let state = rescued(&live.world, &live.world.state, Some(servers(&live.world)[0]));
    assert!(is_held(&state));
    assert_eq!(holders(&state), holders(&live.world.state));

    live.resync = false;
    set_coding(&mut live.world, "3+1").unwrap();
    live.pass(3000);
    let own = live.world.state.clone();
    live.resync = true;
    set_coding(&mut live.world, "4+1").unwrap();
    live.pass(6000);
    let state = rescued(&live.world, &own, None);
    assert!(is_held(&state));
    assert!(state.pgs().values().all(|record| record.config.row(Scheme::new(4, 1).unwrap()).is_some()));
}
