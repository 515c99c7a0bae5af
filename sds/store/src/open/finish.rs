//! The end of a replay: what is pending, reserved and committed follows from the pages and the journal.
//!
//! Each call handles one layer or one entry, so that an opening can pause anywhere (I45). Large removals are left to
//! the running store.

use std::ops::Bound;

use mdm_api::epoch::{Seq, Version};
use mdm_api::ids::PgId;
use sds_api::block::{CHUNK_AUS, LayerKey};
use sds_api::pg_table::PgTable;

use crate::entries::{MergeId, effect};
use crate::journal::record::NO_AU;
use crate::layer::{Effect, Pending};
use crate::open::replay::{Replay, free_record_for, is_merged, replay_removal};
use crate::placement::DataPlace;
use crate::recovered::{RecoveredEntry, RecoveredPg};
use crate::space::Reason;
use crate::sparse::loose::LooseBlocks;
use crate::state::State;
use crate::state::due::{Cause, Due, Forgetting};
use crate::table::edit::NewChecksums;
use crate::tasks::repair::note_repair;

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

pub(super) struct Finish {
    stage: Stage,
    /// False if the journal contradicts itself or the pages.
    pub(super) is_sound: bool,
    groups: PgTable<RecoveredPg>,
}

impl Finish {
    pub(super) fn new() -> Self {
        Self { stage: Stage::ForgottenLayers { after: None }, is_sound: true, groups: PgTable::default() }
    }

    fn group(&mut self, pg: PgId) -> &mut RecoveredPg {
        self.groups.get_or_default(pg)
    }

    /// What was found of each group, ascending.
    pub(super) fn take_groups(&mut self) -> Vec<RecoveredPg> {
        let mut groups = Vec::new();
        self.groups.for_each_mut(|pg, group| groups.push(RecoveredPg { pg, ..std::mem::take(group) }));
        groups
    }

    /// Does the next small piece of work. False if nothing was left.
    pub(super) fn advance(&mut self, state: &mut State, replay: &mut Replay) -> bool {
        self.stage = match self.stage {
            Stage::ForgottenLayers { after } => forget_layer_again(state, replay, after),
            Stage::Merges { before } => review_merge(state, before),
            Stage::Layers { slot } if slot == state.table.layers().used_slots() => Stage::Groups,
            Stage::Layers { slot } => {
                self.review_layer(state, slot);
                Stage::Layers { slot: slot + 1 }
            }
            Stage::Groups => {
                self.review_groups(state);
                Stage::WrittenLayers { from: EntryPlace::default() }
            }
            Stage::WrittenLayers { from } => match entry_from(state, from) {
                Some((pg, seq)) => {
                    make_written_layer(state, pg, seq, replay);
                    Stage::WrittenLayers { from: (pg, seq.next()) }
                }
                None => Stage::Entries { from: EntryPlace::default() },
            },
            Stage::Entries { from } => match entry_from(state, from) {
                Some((pg, seq)) => {
                    self.review_entry(state, (pg, seq), replay);
                    Stage::Entries { from: (pg, seq.next()) }
                }
                None => Stage::Claims,
            },
            Stage::Claims => claim_again(state, replay),
            Stage::Repairs => repair_again(state, replay),
            Stage::Done => return false,
        };
        true
    }

    fn review_layer(&mut self, state: &mut State, slot: u32) {
        let head = state.log.journal().head();
        let Some(layer) = state.table.at(slot) else { return };
        let key = layer.key;
        let version = layer.version;
        let id = layer.pg();
        // The journal reuses the positions from its head on. A record that was made beyond them, in frames that are
        // lost, is older than everything that will be written there.
        if layer.base > head {
            state.table.edit(slot, NewChecksums::Same, |layer| layer.base = head);
            state.demand.note_pages_ahead();
        }
        let Some(pg) = state.log.groups().get(&id).filter(|pg| !pg.forgetting) else { return };
        match state.drop_of(id, key, version.seq, pg.committed_durably()) {
            Some(drop) if may_remove_while_opening(state) => state.drop_layer(id, key, drop),
            Some(_) => {}
            None => {
                let group = self.group(id);
                group.layer_count += 1;
                group.highest_applied = std::cmp::max_by_key(group.highest_applied, version, |version| version.seq);
            }
        }
    }

