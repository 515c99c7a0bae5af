//! How a daemon behaves while no metadata manager leads: it asks less and less often, and logs one line a minute.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The first pauses are short, because an election takes a moment and failover waits for it.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A pause is this fraction of the outage so far, so it adds little to the outage.
const PAUSE_DIVISOR: u32 = 10;
/// A failure after so long without one begins a new outage.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// The pauses between attempts to reach the leader.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    /// The first and the last failure of this outage.
    failures: Option<(Instant, Instant)>,
}

impl Backoff {
    /// Notes a failed attempt, and returns the pause before the next.
    pub(crate) fn failed(&mut self, now: Instant) -> Duration {
        let ongoing = self.failures.filter(|(_, last)| now.duration_since(*last) < FORGOTTEN_AFTER);
        let first = ongoing.map_or(now, |(first, _)| first);
        self.failures = Some((first, now));
        (now.duration_since(first) / PAUSE_DIVISOR).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// Limits a log line that can repeat. Use one `static` for each cause.
#[derive(Debug, Default)]
pub struct OnceAMinute(Mutex<Option<Instant>>);

impl OnceAMinute {
    /// One whose first line is due.
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// True if the line is to be logged now.
    pub fn is_due(&self) -> bool {
        self.is_due_at(Instant::now())
    }

    fn is_due_at(&self, now: Instant) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = logged.is_none_or(|at| now.duration_since(at) >= LOG_PERIOD);
        if is_due {
            *logged = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_short_during_an_election_and_never_longer_than_a_second() {
        let (start, mut backoff) = (Instant::now(), Backoff::default());
        let (mut waited, mut attempts) = (Duration::ZERO, 0);
        while waited < Duration::from_secs(60) {
            let pause = backoff.failed(start + waited);
            assert!(pause <= PAUSE_MAX && (waited > Duration::from_secs(1) || pause <= 2 * PAUSE_MIN), "{waited:?}");
            (waited, attempts) = (waited + pause, attempts + 1);
        }
        assert!(attempts < 100, "{attempts}");
        assert_eq!(backoff.failed(start + waited + FORGOTTEN_AFTER), PAUSE_MIN);
    }

    #[test]
    fn a_line_that_repeats_is_logged_once_a_minute() {
        let (start, line) = (Instant::now(), OnceAMinute::new());
        let logged: Vec<u64> = (0..150).filter(|second| line.is_due_at(start + Duration::from_secs(*second))).collect();
        assert_eq!(logged, [0, 60, 120]);
    }
}
