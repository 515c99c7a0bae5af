//! Policies take an application's volumes at one moment, after their hosts have synced them (I64).

use std::collections::BTreeSet;

use mdm_api::backup_set::BackupSet;
use mdm_api::catalogue::{CatalogueHead, CataloguePage, ListedBackup};
use mdm_api::command::AdminCommand as Admin;
use mdm_api::epoch::Revision;
use mdm_api::file_system::UserKind;
use mdm_api::job::{BACKUP_UNSYNCED_LABEL, JobOrder};
use mdm_api::labels::GUEST_LABEL;
use mdm_api::policy::{PolicyChange, SNAPSHOT_UNSYNCED_LABEL};

use super::*;
use crate::jobs::{protection, report_catalogue};
use crate::observed::syncs::SYNC_MS;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::jobs::site::{Site, succeed};
use crate::replicated::jobs::{Details, Job};
use crate::testing::id;

/// A policy with all volumes, which either client may back up.
fn add_policy(site: &mut Site, store: Option<&str>) {
    let store = store.map(str::to_owned);
    let settings = PolicySettings {
        every_s: DAY_S,
        keep: vec![2, 2][..2 - store.iter().len()].into(),
        store,
        ..Default::default()
    };
    let volumes = site.state().volumes().keys().map(|volume| id(volume.0)).collect();
    site.admin(Admin::AddPolicy { name: "p".to_owned(), settings, volumes, is_paused: true }).unwrap();
    site.admin(Admin::AllowJobs { sdc: id(site.clients[1].0), is_allowed: true }).unwrap();
}

fn run(site: &mut Site) {
    site.admin(Admin::ChangePolicy { policy: "p".into(), change: PolicyChange::Run }).unwrap();
}

fn tick_until(site: &mut Site, holds: impl Fn(&Site) -> bool) {
    let has_held = (0..2000).any(|_| {
        site.tick();
        holds(site)
    });
    assert!(has_held);
}

fn snapshots(site: &Site) -> impl Iterator<Item = &Volume> {
    site.state().volumes().values().filter(|volume| volume.origin.is_some() && !volume.removing)
}

/// The names of the volumes of each moment at which snapshots were taken.
fn moments(site: &Site) -> Vec<Vec<&str>> {
    let mut moments: BTreeMap<Revision, Vec<&str>> = BTreeMap::new();
    for origin in snapshots(site).filter_map(|snapshot| snapshot.origin) {
        moments.entry(origin.taken).or_default().push(&site.state().volumes()[&origin.volume].name);
    }
    moments.into_values().collect()
}

fn set_of(job: &Job) -> Option<&BackupSet> {
    if let Details::Backup(backup) = &job.details { backup.set.as_ref() } else { None }
}

/// The volumes of each set that is being backed up.
fn sets(site: &Site) -> BTreeSet<String> {
    site.state().active_jobs().filter_map(set_of).map(|set| set.volumes.join(" ")).collect()
}

/// A new leader abandons the snapshots that are incomplete.
fn abandon(site: &mut Site) {
    let taken = snapshots(site).find_map(|snapshot| snapshot.cut).unwrap();
    site.run(Command::Leader(LeaderCommand::SnapshotsAbandoned { taken })).unwrap();
}

#[test]
fn a_policy_with_64_volumes_takes_all_at_one_moment() {
    for store in [None, Some("nas")] {
        let mut site = Site::new();
        (1..64).for_each(|number| _ = site.add_volume(&format!("v{number}"), &[]));
        add_policy(&mut site, store);
        run(&mut site);
        tick_until(&mut site, |site| site.state().policy_views()[0].pending == 0);
        assert_eq!(Vec::from_iter(moments(&site).iter().map(Vec::len)), [64]);
        assert_eq!(site.codes(), [""; 0]);
    }
}

