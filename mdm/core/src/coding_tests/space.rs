//! Shards and copies are counted apart.

use mdm_api::advice::{Healing, Plan};
use mdm_api::capacity::Packed;
use mdm_api::coding::CodingReport;
use mdm_api::command::AdminCommand;
use mdm_api::error::ErrorCode;

use super::{can, order, remove, servers, status};
use crate::observed::healing::Prospects;
use crate::observed::room::{data_bytes, room};
use crate::observed::survey::Survey;
use crate::testing::rows::{coded, coding, set_coding};
use crate::testing::{GIB, Live, World};

/// The devices report so many bytes of mirrored data, and of data that is coded with 2+1.
pub(super) fn hold(live: &mut Live, mirrored: u64, coded: u64) {
    let state = &live.world.state;
    let groups = state.pgs().len() as u64;
    let report = |device| {
        let report = CodingReport {
            shard_bytes: state.pgs.shards().positions_on(device).held * coded / groups / 2,
            coded_bytes: state.pgs.naming(device).count() as u64 * coded / groups,
            has_stripes: coded > 0,
            ..CodingReport::default()
        };
        (device, report)
    };
    (live.coding, live.group_bytes) = (state.devices().keys().copied().map(report).collect(), Some(mirrored / groups));
    live.pass(500);
}

