//! The control conversation: what daemons and tools say to the metadata manager, inside TLS.
//!
//! ```text
//! peer                              MDM
//!  | Hello{versions, system, role}   |
//!  |-------------------------------->|   refused: one Refused{why}, then the connection ends
//!  |<--------------------------------| Welcome{version, system, mdm, leader}
//!  | Request{id, ..} ------------->  |   any number, answered in any order
//!  | <-------------- Response{id, ..}|
//!  | Follow{view, have} ----------->  |   once; then deltas are pushed as the map changes
//!  | <---------------- Push(MapDelta)|   a large one has `MapPart`s before it
//!  | Heartbeat -------------------->  |   data servers, on a connection of its own, to every MDM
//!  | <---------------- HeartbeatAck  |   `mdm rescue` answers Recall, and gets a Recollection
//! ```
//!
//! Messages are MessagePack maps with named fields: an older reader skips what it does not know. Roles other than `Tool` and
//! `Joiner` need a certificate that names the same role and id; a tool logs in with a password or shows a session token.

use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use crate::backlog::Backlog;
use crate::capacity::{DeviceCapacity, is_default};
use crate::coding::CodingReport;
use crate::coding_estimate::DeviceEstimate;
use crate::command::{AdminCommand, CommandAnswer, DaemonCommand, Query, QueryAnswer};
use crate::comparison::ComparisonReport;
use crate::damage::{DiskDamage, StandbyLoss};
use crate::disk::{BlankDisk, DeviceGrowth};
use crate::epoch::{JournalPosition, Revision, SnapSeq, Version};
use crate::erasure::ErasureProgress;
use crate::error::CommandError;
use crate::event::TestReport;
use crate::feature::Feature;
use crate::gain::GainReport;
use crate::health::DiskHealth;
use crate::ids::{DeviceId, MdmId, PgId, ProcessIncarnation, SdcId, SdsId, SdtId, SystemId, VolumeId, VtreeId};
use crate::invite::TokenOrder;
use crate::io::{DeviceIo, IoReport};
use crate::latency::LatencyReport;
use crate::limits::{CONTROL_FRAME_BYTES_MAX, HANDSHAKE_BYTES_MAX, SDS_FRAME_BYTES_MAX, UNPACKED_BYTES_MAX};
use crate::map::{MapDelta, MapView};
use crate::memory::MemoryReport;
use crate::model::UserRole;
use crate::msgpack;
use crate::nvme::TargetReport;
use crate::opening::OpeningProgress;
use crate::recollection::Recollection;
use crate::recovery::Leftovers;
use crate::replication::{Briefing, ReplicatorReport};
use crate::slow::DiskLoad;
use crate::task::{Assignments, RunnerReport};
use crate::ticket::Credential;
use crate::usage::{Latency, Usage};

/// The newest version of this conversation.
pub const CONTROL_VERSION: u16 = 12;
/// The oldest that is still spoken: that of release 0.5.0.
pub const CONTROL_VERSION_MIN: u16 = 12;

/// By which rules this release reads and applies entries of the managers' log. Grows with each change that adds kinds
/// of entries or applies one otherwise; a group goes by rules that all of its members know.
pub const LOG_RULES: u16 = Feature::Zones.log_rules();
/// The rules that every member knows: those of release 0.5.0. A leader brings them in force before it logs anything else.
pub const LOG_RULES_MIN: u16 = Feature::ErasureCoding.log_rules();

/// Who a peer says it is; its certificate must say the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PeerRole {
    /// A member of the metadata manager's group.
    Mdm(MdmId),
    /// A data server.
    Sds(SdsId),
    /// A data client, by the id it was given when it joined.
    Sdc(SdcId),
    /// A person's tool or the plugin; logs in.
    Tool,
    /// A daemon that has no certificate yet; may only join.
    Joiner,
    /// An NVMe target.
    Sdt(SdtId),
}

impl PeerRole {
    /// Longest message that metadata managers take from such a peer, in bytes; a longer one ends the connection.
    pub fn message_bytes_max(self) -> usize {
        match self {
            Self::Sds(_) | Self::Sdt(_) => SDS_FRAME_BYTES_MAX,
            _ => HANDSHAKE_BYTES_MAX,
        }
    }
}

