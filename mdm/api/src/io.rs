//! Recent I/O, as data clients count and report it.

use serde::{Deserialize, Serialize};

use crate::ids::{DeviceId, SdcId, SdsId, VolumeId};
use crate::latency::{ClientTimes, ReadWrite};
use crate::location::Location;
use crate::usage::Latency;

/// Clients report this often, in milliseconds.
pub const REPORT_MS: u64 = 5000;
/// Volumes of one report: it fits the longest message of a client, which sends several.
pub const REPORT_VOLUMES_MAX: usize = 64;
/// Volumes that a client cannot serve: so many are told in one report, and in all. More would say nothing new.
pub const REPORT_UNSERVED_MAX: usize = 16;
/// See [`REPORT_UNSERVED_MAX`].
pub const UNSERVED_MAX: usize = 64;
/// Longest [`Unserved::reason`], in bytes.
pub const REASON_BYTES_MAX: usize = 400;
/// A request that is unanswered for this many milliseconds is reported as [`Waiting`]: the longest pause of a failover (P6).
pub const WAITING_MS: u64 = 3000;
/// Waiting volumes of one report. A client with more sends several reports.
pub const REPORT_WAITING_MAX: usize = 32;
/// Longest [`Waiting::unreachable`].
pub const UNREACHABLE_MAX: usize = 16;
/// The span of [`IoRate`]: long enough that a few requests a second are not rounded away.
pub const RATE_S: u64 = 10;

/// Requests that were done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoCount {
    /// How many.
    #[serde(rename = "n")]
    pub requests: u64,
    /// Their bytes.
    #[serde(rename = "b")]
    pub bytes: u64,
    /// The time that they took, all together, in microseconds.
    #[serde(rename = "t")]
    pub time_us: u64,
}

impl IoCount {
    /// What was done since an earlier count.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            requests: self.requests.saturating_sub(earlier.requests),
            bytes: self.bytes.saturating_sub(earlier.bytes),
            time_us: self.time_us.saturating_sub(earlier.time_us),
        }
    }

    /// And this, too.
    pub fn count(&mut self, more: Self) {
        self.requests += more.requests;
        self.bytes += more.bytes;
        self.time_us += more.time_us;
    }

    fn add(&mut self, more: Self, span_ms: u64) {
        let scaled = |count: u64| count.saturating_mul(1000 * RATE_S) / span_ms.max(1);
        self.requests += scaled(more.requests);
        self.bytes += scaled(more.bytes);
        self.time_us += scaled(more.time_us);
    }
}

/// What a client did with a volume within a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeIo {
    /// The volume.
    #[serde(rename = "v")]
    pub volume: VolumeId,
    /// Reads.
    #[serde(rename = "r")]
    pub reads: IoCount,
    /// Writes.
    #[serde(rename = "w")]
    pub writes: IoCount,
}

/// What a client did of late. Volumes that it left alone are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoReport {
    /// The span, in milliseconds.
    pub span_ms: u64,
    /// Its volumes.
    pub volumes: Vec<VolumeIo>,
    /// How long their requests took, in the same order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub latencies: Vec<Latency>,
    /// Mapped volumes that cannot be used on the client's host as they should be.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unserved: Vec<Unserved>,
    /// Volumes whose requests wait, or have just stopped waiting. A report says nothing about the volumes that it leaves out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<Waiting>,
    /// Where the time of requests went.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub times: Vec<(VolumeId, ReadWrite<ClientTimes>)>,
    /// Where the client runs, if that [is needed](Location::is_needed).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<Location>,
}

/// A volume with a request that has waited for at least [`WAITING_MS`].
///
/// It is reported every [`REPORT_MS`], and once more as [`Waiting::ended`]. That last report can be lost, so the receiver also lets
/// reports expire. Time spent under the mapping's IOPS or bandwidth limit does not count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The volume.
    #[serde(rename = "v")]
    pub volume: VolumeId,
    /// Age of the oldest unanswered read in milliseconds; 0 if there is none. Below [`WAITING_MS`], reads do not hang.
    #[serde(rename = "r")]
    pub read_ms: u64,
    /// The same for writes, zeroing and discards.
    #[serde(rename = "w")]
    pub write_ms: u64,
    /// Servers that lead groups of waiting requests, and on which the last attempt to connect and open the volume failed.
    /// A server that accepts connections and holds requests back is not listed.
    #[serde(rename = "u", default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<SdsId>,
    /// A waiting write is being refused for lack of space.
    #[serde(rename = "s", default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_space: bool,
}

