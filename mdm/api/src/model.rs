//! The objects of a system, as the metadata manager keeps them and as everybody sees them.
//!
//! Records are plain data: what may become of them is decided in `mdm-core` alone.

use std::collections::BTreeMap;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::address::AddressRole;
use crate::capacity::{Compression, is_default};
use crate::coding::{Coding, Scheme};
use crate::copies::Undecided;
use crate::epoch::{AttachGeneration, Revision, SnapSeq};
use crate::erasure::Erasure;
use crate::health::Media;
use crate::ids::{
    DeviceId, DeviceIncarnation, FaultSetId, Guid, JobId, KeyId, MdmId, ProcessIncarnation, ProtectionDomainId, SdcId,
    SdsId, StoragePoolId, SystemId, UserId, VolumeId, VtreeId, ZoneId,
};
use crate::nvme::NvmeHost;
use crate::protection::{Backups, Identity};
use crate::recollection::RescueNotes;
use crate::replication::{Part, Replica, ReplicaNotes};
use crate::share::Share;
use crate::slow::SlowMark;
use crate::trash::Trashed;
use crate::zone::Zones;

/// The system itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct System {
    /// Its id.
    pub id: SystemId,
    /// Its name.
    pub name: String,
    /// Kept by managers of release 0.3.0 and later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rescue_notes: Option<RescueNotes>,
    /// All managers know [`crate::command::DaemonCommand::ChangePgs`].
    #[serde(default, skip_serializing_if = "Not::not")]
    pub takes_batches: bool,
    /// Its named zones.
    #[serde(default, skip_serializing_if = "is_default")]
    pub zones: Zones,
}

/// What a member of the metadata manager's group does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MdmRole {
    /// Takes commands and leads.
    Manager,
    /// Votes and keeps the log; leads only to hand a longer log to a manager.
    TieBreaker,
}

/// A member of the metadata manager's group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mdm {
    /// Its id.
    pub id: MdmId,
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: MdmRole,
    /// `host:port` of its control port.
    pub address: String,
    /// `host:port` for the other members.
    pub peer_address: String,
    /// Identity of its log: a log with another one is not this member's.
    pub store_id: u64,
    /// True once it votes; before, it is catching up.
    pub voter: bool,
    /// Its named zone. Without one, it has the zone of its host's data servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<ZoneId>,
}

/// How data is protected on its way between clients and data servers, and between data servers. Each protects more than the
/// ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Transport {
    /// Checksums: damage is noticed, somebody who changes data on purpose is not.
    #[default]
    Crc,
    /// Every frame carries an authenticator: nobody on the way can change, repeat, reorder or cut out one unnoticed.
    Signed,
    /// TLS 1.3: nobody on the way can read it either.
    Tls,
}

impl Transport {
    /// All of them, by the words of people.
    pub const WORDS: &[&str] = &["crc", "signed", "tls"];
    /// What a new protection domain gets. [`Default`] is what a stored one has that names none.
    pub const OF_NEW_DOMAINS: Self = Self::Tls;

    /// The word for it.
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize]
    }

    /// What a word means.
    pub fn from_word(word: &str) -> Option<Self> {
        [Self::Crc, Self::Signed, Self::Tls].into_iter().find(|transport| transport.word() == word)
    }

    fn is_crc(&self) -> bool {
        *self == Self::Crc
    }
}

impl std::fmt::Display for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.word())
    }
}

