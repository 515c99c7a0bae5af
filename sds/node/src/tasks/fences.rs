//! Fences: what an older generation of a mapping has under way is done or refused before the fence is confirmed (I17, F26).
//!
//! From the moment at which a delta is applied, no request of a fenced generation passes `State::admit`. What was
//! accepted before lies in the replicas that lead: each of them is told, and says when nothing of it is left. A replica that
//! leads later got all its requests past the newer map.
//!
//! `through` is what a heartbeat reports: every group that this server leads, as of the map that it had then, is active, and
//! all fences up to that revision hold in it. So it stands still while a group is on its way into service, and while
//! a secondary elsewhere may serve reads by an older map (I28).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mdm_api::epoch::Revision;
use mdm_api::ids::{DeviceId, PgId, SdcId, StoragePoolId, VolumeId};
use mdm_api::map::{MapDelta, MapObject};
use sds_replica::{Event as ReplicaEvent, LeftLayer};

use crate::action::{Action, Severity};
use crate::state::State;
use crate::work::WorkQueue;

/// Fences under way: at most one for each mapping of the map, a newer one taking the place of an older.
#[derive(Default)]
pub(crate) struct Fences {
    next: u64,
    by_mapping: BTreeMap<(VolumeId, SdcId), u64>,
    waiting: BTreeMap<u64, BTreeSet<(PgId, DeviceId)>>,
    through: Revision,
    /// The fence status changed since the last heartbeat, and that change is awaited.
    is_awaited: bool,
    /// Pools in which clients waited because too many others write: each is reported once.
    full_pools: BTreeSet<StoragePoolId>,
}

impl Fences {
    /// See the module.
    pub(crate) fn through(&self) -> Revision {
        self.through
    }

    /// A fence that these have to confirm.
    fn wait_for(&mut self, leading: &BTreeSet<(PgId, DeviceId)>) -> u64 {
        self.next += 1;
        self.waiting.insert(self.next, leading.clone());
        self.next
    }

    /// A replica is gone, and with it what it held.
    pub(crate) fn forget(&mut self, pg: PgId, device: DeviceId) {
        if self.waiting.is_empty() {
            return;
        }
        for waiting in self.waiting.values_mut() {
            waiting.remove(&(pg, device));
        }
        self.tidy();
    }

    fn tidy(&mut self) {
        self.waiting.retain(|_, waiting| !waiting.is_empty());
        let waiting = &self.waiting;
        self.by_mapping.retain(|_, fence| waiting.contains_key(fence));
    }

    /// Says once for each pool that clients wait because its groups keep as much of others as they can.
    pub(crate) fn report_sessions(&mut self, state: &State, pool: StoragePoolId, out: &mut Vec<Action>) {
        if self.full_pools.insert(pool) {
            let name = state.map().storage_pool(pool).map_or_else(|| pool.to_string(), |pool| pool.name.clone());
            let text = format!(
                "storage pool {name}: too many volumes are being written to, writes to more volumes hang: unmap unused volumes, or use another pool"
            );
            out.push(Action::notice(Severity::Warning, text));
        }
    }

    /// Fences that came with a delta.
    pub(crate) fn follow_mappings(&mut self, state: &State, delta: &MapDelta, work: &mut WorkQueue) {
        let mappings = delta.changed.iter().filter_map(|object| match object {
            MapObject::Mapping(mapping) if !mapping.fenced => Some(mapping),
            _ => None,
        });
        for mapping in mappings {
            // A revoked mapping's generation was never given to anybody.
            let below = mapping.generation;
            let leading: BTreeSet<(PgId, DeviceId)> = state.groups.leading().collect();
            if leading.is_empty() {
                continue;
            }
            let fence = self.wait_for(&leading);
            let key = (mapping.volume, mapping.sdc);
            if let Some(older) = self.by_mapping.insert(key, fence) {
                self.waiting.remove(&older);
            }
            for (pg, device) in leading {
                let stays = !mapping.revoked;
                let event = ReplicaEvent::Fence { fence, volume: key.0, sdc: key.1, below, stays };
                work.for_replica(pg, device, event);
            }
        }
    }

    /// A replica has confirmed a fence.
    pub(crate) fn confirmed(&mut self, state: &State, fence: u64, pg: PgId, device: DeviceId) {
        if let Some(waiting) = self.waiting.get_mut(&fence) {
            waiting.remove(&(pg, device));
        }
        self.tidy();
        if self.waiting.is_empty() {
            self.advance(state);
        }
    }

    /// True once after an awaited change of the fence status: the next heartbeat should be sent now.
    pub(crate) fn report_is_due(&mut self) -> bool {
        std::mem::take(&mut self.is_awaited)
    }

    /// Reports as much as holds.
    pub(crate) fn advance(&mut self, state: &State) {
        let revision = state.map().revision();
        if self.through >= revision || !state.process.is_in_service() {
            return;
        }
        if !self.waiting.is_empty() || state.has_reader_behind() {
            return;
        }
        // A group that is new here was appointed after the last map without it. New local groups may come all the time.
        let mut before_inactive = state.groups.inactive(&state.process).map(|pg| state.process.own_groups()[&pg]);
        let least = |least: Revision, before: Revision| (before > self.through).then_some(least.min(before));
        if let Some(through) = before_inactive.try_fold(revision, least) {
            self.through = through;
            self.is_awaited = state.volumes.is_any_held() || state.map().mappings().any(|mapping| !mapping.fenced);
        }
    }

    /// Tells the groups led here to sequence nothing more in layers that volumes have left.
    pub(crate) fn fence_layers(&mut self, state: &State, left: Vec<LeftLayer>, work: &mut WorkQueue) {
        let leading = BTreeSet::from_iter(state.groups.leading().take_while(|_| !left.is_empty()));
        if leading.is_empty() {
            return;
        }
        let left: Arc<[LeftLayer]> = left.into();
        let fence = self.wait_for(&leading);
        for (pg, device) in leading {
            let event = ReplicaEvent::Snapshot { fence, left: left.clone() };
            work.for_replica(pg, device, event);
        }
    }
}
