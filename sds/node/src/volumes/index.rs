//! Finds the volumes of a tree, and those that need work, without a scan of the map. With policies, the map has many snapshots and
//! changes often.

use std::collections::BTreeSet;

use mdm_api::ids::{VolumeId, VtreeId};
use mdm_api::map::ClusterMap;
use mdm_api::model::Volume;

/// Ancestors from which on those of a volume are folded. A fold moves data, so it waits until it saves much.
const ANCESTORS_MIN: usize = 64;

#[derive(Default)]
pub(super) struct VolumeIndex {
    by_tree: BTreeSet<(VtreeId, VolumeId)>,
    /// Those that are being removed, or whose snapshot is being taken.
    changing: BTreeSet<VolumeId>,
    /// Those with enough ancestors for a fold.
    deep: BTreeSet<VolumeId>,
}

impl VolumeIndex {
    pub(super) fn insert(&mut self, volume: &Volume) {
        self.by_tree.insert((volume.vtree, volume.id));
        if volume.removing || volume.cut.is_some() {
            self.changing.insert(volume.id);
        }
        if volume.ancestors.len() >= ANCESTORS_MIN {
            self.deep.insert(volume.id);
        }
    }

    pub(super) fn remove(&mut self, vtree: VtreeId, id: VolumeId) {
        self.by_tree.remove(&(vtree, id));
        self.changing.remove(&id);
        self.deep.remove(&id);
    }

    /// In the order of their ids.
    pub(super) fn tree<'a>(&'a self, map: &'a ClusterMap, vtree: VtreeId) -> impl Iterator<Item = &'a Volume> {
        self.by_tree
            .range((vtree, VolumeId(0))..)
            .take_while(move |own| own.0 == vtree)
            .filter_map(|own| map.volume(own.1))
    }

    pub(super) fn deep<'a>(&'a self, map: &'a ClusterMap) -> impl Iterator<Item = &'a Volume> {
        self.deep.iter().filter_map(|id| map.volume(*id))
    }

    pub(super) fn changing<'a>(&'a self, map: &'a ClusterMap) -> impl Iterator<Item = &'a Volume> {
        self.changing.iter().filter_map(|id| map.volume(*id))
    }
}