/// The label of a volume that is encrypted by its clients: the name of the key that each of them has.
pub const KEY_LABEL: &str = "encryption-key";
/// The label of a volume whose writes fail when its pool is full, if its value is [`WHEN_FULL_FAIL`]. They wait otherwise.
pub const WHEN_FULL_LABEL: &str = "when-full";
/// See [`WHEN_FULL_LABEL`].
pub const WHEN_FULL_FAIL: &str = "fail";
/// The label by which Docker's plugin knows a volume: of one volume only.
pub const DOCKER_NAME_LABEL: &str = "docker.name";
/// The name by which a container orchestrator asked the CSI driver for a volume.
pub const CSI_NAME_LABEL: &str = "csi.name";
/// The labels by which Docker and the CSI driver find a volume. Only one volume may have each value.
pub const NAME_LABELS: [&str; 2] = [DOCKER_NAME_LABEL, CSI_NAME_LABEL];
/// The same for a snapshot.
pub const CSI_SNAPSHOT_LABEL: &str = "csi.snapshot";
/// The same for a group snapshot; all its members have it.
pub const CSI_GROUP_LABEL: &str = "csi.group";
/// The Kubernetes object that a volume or snapshot was created for, as `namespace/name`.
pub const CSI_CLAIM_LABEL: &str = "csi.claim";
/// The CSI labels that identify one volume. Snapshots, clones and restored backups do not inherit them.
pub const CSI_IDENTITY_LABELS: [&str; 4] = [CSI_NAME_LABEL, CSI_SNAPSHOT_LABEL, CSI_GROUP_LABEL, CSI_CLAIM_LABEL];
/// The label of a snapshot that is one of a series, with its name; and of how many are kept of that.
pub const SERIES_LABEL: &str = "snapshot.series";
/// See [`SERIES_LABEL`].
pub const SERIES_KEEP_LABEL: &str = "snapshot.keep";
/// The label of a snapshot that nobody can remove before this moment, seconds since 1970.
pub const LOCK_LABEL: &str = "snapshot.locked-until";

/// On the target of a move by `scli` 0.2.0: the tree that is being moved.
pub const MOVE_LABEL: &str = "move.of";

/// The label that names the source of a snapshot with this label: `backup.of` for `backup.target`. See [`Volume::has_own_label`].
pub fn source_label(label: &str) -> String {
    format!("{}.of", label.split_once('.').map_or(label, |(kind, _)| kind))
}

/// A protection domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtectionDomain {
    /// Its id.
    pub id: ProtectionDomainId,
    /// Its name, unique in the system.
    pub name: String,
    /// How its data is protected in transit. Servers and clients accept no weaker transport.
    #[serde(default, skip_serializing_if = "Transport::is_crc")]
    pub transport: Transport,
    /// Settings that ScaleIO has and that change nothing here, as its clients set them: they expect to read them again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// A fault set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultSet {
    /// Its id.
    pub id: FaultSetId,
    /// Its name, unique in the domain.
    pub name: String,
    /// Its domain.
    pub protection_domain: ProtectionDomainId,
}

/// How fast copies are made in a storage pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RebuildSpeed {
    /// In a share of the time while clients are served.
    #[default]
    Gentle,
    /// All the time.
    Fast,
    /// Not at all, except of data that has only one copy.
    Paused,
}

impl RebuildSpeed {
    /// All of them, by the words of people.
    pub const WORDS: &[&str] = &["gentle", "fast", "paused"];

    /// The word for it.
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize]
    }

    /// What a word means.
    pub fn from_word(word: &str) -> Option<Self> {
        [Self::Gentle, Self::Fast, Self::Paused].into_iter().find(|speed| speed.word() == word)
    }

    fn is_gentle(&self) -> bool {
        *self == Self::Gentle
    }
}

