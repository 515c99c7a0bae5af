//! How much data a storage pool holds and can still take, with all its copies. Alerts, tables, refusals and metrics share this one
//! calculation.
//!
//! Consecutive chunks fall on different groups, so all groups of a pool have about as much data. A device fills up by the number of
//! groups that it has a copy of, and writes begin to hang when the first device is full.

use std::collections::BTreeMap;

use mdm_api::command::PoolRoom;
use mdm_api::control::DeviceReport;
use mdm_api::ids::DeviceId;
use mdm_api::model::StoragePool;

use crate::observed::Observed;
use crate::placement::{slots, usable_bytes};
use crate::state::State;

/// What servers say of their own devices.
pub(crate) type Reports<'a> = BTreeMap<DeviceId, &'a DeviceReport>;

pub(crate) fn reports<'a>(state: &State, observed: &'a Observed) -> Reports<'a> {
    let servers = observed.heartbeat_records();
    let all = servers.flat_map(|(sds, last)| last.heartbeat.devices.iter().map(move |report| (*sds, report)));
    let is_own = |sds, report: &DeviceReport| state.devices().get(&report.device).is_some_and(|own| own.sds == sds);
    all.filter(|(sds, report)| is_own(*sds, report)).map(|(_, report)| (report.device, report)).collect()
}

/// Bytes of data that the pool can hold once it is spread evenly over those of its devices that stay.
pub(crate) fn capacity(state: &State, pool: &StoragePool, stays: impl Fn(DeviceId) -> bool) -> u64 {
    let mut slots = slots(state, pool.id);
    slots.retain(|device, _| stays(*device));
    usable_bytes(&slots, pool.copies)
}

/// What a pool can hold at present, and what it can still take.
pub(crate) fn room(state: &State, reports: &Reports<'_>, pool: &StoragePool) -> PoolRoom {
    let held = copies_held(state, pool);
    // An unavailable device that holds no copies has been replaced, and does not count.
    let counts = |device: DeviceId| held.is_empty() || held.contains_key(&device) || state.is_fit(device);
    let spread = capacity(state, pool, counts);
    // So much data can all groups together have until this device has so many bytes.
    let groups = u128::from(pool.pg_count);
    let of_all = |device, bytes: u64| {
        u64::try_from(u128::from(bytes) * groups / u128::from(held.get(&device).copied().unwrap_or(1)))
            .unwrap_or(u64::MAX)
    };
    // Devices that were just added get their share of the groups by and by; until then the others may fill up.
    let sizes = held.keys().filter_map(|device| state.devices().get(device)).map(|own| of_all(own.id, own.size_bytes));
    let capacity_bytes = match (sizes.min(), spread) {
        (None, spread) => spread,
        // Too few servers are left for all copies: what there is goes on.
        (Some(present), 0) => present,
        (Some(present), spread) => present.min(spread),
    };
    let known = held.keys().filter_map(|device| reports.get(device)).filter(|report| is_open(report));
    let free = known.map(|report| of_all(report.device, report.free_bytes)).min().unwrap_or(capacity_bytes);
    let free_bytes = capacity_bytes.saturating_sub(data_in(state, reports, pool, &held)).min(free);
    PoolRoom { capacity_bytes, free_bytes }
}

/// Bytes of data in the pool, each counted once.
pub(crate) fn data_bytes(state: &State, reports: &Reports<'_>, pool: &StoragePool) -> u64 {
    data_in(state, reports, pool, &copies_held(state, pool))
}

fn data_in(state: &State, reports: &Reports<'_>, pool: &StoragePool, held: &BTreeMap<DeviceId, u64>) -> u64 {
    let sum = |is_meant: &dyn Fn(DeviceId) -> bool| {
        let all = held.iter().filter(|(device, _)| is_meant(**device));
        let known =
            all.filter_map(|(device, copies)| Some((*copies, reports.get(device).filter(|report| is_open(report))?)));
        known.fold((0, 0), |(copies, bytes), (own, report)| (copies + own, bytes + u128::from(report.used_bytes)))
    };
    // What was last heard of servers that are away is old.
    let there = Some(sum(&|device| state.is_fit(device))).filter(|(copies, _)| *copies > 0);
    let (copies, bytes) = there.unwrap_or_else(|| sum(&|_| true));
    u64::try_from(bytes * u128::from(pool.pg_count) / u128::from(copies.max(1))).unwrap_or(u64::MAX)
}

/// How many groups each device has a copy of, or is getting one.
fn copies_held(state: &State, pool: &StoragePool) -> BTreeMap<DeviceId, u64> {
    state.pgs.holdings_in(pool.id).map(|(device, holding)| (device, holding.groups.len() as u64)).collect()
}

/// One that is not open has nothing to say of its room.
fn is_open(report: &DeviceReport) -> bool {
    report.used_bytes + report.free_bytes > 0
}

#[cfg(test)]
mod tests {
    use mdm_api::command::{AdminCommand, CommandAnswer, DaemonCommand, PresentedDevice};
    use mdm_api::ids::SdsId;
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{GIB, World, id};

    /// A pool of servers with devices of these sizes, and a volume.
    fn pool(servers: &[Vec<u64>], copies: u8) -> World {
        let mut world = World::new(servers.len(), 0, copies, 64);
        let ids: Vec<SdsId> = world.state.sds().keys().copied().collect();
        for (sds, sizes) in ids.into_iter().zip(servers) {
            for (number, size_bytes) in sizes.iter().enumerate() {
                let path = format!("/dev/disk{number}");
                let add = AdminCommand::AddDevice { name: None, sds: id(sds.0), storage_pool: None, path };
                let Ok(CommandAnswer::DeviceRecorded { id, .. }) = world.admin(add) else { panic!("refused") };
                let device = PresentedDevice { size_bytes: *size_bytes, ..world.presented(id) };
                let incarnation = world.process(sds);
                world.daemon(DaemonCommand::DeviceReady { sds, incarnation, device }).unwrap();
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
        copies_held(state, pool).into_iter().map(one).collect()
    }

    fn room_with(world: &World, data: u64) -> PoolRoom {
        let pool = world.state.storage_pools().values().next().unwrap();
        let said = filled(&world.state, pool, data);
        room(&world.state, &said.iter().map(|report| (report.device, report)).collect(), pool)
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
