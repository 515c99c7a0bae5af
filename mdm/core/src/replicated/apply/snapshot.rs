//! Snapshots, clones, and the return to them.
//!
//! All volumes of a tree share its layers. Where one is copied, what was written to it so far becomes a layer that both show
//! and nobody writes to any more; each goes on in a layer of its own. So a snapshot is a volume like any other, and nothing is
//! copied. Which layers nobody shows any more, and which always go together, the data servers see from the volumes.
//!
//! A snapshot is complete when every primary has the new layers (I18). One client of one volume sees to the order of its writes
//! itself; several, and several volumes, are held until then, so that nothing is in the snapshot that depends on something
//! that is not.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{CommandAnswer, CommandResult, NewSnapshot, ObjectRef};
use mdm_api::epoch::{Revision, SnapSeq};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::Use;
use mdm_api::ids::{VolumeId, VtreeId};
use mdm_api::limits::NAME_BYTES_MAX;
use mdm_api::map::MapKey;
use mdm_api::model::{
    AccessMode, CSI_IDENTITY_LABELS, DOCKER_NAME_LABEL, KEY_LABEL, LOCK_LABEL, Mapping, Origin, SERIES_KEEP_LABEL,
    SERIES_LABEL, Volume,
};
use mdm_api::policy::{
    CONTAINER_POLICY_LABELS, ORIGINAL_DOCKER_NAME_LABEL, POLICY_SNAPSHOT_LABEL, SNAPSHOT_UNSYNCED_LABEL,
};
use mdm_api::roles::Actor;

use super::lock::lock;
use super::mapping::read_only;
use super::name::check_name;
use super::volume::check_label;
use super::{done, refuse};
use crate::replicated::limits::{ANCESTORS_MAX, SNAPSHOTS_AT_ONCE_MAX, VOLUMES_MAX};
use crate::replicated::rules::{CSI_LABELS, JOBS, NUMBERED_SNAPSHOTS};
use crate::replicated::state::State;

/// Bits that tell branches apart that began in one revision.
const BRANCH_BITS: u32 = 8;

/// A branch that no tree has: the number of this one among those that begin in the revision.
fn new_branch(revision: Revision, number: usize) -> SnapSeq {
    SnapSeq::first_of(revision.0 << BRANCH_BITS | number as u64)
}

impl State {
    /// The revision in which the branch of a layer began.
    pub(crate) fn branch_revision(layer: SnapSeq) -> Revision {
        Revision(layer.branch() >> BRANCH_BITS)
    }

