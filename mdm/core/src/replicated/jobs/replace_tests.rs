//! A replacement gives all volumes of a set their restored data in one step, or none (I65).

use std::collections::BTreeMap;

use mdm_api::command::AdminCommand as Admin;
use mdm_api::error::ErrorCode;
use mdm_api::file_system::UserKind;
use mdm_api::ids::{VolumeId, VtreeId};
use mdm_api::job::{JobOrder, JobState};
use mdm_api::model::{CSI_NAME_LABEL, DOCKER_NAME_LABEL, KEY_LABEL};
use mdm_api::policy::PolicySettings;
use mdm_api::restore::{RestoreOrder, RestoredVolume};
use mdm_api::task::{TaskEvent, Work};
use mdm_api::trash::TrashCommand;

use super::site::{Site, succeed};
use crate::answers::admit::restores;
use crate::observed::room::room;
use crate::observed::survey::Survey;
use crate::testing::{GIB, code, id};

fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn order(names: &[&str], data_bytes: u64) -> JobOrder {
    let volume = |name: &&str| RestoredVolume {
        backup: format!("{name}/1"),
        name: (*name).to_owned(),
        volume_bytes: 2 << 20,
        data_bytes: Some(data_bytes),
        identity: None,
    };
    let (store, volumes) = ("nas".to_owned(), names.iter().map(volume).collect());
    JobOrder::RestoreSet(Box::new(RestoreOrder { store, volumes, ..RestoreOrder::default() }))
}

/// The unmapped volumes `data` and `wal`, and a client that may run jobs.
fn site() -> (Site, [VolumeId; 2]) {
    let mut site = Site::new();
    let own = [(DOCKER_NAME_LABEL, "shop_data"), (CSI_NAME_LABEL, "pvc"), ("docker.state", "making"), ("tier", "gold")];
    let volumes = [site.add_volume("data", &own), site.add_volume("wal", &[(KEY_LABEL, "main")])];
    site.admin(Admin::AllowJobs { sdc: id(site.clients[1].0), is_allowed: true }).unwrap();
    (site, volumes)
}

fn trees(site: &Site, volumes: [VolumeId; 2]) -> [VtreeId; 2] {
    volumes.map(|volume| site.state().volumes()[&volume].vtree)
}

fn states(site: &Site) -> Vec<JobState> {
    site.state().jobs.keys().map(|job| site.job(*job).state).collect()
}

/// Copies every volume but `wal`.
fn all_but_wal(work: &Work) -> Option<TaskEvent> {
    succeed(work).filter(|_| !matches!(work, Work::Restore { backup, .. } if backup == "wal/1"))
}

#[test]
fn the_volumes_keep_their_ids_and_names_and_their_old_data_goes_to_the_trash_when_the_last_is_copied() {
    let (mut site, volumes) = site();
    let before = trees(&site, volumes);
    site.answer = |work| match work {
        Work::ReadLabels { backup, .. } if backup == "data/1" => {
            Some(TaskEvent::Labels(labels(&[(DOCKER_NAME_LABEL, "old"), ("docker.fstype", "xfs"), ("tier", "tin")])))
        }
        _ => all_but_wal(work),
    };
    let first = site.start(order(&["data", "wal"], 0));
    site.pass(10);
    assert_eq!((trees(&site, volumes), states(&site)), (before, vec![JobState::Running; 2]));
    assert_eq!(site.start(order(&["data", "wal"], 0)), first, "a repeated command follows the same jobs");
    site.answer = succeed;
    site.pass(10);
    assert_eq!((states(&site), site.codes()), (vec![JobState::Done; 2], vec![]));
    let trash = Vec::from_iter(site.state().volumes.trash());
    assert_eq!(
        Vec::from_iter(trash.iter().map(|(old, was)| (&*was.name, old.vtree))),
        [("data", before[0]), ("wal", before[1])]
    );
    assert_eq!(Vec::from_iter(trash.iter().map(|(old, _)| old.key_root())), volumes, "the old data keeps its keys");
    let [data, wal] = volumes.map(|volume| &site.state().volumes()[&volume]);
    assert_eq!((&*data.name, data.size_bytes, data.key_root()), ("data", 2 << 20, trash[0].0.id));
    let expected =
        [(DOCKER_NAME_LABEL, "shop_data"), (CSI_NAME_LABEL, "pvc"), ("docker.fstype", "xfs"), ("tier", "gold")];
    assert_eq!((&data.labels, &wal.labels), (&labels(&expected), &labels(&[(KEY_LABEL, "main")])));
    let restore = TrashCommand::Restore { volume: "data".into(), name: Some("before".to_owned()), as_thin: false };
    site.admin(Admin::Trash(restore)).unwrap();
}

