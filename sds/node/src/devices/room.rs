//! The room that a device has for each use of space, and offers to the merges of each primary (I56).

use mdm_api::space::{Fill, UNIT_BYTES, Use, allowance, freeing_is_urgent};
use sds_api::merge::MergeRoom;
use sds_store::counters::Space;
use sds_store::store::Store;

/// True if a device has room for this use, beside what thick volumes have reserved.
pub(super) fn allows(of: Use, store: &Store, primaries: u64) -> bool {
    allows_after(0, of, store, primaries)
}

/// The same once so many more units are taken.
pub(super) fn allows_after(units: u64, of: Use, store: &Store, primaries: u64) -> bool {
    let units_lost_to_coding = store.shard_bytes().saturating_sub(store.coded_bytes()) / UNIT_BYTES;
    let space = store.space();
    let fill = Space { aus_free: space.aus_free.saturating_sub(units), ..space }.without_reservations().fill();
    allowance(of, &Fill { units_lost_to_coding, ..fill }, primaries).is_ok()
}

pub(super) fn merge_room(space: &Space, primaries: u64) -> MergeRoom {
    let fill = space.without_reservations().fill();
    let units = |of| allowance(of, &fill, primaries).unwrap_or(0);
    MergeRoom {
        growth_units: units(Use::Growth),
        urgent_growth_units: units(Use::UrgentGrowth),
        loan_units: units(Use::Loan),
        lacks_units: freeing_is_urgent(fill.units, fill.free_units + fill.freed_units, primaries),
        lacks_records: freeing_is_urgent(fill.records, fill.free_records, primaries),
    }
}

#[cfg(test)]
mod tests {
    use sds_api::block::CHUNK_AUS;

    use super::*;

    #[test]
    fn where_writes_hang_merges_may_borrow_for_a_whole_chunk_and_none_may_grow() {
        for (aus_total, primaries) in [(1141, 1), (1141, 5), (30_000, 40), (1 << 27, 300)] {
            let aus_free = Use::Write.free_units(aus_total, primaries);
            let room = merge_room(&Space { aus_total, aus_free, ..Space::default() }, primaries);
            assert!(room.lacks_units && room.loan_units >= CHUNK_AUS as u64, "{room:?}");
            assert_eq!([room.growth_units, room.urgent_growth_units], [0, 0]);
        }
    }
}
