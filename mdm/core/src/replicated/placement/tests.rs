//! Promises of placement: the constraint always, balance within bounds, few moves.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::{DeviceId, FaultSetId, PgId, SdsId, StoragePoolId, ZoneId};
use proptest::prelude::*;

use super::*;

fn slot(unit: u64, weight: u64) -> Slot {
    let unit = if unit.is_multiple_of(3) { FaultUnit::FaultSet(FaultSetId(unit)) } else { FaultUnit::Sds(SdsId(unit)) };
    Slot { unit, zone: None, weight }
}

/// `units[u]` are the weights of the devices of unit u.
fn devices(units: &[Vec<u64>]) -> BTreeMap<DeviceId, Slot> {
    let mut slots = BTreeMap::new();
    for (unit, weights) in units.iter().enumerate() {
        for (index, weight) in weights.iter().enumerate() {
            slots.insert(DeviceId((unit as u64 + 1) << 32 | index as u64), slot(unit as u64, *weight));
        }
    }
    slots
}

fn pg(index: usize) -> PgId {
    PgId { pool: StoragePoolId(1), index: index as u32 }
}

fn assert_separate(table: &[Vec<DeviceId>], slots: &BTreeMap<DeviceId, Slot>, copies: usize) {
    for members in table {
        let units: BTreeSet<FaultUnit> = members.iter().map(|member| slots[member].unit).collect();
        assert_eq!(units.len(), copies, "{members:?}");
    }
}

fn table_of(slots: &BTreeMap<DeviceId, Slot>, table: &[Vec<DeviceId>], copies: usize) -> PoolTable {
    PoolTable::new(slots.clone(), copies, table.len() as u32, table.iter().flatten().map(|device| (*device, 1)))
}

/// Carries moves out until there are none left.
fn even_out(slots: &BTreeMap<DeviceId, Slot>, table: &mut [Vec<DeviceId>], copies: usize) -> usize {
    let mut moves = 0;
    let mut pool = table_of(slots, table, copies);
    loop {
        let groups = table.iter().enumerate().map(|(index, members)| (pg(index), members.as_slice()));
        let Some(found) = pool.next_move(groups, |_| true) else { return moves };
        let members = &mut table[found.pg.index as usize];
        let at = members.iter().position(|member| *member == found.from).unwrap();
        members[at] = found.to;
        moves += 1;
        assert!(moves <= table.len() * copies * 2, "balancing goes round in circles");
    }
}

fn worst_deviation(slots: &BTreeMap<DeviceId, Slot>, table: &[Vec<DeviceId>], copies: usize) -> i64 {
    let pool = table_of(slots, table, copies);
    slots.keys().map(|device| pool.deficit(*device).abs()).max().unwrap_or(0)
}

const WHOLE: i64 = ONE as i64;

