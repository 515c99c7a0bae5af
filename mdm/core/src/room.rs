//! How much data a storage pool holds and can still take, with all its copies. Alerts, tables, refusals and metrics share this one
//! calculation.
//!
//! Consecutive chunks fall on different groups, so all groups of a pool have about as much data. A device fills up by the number of
//! groups that it has a copy of, and writes begin to hang when the first device is full.

use mdm_api::command::PoolRoom;
use mdm_api::control::DeviceReport;
use mdm_api::ids::DeviceId;
use mdm_api::model::StoragePool;

use crate::placement::{Units, slots_in};
use crate::state::State;
use crate::survey::{Row, Survey};

/// Bytes of data that the pool can hold once it is spread evenly over those of its devices that stay.
pub(crate) fn capacity(state: &State, pool: &StoragePool, stays: impl Fn(DeviceId) -> bool) -> u64 {
    let staying = slots_in(state, pool.id).filter(|(device, _)| stays(*device));
    Units::of(staying.map(|(_, slot)| slot)).usable_bytes(pool.copies)
}

/// What a pool can hold at present, and what it can still take.
pub(crate) fn room(survey: &Survey<'_>, pool: &StoragePool) -> PoolRoom {
    let holding = survey.in_pool(pool.id).filter(|row| row.copies > 0);
    let is_new = holding.clone().next().is_none();
    // An unavailable device that holds no copies has been replaced, and does not count.
    let counted = survey.in_pool(pool.id).filter(|row| is_new || row.copies > 0 || row.is_fit);
    let spread = Units::of(counted.filter_map(|row| row.slot)).usable_bytes(pool.copies);
    // So much data can all groups together have until this device has so many bytes.
    let of_all = |row: &Row<'_>, bytes: u64| {
        u64::try_from(u128::from(bytes) * u128::from(pool.pg_count) / u128::from(row.copies)).unwrap_or(u64::MAX)
    };
    // Devices that were just added get their share of the groups by and by; until then the others may fill up.
    let sizes = holding.clone().map(|row| of_all(row, row.device.size_bytes));
    let capacity_bytes = match (sizes.min(), spread) {
        (None, spread) => spread,
        // Too few servers are left for all copies: what there is goes on.
        (Some(present), 0) => present,
        (Some(present), spread) => present.min(spread),
    };
    let free = holding.filter_map(|row| Some(of_all(row, open_report(row)?.free_bytes))).min();
    let free_bytes = capacity_bytes.saturating_sub(data_bytes(survey, pool)).min(free.unwrap_or(capacity_bytes));
    PoolRoom { capacity_bytes, free_bytes }
}

/// Bytes of data in the pool, each counted once.
pub(crate) fn data_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    let sum = |only_fit: bool| {
        let holding = survey.in_pool(pool.id).filter(|row| row.copies > 0 && (row.is_fit || !only_fit));
        let known = holding.filter_map(|row| Some((row.copies, open_report(row)?)));
        known.fold((0, 0), |(copies, bytes), (own, report)| (copies + own, bytes + u128::from(report.used_bytes)))
    };
    // What was last heard of servers that are away is old.
    let (copies, bytes) = Some(sum(true)).filter(|(copies, _)| *copies > 0).unwrap_or_else(|| sum(false));
    u64::try_from(bytes * u128::from(pool.pg_count) / u128::from(copies.max(1))).unwrap_or(u64::MAX)
}

/// A device that is not open has nothing to say of its room.
fn open_report<'a>(row: &Row<'a>) -> Option<&'a DeviceReport> {
    row.report.filter(|report| report.used_bytes + report.free_bytes > 0)
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::SdsId;
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{GIB, World};

    /// A pool of servers with devices of these sizes, and a volume.
    fn pool(servers: &[Vec<u64>], copies: u8) -> World {
        let mut world = World::new(servers.len(), 0, copies, 64);
        let ids: Vec<SdsId> = world.state.sds().keys().copied().collect();
        for (sds, sizes) in ids.into_iter().zip(servers) {
            for (number, size_bytes) in sizes.iter().enumerate() {
                world.add_device_of(sds, &format!("/dev/disk{number}"), *size_bytes);
            }
        }
        world.add_volume("v", 1 << 20);
        world
    }

    /// What devices say when the pool has so much data, evenly in all groups.
    fn filled(state: &State, pool: &StoragePool, data: u64) -> Vec<DeviceReport> {
        let one = |(device, copies): (DeviceId, u64)| {
            let used_bytes = data * copies / u64::from(pool.pg_count);
            let free_bytes = state.devices()[&device].size_bytes.saturating_sub(used_bytes);
            DeviceReport { device, used_bytes, free_bytes, ..DeviceReport::default() }
        };
        state.pgs.holdings_in(pool.id).map(|(device, held)| (device, held.groups.len() as u64)).map(one).collect()
    }

    fn room_with(world: &World, data: u64) -> PoolRoom {
        let pool = world.state.storage_pools().values().next().unwrap();
        let said = filled(&world.state, pool, data);
        room(&Survey::with(&world.state, |device| said.iter().find(|report| report.device == device.id)), pool)
    }

    #[test]
    fn a_pool_of_unequal_servers_is_as_full_as_the_smaller_ones() {
        let world = pool(&[vec![GIB, 6 * GIB], vec![GIB]], 2);
        assert_eq!(room_with(&world, 0), PoolRoom { capacity_bytes: GIB, free_bytes: GIB });
        assert_eq!(room_with(&world, GIB * 91 / 100).used_percent(), 90, "of all bytes only 22 % are in use");
        // A device that was just added takes its part when it has copies.
        let mut world = world;
        let small = *world.state.sds().keys().nth(1).unwrap();
        world.add_device(small, "/dev/new");
        assert_eq!(room_with(&world, GIB * 91 / 100).used_percent(), 90);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn what_is_said_to_be_free_fits_and_most_of_the_capacity_is_said(
            servers in prop::collection::vec(prop::collection::vec(32_u64..64, 1..3), 3..6),
            copies in 2_u8..4,
            percent in 0_u64..100,
        ) {
            let sizes: Vec<Vec<u64>> = servers.iter().map(|own| own.iter().map(|size| size * GIB).collect()).collect();
            let world = pool(&sizes, copies);
            let state = &world.state;
            let pool = state.storage_pools().values().next().unwrap();
            let even = capacity(state, pool, |_| true);
            let empty = room_with(&world, 0);
            // Groups are few here, so that devices have some more or less than their share.
            prop_assert!(empty.capacity_bytes <= even && empty.capacity_bytes >= even / 2, "{empty:?} of {even}");
            let data = empty.capacity_bytes / 100 * percent;
            let room = room_with(&world, data);
            for report in filled(state, pool, data + room.free_bytes) {
                prop_assert!(report.used_bytes <= state.devices()[&report.device].size_bytes, "{report:?}");
            }
            prop_assert!(room.free_bytes + data + GIB / 64 >= empty.capacity_bytes, "{room:?}");
        }
    }
}
