//! Writes at the primary: partial blocks are merged, entries ordered, commits published.
//!
//! Always true:
//! - A request is ordered at most once (I16): it is looked up again at the moment it is ordered.
//! - What is merged is committed content that stands still until the merged write is ordered, so two clients that write
//!   different halves of a block both win (F25).
//! - A client hears "done" only of what is committed (I9).

use bytes::Bytes;
use mdm_api::epoch::{Seq, Version};
use mdm_api::ids::DeviceId;
use sds_api::answer::{StoreError, StoreResult, blocks_of};
use sds_api::block::{BLOCK_BYTES, BlockRange, CHUNK_BYTES, LayerSet};
use sds_api::buf::AlignedBuf;
use sds_api::checksum::crc32c;
use sds_api::client::{Checksums, ClientAnswer, ClientError};
use sds_api::client_codec::piece_checksums;
use sds_api::entry::{Entry, EntryBody, WriteIdentity};
use sds_api::peer::CreditGrant;
use sds_api::store::Request;

use crate::action::Action;
use crate::credits::{CreditCheck, cost, credit_needed};
use crate::leader::TransferState;
use crate::limits::{IN_FLIGHT_BYTES_MAX, IN_FLIGHT_ENTRIES_MAX};
use crate::overlap::Mode;
use crate::primary::{RequestState, Work};
use crate::replica::{Cx, Purpose, Replica};
use crate::role::{ActivationStep, Role};

/// What a changing request changes.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) identity: WriteIdentity,
    /// The bytes; empty for whole blocks of zeros.
    pub(crate) data: Bytes,
    /// One for each block-sized piece of `data`.
    checksums: Checksums,
    /// Blocks that are written in part, and what they hold.
    edges: Vec<(u16, Option<Bytes>)>,
    /// What a compare-and-write must find. Its one block counts as an edge.
    expected: Option<Bytes>,
}

/// The blocks at the ends of a byte range that it covers in part.
fn edges(offset: u32, length: u32) -> Vec<(u16, Option<Bytes>)> {
    let (start, end) = (offset as usize, offset as usize + length as usize);
    let mut edges = Vec::new();
    if !start.is_multiple_of(BLOCK_BYTES) {
        edges.push(((start / BLOCK_BYTES) as u16, None));
    }
    let last = (end / BLOCK_BYTES) as u16;
    if !end.is_multiple_of(BLOCK_BYTES) && edges.first().is_none_or(|(first, _)| *first != last) {
        edges.push((last, None));
    }
    edges
}

impl Change {
    /// Verifies the payload before anything else (P3).
    pub(crate) fn write(
        identity: WriteIdentity,
        offset: u32,
        checksums: Checksums,
        data: Bytes,
    ) -> Result<Self, ClientError> {
        let blocks = u32::try_from(data.len()).ok().and_then(|length| BlockRange::touching(offset, length));
        let blocks = blocks.ok_or(ClientError::OutOfRange)?;
        if checksums.len() != usize::from(blocks.count()) || piece_checksums(offset, [&data]) != checksums {
            return Err(ClientError::Damaged);
        }
        let edges = edges(offset, data.len() as u32);
        Ok(Self { identity, data, checksums, edges, expected: None })
    }

    /// `both`: the expected bytes, then the new ones.
    pub(crate) fn compare_write(
        identity: WriteIdentity,
        offset: u32,
        checksum: u32,
        both: Bytes,
    ) -> Result<Self, ClientError> {
        let (expected, data) = (both.slice(..both.len() / 2), both.slice(both.len() / 2..));
        let blocks = BlockRange::touching(offset, data.len() as u32).filter(|blocks| blocks.count() == 1);
        let block = blocks.filter(|_| expected.len() == data.len()).ok_or(ClientError::OutOfRange)?.first();
        if crc32c(&both) != checksum {
            return Err(ClientError::Damaged);
        }
        let checksums = piece_checksums(offset, [&data]);
        Ok(Self { identity, data, checksums, edges: vec![(block, None)], expected: Some(expected) })
    }

    /// True for a compare-and-write whose block, once read, has other content.
    fn miscompares(&self, offset: u32) -> bool {
        let (Some(expected), [(_, Some(block))]) = (&self.expected, &self.edges[..]) else { return false };
        !block[offset as usize % BLOCK_BYTES..].starts_with(expected)
    }

