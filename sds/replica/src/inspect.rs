//! A replica as seen from outside: by metrics, and by checkers of invariants in tests. Nothing here
//! changes anything.

use mdm_api::config::PgConfig;
use mdm_api::epoch::{Nanos, Seq, Term};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::entry::Entry;

use crate::Context;
use crate::leader::TransferState;
use crate::replica::Replica;
use crate::resync::Resync;
use crate::role::Role;

impl Replica {
    /// The slots of its pool's budget that it holds.
    pub fn slots(&self) -> u32 {
        self.resyncs().map(|(_, resync)| resync.slots()).sum::<u32>() + u32::from(self.check_has_slot())
    }

    pub fn role(&self) -> Role {
        self.role
    }

    /// The configuration that it acts on.
    pub fn config(&self) -> Option<&PgConfig> {
        self.config.as_ref()
    }

    /// The newest promise that is durable (I7).
    pub fn durable_promise(&self) -> Term {
        self.promise_durable
    }

    /// The newest promise.
    pub fn promised(&self) -> Term {
        self.promised
    }

    /// The term of the primary that it follows: it has answered that one's question, and no other since (I7).
    pub fn follows(&self) -> Option<Term> {
        self.follower.term()
    }

    /// The last entry that it has for good (I8).
    pub fn durable(&self) -> Seq {
        self.log.durable()
    }

    /// The last committed entry, as far as this replica knows.
    pub fn committed(&self) -> Seq {
        self.log.committed()
    }

    /// Its last entry.
    pub fn last(&self) -> Seq {
        self.log.last().seq
    }

    /// True if the store found signs of lost entries (I12).
    pub fn is_suspect(&self) -> bool {
        self.trust.is_suspect()
    }

    /// True if its content is complete as of [`Replica::last`].
    pub fn is_complete(&self) -> bool {
        self.trust.is_complete()
    }

    /// Entries in `(after, through]` that are in memory, in order.
    pub fn entries(&self, after: Seq, through: Seq) -> impl Iterator<Item = &Entry> {
        self.log.range(after, through)
    }

    /// True if it would answer a read that had its bytes in hand at this moment (I13).
    pub fn may_answer_reads(&self, now: Nanos, context: &Context) -> bool {
        self.role == Role::Primary && self.is_covered_by_all(now, context)
    }

    /// True if the committed content of its store is the group's at this moment, so that a read needs no step of the replica.
    pub fn is_current(&self, now: Nanos, context: &Context) -> bool {
        match &self.leader {
            Some(leader) => leader.transfer == TransferState::Idle && self.may_answer_reads(now, context),
            None => self.holds_read_grants(now),
        }
    }

    /// A layer that is being copied while writes to it are ordered and not committed (I23).
    pub fn copies_undrained(&self) -> Option<LayerKey> {
        let leader = self.leader.as_ref()?;
        let mut captured =
            leader.members.values().filter_map(|member| member.resync.as_deref()).flat_map(Resync::captured);
        captured.find(|layer| leader.overlaps.newest_write(layer.chunk, BlockRange::WHOLE).is_some())
    }

    /// Blocks of which no in-sync copy is good, as far as is known (F16).
    pub fn lost_blocks(&self) -> usize {
        self.bad.lost_count()
    }

    /// Sessions of which it knows what was ordered (I16).
    pub fn sessions(&self) -> usize {
        self.sessions.count()
    }

    /// Layers that it was asked to drop and has not ordered yet.
    pub fn waiting_drops(&self) -> usize {
        self.leader.as_ref().map_or(0, |leader| leader.drops.len())
    }

    /// True while it feeds a learner.
    pub fn is_feeding(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.members.values().any(|member| member.resync.is_some()))
    }
}