#[test]
fn a_larger_policy_keeps_each_application_and_the_other_volumes_of_each_host_together() {
    let mut site = Site::new();
    let add = |site: &mut Site, half: &str| {
        let own = ["web", "data", "pod"].map(|name| site.add_volume(&format!("{name}-{half}"), &[]));
        site.add_volume(&format!("vm-{half}"), &[(GUEST_LABEL, &format!("VM 100 ({half})"))]);
        site.report_user(UserKind::Container, "web", &own[..1]);
        site.report_user(UserKind::Service, &format!("shop/{half}"), &own[1..2]);
        site.report_user(UserKind::Pod, "default/queue", &own[2..]);
    };
    add(&mut site, "a");
    (0..100).for_each(|number| _ = site.add_volume(&format!("v{number}"), &[]));
    add(&mut site, "b");
    let wal = site.add_volume("wal", &[]);
    site.live.world.map(wal, site.clients[0]).unwrap();
    add_policy(&mut site, None);
    run(&mut site);
    tick_until(&mut site, |site| site.state().policy_views()[0].pending == 0);
    let moments = moments(&site);
    assert_eq!(Vec::from_iter(moments.iter().map(Vec::len)), [64, 46]);
    for pair in [["web-a", "web-b"], ["data-a", "data-b"], ["pod-a", "pod-b"], ["vm-a", "vm-b"], ["db", "wal"]] {
        assert!(moments.iter().any(|moment| pair.iter().all(|name| moment.contains(name))), "{pair:?}: {moments:?}");
    }
}

/// Two containers with two volumes each, and `db`.
fn site_with_applications(store: Option<&str>) -> Site {
    let mut site = Site::new();
    for name in ["a", "b"] {
        let volumes = [1, 2].map(|number| site.add_volume(&format!("{name}{number}"), &[]));
        site.report_user(UserKind::Container, name, &volumes);
    }
    add_policy(&mut site, store);
    site.answer = |_| None;
    site
}

#[test]
fn after_an_abandoned_moment_each_application_is_taken_alone() {
    for store in [None, Some("nas")] {
        let mut site = site_with_applications(store);
        run(&mut site);
        tick_until(&mut site, |site| snapshots(site).count() == 5);
        abandon(&mut site);
        site.pass(10);
        let mut moments = moments(&site);
        moments.sort();
        assert_eq!(moments, [vec!["a1", "a2"], vec!["b1", "b2"], vec!["db"]]);
        assert_eq!(sets(&site).len(), 2 * store.iter().len());
    }
}

#[test]
fn an_application_waits_for_its_last_backup_and_holds_up_no_other() {
    let mut site = site_with_applications(Some("nas"));
    site.start(JobOrder::Backup { volume: "a2".into(), store: "nas".to_owned(), keep: None, is_new_store: false });
    run(&mut site);
    site.pass(5);
    assert_eq!(sets(&site), ["b1 b2".to_owned()].into());
    site.answer = succeed;
    tick_until(&mut site, |site| sets(site).contains("a1 a2"));
}

#[test]
fn a_volume_that_no_client_can_back_up_leaves_its_set_incomplete() {
    let mut site = site_with_applications(Some("nas"));
    site.admin(Admin::AllowJobs { sdc: id(site.clients[1].0), is_allowed: false }).unwrap();
    let first = site.state().find_volume(&"a1".into()).unwrap().id;
    site.live.world.map(first, site.clients[0]).unwrap();
    run(&mut site);
    site.pass(40);
    assert_eq!((moments(&site), sets(&site)), (vec![vec!["a1", "db"]], ["a1 a2".to_owned()].into()));
    assert_eq!(site.codes(), ["policy_failed"]);
}

#[test]
fn a_stopped_container_takes_no_volume_out_of_its_set() {
    let mut site = Site::new();
    let wal = site.add_volume("wal", &[]);
    site.report_stopped("look", &[wal]);
    add_policy(&mut site, Some("nas"));
    site.answer = |_| None;
    run(&mut site);
    site.pass(5);
    assert_eq!(sets(&site), ["db wal".to_owned()].into());
}

#[test]
fn a_busy_volume_of_another_host_leaves_the_set_of_a_small_policy_incomplete() {
    let mut site = Site::new();
    site.add_volume("wal", &[]);
    add_policy(&mut site, Some("nas"));
    site.answer = |_| None;
    site.start(JobOrder::Backup { volume: "wal".into(), store: "nas".to_owned(), keep: None, is_new_store: false });
    run(&mut site);
    site.pass(5);
    assert_eq!(sets(&site), ["db wal".to_owned()].into());
}

#[test]
fn each_level_of_retention_keeps_the_same_moments_of_a_volume_that_joined_later() {
    let mut site = Site::new();
    add_policy(&mut site, None);
    for round in 0..8 {
        if round == 1 {
            site.add_volume("wal", &[("docker.policy", "p")]);
        }
        run(&mut site);
        site.pass(5);
    }
    assert_eq!(moments(&site), vec![vec!["db", "wal"]; 4]);
}

