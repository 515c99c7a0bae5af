//! Commands and queries of the cluster, and their answers.
//!
//! People's verbs ([`AdminCommand`], [`Query`]) and the daemons' own requests ([`DaemonCommand`]). A changing command carries
//! a random request id; asked twice under the same id it takes effect once and gives the same answer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::address::{AddressChange, AddressRole};
use crate::advice::{Advice, Healing, Question};
use crate::assessment::Assessment;
use crate::audit::{AuditFilter, AuditLine};
use crate::backup_store::{StoreCheck, StoreView};
use crate::capacity::{Compress, PoolCapacity, is_default};
use crate::catalogue::{CataloguePage, StoreCatalogue};
use crate::coding::CodingCommand;
use crate::coding_estimate::PoolEstimate;
use crate::comparison::Comparison;
use crate::config::PgChange;
use crate::control::PeerRole;
use crate::disk::{BlankDisk, DeviceGrowth, DiskLabel};
use crate::epoch::{AttachGeneration, JournalPosition, Revision};
use crate::error::CommandError;
use crate::event::{Event, EventFilter};
use crate::file_system::{FileSystems, HostReport};
use crate::gain::Gain;
use crate::health::{DiskHealth, Media};
use crate::ids::{
    DeviceId, DeviceIncarnation, GroupId, Guid, JobId, MdmId, PgId, ProcessIncarnation, SdcId, SdsId, SdtId,
    StoragePoolId, SystemId, VolumeId,
};
use crate::invite::TokenView;
use crate::io::{MinuteIo, RecentDeviceIo, RecentIo};
use crate::job::{JobOrder, JobView};
use crate::latency::{DiskTimes, Explanation};
use crate::layout::LayoutKind;
use crate::location::Locality;
use crate::model::{
    AccessMode, Device, FaultSet, Limits, Mapping, Mdm, MdmRole, ProtectionDomain, RebuildSpeed, Sdc, Sds, StoragePool,
    System, Transport, User, UserRole, Volume,
};
use crate::mute::Mute;
use crate::nvme::{NvmeCommand, NvmeView, TargetCommand};
use crate::opening::OpeningProgress;
use crate::places::{Place, PlacesOf};
use crate::policy::{PolicyChange, PolicySettings, PolicyView};
use crate::project::{Amount, ProjectView};
use crate::protection::Protection;
use crate::recovery::RecoveryCommand;
use crate::release::DaemonVersion;
use crate::replication::{Goal, GroupChange, ReplicationCommand, ReplicationView, ReplicatorCommand};
use crate::share::{ShareAssignments, ShareCommand, ShareReport, ShareView};
use crate::task::{TaskEvent, TaskId};
use crate::trash::{TrashCommand, TrashView};

/// How people name an object: 16 hex digits are tried as an id first, then as a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ObjectRef(pub String);

