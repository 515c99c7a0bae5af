//! Clients' requests at the primary: admission, reads, answers. Writes go on in `write`.
//!
//! ```text
//!   on_client ─▶ held until the primary serves
//!      read   ─▶ waits for overlapping uncommitted writes ─▶ store ─▶ lease still held? ─▶ answer
//!                                                              ▲            │ no: again when it is held (I13)
//!                                                              └────────────┘
//!      write  ─▶ seen before? ─▶ blocks free? ─▶ edges read and merged ─▶ credits? ─▶ ordered ─▶ committed ─▶ answer
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::epoch::{Seq, SnapSeq};
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::{Answer, StoreError, StoreResult, blocks_of};
use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::client::{Checksums, ClientAnswer, ClientError, ClientOperation};
use sds_api::entry::WriteIdentity;
use sds_api::peer::BlocksData;
use sds_api::store;
use smallvec::SmallVec;

use crate::action::Action;
use crate::bad_blocks::Requester;
use crate::dedup::RequestStatus;
use crate::event::ClientRef;
use crate::fetch::{Extent, Fetch};
use crate::leader::{RequestKey, TransferState};
use crate::limits::{REPAIRS_PER_READ_MAX, REQUEST_BYTES_MAX, REQUESTS_MAX};
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;
use crate::write::Change;

/// What a request wants.
#[derive(Debug)]
pub(crate) enum Work {
    Read,
    Status { since: Option<SnapSeq> },
    Changed { end: u64, since: Option<SnapSeq> },
    Change(Change),
}

/// Where a request stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestState {
    /// Not started: the replica does not serve yet.
    NotStarted,
    /// A read that waits for this write to commit.
    Uncommitted(Seq),
    /// The store reads.
    Store,
    /// A read whose lease was not held when the bytes came.
    Lease,
    /// A write that waits for its blocks.
    Blocks,
    /// A write that waits for its turn to be ordered.
    Ready,
    /// A bad block is being repaired.
    Repair,
}

/// A request that is not ordered or answered yet.
#[derive(Debug)]
pub(crate) struct Request {
    /// The client to reply to: the latest sender of this request.
    pub(crate) client: ClientRef,
    pub(crate) layer: LayerKey,
    pub(crate) blocks: BlockRange,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) work: Work,
    pub(crate) state: RequestState,
    /// How often each of its blocks was repaired.
    repairs: BTreeMap<u16, u8>,
}

impl Request {
    pub(crate) fn bytes(&self) -> usize {
        match &self.work {
            Work::Change(change) => change.data.len(),
            Work::Read | Work::Status { .. } | Work::Changed { .. } => 0,
        }
    }
}

pub(crate) fn request_key(identity: &WriteIdentity) -> RequestKey {
    (identity.volume, identity.sdc, identity.session, identity.request)
}

