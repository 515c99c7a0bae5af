//! Clocks of hosts: each runs at its own rate, within 5 % of true time, from its own start.

use mdm_api::epoch::Nanos;
/// The simulator's `Time` is true time, which no host knows.
pub use rig::{MS, Time};

pub const SECOND: Time = 1_000 * MS;
/// The rate of a clock that is right.
pub const RATE_TRUE: u64 = 1_000_000;

/// A host's clock. Counts through pauses and restarts of processes, as CLOCK_BOOTTIME does; it stands still only while a
/// virtual machine is stopped as a whole.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    offset: u64,
    rate_ppm: u64,
    /// How long it has stood still.
    lost: Time,
    stopped_at: Option<Time>,
}

impl Clock {
    /// A clock that shows `offset` at the beginning and counts `rate_ppm` microseconds a second.
    pub fn new(offset: u64, rate_ppm: u64) -> Self {
        Self { offset, rate_ppm, lost: 0, stopped_at: None }
    }

    /// Its machine is stopped.
    pub fn stop(&mut self, now: Time) {
        self.stopped_at = self.stopped_at.or(Some(now));
    }

    /// Its machine goes on, and knows nothing of it.
    pub fn go_on(&mut self, now: Time) {
        self.lost += self.stopped_at.take().map_or(0, |stopped| now - stopped);
    }

    /// What it shows.
    pub fn at(&self, time: Time) -> Nanos {
        let counted = self.stopped_at.unwrap_or(time).min(time) - self.lost;
        Nanos(self.offset + scale(counted, self.rate_ppm, RATE_TRUE))
    }

    /// When it will show at least that; [`Time::MAX`] for never.
    pub fn when(&self, local: Nanos) -> Time {
        if local == Nanos::NEVER {
            return Time::MAX;
        }
        scale(local.0.saturating_sub(self.offset), RATE_TRUE, self.rate_ppm) + self.lost + 2
    }
}

fn scale(value: u64, times: u64, over: u64) -> u64 {
    (u128::from(value) * u128::from(times) / u128::from(over)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_was_stopped_does_not_count_that_time() {
        let mut clock = Clock::new(0, RATE_TRUE);
        clock.stop(5 * SECOND);
        assert_eq!(clock.at(7 * SECOND), Nanos(5 * SECOND));
        clock.go_on(8 * SECOND);
        assert_eq!(clock.at(9 * SECOND), Nanos(6 * SECOND));
        assert!(clock.when(Nanos(6 * SECOND)) >= 9 * SECOND);
    }

    #[test]
    fn at_the_moment_a_deadline_is_due_the_clock_shows_it() {
        for rate in [950_000, 999_999, 1_000_000, 1_050_000] {
            let clock = Clock::new(12_345, rate);
            for local in [12_345, 20_000, 1_000_000_007, 77 * SECOND] {
                let time = clock.when(Nanos(local));
                assert!(clock.at(time) >= Nanos(local));
                assert!(clock.at(time).0 < local + 10);
            }
        }
    }
}
