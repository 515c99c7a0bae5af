//! The events and actions of a target.

use core::net::{IpAddr, SocketAddr};

use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::error::ErrorCode;
use mdm_api::ids::SdsId;
use mdm_api::io::Waiting;
use mdm_api::nvme::{Opening, TargetCommand};
use sdc_client::io::{IoError, IoId, IoOutput, IoRequest};

use crate::wire::{Fatal, Pdu};

/// A TCP connection. The shell never gives a number twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// A session with the data servers: the [`Opening::opener`] that began it.
pub type SessionId = u64;

#[derive(Clone, Debug)]
pub enum Event {
    Accepted {
        connection: ConnectionId,
        from: IpAddr,
        to: SocketAddr,
    },
    Received(ConnectionId, Pdu),
    Malformed(ConnectionId, Fatal),
    /// The socket has taken all that was sent so far.
    Flushed(ConnectionId),
    Closed(ConnectionId),
    /// The map that is passed along has changed.
    Map,
    /// Due every [`crate::limits::TICK_MS`].
    Tick,
    /// All older generations are fenced, and the session takes requests.
    Opened(SessionId, AttachGeneration),
    /// The session could not be opened, or has failed. `Some`: why another try would fail too.
    Ended(SessionId, Option<String>),
    /// What hangs in a session. Due every second.
    Waiting(SessionId, Option<Waiting>),
    Done(IoId, Result<IoOutput, IoError>),
    /// The answer to [`Action::Reserve`].
    Reserved(IoId, Result<(), ErrorCode>),
    /// The answer to [`Action::Sync`]; `None` if there was none.
    Synced(Option<Revision>),
    /// Whether the leading manager has taken the last report.
    Contact(bool),
    /// The server of an [`Action::Probe`] has accepted a connection.
    Reached(SdsId),
    /// The process will end: hosts must use other paths.
    Stop,
}

/// What a session is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    Io(IoRequest),
    /// Zeroes these offsets and lengths, and frees their whole blocks.
    Discard(Vec<(u64, u64)>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Send(ConnectionId, Pdu),
    /// Close it after what was sent. No event about it is expected any more.
    Close(ConnectionId),
    /// The peer is a known host, and has authenticated if it must.
    Admit(ConnectionId),
    /// Answered with [`Event::Opened`] or [`Event::Ended`].
    Open(Opening),
    /// Close the session, or give its opening up.
    EndSession(SessionId),
    /// Answered with [`Event::Done`].
    Submit(SessionId, IoId, Work),
    /// I31: whatever of it has not reached the session must never do so.
    Cancel(SessionId, IoId),
    Reserve(IoId, TargetCommand),
    /// Ask the managers for the present revision of the map.
    Sync,
    /// Try to connect to a data server. Answered with [`Event::Reached`], or not at all.
    Probe(SdsId),
    Info(String),
    /// Strangers can cause any number of these.
    Warning(String),
}

/// Counts since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Sessions that began to serve.
    pub take_overs: u64,
    /// Commands that hosts were told to send again.
    pub path_errors: u64,
    /// Connections that were ended for a violation of the protocol.
    pub protocol_errors: u64,
    /// Refused Connect commands and failed authentications.
    pub refusals: u64,
}
