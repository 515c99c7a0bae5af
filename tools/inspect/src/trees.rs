//! The trees on devices: what can be known of volumes without the managers' state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{PgId, StoragePoolId, VtreeId};
use mdm_api::limits::PG_COUNT_MAX;
use mdm_api::placement::{CHUNK_BYTES, pg_index};
use mdm_api::text;
use mdm_core::State;
use sds_api::answer::Answer;
use sds_api::block::LayerKey;
use sds_api::store::Request;
use serde_json::json;

use crate::image::OfflineStore;
use crate::{Format, managers, show};

/// A volume with all its snapshots and clones.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    pub pool: StoragePoolId,
    /// Up to where something was written. The volume may be larger.
    pub end_bytes: u64,
    pub layers: BTreeSet<SnapSeq>,
}

impl Tree {
    /// The newest layer of a branch.
    pub fn newest_of(&self, branch: u64) -> Option<SnapSeq> {
        self.layers.iter().rev().copied().find(|layer| layer.branch() == branch)
    }
}

/// All that the chunks on some devices say.
#[derive(Debug, Default)]
pub struct Trees {
    pub trees: BTreeMap<VtreeId, Tree>,
    pools: BTreeMap<StoragePoolId, GroupCount>,
}

/// How many placement groups a pool has: a power of two, for which each chunk is in its group.
#[derive(Debug)]
struct GroupCount {
    /// A bit for each power that is possible.
    possible: u32,
    highest: u32,
}

impl Default for GroupCount {
    fn default() -> Self {
        Self { possible: PG_COUNT_MAX | (PG_COUNT_MAX - 1), highest: 0 }
    }
}

impl GroupCount {
    fn see(&mut self, pg: PgId) {
        self.highest = self.highest.max(pg.index);
    }

    fn place(&mut self, pg: PgId, layer: LayerKey) {
        if !self.possible.is_power_of_two() {
            let (vtree, index) = (layer.chunk.vtree, layer.chunk.index);
            let fits = |count: &u32| pg_index(vtree, index, *count) == pg.index;
            self.possible = powers(self.possible).filter(fits).sum();
        }
    }

    fn get(&self) -> Option<u32> {
        powers(self.possible).find(|count| *count > self.highest)
    }
}

fn powers(set: u32) -> impl Iterator<Item = u32> {
    (0..u32::BITS).map(|bit| 1 << bit).filter(move |power| set & power != 0)
}

impl Trees {
    /// Adds what is on a device.
    pub fn add(&mut self, store: &mut OfflineStore) -> anyhow::Result<()> {
        let groups: Vec<PgId> = store.recovered.pgs.iter().map(|pg| pg.pg).collect();
        for pg in groups {
            let count = self.pools.entry(pg.pool).or_default();
            count.see(pg);
            let Answer::Chunks(chunks) = store.ask(Request::ListChunks { pg })? else { continue };
            for (layer, _) in chunks {
                count.place(pg, layer);
                let tree = self.trees.entry(layer.chunk.vtree).or_default();
                tree.pool = pg.pool;
                tree.end_bytes = tree.end_bytes.max((layer.chunk.index + 1) * CHUNK_BYTES);
                tree.layers.insert(layer.snap_seq);
            }
        }
        Ok(())
    }

    /// How many placement groups a pool has.
    pub fn group_count(&self, pool: StoragePoolId) -> Option<u32> {
        self.pools.get(&pool)?.get()
    }
}

/// `inspect trees`.
pub fn list(devices: &[PathBuf], state: Option<&PathBuf>, format: Format) -> anyhow::Result<bool> {
    let state = state.map_or_else(|| Ok(State::default()), |folder| managers::read(folder).map(|known| known.state))?;
    let mut trees = Trees::default();
    for device in devices {
        let mut store = OfflineStore::open(device)?;
        store.commit_all();
        trees.add(&mut store)?;
    }
    // Ids come from one counter, whose low half is printed first.
    let mut oldest_first: Vec<_> = trees.trees.iter().collect();
    oldest_first.sort_unstable_by_key(|(id, _)| id.0.rotate_right(32));
    let rows = oldest_first.into_iter().map(|(id, tree)| {
        let size = match format {
            Format::Table => json!(text::size(tree.end_bytes)),
            Format::Json => json!(tree.end_bytes),
        };
        let layers: Vec<String> = tree.layers.iter().rev().map(SnapSeq::to_string).collect();
        let of_tree = state.volumes().values().filter(|volume| volume.vtree == *id);
        let volumes: Vec<&str> = of_tree.map(|volume| volume.name.as_str()).collect();
        vec![
            ("tree", json!(id.to_string())),
            ("size", size),
            ("layers", json!(layers.join(","))),
            ("volumes", json!(volumes.join(", "))),
        ]
    });
    show::print(&rows.collect::<Vec<_>>(), format)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use sds_api::block::ChunkId;

    use super::*;

    #[test]
    fn the_number_of_placement_groups_shows_in_where_chunks_are() {
        for groups in [1, 64, 1024] {
            let mut count = GroupCount::default();
            count.see(PgId { index: groups - 1, ..PgId::default() });
            for index in 0..20 {
                let chunk = ChunkId { vtree: VtreeId(77), index };
                let pg = PgId { index: pg_index(chunk.vtree, index, groups), ..PgId::default() };
                count.place(pg, LayerKey { chunk, ..LayerKey::default() });
            }
            assert_eq!(count.get(), Some(groups));
        }
    }
}