#[test]
fn a_snapshot_waits_for_the_sync_of_its_host_and_is_marked_if_that_fails_or_hangs() {
    for result in [Some(true), Some(false), None] {
        let mut site = Site::new();
        add_policy(&mut site, None);
        site.sync_result = None;
        run(&mut site);
        site.pass(SYNC_MS / 1000 / 2);
        assert_eq!((site.syncs[&site.clients[0]][0].volume, snapshots(&site).count()), (site.volume, 0));
        site.sync_result = result;
        site.pass(if result.is_some() { 2 } else { SYNC_MS / 1000 });
        let marks = Vec::from_iter(snapshots(&site).map(|own| own.labels.contains_key(SNAPSHOT_UNSYNCED_LABEL)));
        assert_eq!(marks, [result != Some(true)]);
    }
}

#[test]
fn a_backup_does_not_wait_for_a_host_that_is_down_and_says_that_it_was_not_synced() {
    let mut site = Site::new();
    add_policy(&mut site, Some("nas"));
    site.running.remove(&site.clients[0]);
    site.answer = |_| None;
    site.pass(20);
    run(&mut site);
    site.pass(5);
    assert!(site.backup_task().labels.contains_key(BACKUP_UNSYNCED_LABEL));
}

/// A client reports that the store had these backups of `db` after this revision: when each was taken, and whether it is damaged.
fn report(site: &mut Site, revision: Revision, backups: &[(u64, bool)]) {
    let system = site.state().system().unwrap().system.id;
    let listed = |(taken_s, is_damaged): &(u64, bool)| ListedBackup {
        system: system.to_string(),
        identity: Some(site.state().volumes()[&site.volume].identity(system).to_string()),
        taken_s: *taken_s,
        is_damaged: *is_damaged,
        ..ListedBackup::default()
    };
    let backups = Vec::from_iter(backups.iter().map(listed));
    let head = CatalogueHead { digest: site.now_s, count: backups.len() as u32, revision, age_ms: 0 };
    let (sdc, live) = (Some(site.clients[0]), &mut site.live);
    let mut wanted = report_catalogue(&mut live.observed, sdc, CataloguePage::of("nas", head, &[], 0), live.now);
    // One backup in each page.
    while let Some(first) = wanted {
        let page = CataloguePage::of("nas", head, &backups[..=first as usize], first);
        wanted = report_catalogue(&mut live.observed, sdc, page, live.now);
    }
    site.pass(2);
}

#[test]
fn a_volume_counts_as_backed_up_only_while_its_store_has_a_usable_backup() {
    let mut site = Site::new();
    add_policy(&mut site, Some("nas"));
    let before = site.state().revision();
    run(&mut site);
    site.pass(10);
    let backup_s = |site: &Site| protection(site.state(), None, site.now_s).first().and_then(|own| own.backup_s);
    let taken_s = backup_s(&site).unwrap();
    report(&mut site, before, &[]);
    assert_eq!(backup_s(&site), Some(taken_s), "that reading began before the backup had ended");
    for (backups, expected) in [
        (&[(7, false), (taken_s, true)][..], Some(7)),
        (&[(7, false), (taken_s, false)], Some(taken_s)),
        (&[(taken_s + 9, false)], Some(taken_s)),
        (&[], None),
    ] {
        let revision = site.state().revision();
        report(&mut site, revision, backups);
        assert_eq!((backup_s(&site), site.codes().is_empty()), (expected, expected.is_some()), "{backups:?}");
    }
    assert_eq!(site.codes(), ["backup_lost"]);
    run(&mut site);
    site.pass(10);
    assert!(backup_s(&site) > Some(taken_s) && site.codes().is_empty());
}

#[test]
fn a_clone_gets_the_policies_of_its_original_with_its_name_and_is_an_alert_if_that_is_gone() {
    let mut site = Site::new();
    add_policy(&mut site, None);
    let snapshots = vec![NewSnapshot { volume: "db".into(), name: "copy".to_owned(), labels: BTreeMap::new() }];
    site.admin(Admin::AddSnapshots { snapshots, is_clone: true, is_read_only: false }).unwrap();
    site.pass(2);
    assert_eq!(site.codes(), [""; 0]);
    site.admin(Admin::RenameVolume { volume: "db".into(), name: "spoilt".to_owned() }).unwrap();
    assert_eq!(site.codes(), ["policy_missing"]);
    site.admin(Admin::RenameVolume { volume: "copy".into(), name: "db".to_owned() }).unwrap();
    let clone = site.state().find_volume(&"db".into()).unwrap();
    assert!(site.state().find_policy(&"p".into()).unwrap().covers(clone) && site.codes().is_empty());
}