/// A control message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)] // the conversation above names them
pub enum ControlMessage {
    /// `system` may be unknown to a tool that was only given an address. `log_rules`: [`LOG_RULES`] of a metadata manager, and
    /// `peer_address` where the other members reach it: one that returns may know only where it was.
    Hello {
        version_min: u16,
        version_max: u16,
        system: Option<SystemId>,
        role: PeerRole,
        #[serde(default, skip_serializing_if = "is_none_known")]
        log_rules: u16,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        peer_address: Option<String>,
        /// [`crate::release::VERSION`] of the caller.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        release: Option<String>,
    },
    Welcome {
        version: u16,
        system: SystemId,
        mdm: MdmId,
        leader: Option<MdmAddress>,
    },
    Refused {
        error: CommandError,
    },
    Request {
        id: u64,
        request: Box<Request>,
    },
    Response {
        id: u64,
        result: Result<Box<Response>, RequestError>,
    },
    Follow {
        view: MapView,
        have: Revision,
    },
    Push(MapDelta),
    Heartbeat(Box<Heartbeat>),
    /// `wall_s`: the answering member's wall clock, seconds since 1970, by which it dates tickets.
    HeartbeatAck {
        revision: Revision,
        leader: Option<MdmId>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        wall_s: Option<u64>,
        /// Servers that the receiver could not reach. It keeps trying, even if it shares no group with them any more.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        probe: Vec<SdsId>,
    },
    /// `mdm rescue` asks a data server for all that it knows and has, in answer to a heartbeat.
    Recall,
    Recollection(Box<Recollection>),
    /// Objects that belong to the next `Push`: see [`crate::map_parts`]. Its revisions are not set.
    MapPart(MapDelta),
    /// Another message, compressed with DEFLATE. [`decode`] returns that message.
    Packed(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// Where to find a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MdmAddress {
    /// Which member.
    pub id: MdmId,
    /// `host:port` of its control port.
    pub address: String,
}

/// Why a request was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestError {
    /// This member does not lead: ask the leader.
    #[error("this metadata manager is not the leader")]
    NotLeader(Option<MdmAddress>),
    /// Refused.
    #[error(transparent)]
    Refused(#[from] CommandError),
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Request {
    /// Gives a session token.
    Login {
        user: String,
        password: String,
    },
    /// Shows a token of an earlier login; the connection acts as that user from here on. The token of the answer is the one
    /// to show next time: a session that is not used for half an hour ends.
    Resume {
        token: String,
    },
    Admin {
        request_id: u128,
        command: AdminCommand,
    },
    Daemon {
        request_id: u128,
        command: DaemonCommand,
    },
    Query(Query),
    /// A data client is there. Asked of the leader all the time, so that it knows of whom it has not heard.
    Present,
    /// What a client needs to open a mapping that it has opened by `OpenMapping`: answered once the fence holds.
    Credential {
        volume: VolumeId,
        opener: u64,
    },
    /// A daemon asks for its certificate. `csr_pem` is a certificate signing request; `secret` is the join token's.
    Join {
        role: JoinRole,
        secret: String,
        csr_pem: String,
    },
    /// A new join token for data servers and clients; needs the role Administrator.
    JoinToken,
    /// A member of the metadata manager says where it is now: after its addresses were changed in its configuration.
    MemberMoved {
        address: String,
        peer_address: String,
    },
    /// Ends the session with which the connection acts, on every member.
    Logout,
    /// A long task begins, which may outlive the login. Answered with `LoggedIn`: its token acts with the role Configure at most,
    /// for as long as it is shown, and until the login is ended by `Logout` or the account loses its role or password.
    BeginTask,
    /// A new join token that is like this; one for a metadata manager needs the role SuperUser.
    NewJoinToken(TokenOrder),
    /// A daemon holds the certificate of this connection: older ones of it are void from here on. Asked again and again;
    /// the answer says whether a new one is due.
    CertificateHeld,
    /// A daemon asks for its next certificate. Answered with `Joined`.
    RenewCertificate {
        csr_pem: String,
    },
    /// A data client tells the leader what it has read and written of late. Answered with `Noted`.
    Io(IoReport),
    /// A metadata manager asks for the totals of I/O, for the history in its console.
    Usage {
        console_port: u16,
    },
    /// An MDM forwards a request that its gateway received, with the user's session `token` and source `address`. It is handled as if the
    /// user had sent it directly.
    OnBehalf {
        token: String,
        address: String,
        request: Box<Request>,
    },
    /// The leader sends a test message to every receiver of events. Answered with `ReceiversTested`.
    TestReceivers,
    /// A data client asks for its tasks. Answered with `Tasks`.
    Tasks(RunnerReport),
    /// An NVMe target tells the leader which hosts it serves. Answered with `Noted`.
    Target(TargetReport),
    /// A replicator asks for its work. Answered with `Briefing`.
    Replicator(ReplicatorReport),
}

impl Request {
    /// True if only replicators send it. Their messages may be as long as those of data servers.
    pub fn is_of_replicator(&self) -> bool {
        matches!(self, Self::Replicator(_) | Self::Daemon { command: DaemonCommand::Replicator { .. }, .. })
    }
}

/// As what a daemon joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum JoinRole {
    /// A new member; recorded as one by the join itself.
    Mdm { name: String, tie_breaker: bool, address: String, peer_address: String, store_id: u64 },
    /// A data server that was added under this name.
    Sds { name: String },
    /// A client host.
    Sdc { guid: crate::ids::Guid, name: Option<String> },
    /// An NVMe target that was added under this name.
    Sdt { name: String },
    /// A data client that only replicates.
    Replicator { guid: crate::ids::Guid, name: Option<String> },
}

/// Somebody who has logged in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// As the audit list has it.
    pub name: String,
    /// `None` for a person whom the directory knows.
    pub id: Option<crate::ids::UserId>,
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Response {
    LoggedIn {
        token: String,
        role: UserRole,
        system: SystemId,
        /// Whose session it is, in the answer to `Resume`. Releases before 0.6.0 do not say it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        account: Option<Account>,
    },
    Command(CommandAnswer),
    Query(QueryAnswer),
    Credential(Credential),
    /// To `Present`.
    Noted,
    Joined(Joined),
    JoinToken {
        token: String,
    },
    /// To `CertificateHeld`.
    CertificateHeld {
        renew: bool,
    },
    /// To `Usage`.
    Usage(Usage),
    /// To `TestReceivers`.
    ReceiversTested(TestReport),
    /// To `Tasks`.
    Tasks(Assignments),
    /// To `Replicator`.
    Briefing(Briefing),
}

/// What a daemon gets when it joins, and when its certificate is renewed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The system.
    pub system: SystemId,
    /// Its id in its role.
    pub id: u64,
    /// Its certificate, with those that lead from there to a former authority.
    pub certificate_pem: String,
    /// The authority's certificate; while the authority changes, those of both.
    pub authority_pem: String,
    /// Where the members are.
    pub members: Vec<MdmAddress>,
    /// The members' ports for each other; only for a new member.
    pub peers: Vec<MdmAddress>,
}

