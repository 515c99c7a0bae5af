//! Actions: all that a member wants its shell to do, and its answers.

use bytes::Bytes;
use mdm_api::audit::AuditLine;
use mdm_api::control::{PeerRole, Request, RequestError, Response};
use mdm_api::epoch::Revision;
use mdm_api::error::CommandError;
use mdm_api::ids::{MdmId, SdsId, UserId};
use mdm_api::map::MapDelta;
use mdm_api::map_parts::Parts;
use mdm_raft::{FileOp, PersistId};

use crate::event::{ConnectionId, Person, RequestKey};
use crate::saving::SaveOrder;

/// A certificate to be signed, and what else the answer to a join holds.
#[derive(Clone, PartialEq, Eq)]
pub struct SignOrder {
    /// The request to answer, with [`mdm_api::control::Response::Joined`].
    pub key: RequestKey,
    /// The authority's certificate.
    pub authority_certificate_pem: String,
    /// The authority's key. A secret.
    pub authority_key_pem: String,
    /// The authority's certificate as the one before it signed it; empty for the first.
    pub authority_cross_pem: String,
    /// The caller's certificate signing request.
    pub csr_pem: String,
    /// Whom the certificate names.
    pub role: PeerRole,
    /// Its number.
    pub serial: u64,
    /// Until when it holds: seconds since 1970.
    pub until_s: u64,
    /// The answer; the certificate is left empty for the signer.
    pub joined: mdm_api::control::Joined,
    /// The certificate also says that its holder is a replicator.
    pub is_replicator: bool,
}

impl std::fmt::Debug for SignOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SignOrder {{ key: {:?}, role: {:?}, .. }}", self.key, self.role)
    }
}

/// What is to be done, in this order.
#[derive(Clone, PartialEq)]
pub enum Action {
    /// Make these durable, in order; then [`crate::Event::Persisted`]. At most one is under way. An error ends the process.
    Persist {
        /// Its name.
        id: PersistId,
        ops: Vec<FileOp>,
    },
    /// Send bytes to another member. May be lost, doubled, delayed.
    SendPeer {
        /// The other member.
        to: MdmId,
        /// What it gets as [`crate::Event::PeerMessage`].
        bytes: Bytes,
        /// It may be large: it must not hold up others, and [`crate::Event::SnapshotSent`] should follow.
        is_snapshot: bool,
    },
    /// Where the other members are, the preferred address first. Replaces what was said before.
    Peers(Vec<(MdmId, Vec<String>)>),
    /// Answer a request.
    Respond {
        key: RequestKey,
        /// The answer.
        result: Result<Box<Response>, RequestError>,
    },
    /// Acknowledge a heartbeat.
    HeartbeatAck {
        connection: ConnectionId,
        /// The revision of this member's map.
        revision: Revision,
        /// The leader, if known.
        leader: Option<MdmId>,
        /// This member's wall clock, by which it dates tickets.
        wall_s: u64,
        /// The servers that the receiver must keep connecting to.
        probe: Vec<SdsId>,
    },
    /// Send a delta of the map; then [`crate::Event::PushWritten`].
    Push { connection: ConnectionId, delta: MapDelta },
    /// The same for a large delta, whose parts other followers get too: see [`mdm_api::map_parts`].
    PushParts { connection: ConnectionId, parts: Parts, rest: MapDelta },
    /// Run the order on another thread; then [`crate::Event::Saved`].
    Save(SaveOrder),
    /// Call [`SaveOrder::digest`] on another thread; then [`crate::Event::Digested`].
    Digest(SaveOrder),
    /// End a connection with a reason.
    Close {
        connection: ConnectionId,
        /// For the caller.
        error: CommandError,
    },
    /// Check a password; then [`crate::Event::PasswordChecked`]. Without a hash there is no such account: the same work is
    /// to be done, so that time does not tell which names exist.
    CheckPassword {
        /// The login.
        key: RequestKey,
        /// The account.
        user: Option<UserId>,
        /// Its password's hash in PHC form.
        hash: Option<String>,
        /// What was given. A secret.
        password: String,
    },
    /// Ask the directory whether somebody may log in; then [`crate::Event::DirectoryAnswered`].
    AskDirectory {
        /// The login.
        key: RequestKey,
        /// The name that was given: letters, digits and `@ . _ + -`.
        name: String,
        /// What was given with it. A secret.
        password: String,
    },
    /// Ask the directory whether somebody still has an account and a role there; then [`crate::Event::LookedUp`].
    LookUp {
        /// The long task that goes on if so.
        task: u64,
        /// The user's directory record when the task began.
        person: Person,
    },
    /// Sign a certificate and answer.
    Sign(Box<SignOrder>),
    /// Make an authority that follows the present one; then [`crate::Event::AuthorityMade`].
    MakeAuthority {
        key: RequestKey,
        request_id: u128,
        /// How many the system will have had.
        number: u32,
        /// The present one's certificate.
        certificate_pem: String,
        /// Its key. A secret.
        key_pem: String,
    },
    /// Make a join token of this secret and answer with it.
    JoinToken {
        key: RequestKey,
        /// What it proves the invitation by. A secret.
        secret: String,
        /// The authority's certificate.
        authority_certificate_pem: String,
        /// Where the members are.
        members: Vec<mdm_api::control::MdmAddress>,
    },
    /// Open a connection for a user of another member's gateway, present this token on it, then send this request. Its response answers
    /// the request here.
    Introduce {
        key: RequestKey,
        /// His session's. A secret.
        token: String,
        /// The user's IP address.
        address: String,
        /// The user's request.
        request: Box<Request>,
    },
    /// Send a test message to every receiver of events, and answer with the results.
    TestReceivers { key: RequestKey },
    /// For the log and the stats.
    Notice(Notice),
    /// This member must not go on: end the process with these words.
    Halt {
        /// What happened and what to do.
        reason: String,
    },
}

