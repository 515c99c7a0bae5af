//! Decides from the families of a group what a pass drops, and which layers it looks at. So its cost follows the
//! change.
//!
//! Families that the same volumes show form a *class*. A class consists of *parts*: the families of one part were a
//! class in the last pass, and have nothing left to merge with each other. Each chunk with something to merge has
//! layers in two parts, so the largest part need not be listed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use mdm_api::epoch::{Nanos, Seq, SnapSeq};
use mdm_api::ids::VtreeId;
use sds_api::block::{ChunkId, LayerKey, LayerSet};
use sds_api::listing::{FamilyKey, ListedFamily, ListedLayer};

use crate::action::MergeBacklog;
use crate::limits::{SMALL_LAYER_BLOCKS, TIDY_TREE_AGAIN_MS};
use crate::tree::{ShownBy, Tree, Trees};

/// Unchanged trees that are passed between two pages.
const TREES_AT_ONCE: usize = 64;

/// The last complete pass over a tree.
#[derive(Debug)]
pub(crate) struct LastPass {
    tree: Arc<Tree>,
    began: Nanos,
    /// It saw all entries up to here.
    committed: Seq,
}

pub(crate) type History = BTreeMap<VtreeId, LastPass>;

/// Layers of one chunk that become one, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) layers: VecDeque<LayerKey>,
    /// A volume writes to the last one.
    pub(super) is_head: bool,
    /// All go into the first one.
    pub(super) is_fold: bool,
    /// Only small layers have to move.
    pub(super) is_small: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Unchanged(ShownBy),
    Changed(SnapSeq),
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    trees: Arc<Trees>,
    began: Nanos,
    /// The log when the pass began.
    committed: Seq,
    last: Seq,
    /// Of the tree that is being listed.
    classes: BTreeMap<ShownBy, BTreeMap<Part, Vec<ListedFamily>>>,
    pub(super) drops: VecDeque<LayerSet>,
    /// Families whose chunks are still to be listed.
    families: VecDeque<FamilyKey>,
    pub(super) backlog: MergeBacklog,
    planned_trees: BTreeSet<VtreeId>,
    /// Trees in which something could not be done now.
    pub(super) put_off: BTreeSet<VtreeId>,
}

pub(super) fn first_layer((vtree, snap_seq): FamilyKey) -> LayerKey {
    LayerKey { chunk: ChunkId { vtree, index: 0 }, snap_seq }
}

impl Plan {
    pub(super) fn new(trees: Arc<Trees>, began: Nanos, committed: Seq, last: Seq) -> Self {
        Self { trees, began, committed, last, ..Self::default() }
    }

    /// An unchanged tree is due again after a while: writes make merges worthwhile.
    fn is_due(&self, vtree: VtreeId, tree: &Arc<Tree>, history: &History) -> bool {
        let is_recent = |last: &LastPass| self.began.ms_since(last.began) < TIDY_TREE_AGAIN_MS;
        !history.get(&vtree).is_some_and(|last| Arc::ptr_eq(&last.tree, tree) && is_recent(last))
    }

    /// Takes a page. Returns where the next one should begin.
    pub(super) fn take_families(
        &mut self,
        families: &[ListedFamily],
        next: Option<FamilyKey>,
        history: &History,
        is_thick: impl Fn(FamilyKey) -> bool,
    ) -> Option<FamilyKey> {
        let trees = self.trees.clone();
        for family in families {
            let vtree = family.key.0;
            let Some(tree) = trees.get(&vtree).filter(|tree| self.is_due(vtree, tree, history)) else { break };
            if self.planned_trees.insert(vtree) {
                self.end_tree();
            }
            // The merges into a thick volume's layer follow other rules than the last pass may have had.
            self.take_family(*family, tree, history.get(&vtree).filter(|_| !is_thick(family.key)));
        }
        let next = next.and_then(|next| {
            let mut later = trees.range(next.0..).enumerate();
            let found = later.find(|(passed, (id, tree))| *passed == TREES_AT_ONCE || self.is_due(**id, tree, history));
            found.map(|(_, (vtree, _))| next.max((*vtree, SnapSeq(0))))
        });
        if next.is_none() {
            self.end_tree();
        }
        next
    }

