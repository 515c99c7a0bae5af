//! Daemons that are told again and again to renew their certificates, and do not succeed.

use std::collections::BTreeMap;

use mdm_api::control::PeerRole;
use mdm_api::epoch::Nanos;

/// A daemon asks every 10 s. One that has not asked for so long is stopped, and renews its certificate when it starts.
const KEPT_MS: u64 = 60_000;
/// A renewal that is due for so long keeps failing.
const OVERDUE_MS: u64 = 120_000;

#[derive(Clone, Copy, Debug)]
struct Due {
    since: Nanos,
    asked_at: Nanos,
    expires_s: u64,
}

/// The renewals that are due.
#[derive(Clone, Debug, Default)]
pub struct Renewals(BTreeMap<PeerRole, Due>);

impl Renewals {
    /// A daemon has shown a certificate that expires at `expires_s`.
    pub fn note(&mut self, daemon: PeerRole, is_due: bool, expires_s: u64, now: Nanos) {
        let known = self.0.remove(&daemon).filter(|due| now.ms_since(due.asked_at) < KEPT_MS);
        if is_due {
            self.0.insert(daemon, Due { since: known.map_or(now, |due| due.since), asked_at: now, expires_s });
        }
    }

    /// The daemons whose renewal keeps failing, and when their certificates expire.
    pub(crate) fn overdue(&self, now: Nanos) -> impl Iterator<Item = (PeerRole, u64)> {
        let asking = self.0.iter().filter(move |(_, due)| now.ms_since(due.asked_at) < KEPT_MS);
        let late = asking.filter(|(_, due)| due.asked_at.ms_since(due.since) >= OVERDUE_MS);
        late.map(|(daemon, due)| (*daemon, due.expires_s))
    }
}
