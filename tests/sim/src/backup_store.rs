//! A model of the backup store, with the production rule of retention. The crate `backup` has its own tests of interruptions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mdm_api::backup_set::{BackupSet, Retained, partners, removable};
use mdm_api::ids::VolumeId;
use mdm_api::policy::POLICY_BACKUP_LABEL;
use mdm_api::task::BackupTask;

/// The blocks of a backup, by their offsets.
pub type Image = BTreeMap<u64, Bytes>;

/// What the store does to new backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// It takes none.
    Full,
    /// It takes none of the volume with this name.
    Refuses(String),
    /// It confirms them, and stores other bytes.
    Spoils,
}

/// A backup in the catalogue.
#[derive(Debug)]
struct Entry {
    id: VolumeId,
    volume: String,
    set: Option<BackupSet>,
    is_spoilt: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub struct BackupStore {
    /// Every backup that was ever made, by the id of its snapshot. That is also the id of the backup.
    pub backups: BTreeMap<VolumeId, Image>,
    /// The backups of each set that was ever made.
    pub sets: BTreeMap<String, BTreeSet<VolumeId>>,
    pub trouble: Option<Trouble>,
    /// The backups of policies that retention has left, the oldest first.
    kept: Vec<Entry>,
    /// The volumes that have had a good backup of a policy, each with the most volumes that one of its good sets had.
    best: BTreeMap<String, usize>,
}

impl BackupStore {
    /// Adds a backup, and applies the retention of its policy. An error is the reason for which it has failed.
    pub fn add(&mut self, task: &BackupTask, image: Image) -> Result<(), &'static str> {
        let (id, set) = (task.snapshot.id, BackupSet::of(&task.labels));
        if self.backups.contains_key(&id) {
            return Ok(());
        }
        let is_spoilt = match &self.trouble {
            Some(Trouble::Full) => return Err("the store is full"),
            Some(Trouble::Refuses(volume)) if *volume == task.name => return Err("the store refuses it"),
            Some(Trouble::Spoils) if !task.extra.skips_verification => return Err("the backup read back wrong twice"),
            trouble => *trouble == Some(Trouble::Spoils),
        };
        self.backups.insert(id, image);
        set.iter().for_each(|set| _ = self.sets.entry(set.id.clone()).or_default().insert(id));
        if let Some(keep) = task.keep.filter(|_| task.labels.contains_key(POLICY_BACKUP_LABEL)) {
            self.kept.push(Entry { id, volume: task.name.clone(), set: set.clone(), is_spoilt });
            for volume in set.iter().flat_map(|set| &set.volumes).chain([&task.name]) {
                let good = self.best_set_of(volume);
                self.best.entry(volume.clone()).and_modify(|best| *best = good.max(*best)).or_insert(good);
            }
            self.retire(&task.name, set, keep as usize);
        }
        Ok(())
    }

    fn retire(&mut self, volume: &str, set: Option<BackupSet>, keep: usize) {
        let entries = |volume: &str| Vec::from_iter(self.kept.iter().rev().filter(|entry| entry.volume == volume));
        let series = |volume: &str| {
            let retained = |(at, entry): (usize, &Entry)| Retained { set: entry.set.clone(), has_expired: at >= keep };
            Vec::from_iter(entries(volume).into_iter().enumerate().map(retained))
        };
        let partners = partners(volume, set, &series(volume), true).into_iter();
        let others = BTreeMap::from_iter(partners.map(|other| (other.clone(), series(&other))));
        let gone = Vec::from_iter(removable(&series(volume), &others).into_iter().map(|at| entries(volume)[at]));
        let goes_too = |entry: &&Entry| {
            gone.iter().any(|own| {
                own.id == entry.id || own.set.is_some() && own.set == entry.set && others.contains_key(&entry.volume)
            })
        };
        let gone = BTreeSet::from_iter(self.kept.iter().filter(goes_too).map(|entry| entry.id));
        self.kept.retain(|entry| !gone.contains(&entry.id));
    }

    /// The most volumes that can be restored to one moment together with this one, itself included.
    fn best_set_of(&self, volume: &str) -> usize {
        let good = || self.kept.iter().filter(|entry| !entry.is_spoilt);
        let size = |own: &Entry| {
            good().filter(|other| other.id == own.id || own.set.is_some() && own.set == other.set).count()
        };
        good().filter(|entry| entry.volume == volume).map(size).max().unwrap_or(0)
    }

    /// I53, I64: retention has left each volume a good backup, in a set that is as complete as any that it has had.
    pub fn check_retention(&self) -> Result<(), String> {
        match self.best.iter().find(|(volume, best)| self.best_set_of(volume) < **best) {
            Some((volume, best)) => {
                Err(format!("I64: {volume} had good backups of {best} volumes, and retention has left {:?}", self.kept))
            }
            None => Ok(()),
        }
    }

    /// How many backups of policies are left.
    pub fn kept_count(&self) -> usize {
        self.kept.len()
    }
}