impl Waiting {
    /// No request of the volume waits any more.
    pub fn ended(volume: VolumeId) -> Self {
        Self { volume, read_ms: 0, write_ms: 0, unreachable: Vec::new(), lacks_space: false }
    }

    /// True if a request has waited for at least [`WAITING_MS`].
    pub fn hangs(&self) -> bool {
        self.read_ms.max(self.write_ms) >= WAITING_MS
    }
}

/// A volume that is mapped to a client and cannot be used on its host: it cannot be opened or decrypted, or has no block device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unserved {
    /// The volume.
    #[serde(rename = "v")]
    pub volume: VolumeId,
    /// Why, for people.
    #[serde(rename = "w")]
    pub reason: String,
}

/// The latest of a client and a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentIo {
    /// The client.
    #[serde(rename = "c")]
    pub sdc: SdcId,
    /// The span, in milliseconds.
    #[serde(rename = "s")]
    pub span_ms: u64,
    /// What it did.
    #[serde(rename = "i")]
    pub io: VolumeIo,
}

/// What a device has read and written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceIo {
    /// Reads.
    #[serde(rename = "r")]
    pub reads: IoCount,
    /// Writes.
    #[serde(rename = "w")]
    pub writes: IoCount,
}

impl DeviceIo {
    /// Nothing yet.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// What was done since an earlier count.
    pub fn since(self, earlier: Self) -> Self {
        Self { reads: self.reads.since(earlier.reads), writes: self.writes.since(earlier.writes) }
    }
}

/// The latest of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentDeviceIo {
    /// The device.
    #[serde(rename = "d")]
    pub device: DeviceId,
    /// The span, in milliseconds.
    #[serde(rename = "s")]
    pub span_ms: u64,
    /// What it did.
    #[serde(rename = "i")]
    pub io: DeviceIo,
}

/// What all clients have read and written within a minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinuteIo {
    /// Reads.
    #[serde(rename = "r")]
    pub reads: IoCount,
    /// Writes.
    #[serde(rename = "w")]
    pub writes: IoCount,
}

/// What is done within [`RATE_S`] seconds, if it goes on as of late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoRate {
    /// Reads.
    pub reads: IoCount,
    /// Writes.
    pub writes: IoCount,
}

impl IoRate {
    /// All together, of those that are wanted.
    pub fn of<'a>(recent: impl IntoIterator<Item = &'a RecentIo>) -> Self {
        Self::sum(recent.into_iter().map(|recent| (recent.io.reads, recent.io.writes, recent.span_ms)))
    }

    /// The same of devices.
    pub fn of_devices<'a>(recent: impl IntoIterator<Item = &'a RecentDeviceIo>) -> Self {
        Self::sum(recent.into_iter().map(|recent| (recent.io.reads, recent.io.writes, recent.span_ms)))
    }

    /// Reads and writes, each with the span in milliseconds in which they were done.
    fn sum(counts: impl Iterator<Item = (IoCount, IoCount, u64)>) -> Self {
        let mut rate = Self::default();
        for (reads, writes, span_ms) in counts {
            rate.reads.add(reads, span_ms);
            rate.writes.add(writes, span_ms);
        }
        rate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_of_reports_over_different_spans_add_up() {
        let count = IoCount { requests: 50, bytes: 200 << 10, time_us: 5000 };
        let recent = |span_ms| RecentIo {
            sdc: SdcId(1),
            span_ms,
            io: VolumeIo { volume: VolumeId(2), reads: count, writes: IoCount::default() },
        };
        let rate = IoRate::of(&[recent(5000), recent(10_000)]);
        assert_eq!(rate.reads, IoCount { requests: 150, bytes: 600 << 10, time_us: 15_000 });
        assert_eq!(rate.writes, IoCount::default());
        assert_eq!(IoRate::of(&[recent(0)]).reads.requests, 500_000, "a span of nothing divides nothing");
    }
}