fn can_heal(live: &Live) -> Option<Healing> {
    let state = &live.world.state;
    Prospects::of(&Survey::of(state, &live.observed), state.storage_pools().values().next().unwrap(), |_| None).of_unit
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
fn shards_that_are_missing_do_not_count_as_saved_space() {
    let mut live = coded(3, 1, "2+1");
    let saved = |live: &mut Live| {
        hold(live, 0, 4 * GIB);
        status(live).assessment.pools[0].coding.unwrap().saved_bytes
    };
    assert_eq!(saved(&mut live), 2 * GIB);
    let sds = servers(&live)[0];
    live.kill(sds);
    live.pass(5000);
    let device = live.world.state.devices_of(sds)[0];
    order(&mut live, remove(device, true, &[])).unwrap();
    live.pass(5000);
    assert_eq!(saved(&mut live), 2 * GIB);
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
    let error = order(&mut live, coding("off", false)).unwrap_err();
    assert_eq!(error.code, ErrorCode::WrongState);
    assert!(error.message.contains("would take 16 GiB of its devices without erasure coding, but only"), "{error}");
    hold(&mut live, 0, 6 * GIB);
    order(&mut live, coding("off", false)).unwrap();
}

#[test]
fn a_narrower_scheme_is_accepted_only_if_its_shards_fit() {
    let mut live = coded(6, 1, "4+1");
    // The shards of 4+1 are half as large as those of 2+1.
    let hold_wide = |live: &mut Live, bytes| {
        hold(live, 0, bytes);
        live.coding.iter_mut().for_each(|(_, report)| report.shard_bytes /= 2);
        live.pass(500);
    };
    hold_wide(&mut live, 15 * GIB);
    let error = order(&mut live, coding("2+1", false)).unwrap_err();
    assert!(error.message.contains("of its devices with 2+1, but only"), "{error}");
    order(&mut live, coding("4+1", false)).unwrap();
    hold_wide(&mut live, 10 * GIB);
    order(&mut live, coding("2+1", false)).unwrap();
}

#[test]
fn compression_and_coding_each_count_their_own_part_of_the_saving() {
    let mut live = coded(4, 1, "2+1");
    // 4 GiB are compressed to a half, so their shards take 3 GiB instead of 6 GiB. Their copies would take 8 GiB.
    hold(&mut live, 0, 4 * GIB);
    for (_, report) in &mut live.coding {
        report.shard_bytes /= 2;
        report.packed = Packed { bytes: report.coded_bytes * 3 / 4, unpacked_bytes: report.coded_bytes * 3 / 2 };
    }
    live.pass(500);
    let counts = crate::answers::view::pool_counts(&live.world.state, &live.observed);
    assert_eq!(counts[0].capacity.packed, Packed { bytes: 3 * GIB, unpacked_bytes: 6 * GIB });
    assert_eq!((counts[0].coding.coded_bytes, counts[0].coding.saved_bytes), (4 * GIB, 2 * GIB));
    assert_eq!(status(&live).assessment.pools[0].data_bytes, 4 * GIB);
}

#[test]
fn a_pool_cannot_heal_if_the_chunk_tables_of_the_others_would_overflow() {
    let mut live = coded(4, 1, "2+1");
    live.table_percent = 50;
    hold(&mut live, 0, GIB);
    assert_eq!(can_heal(&live), Some(Healing::Possible));
    live.table_percent = 75;
    live.pass(500);
    assert!(matches!(can_heal(&live), Some(Healing::NeedsBytes(_))));
    assert!(status(&live).alerts.iter().any(|alert| alert.code == "chunk_table_filling"));
    let advice = can(&live, Plan::Lose, &[servers(&live)[0].0]);
    assert!(advice.findings.iter().any(|finding| finding.text.contains("too little space")), "{advice:?}");
}

#[test]
fn a_filling_pool_says_what_its_coded_data_would_take_as_copies() {
    let mut live = coded(4, 1, "2+1");
    hold(&mut live, 0, 9 * GIB);
    let alert = status(&live).alerts.into_iter().find(|alert| alert.code == "pool_nearly_full").unwrap();
    assert!(alert.message.ends_with("takes 6.7 GiB, and 9 GiB once it is overwritten or mirrored again"), "{alert:?}");
}

#[test]
fn a_server_can_be_removed_if_the_shards_fit_although_copies_of_that_size_would_not() {
    // Three devices cannot share the copies of four groups evenly with a place to spare, but each takes a third of the shards.
    let mut world = World::new(4, 1, 2, 4);
    world.add_volume("db", GIB);
    set_coding(&mut world, "2+1").unwrap();
    let mut live = Live::new(world);
    live.pass(4000);
    let sds = servers(&live)[0].0;
    hold(&mut live, 0, 6 * GIB);
    let advice = can(&live, Plan::Remove, &[sds]);
    assert!(advice.may, "{advice:?}");
    hold(&mut live, 0, 8 * GIB);
    assert!(!can(&live, Plan::Remove, &[sds]).may);
}

#[test]
fn a_third_copy_needs_space_for_one_more_parity_shard() {
    let three = AdminCommand::SetStoragePool { storage_pool: "pool".into(), copies: 3, min_isr: 0, rebuild: None };
    for (coded_gib, fits) in [(9, true), (10, false)] {
        let mut live = coded(6, 1, "2+1");
        hold(&mut live, 0, coded_gib * GIB);
        let answer = order(&mut live, three.clone());
        assert_eq!(answer.is_ok(), fits, "{coded_gib} GiB : {answer:?}");
    }
}

/// Two servers of 4 GiB and two of 20 GiB, with so much mirrored data.
fn unequal(mirrored: u64) -> Live {
    let mut world = World::new(2, 1, 2, 64);
    world.add_server(5);
    world.add_server(5);
    world.add_volume("db", GIB);
    let mut live = Live::new(world);
    live.group_bytes = Some(mirrored / 64);
    live.pass(4000);
    live
}

#[test]
fn a_scheme_whose_shards_would_fill_the_small_servers_is_refused() {
    let error = order(&mut unequal(17 * GIB), coding("auto", false)).unwrap_err();
    assert!(error.message.ends_with("Each stripe needs 3 servers, so the small ones would fill up"), "{error}");
    order(&mut unequal(8 * GIB), coding("auto", false)).unwrap();
}

#[test]
fn a_coded_pool_that_fills_its_small_servers_is_told_so() {
    let mut live = unequal(0);
    order(&mut live, coding("auto", false)).unwrap();
    live.group_bytes = Some(21 * GIB / 64);
    live.pass(4000);
    let alerts = status(&live).alerts;
    let alert = alerts.iter().find(|alert| alert.code == "pool_nearly_full").unwrap();
    assert!(alert.remedy.contains("Each stripe needs 3 servers, so add the devices to the smallest ones"), "{alert:?}");
}

#[test]
fn a_full_pool_of_equal_servers_may_switch_coding_on() {
    let mut world = World::new(4, 1, 2, 64);
    world.add_volume("db", GIB);
    let mut live = Live::new(world);
    live.group_bytes = Some(15 * GIB / 2 / 64);
    live.pass(4000);
    order(&mut live, coding("auto", false)).unwrap();
}

#[test]
fn the_free_space_of_unequal_servers_counts_the_shards_that_new_data_will_need() {
    let mut live = unequal(0);
    let free = |live: &Live| {
        let (state, pool) = (&live.world.state, live.world.state.find_pool(&"pool".into()).unwrap());
        room(&Survey::of(state, &live.observed), pool).free_bytes / GIB
    };
    assert!(free(&live) >= 18, "{}", free(&live));
    order(&mut live, coding("auto", false)).unwrap();
    live.pass(4000);
    // The two small servers hold at least one shard of every stripe, which is half its data.
    assert!((10..16).contains(&free(&live)), "{}", free(&live));
}

#[test]
fn a_third_copy_takes_the_spare_server_only_on_request() {
    let mut live = coded(4, 1, "2+1");
    let three = |accepts_no_spare| AdminCommand::ConfigureStoragePool {
        storage_pool: "pool".into(),
        copies: 3,
        min_isr: 0,
        rebuild: None,
        media: None,
        discard: None,
        compress: None,
        pack_after_s: None,
        layout: None,
        accepts_no_spare,
    };
    let error = order(&mut live, three(false)).unwrap_err();
    assert!(
        error.message.contains("2+2, which leaves no spare server") && error.remedy.ends_with("--accept-no-spare"),
        "{error}"
    );
    order(&mut live, three(true)).unwrap();
}
