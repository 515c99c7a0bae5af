//! What resync may take, and which copies come first.
//!
//! Each storage pool has a budget on each server, which the server refills by the pool's speed
//! (docs/internals/decisions/0015-resync-takes-time.md). Always true: no copy begins while a more urgent one waits for the same budget.

use std::collections::BTreeSet;

use mdm_api::epoch::Nanos;
use mdm_api::ids::SdsId;
use sds_api::block::AU_BYTES;
use sds_api::merge::MergeRoom;

use crate::limits::{PAGE_LAYERS, PRECEDENCE_MS};

/// What the server tells its replicas about background work.
#[derive(Clone, Debug)]
pub struct Background {
    /// Layers in a page of a resync. Tests make it tiny.
    pub page_layers: usize,
    /// The part of the time that clients leave unused.
    pub spare_percent: u64,
    /// The other servers to which there is a connection.
    pub connected: BTreeSet<SdsId>,
    /// Of the replica's device. The server sets it before each step for which [`crate::Replica::needs_room`] holds.
    pub room: MergeRoom,
    /// When space was last missing. A pass then looks again at all trees, and at the merges that it has deferred.
    pub full_at: Nanos,
}

impl Default for Background {
    fn default() -> Self {
        Self {
            page_layers: PAGE_LAYERS,
            spare_percent: 0,
            connected: BTreeSet::new(),
            room: MergeRoom::of_units(u64::MAX),
            full_at: Nanos(0),
        }
    }
}

/// What merges may take at this moment. They have a budget of their own, so that neither they nor copies starve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MergeBudget {
    /// Merges may begin.
    pub is_open: bool,
    /// So many may begin in any case: clients have created layers, and merges must keep up.
    pub earned: u64,
    /// Merges in progress.
    pub running: u32,
    /// See [`ResyncBudget::charged`].
    pub charged: u64,
}

impl MergeBudget {
    /// Counts one more as running. False if none may begin.
    pub(crate) fn begin(&mut self) -> bool {
        let may_begin = self.is_open || self.earned > 0;
        self.earned = self.earned.saturating_sub(1);
        self.running += u32::from(may_begin);
        may_begin
    }
}

/// What a layer with so many bytes counts as. A small one still takes a whole disk operation.
pub(crate) fn charge(bytes: usize) -> u64 {
    bytes.max(AU_BYTES) as u64
}

/// Why a group needs a copy. The later ones come first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// All copies are there: one moves to another device.
    #[default]
    Balance,
    /// A copy is missing, or its device is being emptied.
    MissingCopy,
    /// There is a single copy.
    LastCopy,
}

/// One copy that is under way. Its holder must pass it to [`ResyncBudget::give_back`].
#[must_use]
#[derive(Debug)]
pub struct Slot(());

/// What resync may take at this moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResyncBudget {
    /// Copies that may be under way at once. A batch of small layers counts as one.
    pub slots: u32,
    /// Copies under way; there may be more than slots where those became fewer.
    in_use: u32,
    /// Copies may begin; those under way go on in any case.
    pub is_open: bool,
    /// Copies that are less urgent do not begin.
    pub least: Urgency,
    /// Payload bytes that were copied since the start.
    pub copied: u64,
    /// The same with at least 64 KiB for each layer.
    pub charged: u64,
    pub merges: MergeBudget,
    /// When copies of each urgency last waited.
    waited: [Option<Nanos>; 3],
}

impl ResyncBudget {
    /// True if a copy may begin that could begin at once. One that may not waits from here on.
    pub fn allows(&mut self, urgency: Urgency, now: Nanos) -> bool {
        if urgency < self.least {
            return false;
        }
        self.waited[urgency as usize] = Some(now);
        let comes_first = |at: &Option<Nanos>| at.is_some_and(|at| now.ms_since(at) < PRECEDENCE_MS);
        self.has_slot() && !self.waited[urgency as usize + 1..].iter().any(comes_first)
    }

    /// A slot, if [`Self::allows`] holds.
    pub fn take(&mut self, urgency: Urgency, now: Nanos) -> Option<Slot> {
        self.allows(urgency, now).then(|| {
            self.in_use += 1;
            Slot(())
        })
    }

    /// The copy has ended.
    pub fn give_back(&mut self, _: Slot) {
        self.in_use -= 1;
    }

    /// The slots that are taken.
    pub fn in_use(&self) -> u32 {
        self.in_use
    }

    /// True if one more may be under way.
    pub(crate) fn has_slot(&self) -> bool {
        self.is_open && self.in_use < self.slots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_copies_come_first_and_balance_last() {
        let mut budget = ResyncBudget { slots: 1, in_use: 1, is_open: true, ..ResyncBudget::default() };
        let at = |ms| Nanos(0).plus_ms(ms);
        assert!(!budget.allows(Urgency::LastCopy, at(0)) && !budget.allows(Urgency::MissingCopy, at(0)));
        budget.in_use = 0;
        assert!(!budget.allows(Urgency::Balance, at(1)) && !budget.allows(Urgency::MissingCopy, at(1)));
        assert!(budget.allows(Urgency::LastCopy, at(2)));
        let later = 2 + PRECEDENCE_MS;
        assert!(budget.allows(Urgency::MissingCopy, at(later)) && !budget.allows(Urgency::Balance, at(later)));
        assert!(budget.allows(Urgency::Balance, at(later + PRECEDENCE_MS)), "nothing else waits");
    }

    #[test]
    fn a_pause_holds_for_all_but_the_last_copies() {
        let mut budget = ResyncBudget { slots: 1, is_open: true, least: Urgency::LastCopy, ..ResyncBudget::default() };
        assert!(!budget.allows(Urgency::MissingCopy, Nanos(0)) && budget.allows(Urgency::LastCopy, Nanos(0)));
    }
}
