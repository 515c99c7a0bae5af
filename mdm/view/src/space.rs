//! What volumes take, as lists and pages show it.

use std::collections::BTreeMap;

use mdm_api::capacity::Estimate;
use mdm_api::command::{SystemView, VolumeUse};
use mdm_api::ids::{VolumeId, VtreeId};
use mdm_api::model::Volume;
use mdm_api::text::size;

/// The figures of all volumes of a view.
pub struct Space<'a> {
    view: &'a SystemView,
    /// What only the snapshots of each volume have.
    of_snapshots: BTreeMap<VolumeId, u64>,
    /// How many volumes and clones each tree has.
    volumes: BTreeMap<VtreeId, usize>,
}

impl<'a> Space<'a> {
    /// It takes one pass over the volumes.
    pub fn of(view: &'a SystemView) -> Self {
        let mut space = Self { view, of_snapshots: BTreeMap::new(), volumes: BTreeMap::new() };
        for volume in &view.volumes {
            match volume.snapshot_origin() {
                Some(origin) => {
                    *space.of_snapshots.entry(origin.volume).or_default() += view.use_of(volume.id).own_bytes
                }
                None => *space.volumes.entry(volume.vtree).or_default() += 1,
            }
        }
        space
    }

    /// What a volume takes together with its snapshots, and with what it shares with other volumes. `None` for a snapshot.
    pub fn with_snapshots_bytes(&self, volume: &Volume) -> Option<u64> {
        let VolumeUse { own_bytes, shared_bytes, tree_bytes, .. } = self.view.use_of(volume.id);
        let sum = own_bytes + shared_bytes + self.of_snapshots.get(&volume.id).copied().unwrap_or_default();
        let is_alone = self.volumes.get(&volume.vtree) == Some(&1);
        volume.snapshot_origin().is_none().then_some(if is_alone { tree_bytes.max(sum) } else { sum })
    }
}

/// How full the volume's pool is once the volume has given up its reservation. A full pool keeps no trash.
pub fn pool_percent_without(view: &SystemView, volume: &Volume) -> Option<u64> {
    let room = view.storage_pools.iter().find(|own| own.pool.id == volume.pool)?.data_room();
    let reserved = if volume.is_thick { volume.size_bytes.saturating_sub(view.use_of(volume.id).own_bytes) } else { 0 };
    (room.used_bytes().saturating_sub(reserved) * 100).checked_div(room.capacity_bytes)
}

/// What compression would save in a pool, in sentences that begin with a small letter. `saved_bytes`: what it saves already.
pub fn compression_in_words(estimate: &Estimate, copies: u8, saved_bytes: u64) -> String {
    let Estimate { layers, used_bytes, saving_bytes, .. } = *estimate;
    let mut text = match (layers, saving_bytes) {
        (0, _) => "the working devices of this pool have no data.".to_owned(),
        (_, 0) => format!(
            "no space would come free, by a sample of {layers} chunks. The data does not compress, is compressed already, or belongs to thick volumes."
        ),
        _ => format!(
            "ratio {:.2}, from a sample of {layers} chunks. Of {} of disk in use, about {} would come free: space for {} of data.",
            estimate.ratio(),
            size(used_bytes),
            size(saving_bytes),
            size(saving_bytes / u64::from(copies)),
        ),
    };
    if saved_bytes > 0 {
        text += &format!(" That is in addition to the {} that compression saves already.", size(saved_bytes));
    }
    text
}
