//! Quotas, and what belongs to a project. `mdm/node/tests` tries every verb from another project.

use std::collections::BTreeMap;

use mdm_api::audit::{AuditFilter, By};
use mdm_api::command::{AdminCommand as Admin, CommandResult, NewSnapshot};
use mdm_api::error::ErrorCode;
use mdm_api::job::{JobOrder, RESTORING_LABEL};
use mdm_api::layout::LayoutKind;
use mdm_api::model::{AccessMode, DOCKER_NAME_LABEL, LOCK_LABEL, MOVE_LABEL, UserRole};
use mdm_api::policy::POLICY_SNAPSHOT_LABEL;
use mdm_api::project::Amount;

use super::{DEPARTURES_MAX, check_query};
use crate::Command;
use crate::answers::projects::volumes_since;
use crate::replicated::jobs::site::Site;
use crate::testing::{GIB, code};

/// The volume `db`, of 1 GiB, is in the project `web`.
fn site(bytes: u64, volumes: u64) -> Site {
    let mut site = Site::new();
    site.admin(Admin::AddProject { name: "web".to_owned(), quota: Amount { bytes, volumes } }).unwrap();
    site.admin(set_project("db", Some("web"))).unwrap();
    site
}

fn set_project(volume: &str, project: Option<&str>) -> Admin {
    Admin::SetVolumeProject { volume: volume.into(), project: project.map(Into::into) }
}

fn ask(site: &mut Site, command: Admin) -> CommandResult {
    let by = By { account: "tenant".to_owned(), address: String::new() };
    let result = site.live.world.run_in(Some("web"), Command::Admin(command), Some(by));
    site.pass(1);
    result
}

fn add(name: &str, size_bytes: u64) -> Admin {
    Admin::AddVolume { name: name.to_owned(), storage_pool: Some("fast".into()), size_bytes, labels: BTreeMap::new() }
}

fn copy(of: &str, name: &str, is_clone: bool) -> Admin {
    let snapshots = vec![NewSnapshot { volume: of.into(), name: name.to_owned(), labels: BTreeMap::new() }];
    Admin::AddSnapshots { snapshots, is_clone, is_read_only: false }
}

fn used(site: &Site) -> (u64, u64) {
    let Amount { bytes, volumes } = site.state().project_views()[0].used;
    (bytes / GIB, volumes)
}

#[test]
fn no_command_takes_a_project_above_its_quota() {
    let mut site = site(4 * GIB, 0);
    ask(&mut site, add("logs", GIB)).unwrap();
    ask(&mut site, Admin::ResizeVolume { volume: "logs".into(), size_bytes: GIB }).unwrap();
    ask(&mut site, copy("logs", "before", false)).unwrap();
    ask(&mut site, copy("db", "test", true)).unwrap();
    let restore = |keep: Option<&str>| Admin::RestoreVolume {
        volume: None,
        snapshot: "before".into(),
        keep: keep.map(str::to_owned),
    };
    let grow = Admin::ResizeVolume { volume: "db".into(), size_bytes: GIB + 1 };
    for command in
        [add("more", 1), add("more", u64::MAX), grow, copy("db", "", false), copy("db", "", true), restore(Some(""))]
    {
        assert_eq!(code(ask(&mut site, command.clone())), ErrorCode::VolumeTooLarge, "{command:?}");
    }
    ask(&mut site, restore(None)).unwrap();
    assert_eq!(used(&site), (4, 4));
    site.admin(Admin::SetProjectQuota { project: "web".into(), bytes: Some(0), volumes: Some(2) }).unwrap();
    assert_eq!(code(ask(&mut site, add("more", GIB))), ErrorCode::TooMany);
    ask(&mut site, Admin::ResizeVolume { volume: "db".into(), size_bytes: 2 * GIB }).unwrap();
    ask(&mut site, Admin::RemoveVolume { volume: "test".into(), only_snapshot: false }).unwrap();
    assert_eq!(used(&site), (4, 3));
}

