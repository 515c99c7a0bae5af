//! Actions of a data server, as a state machine.

use std::fmt;

use mdm_api::command::DaemonCommand;
use mdm_api::ids::{DeviceId, DeviceIncarnation, PgId, SdsId, SystemId};
use mdm_api::recollection::Recollection;
use sds_api::client::ClientReply;
use sds_api::open::OpenRefusal;
use sds_api::peer::{PeerBatch, PeerFrame};
use sds_store::io::DiskRequest;
use sds_store::pack::PackTask;
use sds_store::superblock::{Copy, SuperBlock};
use sds_stripes::EncodeTask;

use crate::event::{CommandId, KnownDevice};

/// How much a notice matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Good to know.
    Information,
    /// Somebody should look.
    Warning,
    /// Something is broken.
    Error,
}

/// A line for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// How much it matters.
    pub severity: Severity,
    /// What happened, and what to do where there is something to do.
    pub text: String,
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Which disk may be erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskToErase {
    pub system: SystemId,
    pub device: DeviceId,
    pub incarnation: DeviceIncarnation,
}

impl DiskToErase {
    /// True if the disk that begins with this page is the one that is meant.
    pub fn is_for(&self, first_page: &[u8]) -> bool {
        let Copy::Good(block) = SuperBlock::decode(first_page) else { return false };
        (block.system, block.device, block.incarnation) == (self.system, self.device, self.incarnation)
    }
}

/// An action that a server asks for; to be carried out in the order given.
#[derive(Clone, Debug)]
pub enum Action {
    /// Open and lock a device; answer with [`crate::Event::DeviceOpened`].
    OpenDevice { device: DeviceId, path: String },
    /// Let a device go, or stop its erasure.
    CloseDevice { device: DeviceId },
    /// Zero the disk of a closed device beside the event loop, its first page last, if [`DiskToErase::is_for`] that page. Report with
    /// [`crate::Event::Erasure`].
    EraseDevice { disk: DiskToErase, path: String },
    /// Carry operations out; answer with [`crate::Event::Disk`].
    Disk {
        device: DeviceId,
        /// Not empty.
        requests: Vec<DiskRequest>,
    },
    /// Run this beside the event loop; answer with [`crate::Event::Packed`].
    Pack { device: DeviceId, task: Box<PackTask> },
    /// Run this beside the event loop; answer with [`crate::Event::Encoded`].
    Encode { device: DeviceId, pg: PgId, task: Box<EncodeTask> },
    /// Keep this list for the next [`crate::Event::Boot`], in place of the one before. A list that is lost is found again in
    /// the map.
    SaveDeviceList(Vec<KnownDevice>),
    /// Ask the metadata manager; answer with [`crate::Event::CommandDone`].
    Command {
        /// Comes back with the answer.
        id: CommandId,
        command: DaemonCommand,
    },
    /// Follow the map anew from nothing: a delta was missed.
    FollowAnew,
    /// Keep a connection to another server from here on: answer with [`crate::Event::PeerUp`] and
    /// [`crate::Event::PeerDown`] as it comes and goes. Comes again when its addresses change.
    ConnectPeer {
        sds: SdsId,
        /// Where, each `host:port`.
        addresses: Vec<String>,
    },
    /// No connection is wanted any more; no event follows.
    DisconnectPeer { sds: SdsId },
    /// Send a frame over the connection to another server. Lease frames go past bulk ones.
    SendPeer { sds: SdsId, frame: PeerFrame },
    /// Send several messages in one frame, in order with the other frames of replicas.
    SendPeerBatch { sds: SdsId, batch: PeerBatch },
    /// A volume is open.
    Opened {
        /// On which connection.
        connection: u64,
        /// From the opening.
        request: u32,
        /// Names the volume from here on.
        handle: u32,
        /// This server's proof.
        proof: [u8; 32],
    },
    /// A volume is not opened.
    OpenRefused {
        /// On which connection.
        connection: u64,
        /// From the opening.
        request: u32,
        /// What the client can do.
        code: OpenRefusal,
        /// Why, for people.
        text: String,
    },
    /// Answer a client's request.
    Reply {
        /// On which connection.
        connection: u64,
        /// The answer.
        reply: ClientReply,
    },
    /// End a client's connection: it does not keep to the protocol. [`crate::Event::ClientGone`] follows.
    CloseClient {
        connection: u64,
        /// Why, for both logs.
        text: String,
    },
    /// Tell this to the metadata manager that has asked for it.
    Recollect(Box<Recollection>),
    /// Do nothing for so long, as if the host were gone: take nothing, and answer nobody.
    FallSilent { for_ms: u64 },
    /// Put a line into the log.
    Notice(Notice),
    /// This process must end: it is not the one that the system counts on.
    Stop { reason: String },
}

impl Action {
    pub(crate) fn notice(severity: Severity, text: impl Into<String>) -> Self {
        Self::Notice(Notice { severity, text: text.into() })
    }
}