impl Replica {
    /// Takes a request in; it starts at the end of the step, if the replica serves.
    pub(crate) fn admit(
        &mut self,
        cx: &mut Cx<'_>,
        client: ClientRef,
        operation: ClientOperation,
        identity: Option<WriteIdentity>,
        layer: LayerKey,
        since: Option<SnapSeq>,
    ) -> Result<(), ClientError> {
        let Some(leader) = self.leader.as_mut() else {
            return match operation {
                ClientOperation::Read { offset, length } if self.holds_read_grants(self.now) => {
                    self.read_locally(cx, client, layer, (offset, length))
                }
                _ => Err(ClientError::WrongPrimary(self.config.clone().map(Box::new))),
            };
        };
        if leader.transfer != TransferState::Idle {
            return Err(ClientError::Retry); // The next primary will take it.
        }
        let (offset, length, work) = match operation {
            ClientOperation::Read { offset, length } => (offset, length, Work::Read),
            ClientOperation::Status { offset, length, .. } => (offset, length, Work::Status { since }),
            ClientOperation::Changed { end, .. } => (0, BLOCK_BYTES as u32, Work::Changed { end, since }),
            ClientOperation::Write { offset, checksums, data, .. } => {
                let identity = identity.ok_or(ClientError::Damaged)?;
                let length = u32::try_from(data.len()).map_err(|_| ClientError::OutOfRange)?;
                (offset, length, Work::Change(Change::write(identity, offset, checksums, data)?))
            }
            ClientOperation::CompareWrite { offset, checksum, both, .. } => {
                let change = Change::compare_write(identity.ok_or(ClientError::Damaged)?, offset, checksum, both)?;
                (offset, change.data.len() as u32, Work::Change(change))
            }
            ClientOperation::Zero { offset, length, .. } => {
                let identity = identity.ok_or(ClientError::Damaged)?;
                (offset, length, Work::Change(Change::zero(identity, offset, length)?))
            }
        };
        let blocks = BlockRange::touching(offset, length).ok_or(ClientError::OutOfRange)?;
        let key = match &work {
            Work::Change(change) => Some(request_key(&change.identity)),
            Work::Read | Work::Status { .. } | Work::Changed { .. } => None,
        };
        // I16: a retry, perhaps over another connection, joins the waiting request and replaces its earlier sender.
        let waiting = key.and_then(|key| leader.by_identity.get(&key)).copied();
        if let Some(request) = waiting.and_then(|waiting| leader.requests.get_mut(&waiting)) {
            let before = std::mem::replace(&mut request.client, client);
            waits_no_more(cx, before, client);
            return Ok(());
        }
        let repairs = BTreeMap::new();
        let request = Request { client, layer, blocks, offset, length, work, state: RequestState::NotStarted, repairs };
        let bytes = leader.request_bytes + request.bytes();
        if leader.requests.len() >= REQUESTS_MAX || bytes > REQUEST_BYTES_MAX {
            return Err(ClientError::Retry);
        }
        leader.request_bytes = bytes;
        let id = self.number();
        let leader = self.lead();
        if let Some(key) = key {
            leader.by_identity.insert(key, id);
        }
        leader.requests.insert(id, request);
        leader.waiting.insert(id);
        Ok(())
    }

    fn start_request(&mut self, cx: &mut Cx<'_>, id: u64) {
        let Some(leader) = self.leader.as_mut() else { return };
        let Some(request) = leader.requests.get_mut(&id) else { return };
        if matches!(request.work, Work::Change(_)) {
            self.start_change(cx, id);
            return;
        }
        if let Some(seq) = leader.overlaps.newest_write(request.layer.chunk, request.blocks) {
            request.state = RequestState::Uncommitted(seq);
            leader.waiting.insert(id);
            return;
        }
        self.read_store(cx, id);
    }

    fn read_store(&mut self, cx: &mut Cx<'_>, id: u64) {
        let pg = self.me.pg;
        self.lead().waiting.remove(&id);
        let Some(request) = self.lead().requests.get_mut(&id) else { return };
        request.state = RequestState::Store;
        let (layer, blocks) = (request.layer, request.blocks);
        let ask = match request.work {
            Work::Changed { end, since } => store::Request::Changed { pg, layer, end, since },
            Work::Status { since } => store::Request::Status { layer, blocks, since },
            Work::Read | Work::Change(_) => store::Request::Read { layer, blocks },
        };
        self.store(cx, Purpose::Request(id), ask);
    }

    /// Starts requests that have not started, and goes on with reads whose writes are committed or whose lease is back.
    pub(crate) fn resume_waiting(&mut self, cx: &mut Cx<'_>) {
        if self.role != Role::Primary || self.lead().waiting.is_empty() {
            return;
        }
        let (committed, lease, writable) = (self.log.committed(), self.holds_lease(cx), self.has_min_isr());
        let leader = self.lead();
        let ready = |request: &Request| match request.state {
            RequestState::NotStarted => writable || !matches!(request.work, Work::Change(_)),
            RequestState::Uncommitted(seq) => seq <= committed,
            RequestState::Lease => lease,
            RequestState::Store | RequestState::Blocks | RequestState::Ready | RequestState::Repair => false,
        };
        let resumed: SmallVec<u64, 8> =
            leader.waiting.iter().copied().filter(|id| leader.requests.get(id).is_some_and(ready)).collect();
        for id in resumed {
            match self.lead().requests.get(&id).map(|request| request.state) {
                Some(RequestState::NotStarted) => self.start_request(cx, id),
                Some(_) => self.read_store(cx, id),
                None => {}
            }
        }
    }

