//! Samples of local volumes, and of changes of many groups in one command.

use mdm_api::command::{AdminCommand, DaemonCommand, ViewExtra};
use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::control::{DeviceReport, HeartbeatExtra};
use mdm_api::epoch::Epoch;
use mdm_api::feature::Feature;
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdcId, SdsId, StoragePoolId, VtreeId};
use mdm_api::io::IoReport;
use mdm_api::job::JobOrder;
use mdm_api::layout::LayoutKind;
use mdm_api::location::{LocalState, Locality, Location};
use mdm_api::model::{LocalTrees, StoragePool, System, Volume};
use mdm_api::recollection::RecollectionExtra;

use super::records::{self, text};
use super::{Golden, name_of};
use crate::Command;

const FIRST: PgId = PgId { pool: StoragePoolId(5), index: 65_536 };

#[test]
fn local_volumes_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("local_volumes.txt");
    let add = AdminCommand::AddLocalVolume {
        name: text("db"),
        storage_pool: Some("pool".into()),
        size_bytes: 1 << 30,
        labels: [(text("key"), text("value"))].into(),
        near: Some("sds1".into()),
        band_bytes_max: Some(4 << 20),
        or_striped: false,
    };
    let (proposer, kind) = (DeviceId(6), PgChangeKind::RemoveIsr(DeviceId(7)));
    let change = PgChange { pg: FIRST, epoch: Epoch(2), proposer, incarnation: ProcessIncarnation(3), kind };
    for command in [Command::Admin(add), Command::Daemon(DaemonCommand::ChangePgs(vec![change]))] {
        assert_eq!(command.since(), Feature::LocalVolumes.log_rules());
        golden.check(&name_of(&command), &command);
    }
    let order = JobOrder::Convert { volume: "db".into(), storage_pool: Some("pool".into()), layout: LayoutKind::Local };
    let convert = Command::Admin(AdminCommand::StartJob { order, sdc: None });
    assert_eq!(convert.since(), Feature::LocalVolumes.log_rules());
    golden.check("Convert", &convert);
    golden.check(
        "IoReport",
        &IoReport { location: Some(Location { servers: vec![SdsId(6)], zone: None }), ..Default::default() },
    );
    let localities =
        vec![Locality { vtree: VtreeId(11), home: Some((SdcId(9), 75)), state: LocalState::Waiting { left_s: 60 } }];
    golden.check("ViewExtra", &ViewExtra { localities, local_groups: [(FIRST.pool, 4)].into(), ..Default::default() });
    let local = Some(LocalTrees { band_bytes: 64 << 30, next_first: 65_792 });
    golden.check("StoragePool", &StoragePool { local, ..records::pool() });
    golden.check("LocalByDefault", &StoragePool { layout: LayoutKind::Local, ..records::pool() });
    golden.check("Volume", &Volume { first_group: Some(FIRST.index), ..records::volume() });
    golden.check("System", &System { takes_batches: true, ..records::system() });
    golden.check("DeviceReport", &DeviceReport { local_bytes: 9, ..Default::default() });
    golden.check("HeartbeatExtra", &HeartbeatExtra { local_groups: vec![(FIRST, 9)], ..Default::default() });
    let local_trees = [(VtreeId(11), FIRST)].into();
    golden.check("RecollectionExtra", &RecollectionExtra { local_trees, ..Default::default() });
}
