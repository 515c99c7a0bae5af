//! The short path of a write, for a *steady* primary: one that does nothing but order and commit writes.
//!
//! A write of whole blocks is ordered in one function, without entering the tables of requests and claims. It and its two answers
//! then run only those parts of [`Replica::advance_leader`] that have work in a steady group.
//!
//! An ordered write cannot start again, so this path must leave exactly the state and the actions of the general one. It has no error
//! handling: whatever is unusual goes the general way. `tests/groups/fast_writes.rs` compares both, with each condition left out too.

use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::checksum::first_mismatch;
use sds_api::client::ClientOperation;
use sds_api::entry::{EntryBody, WriteIdentity};

use crate::credits::{CreditCheck, Ticket, credit_needed};
use crate::dedup::RequestStatus;
use crate::event::ClientRef;
use crate::leader::{Stage, TransferState};
use crate::replica::{Cx, Replica};
use crate::role::Role;

/// Whether writes may take the short path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FastWrites {
    #[default]
    On,
    Off,
    /// Broken on purpose, for the test that must notice it.
    Without(Condition),
}

/// A condition of the short path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The activation is over.
    Serves,
    /// Every member follows the stream.
    MembersStream,
    /// No learner is being copied to.
    NoResync,
    /// No request waits.
    NoRequests,
    NoFences,
    NoDrops,
    NoRepairs,
    NoTidying,
    NoComparison,
    /// The role is not being moved.
    NoTransfer,
    /// The policy and the group's bounds allow a write.
    MayOrder,
    /// The payload matches its checksums.
    Intact,
    /// The write is not a repeated one, and its session is open.
    New,
    HasCredit,
}

impl Condition {
    /// All of them.
    pub const ALL: [Self; 14] = [
        Self::Serves,
        Self::MembersStream,
        Self::NoResync,
        Self::NoRequests,
        Self::NoFences,
        Self::NoDrops,
        Self::NoRepairs,
        Self::NoTidying,
        Self::NoComparison,
        Self::NoTransfer,
        Self::MayOrder,
        Self::Intact,
        Self::New,
        Self::HasCredit,
    ];
}

impl FastWrites {
    fn requires(self, condition: Condition, holds: bool) -> bool {
        holds || self == Self::Without(condition)
    }
}

impl Replica {
    /// True if it leads, and nothing is in progress but ordered writes. Then nobody claims blocks either.
    pub(crate) fn is_steady(&self, path: FastWrites) -> bool {
        let Some(leader) = self.leader.as_ref().filter(|_| path != FastWrites::Off) else { return false };
        let has_target = self.config.as_ref().is_some_and(|config| config.transfer_target.is_some());
        let members = || leader.members.values();
        path.requires(Condition::Serves, self.role == Role::Primary)
            && path.requires(Condition::MembersStream, members().all(|member| member.stage == Stage::Streaming))
            && path.requires(Condition::NoResync, members().all(|member| member.resync.is_none()))
            && path.requires(Condition::NoRequests, leader.requests.is_empty() && leader.credit_wait.is_none())
            && path.requires(Condition::NoFences, leader.fences.is_empty())
            && path.requires(Condition::NoDrops, leader.drops.is_empty())
            && path.requires(
                Condition::NoRepairs,
                leader.repairs.is_empty() && self.found.is_empty() && self.lost_blocks() == 0 && !self.is_releasing(),
            )
            && path.requires(Condition::NoTidying, leader.tidying.is_none())
            && path.requires(Condition::NoComparison, leader.comparison.is_none())
            && path.requires(Condition::NoTransfer, leader.transfer == TransferState::Idle && !has_target)
    }

    /// Orders the request, if it is a write that can go this way. Otherwise nothing is changed.
    pub(crate) fn order_fast_write(
        &mut self,
        cx: &mut Cx<'_>,
        client: ClientRef,
        operation: &ClientOperation,
        identity: Option<WriteIdentity>,
        layer: LayerKey,
    ) -> Option<()> {
        let ClientOperation::Write { offset, checksums, data, .. } = operation else { return None };
        let (identity, path) = (identity?, cx.context.fast_writes);
        let blocks = BlockRange::touching(*offset, u32::try_from(data.len()).ok()?)?;
        let is_whole = (*offset as usize).is_multiple_of(BLOCK_BYTES) && data.len() == blocks.bytes();
        if !is_whole || checksums.len() != usize::from(blocks.count()) || !self.is_steady(path) {
            return None;
        }
        let status = self.sessions.check(&identity, cx.context.credits.state_bytes(self.me.device));
        let needed = cx.context.credits.charge(layer, credit_needed(Some(blocks)));
        let credit = self.check_credit(cx.context, needed, Ticket::LAST);
        let is_fast = path.requires(Condition::MayOrder, self.may_order())
            && path.requires(Condition::New, status == RequestStatus::New)
            && path.requires(Condition::HasCredit, credit == CreditCheck::Enough)
            && path.requires(Condition::Intact, first_mismatch(data, checksums).is_none()); // P3
        if !is_fast {
            return None;
        }
        self.number(); // The general path numbers each request.
        let body = EntryBody::Write { layer, blocks, checksums: checksums.to_vec(), data: data.clone() };
        let seq = self.order(cx, Some(identity), body);
        let leader = self.lead();
        leader.overlaps.add_write(layer.chunk, seq, blocks);
        leader.replies.insert(seq, client);
        Some(())
    }

    /// [`Replica::advance_leader`] for a steady primary.
    pub(crate) fn advance_steady(&mut self, cx: &mut Cx<'_>) {
        self.lead().advanced_at = self.now;
        self.release_own_credits(cx);
        self.advance_commit(cx);
        self.answer_committed(cx);
        self.feed_members(cx);
        self.append_own(cx);
        self.watch_members(cx);
        self.trim_log(cx);
    }
}
