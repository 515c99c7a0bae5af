//! The first table of a pool.
//!
//! Managers of all releases compute it while they apply a command, so the result must never change. A golden test holds it still.

use std::collections::BTreeMap;

use mdm_api::ids::{DeviceId, FaultSetId, SdsId};

use super::{ONE, Slot, mix, targets};
use crate::state::FaultUnit;

const ONE_COPY: i64 = ONE as i64;

/// The members of each group, the one to be its primary first. An error says how many fault units there are, if fewer
/// than copies.
pub fn initial_table(
    slots: &BTreeMap<DeviceId, Slot>,
    copies: usize,
    pg_count: u32,
) -> Result<Vec<Vec<DeviceId>>, usize> {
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
    let count = devices_of.len();
    if count < copies {
        return Err(count);
    }
    let unit = |(unit, devices): (FaultUnit, Vec<Device>)| {
        let (FaultUnit::FaultSet(FaultSetId(number)) | FaultUnit::Sds(SdsId(number))) = unit;
        Unit { number, deficit: devices.iter().map(|device| device.deficit).sum(), shared: vec![0; count], devices }
    };
    let mut units = Units(devices_of.into_iter().map(unit).collect());
    Ok((0..pg_count).map(|index| units.group(index, copies, pg_count)).collect())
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
    /// That of its devices together.
    deficit: i64,
    /// How many groups it shares with each unit.
    shared: Vec<u32>,
    devices: Vec<Device>,
}

/// All fault units, in order.
struct Units(Vec<Unit>);

/// The place of a unit, and that of a device within it.
type Member = (usize, usize);

impl Units {
    fn device(&mut self, (unit, device): Member) -> &mut Device {
        &mut self.0[unit].devices[device]
    }

    fn group(&mut self, index: u32, copies: usize, pg_count: u32) -> Vec<DeviceId> {
        let mut members: Vec<Member> = Vec::with_capacity(copies);
        while members.len() < copies {
            let unit = self.choose_unit(index, i64::from(pg_count - index), &members);
            let member = (unit, self.choose_device(index, unit, &members));
            for (one, other) in members.iter().flat_map(|other| [(member, *other), (*other, member)]) {
                self.0[one.0].shared[other.0] += 1;
                let id = self.device(other).id;
                *self.device(one).partners.entry(id).or_insert(0) += 1;
            }
            self.0[unit].deficit -= ONE_COPY;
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

    fn choose_unit(&self, index: u32, groups_left: i64, members: &[Member]) -> usize {
        let open = || self.0.iter().enumerate().filter(|(place, _)| members.iter().all(|(taken, _)| taken != place));
        let best = open().map(|(_, unit)| unit.deficit).max().unwrap_or(0);
        // A unit that needs one of every group that is left (rounding aside) must be in this one too.
        let must = best > (groups_left - 1) * ONE_COPY + ONE_COPY / 2;
        let near = open().filter(|(_, unit)| if must { unit.deficit == best } else { unit.deficit > best - ONE_COPY });
        let shared = |place: usize| members.iter().map(|(taken, _)| self.0[*taken].shared[place]).sum::<u32>();
        let ranks = near.map(|(place, unit)| (shared(place), mix(u64::from(index) ^ unit.number), place));
        ranks.min().expect("there are at least as many units as copies, so one is left").2
    }

    fn choose_device(&self, index: u32, unit: usize, members: &[Member]) -> usize {
        let devices = &self.0[unit].devices;
        let best = devices.iter().map(|device| device.deficit).max().unwrap_or(0);
        let shared = |id: DeviceId| -> u32 {
            members.iter().filter_map(|(unit, device)| self.0[*unit].devices[*device].partners.get(&id)).sum()
        };
        let near = devices.iter().enumerate().filter(|(_, device)| device.deficit > best - ONE_COPY);
        let ranks = near.map(|(place, device)| (shared(device.id), mix(u64::from(index) ^ device.id.0), place));
        ranks.min().expect("a unit is made of devices").2
    }
}
