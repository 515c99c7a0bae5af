//! A map for things in flight, which are numbered in order and end soon.
//!
//! The lowest bits of a number choose its place in a ring. An entry that is overtaken there moves to a tree, so any
//! numbers work. The order of iteration follows from the calls alone.

use std::collections::BTreeMap;

const RING_MIN: usize = 8;
const RING_MAX: usize = 256;

/// The map.
#[derive(Clone, Debug)]
pub struct IdTable<V> {
    /// Its length is 0 or a power of two.
    ring: Vec<Option<(u64, V)>>,
    overtaken: BTreeMap<u64, V>,
    len: usize,
}

impl<V> Default for IdTable<V> {
    fn default() -> Self {
        Self { ring: Vec::new(), overtaken: BTreeMap::new(), len: 0 }
    }
}

impl<V> IdTable<V> {
    fn place(&self, id: u64) -> usize {
        id as usize & self.ring.len().wrapping_sub(1)
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// True if there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a number.
    #[inline(always)]
    pub fn get(&self, id: u64) -> Option<&V> {
        match self.ring.get(self.place(id))? {
            Some((own, value)) if *own == id => Some(value),
            _ => self.overtaken.get(&id),
        }
    }

    /// The same, for a change.
    #[inline(always)]
    pub fn get_mut(&mut self, id: u64) -> Option<&mut V> {
        let place = self.place(id);
        match self.ring.get_mut(place)? {
            Some((own, value)) if *own == id => Some(value),
            _ => self.overtaken.get_mut(&id),
        }
    }

    /// Adds an entry. Its number must not be in the table.
    #[inline(always)]
    pub fn insert(&mut self, id: u64, value: V) {
        self.len += 1;
        let place = self.place(id);
        match self.ring.get_mut(place) {
            Some(free @ None) => *free = Some((id, value)),
            _ => self.overtake(id, value),
        }
    }

    #[cold]
    fn overtake(&mut self, id: u64, value: V) {
        if self.ring.len() < RING_MAX {
            let larger = std::iter::repeat_with(|| None).take(RING_MIN.max(2 * self.ring.len())).collect();
            for (id, value) in std::mem::replace(&mut self.ring, larger).into_iter().flatten() {
                let place = self.place(id);
                self.ring[place] = Some((id, value));
            }
        }
        let place = self.place(id);
        self.overtaken.extend(self.ring[place].replace((id, value)));
    }

    /// Takes an entry out.
    #[inline(always)]
    pub fn remove(&mut self, id: u64) -> Option<V> {
        let place = self.place(id);
        let value = match self.ring.get_mut(place)?.take_if(|(own, _)| *own == id) {
            Some((_, value)) => value,
            None if self.overtaken.is_empty() => return None,
            None => self.overtaken.remove(&id)?,
        };
        self.len -= 1;
        Some(value)
    }

    /// Takes out the entries that match, in the order of their numbers.
    pub fn extract(&mut self, matches: impl Fn(&V) -> bool) -> Vec<(u64, V)> {
        let mut ids = Vec::from_iter(self.iter().filter(|(_, value)| matches(value)).map(|(id, _)| id));
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| Some((id, self.remove(id)?))).collect()
    }

    /// The numbers and their values.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &V)> {
        let in_ring = self.ring.iter().flatten().map(|(id, value)| (*id, value));
        self.overtaken.iter().map(|(id, value)| (*id, value)).chain(in_ring).take(self.len)
    }

    /// The values.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_map_whatever_the_numbers(numbers in prop::collection::vec((0..12_u64, 0..12_u32), 0..200)) {
            let mut table = IdTable::default();
            let mut map = BTreeMap::new();
            for (value, id) in numbers.into_iter().map(|(number, shift)| number << shift).enumerate() {
                prop_assert_eq!(table.get_mut(id), map.get_mut(&id));
                prop_assert_eq!(table.remove(id), map.remove(&id));
                if value % 3 > 0 {
                    table.insert(id, value);
                    map.insert(id, value);
                }
                prop_assert_eq!((table.get(id), table.len()), (map.get(&id), map.len()));
            }
            prop_assert_eq!(table.extract(|_| true), Vec::from_iter(map));
        }
    }
}
