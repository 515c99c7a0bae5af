//! Compares the layers on the devices with the newest known map.
//!
//! A server stores a map before it acts on it, so the devices normally hold nothing that is newer than all maps. They do if the server
//! that knew was left out, has lost its file, or is of release 0.2.0. Then the rescue keeps the data in the best place that it can
//! find, and tells the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{PgId, StoragePoolId, VolumeId, VtreeId};
use mdm_api::model::{CSI_NAME_LABEL, DOCKER_NAME_LABEL, Volume};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::recollection::LayerReport;

use super::Rescue;
use crate::replicated::state::State;

/// Layer numbers that are skipped where unseen devices may hold layers: more snapshots than one volume gets during an outage.
const SKIPPED_LAYERS: u64 = 4096;

/// What the rescue cannot know about a volume. The operator must accept it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The volume's name.
    pub volume: String,
    /// What is unknown.
    pub cause: Cause,
}

/// See [`Doubt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The volume has newer layers than any map knows.
    MissedSnapshot,
    /// The volume has data beyond its known size.
    MissedResize,
    /// The volume is new, and holds a tree that no map knows.
    UnknownTree,
    /// The volume is new, and holds a branch that no map knows.
    UnknownBranch {
        /// The first volume of its tree.
        of: String,
    },
    /// A tree is in a pool whose placement groups no map knows. Its id stands for the name.
    UnknownPool,
    /// A local tree is in a pool whose size of bands no map knows. Its id stands for the name.
    UnknownBands,
    /// The servers of its pool cannot tell what changed last.
    NoMap,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let volume = &self.volume;
        match &self.cause {
            Cause::MissedSnapshot => {
                write!(f, "Volume '{volume}' keeps all its writes, but its newest snapshots are lost")
            }
            Cause::MissedResize => {
                write!(f, "Volume '{volume}' was resized. It grows to the end of its data: resize it again afterwards")
            }
            Cause::UnknownTree => write!(
                f,
                "The disks hold a volume that no map knows: a new one, or the new place of a moved or flattened one. It is kept as \
                 the read-only volume '{volume}'"
            ),
            Cause::UnknownBranch { of } => write!(
                f,
                "Volume '{of}' was cloned or restored, and no map knows it. The blocks written since then are kept as the read-only \
                 volume '{volume}'"
            ),
            Cause::UnknownPool => write!(
                f,
                "The disks hold the volume {volume} in a storage pool that no map knows, and it will be erased. To keep it, run \
                 `inspect export` first"
            ),
            Cause::UnknownBands => write!(
                f,
                "The disks hold the local volume {volume}, and no map knows how it is placed. It stays on the disks: get its data with \
                 `inspect export --tree`"
            ),
            Cause::NoMap => write!(
                f,
                "Volume '{volume}' may lack its newest changes and mappings: its data servers have no stored cluster map"
            ),
        }
    }
}

/// The newest layer of a branch, and how far its data reaches.
type Branches = BTreeMap<(VtreeId, u64), LayerReport>;

impl Rescue {
    /// What the operator must accept before the rescue continues.
    pub fn doubts(&self) -> Vec<Doubt> {
        self.adopt_layers(&mut self.state.clone(), 0)
    }

    pub(super) fn reported_layers(&self) -> impl Iterator<Item = &LayerReport> {
        self.told.values().flat_map(|told| told.layers.iter().flatten())
    }

    /// Changes the volumes so that they show all reported layers that are newer than the maps, and so that no layer number is reused.
    pub(super) fn adopt_layers(&self, state: &mut State, at_s: u64) -> Vec<Doubt> {
        let (mut doubts, mut branches) = (Vec::new(), self.reported_branches());
        let blind = self.pools_without_map();
        let ends =
            BTreeSet::from_iter(self.reported_layers().map(|layer| (layer.vtree, layer.snap_seq, end_bytes(layer))));
        take_out_of_trash(state, |volume| blind.contains(&volume.pool));
        for volume in state.volumes.matching_mut(|volume| !volume.removing) {
            let mut doubt = |cause| doubts.push(Doubt { volume: volume.name.clone(), cause });
            if blind.contains(&volume.pool) {
                doubt(Cause::NoMap);
            }
            let Some(found) = branches.get(&(volume.vtree, volume.snap_seq.branch())) else { continue };
            // The older layers of a replica that has shrunk reach beyond its end.
            let later = ends.range((volume.vtree, volume.snap_seq, 0)..);
            let written = later.take_while(|(vtree, layer, _)| (*vtree, *layer) <= (volume.vtree, found.snap_seq));
            let data_bytes = written.map(|(.., end)| *end).max().unwrap_or(0);
            if found.snap_seq > volume.snap_seq {
                volume.snap_seq = found.snap_seq;
                doubt(Cause::MissedSnapshot);
            }
            if data_bytes > volume.size_bytes {
                volume.size_bytes = data_bytes;
                doubt(Cause::MissedResize);
            }
        }
        self.drop_known(&mut branches);
        doubts.extend(
            branches.values().map(|found| add_rescued_volume(state, found, self.reported_first(found.vtree), at_s)),
        );
        let unseen: BTreeSet<StoragePoolId> = blind.into_iter().chain(self.pools_with_unseen_groups()).collect();
        for volume in state.volumes.matching_mut(|volume| unseen.contains(&volume.pool)) {
            let last = SnapSeq::first_of(volume.snap_seq.branch() + 1).0 - 1;
            volume.snap_seq = SnapSeq(last.min(volume.snap_seq.0 + SKIPPED_LAYERS));
        }
        doubts
    }

