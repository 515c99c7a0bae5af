//! Deletes the chunks of removed volumes in every group that this server leads.
//!
//! One group without a copy blocks all removals in its pool, while users keep removing volumes. So each group is asked only for
//! the trees added since it was last asked, not for every tree again.

use std::collections::BTreeMap;
use std::ops::Range;

use mdm_api::epoch::Term;
use mdm_api::ids::{PgId, VolumeId, VtreeId};
use mdm_api::layout::within;
use mdm_api::model::Volume;
use sds_api::block::LayerSet;
use sds_replica::{Event as ReplicaEvent, Role};

use crate::limits::{DROPS_AT_ONCE, DROPS_PER_GROUP_MAX};
use crate::state::State;
use crate::work::WorkQueue;

struct Tree {
    volume: VolumeId,
    groups: Range<PgId>,
    number: u64,
    /// The groups that have dropped it, and in which term.
    done: BTreeMap<PgId, Term>,
}

/// Trees on their way out: at most one for each volume that the map says is being removed.
#[derive(Default)]
pub(crate) struct Drops {
    trees: BTreeMap<VtreeId, Tree>,
    /// The same by their numbers: in the order in which they came.
    in_order: BTreeMap<u64, VtreeId>,
    last: u64,
    /// Up to which of them each group was asked, and in which term.
    asked: BTreeMap<PgId, (Term, u64)>,
    /// Whose turn it was last.
    last_group: PgId,
}

impl Drops {
    /// Takes the trees that are to go, each with its volumes.
    fn follow(&mut self, dying: impl Iterator<Item = (VtreeId, VolumeId, Range<PgId>)>) {
        let mut known = std::mem::take(&mut self.trees);
        for (vtree, volume, groups) in dying {
            let tree = known.remove(&vtree).or_else(|| self.trees.remove(&vtree)).unwrap_or_else(|| {
                self.last += 1;
                self.in_order.insert(self.last, vtree);
                Tree { volume, groups, number: self.last, done: BTreeMap::new() }
            });
            self.trees.insert(vtree, Tree { volume, ..tree });
        }
        for gone in known.values() {
            self.in_order.remove(&gone.number);
        }
    }

    /// What a group that serves in this term was not asked yet, so many at most.
    fn ask(&mut self, pg: PgId, term: Term, most: usize) -> Vec<VtreeId> {
        let before = self.asked.get(&pg).filter(|(at, _)| *at == term).map_or(0, |(_, number)| *number);
        let (mut trees, mut through) = (Vec::new(), self.last);
        for (number, vtree) in self.in_order.range(before + 1..) {
            if self.trees.get(vtree).is_none_or(|tree| !tree.groups.contains(&pg)) {
                continue;
            }
            if trees.len() == most {
                through = number - 1;
                break;
            }
            trees.push(*vtree);
        }
        self.asked.insert(pg, (term, through));
        trees
    }

    /// A replica of the group has ended.
    pub(crate) fn forget(&mut self, pg: PgId) {
        self.asked.remove(&pg);
    }

    /// The group has dropped the tree on all its in-sync copies.
    pub(crate) fn done(&mut self, vtree: VtreeId, pg: PgId, term: Term) {
        if let Some(tree) = self.trees.get_mut(&vtree) {
            tree.done.insert(pg, term);
        }
    }

    /// The volumes of which nothing is left in these groups, which are in order.
    fn dropped(&self, led: &[(PgId, Term)]) -> Vec<VolumeId> {
        let is_done = |tree: &&Tree| {
            let mut done = tree.done.iter();
            let mut has = |pg, term| done.find(|(own, _)| **own >= pg) == Some((&pg, &term));
            within(led, &tree.groups, |(pg, _)| *pg).iter().all(|(pg, term)| has(*pg, *term))
        };
        self.trees.values().filter(is_done).map(|tree| tree.volume).collect()
    }

    /// Takes the list of trees from the map. A tree goes with its last volume: while another one lives in it, it stays.
    pub(crate) fn follow_map(&mut self, state: &State, work: &mut WorkQueue) {
        let tree = |volume: &Volume| Some((volume.vtree, volume.id, state.map().layout(volume)?.range()));
        self.follow(state.volumes.dying(state.map()).filter_map(tree));
        self.advance(state, work);
    }

