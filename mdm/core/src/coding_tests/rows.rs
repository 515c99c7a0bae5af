//! Rows stay whole and apart, and no shards are given up unchecked.

use mdm_api::coding::Position;
use mdm_api::command::{AdminCommand, StoreVerdict};
use mdm_api::config::PgChangeKind;
use mdm_api::error::ErrorCode;
use mdm_api::map::MapView;
use mdm_api::timing::Timing;

use super::{all_rows, fail, order, remove, server_of, servers, two_holders};
use crate::replicated::command::{LeaderCommand, RowChange, RowUpdate};
use crate::testing::rows::{coded, set_coding};
use crate::testing::{Follower, Live, code, id};

fn is_settled(live: &Live) -> bool {
    live.all_healthy() && all_rows(live).iter().flat_map(|row| &row.positions).all(Position::is_settled)
}

#[test]
fn the_positions_of_a_failed_device_are_rebuilt_at_once_and_it_stays_kept() {
    let mut live = coded(4, 1, "2+1");
    let device = all_rows(&live)[0].positions[0].holder.unwrap();
    fail(&mut live, device);
    live.pass(4000);
    assert!(is_settled(&live) && !live.world.state.has_position(device));
    assert_eq!(all_rows(&live)[0].positions[0].kept, [device]);
    order(&mut live, remove(device, false, &[])).unwrap();
    assert!(!live.world.state.devices().contains_key(&device));
}

#[test]
fn a_holder_that_is_away_is_replaced_only_after_the_grace_and_released_when_it_returns() {
    let mut live = coded(4, 1, "2+1");
    let (before, sds) = (all_rows(&live), servers(&live)[0]);
    let device = live.world.state.devices_of(sds)[0];
    live.kill(sds);
    live.pass(Timing::DEFAULT.rebuild_grace_ms - 2000);
    assert_eq!(all_rows(&live), before);
    live.pass(8000);
    assert!(is_settled(&live) && !live.world.state.has_position(device));
    assert!(live.world.state.pgs.with_shards_on(device).next().is_some(), "I46");
    live.restart(sds);
    live.pass(20_000);
    assert!(is_settled(&live) && live.world.state.has_position(device), "it gets its share again");
    assert!(all_rows(&live).iter().flat_map(|row| &row.positions).all(|position| position.kept.is_empty()));
}

#[test]
fn a_device_is_removed_only_after_its_shards_have_moved_and_were_released() {
    let mut live = coded(4, 1, "2+1");
    let device = all_rows(&live)[0].positions[0].holder.unwrap();
    live.resync = false;
    order(&mut live, remove(device, false, &[])).unwrap();
    live.pass(3000);
    assert!(all_rows(&live)[0].positions[0].incoming.is_some() && live.world.state.has_position(device));
    live.resync = true;
    live.pass(6000);
    assert!(is_settled(&live) && !live.world.state.devices().contains_key(&device));
    let next = all_rows(&live)[0].positions[0].holder.unwrap();
    let error = order(&mut live, remove(next, false, &[])).unwrap_err();
    assert!(error.code == ErrorCode::TooFewFaultUnits && error.message.contains("erasure coding needs 3"), "{error}");
}

#[test]
fn a_removal_by_force_that_loses_stripes_needs_stopped_devices_and_the_names_of_the_volumes() {
    let mut live = coded(5, 2, "3+1");
    let [first, second] = two_holders(&live);
    live.resync = false;
    order(&mut live, remove(first, true, &[])).unwrap();
    let error = order(&mut live, remove(second, true, &["db"])).unwrap_err();
    assert!(error.message.contains("works, and some data cannot be read without its shards"), "{error}");
    fail(&mut live, second);
    assert_eq!(code(order(&mut live, remove(second, false, &[]))), ErrorCode::WrongState);
    let error = order(&mut live, remove(second, true, &[])).unwrap_err();
    assert!(error.remedy.ends_with("--accept-loss db"), "{error}");
    order(&mut live, remove(second, true, &["db"])).unwrap();
}

#[test]
fn maintenance_moves_no_shards_unless_it_is_protected_and_that_needs_a_spare_fault_unit() {
    let maintain = |live: &mut Live, place: usize, protected| {
        let sds = id(servers(live)[place].0);
        live.world.admin(AdminCommand::MaintainSds { sds, for_s: 7200, protected })
    };
    let mut live = coded(3, 1, "2+1");
    assert_eq!(code(maintain(&mut live, 0, true)), ErrorCode::TooFewFaultUnits);

    let mut live = coded(4, 1, "2+1");
    let (before, sds) = (all_rows(&live), servers(&live)[0]);
    maintain(&mut live, 0, false).unwrap();
    live.pass(2000);
    live.kill(sds);
    live.pass(Timing::DEFAULT.rebuild_grace_ms + 4000);
    assert_eq!(all_rows(&live), before);
    live.restart(sds);
    live.pass(3000);
    maintain(&mut live, 0, true).unwrap();
    let device = live.world.state.devices_of(sds)[0];
    assert!(live.world.state.groups_that_need(sds) >= live.world.state.pgs.with_shards_on(device).count());
    live.pass(6000);
    assert_eq!(live.world.state.groups_that_need(sds), 0);
    live.kill(sds);
    live.pass(4000);
    assert!(is_settled(&live));
}

