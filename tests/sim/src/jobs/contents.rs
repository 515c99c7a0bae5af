//! What each snapshot, clone, backup and restored volume must hold: its volume's content at one moment while it was taken (I18).

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Revision;
use mdm_api::ids::VolumeId;
use mdm_api::policy::policy_of_snapshot;

use crate::backup_store::Image;
use crate::check::snapshots::check_cut;
use crate::history::{BLOCK, Cell, seen};
use crate::workload::everything;
use crate::world::World;

/// A snapshot of a volume with load.
struct Cut {
    /// The volume's place in the plan.
    place: u8,
    taken: Revision,
    /// Moments of the history: when it did not exist yet, and when it was complete.
    begun: u64,
    done: Option<u64>,
}

#[derive(Default)]
pub(super) struct Contents {
    cuts: BTreeMap<VolumeId, Cut>,
    /// For each volume without load, the cut whose content it has.
    roots: BTreeMap<VolumeId, VolumeId>,
    /// The snapshots that a policy has taken together.
    moments: BTreeMap<Revision, BTreeSet<VolumeId>>,
    /// When the state was last looked at.
    observed: u64,
}

impl Contents {
    /// Notes new and completed snapshots.
    pub(super) fn observe(&mut self, world: &mut World) {
        let now = world.core.history.moment();
        let Some(state) = world.state() else { return };
        for (volume, origin) in state.volumes().values().filter_map(|volume| Some((volume, volume.origin?))) {
            if let Some(place) = world.core.directory.volumes.iter().position(|own| *own == origin.volume) {
                let cut = self.cuts.entry(volume.id).or_insert(Cut {
                    place: place as u8,
                    taken: origin.taken,
                    begun: self.observed,
                    done: None,
                });
                cut.done = cut.done.or(volume.cut.is_none().then_some(now));
                self.roots.entry(volume.id).or_insert(volume.id);
                if policy_of_snapshot(volume).is_some() {
                    self.moments.entry(origin.taken).or_default().insert(volume.id);
                }
            } else if let Some(root) = self.roots.get(&origin.volume).copied() {
                self.roots.entry(volume.id).or_insert(root);
            }
        }
        self.observed = now;
    }

    /// `backup`: the id of its snapshot.
    pub(super) fn note_restored(&mut self, volume: VolumeId, backup: VolumeId) {
        self.roots.insert(volume, backup);
    }

    /// Reads all backups, and all volumes without load.
    pub(super) fn check(&self, world: &mut World) -> Result<(), String> {
        let mut found: BTreeMap<VolumeId, Vec<(Cell, u64)>> = BTreeMap::new();
        for (id, image) in &world.core.backup_store.backups {
            found.insert(*id, cells_of(image, self.cut(*id)?.place, world.core.plan.chunks)?);
        }
        let volumes = world.state().ok_or("nobody has the state")?.volumes().values();
        let copies = volumes.filter(|volume| !world.core.directory.volumes.contains(&volume.id));
        for (id, is_read_only) in Vec::from_iter(copies.map(|volume| (volume.id, volume.is_read_only()))) {
            let root = *self.roots.get(&id).ok_or_else(|| format!("nobody has asked for the volume {id}"))?;
            let mut cells = world.read_snapshot(id, self.cut(root)?.place, is_read_only)?;
            cells.sort_unstable();
            if *found.entry(root).or_insert_with(|| cells.clone()) != cells {
                return Err(format!("{id} differs from another copy or the backup of {root}"));
            }
        }
        // I64: the volumes of a set show one moment together.
        for set in world.core.backup_store.sets.values().chain(self.moments.values()) {
            // Two revisions in a row seldom have a write between them.
            if BTreeSet::from_iter(set.iter().filter_map(|id| Some(self.cuts.get(id)?.taken))).len() > 1 {
                return Err(format!("I64: the set {set:?} was taken in several revisions"));
            }
            let cells = Vec::from_iter(set.iter().filter_map(|id| found.get(id)).flatten().copied());
            check_cut(&world.core.history, &cells).map_err(|text| format!("I64: the set {set:?}: {text}"))?;
        }
        for (root, cells) in found {
            let cut = self.cut(root)?;
            check_cut(&world.core.history, &cells).map_err(|text| format!("{root}: {text}"))?;
            world.core.history.saw(cut.begun, cut.done.unwrap_or(self.observed), cells);
        }
        Ok(())
    }

    fn cut(&self, id: VolumeId) -> Result<&Cut, String> {
        self.cuts.get(&id).ok_or_else(|| format!("the snapshot {id} was never seen"))
    }
}

/// The registers of a backup, sorted.
fn cells_of(image: &Image, place: u8, chunks: u64) -> Result<Vec<(Cell, u64)>, String> {
    let mut cells = Vec::new();
    for offset in everything(chunks).flat_map(|read| (read.offset..read.offset + read.reads as u64).step_by(BLOCK)) {
        cells.extend(seen(place, offset, image.get(&offset).map_or(&[0; BLOCK][..], |block| block))?);
    }
    cells.sort_unstable();
    Ok(cells)
}