impl From<&str> for ObjectRef {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

/// A change that people ask for. `Option<ObjectRef>` parents may be left out where there is only one to choose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // fields are named by their meaning; sizes are bytes
pub enum AdminCommand {
    RenameSystem {
        name: String,
    },
    AddMdm {
        name: String,
        role: MdmRole,
        address: String,
        peer_address: String,
        store_id: u64,
    },
    RemoveMdm {
        mdm: ObjectRef,
    },
    RenameMdm {
        mdm: ObjectRef,
        name: String,
    },
    AddProtectionDomain {
        name: String,
    },
    RenameProtectionDomain {
        protection_domain: ObjectRef,
        name: String,
    },
    RemoveProtectionDomain {
        protection_domain: ObjectRef,
    },
    AddFaultSet {
        name: String,
        protection_domain: Option<ObjectRef>,
    },
    RenameFaultSet {
        fault_set: ObjectRef,
        name: String,
    },
    RemoveFaultSet {
        fault_set: ObjectRef,
    },
    AddStoragePool {
        name: String,
        protection_domain: Option<ObjectRef>,
        /// 2, 3 or [`DECIDE_LATER`](crate::copies::DECIDE_LATER).
        copies: u8,
        /// 0: the default for that number of copies.
        min_isr: u8,
        /// 0: the default.
        pg_count: u32,
    },
    RenameStoragePool {
        storage_pool: ObjectRef,
        name: String,
    },
    RemoveStoragePool {
        storage_pool: ObjectRef,
    },
    /// Another number of copies, or of copies that must be in sync for writes, or another speed at which they are made.
    #[serde(rename = "SetCopies")]
    SetStoragePool {
        storage_pool: ObjectRef,
        /// 0: as it is.
        copies: u8,
        /// 0: as it is, or the default for another number of copies.
        min_isr: u8,
        /// None: as it is.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rebuild: Option<RebuildSpeed>,
    },
    /// The full form of `AddStoragePool`, with the kind of its disks.
    AddStoragePoolOfMedia {
        name: String,
        protection_domain: Option<ObjectRef>,
        copies: u8,
        min_isr: u8,
        pg_count: u32,
        media: Media,
        #[serde(default, skip_serializing_if = "LayoutKind::is_striped")]
        layout: LayoutKind,
    },
    /// The full form of `SetStoragePool`, with the settings for its disks and for compression. `None`: as it is.
    ConfigureStoragePool {
        storage_pool: ObjectRef,
        copies: u8,
        min_isr: u8,
        rebuild: Option<RebuildSpeed>,
        media: Option<Media>,
        discard: Option<bool>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        compress: Option<Compress>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pack_after_s: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        layout: Option<LayoutKind>,
        /// The parity of one more copy may take the spare server of erasure coding. The leader checks this, and does not log it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        accepts_no_spare: bool,
    },
    /// The devices of a pool estimate what compression would save. The result appears in [`PoolCapacity::estimate`].
    EstimateCompression {
        storage_pool: ObjectRef,
    },
    /// Compares the copies of a pool with each other now.
    VerifyStoragePool {
        storage_pool: ObjectRef,
    },
    AddSds {
        name: String,
        protection_domain: Option<ObjectRef>,
        fault_set: Option<ObjectRef>,
        addresses: Vec<String>,
    },
    /// The full form of `AddSds`, with a role for each address.
    AddSdsWithRoles {
        name: String,
        protection_domain: Option<ObjectRef>,
        fault_set: Option<ObjectRef>,
        addresses: Vec<(String, AddressRole)>,
    },
    /// An `address` without a port means the server's address on that host, or a new one with the port of its first.
    ChangeSdsAddress {
        sds: ObjectRef,
        address: String,
        change: AddressChange,
    },
    /// Moves a data server into a fault set, or out of its set. Copies that then share a fault set are made again elsewhere.
    SetFaultSet {
        sds: ObjectRef,
        fault_set: Option<ObjectRef>,
    },
    RenameSds {
        sds: ObjectRef,
        name: String,
    },
    RemoveSds {
        sds: ObjectRef,
        force: bool,
        /// Volumes whose last copies go with it, by name or id, or their storage pools: the leader refuses to lose data that is
        /// not named. Not logged.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        accept_loss: Vec<String>,
        /// Erase its disks that work, once they are empty. Ignored with `force`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        erase: bool,
    },
    AddDevice {
        name: Option<String>,
        sds: ObjectRef,
        storage_pool: Option<ObjectRef>,
        path: String,
    },
    RenameDevice {
        device: ObjectRef,
        name: String,
    },
    RemoveDevice {
        device: ObjectRef,
        force: bool,
        /// Volumes whose last copies go with it, by name or id, or their storage pools: the leader refuses to lose data that is
        /// not named. Not logged.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        accept_loss: Vec<String>,
        /// Erase its disk if that works, once it is empty. Ignored with `force`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        erase: bool,
    },
    /// Adds the disk at this path under the device's name, and empties the device once the disk is in use.
    ReplaceDevice {
        device: ObjectRef,
        path: String,
        /// Erase the old disk if it works, once it is empty.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        erase_old: bool,
    },
    /// `AddDevice` for a disk that may hold data, which is destroyed.
    EraseAndAddDevice {
        name: Option<String>,
        sds: ObjectRef,
        storage_pool: Option<ObjectRef>,
        path: String,
    },
    /// `ReplaceDevice` with a new disk that may hold data, which is destroyed.
    EraseAndReplaceDevice {
        device: ObjectRef,
        path: String,
        /// Erase the old disk if it works, once it is empty.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        erase_old: bool,
    },
    /// A device uses the space that its disk has gained. The leader fills in `to`. Answered when the space is in use.
    GrowDevice {
        device: ObjectRef,
        to: Option<DeviceGrowth>,
    },
    /// A device that is being removed stays.
    KeepDevice {
        device: ObjectRef,
    },
    /// The server of a failed device opens it again. Answered when the device is in use, or has failed again.
    ClearDeviceError {
        device: ObjectRef,
    },
    /// Discards the device's copies in groups whose copies differ, and rebuilds them from the other copies.
    RecopyDevice {
        device: ObjectRef,
    },
    /// What a damaged device has is served where no other copy was in sync; what it lost is given up.
    AcceptLoss {
        device: ObjectRef,
        /// The groups in which another device has a newer copy, which is served instead. The leader fills this in.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        newer: Vec<(PgId, DeviceId)>,
    },
    AddSdc {
        guid: Guid,
        name: Option<String>,
    },
    RenameSdc {
        sdc: ObjectRef,
        name: String,
    },
    RemoveSdc {
        sdc: ObjectRef,
    },
    /// From a caller, it means the default layout of the pool. In the log, it is striped.
    AddVolume {
        name: String,
        storage_pool: Option<ObjectRef>,
        size_bytes: u64,
        #[serde(default)]
        labels: BTreeMap<String, String>,
    },
    /// As `AddVolume`, with its whole size reserved.
    AddThickVolume {
        name: String,
        storage_pool: Option<ObjectRef>,
        size_bytes: u64,
        labels: BTreeMap<String, String>,
    },
    /// As `AddVolume`, but striped in any pool. The leader logs `AddVolume` for it.
    AddStripedVolume {
        name: String,
        storage_pool: Option<ObjectRef>,
        size_bytes: u64,
        labels: BTreeMap<String, String>,
    },
    /// As `AddVolume`, with placement groups of its own. `near` is the data server that is to lead them. The bands of a pool's first
    /// local volume are at most `band_bytes_max`, so that tests reach their ends with little data.
    AddLocalVolume {
        name: String,
        storage_pool: Option<ObjectRef>,
        size_bytes: u64,
        labels: BTreeMap<String, String>,
        near: Option<ObjectRef>,
        band_bytes_max: Option<u64>,
        /// Beyond the pool's budget, it is striped instead of refused.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        or_striped: bool,
    },
    /// Reserves the whole size of a volume, or ends the reservation.
    SetThick {
        volume: ObjectRef,
        is_thick: bool,
    },
    /// An empty value takes the label away.
    LabelVolume {
        volume: ObjectRef,
        key: String,
        value: String,
    },
    RenameVolume {
        volume: ObjectRef,
        name: String,
    },
    ResizeVolume {
        volume: ObjectRef,
        size_bytes: u64,
    },
    RemoveVolume {
        volume: ObjectRef,
        /// The leader refuses to remove what is not a snapshot. Not logged.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        only_snapshot: bool,
    },
    MapVolume {
        volume: ObjectRef,
        sdc: ObjectRef,
        access: AccessMode,
        limits: Limits,
        allow_multiple: bool,
    },
    /// `sdc` left out: from all. Answered once every server refuses the client (P8).
    UnmapVolume {
        volume: ObjectRef,
        sdc: Option<ObjectRef>,
    },
    /// A limit that is [`crate::model::LIMIT_AS_IT_IS`] is not changed; entries of the log never say so.
    SetMappingLimits {
        volume: ObjectRef,
        sdc: ObjectRef,
        limits: Limits,
    },
    AddUser {
        name: String,
        role: UserRole,
        password_hash: String,
    },
    RemoveUser {
        user: ObjectRef,
    },
    SetPassword {
        user: ObjectRef,
        password_hash: String,
    },
    /// Nobody joins by this token any more.
    RemoveJoinToken {
        token: ObjectRef,
    },
    /// Another host may join as this server, which must not run.
    ResetSds {
        sds: ObjectRef,
    },
    /// Another host may join as this client, which must not run.
    ResetSdc {
        sdc: ObjectRef,
    },
    /// A new key for the servers of a protection domain. The previous key stays valid until its tickets have expired. With `at_once` it
    /// is revoked now, and peers that authenticated with it must authenticate again.
    RotateDomainKey {
        protection_domain: ObjectRef,
        at_once: bool,
    },
    /// A new certificate authority. `authority` is filled in by the leader, which makes it.
    RotateAuthority {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        authority: Option<Box<NewAuthority>>,
    },
    /// Stops trusting the previous CA, even if daemons still hold certificates that it signed.
    DropFormerAuthority,
    /// The full form of `AddProtectionDomain`, which means [`Transport::OF_NEW_DOMAINS`] from a caller, and `Crc` in a log.
    AddProtectionDomainWith {
        name: String,
        transport: Transport,
    },
    SetTransport {
        protection_domain: ObjectRef,
        transport: Transport,
    },
    /// Takes a data server out for a while. `protected`: others make one more copy of its data first.
    MaintainSds {
        sds: ObjectRef,
        for_s: u64,
        protected: bool,
    },
    EndMaintenance {
        sds: ObjectRef,
    },
    /// A data server behaves as after a failure for some seconds. Refused unless all volumes go on without it.
    RehearseFailure {
        sds: ObjectRef,
    },
    /// What a client may do with a volume from now on. Answered once every server refuses what was allowed before.
    SetMappingAccess {
        volume: ObjectRef,
        sdc: ObjectRef,
        access: AccessMode,
    },
    /// Snapshots of volumes, all as of one moment. Answered once they are complete.
    AddSnapshots {
        snapshots: Vec<NewSnapshot>,
        is_clone: bool,
        /// Nobody may ever write to them.
        #[serde(default)]
        is_read_only: bool,
    },
    /// Gives a volume the content of one of its snapshots. What it had becomes a snapshot of the name
    /// `keep`, if there is one; empty: after the volume.
    RestoreVolume {
        /// Left out: the one that the snapshot was taken of.
        volume: Option<ObjectRef>,
        snapshot: ObjectRef,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keep: Option<String>,
    },
    /// What all clients together may do with a volume at the most. Answered once every server refuses what was allowed before.
    SetAccessLimit {
        volume: ObjectRef,
        access: AccessMode,
    },
    /// Stops the notifications of current alerts for a time. Without an object: of all that have this code.
    MuteAlert {
        code: String,
        object: Option<String>,
        for_s: u64,
        /// The objects that are meant, with the severities of their alerts. Callers leave it empty: the leader fills it in.
        found: BTreeMap<String, Severity>,
    },
    UnmuteAlert {
        code: String,
        object: Option<String>,
    },
    /// Notes settings that change nothing here, for clients of ScaleIO.
    KeepSettings {
        protection_domain: ObjectRef,
        settings: BTreeMap<String, String>,
    },
    /// Answered with the job's id. If a job with this order is running, that is its id. `sdc`: a client that may run it.
    StartJob {
        order: JobOrder,
        sdc: Option<ObjectRef>,
    },
    /// `job`: its id, or its volume.
    CancelJob {
        job: ObjectRef,
    },
    /// Whether a client may run jobs for volumes that are not mapped to it.
    AllowJobs {
        sdc: ObjectRef,
        is_allowed: bool,
    },
    AddPolicy {
        name: String,
        settings: PolicySettings,
        volumes: Vec<ObjectRef>,
        is_paused: bool,
    },
    ChangePolicy {
        policy: ObjectRef,
        change: PolicyChange,
    },
    AddProject {
        name: String,
        quota: Amount,
    },
    /// `None`: as it is. 0: no limit.
    SetProjectQuota {
        project: ObjectRef,
        bytes: Option<u64>,
        volumes: Option<u64>,
    },
    RemoveProject {
        project: ObjectRef,
    },
    /// Moves a volume with all its snapshots and clones into a project, or out of all.
    SetVolumeProject {
        volume: ObjectRef,
        project: Option<ObjectRef>,
    },
    /// As `AddUser`, for an account that is limited to a project.
    AddProjectUser {
        name: String,
        role: UserRole,
        password_hash: String,
        project: ObjectRef,
    },
    /// Limits an account to a project, or lifts the limit.
    SetUserProject {
        user: ObjectRef,
        project: Option<ObjectRef>,
    },
    /// About NVMe targets and hosts.
    Nvme(NvmeCommand),
    /// About replication groups and peers.
    Replication(ReplicationCommand),
    /// A decision after a disaster.
    Recovery(RecoveryCommand),
    /// About erasure coding.
    Coding(CodingCommand),
    /// About removed volumes that can be restored.
    Trash(TrashCommand),
    /// About volumes whose files several hosts use.
    Share(ShareCommand),
    /// About named zones.
    Zone(crate::zone::ZoneCommand),
}

impl DaemonCommand {
    /// The changes of groups that it asks for.
    pub fn pg_changes(&self) -> &[PgChange] {
        match self {
            Self::ChangePg(change) => std::slice::from_ref(change),
            Self::ChangePgs(changes) => changes,
            _ => &[],
        }
    }
}

impl AdminCommand {
    /// With `is_thick`, turns `AddVolume` into `AddThickVolume`. Other commands stay as they are.
    #[must_use]
    pub fn thick_if(self, is_thick: bool) -> Self {
        match self {
            Self::AddVolume { name, storage_pool, size_bytes, labels } if is_thick => {
                Self::AddThickVolume { name, storage_pool, size_bytes, labels }
            }
            other => other,
        }
    }

