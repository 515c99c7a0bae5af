//! The allocator of loose blocks. Like that of units, it is derived at each opening.
//!
//! Each family fills its own units, so the removal of a snapshot frees whole ones.
//!
//! Always true (I19): an address is given out once in the life of its unit. So only the unit needs a quarantine.

use std::collections::{BTreeMap, BTreeSet};

use sds_api::block::AU_BLOCKS;
use sds_api::listing::FamilyKey;

use crate::space::alloc::Allocator;
use crate::sparse::loose::Address;

/// Units in one part of the table.
const PART_UNITS: usize = 512;

#[derive(Default)]
pub(crate) struct SharedUnits {
    /// For each unit, the blocks in use. A part exists once one of its units was shared.
    used: Vec<Option<Box<[u16; PART_UNITS]>>>,
    parts: usize,
    /// The next address of each family, and the family of each such unit.
    next: BTreeMap<FamilyKey, Address>,
    filling: BTreeMap<u32, FamilyKey>,
    /// During a replay: the units that have become empty. A later record may have more blocks in them.
    emptied: Option<BTreeSet<u32>>,
    units: u64,
    blocks: u64,
    /// The units that get no more blocks, by the number of their blocks.
    closed: [u64; AU_BLOCKS as usize + 1],
}

impl SharedUnits {
    pub(crate) fn for_replay() -> Self {
        Self { emptied: Some(BTreeSet::new()), ..Self::default() }
    }

    /// Frees one unit that the replay has left empty. False if there is none: the replay has then ended.
    pub(crate) fn end_replay(&mut self, units: &mut Allocator, until: u64) -> bool {
        match self.emptied.as_mut().and_then(BTreeSet::pop_first) {
            Some(unit) => units.quarantine(unit, until),
            None => self.emptied = None,
        }
        self.emptied.is_some()
    }

    pub(crate) fn units(&self) -> u64 {
        self.units
    }

    pub(crate) fn blocks(&self) -> u64 {
        self.blocks
    }

    /// The number of units that [`Self::is_underused`] holds for.
    pub(crate) fn underused(&self, blocks_max: u16) -> u64 {
        self.closed[..=usize::from(blocks_max)].iter().sum()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.parts * size_of::<[u16; PART_UNITS]>()
    }

    fn used(&self, unit: u32) -> u16 {
        let part = self.used.get(unit as usize / PART_UNITS).and_then(Option::as_ref);
        part.map_or(0, |part| part[unit as usize % PART_UNITS])
    }

    /// True if the unit has at most so many blocks, and gets no more.
    pub(crate) fn is_underused(&self, unit: u32, blocks_max: u16) -> bool {
        (1..=u32::from(blocks_max)).contains(&self.used(unit).count_ones()) && !self.filling.contains_key(&unit)
    }

    fn set_used(&mut self, unit: u32, used: u16) {
        let was_filling = self.filling.contains_key(&unit);
        let number = unit as usize / PART_UNITS;
        self.used.resize_with(self.used.len().max(number + 1), || None);
        self.parts += usize::from(self.used[number].is_none());
        let part = self.used[number].get_or_insert_with(|| Box::new([0; PART_UNITS]));
        let old = std::mem::replace(&mut part[unit as usize % PART_UNITS], used);
        self.units = self.units + u64::from(used != 0) - u64::from(old != 0);
        self.blocks = self.blocks + u64::from(used.count_ones()) - u64::from(old.count_ones());
        let is_closed = used == 0 || used >> (AU_BLOCKS - 1) == 1;
        if was_filling
            && is_closed
            && let Some(family) = self.filling.remove(&unit)
        {
            self.next.remove(&family);
        }
        self.closed[old.count_ones() as usize] -= u64::from(old != 0 && !was_filling);
        self.closed[used.count_ones() as usize] += u64::from(used != 0 && (is_closed || !was_filling));
    }