    fn take_family(&mut self, family: ListedFamily, tree: &Tree, last: Option<&LastPass>) {
        let (vtree, snap_seq) = family.key;
        match tree.shown_by(snap_seq) {
            // It may belong to a volume that is newer than the map of this pass.
            None if family.created > self.last => {}
            None => self.drops.push_back(LayerSet::Snapshot(vtree, snap_seq)),
            Some(_) if tree.base_of(snap_seq).is_some() => self.list(family),
            Some(class) => {
                let is_unchanged = |last: &&LastPass| {
                    family.written <= last.committed && last.tree.is_written(snap_seq) == tree.is_written(snap_seq)
                };
                let old_class = last.filter(is_unchanged).and_then(|last| last.tree.shown_by(snap_seq));
                let part = old_class.map_or(Part::Changed(snap_seq), Part::Unchanged);
                self.classes.entry(class).or_default().entry(part).or_default().push(family);
            }
        }
    }

    fn end_tree(&mut self) {
        for class in std::mem::take(&mut self.classes).into_values() {
            let mut parts = Vec::from_iter(class.into_values());
            parts.sort_by_cached_key(|part| part.iter().map(|family| family.layers).sum::<u64>());
            parts.pop();
            parts.into_iter().flatten().for_each(|family| self.list(family));
        }
    }

    fn list(&mut self, family: ListedFamily) {
        self.families.push_back(family.key);
        self.backlog.planned += family.layers;
        self.backlog.left += family.layers;
    }

    pub(super) fn next_family(&mut self) -> Option<LayerKey> {
        if self.families.is_empty() {
            self.backlog.left = 0;
        }
        self.families.pop_front().map(first_layer)
    }

    /// The merges in a page of the chunks of one family.
    pub(super) fn take_chunks(&mut self, family: SnapSeq, layers: &[ListedLayer]) -> Vec<Step> {
        let mut steps = Vec::new();
        for chunk in layers.chunk_by(|one, other| one.key.chunk == other.key.chunk) {
            self.backlog.left = self.backlog.left.saturating_sub(1);
            steps.extend(self.trees.get(&chunk[0].key.chunk.vtree).and_then(|tree| step(tree, family, chunk)));
        }
        steps
    }

    /// Remembers the trees that are tidy now. True if nothing was put off.
    pub(super) fn finish(&self, history: &mut History) -> bool {
        // A pass without trees looks only for empty layers.
        history.retain(|vtree, _| self.trees.is_empty() || self.trees.contains_key(vtree));
        for vtree in &self.planned_trees {
            let tree = self.trees[vtree].clone();
            if tree.has_folds() || self.put_off.contains(vtree) {
                history.remove(vtree);
            } else {
                history.insert(*vtree, LastPass { tree, began: self.began, committed: self.committed });
            }
        }
        self.put_off.is_empty()
    }
}