    /// Turns `AddVolume` into the command for this layout. Other commands stay as they are.
    #[must_use]
    pub fn with_layout(self, layout: Option<LayoutKind>) -> Self {
        match (self, layout) {
            (Self::AddVolume { name, storage_pool, size_bytes, labels }, Some(LayoutKind::Local)) => {
                Self::AddLocalVolume {
                    name,
                    storage_pool,
                    size_bytes,
                    labels,
                    near: None,
                    band_bytes_max: None,
                    or_striped: false,
                }
            }
            (Self::AddVolume { name, storage_pool, size_bytes, labels }, Some(LayoutKind::Striped)) => {
                Self::AddStripedVolume { name, storage_pool, size_bytes, labels }
            }
            (other, _) => other,
        }
    }

    /// As [`Self::with_layout`], but only if the pool has another default. Managers of release 0.5.0 know only `AddVolume`.
    #[must_use]
    pub fn with_layout_in(self, pool: &StoragePool, layout: Option<LayoutKind>) -> Self {
        self.with_layout(layout.filter(|layout| *layout == LayoutKind::Local || *layout != pool.layout))
    }
}

/// A snapshot to be taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSnapshot {
    /// Of which volume.
    pub volume: ObjectRef,
    /// What it is to be called; empty: after its volume.
    pub name: String,
    /// Its labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// An authority that follows another one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAuthority {
    /// How many the system has had, this one included.
    pub number: u32,
    /// Its certificate.
    pub certificate_pem: String,
    /// Its key. A secret.
    pub key_pem: String,
    /// Its certificate, signed by the one before.
    pub cross_pem: String,
}

