//! What clients read, of a small system.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends")]

use mdm_api::command::{
    Alert, ClusterView, DeviceView, MdmView, SdcView, Severity, StoragePoolView, SystemView, VolumeUse,
};
use mdm_api::disk::DiskLabel;
use mdm_api::epoch::{AttachGeneration, Revision, SnapSeq};
use mdm_api::ids::{
    DeviceId, DeviceIncarnation, FaultSetId, GroupId, Guid, MdmId, PeerId, PolicyId, ProtectionDomainId, SdcId, SdsId,
    SdtId, StoragePoolId, SystemId, UserId, VolumeId, VtreeId,
};
use mdm_api::io::{DeviceIo, IoCount, RecentDeviceIo, RecentIo, VolumeIo};
use mdm_api::job::{JobState, JobView};
use mdm_api::model::{
    AccessMode, Device, DeviceState, FaultSet, LOCK_LABEL, Limits, Mapping, Mdm, MdmRole, Origin, ProtectionDomain,
    RebuildSpeed, Sdc, Sds, StoragePool, System, Transport, User, UserRole, Volume,
};
use mdm_api::nvme::{HostPath, IpRole, NvmeHost, Target, TargetState, TargetView};
use mdm_api::policy::PolicyView;
use mdm_api::replication::{
    Content, Group, GroupState, GroupView, Member, MemberInfo, MemberKey, Part, Pause, PeerView, Replica,
};
use mdm_gateway::{Family, Fields, Kind, Method, Route, Site, look};
use serde_json::{Value, json};

const SYSTEM: SystemId = SystemId(1);
const DOMAIN: ProtectionDomainId = ProtectionDomainId(2);
const POOL: StoragePoolId = StoragePoolId(3);
const MAPPED: VolumeId = VolumeId(0x10);
const UNMAPPED: VolumeId = VolumeId(0x12);

fn policy() -> PolicyView {
    let mut view = PolicyView::default();
    (view.policy.id, view.policy.name, view.policy.attached) = (PolicyId(0x40), "hourly".to_owned(), [MAPPED].into());
    (view.policy.settings.every_s, view.policy.settings.keep) = (3600, vec![24, 7]);
    view
}

fn volume(id: VolumeId, name: &str) -> Volume {
    Volume {
        id,
        name: name.to_owned(),
        pool: POOL,
        vtree: VtreeId(id.0 + 1),
        size_bytes: 8 << 30,
        snap_seq: SnapSeq(0),
        ancestors: Vec::new(),
        origin: None,
        cut: None,
        created_s: 1_700_000_000,
        removing: false,
        is_limited: false,
        last_snapshot: 0,
        job: None,
        project: None,
        labels: Default::default(),
        content_root: None,
        replica: None,
        is_thick: false,
        first_group: None,
        extra: Default::default(),
    }
}

fn cluster() -> ClusterView {
    let address = |port| format!("10.0.0.1:{port}");
    let mdm = Mdm {
        id: MdmId(4),
        name: "mdm1".to_owned(),
        role: MdmRole::Manager,
        address: address(6611),
        peer_address: address(9011),
        store_id: 1,
        voter: true,
        zone: None,
    };
    let members = vec![MdmView { mdm, connected: true }];
    let (leader, answered_by) = (Some(MdmId(4)), MdmId(4));
    ClusterView { system: SYSTEM, name: "house".to_owned(), members, leader, answered_by, authority_pem: None }
}