/// What a data server reports, every heartbeat, to every MDM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sender.
    pub sds: SdsId,
    /// Which process; none until it has registered.
    pub incarnation: Option<ProcessIncarnation>,
    /// The map it follows. All below is as of this revision.
    pub map_revision: Revision,
    /// All fences up to this revision hold in every group that it leads. I17.
    pub fenced_through: Revision,
    /// Removed volumes whose chunks are gone in every group that it leads.
    pub dropped: Vec<VolumeId>,
    /// Statistics of its devices.
    pub devices: Vec<DeviceReport>,
    /// Ends of the logs of groups that have no primary and that it could lead.
    pub tails: Vec<TailReport>,
    /// Progress of the groups that it leads and that are catching somebody up.
    pub resync: Vec<ResyncReport>,
    /// Servers that it could not reach, or that reset its connection, lately.
    pub unreachable: Vec<SdsId>,
    /// Servers with which it has exchanged leases within the last lease span. F6.
    pub leases_with: Vec<SdsId>,
    /// Its wall clock, seconds since 1970; 0: not said.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub wall_s: u64,
    /// Always set. Without it, a leader of release 0.5.0 refuses snapshots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_snapshots: bool,
    /// Always set. Without it, a leader of release 0.5.0 refuses `accept-loss`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leads_in_doubt: bool,
    /// Of each pool whose copies are being compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub comparisons: Vec<ComparisonReport>,
    /// The blank disks of its host. Only one heartbeat in several seconds has the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blank_disks: Option<Vec<BlankDisk>>,
    /// What layers take on all its devices together, some at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layers: Option<LayerUse>,
    /// Branches that have no visible layers any more in any group that it leads, and never get one again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emptied: Vec<EmptiedBranches>,
    /// Servers that answer it much later than its other peers do, each with the mean round trip in microseconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slow_peers: Vec<(SdsId, u64)>,
    /// Faults on the paths to other servers that do not stop the traffic.
    #[serde(default, skip_serializing_if = "PathReport::is_empty")]
    pub paths: PathReport,
    /// Only one heartbeat in several seconds has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latencies: Option<LatencyReport>,
    /// Devices that it is reading in. A large hard disk takes minutes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub opening: Vec<DeviceId>,
    /// It was told to stop, and is emptying its journals.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopping: bool,
    /// Fields that are encoded as a nested map.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extra: HeartbeatExtra,
}

