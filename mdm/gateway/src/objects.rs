//! The objects of a system: found by id, name or address, and by what they belong to.

use std::collections::BTreeMap;

use mdm_api::command::{Alert, DeviceView, SdcView, StoragePoolView, SystemView, VolumeUse};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{Guid, ProtectionDomainId, SdcId, StoragePoolId, VolumeId, VtreeId};
use mdm_api::job::JobState;
use mdm_api::model::{FaultSet, Mapping, ProtectionDomain, SdcKind, Sds, User, Volume};
use mdm_api::nvme::{HostPath, TargetView};
use mdm_api::policy::Policy;
use mdm_api::replication::{GroupView, Member, PeerView};
use serde_json::{Value, json};

use crate::cluster::host;
use crate::fields::Fields;
use crate::kind::Kind;
use crate::refusal::Refusal;
use crate::route::id_of;
use crate::{show, statistics};

/// A system as it is, with what is needed to find one object by another.
pub struct Site<'a> {
    pub(crate) view: &'a SystemView,
    users: &'a [User],
    mappings: BTreeMap<VolumeId, Vec<&'a Mapping>>,
    clients: BTreeMap<SdcId, &'a SdcView>,
    pools: BTreeMap<StoragePoolId, &'a StoragePoolView>,
    volumes: BTreeMap<VolumeId, &'a Volume>,
    /// Volumes with their snapshots and clones.
    trees: BTreeMap<VtreeId, Vec<&'a Volume>>,
    /// By a volume, what was taken of it.
    children: BTreeMap<VolumeId, Vec<VolumeId>>,
    uses: BTreeMap<VolumeId, VolumeUse>,
}

