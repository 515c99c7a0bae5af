//! Which layers of a chunk are visible from a given layer.
//!
//! Volumes of one tree share layers. A volume writes to the newest layer of its *branch*. It sees that layer, the older layers of
//! the branch, and the layers of each ancestor branch up to the fork. So the visible layers form a chain, ordered by number,
//! which is the same from whichever layer it is entered.

use std::collections::BTreeMap;
use std::sync::Arc;

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::VtreeId;
use mdm_api::model::Volume;

use crate::block::LayerKey;

/// Where the branches of all trees began. A branch that is not here stands on nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Branches(BTreeMap<VtreeId, Arc<TreeBranches>>);

/// The ancestors of each branch of one tree.
type TreeBranches = BTreeMap<u64, Box<[SnapSeq]>>;

impl Branches {
    /// As the volumes say.
    pub fn of<'a>(volumes: impl Iterator<Item = &'a Volume>) -> Self {
        let mut branches: BTreeMap<VtreeId, Arc<TreeBranches>> = BTreeMap::new();
        for volume in volumes {
            let mut head = volume.snap_seq;
            for (at, ancestor) in volume.ancestors.iter().enumerate() {
                let tree = Arc::make_mut(branches.entry(volume.vtree).or_default());
                tree.entry(head.branch()).or_insert_with(|| Box::from(&volume.ancestors[at..]));
                head = *ancestor;
            }
        }
        Self(branches)
    }

    /// Builds one tree anew from all its volumes. The other trees stay shared with clones. True if something has changed.
    pub fn set_tree<'a>(&mut self, vtree: VtreeId, volumes: impl Iterator<Item = &'a Volume>) -> bool {
        let new = Self::of(volumes).0.remove(&vtree);
        let old = match new.clone() {
            Some(tree) => self.0.insert(vtree, tree),
            None => self.0.remove(&vtree),
        };
        old != new
    }

    /// The newest layer that this one can see in each older branch.
    pub fn ancestors(&self, (vtree, layer): (VtreeId, SnapSeq)) -> &[SnapSeq] {
        self.0.get(&vtree).and_then(|tree| tree.get(&layer.branch())).map_or(&[], |ancestors| ancestors)
    }

    /// Says of layers of a chunk whether they can be seen from this one.
    pub fn seen_from(&self, from: LayerKey) -> impl Fn(SnapSeq) -> bool {
        let ancestors = self.ancestors((from.chunk.vtree, from.snap_seq));
        move |layer| from.snap_seq.follows(layer) || ancestors.iter().any(|ancestor| ancestor.follows(layer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::ChunkId;

    fn volume(snap_seq: SnapSeq, ancestors: Vec<SnapSeq>) -> Volume {
        Volume { vtree: VtreeId(7), snap_seq, ancestors, ..Volume::default() }
    }

    #[test]
    fn setting_one_tree_gives_the_same_as_building_all() {
        let snapshot = volume(SnapSeq::first_of(5), vec![SnapSeq(0)]);
        let other = Volume { vtree: VtreeId(8), ..snapshot.clone() };
        let mut branches = Branches::of([&other].into_iter());
        assert!(branches.set_tree(VtreeId(7), [&snapshot].into_iter()));
        assert_eq!(branches, Branches::of([&snapshot, &other].into_iter()));
        assert!(!branches.set_tree(VtreeId(7), [&snapshot].into_iter()));
        assert!(branches.set_tree(VtreeId(7), [].into_iter()));
        assert_eq!(branches, Branches::of([&other].into_iter()));
    }

    #[test]
    fn a_copy_shows_what_there_was_when_it_was_taken_and_nothing_later() {
        let first = SnapSeq::first_of(5);
        let second = SnapSeq::first_of(9);
        // The volume went on twice; a copy was taken after the first time, and a copy of that.
        let volumes = [volume(SnapSeq(2), vec![]), volume(first.next(), vec![SnapSeq(1)])];
        let copy = volume(second, vec![first, SnapSeq(1)]);
        let branches = Branches::of(volumes.iter().chain([&copy]));
        let all = [SnapSeq(0), SnapSeq(1), SnapSeq(2), first, first.next(), second];
        let seen = |from: SnapSeq| -> Vec<SnapSeq> {
            let from = LayerKey { chunk: ChunkId { vtree: VtreeId(7), index: 3 }, snap_seq: from };
            {
                let is_seen = branches.seen_from(from);
                all.into_iter().filter(|layer| is_seen(*layer)).collect()
            }
        };
        assert_eq!(seen(SnapSeq(2)), all[..3]);
        assert_eq!(seen(first.next()), [SnapSeq(0), SnapSeq(1), first, first.next()]);
        assert_eq!(seen(second), [SnapSeq(0), SnapSeq(1), first, second]);
        assert_eq!(seen(first), [SnapSeq(0), SnapSeq(1), first], "also from where nobody writes any more");
    }
}