/// A storage pool and its policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoragePool {
    /// Its id.
    pub id: StoragePoolId,
    /// Its name, unique in the domain.
    pub name: String,
    /// Its domain.
    pub protection_domain: ProtectionDomainId,
    /// Copies of every block: 2 to 4.
    pub copies: u8,
    /// Writes block while fewer replicas than this are in sync: 1 to `copies`.
    pub min_isr: u8,
    /// Number of placement groups, a power of two, fixed for life.
    pub pg_count: u32,
    /// Version of the chunk -> placement group function; see [`crate::placement`].
    pub placement_version: u16,
    /// How fast copies are made while that is not paused.
    #[serde(default, skip_serializing_if = "RebuildSpeed::is_gentle")]
    pub speed: RebuildSpeed,
    /// Until when no copies are made, if that is paused: seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_until_s: Option<u64>,
    /// The number of the comparison of its copies that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparing: Option<u64>,
    /// The kind of its disks. Hard disks get short queues and more time.
    #[serde(default, skip_serializing_if = "Media::is_ssd")]
    pub media: Media,
    /// Its disks are not told of freed space.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub discard_off: bool,
    /// Which data is compressed, and when.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compression: Compression,
    /// Set until its first volume if nobody has chosen its copies. `copies` and `min_isr` are then what it would get now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undecided: Option<Undecided>,
    /// The layout of new volumes for which none is chosen.
    #[serde(default, skip_serializing_if = "crate::layout::LayoutKind::is_striped")]
    pub layout: crate::layout::LayoutKind,
    /// Set from its first local tree on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<LocalTrees>,
    /// Fields that are encoded as a nested map.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extra: PoolExtra,
}

/// What the local trees of a pool have in common. See [`crate::layout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalTrees {
    /// The addresses that one band covers: a power of two, fixed for life.
    pub band_bytes: u64,
    /// The first group of the next tree. No index is used twice, because a returning disk could bring an old log into a new group.
    pub next_first: u32,
}

/// The newer fields of a [`StoragePool`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolExtra {
    /// See [`StoragePool::trash_keep_s`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trash_keep_s: Option<u64>,
    /// Set once the pool has had erasure coding, also after that was switched off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coding: Option<Coding>,
    /// The most copies of a group that one zone should hold. Set while its devices are all in named zones, and in several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone_copies_max: Option<u8>,
}

impl StoragePool {
    /// The scheme of its new stripes. `None` if it only mirrors.
    pub fn scheme(&self) -> Option<Scheme> {
        Scheme::new(self.extra.coding?.data_shards, self.copies.checked_sub(1)?)
    }

    /// True if its groups keep enough copies for writes without any one zone, once they are spread over the zones.
    pub fn outlives_a_zone(&self) -> bool {
        self.extra.zone_copies_max.is_some_and(|most| self.copies.saturating_sub(most) >= self.min_isr)
    }

    /// How fast copies are made at present.
    pub fn rebuild_speed(&self) -> RebuildSpeed {
        if self.paused_until_s.is_some() { RebuildSpeed::Paused } else { self.speed }
    }
}

/// A data server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sds {
    /// Its id.
    pub id: SdsId,
    /// Its name, unique in the system.
    pub name: String,
    /// Its domain.
    pub protection_domain: ProtectionDomainId,
    /// Its fault set; without one it is a fault unit of its own.
    pub fault_set: Option<FaultSetId>,
    /// `host:port` where it serves data.
    pub addresses: Vec<String>,
    /// The current process, once it has registered.
    pub incarnation: Option<ProcessIncarnation>,
    /// True while the current process is taken to be alive.
    pub connected: bool,
    /// Set while it is out for maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
    /// When it was told to behave as after a failure for some seconds, until it counts as down: seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rehearsal_s: Option<u64>,
    /// The addresses whose role is not [`AddressRole::All`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub address_roles: BTreeMap<String, AddressRole>,
    /// Its named zone. All servers of a fault set have the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<ZoneId>,
}

impl Sds {
    /// The role of one of its addresses.
    pub fn role_of(&self, address: &str) -> AddressRole {
        self.address_roles.get(address).copied().unwrap_or_default()
    }

    /// The addresses that servers or clients connect to.
    pub fn addresses_for(&self, callers: AddressRole) -> impl Iterator<Item = &String> {
        self.addresses
            .iter()
            .filter(move |address| self.address_roles.get(*address).is_none_or(|role| *role == callers))
    }
}

