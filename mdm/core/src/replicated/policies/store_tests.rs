//! Policies whose store has trouble, and whose volumes are restored.

use mdm_api::backup_store::{StoreCheck, StoreContents};
use mdm_api::command::AdminCommand as Admin;
use mdm_api::job::JobOrder;
use mdm_api::limits::LABELS_MAX;
use mdm_api::policy::{ATTACHED_POLICIES_LABEL, PolicyChange};
use mdm_api::task::Work;

use super::*;
use crate::jobs::report_store;
use crate::replicated::jobs::site::{Site, succeed};
use crate::testing::{GIB, id};

fn add_policy(site: &mut Site, name: &str, store: &str, volumes: &[&str]) {
    let mut settings = PolicySettings::default();
    (settings.every_s, settings.keep, settings.store) = (DAY_S, vec![1], Some(store.to_owned()));
    let volumes = volumes.iter().map(|volume| (*volume).into()).collect();
    site.admin(Admin::AddPolicy { name: name.to_owned(), settings, volumes, is_paused: true }).unwrap();
}

fn run(site: &mut Site, policy: &str) {
    site.admin(Admin::ChangePolicy { policy: policy.into(), change: PolicyChange::Run }).unwrap();
    site.pass(6);
}

fn volumes_of(site: &Site, policy: &str) -> Vec<VolumeId> {
    let policy = site.state().find_policy(&policy.into()).unwrap();
    site.state().volumes().values().filter(|volume| policy.covers(volume)).map(|volume| volume.id).collect()
}

/// Restores a backup of `db` with these labels.
fn restore(site: &mut Site, name: &str, labels: BTreeMap<String, String>) -> VolumeId {
    site.admin(Admin::AllowJobs { sdc: id(site.clients[0].0), is_allowed: true }).unwrap();
    let (store, backup, storage_pool) = ("nas".to_owned(), "db/1".to_owned(), Some("fast".into()));
    site.answer = succeed;
    site.start(JobOrder::Restore { name: name.to_owned(), storage_pool, store, backup, volume_bytes: GIB, labels });
    site.pass(8);
    site.state().find_volume(&name.into()).unwrap().id
}

fn rename(site: &mut Site, volume: &str, name: &str) {
    site.admin(Admin::RenameVolume { volume: volume.into(), name: name.to_owned() }).unwrap();
}

#[test]
fn a_store_that_hangs_holds_up_only_its_own_backups() {
    let mut site = Site::new();
    restore(&mut site, "web", BTreeMap::new());
    add_policy(&mut site, "local", "nas", &["db", "web"]);
    add_policy(&mut site, "remote", "offsite", &["db"]);
    site.answer = |work| succeed(work).filter(|_| !matches!(work, Work::Backup(task) if task.store == "nas"));
    run(&mut site, "local");
    run(&mut site, "remote");
    site.pass(70);
    assert_eq!(Vec::from_iter(site.state().policy_views().iter().map(|view| view.pending)), [2, 0]);
    assert!(site.state().volumes()[&site.volume].extra.backups.contains_key("offsite"));
}

#[test]
fn only_the_last_backups_of_a_run_free_space() {
    let mut site = Site::new();
    for name in ["web", "log"] {
        restore(&mut site, name, BTreeMap::new());
    }
    add_policy(&mut site, "p", "nas", &["db", "web", "log"]);
    site.answer = |work| succeed(work).filter(|_| matches!(work, Work::Backup(task) if task.extra.leaves_cleanup));
    run(&mut site, "p");
    site.pass(10);
    let waiting = Vec::from_iter(site.state().active_jobs().map(|job| job.volume_name.as_str()));
    assert!(waiting.contains(&"log") && !waiting.contains(&"db"), "{waiting:?}");
}

#[test]
fn a_restored_volume_gets_the_policies_of_its_original_with_its_name() {
    for is_of_old_release in [false, true] {
        let mut site = Site::new();
        add_policy(&mut site, "nightly", "nas", &["db"]);
        site.answer = |_| None;
        run(&mut site, "nightly");
        let mut labels = site.backup_task().labels.clone();
        labels.retain(|key, _| !is_of_old_release || key != ATTACHED_POLICIES_LABEL);
        let restored = restore(&mut site, "db2", labels);
        assert_eq!(volumes_of(&site, "nightly"), [site.volume]);
        assert_eq!(site.codes(), [""; 0], "it may only be there to give a file back");
        rename(&mut site, "db", "spoilt");
        assert_eq!(site.codes(), ["policy_missing"]);
        rename(&mut site, "db2", "db");
        assert_eq!(volumes_of(&site, "nightly"), [site.volume, restored]);
        assert!(site.state().volumes()[&restored].labels.is_empty() && site.codes().is_empty());
    }
}

#[test]
fn a_volume_that_is_restored_to_a_system_without_its_policy_is_an_alert_until_that_is_added() {
    let mut site = Site::new();
    rename(&mut site, "db", "other");
    let restored = restore(&mut site, "db", [(ATTACHED_POLICIES_LABEL.to_owned(), "nightly".to_owned())].into());
    assert_eq!(site.codes(), ["policy_missing"]);
    add_policy(&mut site, "nightly", "nas", &[]);
    assert_eq!((volumes_of(&site, "nightly"), site.codes()), (vec![restored], vec![]));
}

#[test]
fn a_volume_with_all_the_labels_that_it_may_have_gets_backups_and_locked_snapshots() {
    let mut site = Site::new();
    let mut label = |key| site.admin(Admin::LabelVolume { volume: "db".into(), key, value: "v".to_owned() });
    assert!((0..LABELS_MAX).all(|number| label(number.to_string()).is_ok()) && label("more".to_owned()).is_err());
    add_policy(&mut site, "p", "nas", &["db"]);
    run(&mut site, "p");
    assert!(site.codes().is_empty() && site.state().volumes()[&site.volume].extra.backups.contains_key("nas"));
    site.snapshot(site.volume, &[(mdm_api::model::LOCK_LABEL, "+60")]).unwrap();
}

#[test]
fn the_trouble_of_a_store_is_an_alert_while_any_client_reports_it() {
    let mut site = Site::new();
    let report = |site: &mut Site, client: usize, check: &StoreCheck| {
        let (sdc, live) = (site.clients[client], &mut site.live);
        report_store(&live.world.state, &mut live.observed, sdc, ("nas".to_owned(), check.clone()), live.now)
    };
    let (mut troubled, mut empty, mut contents) =
        (StoreCheck::default(), StoreCheck::default(), StoreContents::default());
    (contents.damaged_count, contents.damaged, contents.cleanup_problem) =
        (1, vec!["db/1".to_owned()], Some("why".to_owned()));
    (troubled.problem, troubled.is_full, troubled.contents) = (Some("why".to_owned()), true, Some(contents));
    empty.is_empty = true;
    assert!(!report(&mut site, 0, &empty), "it was never used");
    report(&mut site, 1, &troubled);
    let mut codes = site.codes();
    codes.sort();
    assert_eq!(codes, ["backup_cleanup_blocked", "backup_store_full", "backup_store_unreachable", "backups_damaged"]);
    add_policy(&mut site, "p", "nas", &["db"]);
    run(&mut site, "p");
    assert!(report(&mut site, 0, &empty));
    site.pass(30);
    assert_eq!(site.codes(), [""; 0], "nobody repeats it");
}
