//! What a volume remembers of its backups: when they were taken, whether their store still has them, and whether it has lost data since.

use std::collections::BTreeSet;

use mdm_api::command::CommandResult;
use mdm_api::epoch::Revision;
use mdm_api::feature::Feature;
use mdm_api::ids::{StoragePoolId, VolumeId};
use mdm_api::job::BACKUP_STORE_LABEL;
use mdm_api::model::Volume;
use mdm_api::protection::{BackupTimes, BackupsLeft};
use mdm_api::replication::Part;
use mdm_api::task::STORES_MAX;

use super::start::Destination;
use crate::replicated::apply::done;
use crate::replicated::jobs::{Details, Job};
use crate::replicated::state::State;

impl State {
    pub(super) fn record_backup(&mut self, job: &Job) {
        let Details::Backup(backup) = &job.details else { return };
        let snapshot = self.volumes.get(&backup.snapshot).filter(|_| self.follows(Feature::CheckedBackups));
        let Some(taken_s) = snapshot.map(|snapshot| snapshot.created_s) else { return };
        // A cut has no next backup that would need a base.
        if self.volumes.get(&job.volume).is_some_and(|volume| volume.is_replica(Part::Cut)) {
            return self.change_volume(backup.snapshot, |snapshot| snapshot.job = Some(job.id));
        }
        let recorded = if self.follows(Feature::BackupSets) { self.next_revision() } else { Revision(0) };
        self.change_volume(job.volume, |volume| {
            volume.extra.needs_backups &= job.policy.is_none();
            let stores = &mut volume.extra.backups;
            let mut times = stores.remove(&backup.store).unwrap_or_default();
            times.newest_s = taken_s;
            times.verified_s = backup.is_verified.then_some(taken_s).or(times.verified_s);
            times.recorded = recorded;
            // The new backup does not bring back a verified one that the store has lost.
            let left = times.left.filter(|left| !backup.is_verified && left.verified_s != times.verified_s);
            times.left = left.map(|left| BackupsLeft { newest_s: taken_s, is_damaged: false, ..left });
            let oldest = stores.iter().min_by_key(|(_, times)| times.newest_s).map(|(store, _)| store.clone());
            if let Some(oldest) = oldest.filter(|_| stores.len() >= STORES_MAX) {
                stores.remove(&oldest);
            }
            stores.insert(backup.store.clone(), times);
        });
    }

    pub(in crate::replicated::apply) fn backups_found(
        &mut self,
        store: &str,
        revision: Revision,
        volumes: &[(VolumeId, Option<BackupsLeft>)],
    ) -> CommandResult {
        for &(id, left) in volumes {
            let times = self.volumes.get(&id).and_then(|volume| volume.extra.backups.get(store).copied());
            if let Some(times) = times.filter(|times| times.recorded <= revision) {
                let times = BackupTimes { left, ..times };
                self.change_volume(id, |volume| _ = volume.extra.backups.insert(store.to_owned(), times));
            }
        }
        done()
    }

    /// The stores that its records or its bases name, some of them twice.
    pub(crate) fn backup_stores<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a String> {
        let store_of = |copy: &'a Volume| copy.labels_before_removal().get(BACKUP_STORE_LABEL);
        volume.extra.backups.keys().chain(self.volumes.copies_of(volume.id).filter_map(store_of))
    }

    /// Forgets the backups of a store that a person has called new. The time 0 keeps their bases from counting as backups.
    pub(super) fn forget_backups(&mut self, Destination { store, is_new, .. }: Destination<'_>) {
        if !is_new || !self.follows(Feature::CheckedBackups) {
            return;
        }
        let has_backups = |volume: &&Volume| self.backup_stores(volume).any(|own| own == store);
        for id in Vec::from_iter(self.volumes.values().filter(has_backups).map(|volume| volume.id)) {
            self.change_volume(id, |volume| _ = volume.extra.backups.insert(store.to_owned(), Default::default()));
        }
    }

    /// I49: a loss changes a volume and its base alike, so their differences do not show it.
    pub(crate) fn doubt_backup_bases(&mut self, is_hit: impl Fn(StoragePoolId) -> bool) {
        if !self.follows(Feature::CheckedBackups) {
            return;
        }
        let has_backups = |volume: &&Volume| self.backup_stores(volume).next().is_some();
        let hit = self.volumes.values().filter(|volume| is_hit(volume.pool)).filter(has_backups);
        for id in BTreeSet::from_iter(hit.map(|volume| volume.id)) {
            self.change_volume(id, |volume| volume.extra.losses += 1);
        }
    }
}