/// The part of a [`Heartbeat`] that may grow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatExtra {
    /// Its chunk layers that wait to be merged or deleted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backlog: Backlog,
    /// The memory that it needs and has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub memory: MemoryReport,
    /// Data that waits for a person's decision.
    #[serde(default, skip_serializing_if = "is_default")]
    pub leftovers: Leftovers,
    /// The servers to which it loses packets, each with the percentage.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lossy_peers: Vec<(SdsId, u8)>,
    /// What dropping and merging its layers would free, some at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gains: Option<Box<GainReport>>,
    /// The bytes of those journals that could not hold all groups of their pool.
    #[serde(default, skip_serializing_if = "is_default")]
    pub small_journals: Vec<(DeviceId, u64)>,
    /// The open devices that threads serve in place of io_uring.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threaded_devices: Option<Vec<DeviceId>>,
    /// Its setting of this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_after_ms: Option<u64>,
    /// The progress of the devices in [`Heartbeat::opening`], after their first seconds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub opening_progress: Vec<(DeviceId, OpeningProgress)>,
    /// The devices that have anything to report about erasure coding.
    #[serde(default, skip_serializing_if = "is_default")]
    pub coding: Vec<(DeviceId, CodingReport)>,
    /// The devices that have completed an estimate of erasure coding in the last minutes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub coding_estimates: Vec<(DeviceId, DeviceEstimate)>,
    /// What a copy takes of the local groups that it leads, some at a time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub local_groups: Vec<(PgId, u64)>,
    /// The servers that owe it a lease. That shows a lost link seconds before the connection ends.
    #[serde(default, skip_serializing_if = "is_default")]
    pub silent_peers: Vec<SdsId>,
}

/// Addresses of other data servers, as the cluster map has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathReport {
    /// Those that do not answer, although another address of their server does.
    pub silent: Vec<String>,
    /// Those to which jumbo frames are lost.
    pub small_mtu: Vec<String>,
}

impl PathReport {
    /// True if it reports nothing.
    pub fn is_empty(&self) -> bool {
        self.silent.is_empty() && self.small_mtu.is_empty()
    }
}

/// Consecutive ancestors of a volume. Their data is now in the next older one, their base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmptiedBranches {
    /// The volume's tree.
    pub vtree: VtreeId,
    /// The branch of the base, which is not one of them.
    pub base: u64,
    /// The branch of the newest of them.
    pub newest: u64,
}

/// Longest [`DeviceReport::lost_in`].
pub const LOST_LAYERS_MAX: usize = 32;

/// How a device of the server does. One that cannot be opened is reported too, with its `problem` and no bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceReport {
    /// The device.
    pub device: DeviceId,
    /// Bytes in use.
    pub used_bytes: u64,
    /// Bytes still free for data.
    pub free_bytes: u64,
    /// Why the server cannot use it at present, in words for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// It has a problem: what it was asked neither ends nor fails, so nobody should wait for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// The cause of `problem` is that the file system or thin pool under it is full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub file_system_full: bool,
    /// Writes wait for room on it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
    /// Bytes among `used_bytes` that hold no data any more. They are free after the next checkpoint.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub freed_bytes: u64,
    /// Bytes among `used_bytes` that local groups take. They are counted less often.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub local_bytes: u64,
    /// Copies to it wait for space.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copies_wait: bool,
    /// It is beyond [`crate::space::Use::IncompleteCopy`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub nearly_full: bool,
    /// How much is taken of its places for chunks, of which each snapshot of a chunk takes one: percent.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub places_percent: u64,
    /// Known blocks that clients cannot read, in the groups that it leads.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lost_blocks: u64,
    /// The layers that hold these blocks, in order: the first [`LOST_LAYERS_MAX`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_in: Vec<(VtreeId, SnapSeq)>,
    /// The lost blocks of the groups that it does not lead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standby_losses: Vec<StandbyLoss>,
    /// Its disk has needed repairs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<DiskDamage>,
    /// What it has read and written since it was opened.
    #[serde(default, skip_serializing_if = "DeviceIo::is_none")]
    pub io: DeviceIo,
    /// How long its disk has been busy.
    #[serde(default, skip_serializing_if = "DiskLoad::is_none")]
    pub load: DiskLoad,
    /// The kernel says that it is a hard disk.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rotational: bool,
    /// Why its free space is not discarded any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discard_problem: Option<String>,
    /// Its disk has unused space at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub can_grow: Option<DeviceGrowth>,
    /// What its disk says about itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Box<DiskHealth>>,
    /// How long the reads and writes of clients took that it has led.
    #[serde(default, skip_serializing_if = "Latency::is_none")]
    pub latency: Latency,
    /// Compressed data and reservations.
    #[serde(default, skip_serializing_if = "is_default")]
    pub capacity: DeviceCapacity,
    /// How far its journal is durable, while it is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalPosition>,
    /// Its disk is being erased.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erasure: Option<ErasureProgress>,
}

