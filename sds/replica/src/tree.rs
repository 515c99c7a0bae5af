//! Finds the layers of a tree that are visible to the same volumes.
//!
//! Volumes of a tree build on each other's branches. So if one volume sees two layers, every volume that sees the newer one also
//! sees the older one. The two are therefore visible to the same volumes if they are visible to the same number of volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::VtreeId;
use mdm_api::model::Volume;
use sds_api::blockmap::BlockMap;
use sds_api::listing::ListedLayer;

/// The trees whose chunks may have several layers. A tree keeps its `Arc` until one of its volumes changes.
pub type Trees = BTreeMap<VtreeId, Arc<Tree>>;

/// What the volumes of a tree show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// By branch, up to which layer the volumes show it, the farthest first; with each the first volume until there.
    branches: BTreeMap<u64, Vec<(SnapSeq, usize)>>,
    /// The layer on which each branch builds.
    forks: BTreeMap<u64, SnapSeq>,
    /// Layers that volumes write to.
    heads: BTreeSet<SnapSeq>,
    /// The branches that are being emptied, each with the layer that takes its data.
    bases: BTreeMap<u64, SnapSeq>,
}

/// Consecutive ancestors that no volume tells from each other or from the next older one. Once their data is in that one, the volumes
/// need not list them any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fold {
    /// The layer that takes the data.
    pub base: SnapSeq,
    /// Of each branch the newest layer that volumes show, the newest branch first. Not empty.
    pub ancestors: Vec<SnapSeq>,
}

/// Some volumes of a tree, told from others that show a layer by how many they are, and which is the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShownBy {
    count: usize,
    first: usize,
}

