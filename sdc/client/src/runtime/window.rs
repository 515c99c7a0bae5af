//! Limits the changes and questions that are unanswered on one connection.
//!
//! A server stops reading a connection that has too much unanswered, and it may hold writes for hours. So writes and discards each get
//! only a part of what it reads, and the rest of them waits here. Reads then never wait behind changes, nor discards behind writes.
//! Questions about where data is have a part too, because trims send as many of them as discards.

use std::collections::VecDeque;

use mdm_api::epoch::RequestNumber;
use sds_api::client::{CONNECTION_BYTES_MAX, CONNECTION_REQUESTS_MAX, ClientOperation, ClientRequest};

use crate::session::Session;

/// What unanswered writes may take.
const WRITE_BYTES_MAX: usize = CONNECTION_BYTES_MAX / 4 * 3;
const WRITES_MAX: usize = CONNECTION_REQUESTS_MAX / 2;
/// What unanswered discards may take.
const DISCARDS_MAX: usize = CONNECTION_REQUESTS_MAX / 4;
/// What unanswered questions may take.
const QUESTIONS_MAX: usize = CONNECTION_REQUESTS_MAX / 8;

/// A request, however often it is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Key {
    Change {
        session_index: u16,
        group: u32,
        number: RequestNumber,
    },
    /// Two I/Os may ask about the same bytes.
    Question {
        session_index: u16,
        chunk: u64,
        range: (u32, u32),
    },
}

fn key_of(request: &ClientRequest) -> Key {
    let session_index = Session::index_of(request.tag);
    match &request.operation {
        ClientOperation::Write { identity, .. }
        | ClientOperation::Zero { identity, .. }
        | ClientOperation::CompareWrite { identity, .. } => {
            Key::Change { session_index, group: request.pg.index, number: identity.request }
        }
        question => Key::Question { session_index, chunk: request.chunk.index, range: question.range() },
    }
}

struct Sent {
    key: Key,
    tag: u64,
    bytes: usize,
}

/// The requests of one kind.
struct Lane {
    requests_max: usize,
    /// Oldest first, which is about the order of the answers.
    sent: VecDeque<Sent>,
    bytes: usize,
    waiting: VecDeque<ClientRequest>,
}

impl Lane {
    fn new(requests_max: usize) -> Self {
        Self { requests_max, sent: VecDeque::new(), bytes: 0, waiting: VecDeque::new() }
    }

    /// Counts the request as sent, if it fits.
    fn take(&mut self, request: &ClientRequest) -> bool {
        let bytes = request.operation.held_bytes();
        let fits = self.sent.len() < self.requests_max && self.bytes + bytes <= WRITE_BYTES_MAX;
        if fits {
            self.bytes += bytes;
            self.sent.push_back(Sent { key: key_of(request), tag: request.tag, bytes });
        }
        fits
    }

    fn admit(&mut self, request: &ClientRequest) -> bool {
        // A change that is sent again takes its own place: the server has lost the earlier request, or answers it now.
        let key = key_of(request);
        if let Some(sent) = self.sent.iter_mut().find(|sent| sent.key == key) {
            sent.tag = request.tag;
            return true;
        }
        if self.waiting.is_empty() && self.take(request) {
            return true;
        }
        let earlier = match key {
            Key::Change { .. } => self.waiting.iter_mut().find(|waiting| key_of(waiting) == key),
            Key::Question { .. } => None,
        };
        match earlier {
            Some(waiting) => waiting.clone_from(request),
            None => self.waiting.push_back(request.clone()),
        }
        false
    }

    fn answered(&mut self, tag: u64) {
        let place = self.sent.iter().position(|sent| sent.tag == tag);
        self.bytes -= place.and_then(|place| self.sent.remove(place)).map_or(0, |sent| sent.bytes);
    }

    fn release(&mut self) -> Option<ClientRequest> {
        let request = self.waiting.pop_front()?;
        if self.take(&request) {
            return Some(request);
        }
        self.waiting.push_front(request);
        None
    }
}

/// See the module.
pub(super) struct Window {
    writes: Lane,
    discards: Lane,
    questions: Lane,
}

impl Window {
    pub fn new() -> Self {
        Self { writes: Lane::new(WRITES_MAX), discards: Lane::new(DISCARDS_MAX), questions: Lane::new(QUESTIONS_MAX) }
    }

    /// True if the request may be sent now. Otherwise it waits for [`Window::release`].
    pub fn admit(&mut self, request: &ClientRequest) -> bool {
        match &request.operation {
            ClientOperation::Read { .. } => true,
            ClientOperation::Status { .. } | ClientOperation::Changed { .. } => self.questions.admit(request),
            change if change.held_bytes() == 0 => self.discards.admit(request),
            _ => self.writes.admit(request),
        }
    }

    /// The server has answered a request.
    pub fn answered(&mut self, tag: u64) {
        self.writes.answered(tag);
        self.discards.answered(tag);
        self.questions.answered(tag);
    }

    /// A waiting request that may be sent now.
    pub fn release(&mut self) -> Option<ClientRequest> {
        self.discards.release().or_else(|| self.questions.release()).or_else(|| self.writes.release())
    }

    /// Drops the waiting requests of a session.
    pub fn close(&mut self, session_index: u16) {
        for lane in [&mut self.writes, &mut self.discards, &mut self.questions] {
            lane.waiting.retain(|request| Session::index_of(request.tag) != session_index);
        }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::{Epoch, SnapSeq};
    use mdm_api::ids::{PgId, StoragePoolId, VtreeId};
    use sds_api::block::ChunkId;

    use super::*;

    fn request(tag: u64, index: u64, operation: ClientOperation) -> ClientRequest {
        let pg = PgId { pool: StoragePoolId(1), index: 0 };
        let chunk = ChunkId { vtree: VtreeId(1), index };
        ClientRequest { tag, handle: 1, pg, epoch: Epoch(1), chunk, snap_seq: SnapSeq(0), operation }
    }

    #[test]
    fn questions_leave_room_for_reads_and_none_is_dropped_while_it_waits() {
        let question = |tag, chunk| request(tag, chunk, ClientOperation::Status { offset: 0, length: 1, since: None });
        let mut window = Window::new();
        assert!((0..QUESTIONS_MAX as u64).all(|tag| window.admit(&question(tag, tag))));
        let alike = [question(1000, 1000), question(1001, 1000)];
        assert!(alike.iter().all(|question| !window.admit(question)));
        assert!(window.admit(&request(1002, 0, ClientOperation::Read { offset: 0, length: 1 })));
        for (tag, question) in (0..).zip(alike) {
            assert_eq!(window.release(), None);
            window.answered(tag);
            assert_eq!(window.release(), Some(question));
        }
    }
}
