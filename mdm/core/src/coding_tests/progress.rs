//! A pool tells how far its coding has come, why that pauses, and how many failures its data survives.

use mdm_api::assessment::{CodingPause, PoolCoding, Resource};
use mdm_api::command::AdminCommand;
use mdm_api::model::RebuildSpeed;
use mdm_api::remedy::Remedy;
use mdm_api::timing::Timing;

use super::space::hold;
use super::{remedies, servers, status};
use crate::observed::due_layers::BEHIND_MS;
use crate::testing::rows::{coded, set_coding};
use crate::testing::{GIB, Live, World};

fn coding(live: &Live) -> Option<PoolCoding> {
    status(live).assessment.pools[0].coding
}

fn pause(live: &Live) -> Option<CodingPause> {
    coding(live).unwrap().pause
}

fn survived(live: &Live) -> Option<u8> {
    status(live).assessment.failures_survived()
}

fn set_rebuild(live: &mut Live, speed: RebuildSpeed) {
    let set = AdminCommand::SetStoragePool { storage_pool: "pool".into(), copies: 0, min_isr: 0, rebuild: Some(speed) };
    live.world.admin(set).unwrap();
}

/// One device reports so many layers as due, for so long.
fn report_due(live: &mut Live, layers: u64, ms: u64) {
    live.coding[0].1.layers_due = layers;
    live.pass(500);
    live.now = live.now.plus_ms(ms);
    live.pass(3000);
}

#[test]
fn a_pool_has_figures_of_coding_until_its_last_row_is_gone() {
    assert_eq!(coding(&Live::new(World::new(4, 1, 2, 4))), None);
    let mut live = coded(4, 1, "2+1");
    hold(&mut live, GIB, 4 * GIB);
    live.coding.iter_mut().for_each(|(_, report)| report.outdated_bytes = report.coded_bytes / 4);
    live.pass(500);
    let own = coding(&live).unwrap();
    assert_eq!((own.coded_bytes, own.outdated_bytes, own.saved_bytes, own.pause), (4 * GIB, GIB, 2 * GIB, None));
    set_coding(&mut live.world, "off").unwrap();
    assert!(coding(&live).is_some());
    live.pass(4000);
    assert_eq!(coding(&live), None);
}

#[test]
fn a_pool_says_whether_its_space_or_its_chunk_table_is_full_first() {
    let mut live = coded(4, 1, "2+1");
    assert_eq!(coding(&live).unwrap().full_first, None);
    for (table_percent, first) in [(10, Resource::Space), (60, Resource::ChunkTable)] {
        live.table_percent = table_percent;
        hold(&mut live, 0, 4 * GIB);
        assert_eq!(coding(&live).unwrap().full_first, Some(first));
    }
}

#[test]
fn a_pool_says_why_encoding_pauses() {
    let mut live = coded(5, 1, "2+1");
    hold(&mut live, 0, GIB);
    set_rebuild(&mut live, RebuildSpeed::Paused);
    assert_eq!(pause(&live), Some(CodingPause::RebuildPaused));
    set_rebuild(&mut live, RebuildSpeed::Gentle);
    set_coding(&mut live.world, "3+1").unwrap();
    assert_eq!(pause(&live), Some(CodingPause::NoRow));
    live.pass(20_000);
    assert_eq!(pause(&live), None);
    live.coding[0].1.refused_groups = 1;
    for (table_percent, reason) in [(70, CodingPause::Refused), (71, CodingPause::ChunkTable)] {
        live.table_percent = table_percent;
        live.pass(500);
        assert_eq!(pause(&live), Some(reason));
    }
    let pg = live.world.pg_ids()[0];
    live.world.state.pgs.edit(pg, |record| record.config.extra.rows[0].positions[0].is_incomplete = true);
    assert_eq!(pause(&live), Some(CodingPause::Shards));
    live.kill(servers(&live)[0]);
    live.pass(5000);
    assert_eq!(pause(&live), Some(CodingPause::Copies));
}

#[test]
fn coding_is_behind_only_if_layers_stay_due_for_an_hour_and_the_remedy_fits_the_reason() {
    let mut live = coded(4, 1, "2+1");
    hold(&mut live, 0, GIB);
    for layers in [5, 0, 5] {
        report_due(&mut live, layers, BEHIND_MS * 3 / 4);
        assert_eq!(remedies(&live, "coding_behind"), None);
    }
    report_due(&mut live, 5, BEHIND_MS / 4);
    assert_eq!(remedies(&live, "coding_behind"), Some(vec![Remedy::Manual]));
    (live.table_percent, live.coding[0].1.refused_groups) = (75, 1);
    live.pass(500);
    let alert = status(&live).alerts.into_iter().find(|alert| alert.code == "coding_behind").unwrap();
    assert!(alert.message.starts_with("5 chunk layers wait to be encoded, because the chunk table"), "{alert:?}");
    set_rebuild(&mut live, RebuildSpeed::Paused);
    let pool = live.world.pg_ids()[0].pool;
    assert_eq!(remedies(&live, "coding_behind"), Some(vec![Remedy::ResumeRebuild { pool }]));
    report_due(&mut live, 0, 0);
    assert_eq!(remedies(&live, "coding_behind"), None);
}

#[test]
fn the_failures_survived_are_the_least_of_the_spare_copies_and_the_spare_shards() {
    assert_eq!(survived(&Live::new(World::new(4, 1, 2, 4))), None);
    let mut live = coded(6, 1, "2+2");
    assert_eq!(survived(&live), Some(2));
    let pg = live.world.pg_ids()[0];
    for (index, left) in [(0, 1), (1, 0), (2, 0)] {
        live.world.state.pgs.edit(pg, |record| record.config.extra.rows[0].positions[index].is_incomplete = true);
        assert_eq!(survived(&live), Some(left));
    }
    live.pass(5000);
    assert_eq!(survived(&live), Some(2));
    live.kill(servers(&live)[0]);
    live.pass(5000);
    assert_eq!(survived(&live), Some(1));
    live.pass(Timing::DEFAULT.rebuild_grace_ms);
    assert_eq!(survived(&live), Some(2));
}

#[test]
fn a_mirrored_pool_survives_one_failure_fewer_than_it_has_copies_in_sync() {
    let mut world = World::new(3, 1, 2, 8);
    world.add_volume("db", GIB);
    let mut live = Live::new(world);
    live.pass(2000);
    assert_eq!(survived(&live), Some(1));
    live.resync = false;
    let set = AdminCommand::SetStoragePool { storage_pool: "pool".into(), copies: 3, min_isr: 0, rebuild: None };
    live.world.admin(set).unwrap();
    assert_eq!(survived(&live), Some(1));
    live.resync = true;
    live.pass(20_000);
    assert_eq!(survived(&live), Some(2));
}
