//! Objects as JSON, with the fields and links that ScaleIO's clients read.

use mdm_api::capacity::Compress;
use mdm_api::command::{Alert, DeviceView, SdcView, Severity, StoragePoolView, SystemView};
use mdm_api::control::PeerRole;
use mdm_api::event::Event;
use mdm_api::ids::PolicyId;
use mdm_api::model::{AccessMode, DeviceState, RebuildSpeed, Sdc, Sds, User, UserRole, Volume};
use mdm_api::policy::policy_of_snapshot;
use serde_json::{Map, Value, json};

use crate::actions::{POLICIES, concurrent_copies, role_name};
use crate::cluster::{cluster, host, port};
use crate::family::group_of;
use crate::fixed;
use crate::kept::{self, RMCACHE_LABEL};
use crate::kind::Kind;
use crate::objects::{Object, Site, hex};
use crate::{nvme, policies, replication};

/// An object with all its fields.
pub(crate) fn object(site: &Site<'_>, object: Object<'_>) -> Value {
    let system = hex(site.view.system.id.0);
    let (kind, own) = match object {
        Object::System(view) => (Kind::System, of_system(view)),
        Object::Domain(domain) => {
            let mut own = kept::fields(domain);
            own.extend([("name".to_owned(), domain.name.as_str().into()), ("systemId".to_owned(), system.into())]);
            (Kind::ProtectionDomain, Value::Object(own))
        }
        Object::FaultSet(set) => {
            let domain = set.protection_domain.to_string();
            (Kind::FaultSet, json!({ "name": set.name, "protectionDomainId": domain }))
        }
        Object::Pool(view) => (Kind::StoragePool, of_pool(view)),
        Object::Sds(sds) => (Kind::Sds, of_sds(sds)),
        Object::Device(view) => (Kind::Device, of_device(site.view, view)),
        Object::Sdc(view) => (Kind::Sdc, of_sdc(view, &system)),
        Object::Volume(volume) => (Kind::Volume, of_volume(site, volume)),
        Object::Tree(volume) => (Kind::VTree, of_tree(site, volume)),
        Object::Policy(policy) => (Kind::SnapshotPolicy, policies::of_policy(site, policy)),
        Object::User(user) => {
            let role = role(user.role);
            (
                Kind::User,
                json!({ "name": user.name, "systemId": system, "userRole": role, "passwordChangeRequired": false }),
            )
        }
        Object::Sdt(view) => (Kind::Sdt, nvme::of_target(site, view)),
        Object::Controller(path) => (Kind::NvmeController, nvme::of_controller(site, path)),
        Object::Alert(alert) => (Kind::Alert, of_alert(alert)),
        Object::Peer(view) => (Kind::PeerMdm, replication::of_peer(site, view)),
        Object::Group(view) => (Kind::ReplicationConsistencyGroup, replication::of_group(site, view)),
        Object::Pair(view, member) => (Kind::ReplicationPair, replication::of_pair(view, member)),
    };
    let mut shown = fixed::fields(kind);
    if let Value::Object(own) = own {
        shown.extend(own);
    }
    if let Object::Sdc(SdcView { sdc: Sdc { nvme: Some(host), .. }, .. }) = object {
        shown.extend(nvme::of_host(host));
    }
    if let Object::Volume(volume) = object {
        shown.extend(replication::of_volume(volume));
    }
    if let Object::Volume(Volume { project: Some(project), .. }) | Object::User(User { project: Some(project), .. }) =
        object
    {
        shown.insert("ashlarProject".to_owned(), project.as_str().into());
    }
    // ScaleIO's fields for versions name the release whose API this is, because clients compare them.
    if let Some(version) = daemon_of(object).and_then(|daemon| site.view.version_of(daemon)) {
        shown.insert("ashlarVersion".to_owned(), version.into());
    }
    match object {
        Object::System(_) => drop(shown.insert("ashlarStatus".to_owned(), site.view.assessment.safety.key().into())),
        Object::Alert(alert) => {
            let at = site.view.alerts.iter().position(|other| other == alert);
            let remedies = at.into_iter().flat_map(|at| site.view.remedies(at));
            shown.insert("ashlarRemedies".to_owned(), remedies.map(|remedy| json!(remedy.shown())).collect());
        }
        _ => {}
    }
    let id = hex(object.id());
    shown.insert("links".to_owned(), links(kind, &id, &shown));
    shown.insert("id".to_owned(), id.into());
    Value::Object(shown)
}

