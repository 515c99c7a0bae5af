//! All layers of all chunks: a table by slot, and for each chunk its newest layer.
//!
//! A slot is the layer's place here and in the metadata pages. Layers of one chunk are a list from the newest to the oldest.
//! Some slots lie beyond those of the pages: what is there has no record yet, and waits for one before it is applied.
//!
//! Always true: every layer in the table is in the list of its chunk, once, in descending order of snapshots; segments of the
//! table never move, so memory grows by what is needed and not by doubling.

use std::cell::Cell;

use sds_api::block::{ChunkId, LayerKey};

use crate::bit_set::BitSet;
use crate::layer::Layer;
use crate::table::slot_table::{SlotTable, chunk_hash, layer_hash};

/// Slots of one segment of the table.
const SEGMENT: usize = 512;
/// No slot.
const NOTHING: u32 = u32::MAX;
/// For so many records one layer may wait for one.
const RECORDS_PER_WAITING: u64 = 8;
/// From so many waiting layers on, a server accepts no more of them from clients.
const WAITING_MAX: u64 = 4096;

/// Slots of one kind.
struct Slots {
    /// Those below `next` without a layer, counted from `first`.
    free: BitSet,
    /// The one of them that was taken last. New layers get neighbouring slots, and so share pages.
    cursor: u64,
    first: u32,
    next: u32,
    end: u32,
}

impl Slots {
    fn new(first: u64, end: u64) -> Self {
        Self { free: BitSet::default(), cursor: 0, first: first as u32, next: first as u32, end: end as u32 }
    }

    fn take(&mut self) -> Option<u32> {
        if let Some(free) = self.free.next_wrapping(self.cursor) {
            self.free.set(free, false);
            self.cursor = free;
            return Some(self.first + free as u32);
        }
        let fresh = self.next;
        self.next = self.end.min(fresh + 1);
        (fresh < self.end).then_some(fresh)
    }

    fn give_back(&mut self, slot: u32) {
        self.free.set(u64::from(slot - self.first), true);
    }

    fn left(&self) -> u64 {
        self.free.count() + u64::from(self.end - self.next)
    }

    fn taken(&self) -> u64 {
        u64::from(self.end - self.first) - self.left()
    }
}

/// The layers by slot. It counts the visits, which are the measure of a step's work (I45).
#[derive(Default)]
struct Segments {
    /// A segment is empty until it gets a layer.
    all: Vec<Box<[Option<Layer>]>>,
    visits: Cell<u64>,
    last_visited: Cell<u32>,
}

impl Segments {
    /// Several looks in a row at one layer are one visit.
    fn visit(&self, slot: u32) {
        if self.last_visited.replace(slot) != slot {
            self.visits.set(self.visits.get() + 1);
        }
    }

    fn at(&self, slot: u32) -> Option<&Layer> {
        let place = self.all.get(slot as usize / SEGMENT)?.get(slot as usize % SEGMENT)?;
        self.visit(slot);
        place.as_ref()
    }

    /// Does not count as a visit.
    #[inline(always)]
    fn peek(&self, slot: u32) -> Option<&Layer> {
        self.all.get(slot as usize / SEGMENT)?.get(slot as usize % SEGMENT)?.as_ref()
    }

    fn place(&mut self, slot: u32) -> Option<&mut Option<Layer>> {
        self.visit(slot);
        self.all.get_mut(slot as usize / SEGMENT)?.get_mut(slot as usize % SEGMENT)
    }

    fn put(&mut self, layer: Layer) {
        let slot = layer.slot as usize;
        self.all.resize_with(self.all.len().max(slot / SEGMENT + 1), Box::default);
        let segment = &mut self.all[slot / SEGMENT];
        if segment.is_empty() {
            *segment = std::iter::repeat_with(|| None).take(SEGMENT).collect();
        }
        segment[slot % SEGMENT] = Some(layer);
    }

    fn key(&self, slot: u32) -> LayerKey {
        self.at(slot).expect("a slot in a table has a layer").key
    }
}

/// The table.
pub(crate) struct Layers {
    segments: Segments,
    /// Finds a layer without a walk through the newer layers of its chunk.
    by_key: SlotTable,
    /// For each chunk its newest layer.
    chunks: SlotTable,
    /// How often the layers of a chunk were walked.
    pub(crate) walks: Cell<u64>,
    /// Slots of the pages.
    recorded: Slots,
    /// Slots of layers that wait for a record.
    waiting: Slots,
    /// So many free records are not given out: a replay would still need them for the sources of merges.
    pub(crate) withheld: u64,
}

