//! How much data a storage pool holds and can still take, with all its copies. Alerts, tables, refusals and metrics share one
//! calculation, [`holds`], with the limits that the data servers enforce.
//!
//! Consecutive chunks fall on different groups, so all striped groups of a pool have about as much data. A device fills up by the number
//! of them that it has a copy of, and writes begin to hang when the first device is full. Local groups count by their own bytes, and move
//! away from a device that fills up.

mod copying;
mod levels;
mod shards;

use mdm_api::command::PoolRoom;
use mdm_api::control::DeviceReport;
use mdm_api::ids::DeviceId;
use mdm_api::model::StoragePool;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::space::Use;

use crate::observed::survey::{Row, Survey};
use crate::replicated::placement::{Slot, Units, slots_in};
use crate::replicated::state::State;

pub(crate) use copying::{CopySpace, needs_target};
pub(crate) use levels::{Levels, POINT};
pub(crate) use shards::{
    Mix, coded_bytes, coding_figures, growth_if_mirrored, holds_mix, packed_shards, position_bytes, saved_by_coding,
    with_copies,
};

/// Percent of their space that copying can use on devices that share the groups: groups differ in size.
const SHARED_PERCENT: u64 = 95;
/// The same where every device has every group: the amount of data is only an estimate.
const MIRRORED_PERCENT: u64 = 99;
/// The least margin, for small pools: a group may hold whole chunks more than the average.
const MARGIN_BYTES_MIN: u64 = 3 * CHUNK_BYTES;
/// The part of a pool that may stay unused because local groups move only as a whole, and only to a much emptier device.
const LOCAL_UNUSED_PERCENT: u64 = 3;
/// Steps in the search for the largest groups that can be placed. Each halves the error.
const SEARCH_STEPS: u32 = 10;

/// Bytes of data that copying can place on those devices of the pool that stay.
pub(crate) fn fits(state: &State, pool: &StoragePool, stays: impl Fn(DeviceId) -> bool) -> u64 {
    let staying = slots_in(state, pool.id).filter(|(device, _)| stays(*device));
    holds(&staying.map(|(_, slot)| slot).collect::<Vec<_>>(), pool, Use::Copy)
}

/// The same with the shards that the pool has.
pub(crate) fn fits_mix(
    state: &State,
    survey: &Survey<'_>,
    pool: &StoragePool,
    stays: impl Fn(DeviceId) -> bool,
) -> u64 {
    let staying = slots_in(state, pool.id).filter(|(device, _)| stays(*device));
    holds_mix(survey, &staying.map(|(_, slot)| slot).collect::<Vec<_>>(), pool)
}

/// Bytes of data that these devices hold with all copies until they reach the limit. 0 if they are in too few fault units.
pub(crate) fn holds(devices: &[Slot], pool: &StoragePool, limit: Use) -> u64 {
    let usable: Vec<Slot> =
        devices.iter().zip(usable_bytes(devices, pool, limit)).map(|(slot, weight)| Slot { weight, ..*slot }).collect();
    let even = Units::of(usable.iter().copied()).usable_bytes(pool.copies);
    if limit == Use::Write {
        // Writes go where the groups are: see `room`.
        return even;
    }
    // A device holds whole groups.
    let groups = u64::from(pool.pg_count.max(1));
    // The last free place may be beside another copy of the group that needs it.
    let spare = u64::from(Units::of(usable.iter().copied()).count() > usize::from(pool.copies));
    let is_placed = |bytes: u64| {
        let whole = usable.iter().map(|slot| Slot { weight: slot.weight / bytes.div_ceil(groups).max(1), ..*slot });
        Units::of(whole).usable_bytes(pool.copies) >= groups + spare
    };
    let percent = if devices.len() > usize::from(pool.copies) { SHARED_PERCENT } else { MIRRORED_PERCENT };
    let (mut placed, mut most) = (0_u64, (even / 100 * percent).min(even.saturating_sub(MARGIN_BYTES_MIN)));
    if is_placed(most) {
        return most;
    }
    for _ in 0..SEARCH_STEPS {
        let middle = placed.midpoint(most);
        if is_placed(middle) { placed = middle } else { most = middle }
    }
    placed
}

