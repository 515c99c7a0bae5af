//! The order of the limits, for all sizes of devices and all numbers of primaries.

use proptest::prelude::*;

use super::*;

/// The least data area has 4 MiB.
const UNITS_MIN: u64 = 64;
const UNITS_IN_ORDER_MIN: u64 = (160 << 20) / UNIT_BYTES;

/// Up to 256 TiB, and small sizes as often as large ones.
fn units_from(least: u64) -> impl Strategy<Value = u64> {
    (0..32_u32).prop_flat_map(move |bits| least..=least + (1 << bits))
}

fn primaries() -> impl Strategy<Value = u64> {
    (0..12_u32).prop_flat_map(|bits| 1..=1_u64 << bits)
}

/// A device with an empty chunk table.
fn with_free(units: u64, free_units: u64) -> Fill {
    Fill { units, free_units, records: 1 << 32, free_records: 1 << 32, ..Fill::default() }
}

proptest! {
    #[test]
    fn uses_stop_in_the_order_of_the_table(units in units_from(UNITS_IN_ORDER_MIN), primaries in primaries()) {
        for [one, next] in Use::ALL.array_windows() {
            let [first, second] = [one, next].map(|of| of.free_units(units, primaries));
            let may_be_equal = matches!(one, Use::Growth | Use::LocalCopy | Use::UrgentGrowth | Use::Remnant);
            prop_assert!(first > second || may_be_equal && first == second, "{one:?} {first}, {next:?} {second}");
        }
    }

    #[test]
    fn all_uses_but_those_of_stripes_keep_their_order_on_the_smallest_devices(units in units_from(UNITS_MIN), primaries in primaries()) {
        let uses = Use::ALL.into_iter().filter(|of| !matches!(of, Use::NewShards | Use::Remnant | Use::OwnShards));
        prop_assert!(uses.map(|of| of.free_units(units, primaries)).rev().is_sorted());
        let [new, own, install] = [Use::NewShards, Use::OwnShards, Use::Install].map(|of| of.free_units(units, primaries));
        prop_assert!(new > own && new > install);
    }

    #[test]
    fn a_use_is_allowed_down_to_its_limit_and_no_further(units in units_from(UNITS_MIN), primaries in primaries()) {
        for of in Use::ALL.into_iter().filter(|of| *of != Use::Write) {
            let limit = of.free_units(units, primaries);
            prop_assert_eq!(allowance(of, &with_free(units, limit), primaries), Ok(0), "{:?}", of);
            if let Some(less) = limit.checked_sub(1) {
                prop_assert_eq!(allowance(of, &with_free(units, less), primaries), Err(Shortage::Units), "{:?}", of);
            }
        }
    }

    #[test]
    fn shards_never_take_the_space_of_writes_on_a_device_that_loses_by_them(units in units_from(UNITS_IN_ORDER_MIN), primaries in primaries()) {
        let mut fill = with_free(units, Use::Copy.free_units(units, primaries));
        let batch = BATCH_UNITS.max(overdraft(units) / 64);
        while allowance(Use::NewShards, &fill, primaries).is_ok() {
            (fill.free_units, fill.units_lost_to_coding) = (fill.free_units - batch, fill.units_lost_to_coding + batch);
        }
        prop_assert!(fill.free_units >= Use::Write.free_units(units, primaries), "{fill:?}");
    }

    #[test]
    fn where_writes_hang_what_frees_space_goes_on_and_nothing_grows(units in units_from(UNITS_IN_ORDER_MIN), primaries in primaries()) {
        let full = with_free(units, reserve(units, primaries, CREDIT_UNITS_MIN));
        for of in [Use::Growth, Use::LocalCopy, Use::UrgentGrowth, Use::Copy, Use::IncompleteCopy, Use::Write] {
            prop_assert_eq!(allowance(of, &full, primaries), Err(Shortage::Units), "{:?}", of);
        }
        for of in [Use::NewShards, Use::Remnant, Use::OwnShards, Use::Install, Use::Loan, Use::Repack] {
            prop_assert!(allowance(of, &full, primaries).is_ok_and(|units| units >= CHUNK_UNITS), "{of:?}");
        }
        prop_assert!(freeing_is_urgent(units, full.free_units, primaries));
    }
}

#[test]
fn writes_of_whole_chunks_go_on_up_to_the_limit_that_managers_plan_with() {
    for (total, count) in [(1141, 1), (1141, 5), (6880, 4), (30_000, 40), (1 << 24, 300)] {
        let [copies, incomplete, writes] =
            [Use::Copy, Use::IncompleteCopy, Use::Write].map(|of| of.free_units(total, count));
        assert!(credit(total, writes, count, CREDIT_UNITS_MIN) >= CREDIT_UNITS_MIN, "{total} {count}");
        assert!(credit(total, writes - 1, count, CREDIT_UNITS_MIN) < CREDIT_UNITS_MIN, "{total} {count}");
        assert!(copies > incomplete + CREDIT_UNITS_MIN && incomplete > writes + CREDIT_UNITS_MIN, "{total} {count}");
    }
}

#[test]
fn shards_stop_where_the_chunk_table_is_fuller_than_the_space_and_than_its_own_limit() {
    let shards = |free_units, free_records| {
        allowance(
            Use::NewShards,
            &Fill { units: 100_000, free_units, records: 100, free_records, ..Fill::default() },
            1,
        )
        .err()
    };
    assert_eq!([shards(50_000, 30), shards(50_000, 29), shards(20_000, 20)], [None, Some(Shortage::Records), None]);
}

#[test]
fn all_old_credit_together_always_fits_into_what_is_kept_free() {
    for total in [4096_u64, 65_536, 1 << 20] {
        for count in [1, 3, 12] {
            let full = credit(total, total, count, 32);
            let reserve = (full * count).min(total / 4);
            // Down to the reserve nothing new is given out; what was given out before is at most the reserve.
            assert_eq!(credit(total, reserve, count, 32), 0);
            assert!(full * count <= reserve || full == 32, "{total} {count}");
        }
    }
}

// Found by simulation: a full device had accepted a write that it could not store.
#[test]
fn whoever_has_only_current_credit_is_never_refused() {
    for (total, count) in [(1141, 1), (1141, 3), (65_536, 12)] {
        let mut free = total;
        // Everybody writes as much as is allowed, is acknowledged, and goes on, until nobody may any more.
        let mut all = vec![credit(total, free, count, 32); count as usize];
        while all.iter().any(|own| *own > 0) {
            for own in &mut all {
                assert!(*own <= free, "{total} {count}: {own} of {free}");
                free -= *own;
                *own = credit(total, free, count, 32);
            }
        }
        assert!(free <= total / 2, "most of it can be used");
    }
}
