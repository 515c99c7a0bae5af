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

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::answer::{Answer, StoreError};
use sds_api::block::{LayerKey, LayerSet};
use sds_api::store::Token;

use crate::action::{Accepted, Action};
use crate::census::Census;
use crate::journal::Purpose;
use crate::journal::record::Record;
use crate::layer::Layer;
use crate::limits::REMOVE_LAYERS_MAX;
use crate::log::control::Control;
use crate::space::Reason;
use crate::state::State;
use crate::state::due::{Cause, Due, Forgetting};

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
    single: VecDeque<(PgId, LayerKey, Seq)>,
    long: VecDeque<Removal>,
}

impl Removals {
    pub(crate) fn is_empty(&self) -> bool {
        self.single.is_empty() && self.long.is_empty()
    }

    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn count(&self, census: &mut Census) {
        for removal in &self.long {
            if let Cause::Forget(forgetting) = &removal.cause {
                census.frames.push(forgetting.lsn);
                census.open_controls += u32::from(forgetting.blocks_checkpoints);
            }
        }
    }

    fn forgettings(&mut self) -> impl Iterator<Item = (PgId, &mut Forgetting)> {
        self.long.iter_mut().filter_map(|removal| match &mut removal.cause {
            Cause::Forget(forgetting) => Some((removal.pg, forgetting)),
            Cause::Drop { .. } => None,
        })
    }

    fn forgetting(&mut self, pg: PgId) -> Option<&mut Forgetting> {
        self.forgettings().find_map(|(other, forgetting)| (other == pg).then_some(forgetting))
    }

    /// The device has failed. Returns the tokens of the requests that wait.
    pub(crate) fn abandon(&mut self) -> Vec<Token> {
        self.forgettings().filter_map(|(_, forgetting)| forgetting.token.take()).collect()
    }

    /// Layers that wait to be removed.
    pub(crate) fn removal_backlog(&self) -> u64 {
        self.single.len() as u64 + self.long.iter().map(|removal| removal.layers_left).sum::<u64>()
    }

    /// What the first long removal waits for, for diagnosing a stall.
    pub(crate) fn describe(&self, state: &State) -> String {
        self.long.front().map_or_else(String::new, |removal| {
            let active = next_layer(state, removal).and_then(|key| Some((key, state.table.layers().get(&key)?.active()?)));
            format!(
                "; removal of {}: forgets {}, blocks checkpoints {}, is being rewritten {}, may go on {}, next layer (busy, holds) {:?}",
                removal.pg,
                removal.set().is_none(),
                removal.blocks_checkpoints(),
                is_being_rewritten(state, removal),
                state.may_remove_more(),
                active.map(|(key, active)| (key, active.busy, active.holds)),
            )
        })
    }

    /// Groups that are being forgotten. After an opening, [`sds_api::store::Request::ForgetPg`] waits for their end.
    pub(crate) fn groups_being_forgotten(&self) -> Vec<PgId> {
        self.long.iter().filter(|removal| removal.set().is_none()).map(|removal| removal.pg).collect()
    }

    pub(crate) fn queue_removal(&mut self, state: &State, pg: PgId, cause: Cause) {
        if let Cause::Drop { layers: LayerSet::One(key), seq } = cause {
            return self.single.push_back((pg, key, seq));
        }
        let mut removal = Removal { pg, cause, after: None, layers_left: 0, rewritten_from: None };
        removal.layers_left = state.table.group(pg).map_or(0, |group| group.count_in(removal.set()));
        if removal.set().is_some() {
            return self.long.push_back(removal);
        }
        self.single.retain(|(other, ..)| *other != pg);
        self.long.retain(|other| other.pg != pg);
        // The group's entries and its state hold up the tail until it has had its first turn.
        self.long.push_front(removal);
    }

    pub(crate) fn has_ready_removal(&self, state: &State) -> bool {
        self.ready_single_drop(state).is_some() || self.long.front().is_some_and(|removal| is_ready(state, removal))
    }

    fn ready_single_drop(&self, state: &State) -> Option<(PgId, LayerKey, Seq)> {
        self.single.front().copied().filter(|(_, key, _)| state.may_change_records() && !state.table.is_in_use(*key))
    }

    pub(crate) fn advance_single_drop(&mut self, state: &mut State) -> bool {
        let Some((pg, key, seq)) = self.ready_single_drop(state) else { return false };
        self.single.pop_front();
        state.drop_layer(pg, key, seq);
        end_drop(state, pg, LayerSet::One(key), seq);
        true
    }

    pub(crate) fn advance_long_removal(&mut self, state: &mut State, out: &mut Vec<Action>) -> bool {
        let is_ready = self.long.front().is_some_and(|removal| is_ready(state, removal));
        let Some(mut removal) = self.long.pop_front_if(|_| is_ready) else { return false };
        if removal.blocks_checkpoints() && prepare_to_forget(state, &mut removal) {
            self.long.push_front(removal);
            return true;
        }
        let Some(key) = next_layer(state, &removal) else {
            end_removal(state, removal, out);
            return true;
        };
        match removal.cause {
            Cause::Drop { seq, .. } => state.drop_layer(removal.pg, key, seq),
            Cause::Forget(_) => state.remove_layer(removal.pg, key, Seq(u64::MAX), Reason::Forgotten),
        }
        removal.after = Some(key);
        removal.layers_left = removal.layers_left.saturating_sub(1);
        self.long.push_front(removal);
        true
    }

    /// Writes the records of removals again that lie before a position.
    pub(crate) fn compact_removals(&mut self, state: &mut State, before: u64) {
        let mut all = std::mem::take(&mut self.long);
        for removal in &mut all {
            let is_old = position(state, removal).is_some_and(|lsn| lsn < before);
            if is_old && !removal.blocks_checkpoints() && !is_being_rewritten(state, removal) {
                rewrite(state, removal);
            }
        }
        self.long = all;
    }

