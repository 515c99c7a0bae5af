//! The timing table: every span that the protocols depend on, in one place, scaled together.
//!
//! Derivation (architecture, leases and fencing): a pause of at most 1 s after a killed process and 3 s after a dead host.
//! The primary counts a lease from the moment it asked and shortens it by the drift margin; the granter counts the whole
//! span from the moment it received: clocks that are each within 5 % of true are at most 10.5 % apart.

/// How long a data server refuses writes while snapshots are being created. After that it accepts writes again, even if no MDM responds
/// (P5). The MDM has abandoned those snapshots long before.
pub const SNAPSHOT_HELD_MS: u64 = 10_000;

/// The highest [`Timing::dead_after_ms`]. I/O pauses this long after a host dies, and guests give up after 30 s.
pub const DEAD_AFTER_MS_MAX: u64 = 10_000;

/// The setting `dead_after_ms` is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("dead_after_ms must be from {least} to {DEAD_AFTER_MS_MAX}, not {0}", least = Timing::DEFAULT.dead_after_ms)]
pub struct DeadAfterError(u64);

/// Spans in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How long a grant binds its granter.
    pub lease_ms: u64,
    /// How much of a lease the primary does not use, in percent.
    pub drift_margin_percent: u64,
    /// How often a primary's server asks for new grants.
    pub lease_renew_ms: u64,
    /// How often a data server reports to every MDM.
    pub heartbeat_ms: u64,
    /// Silence after which a data server counts as dead.
    pub dead_after_ms: u64,
    /// A primary proposes to drop a replica this long after its connection was reset or refused; and one that is silent so
    /// long, if its server is taken to be dead.
    pub remove_after_reset_ms: u64,
    /// A primary proposes to drop a replica that is connected but silent this long.
    pub remove_after_silence_ms: u64,
    /// How long an unavailable group waits for all of its ISR to report after a total outage before fewer are enough.
    pub report_grace_ms: u64,
    /// How long a lost replica may be away before its data is rebuilt elsewhere.
    pub rebuild_grace_ms: u64,
}

impl Timing {
    /// The default table.
    pub const DEFAULT: Self = Self {
        lease_ms: 600,
        drift_margin_percent: 12,
        lease_renew_ms: 150,
        heartbeat_ms: 150,
        dead_after_ms: 1200,
        remove_after_reset_ms: 300,
        remove_after_silence_ms: 1200,
        report_grace_ms: 3000,
        rebuild_grace_ms: 60_000,
    };

    /// The default table, in which a silent server gets more time. A killed process is found as quickly as before.
    pub fn with_dead_after_ms(ms: u64) -> Result<Self, DeadAfterError> {
        if !(Self::DEFAULT.dead_after_ms..=DEAD_AFTER_MS_MAX).contains(&ms) {
            return Err(DeadAfterError(ms));
        }
        Ok(Self { dead_after_ms: ms, remove_after_silence_ms: ms, ..Self::DEFAULT })
    }

    /// The time within which a manager hears every server that runs without a stall. No setting raises it.
    pub const fn heard_within_ms(&self) -> u64 {
        8 * self.heartbeat_ms
    }

    /// How much of a lease its holder may use, in milliseconds since it asked.
    pub const fn usable_lease_ms(&self) -> u64 {
        self.usable_ms(self.lease_ms)
    }

    /// How much of any grant its holder may use.
    pub const fn usable_ms(&self, span_ms: u64) -> u64 {
        span_ms * (100 - self.drift_margin_percent) / 100
    }

    /// How long a read grant binds its granter. It is over when a killed secondary is dropped, so writes wait no longer for it.
    pub const fn read_grant_ms(&self) -> u64 {
        self.lease_ms / 2
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::DEFAULT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_until_a_server_is_dead_can_be_raised_within_a_range() {
        assert_eq!(Timing::with_dead_after_ms(1200), Ok(Timing::DEFAULT));
        let raised = Timing::with_dead_after_ms(DEAD_AFTER_MS_MAX).unwrap();
        assert_eq!(raised.remove_after_silence_ms, DEAD_AFTER_MS_MAX);
        assert_eq!(raised.heard_within_ms(), Timing::DEFAULT.dead_after_ms);
        assert!(Timing::with_dead_after_ms(DEAD_AFTER_MS_MAX + 1).is_err());
        let refusal = Timing::with_dead_after_ms(5).unwrap_err();
        assert_eq!(refusal.to_string(), "dead_after_ms must be from 1200 to 10000, not 5");
    }

    #[test]
    fn a_holder_with_a_slow_clock_stops_before_a_granter_with_a_fast_one() {
        let timing = Timing::DEFAULT;
        // Holder's clock runs at 0.95, granter's at 1.05 of true time.
        let holder_true_ms = timing.usable_lease_ms() as f64 / 0.95;
        let granter_true_ms = timing.lease_ms as f64 / 1.05;
        assert!(holder_true_ms < granter_true_ms, "{holder_true_ms} < {granter_true_ms}");
    }
}