    /// The store has read for a client.
    pub(crate) fn request_read(&mut self, cx: &mut Cx<'_>, id: u64, result: StoreResult) {
        // I13: checked now, with the bytes in hand. Without a lease somebody else may have written since; the bytes are
        // dropped and read again once a lease is held.
        let lease = self.holds_lease(cx) || mutants::is_on(Mutant::ReadWithoutLease);
        let Some(request) = self.lead().requests.get_mut(&id) else { return };
        let (layer, blocks, is_read) = (request.layer, request.blocks, matches!(request.work, Work::Read));
        let answer = match result {
            Ok(Answer::Changed(chunks)) => Ok(ClientAnswer::Changed(chunks)),
            Ok(Answer::Status(map)) => {
                Ok(ClientAnswer::Status(blocks.iter().map(|block| map.contains(block)).collect()))
            }
            read => blocks_of(read).map(|content| {
                let skip = request.offset as usize - usize::from(blocks.first()) * BLOCK_BYTES;
                cut(&content, skip, request.length as usize)
            }),
        };
        match answer {
            Err(StoreError::BadBlocks { layer, blocks: bad }) => {
                self.begin_request_repair(cx, id, layer, bad, Some(blocks))
            }
            // F36: the client waits, so that this read holds up no other.
            Err(_) => self.finish_request(cx, id, Err(ClientError::Retry)),
            Ok(_) if !lease => {
                request.state = RequestState::Lease;
                self.lead().waiting.insert(id);
            }
            Ok(answer) => {
                if is_read {
                    self.bad.are_good(layer, blocks.into());
                }
                self.finish_request(cx, id, Ok(answer));
            }
        }
    }

    /// Counts a repair for the request and starts it; too many of one block, and it counts as lost (F16).
    pub(crate) fn begin_request_repair(
        &mut self,
        cx: &mut Cx<'_>,
        id: u64,
        layer: LayerKey,
        blocks: BlockMap,
        lock: Option<BlockRange>,
    ) {
        let Some(request) = self.lead().requests.get_mut(&id) else { return };
        request.state = RequestState::Repair;
        for block in blocks.iter() {
            *request.repairs.entry(block).or_default() += 1;
        }
        if let Some((&block, _)) = request.repairs.iter().find(|(_, times)| **times > REPAIRS_PER_READ_MAX) {
            self.block_is_lost(cx, layer, block);
            self.finish_request(cx, id, Err(ClientError::Medium));
            return;
        }
        self.start_repair(cx, Requester::Request(id), layer, Fetch::new(blocks, Extent::Blocks), lock);
    }

    /// A repair for the request has ended.
    pub(crate) fn request_repaired(&mut self, cx: &mut Cx<'_>, id: u64, good: bool) {
        if !good {
            self.finish_request(cx, id, Err(ClientError::Medium));
            return;
        }
        let Some(request) = self.lead().requests.get(&id) else { return };
        match request.work {
            Work::Change(_) => self.read_edges(cx, id),
            Work::Read | Work::Status { .. } | Work::Changed { .. } => self.start_request(cx, id),
        }
    }

    /// Cancels the reads of a closed connection: the client resends them on the next one, and they would pile up while the group
    /// does not serve. Changes stay, because a resent change is recognised as the same request.
    pub(crate) fn client_gone(&mut self, cx: &mut Cx<'_>, connection: u64) {
        let Some(leader) = &self.leader else { return };
        let is_over =
            |request: &Request| request.client.connection == connection && !matches!(request.work, Work::Change(_));
        let over: Vec<u64> = leader.requests.iter().filter(|(_, r)| is_over(r)).map(|(id, _)| *id).collect();
        for id in over {
            self.end_request(cx, id);
        }
    }