    fn review_groups(&mut self, state: &mut State) {
        for id in Vec::from_iter(state.log.groups().keys().copied()) {
            let Some(pg) = state.log.groups().get(&id).filter(|pg| !pg.forgetting) else { continue };
            if !pg.has_records() && state.table.group(id).is_none() {
                state.log.remove_empty_group(id);
                continue;
            }
            let group = self.group(id);
            let pg = state.log.resume_group(id, group.highest_applied.seq);
            group.promise = pg.promise.as_ref().map(|kept| kept.value);
            group.state = pg.state.as_ref().map(|kept| kept.value.clone());
            group.committed = pg.committed;
        }
    }

    fn review_entry(&mut self, state: &mut State, (pg, seq): EntryPlace, replay: &mut Replay) {
        self.is_sound &= restore_effect(state, pg, seq, replay);
        state.queue_committed_through(pg, seq);
        let is_beyond_state = state.log.groups().get(&pg).is_some_and(|group| seq > group.through());
        if let Some(log) = state.log.logged(pg, seq).filter(|_| is_beyond_state) {
            let resident = log.entry.payload().len() == log.entry.payload_bytes();
            self.group(pg).entries.push(RecoveredEntry { entry: log.entry.clone(), resident });
        }
    }
}

fn may_remove_while_opening(state: &State) -> bool {
    state.options.only_reads || state.table.meta().dirty_pages() < state.options.dirty_pages_max
}

fn forget_layer_again(state: &mut State, replay: &mut Replay, after: Option<LayerKey>) -> Stage {
    let Some((&id, &lsn)) = replay.forgotten.first_key_value() else {
        return Stage::Merges { before: Bound::Unbounded };
    };
    if let Some(pg) = state.log.groups().get(&id)
        && let Some(key) = state.table.group(id).and_then(|group| group.next_in(None, after))
    {
        // Then the removal had ended, and at most the pages of two checkpoints still have old layers.
        let has_next_life = pg.has_records() || replay.newest_base.get(&id).is_some_and(|base| *base > lsn);
        if has_next_life || may_remove_while_opening(state) {
            replay_removal(state, id, key, lsn);
            return Stage::ForgottenLayers { after: Some(key) };
        }
        state.log.resume_forgetting(id, lsn);
        state.hand_on(Due::Remove(id, Cause::Forget(Forgetting { token: None, lsn, blocks_checkpoints: false })));
    }
    replay.forgotten.remove(&id);
    Stage::ForgottenLayers { after: None }
}

/// Closes a merge that the pages have already, or whose target is dropped.
fn review_merge(state: &mut State, before: Bound<MergeId>) -> Stage {
    let Some((&id, merge)) = state.table.merges().open().range((Bound::Unbounded, before)).next_back() else {
        return Stage::Layers { slot: 0 };
    };
    let committed = state.log.groups().get(&merge.pg).map_or(Seq(0), |pg| pg.committed_durably());
    let is_recorded = state.table.get(&merge.target).is_some_and(|target| id.1 <= target.version.seq);
    if is_recorded || state.drop_of(merge.pg, merge.target, id.1, committed).is_some() {
        state.close_merge(id);
    }
    Stage::Merges { before: Bound::Excluded(id) }
}

fn entry_from(state: &State, from: EntryPlace) -> Option<EntryPlace> {
    state.log.groups().range(from.0..).find_map(|(id, pg)| {
        let first = if *id == from.0 { from.1 } else { Seq(0) };
        Some((*id, *pg.log.iter_from(first).next()?.0))
    })
}

