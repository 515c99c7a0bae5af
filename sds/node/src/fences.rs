//! Fences: what an older generation of a mapping has under way is done or refused before the fence is confirmed (I17, F26).
//!
//! From the moment at which a delta is applied, no request of a fenced generation passes the check in `requests`. What was
//! accepted before lies in the replicas that lead: each of them is told, and says when nothing of it is left. A replica that
//! leads later got all its requests past the newer map.
//!
//! `through` is what a heartbeat reports: every group that this server leads, as of the map that it had then, is active, and
//! all fences up to that revision hold in it. So it stands still while a group is on its way into service, and while
//! a secondary elsewhere may serve reads by an older map (I28).

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::ids::{DeviceId, PgId, SdcId, StoragePoolId, VolumeId};
use mdm_api::map::{ClusterMap, MapDelta, MapObject};
use sds_replica::{Event as ReplicaEvent, Role};

use crate::action::{Action, Severity};
use crate::groups::Group;
use crate::node::{Node, Work};

/// Fences under way: at most one for each mapping of the map, a newer one taking the place of an older.
#[derive(Default)]
pub(crate) struct Fences {
    next: u64,
    by_mapping: BTreeMap<(VolumeId, SdcId), u64>,
    waiting: BTreeMap<u64, BTreeSet<(PgId, DeviceId)>>,
    pub(crate) through: Revision,
    /// The fence status changed since the last heartbeat, and that change is awaited.
    is_awaited: bool,
    /// Pools in which clients waited because too many others write: each is reported once.
    full_pools: BTreeSet<StoragePoolId>,
}

impl Fences {
    /// A fence that these have to confirm.
    pub(crate) fn wait_for(&mut self, leading: &BTreeSet<(PgId, DeviceId)>) -> u64 {
        self.next += 1;
        self.waiting.insert(self.next, leading.clone());
        self.next
    }

    pub(crate) fn confirmed(&mut self, fence: u64, pg: PgId, device: DeviceId) {
        if let Some(waiting) = self.waiting.get_mut(&fence) {
            waiting.remove(&(pg, device));
        }
        self.tidy();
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
}

/// True if the map says that a generation of a mapping is over: nobody's request under it passes the check in `requests` any more.
/// That of a mapping made later than the map, which a primary with a newer one has let write, is not.
pub(crate) fn is_over(map: &ClusterMap, volume: VolumeId, sdc: SdcId, generation: AttachGeneration) -> bool {
    // A generation is the revision in which it was made.
    generation.0 <= map.revision().0 && map.mapping(volume, sdc).is_none_or(|mapping| mapping.generation > generation)
}

impl Node {
    /// Says once for each pool that clients wait because its groups keep as much of others as they can.
    pub(crate) fn report_sessions(&mut self, pool: StoragePoolId, out: &mut Vec<Action>) {
        if self.fences.full_pools.insert(pool) {
            let name = self.map.storage_pool(pool).map_or_else(|| pool.to_string(), |pool| pool.name.clone());
            let text = format!(
                "storage pool {name}: too many volumes are being written to, writes to more volumes hang: unmap unused volumes, or use another pool"
            );
            out.push(Action::notice(Severity::Warning, text));
        }
    }

    /// Fences that came with a delta.
    pub(crate) fn note_fences(&mut self, delta: &MapDelta, out: &mut Vec<Action>) {
        let mappings = delta.changed.iter().filter_map(|object| match object {
            MapObject::Mapping(mapping) if !mapping.fenced => Some(mapping),
            _ => None,
        });
        for mapping in mappings {
            // A revoked mapping's generation was never given to anybody.
            let below = mapping.generation;
            let leading: BTreeSet<(PgId, DeviceId)> = self.leading().collect();
            if leading.is_empty() {
                continue;
            }
            let fence = self.fences.wait_for(&leading);
            let key = (mapping.volume, mapping.sdc);
            if let Some(older) = self.fences.by_mapping.insert(key, fence) {
                self.fences.waiting.remove(&older);
            }
            for (pg, device) in leading {
                let stays = !mapping.revoked;
                let event = ReplicaEvent::Fence { fence, volume: key.0, sdc: key.1, below, stays };
                self.work.push_back(Work::Replica { pg, device, event });
            }
        }
        self.run(out);
        self.advance_fences();
    }

    /// The replicas here that lead, or are about to.
    pub(crate) fn leading(&self) -> impl Iterator<Item = (PgId, DeviceId)> {
        let leads = |device, group: &Group| {
            group.last_sent.as_ref().is_some_and(|sent| sent.config.primary == Some(device))
                || group.replica.role().leads()
        };
        self.groups.iter().filter(move |(_, device, group)| leads(*device, group)).map(|(pg, device, _)| (pg, device))
    }

    /// A replica has confirmed a fence.
    pub(crate) fn fence_confirmed(&mut self, fence: u64, pg: PgId, device: DeviceId) {
        self.fences.confirmed(fence, pg, device);
        if self.fences.waiting.is_empty() {
            self.advance_fences();
        }
    }

    /// True once after an awaited change of the fence status: the next heartbeat should be sent now.
    pub fn report_is_due(&mut self) -> bool {
        std::mem::take(&mut self.fences.is_awaited)
    }

    /// Reports as much as holds.
    pub(crate) fn advance_fences(&mut self) {
        let revision = self.map.revision();
        if self.fences.through >= revision || !self.is_current() || self.context.is_none() {
            return;
        }
        if self.fences.waiting.is_empty() && !self.read_grants.has_reader_behind(self.now) && self.leads_all() {
            self.fences.through = revision;
            self.fences.is_awaited = self.is_any_held() || self.map.mappings().any(|mapping| !mapping.fenced);
        }
    }

    /// True if every group whose primary the map says is in this process is active under that appointment.
    pub(crate) fn leads_all(&self) -> bool {
        let me = self.incarnation();
        self.own_configs().filter(|config| Some(config.primary_incarnation) == me).all(|config| {
            let Some(primary) = config.primary else { return true };
            let is_mine = self.map.device(primary).is_some_and(|device| device.sds == self.settings.sds);
            !is_mine
                || self.groups.get(config.pg, primary).is_some_and(|group| {
                    group.last_sent.as_ref().is_some_and(|sent| sent.config.term == config.term)
                        && group.replica.status().role == Role::Primary
                })
        })
    }
}
