//! Starts the passes in which groups merge and drop layers: on each device, one group at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mdm_api::backlog::Backlog;
use mdm_api::epoch::{Nanos, Term};
use mdm_api::ids::{DeviceId, PgId, VolumeId, VtreeId};
use sds_replica::Event as ReplicaEvent;
use smallvec::SmallVec;

use crate::devices::Device;
use crate::groups::Group;
use crate::limits::{EMPTY_LAYERS_AGAIN_MS, TIDY_AGAIN_MS, TIDY_EVERY_MS, TIDY_WHEN_FULL_MS};
use crate::node::{Node, Work};

#[derive(Clone, Copy)]
struct Running {
    pg: PgId,
    term: Term,
    /// If not, it looks only for empty layers.
    has_trees: bool,
}

#[derive(Default)]
struct DevicePasses {
    running: Option<Running>,
    /// The group that began a pass last. The search for the next one starts behind it, so a round takes linear time.
    latest: PgId,
    /// The groups that have empty layers, as of the last search.
    with_empty_layers: Vec<PgId>,
}

#[derive(Default)]
pub(super) struct Passes {
    /// Grows when there may be something to merge or to drop.
    pub(super) number: u64,
    /// The pass that each group has had, and in which term.
    passed: BTreeMap<PgId, (Term, u64)>,
    devices: BTreeMap<DeviceId, DevicePasses>,
    /// All groups have had it.
    pub(super) is_over: bool,
    /// When what could not be done is tried again.
    again: Option<Nanos>,
    next_empty_search: Nanos,
    /// Trees with several layers that clients have trimmed, and when they may get their next pass.
    trimmed: BTreeSet<VtreeId>,
    next_for_trims: Nanos,
}

impl Node {
    pub(crate) fn advance_tidying(&mut self) {
        let passes = &mut self.layers.passes;
        if passes.again.take_if(|again| *again <= self.now).is_some() {
            passes.is_over = false;
            passes.number += 1;
            self.layers.folding.try_again();
        }
        self.advance_folding();
        self.layers.passes.is_over &= !self.layers.folding.is_running();
        if self.now >= self.layers.passes.next_empty_search {
            self.find_empty_layers();
            self.follow_trims();
        }
        let devices = SmallVec::<[DeviceId; 32]>::from_iter(self.devices.keys().copied());
        let busy = devices.into_iter().filter(|device| self.tidy_next(*device)).count();
        if busy == 0 && !self.layers.passes.is_over && !self.layers.trees.is_empty() {
            self.layers.passes.is_over = self.leads_all();
            self.layers.passes.again.get_or_insert(self.now.plus_ms(TIDY_EVERY_MS));
        }
    }

    fn find_empty_layers(&mut self) {
        let passes = &mut self.layers.passes;
        passes.next_empty_search = self.now.plus_ms(EMPTY_LAYERS_AGAIN_MS);
        passes.devices.retain(|device, _| self.devices.contains_key(device));
        for (device, own) in passes.devices.iter_mut().filter(|(_, own)| own.with_empty_layers.is_empty()) {
            let Some(store) = self.devices.get(device).and_then(Device::store) else { continue };
            own.with_empty_layers.extend(store.groups_with_empty_layers());
        }
    }

    /// A trim of the volume is committed. It may hide data of a removed snapshot, which only a merge frees.
    pub(crate) fn note_trim(&mut self, volume: VolumeId) {
        let tree = self.map.volume(volume).map(|volume| volume.vtree);
        self.layers.passes.trimmed.extend(tree.filter(|vtree| self.layers.trees.contains_key(vtree)));
    }

    /// A write to the volume waits for space. Earlier writes may hide data of a removed snapshot, as trims do.
    pub(crate) fn note_lack_of_space(&mut self, volume: VolumeId) {
        self.note_trim(volume);
        let passes = &mut self.layers.passes;
        passes.next_for_trims = passes.next_for_trims.min(self.now.plus_ms(TIDY_WHEN_FULL_MS));
    }

    fn follow_trims(&mut self) {
        let passes = &mut self.layers.passes;
        if passes.trimmed.is_empty() || !passes.is_over || self.now < passes.next_for_trims {
            return;
        }
        passes.next_for_trims = self.now.plus_ms(TIDY_AGAIN_MS);
        passes.is_over = false;
        passes.number += 1;
        let trimmed = std::mem::take(&mut passes.trimmed);
        self.note_trees(trimmed);
    }

