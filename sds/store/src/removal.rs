//! Removes the layers of committed drops and of forgotten groups, in slices. Nobody sees these layers meanwhile.
//!
//! A removal may take hours on a hard disk, so checkpoints and apply jobs go on beside it.
//!
//! Always true:
//! - The record of a removal stays in the journal until the removal has ended, so an opening continues it. The record
//!   is written again at the head when it holds up the tail.
//! - A drop removes only what is older than its entry. A later write is applied after that is gone.
//! - A checkpoint shows a half forgotten group only if all its layers are older than the newest record that forgets it.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::{LayerKey, LayerSet};
use sds_api::entry::EntryBody;
use sds_api::store::Token;

use crate::action::{Action, Answer};
use crate::append::record_bytes_max;
use crate::frames::Item;
use crate::journal::record::{Record, encode_entry};
use crate::layer::Layer;
use crate::store::Store;

/// The end of a group.
pub(crate) struct Forgetting {
    /// `None` after an opening, until somebody asks again.
    pub(crate) token: Option<Token>,
    /// The frame with its newest durable record.
    pub(crate) lsn: u64,
    /// A job may have ended after that record. A replay would take its layer for one of the group's next life.
    pub(crate) blocks_checkpoints: bool,
}

pub(crate) enum Cause {
    Drop { layers: LayerSet, seq: Seq },
    Forget(Forgetting),
}

struct Removal {
    pg: PgId,
    cause: Cause,
    /// The last layer that it has passed.
    after: Option<LayerKey>,
    layers_left: u64,
    /// Its record in this frame was written again.
    rewritten_from: Option<u64>,
}

impl Removal {
    fn set(&self) -> Option<LayerSet> {
        match self.cause {
            Cause::Drop { layers, .. } => Some(layers),
            Cause::Forget(_) => None,
        }
    }

    fn blocks_checkpoints(&self) -> bool {
        matches!(self.cause, Cause::Forget(Forgetting { blocks_checkpoints: true, .. }))
    }
}

#[derive(Default)]
pub(crate) struct Removals {
    /// Drops of one layer. They never wait behind the others.
    pub(crate) single: VecDeque<(PgId, LayerKey, Seq)>,
    long: VecDeque<Removal>,
    /// Layers of accepted [`sds_api::store::Request::RemoveLayers`] that are still there.
    pub(crate) requested: usize,
}

impl Removals {
    pub(crate) fn is_empty(&self) -> bool {
        self.single.is_empty() && self.long.is_empty()
    }

    fn forgettings(&mut self) -> impl Iterator<Item = (PgId, &mut Forgetting)> {
        self.long.iter_mut().filter_map(|removal| match &mut removal.cause {
            Cause::Forget(forgetting) => Some((removal.pg, forgetting)),
            Cause::Drop { .. } => None,
        })
    }

    pub(crate) fn forgetting(&mut self, pg: PgId) -> Option<&mut Forgetting> {
        self.forgettings().find_map(|(other, forgetting)| (other == pg).then_some(forgetting))
    }

    pub(crate) fn take_tokens(&mut self) -> Vec<Token> {
        self.forgettings().filter_map(|(_, forgetting)| forgetting.token.take()).collect()
    }
}

impl Store {
    /// Layers that wait to be removed.
    pub fn removal_backlog(&self) -> u64 {
        self.removals.single.len() as u64 + self.removals.long.iter().map(|removal| removal.layers_left).sum::<u64>()
    }

    /// Groups that are being forgotten. After an opening, [`sds_api::store::Request::ForgetPg`] waits for their end.
    pub fn groups_being_forgotten(&self) -> Vec<PgId> {
        self.removals.long.iter().filter(|removal| removal.set().is_none()).map(|removal| removal.pg).collect()
    }

    pub(crate) fn queue_removal(&mut self, pg: PgId, cause: Cause) {
        if let Cause::Drop { layers: LayerSet::One(key), seq } = cause {
            return self.removals.single.push_back((pg, key, seq));
        }
        let mut removal = Removal { pg, cause, after: None, layers_left: 0, rewritten_from: None };
        removal.layers_left = self.pgs.get(&pg).map_or(0, |group| group.layers.count_in(removal.set()));
        if removal.set().is_some() {
            return self.removals.long.push_back(removal);
        }
        self.removals.single.retain(|(other, ..)| *other != pg);
        self.removals.long.retain(|other| other.pg != pg);
        // The group's entries and its state hold up the tail until it has had its first turn.
        self.removals.long.push_front(removal);
    }

