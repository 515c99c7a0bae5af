//! Events of a data server, as a state machine.

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::command::CommandAnswer;
use mdm_api::disk::DiskLabel;
use mdm_api::erasure::ErasureProgress;
use mdm_api::error::CommandError;
use mdm_api::health::DiskHealth;
use mdm_api::ids::PgId;
use mdm_api::ids::{DeviceId, ProcessIncarnation, SdcId, SdsId, SystemId};
use mdm_api::map::MapDelta;
use mdm_api::ticket::Nonce;
use mdm_api::timing::Timing;
use sds_api::client::ClientRequest;
use sds_api::peer::{PeerBatch, PeerDecodeError, PeerFrame};
use sds_store::io::{DiskDone, DiskError};
use sds_store::pack::PackDone;
use sds_stripes::Encoded;

/// Settings of a server.
#[derive(Clone, Debug)]
pub struct Settings {
    pub system: SystemId,
    pub sds: SdsId,
    /// Drawn at random at each start, not 0: a repeated registration is known by it.
    pub nonce: u64,
    /// Drawn at random at each start: salts of newly formatted devices are derived from it.
    pub seed: u64,
    /// Where it serves data; empty: as the system has it.
    pub addresses: Vec<String>,
    /// Bytes of the journal of devices that it formats; none: by their size.
    pub journal_bytes: Option<u64>,
    /// Milliseconds over which a scrub of each device is spread; 0: there is none.
    pub scrub_period_ms: u64,
    /// Memory for committed entries that are kept for replicas that come back soon, in bytes over all groups.
    pub retained_bytes: usize,
    /// The spans in force.
    pub timing: Timing,
}

/// A device that this server had open before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownDevice {
    pub device: DeviceId,
    pub path: String,
}

/// A client wants to use a volume.
#[derive(Clone, Debug)]
pub struct ClientOpen {
    /// The connection; the shell numbers them and never uses a number twice.
    pub connection: u64,
    /// The client, as the handshake of the connection has it.
    pub sdc: SdcId,
    /// Comes back with the answer.
    pub request: u32,
    /// The ticket as it came.
    pub ticket: Vec<u8>,
    /// The client's proof for this connection.
    pub proof: [u8; 32],
    /// The nonce that this server drew for the connection.
    pub server_nonce: Nonce,
    /// The nonce that the client drew.
    pub client_nonce: Nonce,
    /// This server's wall clock: seconds since 1970. Only for the ticket's times, and only until [`Event::ManagerTime`].
    pub now_s: u64,
}

/// Names a command to the metadata manager, unique in the life of the process. A repeated one has a new number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandId(pub u64);

/// Why a command has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandFailure {
    /// The system said no.
    Refused(CommandError),
    /// Nobody answered in time: it may have taken effect or not.
    Unknown,
}

