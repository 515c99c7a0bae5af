//! Decides whether the copies merge two layers by themselves, on one entry without data.
//!
//! Such a merge cannot stop at a bad block, and needs both layers on every copy. So only a healthy group orders one.

use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, CHUNK_AUS, LayerKey};
use sds_api::merge::{LayerMaps, segment_space};

use super::plan::Step;
use crate::credits::{CreditCheck, Ticket, merge_cost};
use crate::replica::{Cx, Replica};

#[derive(Clone, Copy, Debug)]
pub(super) struct LocalMerge {
    pub(super) source: LayerKey,
    pub(super) target: LayerKey,
    older: LayerMaps,
    newer: LayerMaps,
    has_packs: bool,
    /// A full pool may leave these two layers as they are.
    is_optional: bool,
}

pub(super) enum Decision {
    /// With credit for so many units.
    Order {
        units: u8,
    },
    Wait,
    /// The primary reads the blocks, and orders them as writes.
    Write,
    /// It would take space that the pool lacks. The newer layers of the chunk are merged meanwhile.
    Skip,
}

impl LocalMerge {
    /// For the first two layers of a step. `None` if one of them does not exist.
    pub(super) fn new(step: &Step, [older, newer]: [LayerMaps; 2], has_packs: bool) -> Option<Self> {
        // Either way moves the same blocks. The older layer stays where it can, so that a tree keeps few families.
        let is_up = step.is_head && step.layers.len() == 2;
        let source = step.layers[usize::from(!is_up)];
        let target = step.layers[usize::from(is_up)];
        (!older.hidden().is_empty() && !newer.hidden().is_empty()).then_some(Self {
            source,
            target,
            older,
            newer,
            has_packs,
            // Only a merge lets compression free the overwritten blocks of a pack.
            is_optional: !step.is_fold && (!has_packs || step.layers.len() > 2),
        })
    }

    /// About what each copy moves.
    pub(super) fn bytes(&self) -> usize {
        let visible = self.older.present.difference(self.newer.hidden());
        usize::from(visible.count().min(self.newer.present.count())) * BLOCK_BYTES
    }

    /// True if the merged layer takes more space than both do now.
    fn grows(&self) -> bool {
        let merged = self.newer.over(self.older);
        let growth = |segment| {
            let counts = [self.older, self.newer, merged].map(|maps| maps.present.in_segment(segment).count());
            let [older, newer, merged] = counts.map(segment_space);
            // Blocks beside compressed ones cannot be loose.
            let keeps_pack = self.has_packs && older == AU_BLOCKS && (1..AU_BLOCKS).contains(&newer);
            i32::from(merged) - i32::from(newer) - if keeps_pack { 0 } else { i32::from(older) }
        };
        (0..CHUNK_AUS).map(growth).sum::<i32>() > 0
    }

    /// True if it may borrow from the space that a full device keeps back.
    fn frees_what_it_takes(&self) -> bool {
        !self.has_packs && self.newer.units_taken(self.older, false) <= self.newer.units_freed(self.older)
    }
}

impl Replica {
    pub(super) fn decide_local_merge(&mut self, cx: &Cx<'_>, merge: &LocalMerge) -> Decision {
        if !cx.context.background.merges_locally || !self.is_healthy() {
            return Decision::Write;
        }
        // Another copy may have compressed what this one has not.
        let most = merge.newer.units_taken(merge.older, true);
        for units in [most].into_iter().chain(merge.frees_what_it_takes().then_some(0)) {
            let cost = cx.context.credits.charge(merge.target, merge_cost(units));
            match self.check_credit(cx.context, cost, Ticket::FIRST) {
                CreditCheck::Enough if self.has_room_to_tidy() => return Decision::Order { units },
                CreditCheck::Enough | CreditCheck::Wait => return Decision::Wait,
                CreditCheck::NoSpace => {}
            }
        }
        if merge.is_optional && merge.grows() { Decision::Skip } else { Decision::Write }
    }

    /// True if it has several copies, all are in sync, and no block is known to be bad.
    fn is_healthy(&mut self) -> bool {
        let is_settled = self
            .config
            .as_ref()
            .is_some_and(|config| config.isr.len() > 1 && config.learners.is_empty() && config.extra.kept.is_empty());
        is_settled && !self.has_bad_blocks() && self.lead().members.values().all(|member| member.resync.is_none())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn grows(older: Range<u16>, newer: Range<u16>, has_packs: bool) -> bool {
        let step = Step { layers: [LayerKey::default(); 2].into(), is_head: false, is_fold: false, is_small: false };
        let maps = [older, newer].map(|blocks| LayerMaps { present: blocks.collect(), ..LayerMaps::default() });
        LocalMerge::new(&step, maps, has_packs).unwrap().grows()
    }

    #[test]
    fn a_merge_grows_only_where_loose_blocks_need_a_new_unit() {
        assert!(grows(0..5, 5..10, false) && grows(0..256, 0..2, true));
        assert!(!grows(0..4, 4..8, true) && !grows(0..256, 0..2, false) && !grows(0..256, 0..34, true));
    }
}