/// What each of the devices holds at the limit, when the pool is spread over them.
fn usable_bytes(devices: &[Slot], pool: &StoragePool, limit: Use) -> impl Iterator<Item = u64> {
    let all: u128 = devices.iter().map(|slot| u128::from(slot.weight)).sum();
    let copies = u128::from(pool.pg_count) * u128::from(pool.copies);
    let most = (devices.len() as u64).min(pool.pg_count.into());
    devices.iter().map(move |slot| {
        // Each of its groups may have its primary on another device.
        let groups = u64::try_from((copies * u128::from(slot.weight)).div_ceil(all.max(1))).unwrap_or(u64::MAX);
        limit.used_bytes(slot.weight, groups.min(most))
    })
}

/// What a pool can hold at present, and what it can still take.
pub(crate) fn room(survey: &Survey<'_>, pool: &StoragePool) -> PoolRoom {
    room_with(survey, pool, used_bytes, |row| row.local_bytes())
}

/// The same if there were no thick volumes. A reservation cannot wait for local groups to move away.
pub(crate) fn room_beside_thin(survey: &Survey<'_>, pool: &StoragePool) -> PoolRoom {
    let thin_bytes = |row: &Row<'_>| {
        let capacity = open_report(row)?.capacity;
        Some(used_bytes(row)?.saturating_sub(capacity.thick_bytes + capacity.reserved_bytes))
    };
    room_with(survey, pool, thin_bytes, |_| 0)
}

/// `movable_bytes`: the part of `used_bytes` that makes way for new data.
fn room_with(
    survey: &Survey<'_>,
    pool: &StoragePool,
    used_bytes: impl Fn(&Row<'_>) -> Option<u64>,
    movable_bytes: impl Fn(&Row<'_>) -> u64,
) -> PoolRoom {
    let holding = survey.in_pool(pool.id).filter(|row| row.copies > 0);
    let devices = holding.clone().count() as u64;
    // An unavailable device that holds no copies has been replaced, and does not count.
    let counted = survey.in_pool(pool.id).filter(|row| devices == 0 || row.copies > 0 || row.is_fit);
    let spread = holds(&counted.filter_map(|row| row.slot).collect::<Vec<_>>(), pool, Use::Write);
    let usable = |row: &Row<'_>| Use::Write.used_bytes(row.device.size_bytes, row.copies.min(devices));
    let holding = holding.filter(|row| row.striped.all > 0);
    // So much data can all striped groups together have until this device has so many bytes.
    let of_all = |row: &Row<'_>, bytes: u64| {
        u64::try_from(u128::from(bytes) * u128::from(pool.pg_count) / u128::from(row.striped.all)).unwrap_or(u64::MAX)
    };
    // Devices that were just added get their share of the groups by and by; until then the others may fill up.
    let sizes = holding.clone().map(|row| of_all(row, usable(row)));
    let capacity_bytes = match (sizes.min(), spread) {
        (None, spread) => spread,
        // Too few servers are left for all copies: what there is goes on.
        (Some(present), 0) => present,
        (Some(present), spread) => present.min(spread),
    };
    // Writes do not wait for a device that is offline, however full it was.
    let free = holding.filter(|row| row.is_fit).filter_map(|row| {
        let free = usable(row).saturating_sub(used_bytes(row)?.saturating_sub(movable_bytes(row)));
        // New data is mirrored first and encoded later. A small server may get more of the shards than of the copies.
        Some(of_all(row, free).min(shards::data_until_filled(survey, pool, row, free).unwrap_or(u64::MAX)))
    });
    let free = free.min();
    let local = survey.local(pool.id).bytes;
    let used =
        striped_part(survey, pool, &used_bytes).saturating_add(local).saturating_add(shards::as_data(survey, pool));
    let unused = local.min(capacity_bytes / 100 * LOCAL_UNUSED_PERCENT);
    let free_bytes = capacity_bytes.saturating_sub(used.saturating_add(unused)).min(free.unwrap_or(capacity_bytes));
    PoolRoom { capacity_bytes, free_bytes }
}

/// Bytes of data and of reservations in the pool, each counted once. Shards count as the data whose copies would take as much.
pub(crate) fn data_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    copy_bytes(survey, pool).saturating_add(shards::as_data(survey, pool))
}

/// The data that would take as large a part of the space as the records of copies and shards take of the chunk tables. Tables grow with
/// their devices, and have the same limits.
pub(crate) fn table_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    let table = |row: &Row<'_>| Some(row.device.size_bytes / 100 * open_report(row)?.places_percent.min(100));
    // Local groups are taken to have as many records for their bytes as the rest of their device.
    let of_local =
        |row: &Row<'_>| Some(scaled(table(row)?, row.local_bytes(), used_bytes(row)?.max(row.local_bytes())));
    let working = || survey.in_pool(pool.id).filter(|row| row.is_fit);
    let (records, bytes) = (working().filter_map(of_local).sum(), working().map(Row::local_bytes).sum());
    let striped = counted_once(survey, pool, |row| Some(table(row)? - of_local(row)?));
    striped.saturating_add(scaled(survey.local(pool.id).bytes, records, bytes))
}