#[test]
fn a_failure_or_a_cancellation_of_one_restore_ends_all_and_changes_no_volume() {
    for is_cancelled in [false, true] {
        let (mut site, volumes) = site();
        let before = trees(&site, volumes);
        site.answer = all_but_wal;
        let first = site.start(order(&["data", "wal"], 0));
        site.pass(10);
        if is_cancelled {
            site.admin(Admin::CancelJob { job: id(first.0) }).unwrap();
        }
        site.answer = |_| Some(TaskEvent::Failed { reason: "damaged".to_owned(), is_resumable: false });
        site.pass(10);
        let state = if is_cancelled { JobState::Cancelled } else { JobState::Failed };
        assert_eq!(
            (trees(&site, volumes), states(&site), site.names()),
            (before, vec![state; 2], vec!["data", "db", "wal"])
        );
        site.admin(Admin::CancelJob { job: id(first.0) }).unwrap();
        assert_eq!(site.codes(), [""; 0]);
    }
}

#[test]
fn a_volume_that_is_in_use_again_at_the_end_fails_the_restore_and_a_repetition_keeps_what_was_copied() {
    let (mut site, volumes) = site();
    let before = trees(&site, volumes);
    site.answer = all_but_wal;
    site.start(order(&["data", "wal"], 0));
    site.pass(10);
    site.live.world.map(volumes[0], site.clients[0]).unwrap();
    site.answer = succeed;
    site.pass(10);
    assert_eq!((trees(&site, volumes), states(&site)), (before, vec![JobState::Failed; 2]));
    let copied = Vec::from_iter(site.state().jobs.values().map(|job| site.state().volumes()[&job.volume].vtree));
    site.admin(Admin::UnmapVolume { volume: "data".into(), sdc: None }).unwrap();
    site.pass(2);
    site.start(order(&["data", "wal"], 0));
    site.pass(10);
    assert_eq!((trees(&site, volumes).to_vec(), site.codes()), (copied, vec![]));
}

#[test]
fn a_replacement_is_refused_at_the_start_for_its_users_for_space_and_without_a_trash() {
    let (mut site, volumes) = site();
    let start = |names: &[&str], data_bytes| Admin::StartJob { order: order(names, data_bytes), sdc: None };
    let refusal = |site: &Site, command| restores::admit(site.state(), &site.live.observed, command).unwrap_err();
    assert!(refusal(&site, start(&["data", "wal"], 1000 * GIB)).message.contains("beside the present data"));
    site.live.world.map(volumes[1], site.clients[0]).unwrap();
    site.report_user(UserKind::Service, "shop/postgres", &volumes[1..]);
    assert!(refusal(&site, start(&["data", "wal"], 0)).message.contains("wal is in use by service shop/postgres on "));
    assert_eq!(code(site.admin(start(&["data", "wal"], 0))), ErrorCode::VolumeMapped);
    let storage_pool = id(site.state().volumes()[&volumes[0]].pool.0);
    site.admin(Admin::Trash(TrashCommand::KeepFor { storage_pool, keep_s: 0 })).unwrap();
    assert_eq!(code(site.admin(start(&["data"], 0))), ErrorCode::WrongState);
    assert_eq!(site.names(), ["data", "db", "wal"]);
}

/// The names under which the leader would restore the order's volumes.
fn admitted(site: &Site, order: &RestoreOrder) -> Result<Vec<String>, String> {
    let command = Admin::StartJob { order: JobOrder::RestoreSet(order.clone().into()), sdc: None };
    match restores::admit(site.state(), &site.live.observed, command).map_err(|error| error.message)? {
        Admin::StartJob { order: JobOrder::RestoreSet(order), .. } => {
            Ok(order.volumes.into_iter().map(|own| own.name).collect())
        }
        other => panic!("{other:?}"),
    }
}

fn restore_order(names: &[&str], data_bytes: u64) -> RestoreOrder {
    let JobOrder::RestoreSet(order) = order(names, data_bytes) else { unreachable!() };
    *order
}

#[test]
fn a_replacement_is_refused_if_the_pool_would_delete_the_old_data_from_its_trash() {
    let (site, [data, _]) = site();
    let pool = &site.state().pools[&site.state().volumes()[&data].pool];
    let capacity_bytes = room(&Survey::of(site.state(), &site.live.observed), pool).capacity_bytes;
    let of_percent = |percent| admitted(&site, &restore_order(&["data"], capacity_bytes / 100 * percent));
    assert!(of_percent(80).is_ok() && of_percent(91).unwrap_err().contains("where it still keeps a trash"));
}