/// A data server that is taken out for a while: others lead its placement groups, and no copies are made in its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// When it ends by itself: seconds since 1970.
    pub until_s: u64,
    /// True if other servers hold one more copy of its data meanwhile.
    pub protected: bool,
}

/// Where a device is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceState {
    /// Recorded; its server has yet to format it.
    Adding,
    /// In use.
    Normal,
    /// It had a write or flush error, and is not used until its server has opened it again.
    Failed,
    /// Being emptied before it is removed.
    Removing,
}

/// A device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Its id.
    pub id: DeviceId,
    /// Its name, unique on its server.
    pub name: String,
    /// Its server.
    pub sds: SdsId,
    /// Its pool.
    pub pool: StoragePoolId,
    /// Path on the server.
    pub path: String,
    /// What it was when it was added; I4: a retired one never appears in a configuration again.
    pub incarnation: DeviceIncarnation,
    /// How often it was opened, as recorded; a device that presents another count is a clone or was rolled back.
    pub open_count: u64,
    /// The process of its server that presented it at its last registration; `None`: not presented since that process
    /// started, so it cannot be counted on.
    pub opened_by: Option<ProcessIncarnation>,
    /// Usable bytes; 0 until it is formatted.
    pub size_bytes: u64,
    /// Its state.
    pub state: DeviceState,
    /// The store could not vouch for its journal's end (I12): never primary before a full resync.
    pub suspect: bool,
    /// Why it failed, in words for people. A failed device has none after an operator has cleared the error.
    pub error: Option<String>,
    /// It does not do what it is asked, and others go on without it: its copies do not come in-sync before it is well again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
    /// It is much slower than its peers, and the system avoids it.
    #[serde(default, skip_serializing_if = "SlowMark::is_clear")]
    pub slow: SlowMark,
    /// While it is being added: the process of its server that may erase data on the disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erase_by: Option<ProcessIncarnation>,
    /// The worldwide name of its disk; empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub wwn: String,
    /// While it grows: the size of its disk that it may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grow_to: Option<u64>,
    /// While it is being removed or replaced: whether its disk is erased.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erasure: Option<Erasure>,
}

impl Device {
    /// True if it holds nothing any more, and its server has the order to erase its disk.
    pub fn is_being_erased(&self) -> bool {
        self.erasure == Some(Erasure::Ordered)
    }

    /// True if the device has failed and its server may present it again, even if no data waits for it. Either its error was cleared,
    /// or an earlier release failed it for a stall or a full file system.
    pub fn may_return(&self) -> bool {
        self.state == DeviceState::Failed && self.error.as_deref().is_none_or(Self::is_error_of_a_stall)
    }

    /// True for the errors that are recorded of such devices.
    pub fn is_error_of_a_stall(error: &str) -> bool {
        matches!(error, "no space left on the backing file system" | "operation hung")
    }
}

/// A data client, or an NVMe host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sdc {
    /// Its id.
    pub id: SdcId,
    /// The host's lasting identity.
    pub guid: Guid,
    /// Its name, if it was given one.
    pub name: Option<String>,
    /// Its host's name, as it registered.
    pub address: String,
    /// The IP address from which it reaches the metadata manager, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<String>,
    /// Set if it is an NVMe host. It then runs no daemon, and targets open its volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nvme: Option<NvmeHost>,
    /// It is a replicator. Only replication groups map volumes to it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_replicator: bool,
    /// Its named zone. Without one, it has the zone of its host's data servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<ZoneId>,
}

/// What an [`Sdc`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SdcKind {
    /// A host that runs `sdc`.
    DataClient,
    /// A host that reaches volumes through NVMe targets.
    NvmeHost,
    /// A daemon that copies volumes to another system.
    Replicator,
}

impl Sdc {
    /// What it is.
    pub fn kind(&self) -> SdcKind {
        match (&self.nvme, self.is_replicator) {
            (Some(_), _) => SdcKind::NvmeHost,
            (None, true) => SdcKind::Replicator,
            (None, false) => SdcKind::DataClient,
        }
    }

