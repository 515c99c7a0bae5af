//! Samples of erasure coding: its log entries, its reports, and a state with rows.

use mdm_api::assessment::{CodingPause, PoolAssessment, PoolCoding, Resource};
use mdm_api::coding::{Coding, CodingChoice, CodingCommand, CodingReport, Position, Row, Scheme};
use mdm_api::command::AdminCommand as Admin;
use mdm_api::config::PgChangeKind;
use mdm_api::control::HeartbeatExtra;
use mdm_api::epoch::Epoch;
use mdm_api::feature::Feature;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::recollection::RecollectionExtra;

use super::{Golden, state};
use crate::{LeaderCommand, RowChange, RowUpdate, State};

#[test]
fn erasure_coding_is_read_and_written_as_it_was_released() {
    let mut golden = Golden::read("coding.txt");
    let scheme = Scheme::new(2, 1).unwrap();
    let (pg, position, device) = (PgId::default(), scheme.positions().last().unwrap(), DeviceId(7));
    let set = |choice| {
        let (storage_pool, choice) = ("pool".into(), Some(choice));
        Admin::Coding(CodingCommand::Set { storage_pool, choice, code_after_s: Some(60), accepts_no_spare: true })
    };
    golden.check("Set", &[CodingChoice::Off, CodingChoice::Auto, CodingChoice::Scheme(scheme)].map(set).to_vec());
    let changes = [
        RowChange::Add(scheme, [1, 2, 3].map(DeviceId).to_vec()),
        RowChange::Target(Some(scheme)),
        RowChange::Move { position, to: device, is_balancing: true },
        RowChange::CancelMove(position),
    ];
    let updates = changes.map(|kind| RowUpdate { pg, epoch: Epoch(5), kind }).to_vec();
    golden.check("UpdateRows", &LeaderCommand::UpdateRows(updates));
    let kinds = vec![
        PgChangeKind::ShardsComplete(position, device),
        PgChangeKind::ReleaseShards(position, device),
        PgChangeKind::RowEmptied(scheme),
        PgChangeKind::ShardsIncomplete(position, device),
    ];
    golden.check("PgChangeKinds", &kinds);

    let (mut report, mut heartbeat) = (CodingReport::default(), HeartbeatExtra::default());
    (report.shard_bytes, report.coded_bytes, report.layers_due, report.refused_groups) = (1 << 20, 2 << 20, 3, 4);
    (report.outdated_bytes, report.has_stripes) = (1 << 19, true);
    report.packed = mdm_api::capacity::Packed { bytes: 1 << 18, unpacked_bytes: 3 << 18 };
    report.lost_stripes.push((pg, 5));
    report.rebuilt = Some((pg.pool, 6 << 20));
    heartbeat.coding.push((device, report));
    golden.check("HeartbeatExtra", &heartbeat);
    let mut recollection = RecollectionExtra::default();
    recollection.positions.push((pg, position, device));
    golden.check("RecollectionExtra", &recollection);

    let mut coding = PoolCoding::default();
    (coding.coded_bytes, coding.outdated_bytes, coding.saved_bytes, coding.layers_due) = (4 << 20, 1 << 20, 2 << 20, 3);
    (coding.pause, coding.full_first) = (Some(CodingPause::ChunkTable), Some(Resource::Space));
    let mut pool = PoolAssessment::default();
    (pool.failures_survived, pool.coding) = (Some(1), Some(coding));
    golden.check("PoolAssessment", &pool);

    let mut row = Row::new(scheme, [1, 2, 3].map(|holder| Position::new(DeviceId(holder), Epoch(4))).to_vec());
    let moving = &mut row.positions[0];
    (moving.is_incomplete, moving.incoming, moving.is_balancing) = (true, Some(device), true);
    moving.kept.push(DeviceId(8));
    row.is_doubled = true;
    let (mut state, mut coding) = (state::full(), Coding::default());
    (state.log_rules, coding.data_shards) = (Feature::ErasureCoding.log_rules(), 2);
    state.pools.values_mut().for_each(|pool| pool.extra.coding = Some(coding));
    state.pgs.edit(*state.pgs().keys().next().unwrap(), |record| {
        (record.config.extra.rows, record.config.extra.holds_shards) = (vec![row], true);
    });
    golden.check("State", &state);
    assert_eq!((state.log_rules, state.to_bytes()[0]), (28, 9));
    assert_eq!(State::from_bytes(&state.to_bytes()).unwrap(), state);
}
