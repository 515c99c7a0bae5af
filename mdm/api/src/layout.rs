//! Which placement groups keep the chunks of a V-Tree.
//!
//! A *striped* tree uses the groups that its pool has from the start. A *local* tree has groups of its own: four for each *band* of its
//! addresses. Both take their groups in *rounds*: each round of consecutive chunks has one chunk in each group of its band. A striped
//! tree is a single band.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ids::{PgId, StoragePoolId, VtreeId};
use crate::limits::PG_COUNT_MAX;
use crate::model::{StoragePool, Volume};
use crate::placement::{CHUNK_BYTES, PLACEMENT_VERSION, pg_index};

/// The groups of one band of a local tree.
pub const BAND_GROUPS: u32 = 4;
/// Later bands use the groups of the first ones again.
const BANDS: u64 = 64;
/// The indexes that each local tree has to itself.
pub const TREE_GROUPS: u32 = BAND_GROUPS * BANDS as u32;
/// The indexes of all local groups. Striped groups are below them, and the group of a store's shards is above them.
pub const LOCAL_INDEXES: Range<u32> = PG_COUNT_MAX..u32::MAX / TREE_GROUPS * TREE_GROUPS;
/// The smallest band is one round.
pub const BAND_BYTES_MIN: u64 = BAND_GROUPS as u64 * CHUNK_BYTES;

/// The two kinds of layout, as users choose them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutKind {
    /// Spread over all disks of the pool.
    #[default]
    Striped,
    /// Kept on the host of its user.
    Local,
}

impl LayoutKind {
    /// All of them, as users write them.
    pub const WORDS: &[&str] = &["striped", "local"];

    /// That of a volume.
    pub fn of(volume: &Volume) -> Self {
        if volume.is_local() { Self::Local } else { Self::Striped }
    }

    /// True for the layout that older releases know.
    pub fn is_striped(&self) -> bool {
        *self == Self::Striped
    }

    /// The word for it.
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize]
    }

    /// What a word means.
    pub fn from_word(word: &str) -> Option<Self> {
        [Self::Striped, Self::Local].into_iter().find(|kind| kind.word() == word)
    }
}

impl Volume {
    /// True if its tree has groups of its own.
    pub fn is_local(&self) -> bool {
        self.first_group.is_some()
    }
}

impl PgId {
    /// All possible striped groups of a pool.
    pub fn striped(pool: StoragePoolId) -> Range<Self> {
        Self { pool, index: 0 }..Self { pool, index: LOCAL_INDEXES.start }
    }

    /// All possible local groups of a pool.
    pub fn local(pool: StoragePoolId) -> Range<Self> {
        Self { pool, index: LOCAL_INDEXES.start }..Self { pool, index: LOCAL_INDEXES.end }
    }

    /// True if it belongs to one tree.
    pub fn is_local(self) -> bool {
        LOCAL_INDEXES.contains(&self.index)
    }

    /// The first index of its tree, if it is local.
    pub fn first_of_tree(self) -> Option<u32> {
        self.is_local().then_some(self.index / TREE_GROUPS * TREE_GROUPS)
    }
}

/// The items whose groups are in a range, of a list in the order of the groups.
pub fn within<'a, T>(all: &'a [T], range: &Range<PgId>, group: impl Fn(&T) -> PgId) -> &'a [T] {
    let [start, end] = [range.start, range.end].map(|limit| all.partition_point(|item| group(item) < limit));
    &all[start..end]
}

/// Where the chunks of one tree lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    vtree: VtreeId,
    first: PgId,
    /// The groups of a band, which are also the chunks of a round. A power of two.
    width: u32,
    /// A band has 2 to this power of chunks.
    band_bits: u32,
}

impl Layout {
    /// `None` if this release does not know how the pool places the volume.
    pub fn of(pool: &StoragePool, volume: &Volume) -> Option<Self> {
        match volume.first_group {
            _ if pool.placement_version != PLACEMENT_VERSION => None,
            None => Self::striped(pool.id, volume.vtree, pool.pg_count),
            Some(index) => Self::local(PgId { pool: pool.id, index }, volume.vtree, pool.local?.band_bytes),
        }
    }

    /// `None` unless a pool can have so many groups.
    pub fn striped(pool: StoragePoolId, vtree: VtreeId, pg_count: u32) -> Option<Self> {
        let layout = Self { vtree, first: PgId { pool, index: 0 }, width: pg_count, band_bits: u64::BITS - 1 };
        (pg_count.is_power_of_two() && pg_count <= PG_COUNT_MAX).then_some(layout)
    }