    /// Whole blocks become a `Zero` entry; a range with partial blocks is written as zeros.
    pub(crate) fn zero(identity: WriteIdentity, offset: u32, length: u32) -> Result<Self, ClientError> {
        if length as usize > CHUNK_BYTES || BlockRange::touching(offset, length).is_none() {
            return Err(ClientError::OutOfRange);
        }
        let edges = edges(offset, length);
        let data = if edges.is_empty() { Bytes::new() } else { AlignedBuf::zeroed(length as usize).freeze() };
        let checksums = piece_checksums(offset, [&data]);
        Ok(Self { identity, data, checksums, edges, expected: None })
    }

    /// The credit that must be free before it is ordered.
    pub(crate) fn credit_needed(&self, blocks: BlockRange) -> CreditGrant {
        credit_needed((!self.data.is_empty()).then_some(blocks))
    }

    /// What to order, once the edges are there.
    fn body(&self, layer: sds_api::block::LayerKey, blocks: BlockRange, offset: u32) -> EntryBody {
        if self.data.is_empty() {
            return EntryBody::Zero { layer, blocks };
        }
        if self.edges.is_empty() {
            return EntryBody::Write { layer, blocks, checksums: self.checksums.to_vec(), data: self.data.clone() };
        }
        let base = usize::from(blocks.first()) * BLOCK_BYTES;
        let mut merged = AlignedBuf::zeroed(blocks.bytes());
        for (block, content) in &self.edges {
            let content = content.as_ref().expect("a change is ready when its edges are read");
            let at = usize::from(*block) * BLOCK_BYTES - base;
            merged[at..at + BLOCK_BYTES].copy_from_slice(content);
        }
        let at = offset as usize - base;
        merged[at..at + self.data.len()].copy_from_slice(&self.data);
        let mut checksums = self.checksums.to_vec();
        for (block, _) in &self.edges {
            let index = usize::from(block - blocks.first());
            checksums[index] = crc32c(&merged[index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES]);
        }
        EntryBody::Write { layer, blocks, checksums, data: merged.freeze() }
    }
}

impl Replica {
    pub(crate) fn start_change(&mut self, cx: &mut Cx<'_>, id: u64) {
        let Some(leader) = self.leader.as_mut() else { return };
        let Some(request) = leader.requests.get_mut(&id) else { return };
        request.state = RequestState::Blocks;
        leader.waiting.remove(&id);
        let (chunk, blocks) = (request.layer.chunk, request.blocks);
        let Work::Change(change) = &request.work else { return };
        let (identity, mode) = (change.identity, if change.edges.is_empty() { Mode::Enter } else { Mode::Exclusive });
        if self.is_new(cx, id, &identity) && self.lead().overlaps.claim(chunk, id, blocks, mode) {
            self.read_edges(cx, id);
        }
    }

    /// The owners have got their blocks.
    pub(crate) fn entered(&mut self, cx: &mut Cx<'_>, owners: Vec<u64>) {
        for owner in owners {
            if self.lead().requests.get(&owner).is_some_and(|request| request.state == RequestState::Blocks) {
                self.read_edges(cx, owner);
            } else if self.bad.repair(owner).is_some() {
                self.advance_repair(cx, owner);
            } else if !self.merge_locked(cx, owner) {
                self.chunk_locked(cx, owner);
            }
        }
    }

    /// Reads the next edge that is missing; with none, the write is ready to be ordered.
    pub(crate) fn read_edges(&mut self, cx: &mut Cx<'_>, id: u64) {
        let Some(request) = self.lead().requests.get_mut(&id) else { return };
        let Work::Change(change) = &request.work else { return };
        let missing = change.edges.iter().find(|(_, content)| content.is_none()).map(|(block, _)| *block);
        let Some(block) = missing else {
            request.state = RequestState::Ready;
            self.lead().ready.push_back(id);
            if !self.has_min_isr() {
                self.park(cx);
            }
            return;
        };
        request.state = RequestState::Store;
        let (layer, blocks) = (request.layer, BlockRange::new(block, 1).expect("a block of a chunk"));
        self.store(cx, Purpose::Edge { request: id, block }, Request::Read { layer, blocks });
    }

    /// Writes wait for the policy outside, without their blocks: the copies that bring a replica back need those.
    pub(crate) fn park(&mut self, cx: &mut Cx<'_>) {
        let ready = std::mem::take(&mut self.lead().ready);
        for id in ready {
            let leader = self.lead();
            let Some(request) = leader.requests.get_mut(&id) else { continue };
            request.state = RequestState::NotStarted;
            if let Work::Change(change) = &mut request.work {
                change.edges.iter_mut().for_each(|(_, content)| *content = None);
            }
            leader.waiting.insert(id);
            let granted = leader.overlaps.release(request.layer.chunk, id);
            self.entered(cx, granted);
        }
    }

