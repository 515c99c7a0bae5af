//! The I/O of each object with its latency, from which the metadata managers build the history for their consoles.

use serde::{Deserialize, Serialize};

use crate::ids::MdmId;
use crate::io::IoCount;

/// The upper bounds of the latency buckets, in microseconds. One more bucket counts the rest.
pub const BOUNDS_US: [u32; 15] =
    [50, 100, 200, 350, 500, 750, 1000, 2000, 5000, 10_000, 20_000, 50_000, 200_000, 1_000_000, 5_000_000];
/// The number of buckets.
pub const BUCKETS: usize = BOUNDS_US.len() + 1;
/// The leader forgets the totals of an object that has been idle for this long, in milliseconds.
pub const IDLE_MS: u64 = 60_000;
/// Stands for the whole system where other objects have their ids.
pub const SYSTEM: u64 = 0;

/// How many requests took how long. The counts wrap around; only their differences matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency(pub [u32; BUCKETS]);

impl Latency {
    /// The bucket of a request that took this long.
    pub fn bucket(took_us: u64) -> usize {
        BOUNDS_US.partition_point(|bound| u64::from(*bound) < took_us)
    }

    /// Counts one request.
    pub fn count(&mut self, took_us: u64) {
        let count = &mut self.0[Self::bucket(took_us)];
        *count = count.wrapping_add(1);
    }

    /// No request was counted.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// What was counted since an earlier count.
    pub fn since(&self, earlier: &Self) -> Self {
        Self(std::array::from_fn(|bucket| self.0[bucket].wrapping_sub(earlier.0[bucket])))
    }

    /// Both together.
    pub fn plus(&self, more: &Self) -> Self {
        Self(std::array::from_fn(|bucket| self.0[bucket].wrapping_add(more.0[bucket])))
    }
}

/// The time within which this share of the requests was done, in microseconds; interpolated within its bucket.
pub fn percentile_us(buckets: &[u64; BUCKETS], share: f64) -> Option<f64> {
    let mut rank = buckets.iter().map(|count| *count as f64).sum::<f64>() * share;
    for (bucket, count) in buckets.iter().map(|count| *count as f64).enumerate() {
        if count > 0.0 && rank <= count {
            let low = bucket.checked_sub(1).map_or(0.0, |before| f64::from(BOUNDS_US[before]));
            let high = BOUNDS_US.get(bucket).map_or(low, |bound| f64::from(*bound));
            return Some(low + (high - low) * rank / count);
        }
        rank -= count;
    }
    None
}

/// What an object has done. The counts wrap around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Reads, bytes read, writes, bytes written.
    #[serde(rename = "c")]
    pub counts: [u64; 4],
    /// Of reads and writes together.
    #[serde(rename = "l")]
    pub latency: Latency,
}

impl Totals {
    /// From a report.
    pub fn of(reads: IoCount, writes: IoCount, latency: Latency) -> Self {
        Self { counts: [reads.requests, reads.bytes, writes.requests, writes.bytes], latency }
    }

    /// What was done since earlier totals.
    pub fn since(&self, earlier: &Self) -> Self {
        let counts = std::array::from_fn(|at| self.counts[at].wrapping_sub(earlier.counts[at]));
        Self { counts, latency: self.latency.since(&earlier.latency) }
    }

    /// Both together.
    pub fn plus(&self, more: &Self) -> Self {
        let counts = std::array::from_fn(|at| self.counts[at].wrapping_add(more.counts[at]));
        Self { counts, latency: self.latency.plus(&more.latency) }
    }
}

/// The totals of one pool, server, disk, volume or client, or of the system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectUsage {
    /// Its id, or [`SYSTEM`].
    #[serde(rename = "o")]
    pub object: u64,
    /// When the leader began to count, by its own clock. Totals can be compared only if this is the same.
    #[serde(rename = "s")]
    pub since_ns: u64,
    /// What it has done since.
    #[serde(rename = "t")]
    pub totals: Totals,
}

/// The leader's answer to a metadata manager that keeps a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Who has counted.
    pub leader: MdmId,
    /// The leader's clock.
    pub now_ns: u64,
    /// The objects that were active within [`IDLE_MS`].
    pub objects: Vec<ObjectUsage>,
    /// The managers that serve a console, with its port.
    pub consoles: Vec<(MdmId, u16)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_show_the_few_slow_requests_that_a_mean_hides() {
        let mut latency = Latency::default();
        (0..980).for_each(|_| latency.count(150));
        (0..20).for_each(|_| latency.count(40_000));
        let buckets = latency.0.map(u64::from);
        assert!(percentile_us(&buckets, 0.5).is_some_and(|us| (100.0..=200.0).contains(&us)));
        assert!(percentile_us(&buckets, 0.99).is_some_and(|us| (20_000.0..=50_000.0).contains(&us)));
        assert_eq!(percentile_us(&[0; BUCKETS], 0.5), None);
    }

    #[test]
    fn differences_are_right_when_a_count_wraps_around() {
        let before = Latency([u32::MAX; BUCKETS]);
        let mut after = before;
        after.count(u64::MAX);
        assert_eq!(after.since(&before).0.iter().sum::<u32>(), 1);
    }
}
