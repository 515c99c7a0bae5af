//! Samples of calendars, records of backups, and what release 0.4.0 has added to replication.

use mdm_api::backup_store::{StoreCheck, StoreContents, StoreView};
use mdm_api::calendar::Weekdays;
use mdm_api::command::{AdminCommand as Admin, Query, QueryAnswer};
use mdm_api::ids::{GroupId, PeerId, PolicyId, SystemId, VolumeId};
use mdm_api::model::VolumeExtra;
use mdm_api::policy::{Policy, PolicyChange, PolicyUpdate};
use mdm_api::protection::{BackupTimes, Gap, Identity, Protection};
use mdm_api::replication::{
    CutId, GroupChange, GroupExtra, MemberKey, Method, OfferedVolume, Properties, ReplicationCommand, Seed, Space,
    SummaryExtra, VolumePlan,
};
use mdm_api::task::{BackupTaskExtra, TaskEvent};

use super::Golden;
use crate::replicated::policies::PolicyAction;
use crate::replicated::replication::Step;
use crate::{Command, LeaderCommand as Leader};

const IDENTITY: Identity = Identity(SystemId(1), VolumeId(2));
const CUT: CutId = CutId { era: 3, number: 4 };

#[test]
fn protection_is_read_and_written_as_it_was_released() {
    let mut golden = Golden::read("protection.txt");
    let group = GroupId(5);
    let of_policy = |action| Command::Leader(Leader::StepPolicy { policy: PolicyId(6), version: 7, action });
    let of_group = |step| Command::Leader(Leader::StepReplication { group, step, ahead_s: 0 });
    let mut update = PolicyUpdate::default();
    (update.weekdays, update.verifies) = (Weekdays::parse("mon").ok(), Some(true));
    let mut policy = Policy::default();
    update.apply(&mut policy.settings);
    policy.created_s = 8;
    let remove_cut = ReplicationCommand::ChangeGroup { group: "shop".into(), change: GroupChange::RemoveCut(4) };
    for (name, rules, command) in [
        (
            "Update",
            18,
            Command::Admin(Admin::ChangePolicy { policy: "p".into(), change: PolicyChange::Update(update.into()) }),
        ),
        ("Plan", 18, of_policy(PolicyAction::Plan { next_run_s: 9 })),
        ("SettleSparing", 18, of_policy(PolicyAction::SettleSparing([(VolumeId(2), vec![VolumeId(1)])].into()))),
        ("RemoveCut", 19, Command::Admin(Admin::Replication(remove_cut))),
        ("SetGroupSpace", 20, Command::Leader(Leader::SetGroupSpace { group, space: Space::Full })),
        ("ReleaseCut", 20, Command::Leader(Leader::ReleaseCut { group, cut: CUT })),
        ("SuspendSeed", 20, of_group(Step::SuspendSeed)),
        ("DiscardLanding", 20, of_group(Step::DiscardLanding)),
        ("UpgradeDevices", 21, Command::Leader(Leader::UpgradeDevices)),
    ] {
        golden.check(name, &command);
        assert_eq!(command.since(), rules, "{name}");
    }
    golden.check("Policy", &policy);
    golden.check("Task", &(BackupTaskExtra::default(), TaskEvent::Verified));
    golden.check("Words", &(vec![Gap::BackupOverdue, Gap::PolicyMissing], vec![Space::Tight, Space::Short]));
    golden.check("Trial", &Query::Trial(vec![mdm_api::command::AdminCommand::DropFormerAuthority]));
    golden.check("Queries", &(Query::Protection, Query::RoleChange("shop".into(), GroupChange::Open)));
    golden.check("Answer", &QueryAnswer::Protection(vec![Protection::default()]));
    let check = StoreCheck { contents: Some(StoreContents::default()), ..StoreCheck::default() };
    let exchange = (Query::BackupStore("nas".to_owned(), check.into()), QueryAnswer::BackupStore(true));
    golden.check("BackupStore", &(exchange, StoreView::default()));
    golden.check("VolumeExtra", &volume());
    golden.check("Replication", &replication());
}

fn volume() -> VolumeExtra {
    let mut extra = VolumeExtra::default();
    (extra.identity, extra.losses, extra.needs_backups) = (Some(IDENTITY), 1, true);
    extra.backups.insert("nas".to_owned(), BackupTimes::default());
    let notes = &mut extra.replica;
    (notes.properties, notes.former_peer, notes.is_set_aside) = (Some(Properties::default()), Some(PeerId(3)), true);
    notes.peer_project = Some("red".to_owned());
    notes.withheld_labels.insert("docker.name".to_owned(), "db".to_owned());
    extra
}

fn replication() -> (GroupExtra, SummaryExtra) {
    let key = MemberKey(1);
    let extra = Some(Properties::default());
    let offered = OfferedVolume { key, size_bytes: 1 << 20, labels: Default::default(), project: None, extra };
    let group = GroupExtra {
        seed: Some(Seed::new(VolumePlan { offered, method: Method::Everything, checked: 0..0, lost: vec![] }, CUT)),
        ..GroupExtra::default()
    };
    let mut summary = SummaryExtra::default();
    summary.identities.insert(key, IDENTITY);
    (group, summary)
}