    /// Takes snapshots of volumes, all as of one moment.
    pub(super) fn add_snapshots(
        &mut self,
        actor: Actor,
        snapshots: &[NewSnapshot],
        is_clone: bool,
        is_read_only: bool,
        at_s: u64,
    ) -> CommandResult {
        if snapshots.is_empty() || snapshots.len() > SNAPSHOTS_AT_ONCE_MAX {
            let message = format!("Cannot create snapshots of {} volumes at once", snapshots.len());
            return refuse(
                ErrorCode::InvalidArgument,
                message,
                format!("specify 1 to {SNAPSHOTS_AT_ONCE_MAX} volumes"),
            );
        }
        if self.volume_count() + snapshots.len() > VOLUMES_MAX {
            return refuse(ErrorCode::TooMany, "There are too many volumes", "remove one first");
        }
        let mut sources = BTreeSet::new();
        let mut names = BTreeSet::new();
        let mut asked = Vec::new();
        let free = self.free_next_names(snapshots);
        for snapshot in snapshots {
            let source = self.find_source(actor, snapshot, at_s)?.clone();
            let mut labels = self.labels_of_copy(&source, &snapshot.labels);
            if is_clone && self.follows(Feature::ClonesWithoutPolicies) {
                labels.retain(|key, _| {
                    !CONTAINER_POLICY_LABELS.contains(&key.as_str()) || snapshot.labels.contains_key(key)
                });
            }
            if is_clone && actor == Actor::User {
                self.bequeath_policies(&source, &mut labels);
            }
            self.check_label_counts(labels.keys().map(String::as_str))?;
            let (name, number) = match free.get(&source.id).filter(|(name, _)| !names.contains(name)) {
                Some((name, number)) => (name.clone(), Some(*number)),
                None => self.name_of_copy(&snapshot.name, &source, &names)?,
            };
            if let Some(value) = labels.get_mut(LOCK_LABEL) {
                *value = lock(&name, is_read_only, value, at_s)?;
            }
            if !sources.insert(source.id) || !names.insert(name.clone()) {
                let message = format!("The volume '{}', or the name '{name}', is given twice", source.name);
                return refuse(ErrorCode::InvalidArgument, message, "give each once");
            }
            check_depth(&source)?;
            asked.push((name, number, labels, source));
        }
        self.check_snapshot_room(&Vec::from_iter(asked.iter().map(|(.., source)| source)))?;
        let taken = self.next_revision();
        let clients = self.mappings.values().filter(|mapping| sources.contains(&mapping.volume)).count();
        let is_held = sources.len() > 1 || clients > 1;
        let mut volumes = Vec::new();
        for (place, (name, number, labels, source)) in asked.into_iter().enumerate() {
            let id = VolumeId(self.ids.allocate());
            let snapshot = Volume {
                id,
                name,
                snap_seq: new_branch(taken, 2 * place),
                ancestors: source.newest_layers().collect(),
                origin: Some(Origin { volume: source.id, is_clone, is_read_only, taken, root: source.key_root() }),
                cut: Some(taken),
                created_s: at_s,
                is_limited: false,
                last_snapshot: 0,
                job: None,
                replica: None,
                is_thick: false,
                labels,
                extra: source.extra.of_copy(),
                ..source.clone()
            };
            self.volumes.put(snapshot);
            self.touch(MapKey::Volume(id));
            self.leave_layer(source.id, new_branch(taken, 2 * place + 1), is_held.then_some(taken));
            self.note_number(source.id, number);
            volumes.push(id);
        }
        Ok(CommandAnswer::Snapshots { taken, volumes })
    }

    fn find_source(&self, actor: Actor, snapshot: &NewSnapshot, at_s: u64) -> Result<&Volume, CommandError> {
        let source = self.find_calm_volume(&snapshot.volume)?;
        self.check_step(actor, source, Use::Snapshot, at_s)?;
        snapshot.labels.iter().try_for_each(|(key, value)| check_label(key, value))?;
        Ok(source)
    }

    /// Refuses a snapshot for a reason that lies in its own volume, so that others can be taken without it.
    pub(super) fn check_snapshot(&self, actor: Actor, snapshot: &NewSnapshot, at_s: u64) -> Result<(), CommandError> {
        let source = self.find_source(actor, snapshot, at_s)?;
        self.check_label_counts(self.labels_of_copy(source, &snapshot.labels).keys().map(String::as_str))?;
        check_depth(source)?;
        self.check_snapshot_room(&[source])
    }