    /// Answers a request that is not ordered, and lets go of its blocks.
    pub(crate) fn finish_request(&mut self, cx: &mut Cx<'_>, id: u64, result: Result<ClientAnswer, ClientError>) {
        if let Some(client) = self.end_request(cx, id) {
            cx.out.push(Action::Reply { client, result });
        }
    }

    /// The same without replying. Returns the client that waits for the reply.
    fn end_request(&mut self, cx: &mut Cx<'_>, id: u64) -> Option<ClientRef> {
        let request = self.take_request(id)?;
        self.cancel_request_repairs(id);
        let granted = self.lead().overlaps.release(request.layer.chunk, id);
        self.entered(cx, granted);
        Some(request.client)
    }

    /// Takes a request out of the books.
    pub(crate) fn take_request(&mut self, id: u64) -> Option<Request> {
        let leader = self.lead();
        let request = leader.requests.remove(&id)?;
        leader.request_bytes -= request.bytes();
        leader.ready.retain(|ready| *ready != id);
        leader.waiting.remove(&id);
        if let Work::Change(change) = &request.work {
            leader.by_identity.remove(&request_key(&change.identity));
        }
        Some(request)
    }

    /// What is known of a request's identity: answers it if it was ordered before. True if it is new.
    pub(crate) fn is_new(&mut self, cx: &mut Cx<'_>, id: u64, identity: &WriteIdentity) -> bool {
        let error = match self.sessions.check(identity, cx.context.credits.state_bytes(self.me.device)) {
            RequestStatus::New => return true,
            RequestStatus::Ordered(seq) if seq <= self.log.committed() && self.has_min_isr() => {
                self.finish_request(cx, id, Ok(ClientAnswer::Done)); // F23
                return false;
            }
            RequestStatus::Ordered(seq) => {
                // In flight, perhaps from the tail of an earlier term: answered when it commits, and the policy holds.
                if let Some(client) = self.end_request(cx, id)
                    && let Some(before) = self.lead().replies.insert(seq, client)
                {
                    waits_no_more(cx, before, client);
                }
                return false;
            }
            RequestStatus::Forgotten => ClientError::Forgotten, // F24
            RequestStatus::Fenced => ClientError::Fenced,
            RequestStatus::Full => ClientError::Retry,
            RequestStatus::TooManySessions => {
                cx.out.push(Action::TooManySessions);
                ClientError::Retry
            }
        };
        self.finish_request(cx, id, Err(error));
        false
    }
}

/// A request was sent again: tells the earlier sender to retry, in case it still waits.
fn waits_no_more(cx: &mut Cx<'_>, before: ClientRef, client: ClientRef) {
    if before != client {
        cx.out.push(Action::Reply { client: before, result: Err(ClientError::Retry) });
    }
}

/// The bytes `skip..skip + length` of some blocks, with one checksum for each block-sized piece.
pub(crate) fn cut(content: &BlocksData, skip: usize, length: usize) -> ClientAnswer {
    let mut data: Vec<Bytes> = Vec::new();
    let mut checksums = Checksums::new();
    let (mut position, end) = (0, skip + length);
    for piece in &content.data {
        let (from, to) = (skip.max(position), end.min(position + piece.len()));
        if from < to {
            data.push(piece.slice(from - position..to - position));
            let first = from / BLOCK_BYTES;
            let last = (to - 1) / BLOCK_BYTES;
            for block in first..=last {
                let (start, stop) = (from.max(block * BLOCK_BYTES), to.min((block + 1) * BLOCK_BYTES));
                let whole = stop - start == BLOCK_BYTES;
                let known = content.checksums.get(block).copied().filter(|_| whole);
                checksums.push(known.unwrap_or_else(|| crc32c(&piece[start - position..stop - position])));
            }
        }
        position += piece.len();
    }
    ClientAnswer::Data { checksums, data }
}
