//! How fast devices fill up, and when a pool will be full if that goes on.

use std::collections::BTreeMap;

use mdm_api::control::DeviceReport;
use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;

use crate::replicated::state::State;

/// The pace is taken over this long at least, and over twice as long at most.
const SPAN_MS: u64 = 30 * 60_000;
/// Nothing is foretold from less than this.
const WATCHED_MS_MIN: u64 = 10 * 60_000;

/// What was in use when.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Nanos,
    used_bytes: u64,
}

/// A device: an older sample to compare with, and the one that takes its place.
#[derive(Clone, Copy, Debug)]
struct Watched {
    older: Sample,
    newer: Sample,
    used_bytes: u64,
    /// Groups of which it has a copy in sync.
    copies: u64,
    /// It has got or lost copies since it last said what is in use.
    is_moved: bool,
}

impl Watched {
    fn new(now: Nanos, used_bytes: u64, copies: u64) -> Self {
        let sample = Sample { at: now, used_bytes };
        Self { older: sample, newer: sample, used_bytes, copies, is_moved: false }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Growth(BTreeMap<DeviceId, Watched>);

impl Growth {
    /// A server says what is in use.
    pub(crate) fn count(&mut self, now: Nanos, reports: &[DeviceReport]) {
        for report in reports.iter().filter(|report| report.problem.is_none()) {
            let sample = Sample { at: now, used_bytes: report.used_bytes };
            let watched = self.0.entry(report.device).or_insert_with(|| Watched::new(now, report.used_bytes, 0));
            if watched.is_moved {
                *watched = Watched::new(now, report.used_bytes, watched.copies);
            }
            watched.used_bytes = report.used_bytes;
            if now.ms_since(watched.newer.at) >= SPAN_MS {
                (watched.older, watched.newer) = (watched.newer, sample);
            }
        }
    }

    /// Drops removed devices. Restarts the measurement of a device that has gained or lost copies, because those are not new data.
    pub(crate) fn observe(&mut self, state: &State) {
        self.0.retain(|device, _| state.devices().contains_key(device));
        for (device, watched) in &mut self.0 {
            let copies = state.pgs.holdings().get(device).map_or(0, |holding| holding.in_sync());
            watched.is_moved |= watched.copies != copies;
            watched.copies = copies;
        }
    }

    /// Seconds until so many bytes more are in use on these devices; `None` if that is not in sight.
    pub(crate) fn seconds_for(&self, devices: impl Iterator<Item = DeviceId>, bytes: u64, now: Nanos) -> Option<u64> {
        // Most devices follow the one before.
        let mut next = self.0.range(..);
        let find = |device: DeviceId| match next.next() {
            Some((id, watched)) if *id == device => Some(watched),
            _ => {
                next = self.0.range(device..);
                next.next().filter(|(id, _)| **id == device).map(|(_, watched)| watched)
            }
        };
        let watched: Vec<&Watched> = devices.filter_map(find).collect();
        let span_ms = watched.iter().map(|watched| now.ms_since(watched.older.at)).min()?;
        // What moves from one device to another fills neither.
        let sum = |of: fn(&Watched) -> u64| watched.iter().map(|watched| u128::from(of(watched))).sum::<u128>();
        let grown = sum(|watched| watched.used_bytes).saturating_sub(sum(|watched| watched.older.used_bytes));
        if span_ms < WATCHED_MS_MIN || grown == 0 {
            return None;
        }
        u64::try_from(u128::from(bytes) * u128::from(span_ms) / grown / 1000).ok()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_pool_is_full_when_it_goes_on_as_of_late() {
        let mut growth = Growth::default();
        let report =
            |device, used_bytes| DeviceReport { device: DeviceId(device), used_bytes, ..DeviceReport::default() };
        let at = |minute: u64| Nanos(0).plus_ms(minute * 60_000);
        let left =
            |growth: &Growth, minute| growth.seconds_for([DeviceId(1), DeviceId(2)].into_iter(), 6000, at(minute));
        // 100 bytes a minute; and from one device to the other go 50.
        for minute in 0..200 {
            growth.count(at(minute), &[report(1, 20_000 + 150 * minute), report(2, 20_000 - 50 * minute)]);
            match left(&growth, minute) {
                None => assert!(minute < 10, "{minute}"),
                Some(seconds) => assert_eq!(seconds, 3600, "{minute}"),
            }
        }
        // Nothing more comes: after an hour it is not in sight any more.
        (200..300).for_each(|minute| growth.count(at(minute), &[report(1, 50_000), report(2, 10_000)]));
        assert_eq!(left(&growth, 299), None);
    }
}
