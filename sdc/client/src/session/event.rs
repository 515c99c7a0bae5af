//! Events of a session.

use mdm_api::ids::SdsId;
use sds_api::client::ClientReply;
use sds_api::open::OpenRefusal;

use crate::io::{IoId, IoRequest};

/// What happens to a session.
#[derive(Clone, Debug)]
pub enum Event {
    /// A new I/O. Ids increase.
    Submit(IoId, IoRequest),
    /// Nobody waits for this I/O any more. What was sent of a change still takes effect.
    Cancel(IoId),
    /// The map that is given along has changed.
    Map,
    /// An answer came from this server, over the connection on which the path is open.
    Reply(SdsId, ClientReply),
    /// The volume is open there, under this handle.
    Opened(SdsId, u32),
    /// The same on a server of this host whose secondaries serve reads.
    OpenedLocally(SdsId, u32),
    /// It is not open, and why.
    OpenRefused(SdsId, OpenRefusal),
    /// The metadata managers say that this opening does not count any more.
    Revoked,
    /// The connection is lost, or could not be made: no answer comes over it from here on.
    Down(SdsId),
    /// Time has passed; due at [`super::Session::next_deadline`].
    Tick,
}
