//! The space that local groups take. They differ in size, so the managers cannot tell it from a device's number of groups.
//!
//! A pass visits the local groups of all devices, some with each heartbeat. It reports those that are led here, and gives each device its
//! sum.

use std::collections::BTreeMap;

use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::{DeviceId, PgId};
use sds_store::store::Store;

use crate::state::State;

/// What one heartbeat visits: about a millisecond's worth, in groups and in their families.
const GROUPS_AT_ONCE: usize = 512;
const FAMILIES_AT_ONCE: usize = 16_384;
/// The time from one pass to the next after a write or a change of the map, and otherwise. A manager may have missed the last one.
const AGAIN_MS: u64 = 500;
const AGAIN_IDLE_MS: u64 = 5000;

#[derive(Default)]
pub(crate) struct LocalUses {
    /// Where the pass goes on, and its sums so far.
    pass: Option<((PgId, DeviceId), BTreeMap<DeviceId, u64>)>,
    /// When the last pass began, what the devices had written then, and under which map.
    begun: Option<(Nanos, (u64, Revision))>,
    devices: BTreeMap<DeviceId, u64>,
    told: Vec<(PgId, u64)>,
}

impl LocalUses {
    /// The groups for this heartbeat.
    pub(crate) fn told(&self) -> &[(PgId, u64)] {
        &self.told
    }

    /// What the last pass has found on a device.
    pub(crate) fn of_device(&self, device: DeviceId) -> u64 {
        self.devices.get(&device).copied().unwrap_or(0)
    }

    /// To be called before each heartbeat.
    pub(crate) fn advance(&mut self, now: Nanos, state: &State) {
        self.told.clear();
        let pools = || state.map().storage_pools().filter(|pool| pool.local.is_some());
        if pools().next().is_none() {
            return;
        }
        let written = state.devices.stores().map(|(_, store)| store.counters().disk_written_bytes).sum();
        let progress = (written, state.map().revision());
        let is_due = |(at, then)| now.ms_since(at) >= if then == progress { AGAIN_IDLE_MS } else { AGAIN_MS };
        if self.pass.is_none() && self.begun.is_none_or(is_due) {
            (self.pass, self.begun) = (Some(Default::default()), Some((now, progress)));
        }
        let Some((from, mut sums)) = self.pass.take() else { return };
        let rest = pools().flat_map(|pool| state.groups.local_from(pool.id, from.0));
        let mut families = 0;
        for (visited, (pg, device, group)) in rest.filter(|(pg, device, _)| (*pg, *device) >= from).enumerate() {
            if visited == GROUPS_AT_ONCE || families >= FAMILIES_AT_ONCE {
                self.pass = Some(((pg, device), sums));
                return;
            }
            let Some(store) = state.devices.store(device) else { continue };
            let own = store.family_bytes((pg, Default::default())).take_while(|(own, ..)| *own == pg);
            let bytes = as_stored(store, own.inspect(|_| families += 1).map(|(.., bytes)| bytes).sum());
            *sums.entry(device).or_default() += bytes;
            self.told.extend(group.replica().role().leads().then_some((pg, bytes)));
        }
        self.devices = sums;
    }
}

/// What uncompressed bytes take if they are compressed as well as the rest of the device.
fn as_stored(store: &Store, bytes: u64) -> u64 {
    let space = store.space();
    let used = space.aus_total.saturating_sub(space.aus_unused());
    let saved = space.aus_unpacked.saturating_sub(space.aus_packed);
    (u128::from(bytes) * u128::from(used.max(1)) / u128::from(used.max(1) + saved)) as u64
}
