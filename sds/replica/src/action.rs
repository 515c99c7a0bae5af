//! Actions of a replica.

use mdm_api::config::PgChange;
use mdm_api::epoch::{Epoch, Seq, Term, Version};
use mdm_api::ids::{DeviceId, PgId};
use sds_api::block::{LayerKey, LayerSet};
use sds_api::client::{ClientAnswer, ClientError};
use sds_api::peer::PeerMessage;
use sds_api::store::{Request, Token};
use sds_api::stripe::CodedLayer;

use crate::event::ClientRef;

/// An action that a replica asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send to the process `message.to_incarnation`, which holds the member `message.to`; dropped if the connection to it
    /// is gone. Nothing is sent to members that [`crate::Event::PeerConnected`] did not name.
    Send(PeerMessage),
    /// The same for a commit, which nobody waits for. It may be held for [`crate::limits::COMMIT_HEARTBEAT_MS`], to share a frame
    /// with other messages. Later messages to that member must not pass it.
    SendCommit(PeerMessage),
    /// Ask the store of this replica's device.
    ///
    /// Requests of one replica are taken in the order given; completions may come in any order. What leaves a record in the journal
    /// reaches it in the order given, so a durable record implies that what it builds on is durable too or was never acknowledged.
    Store {
        /// Comes back with the completion.
        token: Token,
        request: Request,
    },
    /// Read the cold blocks of a layer from its shards. Done as a `Capture` of the whole layer would be, or with
    /// [`sds_api::answer::StoreError::Unavailable`].
    Decode { token: Token, layer: LayerKey, content: Box<CodedLayer> },
    /// Appends and copies that still wait for room in the store are not wanted any more: each is done with
    /// [`sds_api::answer::StoreError::Withdrawn`].
    Withdraw,
    /// Answer a client.
    Reply {
        /// Whom.
        client: ClientRef,
        result: Result<ClientAnswer, ClientError>,
    },
    /// Propose to the metadata manager. Comes again until a newer configuration is known: its outcome may be unknown, and
    /// it is a compare-and-set.
    Propose(PgChange),
    /// Somebody acts on a configuration of at least this epoch (0: of unknown epoch): ask for the map.
    WantMap {
        pg: PgId,
        /// The epoch heard of.
        epoch: Epoch,
    },
    /// All writes of the fenced sessions are committed or refused, and none will be ordered any more, here.
    Fenced {
        /// From the event.
        fence: u64,
        /// The term under which this replica serves; none if it is not the primary, and so has nothing of them.
        term: Option<Term>,
    },
    /// The layers are gone on all in-sync copies.
    Dropped { layers: LayerSet },
    /// A pass over the group's layers has ended.
    Tidied {
        /// From the event.
        pass: u64,
        /// All that it found is done.
        is_complete: bool,
    },
    /// A comparison of the group's copies has ended.
    Compared {
        /// From the event.
        number: u64,
        /// Everybody has answered.
        is_complete: bool,
        /// Layers that nobody wrote to, and the members whose copies are not like the one here.
        differences: Vec<(LayerKey, DeviceId)>,
    },
    /// All other copies were removed by force before everything was copied to this one: it leads, and the rest is lost.
    RestGivenUp,
    /// It is appointed, and another in-sync copy has committed entries that it lacks: its disk has lost them (I62). It does not
    /// lead, and says this again until it is replaced.
    Behind,
    /// A client that has not written to the group yet has to wait: it keeps as much of others as it can. Comes with each request.
    TooManySessions,
    /// The configuration no longer names this device, and the store has forgotten the group: drop the replica.
    Gone,
    /// A block had no good copy here; for counters and alarms (P3, F15, F16). For one that is lost it comes once.
    BadBlock {
        layer: LayerKey,
        block: u16,
        /// True if a peer's copy took its place.
        repaired: bool,
    },
    /// Another copy lacks this bad block too: have the store look into its journal. [`crate::Event::Restored`] follows if it is there.
    SearchJournal { layer: LayerKey, block: u16 },
}

/// What the server and the metadata manager want to know of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub role: crate::role::Role,
    /// Its last entry: with it the metadata manager picks the longest tail (F5).
    pub last: Version,
    /// The last committed entry.
    pub committed: Seq,
    /// The newest promise.
    pub promised: Term,
    /// True if the store found signs of lost entries (I12).
    pub suspect: bool,
    /// True if its content is complete as of `last`.
    pub complete: bool,
    /// Client requests that wait or are under way.
    pub requests: usize,
    /// On a primary: one for each learner that is being fed.
    pub resync: Vec<ResyncProgress>,
}

/// How far a learner is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResyncProgress {
    /// The learner.
    pub device: mdm_api::ids::DeviceId,
    /// Layers that were found to differ.
    pub layers_total: u64,
    /// Layers still to copy.
    pub layers_left: u64,
    /// Payload bytes copied.
    pub bytes_copied: u64,
    /// Layers that are not copied, since too much of the group cannot be read (F16).
    pub layers_stuck: u64,
}

/// The layers that a pass of tidying has to look at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MergeBacklog {
    pub planned: u64,
    pub left: u64,
}
