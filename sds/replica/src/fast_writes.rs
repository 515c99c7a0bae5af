//! The short steps of a write, for a *steady* replica: one whose group is in sync, and does nothing but writes.
//!
//! A write of whole blocks is ordered without entering the tables of requests and claims. Its journal completions,
//! acknowledgements and commits only move cursors. They leave the replica steady, and leave the watch over the members
//! to its ticks.
//!
//! An ordered write cannot start again, so this path must leave exactly the state and the actions of the general one. It has no error
//! handling: whatever is unusual goes the general way. `tests/groups/fast_writes.rs` compares both, with each condition left out too.

use mdm_api::epoch::Nanos;
use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::checksum::first_mismatch;
use sds_api::client::ClientOperation;
use sds_api::entry::{EntryBody, WriteIdentity};
use sds_api::peer::{PeerBody, PeerMessage};
use sds_api::store::Token;

use crate::credits::{CreditCheck, Ticket, credit_needed};
use crate::dedup::RequestStatus;
use crate::event::ClientRef;
use crate::leader::{Stage, TransferState};
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;
use crate::{Action, Context, Event};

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
    /// There is no learner, and no change of the members is proposed.
    InSync,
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
        Self::InSync,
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
    /// True if nothing is in progress but ordered writes. Then nobody claims blocks either.
    pub(crate) fn is_steady_now(&self, path: FastWrites) -> bool {
        let Some(leader) = &self.leader else {
            let is_sound = self.trust.is_whole() && self.bad.is_empty();
            return self.role == Role::Secondary && is_sound && self.follower.only_takes_entries();
        };
        let has_target = self.config.as_ref().is_some_and(|config| config.transfer_target.is_some());
        let members = || leader.members.values();
        path.requires(Condition::Serves, self.role == Role::Primary)
            && path.requires(Condition::MembersStream, members().all(|member| member.stage == Stage::Streaming))
            && path.requires(Condition::InSync, self.is_in_sync(leader))
            && path.requires(Condition::NoRequests, leader.requests.is_empty() && leader.credit_wait.is_none())
            && path.requires(Condition::NoFences, leader.fences.is_empty())
            && path.requires(Condition::NoDrops, leader.drops.is_empty())
            && path.requires(Condition::NoRepairs, self.bad.is_empty() && !self.is_releasing())
            && path.requires(Condition::NoTidying, leader.tidying.is_none())
            && path.requires(Condition::NoComparison, leader.comparison.is_none())
            && path.requires(Condition::NoTransfer, leader.transfer == TransferState::Idle && !has_target)
    }

    /// True for a write, its two answers, and the saving of a state that lets the journal drop it.
    pub(crate) fn is_write_traffic(&self, event: &Event) -> bool {
        match event {
            Event::Client { operation, .. } => matches!(operation, ClientOperation::Write { .. }),
            Event::Peer(message) => matches!(message.body, PeerBody::Durable { .. }),
            Event::Store { token, .. } => self.log.awaits(*token) || self.is_ignored(*token),
            Event::WantState => true,
            _ => false,
        }
    }

    fn is_ignored(&self, token: Token) -> bool {
        matches!(self.tokens.get(&token), Some(Purpose::Nothing))
    }

    /// The first write of an idle group starts the time until the next tick. Later ones do not put that off.
    pub(crate) fn start_watch(&mut self) {
        if let Some(leader) = self.leader.as_mut().filter(|_| self.log.committed() == self.log.last().seq) {
            leader.advanced_at = self.now;
        }
    }

    fn takes_short_steps(&self, context: &Context) -> bool {
        self.is_steady && context.fast_writes != FastWrites::Off
    }

    fn begin_short_step<'a>(&mut self, now: Nanos, context: &'a mut Context, out: &'a mut Vec<Action>) -> Cx<'a> {
        self.now = self.now.max(now);
        self.start_watch();
        Cx { context, out }
    }

    /// The short step for [`Event::Client`]. It takes the data. If it returns false, nothing has changed.
    #[allow(clippy::too_many_arguments)]
    pub fn step_write(
        &mut self,
        now: Nanos,
        client: ClientRef,
        operation: &mut ClientOperation,
        identity: &WriteIdentity,
        layer: LayerKey,
        context: &mut Context,
        out: &mut Vec<Action>,
    ) -> bool {
        let ClientOperation::Write { offset, checksums, data, .. } = operation else { return false };
        let length =
            u32::try_from(data.len()).ok().filter(|_| self.takes_short_steps(context) && self.leader.is_some());
        let Some(blocks) = length.and_then(|length| BlockRange::touching(*offset, length)) else { return false };
        let is_whole = (*offset as usize).is_multiple_of(BLOCK_BYTES) && data.len() == blocks.bytes();
        if !is_whole || checksums.len() != usize::from(blocks.count()) {
            return false;
        }
        let path = context.fast_writes;
        let status = self.sessions.check(identity, context.credits.state_bytes(self.me.device));
        let needed = context.credits.charge(layer, credit_needed(Some(blocks)));
        let credit = self.check_credit(context, needed, Ticket::LAST);
        let is_fast = path.requires(Condition::MayOrder, self.may_order())
            && path.requires(Condition::New, status == RequestStatus::New)
            && path.requires(Condition::HasCredit, credit == CreditCheck::Enough)
            && path.requires(Condition::Intact, first_mismatch(data, checksums).is_none()); // P3
        if !is_fast {
            return false;
        }
        let cx = &mut self.begin_short_step(now, context, out);
        self.number(); // The general path numbers each request.
        if self.is_commit_held() {
            self.commit_and_answer(cx);
        }
        let body = EntryBody::Write { layer, blocks, checksums: checksums.to_vec(), data: std::mem::take(data) };
        let seq = self.order(cx, Some(*identity), body);
        let leader = self.lead();
        leader.overlaps.add_write(layer.chunk, seq, blocks);
        leader.replies.insert(seq, client);
        self.feed_members(cx);
        self.append_own(cx);
        self.trim_log(cx);
        true
    }

    /// The short step for [`Event::Peer`]. It takes the entries. If it returns false, nothing has changed.
    pub fn step_message(
        &mut self,
        now: Nanos,
        message: &mut PeerMessage,
        context: &mut Context,
        out: &mut Vec<Action>,
    ) -> bool {
        if !self.takes_short_steps(context) || !self.is_for_me(message) {
            return false;
        }
        match &mut message.body {
            PeerBody::Durable { .. } if self.leader.is_some() => {
                let cx = &mut self.begin_short_step(now, context, out);
                self.on_durable(cx, message);
                self.advance_writes(cx);
            }
            PeerBody::Replicate { stream, number, commit, entries } => {
                let is_promised = self.promise_durable >= message.term && self.promised >= message.term;
                let is_next = self.is_led_by(message.from, message.incarnation, message.term)
                    && self.follower.expects(*stream, *number);
                if !is_promised || !is_next || !self.accepts_entries(entries) {
                    return false;
                }
                let cx = &mut self.begin_short_step(now, context, out);
                self.follower.count_message();
                self.append_entries(cx, *commit, entries);
                self.advance_steady_follower(cx);
            }
            _ => return false,
        }
        true
    }

    /// The short step for a request that has become durable. If it returns false, nothing has changed.
    pub fn step_durable(&mut self, now: Nanos, token: Token, context: &mut Context, out: &mut Vec<Action>) -> bool {
        let is_for_log = self.log.awaits(token);
        if !self.takes_short_steps(context) || !is_for_log && !self.is_ignored(token) {
            return false;
        }
        let cx = &mut self.begin_short_step(now, context, out);
        if is_for_log {
            self.log.journaled(token);
        } else {
            self.tokens.remove(&token);
        }
        if self.leader.is_some() {
            self.release_own_credits(cx);
            self.advance_writes(cx);
        } else {
            self.advance_steady_follower(cx);
        }
        true
    }

    /// True if entries are durable here and not committed. Time alone may change that: a read grant runs out.
    fn is_commit_held(&self) -> bool {
        self.log.committed() < self.log.durable()
    }

    fn commit_and_answer(&mut self, cx: &mut Cx<'_>) {
        self.advance_commit(cx);
        self.answer_committed(cx);
    }

    fn advance_writes(&mut self, cx: &mut Cx<'_>) {
        self.commit_and_answer(cx);
        self.feed_members(cx);
        self.trim_log(cx);
    }

    /// The end of a general step that finds the replica steady: only the parts that can have work.
    pub(crate) fn advance_steady(&mut self, cx: &mut Cx<'_>, is_write_traffic: bool) {
        if self.leader.is_none() {
            return self.advance_steady_follower(cx);
        }
        self.release_own_credits(cx);
        self.commit_and_answer(cx);
        self.feed_members(cx);
        self.append_own(cx);
        if !is_write_traffic {
            self.watch_members(cx);
        }
        self.trim_log(cx);
    }
}
