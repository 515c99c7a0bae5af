//! The first table of a pool.
//!
//! Managers of all releases compute it while they apply a command, so the result must never change. A golden test holds it still.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use mdm_api::ids::{DeviceId, FaultSetId, SdsId};

use super::{ONE, Slot, ZoneLimit, mix, targets};
use crate::replicated::state::FaultUnit;

const ONE_COPY: i64 = ONE as i64;

/// The members of each group, the one to be its primary first. An error says how many fault units there are, if fewer
/// than copies.
pub fn initial_table(
    slots: &BTreeMap<DeviceId, Slot>,
    copies: usize,
    pg_count: u32,
) -> Result<Vec<Vec<DeviceId>>, usize> {
    Ok(Planner::new(slots, copies, pg_count)?.collect())
}

/// [`initial_table`], one group at a time.
pub(crate) struct Planner {
    units: Units,
    copies: usize,
    indexes: Range<u32>,
}

impl Planner {
    pub(crate) fn new(slots: &BTreeMap<DeviceId, Slot>, copies: usize, pg_count: u32) -> Result<Self, usize> {
        let mut devices_of: BTreeMap<FaultUnit, Vec<Device>> = BTreeMap::new();
        for ((id, slot), target) in slots.iter().zip(targets(slots, copies, pg_count).into_values()) {
            let deficit = i64::try_from(target).unwrap_or(i64::MAX);
            devices_of.entry(slot.unit).or_default().push(Device {
                id: *id,
                target,
                deficit,
                leads: 0,
                partners: BTreeMap::new(),
            });
        }
        let (count, places) = (devices_of.len(), super::Units::of(slots.values().copied()).places());
        if places < copies {
            return Err(places);
        }
        let unit = |(unit, devices): (FaultUnit, Vec<Device>)| {
            let (FaultUnit::FaultSet(FaultSetId(number)) | FaultUnit::Sds(SdsId(number))) = unit;
            Unit { number, zone: slots[&devices[0].id].zone, shared: vec![0; count], devices }
        };
        let all: Vec<Unit> = devices_of.into_iter().map(unit).collect();
        let mut order: Vec<Rank> = all
            .iter()
            .enumerate()
            .map(|(place, unit)| Rank {
                deficit: unit.devices.iter().map(|device| device.deficit).sum(),
                number: unit.number,
                place,
            })
            .collect();
        order.sort_by_key(|rank| Reverse(rank.deficit));
        Ok(Self { units: Units { all, order, none_shared: vec![0; count] }, copies, indexes: 0..pg_count })
    }
}

impl Iterator for Planner {
    type Item = Vec<DeviceId>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.units.group(self.indexes.next()?, self.copies, self.indexes.end))
    }
}

struct Device {
    id: DeviceId,
    /// The copies that it should have, and how many it lacks, in 2^-20ths.
    target: u64,
    deficit: i64,
    leads: u64,
    /// How many groups it shares with other devices.
    partners: BTreeMap<DeviceId, u32>,
}

struct Unit {
    /// The id of its fault set or server.
    number: u64,
    zone: Option<ZoneLimit>,
    /// How many groups it shares with each unit.
    shared: Vec<u32>,
    devices: Vec<Device>,
}

/// What the choice of a unit reads of it.
#[derive(Clone, Copy)]
struct Rank {
    /// That of its devices together.
    deficit: i64,
    number: u64,
    place: usize,
}

struct Units {
    /// In order of their ids.
    all: Vec<Unit>,
    /// The greatest deficit first.
    order: Vec<Rank>,
    /// A zero for each unit.
    none_shared: Vec<u32>,
}

/// The place of a unit, and that of a device within it.
type Member = (usize, usize);

impl Units {
    fn device(&mut self, (unit, device): Member) -> &mut Device {
        &mut self.all[unit].devices[device]
    }

