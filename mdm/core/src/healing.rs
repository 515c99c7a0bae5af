//! Whether a pool can restore all copies after it has lost its largest failure unit for good. No space is reserved for that: a reserve
//! would stop writes now to avoid a possible stop later.

use std::collections::BTreeMap;

use mdm_api::advice::Healing;
use mdm_api::model::StoragePool;

use crate::placement::{slots, usable_bytes};
use crate::room::{Reports, data_bytes};
use crate::state::{FaultUnit, State};

/// Percent of the space that data can use: copies are never spread quite evenly.
const USED_PERCENT_MAX: u64 = 95;

/// The failure unit with the most space, and how much it has.
pub(crate) fn largest_unit(state: &State, pool: &StoragePool) -> Option<(FaultUnit, u128)> {
    let mut sizes: BTreeMap<FaultUnit, u128> = BTreeMap::new();
    for slot in slots(state, pool.id).values() {
        *sizes.entry(slot.unit).or_insert(0) += u128::from(slot.weight);
    }
    sizes.into_iter().max_by_key(|(unit, size)| (*size, *unit))
}

/// The most data that fits on the rest with all copies. `None`: there are too few servers for that.
pub(crate) fn healable_bytes(state: &State, pool: &StoragePool) -> Option<u64> {
    let (largest, _) = largest_unit(state, pool)?;
    let mut rest = slots(state, pool.id);
    rest.retain(|_, slot| slot.unit != largest);
    let mut units: Vec<FaultUnit> = rest.values().map(|slot| slot.unit).collect();
    units.sort_unstable();
    units.dedup();
    (units.len() >= usize::from(pool.copies)).then(|| usable_bytes(&rest, pool.copies) / 100 * USED_PERCENT_MAX)
}

/// Whether all copies fit on the rest. `None`: it has no devices yet.
pub(crate) fn healing(state: &State, reports: &Reports<'_>, pool: &StoragePool) -> Option<Healing> {
    largest_unit(state, pool)?;
    let all: u128 = slots(state, pool.id).values().map(|slot| u128::from(slot.weight)).sum();
    let Some(fits) = healable_bytes(state, pool) else { return Some(Healing::NeedsServer) };
    let missing = data_bytes(state, reports, pool).saturating_sub(fits);
    if missing == 0 {
        return Some(Healing::Possible);
    }
    // What fits grows like the servers, if all of them grow alike.
    let bytes = (all * u128::from(missing)).div_ceil(u128::from(fits.max(1)));
    Some(Healing::NeedsBytes(u64::try_from(bytes).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use mdm_api::command::{AdminCommand, CommandAnswer, DaemonCommand, PresentedDevice};
    use mdm_api::control::DeviceReport;
    use mdm_api::ids::{DeviceId, SdsId};

    use super::*;
    use crate::testing::{GIB, World, id};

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
        let add = AdminCommand::AddDevice { name: None, sds: id(sds.0), storage_pool: None, path };
        let Ok(CommandAnswer::DeviceRecorded { id, .. }) = world.admin(add) else { panic!("refused") };
        let device = PresentedDevice { size_bytes: mib << 20, ..world.presented(id) };
        let incarnation = world.process(sds);
        world.daemon(DaemonCommand::DeviceReady { sds, incarnation, device }).unwrap();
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
        healing(state, &reports.iter().map(|report| (report.device, report)).collect(), pool)
    }

    #[test]
    fn a_pool_says_how_much_it_lacks_to_restore_its_copies_and_that_much_is_enough() {
        let mut world = pool(&[4096; 4], 2);
        // Three servers hold 6 GiB of data with two copies each, less what is never even.
        assert_eq!(ask(&world, 5800), Some(Healing::Possible));
        let Some(Healing::NeedsBytes(bytes)) = ask(&world, 7000) else { panic!() };
        assert!((3 << 30..4 << 30).contains(&bytes), "{bytes}");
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