/// The daemon whose version an object shows. The system shows that of the leading metadata manager.
fn daemon_of(object: Object<'_>) -> Option<PeerRole> {
    match object {
        Object::System(view) => view.cluster.leader.map(PeerRole::Mdm),
        Object::Sds(sds) => Some(PeerRole::Sds(sds.id)),
        Object::Sdc(view) => Some(PeerRole::Sdc(view.sdc.id)),
        Object::Sdt(view) => Some(PeerRole::Sdt(view.target.id)),
        _ => None,
    }
}

/// A role's name.
fn role(role: UserRole) -> &'static str {
    match role {
        UserRole::Monitor => "Monitor",
        UserRole::Configure => "Configure",
        UserRole::Administrator => "Administrator",
        UserRole::Security => "Security",
        UserRole::SuperUser => "SuperUser",
    }
}

/// What can be asked of an object, and the fields that name what it belongs to. Clients find their way by these alone.
pub(crate) const LINKS: [(Kind, &[&str], &[(&str, &str)]); 16] = [
    (Kind::System, &["Statistics", "ProtectionDomain", "Sdc", "Sdt", "User", "SnapshotPolicy", "PeerMdm"], &[]),
    (Kind::PeerMdm, &["ReplicationConsistencyGroup"], &[("systemId", "System")]),
    (Kind::ReplicationConsistencyGroup, &["Statistics", "ReplicationPair"], &[("peerMdmId", "PeerMdm")]),
    (Kind::ReplicationPair, &[], &[("replicationConsistencyGroupId", "ReplicationConsistencyGroup")]),
    (Kind::SnapshotPolicy, &["Statistics", "SourceVolume", "AutoSnapshotVolume"], &[("systemId", "System")]),
    (Kind::ProtectionDomain, &["Statistics", "StoragePool", "Sds", "FaultSet"], &[("systemId", "System")]),
    (Kind::FaultSet, &["Statistics", "Sds"], &[("protectionDomainId", "ProtectionDomain")]),
    (
        Kind::StoragePool,
        &["Statistics", "Volume", "Device", "VTree", "SpSds"],
        &[("protectionDomainId", "ProtectionDomain")],
    ),
    (Kind::Sds, &["Statistics", "Device"], &[("protectionDomainId", "ProtectionDomain"), ("faultSetId", "FaultSet")]),
    (Kind::Device, &["Statistics"], &[("sdsId", "Sds"), ("storagePoolId", "StoragePool")]),
    (Kind::Sdc, &["Statistics", "Volume"], &[("systemId", "System")]),
    (Kind::Host, &["Statistics", "Volume", "NvmeController"], &[("systemId", "System")]),
    (Kind::Sdt, &["NvmeController"], &[("protectionDomainId", "ProtectionDomain")]),
    (Kind::NvmeController, &[], &[("hostId", "Host"), ("sdtId", "Sdt")]),
    (Kind::Volume, &["Statistics"], &[("vtreeId", "VTree"), ("storagePoolId", "StoragePool")]),
    (Kind::VTree, &["Statistics", "Volume"], &[("storagePoolId", "StoragePool"), ("baseVolumeId", "Volume")]),
];

fn links(kind: Kind, id: &str, shown: &Map<String, Value>) -> Value {
    let name = kind.name();
    let own = format!("/api/instances/{name}::{id}");
    let mut links = vec![json!({ "rel": "self", "href": own })];
    if let Some((_, related, parents)) = LINKS.iter().find(|(known, ..)| *known == kind) {
        links.extend(related.iter().map(|what| {
            let rel = format!("/api/{name}/relationship/{what}");
            json!({ "rel": rel, "href": format!("{own}/relationships/{what}") })
        }));
        links.extend(parents.iter().filter_map(|(field, parent)| {
            let id = shown.get(*field)?.as_str()?;
            let rel = format!("/api/parent/relationship/{field}");
            Some(json!({ "rel": rel, "href": format!("/api/instances/{parent}::{id}") }))
        }));
    }
    links.into()
}