    /// The record that forgets the group is durable again, in the frame at `lsn`.
    pub(crate) fn forget_rewritten(&mut self, state: &mut State, pg: PgId, lsn: u64) {
        let forgetting = self.forgetting(pg).expect("a group is not gone while its record is being written");
        state.log.release_frame(std::mem::replace(&mut forgetting.lsn, lsn));
        if std::mem::take(&mut forgetting.blocks_checkpoints) {
            state.log.allow_checkpoints();
            // It may now wait for a checkpoint, so those that block checkpoints must be ahead of it.
            self.long.make_contiguous().sort_by_key(|removal| !removal.blocks_checkpoints());
        }
    }

    pub(crate) fn forget_pg(&mut self, state: &mut State, token: Token, pg_id: PgId) -> Accepted {
        if let Some(forgetting) = self.forgetting(pg_id).filter(|forgetting| forgetting.token.is_none()) {
            forgetting.token = Some(token);
            return Ok(None);
        }
        state.admit_replacement()?;
        state.log.admit_control(pg_id, 32, Purpose::Control)?;
        state.log.add_forget(token, pg_id);
        state.hand_on(Due::CancelCopies(pg_id));
        Ok(None)
    }
}

fn end_drop(state: &mut State, pg: PgId, layers: LayerSet, seq: Seq) {
    state.log.note_dropped(pg, layers, seq);
    state.mark_applied(pg, seq);
}

fn next_layer(state: &State, removal: &Removal) -> Option<LayerKey> {
    state.table.group(removal.pg)?.next_in(removal.set(), removal.after)
}

/// The frame with the removal's newest durable record.
fn position(state: &State, removal: &Removal) -> Option<u64> {
    match &removal.cause {
        Cause::Drop { seq, .. } => state.log.groups().get(&removal.pg)?.log.get(seq)?.lsn,
        Cause::Forget(forgetting) => Some(forgetting.lsn),
    }
}

fn is_being_rewritten(state: &State, removal: &Removal) -> bool {
    removal.rewritten_from.is_some() && removal.rewritten_from == position(state, removal)
}

fn is_ready(state: &State, removal: &Removal) -> bool {
    if removal.set().is_none() && is_being_rewritten(state, removal) {
        return false;
    }
    let Some(key) = next_layer(state, removal) else { return true };
    (removal.blocks_checkpoints() || state.may_remove_more()) && !state.table.is_in_use(key)
}

/// Lets go of the group's log, and allows checkpoints once one is due. False if there was nothing to do.
fn prepare_to_forget(state: &mut State, removal: &mut Removal) -> bool {
    if let Some(last) = state.log.groups().get(&removal.pg).and_then(|group| group.log.last()) {
        state.truncate_in_memory(removal.pg, Seq(last.0.saturating_sub(1)));
        return true;
    }
    state.log.release_group_records(removal.pg);
    !state.may_remove_more() && next_layer(state, removal).is_some() && rewrite(state, removal)
}

fn end_removal(state: &mut State, removal: Removal, out: &mut Vec<Action>) {
    match removal.cause {
        Cause::Drop { layers, seq } => end_drop(state, removal.pg, layers, seq),
        Cause::Forget(forgetting) => {
            state.forget_log(removal.pg);
            state.log.release_frame(forgetting.lsn);
            if forgetting.blocks_checkpoints {
                state.log.allow_checkpoints();
            }
            out.extend(forgetting.token.map(|token| Action::Done { token, result: Ok(Answer::Done) }));
        }
    }
}

/// False if the record cannot be written now.
fn rewrite(state: &mut State, removal: &mut Removal) -> bool {
    let is_added = match removal.cause {
        Cause::Forget(_) => state.log.add_forget_again(removal.pg),
        Cause::Drop { seq, .. } => state.log.add_drop_again(removal.pg, seq),
    };
    if is_added {
        removal.rewritten_from = position(state, removal);
    }
    is_added
}

pub(crate) fn remove_layers(state: &mut State, token: Token, pg: PgId, layers: Vec<LayerKey>) -> Accepted {
    if layers.len() > REMOVE_LAYERS_MAX {
        return Err(StoreError::Malformed);
    }
    let bytes = 64 + 24 * layers.len();
    state.admit_replacement()?;
    state.admit_page_changes()?;
    layers.iter().try_for_each(|key| state.admit_after_merges(*key))?;
    state.log.admit_control(pg, bytes, Purpose::Control)?;
    let through = state.log.groups().get(&pg).map_or(Seq(0), |pg| pg.committed);
    layers.iter().for_each(|layer| state.work.cancel_packing(*layer));
    let record = Record::RemoveLayers { pg, through, layers: layers.clone() };
    state.log.add_control(Bytes::new(), bytes, &record, Control::Remove { token, pg, through, layers });
    Ok(None)
}

/// True if the first control can remove one more of its layers.
pub(crate) fn has_removal_request(state: &State) -> bool {
    let Some(Control::Remove { layers, .. }) = state.log.next_control() else {
        return false;
    };
    layers.last().is_some_and(|key| !state.table.get(key).is_some_and(Layer::is_busy))
}

/// Removes that layer. False if there is none.
pub(crate) fn advance_removal_request(state: &mut State) -> bool {
    if has_removal_request(state)
        && let Some((lsn, pg, through, key)) = state.log.pop_layer_to_remove()
    {
        state.remove_layer(pg, key, through, Reason::Replaced { lsn });
        return true;
    }
    false
}