    /// True if a job or a copy is changing the layer.
    pub(crate) fn is_in_use(&self, key: LayerKey) -> bool {
        self.layers.get(&key).and_then(|layer| layer.active()).is_some_and(|active| active.busy || active.holds > 0)
    }

    pub(crate) fn has_ready_removal(&self) -> bool {
        self.ready_single_drop().is_some() || self.removals.long.front().is_some_and(|removal| self.is_ready(removal))
    }

    fn ready_single_drop(&self) -> Option<(PgId, LayerKey, Seq)> {
        self.removals.single.front().copied().filter(|(_, key, _)| self.may_change_records() && !self.is_in_use(*key))
    }

    pub(crate) fn advance_single_drop(&mut self, _out: &mut Vec<Action>) -> bool {
        let Some((pg, key, seq)) = self.ready_single_drop() else { return false };
        self.removals.single.pop_front();
        self.drop_layer(pg, key, seq);
        self.end_drop(pg, LayerSet::One(key), seq);
        true
    }

    /// The newest entry up to `through` that drops what a layer holds as of `as_of`, unless a merge needs that first.
    pub(crate) fn drop_of(&self, pg: PgId, key: LayerKey, as_of: Seq, through: Seq) -> Option<Seq> {
        let through = through.min(self.merges.barrier(key, as_of));
        self.pgs.get(&pg)?.drops.newest(key, through).filter(|seq| as_of <= *seq)
    }

    /// True if an entry drops the layer or merges it into another, or its group is being forgotten.
    pub(crate) fn is_leaving(&self, layer: &Layer) -> bool {
        self.pgs.get(&layer.pg()).is_none_or(|pg| pg.forgetting || pg.drops.of_layer(layer.key).next().is_some())
    }

    /// Carries out the drops of this layer that are committed for certain, ahead of their turn.
    pub(crate) fn drop_before_change(&mut self, pg: PgId, key: LayerKey, committed: Seq) {
        if let Some(seq) = self.drop_of(pg, key, Seq(0), committed) {
            self.drop_layer(pg, key, seq);
        }
    }

    /// Takes their effect from the pending entries of a layer in this range.
    fn drop_entries(&mut self, pg: PgId, key: LayerKey, seqs: Range<Seq>) {
        let Some(layer) = self.layers.get_mut(&key) else { return };
        let dropped = Vec::from_iter(layer.pending().map(|pending| pending.seq).filter(|seq| seqs.contains(seq)));
        layer.active_mut().pending.retain(|pending| !seqs.contains(&pending.seq));
        dropped.into_iter().for_each(|seq| self.mark_applied(pg, seq));
        self.refresh_reservation(key);
        self.drop_if_unused(key);
    }

    pub(crate) fn drop_layer(&mut self, pg: PgId, key: LayerKey, seq: Seq) {
        let earlier_merge = self.merges.out_of(key).rfind(|merge| *merge < seq);
        if let Some(merge) = earlier_merge {
            self.drop_entries(pg, key, merge..seq);
        } else if self.layers.get(&key).is_some_and(|layer| layer.version.seq <= seq) {
            // The units wait for the tail to pass this moment: that is past every record that speaks of them.
            self.remove_layer(pg, key, seq, self.journal.head() + 1);
        }
    }

    fn end_drop(&mut self, pg: PgId, layers: LayerSet, seq: Seq) {
        if let Some(group) = self.pgs.get_mut(&pg) {
            group.drops.remove(layers, seq);
        }
        self.mark_applied(pg, seq);
    }

    fn next_layer(&self, removal: &Removal) -> Option<LayerKey> {
        self.pgs.get(&removal.pg)?.layers.next_in(removal.set(), removal.after)
    }

    /// The frame with the removal's newest durable record.
    fn position(&self, removal: &Removal) -> Option<u64> {
        match &removal.cause {
            Cause::Drop { seq, .. } => self.pgs.get(&removal.pg)?.log.get(seq)?.lsn,
            Cause::Forget(forgetting) => Some(forgetting.lsn),
        }
    }

    fn is_being_rewritten(&self, removal: &Removal) -> bool {
        removal.rewritten_from.is_some() && removal.rewritten_from == self.position(removal)
    }

    fn is_ready(&self, removal: &Removal) -> bool {
        if removal.set().is_none() && self.is_being_rewritten(removal) {
            return false;
        }
        let Some(key) = self.next_layer(removal) else { return true };
        (removal.blocks_checkpoints() || self.may_remove_more()) && !self.is_in_use(key)
    }

