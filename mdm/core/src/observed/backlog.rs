//! Whether the backlog of a data server keeps growing.
//!
//! A backlog jumps when a snapshot is removed, and then falls. Only its lows show whether the server keeps up.

use mdm_api::epoch::Nanos;

const HOUR_MS: u64 = 3_600_000;
/// The lows of so many periods in a row are compared.
const PERIODS: usize = 3;
const SHORT_PERIOD_HOURS: usize = 2;
/// With daily snapshots, a backlog falls all day even if it grows from day to day.
const LONG_PERIOD_HOURS: usize = 24;
/// A smaller rise may be an error of the server's estimate.
const RISE_LAYERS_MIN: u64 = 1000;

/// The lowest backlog of each recent hour, in layers.
#[derive(Clone, Debug)]
pub(crate) struct BacklogLows {
    /// The oldest first.
    past: Vec<u64>,
    present: u64,
    hour_began: Nanos,
}

impl BacklogLows {
    pub(super) fn new(now: Nanos, layers: u64) -> Self {
        Self { past: Vec::new(), present: layers, hour_began: now }
    }

    pub(super) fn note(&mut self, now: Nanos, layers: u64) {
        if now.ms_since(self.hour_began) < HOUR_MS {
            self.present = self.present.min(layers);
            return;
        }
        if self.past.len() == PERIODS * LONG_PERIOD_HOURS {
            self.past.remove(0);
        }
        self.past.push(self.present);
        self.present = layers;
        self.hour_began = now;
    }

    /// True if it has grown for six hours, or for three days.
    pub(crate) fn is_growing(&self) -> bool {
        self.rises_every(SHORT_PERIOD_HOURS) || self.rises_every(LONG_PERIOD_HOURS)
    }

    fn rises_every(&self, hours: usize) -> bool {
        let mut lows = self.past.rchunks_exact(hours).filter_map(|period| period.iter().copied().min());
        let [Some(newest), Some(middle), Some(oldest)] = [(); PERIODS].map(|()| lows.next()) else { return false };
        let rises = |from: u64, to: u64| to.saturating_sub(from) >= RISE_LAYERS_MIN;
        oldest > 0 && rises(oldest, middle) && rises(middle, newest.min(self.present))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hours of a week in which the backlog counts as growing.
    fn growing_hours(every_hours: u64, added: u64, merged_each_minute: u64) -> Vec<u64> {
        let mut layers = added;
        let mut lows = BacklogLows::new(Nanos(0), layers);
        let mut hours = Vec::new();
        for minute in 1..168 * 60_u64 {
            layers = layers.saturating_sub(merged_each_minute);
            if minute.is_multiple_of(every_hours * 60) {
                layers += added;
            }
            lows.note(Nanos(0).plus_ms(minute * 60_000), layers);
            hours.extend(lows.is_growing().then_some(minute / 60));
        }
        hours.dedup();
        hours
    }

    #[test]
    fn a_sawtooth_grows_if_its_lows_rise() {
        assert_eq!(growing_hours(1, 100_000, 1500), Vec::from_iter(6..168));
        assert_eq!(growing_hours(24, 2_400_000, 1500), Vec::from_iter(72..168));
    }

    #[test]
    fn a_backlog_that_is_worked_off_does_not_grow_however_large_it_is() {
        assert!(growing_hours(1, 100_000, 2000).is_empty());
        assert!(growing_hours(24, 2_400_000, 2000).is_empty());
        assert!(growing_hours(1000, 50_000_000, 2000).is_empty());
    }
}
