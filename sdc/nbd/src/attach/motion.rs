//! The progress of a kernel device, by its counters.

use std::fs;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

/// Counters of a block device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Motion {
    pub(super) answered: u64,
    pub(super) in_flight: u64,
}

impl Motion {
    /// Reads them for `/dev/nbdN`.
    pub(super) fn of(index: u32) -> io::Result<Self> {
        let text = fs::read_to_string(format!("/sys/block/nbd{index}/stat"))?;
        Self::parse(&text).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Reads, writes, discards and flushes that were answered, and what is in flight.
    fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<u64> = text.split_whitespace().map(str::parse).collect::<Result<_, _>>().ok()?;
        let answered = [0, 4, 11, 15].into_iter().filter_map(|at| numbers.get(at)).sum();
        Some(Self { answered, in_flight: *numbers.get(8)? })
    }

    /// True if something has been in flight since `before` and nothing was answered.
    pub(super) fn stands_still_since(self, before: Self) -> bool {
        before.in_flight > 0 && self.in_flight > 0 && self.answered == before.answered
    }

    pub(super) fn has_moved_since(self, before: Self) -> bool {
        self.answered != before.answered
    }

    /// True if what was in flight at `start` has been answered, as far as numbers tell.
    fn is_past(self, start: Self) -> bool {
        self.in_flight == 0 || self.answered >= start.answered + start.in_flight
    }
}

/// Waits until the device has answered what is in flight now; false if it does not within `timeout`.
pub(super) fn drains(index: u32, timeout: Duration) -> io::Result<bool> {
    let (start, deadline) = (Motion::of(index)?, Instant::now() + timeout);
    while !Motion::of(index)?.is_past(start) {
        if Instant::now() > deadline {
            return Ok(false);
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_that_has_requests_and_answers_none_stands_still() {
        let at = |reads: u64, in_flight: u64| {
            let text = format!("{reads} 0 0 0 7 0 0 0 {in_flight} 0 0 2 0 0 0 1 0\n");
            Motion::parse(&text).expect("counters")
        };
        assert_eq!(at(5, 3), Motion { answered: 15, in_flight: 3 });
        assert!(at(5, 1).stands_still_since(at(5, 3)));
        assert!(!at(6, 3).stands_still_since(at(5, 3)));
        assert!(!at(5, 3).stands_still_since(at(5, 0)), "it came just now");
        assert!(!at(7, 3).is_past(at(5, 3)) && at(8, 3).is_past(at(5, 3)) && at(5, 0).is_past(at(5, 3)));
        assert_eq!(Motion::parse("1 2 x"), None);
    }
}