    pub(crate) fn advance_long_removal(&mut self, out: &mut Vec<Action>) -> bool {
        if !self.removals.long.front().is_some_and(|removal| self.is_ready(removal)) {
            return false;
        }
        let Some(mut removal) = self.removals.long.pop_front() else { return false };
        if removal.blocks_checkpoints() && self.prepare_to_forget(&mut removal) {
            self.removals.long.push_front(removal);
            return true;
        }
        let Some(key) = self.next_layer(&removal) else {
            self.end_removal(removal, out);
            return true;
        };
        match removal.cause {
            Cause::Drop { seq, .. } => self.drop_layer(removal.pg, key, seq),
            Cause::Forget(_) => self.remove_layer(removal.pg, key, Seq(u64::MAX), self.journal.head()),
        }
        removal.after = Some(key);
        removal.layers_left = removal.layers_left.saturating_sub(1);
        self.removals.long.push_front(removal);
        true
    }

    /// Lets go of the group's log, and allows checkpoints once one is due. False if there was nothing to do.
    fn prepare_to_forget(&mut self, removal: &mut Removal) -> bool {
        if let Some(last) = self.pgs.get(&removal.pg).and_then(|group| group.log.last()) {
            self.truncate_in_memory(removal.pg, Seq(last.0.saturating_sub(1)));
            return true;
        }
        self.release_group_records(removal.pg);
        !self.may_remove_more() && self.next_layer(removal).is_some() && self.rewrite(removal)
    }

    fn end_removal(&mut self, removal: Removal, out: &mut Vec<Action>) {
        match removal.cause {
            Cause::Drop { layers, seq } => self.end_drop(removal.pg, layers, seq),
            Cause::Forget(forgetting) => {
                self.forget_log(removal.pg);
                self.journal.release(forgetting.lsn);
                self.open_controls -= u32::from(forgetting.blocks_checkpoints);
                out.extend(forgetting.token.map(|token| Action::Done { token, result: Ok(Answer::Done) }));
            }
        }
    }

    /// Writes the records of removals again that lie before a position.
    pub(crate) fn compact_removals(&mut self, before: u64) {
        let mut all = std::mem::take(&mut self.removals.long);
        for removal in &mut all {
            let is_old = self.position(removal).is_some_and(|lsn| lsn < before);
            if is_old && !removal.blocks_checkpoints() && !self.is_being_rewritten(removal) {
                self.rewrite(removal);
            }
        }
        self.removals.long = all;
    }

    /// False if the record cannot be written now.
    fn rewrite(&mut self, removal: &mut Removal) -> bool {
        let pg = removal.pg;
        match removal.cause {
            Cause::Forget(_) if self.has_room(32, 0) => {
                self.journal.add(Bytes::new(), Item::ForgetAgain { pg }, 32, |out| Record::ForgetPg { pg }.encode(out));
            }
            Cause::Forget(_) => return false,
            Cause::Drop { seq, .. } => {
                let log = self.pgs.get(&pg).filter(|group| !group.forgetting).and_then(|group| group.log.get(&seq));
                let Some(log) = log.filter(|log| self.has_room(record_bytes_max(&log.entry), 0)) else { return false };
                debug_assert!(matches!(log.entry.body, EntryBody::Drop { .. }));
                let version = log.entry.version;
                let item = Item::Entry { pg, version, id: log.id, payload_lsn: 0, payload_bytes: 0, again: true };
                self.journal.add(Bytes::new(), item, record_bytes_max(&log.entry), |out| encode_entry(&log.entry, out));
            }
        }
        self.counters.reappended += 1;
        removal.rewritten_from = self.position(removal);
        true
    }

    /// The record that forgets the group is durable again, in the frame at `lsn`.
    pub(crate) fn forget_rewritten(&mut self, pg: PgId, lsn: u64) {
        let forgetting = self.removals.forgetting(pg).expect("a group is not gone while its record is being written");
        self.journal.release(std::mem::replace(&mut forgetting.lsn, lsn));
        if std::mem::take(&mut forgetting.blocks_checkpoints) {
            self.open_controls -= 1;
            // It may now wait for a checkpoint, so those that block checkpoints must be ahead of it.
            self.removals.long.make_contiguous().sort_by_key(|removal| !removal.blocks_checkpoints());
        }
    }
}