fn view() -> SystemView {
    let name = str::to_owned;
    let sds = Sds {
        id: SdsId(6),
        name: name("sds1"),
        protection_domain: DOMAIN,
        fault_set: Some(FaultSetId(5)),
        addresses: vec![name("10.0.0.1:7072")],
        incarnation: None,
        connected: true,
        maintenance: None,
        rehearsal_s: None,
        address_roles: Default::default(),
        zone: None,
    };
    let device = Device {
        id: DeviceId(7),
        name: name("sdb"),
        sds: sds.id,
        pool: POOL,
        path: name("/dev/sdb"),
        incarnation: DeviceIncarnation(8),
        open_count: 1,
        opened_by: None,
        size_bytes: 100 << 30,
        state: DeviceState::Normal,
        suspect: false,
        error: None,
        stalled: false,
        slow: Default::default(),
        erase_by: None,
        wwn: String::new(),
        grow_to: None,
        erasure: None,
    };
    let pool = StoragePool {
        id: POOL,
        name: name("pool1"),
        protection_domain: DOMAIN,
        copies: 2,
        min_isr: 1,
        pg_count: 1024,
        placement_version: 1,
        speed: Default::default(),
        paused_until_s: None,
        comparing: None,
        media: Default::default(),
        discard_off: false,
        compression: Default::default(),
        undecided: None,
        layout: Default::default(),
        local: None,
        extra: Default::default(),
    };
    let sdc = Sdc {
        id: SdcId(9),
        guid: Guid([7; 16]),
        name: None,
        address: name("web1"),
        ip: Some(name("10.0.0.9")),
        nvme: None,
        is_replicator: false,
        zone: None,
    };
    let mapping = Mapping {
        volume: MAPPED,
        sdc: sdc.id,
        access: AccessMode::ReadWrite,
        is_limited: false,
        limits: Limits { iops: 100, bandwidth_bytes_per_s: 10 << 20 },
        mapped: AttachGeneration(1),
        generation: AttachGeneration(1),
        opened_by: 1,
        job: None,
        fence_revision: Revision(1),
        fenced: true,
        revoked: false,
    };
    let reads = IoCount { requests: 50, bytes: 50 * 4096, time_us: 10_000 };
    let io = VolumeIo { volume: MAPPED, reads, writes: IoCount::default() };
    let alert = Alert {
        severity: Severity::Warning,
        code: name("device_failed"),
        object: name("device 'sdb' of SDS 'sds1'"),
        message: name("it failed"),
        remedy: name("replace it"),
    };
    SystemView {
        system: System {
            id: SYSTEM,
            name: name("house"),
            rescue_notes: None,
            takes_batches: false,
            zones: Default::default(),
        },
        revision: Revision(9),
        protection_domains: vec![ProtectionDomain {
            id: DOMAIN,
            name: name("domain1"),
            transport: Transport::Crc,
            settings: Default::default(),
        }],
        fault_sets: vec![FaultSet { id: FaultSetId(5), name: name("rack1"), protection_domain: DOMAIN }],
        storage_pools: vec![StoragePoolView {
            pool,
            capacity_bytes: 100 << 30,
            used_bytes: 20 << 30,
            healthy_pgs: 768,
            degraded_pgs: 256,
            unavailable_pgs: 0,
            rebuild_chunks_left: 0,
            rebuild_remaining_s: None,
            full_in_s: None,
            awaited: vec![],
            room: None,
            healing: None,
            server_healing: None,
            healable_bytes: None,
            comparison: None,
            capacity: Default::default(),
        }],
        sds: vec![sds],
        devices: vec![DeviceView { device, used_bytes: 20 << 30, problem: None, disk: None, hardware: None }],
        sdcs: vec![SdcView { sdc, connected: true, silent_ms: 0 }],
        volumes: vec![volume(MAPPED, "mapped"), volume(UNMAPPED, "unmapped")],
        mappings: vec![mapping],
        cluster: cluster(),
        alerts: vec![alert],
        io: vec![RecentIo { sdc: SdcId(9), span_ms: 5000, io }],
        hour: vec![],
        volume_use: vec![],
        alerts_since_s: vec![],
        unavailable_volumes: vec![],
        assessment: Default::default(),
        versions: vec![],
        blank_disks: vec![],
        jobs: vec![],
        job_runners: vec![],
        policies: vec![policy()],
        projects: Vec::new(),
        scope: None,
        nvme: Default::default(),
        mutes: vec![],
        device_io: vec![RecentDeviceIo {
            device: DeviceId(7),
            span_ms: 5000,
            io: DeviceIo { reads, writes: IoCount::default() },
        }],
        replication: Default::default(),
        extra: Default::default(),
    }
}

/// Asks as a client does.
fn ask(method: Method, path: &str, body: Value) -> Result<Value, u32> {
    ask_of(view(), method, path, body)
}

