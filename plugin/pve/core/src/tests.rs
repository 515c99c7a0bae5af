//! The promises of this crate, for every state of a cluster. `tests/pve` has the calls on a real system.

use std::collections::BTreeSet;

use mdm_api::command::{AdminCommand, SystemView};
use mdm_api::ids::{JobId, SdcId, VolumeId, VtreeId};
use mdm_api::job::{JobKind, JobOrder, JobState, JobView};
use mdm_api::layout::LayoutKind;
use mdm_api::model::{Mapping, Volume};
use serde_json::json;

use crate::goals::{self, Activate, Allocate, Deactivate, MakeClone, Need, Sweep};
use crate::{Cluster, Device, Facts, Goal, Name, Outcome, Prefix, Step, Storage, Target};

const HERE: SdcId = SdcId(1);
const THERE: SdcId = SdcId(2);
const DISK: VolumeId = VolumeId(7);

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn disk() -> Target {
    Target::Disk(name("vm-100-disk-0"))
}

fn volume(id: u64, name: &str) -> Volume {
    let volume = json!({
        "id": id, "name": name, "pool": 4, "vtree": 1, "size_bytes": 1 << 20, "snap_seq": 1, "created_s": 1, "removing": false,
        "labels": { "pve.guest": "VM 100", "pve.storage": "pve" },
    });
    serde_json::from_value(volume).unwrap()
}

fn mapping(sdc: SdcId) -> Mapping {
    let mapping = json!({
        "volume": DISK, "sdc": sdc, "access": "ReadWrite", "limits": { "iops": 0, "bandwidth_bytes_per_s": 0 }, "mapped": 1,
        "generation": 1, "opened_by": 1, "fence_revision": 1, "fenced": true, "revoked": false,
    });
    serde_json::from_value(mapping).unwrap()
}

/// The node `a`, with the guest 100. Its disk is mapped to the node `b`.
struct World {
    view: SystemView,
    storage: Storage,
    cluster: Cluster,
    locked: BTreeSet<VolumeId>,
}

impl World {
    fn new() -> Self {
        let view = json!({
            "system": { "id": 1, "name": "dev" }, "revision": 1, "protection_domains": [], "fault_sets": [], "storage_pools": [],
            "sds": [], "devices": [], "sdcs": [], "volumes": [volume(DISK.0, "pve.vm-100-disk-0")], "mappings": [mapping(THERE)],
            "cluster": { "system": 1, "name": "dev", "members": [], "leader": null, "answered_by": 3 },
        });
        let cluster = json!({
            "node": "a", "has_quorum": true, "others": { "b": { "is_online": true }, "c": { "is_online": true } },
            "guests": { "100": { "node": "a" } },
        });
        let mut cluster: Cluster = serde_json::from_value(cluster).unwrap();
        cluster.others.get_mut("b").unwrap().sdc = Some(THERE);
        let storage =
            Storage { pool: "pool1".to_owned(), prefix: "pve".parse().unwrap(), key: None, keeps_attached: false };
        Self { view: serde_json::from_value(view).unwrap(), storage, cluster, locked: [DISK].into() }
    }

    /// The goal's first step after its check of the host.
    fn ask(&self, mut goal: impl Goal) -> Outcome {
        let Self { view, storage, cluster, locked } = self;
        let facts = Facts { view, storage, cluster, sdc: HERE, devices: &[], locked, now_s: 1 };
        match goal.next(&facts)? {
            Step::CheckHost => goal.next(&facts),
            step => Ok(step),
        }
    }
}

fn summary(outcome: Outcome) -> &'static str {
    match outcome {
        Err(_) => "refuse",
        Ok(Step::Change(AdminCommand::UnmapVolume { .. })) => "fence",
        Ok(Step::Change(AdminCommand::MapVolume { .. })) => "map",
        Ok(Step::LetGo { .. }) => "ask",
        Ok(Step::Wait(_)) => "wait",
        Ok(other) => panic!("{other:?}"),
    }
}

fn free(facts: &Facts<'_>) -> Outcome {
    goals::free(facts, &name("vm-100-disk-0"))
}