impl Layers {
    /// Nothing, with room for so many.
    pub(crate) fn new(slot_count: u64) -> Self {
        let end = slot_count + slot_count / RECORDS_PER_WAITING;
        let (recorded, waiting) = (Slots::new(0, slot_count), Slots::new(slot_count, end));
        let table = || SlotTable::new(slot_count);
        Self {
            segments: Segments::default(),
            by_key: table(),
            chunks: table(),
            walks: Cell::new(0),
            recorded,
            waiting,
            withheld: 0,
        }
    }

    pub(crate) fn visits(&self) -> u64 {
        self.segments.visits.get()
    }

    /// Runs a check, whose visits are no work of the store.
    pub(crate) fn uncounted<T>(&self, check: impl FnOnce() -> T) -> T {
        let before = self.visits();
        let result = check();
        self.segments.visits.set(before);
        result
    }

    pub(crate) fn count(&self) -> u64 {
        self.recorded.taken() + self.waiting.taken()
    }

    pub(crate) fn slot_count(&self) -> u64 {
        u64::from(self.recorded.end)
    }

    /// No record lies in a slot from this one on.
    pub(crate) fn used_slots(&self) -> u32 {
        self.recorded.next
    }

    /// Records that nobody has or waits for.
    pub(crate) fn free_slots(&self) -> u64 {
        self.recorded.left().saturating_sub(self.waiting.taken() + self.withheld)
    }

    /// Layers that may still come without a record for them.
    pub(crate) fn free_waiting(&self) -> u64 {
        self.waiting.left()
    }

    /// True if layers wait for a record, and there is none.
    pub(crate) fn lacks_records(&self) -> bool {
        self.waiting.taken() > 0 && self.recorded.left() <= self.withheld
    }

    pub(crate) fn has_long_waiting_list(&self) -> bool {
        self.waiting.taken() > self.waiting.left().min(WAITING_MAX)
    }

    /// True if the slot is one of the pages.
    pub(crate) fn is_record(&self, slot: u32) -> bool {
        slot < self.recorded.end
    }

    /// The slots from `count` on are no longer records. They must never have been used.
    pub(crate) fn limit_records(&mut self, count: u64) {
        self.recorded.end = count as u32;
    }

    /// For a slot that has no layer.
    pub(crate) fn free_record(&mut self, slot: u32) {
        self.recorded.give_back(slot);
    }

    /// Also a withheld one. For a record that no replay makes: its checkpoint has the ended merges too.
    pub(crate) fn take_any_record(&mut self) -> Option<u32> {
        self.recorded.take()
    }

    fn take_record(&mut self) -> Option<u32> {
        if self.recorded.left() > self.withheld { self.recorded.take() } else { None }
    }

    /// Moves a layer that waits to a record. `None` if there is none.
    pub(crate) fn give_record(&mut self, slot: u32) -> Option<u32> {
        let record = self.take_record()?;
        let layer = self.remove(slot)?;
        self.put(record, layer);
        Some(record)
    }

    /// The layer in a slot.
    pub(crate) fn at(&self, slot: u32) -> Option<&Layer> {
        self.segments.at(slot)
    }

    /// The layer in a slot.
    pub(crate) fn at_mut(&mut self, slot: u32) -> Option<&mut Layer> {
        self.segments.place(slot)?.as_mut()
    }

    fn newest(&self, chunk: ChunkId) -> Option<u32> {
        self.chunks.find(chunk_hash(chunk), |slot| self.segments.key(slot).chunk == chunk)
    }

    #[inline(always)]
    fn slot_of(&self, key: LayerKey) -> Option<u32> {
        self.by_key.find(layer_hash(key), |slot| self.segments.key(slot) == key)
    }

    fn walk(&self, first: Option<u32>) -> impl Iterator<Item = &Layer> {
        let mut slot = first.unwrap_or(NOTHING);
        std::iter::from_fn(move || {
            let layer = self.at(slot)?;
            slot = layer.older;
            Some(layer)
        })
    }