/// One of its objects.
#[derive(Clone, Copy)]
pub(crate) enum Object<'a> {
    System(&'a SystemView),
    Domain(&'a ProtectionDomain),
    FaultSet(&'a FaultSet),
    Pool(&'a StoragePoolView),
    Sds(&'a Sds),
    Device(&'a DeviceView),
    Sdc(&'a SdcView),
    Volume(&'a Volume),
    /// A volume with its snapshots, by the volume.
    Tree(&'a Volume),
    User(&'a User),
    Alert(&'a Alert),
    Policy(&'a Policy),
    Sdt(&'a TargetView),
    Controller(&'a HostPath),
    Peer(&'a PeerView),
    Group(&'a GroupView),
    Pair(&'a GroupView, &'a Member),
}

impl<'a> Object<'a> {
    pub(crate) fn id(self) -> u64 {
        match self {
            Self::System(view) => view.system.id.0,
            Self::Domain(domain) => domain.id.0,
            Self::FaultSet(set) => set.id.0,
            Self::Pool(view) => view.pool.id.0,
            Self::Sds(sds) => sds.id.0,
            Self::Device(view) => view.device.id.0,
            Self::Sdc(view) => view.sdc.id.0,
            Self::Volume(volume) => volume.id.0,
            Self::Tree(volume) => volume.vtree.0,
            Self::User(user) => user.id.0,
            Self::Policy(policy) => policy.id.0,
            Self::Sdt(view) => view.target.id.0,
            Self::Peer(view) => view.peer.id.0,
            Self::Group(view) => view.group.id.0,
            Self::Pair(_, member) => member.volume.0,
            Self::Controller(path) => path.host.0.rotate_left(16) ^ u64::from(path.controller),
            Self::Alert(alert) => digest(&[&alert.code, &alert.object]),
        }
    }

    fn name(self) -> &'a str {
        match self {
            Self::System(view) => &view.system.name,
            Self::Domain(domain) => &domain.name,
            Self::FaultSet(set) => &set.name,
            Self::Pool(view) => &view.pool.name,
            Self::Sds(sds) => &sds.name,
            Self::Device(view) => &view.device.name,
            Self::Sdc(view) => view.sdc.name.as_deref().unwrap_or_default(),
            Self::Volume(volume) | Self::Tree(volume) => &volume.name,
            Self::User(user) => &user.name,
            Self::Policy(policy) => &policy.name,
            Self::Sdt(view) => &view.target.name,
            Self::Peer(view) => &view.peer.name,
            Self::Group(view) => &view.group.name,
            Self::Pair(_, member) => &member.info.name,
            Self::Controller(_) => "",
            Self::Alert(alert) => &alert.code,
        }
    }

    /// Whether it is a client with that GUID, or a host with that address.
    fn is_at(self, address: &str) -> bool {
        match self {
            Self::Sdc(view) => view.sdc.is_at(address) || address.parse::<Guid>() == Ok(view.sdc.guid),
            Self::Sds(sds) => sds.addresses.iter().any(|own| host(own) == address),
            _ => false,
        }
    }
}

/// The same number for the same texts: what has no id of its own gets it from what it is.
fn digest(texts: &[&str]) -> u64 {
    let bytes = texts.iter().flat_map(|text| text.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

impl<'a> Site<'a> {
    /// `users`: the accounts, where they are asked for.
    pub fn new(view: &'a SystemView, users: &'a [User]) -> Self {
        let mut mappings: BTreeMap<VolumeId, Vec<&Mapping>> = BTreeMap::new();
        for mapping in view.mappings.iter().filter(|mapping| !mapping.revoked) {
            mappings.entry(mapping.volume).or_default().push(mapping);
        }
        let clients = view.sdcs.iter().map(|client| (client.sdc.id, client)).collect();
        let pools = view.storage_pools.iter().map(|pool| (pool.pool.id, pool)).collect();
        let volumes = view.volumes.iter().map(|volume| (volume.id, volume)).collect();
        let mut trees: BTreeMap<VtreeId, Vec<&Volume>> = BTreeMap::new();
        let mut children: BTreeMap<VolumeId, Vec<VolumeId>> = BTreeMap::new();
        for volume in view.volumes.iter().filter(|volume| !volume.removing) {
            trees.entry(volume.vtree).or_default().push(volume);
            if let Some(origin) = volume.origin {
                children.entry(origin.volume).or_default().push(volume.id);
            }
        }
        let uses = view.volume_use.iter().map(|of| (of.volume, *of)).collect();
        Self { view, users, mappings, clients, pools, volumes, trees, children, uses }
    }

    pub(crate) fn mappings(&self, volume: VolumeId) -> &[&'a Mapping] {
        self.mappings.get(&volume).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn client(&self, sdc: SdcId) -> Option<&'a SdcView> {
        self.clients.get(&sdc).copied()
    }

    pub(crate) fn volume(&self, volume: VolumeId) -> Option<&'a Volume> {
        self.volumes.get(&volume).copied()
    }

    /// The volumes of a tree.
    pub(crate) fn tree(&self, vtree: VtreeId) -> &[&'a Volume] {
        self.trees.get(&vtree).map_or(&[], Vec::as_slice)
    }

    /// What was taken of a volume, snapshots and clones.
    pub(crate) fn children(&self, volume: VolumeId) -> &[VolumeId] {
        self.children.get(&volume).map_or(&[], Vec::as_slice)
    }

    /// The same, and what was taken of that.
    pub(crate) fn descendants(&self, volume: VolumeId) -> Vec<VolumeId> {
        let mut found = self.children(volume).to_vec();
        let mut looked_at = 0;
        while let Some(parent) = found.get(looked_at).copied() {
            found.extend(self.children(parent).iter().filter(|child| **child != volume));
            looked_at += 1;
        }
        found
    }

    /// What a volume takes, as far as it is known.
    pub(crate) fn space(&self, volume: VolumeId) -> VolumeUse {
        self.uses.get(&volume).copied().unwrap_or_default()
    }

    pub(crate) fn pool(&self, pool: StoragePoolId) -> Option<&'a StoragePoolView> {
        self.pools.get(&pool).copied()
    }

    fn domain_of(&self, pool: StoragePoolId) -> Option<ProtectionDomainId> {
        self.pool(pool).map(|pool| pool.pool.protection_domain)
    }

    /// All of a kind. A volume that is being removed is none any more.
    pub(crate) fn objects(&self, kind: Kind) -> Vec<Object<'a>> {
        let view = self.view;
        let volumes = || view.volumes.iter().filter(|volume| !volume.removing);
        match kind {
            Kind::System => vec![Object::System(view)],
            Kind::ProtectionDomain => view.protection_domains.iter().map(Object::Domain).collect(),
            Kind::FaultSet => view.fault_sets.iter().map(Object::FaultSet).collect(),
            Kind::StoragePool => view.storage_pools.iter().map(Object::Pool).collect(),
            Kind::Sds => view.sds.iter().map(Object::Sds).collect(),
            Kind::Device => view.devices.iter().map(Object::Device).collect(),
            Kind::Sdc => {
                view.sdcs.iter().filter(|client| client.sdc.kind() != SdcKind::Replicator).map(Object::Sdc).collect()
            }
            Kind::Volume => volumes().map(Object::Volume).collect(),
            Kind::VTree => {
                // By its first volume that is still there.
                let first = |tree: &Vec<&'a Volume>| tree.iter().copied().min_by_key(|volume| volume.origin.is_some());
                self.trees.values().filter_map(first).map(Object::Tree).collect()
            }
            Kind::User => self.users.iter().map(Object::User).collect(),
            Kind::Alert => view.alerts.iter().map(Object::Alert).collect(),
            Kind::SnapshotPolicy => self.snapshot_policies().map(Object::Policy).collect(),
            Kind::Sdt => view.nvme.targets.iter().map(Object::Sdt).collect(),
            Kind::Host => {
                view.sdcs.iter().filter(|client| client.sdc.kind() == SdcKind::NvmeHost).map(Object::Sdc).collect()
            }
            Kind::NvmeController => view.nvme.paths.iter().map(Object::Controller).collect(),
            Kind::PeerMdm => view.replication.peers.iter().map(Object::Peer).collect(),
            Kind::ReplicationConsistencyGroup => view.replication.groups.iter().map(Object::Group).collect(),
            Kind::ReplicationPair => {
                let pairs = |own: &'a GroupView| own.group.members.iter().map(move |member| Object::Pair(own, member));
                view.replication.groups.iter().flat_map(pairs).collect()
            }
            Kind::Absent(_) => Vec::new(),
        }
    }

    pub(crate) fn object(&self, kind: Kind, id: u64) -> Result<Object<'a>, Refusal> {
        // A moved tree has a new id, but clients follow its migration under the old one.
        let moved = self.move_of_tree(id).filter(|job| kind == Kind::VTree && job.state == JobState::Done);
        let id = moved.and_then(|job| self.volume(job.volume)).map_or(id, |volume| volume.vtree.0);
        self.objects(kind).into_iter().find(|object| object.id() == id).ok_or_else(|| missing(kind))
    }

    /// Whether one object is part of, or used by, another one.
    pub(crate) fn belongs(&self, object: Object<'_>, to: Object<'_>) -> bool {
        let is_mapped = |volume: &Volume, client: &SdcView| {
            self.mappings(volume.id).iter().any(|mapping| mapping.sdc == client.sdc.id)
        };
        match (object, to) {
            (_, Object::System(_)) => true,
            (Object::FaultSet(set), Object::Domain(domain)) => set.protection_domain == domain.id,
            (Object::Pool(pool), Object::Domain(domain)) => pool.pool.protection_domain == domain.id,
            (Object::Sds(sds), Object::Domain(domain)) => sds.protection_domain == domain.id,
            (Object::Volume(volume) | Object::Tree(volume), Object::Domain(domain)) => {
                self.domain_of(volume.pool) == Some(domain.id)
            }
            (Object::Device(view), Object::Domain(domain)) => self.domain_of(view.device.pool) == Some(domain.id),
            (Object::Sdt(view), Object::Domain(domain)) => view.target.protection_domain == domain.id,
            (Object::Pair(own, _), Object::Group(view)) => own.group.id == view.group.id,
            (Object::Group(own), Object::Peer(view)) => own.group.peer == view.peer.id,
            (Object::Controller(path), Object::Sdc(client)) => path.host == client.sdc.id,
            (Object::Controller(path), Object::Sdt(view)) => path.target == view.target.id,
            (Object::Sds(sds), Object::FaultSet(set)) => sds.fault_set == Some(set.id),
            (Object::Sds(sds), Object::Pool(pool)) => {
                self.view.devices.iter().any(|view| view.device.pool == pool.pool.id && view.device.sds == sds.id)
            }
            (Object::Device(view), Object::Pool(pool)) => view.device.pool == pool.pool.id,
            (Object::Volume(volume) | Object::Tree(volume), Object::Pool(pool)) => volume.pool == pool.pool.id,
            (Object::Device(view), Object::Sds(sds)) => view.device.sds == sds.id,
            (Object::Device(view), Object::FaultSet(set)) => {
                self.view.sds.iter().any(|sds| sds.id == view.device.sds && sds.fault_set == Some(set.id))
            }
            (Object::Volume(volume), Object::Sdc(client)) | (Object::Sdc(client), Object::Volume(volume)) => {
                is_mapped(volume, client)
            }
            (Object::Volume(volume), Object::Tree(tree)) | (Object::Tree(tree), Object::Volume(volume)) => {
                volume.vtree == tree.vtree
            }
            _ => false,
        }
    }

    fn shown(&self, objects: impl IntoIterator<Item = Object<'a>>) -> Value {
        objects.into_iter().map(|object| show::object(self, object)).collect()
    }

    /// All objects but accounts and alerts, in one answer.
    pub fn everything(&self) -> Value {
        const LISTS: [(&str, Kind); 10] = [
            ("protectionDomainList", Kind::ProtectionDomain),
            ("faultSetList", Kind::FaultSet),
            ("storagePoolList", Kind::StoragePool),
            ("sdsList", Kind::Sds),
            ("deviceList", Kind::Device),
            ("sdcList", Kind::Sdc),
            ("sdtList", Kind::Sdt),
            ("volumeList", Kind::Volume),
            ("vTreeList", Kind::VTree),
            ("snapshotPolicyList", Kind::SnapshotPolicy),
        ];
        let mut all: serde_json::Map<String, Value> =
            LISTS.iter().map(|(name, kind)| ((*name).to_owned(), self.list(*kind))).collect();
        all.insert("System".to_owned(), show::object(self, Object::System(self.view)));
        Value::Object(all)
    }

    /// What a client reads and writes at present, by its volumes.
    pub fn io_of_client(&self, sdc: u64) -> Result<Value, Refusal> {
        let client = self.object(Kind::Sdc, sdc)?;
        let volumes = self.objects(Kind::Volume).into_iter().filter(|volume| self.belongs(*volume, client));
        Ok(volumes.map(|volume| statistics::of_mapping(self, VolumeId(volume.id()), SdcId(sdc))).collect())
    }

    /// All objects of a kind.
    pub fn list(&self, kind: Kind) -> Value {
        self.shown(self.objects(kind))
    }

    /// Those of some ids.
    pub fn select(&self, kind: Kind, fields: &Fields) -> Result<Value, Refusal> {
        let ids = fields.texts("ids").iter().map(|id| id_of(id)).collect::<Result<Vec<u64>, _>>()?;
        Ok(self.shown(self.objects(kind).into_iter().filter(|object| ids.contains(&object.id()))))
    }

    /// One object.
    pub fn show(&self, kind: Kind, id: u64) -> Result<Value, Refusal> {
        Ok(show::object(self, self.object(kind, id)?))
    }

    /// What belongs to an object, or its statistics.
    pub fn related(&self, kind: Kind, id: u64, what: &str) -> Result<Value, Refusal> {
        let parent = self.object(kind, id)?;
        if what == "Statistics" {
            return Ok(Value::Object(statistics::of(self, parent)));
        }
        match (parent, what) {
            (Object::Policy(own), "SourceVolume") => {
                return Ok(self.shown(self.source_volumes(own).into_iter().map(Object::Volume)));
            }
            (Object::Policy(own), "AutoSnapshotVolume") => {
                return Ok(self.shown(self.auto_snapshots(own).into_iter().map(Object::Volume)));
            }
            _ => {}
        }
        let is_part = |object: &Object<'_>| self.belongs(*object, parent);
        if what == "SpSds" {
            let servers = self.objects(Kind::Sds).into_iter().filter(is_part);
            let link =
                |sds: Object<'_>| json!({ "sdsId": hex(sds.id()), "storagePoolId": hex(id), "id": hex(sds.id()) });
            return Ok(servers.map(link).collect());
        }
        let related = Kind::of(what).ok_or_else(|| Refusal::unknown(format!("There is no type {what}")))?;
        Ok(self.shown(self.objects(related).into_iter().filter(is_part)))
    }

    /// The id of an object, by what a request says of it.
    pub fn find_by_key(&self, kind: Kind, fields: &Fields) -> Result<Value, Refusal> {
        let text = |names: &[&str]| names.iter().find_map(|name| fields.text(name));
        let domain = fields.text("protectionDomainId").map(|id| id_of(&id)).transpose()?;
        let (name, address) = (text(&["name", "userName"]), text(&["ip", "guid", "sdcGuid"]));
        self.find(kind, name.as_deref(), address.as_deref(), domain)
    }

    /// The id of an object, by a path: the name or address, and before it the domain of a pool.
    pub fn find_by_path(&self, kind: Kind, keys: &[String]) -> Result<Value, Refusal> {
        match keys {
            [domain, name] => self.find(kind, Some(name), None, Some(id_of(domain)?)),
            [key] if kind == Kind::Sdc => self.find(kind, None, Some(key), None),
            [key] => self.find(kind, Some(key), None, None),
            _ => Err(Refusal::malformed("Specify exactly one name")),
        }
    }

    fn find(
        &self,
        kind: Kind,
        name: Option<&str>,
        address: Option<&str>,
        domain: Option<u64>,
    ) -> Result<Value, Refusal> {
        if name.is_none() && address.is_none() {
            return Err(Refusal::malformed("Specify the name to search for"));
        }
        let domain = domain.map(|id| self.object(Kind::ProtectionDomain, id)).transpose()?;
        let is_meant = |object: &Object<'_>| {
            name.is_none_or(|name| object.name() == name)
                && address.is_none_or(|address| object.is_at(address))
                && domain.is_none_or(|domain| self.belongs(*object, domain))
        };
        let found = self.objects(kind).into_iter().find(is_meant);
        // Clients of one family compare the words, those of another the number.
        let absent = || Refusal { message: "Not found".to_owned(), detail: String::new(), ..missing(kind) };
        found.map(|object| hex(object.id()).into()).ok_or_else(absent)
    }

    /// Statistics of some or all objects of a kind, by their ids.
    pub fn statistics(&self, kind: Kind, fields: &Fields) -> Result<Value, Refusal> {
        let ids = fields.texts("ids").iter().map(|id| id_of(id)).collect::<Result<Vec<u64>, _>>()?;
        let wanted = fields.texts("properties");
        let of = |object: Object<'_>| Value::Object(statistics::select(statistics::of(self, object), &wanted));
        // There is one system: older clients read its figures without an id.
        if let (Kind::System, [system]) = (kind, self.objects(kind).as_slice()) {
            return Ok(of(*system));
        }
        let objects = self.objects(kind).into_iter().filter(|object| ids.is_empty() || ids.contains(&object.id()));
        Ok(Value::Object(objects.map(|object| (hex(object.id()), of(object))).collect()))
    }

    /// The same, of several kinds.
    pub fn statistics_of_kinds(&self, fields: &Fields) -> Result<Value, Refusal> {
        let mut answer = serde_json::Map::new();
        for selected in fields.objects("selectedStatisticsList") {
            let name = selected.text("type").unwrap_or_default();
            let kind = Kind::of(&name).ok_or_else(|| Refusal::malformed(format!("There is no type '{name}'")))?;
            answer.insert(kind.name().to_owned(), self.statistics(kind, &selected)?);
        }
        Ok(Value::Object(answer))
    }
}

/// An id as clients read it.
pub(crate) fn hex(id: u64) -> String {
    format!("{id:016x}")
}

/// There is no such object.
fn missing(kind: Kind) -> Refusal {
    let (code, message) = match kind {
        Kind::Volume | Kind::VTree => (ErrorCode::VolumeNotFound, "Could not find the volume"),
        Kind::Sdc | Kind::Host => (ErrorCode::SdcNotFound, "Could not find the SDC"),
        Kind::Sds => (ErrorCode::SdsNotFound, "Could not find SDS"),
        Kind::Device => (ErrorCode::DeviceNotFound, "Could not find the device"),
        Kind::ProtectionDomain => (ErrorCode::ProtectionDomainNotFound, "Could not find Protection Domain"),
        Kind::StoragePool => (ErrorCode::StoragePoolNotFound, "Could not find Storage Pool"),
        Kind::FaultSet => (ErrorCode::FaultSetNotFound, "Could not find the Fault Set"),
        Kind::User => (ErrorCode::UserNotFound, "Could not find the user"),
        Kind::System
        | Kind::Alert
        | Kind::SnapshotPolicy
        | Kind::Sdt
        | Kind::NvmeController
        | Kind::PeerMdm
        | Kind::ReplicationConsistencyGroup
        | Kind::ReplicationPair
        | Kind::Absent(_) => (ErrorCode::NotFound, "Not found"),
    };
    CommandError::new(code, message, "").into()
}