    fn group(&mut self, index: u32, copies: usize, pg_count: u32) -> Vec<DeviceId> {
        let mut members: Vec<Member> = Vec::with_capacity(copies);
        while members.len() < copies {
            let chosen = self.choose_unit(index, i64::from(pg_count - index), &members);
            let unit = self.order[chosen].place;
            let member = (unit, self.choose_device(index, unit, &members));
            for (one, other) in members.iter().flat_map(|other| [(member, *other), (*other, member)]) {
                self.all[one.0].shared[other.0] += 1;
                let id = self.device(other).id;
                *self.device(one).partners.entry(id).or_insert(0) += 1;
            }
            self.give_copy(chosen);
            self.device(member).deficit -= ONE_COPY;
            members.push(member);
        }
        // The primary is the device that leads the smallest share of its groups.
        members.sort_by_key(|member| {
            let device = self.device(*member);
            ((device.leads + 1) * ONE * ONE / device.target.max(1), mix(u64::from(index) ^ device.id.0))
        });
        self.device(members[0]).leads += 1;
        members.into_iter().map(|member| self.device(member).id).collect()
    }

    /// Counts a copy for the unit at this position of the order, and keeps the order.
    fn give_copy(&mut self, at: usize) {
        let rank = Rank { deficit: self.order[at].deficit - ONE_COPY, ..self.order[at] };
        let to = at + self.order[at + 1..].partition_point(|other| other.deficit > rank.deficit);
        self.order.copy_within(at + 1..=to, at);
        self.order[to] = rank;
    }

    /// Returns a position in the order.
    fn choose_unit(&self, index: u32, groups_left: i64, members: &[Member]) -> usize {
        let is_full = |zone: ZoneLimit| {
            members.iter().filter(|(taken, _)| self.all[*taken].zone == Some(zone)).count() >= zone.copies_max.into()
        };
        let is_open = |rank: &Rank| {
            members.iter().all(|(taken, _)| *taken != rank.place) && !self.all[rank.place].zone.is_some_and(is_full)
        };
        let first = self.order.iter().position(is_open).expect("there are at least as many places as copies");
        let best = self.order[first].deficit;
        // A unit that needs one of every group that is left (rounding aside) must be in this one too.
        let must = best > (groups_left - 1) * ONE_COPY + ONE_COPY / 2;
        let least = if must { best } else { best - ONE_COPY + 1 };
        let sums: Vec<u32>;
        let shared: &[u32] = match members {
            [] => &self.none_shared,
            [(only, _)] => &self.all[*only].shared,
            _ => {
                let rows = members.iter().map(|(taken, _)| &self.all[*taken].shared);
                sums = rows.fold(vec![0; self.all.len()], |sums, row| {
                    sums.iter().zip(row).map(|(sum, more)| sum + more).collect()
                });
                &sums
            }
        };
        let mut chosen = (u128::MAX, first);
        for (at, rank) in self.order[..self.order.partition_point(|rank| rank.deficit >= least)].iter().enumerate() {
            // Ids differ and `mix` is a permutation, so there are no ties.
            let key = u128::from(shared[rank.place]) << 64 | u128::from(mix(u64::from(index) ^ rank.number));
            if key < chosen.0 && is_open(rank) {
                chosen = (key, at);
            }
        }
        chosen.1
    }

    fn choose_device(&self, index: u32, unit: usize, members: &[Member]) -> usize {
        let devices = &self.all[unit].devices;
        let best = devices.iter().map(|device| device.deficit).max().unwrap_or(0);
        let shared = |id: DeviceId| -> u32 {
            members.iter().filter_map(|(unit, device)| self.all[*unit].devices[*device].partners.get(&id)).sum()
        };
        let near = devices.iter().enumerate().filter(|(_, device)| device.deficit > best - ONE_COPY);
        let ranks = near.map(|(place, device)| (shared(device.id), mix(u64::from(index) ^ device.id.0), place));
        ranks.min().expect("a unit is made of devices").2
    }
}
