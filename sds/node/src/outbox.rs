//! Messages of replicas on their way to other servers. Those of one turn share their frames.
//!
//! Always true: messages to one server leave in the order in which they came; only commits wait longer than their turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::ids::SdsId;
use sds_api::open::BATCH_VERSION;
use sds_api::peer::{PeerBatch, PeerFrame, PeerMessage};
use sds_replica::limits::COMMIT_HEARTBEAT_MS;

use crate::action::Action;
use crate::node::Node;

/// A queue keeps memory for so many messages while it is empty.
const KEPT_CAPACITY: usize = 64;

#[derive(Default)]
struct Queue {
    messages: VecDeque<PeerMessage>,
    /// It is to be sent at the end of this turn.
    is_due: bool,
}

pub(crate) struct Outbox {
    queues: BTreeMap<SdsId, Queue>,
    due: Vec<SdsId>,
    /// Servers for which commits were queued since the last deadline.
    with_commits: BTreeSet<SdsId>,
    /// When those are sent, if no other message has taken them along.
    deadline: Nanos,
}

impl Default for Outbox {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), due: Vec::new(), with_commits: BTreeSet::new(), deadline: Nanos::NEVER }
    }
}

impl Outbox {
    pub(crate) fn deadline(&self) -> Nanos {
        self.deadline
    }

    /// Queues a message for the end of the turn.
    pub(crate) fn push(&mut self, sds: SdsId, message: PeerMessage) {
        let queue = self.queues.entry(sds).or_default();
        queue.messages.push_back(message);
        if !std::mem::replace(&mut queue.is_due, true) {
            self.due.push(sds);
        }
    }

    /// Queues a commit for the next frame to that server.
    pub(crate) fn push_commit(&mut self, now: Nanos, sds: SdsId, message: PeerMessage) {
        self.queues.entry(sds).or_default().messages.push_back(message);
        self.with_commits.insert(sds);
        self.deadline = self.deadline.min(now.next_of_every(COMMIT_HEARTBEAT_MS));
    }

    /// Commits that have waited long enough are sent at the end of this turn.
    pub(crate) fn expire(&mut self, now: Nanos) {
        if self.deadline <= now {
            self.deadline = Nanos::NEVER;
            self.due.extend(std::mem::take(&mut self.with_commits));
        }
    }

    /// The connection has ended, and what was meant for it is lost.
    pub(crate) fn forget(&mut self, sds: SdsId) {
        self.queues.remove(&sds);
    }
}

impl Node {
    /// Hands out the messages that are due.
    pub(crate) fn flush_outbox(&mut self, out: &mut Vec<Action>) {
        let outbox = &mut self.outbox;
        for sds in outbox.due.drain(..) {
            let Some(Queue { messages, is_due }) = outbox.queues.get_mut(&sds) else { continue };
            let takes_batches = self.peers.version(sds).is_some_and(|version| version >= BATCH_VERSION);
            loop {
                let count = if takes_batches { PeerBatch::fitting(&*messages) } else { 1 };
                out.push(if count > 1 {
                    Action::SendPeerBatch { sds, batch: PeerBatch { messages: messages.drain(..count).collect() } }
                } else {
                    let Some(message) = messages.pop_front() else { break };
                    Action::SendPeer { sds, frame: PeerFrame::Replica(message) }
                });
                self.counters.peer_messages += 1;
            }
            messages.shrink_to(KEPT_CAPACITY);
            *is_due = false;
        }
    }
}
