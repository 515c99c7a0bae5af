//! The backups of sets. Their snapshots are taken at one moment, also when they must be taken again (I64).

use mdm_api::backup_set::{BackupSet, SET_VOLUMES_MAX};
use mdm_api::command::{CommandAnswer, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{JobId, VolumeId};
use mdm_api::mutants::{self, Mutant};
use mdm_api::roles::Actor;

use super::start::{Destination, Start, backup_snapshot};
use crate::replicated::apply::{id_ref, refuse};
use crate::replicated::jobs::{Backup, Details, Job};
use crate::replicated::policies::{PlannedSet, PolicyRecord};
use crate::replicated::state::State;

impl State {
    /// Starts the backups of all these volumes, or none. Returns the first job.
    pub(super) fn start_backup_set(
        &mut self,
        volumes: &[ObjectRef],
        to: Destination<'_>,
        start: &Start,
    ) -> Result<JobId, CommandError> {
        if !(1..=SET_VOLUMES_MAX).contains(&volumes.len()) {
            let message = format!("Cannot back up {} volumes at one moment", volumes.len());
            return refuse(ErrorCode::InvalidArgument, message, format!("name 1 to {SET_VOLUMES_MAX} volumes"));
        }
        let mut set = PlannedSet::default();
        for volume in volumes {
            let volume = self.find_open_volume(volume)?;
            self.check_backup(volume, to, start)?;
            set.volumes.push(volume.id);
        }
        Ok(self.start_backups(&[set], to, start)?[0])
    }

    /// A volume that cannot be backed up fails, and its set stays incomplete. The others go on.
    pub(in crate::replicated::apply) fn start_policy_sets(
        &mut self,
        record: &mut PolicyRecord,
        sets: &[PlannedSet],
        at_s: u64,
    ) {
        let (policy, mut sets) = (record.policy.clone(), sets.to_vec());
        let (to, start) = (Destination::of_policy(&policy), Start::of_policy(&policy, at_s));
        let planned = Vec::from_iter(sets.iter().flat_map(|set| set.volumes.clone()));
        let check = |id: VolumeId| {
            self.check_backup(self.find_open_volume(&id_ref(id))?, to, &start)?;
            self.check_snapshot(Actor::Policy, &backup_snapshot(id, to.store), at_s)
        };
        let refused = Vec::from_iter(planned.iter().filter_map(|id| Some((*id, check(*id).err()?))));
        // A user's command came first. The leader plans again.
        if refused.iter().any(|(_, error)| error.code == ErrorCode::Busy) {
            return;
        }
        for (volume, error) in refused {
            sets.iter_mut().for_each(|set| set.absent.extend(set.volumes.extract_if(.., |own| *own == volume)));
            record.queue.retain(|queued| queued.volume != volume);
            record.fail(volume, error.to_string(), at_s);
        }
        let batch = Vec::from_iter(record.queue.extract_if(.., |queued| planned.contains(&queued.volume)));
        sets.retain(|set| !set.volumes.is_empty());
        if !sets.is_empty()
            && let Err(error) = self.start_backups(&sets, to, &start)
        {
            batch.into_iter().for_each(|queued| record.retry(queued, &error.to_string(), at_s));
        }
    }

    /// Takes the snapshots of all sets at one moment, and adds a job for each.
    fn start_backups(
        &mut self,
        sets: &[PlannedSet],
        to: Destination<'_>,
        start: &Start,
    ) -> Result<Vec<JobId>, CommandError> {
        let volumes = Vec::from_iter(sets.iter().flat_map(|set| set.volumes.clone()));
        self.check_job_count(volumes.len())?;
        let (kept, is_used_store) = self.snapshots_for(to);
        let kept = Vec::from_iter(kept.into_iter().filter_map(|own| Some((own.origin?.volume, own.id))));
        let mut snapshots = self.take_backup_snapshots(start.actor(), &volumes, to.store, start.at_s)?.into_iter();
        let mut jobs = Vec::new();
        for planned in sets {
            let taken = Vec::from_iter(planned.volumes.iter().copied().zip(&mut snapshots));
            let members = planned.volumes.iter().chain(&planned.absent).filter_map(|id| self.volumes.get(id));
            let names = Vec::from_iter(members.take(SET_VOLUMES_MAX).map(|volume| volume.name.clone()));
            let set = taken.first().filter(|_| names.len() > 1);
            let set = set.map(|(_, snapshot)| BackupSet { id: snapshot.to_string(), volumes: names.clone() });
            for ((volume, snapshot), name) in taken.into_iter().zip(&names) {
                let earlier = kept.iter().filter(|(of, _)| *of == volume).map(|(_, id)| *id).collect();
                let backup = Backup {
                    set: set.clone(),
                    is_unsynced: planned.unsynced.contains(&volume),
                    ..Backup::new(to, is_used_store, snapshot, earlier)
                };
                jobs.push(self.add_job((volume, name), snapshot, Details::Backup(backup), start.clone()));
            }
        }
        Ok(jobs)
    }

    fn take_backup_snapshots(
        &mut self,
        actor: Actor,
        volumes: &[VolumeId],
        store: &str,
        at_s: u64,
    ) -> Result<Vec<VolumeId>, CommandError> {
        let snapshots = Vec::from_iter(volumes.iter().map(|volume| backup_snapshot(*volume, store)));
        match self.add_snapshots(actor, &snapshots, false, true, at_s)? {
            CommandAnswer::Snapshots { volumes, .. } => Ok(volumes),
            _ => refuse(ErrorCode::Internal, "No snapshot was taken", ""),
        }
    }

    /// Replaces the abandoned snapshot of a backup, and those of the rest of its set. `job` is taken out of the state.
    pub(super) fn retake_backup_snapshots(&mut self, job: &mut Job, at_s: u64) -> Result<(), CommandError> {
        let (actor, store) = (Actor::Job(job.id), job.store().unwrap_or_default().to_owned());
        let others = self.rest_of_set(job).filter(|other| other.is_active());
        let others = others.filter(|_| !mutants::is_on(Mutant::RetakeEachVolumeAlone));
        let mut others = Vec::from_iter(others.map(|other| (other.id, other.volume)));
        others.retain(|(_, volume)| {
            let checked = self.check_snapshot(actor, &backup_snapshot(*volume, &store), at_s);
            checked.is_ok() || self.is_worth_waiting_for(*volume, &checked)
        });
        let volumes = Vec::from_iter([job.volume].into_iter().chain(others.iter().map(|(_, volume)| *volume)));
        let snapshots = self.take_backup_snapshots(actor, &volumes, &store, at_s)?;
        let left_out = self.rest_of_set(job).filter(|other| others.iter().all(|(id, _)| *id != other.id));
        let left_out = left_out.filter(|other| other.is_active() && !mutants::is_on(Mutant::RetakeEachVolumeAlone));
        for id in Vec::from_iter(left_out.map(|other| other.id)) {
            let reason = "its volume could not be taken together with the others of its set";
            self.with_job(id, |state, other| state.fail(other, reason, false, at_s));
        }
        self.replace_snapshot(job, snapshots[0]);
        for ((id, _), snapshot) in others.into_iter().zip(&snapshots[1..]) {
            self.with_job(id, |state, other| {
                other.version += 1;
                state.replace_snapshot(other, *snapshot);
            });
        }
        Ok(())
    }

    /// True if the volume was refused only because another snapshot of it is being taken.
    fn is_worth_waiting_for(&self, volume: VolumeId, checked: &Result<(), CommandError>) -> bool {
        checked.as_ref().is_err_and(|error| error.code == ErrorCode::Busy) && self.is_alive(Some(volume))
    }

    fn replace_snapshot(&mut self, job: &mut Job, snapshot: VolumeId) {
        if let Details::Backup(backup) = &mut job.details {
            backup.snapshot = snapshot;
        }
        job.lost_snapshots += 1;
        self.change_volume(snapshot, |snapshot| snapshot.job = Some(job.id));
    }
}
