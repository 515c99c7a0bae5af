//! The round trips of lease requests, by which a server finds peers that are much slower than its other peers.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::SdsId;

/// Each period is judged alone, so that one pause of a peer is soon forgotten. Even a quiet peer is asked once in it.
const PERIOD_MS: u64 = 5000;
/// A peer is slow if most of its round trips take this long, and their mean is so many times that of the median peer.
const SLOW_US: u64 = 20_000;
const SLOW_FACTOR: u64 = 10;

#[derive(Clone, Copy, Default)]
struct Samples {
    count: u64,
    slow: u64,
    sum_us: u64,
    last_answer: Nanos,
}

impl Samples {
    fn mean_us(self) -> u64 {
        self.sum_us / self.count.max(1)
    }
}

#[derive(Default)]
pub(super) struct RoundTrips {
    period_end: Nanos,
    samples: BTreeMap<SdsId, Samples>,
    /// The result of the last period.
    slow: Vec<(SdsId, u64)>,
}

impl RoundTrips {
    /// A peer has answered a request that was sent at `sent_at`.
    pub(super) fn note(&mut self, now: Nanos, peer: SdsId, sent_at: Nanos) {
        if now >= self.period_end {
            let samples = std::mem::take(&mut self.samples);
            self.slow = if self.is_recent(now) { outliers(&samples) } else { Vec::new() };
            self.period_end = now.plus_ms(PERIOD_MS);
        }
        let took_us = now.0.saturating_sub(sent_at.0) / 1000;
        let samples = self.samples.entry(peer).or_default();
        // After an outage, all requests that have waited are answered together. They count as one.
        if sent_at < samples.last_answer {
            return;
        }
        samples.last_answer = now;
        samples.count += 1;
        samples.slow += u64::from(took_us >= SLOW_US);
        samples.sum_us += took_us;
    }

    /// The slow peers, each with its mean round trip in microseconds.
    pub(super) fn slow_peers(&self, now: Nanos) -> Vec<(SdsId, u64)> {
        if self.is_recent(now) { self.slow.clone() } else { Vec::new() }
    }

    fn is_recent(&self, now: Nanos) -> bool {
        now.ms_since(self.period_end) < PERIOD_MS
    }
}

/// A server that is slow itself finds all its peers slow, and so none of them stands out.
fn outliers(samples: &BTreeMap<SdsId, Samples>) -> Vec<(SdsId, u64)> {
    let mut means: Vec<u64> = samples.values().map(|peer| peer.mean_us()).collect();
    means.sort_unstable();
    // An outlier sorts last, so this is the median of the others.
    let Some(median_us) = means.get(means.len().saturating_sub(1) / 2) else { return Vec::new() };
    let is_slow = |peer: &Samples| 2 * peer.slow > peer.count && peer.mean_us() >= SLOW_FACTOR * median_us;
    samples.iter().filter(|(_, peer)| is_slow(peer)).map(|(id, peer)| (*id, peer.mean_us())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slow peers after 12 s, in which the round trip of each peer takes so many milliseconds, by the second.
    fn slow_after(peers: u64, took_ms: impl Fn(u64, u64) -> u64) -> Vec<u64> {
        let (mut trips, at) = (RoundTrips::default(), |ms| Nanos(0).plus_ms(60_000 + ms));
        for second in 0..12 {
            let now = at(10_000 + second * 1000);
            (0..peers)
                .for_each(|peer| trips.note(now, SdsId(peer), at(10_000 + second * 1000 - took_ms(peer, second))));
        }
        assert_eq!(trips.slow_peers(at(60_000)), [], "old results are not reported");
        trips.slow_peers(at(22_000)).into_iter().map(|(peer, _)| peer.0).collect()
    }

    #[test]
    fn only_a_peer_that_is_steadily_much_slower_than_the_others_is_reported() {
        assert_eq!(slow_after(2, |peer, _| if peer == 1 { 50 } else { 1 }), [1]);
        assert_eq!(slow_after(5, |peer, _| if peer >= 3 { 50 } else { 1 }), [3, 4]);
        assert_eq!(slow_after(3, |_, _| 50), [0; 0], "all are slow");
        assert_eq!(slow_after(1, |_, _| 50), [0; 0], "there is nobody to compare with");
        assert_eq!(slow_after(3, |peer, _| if peer == 1 { 15 } else { 0 }), [0; 0], "fast enough");
        assert_eq!(slow_after(3, |peer, second| if (peer, second) == (1, 7) { 5000 } else { 1 }), [0; 0], "one pause");
    }

    #[test]
    fn requests_that_have_waited_for_one_outage_count_once() {
        let (mut trips, at) = (RoundTrips::default(), |ms: u64| Nanos(0).plus_ms(60_000 + ms));
        (0..20).for_each(|request| trips.note(at(2000), SdsId(1), at(100 * request)));
        for ms in [3000, 4000, 7000] {
            (0..3).for_each(|peer| trips.note(at(ms + 1), SdsId(peer), at(ms)));
        }
        assert_eq!(trips.slow_peers(at(7001)), []);
    }
}