/// The merge in which a family takes part, among the layers of one chunk.
fn step(tree: &Tree, family: SnapSeq, chunk: &[ListedLayer]) -> Option<Step> {
    let shown = || chunk.iter().map(|layer| layer.key).filter(|key| tree.shown_by(key.snap_seq).is_some());
    let base = tree.base_of(family);
    let layers: VecDeque<LayerKey> = if let Some(snap_seq) = base {
        let folded = shown().filter(|key| tree.base_of(key.snap_seq) == base);
        std::iter::once(LayerKey { snap_seq, ..chunk[0].key }).chain(folded).collect()
    } else if shown().any(|key| tree.base_of(key.snap_seq).is_some()) {
        // It waits for the next pass: it must not skip the layers of a fold that is put off.
        return None;
    } else {
        shown().filter(|key| tree.shown_by(key.snap_seq) == tree.shown_by(family)).collect()
    };
    let is_head = base.is_none() && tree.is_written(layers.back()?.snap_seq);
    let large = chunk.iter().filter(|layer| layer.blocks > SMALL_LAYER_BLOCKS && layers.contains(&layer.key));
    let is_small = !is_head && base.is_none() && large.count() <= 1;
    (layers.len() > 1).then_some(Step { layers, is_head, is_small, is_fold: base.is_some() })
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::Version;
    use mdm_api::model::Volume;

    use super::*;

    const TREE: VtreeId = VtreeId(1);

    /// A volume that writes to layer 3, with snapshots of these layers.
    fn trees(snapshots: &[u64]) -> Arc<Trees> {
        let snapshot = |layer: &u64| Volume {
            snap_seq: SnapSeq::first_of(4 + layer),
            ancestors: vec![SnapSeq(*layer)],
            ..Volume::default()
        };
        let volume = Volume { snap_seq: SnapSeq(3), ..Volume::default() };
        let volumes = Vec::from_iter(snapshots.iter().map(snapshot).chain([volume]));
        Arc::new([(TREE, Arc::new(Tree::of(&volumes)))].into())
    }

    fn family(snap_seq: SnapSeq, layers: u64) -> ListedFamily {
        ListedFamily::new((TREE, snap_seq), layers, Seq(1), Seq(1))
    }

    fn plan(trees: Arc<Trees>, families: &[ListedFamily], history: &mut History) -> Plan {
        let mut plan = Plan::new(trees, Nanos(0), Seq(10), Seq(10));
        assert_eq!(plan.take_families(families, None, history, |_| false), None);
        assert!(plan.finish(history));
        plan
    }

    fn listed(plan: &Plan) -> Vec<u64> {
        plan.families.iter().map(|(_, snap_seq)| snap_seq.0).collect()
    }

    #[test]
    fn only_what_no_volume_tells_apart_is_merged_and_only_what_none_shows_is_dropped() {
        let gone = SnapSeq::first_of(4);
        let families = [SnapSeq(0), SnapSeq(1), SnapSeq(2), SnapSeq(3), gone].map(|seq| family(seq, 1));
        let mut plan = plan(trees(&[1]), &families, &mut History::new());
        assert_eq!(plan.drops, [LayerSet::Snapshot(TREE, gone)]);
        let chunk = families.map(|family| ListedLayer::new(first_layer(family.key), Version::default(), 1));
        let merge = |at: usize, is_head: bool| Step {
            layers: [chunk[at].key, chunk[at + 1].key].into(),
            is_head,
            is_small: !is_head,
            is_fold: false,
        };
        assert_eq!(listed(&plan), [2, 0]);
        assert_eq!(plan.take_chunks(SnapSeq(0), &chunk), [merge(0, false)]);
        assert_eq!(plan.take_chunks(SnapSeq(2), &chunk), [merge(2, true)]);
        assert_eq!(plan.take_chunks(SnapSeq(0), &[chunk[0], chunk[2], chunk[4]]), []);
    }

    #[test]
    fn a_family_that_began_during_the_pass_is_not_dropped() {
        let newer = ListedFamily::new((TREE, SnapSeq(4)), 1, Seq(11), Seq(11));
        assert_eq!(plan(trees(&[]), &[newer], &mut History::new()).drops, []);
    }

    #[test]
    fn a_pass_lists_only_what_has_changed_since_the_last_one() {
        let mut history = History::new();
        let mut families = [(0, 9000), (1, 50), (2, 40), (3, 30)].map(|(seq, layers)| family(SnapSeq(seq), layers));
        assert_eq!(listed(&plan(trees(&[0, 1, 2]), &families, &mut history)), [0; 0]);
        assert_eq!(listed(&plan(trees(&[1, 2]), &families, &mut history)), [1]);
        assert_eq!(listed(&plan(trees(&[2]), &families, &mut history)), [2]);
        assert_eq!(listed(&plan(trees(&[]), &families, &mut history)), [3]);
        assert_eq!(listed(&plan(trees(&[]), &families, &mut history)), [0; 0]);
        families[3].written = Seq(11);
        assert_eq!(listed(&plan(trees(&[]), &families, &mut history)), [3]);
    }
}
