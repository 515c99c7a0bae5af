//! All volumes, with indexes that spare frequent steps a pass over them. Policies make tens of thousands of snapshots.
//!
//! The indexes are not stored. A volume never changes its origin, and becomes thick, thin, trashed, shared or local only
//! through [`Volumes::put`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use mdm_api::ids::{PgId, VolumeId};
use mdm_api::job::OLD_MOVE_LABEL;
use mdm_api::model::Volume;
use mdm_api::share::Share;
use mdm_api::trash::Trashed;
use serde::{Deserialize, Serialize, Serializer};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "BTreeMap<VolumeId, Volume>")]
pub(crate) struct Volumes {
    records: BTreeMap<VolumeId, Volume>,
    /// Snapshots and clones, after the volumes that they were taken of.
    by_origin: BTreeSet<(VolumeId, VolumeId)>,
    thick: BTreeSet<VolumeId>,
    shares: BTreeSet<VolumeId>,
    /// The volumes of local trees, after their first groups.
    local: BTreeSet<(PgId, VolumeId)>,
    /// After the times of their removal.
    trashed: BTreeSet<(u64, VolumeId)>,
    /// Correct for all volumes but those in `changed`.
    transient: BTreeSet<VolumeId>,
    /// Those that may have changed since [`Volumes::update_index`] was last called.
    changed: BTreeSet<VolumeId>,
}

fn is_transient(volume: &Volume) -> bool {
    volume.removing || volume.cut.is_some() || volume.job.is_some() || volume.labels.contains_key(OLD_MOVE_LABEL)
}

fn trash_key(volume: &Volume) -> Option<(u64, VolumeId)> {
    Some((volume.extra.trashed.as_ref()?.removed_s, volume.id))
}

fn local_key(volume: &Volume) -> Option<(PgId, VolumeId)> {
    Some((PgId { pool: volume.pool, index: volume.first_group? }, volume.id))
}

impl Volumes {
    /// Adds a volume, or replaces its record.
    pub(crate) fn put(&mut self, volume: Volume) {
        self.remove(&volume.id);
        self.by_origin.extend(volume.origin.map(|origin| (origin.volume, volume.id)));
        self.transient.extend(is_transient(&volume).then_some(volume.id));
        self.thick.extend(volume.is_thick.then_some(volume.id));
        self.shares.extend(volume.share().map(|_| volume.id));
        self.trashed.extend(trash_key(&volume));
        self.local.extend(local_key(&volume));
        self.records.insert(volume.id, volume);
    }

    pub(crate) fn remove(&mut self, id: &VolumeId) {
        self.transient.remove(id);
        self.changed.remove(id);
        self.thick.remove(id);
        self.shares.remove(id);
        if let Some(key) = self.records.get(id).and_then(trash_key) {
            self.trashed.remove(&key);
        }
        if let Some(key) = self.records.get(id).and_then(local_key) {
            self.local.remove(&key);
        }
        if let Some(origin) = self.records.remove(id).and_then(|volume| volume.origin) {
            self.by_origin.remove(&(origin.volume, *id));
        }
    }

    pub(crate) fn get_mut(&mut self, id: &VolumeId) -> Option<&mut Volume> {
        self.records.get_mut(id).inspect(|_| _ = self.changed.insert(*id))
    }

    /// Those that pass the test, to be changed.
    pub(crate) fn matching_mut(&mut self, test: impl Fn(&Volume) -> bool) -> impl Iterator<Item = &mut Volume> {
        let matching = self.records.values_mut().filter(move |volume| test(volume));
        matching.inspect(|volume| _ = self.changed.insert(volume.id))
    }

    /// The snapshots and clones that were taken of a volume, in order.
    pub(crate) fn copies_of(&self, id: VolumeId) -> impl Iterator<Item = &Volume> {
        self.by_origin.range((id, VolumeId(0))..=(id, VolumeId(u64::MAX))).map(|(_, copy)| &self.records[copy])
    }

    /// True if a volume has the local tree that begins with this group.
    pub(crate) fn has_local_tree(&self, first: PgId) -> bool {
        self.local.range((first, VolumeId(0))..=(first, VolumeId(u64::MAX))).next().is_some()
    }

    /// Those that are being removed, take part in an incomplete snapshot, or were created for a job or a move. In order.
    pub(crate) fn transient(&self) -> impl Iterator<Item = &Volume> {
        self.transient.union(&self.changed).map(|id| &self.records[id]).filter(|volume| is_transient(volume))
    }

    /// Those that reserve space, in order.
    pub(crate) fn thick(&self) -> impl Iterator<Item = &Volume> {
        self.thick.iter().map(|id| &self.records[id]).filter(|volume| volume.reserves_space())
    }

    /// Those that are shares, in order.
    pub(crate) fn shares(&self) -> impl Iterator<Item = (&Volume, &Share)> {
        self.shares.iter().map(|id| &self.records[id]).filter_map(|volume| Some((volume, volume.share()?)))
    }

    /// Those that can be restored from the trash, the oldest first.
    pub(crate) fn trash(&self) -> impl Iterator<Item = (&Volume, &Trashed)> {
        let kept = self.trashed.iter().map(|(_, id)| &self.records[id]).filter(|volume| !volume.removing);
        kept.filter_map(|volume| Some((volume, volume.extra.trashed.as_deref()?)))
    }

    /// Those that users see, in order.
    pub(crate) fn listed(&self) -> impl Iterator<Item = &Volume> {
        self.records.values().filter(|volume| !volume.is_trashed())
    }

    /// How many of them there are.
    pub(crate) fn listed_count(&self) -> usize {
        self.records.len() - self.trashed.len()
    }

    /// Keeps [`Volumes::transient`] quick.
    pub(crate) fn update_index(&mut self) {
        for id in std::mem::take(&mut self.changed) {
            if is_transient(&self.records[&id]) {
                self.transient.insert(id);
            } else {
                self.transient.remove(&id);
            }
        }
    }
}

impl Deref for Volumes {
    type Target = BTreeMap<VolumeId, Volume>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl PartialEq for Volumes {
    fn eq(&self, other: &Self) -> bool {
        self.records == other.records
            && self.by_origin == other.by_origin
            && self.thick == other.thick
            && self.shares == other.shares
            && self.local == other.local
            && self.trashed == other.trashed
            && self.transient().eq(other.transient())
    }
}

impl From<BTreeMap<VolumeId, Volume>> for Volumes {
    fn from(records: BTreeMap<VolumeId, Volume>) -> Self {
        let by_origin = records.values().filter_map(|volume| Some((volume.origin?.volume, volume.id))).collect();
        let transient = records.values().filter(|volume| is_transient(volume)).map(|volume| volume.id).collect();
        let thick = records.values().filter(|volume| volume.is_thick).map(|volume| volume.id).collect();
        let trashed = records.values().filter_map(trash_key).collect();
        let shares = records.values().filter(|volume| volume.share().is_some()).map(|volume| volume.id).collect();
        let local = records.values().filter_map(local_key).collect();
        Self { records, by_origin, thick, shares, local, trashed, transient, changed: BTreeSet::new() }
    }
}

impl Serialize for Volumes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.records.serialize(serializer)
    }
}