fn of_alert(alert: &Alert) -> Value {
    json!({
        "alertType": alert.code.to_uppercase(),
        "severity": if alert.severity == Severity::Critical { "ALERT_HIGH" } else { "ALERT_MEDIUM" },
        "affectedObject": { "type": "", "id": null, "objectId": null, "name": alert.object },
        "alertValues": { "message": alert.message, "remedy": alert.remedy },
    })
}

/// What was wrong, from when until when.
pub fn events(events: &[Event]) -> Value {
    let one = |event: &Event| {
        let mut shown = of_alert(&event.alert);
        shown["id"] = hex(event.number).into();
        shown["state"] = event.state().into();
        shown["time"] = event.at_s.into();
        shown
    };
    events.iter().map(one).collect()
}

fn of_system(view: &SystemView) -> Value {
    let leader = view.cluster.members.iter().find(|member| Some(member.mdm.id) == view.cluster.leader);
    json!({
        "name": view.system.name,
        "installId": view.system.id.to_string(),
        "mdmManagementPort": leader.map(|leader| port(&leader.mdm.address)),
        "mdmCluster": cluster(&view.cluster),
    })
}

fn of_pool(view: &StoragePoolView) -> Value {
    let usage = match view.data_room().used_percent() {
        ..80 => "Normal",
        80..90 => "High",
        90..100 => "Critical",
        _ => "Full",
    };
    // The policy stays what it is while copies are paused.
    let policy = POLICIES.iter().find(|(_, speed)| *speed == view.pool.speed).map(|(name, _)| *name);
    json!({
        "rebuildEnabled": view.pool.rebuild_speed() != RebuildSpeed::Paused,
        "rebuildIoPriorityPolicy": policy,
        "rebuildIoPriorityNumOfConcurrentIosPerDevice": concurrent_copies(view.pool.speed),
        "name": view.pool.name,
        "protectionDomainId": view.pool.protection_domain.to_string(),
        "mediaType": view.pool.media.word().to_uppercase(),
        "numOfCopies": view.pool.copies,
        "compressionMethod": if view.pool.compression.compress == Compress::Cold { "Normal" } else { "None" },
        "erasureCoding": view.pool.scheme().map_or_else(|| "off".to_owned(), |scheme| scheme.to_string()),
        "codeAfterInSec": view.pool.extra.coding.unwrap_or_default().code_after_s,
        "capacityUsageState": usage,
    })
}

fn of_sds(sds: &Sds) -> Value {
    let ips: Vec<Value> =
        sds.addresses.iter().map(|own| json!({ "ip": host(own), "role": role_name(sds.role_of(own)) })).collect();
    let (state, kind) = match sds.maintenance {
        None => ("NoMaintenance", "NoMaintenance"),
        Some(maintenance) if maintenance.protected => ("InMaintenance", "ProtectedMaintenanceMode"),
        Some(_) => ("InMaintenance", "InstantMaintenanceMode"),
    };
    json!({
        "name": sds.name,
        "protectionDomainId": sds.protection_domain.to_string(),
        "faultSetId": sds.fault_set.map(|set| set.to_string()),
        "sdsState": "Normal",
        "membershipState": if sds.incarnation.is_some() { "Joined" } else { "JoinPending" },
        "mdmConnectionState": if sds.connected { "Connected" } else { "Disconnected" },
        "maintenanceState": state,
        "maintenanceType": kind,
        "ipList": ips,
        "port": sds.addresses.first().map(|own| port(own)),
    })
}

fn of_device(system: &SystemView, view: &DeviceView) -> Value {
    let device = &view.device;
    let pool = system.storage_pools.iter().find(|pool| pool.pool.id == device.pool);
    let media = view.health().media.or(pool.map(|pool| pool.pool.media)).unwrap_or_default();
    let state = match device.state {
        DeviceState::Adding => "Initializing",
        DeviceState::Normal => "Normal",
        DeviceState::Failed => "ErrorDetected",
        DeviceState::Removing => "RemovePending",
    };
    let health = view.health();
    let alarm = |is_raised| if is_raised { "FailedNow" } else { "NeverFailed" };
    json!({
        "mediaType": media.word().to_uppercase(),
        "ssdEndOfLifeState": alarm(health.is_worn()),
        "temperatureState": alarm(health.is_hot),
        "aggregatedState": alarm(health.failure().is_some() || health.is_worn() || health.is_hot),
        "name": device.name,
        "sdsId": device.sds.to_string(),
        "storagePoolId": device.pool.to_string(),
        "deviceState": state,
        "errorState": if device.error.is_some() || view.problem.is_some() { "Error" } else { "None" },
        "errorText": device.error.as_ref().or(view.problem.as_ref()),
        "capacityLimitInKb": device.size_bytes / 1024,
        "maxCapacityInKb": device.size_bytes / 1024,
        "capacityInMb": device.size_bytes >> 20,
        "deviceCurrentPathName": device.path,
        "deviceOriginalPathName": device.path,
        "serialNumber": view.disk.as_ref().map_or("", |disk| &disk.serial_number),
    })
}