impl std::fmt::Debug for NewAuthority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NewAuthority {{ number: {}, .. }}", self.number) // secrets are never in logs
    }
}

/// The state of a store, as its server found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreVerdict {
    /// All that was acknowledged is there.
    Clean,
    /// The journal ends in a torn frame: nothing acknowledged is missing unless the disk lied.
    TailUncertain,
    /// Acknowledged data may be missing (I12).
    Suspect,
}

/// A device as its server presents it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct PresentedDevice {
    pub device: DeviceId,
    pub incarnation: DeviceIncarnation,
    pub open_count: u64,
    pub size_bytes: u64,
    pub verdict: StoreVerdict,
    /// Where its server found it, if that is another path than the recorded one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// What is printed on the disk, and where it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskLabel>,
    /// Where its journal ends. Release 0.5.0 does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalPosition>,
    /// Its server has found that it is an older state of the device. The verdict is then `Suspect`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rolled_back: bool,
}

/// What the daemons ask on their own account. The connection's certificate says who asks: a request that names another
/// server or client than that is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum DaemonCommand {
    /// A process of a data server has started. `nonce` is random for each start, so that a repeated request gives the same
    /// incarnation. Answered with [`CommandAnswer::SdsRegistered`].
    RegisterSds { sds: SdsId, nonce: u64, addresses: Vec<String>, devices: Vec<PresentedDevice> },
    /// A device was opened later than its server registered.
    PresentDevice { sds: SdsId, incarnation: ProcessIncarnation, device: PresentedDevice },
    /// A device in state `Adding` was formatted and opened.
    DeviceReady { sds: SdsId, incarnation: ProcessIncarnation, device: PresentedDevice },
    /// It cannot be: `reason` for people.
    DeviceRefused { sds: SdsId, incarnation: ProcessIncarnation, device: DeviceId, reason: String },
    /// The device had a write or flush error (F13), or could not be opened again. The process no longer uses it.
    DeviceFailed {
        sds: SdsId,
        incarnation: ProcessIncarnation,
        device: DeviceId,
        reason: String,
        /// The last opening that has ended. A late report does not affect a later opening.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        open_count: Option<u64>,
    },
    /// The device has grown as far as it can on the disk size that was ordered.
    DeviceGrown { sds: SdsId, incarnation: ProcessIncarnation, device: DeviceId, to: DeviceGrowth },
    /// A primary asks for a change of its group.
    ChangePg(PgChange),
    /// The same for at most [`crate::limits::PG_CHANGES_MAX`] groups. Each change stands alone; one that is refused is skipped.
    ChangePgs(Vec<PgChange>),
    /// A data client has started. `ip` is filled in by the leader, which sees where the client calls from.
    RegisterSdc {
        guid: Guid,
        name: Option<String>,
        address: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ip: Option<String>,
    },
    /// A data client opens a mapping: older generations are fenced, then a ticket is given. `opener` is random for each
    /// start of the daemon, so that a repeated request gives the same generation. Answered with [`CommandAnswer::Opened`].
    OpenMapping { volume: VolumeId, sdc: SdcId, opener: u64 },
    /// A data client has copied volumes, lets nothing of them be under way, and has them go on where their copies are.
    MoveVolumes { sdc: SdcId, moves: Vec<VolumeMove> },
    /// The runner of a job reports on its task. Never refused; answered with [`CommandAnswer::Applied`].
    ReportTask { sdc: SdcId, task: TaskId, event: TaskEvent },
    /// From an NVMe target.
    Target { sdt: SdtId, command: TargetCommand },
    /// From a replicator.
    Replicator { sdc: SdcId, command: ReplicatorCommand },
}