    /// The layers of a chunk, newest first.
    pub(crate) fn of_chunk(&self, chunk: ChunkId) -> impl Iterator<Item = &Layer> {
        self.walks.set(self.walks.get() + 1);
        self.walk(self.newest(chunk))
    }

    /// The layers of a chunk from this snapshot on, newest first.
    pub(crate) fn through(&self, key: LayerKey) -> impl Iterator<Item = &Layer> {
        let first = self.slot_of(key).or_else(|| self.newest(key.chunk));
        self.walk(first).skip_while(move |layer| layer.key.snap_seq > key.snap_seq)
    }

    /// Most look-ups are for the same layer as the one before.
    #[inline]
    pub(crate) fn get(&self, key: &LayerKey) -> Option<&Layer> {
        match self.segments.peek(self.segments.last_visited.get()) {
            Some(layer) if layer.key == *key => Some(layer),
            _ => self.search(key),
        }
    }

    #[inline(never)]
    fn search(&self, key: &LayerKey) -> Option<&Layer> {
        self.segments.peek(self.slot_of(*key)?)
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, key: &LayerKey) -> Option<&mut Layer> {
        self.get_mut_near(key, self.segments.last_visited.get())
    }

    /// The same, and quick if the layer is in this slot.
    #[inline(always)]
    pub(crate) fn get_mut_near(&mut self, key: &LayerKey, slot: u32) -> Option<&mut Layer> {
        if self.segments.peek(slot).is_some_and(|layer| layer.key == *key) {
            return self.at_mut(slot);
        }
        self.at_mut(self.search(key)?.slot)
    }

    /// Takes a layer in, at a free slot: one of the pages if there is any. `None` if there is none.
    pub(crate) fn insert(&mut self, layer: Layer) -> Option<u32> {
        let slot = self.take_record().or_else(|| self.waiting.take())?;
        self.put(slot, layer);
        Some(slot)
    }

    /// About so many layers are to come. Without that, each growth of a hash table visits all its layers.
    pub(super) fn expect(&mut self, count: u64) {
        self.by_key.expect(count);
        // With snapshots there are far fewer chunks, and without them the table grows once.
        self.chunks.expect(count / 2);
    }

    /// These layers are about to be loaded. One by one, each would wait for memory twice. In this short loop, the processor
    /// waits for many of them at once.
    pub(crate) fn prefetch(&self, keys: &[LayerKey]) {
        keys.iter().for_each(|key| self.by_key.prefetch(layer_hash(*key)));
        for key in keys {
            let newest = self.chunks.find(chunk_hash(key.chunk), |_| true).and_then(|slot| self.segments.peek(slot));
            std::hint::black_box(newest.map(|layer| (layer.key, layer.newer)));
        }
    }

    /// Takes a layer in, at the slot in which a page has it. False if it is there already.
    pub(crate) fn load(&mut self, slot: u32, layer: Layer) -> bool {
        let neighbours = self.neighbours(layer.key);
        let is_new = self.segments.peek(neighbours.1).is_none_or(|older| older.key != layer.key);
        if is_new {
            self.claim_record(slot);
            self.link(slot, layer, neighbours);
        }
        is_new
    }

    /// Slots come in ascending order.
    pub(crate) fn claim_record(&mut self, slot: u32) {
        self.recorded.free.insert_range(u64::from(self.recorded.next)..u64::from(slot));
        self.recorded.next = slot + 1;
    }

    fn put(&mut self, slot: u32, layer: Layer) {
        let neighbours = self.neighbours(layer.key);
        self.link(slot, layer, neighbours);
    }

    /// The slots of the oldest layer of the chunk that is newer than this key, and of the layer after that.
    fn neighbours(&self, key: LayerKey) -> (u32, u32) {
        let mut newer = NOTHING;
        for layer in self.of_chunk(key.chunk) {
            if layer.key.snap_seq <= key.snap_seq {
                return (newer, layer.slot);
            }
            newer = layer.slot;
        }
        (newer, NOTHING)
    }

    fn link(&mut self, slot: u32, mut layer: Layer, (newer, older): (u32, u32)) {
        let key = layer.key;
        (layer.slot, layer.newer, layer.older) = (slot, newer, older);
        if newer != NOTHING {
            self.at_mut(newer).expect("it was just there").older = slot;
        } else if older != NOTHING {
            self.chunks.replace(chunk_hash(key.chunk), older, Some(slot));
        } else {
            self.chunks.insert(chunk_hash(key.chunk), slot, |slot| chunk_hash(self.segments.key(slot).chunk));
        }
        if older != NOTHING {
            self.at_mut(older).expect("it was just there").newer = slot;
        }
        self.by_key.insert(layer_hash(key), slot, |slot| layer_hash(self.segments.key(slot)));
        self.segments.put(layer);
    }

