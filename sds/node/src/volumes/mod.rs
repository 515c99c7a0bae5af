//! What this server derives from the volumes of the map: which layers a read sees, which writes wait for a snapshot (I18), what thick
//! volumes reserve, and which trees stay mirrored.

mod index;
mod mirrored;
mod thick;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mdm_api::epoch::{Nanos, Revision, SnapSeq};
use mdm_api::ids::{VolumeId, VtreeId};
use mdm_api::map::{ClusterMap, MapDelta, MapKey, MapObject};
use mdm_api::model::Volume;
use mdm_api::mutants::{self, Mutant};
use mdm_api::timing::SNAPSHOT_HELD_MS;
use sds_api::branches::Branches;
use sds_api::listing::FamilyKey;
use sds_replica::LeftLayer;

use self::index::VolumeIndex;
use self::mirrored::MirroredTrees;
use self::thick::ThickVolumes;
use crate::process::Process;

#[derive(Default)]
pub(crate) struct Volumes {
    branches: Arc<Branches>,
    volumes: BTreeMap<VolumeId, Known>,
    index: VolumeIndex,
    /// Since when writes are refused for snapshots that are being taken, by the revision that began them.
    held_since: BTreeMap<Revision, Nanos>,
    thick: ThickVolumes,
    mirrored: MirroredTrees,
}

/// What a delta has changed.
pub(crate) struct VolumeChanges {
    /// The layers that volumes do not write to any more.
    pub(crate) left: Vec<LeftLayer>,
    /// The trees of the changed volumes.
    pub(crate) trees: BTreeSet<VtreeId>,
    /// A snapshot or clone is gone that has kept each of these families apart from the next one.
    pub(crate) forks: Vec<FamilyKey>,
    /// `None` unless they have changed.
    pub(crate) branches: Option<Arc<Branches>>,
    /// One of the changed volumes has to do with snapshots.
    pub(crate) has_layers: bool,
    /// There may be layers to merge or to drop.
    pub(crate) has_lost: bool,
    pub(crate) has_new_reservations: bool,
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
            has_layers: has_layers(volume),
        }
    }
}

/// True if the volume has to do with snapshots.
pub(crate) fn has_layers(volume: &Volume) -> bool {
    volume.snap_seq != SnapSeq(0) || !volume.ancestors.is_empty()
}

impl Volumes {
    /// The volumes may have changed. It looks only at the trees of the changed volumes.
    pub(crate) fn follow(&mut self, process: &Process, delta: &MapDelta) -> VolumeChanges {
        let map = process.map();
        let is_new = self.volumes.is_empty();
        let changed: BTreeSet<VolumeId> = if delta.from == Revision(0) {
            map.volumes().map(|volume| volume.id).chain(self.volumes.keys().copied()).collect()
        } else {
            let keys = delta.changed.iter().map(MapObject::key).chain(delta.removed.iter().copied());
            keys.filter_map(|key| if let MapKey::Volume(id) = key { Some(id) } else { None }).collect()
        };
        let has_new_reservations = self.thick.follow_all(map, &changed);
        let (mut left, mut has_lost, mut has_layers, mut is_held) = (Vec::new(), is_new, is_new, false);
        let (mut trees, mut forks) = (BTreeSet::new(), Vec::new());
        for id in changed {
            self.mirrored.follow(id, map.volume(id));
            let before = self.volumes.remove(&id);
            if let Some(before) = before {
                self.index.remove(before.vtree, id);
                trees.insert(before.vtree);
            }
            has_layers |= before.is_some_and(|before| before.has_layers);
            let Some(volume) = map.volume(id) else {
                has_lost = true;
                if let Some(Known { vtree, fork: Some(fork), .. }) = before {
                    forks.push((vtree, fork));
                }
                continue;
            };
            let now = Known::of(volume);
            self.index.insert(volume);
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
            self.volumes.insert(id, now);
        }
        if is_held || !self.held_since.is_empty() {
            self.note_held(process);
        }
        let branches = if has_layers { self.renew_branches(map, &trees) } else { None };
        VolumeChanges { left, trees, forks, branches, has_layers, has_lost, has_new_reservations }
    }

    /// Returns them if they have changed.
    fn renew_branches(&mut self, map: &ClusterMap, trees: &BTreeSet<VtreeId>) -> Option<Arc<Branches>> {
        let mut branches = Branches::clone(&self.branches);
        let changed = trees.iter().filter(|vtree| branches.set_tree(**vtree, self.index.tree(map, **vtree))).count();
        (changed > 0).then(|| {
            self.branches = Arc::new(branches);
            self.branches.clone()
        })
    }

    fn note_held(&mut self, process: &Process) {
        let under_way: BTreeSet<Revision> =
            self.index.changing(process.map()).filter_map(|volume| volume.cut).collect();
        self.held_since.retain(|taken, _| under_way.contains(taken));
        for taken in under_way {
            self.held_since.entry(taken).or_insert(process.now());
        }
    }

    /// The volumes of the trees that are being removed as a whole.
    pub(crate) fn dying<'a>(&'a self, map: &'a ClusterMap) -> impl Iterator<Item = &'a Volume> {
        let removing = || self.index.changing(map).filter(|volume| volume.removing);
        let mut dead = BTreeSet::from_iter(removing().map(|volume| volume.vtree));
        dead.retain(|vtree| self.index.tree(map, *vtree).all(|volume| volume.removing));
        removing().filter(move |volume| dead.contains(&volume.vtree))
    }

    pub(crate) fn newest(&self) -> VolumeId {
        self.volumes.keys().next_back().copied().unwrap_or_default()
    }

    /// True while snapshots are being taken, as far as this server knows.
    pub(crate) fn is_any_held(&self) -> bool {
        !self.held_since.is_empty()
    }

    /// True if a volume with that `cut` takes no writes for the moment: snapshots are being taken, and not every primary knows (I18).
    pub(crate) fn is_held(&self, now: Nanos, cut: Option<Revision>) -> bool {
        let since = cut.and_then(|taken| self.held_since.get(&taken));
        since.is_some_and(|since| now.ms_since(*since) < SNAPSHOT_HELD_MS)
            && !mutants::is_on(Mutant::SnapshotWithoutHold)
    }

    /// The volumes of a tree, in the order of their ids.
    pub(crate) fn of_tree<'a>(&'a self, map: &'a ClusterMap, vtree: VtreeId) -> impl Iterator<Item = &'a Volume> {
        self.index.tree(map, vtree)
    }

    /// Those with enough ancestors for a fold.
    pub(crate) fn deep<'a>(&'a self, map: &'a ClusterMap) -> impl Iterator<Item = &'a Volume> {
        self.index.deep(map)
    }

    pub(crate) fn thick(&self) -> &ThickVolumes {
        &self.thick
    }

    /// True if a volume of the tree is excluded from erasure coding.
    pub(crate) fn is_excluded(&self, vtree: VtreeId) -> bool {
        self.mirrored.contains(vtree)
    }

    /// How often a tree was excluded from erasure coding, or included again.
    pub(crate) fn exclusion_changes(&self) -> u64 {
        self.mirrored.changes()
    }
}
