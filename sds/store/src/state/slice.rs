//! Work that follows the amount of stored data is done in *slices*, between the requests of clients (I45).
//!
//! A slice is measured in visits of layers. The server decides when a store gets one. The kinds of work take turns to
//! be the first in a slice, so none can starve another.

/// What is left of the present slice, in visits.
#[derive(Default)]
pub(crate) struct Slice {
    left: u64,
}

impl Slice {
    pub(crate) fn set(&mut self, visits: u64) {
        self.left = visits;
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.left == 0
    }

    /// Counts work other than visits.
    pub(crate) fn charge(&mut self, cost: u64) {
        self.left = self.left.saturating_sub(cost);
    }
}
