//! Events: all that a member takes from its shell, and the clock that they come with.

use bytes::Bytes;
use mdm_api::command::NewAuthority;
use mdm_api::control::{Heartbeat, PeerRole, Request};
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::error::CommandError;
use mdm_api::ids::{MdmId, UserId};
use mdm_api::map::MapView;
use mdm_api::model::UserRole;
use mdm_core::events::Receiver;
use mdm_raft::PersistId;

/// When an event happens, and fresh randomness for the secrets that it may need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clock {
    /// The monotonic clock. Never goes back.
    pub now: Nanos,
    /// The wall clock of this host: seconds since 1970. One of several by which the members agree on the time, which is for what
    /// people see and for expiry; no decision of order rests on it.
    pub wall_s: u64,
    /// 32 random bytes, new for each event. Secrets are derived from it.
    pub seed: [u8; 32],
}

/// A control connection of this process. Numbered by the shell, never used twice in one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// A request: the connection that it came by, and the number that it has there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestKey {
    pub connection: ConnectionId,
    /// The caller's number.
    pub id: u64,
}

/// What happened.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// Time passed. At least every 50 ms.
    Tick,
    /// Nothing has happened, but [`crate::Node::has_unfinished_work`]. Without this event, the work advances only with ticks.
    Continue,
    /// The operations of an [`crate::Action::Persist`] are durable.
    Persisted(PersistId),
    /// Bytes from another member, as its certificate says.
    PeerMessage {
        /// The other member.
        from: MdmId,
        /// By which rules it reads the log, as it said in its handshake.
        log_rules: u16,
        /// The bytes of its [`crate::Action::SendPeer`].
        bytes: Bytes,
    },
    /// Another member has connected and says where it is reached.
    PeerAt {
        /// The other member.
        from: MdmId,
        /// `host:port`.
        peer_address: String,
    },
    /// Another member cannot be reached, or the connection to it broke: messages may be lost.
    PeerLost(MdmId),
    /// A message marked as a snapshot was written, or not.
    SnapshotSent {
        /// The other member.
        to: MdmId,
        /// True if all of it was written.
        ok: bool,
    },
    /// A caller has passed the handshake; its role has been checked against its certificate.
    Connected {
        /// The new connection.
        connection: ConnectionId,
        /// Who calls.
        peer: PeerRole,
        /// The IP address that it calls from; empty if that is not known.
        host: String,
        /// The certificate that it showed; `None`: none, or it is not known.
        certificate: Option<Certificate>,
    },
    /// A daemon has reported its version in its handshake, or this member its own.
    Runs {
        daemon: PeerRole,
        /// See [`mdm_api::release::reported`].
        version: String,
    },
    /// The file system of this member's data directory was measured.
    FreeSpace { bytes: u64 },
    /// A connection ended.
    Disconnected {
        connection: ConnectionId,
        /// It was not ended in good order: the process at the other end may be dead.
        was_reset: bool,
    },
    Request {
        /// Where to answer.
        key: RequestKey,
        /// What is asked.
        request: Request,
    },
    /// A data server's report.
    Heartbeat {
        connection: ConnectionId,
        /// The report.
        heartbeat: Box<Heartbeat>,
    },
    /// A caller wants to follow the map.
    Follow {
        connection: ConnectionId,
        /// As whom.
        view: MapView,
        /// What it has.
        have: Revision,
    },
    /// The last [`crate::Action::Push`] of a connection was written: the next may come.
    PushWritten(ConnectionId),
    /// The result of a [`crate::SaveOrder`].
    Saved { index: u64, state: Bytes },
    /// The result of [`crate::SaveOrder::digest`].
    Digested { index: u64, digest: [u8; 32] },
    /// The answer to [`crate::Action::CheckPassword`].
    PasswordChecked {
        /// The login.
        key: RequestKey,
        /// The account that was tried, if there is one.
        user: Option<UserId>,
        /// True if the password is right.
        right: bool,
    },
    /// The answer to [`crate::Action::AskDirectory`].
    DirectoryAnswered {
        /// The login.
        key: RequestKey,
        /// What it says.
        answer: DirectoryAnswer,
    },
    /// The answer to [`crate::Action::LookUp`].
    LookedUp {
        task: u64,
        person: Person,
        /// What it says without a password.
        answer: DirectoryAnswer,
    },
    /// The answer to [`crate::Action::MakeAuthority`].
    AuthorityMade {
        key: RequestKey,
        request_id: u128,
        /// The authority, or why there is none.
        authority: Result<Box<NewAuthority>, CommandError>,
    },
    /// A receiver has got what [`crate::Node::entries_for`] gave, up to this number.
    EntriesSent {
        to: Receiver,
        /// The number.
        through: u64,
    },
    /// A receiver takes nothing at present. It is tried again.
    NotDelivered {
        to: Receiver,
        /// Why, in words.
        reason: String,
    },
    /// An entry was given up.
    Rejected {
        to: Receiver,
        /// Why, in words. `None`: the receiver takes entries again.
        reason: Option<String>,
    },
}

/// What counts of a caller's certificate, besides whom it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its number; [`mdm_core::state::UNNUMBERED`] if it has none.
    pub serial: u64,
    /// Until when it holds: seconds since 1970.
    pub until_s: u64,
}

/// Somebody whom the directory knows, and who may log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Person {
    /// The name there.
    pub name: String,
    /// What the groups allow.
    pub role: UserRole,
}

/// What the directory says to a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectoryAnswer {
    /// The password is right.
    Person(Person),
    /// A wrong name or password, or no group that may log in.
    Wrong,
    /// It cannot be asked.
    Silent,
}
