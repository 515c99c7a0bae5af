//! Links between data servers: which are broken, and which work again.
//!
//! Servers connect only while they share a group, and the MDM moves groups away from a broken link. So it has both ends *probe* the
//! link until it works. Otherwise its alert would end too early, and nobody would notice the repair.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use mdm_api::control::Heartbeat;
use mdm_api::epoch::Nanos;
use mdm_api::ids::SdsId;

use super::{Complaint, Observed};
use crate::replicated::limits::CUT_OFF_KEPT_MS;
use crate::replicated::state::State;

/// A link is broken if both ends have said so for this long without a break, and lately.
const BROKEN_AFTER_MS: u64 = 3000;
const LATELY_MS: u64 = 1000;
/// A link has recovered if it carries leases so long after the last complaint.
const RECOVERED_AFTER_MS: u64 = 10_000;
/// A link is probed for so long after the last complaint. Idle servers exchange several leases in the added time.
const PROBED_MS: u64 = RECOVERED_AFTER_MS + 10_000;
/// A complaint that is not repeated for so long no longer stops rebalancing. Probes repeat that of a broken link.
const OUTDATED_MS: u64 = 3 * PROBED_MS;

impl Observed {
    pub(super) fn note_links(&mut self, now: Nanos, heartbeat: &Heartbeat, gap_ms: u64) {
        // A server that nobody hears is not cut off from one alone.
        let is_heard = |sds: &&SdsId| self.heartbeats.get(sds).is_some_and(|last| now.ms_since(last.at) < gap_ms);
        for other in heartbeat.unreachable.iter().filter(is_heard) {
            Complaint::note(&mut self.cut_off, (heartbeat.sds, *other), now, gap_ms, CUT_OFF_KEPT_MS);
        }
        // A server has leases with hundreds of others, and complains about few.
        for ((_, other), cut) in self.cut_off.range_mut(complaints_by(heartbeat.sds)) {
            let quiet_ms = now.ms_since(cut.said_at);
            let has_leases = quiet_ms >= RECOVERED_AFTER_MS && heartbeat.leases_with.contains(other);
            // The complaint of one end alone is not probed, so servers without a common group never show leases.
            let is_outdated = quiet_ms >= OUTDATED_MS;
            cut.has_recovered |= (has_leases || is_outdated) && !heartbeat.unreachable.contains(other);
        }
    }

    /// True if both servers are connected, and `holds` for what each says of the other. One end alone may only want a connection that
    /// the other does not need.
    fn is_mutual(&self, state: &State, (one, other): (SdsId, SdsId), holds: impl Fn(&Complaint) -> bool) -> bool {
        [(one, other), (other, one)].iter().all(|pair| {
            self.cut_off.get(pair).is_some_and(&holds) && state.sds().get(&pair.0).is_some_and(|sds| sds.connected)
        })
    }

    /// Pairs of connected servers that cannot reach each other, the lower id first.
    pub(crate) fn broken_links(&self, state: &State, now: Nanos) -> BTreeSet<(SdsId, SdsId)> {
        let lasts = |cut: &Complaint| {
            now.ms_since(cut.said_at) < LATELY_MS && cut.said_at.ms_since(cut.since) >= BROKEN_AFTER_MS
        };
        let pairs = self.cut_off.keys().copied().filter(|(from, to)| from < to);
        pairs.filter(|pair| self.is_mutual(state, *pair, lasts)).collect()
    }

    /// The servers that have just said that they cannot reach another one.
    pub(crate) fn complaining_servers(&self, now: Nanos) -> BTreeSet<SdsId> {
        let recent = self.cut_off.iter().filter(|(_, cut)| now.ms_since(cut.said_at) < LATELY_MS);
        recent.map(|((from, _), _)| *from).collect()
    }

    /// The servers to which this one must keep connecting, even if they share no group.
    pub fn probed_peers(&self, state: &State, sds: SdsId, now: Nanos) -> Vec<SdsId> {
        let was_broken = |cut: &Complaint| cut.ms >= BROKEN_AFTER_MS && now.ms_since(cut.said_at) < PROBED_MS;
        let pairs = self.cut_off.range(complaints_by(sds)).map(|(pair, _)| *pair);
        pairs.filter(|pair| self.is_mutual(state, *pair, was_broken)).map(|(_, other)| other).collect()
    }

    /// When the first server last said that it cannot reach the second one, if it has said so for as long as this in all.
    pub(crate) fn cut_off_at(&self, from: SdsId, to: SdsId, for_ms: u64) -> Option<Nanos> {
        self.cut_off.get(&(from, to)).filter(|cut| cut.ms >= for_ms).map(|cut| cut.said_at)
    }

    /// The servers that another one could not reach for so long, and has not been seen to reach since.
    pub(crate) fn cut_off_servers(&self, for_ms: u64) -> BTreeSet<SdsId> {
        let open = self.cut_off.iter().filter(|(_, cut)| cut.ms >= for_ms && !cut.has_recovered);
        open.map(|((_, to), _)| *to).collect()
    }
}

/// The keys of one server's complaints.
fn complaints_by(sds: SdsId) -> RangeInclusive<(SdsId, SdsId)> {
    (sds, SdsId(0))..=(sds, SdsId(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn an_old_complaint_of_one_end_does_not_stop_rebalancing() {
        let world = World::new(2, 1, 2, 8);
        let servers = Vec::from_iter(world.state.sds().keys().copied());
        let mut observed = Observed::default();
        let mut hear = |ms, unreachable: &[SdsId]| {
            let now = Nanos(1).plus_ms(ms);
            let said =
                Heartbeat { unreachable: unreachable.to_vec(), leases_with: Vec::new(), ..world.heartbeat(servers[0]) };
            observed.heartbeat(now, world.heartbeat(servers[1]), 1000);
            observed.heartbeat(now, said, 1000);
            observed.cut_off_servers(0).len()
        };
        assert_eq!([hear(0, &servers[1..]), hear(PROBED_MS, &[]), hear(OUTDATED_MS, &[])], [1, 1, 0]);
    }
}