    /// Gives a volume the content of a snapshot; without a volume the one that it was taken of.
    pub(super) fn restore_volume(
        &mut self,
        volume: Option<&ObjectRef>,
        snapshot: &ObjectRef,
        keep: Option<&str>,
        at_s: u64,
    ) -> CommandResult {
        let from = self.find_calm_volume(snapshot)?.clone();
        let origin = from.origin.map(|origin| ObjectRef(origin.volume.to_string()));
        let Some(volume) = volume.or(origin.as_ref()) else {
            let message = format!("'{}' is not a snapshot", from.name);
            return refuse(ErrorCode::InvalidArgument, message, "name the volume to restore with --volume");
        };
        if self.find_volume(volume).is_err()
            && let Ok((found, trashed)) = self.find_in_trash(volume, None)
        {
            let message = format!("The volume '{}' is in the trash", trashed.name);
            return refuse(ErrorCode::VolumeNotFound, message, format!("first run `scli trash restore {}`", found.id));
        }
        let volume = self.find_calm_volume(volume)?.clone();
        if volume.vtree != from.vtree || volume.id == from.id {
            let message = format!("'{}' is not a snapshot of the volume '{}'", from.name, volume.name);
            let is_flattened = from.origin.is_some_and(|origin| origin.volume == volume.id);
            let remedy = if is_flattened {
                "a flatten, a move or a restored backup has separated the two: clone the snapshot, and use the clone"
            } else {
                "`scli snapshot list` shows them"
            };
            return refuse(ErrorCode::InvalidArgument, message, remedy);
        }
        if volume.is_read_only() {
            return read_only(&volume);
        }
        if let Some(mapping) = self.mappings.values().find(|mapping| mapping.volume == volume.id) {
            return refuse(
                ErrorCode::VolumeMapped,
                format!("Volume is mapped: '{}' to {}", volume.name, self.client_title(mapping.sdc)),
                "unmount it there, then `scli volume unmap`: the host's cache would corrupt the restored data",
            );
        }
        // So nothing that is still on its way to the snapshot can come to the volume as well.
        let writer = |mapping: &&Mapping| mapping.volume == from.id && mapping.access == AccessMode::ReadWrite;
        if let Some(mapping) = self.mappings.values().find(writer) {
            return refuse(
                ErrorCode::VolumeMapped,
                format!("Snapshot '{}' is mapped read-write to {}", from.name, self.client_title(mapping.sdc)),
                "unmap it, or restore from a snapshot of it",
            );
        }
        check_depth(&from)?;
        let added = if volume.is_thick { from.size_bytes.saturating_sub(volume.size_bytes) } else { 0 };
        let sources = Vec::from_iter(keep.map(|_| &volume).into_iter().chain([&from]));
        self.check_reservation(volume.pool, added, &sources).map_err(|mut refusal| {
            if keep.is_some() && added == 0 {
                refusal.remedy += "; or restore with `--discard`, which keeps no snapshot of the present content";
            }
            refusal
        })?;
        let taken = self.next_revision();
        if let Some(name) = keep {
            let (name, number) = self.name_of_copy(name, &volume, &BTreeSet::new())?;
            self.check_volume_count()?;
            // It goes on with the layers that the volume leaves.
            let id = VolumeId(self.ids.allocate());
            let root = volume.key_root();
            let origin = Some(Origin { volume: volume.id, is_clone: false, is_read_only: false, taken, root });
            let kept = Volume {
                id,
                name,
                origin,
                created_s: at_s,
                last_snapshot: 0,
                replica: None,
                is_thick: false,
                job: None,
                labels: self.labels_of_copy(&volume, &BTreeMap::new()),
                extra: volume.extra.of_copy(),
                ..volume.clone()
            };
            self.volumes.put(kept);
            self.touch(MapKey::Volume(id));
            self.note_number(volume.id, number);
        }
        self.restore_layers(volume.id, &from, 0);
        Ok(CommandAnswer::Volume { id: volume.id, size_bytes: from.size_bytes })
    }

    /// Gives a volume the layers and the size of a relative. `place` tells the restores of one entry apart.
    pub(super) fn restore_layers(&mut self, id: VolumeId, from: &Volume, place: usize) {
        let taken = self.next_revision();
        if let Some(volume) = self.volumes.get_mut(&id) {
            (volume.snap_seq, volume.ancestors) = (new_branch(taken, 2 * place), from.newest_layers().collect());
            volume.size_bytes = from.size_bytes;
        }
        self.touch(MapKey::Volume(id));
        self.leave_layer(from.id, new_branch(taken, 2 * place + 1), None);
    }

    /// The volume writes to a new layer from now on. `branch`: where the old one has no room for another.
    fn leave_layer(&mut self, id: VolumeId, branch: SnapSeq, held: Option<Revision>) {
        if let Some(volume) = self.volumes.get_mut(&id) {
            let next = volume.snap_seq.next();
            if next.branch() == volume.snap_seq.branch() {
                volume.snap_seq = next;
            } else {
                (volume.ancestors, volume.snap_seq) = (volume.newest_layers().collect(), branch);
            }
            volume.cut = held;
        }
        self.touch(MapKey::Volume(id));
    }

    /// Takes empty branches out of the ancestors of a tree's volumes.
    pub(super) fn branches_emptied(&mut self, vtree: VtreeId, branches: &BTreeSet<u64>) -> CommandResult {
        let mut changed = Vec::new();
        for volume in self.volumes.matching_mut(|volume| volume.vtree == vtree) {
            let before = volume.ancestors.len();
            volume.ancestors.retain(|ancestor| !branches.contains(&ancestor.branch()));
            changed.extend((volume.ancestors.len() < before).then_some(volume.id));
        }
        changed.into_iter().for_each(|id| self.touch(MapKey::Volume(id)));
        done()
    }