    /// Takes a layer out. It visits only its neighbours, however many layers the chunk has (I45).
    pub(crate) fn remove(&mut self, slot: u32) -> Option<Layer> {
        let &Layer { key, older, newer, .. } = self.at(slot)?;
        if let Some(older) = self.at_mut(older) {
            older.newer = newer;
        }
        match self.at_mut(newer) {
            Some(newer) => newer.older = older,
            None => self.chunks.replace(chunk_hash(key.chunk), slot, (older != NOTHING).then_some(older)),
        }
        self.by_key.replace(layer_hash(key), slot, None);
        if self.is_record(slot) { &mut self.recorded } else { &mut self.waiting }.give_back(slot);
        self.segments.place(slot)?.take()
    }

    /// So many records belong to no layer.
    pub(super) fn check_invariants(&self, other_records: u64) {
        assert_eq!(self.iter().count() as u64 + other_records, self.count(), "each taken slot has a layer");
        for layer in self.iter() {
            let is_own = |slot| slot == layer.slot;
            assert!(self.by_key.find(layer_hash(layer.key), is_own).is_some(), "a layer is found by its key");
            let is_newest = self.chunks.find(chunk_hash(layer.key.chunk), is_own).is_some();
            match self.segments.peek(layer.newer) {
                Some(newer) => {
                    assert!(newer.older == layer.slot && newer.key.chunk == layer.key.chunk && newer.key > layer.key)
                }
                None => assert!(is_newest, "a chunk's newest layer is found by the chunk"),
            }
            assert!(layer.older == NOTHING || self.segments.peek(layer.older).is_some_and(|older| is_own(older.newer)));
        }
    }

    /// Every layer, by slot. Only for checks: the visits are not counted.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Layer> {
        self.segments.all.iter().flat_map(|segment| segment.iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mdm_api::epoch::SnapSeq;
    use mdm_api::ids::{PgId, VtreeId};

    fn key(vtree: u64, index: u64, snap: u64) -> LayerKey {
        LayerKey { chunk: ChunkId { vtree: VtreeId(vtree), index }, snap_seq: SnapSeq(snap) }
    }

    #[test]
    fn layers_of_a_chunk_are_walked_from_the_newest_in_whatever_order_they_came() {
        let mut layers = Layers::new(10);
        for snap in [4, 1, 9, 6] {
            layers.insert(Layer::new(PgId::default(), key(1, 7, snap))).unwrap();
        }
        layers.insert(Layer::new(PgId::default(), key(1, 8, 5))).unwrap();
        let snaps = |layers: &Layers, from| -> Vec<u64> {
            layers.through(key(1, 7, from)).map(|layer| layer.key.snap_seq.0).collect()
        };
        assert_eq!(
            (snaps(&layers, 100), snaps(&layers, 6), snaps(&layers, 0)),
            (vec![9, 6, 4, 1], vec![6, 4, 1], vec![])
        );
        assert!(layers.get(&key(1, 7, 5)).is_none() && layers.get(&key(1, 7, 4)).is_some());
        for (snap, left) in [(6, vec![9, 4, 1]), (9, vec![4, 1]), (1, vec![4]), (4, vec![])] {
            let slot = layers.get(&key(1, 7, snap)).unwrap().slot;
            layers.remove(slot).unwrap();
            assert_eq!(snaps(&layers, 100), left);
        }
        assert_eq!((layers.free_slots(), layers.iter().count()), (9, 1));
    }

    #[test]
    fn slots_are_given_out_once_and_again_when_free() {
        let mut layers = Layers::new(3);
        let slots: Vec<_> = (0..4).map(|index| layers.insert(Layer::new(PgId::default(), key(1, index, 0)))).collect();
        assert_eq!(slots, [Some(0), Some(1), Some(2), None]);
        layers.remove(1).unwrap();
        assert_eq!(layers.insert(Layer::new(PgId::default(), key(2, 0, 0))), Some(1));
    }
}
