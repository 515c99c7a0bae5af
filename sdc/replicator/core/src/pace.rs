//! Keeps what a sender puts on the line below a bandwidth.

use mdm_api::epoch::Nanos;

/// A sender that was late by up to so many milliseconds may catch up.
const BURST_MS: u64 = 100;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// 0: no limit.
    bytes_per_s: u64,
    /// When the line is free again.
    free_at: Nanos,
}

impl Pace {
    pub fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s, free_at: Nanos(0) }
    }

    /// Books a message, and says when it may be sent.
    pub fn book(&mut self, now: Nanos, bytes: usize) -> Nanos {
        let Some(span_ns) = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_s) else { return now };
        self.free_at = Nanos(self.free_at.0.max(now.0.saturating_sub(BURST_MS * 1_000_000)) + span_ns);
        self.free_at.max(now)
    }
}
