//! Volumes that share layers with their snapshots: which layers a read sees, ending writes to a layer that a volume has left
//! (I18), and scans of the groups led here for layers that can be merged.

mod backlog;
mod folding;
mod index;
mod passes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mdm_api::epoch::{Nanos, Revision, SnapSeq};
use mdm_api::ids::{DeviceId, PgId, StoragePoolId, VolumeId, VtreeId};
use mdm_api::map::{MapDelta, MapKey, MapObject};
use mdm_api::model::Volume;
use mdm_api::mutants::{self, Mutant};
use mdm_api::timing::SNAPSHOT_HELD_MS;
use sds_api::branches::Branches;
use sds_replica::{Event as ReplicaEvent, LeftLayer, Tree, Trees};

use crate::devices::Stage;
use crate::node::{Node, Work};
use folding::Folding;
use index::VolumeIndex;
use passes::Passes;

/// What is known of the volumes' layers.
#[derive(Default)]
pub(crate) struct SharedLayers {
    branches: Arc<Branches>,
    volumes: BTreeMap<VolumeId, Known>,
    index: VolumeIndex,
    /// Since when writes are refused for snapshots that are being taken, by the revision that began them.
    held_since: BTreeMap<Revision, Nanos>,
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

/// What is remembered of a volume.
#[derive(Clone, Copy)]
struct Known {
    vtree: VtreeId,
    /// To which layer it writes.
    head: SnapSeq,
    /// The layer on which its branch builds.
    fork: Option<SnapSeq>,
    /// It has to do with snapshots.
    has_layers: bool,
    is_thick: bool,
}

impl Known {
    fn of(volume: &Volume) -> Self {
        Self {
            vtree: volume.vtree,
            head: volume.snap_seq,
            fork: volume.ancestors.first().copied(),
            is_thick: volume.is_thick,
            has_layers: volume.snap_seq != SnapSeq(0) || !volume.ancestors.is_empty(),
        }
    }
}

impl Node {
    /// The volumes may have changed. Which of them have left a layer. It looks only at the trees of the changed volumes.
    pub(crate) fn follow_volumes(&mut self, delta: &MapDelta) -> Vec<LeftLayer> {
        self.layers.passes.is_over = false; // groups may be led here that were led elsewhere
        let is_new = self.layers.volumes.is_empty();
        let changed: BTreeSet<VolumeId> = if delta.from == Revision(0) {
            self.map.volumes().map(|volume| volume.id).chain(self.layers.volumes.keys().copied()).collect()
        } else {
            let keys = delta.changed.iter().map(MapObject::key).chain(delta.removed.iter().copied());
            keys.filter_map(|key| if let MapKey::Volume(id) = key { Some(id) } else { None }).collect()
        };
        self.follow_thick_volumes(&changed);
        let (mut left, mut has_lost, mut has_layers, mut is_held) = (Vec::new(), is_new, is_new, false);
        let mut trees = BTreeSet::new();
        for id in changed {
            self.coding.mirrored.follow(id, self.map.volume(id));
            let before = self.layers.volumes.remove(&id);
            if let Some(before) = before {
                self.layers.index.remove(before.vtree, id);
                trees.insert(before.vtree);
            }
            has_layers |= before.is_some_and(|before| before.has_layers);
            let Some(volume) = self.map.volume(id) else {
                has_lost = true;
                if let Some(Known { vtree, fork: Some(fork), .. }) = before {
                    self.note_due_merges((vtree, fork));
                }
                continue;
            };
            let now = Known::of(volume);
            self.layers.index.insert(volume);
            trees.insert(now.vtree);
            has_layers |= now.has_layers;
            is_held |= volume.cut.is_some();
            let is_moved = |before: &Known| before.vtree != now.vtree;
            has_lost |= before.as_ref().is_some_and(is_moved);
            // The older layers of a thick volume are merged into its newest one.
            has_lost |= now.is_thick && now.has_layers && before.is_some_and(|before| !before.is_thick);
            // Of one that was moved nothing is under way.
            if let Some(before) = before.filter(|before| before.head != now.head && !is_moved(before)) {
                has_lost |= !volume.shows(before.head);
                left.push(LeftLayer { vtree: volume.vtree, left: before.head, next: now.head });
            }
            self.layers.volumes.insert(id, now);
        }
        if is_held || !self.layers.held_since.is_empty() {
            self.note_held();
        }
        if has_layers || trees.iter().any(|vtree| self.layers.trees.contains_key(vtree)) {
            self.note_trees(trees);
        }
        self.layers.passes.number += u64::from(has_lost);
        left
    }

