//! All limits for filling a device, in one table. Stores and data servers enforce them, and metadata managers plan with them.
//!
//! As a device fills, each [`Use`] of its space stops at its own limit, in the order of [`Use::ALL`]. What takes space for good stops
//! before the writes of clients do. What frees space goes on after them, so a full pool has a way out (P12, I56).
//!
//! Amounts are allocation units. Some limits also apply to the records of the chunk table, since any unit may need one.

use crate::mutants::{self, Mutant};
use crate::placement::CHUNK_BYTES;

/// Bytes of an allocation unit.
pub const UNIT_BYTES: u64 = 64 << 10;
const CHUNK_UNITS: u64 = CHUNK_BYTES / UNIT_BYTES;
/// The least credit that a primary gets while there is space: a whole chunk, which is the largest write, and one unit that writes leave
/// to merges. More would be kept free for nothing on a small device.
pub const CREDIT_UNITS_MIN: u64 = CHUNK_UNITS + 1;
/// From so many percent of its chunk table on, a device takes new shards only while its space is fuller than that table.
pub const RECORDS_PERCENT_MAX: u64 = 70;
/// What the shards of one batch take on a holder, at most.
const BATCH_UNITS: u64 = CHUNK_UNITS;

/// Everything that takes space on a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// A merge whose result is larger than its two layers, and other work that can wait.
    Growth,
    /// Copies of local groups. Beyond this limit they move to emptier devices, if the pool has any.
    LocalCopy,
    /// Growth while a copy lacks records, which every merge frees.
    UrgentGrowth,
    /// Copies and shards for a rebuild, a removal, rebalancing or a higher number of copies.
    Copy,
    /// Such copies that are incomplete. Beyond this limit they are deleted.
    IncompleteCopy,
    /// Writes of clients.
    Write,
    /// The shards of a new stripe. They free more in the pool than they take. On a device that has lost space to erasure coding,
    /// they stop where [`Self::Copy`] does.
    NewShards,
    /// Copies of the few blocks that are left of a stripe. They free at least twice as much in the pool.
    Remnant,
    /// New shards on a holder that frees its own copy, or larger shards.
    OwnShards,
    /// Any copy of a layer, as the store judges it. One that takes no more units than it replaces may go further.
    Install,
    /// A merge that gives back what it takes.
    Loan,
    /// Loose blocks that move out of underused units.
    Repack,
}

/// How full a device is. What thick volumes have reserved does not count as free (I44).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// All units of its data area.
    pub units: u64,
    /// Those that can be used now.
    pub free_units: u64,
    /// Those that can be used after a checkpoint or a discard.
    pub freed_units: u64,
    /// All records of its chunk table.
    pub records: u64,
    /// Those without a layer.
    pub free_records: u64,
    /// How many more units its shards take than erasure coding has freed in its copies.
    pub units_lost_to_coding: u64,
}

/// What a device has too little of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Units of its data area.
    Units,
    /// Records of its chunk table.
    Records,
}

impl Use {
    /// In the order in which they stop. On a device of less than 160 MiB, the three uses for stripes may stop out of turn.
    pub const ALL: [Self; 12] = [
        Self::Growth,
        Self::LocalCopy,
        Self::UrgentGrowth,
        Self::Copy,
        Self::IncompleteCopy,
        Self::Write,
        Self::NewShards,
        Self::Remnant,
        Self::OwnShards,
        Self::Install,
        Self::Loan,
        Self::Repack,
    ];

    /// The table: what this use leaves free on a device of `total` units, to which so many primaries write.
    pub fn free_units(self, total: u64, primaries: u64) -> u64 {
        let for_credit = reserve(total, primaries, CREDIT_UNITS_MIN);
        let for_clients = (total / 32).max(4 * CHUNK_UNITS).min(total / 8);
        let overdraft = overdraft(total);
        let of = |other: Self| other.free_units(total, primaries);
        match self {
            // That is more than a pool has when it counts as nearly full.
            Self::Growth => (total * 30 / 100).max(of(Self::Copy)),
            Self::LocalCopy => (total * 20 / 100).max(of(Self::Copy)),
            Self::UrgentGrowth | Self::Copy => of(Self::Write) + for_clients,
            Self::IncompleteCopy => of(Self::Write) + for_clients / 2,
            // Writes of whole chunks stop here. Smaller ones go on until only the reserve is left.
            Self::Write => (for_credit + CREDIT_UNITS_MIN * primaries.max(1)).min(total / 2),
            // Other holders stop sooner, also before the store refuses them. Else no group could free a device that they have filled.
            Self::NewShards => for_credit.saturating_sub(overdraft).max(of(Self::Install) + 3 * BATCH_UNITS),
            Self::Remnant => of(Self::OwnShards).max(of(Self::Install) + 2 * BATCH_UNITS),
            Self::OwnShards => for_credit.saturating_sub(2 * overdraft),
            // A device whose last unit went to a copy could apply nothing more, and so free nothing.
            Self::Install => total / 32,
            // Repacking needs this rest to give the units of loans back.
            Self::Loan => total / 64,
            Self::Repack => 0,
        }
    }

