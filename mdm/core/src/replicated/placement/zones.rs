//! The rule for zones: a zone holds at most ⌈copies ÷ zones⌉ copies of a group, or more if the other zones have too few fault units.
//!
//! Unlike the rule for fault units, it may be broken to save the last copy of a group.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::ZoneId;

use super::Slot;
use crate::replicated::state::FaultUnit;

/// The zone of a device in a pool that follows the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ZoneLimit {
    pub zone: ZoneId,
    /// The same for all devices of the pool.
    pub copies_max: u8,
}

/// The limit of a pool with devices in these fault units and zones. `None` unless all have a zone, and there are several.
pub(crate) fn zone_copies_max(places: impl Iterator<Item = (FaultUnit, Option<ZoneId>)>, copies: u8) -> Option<u8> {
    let mut units: BTreeMap<ZoneId, BTreeSet<FaultUnit>> = BTreeMap::new();
    for (unit, zone) in places {
        units.entry(zone?).or_default().insert(unit);
    }
    let has_places =
        |most: &u8| units.values().map(|own| own.len().min((*most).into())).sum::<usize>() >= copies.into();
    // With fewer fault units than copies, the pool has no volume yet or waits for a server.
    (units.len() > 1).then(|| (1..copies).find(has_places).unwrap_or(copies.div_ceil(2)))
}

/// The fault units and zones in which a group has copies.
#[derive(Clone, Debug, Default)]
pub struct Taken {
    units: Vec<FaultUnit>,
    /// The zone of each unit whose copy counts towards the limit.
    zones: Vec<ZoneLimit>,
}

impl Taken {
    /// Places without regard to zones.
    pub(crate) fn of_units(units: &[FaultUnit]) -> Self {
        Self { units: units.to_vec(), zones: Vec::new() }
    }

    /// Adds a copy that is expected back. It keeps its place in its zone, and another device of its unit may replace it.
    pub(crate) fn add_zone(&mut self, slot: Slot) {
        self.zones.extend(slot.zone);
    }

    /// The same fault units, without the rule for zones.
    pub(crate) fn without_zones(self) -> Self {
        Self { zones: Vec::new(), ..self }
    }

    /// True if one more copy may be placed there.
    pub(crate) fn is_free(&self, unit: FaultUnit, zone: Option<ZoneLimit>) -> bool {
        !self.units.contains(&unit) && !self.is_full(zone)
    }

    /// True if the zone has as many copies as it may have, or more.
    pub(crate) fn is_full(&self, zone: Option<ZoneLimit>) -> bool {
        zone.is_some_and(|own| self.count(own) >= own.copies_max.into())
    }

    /// True if the zone has more copies than it may have.
    pub(crate) fn is_over(&self, zone: Option<ZoneLimit>) -> bool {
        zone.is_some_and(|own| self.count(own) > own.copies_max.into())
    }

    /// True if any zone has.
    pub(crate) fn is_crowded(&self) -> bool {
        self.zones.iter().any(|zone| self.is_over(Some(*zone)))
    }

    fn count(&self, zone: ZoneLimit) -> usize {
        self.zones.iter().filter(|own| **own == zone).count()
    }
}

impl FromIterator<Slot> for Taken {
    /// Copies in one fault unit count as one.
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut taken = Self::default();
        for slot in slots {
            if !taken.units.contains(&slot.unit) {
                taken.units.push(slot.unit);
                taken.add_zone(slot);
            }
        }
        taken
    }
}