#[test]
fn only_the_node_with_quorum_and_the_configuration_fences_and_only_an_offline_node() {
    for holder in ["online", "offline", "outside"] {
        for has_quorum in [true, false] {
            for owner in ["a", "b", "c", "nowhere"] {
                let mut world = World::new();
                world.cluster.has_quorum = has_quorum;
                let node = world.cluster.others.get_mut("b").unwrap();
                (node.is_online, node.sdc) = (holder == "online", node.sdc.filter(|_| holder != "outside"));
                owner.clone_into(&mut world.cluster.guests.get_mut(&100).unwrap().node);
                world.cluster.guests.retain(|_, _| owner != "nowhere");
                let expected = match (holder, has_quorum, owner) {
                    ("online", ..) => ("map", "ask"),
                    ("offline", true, "a") => ("fence", "fence"),
                    ("offline", true, "c") => ("map", "refuse"),
                    _ => ("refuse", "refuse"),
                };
                let found = (summary(world.ask(Activate::new(disk()))), summary(world.ask(free)));
                assert_eq!(found, expected, "holder {holder}, quorum {has_quorum}, guest on {owner}");
            }
        }
    }
}

#[test]
fn nothing_is_attached_or_removed_before_a_fence_is_confirmed() {
    let mut world = World::new();
    world.view.mappings[0].revoked = true;
    assert_eq!(summary(world.ask(free)), "wait");
    world.view.mappings.push(mapping(HERE));
    assert_eq!(summary(world.ask(Activate::new(disk()))), "wait");
}

#[test]
fn a_mapping_of_this_node_changes_only_under_the_lock() {
    let mut world = World::new();
    world.view.mappings = vec![mapping(HERE)];
    world.locked.clear();
    for outcome in [world.ask(Activate::new(disk())), world.ask(Deactivate(disk())), world.ask(free)] {
        assert_eq!(outcome, Ok(Step::Lock(DISK)));
    }
}

#[test]
fn without_managers_a_guest_starts_only_with_its_device_and_all_nodes() {
    let World { storage, mut cluster, .. } = World::new();
    let devices = [Device { volume: DISK, link: Some("pve.vm-100-disk-0".to_owned()), size_bytes: 1 << 20 }];
    let starts =
        |cluster: &Cluster, devices| Activate::new(disk()).without_managers(&storage, cluster, devices).is_some();
    assert!(starts(&cluster, &devices) && !starts(&cluster, &[]));
    cluster.others.get_mut("c").unwrap().is_online = false;
    assert!(!starts(&cluster, &devices));
}

#[test]
fn the_temporary_volume_of_a_job_is_no_disk_and_its_name_is_not_free() {
    let mut world = World::new();
    world.view.volumes[0].job = Some(JobId(3));
    assert_eq!(world.ask(goals::list), Ok(Step::Done(String::new())));
    assert_eq!(world.ask(free), Ok(Step::Done(String::new())));
    let again = Allocate { guest: 100, name: Some(name("vm-100-disk-0")), size_bytes: 1 << 20 };
    assert_eq!(summary(world.ask(again)), "refuse");
}

#[test]
fn every_name_fits_and_is_found_again_only_with_its_prefix() {
    let (prefix, other): (Prefix, Prefix) = ("abcdef".parse().unwrap(), "abcde".parse().unwrap());
    for text in
        ["vm-100-disk-0", "base-999999999-disk-1000", "vm-1-a@b", &format!("vm-999999999-state-{}", "n".repeat(40))]
    {
        let mut volume = volume(1, &prefix.volume(&name(text)));
        assert_eq!(mdm_api::name::check(&volume.name), Ok(()));
        volume.labels.extend(prefix.name_label(&name("vm-1-inherited-from-its-former-name")));
        volume.labels.extend(prefix.name_label(&name(text)));
        assert_eq!((prefix.name_of(&volume), other.name_of(&volume)), (Some(name(text)), None));
    }
    for text in ["", "vm-100", "vm-100-", "vm-0100-disk-0", "vm-+1-disk-0", "vm-1-a b", "vm-1-a/b", "subvol-1-disk-0"] {
        assert!(text.parse::<Name>().is_err(), "{text}");
    }
    assert!(["", "a.b", "PVE", "abcdefg"].iter().all(|text| text.parse::<Prefix>().is_err()));
}

