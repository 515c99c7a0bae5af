//! What the stripes of a device may know of this server.

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::map::ClusterMap;
use mdm_api::model::DeviceState;
use mdm_api::space::Use;
use sds_api::block::LayerKey;
use sds_api::shards::SpaceLimit;
use sds_api::stripe::Stripe;
use sds_replica::Replica;
use sds_store::superblock::FORMAT_VERSION;
use sds_stripes::limits::READ_BYTES_MAX;
use sds_stripes::{Link, Server};

use crate::merge_room::merge_room;
use crate::node::Node;
use crate::shares::allows;

/// A pool counts as full for so long after space was missing.
const FULL_MS: u64 = 60_000;

pub(super) struct ServerView<'a> {
    pub(super) node: &'a Node,
    pub(super) device: DeviceId,
}

impl Server for ServerView<'_> {
    fn map(&self) -> &ClusterMap {
        &self.node.map
    }

    fn link(&self, device: DeviceId) -> Option<Link> {
        let node = self.node;
        let record = node.map.device(device).filter(|record| record.state != DeviceState::Failed && !record.stalled)?;
        let connection = if record.sds == node.settings.sds {
            node.is_usable(device).then_some(0)
        } else {
            let process = node.peers.process(record.sds);
            node.peers.connection(record.sds).filter(|_| process.is_some() && process == record.opened_by)
        };
        Some(Link { connection: connection?, opening: record.open_count })
    }

    fn replica(&self, pg: PgId) -> Option<&Replica> {
        self.node.replica(pg, self.device)
    }

    fn stripe_of(&self, layer: LayerKey) -> Option<&Stripe> {
        self.node.devices.get(&self.device)?.store()?.committed_stripe(layer)
    }

    fn stays_mirrored(&self, layer: LayerKey) -> bool {
        self.node.stays_mirrored(layer)
    }

    fn exclusion_changes(&self) -> u64 {
        self.node.coding.mirrored.changes
    }

    fn is_full(&self) -> bool {
        let full_at = self.node.context.as_ref().map_or(Nanos(0), |context| context.background.full_at);
        full_at > Nanos(0) && self.node.now.ms_since(full_at) < FULL_MS
    }

    fn has_spare_room(&self) -> bool {
        let open = self.node.devices.get(&self.device).and_then(|slot| slot.open());
        open.is_some_and(|open| merge_room(&open.store.space(), open.store.primaries).growth_units > 0)
    }

    fn has_format(&self) -> bool {
        let store = self.node.devices.get(&self.device).and_then(|slot| slot.store());
        store.is_some_and(|store| store.counters().format >= FORMAT_VERSION)
    }

    fn has_room(&self, limit: SpaceLimit) -> bool {
        let Some(open) = self.node.devices.get(&self.device).and_then(|slot| slot.open()) else { return false };
        let of = match limit {
            SpaceLimit::Copies => Use::Copy,
            SpaceLimit::NewStripes => Use::NewShards,
            SpaceLimit::OwnCopy => Use::OwnShards,
        };
        allows(of, &open.store.space(), open.store.primaries)
    }

    fn read_bytes_max(&self) -> usize {
        READ_BYTES_MAX / self.node.devices.len().max(1)
    }

    fn wanted_max(&self) -> usize {
        self.node.slices.limits.page_layers
    }

    fn saved_blocks_min(&self) -> usize {
        self.node.slices.limits.saved_blocks_min
    }
}