/// A volume that goes on in the place of its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    /// The volume.
    pub volume: VolumeId,
    /// Its copy, which gets the place that the volume leaves.
    pub to: VolumeId,
    /// Under which the client has it open; none if nobody has it.
    pub generation: Option<AttachGeneration>,
}

/// What a changing command gives back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum CommandAnswer {
    /// Done; nothing to tell.
    Done,
    /// The id of what was made or changed, as 16 hex digits' worth of number.
    Object { id: u64 },
    /// A volume was made or resized: the size that it really got.
    Volume { id: VolumeId, size_bytes: u64 },
    /// A device was recorded; its server formats it next.
    DeviceRecorded { id: DeviceId, incarnation: DeviceIncarnation },
    /// A mapping was made or is being taken away; complete once fenced.
    Mapping { volume: VolumeId, sdc: SdcId, generation: AttachGeneration, fence_revision: Revision },
    /// Mappings that are being taken away, or are opened anew; complete once fenced.
    Unmapping { volume: VolumeId, sdcs: Vec<SdcId>, fence_revision: Revision },
    /// The incarnation of the process, and the revision at which it counts.
    SdsRegistered { incarnation: ProcessIncarnation, revision: Revision, refused: Vec<(DeviceId, String)> },
    /// Who the client is in this system.
    SdcRegistered { id: SdcId },
    /// The generation in force for this opener, usable once fenced.
    Opened { generation: AttachGeneration, fence_revision: Revision },
    /// A server was taken out: complete once it may be stopped.
    InMaintenance { sds: SdsId, until_s: u64 },
    /// The same for all servers of a zone.
    ZoneInMaintenance { servers: Vec<SdsId>, until_s: u64 },
    /// Snapshots are being taken, in the order in which they were asked for; complete once `cut` is none in all of them.
    Snapshots { taken: Revision, volumes: Vec<VolumeId> },
    /// The map of this revision has all effects of the command.
    Applied { revision: Revision },
    /// A replication group is changing; complete once it has reached the goal.
    Replication { group: GroupId, goal: Goal },
}