fn view_with_nvme() -> SystemView {
    let (mut view, ip) = (view(), [10, 0, 0, 5].into());
    let nvme = Some(NvmeHost { nqn: "nqn.web".to_owned(), ..NvmeHost::default() });
    let host = Sdc { id: SdcId(40), nvme, ..view.sdcs[0].sdc.clone() };
    let target = Target {
        id: SdtId(41),
        name: "sdt1".to_owned(),
        protection_domain: DOMAIN,
        ips: vec![(ip, IpRole::HostOnly)],
        nvme_port: 4420,
        discovery_port: 8009,
        first_controller: 1,
        has_joined: true,
        is_in_maintenance: false,
    };
    view.nvme.paths.push(HostPath {
        host: host.id,
        target: target.id,
        controller: 7,
        from: ip,
        to: (ip, 4420).into(),
        host_id: [0; 16],
    });
    view.nvme.targets.push(TargetView { target, state: TargetState::Normal, version: None });
    view.sdcs.push(SdcView { sdc: host, connected: true, silent_ms: 0 });
    view
}

fn ask_of(view: SystemView, method: Method, path: &str, body: Value) -> Result<Value, u32> {
    let users = [User { id: UserId(11), name: "admin".to_owned(), role: UserRole::SuperUser, project: None }];
    let route = Route::of(method, path).unwrap_or_else(|refusal| panic!("{path}: {refusal:?}"));
    let fields = Fields::read(body.to_string().as_bytes()).unwrap();
    look(&Site::new(&view, &users), &route, &fields).map_err(|refusal| refusal.code)
}

fn get(path: &str) -> Value {
    ask(Method::Get, path, Value::Null).unwrap_or_else(|code| panic!("{path}: {code}"))
}

/// The same with a peer, and a paused group that has the first volume.
fn view_with_replication() -> SystemView {
    let (mut view, mut peer, mut own) = (view_with_nvme(), PeerView::default(), GroupView::default());
    let (id, volume) = (GroupId(51), view.volumes[0].id);
    (peer.peer.id, peer.peer.addresses) = (PeerId(50), vec!["10.1.0.7:11088".to_owned()]);
    let info = MemberInfo { key: MemberKey(52), name: "db".to_owned(), size_bytes: 1 << 30, key_root: volume };
    let members = vec![Member { info, volume, content: Content::Unsaved }];
    own.group = Group { id, peer: peer.peer.id, members, pause: Some(Pause::Command), ..Group::default() };
    own.state = GroupState::Paused;
    view.volumes[0].replica =
        Some(Box::new(Replica { group: id, part: Part::Member, labels: Default::default(), project: None }));
    (view.replication.peers, view.replication.groups) = (vec![peer], vec![own]);
    view
}

#[test]
fn a_replication_group_has_the_fields_of_powerflex() {
    let get = |path: &str| ask_of(view_with_replication(), Method::Get, path, Value::Null).unwrap();
    let group = get("/api/instances/ReplicationConsistencyGroup::33");
    let fields = ["replicationDirection", "pauseMode", "failoverType", "abstractState"].map(|name| group[name].clone());
    assert_eq!(fields, ["LocalToRemote", "OnlyTrackChanges", "None", "StoppedByUser"]);
    let pair = &get("/api/instances/ReplicationConsistencyGroup::33/relationships/ReplicationPair")[0];
    let volume = get(&format!("/api/instances/Volume::{}", pair["localVolumeId"].as_str().unwrap()));
    assert_eq!((&volume["pairIds"][0], &pair["initialCopyState"]), (&pair["id"], &json!("InProgress")));
}

#[test]
fn every_link_of_every_object_leads_somewhere() {
    let get = |path: &str| {
        ask_of(view_with_replication(), Method::Get, path, Value::Null).unwrap_or_else(|code| panic!("{path}: {code}"))
    };
    let mut links = 0;
    for kind in Kind::all() {
        let objects = get(&format!("/api/types/{}/instances", kind.name()));
        let objects = objects.as_array().unwrap();
        assert!(!objects.is_empty(), "{kind:?}");
        for object in objects {
            let own = get(&format!("/api/instances/{}::{}", kind.name(), object["id"].as_str().unwrap()));
            assert_eq!(own, *object);
            for link in object["links"].as_array().unwrap() {
                assert!(!get(link["href"].as_str().unwrap()).is_null(), "{link}");
                links += 1;
            }
        }
    }
    assert!(links > 40, "{links}");
}

#[test]
fn a_volume_says_who_has_it_and_nothing_where_nobody_does() {
    let mapped = &get(&format!("/api/instances/Volume::{MAPPED}"))["mappedSdcInfo"][0];
    let (sdc, limits) = (mapped["sdcId"].as_str(), (mapped["limitIops"].as_u64(), mapped["limitBwInMbps"].as_u64()));
    assert_eq!((sdc, limits), (Some("0000000000000009"), (Some(100), Some(10))));
    assert!(get(&format!("/api/instances/Volume::{UNMAPPED}"))["mappedSdcInfo"].is_null());
    let volumes = get("/api/instances/Sdc::9/relationships/Volume");
    assert_eq!(volumes.as_array().unwrap().len(), 1);
}