    /// The trees with a branch that began after the newest map.
    pub(super) fn trees_with_unknown_branches(&self) -> impl Iterator<Item = VtreeId> {
        let mut branches = self.reported_branches();
        self.drop_known(&mut branches);
        branches.into_keys().map(|(vtree, _)| vtree)
    }

    fn reported_branches(&self) -> Branches {
        let mut branches = Branches::new();
        for layer in self.reported_layers() {
            let newest = branches.entry((layer.vtree, layer.snap_seq.branch())).or_insert(*layer);
            newest.snap_seq = newest.snap_seq.max(layer.snap_seq);
            newest.end_chunk = newest.end_chunk.max(layer.end_chunk);
        }
        branches
    }

    /// Leaves the branches that began after the newest map. The others belong to volumes, or are left over from removed ones.
    fn drop_known(&self, branches: &mut Branches) {
        let volumes = || self.state.volumes.values();
        let shown = volumes().flat_map(|volume| volume.newest_layers().map(|layer| (volume.vtree, layer.branch())));
        shown.for_each(|branch| _ = branches.remove(&branch));
        let trees: BTreeSet<VtreeId> = volumes().map(|volume| volume.vtree).collect();
        let first_new_id = self.first_unknown_id();
        let revision = self.newest.revision().max(self.log.committed.revision);
        branches.retain(|(vtree, _), found| match trees.contains(vtree) {
            true => State::branch_revision(found.snap_seq) > revision,
            false => vtree.0.rotate_right(32) >= first_new_id,
        });
    }

    /// The value of the id counter from which on the lost managers may have created trees that no map has.
    pub(super) fn first_unknown_id(&self) -> u64 {
        let removed = self.state.rescue_notes().map(|notes| notes.last_removed_volume);
        // The id of a tree follows that of its first volume.
        let after_trees = self.state.volumes.keys().copied().chain(removed).map(|id| id.0.rotate_right(32) + 2);
        after_trees.fold(self.log.committed.ids.counter(), u64::max)
    }

    /// Pools of which no server has a map, or of which one reports neither a map nor its layers.
    fn pools_without_map(&self) -> BTreeSet<StoragePoolId> {
        let mut has_map = BTreeMap::new();
        let mut silent = BTreeSet::new();
        for (sds, told) in &self.told {
            let is_stored = told.map.to.0 > 0;
            for device in self.state.devices.of(*sds) {
                *has_map.entry(device.pool).or_insert(false) |= is_stored;
                silent.extend((!is_stored && told.layers.is_none()).then_some(device.pool));
            }
        }
        has_map.into_iter().filter(|(_, has_map)| !has_map).map(|(pool, _)| pool).chain(silent).collect()
    }

    /// Pools with a group whose in-sync copies were all left out. If one returns, it leads with all its layers.
    fn pools_with_unseen_groups(&self) -> BTreeSet<StoragePoolId> {
        let (given_up, (changed, _)) = (self.given_up(), self.judge_groups());
        let configs = self.state.pgs.values().map(|record| &record.config);
        let unseen = configs.filter(|config| {
            changed.get(&config.pg).unwrap_or(&config.isr).iter().all(|device| given_up.contains(device))
        });
        unseen.map(|config| config.pg.pool).collect()
    }
}

fn end_bytes(layer: &LayerReport) -> u64 {
    layer.end_chunk.saturating_mul(CHUNK_BYTES)
}

/// These volumes may have been restored and used since, so they must not expire. Others may have taken their names.
fn take_out_of_trash(state: &mut State, is_in_doubt: impl Fn(&Volume) -> bool) {
    let meant = state.volumes.trash().filter(|(volume, _)| is_in_doubt(volume));
    for (mut volume, labels) in Vec::from_iter(meant.map(|(volume, trashed)| (volume.clone(), trashed.labels.clone())))
    {
        volume.extra.trashed = None;
        volume.labels = labels;
        volume.labels.retain(|key, _| key != DOCKER_NAME_LABEL && key != CSI_NAME_LABEL);
        state.volumes.put(volume);
    }
}

/// Adds a read-only volume that shows one branch.
fn add_rescued_volume(state: &mut State, found: &LayerReport, first_group: Option<PgId>, at_s: u64) -> Doubt {
    if first_group.is_some() && state.pools.get(&found.pool).is_some_and(|pool| pool.local.is_none()) {
        return Doubt { volume: found.vtree.to_string(), cause: Cause::UnknownBands };
    }
    if state.pgs_of(found.pool).next().is_none() {
        return Doubt { volume: found.vtree.to_string(), cause: Cause::UnknownPool };
    }
    let is_free = |name: &String| state.volumes.values().all(|volume| volume.name != *name);
    let name = (1..).map(|number: u64| format!("rescued-{number}")).find(is_free).unwrap_or_default();
    let first = state.volumes.values().find(|volume| volume.vtree == found.vtree).cloned();
    // Clients derive the key of an encrypted volume from the id of the first volume of its tree.
    let first_id = VolumeId(found.vtree.0.rotate_right(32).wrapping_sub(1).rotate_left(32));
    let is_first = first.is_none() && !state.volumes.contains_key(&first_id);
    let volume = Volume {
        id: if is_first { first_id } else { VolumeId(state.ids.allocate()) },
        name: name.clone(),
        pool: found.pool,
        vtree: found.vtree,
        size_bytes: end_bytes(found).max(first.as_ref().map_or(CHUNK_BYTES, |first| first.size_bytes)),
        snap_seq: found.snap_seq,
        created_s: at_s,
        is_limited: true,
        first_group: first_group.map(|pg| pg.index),
        ..Volume::default()
    };
    state.volumes.put(volume);
    Doubt { volume: name, cause: first.map_or(Cause::UnknownTree, |first| Cause::UnknownBranch { of: first.name }) }
}