    /// `None` unless a tree can begin with this group, and have such bands.
    pub fn local(first: PgId, vtree: VtreeId, band_bytes: u64) -> Option<Self> {
        let is_band = band_bytes.is_power_of_two() && band_bytes >= BAND_BYTES_MIN;
        (is_band && first.first_of_tree() == Some(first.index)).then(|| Self {
            vtree,
            first,
            width: BAND_GROUPS,
            band_bits: (band_bytes / CHUNK_BYTES).ilog2(),
        })
    }

    /// The pool of its groups.
    pub fn pool(&self) -> StoragePoolId {
        self.first.pool
    }

    /// The tree.
    pub fn vtree(&self) -> VtreeId {
        self.vtree
    }

    /// The group that keeps a chunk.
    #[inline]
    pub fn group_of(&self, chunk: u64) -> PgId {
        let band = ((chunk >> self.band_bits) % BANDS) as u32;
        self.group(self.width * band + pg_index(self.vtree, chunk, self.width))
    }

    /// The chunks of a round.
    pub fn round_chunks(&self) -> u64 {
        self.width.into()
    }

    /// The end of so many rounds, beginning with the chunk's own, or of its band if that is sooner. Up to there, chunks lie in the groups of
    /// this round. So one question to each of these groups covers them all.
    pub fn window_end(&self, chunk: u64, rounds: u64) -> u64 {
        let band_end = ((chunk >> self.band_bits) + 1) << self.band_bits;
        band_end.min((chunk / self.round_chunks() + rounds) * self.round_chunks())
    }

    /// All groups that the tree may have, at any size. Two trees have the same range, or no group in common.
    pub fn range(&self) -> Range<PgId> {
        if self.first.is_local() { self.first..self.group(TREE_GROUPS) } else { PgId::striped(self.pool()) }
    }

    /// The groups that must exist for a volume of this size: those of each band that it has begun. In order.
    pub fn groups(&self, size_bytes: u64) -> impl ExactSizeIterator<Item = PgId> + use<> {
        let bands = size_bytes.div_ceil(CHUNK_BYTES).div_ceil(1 << self.band_bits).clamp(1, BANDS);
        let layout = *self;
        (0..self.width * bands as u32).map(move |place| layout.group(place))
    }

    /// How many chunks of a volume of this size each of its [groups](Self::groups) has.
    pub fn chunk_counts(&self, size_bytes: u64) -> Vec<u64> {
        let (chunks, width) = (size_bytes.div_ceil(CHUNK_BYTES), self.round_chunks());
        let (whole_bands, band_chunks) = (chunks >> self.band_bits, 1_u64 << self.band_bits);
        let of_band = |band: u64| {
            let whole = whole_bands / BANDS + u64::from(band < whole_bands % BANDS);
            let begun = if band == whole_bands % BANDS { chunks % band_chunks } else { 0 };
            (whole * band_chunks + begun) / width
        };
        let mut counts = Vec::from_iter((0..self.groups(size_bytes).len() as u64).map(|place| of_band(place / width)));
        (chunks / width * width..chunks).for_each(|chunk| counts[self.place_of(self.group_of(chunk))] += 1);
        counts
    }

    /// The groups in which a volume of this size has chunks, each with their number. In order.
    pub fn used_groups(&self, size_bytes: u64) -> impl Iterator<Item = (PgId, u64)> + use<> {
        self.groups(size_bytes).zip(self.chunk_counts(size_bytes)).filter(|(_, chunks)| *chunks > 0)
    }

    /// True if a volume of this size has a chunk in one of the groups.
    pub fn uses_any(&self, size_bytes: u64, groups: &BTreeSet<PgId>) -> bool {
        let chunks = size_bytes.div_ceil(CHUNK_BYTES);
        // A band whose first round is whole has chunks in all its groups.
        let begun = chunks >> self.band_bits << self.band_bits;
        let whole = ((chunks >> self.band_bits) + u64::from(chunks - begun >= self.round_chunks())).min(BANDS);
        groups.range(self.first..self.group(self.width * whole as u32)).next().is_some()
            || chunks - begun < self.round_chunks()
                && (begun..chunks).any(|chunk| groups.contains(&self.group_of(chunk)))
    }