impl std::fmt::Debug for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Secrets are never in logs: only what cannot hold one is shown whole.
        match self {
            Self::Persist { id, ops } => write!(f, "Persist({}, {} ops)", id.0, ops.len()),
            Self::SendPeer { to, bytes, is_snapshot } => write!(f, "SendPeer({to}, {} B, {is_snapshot})", bytes.len()),
            Self::Peers(peers) => write!(f, "Peers({peers:?})"),
            Self::Respond { key, result: Ok(_) } => write!(f, "Respond({key:?}, ok)"),
            Self::Respond { key, result: Err(error) } => write!(f, "Respond({key:?}, {error:?})"),
            Self::HeartbeatAck { connection, revision, .. } => write!(f, "HeartbeatAck({connection:?}, {revision})"),
            Self::Push { connection, delta } => write!(f, "Push({connection:?}, {} to {})", delta.from, delta.to),
            Self::PushParts { connection, rest, .. } => write!(f, "Push({connection:?}, {} to {})", rest.from, rest.to),
            Self::Digest(order) => write!(f, "Digest({})", order.index),
            Self::Save(order) => write!(f, "Save({})", order.index),
            Self::Close { connection, error } => write!(f, "Close({connection:?}, {error:?})"),
            Self::CheckPassword { key, .. } => write!(f, "CheckPassword({key:?})"),
            Self::AskDirectory { key, .. } => write!(f, "AskDirectory({key:?})"),
            Self::LookUp { task, .. } => write!(f, "LookUp({task:016x})"),
            Self::Sign(order) => order.fmt(f),
            Self::MakeAuthority { key, number, .. } => write!(f, "MakeAuthority({key:?}, {number})"),
            Self::JoinToken { key, .. } => write!(f, "JoinToken({key:?})"),
            Self::Introduce { key, .. } => write!(f, "Introduce({key:?})"),
            Self::TestReceivers { key } => write!(f, "TestReceivers({key:?})"),
            Self::Notice(notice) => write!(f, "Notice({notice:?})"),
            Self::Halt { reason } => write!(f, "Halt({reason:?})"),
        }
    }
}

/// Something worth a line in the log or a count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The leader has changed; there may be none.
    LeaderChanged {
        /// The leader, if known.
        leader: Option<MdmId>,
        term: u64,
        /// Whether it is this member.
        is_self: bool,
    },
    /// A command took effect or was refused. `kind` is one of a fixed set of words.
    Applied {
        /// The kind of command.
        kind: &'static str,
        /// Why it was refused.
        refused: Option<CommandError>,
    },
    /// Somebody asked for a change, logged in, or was refused. No secret is in it.
    Audit(Box<AuditLine>),
    /// A line for people.
    Info(String),
    /// A line for people that deserves attention.
    Warning(String),
}