#[test]
fn a_refused_name_is_refused_for_its_own_fault() {
    assert!("vm-101-ü".parse::<Name>().unwrap_err().contains("only ASCII"));
    assert!(format!("vm-101-{}", "a".repeat(300)).parse::<Name>().unwrap_err().contains("at most 255"));
    let (world, qcow2) = (World::new(), name("vm-100-disk-1.qcow2"));
    let renamed = world.ask(|facts: &Facts<'_>| goals::rename(facts, &name("vm-100-disk-0"), 100, Some(&qcow2)));
    for outcome in [renamed, world.ask(Allocate { guest: 100, name: Some(qcow2), size_bytes: 1 << 20 })] {
        assert!(outcome.unwrap_err().contains("all disks are raw"));
    }
}

#[test]
fn an_adopted_disk_gets_the_label_of_its_storage_at_its_start() {
    let mut world = World::new();
    world.view.volumes[0].labels.remove("pve.storage");
    let label = crate::labels::set(&world.view.volumes[0], "pve.storage", "pve");
    assert_eq!(world.ask(Activate::new(disk())), Ok(Step::Try(label)));
}

#[test]
fn a_failed_activation_unmaps_only_a_volume_without_a_device() {
    let mut world = World::new();
    world.view.mappings = vec![mapping(HERE)];
    let World { view, storage, cluster, locked } = &world;
    let facts = Facts { view, storage, cluster, sdc: HERE, devices: &[], locked, now_s: 1 };
    assert_eq!(goals::undo_activation(&facts, &disk()), Ok(crate::release::unmap(&view.volumes[0], HERE)));
    let devices = &[Device { volume: DISK, link: None, size_bytes: 0 }];
    assert_eq!(goals::undo_activation(&Facts { devices, ..facts }, &disk()), Ok(Step::Done(String::new())));
}

#[test]
fn without_managers_a_disk_has_the_size_of_its_device() {
    let World { storage, cluster, .. } = &World::new();
    let size = goals::Size("vm-100-cloudinit".parse().unwrap());
    assert_eq!(size.without_managers(storage, cluster, &[]), None);
    let device = Device { volume: DISK, link: Some(storage.prefix.volume(&size.0)), size_bytes: 4096 };
    assert_eq!(size.without_managers(storage, cluster, &[device]).unwrap(), "vm-100-cloudinit 100 4096 0 0");
}

/// The disk is a local template that nobody has mapped, in a pool with space.
fn with_template() -> World {
    let mut world = World::new();
    let pool = json!({
        "pool": { "id": 4, "name": "pool1", "protection_domain": 1, "copies": 2, "min_isr": 1, "pg_count": 1, "placement_version": 1 },
        "capacity_bytes": 1_u64 << 40, "used_bytes": 0, "healthy_pgs": 1, "degraded_pgs": 0, "dark_pgs": 0, "rebuild_chunks_left": 0,
    });
    world.view.storage_pools.push(serde_json::from_value(pool).unwrap());
    world.view.volumes = vec![Volume { first_group: Some(65_536), ..volume(DISK.0, "pve.base-100-disk-0") }];
    world.view.mappings.clear();
    world
}

fn job_of(volume: VolumeId, kind: JobKind, layout: Option<LayoutKind>) -> JobView {
    let mut job = JobView::default();
    (job.id, job.volume, job.kind, job.layout, job.vtree) = (JobId(3), volume, kind, layout, Some(VtreeId(1)));
    job
}

#[test]
fn a_clone_waits_for_the_move_of_its_template_and_then_cancels_it() {
    let mut world = with_template();
    world.view.jobs.push(job_of(DISK, JobKind::Move, Some(LayoutKind::Striped)));
    let World { view, storage, cluster, locked } = &world;
    let mut clone = MakeClone::new(Target::Disk(name("base-100-disk-0")), 101);
    let mut at = |now_s| clone.next(&Facts { view, storage, cluster, sdc: HERE, devices: &[], locked, now_s });
    assert_eq!([at(1), at(MakeClone::WAIT_S)].map(summary), ["wait", "wait"]);
    assert!(matches!(at(1 + MakeClone::WAIT_S), Ok(Step::Change(AdminCommand::CancelJob { .. }))));
}

#[test]
fn early_clones_are_flattened_before_their_template_is_moved_and_these_jobs_give_way() {
    let mut world = with_template();
    let started = |world: &World| match world.ask(goals::status).unwrap() {
        Step::Offer(AdminCommand::StartJob { order, .. }, _) => Some(order),
        _ => None,
    };
    assert!(matches!(started(&world), Some(JobOrder::Convert { layout: LayoutKind::Striped, .. })));
    let origin = json!({ "volume": DISK, "is_clone": true, "is_read_only": false, "taken": 1, "root": DISK });
    let (origin, id) = (serde_json::from_value(origin).unwrap(), VolumeId(8));
    world.view.volumes.push(Volume { first_group: Some(65_536), origin, ..volume(id.0, "pve.vm-101-disk-0") });
    assert_eq!(started(&world), Some(JobOrder::Flatten { volume: crate::facts::reference(id) }));
    world.view.jobs.push(job_of(id, JobKind::Flatten, None));
    assert_eq!(started(&world), None);
    let cancels = |world: &World, need: fn(Name) -> Need| {
        let clear = |facts: &Facts<'_>| need(name("vm-101-disk-0")).clear_the_way(facts).ok_or_else(String::new);
        world.ask(clear).is_ok()
    };
    assert_eq!([cancels(&world, Need::Calm), cancels(&world, Need::Mapping)], [true, false]);
    world.view.mappings.push(Mapping { volume: id, ..mapping(THERE) });
    assert!(cancels(&world, Need::Mapping), "a migration");
    (world.view.jobs[0].state, world.view.jobs[0].ended_s) = (JobState::Cancelled, Some(1));
    assert_eq!(started(&world), None, "the call that has cancelled it goes first");
}

#[test]
fn one_call_removes_a_limited_number_of_snapshots_and_the_next_removes_the_rest() {
    let mut world = World::new();
    let snapshot = |id: u64| {
        let mut snapshot = volume(id, &world.storage.prefix.snapshot(DISK, &id.to_string()));
        snapshot.labels.insert("pve.snapshot".to_owned(), id.to_string());
        let origin = json!({ "volume": DISK, "is_clone": false, "is_read_only": true, "taken": 1, "root": DISK });
        snapshot.origin = serde_json::from_value(origin).unwrap();
        snapshot
    };
    world.view.volumes = (100..).take(Sweep::SNAPSHOTS_MAX + 1).map(snapshot).collect();
    let mut sweep = Sweep::default();
    let mut next = |world: &World| world.ask(|facts: &Facts<'_>| sweep.next(facts)).unwrap();
    for _ in 0..Sweep::SNAPSHOTS_MAX {
        assert!(matches!(next(&world), Step::Try(AdminCommand::RemoveVolume { .. })));
        world.view.volumes.remove(0);
    }
    assert_eq!([next(&world), next(&world)], [Step::Warn(Sweep::UNFINISHED.to_owned()), Step::Done(String::new())]);
    assert!(matches!(world.ask(Sweep::default()), Ok(Step::Try(AdminCommand::RemoveVolume { .. }))));
}

#[test]
fn a_removal_waits_for_the_mapping_of_a_cancelled_job_and_is_refused_for_a_running_one() {
    let mut world = World::new();
    world.view.mappings[0].job = Some(JobId(3));
    world.view.jobs.push(job_of(DISK, JobKind::Move, None));
    assert_eq!(summary(world.ask(free)), "refuse");
    world.view.jobs[0].state = JobState::Cancelled;
    assert_eq!(summary(world.ask(free)), "wait");
}