/// An event of a server.
#[derive(Clone, Debug)]
pub enum Event {
    /// The process starts. Once, first.
    Boot {
        /// Devices that it had open when it last ran; the map names the others.
        devices: Vec<KnownDevice>,
    },
    /// The answer to [`crate::Action::OpenDevice`].
    DeviceOpened {
        device: DeviceId,
        /// Its size in bytes, or why not, with its remedy.
        result: Result<u64, String>,
    },
    /// Operations of a device ended.
    Disk {
        device: DeviceId,
        /// Which operations, and how.
        done: Vec<DiskDone>,
    },
    /// The answer to [`crate::Action::Pack`].
    Packed { device: DeviceId, done: Box<PackDone> },
    /// The answer to [`crate::Action::Encode`].
    Encoded { device: DeviceId, pg: PgId, done: Box<Encoded> },
    /// The device was found at another path than it was asked for at: comes before [`Event::DeviceOpened`].
    DeviceMoved { device: DeviceId, path: String },
    /// What is printed on the disk: comes before [`Event::DeviceOpened`].
    DeviceLabelled { device: DeviceId, label: DiskLabel },
    /// The device is on a hard disk: comes before [`Event::DeviceOpened`].
    DeviceIsRotational { device: DeviceId },
    /// Threads serve the device in place of io_uring: comes before [`Event::DeviceOpened`].
    DeviceUsesThreads { device: DeviceId },
    /// Discards have an effect on the device: comes before [`Event::DeviceOpened`].
    DeviceDiscards { device: DeviceId },
    /// The disk of an open device has another size.
    DeviceResized { device: DeviceId, size_bytes: u64 },
    /// The health of the host's disks, by serial number. It replaces what was said before.
    DiskHealth(BTreeMap<String, DiskHealth>),
    /// What a device was asked neither ends nor fails, or does so again. What was asked stays asked: its answers come when the
    /// stall has passed, and none of them is an error for it.
    DeviceStalled {
        device: DeviceId,
        /// [`DiskError::Hung`]: it is silent. [`DiskError::NoSpace`]: there is no room on the file system under it. `None`: it
        /// answers again.
        cause: Option<DiskError>,
        /// Writes wait for room.
        holds_writes: bool,
    },
    /// The progress of [`crate::Action::EraseDevice`].
    Erasure { device: DeviceId, progress: ErasureProgress },
    /// A device can do nothing more.
    DeviceGone { device: DeviceId, cause: DiskError },
    /// The answer to [`crate::Action::Command`].
    CommandDone {
        id: CommandId,
        /// What came of it.
        result: Result<CommandAnswer, CommandFailure>,
    },
    /// The map has changed.
    Delta(MapDelta),
    /// What the clock of the metadata manager that leads shows at this moment: it dates the tickets. It comes with each
    /// acknowledged heartbeat, so it also shows that the leader hears this server.
    ManagerTime {
        /// Seconds since 1970.
        wall_s: u64,
    },
    /// The leading manager wants these servers to be probed, instead of those it named before.
    ProbePeers(Vec<SdsId>),
    /// A connection for heartbeats is open. Its manager may have just started, and know nothing of earlier reports.
    ManagerConnected,
    /// A connection that carried heartbeats has ended: that manager may soon take this server for dead.
    ManagerLost,
    /// A client wants to use a volume.
    ClientOpen(ClientOpen),
    /// A client is done with a volume.
    ClientClose { connection: u64, handle: u32 },
    /// A client asks.
    ClientRequest { connection: u64, request: ClientRequest },
    /// A client's connection has ended.
    ClientGone { connection: u64 },
    /// There is a connection to another server. Frames of earlier connections come before this or not at all.
    PeerUp {
        /// The other server.
        sds: SdsId,
        incarnation: ProcessIncarnation,
    },
    /// It is gone, or could not be made.
    PeerDown {
        /// The other server.
        sds: SdsId,
        /// True if it was reset or refused (the process is gone), false if it fell silent.
        reset: bool,
    },
    /// A frame from another server, over the connection of the last [`Event::PeerUp`].
    PeerFrame {
        /// The other server.
        sds: SdsId,
        /// Its process, as it proved.
        incarnation: ProcessIncarnation,
        frame: PeerFrame,
    },
    /// The same for a frame with several messages.
    PeerBatch { sds: SdsId, incarnation: ProcessIncarnation, batch: PeerBatch },
    /// A metadata manager asks for all that this server knows and has; answer with [`crate::Action::Recollect`].
    Recall,
    /// The process is about to end in good order: apply and checkpoint everything. [`crate::Node::is_drained`] tells when.
    Drain,
    /// Time has passed; due at [`crate::Node::next_deadline`] at the latest.
    Tick,
}

impl Event {
    /// Decodes a frame from another server.
    pub fn from_peer(
        sds: SdsId,
        incarnation: ProcessIncarnation,
        header: &[u8],
        payload: Bytes,
    ) -> Result<Self, PeerDecodeError> {
        Ok(if PeerBatch::has_header(header) {
            Self::PeerBatch { sds, incarnation, batch: PeerBatch::decode(header, payload)? }
        } else {
            Self::PeerFrame { sds, incarnation, frame: PeerFrame::decode(header, payload)? }
        })
    }
}