#[test]
fn the_snapshot_of_a_policy_counts_only_if_it_is_made_writable() {
    let mut site = site(GIB, 0);
    site.snapshot(site.volume, &[(POLICY_SNAPSHOT_LABEL, "0000000000000001/1")]).unwrap();
    assert_eq!(used(&site), (1, 1));
    let open = Admin::SetAccessLimit { volume: "db-1".into(), access: AccessMode::ReadWrite };
    assert_eq!(code(ask(&mut site, open)), ErrorCode::VolumeTooLarge);
    let lock = Admin::LabelVolume { volume: "db-1".into(), key: LOCK_LABEL.to_owned(), value: "+86400".to_owned() };
    assert_eq!(code(ask(&mut site, lock)), ErrorCode::PermissionDenied);
}

#[test]
fn the_snapshot_of_a_policy_counts_once_its_volume_is_removed() {
    let mut site = site(GIB, 0);
    site.snapshot(site.volume, &[(POLICY_SNAPSHOT_LABEL, "0000000000000001/1")]).unwrap();
    ask(&mut site, Admin::UnmapVolume { volume: "db".into(), sdc: None }).unwrap();
    ask(&mut site, Admin::RemoveVolume { volume: "db".into(), only_snapshot: false }).unwrap();
    assert_eq!(used(&site), (1, 1));
    assert_eq!(code(ask(&mut site, add("new", GIB))), ErrorCode::VolumeTooLarge);
    ask(&mut site, Admin::RemoveVolume { volume: "db-1".into(), only_snapshot: false }).unwrap();
    ask(&mut site, add("new", GIB)).unwrap();
}

#[test]
fn a_project_gets_no_second_volume_with_a_name_in_docker() {
    let mut site = site(0, 0);
    site.admin(add("other", GIB)).unwrap();
    for volume in ["db", "other"] {
        site.admin(Admin::LabelVolume {
            volume: volume.into(),
            key: DOCKER_NAME_LABEL.to_owned(),
            value: "db".to_owned(),
        })
        .unwrap();
    }
    assert_eq!(code(site.admin(set_project("other", Some("web")))), ErrorCode::NameInUse);
}

#[test]
fn a_project_cannot_set_the_labels_of_jobs_and_policies() {
    let mut site = site(0, 0);
    for key in [MOVE_LABEL, RESTORING_LABEL, POLICY_SNAPSHOT_LABEL] {
        let labels = BTreeMap::from([(key.to_owned(), "x".to_owned())]);
        let snapshots = vec![NewSnapshot { volume: "db".into(), name: String::new(), labels: labels.clone() }];
        for command in [
            Admin::LabelVolume { volume: "db".into(), key: key.to_owned(), value: String::new() },
            Admin::AddVolume { name: "new".to_owned(), storage_pool: Some("fast".into()), size_bytes: GIB, labels },
            Admin::AddSnapshots { snapshots, is_clone: true, is_read_only: false },
        ] {
            assert_eq!(code(ask(&mut site, command)), ErrorCode::PermissionDenied, "{key}");
        }
    }
}

#[test]
fn a_volume_that_has_left_while_a_command_was_under_way_is_neither_changed_nor_named() {
    let mut site = site(0, 0);
    site.admin(set_project("db", None)).unwrap();
    let rename = Admin::RenameVolume { volume: site.volume.to_string().as_str().into(), name: "mine".to_owned() };
    assert_eq!(code(ask(&mut site, rename)), ErrorCode::VolumeNotFound);
    assert_eq!((site.names(), &site.state().last_audited().unwrap().objects), (vec!["db"], &vec![]));
}

#[test]
fn a_restored_backup_returns_to_its_project() {
    let mut site = site(0, 0);
    site.admin(Admin::AllowJobs { sdc: site.clients[0].to_string().as_str().into(), is_allowed: true }).unwrap();
    let succeed = std::mem::replace(&mut site.answer, |_| None);
    site.start(JobOrder::Backup { volume: "db".into(), store: "nas".to_owned(), keep: None, is_new_store: false });
    site.pass(5);
    let labels = site.backup_task().labels.clone();
    site.answer = succeed;
    let [name, store, backup] = ["copy", "nas", "db/1"].map(str::to_owned);
    site.start(JobOrder::Restore { name, storage_pool: Some("fast".into()), store, backup, volume_bytes: GIB, labels });
    site.pass(10);
    let restored = site.state().find_volume(&"copy".into()).unwrap();
    assert_eq!((restored.project.as_deref(), restored.labels.len()), (Some("web"), 0));
    assert_eq!(
        (site.names(), used(&site)),
        (vec!["copy", "db", "db-1"], (2, 2)),
        "the backup's snapshot does not count"
    );
    let snapshots = vec![NewSnapshot { volume: "db-1".into(), name: String::new(), labels: BTreeMap::new() }];
    ask(&mut site, Admin::AddSnapshots { snapshots, is_clone: false, is_read_only: true }).unwrap();
    assert_eq!(used(&site), (3, 3), "a snapshot that inherits its labels does");
}