fn any_units() -> impl Strategy<Value = (Vec<Vec<u64>>, usize)> {
    let device = prop_oneof![Just(100_u64), 50..400_u64];
    (proptest::collection::vec(proptest::collection::vec(device, 1..4), 3..9), 2..=3_usize)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: random::cases(48) as u32,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn two_copies_are_never_in_one_fault_unit_and_shares_follow_size((units, copies) in any_units()) {
        let slots = devices(&units);
        let table = initial_table(&slots, copies, 256).unwrap();
        assert_separate(&table, &slots, copies);
        prop_assert!(worst_deviation(&slots, &table, copies) <= 3 * WHOLE);
        prop_assert_eq!(initial_table(&slots, copies, 256).unwrap(), table);
    }

    #[test]
    fn a_new_device_gets_its_share_and_nothing_else_moves((units, copies) in any_units(), unit in 0..9_usize) {
        let before = devices(&units);
        let mut table = initial_table(&before, copies, 256).unwrap();
        let mut units = units;
        if unit < units.len() { units[unit].push(150) } else { units.push(vec![150]) }
        let after = devices(&units);
        let old = table.clone();
        let moves = even_out(&after, &mut table, copies);
        assert_separate(&table, &after, copies);
        let changed = old.iter().zip(&table).map(|(a, b)| b.iter().filter(|m| !a.contains(m)).count()).sum::<usize>();
        // A chain (from A to B, so that B may give to the new one) is taken only where the constraint leaves no other way.
        prop_assert!(moves * 10 <= changed * 11 + 10, "{} moves for {} replicas", moves, changed);
        let pool = table_of(&after, &table, copies);
        // Whoever should have lost has not lost more than it should, within the hysteresis; and the total is about what
        // the shares say: the sum of all gains, half as much again for replicas that go by way of another device because
        // their group has a copy in the new one's fault unit already, and two or three for each device.
        let first = table_of(&after, &old, copies);
        let due: i64 = after.keys().map(|device| first.deficit(*device).max(0)).sum();
        let most = due * 3 / 2 + 3 * WHOLE * after.len() as i64;
        prop_assert!(moves as i64 * WHOLE <= most, "{} moves, {} due", moves, due / WHOLE);
        for device in after.keys() {
            prop_assert!(pool.deficit(*device).abs() <= first.deficit(*device).abs().max(4 * WHOLE));
        }
    }

    #[test]
    fn first_tables_and_their_balancing_keep_the_rule_for_zones(
        (units, _) in any_units(),
        copies in 2..=4_usize,
        zones in proptest::collection::vec(0..3_u64, 9),
    ) {
        let zone_of = |device: &DeviceId| ZoneId(zones[(device.0 >> 32) as usize - 1]);
        let mut slots = devices(&units);
        let limit = zone_copies_max(slots.iter().map(|(id, slot)| (slot.unit, Some(zone_of(id)))), copies as u8);
        let Some(copies_max) = limit.filter(|_| units.len() >= copies) else { return Ok(()) };
        slots.iter_mut().for_each(|(id, slot)| slot.zone = Some(ZoneLimit { zone: zone_of(id), copies_max }));
        let all: u64 = targets(&slots, copies, 256).values().sum();
        prop_assert!((copies as u64 * 256 * ONE).abs_diff(all) < ONE, "the shares add up to all copies");
        let mut table = initial_table(&slots, copies, 256).unwrap();
        for _ in 0..2 {
            assert_separate(&table, &slots, copies);
            prop_assert!(table.iter().all(|own| !Taken::from_iter(own.iter().map(|id| slots[id])).is_crowded()));
            even_out(&slots, &mut table, copies);
        }
        // The stated capacity is what the devices hold when the first one has its share of it.
        let (usable, shares) = (usable_bytes(&slots, copies as u8), targets(&slots, copies, 256));
        let holds = slots.iter().map(|(id, slot)| slot.weight * 256 * ONE / shares[id]).min().unwrap();
        prop_assert!(usable.abs_diff(holds) <= 1, "{usable} and {holds}");
    }

    #[test]
    fn a_replacement_goes_only_where_the_constraint_allows((units, copies) in any_units(), lost in 0..20_usize) {
        let slots = devices(&units);
        let table = initial_table(&slots, copies, 64).unwrap();
        let gone = *slots.keys().nth(lost % slots.len()).unwrap();
        let mut left = slots.clone();
        left.remove(&gone);
        let mut pool = table_of(&left, &table, copies);
        for (index, members) in table.iter().enumerate().filter(|(_, members)| members.contains(&gone)) {
            let taken: Vec<FaultUnit> =
                members.iter().filter(|member| **member != gone).map(|member| slots[member].unit).collect();
            if let Some(device) = pool.choose(&Taken::of_units(&taken), index as u64, |_| true) {
                prop_assert!(!taken.contains(&left[&device].unit));
                prop_assert!(device != gone);
            } else {
                prop_assert!(left.values().all(|slot| taken.contains(&slot.unit)));
            }
        }
    }
}