/// A question. Answered from the leader's applied state, confirmed by a read index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The records and the state of everything: [`SystemView`].
    System,
    /// Who is the leader and how the group does: [`ClusterView`]. Any member answers.
    Cluster,
    /// Accounts.
    Users,
    /// Like [`Query::System`], but of volumes only what has changed after a revision that the asker has seen; all of them
    /// where the revision is 0, or what went since is not known any more.
    SystemSince(Revision),
    /// Who did what.
    Audit(AuditFilter),
    /// Join tokens, without their secrets.
    JoinTokens,
    /// What was wrong, from when until when.
    Events(EventFilter),
    /// May people do what they have in mind?
    May(Question),
    /// Where is the data of a volume, or what does a device hold?
    Places(PlacesOf),
    /// Where does the time of a volume's requests go?
    WhySlow(ObjectRef),
    /// How far is a job?
    Job(JobId),
    /// Which project is the caller limited to? Any member answers.
    Scope,
    /// What protects each volume? Volumes without anything to say are left out.
    Protection,
    /// What would this change of a group's roles do, and what stands in its way? Answered by [`QueryAnswer::May`].
    RoleChange(ObjectRef, GroupChange),
    /// Which shares do I own and use? Only a data client asks this.
    Shares(ShareReport),
    /// This is what I have found in the backup store of this name. Only a data client sends this.
    BackupStore(String, Box<StoreCheck>),
    /// This is how full the volumes of my host are, and who uses them. Answered with `Noted`.
    FileSystems(HostReport),
    /// These are some of the backups in a store. Answered with `CatalogueFrom` or `Noted`.
    Catalogue(CataloguePage),
    /// Which backups do the named stores have?
    Backups,
    /// Would these commands be carried out, one after the other? Answered with `Noted`, or with the first refusal.
    Trial(Vec<AdminCommand>),
}

/// The most commands of a [`Query::Trial`].
pub const TRIED_MAX: usize = 200;

impl Query {
    /// Asks for the system without its volumes and their figures. A leader of release 0.5.0 answers with them.
    pub const WITHOUT_VOLUMES: Self = Self::SystemSince(Revision(u64::MAX));
}

/// An answer to a question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum QueryAnswer {
    System(Box<SystemView>),
    Cluster(ClusterView),
    Users(Vec<User>),
    /// `view.volumes` are those that changed after `from`, `removed` those that went; `from` is 0 where they are all.
    SystemSince {
        view: Box<SystemView>,
        from: Revision,
        removed: Vec<VolumeId>,
    },
    /// The oldest first.
    Audit(Vec<AuditLine>),
    JoinTokens(Vec<TokenView>),
    /// The oldest first.
    Events(Vec<Event>),
    May(Advice),
    Places(Vec<Place>),
    WhySlow(Explanation),
    Job(Box<JobView>),
    Scope(Option<String>),
    /// In the order of the volumes' ids.
    Protection(Vec<Protection>),
    /// To `Shares`.
    Shares(ShareAssignments),
    /// To `BackupStore`: true if the store was found empty, although this system has backups there.
    BackupStore(bool),
    /// To `BackupStore` or `Catalogue`: the leader wants the store's backups from this position on.
    CatalogueFrom(u32),
    Backups(Vec<StoreCatalogue>),
}

impl QueryAnswer {
    /// The view in an answer to `System` or `SystemSince`.
    pub fn into_view(self) -> Option<SystemView> {
        match self {
            Self::System(view) | Self::SystemSince { view, .. } => Some(*view),
            _ => None,
        }
    }
}

/// Everything there is to see, at one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemView {
    /// The system.
    pub system: System,
    /// The revision of the map that this shows.
    pub revision: Revision,
    /// Protection domains.
    pub protection_domains: Vec<ProtectionDomain>,
    /// Fault sets.
    pub fault_sets: Vec<FaultSet>,
    /// Pools with their statistics.
    pub storage_pools: Vec<StoragePoolView>,
    /// Servers.
    pub sds: Vec<Sds>,
    /// Devices with their statistics.
    pub devices: Vec<DeviceView>,
    /// Clients; `connected` as the leader sees it.
    pub sdcs: Vec<SdcView>,
    /// Volumes.
    pub volumes: Vec<Volume>,
    /// Mappings.
    pub mappings: Vec<Mapping>,
    /// The metadata manager.
    pub cluster: ClusterView,
    /// What is wrong at present, the worst first. Empty: healthy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<Alert>,
    /// The muted alerts: see [`Self::is_muted`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mutes: Vec<Mute>,
    /// I/O of the last seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub io: Vec<RecentIo>,
    /// The same of devices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub device_io: Vec<RecentDeviceIo>,
    /// I/O of the last hour, as far as the leader has led so long: the oldest minute first. Empty if there was none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hour: Vec<MinuteIo>,
    /// What volumes take, where it is known and not nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_use: Vec<VolumeUse>,
    /// Since when each alert has been there, in the order of `alerts`, in seconds since 1970; 0: not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts_since_s: Vec<u64>,
    /// Volumes of which parts cannot be read, or cannot be written, at present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable_volumes: Vec<VolumeId>,
    /// The leader's conclusions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub assessment: Assessment,
    /// The versions of the daemons that have connected to the leader, ordered by daemon.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<DaemonVersion>,
    /// Disks that could be added, each with a server that sees it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blank_disks: Vec<(SdsId, BlankDisk)>,
    /// The jobs that run and the latest ones that have ended, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobView>,
    /// The clients that may run jobs for all volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub job_runners: Vec<SdcId>,
    /// Policies for snapshots and backups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<PolicyView>,
    /// Projects, in the order of their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub projects: Vec<ProjectView>,
    /// The project that the caller is limited to. The view then has no other volumes, and no servers, devices or alerts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// NVMe targets, paths and namespaces.
    #[serde(default, skip_serializing_if = "NvmeView::is_empty")]
    pub nvme: NvmeView,
    /// Replication groups and peers.
    #[serde(default, skip_serializing_if = "ReplicationView::is_empty")]
    pub replication: ReplicationView,
    /// Fields that are encoded as a nested map.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extra: ViewExtra,
}