#[test]
fn a_snapshot_names_its_volume_and_those_that_were_taken_with_it() {
    let mut view = view();
    let taken = |id: u64, of: u64, taken: u64| {
        let (of, taken) = (VolumeId(of), Revision(taken));
        let origin = Some(Origin { volume: of, is_clone: false, is_read_only: true, taken, root: MAPPED });
        Volume { origin, vtree: VtreeId(MAPPED.0 + 1), ..volume(VolumeId(id), "snapshot") }
    };
    view.volumes.extend([taken(0x20, MAPPED.0, 50), taken(0x21, UNMAPPED.0, 50), taken(0x22, 0x20, 51)]);
    view.volumes.extend([taken(0x23, 0x22, 52), taken(0x24, 0x22, 52)]);
    for (volume, until) in view.volumes.iter_mut().zip(["", "", "100", "", "90"]) {
        volume.labels.insert(LOCK_LABEL.to_owned(), until.to_owned());
    }
    let site = Site::new(&view, &[]);
    let route = Route::of(Method::Get, "/api/instances/Volume::20").unwrap();
    let shown = look(&site, &route, &Fields::read(b"").unwrap()).unwrap();
    assert_eq!((&shown["volumeType"], &shown["accessModeLimit"]), (&json!("Snapshot"), &json!("ReadOnly")));
    assert_eq!(shown["ancestorVolumeId"], json!(MAPPED.to_string()));
    assert_eq!(shown["consistencyGroupId"], json!("0000000000000032"));
    let family = |family| site.volumes_of(family).iter().map(|volume| volume.0).collect::<Vec<_>>();
    assert_eq!(family(Family::Group(52)), [0x24, 0x23]);
    // What cannot be removed is refused before anything else is gone: what is mapped, and what is locked.
    assert_eq!(family(Family::Group(50)), [0x20, 0x21]);
    assert_eq!(family(Family::Descendants(MAPPED.0)), [MAPPED.0, 0x20, 0x22, 0x24, 0x23]);
    assert_eq!(family(Family::Tree(0x22)), [MAPPED.0, 0x20, 0x22, 0x24, 0x23, 0x21]);
}

#[test]
fn objects_are_found_by_name_address_and_guid() {
    let find = |kind: &str, body| ask(Method::Post, &format!("/api/types/{kind}/instances/action/queryIdByKey"), body);
    assert_eq!(find("Volume", json!({ "name": "mapped" })), Ok(json!(MAPPED.to_string())));
    assert_eq!(find("Volume", json!({ "name": "Mapped" })), Err(79), "names differ by letter case");
    let guid = Guid([7; 16]).to_string().to_lowercase();
    for body in [json!({ "ip": "10.0.0.9" }), json!({ "guid": guid })] {
        assert_eq!(find("Sdc", body), Ok(json!("0000000000000009")));
    }
    assert_eq!(find("StoragePool", json!({ "name": "pool1", "protectionDomainId": "2" })), Ok(json!(POOL.to_string())));
    assert_eq!(find("StoragePool", json!({ "name": "pool1", "protectionDomainId": "3" })), Err(142));
    assert_eq!(get("/api/types/Pool/instances/getByName::2,pool1"), json!(POOL.to_string()));
}

#[test]
fn figures_are_those_of_the_system_and_0_where_there_is_nothing_of_the_kind() {
    let wanted = json!({ "allIds": "", "properties": ["netUnusedCapacityInKb", "userDataReadBwc", "rfacheReadHit"] });
    let path = "/api/types/StoragePool/instances/action/querySelectedStatistics";
    let figures = ask(Method::Post, path, wanted).unwrap();
    let pool = &figures[POOL.to_string()];
    assert_eq!(pool["netUnusedCapacityInKb"], 40 << 20);
    assert_eq!(pool["userDataReadBwc"], json!({ "numOccured": 100, "numSeconds": 10, "totalWeightInKb": 400 }));
    assert_eq!(pool["rfacheReadHit"], 0);
    let protected = get(&format!("/api/instances/System::{SYSTEM}/relationships/Statistics"));
    let rack = get("/api/instances/FaultSet::5/relationships/Statistics");
    assert_eq!((&rack["numOfDevices"], &rack["capacityInUseInKb"]), (&json!(1), &json!(20 << 20)));
    assert_eq!(rack["totalReadBwc"]["numOccured"], 100);
    assert_eq!(rack["totalReadBwc"], get("/api/instances/Device::7/relationships/Statistics")["totalReadBwc"]);
    assert_eq!(protected["thinCapacityAllocatedInKb"], 32 << 20, "two volumes of 8 GiB, with their copies");
    assert_eq!(protected["protectedCapacityInKb"], 15 << 20, "three quarters of the groups have all copies");
}

