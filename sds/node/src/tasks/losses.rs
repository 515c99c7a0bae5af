//! The lost blocks that a server reports (F16), and that its stores remember for the next start (I63).
//!
//! Only a primary fails a read, so the blocks of other copies are reported apart. Layers that no volume sees do not count.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::damage::StandbyLoss;
use mdm_api::epoch::{Nanos, SnapSeq};
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;

use crate::state::State;

/// How often the stores are told of repairs and overwrites. They are told of a new loss at once.
const REMEMBER_EVERY_MS: u64 = 1000;

type Family = (VtreeId, SnapSeq);

/// The lost blocks of one layer of one copy.
struct Loss {
    device: DeviceId,
    pg: PgId,
    leads: bool,
    layer: LayerKey,
    blocks: BlockMap,
}

impl Loss {
    fn family(&self) -> Family {
        (self.layer.chunk.vtree, self.layer.snap_seq)
    }
}

/// The numbers of lost blocks on a device.
#[derive(Default)]
pub(crate) struct LostCounts {
    pub(crate) led: BTreeMap<Family, u64>,
    standby: BTreeMap<(PgId, Family), u64>,
}

impl LostCounts {
    pub(crate) fn standby_losses(&self) -> impl Iterator<Item = StandbyLoss> {
        self.standby.iter().map(|(&(pg, layer), &blocks)| StandbyLoss { pg, layer, blocks })
    }
}

#[derive(Default)]
pub(crate) struct Losses {
    /// When the stores are next told of their lost blocks.
    next_remembering: Nanos,
}

impl Losses {
    /// A replica has found a block lost.
    pub(crate) fn note_loss(&mut self) {
        self.next_remembering = Nanos(0);
    }

    /// The list for each store, if they are due. Its list is short, so one layer of each family comes first: the alert then names all
    /// volumes.
    pub(crate) fn lists(&mut self, state: &State) -> Option<BTreeMap<DeviceId, Vec<(LayerKey, BlockMap)>>> {
        if state.now() < self.next_remembering {
            return None;
        }
        self.next_remembering = state.now().plus_ms(REMEMBER_EVERY_MS);
        let mut ranks: BTreeMap<(DeviceId, Family), u64> = BTreeMap::new();
        let mut lists: BTreeMap<DeviceId, BTreeMap<(u64, LayerKey), BlockMap>> = BTreeMap::new();
        for loss in losses(state) {
            let rank = ranks.entry((loss.device, loss.family())).or_default();
            *rank += 1;
            lists.entry(loss.device).or_default().insert((*rank, loss.layer), loss.blocks);
        }
        let ranked = |list: BTreeMap<(u64, LayerKey), BlockMap>| {
            list.into_iter().map(|((_, layer), blocks)| (layer, blocks)).collect()
        };
        Some(lists.into_iter().map(|(device, list)| (device, ranked(list))).collect())
    }
}

/// Those that replicas know, and those that stores remember of groups without a replica yet.
fn losses(state: &State) -> Vec<Loss> {
    let damaged = state.groups.iter().filter(|(.., group)| group.replica().lost_blocks() > 0);
    let known = damaged.flat_map(|(pg, device, group)| {
        let leads = group.replica().role().leads();
        group.replica().lost_layers().map(move |(layer, blocks)| Loss { device, pg, leads, layer, blocks })
    });
    let open = state.devices.all_open();
    let remembered = open.flat_map(|(device, open)| {
        let waiting = open.store().inner().remembered_losses().filter(|(pg, ..)| open.recovered().contains_key(pg));
        waiting.map(move |(pg, layer, blocks)| Loss { device, pg, leads: false, layer, blocks })
    });
    known.chain(remembered).collect()
}

pub(crate) fn lost_counts(state: &State) -> BTreeMap<DeviceId, LostCounts> {
    let losses = losses(state);
    let mut unseen: BTreeMap<VtreeId, BTreeSet<SnapSeq>> = BTreeMap::new();
    for (vtree, layer) in losses.iter().map(Loss::family) {
        unseen.entry(vtree).or_default().insert(layer);
    }
    for volume in state.map().volumes().take_while(|_| !losses.is_empty()).filter(|volume| !volume.removing) {
        if let Some(layers) = unseen.get_mut(&volume.vtree) {
            layers.retain(|layer| !volume.shows(*layer));
        }
    }
    let mut counts: BTreeMap<DeviceId, LostCounts> = BTreeMap::new();
    // A server that has just started does not know the volumes yet.
    let is_seen = |loss: &&Loss| {
        !unseen[&loss.layer.chunk.vtree].contains(&loss.layer.snap_seq) || !loss.leads && !state.process.is_current()
    };
    for loss in losses.iter().filter(is_seen) {
        let own = counts.entry(loss.device).or_default();
        let count = if loss.leads {
            own.led.entry(loss.family()).or_default()
        } else {
            own.standby.entry((loss.pg, loss.family())).or_default()
        };
        *count += u64::from(loss.blocks.count());
    }
    counts
}