/// Makes the layer of a write that is not applied, unless a drop has taken its effect.
fn make_written_layer(state: &mut State, id: PgId, seq: Seq, replay: &Replay) {
    let Some(pg) = state.log.groups().get(&id) else { return };
    let committed = pg.committed_durably();
    let Some(log) = pg.log.get(&seq) else { return };
    let Some((key, _, effect @ (Effect::Write | Effect::Zero | Effect::Encode))) = effect(&log.entry) else { return };
    if log.applied
        || pg.drops.newest(key, committed.min(state.table.merges().barrier(key, seq))).is_some_and(|drop| seq < drop)
    {
        return state.log.void_entry(id, seq);
    }
    if state.table.get(&key).is_some_and(|layer| layer.recorded) {
        state.drop_before_change(id, key, committed);
    }
    if effect == Effect::Write {
        free_record_for(state, key, replay);
        // Where there is no place for it, it is missed when its entries are looked at.
        state.layer_or_new(id, key, Seq(0));
    }
}

/// Makes an entry pending, or marks it as applied. False if there is no place for its layer.
fn restore_effect(state: &mut State, id: PgId, seq: Seq, replay: &mut Replay) -> bool {
    let Some(log) = state.log.logged(id, seq) else { return true };
    let Some((key, blocks, effect)) = effect(&log.entry) else { return true };
    if effect == Effect::Merge && !state.table.merges().open().contains_key(&(key.chunk, seq)) {
        return true;
    }
    // Only if the journal has lost the entry of that merge.
    let is_merged = log.direct.as_ref().is_some_and(|direct| is_merged(state, key, &direct.aus, LooseBlocks::NONE));
    let in_place = state.table.get(&key).map_or(Version::default(), |layer| layer.version);
    if log.applied || is_merged || seq <= in_place.seq {
        find_pins(state, id, seq, key);
        state.mark_applied(id, seq);
        return true;
    }
    free_record_for(state, key, replay);
    let Some(layer) = state.layer_or_new(id, key, Seq(0)).filter(|layer| layer.pg() == id) else {
        // As a pending one it would hold the journal's tail for ever.
        state.mark_applied(id, seq);
        return false;
    };
    let slot = layer.slot;
    state.table.active_at(slot).pending.push_back(Pending { seq, blocks, effect });
    state.reserve_for_merge((key.chunk, seq));
    state.log.claim_direct_units(id, seq, |unit| {
        let is_free = state.space.claim(DataPlace::Unit(unit));
        replay.twice += u64::from(!is_free);
        is_free
    });
    state.refresh_reservation(key);
    true
}

/// A unit that a copy in the journal claims, and that nobody has now, must not be reused: a replay claims it again.
fn claim_again(state: &mut State, replay: &mut Replay) -> Stage {
    if state.space.end_replay(state.moment()) {
        return Stage::Claims;
    }
    let Some(unit) = replay.claimed.pop_first() else { return Stage::Repairs };
    if state.space.claim(DataPlace::Unit(unit)) {
        state.space.free([DataPlace::Unit(unit)], Reason::Replayed, state.moment());
    }
    Stage::Claims
}

fn repair_again(state: &mut State, replay: &mut Replay) -> Stage {
    let Some((lsn, good)) = replay.repairs.pop_front() else { return Stage::Done };
    // What has changed since needs no repair.
    let _changed_since = note_repair(state, lsn, good).is_err();
    state.log.release_frame(lsn);
    Stage::Repairs
}

/// The units of a large write that is applied and still kept must not be overwritten where they are a layer's.
fn find_pins(state: &mut State, id: PgId, seq: Seq, key: LayerKey) {
    let log = state.log.groups().get(&id).and_then(|pg| pg.log.get(&seq));
    let Some(direct) = log.and_then(|log| log.direct.as_ref()) else { return };
    let Some(layer) = state.table.get(&key) else { return };
    let same = (0..CHUNK_AUS).filter(|au| direct.aus[*au] != NO_AU && direct.aus[*au] == layer.aus[*au]);
    let mask = same.fold(0_u16, |mask, au| mask | 1 << au);
    if mask != 0 {
        state.table.active_at(layer.slot).pinned.push((seq, mask));
    }
}