    /// Every primary has the layers of a snapshot.
    pub(super) fn snapshots_complete(&mut self, taken: Revision, at_s: u64) -> CommandResult {
        for id in self.volumes_of_cut(taken) {
            if let Some(volume) = self.volumes.get_mut(&id) {
                volume.cut = None;
            }
            self.touch(MapKey::Volume(id));
        }
        self.end_series(taken, at_s);
        done()
    }

    /// Removes what is older than the last so many snapshots of a volume's series, where one came to it now.
    fn end_series(&mut self, taken: Revision, at_s: u64) {
        let series = |volume: &Volume| {
            let origin = volume.snapshot_origin().filter(|_| !volume.is_removed())?;
            Some((origin.volume, volume.labels.get(SERIES_LABEL)?.clone(), origin.taken))
        };
        let keeps =
            |volume: &Volume| volume.labels.get(SERIES_KEEP_LABEL)?.parse::<usize>().ok().filter(|keep| *keep > 0);
        let new = self.volumes.values().filter(|volume| volume.origin.is_some_and(|origin| origin.taken == taken));
        let new: Vec<_> = new.filter_map(|volume| Some((series(volume)?, keeps(volume)?))).collect();
        for ((of, name, _), keep) in new {
            // A flattened snapshot may have gone to another project.
            let project = self.volumes.get(&of).map(|source| &source.project);
            let all = self.volumes.copies_of(of).filter(|copy| project.is_none_or(|own| *own == copy.project));
            let all = all.filter_map(|volume| Some((series(volume)?, volume.id)));
            let mut all: Vec<_> = all.filter(|(own, _)| own.1 == name).map(|(own, id)| (own.2, id)).collect();
            all.sort_unstable_by(|one, other| other.cmp(one));
            for (_, id) in all.into_iter().skip(keep) {
                // One that is mapped or locked stays, and goes another time.
                let _stays = self.remove_volume(Actor::Policy, &ObjectRef(id.to_string()), at_s);
            }
        }
    }

    /// A snapshot did not become complete in time: it goes, and what was held goes on.
    pub(super) fn snapshots_abandoned(&mut self, taken: Revision) -> CommandResult {
        for id in self.volumes_of_cut(taken) {
            if self.volumes.get(&id).is_some_and(Volume::is_incomplete) {
                self.note_departure(id);
                self.forget_volume(id);
            } else if let Some(volume) = self.volumes.get_mut(&id) {
                volume.cut = None;
                self.touch(MapKey::Volume(id));
            }
        }
        done()
    }

    fn volumes_of_cut(&self, taken: Revision) -> Vec<VolumeId> {
        self.volumes.transient().filter(|volume| volume.cut == Some(taken)).map(|volume| volume.id).collect()
    }

    /// A volume of which no snapshot is being taken.
    pub(super) fn find_calm_volume(&self, volume: &ObjectRef) -> Result<&Volume, CommandError> {
        let volume = self.find_open_volume(volume)?;
        if volume.cut.is_some() {
            let message = format!("A snapshot of volume '{}' is in progress", volume.name);
            return refuse(ErrorCode::Busy, message, "try again in a moment");
        }
        Ok(volume)
    }

    /// The name that is wanted for a copy of a volume, or a free one if there is none; that one with its number.
    fn name_of_copy(
        &self,
        wanted: &str,
        volume: &Volume,
        taken: &BTreeSet<String>,
    ) -> Result<(String, Option<u64>), CommandError> {
        if wanted.is_empty() {
            let (name, number) = self.snapshot_name(volume, taken);
            return Ok((name, Some(number)));
        }
        check_name(wanted)?;
        self.check_volume_name(wanted, None)?;
        Ok((wanted.to_owned(), None))
    }

