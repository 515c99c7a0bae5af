//! What is exported: a volume as the managers knew it, or one of which only the tree is known.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{PgId, VolumeId, VtreeId};
use mdm_api::layout::Layout;
use mdm_api::model;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{Content, Member};
use mdm_api::text;
use mdm_api::text::moment;
use mdm_core::State;
use sds_api::branches::Branches;

use crate::trees::{Tree, Trees};

const UNKNOWN_LAYOUT: &str = "the placement of these chunks matches no layout that this release supports";

pub struct Volume {
    /// For people.
    pub name: String,
    pub vtree: VtreeId,
    pub layout: Layout,
    pub size_bytes: u64,
    /// What it shows: of each branch the newest layer, its own branch first. Not empty.
    pub layers: Vec<SnapSeq>,
    /// The volume from whose id the keys are derived, if it is encrypted.
    pub key_root: VolumeId,
}

/// A replica may hold parts of two cuts, so its last whole cut takes its place.
fn whole_content<'a>(state: &'a State, volume: &'a model::Volume) -> &'a model::Volume {
    let group = volume.replica.as_ref().and_then(|replica| state.groups().get(&replica.group));
    let Some(group) = group.filter(|group| group.role.is_target()) else { return volume };
    let is_replica =
        |own: &&Member| own.volume == volume.id && !matches!(own.content, Content::Unsaved | Content::Saving(_));
    let Some(key) = group.members.iter().find(is_replica).map(|member| member.info.key) else { return volume };
    let name = &volume.name;
    match group.newest_cut_with(key).and_then(|cut| Some((cut, state.volumes().get(&cut.snapshots[&key])?))) {
        Some((cut, snapshot)) => {
            eprintln!("inspect: '{name}' is a replica: exporting its last whole cut, of {}", moment(cut.taken_s));
            snapshot
        }
        None => {
            eprintln!(
                "inspect: '{name}' is a replica whose first copy is incomplete: parts of the image will be wrong"
            );
            volume
        }
    }
}

impl Volume {
    /// As the managers have it.
    pub fn named(state: &State, name: &str, trees: &Trees) -> anyhow::Result<Self> {
        let volume = state.volumes().values().find(|volume| volume.name == name || volume.id.to_string() == name);
        let Some(volume) = volume else {
            let names: Vec<&str> = state.volumes().values().map(|volume| volume.name.as_str()).take(20).collect();
            bail!("volume '{name}' not found in this metadata manager's data; volumes include: {}", names.join(", "));
        };
        let volume = whole_content(state, volume);
        let pool = state.storage_pools().get(&volume.pool).context("the storage pool of the volume was not found")?;
        let mut layers: Vec<SnapSeq> = volume.newest_layers().collect();
        // Snapshots that the folder does not know of yet: the volume has gone on in the same branch.
        let branch = volume.snap_seq.branch();
        let newest = trees.trees.get(&volume.vtree).and_then(|tree| tree.newest_of(branch));
        layers[0] = layers[0].max(newest.unwrap_or_default());
        Ok(Self {
            name: volume.name.clone(),
            vtree: volume.vtree,
            layout: Layout::of(pool, volume).context(UNKNOWN_LAYOUT)?,
            size_bytes: volume.size_bytes,
            layers,
            key_root: volume.key_root(),
        })
    }

    /// As the devices have it. `layers`: those that it shows; if there are none, those of the branch that began with the tree.
    pub fn of_tree(vtree: VtreeId, layers: &[u64], band_bytes: Option<u64>, trees: &Trees) -> anyhow::Result<Self> {
        let tree: &Tree =
            trees.trees.get(&vtree).with_context(|| format!("these devices hold no data of tree {vtree}"))?;
        ensure!(band_bytes.is_none() || tree.first_group.is_some(), "tree {vtree} is striped: leave out --band");
        let unknown =
            if band_bytes.is_some() { "the chunks on these devices do not match this --band" } else { UNKNOWN_LAYOUT };
        let layout = trees.layout(vtree, band_bytes).context(unknown)?;
        if tree.first_group.is_some() && band_bytes.is_none() {
            eprintln!(
                "inspect: tree {vtree} is local, and its bands are taken to be as small as its data allows. If placement groups are \
                 missing although you have named all devices, try a larger --band: it is usually the largest power of two within an \
                 eighth of the pool's smallest device"
            );
        }
        let mut layers: Vec<SnapSeq> = layers.iter().copied().map(SnapSeq).collect();
        if layers.is_empty() {
            layers.extend(tree.newest_of(0));
            if tree.layers.iter().any(|layer| layer.branch() > 0) {
                eprintln!(
                    "inspect: tree {vtree} has a clone or a restored volume, whose writes this export leaves out. \
                     To get them, use --volume with --state, or --layers"
                );
            }
        }
        ensure!(
            !layers.is_empty(),
            "the first branch of tree {vtree} is empty: pick layers from `inspect trees` and specify them \
             with --layers"
        );
        Ok(Self { name: format!("tree {vtree}"), vtree, layout, size_bytes: 0, layers, key_root: VolumeId::default() })
    }

    /// Applies the size given by the user. Data beyond that size must not be dropped silently.
    pub fn sized(mut self, size: Option<u64>, trees: &Trees) -> anyhow::Result<Self> {
        self.size_bytes = size.unwrap_or(self.size_bytes);
        ensure!(
            self.size_bytes > 0 && self.size_bytes.is_multiple_of(CHUNK_BYTES),
            "the size must be a positive multiple of 1 MiB"
        );
        let end = trees.trees.get(&self.vtree).map_or(0, |tree| tree.end_bytes);
        if end > self.size_bytes {
            let (end, size) = (text::size(end), text::size(self.size_bytes));
            eprintln!(
                "inspect: this tree has data up to {end}. It may belong to a larger snapshot or clone; if {} \
                 has grown beyond {size}, specify --size",
                self.name
            );
        }
        Ok(self)
    }

    /// Its layers, for stores.
    pub fn branches(&self) -> Arc<Branches> {
        let (snap_seq, ancestors) = (self.layers[0], self.layers[1..].to_vec());
        let volume = model::Volume { vtree: self.vtree, snap_seq, ancestors, ..model::Volume::default() };
        Arc::new(Branches::of(std::iter::once(&volume)))
    }

    /// The placement groups that it is in.
    pub fn groups(&self) -> impl Iterator<Item = PgId> {
        self.layout.used_groups(self.size_bytes).map(|(pg, _)| pg)
    }
}
