//! A map whose keys grow from one entry to the next, and are mostly removed in that order: numbers of I/Os and of requests.
//!
//! Unlike a tree it keeps its memory, so that an I/O of the steady state allocates nothing for its entries.

use std::collections::VecDeque;

/// Bounded by what a session has under way.
#[derive(Clone, Debug)]
pub(crate) struct Ordered<K, V>(VecDeque<(K, V)>);

impl<K, V> Default for Ordered<K, V> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<K: Ord + Copy, V> Ordered<K, V> {
    /// Adds an entry.
    ///
    /// # Panics
    /// If its key is not greater than all others.
    pub fn push(&mut self, key: K, value: V) {
        assert!(self.0.back().is_none_or(|(last, _)| *last < key), "keys grow");
        self.0.push_back((key, value));
    }

    fn find(&self, key: K) -> Option<usize> {
        // Most lookups are for the oldest entry.
        match self.0.front() {
            Some((first, _)) if *first == key => Some(0),
            _ => self.0.binary_search_by_key(&key, |(key, _)| *key).ok(),
        }
    }

    pub fn get(&self, key: K) -> Option<&V> {
        self.find(key).map(|at| &self.0[at].1)
    }

    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        self.find(key).map(|at| &mut self.0[at].1)
    }

    pub fn remove(&mut self, key: K) -> Option<V> {
        self.0.remove(self.find(key)?).map(|(_, value)| value)
    }

    /// Takes all, in order.
    pub fn take(&mut self) -> impl Iterator<Item = (K, V)> + use<K, V> {
        std::mem::take(&mut self.0).into_iter()
    }

    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.0.iter().map(|(key, value)| (*key, value))
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    pub fn first_key(&self) -> Option<K> {
        self.0.front().map(|(key, _)| *key)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_holds_what_a_tree_would(steps in proptest::collection::vec((any::<bool>(), 0_u64..40), 1..200)) {
            let (mut tree, mut ordered, mut last) = (BTreeMap::new(), Ordered::default(), 0);
            for (adds, number) in steps {
                if adds {
                    last += 1 + number % 3;
                    tree.insert(last, number);
                    ordered.push(last, number);
                } else {
                    let key = last.saturating_sub(number);
                    prop_assert_eq!(ordered.get(key), tree.get(&key));
                    prop_assert_eq!(ordered.get_mut(key), tree.get_mut(&key));
                    prop_assert_eq!(ordered.remove(key), tree.remove(&key));
                }
                prop_assert_eq!(ordered.first_key(), tree.keys().next().copied());
                prop_assert!(ordered.iter().eq(tree.iter().map(|(key, value)| (*key, value))));
            }
        }
    }
}