#[test]
fn a_project_converts_its_volumes_within_their_pool_and_cancels_only_such_jobs() {
    let mut site = site(GIB, 1);
    site.answer = |_| None;
    let sdc = Some(site.clients[0].to_string().as_str().into());
    let start = |order| Admin::StartJob { order, sdc: sdc.clone() };
    let convert = |pool: Option<&str>| {
        start(JobOrder::Convert { volume: "db".into(), storage_pool: pool.map(Into::into), layout: LayoutKind::Local })
    };
    let cancel_last = |site: &mut Site| {
        let job = site.state().jobs.keys().last().unwrap().to_string().as_str().into();
        ask(site, Admin::CancelJob { job })
    };
    assert_eq!(code(ask(&mut site, convert(Some("fast")))), ErrorCode::PermissionDenied);
    ask(&mut site, convert(None)).unwrap();
    let follow = mdm_api::command::Query::Job(*site.state().jobs.keys().last().unwrap());
    assert_eq!(["web", "other"].map(|name| check_query(site.state(), name, &follow).is_ok()), [true, false]);
    ask(&mut site, Admin::CancelJob { job: "db".into() }).unwrap();
    cancel_last(&mut site).unwrap();
    site.pass(10);
    assert_eq!(code(ask(&mut site, Admin::CancelJob { job: "db".into() })), ErrorCode::NotFound);
    let backup = JobOrder::Backup { volume: "db".into(), store: "nas".to_owned(), keep: None, is_new_store: false };
    site.admin(start(backup)).unwrap();
    assert_eq!(code(cancel_last(&mut site)), ErrorCode::PermissionDenied);
    assert_eq!(code(ask(&mut site, Admin::CancelJob { job: "db".into() })), ErrorCode::PermissionDenied);
}

#[test]
fn a_project_goes_only_when_it_is_empty_and_its_successor_inherits_nothing() {
    let mut site = site(0, 0);
    let user = |role| Admin::AddProjectUser {
        name: "u".to_owned(),
        role,
        password_hash: "$argon2id$".to_owned(),
        project: "web".into(),
    };
    for role in [UserRole::Administrator, UserRole::Security, UserRole::SuperUser] {
        assert_eq!(code(site.admin(user(role))), ErrorCode::InvalidArgument);
    }
    let limit_admin = Admin::SetUserProject { user: "admin".into(), project: Some("web".into()) };
    assert_eq!(code(site.admin(limit_admin)), ErrorCode::InvalidArgument);
    site.admin(user(UserRole::Configure)).unwrap();
    ask(&mut site, copy("db", "before", false)).unwrap();
    let remove = || Admin::RemoveProject { project: "web".into() };
    for step in [set_project("db", None), Admin::RemoveUser { user: "u".into() }] {
        assert_eq!(code(site.admin(remove())), ErrorCode::WrongState);
        site.admin(step).unwrap();
    }
    site.admin(remove()).unwrap();
    let lines = site.state().audit(&AuditFilter::default(), 0);
    assert!(!lines.is_empty() && lines.iter().all(|line| line.project.is_none()));
}

#[test]
fn a_caller_that_has_missed_too_many_departures_gets_the_whole_list() {
    let mut site = site(0, 0);
    let start = site.state().revision();
    for round in 0..=DEPARTURES_MAX {
        assert!(volumes_since(site.state(), "web", start).is_some_and(|(_, removed)| removed.is_empty()), "{round}");
        site.admin(set_project("db", None)).unwrap();
        site.admin(set_project("db", Some("web"))).unwrap();
    }
    assert_eq!(volumes_since(site.state(), "web", start), None);
}
