//! Writes that wait for space, and the discards that free it (F20).
//!
//! A write that was refused gives its number back, so it holds neither the window of its group nor a snapshot. A later discard of the
//! same blocks then goes first. Afterwards the write leaves those blocks out: it counts as done just before the discard (P2).
//!
//! Always true:
//! - A number is given back only if its request cannot take effect after a later one. Either every send was refused, or the number is the
//!   oldest of its group, so that the watermark of every later request passes it (F24).
//! - A write that may have taken effect is never sent under a new number (I16).

use std::collections::BTreeSet;
use std::ops::Range;

use mdm_api::epoch::Nanos;

use super::operation::{NoSpacePolicy, Operation, Outcome};
use super::piece::{Slot, State};
use super::{Ready, Session, Step};
use crate::io::{IoError, IoId};
use crate::limits::{NO_SPACE_BACKOFF_MS, NO_SPACE_CERTAIN_MS};

impl Session {
    /// A server may say so although its devices have space again: it learns that when it is asked, and a checkpoint may still free some.
    pub(super) fn no_space(&mut self, step: &mut Step<'_>, slot: Slot) {
        self.stats.no_space += 1;
        self.no_space_at = step.now;
        let Some(piece) = self.pieces.get_mut(slot) else { return };
        let since = *piece.no_space_since.get_or_insert(step.now);
        let (io, bytes, has_lost_send) = (piece.io, piece.bytes(), piece.has_lost_send);
        let is_oldest = self.groups.get(&piece.group).map(|group| group.oldest_unacked()) == piece.number;
        let is_abandoned = piece.ios().all(|io| self.operations.get(io).is_some_and(|operation| operation.abandoned));
        let covers = |discard: Range<u64>| discard.start <= bytes.start && bytes.end <= discard.end;
        let mut tail = None;
        if !has_lost_send || is_oldest && (is_abandoned || self.discards_behind(io).any(covers)) {
            if is_abandoned {
                return self.complete_piece(step, slot, Err(IoError::NoSpace));
            }
            if let Some(piece) = self.pieces.get(slot) {
                self.strays.note_refused(piece);
            }
            self.give_number_back(slot);
            tail = self.part_tail(slot);
        }
        for slot in tail.into_iter().chain([slot]) {
            self.wait_for_space(step, slot, since);
        }
        self.let_discards_pass();
    }

    /// A piece has found no space since that time.
    fn wait_for_space(&mut self, step: &mut Step<'_>, slot: Slot, since: Nanos) {
        let unnumbered = self.pieces.get(slot).filter(|piece| piece.number.is_none());
        if unnumbered.and_then(|piece| self.operations.get(piece.io)).is_some_and(|operation| operation.abandoned) {
            return self.complete_piece(step, slot, Err(IoError::NoSpace));
        }
        match self.policy.no_space {
            NoSpacePolicy::Hold => self.wait(slot, step.now.plus_ms(NO_SPACE_BACKOFF_MS)),
            NoSpacePolicy::Fail if step.now.ms_since(since) < NO_SPACE_CERTAIN_MS => self.back_off(step, slot),
            NoSpacePolicy::Fail => self.complete_piece(step, slot, Err(IoError::NoSpace)),
        }
    }

    /// The discards that wait for a write.
    fn discards_behind(&self, write: IoId) -> impl Iterator<Item = Range<u64>> {
        let is_write = self.operations.get(write).is_some_and(Operation::may_be_passed);
        let behind = self.order.dependents(write).iter().filter(move |_| is_write);
        behind.filter_map(|id| self.operations.get(*id)?.discard())
    }

    /// While writes wait for space, discards go ahead of all writes that have no request under way.
    pub(super) fn let_discards_pass(&mut self) {
        let waiting = self.operations.iter().filter(|(_, operation)| operation.blockers > 0);
        let discards: BTreeSet<IoId> = waiting.filter_map(|(id, operation)| operation.discard().map(|_| id)).collect();
        if discards.is_empty() || self.pieces.iter().all(|(_, piece)| piece.no_space_since.is_none()) {
            return;
        }
        let numbered = self.pieces.iter().filter(|(_, piece)| piece.number.is_some());
        let under_way: BTreeSet<IoId> = numbered.flat_map(|(_, piece)| piece.ios()).collect();
        let is_passed =
            |id: IoId| !under_way.contains(&id) && self.operations.get(id).is_some_and(Operation::may_be_passed);
        let mut passed = BTreeSet::new();
        for (write, discard) in self.order.reverse(is_passed, |id| discards.contains(&id)) {
            passed.insert(write);
            if let Some(operation) = self.operations.get_mut(write) {
                operation.blockers += 1;
            }
            self.unblock(discard);
        }
        // The queue of a group would give them numbers.
        self.make_ready_all(|piece| piece.state == State::Queued && passed.contains(&piece.io));
    }

    /// True if a ready change that has no number must not get one: a discard goes first, or has replaced some of its blocks.
    pub(super) fn gives_way(&mut self, step: &mut Step<'_>, slot: Slot) -> bool {
        let Some(piece) = self.pieces.get(slot) else { return true };
        let (io, bytes, is_spent) = (piece.io, piece.bytes(), piece.has_lost_send);
        let was_refused = piece.no_space_since.is_some();
        if was_refused {
            self.let_discards_pass();
        }
        let Some(operation) = self.operations.get(io) else { return true };
        let discarded = operation.discarded.iter().find(|gone| gone.start < bytes.end && bytes.start < gone.end);
        if operation.blockers > 0 {
            self.put(slot, State::Passed);
        } else if let Some(gone) = discarded.cloned() {
            self.leave_out(step, slot, gone);
        } else if was_refused && self.discards_behind(io).next().is_some() {
            // The discard can pass when the other pieces of this write are refused too.
            self.back_off(step, slot);
        } else if is_spent {
            // It gave its number up for a discard, which was then cancelled or has failed.
            self.complete_piece(step, slot, Err(IoError::NoSpace));
        } else {
            return false;
        }
        true
    }

    /// Replaces a piece by its parts before and after the discarded bytes.
    fn leave_out(&mut self, step: &mut Step<'_>, slot: Slot, gone: Range<u64>) {
        let Some(piece) = self.pieces.get(slot) else { return };
        let (io, bytes) = (piece.io, piece.bytes());
        let rest = [bytes.start..gone.start, gone.end..bytes.end].into_iter().filter(|part| !part.is_empty());
        for part in rest.map(|part| piece.part(part)).collect::<Vec<_>>() {
            self.ready.push_back(Ready::Piece(self.pieces.insert(part)));
            if let Some(operation) = self.operations.get_mut(io) {
                operation.live += 1;
            }
        }
        self.complete_piece(step, slot, Ok(Outcome::Nothing));
    }
}
