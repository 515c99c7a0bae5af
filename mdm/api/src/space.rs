//! How far a device can be filled. Data servers enforce these limits, and metadata managers plan with them.
//!
//! ```text
//!   empty                                new copies stop   incomplete copies are deleted   writes hang     full
//!     |-----------------------------------------|--------------------|--------------------------|-----------|
//! ```
//!
//! Amounts are allocation units. The same limits apply to the records of the chunk table, since any unit may need one.

use crate::placement::CHUNK_BYTES;

/// Bytes of an allocation unit.
pub const UNIT_BYTES: u64 = 64 << 10;
const CHUNK_UNITS: u64 = CHUNK_BYTES / UNIT_BYTES;
/// The least share of a device that a primary gets while there is space: a whole chunk, which is the largest write, and one unit that
/// writes leave to merges. More would be kept free for nothing on a small device.
pub const SHARE_UNITS_MIN: u64 = CHUNK_UNITS + 1;

/// What stops when a device fills up, in the order in which it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Copies for a rebuild, a removal, rebalancing or a higher number of copies stop.
    Copies,
    /// Such copies are deleted if they are incomplete.
    IncompleteCopies,
    /// Writes of clients hang.
    Writes,
}

/// The largest share of one of `primaries`: together 1/16 of the device, but at least `least` each.
pub fn largest_share(total: u64, primaries: u64, least: u64) -> u64 {
    (total / 16 / primaries.max(1)).max(least)
}

/// What a device keeps free for the shares that it has given out (I24). At most a quarter: a store makes space in its journal before
/// it is that full, and not much sooner.
pub fn reserve(total: u64, primaries: u64, least: u64) -> u64 {
    (largest_share(total, primaries, least) * primaries.max(1)).min(total / 4)
}

impl Limit {
    /// What is still free at this limit on a device of `total` units, to which so many primaries write.
    pub fn free_units(self, total: u64, primaries: u64) -> u64 {
        let for_shares = reserve(total, primaries, SHARE_UNITS_MIN) + SHARE_UNITS_MIN * primaries.max(1);
        let for_clients = (total / 32).max(4 * CHUNK_UNITS).min(total / 8);
        for_shares.min(total / 2)
            + match self {
                Self::Copies => for_clients,
                Self::IncompleteCopies => for_clients / 2,
                Self::Writes => 0,
            }
    }

    /// What is in use at this limit on a device with so many bytes for data.
    pub fn used_bytes(self, size_bytes: u64, primaries: u64) -> u64 {
        let total = size_bytes / UNIT_BYTES;
        (total - self.free_units(total, primaries)) * UNIT_BYTES
    }
}
