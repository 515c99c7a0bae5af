//! Limits the changes that are unanswered on one connection.
//!
//! A server stops reading a connection that has too much unanswered, and it may hold writes for hours. So writes and discards each get
//! only a part of what it reads, and the rest of them waits here. Reads then never wait behind changes, nor discards behind writes.

use std::collections::VecDeque;

use mdm_api::epoch::RequestNumber;
use sds_api::client::{CONNECTION_BYTES_MAX, CONNECTION_REQUESTS_MAX, ClientOperation, ClientRequest};

use crate::session::Session;

/// What unanswered writes may take.
const WRITE_BYTES_MAX: usize = CONNECTION_BYTES_MAX / 4 * 3;
const WRITES_MAX: usize = CONNECTION_REQUESTS_MAX / 2;
/// What unanswered discards may take.
const DISCARDS_MAX: usize = CONNECTION_REQUESTS_MAX / 4;

/// A change, however often it is sent: its session, group and number.
type Change = (u16, u32, RequestNumber);

fn change_of(request: &ClientRequest) -> Option<Change> {
    let (ClientOperation::Write { identity, .. }
    | ClientOperation::Zero { identity, .. }
    | ClientOperation::CompareWrite { identity, .. }) = &request.operation
    else {
        return None;
    };
    Some((Session::index_of(request.tag), request.pg.index, identity.request))
}

struct Sent {
    change: Option<Change>,
    tag: u64,
    bytes: usize,
}

/// The changes of one kind.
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
            self.sent.push_back(Sent { change: change_of(request), tag: request.tag, bytes });
        }
        fits
    }

    fn admit(&mut self, request: &ClientRequest) -> bool {
        // A change that is sent again takes its own place: the server has lost the earlier request, or answers it now.
        let change = change_of(request);
        if let Some(sent) = self.sent.iter_mut().find(|sent| sent.change == change) {
            sent.tag = request.tag;
            return true;
        }
        if self.waiting.is_empty() && self.take(request) {
            return true;
        }
        match self.waiting.iter_mut().find(|waiting| change_of(waiting) == change) {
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
}

impl Window {
    pub fn new() -> Self {
        Self { writes: Lane::new(WRITES_MAX), discards: Lane::new(DISCARDS_MAX) }
    }

    /// True if the request may be sent now. Otherwise it waits for [`Window::release`].
    pub fn admit(&mut self, request: &ClientRequest) -> bool {
        let lane = if request.operation.held_bytes() == 0 { &mut self.discards } else { &mut self.writes };
        change_of(request).is_none() || lane.admit(request)
    }

    /// The server has answered a request.
    pub fn answered(&mut self, tag: u64) {
        self.writes.answered(tag);
        self.discards.answered(tag);
    }

    /// A waiting request that may be sent now.
    pub fn release(&mut self) -> Option<ClientRequest> {
        self.discards.release().or_else(|| self.writes.release())
    }

    /// Drops the waiting requests of a session.
    pub fn close(&mut self, session_index: u16) {
        for lane in [&mut self.writes, &mut self.discards] {
            lane.waiting.retain(|request| Session::index_of(request.tag) != session_index);
        }
    }
}
