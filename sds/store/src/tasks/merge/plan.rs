//! Decides where the blocks of two merged layers will be. As few as possible move.

use sds_api::block::CHUNK_AUS;
use sds_api::blockmap::BlockMap;

use crate::journal::record::NO_AU;
use crate::placement::Placement;
use crate::sparse::loose::may_be_loose;

#[derive(Debug)]
pub(crate) struct MergePlan {
    pub(crate) merged: Placement,
    /// The segments that still need a fresh unit, one bit each.
    pub(crate) fresh: u16,
    pub(crate) moved: BlockMap,
}

pub(crate) fn plan(older: &Placement, newer: &Placement) -> MergePlan {
    let hidden = newer.maps.hidden();
    let visible = BlockMap::ALL.difference(hidden);
    // A layer has one pack or one stripe, so the cold blocks of another pack become plain. Primaries order no merge of two stripes.
    let stripe = older.stripe.as_ref().and_then(|stripe| stripe.restricted_to(visible));
    let stripe = stripe.map(Box::new).or_else(|| newer.stripe.clone());
    let pack = older.pack_of(visible).or_else(|| newer.pack.clone()).filter(|_| stripe.is_none());
    let merged = Placement { maps: newer.maps.over(older.maps), pack, stripe, ..Placement::default() };
    let mut plan = MergePlan { merged, fresh: 0, moved: BlockMap::EMPTY };
    let sides = [(older, older.plain().difference(hidden)), (newer, newer.plain())];
    for segment in 0..CHUNK_AUS {
        plan.place(segment, sides.map(|(layer, plain)| (layer, plain.in_segment(segment))));
    }
    plan
}

impl MergePlan {
    /// `sides`: both layers, each with its visible plain blocks in the segment.
    fn place(&mut self, segment: usize, sides: [(&Placement, BlockMap); 2]) {
        let merged = &mut self.merged;
        let wanted = merged.plain().in_segment(segment);
        if wanted.is_empty() {
            return;
        }
        let without_unit = || sides.iter().filter(|(layer, _)| layer.aus[segment] == NO_AU);
        let is_all_loose = without_unit().map(|(_, blocks)| blocks.count()).sum::<u16>() == wanted.count();
        if is_all_loose && may_be_loose(&merged.maps.present, &merged.cold(), segment) {
            for (layer, blocks) in without_unit() {
                let visible = layer.loose.iter().filter(|(block, _)| blocks.contains(*block));
                visible.for_each(|(block, address)| merged.loose.insert(block, address));
            }
            return;
        }
        let with_unit = sides.iter().filter(|(layer, _)| layer.aus[segment] != NO_AU);
        let fuller = with_unit.max_by_key(|(_, blocks)| blocks.count());
        let (unit, staying) = fuller.map_or((NO_AU, BlockMap::EMPTY), |(layer, blocks)| (layer.aus[segment], *blocks));
        merged.aus[segment] = unit;
        self.fresh |= u16::from(unit == NO_AU) << segment;
        self.moved = self.moved.union(wanted.difference(staying));
    }
}

#[cfg(test)]
mod tests {
    use random::Random;

    use super::*;

    #[test]
    fn each_visible_block_stays_or_moves_within_the_space_that_the_primary_expects() {
        let mut random = Random(1);
        for _ in 0..random::cases(2000) {
            let older = Placement::random(&mut random, 1000);
            let newer = Placement::random(&mut random, 2000);
            let MergePlan { mut merged, fresh, moved } = plan(&older, &newer);
            let has_packs = older.pack.is_some() || newer.pack.is_some();
            assert!(fresh.count_ones() <= newer.maps.units_taken(older.maps, has_packs).into());
            let freed = older.units().count() + newer.units().count() - merged.units().count();
            assert!(has_packs || freed >= newer.maps.units_freed(older.maps).into());
            (0..CHUNK_AUS).filter(|segment| fresh >> segment & 1 == 1).for_each(|segment| merged.aus[segment] = 1);
            assert!(merged.loose.fits(&merged.maps.present, &merged.plain(), &merged.aus));
            for block in merged.plain().iter() {
                let owner = if newer.maps.present.contains(block) { &newer } else { &older };
                let stays = owner.plain().contains(block) && owner.address(block) == merged.address(block);
                assert_eq!(stays, !moved.contains(block));
            }
        }
    }

    #[test]
    fn a_merge_with_a_full_layer_moves_at_most_the_changed_blocks() {
        let mut full = Placement { aus: std::array::from_fn(|segment| segment as u32), ..Placement::default() };
        full.maps.present = BlockMap::ALL;
        let mut random = Random(2);
        for _ in 0..random::cases(500) {
            let newer = Placement::random(&mut random, 1000);
            let plan = plan(&full, &newer);
            assert!(plan.fresh == 0 && plan.moved.count() <= newer.maps.present.count());
        }
    }
}
