//! The lost blocks that a server reports: those whose read fails for clients now (F16).
//!
//! Only a primary fails a read, so other copies do not count. Nor do layers that no volume sees.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{DeviceId, VtreeId};

use crate::node::Node;

/// The number of lost blocks in each layer that has some.
pub(crate) type LostLayers = BTreeMap<(VtreeId, SnapSeq), u64>;

impl Node {
    pub(crate) fn lost_blocks(&self) -> BTreeMap<DeviceId, LostLayers> {
        let mut lost: BTreeMap<DeviceId, LostLayers> = BTreeMap::new();
        let damaged = self.groups.iter().filter(|(.., group)| group.replica.lost_blocks() > 0);
        for (_, device, group) in damaged.filter(|(.., group)| group.replica.role().leads()) {
            let layers = lost.entry(device).or_default();
            for layer in group.replica.layers_of_lost_blocks() {
                *layers.entry((layer.chunk.vtree, layer.snap_seq)).or_default() += 1;
            }
        }
        if lost.is_empty() {
            return lost;
        }
        let mut unseen: BTreeMap<VtreeId, BTreeSet<SnapSeq>> = BTreeMap::new();
        for (vtree, layer) in lost.values().flat_map(BTreeMap::keys) {
            unseen.entry(*vtree).or_default().insert(*layer);
        }
        for volume in self.map.volumes().filter(|volume| !volume.removing) {
            if let Some(layers) = unseen.get_mut(&volume.vtree) {
                layers.retain(|layer| !volume.shows(*layer));
            }
        }
        for layers in lost.values_mut() {
            layers.retain(|(vtree, layer), _| !unseen[vtree].contains(layer));
        }
        lost
    }
}
