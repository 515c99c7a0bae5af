//! What a server has done since its start.

use sds_api::client::{ClientError, ClientOperation};

/// Upper ends of the latency buckets in nanoseconds; one more bucket is for the rest.
const LATENCY_BOUNDS_NS: [u64; 12] = [
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    10_000_000,
    50_000_000,
    200_000_000,
    1_000_000_000,
    5_000_000_000,
];

/// Upper ends of the latency buckets of [`OperationStats`], in nanoseconds.
pub fn latency_bounds_ns() -> &'static [u64] {
    &LATENCY_BOUNDS_NS
}

/// What clients ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    Read,
    Write,
    /// Zeroing and trimming.
    Zero,
    /// Which blocks hold data.
    Status,
}

impl OperationKind {
    /// All of them, in the order of [`Stats::operations`].
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Zero, Self::Status];

    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Zero => "zero",
            Self::Status => "status",
        }
    }

    pub(crate) fn of(operation: &ClientOperation) -> Self {
        match operation {
            ClientOperation::Read { .. } => Self::Read,
            ClientOperation::Write { .. } | ClientOperation::CompareWrite { .. } => Self::Write,
            ClientOperation::Zero { .. } => Self::Zero,
            ClientOperation::Status { .. } | ClientOperation::Changed { .. } => Self::Status,
        }
    }
}

/// Metrics of one kind of operation since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationStats {
    /// Served.
    pub count: u64,
    /// Bytes asked for in them.
    pub bytes: u64,
    /// Nanoseconds from request to answer, summed.
    pub total_ns: u64,
    /// How many took at most each of [`latency_bounds_ns`] and more than the one before; the last: longer than all.
    pub buckets: [u64; LATENCY_BOUNDS_NS.len() + 1],
}

/// Counts since the start.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) operations: [OperationStats; 4],
    pub(crate) retries: u64,
    pub(crate) wrong_primary: u64,
    pub(crate) errors: u64,
    pub(crate) secondary_reads: u64,
    pub(crate) fast_reads: u64,
    pub(crate) bad_blocks: u64,
    pub(crate) repaired_blocks: u64,
    pub(crate) device_failures: u64,
    pub(crate) peer_messages: u64,
    pub(crate) strange_messages: u64,
    pub(crate) map_wanted: u64,
}

impl Counters {
    pub(crate) fn served(&mut self, kind: OperationKind, bytes: u32, took_ns: u64) {
        let stats = &mut self.operations[kind as usize];
        stats.count += 1;
        stats.bytes += u64::from(bytes);
        stats.total_ns += took_ns;
        let bucket = LATENCY_BOUNDS_NS.iter().position(|bound| took_ns <= *bound);
        stats.buckets[bucket.unwrap_or(LATENCY_BOUNDS_NS.len())] += 1;
    }

    pub(crate) fn reads(&self) -> &OperationStats {
        &self.operations[OperationKind::Read as usize]
    }

    pub(crate) fn refused(&mut self, error: &ClientError) {
        match error {
            ClientError::Retry => self.retries += 1,
            ClientError::WrongPrimary(_) => self.wrong_primary += 1,
            _ => self.errors += 1,
        }
    }
}