    fn note_held(&mut self) {
        let under_way: BTreeSet<Revision> =
            self.layers.index.changing(&self.map).filter_map(|volume| volume.cut).collect();
        self.layers.held_since.retain(|taken, _| under_way.contains(taken));
        for taken in under_way {
            self.layers.held_since.entry(taken).or_insert(self.now);
        }
    }

    /// Builds these trees anew, and those whose folds may have changed.
    fn note_trees(&mut self, mut changed: BTreeSet<VtreeId>) {
        let layers = &mut self.layers;
        changed.extend(std::mem::replace(&mut layers.folded, layers.folding.trees()));
        changed.extend(&layers.folded);
        let (mut branches, mut has_new_branches) = (Branches::clone(&layers.branches), false);
        let trees = Arc::make_mut(&mut layers.trees);
        for vtree in changed {
            let volumes = Vec::from_iter(layers.index.tree(&self.map, vtree));
            has_new_branches |= branches.set_tree(vtree, volumes.iter().copied());
            layers.pools.values_mut().for_each(|own| _ = own.remove(&vtree));
            if volumes.iter().any(|volume| !volume.removing && Known::of(volume).has_layers) {
                volumes.iter().for_each(|volume| _ = layers.pools.entry(volume.pool).or_default().insert(vtree));
                layers.changed_at.insert(vtree, self.now);
                trees.insert(vtree, Arc::new(Tree::of(volumes)));
            } else {
                layers.changed_at.remove(&vtree);
                trees.remove(&vtree);
            }
        }
        layers.pools.retain(|_, own| !own.is_empty());
        layers.folding.follow(trees);
        if has_new_branches {
            layers.branches = Arc::new(branches);
            for slot in self.devices.values_mut() {
                if let Stage::Open(open) = &mut slot.stage {
                    open.store.follow_branches(layers.branches.clone());
                }
            }
        }
    }

    /// The volumes of the trees that are being removed as a whole.
    pub(crate) fn dying_volumes(&self) -> impl Iterator<Item = &Volume> {
        let removing = || self.layers.index.changing(&self.map).filter(|volume| volume.removing);
        let mut dead = BTreeSet::from_iter(removing().map(|volume| volume.vtree));
        dead.retain(|vtree| self.layers.index.tree(&self.map, *vtree).all(|volume| volume.removing));
        removing().filter(move |volume| dead.contains(&volume.vtree))
    }

    pub(crate) fn has_volume(&self, vtree: VtreeId) -> bool {
        self.layers.index.tree(&self.map, vtree).next().is_some()
    }

    pub(crate) fn newest_volume(&self) -> VolumeId {
        self.layers.volumes.keys().next_back().copied().unwrap_or_default()
    }

    /// True while snapshots are being taken, as far as this server knows.
    pub(crate) fn is_any_held(&self) -> bool {
        !self.layers.held_since.is_empty()
    }

    /// True if layers of the volume may have been merged or dropped under a map that came after that time.
    pub(crate) fn has_tree_changed(&self, volume: VolumeId, since: Nanos) -> bool {
        let Some(volume) = self.map.volume(volume).filter(|volume| !volume.removing) else { return true };
        self.layers.changed_at.get(&volume.vtree).is_some_and(|at| *at >= since && since < self.now)
    }

    /// True if a volume with that `cut` takes no writes for the moment: snapshots are being taken, and not every primary knows (I18).
    pub(crate) fn is_held(&self, cut: Option<Revision>) -> bool {
        let since = cut.and_then(|taken| self.layers.held_since.get(&taken));
        since.is_some_and(|since| self.now.ms_since(*since) < SNAPSHOT_HELD_MS)
            && !mutants::is_on(Mutant::SnapshotWithoutHold)
    }

    /// The branches by which a store that has just been opened reads.
    pub(crate) fn branches(&self) -> Arc<Branches> {
        self.layers.branches.clone()
    }

    /// Tells the groups led here to order nothing more in layers that volumes have left.
    pub(crate) fn fence_layers(&mut self, left: Vec<LeftLayer>) {
        let leading: BTreeSet<(PgId, DeviceId)> = self.leading().collect();
        if left.is_empty() || leading.is_empty() {
            return;
        }
        let left: Arc<[LeftLayer]> = left.into();
        let fence = self.fences.wait_for(&leading);
        for (pg, device) in leading {
            let event = ReplicaEvent::Snapshot { fence, left: left.clone() };
            self.work.push_back(Work::Replica { pg, device, event });
        }
    }
}
