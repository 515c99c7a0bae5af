//! Decides when the loose blocks of underused units move to new ones, and which.
//!
//! Nothing leads from a unit to its layers. So a sweep visits all slots, and chooses units as it meets them.

use mdm_api::epoch::Nanos;
use mdm_api::space::{Fill, Use, allowance, repacking_is_urgent};
use sds_api::blockmap::BlockMap;
use sds_api::merge::SPARSE_BLOCKS_MAX;

use crate::bit_set::BitSet;
use crate::space::shared_units::SharedUnits;
use crate::sparse::loose::LooseBlocks;

/// The least time between two sweeps. It is also the time after which a removal counts as ended.
const PAUSE_MS: u64 = 5000;
/// The pause doubles so often while sweeps move nothing: to about ten minutes.
const DOUBLINGS_MAX: u32 = 7;
/// A sweep is due when this part of the shared units is underused; or the second part, on a nearly full device.
const UNDERUSED_PART: u64 = 8;
const UNDERUSED_PART_WHEN_SHORT: u64 = 64;
/// A full device also repacks units with up to so many blocks.
const BLOCKS_MAX_WHEN_FULL: u16 = 14;

struct Sweep {
    slot: u32,
    /// Units with more blocks stay.
    blocks_max: u16,
    chosen: BitSet,
    /// A unit is free only when all its blocks have moved, so the free space limits how many are chosen.
    chosen_max: u64,
}

#[derive(Default)]
pub(crate) struct Repacker {
    sweep: Option<Sweep>,
    last_sweep: Nanos,
    /// Sweeps that have begun since a block was moved.
    idle_sweeps: u32,
    /// When a merge or a removal has last freed a loose block.
    pub(crate) last_release: Nanos,
}

impl Repacker {
    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    /// `spare_units`: those of all `units` that nothing is promised.
    pub(crate) fn begin_if_due(&mut self, now: Nanos, shared: &SharedUnits, spare_units: u64, units: u64) {
        let fill = Fill { units, free_units: spare_units, ..Fill::default() };
        let chosen_max = allowance(Use::Repack, &fill, 1).unwrap_or(0);
        let has_new_holes = self.last_release > self.last_sweep;
        let pause_ms = if has_new_holes { PAUSE_MS } else { PAUSE_MS << self.idle_sweeps };
        if self.is_sweeping() || chosen_max == 0 || now.ms_since(self.last_sweep) < pause_ms {
            return;
        }
        // A removal in progress empties its units by itself.
        let is_quiet = now.ms_since(self.last_release) >= PAUSE_MS;
        let is_full = repacking_is_urgent(units, spare_units);
        let blocks_max = if is_quiet && is_full { BLOCKS_MAX_WHEN_FULL } else { SPARSE_BLOCKS_MAX };
        let underused = shared.underused(blocks_max);
        let is_short = underused * UNDERUSED_PART >= spare_units;
        let part = if is_short { UNDERUSED_PART_WHEN_SHORT } else { UNDERUSED_PART };
        if (is_quiet || is_short) && underused >= 2 && underused * part >= shared.units() {
            self.sweep = Some(Sweep { slot: 0, blocks_max, chosen: BitSet::default(), chosen_max });
            self.idle_sweeps = DOUBLINGS_MAX.min(self.idle_sweeps + 1);
        }
    }

    pub(crate) fn blocks_moved(&mut self) {
        self.idle_sweeps = 0;
    }

    /// The next of so many slots. After the last one, the sweep ends.
    pub(crate) fn next_slot(&mut self, now: Nanos, slots: u32) -> Option<u32> {
        self.last_sweep = now;
        self.sweep.take_if(|sweep| sweep.slot >= slots);
        let sweep = self.sweep.as_mut()?;
        sweep.slot += 1;
        Some(sweep.slot - 1)
    }

    /// The blocks of a layer that should move.
    pub(crate) fn choose(&mut self, loose: &LooseBlocks, shared: &SharedUnits) -> BlockMap {
        let Some(sweep) = &mut self.sweep else { return BlockMap::EMPTY };
        let mut blocks = BlockMap::EMPTY;
        for (block, address) in loose.iter().filter(|(_, address)| shared.is_underused(address.unit, sweep.blocks_max))
        {
            let unit = u64::from(address.unit);
            if sweep.chosen.contains(unit) || sweep.chosen.count() < sweep.chosen_max {
                sweep.chosen.set(unit, true);
                blocks.insert(block);
            }
        }
        blocks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::space::alloc::Allocator;

    fn units_with_few_holes() -> SharedUnits {
        let mut units = Allocator::new(1000);
        let mut shared = SharedUnits::default();
        let addresses = Vec::from_iter((0..160).map(|_| shared.allocate(Default::default(), &mut units)));
        addresses.into_iter().step_by(8).for_each(|address| shared.release(address, &mut units, 1));
        shared
    }

    #[test]
    fn sweeps_that_move_nothing_become_rare_and_none_begins_without_spare_units() {
        let shared = units_with_few_holes();
        for (spare_units, sweeps_in_an_hour) in [(1, 0), (50, 11)] {
            let mut repacker = Repacker::default();
            let sweeps = (0..3600).map(|second| Nanos(0).plus_ms(second * 1000)).filter(|now| {
                repacker.begin_if_due(*now, &shared, spare_units, 1000);
                repacker.is_sweeping() && repacker.next_slot(*now, 0).is_none()
            });
            assert_eq!(sweeps.count(), sweeps_in_an_hour);
        }
    }

    #[test]
    fn only_a_full_device_repacks_units_with_few_holes() {
        let shared = units_with_few_holes();
        let mut repacker = Repacker::default();
        for (spare_units, is_due) in [(500, false), (50, true)] {
            repacker.begin_if_due(Nanos(0).plus_ms(PAUSE_MS), &shared, spare_units, 1000);
            assert_eq!(repacker.is_sweeping(), is_due);
        }
    }
}
