//! Whether a pool can restore all copies and shards after it has lost a server or a fault set for good. No space is reserved for that: a
//! reserve would stop writes now to avoid a possible stop later.

use std::collections::BTreeMap;

use mdm_api::advice::Healing;
use mdm_api::ids::{SdsId, ZoneId};
use mdm_api::model::StoragePool;
use mdm_api::mutants::{self, Mutant};

use crate::observed::room::{data_bytes, holds_mix, table_bytes};
use crate::observed::survey::Survey;
use crate::replicated::placement::{Slot, Units};
use crate::replicated::state::FaultUnit;

/// The worst loss of one kind that leaves enough fault units for a rebuild.
#[derive(Clone, Copy)]
pub(crate) struct Loss {
    pub(crate) unit: FaultUnit,
    /// A data server of the lost host, if the rest of its fault set stays.
    pub(crate) server: Option<SdsId>,
    /// The most data for which the rest has space.
    pub(crate) fits: u64,
}

/// What a pool can rebuild.
#[derive(Default)]
pub(crate) struct Prospects {
    /// After the loss of any fault unit. `None`: it has no working device, or the amount of its data is unknown.
    pub(crate) of_unit: Option<Healing>,
    /// After the loss of any host. `None` unless a fault set has several.
    pub(crate) of_server: Option<Healing>,
    /// That of a fault unit, or else that of a host.
    pub(crate) loss: Option<Loss>,
    /// The most data that fits on the rest with all copies after that loss.
    pub(crate) healable_bytes: Option<u64>,
}

impl Prospects {
    /// `host_of` gives the same number to the data servers of one host.
    pub(crate) fn of(survey: &Survey<'_>, pool: &StoragePool, host_of: impl Fn(SdsId) -> Option<usize>) -> Self {
        let mut holding = survey.in_pool(pool.id).filter(|row| row.copies > 0).peekable();
        let is_unknown = holding.peek().is_some() && holding.all(|row| row.report.is_none());
        let Some(devices) = Working::of(survey, pool, host_of).filter(|_| !is_unknown) else { return Self::default() };
        let (data, table) = (data_bytes(survey, pool), table_bytes(survey, pool));
        let judge = |loss: Option<Loss>| loss.map_or(Healing::NeedsServer, |loss| devices.needs(data.max(table), loss));
        let worst = |losses: &[Option<Loss>]| losses.iter().flatten().copied().min_by_key(|loss| loss.fits);
        let judge_all = |losses: &[Option<Loss>]| match judge(worst(losses)) {
            // A rebuild that fills the pool is worse than none.
            Healing::Possible if losses.iter().any(Option::is_none) => Healing::NeedsServer,
            healing => healing,
        };
        let (units, hosts) = (devices.without_largest_units(), devices.without_largest_hosts());
        let of_unit = judge_all(&units);
        let of_server =
            (!hosts.is_empty()).then(|| if of_unit == Healing::Possible { of_unit } else { judge_all(&hosts) });
        let loss = worst(&units).or(worst(&hosts));
        // Where records run out first, only a part of the space can be used.
        let usable =
            |fits| if table > data { (u128::from(fits) * u128::from(data) / u128::from(table)) as u64 } else { fits };
        Self { of_unit: Some(of_unit), of_server, loss, healable_bytes: loss.map(|loss| usable(loss.fits)) }
    }

    /// By how many bytes all servers together must grow before the copies fit after [`Self::loss`].
    pub(crate) fn missing_bytes(&self) -> Option<u64> {
        [self.of_unit, self.of_server].into_iter().find_map(|healing| match healing? {
            Healing::NeedsBytes(bytes) => Some(bytes),
            Healing::Possible | Healing::NeedsServer => None,
        })
    }
}

/// The part of a fault unit that is on one host.
type Part = (FaultUnit, Option<usize>);

/// The devices of a pool that could take copies now.
struct Working<'a> {
    survey: &'a Survey<'a>,
    pool: &'a StoragePool,
    devices: Vec<(Slot, SdsId, Part)>,
    /// Not empty.
    units: Units,
}

impl<'a> Working<'a> {
    fn of(survey: &'a Survey<'a>, pool: &'a StoragePool, host_of: impl Fn(SdsId) -> Option<usize>) -> Option<Self> {
        let rows = survey.in_pool(pool.id).filter(|row| row.is_fit && !row.report.is_some_and(|report| report.silent));
        let devices = Vec::from_iter(rows.filter_map(|row| {
            let (slot, sds) = (row.slot?, row.device.sds);
            let host = if matches!(slot.unit, FaultUnit::FaultSet(_)) { host_of(sds) } else { None };
            Some((slot, sds, (slot.unit, host)))
        }));
        let units = Units::of(devices.iter().map(|(slot, ..)| *slot));
        (units.count() > 0).then_some(Self { survey, pool, devices, units })
    }

    /// The fault units that copies and rows need.
    fn units_needed(&self) -> usize {
        usize::from(self.pool.copies).max(self.survey.widest_row(self.pool.id))
    }