    /// Where it is: its IP address, or its host's name while that is not known.
    pub fn host(&self) -> &str {
        self.ip.as_deref().unwrap_or_else(|| self.host_name())
    }

    /// True if it is there: an IP address or a host's name.
    pub fn is_at(&self, host: &str) -> bool {
        // A host may run a replicator beside its data client.
        if self.kind() == SdcKind::Replicator {
            return false;
        }
        self.ip.as_deref() == Some(host) || self.host_name() == host
    }

    fn host_name(&self) -> &str {
        self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host)
    }
}

/// A volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Volume {
    /// Its id.
    pub id: VolumeId,
    /// Its name, unique in the system.
    pub name: String,
    /// Its pool.
    pub pool: StoragePoolId,
    /// Its tree.
    pub vtree: VtreeId,
    /// Its size, a multiple of 1 MiB.
    pub size_bytes: u64,
    /// The snapshot sequence that its writes carry. I18.
    pub snap_seq: SnapSeq,
    /// What it stands on besides older layers of its branch: of each older branch the newest layer that it shows, the newest
    /// first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<SnapSeq>,
    /// Where it comes from, if it is a snapshot or a clone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The snapshot that is being taken: it is not complete yet if this is one of its volumes, and nothing is written to it
    /// meanwhile if it is one of those that are copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<Revision>,
    /// When it was made: seconds since 1970.
    pub created_s: u64,
    /// True while its space is being given back; it can no longer be opened.
    pub removing: bool,
    /// Limited to reading: nobody may write to it until the limit is lifted.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_limited: bool,
    /// The highest number that the automatic name of one of its snapshots has had. 0: none yet.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_snapshot: u64,
    /// Notes set by users and tools; the plugin, for example, records what a volume was created for. The system gives them no meaning.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Set if it is a temporary volume of this job. It is removed when the job no longer needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// The name of its project. Its snapshots and clones have the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Set if it belongs to a replication group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<Box<Replica>>,
    /// Set if its content came from another system: the [`Volume::key_root`] that it has there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_root: Option<VolumeId>,
    /// Its pool reserves its whole size for the layer that it writes to. Its snapshots and clones are thin.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_thick: bool,
    /// Set if its tree is local: the index of the first of its own groups. See [`crate::layout`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_group: Option<u32>,
    /// Fields that are encoded as a nested map.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extra: VolumeExtra,
}

/// The newer fields of a [`Volume`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeExtra {
    /// Set if it is in the trash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trashed: Option<Box<Trashed>>,
    /// Set if it was created in another system. See [`Volume::identity`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// Its newest backups in the stores that it has used last.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: Backups,
    /// How often it may have lost data since its first backup. A snapshot keeps the number of its time.
    #[serde(skip_serializing_if = "is_default")]
    pub losses: u32,
    /// It had a backup policy at a peer, and has not been backed up here since.
    #[serde(skip_serializing_if = "Not::not")]
    pub needs_backups: bool,
    /// What replication has noted.
    #[serde(skip_serializing_if = "is_default")]
    pub replica: ReplicaNotes,
    /// Set while it has users as a share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<Box<Share>>,
    /// No data of its V-Tree is erasure coded. Its snapshots and clones have the same.
    #[serde(skip_serializing_if = "Not::not")]
    pub stays_mirrored: bool,
}