    pub(crate) fn edge_read(&mut self, cx: &mut Cx<'_>, id: u64, block: u16, result: StoreResult) {
        let Some(request) = self.lead().requests.get_mut(&id) else { return };
        match blocks_of(result) {
            Err(StoreError::BadBlocks { layer, blocks }) => {
                self.begin_request_repair(cx, id, layer, blocks, None);
            }
            Err(StoreError::Unavailable) => self.finish_request(cx, id, Err(ClientError::Retry)), // F36
            Ok(content) => {
                let data = Bytes::from(content.data.concat());
                if let Work::Change(change) = &mut request.work {
                    let edge = change.edges.iter_mut().find(|(edge, _)| *edge == block);
                    if let Some((_, content)) = edge.filter(|_| data.len() == BLOCK_BYTES) {
                        *content = Some(data);
                    }
                }
                self.read_edges(cx, id);
            }
            _ => {}
        }
    }

    /// Orders what is ready, in order of arrival, as far as bounds, policy and credits allow.
    pub(crate) fn order_ready(&mut self, cx: &mut Cx<'_>) {
        while let Some(id) = self.lead().ready.front().copied().filter(|_| self.may_order()) {
            let Some(request) = self.lead().requests.get(&id) else {
                self.lead().ready.pop_front();
                continue;
            };
            let Work::Change(change) = &request.work else { break };
            let (identity, needed) =
                (change.identity, cx.context.credits.charge(request.layer, change.credit_needed(request.blocks)));
            let (chunk, blocks, miscompares) =
                (request.layer.chunk, request.blocks, change.miscompares(request.offset));
            if !self.is_new(cx, id, &identity) {
                continue;
            }
            if miscompares {
                // I13: this answer is a read.
                let error = if self.holds_lease(cx) { ClientError::Miscompare } else { ClientError::Retry };
                self.finish_request(cx, id, Err(error));
                continue;
            }
            let credit = self.claim_credit(cx, needed);
            if credit != CreditCheck::Enough {
                self.lead().members.values_mut().for_each(|member| member.wants_grant = true);
            }
            match credit {
                CreditCheck::Enough => self.end_credit_wait(cx),
                CreditCheck::Wait => return,
                CreditCheck::NoSpace => {
                    self.finish_request(cx, id, Err(ClientError::NoSpace)); // F20
                    continue;
                }
            }
            let Some(request) = self.lead().requests.get(&id) else { continue };
            let Work::Change(change) = &request.work else { break };
            let body = change.body(request.layer, blocks, request.offset);
            let seq = self.order(cx, Some(identity), body);
            let request = self.take_request(id).expect("it was there");
            let granted = self.lead().overlaps.ordered(chunk, id, seq, blocks);
            self.lead().replies.insert(seq, request.client);
            self.entered(cx, granted);
        }
        self.end_credit_wait(cx);
    }

    /// True if role, policy and the bounds of the group allow one more write.
    pub(crate) fn may_order(&self) -> bool {
        let in_flight = self.log.last().seq.0 - self.log.committed().0;
        self.role == Role::Primary
            && self.has_min_isr()
            && in_flight < IN_FLIGHT_ENTRIES_MAX
            && self.log.uncommitted_bytes() < IN_FLIGHT_BYTES_MAX
    }

    fn next_entry(&self, identity: Option<WriteIdentity>, body: EntryBody) -> Entry {
        let term = self.leader.as_ref().expect("the role leads").term;
        let version = Version { term, seq: self.log.last().seq.next() };
        Entry { pg: self.me.pg, version, identity, body }
    }

    /// Puts an entry into the order (I6). It goes to the own store and to the members at the end of the step.
    pub(crate) fn order(&mut self, cx: &mut Cx<'_>, identity: Option<WriteIdentity>, body: EntryBody) -> Seq {
        let entry = self.next_entry(identity, body);
        let seq = entry.version.seq;
        if let Some(identity) = &entry.identity {
            self.sessions.record(identity, seq);
        }
        if let EntryBody::Write { layer, .. }
        | EntryBody::Zero { layer, .. }
        | EntryBody::Merge { target: layer, .. }
        | EntryBody::Encode { layer, .. } = entry.body
        {
            // Others live off the part of the journal that is kept for them.
            let (own, cost) = (self.me.device, cx.context.credits.charge(layer, cost(&entry)));
            for index in 0..self.lead().members.len() {
                let device = self.lead().members.as_slice()[index].0;
                if self.is_member_required(device)
                    && let Some((_, member)) = self.lead().members.at_mut(index)
                {
                    cx.context.credits.reserve(own, device, cost);
                    member.reserved.insert(seq, cost);
                }
            }
            cx.context.credits.reserve(own, own, cost);
            self.lead().own_reserved.insert(seq, cost);
        }
        for member in self.lead().members.values_mut() {
            if let Some(resync) = &mut member.resync {
                resync.note(&entry);
            }
        }
        if let Some(tidying) = &mut self.lead().tidying {
            tidying.note(&entry);
        }
        self.note_dirty(&entry);
        self.log.push(entry, &mut cx.context.retained);
        seq
    }

