//! The syncs of file systems that policies wait for before they take snapshots. Data clients are asked in the answers to their reports.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{PolicyId, SdcId, VolumeId};
use mdm_api::task::{SYNCS_MAX, SyncRequest};

use crate::State;

/// A snapshot waits so long for a sync. An idle client needs up to 5 s of that to hear of it.
pub(crate) const SYNC_MS: u64 = 30_000;

/// The sync of one volume on one host.
pub(crate) type SyncKey = (SdcId, VolumeId);

#[derive(Clone, Copy, Debug)]
struct Asked {
    number: u64,
    at: Nanos,
    has_succeeded: Option<bool>,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Syncs {
    asked: BTreeMap<PolicyId, BTreeMap<SyncKey, Asked>>,
    last_number: u64,
}

impl Syncs {
    /// Sets what the policy waits for. Results that it has not used are forgotten, because they would grow old.
    pub(crate) fn ask(&mut self, policy: PolicyId, wanted: Vec<SyncKey>, now: Nanos) {
        let before = self.asked.remove(&policy).unwrap_or_default();
        let mut new = || {
            // A client may still have the result of an earlier leader's request.
            self.last_number = now.0.max(self.last_number + 1);
            Asked { number: self.last_number, at: now, has_succeeded: None }
        };
        let asked = wanted.into_iter().map(|key| (key, before.get(&key).copied().unwrap_or_else(&mut new)));
        let asked = BTreeMap::from_iter(asked);
        if !asked.is_empty() {
            self.asked.insert(policy, asked);
        }
    }

    pub(crate) fn forget_removed_policies(&mut self, state: &State) {
        self.asked.retain(|policy, _| state.policies.contains_key(policy));
    }

    /// Takes a client's results, and returns what it is still asked for.
    pub(crate) fn exchange(&mut self, sdc: SdcId, results: &[(u64, bool)]) -> Vec<SyncRequest> {
        let results = BTreeMap::from_iter(results.iter().copied());
        let own =
            self.asked.values_mut().flat_map(|asked| asked.range_mut((sdc, VolumeId(0))..=(sdc, VolumeId(u64::MAX))));
        let open = own.filter_map(|((_, volume), asked)| {
            asked.has_succeeded = asked.has_succeeded.or(results.get(&asked.number).copied());
            asked.has_succeeded.is_none().then_some(SyncRequest { number: asked.number, volume: *volume })
        });
        let mut open = Vec::from_iter(open);
        open.sort_by_key(|request| request.number);
        open.truncate(SYNCS_MAX);
        open
    }

    /// Whether the sync has succeeded in time. `None` until that is known.
    pub(crate) fn result(&self, policy: PolicyId, key: SyncKey, now: Nanos) -> Option<bool> {
        let asked = self.asked.get(&policy)?.get(&key)?;
        asked.has_succeeded.or((now.ms_since(asked.at) >= SYNC_MS).then_some(false))
    }
}
