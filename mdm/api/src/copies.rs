//! How many copies a new storage pool gets, and what it means to have only two.

use serde::{Deserialize, Serialize};

use crate::command::{AdminCommand, ObjectRef};

/// The copies of a new pool that decides by itself when it gets its first volume.
pub const DECIDE_LATER: u8 = 0;

/// The default for a pool with devices in so many fault units. With a third copy, writes still reach two disks while a server is
/// stopped. Fewer than two units hold no volume, so more are still to come.
pub const fn default_copies(fault_units: usize) -> u8 {
    if fault_units == 2 { 2 } else { 3 }
}

/// Marks a pool whose number of copies still follows its fault units. It has never held a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undecided {
    /// The copies that must be in sync, as a person has set them: 1 or 2. 0: the default for its number of copies.
    pub min_isr: u8,
}

impl AdminCommand {
    /// True if it creates a pool without a number of copies.
    pub fn leaves_copies_open(&self) -> bool {
        matches!(
            self,
            Self::AddStoragePool { copies: DECIDE_LATER, .. }
                | Self::AddStoragePoolOfMedia { copies: DECIDE_LATER, .. }
        )
    }

    /// Gives a new pool its default at once, because managers of release 0.5.0 cannot decide later. `fault_units` counts those of the
    /// pool's protection domain.
    pub fn decide_copies(&mut self, fault_units: impl FnOnce(Option<&ObjectRef>) -> usize) {
        if let Self::AddStoragePool { protection_domain, copies, min_isr, .. }
        | Self::AddStoragePoolOfMedia { protection_domain, copies, min_isr, .. } = self
            && *copies == DECIDE_LATER
        {
            *copies = default_copies(fault_units(protection_domain.as_ref())).max(*min_isr);
        }
    }
}

/// The risk of a stop that leaves a single copy in these pools.
pub fn writes_on_one_disk(pools: &[&str]) -> String {
    let plural = if pools.len() == 1 { "" } else { "s" };
    format!(
        "During the stop, writes to storage pool{plural} {} will rest on one disk. If that disk fails, they are lost.",
        pools.join(", ")
    )
}