    /// Asks groups that have come to be led here since, or were not asked for everything: some at a time, in turn. After a fail-over
    /// there may be many groups, and to each all that goes is new.
    pub(crate) fn advance(&mut self, state: &State, work: &mut WorkQueue) {
        if self.trees.is_empty() || state.has_reader_behind() {
            return;
        }
        let groups = state.process.led_groups();
        let (before, after) = groups.split_at(groups.partition_point(|(pg, ..)| *pg <= self.last_group));
        let mut left = DROPS_AT_ONCE;
        for (pg, device, term) in after.iter().chain(before).copied() {
            let Some(group) = state.groups.get(pg, device).filter(|group| group.replica().role() == Role::Primary)
            else {
                continue;
            };
            let room = DROPS_PER_GROUP_MAX.saturating_sub(group.replica().waiting_drops());
            let trees = self.ask(pg, term, room.min(left));
            if !trees.is_empty() {
                self.last_group = pg;
            }
            left -= trees.len();
            for vtree in trees {
                let event = ReplicaEvent::Drop { layers: LayerSet::Tree(vtree) };
                work.for_replica(pg, device, event);
            }
        }
    }

    /// Removed volumes of which nothing is left in the groups that are led here.
    pub(crate) fn report(&self, state: &State) -> Vec<VolumeId> {
        if self.trees.is_empty() {
            return Vec::new();
        }
        let led: Vec<(PgId, Term)> = state.process.led_groups().into_iter().map(|(pg, _, term)| (pg, term)).collect();
        self.dropped(&led)
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::StoragePoolId;

    use super::*;

    const POOL: StoragePoolId = StoragePoolId(1);

    fn pg(index: u32) -> PgId {
        PgId { pool: POOL, index }
    }

    fn dying(trees: std::ops::Range<u64>) -> impl Iterator<Item = (VtreeId, VolumeId, Range<PgId>)> {
        trees.map(|tree| (VtreeId(tree), VolumeId(tree + 1000), PgId::striped(POOL)))
    }

    #[test]
    fn a_group_is_asked_once_in_each_term_for_each_tree() {
        let mut drops = Drops::default();
        drops.follow(dying(0..3));
        assert_eq!(drops.ask(pg(1), Term(5), 9).len(), 3);
        assert_eq!(drops.ask(pg(1), Term(5), 9), []);
        drops.follow(dying(1..5));
        assert_eq!(drops.ask(pg(1), Term(5), 9), [VtreeId(3), VtreeId(4)]);
        assert_eq!(drops.ask(pg(1), Term(6), 9).len(), 4, "its next primary knows nothing of it");
        assert_eq!(drops.ask(PgId { pool: StoragePoolId(2), index: 1 }, Term(5), 9), []);
    }

    #[test]
    fn a_tree_waits_only_for_its_own_groups() {
        let mut drops = Drops::default();
        let (own, other) = (pg(65_536), pg(65_792));
        drops.follow(dying(0..1).chain([(VtreeId(9), VolumeId(1009), own..other)]));
        assert_eq!(
            [pg(1), own, other].map(|pg| drops.ask(pg, Term(5), 9)),
            [vec![VtreeId(0)], vec![VtreeId(9)], vec![]]
        );
        drops.done(VtreeId(9), own, Term(5));
        assert_eq!(drops.dropped(&[pg(1), own, other].map(|pg| (pg, Term(5)))), [VolumeId(1009)]);
    }

    #[test]
    fn a_group_is_asked_for_a_few_trees_at_a_time_until_it_knows_all() {
        let mut drops = Drops::default();
        drops.follow(dying(0..5));
        let asked: Vec<Vec<VtreeId>> = [2, 0, 2, 2, 2].map(|most| drops.ask(pg(1), Term(5), most)).into();
        assert_eq!(asked.iter().map(Vec::len).collect::<Vec<_>>(), [2, 0, 2, 1, 0]);
        assert_eq!(asked.concat(), [0, 1, 2, 3, 4].map(VtreeId));
    }

    #[test]
    fn a_volume_is_dropped_when_all_groups_have_dropped_its_tree_in_their_terms() {
        let mut drops = Drops::default();
        drops.follow(dying(0..2));
        let led = [(pg(1), Term(5)), (pg(3), Term(6))];
        for (index, term, dropped) in [(0, 1, 0), (1, 5, 0), (3, 5, 0), (3, 6, 1)] {
            drops.done(VtreeId(0), pg(index), Term(term));
            assert_eq!(drops.dropped(&led).len(), dropped, "{index}");
        }
        assert_eq!(drops.dropped(&led), [VolumeId(1000)]);
        // What was done counts for every volume of the tree, one after the other.
        drops.follow([7, 8].into_iter().map(|id| (VtreeId(0), VolumeId(id), PgId::striped(POOL))));
        assert_eq!(drops.dropped(&led), [VolumeId(8)]);
        assert_eq!((drops.trees.len(), drops.in_order.len()), (1, 1));
        assert_eq!(drops.dropped(&[]), [VolumeId(8)], "nothing is led here");
    }
}
