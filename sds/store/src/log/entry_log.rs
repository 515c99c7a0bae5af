//! The entries that a store keeps of one group, in a ring. Their numbers are dense, so a look-up is a subtraction.
//!
//! Numbers can jump after a replay or for a learner. Such entries are found by a search.
//!
//! Always true: the places ascend, and the first one has an entry.

use std::collections::VecDeque;

use mdm_api::epoch::Seq;

/// A ring up to this size keeps its memory.
const KEPT_CAPACITY: usize = 64;

pub(crate) struct EntryLog<V> {
    /// An entry that goes before older ones leaves its place empty.
    places: VecDeque<(Seq, Option<Box<V>>)>,
    /// The number of the first place.
    first: Seq,
}

impl<V> Default for EntryLog<V> {
    fn default() -> Self {
        Self { places: VecDeque::new(), first: Seq(0) }
    }
}

impl<V> EntryLog<V> {
    /// The index of the first place from this number on.
    #[inline(always)]
    fn index(&self, seq: Seq) -> usize {
        let dense = seq.0.wrapping_sub(self.first.0) as usize;
        if self.places.get(dense).is_some_and(|(own, _)| *own == seq) { dense } else { self.search(seq) }
    }

    #[inline(never)]
    fn search(&self, seq: Seq) -> usize {
        if self.ends_before(seq) { self.places.len() } else { self.places.partition_point(|(own, _)| *own < seq) }
    }

    fn ends_before(&self, seq: Seq) -> bool {
        self.places.back().is_none_or(|(last, _)| *last < seq)
    }

    #[inline(always)]
    fn place_mut(&mut self, seq: Seq) -> Option<&mut Option<Box<V>>> {
        self.places.get_mut(self.index(seq)).filter(|(own, _)| *own == seq).map(|(_, entry)| entry)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    #[inline(always)]
    pub(crate) fn get(&self, seq: &Seq) -> Option<&V> {
        self.places.get(self.index(*seq)).filter(|(own, _)| own == seq)?.1.as_deref()
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, seq: &Seq) -> Option<&mut V> {
        self.place_mut(*seq)?.as_deref_mut()
    }

    #[inline(always)]
    pub(crate) fn insert(&mut self, seq: Seq, entry: Box<V>) {
        if self.is_empty() || seq < self.first {
            self.first = seq;
        }
        if self.ends_before(seq) {
            self.places.push_back((seq, Some(entry)));
        } else if let Some(place) = self.place_mut(seq) {
            *place = Some(entry);
        } else {
            self.places.insert(self.index(seq), (seq, Some(entry)));
        }
    }

    #[inline(always)]
    pub(crate) fn remove(&mut self, seq: &Seq) -> Option<Box<V>> {
        let entry = self.place_mut(*seq)?.take();
        if *seq == self.first {
            self.drop_empty_places();
        }
        entry
    }

    #[inline(always)]
    fn drop_empty_places(&mut self) {
        while self.places.pop_front_if(|(_, entry)| entry.is_none()).is_some() {}
        self.first = self.places.front().map_or(Seq(0), |(seq, _)| *seq);
        if self.places.capacity() > KEPT_CAPACITY && self.places.len() < self.places.capacity() / 4 {
            self.places.shrink_to(self.places.capacity() / 2);
        }
    }

    /// Takes out the entries from this number on.
    pub(crate) fn split_off(&mut self, first: Seq) -> Vec<V> {
        self.places.drain(self.index(first)..).filter_map(|(_, entry)| Some(*entry?)).collect()
    }

    pub(crate) fn last(&self) -> Option<Seq> {
        self.places.iter().rfind(|(_, entry)| entry.is_some()).map(|(seq, _)| *seq)
    }

    /// The entries from this number on.
    #[inline]
    pub(crate) fn iter_from(&self, first: Seq) -> impl Iterator<Item = (&Seq, &V)> {
        let places = (self.index(first)..self.places.len()).map(|index| &self.places[index]);
        places.filter_map(|(seq, entry)| Some((seq, entry.as_deref()?)))
    }

    /// The entries in `(after, through]`.
    #[inline]
    pub(crate) fn range(&self, after: Seq, through: Seq) -> impl Iterator<Item = (&Seq, &V)> {
        self.iter_from(after.next()).take_while(move |(seq, _)| **seq <= through)
    }

    /// The entries up to this number, for a change.
    pub(crate) fn through_mut(&mut self, last: Seq) -> impl Iterator<Item = &mut V> {
        self.places.iter_mut().take_while(move |(seq, _)| *seq <= last).filter_map(|(_, entry)| entry.as_deref_mut())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use random::Random;

    use super::*;

    #[test]
    fn it_behaves_like_a_sorted_map_also_with_gaps() {
        let mut random = Random(1);
        let mut log = EntryLog::default();
        let mut map = BTreeMap::new();
        for value in 0..random::cases(20_000) {
            let seq = Seq(random.below(24));
            match random.below(20) {
                0 => assert!(log.split_off(seq).into_iter().eq(map.split_off(&seq).into_values())),
                1..8 => assert_eq!(log.remove(&seq), map.remove(&seq).map(Box::new)),
                _ => {
                    log.insert(seq, Box::new(value));
                    map.insert(seq, value);
                }
            }
            let seq = Seq(random.below(24));
            assert_eq!((log.get(&seq), log.is_empty()), (map.get(&seq), map.is_empty()));
            assert_eq!(log.last(), map.keys().next_back().copied());
            assert!(log.iter_from(seq).eq(map.range(seq..)));
        }
    }
}