impl VolumeExtra {
    /// What a snapshot or clone begins with.
    pub fn of_copy(&self) -> Self {
        Self { losses: self.losses, stays_mirrored: self.stays_mirrored, ..Self::default() }
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Volume {
    /// True if it shows what was written to this layer of its tree.
    pub fn shows(&self, layer: SnapSeq) -> bool {
        self.newest_layers().any(|newest| newest.follows(layer))
    }

    /// Of each branch that it shows something of, the newest layer that it shows; its own branch first.
    pub fn newest_layers(&self) -> impl Iterator<Item = SnapSeq> {
        std::iter::once(self.snap_seq).chain(self.ancestors.iter().copied())
    }

    /// Where it was taken, if it is a snapshot. A clone is a volume like any other.
    pub fn snapshot_origin(&self) -> Option<Origin> {
        self.origin.filter(|origin| !origin.is_clone)
    }

    /// The volume from whose id the keys of its content are derived.
    pub fn key_root(&self) -> VolumeId {
        self.content_root.or(self.origin.map(|origin| origin.root)).unwrap_or(self.id)
    }

    /// True if it is this part of a replication group.
    pub fn is_replica(&self, part: Part) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.part == part)
    }

    /// True if erasure coding applies to its data. Local groups have no rows.
    pub fn may_be_coded(&self) -> bool {
        !self.extra.stays_mirrored && !self.is_local()
    }

    /// True if its pool reserves space for it now.
    pub fn reserves_space(&self) -> bool {
        self.is_thick && !self.removing
    }

    /// True if it has this label: `KEY=VALUE`, or `KEY` with any value.
    pub fn has_label(&self, selector: &str) -> bool {
        match selector.split_once('=') {
            Some((key, value)) => self.labels.get(key).is_some_and(|own| own == value),
            None => self.labels.contains_key(selector),
        }
    }

    /// True if nobody may write to it.
    pub fn is_read_only(&self) -> bool {
        self.is_limited || self.origin.is_some_and(|origin| origin.is_read_only)
    }

    /// Until when nobody can remove or change it, if that was ever said; seconds since 1970. Only what nobody writes to is locked.
    pub fn locked_until(&self) -> Option<u64> {
        self.labels.get(LOCK_LABEL).filter(|_| self.is_read_only())?.parse().ok()
    }

    /// True if it takes only what is overwritten later: a snapshot, or a clone, for as long as it has its tree in common with its
    /// volume. `find`: a volume by its id, if it is still there.
    pub fn is_copy<'a>(&self, find: impl FnOnce(VolumeId) -> Option<&'a Volume>) -> bool {
        self.origin.is_some_and(|origin| find(origin.volume).is_none_or(|of| of.vtree == self.vtree))
    }

    /// True if it is a snapshot or clone that was given this label, and has not inherited it. `find`: a volume by its id.
    pub fn has_own_label<'a>(&self, label: &str, find: impl FnOnce(VolumeId) -> Option<&'a Volume>) -> bool {
        let Some(origin) = self.origin.filter(|_| self.labels.contains_key(label)) else { return false };
        match self.labels.get(&source_label(label)) {
            Some(source) => *source == origin.volume.to_string(),
            // An earlier release did not name the source.
            None => find(origin.volume).is_none_or(|source| !source.labels.contains_key(label)),
        }
    }

    /// True if it is a snapshot that may still become nothing.
    pub fn is_incomplete(&self) -> bool {
        self.cut.is_some() && self.origin.is_some_and(|origin| Some(origin.taken) == self.cut)
    }
}

/// Where a snapshot or a clone comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The volume whose content it began with. It may be gone.
    pub volume: VolumeId,
    /// It was made to be written to.
    pub is_clone: bool,
    /// It was taken to be read only, and that limit was not lifted since.
    pub is_read_only: bool,
    /// When it was taken: those that were taken at one moment have this in common.
    pub taken: Revision,
    /// The first volume of its tree. Clients that encrypt derive the keys of all the others from its id too.
    pub root: VolumeId,
}

/// What a mapping allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessMode {
    /// Reads and writes.
    ReadWrite,
    /// Reads only.
    ReadOnly,
}

/// In a request to limit a mapping: this limit stays as it is.
pub const LIMIT_AS_IT_IS: u64 = u64::MAX;

/// Limits of a mapping; 0 means none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Limits {
    /// Requests per second.
    pub iops: u64,
    /// Bytes per second.
    pub bandwidth_bytes_per_s: u64,
}

