//! The end of a replay: what is pending, reserved and committed follows from the pages and the journal.
//!
//! Each call handles one layer or one entry, so that an opening can pause anywhere (I45). Large removals are left to
//! the running store.

use std::collections::BTreeMap;
use std::ops::Bound;

use mdm_api::epoch::{Seq, Version};
use mdm_api::ids::PgId;
use sds_api::block::{CHUNK_AUS, LayerKey};

use super::Replay;
use crate::append::effect;
use crate::journal::record::NO_AU;
use crate::layer::{Effect, Pending};
use crate::merge::table::MergeId;
use crate::pg::LogEntry;
use crate::recovered::{RecoveredEntry, RecoveredPg};
use crate::removal::{Cause, Forgetting};
use crate::sparse::loose::LooseBlocks;
use crate::store::Store;

/// The place of an entry among those of all groups.
type EntryPlace = (PgId, Seq);

/// In their order, each with the place where it goes on.
#[derive(Clone, Copy)]
enum Stage {
    ForgottenLayers {
        after: Option<LayerKey>,
    },
    /// From the last one on: a merge that has ended makes the earlier ones into its source void.
    Merges {
        before: Bound<MergeId>,
    },
    Layers {
        slot: u32,
    },
    Groups,
    /// Writes had been promised records. Zeros alone wait where there are none left, whichever group comes first.
    WrittenLayers {
        from: EntryPlace,
    },
    Entries {
        from: EntryPlace,
    },
    Claims,
    Repairs,
    Done,
}

pub(crate) struct Finish {
    stage: Stage,
    /// False if the journal contradicts itself or the pages.
    pub(crate) is_sound: bool,
    pub(crate) groups: BTreeMap<PgId, RecoveredPg>,
}

impl Finish {
    pub(crate) fn new() -> Self {
        Self { stage: Stage::ForgottenLayers { after: None }, is_sound: true, groups: BTreeMap::new() }
    }

    fn group(&mut self, pg: PgId) -> &mut RecoveredPg {
        self.groups.entry(pg).or_insert_with(|| RecoveredPg { pg, ..RecoveredPg::default() })
    }

    /// Does the next small piece of work. False if nothing was left.
    pub(crate) fn advance(&mut self, store: &mut Store, replay: &mut Replay) -> bool {
        self.stage = match self.stage {
            Stage::ForgottenLayers { after } => store.forget_layer_again(replay, after),
            Stage::Merges { before } => store.review_merge(before),
            Stage::Layers { slot } if slot == store.layers.used_slots() => Stage::Groups,
            Stage::Layers { slot } => {
                self.review_layer(store, slot);
                Stage::Layers { slot: slot + 1 }
            }
            Stage::Groups => {
                self.review_groups(store);
                Stage::WrittenLayers { from: EntryPlace::default() }
            }
            Stage::WrittenLayers { from } => match store.entry_from(from) {
                Some((pg, seq)) => {
                    store.make_written_layer(pg, seq, replay);
                    Stage::WrittenLayers { from: (pg, seq.next()) }
                }
                None => Stage::Entries { from: EntryPlace::default() },
            },
            Stage::Entries { from } => match store.entry_from(from) {
                Some((pg, seq)) => {
                    self.review_entry(store, (pg, seq), replay);
                    Stage::Entries { from: (pg, seq.next()) }
                }
                None => Stage::Claims,
            },
            Stage::Claims => store.claim_again(replay),
            Stage::Repairs => store.repair_again(replay),
            Stage::Done => return false,
        };
        true
    }

    fn review_layer(&mut self, store: &mut Store, slot: u32) {
        let head = store.journal.head();
        let Some(layer) = store.layers.at_mut(slot) else { return };
        let key = layer.key;
        let version = layer.version;
        let id = layer.pg();
        // The journal reuses the positions from its head on. A record that was made beyond them, in frames that are
        // lost, is older than everything that will be written there.
        if layer.base > head {
            layer.base = head;
            store.has_pages_ahead = true;
            store.touch(slot);
        }
        let Some(pg) = store.pgs.get(&id).filter(|pg| !pg.forgetting) else { return };
        match store.drop_of(id, key, version.seq, pg.committed_durably()) {
            Some(drop) if store.may_remove_while_opening() => store.drop_layer(id, key, drop),
            Some(_) => {}
            None => {
                let group = self.group(id);
                group.layer_count += 1;
                group.highest_applied = std::cmp::max_by_key(group.highest_applied, version, |version| version.seq);
            }
        }
    }