#[test]
fn clients_that_halve_raw_figures_see_the_true_capacity_of_three_copies() {
    let mut view = view();
    let own = &mut view.storage_pools[0];
    (own.pool.copies, own.capacity_bytes, own.used_bytes) = (3, 90 << 30, 30 << 30);
    let path = format!("/api/instances/StoragePool::{POOL}/relationships/Statistics");
    let figures = ask_of(view, Method::Get, &path, json!({})).unwrap();
    let gib = |name: &str| figures[name].as_u64().unwrap() >> 20;
    let halved = ["capacityLimitInKb", "capacityInUseInKb", "unusedCapacityInKb", "thinCapacityAllocatedInKb"];
    assert_eq!(halved.map(|name| gib(name) / 2), [30, 10, 20, 16]);
    assert_eq!(["netCapacityInUseInKb", "netUnusedCapacityInKb"].map(gib), [10, 20]);
}

#[test]
fn serial_numbers_used_addresses_and_concurrent_copies_are_those_of_the_system() {
    let mut view = view();
    view.devices[0].disk = Some(DiskLabel::new("PM9A3", "S64", ""));
    view.volume_use = vec![VolumeUse {
        volume: MAPPED,
        own_bytes: 1 << 20,
        shared_bytes: 0,
        tree_bytes: 3 << 20,
        overwritten_bytes: None,
    }];
    view.storage_pools[0].pool.speed = RebuildSpeed::Fast;
    let get = |path: &str| {
        let route = Route::of(Method::Get, &format!("/api/instances/{path}")).unwrap();
        look(&Site::new(&view, &[]), &route, &Fields::read(b"{}").unwrap()).unwrap()
    };
    assert_eq!(get("Device::7")["serialNumber"], "S64");
    let tree = get(&format!("VTree::{}/relationships/Statistics", view.volumes[0].vtree));
    assert_eq!(tree["netProvisionedAddressesInKb"], 3 << 10);
    assert_eq!(get(&format!("StoragePool::{POOL}"))["rebuildIoPriorityNumOfConcurrentIosPerDevice"], 2);
}

#[test]
fn the_openapi_document_names_paths_that_exist() {
    let document = get("/api/openapi.json");
    let paths = document["paths"].as_object().unwrap();
    for (path, operations) in paths {
        for (name, method) in [("get", Method::Get), ("post", Method::Post)] {
            if operations.get(name).is_some() {
                assert!(Route::of(method, &path.replace("{id}", "1")).is_ok(), "{path}");
            }
        }
    }
    let resize = &paths["/api/instances/Volume::{id}/action/setVolumeSize"]["post"];
    assert!(resize["description"].as_str().unwrap().contains("Configure"), "{resize}");
    assert_eq!(document["components"]["schemas"]["Volume"]["properties"]["sizeInKb"]["type"], "integer");
}

#[test]
fn a_client_follows_a_migration_under_the_old_id_of_the_tree() {
    let old = volume(MAPPED, "").vtree;
    let info = |state| {
        let (mut view, mut job) = (view(), JobView::default());
        (job.volume, job.vtree, job.state) = (MAPPED, Some(old), state);
        view.jobs.push(job);
        for moved in view.volumes.iter_mut().filter(|own| own.vtree == old && state == JobState::Done) {
            moved.vtree = VtreeId(0x99);
        }
        let info = &Site::new(&view, &[]).show(Kind::VTree, old.0).unwrap()["vtreeMigrationInfo"];
        json!([info["migrationStatus"], info["migrationPauseReason"]])
    };
    assert_eq!(info(JobState::Running), json!(["MigrationNormal", null]));
    assert_eq!(info(JobState::Done), json!(["NotInMigration", null]));
    assert_eq!(info(JobState::Failed), json!(["NotInMigration", "MigrationError"]));
}