#[test]
fn a_renamed_volume_is_replaced_in_place_and_a_stranger_with_its_old_name_only_on_request() {
    let (mut site, [data, _]) = site();
    let mut order = restore_order(&["data", "wal"], 0);
    order.volumes[0].identity = Some(site.state().identity_of(&site.state().volumes()[&data]).to_string());
    site.admin(Admin::RenameVolume { volume: "data".into(), name: "orders".to_owned() }).unwrap();
    assert_eq!(admitted(&site, &order).unwrap(), ["orders", "wal"]);
    site.add_volume("data", &[]);
    assert!(admitted(&site, &order).unwrap_err().contains("is now called orders, and data is another one"));
    order.only = vec!["data".to_owned(), "wal".to_owned()];
    assert_eq!(admitted(&site, &order).unwrap(), ["data", "wal"]);
}

#[test]
fn a_container_gets_only_some_of_its_backed_up_volumes_back_only_on_request() {
    let (mut site, volumes) = site();
    let mut order = restore_order(&["data"], 0);
    site.report_stopped("shop", &volumes);
    assert!(admitted(&site, &order).is_ok(), "a volume without backups may be a cache");
    site.start(JobOrder::Backup { volume: "wal".into(), store: "nas".to_owned(), keep: None, is_new_store: false });
    site.pass(10);
    site.report_stopped("shop", &volumes);
    assert!(admitted(&site, &order).unwrap_err().contains("container shop also uses the volume wal"));
    order.only.push("data".to_owned());
    assert!(admitted(&site, &order).is_ok());
}

#[test]
fn a_restored_volume_gets_the_docker_name_of_its_original_with_its_name() {
    let (mut site, [original, _]) = site();
    let (store, backup, storage_pool) = ("nas".to_owned(), "data/1".to_owned(), Some("fast".into()));
    let (name, labels) = ("copy".to_owned(), labels(&[(DOCKER_NAME_LABEL, "shop_data")]));
    site.start(JobOrder::Restore { name, storage_pool, store, backup, volume_bytes: GIB, labels });
    site.pass(10);
    let restored = site.state().find_volume(&"copy".into()).unwrap().id;
    let rename = |volume: &str, name: &str| Admin::RenameVolume { volume: volume.into(), name: name.to_owned() };
    let in_docker =
        |site: &Site| [original, restored].map(|id| site.state().volumes()[&id].labels[DOCKER_NAME_LABEL].clone());
    site.admin(rename("data", "spoilt")).unwrap();
    assert_eq!(in_docker(&site), ["shop_data", "copy"], "containers go on using a volume that is only renamed");
    site.live.world.map(original, site.clients[0]).unwrap();
    assert!(site.admin(rename("copy", "data")).unwrap_err().message.contains("'spoilt' is in use"));
    site.admin(Admin::UnmapVolume { volume: "spoilt".into(), sdc: None }).unwrap();
    site.admin(rename("copy", "data")).unwrap();
    assert_eq!(in_docker(&site), ["spoilt", "shop_data"]);
    assert_eq!(site.state().volumes()[&restored].labels.len(), 1);
}

#[test]
fn replaced_data_that_gets_the_volumes_name_back_also_gets_its_docker_name_and_its_policies() {
    let rename = |volume: &str, name: &str| Admin::RenameVolume { volume: volume.into(), name: name.to_owned() };
    let restore = |old: VolumeId, name: Option<&str>| {
        Admin::Trash(TrashCommand::Restore { volume: id(old.0), name: name.map(str::to_owned), as_thin: false })
    };
    let remove = || Admin::Trash(TrashCommand::Put { volume: "data".into() });
    let ways: [&dyn Fn(VolumeId) -> Vec<Admin>; 3] =
        [&|old| vec![remove(), restore(old, None)], &|old| vec![remove(), restore(old, Some("data"))], &|old| {
            vec![restore(old, Some("old")), rename("data", "restored"), rename("old", "data")]
        }];
    for way in ways {
        let (mut site, _) = site();
        let settings = PolicySettings { every_s: 3600, keep: vec![1], ..PolicySettings::default() };
        let volumes = vec!["data".into()];
        site.admin(Admin::AddPolicy { name: "hourly".to_owned(), settings, volumes, is_paused: true }).unwrap();
        site.answer = succeed;
        site.start(order(&["data"], 0));
        site.pass(10);
        let old = site.state().volumes.trash().next().unwrap().0.id;
        for command in way(old) {
            site.admin(command).unwrap();
        }
        let volume = &site.state().volumes()[&old];
        assert_eq!((&*volume.name, &*volume.labels[DOCKER_NAME_LABEL]), ("data", "shop_data"));
        assert!(volume.labels.keys().all(|key| !key.starts_with("backup.")), "{:?}", volume.labels);
        assert!(site.state().policies.values().any(|record| record.policy.attached.contains(&old)));
    }
}
