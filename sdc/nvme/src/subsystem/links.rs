//! The links to data servers. They are probed even while no request uses them: a target that only stands by must be known to work.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdsId, StoragePoolId};

use super::{Action, Step};
use crate::limits::{PROBE_IDLE_MS, PROBE_MS};

/// A server counts as unreachable when so many probes in a row have had no answer.
const MISSES_MAX: u8 = 2;

#[derive(Default)]
struct Link {
    next_probe: Nanos,
    /// Probes since the last answer, with the one under way.
    probes: u8,
}

#[derive(Default)]
pub(super) struct Links(BTreeMap<SdsId, Link>);

impl Links {
    /// Follows the running servers of the protection domains of these pools.
    pub(super) fn follow(&mut self, step: &Step<'_>, pools: &BTreeSet<StoragePoolId>) {
        let pools = pools.iter().filter_map(|pool| step.map.storage_pool(*pool));
        let domains = BTreeSet::from_iter(pools.map(|pool| pool.protection_domain));
        let servers = step.map.all_sds().filter(|sds| sds.connected && domains.contains(&sds.protection_domain));
        self.0 = servers.map(|sds| (sds.id, self.0.remove(&sds.id).unwrap_or_default())).collect();
    }

    pub(super) fn probe(&mut self, step: &mut Step<'_>) {
        for (sds, link) in self.0.iter_mut().filter(|(_, link)| link.next_probe <= step.now) {
            (link.next_probe, link.probes) = (step.now.plus_ms(PROBE_MS), link.probes.saturating_add(1));
            step.out.push(Action::Probe(*sds));
        }
    }

    pub(super) fn note_reached(&mut self, now: Nanos, sds: SdsId) {
        self.0.entry(sds).and_modify(|link| *link = Link { next_probe: now.plus_ms(PROBE_IDLE_MS), probes: 0 });
    }

    /// A session has not reached it for seconds.
    pub(super) fn note_unreachable(&mut self, sds: SdsId) {
        self.0.entry(sds).and_modify(|link| link.probes = MISSES_MAX + 1);
    }

    pub(super) fn unreachable(&self) -> Vec<SdsId> {
        self.0.iter().filter(|(_, link)| link.probes > MISSES_MAX).map(|(sds, _)| *sds).collect()
    }
}
