//! How much is applied at once while the backlog nears its limits (docs/internals/decisions/0012-applied-in-batches.md).
//!
//! From a threshold on, a little is applied whenever the backlog is above it, so about as much as arrives. A disk that cannot keep up
//! with that gets more at once as the backlog grows. At the limit, a batch begins.

use crate::limits::APPLY_OPERATIONS_AT_EASE;
use crate::state::State;

/// No further job or write begins while so much is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pace {
    pub(super) jobs: usize,
    pub(super) operations: usize,
    pub(super) blocks: usize,
}

/// At the threshold, and at the limit.
pub(super) const LOWEST: Pace = Pace { jobs: 2, operations: 8, blocks: 32 };
const HIGHEST: Pace = Pace { jobs: 16, operations: APPLY_OPERATIONS_AT_EASE, blocks: 256 };

impl Pace {
    /// `None` below both thresholds: a burst has the disk to itself, and a hot block is written once. `oldest`: where in the
    /// journal the entries begin that wait.
    #[inline]
    pub(super) fn of(state: &State, oldest: u64) -> Option<Self> {
        let (waiting_max, journal) = (state.waiting_bytes_max() as u64, state.log.journal());
        let of_data = percent_between(state.log.resident() as u64, waiting_max / 3 * 2, waiting_max);
        let of_journal =
            percent_between(journal.head() - oldest, journal.ring_bytes() / 4, journal.ring_bytes() / 8 * 3);
        of_data.max(of_journal).map(Self::at)
    }

    fn at(percent: usize) -> Self {
        let between = |lowest: usize, highest: usize| lowest + (highest - lowest) * percent / 100;
        Self {
            jobs: between(LOWEST.jobs, HIGHEST.jobs),
            operations: between(LOWEST.operations, HIGHEST.operations),
            blocks: between(LOWEST.blocks, HIGHEST.blocks),
        }
    }
}

/// How far a value has come from the threshold to the limit. `None` if it has not passed the threshold.
#[inline]
fn percent_between(value: u64, threshold: u64, limit: u64) -> Option<usize> {
    (value > threshold).then(|| (100 * (value - threshold) / (limit - threshold).max(1)).min(100) as usize)
}