    /// `used`: for each shared unit, the blocks that have an owner.
    pub(super) fn check_invariants(&self, used: &BTreeMap<u32, u16>) {
        let mut closed = [0; AU_BLOCKS as usize + 1];
        for (unit, blocks) in used {
            assert_eq!(self.used(*unit), *blocks, "I19: the blocks of the shared unit {unit}");
            closed[blocks.count_ones() as usize] += u64::from(!self.filling.contains_key(unit));
        }
        let blocks = used.values().map(|blocks| u64::from(blocks.count_ones())).sum();
        assert_eq!((self.units, self.blocks, self.closed), (used.len() as u64, blocks, closed), "the shared units");
    }

    /// The fresh units that so many more blocks of a family take.
    pub(crate) fn units_for(&self, family: FamilyKey, blocks: u16) -> u64 {
        let left = self.next.get(&family).map_or(0, |next| AU_BLOCKS - u16::from(next.index));
        blocks.saturating_sub(left).div_ceil(AU_BLOCKS).into()
    }

    /// The caller must have checked that [`Self::units_for`] are free.
    pub(crate) fn allocate(&mut self, family: FamilyKey, units: &mut Allocator) -> Address {
        let next = self.next.entry(family).or_insert_with(|| {
            let unit = units.allocate().expect("the units were counted");
            self.filling.insert(unit, family);
            Address { unit, index: 0 }
        });
        let address = *next;
        next.index += 1;
        self.set_used(address.unit, self.used(address.unit) | 1 << address.index);
        address
    }

    /// Notes at an opening that the block is in use. False if something else has it.
    pub(crate) fn claim(&mut self, Address { unit, index }: Address, units: &mut Allocator) -> bool {
        let used = self.used(unit);
        let is_shared = used != 0 || self.emptied.as_mut().is_some_and(|emptied| emptied.remove(&unit));
        let is_free = used >> index & 1 == 0 && (is_shared || units.claim(unit));
        if is_free {
            self.set_used(unit, used | 1 << index);
        }
        is_free
    }

    /// With its last block, a unit goes into quarantine. `until` must not lie before the journal's head.
    pub(crate) fn release(&mut self, Address { unit, index }: Address, units: &mut Allocator, until: u64) {
        let used = self.used(unit);
        // On a damaged device, its claim may have failed.
        if used >> index & 1 == 0 {
            return;
        }
        self.set_used(unit, used & !(1 << index));
        match &mut self.emptied {
            _ if used != 1 << index => {}
            Some(emptied) => _ = emptied.insert(unit),
            None => units.quarantine(unit, until),
        }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::SnapSeq;
    use mdm_api::ids::VtreeId;

    use super::*;

    #[test]
    fn a_family_frees_whole_units_and_no_address_is_given_twice() {
        let mut units = Allocator::new(64);
        let mut shared = SharedUnits::default();
        let family = |number: u64| (VtreeId(1), SnapSeq(number % 2));
        let given = Vec::from_iter((0..40).map(|number| shared.allocate(family(number), &mut units)));
        assert_eq!((shared.units(), shared.blocks(), shared.underused(8)), (4, 40, 0));
        assert_eq!([12, 13].map(|blocks| shared.units_for(family(0), blocks)), [0, 1]);
        given.iter().step_by(2).for_each(|address| shared.release(*address, &mut units, 1));
        assert_eq!((shared.units(), units.quarantined()), (2, 2));
        given.iter().skip(1).step_by(4).for_each(|address| shared.release(*address, &mut units, 1));
        assert_eq!(shared.underused(8), 1);
        assert!((0..40).all(|number| !given.contains(&shared.allocate(family(number), &mut units))));
    }

    #[test]
    fn a_replay_refuses_a_second_owner_and_keeps_empty_units_until_its_end() {
        let mut units = Allocator::new(64);
        let mut shared = SharedUnits::for_replay();
        units.claim(9);
        let claims = [(3, 0), (3, 0), (9, 1), (64, 0)];
        assert_eq!(
            claims.map(|(unit, index)| shared.claim(Address { unit, index }, &mut units)),
            [true, false, false, false]
        );
        shared.release(Address { unit: 3, index: 0 }, &mut units, 1);
        assert!(shared.claim(Address { unit: 3, index: 5 }, &mut units));
        shared.release(Address { unit: 3, index: 5 }, &mut units, 1);
        while shared.end_replay(&mut units, 1) {}
        assert_eq!(units.quarantined(), 1);
    }
}
