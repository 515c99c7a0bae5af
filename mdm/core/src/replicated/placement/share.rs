//! Each device's fair share, and what a pool can hold.
//!
//! A fault unit holds at most one copy of each group. One that is larger than all the others together allow gets exactly
//! one copy of every group, and the rest is shared among the rest, by size. A zone is capped in the same way, at its limit.

use std::collections::BTreeMap;

use mdm_api::ids::DeviceId;

use super::{Slot, ZoneLimit};
use crate::replicated::state::FaultUnit;

/// One replica, in the fraction that shares are counted in.
pub(crate) const ONE: u64 = 1 << 20;

/// The fault units of some devices.
pub(crate) struct Units {
    /// The largest first.
    pub(crate) weights: Vec<(FaultUnit, u128)>,
    /// Empty if the rule for zones does not apply.
    zones: BTreeMap<FaultUnit, ZoneLimit>,
}

impl Units {
    pub(crate) fn of(slots: impl Iterator<Item = Slot>) -> Self {
        let (mut weights, mut zones) = (BTreeMap::<FaultUnit, u128>::new(), BTreeMap::new());
        // The devices of a server mostly follow each other.
        let mut slots = slots.peekable();
        while let Some(first) = slots.next() {
            zones.extend(first.zone.map(|zone| (first.unit, zone)));
            let weight = weights.entry(first.unit).or_insert(0);
            *weight += u128::from(first.weight);
            while let Some(slot) = slots.next_if(|slot| slot.unit == first.unit) {
                *weight += u128::from(slot.weight);
            }
        }
        let mut weights: Vec<(FaultUnit, u128)> = weights.into_iter().collect();
        weights.sort_by_key(|(unit, weight)| (std::cmp::Reverse(*weight), *unit));
        Self { weights, zones }
    }

    pub(crate) fn count(&self) -> usize {
        self.weights.len()
    }

    /// How many copies of one group they can hold.
    pub(crate) fn places(&self) -> usize {
        let of_zones = self.sums(self.weights.iter().map(|(unit, _)| (*unit, 1)));
        let beyond = of_zones.into_iter().map(|(zone, units)| (units as usize).saturating_sub(zone.copies_max.into()));
        self.count() - beyond.sum::<usize>()
    }

    pub(crate) fn weight(&self) -> u128 {
        self.weights.iter().map(|(_, weight)| weight).sum()
    }

    /// The largest unit of each zone. Without zones, the largest of all.
    pub(crate) fn largest(&self) -> impl Iterator<Item = FaultUnit> {
        let units = self.weights.iter().rev().map(|(unit, _)| (self.zones.get(unit), *unit));
        let mut largest = BTreeMap::new();
        largest.extend(units);
        largest.into_values()
    }

    /// See [`usable_bytes`].
    pub(crate) fn usable_bytes(&self, mut copies: u8) -> u64 {
        let (mut capped, mut bytes) = (Vec::new(), u128::MAX);
        loop {
            let open = self.within(|zone| zone.is_none_or(|zone| !capped.contains(&zone)));
            bytes = bytes.min(usable_without_zones(open.clone(), copies.into()));
            match self.overfull(open.map(|(unit, weight)| (unit, weight.min(bytes))), bytes) {
                Some(zone) if zone.copies_max < copies => {
                    copies -= zone.copies_max;
                    capped.push(zone);
                }
                _ => return u64::try_from(bytes).unwrap_or(u64::MAX),
            }
        }
    }

    /// Each unit's part of so many copies of `whole`.
    fn shares(&self, mut copies: usize, whole: u128) -> BTreeMap<FaultUnit, u128> {
        let (mut capped, mut all) = (Vec::new(), BTreeMap::new());
        loop {
            let open = self.within(|zone| zone.is_none_or(|zone| !capped.contains(&zone)));
            let shares = shares_without_zones(open, copies, whole);
            let Some(zone) = self.overfull(shares.iter().copied(), whole) else {
                all.extend(shares);
                return all;
            };
            all.extend(shares_without_zones(self.within(|own| own == Some(zone)), zone.copies_max.into(), whole));
            copies = copies.saturating_sub(zone.copies_max.into());
            capped.push(zone);
        }
    }

    /// The units of some zones, the largest first.
    fn within(
        &self,
        is_meant: impl Fn(Option<ZoneLimit>) -> bool + Clone,
    ) -> impl Iterator<Item = (FaultUnit, u128)> + Clone {
        self.weights.iter().copied().filter(move |(unit, _)| is_meant(self.zones.get(unit).copied()))
    }

    fn sums(&self, amounts: impl Iterator<Item = (FaultUnit, u128)>) -> BTreeMap<ZoneLimit, u128> {
        let mut sums = BTreeMap::new();
        for (zone, amount) in amounts.filter_map(|(unit, amount)| Some((*self.zones.get(&unit)?, amount))) {
            *sums.entry(zone).or_insert(0) += amount;
        }
        sums
    }

    /// A zone whose units have more together than its limit allows, if one copy of all groups is `whole`.
    fn overfull(&self, amounts: impl Iterator<Item = (FaultUnit, u128)>, whole: u128) -> Option<ZoneLimit> {
        self.sums(amounts)
            .into_iter()
            .find(|(zone, sum)| *sum > whole * u128::from(zone.copies_max))
            .map(|(zone, _)| zone)
    }
}

fn usable_without_zones(units: impl Iterator<Item = (FaultUnit, u128)> + Clone, mut copies: u128) -> u128 {
    let mut left: u128 = units.clone().map(|(_, weight)| weight).sum();
    for (_, weight) in units {
        if copies <= 1 || weight * copies <= left {
            break;
        }
        left -= weight;
        copies -= 1;
    }
    left / copies.max(1)
}

fn shares_without_zones(
    units: impl Iterator<Item = (FaultUnit, u128)> + Clone,
    copies: usize,
    whole: u128,
) -> Vec<(FaultUnit, u128)> {
    let (mut left, mut copies_left) = (units.clone().map(|(_, weight)| weight).sum::<u128>(), copies as u128);
    let share = |(unit, weight): (FaultUnit, u128)| {
        // Largest first: once one is within its share, all that follow are.
        let fair = if weight * copies_left >= left { whole } else { whole * copies_left * weight / left };
        if fair == whole {
            left -= weight;
            copies_left = copies_left.saturating_sub(1);
        }
        (unit, fair)
    };
    units.map(share).collect()
}

/// How many replicas, in 2^-20ths, each device should have. With fewer units than copies every unit has every group.
pub(crate) fn targets(slots: &BTreeMap<DeviceId, Slot>, copies: usize, pg_count: u32) -> BTreeMap<DeviceId, u64> {
    let units = Units::of(slots.values().copied());
    let shares = units.shares(copies, u128::from(pg_count) * u128::from(ONE));
    let weights = BTreeMap::from_iter(units.weights);
    let of = |slot: &Slot| {
        u64::try_from(shares[&slot.unit] * u128::from(slot.weight) / weights[&slot.unit].max(1)).unwrap_or(u64::MAX)
    };
    slots.iter().map(|(device, slot)| (*device, of(slot))).collect()
}

/// Bytes of data that the devices can hold, with all copies: no unit counts for more than one copy of everything.
pub fn usable_bytes(slots: &BTreeMap<DeviceId, Slot>, copies: u8) -> u64 {
    Units::of(slots.values().copied()).usable_bytes(copies)
}
