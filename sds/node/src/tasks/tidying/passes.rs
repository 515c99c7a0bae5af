//! Starts the passes in which groups merge and drop layers: on each device, one group at a time.
//!
//! `fenced` is the revision of the map up to which no write is in progress to a layer that its volume has left.

use std::collections::BTreeSet;
use std::sync::Arc;

use mdm_api::epoch::{Revision, Term};
use mdm_api::ids::{DeviceId, PgId, VolumeId};
use sds_replica::Event as ReplicaEvent;

use super::{Running, Tidying};
use crate::groups::group::Group;
use crate::limits::{EMPTY_LAYERS_AGAIN_MS, TIDY_AGAIN_MS, TIDY_EVERY_MS, TIDY_WHEN_FULL_MS};
use crate::state::State;
use crate::work::WorkQueue;

impl Tidying {
    /// Begins the passes that are due. True if they begin because space is missing.
    pub(crate) fn advance(
        &mut self,
        state: &State,
        fenced: Revision,
        has_full_device: bool,
        work: &mut WorkQueue,
    ) -> bool {
        let passes = &mut self.passes;
        if passes.again.take_if(|again| *again <= state.now()).is_some() {
            passes.is_over = false;
            passes.number += 1;
            self.folding.try_again();
        }
        if self.folding.advance(state, &self.trees) {
            self.note_trees(state, BTreeSet::new());
            self.folding.stay_current();
        }
        self.passes.is_over &= !self.folding.is_running();
        let mut lacks_space = false;
        if state.now() >= self.passes.next_empty_search {
            self.find_empty_layers(state);
            lacks_space = self.follow_trims(state, has_full_device);
            self.follow_lost_blocks(state);
        }
        let busy = state.devices.ids().filter(|device| self.tidy_next(state, fenced, *device, work)).count();
        if busy == 0 && !self.passes.is_over && !self.trees.is_empty() {
            self.passes.is_over = state.groups.inactive(&state.process).next().is_none();
            self.passes.again.get_or_insert(state.now().plus_ms(TIDY_EVERY_MS));
        }
        lacks_space
    }

    fn find_empty_layers(&mut self, state: &State) {
        let passes = &mut self.passes;
        passes.next_empty_search = state.now().plus_ms(EMPTY_LAYERS_AGAIN_MS);
        passes.devices.retain(|device, _| state.devices.ids().any(|own| own == *device));
        for (device, own) in passes.devices.iter_mut().filter(|(_, own)| own.with_empty_layers.is_empty()) {
            let Some(store) = state.devices.store(*device) else { continue };
            own.with_empty_layers.extend(store.groups_with_empty_layers());
        }
    }

    /// A trim of the volume is committed. It may hide data of a removed snapshot, which only a merge frees.
    pub(crate) fn note_trim(&mut self, state: &State, volume: VolumeId) {
        let tree = state.map().volume(volume).map(|volume| volume.vtree);
        self.passes.trimmed.extend(tree.filter(|vtree| self.trees.contains_key(vtree)));
    }

    /// A write waits for space. Earlier writes to any volume may hide data of a removed snapshot, as trims do.
    pub(crate) fn note_lack_of_space(&mut self, state: &State) {
        let passes = &mut self.passes;
        passes.lacks_space = true;
        passes.next_for_trims = passes.next_for_trims.min(state.now().plus_ms(TIDY_WHEN_FULL_MS));
    }

    /// Gives a pass to each group whose lost blocks may have been overwritten in newer layers.
    fn follow_lost_blocks(&mut self, state: &State) {
        let passes = &mut self.passes;
        for (pg, _, group) in state.groups.iter().take_while(|_| !self.trees.is_empty()) {
            if group.replica().may_hide_lost_blocks() && group.serving_term().is_some() {
                passes.passed.remove(&pg);
                passes.is_over = false;
            }
        }
    }

