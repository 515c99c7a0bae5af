//! Has the groups that are led here merge and drop the layers that volumes no longer tell apart.

mod backlog;
mod due_merges;
mod folds;
mod passes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mdm_api::control::EmptiedBranches;
use mdm_api::epoch::{Nanos, Term};
use mdm_api::ids::{DeviceId, PgId, StoragePoolId, VolumeId, VtreeId};
use sds_replica::{Tree, Trees};

use self::due_merges::DueMerges;
use self::folds::Folding;
use crate::state::State;
use crate::volumes::{VolumeChanges, has_layers};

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
    due_merges: DueMerges,
}

#[derive(Default)]
struct Passes {
    /// Grows when there may be something to merge or to drop.
    number: u64,
    /// The pass that each group has had, and in which term.
    passed: BTreeMap<PgId, (Term, u64)>,
    devices: BTreeMap<DeviceId, DevicePasses>,
    /// All groups have had it.
    is_over: bool,
    /// When what could not be done is tried again.
    again: Option<Nanos>,
    next_empty_search: Nanos,
    /// Trees with several layers that clients have trimmed, and when they may get their next pass.
    trimmed: BTreeSet<VtreeId>,
    next_for_trims: Nanos,
    /// A write was refused for lack of space since then.
    lacks_space: bool,
}

#[derive(Default)]
pub(crate) struct Tidying {
    /// The trees whose chunks may have several layers, and where they are.
    trees: Arc<Trees>,
    pools: BTreeMap<StoragePoolId, BTreeSet<VtreeId>>,
    /// When the volumes of each last changed.
    changed_at: BTreeMap<VtreeId, Nanos>,
    /// The trees to which folds have been added.
    folded: BTreeSet<VtreeId>,
    passes: Passes,
    folding: Folding,
}

impl Tidying {
    /// The map has changed.
    pub(crate) fn follow(&mut self, state: &State, changes: &VolumeChanges) {
        self.passes.is_over = false; // groups may be led here that were led elsewhere
        for family in &changes.forks {
            for (device, store) in state.devices.stores() {
                let Some(record) = state.map().device(device) else { continue };
                self.passes.devices.entry(device).or_default().due_merges.add(store.merges_above(record.pool, *family));
            }
        }
        if changes.has_layers || changes.trees.iter().any(|vtree| self.trees.contains_key(vtree)) {
            self.note_trees(state, changes.trees.clone());
        }
        self.passes.number += u64::from(changes.has_lost);
    }

    /// Builds these trees anew, and those whose folds may have changed.
    fn note_trees(&mut self, state: &State, mut changed: BTreeSet<VtreeId>) {
        changed.extend(std::mem::replace(&mut self.folded, self.folding.trees()));
        changed.extend(&self.folded);
        let trees = Arc::make_mut(&mut self.trees);
        for vtree in changed {
            let volumes = Vec::from_iter(state.volumes.of_tree(state.map(), vtree));
            self.pools.values_mut().for_each(|own| _ = own.remove(&vtree));
            if volumes.iter().any(|volume| !volume.removing && has_layers(volume)) {
                volumes.iter().for_each(|volume| _ = self.pools.entry(volume.pool).or_default().insert(vtree));
                self.changed_at.insert(vtree, state.now());
                trees.insert(vtree, Arc::new(Tree::of(volumes)));
            } else {
                self.changed_at.remove(&vtree);
                trees.remove(&vtree);
            }
        }
        self.pools.retain(|_, own| !own.is_empty());
        self.folding.follow(trees);
    }

    /// True if layers of the volume may have been merged or dropped under a map that came after that time.
    pub(crate) fn has_tree_changed(&self, state: &State, volume: VolumeId, since: Nanos) -> bool {
        let Some(volume) = state.map().volume(volume).filter(|volume| !volume.removing) else { return true };
        self.changed_at.get(&volume.vtree).is_some_and(|at| *at >= since && since < state.now())
    }

    /// Branches that have no visible layers in the groups that are led here.
    pub(crate) fn emptied(&self, state: &State) -> Vec<EmptiedBranches> {
        self.folding.emptied(state)
    }
}
