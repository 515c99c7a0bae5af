//! Events of a replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mdm_api::command::StoreVerdict;
use mdm_api::config::PgConfig;
use mdm_api::epoch::{AttachGeneration, Seq, SnapSeq, Term};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdcId, SdsId, VolumeId, VtreeId};
use sds_api::answer::StoreResult;
use sds_api::block::{LayerKey, LayerSet};
use sds_api::client::ClientOperation;
use sds_api::entry::{Entry, WriteIdentity};
use sds_api::peer::PeerMessage;
use sds_api::store::Token;

use crate::budget::Urgency;
use crate::tree::Trees;

/// Names a client's request in the server around the replica: the replica hands it back with the answer and reads nothing
/// into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientRef {
    /// For instance the connection.
    pub connection: u64,
    /// For instance the request's tag.
    pub tag: u64,
}

/// What a replica is and stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub pg: PgId,
    /// The device that the replica lies on.
    pub device: DeviceId,
    /// The server that holds the device.
    pub server: SdsId,
    /// This start of the server's process.
    pub incarnation: ProcessIncarnation,
}

/// What the store has kept of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The newest durable promise; term 0 if there is none.
    pub promised: Term,
    /// The newest durable `SaveState`, and the entry through which it is valid.
    pub state: Option<(Seq, Bytes)>,
    /// Entries up to here are known to be committed: at least through the state. The store shows them to readers by itself.
    pub committed: Seq,
    /// The entries beyond the state, dense and in order, truncated ones left out.
    pub entries: Vec<Entry>,
    /// What the store found.
    pub verdict: StoreVerdict,
}

/// Where a member's device is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberLocation {
    pub device: DeviceId,
    /// The server that holds it.
    pub server: SdsId,
    /// The newest process of that server that the map knows.
    pub incarnation: ProcessIncarnation,
    /// The metadata manager takes the server to be dead. A hint: the server may be heard here all the same.
    pub is_down: bool,
    /// The metadata manager has set the device aside, as it does not answer: it is not taken in before that is over.
    pub is_stalled: bool,
    /// It gets more time to make progress.
    pub is_hard_disk: bool,
}

/// A layer that a volume does not write to any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeftLayer {
    /// Its tree.
    pub vtree: VtreeId,
    /// The layer.
    pub left: SnapSeq,
    /// The one that the volume writes to instead.
    pub next: SnapSeq,
}

/// An event of a replica.
#[derive(Clone, Debug)]
pub enum Event {
    /// The map has this configuration of the group (it need not name this device), or servers of its members changed.
    ///
    /// The server passes none before its map is at least as new as the registration of its own process: that is what
    /// keeps a restarted replica from following a primary that was deposed meanwhile. Configurations that come late are
    /// ignored. All replicas of the group in one server get it before any of them gets another event.
    Config {
        /// The configuration.
        config: PgConfig,
        /// The pool's policy: with fewer in-sync replicas than this, writes wait. At least 1.
        min_isr: u8,
        /// How much it needs another copy.
        urgency: Urgency,
        /// Where the members are, all of `isr` and `learners`.
        locations: Vec<MemberLocation>,
    },
    /// A client's request. The server has checked ticket, rights, volume bounds, generation and snapshot sequence.
    Client {
        /// Who gets the answer.
        client: ClientRef,
        /// What is asked.
        operation: ClientOperation,
        /// Whose it is; for `Write` and `Zero`.
        identity: Option<WriteIdentity>,
        /// Chunk and layer.
        layer: LayerKey,
        /// What a `Status` compares the layer with.
        since: Option<SnapSeq>,
    },
    /// The connection has ended: nobody waits for what was to be read for it.
    ClientGone { connection: u64 },
    /// A message from another replica of the group.
    Peer(PeerMessage),
    /// There is a connection to the process that holds that member. Messages sent before are lost or come before this.
    PeerConnected {
        /// The member.
        device: DeviceId,
        /// The process at the other end.
        incarnation: ProcessIncarnation,
    },
    /// The connection is gone.
    PeerLost {
        /// The member.
        device: DeviceId,
        /// True if it was reset or refused (the process is gone), false if it fell silent.
        reset: bool,
    },
    /// The store has finished a request. Blocks in stripes have been read from their shards.
    Store {
        token: Token,
        /// How.
        result: StoreResult,
    },
    /// The map has lost the group. The copy takes no more entries, and stays until it gets a configuration again.
    Unlisted,
    /// The store wants to move its tail: answer with `SaveState` as of the last committed entry.
    WantState,
    /// The store found signs of damage when it was opened, and has room for a state: save whether this copy is in doubt.
    SaveDoubt,
    /// A scrub of the store found this block bad.
    BadBlock {
        /// The layer that holds it.
        layer: LayerKey,
        block: u16,
    },
    /// The store has repaired this block by itself.
    Restored { layer: LayerKey, block: u16 },
    /// Sessions of this mapping below `below` are fenced (I17, F26).
    Fence {
        /// Comes back in [`crate::Action::Fenced`].
        fence: u64,
        volume: VolumeId,
        sdc: SdcId,
        /// The first generation that is not fenced.
        below: AttachGeneration,
        /// False if the mapping is gone. If true, the client keeps its slot in the session table.
        stays: bool,
    },
    /// Layers go. Ignored unless this is the serving primary: the server asks again when roles change.
    Drop { layers: LayerSet },
    /// Look for layers that volumes do not tell apart any more. Ignored likewise, and while such a pass is under way.
    Tidy {
        /// Comes back in [`crate::Action::Tidied`].
        pass: u64,
        /// The trees whose layers are to be looked at. Empty layers are looked for in all trees.
        trees: Arc<Trees>,
    },
    /// Compare the copies of the group with each other. Ignored unless this is the serving primary.
    Compare {
        /// Comes back in [`crate::Action::Compared`].
        number: u64,
        /// The other in-sync members that can be asked.
        members: BTreeSet<DeviceId>,
    },
    /// Volumes write to other layers from now on: what is not ordered yet is refused (I18).
    Snapshot {
        /// Comes back in [`crate::Action::Fenced`].
        fence: u64,
        left: Arc<[LeftLayer]>,
    },
    /// Order this change of a layer, if that can be done at once. The layer's committed content is what it was made from.
    Recode { layer: LayerKey, change: crate::Recoding },
    /// The credit that a write waits for is there: [`crate::Credits::pop_woken`] has named this replica.
    Credit,
    /// This device grants the primary much more than before. The primary may be waiting for it, and is told.
    GrantGrown,
    /// Time has passed; due whenever [`crate::Replica::deadline`] is reached.
    Tick,
}
