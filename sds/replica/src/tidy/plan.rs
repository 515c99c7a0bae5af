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
use sds_api::blockmap::BlockMap;
use sds_api::listing::{FamilyKey, ListedFamily, ListedLayer};

use crate::action::MergeBacklog;
use crate::limits::{MERGES_IN_A_ROW, SMALL_LAYER_BLOCKS, TIDY_TREE_AGAIN_MS};
use crate::tree::{ShownBy, Tree, Trees};

/// Unchanged trees that are passed between two pages.
const TREES_AT_ONCE: usize = 64;

/// What decides whether a merge is worth its cost. When that changes, deferred merges are looked at again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Situation {
    /// See [`crate::Background::full_at`].
    pub(super) full_at: Nanos,
    pub(super) is_healthy: bool,
    /// The primary's own device has room for merges that grow.
    pub(super) may_grow: bool,
}

/// The last complete pass over a tree.
#[derive(Debug)]
pub(crate) struct LastPass {
    tree: Arc<Tree>,
    began: Nanos,
    /// It saw all entries up to here.
    committed: Seq,
    /// Since when merges are left that were not worth their cost.
    deferred_since: Option<Nanos>,
    situation: Situation,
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
    /// The blocks that its newest layer hides, its two newest ones, and so on.
    covers: Vec<BlockMap>,
    /// The merges that were ordered so far.
    pub(super) merged: usize,
    /// The dead blocks of the first layer were just zeroed.
    pub(super) is_shrunk: bool,
}

impl Step {
    /// The blocks that the layers behind the first two hide.
    pub(super) fn covered(&self) -> BlockMap {
        self.layers.len().checked_sub(3).map_or(BlockMap::EMPTY, |at| self.covers[at])
    }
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
    situation: Situation,
    /// The log when the pass began.
    committed: Seq,
    last: Seq,
    /// Of the tree that is being listed.
    classes: BTreeMap<ShownBy, BTreeMap<Part, Vec<ListedFamily>>>,
    pub(super) drops: VecDeque<LayerSet>,
    /// Families whose chunks are still to be listed.
    families: VecDeque<FamilyKey>,
    /// The one that is being listed, and whether that has to be repeated.
    current: FamilyKey,
    pub(super) repeats_family: bool,
    pub(super) backlog: MergeBacklog,
    planned_trees: BTreeSet<VtreeId>,
    /// Trees in which something could not be done now.
    put_off: BTreeSet<VtreeId>,
    pub(super) merges_put_off: u64,
    /// Trees with merges that are not worth their cost now.
    pub(super) deferred: BTreeSet<VtreeId>,
}

pub(super) fn first_layer((vtree, snap_seq): FamilyKey) -> LayerKey {
    LayerKey { chunk: ChunkId { vtree, index: 0 }, snap_seq }
}

impl Plan {
    pub(super) fn new(trees: Arc<Trees>, began: Nanos, situation: Situation, committed: Seq, last: Seq) -> Self {
        Self { trees, began, situation, committed, last, ..Self::default() }
    }

    pub(super) fn has_trees(&self) -> bool {
        !self.trees.is_empty()
    }

    pub(super) fn tree(&self, vtree: VtreeId) -> &Tree {
        &self.trees[&vtree]
    }

    pub(super) fn put_off(&mut self, vtree: VtreeId, merges: usize) {
        self.put_off.insert(vtree);
        self.merges_put_off += merges as u64;
    }

    fn is_recent(&self, time: Nanos) -> bool {
        self.began.ms_since(time) < TIDY_TREE_AGAIN_MS && time >= self.situation.full_at
    }

    /// The pass that this one builds on. There is none when deferred merges are to be looked at again.
    fn last_pass<'a>(&self, vtree: VtreeId, history: &'a History) -> Option<&'a LastPass> {
        let last = history.get(&vtree)?;
        last.deferred_since
            .is_none_or(|since| self.is_recent(since) && last.situation == self.situation)
            .then_some(last)
    }

    /// An unchanged tree is due again after a while: writes make merges worthwhile.
    fn is_due(&self, vtree: VtreeId, tree: &Arc<Tree>, history: &History) -> bool {
        !self.last_pass(vtree, history).is_some_and(|last| Arc::ptr_eq(&last.tree, tree) && self.is_recent(last.began))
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
            self.take_family(*family, tree, self.last_pass(vtree, history).filter(|_| !is_thick(family.key)));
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
        if !std::mem::take(&mut self.repeats_family) {
            if self.families.is_empty() {
                self.backlog.left = 0;
            }
            self.current = self.families.pop_front()?;
        }
        Some(first_layer(self.current))
    }

    /// The merges in a page of the chunks of one family.
    pub(super) fn take_chunks(&mut self, family: SnapSeq, layers: &[ListedLayer]) -> Vec<Step> {
        let mut steps = Vec::new();
        for chunk in layers.chunk_by(|one, other| one.key.chunk == other.key.chunk) {
            let step = self.trees.get(&chunk[0].key.chunk.vtree).and_then(|tree| step(tree, family, chunk));
            let merges = step.as_ref().map_or(1, |step| MERGES_IN_A_ROW.min(step.layers.len() - 1));
            self.backlog.left = self.backlog.left.saturating_sub(merges as u64);
            steps.extend(step);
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
                let earlier = self.last_pass(*vtree, history).and_then(|last| last.deferred_since);
                let deferred_since = earlier.or(self.deferred.contains(vtree).then_some(self.began));
                let &Self { began, committed, situation, .. } = self;
                history.insert(*vtree, LastPass { tree, began, committed, deferred_since, situation });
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
    let listed = || chunk.iter().filter(|layer| layers.binary_search(&layer.key).is_ok());
    let large = listed().filter(|layer| layer.blocks > SMALL_LAYER_BLOCKS);
    let is_small = !is_head && base.is_none() && large.count() <= 1;
    let covers = listed().rev().take(layers.len().checked_sub(2)?).scan(BlockMap::EMPTY, |cover, layer| {
        *cover = cover.union(layer.maps.hidden());
        Some(*cover)
    });
    Some(Step {
        covers: covers.collect(),
        layers,
        is_head,
        is_small,
        is_fold: base.is_some(),
        merged: 0,
        is_shrunk: false,
    })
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
        let mut plan = Plan::new(trees, Nanos(0), Situation::default(), Seq(10), Seq(10));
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
            covers: Vec::new(),
            merged: 0,
            is_shrunk: false,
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
    fn deferred_merges_are_listed_again_after_a_while_or_when_space_is_missing() {
        let families = [family(SnapSeq(0), 9), family(SnapSeq(3), 1)];
        let at = |ms| Nanos(0).plus_ms(ms);
        for (began_ms, full_ms, count) in [(2, 0, 0), (2, 1, 1), (TIDY_TREE_AGAIN_MS, 0, 1)] {
            let mut history = History::new();
            let mut first = plan(trees(&[]), &families, &mut history);
            first.deferred.insert(TREE);
            assert!(first.finish(&mut history));
            let situation = Situation { full_at: at(full_ms), ..Situation::default() };
            let mut next = Plan::new(trees(&[]), at(began_ms), situation, Seq(10), Seq(10));
            next.take_families(&families, None, &history, |_| false);
            assert_eq!(listed(&next).len(), count);
        }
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
