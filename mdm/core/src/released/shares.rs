//! Samples of shares.

use mdm_api::command::{AdminCommand as Admin, Query, QueryAnswer};
use mdm_api::epoch::Revision;
use mdm_api::feature::Feature;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::{AccessMode, Limits, Volume};
use mdm_api::share::{
    FormatStage, OwnedShare, OwnerReport, OwnerStage, ShareAssignments, ShareCommand, ShareReport, ShareRoute,
    ShareUser, ShareView, UsedShare,
};

use super::Golden;
use crate::replicated::apply::shares::ShareStep::{Appoint, End, ForgetUsers, Format, Revoke, Stop, Vacate};
use crate::{Command, LeaderCommand};

#[test]
fn shares_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("shares.txt");
    let of_people = [
        ShareCommand::AddUser {
            volume: "db".into(),
            sdc: "web".into(),
            access: AccessMode::ReadOnly,
            limits: Limits::default(),
        },
        ShareCommand::HandOver { volume: "db".into(), sdc: Some("web".into()) },
    ];
    let step = Appoint { sdc: SdcId(3), process: 4 };
    let step = Command::Leader(LeaderCommand::StepShare { volume: VolumeId(7), version: Revision(8), step });
    for command in of_people.into_iter().map(|command| Command::Admin(Admin::Share(command))).chain([step]) {
        golden.check(command.name(), &command);
        assert_eq!(command.since(), Feature::Shares.log_rules());
    }
    let steps = vec![
        Format(FormatStage::Begun),
        Format(FormatStage::Done),
        Stop,
        Revoke { is_quiet: true },
        Vacate,
        ForgetUsers,
        End,
    ];
    golden.check("Steps", &steps);
    let mut volume = Volume::default();
    volume.extra.share.get_or_insert_default().users.insert(SdcId(3), ShareUser::default());
    golden.check("Volume", &volume);
    golden
        .check("Exchange", &(Query::Shares(ShareReport::default()), QueryAnswer::Shares(ShareAssignments::default())));
    golden
        .check("Parts", &(OwnerReport::default(), OwnedShare::default(), UsedShare::default(), ShareRoute::default()));
    let stages = vec![OwnerStage::Serving, OwnerStage::Failed("no".to_owned()), OwnerStage::Stopped { is_quiet: true }];
    golden.check("Stages", &stages);
    golden.check("View", &ShareView::default());
}