    /// The most data that fits without some devices. `None`: too few fault units are left.
    fn fits_without(&self, is_lost: impl Fn(Part) -> bool) -> Option<u64> {
        let rest = Vec::from_iter(self.devices.iter().filter(|(.., part)| !is_lost(*part)).map(|(slot, ..)| *slot));
        (Units::of(rest.iter().copied()).places() >= self.units_needed())
            .then(|| holds_mix(self.survey, &rest, self.pool))
    }

    /// The losses of a fault unit among which the worst is; `None` for one that cannot be rebuilt.
    fn without_largest_units(&self) -> Vec<Option<Loss>> {
        let loss = |unit| Some(Loss { unit, server: None, fits: self.fits_without(|(own, _)| own == unit)? });
        self.units.largest().map(loss).collect()
    }

    /// The losses of a host among which the worst is; `None` for one that cannot be rebuilt. Empty unless a fault set has several hosts.
    fn without_largest_hosts(&self) -> Vec<Option<Loss>> {
        let mut parts: BTreeMap<Part, (u128, SdsId)> = BTreeMap::new();
        for (slot, sds, part) in &self.devices {
            parts.entry(*part).or_insert((0, *sds)).0 += u128::from(slot.weight);
        }
        if parts.len() == self.units.count() || mutants::is_on(Mutant::NoRebuildWithinFaultSet) {
            return Vec::new();
        }
        // Only the largest units can have a copy of every group. Among the others, only the zone and the size of a host matter.
        let largest = Vec::from_iter(self.units.weights.iter().take(self.units_needed()).map(|(unit, _)| *unit));
        let mut worst: BTreeMap<(Option<ZoneId>, Option<FaultUnit>), (u128, SdsId, Part)> = BTreeMap::new();
        for (part, (size, sds)) in parts {
            let zone = self.survey.state().sds()[&sds].zone;
            let known = worst.entry((zone, largest.contains(&part.0).then_some(part.0))).or_insert((size, sds, part));
            if size > known.0 {
                *known = (size, sds, part);
            }
        }
        let loss = |(_, sds, part): (u128, SdsId, Part)| {
            Some(Loss { unit: part.0, server: Some(sds), fits: self.fits_without(|own| own == part)? })
        };
        worst.into_values().map(loss).collect()
    }