    /// True if a pass begins because space is missing.
    fn follow_trims(&mut self, state: &State, has_full_device: bool) -> bool {
        // The writes that wait may all be at other primaries.
        let is_full = self.passes.lacks_space || has_full_device;
        let passes = &mut self.passes;
        if passes.trimmed.is_empty() && !is_full || !passes.is_over || state.now() < passes.next_for_trims {
            return false;
        }
        passes.lacks_space = false;
        passes.next_for_trims = state.now().plus_ms(TIDY_AGAIN_MS);
        passes.is_over = false;
        passes.number += 1;
        let trimmed = std::mem::take(&mut passes.trimmed);
        self.note_trees(state, trimmed);
        is_full
    }

    /// The term of a group that is led here and has not had the present pass.
    pub(super) fn due_term(&self, pg: PgId, group: &Group) -> Option<Term> {
        let passes = &self.passes;
        let term = group.serving_term().filter(|_| self.pools.contains_key(&pg.pool))?;
        (passes.passed.get(&pg) != Some(&(term, passes.number))).then_some(term)
    }

    fn next_due(&self, state: &State, fenced: Revision, device: DeviceId, latest: PgId) -> Option<Running> {
        if self.trees.is_empty() || self.passes.is_over {
            return None;
        }
        let first = PgId { index: latest.index + 1, ..latest };
        let groups = || state.groups.iter_from((first, device)).filter(|(_, own, _)| *own == device);
        let folding = &self.folding;
        let is_to_fold = |(pg, _, group): (PgId, DeviceId, &Group)| {
            let term = group.serving_term()?;
            folding.round_for(pg, term, fenced).map(|_| (pg, term))
        };
        // Folds come first: heartbeats wait to report them.
        let to_fold = folding.is_running().then(|| groups().find_map(is_to_fold)).flatten();
        let found = to_fold.or_else(|| groups().find_map(|(pg, _, group)| Some((pg, self.due_term(pg, group)?))));
        found.map(|(pg, term)| Running { pg, term, has_trees: true })
    }

    /// Begins the next pass on a device, unless one is running. False if the device has nothing to do.
    fn tidy_next(&mut self, state: &State, fenced: Revision, device: DeviceId, work: &mut WorkQueue) -> bool {
        let term_of = |pg| state.groups.get(pg, device).and_then(Group::serving_term);
        let own = self.passes.devices.entry(device).or_default();
        own.running.take_if(|running| term_of(running.pg) != Some(running.term));
        if own.running.is_some() || state.has_reader_behind() {
            return true;
        }
        let latest = own.latest;
        let due = self.next_due(state, fenced, device, latest);
        let own = self.passes.devices.entry(device).or_default();
        let mut with_empty_layers = std::iter::from_fn(|| own.with_empty_layers.pop());
        own.running =
            due.or_else(|| with_empty_layers.find_map(|pg| Some(Running { pg, term: term_of(pg)?, has_trees: false })));
        let Some(Running { pg, term, has_trees }) = own.running else { return false };
        if has_trees {
            own.latest = pg;
            own.due_merges.pass_begins(pg, term);
            self.folding.pass_begins(pg, term, fenced);
        }
        let trees = if has_trees { self.trees.clone() } else { Arc::default() };
        let event = ReplicaEvent::Tidy { pass: self.passes.number, trees };
        work.for_replica(pg, device, event);
        true
    }

    /// A group has had its pass.
    pub(crate) fn tidied(
        &mut self,
        state: &State,
        fenced: Revision,
        (pg, device): (PgId, DeviceId),
        pass: u64,
        is_complete: bool,
        work: &mut WorkQueue,
    ) {
        let put_off = state.groups.replica(pg, device).map_or(0, |replica| replica.merges_put_off());
        let passes = &mut self.passes;
        if !is_complete {
            let soon = state.now().plus_ms(TIDY_AGAIN_MS);
            passes.again = Some(passes.again.map_or(soon, |again| again.min(soon)));
        }
        let Some(ended) = passes.devices.get_mut(&device).and_then(|own| own.running.take_if(|own| own.pg == pg))
        else {
            return;
        };
        if ended.has_trees {
            passes.passed.insert(pg, (ended.term, pass));
            passes.devices.entry(device).or_default().due_merges.pass_ends(pg, put_off);
            self.folding.pass_ends(pg, ended.term, is_complete);
        }
        self.tidy_next(state, fenced, device, work);
    }
}
