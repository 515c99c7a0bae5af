//! The rules of jobs. The simulator checks their data, under faults.

use mdm_api::command::{AdminCommand as Admin, CommandAnswer};
use mdm_api::control::PeerRole;
use mdm_api::error::ErrorCode;
use mdm_api::ids::VolumeId;
use mdm_api::job::{BACKUP_STORE_LABEL, BACKUP_UNFINISHED_LABEL, JobOrder, JobState, OLD_MOVE_LABEL, RESTORING_LABEL};
use mdm_api::layout::LayoutKind;
use mdm_api::model::{AccessMode, KEY_LABEL, Limits, MOVE_LABEL};
use mdm_api::task::{TaskEvent, Work};

use super::FAILED_KEPT_S;
use super::site::{Site, succeed};
use crate::answers::admit::by_servers;
use crate::testing::{GIB, code, id};

fn backup() -> JobOrder {
    JobOrder::Backup { volume: "db".into(), store: "nas".to_owned(), keep: None, is_new_store: false }
}

fn moving() -> JobOrder {
    JobOrder::Move { volume: "db".into(), storage_pool: "fast".into() }
}

fn restore() -> JobOrder {
    let [name, store, backup] = ["copy", "nas", "db/1"].map(str::to_owned);
    JobOrder::Restore {
        name,
        storage_pool: Some("fast".into()),
        store,
        backup,
        volume_bytes: GIB,
        labels: Default::default(),
    }
}

fn allow(site: &mut Site, client: usize, is_allowed: bool) {
    site.admin(Admin::AllowJobs { sdc: id(site.clients[client].0), is_allowed }).unwrap();
}

/// A volume in the pool `fast`, as `scli` 0.2.0 creates it, and mapped to the first client.
fn add_old_volume(site: &mut Site, name: &str, labels: &[(&str, &str)]) -> VolumeId {
    let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let add = Admin::AddVolume { name: name.to_owned(), storage_pool: Some("fast".into()), size_bytes: GIB, labels };
    let Ok(CommandAnswer::Volume { id, .. }) = site.admin(add) else { panic!("refused") };
    site.live.world.map(id, site.clients[0]).unwrap();
    id
}

#[test]
fn a_conversion_is_refused_if_it_changes_nothing_or_would_make_a_thick_volume_local() {
    let mut site = Site::new();
    let convert = |layout| JobOrder::Convert { volume: "db".into(), storage_pool: None, layout };
    let start = |layout| Admin::StartJob { order: convert(layout), sdc: None };
    assert_eq!(code(site.admin(start(LayoutKind::Striped))), ErrorCode::WrongState);
    site.admin(Admin::SetThick { volume: "db".into(), is_thick: true }).unwrap();
    assert!(site.admin(start(LayoutKind::Local)).unwrap_err().message.contains("thick"));
    site.admin(Admin::SetThick { volume: "db".into(), is_thick: false }).unwrap();
    let job = site.start(convert(LayoutKind::Local));
    assert_eq!(site.start(convert(LayoutKind::Local)), job, "a repeated order gets the running job");
    assert!(site.admin(Admin::SetThick { volume: "db".into(), is_thick: true }).is_err());
}

#[test]
fn a_volume_does_not_become_local_under_a_client_of_0_5_0() {
    let mut site = Site::new();
    let order = JobOrder::Convert { volume: "db".into(), storage_pool: None, layout: LayoutKind::Local };
    for (version, is_allowed) in [("0.5.0", false), ("0.6.0", true)] {
        let live = &mut site.live;
        live.observed.versions.note(&live.world.state, live.now, PeerRole::Sdc(site.clients[0]), version.to_owned());
        let start = Admin::StartJob { order: order.clone(), sdc: None };
        assert_eq!(by_servers(&live.world.state, &live.observed, start).is_ok(), is_allowed);
    }
}

#[test]
fn only_a_client_that_a_user_has_allowed_runs_a_job() {
    let mut site = Site::new();
    site.running.remove(&site.clients[0]);
    site.pass(16);
    let job = site.start(backup());
    site.pass(62);
    assert_eq!((site.job(job).state, site.job(job).runner), (JobState::Waiting, None));
    assert_eq!(site.codes(), ["job_stalled"]);
    site.answer = |_| None;
    allow(&mut site, 1, true);
    site.pass(3);
    assert_eq!((site.job(job).runner, site.codes()), (Some(site.clients[1]), vec![]));
    allow(&mut site, 1, false);
    site.pass(3);
    assert!(site.state().mappings().values().all(|mapping| mapping.sdc != site.clients[1]), "it can read no more");
}