    /// Commits what is durable on every member that is required (I9), and publishes it.
    #[inline(always)]
    pub(crate) fn advance_commit(&mut self, cx: &mut Cx<'_>) {
        let through = self.required_others().map(|(_, member)| member.acked).fold(self.log.durable(), Seq::min);
        if through > self.log.committed() && !self.has_reader_left_out() {
            self.publish_commit(cx, through);
        }
    }

    #[inline(never)]
    fn publish_commit(&mut self, cx: &mut Cx<'_>, through: Seq) {
        let before = self.log.committed();
        self.commit_to(cx, through);
        let mut granted = Vec::new();
        if let Some(leader) = self.leader.as_mut() {
            for entry in self.log.range(before, through) {
                match &entry.body {
                    EntryBody::Write { layer, .. }
                    | EntryBody::Zero { layer, .. }
                    | EntryBody::Merge { target: layer, .. }
                    | EntryBody::Encode { layer, .. } => {
                        granted.extend(leader.overlaps.committed(layer.chunk, entry.version.seq));
                    }
                    EntryBody::Drop { layers } => cx.out.push(Action::Dropped { layers: *layers }),
                    EntryBody::EpochStart { .. } | EntryBody::Elsewhere { .. } => {}
                }
            }
        }
        let started = self.lead().epoch_start.is_some_and(|start| start <= through);
        if self.is_at(ActivationStep::CommitEpochStart) && started {
            self.become_role(Role::Primary); // I11
            let (pg, term) = (self.me.pg, self.lead().term);
            cx.context.leases.forget_exclusions(pg, term);
        }
        self.entered(cx, granted);
    }

    /// Answers the clients of what is committed. With fewer copies than the policy asks for, nothing is acknowledged: the
    /// answers wait until there are enough again.
    #[inline(always)]
    pub(crate) fn answer_committed(&mut self, cx: &mut Cx<'_>) {
        let committed = self.log.committed();
        while self.has_min_isr()
            && let Some(client) = self.lead().replies.pop_through(&committed)
        {
            cx.out.push(Action::Reply { client, result: Ok(ClientAnswer::Done) });
        }
    }

    /// Layers must go; ordered when nobody holds chunks of their tree.
    pub(crate) fn on_drop(&mut self, layers: LayerSet) {
        if self.role == Role::Primary {
            let drops = &mut self.lead().drops;
            if !drops.contains(&layers) && drops.len() < crate::limits::REQUESTS_MAX {
                drops.push_back(layers);
            }
        }
    }

    pub(crate) fn order_drops(&mut self, cx: &mut Cx<'_>) {
        if self.role != Role::Primary || self.lead().transfer != TransferState::Idle {
            return;
        }
        let leader = self.lead();
        let is_free = |layers: &LayerSet| !leader.overlaps.is_held(layers.vtree());
        let free: Vec<LayerSet> = leader.drops.iter().copied().filter(is_free).collect();
        leader.drops.retain(|layers| !free.contains(layers));
        for layers in free {
            self.order(cx, None, EntryBody::Drop { layers });
        }
    }

    /// The other members of the ISR, whether or not they can be reached at the moment.
    pub(crate) fn others_in_sync(&self) -> Vec<DeviceId> {
        let in_sync = self.config.as_ref().map(|config| config.isr.as_slice()).unwrap_or_default();
        in_sync.iter().copied().filter(|device| *device != self.me.device).collect()
    }

    /// The other members that have everything that is committed, for a good copy of a block.
    pub(crate) fn in_sync_peers(&self) -> Vec<DeviceId> {
        let committed = self.log.committed();
        let Some(leader) = &self.leader else { return Vec::new() };
        let in_sync = self.config.as_ref().map(|config| config.isr.as_slice()).unwrap_or_default();
        let members = leader.members.iter();
        members
            .filter(|(device, member)| {
                in_sync.contains(device)
                    && member.stage == crate::leader::Stage::Streaming
                    && member.acked >= committed
                    && self.peers.get(device).is_some_and(|peer| peer.connected)
            })
            .map(|(device, _)| *device)
            .collect()
    }
}
