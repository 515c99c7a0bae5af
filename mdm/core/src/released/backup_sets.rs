//! Samples of backup sets, replacements, syncs and catalogues.

use mdm_api::backup_set::BackupSet;
use mdm_api::catalogue::{CatalogueHead, CataloguePage, ListedBackup, StoreCatalogue, Verification};
use mdm_api::command::{AdminCommand as Admin, DaemonCommand, Query, QueryAnswer};
use mdm_api::epoch::Revision;
use mdm_api::ids::{JobId, PolicyId, SdcId, VolumeId};
use mdm_api::job::JobOrder;
use mdm_api::policy::{PolicyChange, PolicyUpdate};
use mdm_api::protection::{BackupTimes, BackupsLeft};
use mdm_api::restore::{RestoreOrder, RestoredVolume};
use mdm_api::task::{Assignments, RunnerReport, SyncRequest, TaskEvent, TaskId, Work};

use super::Golden;
use super::records::text;
use crate::replicated::jobs::{RestoreMember, RestoreStage};
use crate::replicated::policies::{PlannedSet, PolicyAction};
use crate::{Command, LeaderCommand as Leader};

const VOLUME: VolumeId = VolumeId(10);
const LEFT: Option<BackupsLeft> = Some(BackupsLeft { newest_s: 1, verified_s: Some(2), is_damaged: true });

fn commands() -> [(&'static str, Command); 6] {
    let start = |order| Command::Admin(Admin::StartJob { order, sdc: None });
    let (volumes, store) = (vec!["db".into(), "wal".into()], text("nas"));
    let backup = JobOrder::BackupSet { volumes, store: store.clone(), keep: Some(3), is_new_store: true };
    let restore = RestoreOrder {
        store: store.clone(),
        backup: text("db/1"),
        name: Some(text("copy")),
        only: vec![text("db")],
        storage_pool: Some("fast".into()),
        volumes: vec![RestoredVolume {
            backup: text("db/1"),
            name: text("db"),
            volume_bytes: 4,
            data_bytes: Some(3),
            identity: None,
        }],
    };
    let update = PolicyUpdate { verifies: Some(false), skips_verification: true, ..PolicyUpdate::default() };
    let set = PlannedSet { volumes: vec![VOLUME], absent: vec![VolumeId(11)], unsynced: vec![VOLUME] };
    let action = PolicyAction::BackUpSets(vec![set]);
    let (task, event) =
        (TaskId { job: JobId(1), generation: 2, step: 0 }, TaskEvent::Labels([(text("a"), text("b"))].into()));
    [
        ("BackupSet", start(backup)),
        ("RestoreSet", start(JobOrder::RestoreSet(restore.into()))),
        (
            "Update",
            Command::Admin(Admin::ChangePolicy { policy: "p".into(), change: PolicyChange::Update(update.into()) }),
        ),
        ("BackUpSets", Command::Leader(Leader::StepPolicy { policy: PolicyId(6), version: 7, action })),
        (
            "BackupsFound",
            Command::Leader(Leader::BackupsFound { store, revision: Revision(8), volumes: vec![(VOLUME, LEFT)] }),
        ),
        ("Labels", Command::Daemon(DaemonCommand::ReportTask { sdc: SdcId(9), task, event })),
    ]
}

#[test]
fn backup_sets_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("backup_sets.txt");
    for (name, command) in commands() {
        golden.check(name, &command);
        assert_eq!(command.since(), 35, "{name}");
    }
    let stages = [RestoreStage::ReadsLabels, RestoreStage::Copies, RestoreStage::IsCopied];
    let members = stages.map(|stage| RestoreMember { set: text("7"), stage, replaced: Some(VOLUME) }).to_vec();
    golden.check("Jobs", &(BackupSet { id: text("7"), volumes: vec![text("db")] }, members));
    golden.check("BackupTimes", &BackupTimes { recorded: Revision(8), left: LEFT, ..BackupTimes::default() });
    let report = RunnerReport { synced: Some(vec![(5, true)]), ..RunnerReport::default() };
    let assignments = Assignments { syncs: vec![SyncRequest { number: 5, volume: VOLUME }], ..Assignments::default() };
    golden.check("Tasks", &(report, assignments, Work::ReadLabels { store: text("nas"), backup: text("db/1") }));
    let backup = |verification| ListedBackup { set: Some((text("7"), 2)), verification, ..ListedBackup::default() };
    let backups = [Verification::Off, Verification::Partial, Verification::Full].map(backup).to_vec();
    let page = CataloguePage::of("nas", CatalogueHead::default(), &backups, 2);
    golden.check("Queries", &(Query::Catalogue(page), Query::Backups));
    let catalogues = vec![StoreCatalogue { store: text("nas"), backups }];
    golden.check("Answers", &(QueryAnswer::CatalogueFrom(3), QueryAnswer::Backups(catalogues)));
}
