//! Samples of the reports about file systems, and of a volume's growth.

use mdm_api::command::Query;
use mdm_api::feature::Feature;
use mdm_api::file_system::{FileSystemView, FileSystems, Fill, HostReport, UserKind, Users, VolumeReport, VolumeUser};
use mdm_api::ids::{SdcId, VolumeId};

use super::Golden;
use crate::{Command, LeaderCommand};

#[test]
fn file_systems_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("file_systems.txt");
    let (volume, sdc) = (VolumeId(1), SdcId(2));
    let grow = Command::Leader(LeaderCommand::GrowVolume { volume, from_bytes: 3, to_bytes: 4 });
    golden.check("GrowVolume", &grow);
    assert_eq!(grow.since(), Feature::GrowingVolumes.log_rules());
    let mut fill = Fill::default();
    (fill.is_read_only, fill.growth_failure) = (true, Some("why".to_owned()));
    let kinds = [UserKind::Container, UserKind::Service, UserKind::Pod];
    let users = Users::of(kinds.map(|kind| VolumeUser::new(kind, "db", true)).into());
    let report = VolumeReport::new(volume, Some(fill.clone()), Some(users.clone()));
    golden.check("Report", &Query::FileSystems(HostReport::split(sdc, [report]).remove(0)));
    let (mut view, mut all) = (FileSystemView::default(), FileSystems::default());
    (view.volume, view.fill, view.users) = (volume, Some(fill), vec![(sdc, users)]);
    all.volumes.push(view);
    golden.check("View", &all);
}
