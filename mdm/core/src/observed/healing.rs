//! Whether a pool can restore all copies and shards after it has lost its largest failure unit for good. No space is reserved for that: a reserve
//! would stop writes now to avoid a possible stop later.

use mdm_api::advice::Healing;
use mdm_api::model::StoragePool;
use mdm_api::mutants::{self, Mutant};

use crate::observed::room::{data_bytes, holds_mix, table_bytes};
use crate::observed::survey::Survey;
use crate::replicated::placement::{Slot, Units};
use crate::replicated::state::FaultUnit;

/// The devices that could take copies now.
fn slots(survey: &Survey<'_>, pool: &StoragePool) -> impl Iterator<Item = Slot> {
    let working = survey.in_pool(pool.id).filter(|row| row.is_fit && !row.report.is_some_and(|report| report.silent));
    working.filter_map(|row| row.slot)
}

fn units(survey: &Survey<'_>, pool: &StoragePool) -> Units {
    Units::of(slots(survey, pool))
}

/// The failure unit with the most space.
pub(crate) fn largest_unit(survey: &Survey<'_>, pool: &StoragePool) -> Option<FaultUnit> {
    units(survey, pool).0.into_iter().max_by_key(|(unit, size)| (*size, *unit)).map(|(unit, _)| unit)
}

/// The most data for which the rest has space. `None`: there are too few servers for that.
pub(crate) fn space_of_rest(survey: &Survey<'_>, pool: &StoragePool) -> Option<u64> {
    without_largest(survey, pool, &units(survey, pool))
}

/// The most data that fits on the rest with all copies. `None`: there are too few servers for that.
pub(crate) fn healable_bytes(survey: &Survey<'_>, pool: &StoragePool) -> Option<u64> {
    let fits = space_of_rest(survey, pool)?;
    let (data, table) = (data_bytes(survey, pool), table_bytes(survey, pool));
    // Where records run out first, only a part of the space can be used.
    Some(if table > data { (u128::from(fits) * u128::from(data) / u128::from(table)) as u64 } else { fits })
}

fn without_largest(survey: &Survey<'_>, pool: &StoragePool, units: &Units) -> Option<u64> {
    let ((largest, _), others) = units.0.split_first()?;
    let rest = slots(survey, pool).filter(|slot| slot.unit != *largest);
    let needed = usize::from(pool.copies).max(survey.widest_row(pool.id));
    (others.len() >= needed).then(|| holds_mix(survey, &rest.collect::<Vec<Slot>>(), pool))
}

/// Whether all copies and shards fit into the space and the chunk tables of the rest. `None`: it has no working device.
pub(crate) fn healing(survey: &Survey<'_>, pool: &StoragePool) -> Option<Healing> {
    let units = Some(units(survey, pool)).filter(|units| !units.0.is_empty())?;
    let Some(fits) = without_largest(survey, pool, &units) else { return Some(Healing::NeedsServer) };
    let data = data_bytes(survey, pool).max(table_bytes(survey, pool));
    let missing = data.saturating_sub(fits);
    if missing == 0 || mutants::is_on(Mutant::HealWithoutSpace) {
        return Some(Healing::Possible);
    }
    // What fits grows like the servers, if all of them grow alike.
    let bytes = (units.weight() * u128::from(missing)).div_ceil(u128::from(fits.max(1)));
    // A device holds whole groups, so each new one may leave the space of a group unused.
    let bytes = bytes + units.0.len() as u128 * u128::from(data / u64::from(pool.pg_count.max(1)));
    Some(Healing::NeedsBytes(u64::try_from(bytes).unwrap_or(u64::MAX)))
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
        healing(&Survey::with(state, |device| reports.iter().find(|report| report.device == device.id)), pool)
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
