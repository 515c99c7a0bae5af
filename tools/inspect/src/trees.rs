//! The trees on devices: what can be known of volumes without the managers' state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{PgId, StoragePoolId, VtreeId};
use mdm_api::layout::{BAND_BYTES_MIN, Layout};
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
    /// Set if it is local.
    pub first_group: Option<u32>,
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
    /// For each local tree, a bit for each size of band with which all its chunks are in their groups. The trees of a pool may differ in
    /// that, if a rescue has lost the pool's first band.
    bands: BTreeMap<VtreeId, u64>,
}

/// From one round up to more than any device holds.
const ALL_BANDS: u64 = (1 << 56) - BAND_BYTES_MIN;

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
            if !pg.is_local() {
                self.pools.entry(pg.pool).or_default().see(pg);
            }
            let Answer::Chunks(chunks) = store.ask(Request::ListChunks { pg })? else { continue };
            for (layer, _) in chunks {
                self.place(pg, layer);
                let tree = self.trees.entry(layer.chunk.vtree).or_default();
                (tree.pool, tree.first_group) = (pg.pool, pg.first_of_tree());
                tree.end_bytes = tree.end_bytes.max((layer.chunk.index + 1) * CHUNK_BYTES);
                tree.layers.insert(layer.snap_seq);
            }
        }
        Ok(())
    }

    fn place(&mut self, pg: PgId, layer: LayerKey) {
        let Some(index) = pg.first_of_tree() else { return self.pools.entry(pg.pool).or_default().place(pg, layer) };
        let fits = |band: &u64| {
            let layout = Layout::local(PgId { index, ..pg }, layer.chunk.vtree, *band);
            layout.is_some_and(|layout| layout.group_of(layer.chunk.index) == pg)
        };
        let bands = self.bands.entry(layer.chunk.vtree).or_insert(ALL_BANDS);
        *bands = (0..u64::BITS).map(|bit| 1 << bit).filter(|band| *bands & band != 0).filter(fits).sum();
    }

    /// Where the chunks of a tree lie. Without `band_bytes`, a local tree gets the smallest band that fits its chunks: with a larger one,
    /// the chunks of an absent band would be looked for in a group that is here, and read as zeros.
    pub fn layout(&self, vtree: VtreeId, band_bytes: Option<u64>) -> Option<Layout> {
        let Tree { pool, first_group, .. } = *self.trees.get(&vtree)?;
        let Some(index) = first_group else { return Layout::striped(pool, vtree, self.pools.get(&pool)?.get()?) };
        let possible = *self.bands.get(&vtree)?;
        let band_bytes = band_bytes.unwrap_or(possible.isolate_lowest_one());
        Layout::local(PgId { pool, index }, vtree, band_bytes).filter(|_| possible & band_bytes != 0)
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

    #[test]
    fn each_local_tree_of_a_pool_shows_its_own_band() {
        let mut trees = Trees::default();
        let layouts = [(65_536, 4 << 20), (65_792, 16 << 20)].map(|(index, band_bytes)| {
            Layout::local(PgId { index, ..PgId::default() }, VtreeId(index.into()), band_bytes).unwrap()
        });
        for (layout, index) in layouts.iter().flat_map(|layout| (0..32).map(move |index| (layout, index))) {
            let (pg, chunk) = (layout.group_of(index), ChunkId { vtree: layout.vtree(), index });
            trees.place(pg, LayerKey { chunk, ..LayerKey::default() });
            trees.trees.entry(chunk.vtree).or_default().first_group = pg.first_of_tree();
        }
        assert_eq!(layouts.map(|layout| trees.layout(layout.vtree(), None)), layouts.map(Some));
        assert_eq!(trees.layout(layouts[0].vtree(), Some(16 << 20)), None);
    }
}