#[test]
fn too_few_fault_units_are_counted() {
    let slots = devices(&[vec![100, 100], vec![100]]);
    assert_eq!(initial_table(&slots, 3, 64), Err(2));
    assert!(initial_table(&slots, 2, 64).is_ok());
    assert_eq!(initial_table(&BTreeMap::new(), 2, 64), Err(0));
}

#[test]
fn every_device_mirrors_with_every_device_of_another_server() {
    let slots = devices(&[vec![100, 100], vec![100, 100], vec![100, 100]]);
    let table = initial_table(&slots, 2, 256).unwrap();
    let mut pairs: BTreeMap<(DeviceId, DeviceId), usize> = BTreeMap::new();
    for members in &table {
        let mut members = members.clone();
        members.sort();
        *pairs.entry((members[0], members[1])).or_default() += 1;
    }
    assert_eq!(pairs.len(), 12);
    // 256 groups over 12 pairs: 21 each, if all were equal.
    assert!(pairs.values().all(|count| (14..=28).contains(count)), "{pairs:?}");
}

#[test]
fn primaries_are_spread_like_replicas() {
    let slots = devices(&[vec![100, 100], vec![100, 100], vec![100, 100]]);
    let table = initial_table(&slots, 2, 1024).unwrap();
    let mut primaries: BTreeMap<DeviceId, i64> = BTreeMap::new();
    for members in &table {
        *primaries.entry(members[0]).or_default() += 1;
    }
    assert!(slots.keys().all(|device| (primaries[device] - 1024 / 6).abs() <= 4), "{primaries:?}");
}

#[test]
fn a_unit_larger_than_the_rest_keeps_one_copy_of_everything() {
    let slots = devices(&[vec![1000], vec![100], vec![100]]);
    let table = initial_table(&slots, 2, 64).unwrap();
    let big = *slots.keys().next().unwrap();
    assert!(table.iter().all(|members| members.contains(&big)));
    assert_eq!(usable_bytes(&slots, 2), 200);
    assert_eq!(usable_bytes(&slots, 3), 100);
    assert_eq!(usable_bytes(&devices(&[vec![100], vec![100], vec![100]]), 2), 150);
}

#[test]
fn an_even_table_is_left_alone() {
    let slots = devices(&[vec![100, 100], vec![100, 100], vec![100]]);
    let mut table = initial_table(&slots, 2, 512).unwrap();
    let before = table.clone();
    let moves = even_out(&slots, &mut table, 2);
    assert!(moves <= 3, "{moves}");
    assert_separate(&before, &slots, 2);
}

#[test]
fn a_fourth_server_takes_about_a_quarter() {
    let three = devices(&[vec![100], vec![100], vec![100]]);
    let mut table = initial_table(&three, 2, 512).unwrap();
    let four = devices(&[vec![100], vec![100], vec![100], vec![100]]);
    let moves = even_out(&four, &mut table, 2);
    assert!((moves as i64 - 256).abs() <= 6, "{moves}");
    assert!(worst_deviation(&four, &table, 2) <= 2 * WHOLE);
}

/// The digest was computed by the code of release 0.1.0.
#[test]
fn the_first_table_of_a_pool_is_the_same_in_every_release() {
    let mut digest = blake3::Hasher::new();
    for seed in 0..60 {
        let draw = |salt: u64, most: u64| 1 + mix(seed << 32 | salt) % most;
        let weights =
            |unit: u64| (0..draw(unit, 5)).map(|device| draw(unit << 8 | device, 1 + seed % 3 * 4) << 30).collect();
        let slots = devices(&(1..3 + draw(0, 24)).map(weights).collect::<Vec<_>>());
        let table = initial_table(&slots, 2 + seed as usize % 2, 1 << draw(99, 9)).unwrap();
        table.iter().flatten().for_each(|device| _ = digest.update(&device.0.to_le_bytes()));
    }
    assert_eq!(&digest.finalize().to_hex()[..16], "3622b222aeeaad0d");
}
