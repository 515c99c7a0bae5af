//! What each local group takes, as its primary has said. They differ in size, unlike striped groups.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{PgId, StoragePoolId};

use crate::replicated::state::State;

/// The time between two sums, each of which is a pass over all local groups.
const SUM_EVERY_MS: u64 = 250;

/// The local groups of one pool, each counted once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalSum {
    pub(crate) bytes: u64,
    /// The bytes of the largest one, and which that is.
    pub(crate) largest: (u64, PgId),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LocalBytes {
    groups: BTreeMap<PgId, u64>,
    pools: BTreeMap<StoragePoolId, LocalSum>,
    summed_at: Nanos,
}

impl LocalBytes {
    pub(crate) fn note(&mut self, told: Vec<(PgId, u64)>) {
        self.groups.extend(told);
    }

    /// Forgets the groups that are gone, and sums the others up.
    pub(crate) fn observe(&mut self, state: &State, now: Nanos) {
        if self.groups.is_empty() || now.ms_since(self.summed_at) < SUM_EVERY_MS {
            return;
        }
        // Both are in order, so nothing is looked up.
        let known = state.storage_pools().keys().flat_map(|pool| state.pgs().range(PgId::local(*pool)));
        let mut known = known.map(|(pg, _)| pg).peekable();
        self.groups.retain(|pg, _| {
            while known.next_if(|other| *other < pg).is_some() {}
            known.next_if_eq(&pg).is_some()
        });
        (self.pools, self.summed_at) = (BTreeMap::new(), now);
        for (pg, bytes) in &self.groups {
            let sum = self.pools.entry(pg.pool).or_default();
            (sum.bytes, sum.largest) = (sum.bytes.saturating_add(*bytes), sum.largest.max((*bytes, *pg)));
        }
    }

    /// What one copy takes. 0 until its primary has reported it.
    pub(crate) fn of_group(&self, pg: PgId) -> u64 {
        self.reported(pg).unwrap_or(0)
    }

    pub(crate) fn reported(&self, pg: PgId) -> Option<u64> {
        self.groups.get(&pg).copied()
    }

    pub(crate) fn of_pool(&self, pool: StoragePoolId) -> LocalSum {
        self.pools.get(&pool).copied().unwrap_or_default()
    }
}