/// The right of one client to use one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mapping {
    /// The volume.
    pub volume: VolumeId,
    /// The client.
    pub sdc: SdcId,
    /// What it allows now.
    pub access: AccessMode,
    /// It allows writes again once the limit of its volume is lifted.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_limited: bool,
    /// Its limits.
    pub limits: Limits,
    /// The generation under which it was mapped: the same for as long as the mapping stays, so that a block device that
    /// outlived its client's daemon is known as this mapping's or as an older one's.
    pub mapped: AttachGeneration,
    /// The generation in force. It is the client's session too: a client daemon that starts anew opens a new one, and
    /// nothing of an older one is ordered once that is fenced (I17).
    pub generation: AttachGeneration,
    /// The client that opened this generation: a number that its daemon draws at each start. 0: never opened.
    pub opened_by: u64,
    /// Older generations are fenced once every primary follows the map to this revision.
    pub fence_revision: Revision,
    /// True once every primary has confirmed the fence.
    pub fenced: bool,
    /// True while the mapping is being taken away: nobody may use it, it only waits for its fence.
    pub revoked: bool,
    /// Set if it exists only for this job. The client then neither attaches nor serves the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
}

/// A user's rights, each including those of the ones before it, except that `Security` is about users only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UserRole {
    /// Looks.
    Monitor,
    /// Makes and maps volumes.
    Configure,
    /// Manages servers, devices and the cluster.
    Administrator,
    /// Manages users and keys.
    Security,
    /// Everything.
    SuperUser,
}

/// An account. The password hash never leaves the metadata manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Its id.
    pub id: UserId,
    /// Its name.
    pub name: String,
    /// Its rights.
    pub role: UserRole,
    /// The name of the project that it is limited to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

/// A key of a protection domain, shared by its servers, under which the metadata manager signs tickets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainKey {
    /// Its id, carried in every ticket.
    pub id: KeyId,
    /// Whose it is.
    pub protection_domain: ProtectionDomainId,
    /// The secret.
    pub secret: [u8; 32],
}

impl std::fmt::Debug for DomainKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Secrets are never in logs.
        write!(f, "DomainKey {{ id: {}, protection_domain: {}, .. }}", self.id, self.protection_domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_own(volume: &Volume, label: &str, all: &[Volume]) -> bool {
        volume.has_own_label(label, |id| all.iter().find(|other| other.id == id))
    }

    fn volume(id: u64, of: Option<u64>, labels: &[(&str, &str)]) -> Volume {
        let origin = |volume| Origin {
            volume: VolumeId(volume),
            is_clone: false,
            is_read_only: false,
            taken: Revision(1),
            root: VolumeId(1),
        };
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Volume { id: VolumeId(id), origin: of.map(origin), labels, ..Volume::default() }
    }

    #[test]
    fn a_label_that_was_inherited_says_nothing_of_a_copy() {
        let (db, of_db) = (volume(1, None, &[]), VolumeId(1).to_string());
        let marked = [("backup.target", "s3://b"), ("backup.of", &*of_db), ("service.of", "4")];
        let all = [db.clone(), volume(2, Some(1), &marked), volume(3, Some(2), &marked), volume(4, Some(3), &marked)];
        let own: Vec<u64> = all.iter().filter(|v| is_own(v, "backup.target", &all)).map(|v| v.id.0).collect();
        assert_eq!(own, [2]);
        assert!(!is_own(&all[1], "service.name", &all));
        // As an earlier release marked them.
        let marked = &marked[..1];
        let all = [db, volume(2, Some(1), marked), volume(3, Some(2), marked), volume(5, Some(9), marked)];
        let own: Vec<u64> = all.iter().filter(|v| is_own(v, "backup.target", &all)).map(|v| v.id.0).collect();
        assert_eq!(own, [2, 5], "also where the volume is gone");
    }
}
