//! The summaries of settled primaries, in a flat table. A random read finds its group cold, and pays for each cache line it touches.
//!
//! This is a cache: a group that is not here is looked up among the replicas. [`Groups`](super::Groups) removes a summary
//! whenever it lends the replica out for a change.

use mdm_api::ids::PgId;
use mdm_api::layout::{BAND_GROUPS, TREE_GROUPS};
use sds_replica::Settled;

/// Each group has one possible slot. Of two groups with the same slot, the later one stays.
#[derive(Default)]
pub(super) struct SettledTable(Vec<Option<Settled>>);

impl SettledTable {
    /// Makes room for that many groups. Growing empties the table.
    pub(super) fn fit(&mut self, groups: usize) {
        let slots = (2 * groups).next_power_of_two();
        if self.0.len() < slots {
            self.0 = vec![None; slots];
        }
    }

    /// The groups of a pool get consecutive slots, from a start that differs between pools. So do the first bands of its local trees.
    fn slot(&self, pg: PgId) -> usize {
        let start = pg.pool.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).swap_bytes();
        let place = pg.first_of_tree().map_or(pg.index, |first| first / TREE_GROUPS * BAND_GROUPS + (pg.index - first));
        (start as usize).wrapping_add(place as usize) & self.0.len().saturating_sub(1)
    }

    pub(super) fn get(&self, pg: PgId) -> Option<&Settled> {
        self.0.get(self.slot(pg))?.as_ref().filter(|settled| settled.pg == pg)
    }

    pub(super) fn insert(&mut self, settled: Settled) {
        let slot = self.slot(settled.pg);
        if let Some(slot) = self.0.get_mut(slot) {
            *slot = Some(settled);
        }
    }

    pub(super) fn remove(&mut self, pg: PgId) {
        let slot = self.slot(pg);
        if let Some(slot) = self.0.get_mut(slot) {
            slot.take_if(|settled| settled.pg == pg);
        }
    }
}
