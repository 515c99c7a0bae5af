//! Followers pass reports of hanging requests on to the leader.
//!
//! A client that is cut off from the leader's host also loses the data server there. Its requests hang, and only a follower hears it.

use bytes::Bytes;
use mdm_api::ids::SdcId;
use mdm_api::io::Waiting;
use mdm_api::msgpack;
use mdm_core::rules::RELAYED_REPORTS;

use crate::action::Action;
use crate::node::Node;

/// Before each relayed report. Messages of Raft begin otherwise.
const HEAD: &[u8] = b"ashlar waiting ";

type Report = (SdcId, Vec<Waiting>);

fn encode(report: &Report) -> Bytes {
    let mut bytes = HEAD.to_vec();
    msgpack::append(&mut bytes, report);
    Bytes::from(bytes)
}

/// The report in a message of another member, if it holds one.
pub(crate) fn decode(bytes: &[u8]) -> Option<Report> {
    msgpack::from_slice(bytes.strip_prefix(HEAD)?).ok()
}

impl Node {
    /// Sends a client's report to the leader, if another member leads and can read it. The client repeats a report that is lost.
    pub(crate) fn relay_waiting(&self, sdc: SdcId, waiting: Vec<Waiting>, out: &mut Vec<Action>) {
        let leader = self.leader.filter(|leader| *leader != self.id && self.rules.knows(*leader, RELAYED_REPORTS));
        if let Some(to) = leader.filter(|_| !waiting.is_empty()) {
            out.push(Action::SendPeer { to, bytes: encode(&(sdc, waiting)), is_snapshot: false });
        }
    }
}
