//! How far an opening is, and how long the rest takes at its average rate so far.

use mdm_api::epoch::Nanos;
use mdm_api::opening::OpeningProgress;

/// A rate over a shorter time says little, and nobody waits for so short an opening.
const REPORTED_FROM_MS: u64 = 2000;

/// The progress of the latest opening of a device.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpeningMeter {
    began: Nanos,
    /// When the amount of work became known.
    counted_since: Option<Nanos>,
    done_bytes: u64,
    left_bytes: u64,
    percent: u8,
    rose_at: Nanos,
}

impl OpeningMeter {
    pub(super) fn new(now: Nanos) -> Self {
        Self { began: now, counted_since: None, done_bytes: 0, left_bytes: 0, percent: 0, rose_at: now }
    }

    /// So much has been taken in.
    pub(super) fn note(&mut self, now: Nanos, done_bytes: u64, total_bytes: u64) {
        self.counted_since.get_or_insert(now);
        (self.done_bytes, self.left_bytes) = (done_bytes, total_bytes - done_bytes);
        // Some checks and writes follow the last read.
        let percent = (100 * done_bytes / total_bytes.max(1)).min(99) as u8;
        if percent > self.percent {
            (self.percent, self.rose_at) = (percent, now);
        }
    }

    pub(super) fn report(&self, now: Nanos) -> Option<OpeningProgress> {
        let elapsed_ms = Some(now.ms_since(self.began)).filter(|ms| *ms >= REPORTED_FROM_MS)?;
        let progress = OpeningProgress {
            percent: self.percent,
            elapsed_s: elapsed_ms / 1000,
            unchanged_s: now.ms_since(self.rose_at) / 1000,
            remaining_s: self.remaining_s(now),
        };
        Some(progress)
    }

    fn remaining_s(&self, now: Nanos) -> Option<u64> {
        let counted_ms = Some(now.ms_since(self.counted_since?)).filter(|ms| *ms >= REPORTED_FROM_MS)?;
        let left_ms = (u128::from(counted_ms) * u128::from(self.left_bytes)).checked_div(self.done_bytes.into())?;
        u64::try_from(left_ms.div_ceil(1000).max(1)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Nanos {
        Nanos(0).plus_ms(seconds * 1000)
    }

    /// Percent, and the seconds that have passed, that it is unchanged, and that are left.
    fn figures(meter: &OpeningMeter, seconds: u64) -> (u8, u64, u64, Option<u64>) {
        let progress = meter.report(at(seconds)).unwrap();
        (progress.percent, progress.elapsed_s, progress.unchanged_s, progress.remaining_s)
    }

    #[test]
    fn the_time_left_follows_the_average_rate_and_grows_while_nothing_advances() {
        let mut meter = OpeningMeter::new(at(100));
        assert_eq!(meter.report(at(101)), None);
        assert_eq!(figures(&meter, 105), (0, 5, 5, None));
        meter.note(at(110), 0, 4000);
        assert_eq!(figures(&meter, 115), (0, 15, 15, None));
        meter.note(at(170), 1000, 4000);
        assert_eq!(figures(&meter, 170), (25, 70, 0, Some(180)));
        meter.note(at(230), 1000, 4000);
        assert_eq!(figures(&meter, 230), (25, 130, 60, Some(360)));
    }

    #[test]
    fn a_device_that_is_not_open_yet_is_never_shown_as_done() {
        let mut meter = OpeningMeter::new(at(0));
        meter.note(at(0), 0, 4000);
        meter.note(at(10), 4000, 4000);
        assert_eq!(figures(&meter, 10), (99, 10, 0, Some(1)));
    }
}
