//! The trees that stay mirrored: those with a volume that is excluded from erasure coding.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mdm_api::ids::{VolumeId, VtreeId};
use mdm_api::model::Volume;

#[derive(Default)]
pub(super) struct MirroredTrees {
    volumes: BTreeMap<VolumeId, VtreeId>,
    /// Each with the number of its volumes among those.
    trees: BTreeMap<VtreeId, usize>,
    /// How often a tree has come or gone.
    changes: u64,
}

impl MirroredTrees {
    /// This volume may have changed in the map, or is gone.
    pub(super) fn follow(&mut self, id: VolumeId, volume: Option<&Volume>) {
        let now = volume.filter(|volume| volume.extra.stays_mirrored).map(|volume| volume.vtree);
        let before = match now {
            Some(tree) => self.volumes.insert(id, tree),
            None => self.volumes.remove(&id),
        };
        if let Some(tree) = now {
            let count = self.trees.entry(tree).or_default();
            self.changes += u64::from(*count == 0);
            *count += 1;
        }
        if let Some(Entry::Occupied(mut count)) = before.map(|tree| self.trees.entry(tree)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
                self.changes += 1;
            }
        }
    }

    pub(super) fn contains(&self, vtree: VtreeId) -> bool {
        self.trees.contains_key(&vtree)
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_stays_mirrored_while_any_of_its_volumes_says_so() {
        let mut mirrored = MirroredTrees::default();
        let mut follow = |id: u64, now: Option<(u64, bool)>| {
            let volume = now.map(|(tree, stays_mirrored)| {
                let mut volume = Volume { vtree: VtreeId(tree), ..Volume::default() };
                volume.extra.stays_mirrored = stays_mirrored;
                volume
            });
            mirrored.follow(VolumeId(id), volume.as_ref());
            (Vec::from_iter(mirrored.trees.keys().map(|tree| tree.0)), mirrored.changes)
        };
        assert_eq!(follow(1, Some((7, true))), (vec![7], 1));
        assert_eq!(follow(1, Some((7, true))), (vec![7], 1));
        assert_eq!(follow(2, Some((7, true))), (vec![7], 1));
        assert_eq!(follow(1, Some((8, true))), (vec![7, 8], 2));
        assert_eq!(follow(2, None), (vec![8], 3));
        assert_eq!(follow(1, Some((8, false))), (vec![], 4));
    }
}