impl Tree {
    /// The tree of these volumes.
    pub fn of<'a>(volumes: impl IntoIterator<Item = &'a Volume>) -> Self {
        let mut tree = Self::default();
        for (number, volume) in volumes.into_iter().enumerate() {
            tree.heads.insert(volume.snap_seq);
            tree.forks.extend(volume.newest_layers().map(SnapSeq::branch).zip(volume.ancestors.iter().copied()));
            for layer in volume.newest_layers() {
                tree.branches.entry(layer.branch()).or_default().push((layer, number));
            }
        }
        for shown in tree.branches.values_mut() {
            shown.sort_unstable_by(|one, other| other.cmp(one));
            let mut first = usize::MAX;
            for (_, number) in shown {
                first = first.min(*number);
                *number = first;
            }
        }
        tree
    }

    /// The volumes that see the layer, if any.
    pub(crate) fn shown_by(&self, layer: SnapSeq) -> Option<ShownBy> {
        let shown = self.branches.get(&layer.branch())?;
        let count = shown.partition_point(|(until, _)| *until >= layer);
        Some(ShownBy { count, first: shown.get(count.checked_sub(1)?)?.1 })
    }

    /// For each layer of a chunk, oldest first: the blocks that newer layers hide from all volumes that see it.
    pub(crate) fn covered_blocks(&self, chunk: &[ListedLayer]) -> Vec<BlockMap> {
        // How many volumes see each layer through a newer one, and what is hidden from all of these.
        let mut above = vec![(0, BlockMap::ALL); chunk.len()];
        let mut covered = vec![BlockMap::EMPTY; chunk.len()];
        for (at, layer) in chunk.iter().enumerate().rev() {
            let Some(ShownBy { count, .. }) = self.shown_by(layer.key.snap_seq) else { continue };
            if above[at].0 == count {
                covered[at] = above[at].1;
            }
            if let Some(below) = self.next_below(layer.key.snap_seq, &chunk[..at]) {
                let (volumes, hidden) = &mut above[below];
                *volumes += count;
                *hidden = hidden.intersection(covered[at].union(layer.maps.hidden()));
            }
        }
        covered
    }

    /// The place of the newest of these older layers that a layer builds on.
    fn next_below(&self, layer: SnapSeq, older: &[ListedLayer]) -> Option<usize> {
        std::iter::successors(Some(layer), |layer| self.forks.get(&layer.branch()).copied()).find_map(|until| {
            let at = older.partition_point(|other| other.key.snap_seq <= until).checked_sub(1)?;
            until.follows(older[at].key.snap_seq).then_some(at)
        })
    }

    /// What can be folded among the ancestors of one of its volumes.
    pub fn folds(&self, volume: &Volume) -> Vec<Fold> {
        // A volume that shows more of a branch, or writes to it, still needs that branch.
        let is_closed = |ancestor: &SnapSeq| {
            let farthest = self.branches.get(&ancestor.branch()).and_then(|shown| shown.first());
            farthest.is_some_and(|(until, _)| until == ancestor) && !self.is_written(*ancestor)
        };
        let alike = volume.ancestors.chunk_by(|newer, older| self.shown_by(*newer) == self.shown_by(*older));
        let fold = |alike: &[SnapSeq]| {
            let (base, newer) = alike.split_last()?;
            let ancestors: Vec<SnapSeq> = newer.iter().rev().copied().take_while(is_closed).collect();
            (!ancestors.is_empty()).then(|| Fold { base: *base, ancestors: ancestors.into_iter().rev().collect() })
        };
        alike.filter_map(fold).collect()
    }

    /// Has tidying carry out a fold, which may be of an older map. False if its base is not part of the tree any more.
    pub fn begin_fold(&mut self, fold: &Fold) -> bool {
        let of_base = self.shown_by(fold.base);
        let is_valid = fold.ancestors.iter().filter_map(|layer| self.shown_by(*layer)).all(|by| Some(by) == of_base);
        if is_valid {
            self.bases.extend(fold.ancestors.iter().map(|layer| (layer.branch(), fold.base)));
        }
        is_valid
    }

    /// The layer that takes the data of this one, if its branch is being emptied.
    pub(crate) fn base_of(&self, layer: SnapSeq) -> Option<SnapSeq> {
        self.bases.get(&layer.branch()).copied()
    }

    pub(crate) fn has_folds(&self) -> bool {
        !self.bases.is_empty()
    }

    /// True if a volume writes to the layer.
    pub(crate) fn is_written(&self, layer: SnapSeq) -> bool {
        self.heads.contains(&layer)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sds_api::block::LayerKey;

    use super::*;

    fn volume(snap_seq: SnapSeq, ancestors: Vec<SnapSeq>) -> Volume {
        Volume { snap_seq, ancestors, ..Volume::default() }
    }

    /// Volumes as snapshots, clones, returns and removals leave them; and every layer that there ever was.
    fn grown(steps: &[(u8, usize, usize)]) -> (Vec<Volume>, BTreeSet<SnapSeq>) {
        let mut volumes = vec![volume(SnapSeq(0), vec![])];
        let mut layers = BTreeSet::from([SnapSeq(0)]);
        for (number, (kind, from, to)) in steps.iter().enumerate() {
            let (from, to) = (from % volumes.len(), to % volumes.len());
            let own = volumes[from].clone();
            let ancestors = std::iter::once(own.snap_seq).chain(own.ancestors.iter().copied()).collect();
            let copy = volume(SnapSeq::first_of(number as u64 + 1), ancestors);
            layers.insert(copy.snap_seq);
            match kind {
                0 if volumes.len() > 1 => {
                    volumes.remove(from);
                    continue;
                }
                1 if from != to => volumes[to] = copy,
                _ => volumes.push(copy),
            }
            volumes[from].snap_seq = own.snap_seq.next();
            layers.insert(own.snap_seq.next());
        }
        (volumes, layers)
    }

    proptest! {
        #[test]
        fn layers_are_told_apart_just_where_volumes_tell_them_apart(
            steps in proptest::collection::vec((0_u8..5, 0_usize..50, 0_usize..50), 0..40)
        ) {
            let (volumes, layers) = grown(&steps);
            let tree = Tree::of(&volumes);
            let by = |layer: SnapSeq| -> Vec<usize> { (0..volumes.len()).filter(|at| volumes[*at].shows(layer)).collect() };
            for one in &layers {
                prop_assert_eq!(tree.shown_by(*one).is_none(), by(*one).is_empty());
                for other in &layers {
                    prop_assert_eq!(tree.shown_by(*one) == tree.shown_by(*other), by(*one) == by(*other));
                }
            }
        }

        #[test]
        fn a_block_is_covered_just_if_no_volume_reads_it(
            steps in proptest::collection::vec((0_u8..4, 0_usize..50, 0_usize..50), 0..20),
            written in proptest::collection::vec(proptest::option::of(0_u16..16), 41),
        ) {
            let (volumes, layers) = grown(&steps);
            let chunk = Vec::from_iter(layers.into_iter().zip(written).filter_map(|(snap_seq, bits)| {
                let mut layer = ListedLayer::new(LayerKey { snap_seq, ..LayerKey::default() }, Default::default(), 4);
                layer.maps.present = bits.map(|bits| (0..4).filter(|block| bits >> block & 1 == 1).collect())?;
                Some(layer)
            }));
            for (layer, covered) in chunk.iter().zip(Tree::of(&volumes).covered_blocks(&chunk)) {
                let is_shown = volumes.iter().any(|volume| volume.shows(layer.key.snap_seq));
                for block in layer.maps.present.iter() {
                    let reads = |volume: &Volume| {
                        let has_it = |other: &&ListedLayer| other.maps.present.contains(block);
                        chunk.iter().filter(|other| volume.shows(other.key.snap_seq)).rfind(has_it) == Some(layer)
                    };
                    prop_assert_eq!(covered.contains(block), is_shown && !volumes.iter().any(reads));
                }
            }
        }

        #[test]
        fn a_fold_moves_only_layers_that_the_same_volumes_show_as_its_base_and_skips_none(
            steps in proptest::collection::vec((0_u8..3, 0_usize..50, 0_usize..50), 0..60)
        ) {
            let (volumes, layers) = grown(&steps);
            let tree = Tree::of(&volumes);
            for (volume, fold) in volumes.iter().flat_map(|volume| tree.folds(volume).into_iter().map(move |fold| (volume, fold))) {
                let is_folded = |layer: SnapSeq| fold.ancestors.iter().any(|ancestor| ancestor.branch() == layer.branch());
                for layer in layers.iter().copied().filter(|layer| tree.shown_by(*layer).is_some()) {
                    let is_between = volume.shows(layer) && fold.base < layer && layer <= fold.ancestors[0];
                    prop_assert_eq!(is_folded(layer), is_between);
                    prop_assert!(!is_between || tree.shown_by(layer) == tree.shown_by(fold.base) && !tree.is_written(layer));
                }
            }
        }
    }

    #[test]
    fn ten_thousand_snapshots_are_no_more_to_look_at_than_their_number() {
        let snapshot = |number: u64| volume(SnapSeq::first_of(number + 1), vec![SnapSeq(number)]);
        let volumes: Vec<Volume> = (0..10_000).map(snapshot).chain([volume(SnapSeq(10_000), vec![])]).collect();
        let tree = Tree::of(&volumes);
        let known: BTreeSet<ShownBy> = (0..=10_000).filter_map(|layer| tree.shown_by(SnapSeq(layer))).collect();
        assert_eq!(known.len(), 10_001);
    }
}