    fn review_groups(&mut self, store: &mut Store) {
        store.compaction.last_head = store.journal.head();
        for id in Vec::from_iter(store.pgs.keys().copied()) {
            let Some(pg) = store.pgs.get_mut(&id).filter(|pg| !pg.forgetting) else { continue };
            if pg.is_empty() {
                store.pgs.remove(&id);
                continue;
            }
            let group = self.group(id);
            pg.state_asked = pg.through();
            pg.commit_logged = pg.committed_durably();
            pg.committed = pg.committed.max(pg.commit_logged).max(group.highest_applied.seq);
            pg.last = pg.log.last().unwrap_or_default().max(pg.through());
            pg.durable = pg.last;
            if pg.committed > pg.commit_logged {
                pg.queue_commit_mark(id, &mut store.commit_dirty);
            }
            group.promise = pg.promise.as_ref().map(|kept| kept.value);
            group.state = pg.state.as_ref().map(|kept| kept.value.clone());
            group.committed = pg.committed;
        }
    }

    fn review_entry(&mut self, store: &mut Store, (pg, seq): EntryPlace, replay: &mut Replay) {
        self.is_sound &= store.restore_effect(pg, seq, replay);
        store.queue_committed_through(pg, seq);
        let is_beyond_state = store.pgs.get(&pg).is_some_and(|group| seq > group.through());
        if let Some(log) = store.logged(pg, seq).filter(|_| is_beyond_state) {
            let resident = log.entry.payload().len() == log.entry.payload_bytes();
            self.group(pg).entries.push(RecoveredEntry { entry: log.entry.clone(), resident });
        }
    }
}

impl Store {
    fn may_remove_while_opening(&self) -> bool {
        self.options.only_reads || self.meta.dirty_pages() < self.options.dirty_pages_max
    }

    fn forget_layer_again(&mut self, replay: &mut Replay, after: Option<LayerKey>) -> Stage {
        let Some((&id, &lsn)) = replay.forgotten.first_key_value() else {
            return Stage::Merges { before: Bound::Unbounded };
        };
        if let Some(pg) = self.pgs.get(&id)
            && let Some(key) = pg.layers.next_in(None, after)
        {
            // Then the removal had ended, and at most the pages of two checkpoints still have old layers.
            let has_next_life = pg.has_records() || replay.newest_base.get(&id).is_some_and(|base| *base > lsn);
            if has_next_life || self.may_remove_while_opening() {
                self.replay_removal(id, key, lsn);
                return Stage::ForgottenLayers { after: Some(key) };
            }
            self.pgs.get_or_default(id).forgetting = true;
            self.journal.need(lsn);
            self.queue_removal(id, Cause::Forget(Forgetting { token: None, lsn, blocks_checkpoints: false }));
        }
        replay.forgotten.remove(&id);
        Stage::ForgottenLayers { after: None }
    }

    /// Closes a merge that the pages have already, or whose target is dropped.
    fn review_merge(&mut self, before: Bound<MergeId>) -> Stage {
        let Some((&id, merge)) = self.merges.open.range((Bound::Unbounded, before)).next_back() else {
            return Stage::Layers { slot: 0 };
        };
        let committed = self.pgs.get(&merge.pg).map_or(Seq(0), |pg| pg.committed_durably());
        let is_recorded = self.layers.get(&merge.target).is_some_and(|target| id.1 <= target.version.seq);
        if is_recorded || self.drop_of(merge.pg, merge.target, id.1, committed).is_some() {
            self.close_merge(id);
        }
        Stage::Merges { before: Bound::Excluded(id) }
    }

    fn entry_from(&self, from: EntryPlace) -> Option<EntryPlace> {
        self.pgs.range(from.0..).find_map(|(id, pg)| {
            let first = if *id == from.0 { from.1 } else { Seq(0) };
            Some((*id, *pg.log.iter_from(first).next()?.0))
        })
    }

    fn logged(&self, pg: PgId, seq: Seq) -> Option<&LogEntry> {
        self.pgs.get(&pg)?.log.get(&seq)
    }

