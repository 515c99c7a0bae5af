//! A map from placement groups to values, for look-ups in the data path.
//!
//! A write looks its group up a dozen times, and a search in a tree of some hundred groups misses the cache at each level. Here a
//! look-up is one probe of a hash table. Iteration is in the order of the groups, so nothing depends on the hash.

use std::collections::BTreeSet;

use hashbrown::HashTable;
use mdm_api::ids::PgId;

/// The map.
pub struct PgTable<V> {
    values: HashTable<(PgId, V)>,
    order: BTreeSet<PgId>,
}

impl<V> Default for PgTable<V> {
    fn default() -> Self {
        Self { values: HashTable::new(), order: BTreeSet::new() }
    }
}

fn hash(pg: PgId) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mixed = (pg.pool.0.wrapping_mul(ODD) ^ u64::from(pg.index)).wrapping_mul(ODD);
    mixed ^ mixed >> 32
}

impl<V> PgTable<V> {
    /// The value of a group.
    pub fn get(&self, pg: &PgId) -> Option<&V> {
        self.values.find(hash(*pg), |(key, _)| key == pg).map(|(_, value)| value)
    }

    /// The value of a group, for a change.
    pub fn get_mut(&mut self, pg: &PgId) -> Option<&mut V> {
        self.values.find_mut(hash(*pg), |(key, _)| key == pg).map(|(_, value)| value)
    }

    /// The value of a group. A new group starts with the default value.
    pub fn get_or_default(&mut self, pg: PgId) -> &mut V
    where
        V: Default,
    {
        let entry = self.values.entry(hash(pg), |(key, _)| *key == pg, |(key, _)| hash(*key));
        let new = || {
            self.order.insert(pg);
            (pg, V::default())
        };
        &mut entry.or_insert_with(new).into_mut().1
    }

    /// Takes a group out.
    pub fn remove(&mut self, pg: &PgId) -> Option<V> {
        let entry = self.values.find_entry(hash(*pg), |(key, _)| key == pg).ok()?;
        self.order.remove(pg);
        Some(entry.remove().0.1)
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
            if let Some((_, value)) = self.values.find_mut(hash(*pg), |(key, _)| key == pg) {
                visit(*pg, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mdm_api::ids::StoragePoolId;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_sorted_map(changes in prop::collection::vec((0..3_u64, 0..40_u32, any::<bool>()), 0..200)) {
            let (mut table, mut map) = (PgTable::<u32>::default(), BTreeMap::<PgId, u32>::new());
            for (pool, index, removes) in changes {
                let pg = PgId { pool: StoragePoolId(pool), index };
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