/// What layers of volumes take on a device or a server: of all from `from` on, up to the last one that is named or, if `is_end`, to the end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerUse {
    /// The first that could be named.
    pub from: (VtreeId, SnapSeq),
    /// There are none after these.
    pub is_end: bool,
    /// Bytes by layer, in order; those that take nothing are left out.
    pub bytes: Vec<((VtreeId, SnapSeq), u64)>,
}

fn is_none_known(rules: &u16) -> bool {
    *rules == 0
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The end of a replica's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TailReport {
    /// The group.
    pub pg: PgId,
    /// The replica.
    pub device: DeviceId,
    /// What it holds: see [`crate::copy_state::CopyState`].
    pub tail: Version,
}

/// How far a group's catching up is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResyncReport {
    /// The group.
    pub pg: PgId,
    /// Chunk layers to copy, as far as known.
    pub chunks_total: u64,
    /// Chunk layers copied.
    pub chunks_done: u64,
    /// Bytes copied.
    pub bytes_done: u64,
}

/// Encodes a message for a frame of kind `Control`.
pub fn encode(message: &ControlMessage) -> Vec<u8> {
    msgpack::to_vec(message)
}

/// Decodes one. The error says what is wrong, for the log.
pub fn decode(bytes: &[u8]) -> Result<ControlMessage, msgpack::Error> {
    decode_within(bytes, CONTROL_FRAME_BYTES_MAX)
}

/// As [`decode`], but refuses a compressed message that is longer than `bytes_max` when it is unpacked.
pub fn decode_within(bytes: &[u8], bytes_max: usize) -> Result<ControlMessage, msgpack::Error> {
    match msgpack::from_slice(bytes)? {
        ControlMessage::Packed(packed) => match decompress_to_vec_with_limit(&packed, bytes_max) {
            Ok(bytes) => msgpack::from_slice(&bytes),
            Err(error) => Err(msgpack::Error::custom(format_args!("cannot unpack a message: {error}"))),
        },
        message => Ok(message),
    }
}

/// An encoded message, compressed.
pub fn pack(encoded: &[u8]) -> Vec<u8> {
    // Higher levels save little here.
    encode(&ControlMessage::Packed(compress_to_vec(encoded, 3)))
}

/// As [`encode`], but compresses the lists of a large system.
pub fn encode_small(message: &ControlMessage) -> Vec<u8> {
    let encoded = encode(message);
    if encoded.len() > UNPACKED_BYTES_MAX { pack(&encoded) } else { encoded }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_message_survives_its_encoding() {
        let message = ControlMessage::Request {
            id: 7,
            request: Box::new(Request::Admin {
                request_id: u128::MAX - 5,
                command: AdminCommand::AddVolume {
                    name: "v".to_owned(),
                    storage_pool: None,
                    size_bytes: 1 << 30,
                    labels: BTreeMap::new(),
                },
            }),
        };
        assert_eq!(decode(&encode(&message)).unwrap(), message);
    }

    #[test]
    fn every_shortened_message_is_refused() {
        let message = ControlMessage::Hello {
            version_min: 1,
            version_max: 1,
            system: Some(SystemId(3)),
            role: PeerRole::Sds(SdsId(4)),
            log_rules: LOG_RULES,
            peer_address: None,
            release: Some("0.6.0".to_owned()),
        };
        let bytes = encode(&message);
        for cut in 0..bytes.len() {
            assert!(decode(&bytes[..cut]).is_err());
        }
    }
}
