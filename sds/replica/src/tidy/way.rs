//! Decides how two layers are merged, or why they stay apart (I56).
//!
//! The usual way is one entry without data, which each copy carries out by itself.

use mdm_api::mutants::{self, Mutant};
use sds_api::block::{CHUNK_AUS, LayerKey};

use super::pair::{Direction, Pair};
use crate::credits::{CreditCheck, Ticket, merge_cost};
use crate::replica::{Cx, Replica};
use crate::resync::Resync;

#[derive(Clone, Copy, Debug)]
pub(super) enum Way {
    /// A merge entry, with credit for so many units.
    Entry {
        units: u8,
    },
    /// The primary first reads the source. A copy that is not in sync may have the last good copy of a block, and could
    /// not give it after the merge (I46).
    ReadFirst,
    /// Ordinary writes and zeros, and then a drop of the source.
    Writes(Direction),
    /// For credit, or for an answer.
    Wait,
    Leave(Reason),
}

/// Why two layers stay apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The merge would free little, and the whole chunk would have to cross the network.
    Minor,
    /// It would take space that clients may need.
    Grows,
    /// It is due, and is soon tried again.
    Blocked,
}

impl Replica {
    /// `is_read`: the source was just read without an error.
    pub(super) fn choose_way(&mut self, cx: &mut Cx<'_>, pair: &Pair, is_read: bool) -> Way {
        // The space in that layer is reserved anyway, so each unit of the older one is a gain.
        let is_thick = cx.context.credits.is_thick(pair.newer.key) && !pair.is_fold;
        let is_minor = pair.is_minor() && !is_thick;
        let without_data = pair.direction_without_data(!is_thick);
        // A layer has one stripe, and a copy cannot read the blocks of another by itself. The layer of a thick volume has none.
        let needs_shards =
            pair.newer.is_coded && !mutants::is_on(Mutant::MergeCodedLocally) || pair.older.is_coded && is_thick;
        if !pair.has_both_layers() || needs_shards {
            let direction = without_data.unwrap_or(pair.direction_of_writes());
            if is_minor {
                return Way::Leave(Reason::Minor);
            }
            // Blocks that leave a stripe take more space as copies, until they are encoded again.
            if without_data.is_none() && pair.sides(direction)[0].is_coded && !is_thick && !pair.is_fold {
                let Some(room) = self.room(cx, CHUNK_AUS as u8) else { return Way::Wait };
                if !room.allows_growth(CHUNK_AUS as u64, pair.are_packed()) {
                    return Way::Leave(Reason::Grows);
                }
            }
            return Way::Writes(direction);
        }
        let [_, target] = pair.keys();
        let units = pair.most_units();
        // Credit for a unit also shows that no copy lacks a record.
        let has_credit = self.merge_credit(cx, target, units.max(1)) != CreditCheck::NoSpace;
        let grows = pair.grows() && !is_thick && !pair.is_fold;
        let is_healthy = self.is_healthy();
        if is_healthy && has_credit && !grows {
            return self.entry_or_wait(cx, target, units);
        }
        let Some(room) = self.room(cx, units) else { return Way::Wait };
        let is_short = !has_credit || room.lacks_units || room.lacks_records;
        if is_minor && !is_healthy && !is_short {
            return Way::Leave(Reason::Minor);
        }
        // A layer of zeros may be waiting for a record, and a merge entry would wait with it.
        if let Some(direction) = without_data {
            return Way::Writes(direction);
        }
        if grows && !room.allows_growth(units.into(), pair.are_packed()) {
            return Way::Leave(Reason::Grows);
        }
        let has_units = has_credit || pair.frees_what_it_takes() || room.loan_units >= units.into();
        let is_intact = pair.keys().iter().all(|layer| self.bad.of_layer(*layer).is_empty());
        // A rebuild might never end if merges always added to it.
        let suits = |resync: &Resync| resync.takes_merges() && (is_short || !resync.has_copied(target));
        if !has_units || !is_intact || !self.resyncs().all(|(_, resync)| suits(resync)) {
            return Way::Leave(Reason::Blocked);
        }
        if !is_healthy && !is_read {
            return Way::ReadFirst;
        }
        self.entry_or_wait(cx, target, if has_credit { units } else { 0 })
    }

    fn merge_credit(&self, cx: &Cx<'_>, target: LayerKey, units: u8) -> CreditCheck {
        self.check_credit(cx.context, cx.context.credits.charge(target, merge_cost(units)), Ticket::FIRST)
    }

    fn entry_or_wait(&mut self, cx: &Cx<'_>, target: LayerKey, units: u8) -> Way {
        if self.merge_credit(cx, target, units) == CreditCheck::Enough && self.has_room_to_tidy() {
            return Way::Entry { units };
        }
        self.ask_for_credit();
        Way::Wait
    }

    /// True if it has several copies, all are in sync, and no block is known to be bad.
    pub(super) fn is_healthy(&self) -> bool {
        let is_settled = self
            .config
            .as_ref()
            .is_some_and(|config| config.isr.len() > 1 && config.learners.is_empty() && config.extra.kept.is_empty());
        is_settled && self.bad.is_empty() && self.resyncs().next().is_none()
    }
}
