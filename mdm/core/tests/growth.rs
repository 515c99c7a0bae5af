//! A pool with the default number of groups stays even while it grows.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends")]

use std::collections::BTreeMap;

use mdm_api::ids::{DeviceId, FaultSetId, PgId, SdsId, StoragePoolId};
use mdm_api::limits::PG_COUNT_DEFAULT;
use mdm_core::placement::{PoolTable, Slot, initial_table};
use mdm_core::state::FaultUnit;
use proptest::prelude::*;

const COPIES: usize = 2;

fn add_device(slots: &mut BTreeMap<DeviceId, Slot>, server: usize) {
    let server = server as u64;
    let unit =
        if server.is_multiple_of(3) { FaultUnit::FaultSet(FaultSetId(server)) } else { FaultUnit::Sds(SdsId(server)) };
    slots.insert(DeviceId((server + 1) << 32 | slots.len() as u64), Slot { unit, zone: None, weight: 1 << 40 });
}

fn rebalance(slots: &BTreeMap<DeviceId, Slot>, table: &mut [Vec<DeviceId>]) {
    let loads = table.iter().flatten().map(|device| (*device, 1));
    let mut pool = PoolTable::new(slots.clone(), COPIES, PG_COUNT_DEFAULT, loads);
    for _ in 0..=table.len() * COPIES * 2 {
        let ids = (0..).map(|index| PgId { pool: StoragePoolId(1), index });
        let Some(found) = pool.next_move(ids.zip(table.iter().map(Vec::as_slice)), |_| true) else { return };
        *table[found.pg.index as usize].iter_mut().find(|member| **member == found.from).unwrap() = found.to;
    }
    panic!("rebalancing does not end");
}

/// Grows a pool of equal devices from 3 devices through `sizes`. `server_of` gives the server of each further device. After each
/// step, the fullest device must be at most 15 % above the mean.
fn assert_even_growth(sizes: impl IntoIterator<Item = usize>, server_of: impl Fn(usize) -> usize) {
    let mut slots = BTreeMap::new();
    (0..3).for_each(|server| add_device(&mut slots, server));
    let mut table = initial_table(&slots, COPIES, PG_COUNT_DEFAULT).unwrap();
    for size in sizes {
        (slots.len()..size).for_each(|device| add_device(&mut slots, server_of(device)));
        rebalance(&slots, &mut table);
        let mut loads: BTreeMap<DeviceId, usize> = BTreeMap::new();
        table.iter().flatten().for_each(|device| *loads.entry(*device).or_default() += 1);
        let fullest = loads.into_values().max().unwrap();
        assert!(fullest * size * 100 <= table.len() * COPIES * 115, "one of {size} devices has {fullest} copies");
    }
    for members in &table {
        assert_ne!(slots[&members[0]].unit, slots[&members[1]].unit, "{members:?}");
    }
}

#[test]
fn a_pool_stays_within_15_percent_at_every_size_from_3_to_336_devices() {
    assert_even_growth(3..=336, |device| device % 30);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: random::cases(24) as u32,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    #[ignore = "long: takes minutes"]
    fn a_pool_stays_within_15_percent_however_it_grows_to_336_devices(
        sizes in proptest::collection::btree_set(4..=336_usize, 1..40),
        servers in 3..60_usize,
        each in 1..12_usize,
    ) {
        // The servers get a device each in turn, or each new server comes with all its devices.
        assert_even_growth(sizes.iter().copied(), |device| device % servers);
        assert_even_growth(sizes, |device| if device < 3 * each { device % 3 } else { device / each });
    }
}