/// The newer fields of a [`SystemView`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ViewExtra {
    /// See [`SystemView::trash`]. A leader of release 0.5.0 gives `None` until all managers know the trash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trash: Option<Vec<TrashView>>,
    /// See [`SystemView::share`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shares: Vec<ShareView>,
    /// The named backup stores, in the order of their names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backup_stores: Vec<StoreView>,
    /// What the removal of each snapshot alone would free. Those that are not measured yet are left out.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub snapshot_gains: BTreeMap<VolumeId, Gain>,
    /// See [`SystemView::file_system`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_systems: Option<FileSystems>,
    /// What erasure coding would make of each pool, for some minutes after an estimate.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub coding_estimates: BTreeMap<StoragePoolId, PoolEstimate>,
    /// See [`SystemView::locality`]. In the order of the trees, without those that nobody uses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub localities: Vec<Locality>,
    /// The number of local placement groups, in the pools that have any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub local_groups: BTreeMap<StoragePoolId, u64>,
}

impl SystemView {
    /// How far a volume has followed its user. `None` if it is striped.
    pub fn locality(&self, volume: &Volume) -> Option<Locality> {
        let all = &self.extra.localities;
        let found = all.binary_search_by_key(&volume.vtree, |own| own.vtree);
        volume.first_group.map(|_| found.map_or(Locality::unused(volume.vtree), |at| all[at]))
    }

    /// What a volume takes.
    pub fn use_of(&self, volume: VolumeId) -> VolumeUse {
        let found = self.volume_use.binary_search_by_key(&volume, |own| own.volume);
        found.map_or(VolumeUse { volume, ..VolumeUse::default() }, |at| self.volume_use[at])
    }

    /// The volume or snapshot with this id.
    pub fn volume(&self, id: VolumeId) -> Option<&Volume> {
        self.volumes.binary_search_by_key(&id, |volume| volume.id).ok().map(|at| &self.volumes[at])
    }

    /// The version that a daemon runs, if it is known.
    pub fn version_of(&self, daemon: PeerRole) -> Option<&str> {
        let at = self.versions.binary_search_by_key(&daemon, |known| known.daemon).ok()?;
        Some(&self.versions[at].version)
    }

    /// What the volumes of each pool may grow to together. Snapshots and clones take only what is overwritten later.
    pub fn provisioned_bytes(&self) -> BTreeMap<StoragePoolId, u64> {
        let volumes: BTreeMap<VolumeId, &Volume> = self.volumes.iter().map(|volume| (volume.id, volume)).collect();
        let mut provisioned = BTreeMap::new();
        for volume in self.volumes.iter().filter(|volume| !volume.removing) {
            if !volume.is_copy(|id| volumes.get(&id).copied()) {
                *provisioned.entry(volume.pool).or_insert(0) += volume.size_bytes;
            }
        }
        provisioned
    }
}

/// Bytes that a volume takes, each counted once, however many copies there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    /// The volume.
    pub volume: VolumeId,
    /// What goes with it: no other volume shows it.
    pub own_bytes: u64,
    /// What snapshots, clones or their volume show, too.
    pub shared_bytes: u64,
    /// What all of them take together.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub tree_bytes: u64,
    /// The part of the shared bytes that it has overwritten since. `None` for a snapshot, and until the servers have measured it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overwritten_bytes: Option<u64>,
}

impl VolumeUse {
    /// The data that a volume of this size shows. Without a measurement, it is an upper limit.
    pub fn data_bytes(&self, size_bytes: u64) -> u64 {
        (self.own_bytes + self.shared_bytes.saturating_sub(self.overwritten_bytes.unwrap_or(0))).min(size_bytes)
    }
}

fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

/// How bad an [`Alert`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// Data is safe and served, with less in reserve than there should be.
    Warning,
    /// Data is not served, or is lost.
    Critical,
}

impl Severity {
    /// As people and programs read it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// Something that is wrong with the system at present.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// How bad it is.
    pub severity: Severity,
    /// What kind it is, such as `device_failed`: never changes, for programs.
    pub code: String,
    /// What it is about, as people call it: `device 'sdb' of SDS 'sds1'`.
    pub object: String,
    /// What is wrong, and what it means for the data.
    pub message: String,
    /// What to do.
    pub remedy: String,
}