/// `value` times `by`, divided by `of`. 0 if `of` is.
fn scaled(value: u64, by: u64, of: u64) -> u64 {
    u64::try_from((u128::from(value) * u128::from(by)).checked_div(of.into()).unwrap_or(0)).unwrap_or(u64::MAX)
}

/// The same as [`data_bytes`] without shards.
pub(crate) fn copy_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    striped_bytes(survey, pool).saturating_add(survey.local(pool.id).bytes)
}

/// The same without local groups.
pub(crate) fn striped_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    striped_part(survey, pool, used_bytes)
}

/// The part of a figure of whole devices that their striped copies take, counted once.
pub(crate) fn striped_part(survey: &Survey<'_>, pool: &StoragePool, bytes: impl Fn(&Row<'_>) -> Option<u64>) -> u64 {
    counted_once(survey, pool, |row| {
        Some(bytes(row)?.saturating_sub(row.shard_bytes().saturating_add(row.local_bytes())))
    })
}

/// A figure that each device reports of its striped copies, for one copy of all striped groups.
pub(crate) fn counted_once(survey: &Survey<'_>, pool: &StoragePool, bytes: impl Fn(&Row<'_>) -> Option<u64>) -> u64 {
    let estimate = |is_meant: &dyn Fn(&Row<'_>) -> bool| {
        let holding = survey.in_pool(pool.id).filter(|row| row.striped.all > row.striped.new && is_meant(row));
        let known = holding.filter_map(|row| Some((row.striped.all - row.striped.new + row.striped.kept, bytes(row)?)));
        let (copies, bytes) =
            known.fold((0_u64, 0_u128), |(copies, bytes), (own, used)| (copies + own, bytes + u128::from(used)));
        (bytes * u128::from(pool.pg_count)).checked_div(copies.into())
    };
    // Nobody knows how much of a new copy has arrived, and what was last heard of servers that are away is old.
    let bytes = estimate(&|row| row.is_fit && row.new_copies + row.kept == 0)
        .or_else(|| estimate(&|row| row.is_fit))
        .or_else(|| estimate(&|_| true));
    u64::try_from(bytes.unwrap_or_default()).unwrap_or(u64::MAX)
}

/// Bytes of a device that hold data, or are reserved for thick volumes.
fn used_bytes(row: &Row<'_>) -> Option<u64> {
    open_report(row).map(|report| {
        report.used_bytes.saturating_sub(report.freed_bytes).saturating_add(report.capacity.reserved_bytes)
    })
}

/// A device that is not open has nothing to say of its room.
pub(crate) fn open_report<'a>(row: &Row<'a>) -> Option<&'a DeviceReport> {
    row.report.filter(|report| report.used_bytes + report.free_bytes > 0)
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::SdsId;
    use proptest::prelude::*;

    use super::*;
    use crate::replicated::placement::raw_capacity;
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
        let usable = Use::Write.used_bytes(GIB, 3);
        assert_eq!(room_with(&world, 0), PoolRoom { capacity_bytes: usable, free_bytes: usable });
        assert_eq!(room_with(&world, usable * 905 / 1000).used_percent(), 90, "of all bytes only 21 % are in use");
        // A device that was just added takes its part when it has copies.
        let mut world = world;
        let small = *world.state.sds().keys().nth(1).unwrap();
        world.add_device(small, "/dev/new");
        assert_eq!(room_with(&world, usable * 905 / 1000).used_percent(), 90);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: random::cases(24) as u32,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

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
            let even = raw_capacity(state, pool);
            let empty = room_with(&world, 0);
            // Groups are few here, so that devices have some more or less than their share.
            prop_assert!(empty.capacity_bytes <= even && empty.capacity_bytes >= even / 2, "{empty:?} of {even}");
            let data = empty.capacity_bytes / 100 * percent;
            let room = room_with(&world, data);
            for report in filled(state, pool, data + room.free_bytes) {
                prop_assert!(report.used_bytes <= Use::Write.used_bytes(state.devices()[&report.device].size_bytes, 1), "{report:?}");
            }
            prop_assert!(room.free_bytes + data + GIB / 64 >= empty.capacity_bytes, "{room:?}");
        }
    }
}
