//! Limits of what a kernel nbd device has in flight.
//!
//! The kernel counts from when it sent a request, and logs each one that waits for its turn under a limit for longer than the time-out.
//! So the queue is kept so short that its last request is answered in half that time.

use super::device_setup::Bound;
use super::netlink::TIMEOUT_S;

/// Requests in flight on one connection, unless there are limits: as many as the kernel's nbd has.
const REQUESTS: u64 = 128;
/// The least that the kernel takes.
const REQUESTS_MIN: u64 = 4;
/// Longest request, KiB, unless there are limits. With the kernel's own 1280 a queue holds 160 MiB, which a host on a slow link
/// or processor does not write within the time-out.
const REQUEST_KIB: u64 = 128;
/// The least that the kernel takes: a page.
const REQUEST_KIB_MIN: u64 = 4;

/// The file that says how many requests a queue has.
const REQUESTS_FILE: &str = "nr_requests";

/// Limits of a mapping; 0: none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pace {
    /// Requests per second.
    pub requests: u64,
    /// Bytes per second.
    pub bytes: u64,
}

impl Pace {
    /// What one device may have in flight.
    pub(super) fn bounds(self, connections: u64) -> [Bound; 2] {
        // All that may be in flight at once.
        let in_time = |rate: u64| if rate == 0 { u64::MAX } else { rate.saturating_mul(TIMEOUT_S) / 2 };
        let (requests, kib) = (in_time(self.requests) / connections, in_time(self.bytes) / 1024 / connections);
        let request_kib = (kib / REQUESTS_MIN).clamp(REQUEST_KIB_MIN, REQUEST_KIB);
        let requests = requests.min(kib / request_kib).clamp(REQUESTS_MIN, REQUESTS);
        [("max_sectors_kb", request_kib), (REQUESTS_FILE, requests)]
    }

    /// The lowest limits under which the shortest possible queue is answered in time, if these are lower.
    pub(super) fn too_slow(self, connections: u64) -> Option<Pace> {
        let requests = (connections * REQUESTS_MIN).div_ceil(TIMEOUT_S);
        let bytes = (connections * REQUESTS_MIN * REQUEST_KIB_MIN * 1024).div_ceil(TIMEOUT_S);
        let below = |rate: u64, least: u64| rate != 0 && rate < least;
        (below(self.requests, requests) || below(self.bytes, bytes)).then_some(Pace { requests, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_limited_device_has_in_flight_is_answered_before_the_kernel_asks_again() {
        for bytes in [8 << 10, 100 << 10, 1 << 20, 5 << 20, 100 << 20, 10 << 30] {
            for requests in [2, 50, 1000, 1_000_000] {
                for pace in [Pace { requests, bytes }, Pace { requests: 0, bytes }, Pace { requests, bytes: 0 }] {
                    assert_eq!(pace.too_slow(2), None, "{pace:?}");
                    let [(_, kib), (_, depth)] = pace.bounds(2);
                    let seconds = |amount: u64, rate: u64| amount.checked_div(rate).unwrap_or(0);
                    let last = seconds(2 * depth * kib * 1024, pace.bytes).max(seconds(2 * depth, pace.requests));
                    assert!(last <= TIMEOUT_S, "{pace:?}: {depth} of {kib} KiB take {last} s");
                }
            }
        }
    }

    #[test]
    fn without_limits_a_full_queue_is_written_in_time_at_100_megabits_and_a_hopeless_limit_is_named() {
        let [(_, kib), (_, requests)] = Pace::default().bounds(2);
        assert_eq!((kib, requests), (128, 128));
        assert!(2 * requests * kib * 1024 / 12_500_000 < TIMEOUT_S);
        assert_eq!(Pace::default().too_slow(2), None);
        let least = Pace { requests: 2, bytes: 6554 };
        assert_eq!(Pace { requests: 1, bytes: 0 }.too_slow(2), Some(least));
        assert_eq!(Pace { requests: 0, bytes: 1024 }.too_slow(2), Some(least));
    }
}
