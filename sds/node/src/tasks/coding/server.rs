//! What the stripes of a device may know of this server.

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::map::ClusterMap;
use mdm_api::model::DeviceState;
use mdm_api::space::Use;
use sds_api::block::LayerKey;
use sds_api::stripe::Stripe;
use sds_replica::Replica;
use sds_store::superblock::FORMAT_VERSION;
use sds_stripes::limits::READ_BYTES_MAX;
use sds_stripes::{Link, Server};

use crate::state::State;

/// A pool counts as full for so long after space was missing.
const FULL_MS: u64 = 60_000;

pub(super) struct ServerView<'a> {
    pub(super) state: &'a State,
    pub(super) device: DeviceId,
}

impl Server for ServerView<'_> {
    fn map(&self) -> &ClusterMap {
        self.state.map()
    }

    fn link(&self, device: DeviceId) -> Option<Link> {
        let state = self.state;
        let record =
            state.map().device(device).filter(|record| record.state != DeviceState::Failed && !record.stalled)?;
        let connection = if record.sds == state.process.sds() {
            state.is_usable(device).then_some(0)
        } else {
            let process = state.peers.process(record.sds);
            state.peers.connection(record.sds).filter(|_| process.is_some() && process == record.opened_by)
        };
        Some(Link { connection: connection?, opening: record.open_count })
    }

    fn replica(&self, pg: PgId) -> Option<&Replica> {
        self.state.groups.replica(pg, self.device)
    }

    fn stripe_of(&self, layer: LayerKey) -> Option<&Stripe> {
        self.state.devices.store(self.device)?.committed_stripe(layer)
    }

    fn stays_mirrored(&self, layer: LayerKey) -> bool {
        self.state.stays_mirrored(layer)
    }

    fn exclusion_changes(&self) -> u64 {
        self.state.volumes.exclusion_changes()
    }

    fn is_full(&self) -> bool {
        let full_at = self.state.groups.context().map_or(Nanos(0), |context| context.background.full_at);
        full_at > Nanos(0) && self.state.now().ms_since(full_at) < FULL_MS
    }

    fn has_spare_room(&self) -> bool {
        let open = self.state.devices.open(self.device);
        open.is_some_and(|open| open.store().merge_room().growth_units > 0)
    }

    fn has_format(&self) -> bool {
        let store = self.state.devices.store(self.device);
        store.is_some_and(|store| store.counters().format >= FORMAT_VERSION)
    }

    fn has_room(&self, of: Use) -> bool {
        self.state.devices.open(self.device).is_some_and(|open| open.store().allows(of))
    }

    fn discarded_blocks(&self, pg: PgId) -> u64 {
        self.state.devices.store(self.device).map_or(0, |store| store.discarded_coded_blocks(pg))
    }

    fn read_bytes_max(&self) -> usize {
        READ_BYTES_MAX / self.state.devices.count().max(1)
    }

    fn wanted_max(&self) -> usize {
        self.state.process.limits().page_layers
    }

    fn saved_blocks_min(&self) -> usize {
        self.state.process.limits().saved_blocks_min
    }
}
