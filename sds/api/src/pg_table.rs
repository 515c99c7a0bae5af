//! A map from placement groups to values, for look-ups in the data path.
//!
//! The groups of a pool are numbered from 0, and a server has few pools. So each pool has an array.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::{PgId, StoragePoolId};
use mdm_api::limits::PG_COUNT_MAX;

/// The map.
pub struct PgTable<V> {
    values: Values<V>,
    order: BTreeSet<PgId>,
}

struct Values<V> {
    /// A device has only one pool, and most servers too.
    pool: StoragePoolId,
    of_pool: Vec<Option<V>>,
    other_pools: BTreeMap<StoragePoolId, Vec<Option<V>>>,
    /// Indexes that no pool can have. They must not make an array grow.
    beyond_limit: BTreeMap<PgId, Option<V>>,
}

impl<V> Default for PgTable<V> {
    fn default() -> Self {
        let values = Values {
            pool: StoragePoolId(0),
            of_pool: Vec::new(),
            other_pools: BTreeMap::new(),
            beyond_limit: BTreeMap::new(),
        };
        Self { values, order: BTreeSet::new() }
    }
}

impl<V> Values<V> {
    #[inline(always)]
    fn place(&self, pg: PgId) -> Option<&Option<V>> {
        let index = pg.index as usize;
        if pg.pool == self.pool && index < self.of_pool.len() {
            return self.of_pool.get(index);
        }
        seldom(move || self.beyond_limit.get(&pg).or_else(|| self.other_pools.get(&pg.pool)?.get(index)))
    }

    #[inline(always)]
    fn place_mut(&mut self, pg: PgId) -> Option<&mut Option<V>> {
        let index = pg.index as usize;
        if pg.pool == self.pool && index < self.of_pool.len() {
            return self.of_pool.get_mut(index);
        }
        seldom(move || self.beyond_limit.get_mut(&pg).or_else(|| self.other_pools.get_mut(&pg.pool)?.get_mut(index)))
    }

    fn new_place(&mut self, pg: PgId) -> &mut Option<V> {
        if pg.index >= PG_COUNT_MAX {
            return self.beyond_limit.entry(pg).or_default();
        }
        if self.of_pool.is_empty() {
            self.pool = pg.pool;
            self.of_pool = self.other_pools.remove(&pg.pool).unwrap_or_default();
        }
        let places =
            if pg.pool == self.pool { &mut self.of_pool } else { self.other_pools.entry(pg.pool).or_default() };
        places.resize_with(places.len().max(pg.index as usize + 1), || None);
        &mut places[pg.index as usize]
    }

    fn remove_pool(&mut self, pool: StoragePoolId) {
        self.other_pools.remove(&pool);
        if pool == self.pool {
            self.of_pool = Vec::new();
        }
    }
}

/// Keeps rare work out of the code that is inlined.
#[cold]
#[inline(never)]
fn seldom<T>(work: impl FnOnce() -> T) -> T {
    work()
}

impl<V> PgTable<V> {
    /// The value of a group.
    #[inline(always)]
    pub fn get(&self, pg: &PgId) -> Option<&V> {
        self.values.place(*pg)?.as_ref()
    }

    /// The value of a group, for a change.
    #[inline(always)]
    pub fn get_mut(&mut self, pg: &PgId) -> Option<&mut V> {
        self.values.place_mut(*pg)?.as_mut()
    }

    /// The value of a group. A new group starts with the default value.
    #[inline(always)]
    pub fn get_or_default(&mut self, pg: PgId) -> &mut V
    where
        V: Default,
    {
        if self.get(&pg).is_none() {
            return seldom(move || {
                self.order.insert(pg);
                self.values.new_place(pg).insert(V::default())
            });
        }
        self.get_mut(&pg).expect("it was just there")
    }

    /// Takes a group out.
    pub fn remove(&mut self, pg: &PgId) -> Option<V> {
        let value = self.values.place_mut(*pg)?.take()?;
        self.order.remove(pg);
        self.values.beyond_limit.remove(pg);
        if self.order.range(PgId { index: 0, ..*pg }..).next().is_none_or(|next| next.pool != pg.pool) {
            self.values.remove_pool(pg.pool);
        }
        Some(value)
    }

    /// The groups, ascending.
    pub fn keys(&self) -> impl Iterator<Item = &PgId> {
        self.order.iter()
    }

    /// The groups and their values, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (&PgId, &V)> {
        self.range(..)
    }

    /// The same for a range of groups.
    pub fn range(&self, range: impl std::ops::RangeBounds<PgId>) -> impl Iterator<Item = (&PgId, &V)> {
        self.order.range(range).filter_map(|pg| Some((pg, self.get(pg)?)))
    }

    /// Visits every value, in the order of the groups.
    pub fn for_each_mut(&mut self, mut visit: impl FnMut(PgId, &mut V)) {
        for pg in &self.order {
            if let Some(Some(value)) = self.values.place_mut(*pg) {
                visit(*pg, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_sorted_map(changes in prop::collection::vec((0..3_u64, 0..40_u32, any::<bool>()), 0..200)) {
            let (mut table, mut map) = (PgTable::<u32>::default(), BTreeMap::<PgId, u32>::new());
            for (pool, index, removes) in changes {
                let pg = PgId { pool: StoragePoolId(pool), index: index.wrapping_sub(2) };
                if removes {
                    prop_assert_eq!(table.remove(&pg), map.remove(&pg));
                } else {
                    *table.get_or_default(pg) += 1;
                    *map.entry(pg).or_default() += 1;
                }
                prop_assert_eq!(table.get(&pg), map.get(&pg));
                prop_assert!(table.range(pg..).eq(map.range(pg..)));
            }
            let mut visited = Vec::new();
            table.for_each_mut(|pg, value| visited.push((pg, *value)));
            prop_assert_eq!(visited, map.into_iter().collect::<Vec<_>>());
        }
    }
}