#[test]
fn a_replaced_runner_is_fenced_and_its_events_change_nothing() {
    let mut site = Site::new();
    allow(&mut site, 0, true);
    site.answer = |_| None;
    let job = site.start(restore());
    site.pass(3);
    let (old, task) = site.tasks[0].clone();
    site.report(old, task.id, TaskEvent::Progress { position: 1 << 20 });
    allow(&mut site, 1, true);
    site.running.remove(&old);
    site.pass(20);
    assert!(matches!(site.tasks[0].1.work, Some(Work::Restore { position: 0x10_0000, .. })), "{:?}", site.tasks);
    assert!(site.state().mappings().values().all(|mapping| mapping.job.is_none() || mapping.sdc != old));
    for task in [task.id, site.tasks[0].1.id] {
        site.report(old, task, TaskEvent::Copied);
    }
    assert_eq!(site.job(job).state, JobState::Running);
    site.answer = succeed;
    site.pass(3);
    assert_eq!((site.job(job).state, site.names()), (JobState::Done, vec!["copy", "db"]));
}

#[test]
fn a_job_that_is_interrupted_again_and_again_fails_with_an_alert() {
    let mut site = Site::new();
    site.answer = |_| Some(TaskEvent::Interrupted { reason: "it crashed".to_owned() });
    let job = site.start(moving());
    site.pass(40);
    assert!(site.job(job).detail.ends_with("the last time, it crashed"), "{:?}", site.job(job));
    assert_eq!((site.codes(), site.names()), (vec!["job_failed".to_owned()], vec!["db"]));
    site.snapshot(site.volume, &[]).unwrap();
    site.admin(Admin::CancelJob { job: "db".into() }).unwrap();
    assert_eq!(site.codes(), [""; 0]);
}

#[test]
fn a_failed_backup_keeps_its_snapshot_for_a_day() {
    let mut site = Site::new();
    site.answer = |_| Some(TaskEvent::Failed { reason: "no space".to_owned(), is_resumable: true });
    for _ in 0..2 {
        site.start(backup());
        site.pass(5);
        assert_eq!((site.codes(), site.names()), (vec!["job_failed".to_owned()], vec!["db", "db-1"]));
    }
    site.now_s += FAILED_KEPT_S;
    site.pass(3);
    assert_eq!((site.codes(), site.names()), (vec![], vec!["db"]));
}

#[test]
fn a_continued_backup_says_that_it_lacks_later_writes() {
    let mut site = Site::new();
    site.answer = |_| Some(TaskEvent::Failed { reason: "no space".to_owned(), is_resumable: true });
    let first = site.start(backup());
    site.pass(5);
    site.answer = super::site::succeed;
    let second = site.start(backup());
    site.pass(5);
    assert!(site.job(first).notes.is_empty() && site.job(second).backup.is_some());
    assert!(site.job(second).notes[0].starts_with("continued the backup of 2023-11-14T23:00:00Z: later writes"));
}

#[test]
fn a_backup_of_an_encrypted_volume_runs_where_its_key_is() {
    let mut site = Site::new();
    site.answer = |_| None;
    site.admin(Admin::LabelVolume { volume: "db".into(), key: KEY_LABEL.to_owned(), value: "main".to_owned() })
        .unwrap();
    site.admin(Admin::StartJob { order: backup(), sdc: Some(id(site.clients[1].0)) }).unwrap();
    site.pass(5);
    assert_eq!(Vec::from_iter(site.tasks.iter().map(|(sdc, _)| *sdc)), [site.clients[1]]);
}

#[test]
fn a_backup_needs_no_data_of_a_cancelled_one() {
    let mut site = Site::new();
    site.answer = |_| None;
    for _ in 0..2 {
        site.start(backup());
        site.pass(5);
        let task = site.backup_task();
        assert_eq!(task.unfinished, [task.snapshot.id]);
        site.admin(Admin::CancelJob { job: "db".into() }).unwrap();
        site.pass(5);
    }
}

#[test]
fn a_backup_keeps_the_labels_of_a_volume_that_goes_to_the_trash() {
    let mut site = Site::new();
    site.answer = |_| None;
    site.admin(Admin::LabelVolume { volume: "db".into(), key: "docker.name".to_owned(), value: "db".to_owned() })
        .unwrap();
    site.admin(Admin::UnmapVolume { volume: "db".into(), sdc: None }).unwrap();
    site.pass(5);
    site.admin(Admin::StartJob { order: backup(), sdc: Some(id(site.clients[0].0)) }).unwrap();
    site.admin(Admin::Trash(mdm_api::trash::TrashCommand::Put { volume: "db".into() })).unwrap();
    site.pass(5);
    assert_eq!(site.backup_task().labels["docker.name"], "db");
}