    /// Whether so much data fits after a loss.
    fn needs(&self, data: u64, loss: Loss) -> Healing {
        let missing = data.saturating_sub(loss.fits);
        let mutant = if loss.server.is_some() { Mutant::HealWithoutSpaceInFaultSet } else { Mutant::HealWithoutSpace };
        if missing == 0 || mutants::is_on(mutant) {
            return Healing::Possible;
        }
        // What fits grows like the servers, if all of them grow alike.
        let bytes = (self.units.weight() * u128::from(missing)).div_ceil(u128::from(loss.fits.max(1)));
        // A device holds whole groups, so each new one may leave the space of a group unused.
        let (largest, _) = self.survey.local(self.pool.id).largest;
        let group_bytes = largest.max(data / u64::from(self.pool.pg_count.max(1)));
        let bytes = bytes + self.units.count() as u128 * u128::from(group_bytes);
        Healing::NeedsBytes(u64::try_from(bytes).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mdm_api::control::DeviceReport;
    use mdm_api::ids::{DeviceId, SdsId};

    use super::*;
    use crate::testing::{GIB, World};

    /// Servers with a device of each of these sizes in MiB, and a volume.
    fn pool(sizes: &[u64], copies: u8) -> World {
        let mut world = World::new(sizes.len(), 0, copies, 64);
        let servers: Vec<SdsId> = world.state.sds().keys().copied().collect();
        for (sds, size) in servers.into_iter().zip(sizes) {
            grow(&mut world, sds, *size);
        }
        world.add_volume("v", GIB);
        world
    }

    fn grow(world: &mut World, sds: SdsId, mib: u64) {
        let path = format!("/dev/disk{}", world.state.devices().len());
        world.add_device_of(sds, &path, mib << 20);
    }

    /// With so many MiB of data, each counted once.
    fn ask(world: &World, data_mib: u64) -> Option<Healing> {
        prospects(world, data_mib, |sds| Some(sds.0 as usize)).of_unit
    }

    fn prospects(world: &World, data_mib: u64, host_of: fn(SdsId) -> Option<usize>) -> Prospects {
        let state = &world.state;
        let pool = state.storage_pools().values().next().unwrap();
        let groups = u64::from(pool.pg_count);
        let mut held: BTreeMap<DeviceId, u64> = BTreeMap::new();
        state
            .pgs()
            .values()
            .flat_map(|record| record.members())
            .for_each(|member| *held.entry(member).or_default() += 1);
        let report = |(device, copies): (&DeviceId, &u64)| {
            let used_bytes = (data_mib << 20) * copies / groups;
            DeviceReport { device: *device, used_bytes, free_bytes: GIB, ..DeviceReport::default() }
        };
        let reports: Vec<DeviceReport> = held.iter().map(report).collect();
        let survey = Survey::with(state, |device| reports.iter().find(|report| report.device == device.id));
        Prospects::of(&survey, pool, host_of)
    }

    /// Fault sets of servers with a device of each of these sizes in MiB, and a volume with two copies.
    fn rooms(sets: &[&[u64]]) -> World {
        let mut world = World::new(sets.concat().len(), 0, 2, 64);
        let mut servers = Vec::from_iter(world.state.sds().keys().copied()).into_iter();
        for (number, sizes) in sets.iter().enumerate() {
            let own = Vec::from_iter(servers.by_ref().take(sizes.len()));
            world.add_fault_set(&format!("room{number}"), &own);
            own.into_iter().zip(*sizes).for_each(|(sds, size)| grow(&mut world, sds, *size));
        }
        world.add_volume("v", GIB);
        world
    }

    fn of_server(world: &World, data_mib: u64) -> Option<Healing> {
        prospects(world, data_mib, |sds| Some(sds.0 as usize)).of_server
    }

    #[test]
    fn without_a_spare_fault_set_a_server_must_fit_into_the_rest_of_its_own() {
        let mut world = rooms(&[&[4096, 4096], &[4096, 4096]]);
        assert_eq!(ask(&world, 3000), Some(Healing::NeedsServer));
        assert_eq!(of_server(&world, 3000), Some(Healing::Possible));
        let Some(Healing::NeedsBytes(bytes)) = of_server(&world, 5000) else { panic!() };
        for sds in world.state.sds().keys().copied().collect::<Vec<_>>() {
            grow(&mut world, sds, (bytes >> 20) / 4 + 1);
        }
        assert_eq!(of_server(&world, 5000), Some(Healing::Possible), "the advised space is enough");
    }

    #[test]
    fn the_worst_server_to_lose_need_not_be_the_largest_or_in_the_largest_fault_set() {
        let world = rooms(&[&[8192, 8192, 8192], &[6144, 2048]]);
        assert!(matches!(of_server(&world, 3000), Some(Healing::NeedsBytes(_))));
        let loss = prospects(&world, 3000, |sds| Some(sds.0 as usize)).loss.unwrap();
        assert_eq!(loss.server, world.state.sds().keys().nth(3).copied());
    }

    #[test]
    fn a_server_that_is_alone_in_its_fault_set_hides_no_lack_of_space_in_another() {
        let world = rooms(&[&[4096, 4096], &[8192]]);
        assert_eq!(of_server(&world, 3000), Some(Healing::NeedsServer));
        assert!(matches!(of_server(&world, 5000), Some(Healing::NeedsBytes(_))));
    }

    #[test]
    fn a_spare_fault_set_can_have_space_for_a_server_and_not_for_a_set() {
        let world = rooms(&[&[4096, 4096], &[4096, 4096], &[4096, 4096]]);
        assert!(matches!(ask(&world, 8000), Some(Healing::NeedsBytes(_))));
        assert_eq!(of_server(&world, 8000), Some(Healing::Possible));
    }

    #[test]
    fn the_data_servers_of_one_host_and_fault_set_count_as_one_server() {
        let found = prospects(&rooms(&[&[4096, 4096], &[4096, 4096]]), 5000, |_| Some(0));
        assert_eq!((found.of_unit, found.of_server, found.missing_bytes()), (Some(Healing::NeedsServer), None, None));
    }

    #[test]
    fn a_pool_is_not_said_to_heal_before_a_device_has_reported_its_data() {
        let world = pool(&[4096; 4], 2);
        let pool = world.state.storage_pools().values().next().unwrap();
        assert_eq!(Prospects::of(&Survey::with(&world.state, |_| None), pool, |_| None).of_unit, None);
    }

    #[test]
    fn a_pool_says_how_much_it_lacks_to_restore_its_copies_and_that_much_is_enough() {
        let mut world = pool(&[4096; 4], 2);
        // Three servers hold 6 GiB of data with two copies each, less their reserves and what is never even.
        assert_eq!(ask(&world, 5200), Some(Healing::Possible));
        assert!(matches!(ask(&world, 5800), Some(Healing::NeedsBytes(_))), "writes would hang after the rebuild");
        let Some(Healing::NeedsBytes(bytes)) = ask(&world, 7000) else { panic!() };
        assert!((5 << 30..6 << 30).contains(&bytes), "{bytes}");
        let share = (bytes >> 20) / 4 + 1;
        for sds in world.state.sds().keys().copied().collect::<Vec<_>>() {
            assert!(matches!(ask(&world, 7000), Some(Healing::NeedsBytes(_))), "each server counts");
            grow(&mut world, sds, share.max(1024));
        }
        assert_eq!(ask(&world, 7000), Some(Healing::Possible));
    }

    #[test]
    fn a_pool_with_as_many_servers_as_copies_needs_another_one() {
        assert_eq!(ask(&pool(&[4096; 2], 2), 10), Some(Healing::NeedsServer));
        assert_eq!(ask(&pool(&[4096; 3], 3), 10), Some(Healing::NeedsServer));
        assert_eq!(ask(&pool(&[4096; 3], 2), 10), Some(Healing::Possible));
    }
}
