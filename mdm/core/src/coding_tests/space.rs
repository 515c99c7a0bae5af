//! Shards and copies are counted apart.

use mdm_api::advice::Healing;
use mdm_api::coding::CodingReport;
use mdm_api::error::ErrorCode;

use super::{order, status};
use crate::observed::healing::healing;
use crate::observed::room::{data_bytes, room};
use crate::observed::survey::Survey;
use crate::testing::rows::{coded, coding};
use crate::testing::{GIB, Live, code};

/// The devices report so many bytes of mirrored data, and of data that is coded with 2+1.
pub(super) fn hold(live: &mut Live, mirrored: u64, coded: u64) {
    let state = &live.world.state;
    let groups = state.pgs().len() as u64;
    let report = |device| {
        let mut report = CodingReport::default();
        report.shard_bytes = state.pgs.shards().positions_on(device).held * coded / groups / 2;
        report.coded_bytes = state.pgs.naming(device).count() as u64 * coded / groups;
        (device, report)
    };
    (live.coding, live.group_bytes) = (state.devices().keys().copied().map(report).collect(), Some(mirrored / groups));
    live.pass(500);
}

fn can_heal(live: &Live) -> Option<Healing> {
    let state = &live.world.state;
    healing(&Survey::of(state, &live.observed), state.storage_pools().values().next().unwrap())
}

#[test]
fn coded_data_counts_in_full_as_data_and_by_its_shards_as_space() {
    let mut live = coded(4, 1, "2+1");
    hold(&mut live, GIB, 4 * GIB);
    let state = &live.world.state;
    let (survey, pool) = (Survey::of(state, &live.observed), state.storage_pools().values().next().unwrap());
    assert_eq!(data_bytes(&survey, pool), 4 * GIB);
    assert_eq!(status(&live).assessment.pools[0].data_bytes, 5 * GIB);
    let used = room(&survey, pool).used_bytes();
    assert!((4 * GIB..5 * GIB).contains(&used), "{used}");
}

#[test]
fn a_pool_can_heal_only_with_a_spare_fault_unit_and_space_for_its_shards() {
    let mut live = coded(3, 1, "2+1");
    hold(&mut live, 0, GIB);
    assert_eq!(can_heal(&live), Some(Healing::NeedsServer));
    let mut live = coded(4, 1, "2+1");
    hold(&mut live, 0, 6 * GIB);
    assert_eq!(can_heal(&live), Some(Healing::Possible));
    hold(&mut live, 0, 8 * GIB);
    assert!(matches!(can_heal(&live), Some(Healing::NeedsBytes(_))));
}

#[test]
fn a_large_server_does_not_make_up_for_a_small_one_that_must_hold_a_shard_of_every_stripe() {
    let mut live = coded(3, 2, "2+1");
    live.world.add_server(1);
    live.pass(20_000);
    // Without one large server, 20 GiB are left. The small one has 4 GiB, and would need 4.5 GiB.
    hold(&mut live, 0, 9 * GIB);
    assert!(matches!(can_heal(&live), Some(Healing::NeedsBytes(_))));
    hold(&mut live, 0, 6 * GIB);
    assert_eq!(can_heal(&live), Some(Healing::Possible));
}

#[test]
fn a_rebuild_of_shards_shows_as_copying_only_while_it_advances() {
    let mut live = coded(4, 1, "2+1");
    hold(&mut live, 0, 4 * GIB);
    let pg = live.world.pg_ids()[0];
    live.resync = false;
    live.world.state.pgs.edit(pg, |record| record.config.extra.rows[0].positions[0].is_incomplete = true);
    let is_copying = |live: &Live| status(live).assessment.pools[0].is_copying;
    assert!(!is_copying(&live));
    live.coding[0].1.rebuilt = Some((pg.pool, 1 << 20));
    live.pass(500);
    assert!(is_copying(&live));
    live.pass(10_000);
    assert!(!is_copying(&live));
}

#[test]
fn coding_is_switched_off_only_if_the_copies_fit() {
    let mut live = coded(4, 1, "2+1");
    hold(&mut live, 0, 8 * GIB);
    assert_eq!(code(order(&mut live, coding("off", false))), ErrorCode::WrongState);
    hold(&mut live, 0, 6 * GIB);
    order(&mut live, coding("off", false)).unwrap();
}