#[test]
fn a_volume_that_is_moved_refuses_changes_and_names_the_job() {
    let mut site = Site::new();
    let job = site.start(moving());
    assert_eq!(site.start(moving()), job, "a repeated command follows the same job");
    site.pass(8);
    assert!(site.snapshot(site.volume, &[]).unwrap_err().contains(&format!("scli job cancel {job}")));
    let temporary = site.names()[1].to_owned();
    for command in [
        Admin::ResizeVolume { volume: "db".into(), size_bytes: 2 * GIB },
        Admin::RemoveVolume { volume: temporary.as_str().into(), only_snapshot: false },
        Admin::StartJob { order: backup(), sdc: None },
    ] {
        assert_eq!(code(site.admin(command)), ErrorCode::Busy);
    }
    site.admin(Admin::CancelJob { job: id(job.0) }).unwrap();
    site.snapshot(site.volume, &[]).unwrap();
    site.pass(3);
    assert_eq!((site.job(job).state, site.names().len()), (JobState::Cancelled, 2));
}

#[test]
fn a_switch_is_refused_if_the_volume_was_opened_again() {
    let mut site = Site::new();
    let (job, pool) = (site.start(moving()), site.state().volumes()[&site.volume].pool);
    let generation = |site: &Site| site.state().mappings_of(site.volume).next().unwrap().generation;
    for is_reopened in [true, false] {
        site.pass(10);
        let ((sdc, task), paused) = (site.tasks[0].clone(), generation(&site));
        assert!(matches!(task.work, Some(Work::Switch(_))), "{task:?}");
        if is_reopened {
            let open = mdm_api::command::DaemonCommand::OpenMapping { volume: site.volume, sdc, opener: 7 };
            site.live.world.daemon(open).unwrap();
            site.live.pass(1000);
        }
        site.report(sdc, task.id, TaskEvent::Switch(vec![(site.volume, paused)]));
        assert_eq!(site.state().volumes()[&site.volume].pool == pool, is_reopened);
    }
    site.pass(3);
    assert_eq!((site.job(job).state, site.names()), (JobState::Done, vec!["db"]));
}

#[test]
fn a_move_that_release_0_2_0_left_is_an_alert_until_it_is_repeated_or_cancelled() {
    for is_repeated in [true, false] {
        let mut site = Site::new();
        let (moved, vtree) = (site.volume.to_string(), site.state().volumes()[&site.volume].vtree.to_string());
        let source = site.snapshot(site.volume, &[(OLD_MOVE_LABEL, &moved)]).unwrap();
        let copy = add_old_volume(&mut site, "moving-old", &[(OLD_MOVE_LABEL, &moved), (MOVE_LABEL, &vtree)]);
        site.now_s += 600;
        assert!(site.alerts()[0].remedy.contains("scli job cancel db"), "{:?}", site.alerts());
        if is_repeated {
            let job = site.start(moving());
            assert_eq!(site.job(job).volume_count, 1);
        } else {
            site.admin(Admin::CancelJob { job: "db".into() }).unwrap();
        }
        site.pass(5);
        assert!([source, copy].iter().all(|left| site.state().volumes().get(left).is_none_or(|own| own.removing)));
        assert_eq!(site.codes(), [""; 0]);
    }
}

#[test]
fn a_backup_and_a_restore_that_release_0_2_0_left_are_continued() {
    let mut site = Site::new();
    let of = site.volume.to_string();
    let labels = [(BACKUP_STORE_LABEL, "nas"), (BACKUP_UNFINISHED_LABEL, "yes"), ("backup.of", &of)];
    let snapshot = site.snapshot(site.volume, &labels).unwrap();
    let restored = add_old_volume(&mut site, "restoring-0123", &[(RESTORING_LABEL, "db/1")]);
    let (volume, sdc, limits) = (id(snapshot.0), id(site.clients[0].0), Limits::default());
    site.admin(Admin::MapVolume { volume, sdc, access: AccessMode::ReadOnly, limits, allow_multiple: true }).unwrap();
    site.admin(Admin::StartJob { order: restore(), sdc: Some(id(site.clients[0].0)) }).unwrap();
    site.start(backup());
    site.pass(8);
    let volumes = site.state().volumes();
    assert!(!volumes[&snapshot].labels.contains_key(BACKUP_UNFINISHED_LABEL) && volumes[&restored].labels.is_empty());
    assert_eq!((site.names(), site.state().mappings().len()), (vec!["copy", "db", "db-1"], 1));
}
