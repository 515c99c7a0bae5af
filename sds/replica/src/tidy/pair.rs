//! Two layers of a chunk that are to become one: what their merge takes, and what it frees.

use sds_api::block::{BLOCK_BYTES, CHUNK_AUS, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::merge::LayerMaps;

/// So many blocks may be copied to free one unit, unless space is short.
const BLOCKS_PER_FREED_UNIT: usize = 64;

/// One of the two layers, as the primary's store has it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Side {
    pub(super) key: LayerKey,
    pub(super) maps: LayerMaps,
    /// It is compressed or coded.
    pub(super) is_packed: bool,
    pub(super) is_coded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// The older layer goes into the newer one.
    Up,
    Down,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pair {
    pub(super) older: Side,
    pub(super) newer: Side,
    /// A volume writes to the newer one.
    pub(super) is_head: bool,
    /// The newer one must go into the older one, which may not exist yet.
    pub(super) is_fold: bool,
    /// The blocks that still newer layers hide from all volumes that see these two.
    pub(super) covered: BlockMap,
}

impl Pair {
    /// The source and the target.
    pub(super) fn sides(&self, direction: Direction) -> [Side; 2] {
        match direction {
            Direction::Up => [self.older, self.newer],
            Direction::Down => [self.newer, self.older],
        }
    }

    /// The same for a merge entry. Either direction moves the same blocks. The older layer stays where it can, so that
    /// a tree keeps few families.
    pub(super) fn keys(&self) -> [LayerKey; 2] {
        self.sides(if self.is_head { Direction::Up } else { Direction::Down }).map(|side| side.key)
    }

    pub(super) fn has_both_layers(&self) -> bool {
        !self.older.maps.hidden().is_empty() && !self.newer.maps.hidden().is_empty()
    }

    /// The older layer's data that the newer one does not hide.
    pub(super) fn visible(&self) -> BlockMap {
        self.older.maps.present.difference(self.newer.maps.hidden())
    }

    /// About what each copy moves for a merge entry.
    pub(super) fn moved_bytes(&self) -> usize {
        usize::from(self.visible().count().min(self.newer.maps.present.count())) * BLOCK_BYTES
    }

    /// The most fresh units that a merge entry takes. Another copy may have compressed what this one has not.
    pub(super) fn most_units(&self) -> u8 {
        self.newer.maps.units_taken(self.older.maps, true)
    }

    /// True if it frees whole units for all that it takes.
    pub(super) fn frees_what_it_takes(&self) -> bool {
        let (older, newer) = (self.older.maps, self.newer.maps);
        let is_plain = !self.older.is_packed && !self.newer.is_packed;
        is_plain && newer.units_taken(older, false) <= newer.units_freed(older)
    }

    /// True if the merged layer may take more space than both do now.
    pub(super) fn grows(&self) -> bool {
        self.newer.maps.grows(self.older.maps, self.are_packed())
    }

    pub(super) fn are_packed(&self) -> [bool; 2] {
        [self.older.is_packed, self.newer.is_packed]
    }

    /// True if it would put much data into a layer that a volume writes to, and free little.
    pub(super) fn is_minor(&self) -> bool {
        let (older, newer) = (self.older.maps, self.newer.maps);
        let merged = newer.over(older).present;
        let segments = || (0..CHUNK_AUS).filter(|segment| older.present.touches_au(*segment));
        let is_trimmed = segments().any(|segment| !merged.touches_au(segment));
        let shared = segments().filter(|segment| newer.present.touches_au(*segment)).count();
        self.is_head && !is_trimmed && usize::from(self.visible().count()) > BLOCKS_PER_FREED_UNIT * shared
    }

    /// The direction in which only zeros move, if there is one. `may_drop_head`: see [`super::empty`].
    pub(super) fn direction_without_data(&self, may_drop_head: bool) -> Option<Direction> {
        if self.newer.maps.present.is_empty() && (may_drop_head || !self.is_head) {
            return Some(Direction::Down);
        }
        (self.older.maps.present.is_empty() && !self.is_fold).then_some(Direction::Up)
    }

    /// The direction in which less is written, where there is a choice.
    pub(super) fn direction_of_writes(&self) -> Direction {
        let is_up = self.is_head || self.visible().count() <= self.newer.maps.present.count();
        if is_up && !self.is_fold { Direction::Up } else { Direction::Down }
    }

    /// The older layer's data that no volume shows.
    pub(super) fn dead(&self) -> BlockMap {
        self.older.maps.present.intersection(self.newer.maps.hidden().union(self.covered))
    }

    /// The dead blocks whose space comes free without a merge.
    pub(super) fn freeable(&self) -> BlockMap {
        self.older.maps.freeable(self.dead(), self.older.is_packed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(older: impl IntoIterator<Item = u16>, newer: impl IntoIterator<Item = u16>) -> Pair {
        let mut pair = Pair::default();
        pair.older.maps.present = older.into_iter().collect();
        pair.newer.maps.present = newer.into_iter().collect();
        pair
    }

    fn packed(mut pair: Pair, [older, newer]: [bool; 2]) -> Pair {
        pair.older.is_packed = older;
        pair.newer.is_packed = newer;
        pair
    }

    #[test]
    fn a_merge_grows_only_where_loose_or_compressed_blocks_need_a_new_unit() {
        assert!(pair(0..5, 5..10).grows() && packed(pair(0..256, 0..2), [true, false]).grows());
        assert!(packed(pair(0..256, 0..128), [true, true]).grows() && packed(pair(0..2, 2..99), [false, true]).grows());
        assert!(!pair(0..4, 4..8).grows() && !pair(0..256, 0..2).grows());
        assert!(
            !packed(pair(0..256, 0..42), [true, false]).grows() && !packed(pair(0..64, 0..99), [true, true]).grows()
        );
    }

    #[test]
    fn writes_go_where_less_is_written_and_a_layer_in_use_is_kept() {
        assert_eq!(pair(0..2, 64..128).direction_of_writes(), Direction::Up);
        let mut down = pair(64..128, 0..2);
        assert_eq!(down.direction_of_writes(), Direction::Down);
        assert_eq!(Pair { is_head: true, ..down }.direction_of_writes(), Direction::Up);
        down.newer.maps.zeroed = (64..128).collect();
        assert_eq!(down.direction_of_writes(), Direction::Up, "what is hidden need not be moved");
    }

    #[test]
    fn a_merge_that_frees_a_trimmed_unit_is_never_minor() {
        let mut head = Pair { is_head: true, ..pair(0..256, 0..2) };
        assert!(head.is_minor(), "much to copy for one unit");
        assert!(!Pair { is_head: true, ..pair(0..256, [0, 16, 64, 80]) }.is_minor());
        head.newer.maps.zeroed = (16..32).collect();
        assert!(!head.is_minor());
    }

    #[test]
    fn without_a_merge_only_dead_units_and_dead_loose_blocks_come_free() {
        let pair = Pair { covered: (8..16).chain([33]).collect(), ..pair(0..36, (0..8).chain([20, 32])) };
        assert_eq!(pair.freeable(), (0..16).chain(32..34).collect());
        assert_eq!(packed(pair, [true, false]).freeable(), (0..16).collect());
    }
}