    /// What is in use at this limit on a device with so many bytes for data.
    pub fn used_bytes(self, size_bytes: u64, primaries: u64) -> u64 {
        let total = size_bytes / UNIT_BYTES;
        total.saturating_sub(self.free_units(total, primaries)) * UNIT_BYTES
    }
}

/// The units that each of the primaries that write to a device may take for this use, or what the device lacks for it.
pub fn allowance(of: Use, fill: &Fill, primaries: u64) -> Result<u64, Shortage> {
    let primaries = primaries.max(1);
    let soon_free = fill.free_units + fill.freed_units;
    let units = |of: Use, free: u64| free.checked_sub(of.free_units(fill.units, primaries)).ok_or(Shortage::Units);
    let records = || fill.free_records.checked_sub(of.free_units(fill.records, primaries)).ok_or(Shortage::Records);
    // On a small device, an equal part would be too little for any merge.
    let part = |units: u64| (units / primaries).max(units.min(CHUNK_UNITS));
    match of {
        Use::Growth | Use::UrgentGrowth => units(of, soon_free).map(part),
        // Units that wait for a checkpoint count, but what is usable now must not fall to where copies are deleted.
        Use::Copy => records().and(units(Use::IncompleteCopy, fill.free_units)).and(units(of, soon_free)).map(part),
        Use::LocalCopy | Use::IncompleteCopy => records().and(units(of, soon_free)).map(part),
        // A unit may be the first of its chunk, and then takes a record too.
        Use::Write => {
            let of_units = credit(fill.units, fill.free_units, primaries, CREDIT_UNITS_MIN);
            match (of_units, credit(fill.records, fill.free_records, primaries, CREDIT_UNITS_MIN)) {
                (0, _) => Err(Shortage::Units),
                (_, 0) => Err(Shortage::Records),
                (of_units, of_records) => Ok(of_units.min(of_records)),
            }
        }
        // Shards take records on top of those of the copies. So they stop where the records would run out before the space.
        Use::NewShards | Use::OwnShards => {
            let percent_used = |free: u64, total: u64| 100 * total.saturating_sub(free) / total.max(1);
            let percent_max = RECORDS_PERCENT_MAX.max(percent_used(soon_free, fill.units));
            if percent_used(fill.free_records, fill.records) > percent_max {
                return Err(Shortage::Records);
            }
            let has_lost =
                fill.units_lost_to_coding >= overdraft(fill.units) && !mutants::is_on(Mutant::ShardsTakeSpaceOfWrites);
            units(if of == Use::NewShards && has_lost { Use::Copy } else { of }, soon_free).map(part)
        }
        Use::Remnant | Use::Install | Use::Loan => units(of, fill.free_units).map(part),
        // A unit is free only when all its blocks have moved.
        Use::Repack => units(of, fill.free_units).map(|units| units / 2),
    }
}

/// The units that a device advances for shards, until the encoding of its own copies gives them back.
fn overdraft(total: u64) -> u64 {
    (total / 256).max(2 * BATCH_UNITS)
}

/// True if so few units or records are free that every merge is worth its cost, and local copies leave at full speed. That begins
/// before copies stop.
pub fn freeing_is_urgent(total: u64, free: u64, primaries: u64) -> bool {
    free < (total * 15 / 100).max(Use::Copy.free_units(total, primaries))
}

/// True if so few units are free that repacking is worth its cost also where it gains little.
pub fn repacking_is_urgent(total: u64, free: u64) -> bool {
    free <= total / 12
}

/// The largest credit of one of `primaries`: together 1/16 of the device, but at least `least` each.
pub fn largest_credit(total: u64, primaries: u64, least: u64) -> u64 {
    (total / 16 / primaries.max(1)).max(least)
}

/// What a device keeps free for the credit that it has given out (I24). At most a quarter: a store makes space in its journal before
/// it is that full, and not much sooner.
pub fn reserve(total: u64, primaries: u64, least: u64) -> u64 {
    (largest_credit(total, primaries, least) * primaries.max(1)).min(total / 4)
}

/// The credit of one of `primaries` in units, records or bytes of the journal. None of it comes from the reserve.
pub fn credit(total: u64, free: u64, primaries: u64, least: u64) -> u64 {
    let beyond_reserve = free.saturating_sub(reserve(total, primaries, least));
    (beyond_reserve / primaries.max(1)).min(largest_credit(total, primaries, least))
}

#[cfg(test)]
mod tests;