#[test]
fn a_rebuild_does_not_wait_for_a_device_that_goes_into_maintenance() {
    let mut live = coded(8, 1, "2+2");
    let device = all_rows(&live)[0].positions[0].holder.unwrap();
    live.resync = false;
    order(&mut live, remove(device, false, &[])).unwrap();
    live.pass(2000);
    let incoming = all_rows(&live)[0].positions[0].incoming.unwrap();
    let sds = id(server_of(&live, incoming).0);
    live.world.admin(AdminCommand::MaintainSds { sds, for_s: 7200, protected: false }).unwrap();
    live.pass(3000);
    assert!(all_rows(&live)[0].positions[0].incoming.is_some_and(|other| other != incoming));
}

#[test]
fn positions_that_come_to_share_a_fault_set_are_separated_if_enough_fault_units_are_left() {
    let mut live = coded(4, 1, "2+1");
    live.world.admin(AdminCommand::AddFaultSet { name: "rack".to_owned(), protection_domain: None }).unwrap();
    let join = |live: &mut Live, place: usize| {
        order(live, AdminCommand::SetFaultSet { sds: id(servers(live)[place].0), fault_set: Some("rack".into()) })
    };
    join(&mut live, 0).unwrap();
    join(&mut live, 1).unwrap();
    assert!(all_rows(&live).iter().any(|row| row.is_doubled));
    assert!(super::remedies(&live, "shards_missing").is_some());
    live.pass(10_000);
    assert!(is_settled(&live) && all_rows(&live).iter().all(|row| !row.is_doubled));
    assert_eq!(code(join(&mut live, 2)), ErrorCode::TooFewFaultUnits);
}

#[test]
fn no_change_puts_two_positions_into_one_fault_unit_or_releases_an_unchecked_holder() {
    let mut live = coded(4, 2, "2+1");
    let pg = live.world.pg_ids()[0];
    let row = all_rows(&live).remove(0);
    let (position, holder) = (row.scheme.positions().next().unwrap(), row.positions[0].holder.unwrap());
    let beside = |device| {
        let own = live.world.state.devices_of(server_of(&live, device));
        own.into_iter().find(|other| *other != device).unwrap()
    };
    let (clashing, free) = (beside(row.positions[1].holder.unwrap()), beside(holder));
    for (to, incoming) in [(clashing, None), (holder, None), (free, Some(free))] {
        let (epoch, kind) = (live.world.pg(pg).epoch, RowChange::Move { position, to, is_balancing: false });
        live.world.leader(LeaderCommand::UpdateRows(vec![RowUpdate { pg, epoch, kind }])).unwrap();
        assert_eq!(all_rows(&live)[0].positions[0].incoming, incoming);
    }
    assert!(live.world.change(pg, PgChangeKind::ShardsComplete(position, clashing)).is_err());
    assert!(live.world.change(pg, PgChangeKind::RowEmptied(row.scheme)).is_err(), "it is the target");
    live.world.change(pg, PgChangeKind::ShardsComplete(position, free)).unwrap();
    assert_eq!(all_rows(&live)[0].positions[0].kept, [holder]);
    live.world.register_with(server_of(&live, free), |all| {
        all.iter_mut().filter(|own| own.device == free).for_each(|own| own.verdict = StoreVerdict::Suspect);
    });
    assert!(all_rows(&live)[0].positions[0].is_incomplete, "I59");
    assert!(live.world.change(pg, PgChangeKind::ReleaseShards(position, holder)).is_err(), "I46");
}

#[test]
fn only_data_servers_get_the_rows() {
    let mut live = coded(4, 1, "2+1");
    let mut followers = [MapView::Sds(servers(&live)[0]), MapView::Sdc(live.world.add_sdc(1))].map(Follower::new);
    for scheme in ["3+1", "2+1"] {
        set_coding(&mut live.world, scheme).unwrap();
        live.pass(2000);
        for (follower, has_rows) in followers.iter_mut().zip([true, false]) {
            follower.follow(&live.world.state);
            follower.check(&live.world.state);
            for (pg, record) in live.world.state.pgs() {
                let config = follower.map().pg(*pg).unwrap();
                assert_eq!((config.epoch, !config.extra.rows.is_empty()), (record.config.epoch, has_rows));
            }
        }
    }
}

#[test]
fn rows_follow_the_scheme_and_the_copies_and_go_when_coding_is_off() {
    let mut live = coded(5, 1, "2+1");
    let schemes = |live: &mut Live| {
        live.pass(6000);
        let mut all = Vec::from_iter(all_rows(live).iter().map(|row| row.scheme.to_string()));
        all.dedup();
        all
    };
    let three_copies =
        || AdminCommand::SetStoragePool { storage_pool: "pool".into(), copies: 3, min_isr: 0, rebuild: None };
    set_coding(&mut live.world, "4+1").unwrap();
    assert_eq!(schemes(&mut live), ["4+1"]);
    let error = order(&mut live, three_copies()).unwrap_err();
    assert!(error.code == ErrorCode::TooFewFaultUnits && error.message.contains("4+2"), "{error}");
    set_coding(&mut live.world, "3+1").unwrap();
    order(&mut live, three_copies()).unwrap();
    assert_eq!(schemes(&mut live), ["3+2"]);
    set_coding(&mut live.world, "off").unwrap();
    assert_eq!(schemes(&mut live), [""; 0]);
}