    /// Makes the layer of a write that is not applied, unless a drop has taken its effect.
    fn make_written_layer(&mut self, id: PgId, seq: Seq, replay: &Replay) {
        let Some(pg) = self.pgs.get_mut(&id) else { return };
        let committed = pg.committed_durably();
        let Some(log) = pg.log.get_mut(&seq) else { return };
        let Some((key, _, effect @ (Effect::Write | Effect::Zero))) = effect(&log.entry) else { return };
        log.applied |=
            pg.drops.newest(key, committed.min(self.merges.barrier(key, seq))).is_some_and(|drop| seq < drop);
        if log.applied {
            return;
        }
        if self.layers.get(&key).is_some_and(|layer| layer.recorded) {
            self.drop_before_change(id, key, committed);
        }
        if effect == Effect::Write {
            self.free_record_for(key, replay);
            // Where there is no place for it, it is missed when its entries are looked at.
            self.layer_or_new(id, key, Seq(0));
        }
    }

    /// Makes an entry pending, or marks it as applied. False if there is no place for its layer.
    fn restore_effect(&mut self, id: PgId, seq: Seq, replay: &mut Replay) -> bool {
        let Some(log) = self.logged(id, seq) else { return true };
        let Some((key, blocks, effect)) = effect(&log.entry) else { return true };
        if effect == Effect::Merge && !self.merges.open.contains_key(&(key.chunk, seq)) {
            return true;
        }
        // Only if the journal has lost the entry of that merge.
        let is_merged = log.direct.as_ref().is_some_and(|direct| self.is_merged(key, &direct.aus, LooseBlocks::NONE));
        let in_place = self.layers.get(&key).map_or(Version::default(), |layer| layer.version);
        if log.applied || is_merged || seq <= in_place.seq {
            self.find_pins(id, seq, key);
            self.mark_applied(id, seq);
            return true;
        }
        self.free_record_for(key, replay);
        let Some(layer) = self.layer_or_new(id, key, Seq(0)).filter(|layer| layer.pg() == id) else {
            // As a pending one it would hold the journal's tail for ever.
            self.mark_applied(id, seq);
            return false;
        };
        layer.active_mut().pending.push_back(Pending { seq, blocks, effect });
        self.reserve_for_merge((key.chunk, seq));
        self.claim_direct_units(id, seq, replay);
        self.refresh_reservation(key);
        true
    }

    /// A unit that a copy in the journal claims, and that nobody has now, must not be reused: a replay claims it again.
    fn claim_again(&mut self, replay: &mut Replay) -> Stage {
        if self.shared.end_replay(&mut self.units, self.journal.head()) {
            return Stage::Claims;
        }
        let Some(unit) = replay.claimed.pop_first() else { return Stage::Repairs };
        if self.units.claim(unit) {
            self.units.quarantine(unit, self.journal.head());
        }
        Stage::Claims
    }

    fn repair_again(&mut self, replay: &mut Replay) -> Stage {
        let Some((lsn, layer, block, checksum, data)) = replay.repairs.pop_front() else { return Stage::Done };
        // What has changed since needs no repair.
        let _changed_since = self.note_repair(lsn, layer, block, checksum, data).is_err();
        self.journal.release(lsn);
        Stage::Repairs
    }

    /// The units of a large write that is not applied are its own.
    fn claim_direct_units(&mut self, id: PgId, seq: Seq, replay: &mut Replay) {
        let log = self.pgs.get_mut(&id).and_then(|pg| pg.log.get_mut(&seq));
        let Some(direct) = log.and_then(|log| log.direct.as_mut()) else { return };
        for (au, unit) in direct.aus.iter().enumerate().filter(|(_, unit)| **unit != NO_AU) {
            if self.units.claim(*unit) {
                direct.owned |= 1 << au;
                self.direct_units += 1;
            } else {
                replay.twice += 1;
            }
        }
    }

    /// The units of a large write that is applied and still kept must not be overwritten where they are a layer's.
    fn find_pins(&mut self, id: PgId, seq: Seq, key: LayerKey) {
        let log = self.pgs.get(&id).and_then(|pg| pg.log.get(&seq));
        let Some(direct) = log.and_then(|log| log.direct.as_ref()) else { return };
        let Some(layer) = self.layers.get_mut(&key) else { return };
        let same = (0..CHUNK_AUS).filter(|au| direct.aus[*au] != NO_AU && direct.aus[*au] == layer.aus[*au]);
        let mask = same.fold(0_u16, |mask, au| mask | 1 << au);
        if mask != 0 {
            layer.active_mut().pinned.push((seq, mask));
        }
    }
}