/// A pool and how it does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoragePoolView {
    /// The record.
    pub pool: StoragePool,
    /// Raw bytes of its devices.
    pub capacity_bytes: u64,
    /// Raw bytes in use, as last reported.
    pub used_bytes: u64,
    /// Placement groups with all copies in sync.
    pub healthy_pgs: u32,
    /// Placement groups that serve with fewer copies.
    pub degraded_pgs: u32,
    /// Placement groups that nobody serves.
    #[serde(rename = "dark_pgs")]
    pub unavailable_pgs: u32,
    /// The data still to be copied, in whole chunks. Several small layers count as one.
    pub rebuild_chunks_left: u64,
    /// Estimated seconds until they are made, once a rate is known.
    pub rebuild_remaining_s: Option<u64>,
    /// Seconds until it is full, if it fills up as within the last hour; none if that is not in sight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_in_s: Option<u64>,
    /// Servers in maintenance of which copies are missing: they are waited for, and nothing is copied in their place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<SdsId>,
    /// How much data it can hold, with all copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<PoolRoom>,
    /// Whether all copies fit on the rest after a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healing: Option<Healing>,
    /// The same after the failure of one host, where `healing` is about whole fault sets. `None` unless a set has several hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_healing: Option<Healing>,
    /// The most data whose copies would all fit after the largest fault set has failed, or a server if no set can be rebuilt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healable_bytes: Option<u64>,
    /// What came of the last comparison of its copies, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
    /// What compression saves, and what thick volumes reserve.
    #[serde(default, skip_serializing_if = "is_default")]
    pub capacity: PoolCapacity,
}

/// Bytes of data, each counted once, however many copies there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolRoom {
    /// What fits at present, each copy on another server.
    pub capacity_bytes: u64,
    /// What can still be written until the first device is full.
    pub free_bytes: u64,
}

impl PoolRoom {
    /// What is taken.
    pub fn used_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.free_bytes)
    }

    /// How full it is.
    pub fn used_percent(&self) -> u64 {
        (u128::from(self.used_bytes()) * 100 / u128::from(self.capacity_bytes.max(1))) as u64
    }
}

impl StoragePoolView {
    /// Bytes in use by so many of its groups, as long as they are average ones.
    pub fn used_by(&self, groups: u32) -> u64 {
        let all = u64::from(self.healthy_pgs) + u64::from(self.degraded_pgs) + u64::from(self.unavailable_pgs);
        (u128::from(self.used_bytes) * u128::from(groups) / u128::from(all.max(1))) as u64
    }

    /// How much data it can hold and still take.
    pub fn data_room(&self) -> PoolRoom {
        let copies = u64::from(self.pool.copies.max(1));
        self.room.unwrap_or(PoolRoom {
            capacity_bytes: self.capacity_bytes / copies,
            free_bytes: self.capacity_bytes.saturating_sub(self.used_bytes) / copies,
        })
    }

    /// Room for data, once each copy is counted.
    pub fn free_for_data(&self) -> u64 {
        self.data_room().free_bytes
    }
}

/// A device and how it does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceView {
    /// The record.
    pub device: Device,
    /// Bytes in use, as last reported.
    pub used_bytes: u64,
    /// Why its server cannot use it at present, in words for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// What is printed on the disk, and where it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskLabel>,
    /// What its server measures of the disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hardware: Option<Box<Hardware>>,
}

impl DeviceView {
    /// All fields are `None` if nothing is known.
    pub fn health(&self) -> DiskHealth {
        self.hardware.as_ref().and_then(|hardware| hardware.health).unwrap_or_default()
    }
}

/// What a server measures of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hardware {
    /// Its operations of the last 15 seconds, unless it is idle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub times: Option<DiskTimes>,
    /// What it says about itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<DiskHealth>,
    /// What `device grow` would add, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub can_grow_by_bytes: Option<u64>,
    /// Why its free space is not discarded any more.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discard_problem: Option<String>,
    /// The used share of its chunk table, from 1 % on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chunk_table_percent: Option<u64>,
    /// Its server is reading it in, and makes progress.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_opening: bool,
    /// True if its server uses io_uring for it, and false if it uses threads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uses_io_uring: Option<bool>,
    /// How far the opening is, while `is_opening`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub opening: Option<OpeningProgress>,
    /// How much of it is zeroed, while it is being erased.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erased_percent: Option<u64>,
}

/// A client and whether it is there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SdcView {
    /// The record.
    pub sdc: Sdc,
    /// True while it follows the map at the leader or has been heard of lately.
    pub connected: bool,
    /// For how long the leader has not heard of it, in milliseconds; at most for how long it leads.
    #[serde(default)]
    pub silent_ms: u64,
}

/// The metadata manager's group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    /// The system.
    pub system: SystemId,
    /// Its name.
    pub name: String,
    /// The members.
    pub members: Vec<MdmView>,
    /// The leader, if this member knows of one.
    pub leader: Option<MdmId>,
    /// The member that answers.
    pub answered_by: MdmId,
    /// The certificates of the system's authorities, where the first is not the only one any more: what tools are to trust.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority_pem: Option<String>,
}

/// A member and whether it is there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MdmView {
    /// The record.
    pub mdm: Mdm,
    /// True if the answering member has heard of it lately (always true of itself).
    pub connected: bool,
}

/// What came of a command.
pub type CommandResult = Result<CommandAnswer, CommandError>;
