//! The local groups that no map has: those of a tree that is newer than all maps, and those by which a known one has grown since.
//!
//! Always true: such a group is built from its reported copies. If it were made anew, its real holders would not be members and would erase
//! their copies, and the new members would serve zeros (P11). Only a group that nobody reports is made anew.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Revision;
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use mdm_api::layout::TREE_GROUPS;
use mdm_api::mutants::{self, Mutant};
use mdm_api::recollection::CopyReport;

use super::Rescue;
use crate::replicated::apply::local::RESCUE_INDEXES;
use crate::replicated::state::{PgRecord, State};

impl Rescue {
    /// The first group of a tree, if a server has reported it as local.
    pub(super) fn reported_first(&self, vtree: VtreeId) -> Option<PgId> {
        self.told.values().find_map(|told| told.extra.local_trees.get(&vtree)).copied()
    }

    fn reported_copies(&self) -> impl Iterator<Item = &CopyReport> {
        self.told.values().flat_map(|told| &told.copies)
    }

    /// The reported groups that the state lacks and that a volume will have. Each known device with a copy counts as a member of the ISR,
    /// in no term: the logs alone say which copies have every write.
    pub(super) fn unlisted_groups(&self) -> Vec<PgRecord> {
        let adopted =
            BTreeSet::from_iter(self.trees_with_unknown_branches().filter_map(|vtree| self.reported_first(vtree)));
        let is_wanted = |pg: PgId| {
            let Some(first) = pg.first_of_tree().map(|index| PgId { index, ..pg }) else { return false };
            let has_band = self.state.pools.get(&pg.pool).is_some_and(|pool| pool.local.is_some());
            has_band && (self.state.volumes.has_local_tree(first) || adopted.contains(&first))
        };
        let mut holders: BTreeMap<PgId, BTreeSet<DeviceId>> = BTreeMap::new();
        for copy in self.reported_copies().filter(|copy| !self.state.pgs.contains_key(&copy.pg) && is_wanted(copy.pg)) {
            let is_known = self.state.devices.contains_key(&copy.device);
            holders.entry(copy.pg).or_default().extend(is_known.then_some(copy.device));
        }
        let record = |(pg, devices)| PgRecord::fresh(pg, &Vec::from_iter(devices), None, Revision(0));
        holders.into_iter().filter(|_| !mutants::is_on(Mutant::RescueMakesGroupsAnew)).map(record).collect()
    }

    /// Gives the volumes the groups that nobody has reported, and skips the indexes that the lost managers may have used.
    pub(super) fn complete_local_trees(&self, state: &mut State) {
        for id in Vec::from_iter(state.volumes.keys().copied()) {
            state.add_missing_groups(id, None, state.revision);
        }
        for pool in state.pools.values_mut() {
            let Some(trees) = &mut pool.local else { continue };
            let own = self.reported_copies().filter(|copy| copy.pg.pool == pool.id);
            let reported = own.filter_map(|copy| Some(copy.pg.first_of_tree()? + TREE_GROUPS));
            trees.next_first = reported.fold(trees.next_first, u32::max).saturating_add(RESCUE_INDEXES);
        }
    }
}