    /// What [`Self::snapshot_name`] tries first for each unnamed snapshot, if it is free. This looks at all volumes only once.
    fn free_next_names(&self, snapshots: &[NewSnapshot]) -> BTreeMap<VolumeId, (String, u64)> {
        if self.log_rules < NUMBERED_SNAPSHOTS || snapshots.iter().any(|snapshot| !snapshot.name.is_empty()) {
            return BTreeMap::new();
        }
        let sources = snapshots.iter().filter_map(|snapshot| self.find_volume(&snapshot.volume).ok());
        let next = |source: &Volume| {
            let number = self.last_number(source) + 1;
            (numbered(&source.name, number), (source.id, number))
        };
        let mut names: BTreeMap<String, (VolumeId, u64)> = sources.map(next).collect();
        for volume in self.volumes.values() {
            names.remove(&volume.name);
        }
        names.into_iter().map(|(name, (source, number))| (source, (name, number))).collect()
    }

    /// A name that is free: that of the volume, and a number that none of its snapshots has got before.
    fn snapshot_name(&self, volume: &Volume, taken: &BTreeSet<String>) -> (String, u64) {
        let used: BTreeSet<&str> = self.volumes.listed().map(|volume| volume.name.as_str()).collect();
        let is_free = |name: &String| !used.contains(name.as_str()) && !taken.contains(name);
        let last = if self.log_rules >= NUMBERED_SNAPSHOTS { self.last_number(volume) } else { 0 };
        let numbered = (last + 1..).map(|number| (numbered(&volume.name, number), number));
        numbered.into_iter().find(|(name, _)| is_free(name)).expect("there are more numbers than volumes")
    }

    /// The highest number that a snapshot of the volume got. Earlier releases did not note it, and always took the smallest free
    /// one: of theirs, what is still there says it. What is higher than there can be volumes is a date.
    fn last_number(&self, volume: &Volume) -> u64 {
        if volume.last_snapshot > 0 {
            return volume.last_snapshot;
        }
        let numbers = self.volumes.copies_of(volume.id).filter_map(|snapshot| {
            let number = snapshot.name.rsplit_once('-')?.1.parse().ok()?;
            (number <= VOLUMES_MAX as u64 && numbered(&volume.name, number) == snapshot.name).then_some(number)
        });
        numbers.max().unwrap_or_default()
    }

    /// The labels of a copy: those of its volume, unless others are given. The key is always that without which nobody can read it.
    fn labels_of_copy(&self, source: &Volume, given: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let is_inherited = |key: &str| {
            !(OF_ONE_VOLUME.contains(&key)
                || self.log_rules >= CSI_LABELS && CSI_IDENTITY_LABELS.contains(&key)
                || self.log_rules >= JOBS && key == POLICY_SNAPSHOT_LABEL
                || self.follows(Feature::BackupSets) && OF_ONE_COPY.contains(&key))
        };
        let own = source.labels.iter().filter(|(key, _)| is_inherited(key));
        let key = source.labels.get_key_value(KEY_LABEL);
        own.chain(given).chain(key).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn note_number(&mut self, volume: VolumeId, number: Option<u64>) {
        if self.log_rules >= NUMBERED_SNAPSHOTS
            && let (Some(volume), Some(number)) = (self.volumes.get_mut(&volume), number)
        {
            volume.last_snapshot = number;
        }
    }
}

/// A volume's name with a number behind it, no longer than names may be.
fn numbered(volume: &str, number: u64) -> String {
    let end = format!("-{number}");
    let mut start = volume;
    while start.len() + end.len() > NAME_BYTES_MAX {
        start = start.char_indices().next_back().map_or("", |(at, _)| &start[..at]);
    }
    format!("{start}{end}")
}

/// Labels that copies do not have from their volume.
const OF_ONE_VOLUME: [&str; 4] = [DOCKER_NAME_LABEL, SERIES_LABEL, SERIES_KEEP_LABEL, LOCK_LABEL];

/// The same since there are backup sets.
const OF_ONE_COPY: [&str; 2] = [SNAPSHOT_UNSYNCED_LABEL, ORIGINAL_DOCKER_NAME_LABEL];

/// Refuses to build on a volume that has too many ancestors.
pub(super) fn check_depth(volume: &Volume) -> Result<(), CommandError> {
    if volume.ancestors.len() < ANCESTORS_MAX {
        return Ok(());
    }
    refuse(
        ErrorCode::TooMany,
        format!("'{}' has reached the limit of {ANCESTORS_MAX} nested snapshots and clones", volume.name),
        "remove snapshots and clones that it descends from, and try again when the data servers have merged their data",
    )
}

#[cfg(test)]
mod tests;
