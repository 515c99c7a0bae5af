//! Messages of replicas on their way to other servers. Those of one turn share their frames.
//!
//! Always true: messages to one server leave in the order in which they came; only commits wait longer than their turn.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::SdsId;
use sds_api::peer::{PeerBatch, PeerFrame, PeerMessage};
use sds_replica::limits::COMMIT_HEARTBEAT_MS;

use crate::action::Action;

/// A queue starts with memory for as many messages as the one before it had, within these bounds.
const CAPACITY_MIN: usize = 4;
const CAPACITY_MAX: usize = 64;

#[derive(Default)]
struct Queue {
    messages: Vec<PeerMessage>,
    /// It is to be sent at the end of this turn.
    is_due: bool,
    /// Commits were queued since the last deadline.
    has_commits: bool,
}

pub(super) struct Outbox {
    /// Only for servers that are connected.
    queues: BTreeMap<SdsId, Queue>,
    due: Vec<SdsId>,
    with_commits: Vec<SdsId>,
    /// When those are sent, if no other message has taken them along.
    deadline: Nanos,
}

impl Default for Outbox {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), due: Vec::new(), with_commits: Vec::new(), deadline: Nanos::NEVER }
    }
}

impl Outbox {
    pub(super) fn deadline(&self) -> Nanos {
        self.deadline
    }

    pub(super) fn connected(&mut self, sds: SdsId) {
        self.queues.insert(sds, Queue::default());
    }

    /// Queues a message for the end of the turn, or a commit for the next frame to that server.
    #[inline(always)]
    pub(super) fn push(&mut self, now: Nanos, sds: SdsId, message: PeerMessage, is_commit: bool) {
        let Some(queue) = self.queues.get_mut(&sds) else { return };
        queue.messages.push(message);
        if !is_commit && !std::mem::replace(&mut queue.is_due, true) {
            self.due.push(sds);
        }
        if is_commit && !std::mem::replace(&mut queue.has_commits, true) {
            self.with_commits.push(sds);
            self.deadline = self.deadline.min(now.next_of_every(COMMIT_HEARTBEAT_MS));
        }
    }

    /// Commits that have waited long enough are sent at the end of this turn.
    pub(super) fn expire(&mut self, now: Nanos) {
        if self.deadline <= now {
            self.deadline = Nanos::NEVER;
            for sds in self.with_commits.drain(..) {
                self.queues.entry(sds).and_modify(|queue| queue.has_commits = false);
                self.due.push(sds);
            }
        }
    }

    /// The connection has ended, and what was meant for it is lost.
    pub(super) fn forget(&mut self, sds: SdsId) {
        self.queues.remove(&sds);
    }

    /// Hands out the messages that are due.
    pub(super) fn flush(&mut self, out: &mut Vec<Action>) {
        for sds in self.due.drain(..) {
            let Some(queue) = self.queues.get_mut(&sds).filter(|queue| !queue.messages.is_empty()) else { continue };
            queue.is_due = false;
            queue.hand_out(sds, out);
        }
    }
}

impl Queue {
    fn hand_out(&mut self, sds: SdsId, out: &mut Vec<Action>) {
        if self.messages.len() > 1 && PeerBatch::fitting(&self.messages) == self.messages.len() {
            let next = Vec::with_capacity(self.messages.len().next_power_of_two().clamp(CAPACITY_MIN, CAPACITY_MAX));
            let messages = std::mem::replace(&mut self.messages, next);
            return out.push(Action::SendPeerBatch { sds, batch: PeerBatch { messages } });
        }
        let mut rest = self.messages.drain(..);
        loop {
            let count = PeerBatch::fitting(rest.as_slice());
            out.push(if count > 1 {
                Action::SendPeerBatch { sds, batch: PeerBatch { messages: rest.by_ref().take(count).collect() } }
            } else {
                let Some(message) = rest.next() else { break };
                Action::SendPeer { sds, frame: PeerFrame::Replica(message) }
            });
        }
        drop(rest);
        self.messages.shrink_to(CAPACITY_MAX);
    }
}