fn of_sdc(view: &SdcView, system: &str) -> Value {
    let ip = view.sdc.host();
    json!({
        "name": view.sdc.name,
        "sdcGuid": view.sdc.guid.to_string(),
        "sdcIp": ip,
        "sdcIps": [ip],
        "mdmConnectionState": if view.connected { "Connected" } else { "Disconnected" },
        "systemId": system,
    })
}

fn of_volume(site: &Site<'_>, volume: &Volume) -> Value {
    let mapped = site.mappings(volume.id).iter().map(|mapping| {
        let client = site.client(mapping.sdc);
        let nqn = client.and_then(|client| client.sdc.nvme.as_ref()).map(|host| &host.nqn);
        // As it was asked for: the limit of the volume is a field of its own.
        let may_write = mapping.access == AccessMode::ReadWrite || mapping.is_limited;
        json!({
            "sdcId": mapping.sdc.to_string(),
            "sdcIp": client.map(|client| client.sdc.host()),
            "sdcName": client.and_then(|client| client.sdc.name.as_deref()).unwrap_or_default(),
            "limitIops": mapping.limits.iops,
            "limitBwInMbps": mapping.limits.bandwidth_bytes_per_s >> 20,
            "accessMode": if may_write { "ReadWrite" } else { "ReadOnly" },
            "isDirectBufferMapping": false,
            "hostType": if nqn.is_some() { nvme::HOST_TYPE } else { "SdcHost" },
            "nqn": nqn,
        })
    });
    // Clients ask whether there is a list at all.
    let mapped = Some(mapped.collect::<Vec<Value>>()).filter(|mapped| !mapped.is_empty());
    let (taken, locality) = (volume.snapshot_origin(), site.view.locality(volume));
    let is_policy = |id: &PolicyId| site.snapshot_policies().any(|policy| policy.id == *id);
    json!({
        "name": volume.name,
        "volumeType": if taken.is_some() { "Snapshot" } else if volume.is_thick { "ThickProvisioned" } else { "ThinProvisioned" },
        "coding": if volume.extra.stays_mirrored || locality.is_some() { "Off" } else { "On" },
        "layout": if locality.is_some() { "Local" } else { "Striped" },
        "localPercent": locality.and_then(|own| own.percent()),
        "localState": locality.map(|own| own.state.word()),
        "ancestorVolumeId": taken.map(|origin| origin.volume.to_string()),
        "consistencyGroupId": group_of(volume).map(hex),
        "accessModeLimit": if volume.is_read_only() { "ReadOnly" } else { "ReadWrite" },
        "secureSnapshotExpTime": volume.locked_until().unwrap_or(0),
        "useRmcache": volume.labels.contains_key(RMCACHE_LABEL),
        "sizeInKb": volume.size_bytes / 1024,
        "vtreeId": volume.vtree.to_string(),
        "storagePoolId": volume.pool.to_string(),
        "creationTime": volume.created_s,
        "mappedSdcInfo": mapped,
        "snplIdOfSourceVolume": site.snapshot_policies().find(|own| own.covers(volume)).map(|own| own.id.to_string()),
        "snplIdOfAutoSnapshot": policy_of_snapshot(volume).map(|(id, _)| id).filter(is_policy).map(|id| id.to_string()),
    })
}

fn of_tree(site: &Site<'_>, volume: &Volume) -> Value {
    json!({
        "name": volume.name,
        "storagePoolId": volume.pool.to_string(),
        "baseVolumeId": volume.id.to_string(),
        "rootVolumes": [volume.id.to_string()],
        "vtreeMigrationInfo": policies::migration(site, volume),
    })
}