    /// The term of a group that is led here and has not had the present pass.
    fn due_term(&self, pg: PgId, group: &Group) -> Option<Term> {
        let passes = &self.layers.passes;
        let term = group.serving_term().filter(|_| self.layers.pools.contains_key(&pg.pool))?;
        (passes.passed.get(&pg) != Some(&(term, passes.number))).then_some(term)
    }

    fn next_due(&self, device: DeviceId, latest: PgId) -> Option<Running> {
        if self.layers.trees.is_empty() || self.layers.passes.is_over {
            return None;
        }
        let first = PgId { index: latest.index + 1, ..latest };
        let groups = || self.groups.iter_from((first, device)).filter(|(_, own, _)| *own == device);
        let folding = &self.layers.folding;
        let is_to_fold = |(pg, _, group): (PgId, DeviceId, &Group)| {
            let term = group.serving_term()?;
            folding.round_for(pg, term, self.fences.through).map(|_| (pg, term))
        };
        // Folds come first: heartbeats wait to report them.
        let to_fold = folding.is_running().then(|| groups().find_map(is_to_fold)).flatten();
        let found = to_fold.or_else(|| groups().find_map(|(pg, _, group)| Some((pg, self.due_term(pg, group)?))));
        found.map(|(pg, term)| Running { pg, term, has_trees: true })
    }

    /// Begins the next pass on a device, unless one is running. False if the device has nothing to do.
    fn tidy_next(&mut self, device: DeviceId) -> bool {
        let term_of = |pg| self.groups.get(pg, device).and_then(Group::serving_term);
        let own = self.layers.passes.devices.entry(device).or_default();
        own.running.take_if(|running| term_of(running.pg) != Some(running.term));
        if own.running.is_some() || self.read_grants.has_reader_behind(self.now) {
            return true;
        }
        let latest = own.latest;
        let due = self.next_due(device, latest);
        let own = self.layers.passes.devices.entry(device).or_default();
        let mut with_empty_layers = std::iter::from_fn(|| own.with_empty_layers.pop());
        own.running =
            due.or_else(|| with_empty_layers.find_map(|pg| Some(Running { pg, term: term_of(pg)?, has_trees: false })));
        let Some(Running { pg, term, has_trees }) = own.running else { return false };
        if has_trees {
            own.latest = pg;
            self.layers.folding.pass_begins(pg, term, self.fences.through);
        }
        let trees = if has_trees { self.layers.trees.clone() } else { Arc::default() };
        let event = ReplicaEvent::Tidy { pass: self.layers.passes.number, trees };
        self.work.push_back(Work::Replica { pg, device, event });
        true
    }

    /// A group has had its pass.
    pub(crate) fn tidied(&mut self, pg: PgId, device: DeviceId, pass: u64, is_complete: bool) {
        let passes = &mut self.layers.passes;
        if !is_complete {
            let soon = self.now.plus_ms(TIDY_AGAIN_MS);
            passes.again = Some(passes.again.map_or(soon, |again| again.min(soon)));
        }
        let Some(ended) = passes.devices.get_mut(&device).and_then(|own| own.running.take_if(|own| own.pg == pg))
        else {
            return;
        };
        if ended.has_trees {
            passes.passed.insert(pg, (ended.term, pass));
            self.layers.folding.pass_ends(pg, ended.term, is_complete);
        }
        self.tidy_next(device);
    }

    /// Groups hold equal parts of each volume. So each group that waits has about as much to merge as the running one.
    pub(crate) fn backlog(&self) -> Backlog {
        let mut backlog = Backlog::default();
        for (device, slot) in &self.devices {
            backlog.removal_layers += slot.store().map_or(0, |store| store.removal_backlog());
            let Some(running) = self.layers.passes.devices.get(device).and_then(|own| own.running) else { continue };
            let merges = self.replica(running.pg, *device).and_then(|replica| replica.merge_backlog());
            let Some(merges) = merges.filter(|merges| merges.planned > 0) else { continue };
            let others = self.groups.iter().filter(|(pg, own, _)| own == device && *pg != running.pg);
            let waiting = others.filter_map(|(pg, _, group)| self.due_term(pg, group)).count();
            backlog.merge_layers += merges.left + merges.planned * waiting as u64;
        }
        backlog
    }
}