    /// Where a group of its [range](Self::range) stands among its [groups](Self::groups).
    pub fn place_of(&self, pg: PgId) -> usize {
        (pg.index - self.first.index) as usize
    }

    fn group(&self, place: u32) -> PgId {
        PgId { index: self.first.index + place, ..self.first }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const POOL: StoragePoolId = StoragePoolId(3);
    const FIRST: PgId = PgId { pool: POOL, index: 65_792 };

    fn layouts() -> impl Strategy<Value = Layout> {
        (any::<u64>(), any::<bool>(), 0..6_u32).prop_map(|(vtree, is_local, bits)| match is_local {
            true => Layout::local(FIRST, VtreeId(vtree), BAND_BYTES_MIN << bits).unwrap(),
            false => Layout::striped(POOL, VtreeId(vtree), 1 << bits).unwrap(),
        })
    }

    /// Small sizes as often as those beyond the last band.
    fn chunks() -> impl Strategy<Value = u64> {
        (0..14_u32).prop_flat_map(|bits| 1..=1_u64 << bits)
    }

    #[test]
    fn the_groups_of_local_trees_never_change() {
        let layout = Layout::local(FIRST, VtreeId(1), 64 << 30).unwrap();
        let chunks = [0, 1, 2, 3, 65_535, 65_536, 777_777, 4_194_303, 4_194_304, (1 << 30) - 1];
        assert_eq!(chunks.map(|chunk| layout.group_of(chunk).index - FIRST.index), [0, 3, 2, 1, 3, 7, 45, 252, 0, 252]);
    }

    #[test]
    fn a_volume_has_four_groups_for_each_band_up_to_256() {
        let layout = Layout::local(FIRST, VtreeId(1), 64 << 30).unwrap();
        assert_eq!(
            [1, 10, 64, 65, 1000, 4096, 1 << 20].map(|gib| layout.groups(gib << 30).len()),
            [4, 4, 4, 8, 64, 256, 256]
        );
    }

    #[test]
    fn impossible_layouts_are_refused() {
        for (index, band_bytes) in
            [(0, 4 << 20), (65_537, 4 << 20), (u32::MAX - 255, 4 << 20), (65_536, 2 << 20), (65_536, 12 << 20)]
        {
            assert_eq!(Layout::local(PgId { pool: POOL, index }, VtreeId(1), band_bytes), None, "{index} {band_bytes}");
        }
        assert_eq!([0, 3, 2 * PG_COUNT_MAX].map(|count| Layout::striped(POOL, VtreeId(1), count)), [None; 3]);
    }

    proptest! {
        #[test]
        fn a_striped_tree_lies_where_it_always_did(vtree: u64, chunk in 0..1_u64 << 40, bits in 0..=16_u32) {
            let layout = Layout::striped(POOL, VtreeId(vtree), 1 << bits).unwrap();
            prop_assert_eq!(layout.group_of(chunk).index, pg_index(VtreeId(vtree), chunk, 1 << bits));
        }

        #[test]
        fn the_groups_of_a_volume_are_those_of_its_chunks(layout in layouts(), chunks in chunks(), place in 0..TREE_GROUPS) {
            let (size_bytes, mut counted) = (chunks * CHUNK_BYTES, BTreeMap::new());
            (0..chunks).for_each(|chunk| *counted.entry(layout.group_of(chunk)).or_insert(0) += 1);
            prop_assert_eq!(&BTreeMap::from_iter(layout.used_groups(size_bytes)), &counted);
            prop_assert!(layout.groups(size_bytes).all(|pg| layout.range().contains(&pg)));
            let meant = layout.group(place % (2 * layout.groups(size_bytes).len() as u32));
            prop_assert_eq!(layout.uses_any(size_bytes, &[meant].into()), counted.contains_key(&meant));
        }

        #[test]
        fn a_window_lies_in_the_groups_of_its_first_round(layout in layouts(), chunk in chunks(), rounds in 1..300_u64) {
            let (first, end) = (chunk / layout.round_chunks() * layout.round_chunks(), layout.window_end(chunk, rounds));
            let groups = |end: u64| BTreeSet::from_iter((first..end).map(|chunk| layout.group_of(chunk)));
            prop_assert!(end > chunk && end - first <= rounds * layout.round_chunks());
            prop_assert_eq!(groups(end), groups(first + layout.round_chunks()));
        }
    }
}
