//! Jobs: the steps of the leader, the events of runners, outcomes, and cleanup.

mod backups;
mod replace;
mod sets;
mod start;

use std::collections::BTreeMap;

use mdm_api::command::{CommandAnswer, CommandResult, NewSnapshot, ObjectRef};
use mdm_api::epoch::AttachGeneration;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{JobId, SdcId, VolumeId};
use mdm_api::job::{BACKUP_UNFINISHED_LABEL, RESTORING_LABEL};
use mdm_api::map::MapKey;
use mdm_api::model::{AccessMode, Limits, Volume};
use mdm_api::project::BACKUP_PROJECT_LABEL;
use mdm_api::roles::Actor;
use mdm_api::task::{NOTES_MAX, TaskEvent, TaskId};

use super::name::clip;
use super::{done, id_ref, lock, object, refuse};
use crate::replicated::jobs::{Details, Job, JobAction, Outcome, Part, RestoreStage, Runner, SnapshotUse};
use crate::replicated::limits::ENDED_JOBS_MAX;
use crate::replicated::names::client_name;
use crate::replicated::state::State;

/// Generations without progress after which a job fails. A job that crashes its runner must not do so for ever.
const ATTEMPTS_MAX: u32 = 20;

impl State {
    /// Changes a job that is taken out of the state meanwhile.
    fn with_job(&mut self, id: JobId, change: impl FnOnce(&mut Self, &mut Job)) {
        if let Some(mut job) = self.jobs.remove(&id) {
            change(self, &mut job);
            self.jobs.insert(id, job);
        }
    }

    pub(crate) fn change_volume(&mut self, id: VolumeId, change: impl FnOnce(&mut Volume)) {
        if let Some(volume) = self.volumes.get_mut(&id) {
            change(volume);
            self.touch(MapKey::Volume(id));
        }
    }

    pub(super) fn step_job(&mut self, id: JobId, version: u64, action: &JobAction, at_s: u64) -> CommandResult {
        if self.jobs.get(&id).is_none_or(|job| job.version != version) {
            return done();
        }
        self.with_job(id, |state, job| {
            job.version += 1;
            match action {
                JobAction::Assign(runner) => {
                    job.runner = *runner;
                    state.restart(job, "its data client has restarted or was lost", at_s);
                }
                JobAction::Map { volume, access } => state.map_to_runner(job, *volume, *access),
                JobAction::Snapshot(purpose) => match state.take_job_snapshot(job, *purpose, at_s) {
                    // The leader waits for the other snapshot.
                    Err(error) if error.code == ErrorCode::Busy && state.is_alive(job.snapshot_source(*purpose)) => {}
                    taken => taken.unwrap_or_else(|error| state.fail(job, &error.to_string(), false, at_s)),
                },
                JobAction::Fail(reason) => state.fail(job, reason, false, at_s),
                JobAction::End => job.end(at_s),
            }
        });
        self.forget_old_jobs();
        done()
    }

    fn is_alive(&self, volume: Option<VolumeId>) -> bool {
        volume.and_then(|id| self.volumes.get(&id)).is_some_and(|volume| !volume.is_removed())
    }

    /// Starts a new generation, or gives up.
    fn restart(&mut self, job: &mut Job, reason: &str, at_s: u64) {
        job.generation += 1;
        job.attempts += u32::from(job.runner.is_some());
        if let Details::Move(moving) = &mut job.details {
            moving.parts.iter_mut().for_each(|part| part.target = None);
        }
        if job.attempts > ATTEMPTS_MAX {
            let reason = format!("it was interrupted {ATTEMPTS_MAX} times without progress; the last time, {reason}");
            self.fail(job, &reason, job.position > 0, at_s);
        }
    }

    fn map_to_runner(&mut self, job: &Job, volume: VolumeId, access: AccessMode) {
        let Some(Runner { sdc, .. }) = job.runner else { return };
        // If a user's command came first, the leader plans again.
        if self
            .map_volume(
                Actor::Job(job.id),
                &id_ref(volume),
                &id_ref(sdc),
                (access, Limits::default()),
                false,
                job.created_s,
            )
            .is_ok()
            && let Some(mapping) = self.mappings.get_mut(&(volume, sdc))
        {
            mapping.job = Some(job.id);
        }
    }

    fn take_job_snapshot(&mut self, job: &mut Job, purpose: SnapshotUse, at_s: u64) -> Result<(), CommandError> {
        let Some(source) = job.snapshot_source(purpose) else { return Ok(()) };
        let (id, is_repeated) = match (&mut job.details, purpose) {
            (Details::Backup(_), _) => return self.retake_backup_snapshots(job, at_s),
            (
                Details::Move(moving),
                SnapshotUse::Source(place) | SnapshotUse::Copy(place) | SnapshotUse::Target(place),
            ) => {
                let Some(part) = moving.parts.get_mut(place as usize) else { return Ok(()) };
                let snapshot = NewSnapshot {
                    volume: id_ref(source),
                    name: self.temporary_name("moving"),
                    labels: BTreeMap::new(),
                };
                let id =
                    self.take_snapshot(Actor::Job(job.id), snapshot, !matches!(purpose, SnapshotUse::Target(_)), at_s)?;
                let slot = match purpose {
                    SnapshotUse::Source(_) => &mut part.source,
                    SnapshotUse::Copy(_) => &mut part.copy,
                    _ => &mut part.target,
                };
                (id, slot.replace(id).is_some())
            }
            _ => return Ok(()),
        };
        job.lost_snapshots += u32::from(is_repeated);
        self.change_volume(id, |snapshot| snapshot.job = Some(job.id));
        Ok(())
    }

    fn take_snapshot(
        &mut self,
        actor: Actor,
        snapshot: NewSnapshot,
        is_read_only: bool,
        at_s: u64,
    ) -> Result<VolumeId, CommandError> {
        match self.add_snapshots(actor, &[snapshot], false, is_read_only, at_s)? {
            CommandAnswer::Snapshots { volumes, .. } if !volumes.is_empty() => Ok(volumes[0]),
            _ => refuse(ErrorCode::Internal, "No snapshot was taken", ""),
        }
    }

    /// A name for the next volume, from its id.
    fn temporary_name(&self, prefix: &str) -> String {
        format!("{prefix}-{}", VolumeId(self.ids.clone().allocate()))
    }

    /// I29: only the current task of the current runner changes a job.
    pub(super) fn report_task(&mut self, sdc: SdcId, task: TaskId, event: &TaskEvent, at_s: u64) -> CommandResult {
        let is_current =
            |job: &Job| job.is_active() && job.task() == task && job.runner.is_some_and(|own| own.sdc == sdc);
        if self.jobs.get(&task.job).is_some_and(is_current) {
            self.with_job(task.job, |state, job| state.task_event(job, sdc, event, at_s));
        }
        let next = self.next_revision();
        Ok(CommandAnswer::Applied { revision: if self.changes.has(next) { next } else { self.revision } })
    }

    fn task_event(&mut self, job: &mut Job, sdc: SdcId, event: &TaskEvent, at_s: u64) {
        if let TaskEvent::Progress { position } = event {
            if *position > job.position {
                (job.position, job.attempts) = (*position, 0);
            }
            return;
        }
        if let (TaskEvent::Verified, Details::Backup(backup)) = (event, &mut job.details) {
            backup.is_verified = true;
            return;
        }
        job.version += 1;
        let is_switching = job.step == job.parts().len() as u64;
        let stage = job.restore_stage();
        let result = match (event, &job.details) {
            (TaskEvent::Copied, Details::Move(_)) if !is_switching => {
                (job.step, job.position, job.attempts, job.lost_snapshots) = (job.step + 1, 0, 0, 0);
                return;
            }
            (TaskEvent::Switch(open), Details::Move(_)) if is_switching => {
                if !self.switch(job, sdc, open) {
                    return self.restart(job, "a volume was mapped or unmapped", at_s);
                }
                Ok(())
            }
            (TaskEvent::Labels(labels), _) if stage == Some(RestoreStage::ReadsLabels) => {
                let Err(error) = self.take_labels(job, labels) else { return };
                Err(error)
            }
            (TaskEvent::Copied, _) if stage == Some(RestoreStage::Copies) => return self.note_copied(job, at_s),
            (TaskEvent::Copied, Details::Restore(_)) if stage.is_none() => self.complete_restore(job, at_s),
            (TaskEvent::Grow { size_bytes }, Details::Restore(_)) => {
                match self.resize_volume(Actor::Job(job.id), &id_ref(job.volume), *size_bytes, at_s) {
                    Ok(_) => return self.restart(job, "its volume was too small", at_s),
                    Err(error) => Err(error),
                }
            }
            (TaskEvent::BackedUp { backup, written_bytes, notes }, Details::Backup(_)) => {
                self.complete_backup(job, backup, *written_bytes, notes, at_s);
                self.record_backup(job);
                Ok(())
            }
            (TaskEvent::Interrupted { reason }, _) => return self.restart(job, reason, at_s),
            (TaskEvent::Failed { reason, is_resumable }, _) => return self.fail(job, reason, *is_resumable, at_s),
            _ => refuse(ErrorCode::Internal, "its data client sent an event of another step", ""),
        };
        match result {
            Ok(()) => self.decide(job, Outcome::Done, at_s),
            Err(error) => self.fail(job, &error.to_string(), error.code == ErrorCode::VolumeNameInUse, at_s),
        }
    }

    /// Swaps all parts with their copies. False if a client may have written what the runner has not copied.
    fn switch(&mut self, job: &Job, sdc: SdcId, open: &[(VolumeId, AttachGeneration)]) -> bool {
        let is_calm = |id: &VolumeId| self.find_calm_volume(&id_ref(id)).is_ok();
        let pair = |part: &Part| {
            let generation = open.iter().find(|(volume, _)| *volume == part.volume).map(|(_, generation)| *generation);
            let to = if part.is_live { generation.and(part.target)? } else { part.copy? };
            let is_unchanged = self.is_open_only_by(part.volume, generation.map(|generation| (sdc, generation)));
            (is_unchanged && is_calm(&part.volume) && is_calm(&to)).then_some((part.volume, to))
        };
        let Some(pairs) = job.parts().iter().map(pair).collect::<Option<Vec<_>>>() else { return false };
        pairs.into_iter().for_each(|(volume, to)| self.swap_places(volume, to));
        true
    }

    /// The volume gets its name and labels.
    fn complete_restore(&mut self, job: &Job, at_s: u64) -> Result<(), CommandError> {
        let Details::Restore(restore) = &job.details else { return Ok(()) };
        self.check_original_name(self.find_open_volume(&id_ref(job.volume))?, &restore.labels, &job.volume_name)?;
        self.rename_volume(Actor::Job(job.id), &id_ref(job.volume), &job.volume_name, at_s)?;
        self.name_restored(job);
        Ok(())
    }

    /// The same once the name is known to be free.
    fn name_restored(&mut self, job: &Job) {
        let Details::Restore(restore) = &job.details else { return };
        let mut labels = restore.labels.clone();
        let project = labels.remove(BACKUP_PROJECT_LABEL).filter(|name| self.projects.contains_key(name));
        self.change_volume(job.volume, |volume| {
            volume.name.clone_from(&job.volume_name);
            volume.labels.remove(RESTORING_LABEL);
            volume.labels.extend(labels);
            volume.project = project;
            volume.job = None;
        });
        self.succeed_original(job.volume);
    }

    /// The job's snapshot stays for the next backup, in place of the earlier ones.
    fn complete_backup(&mut self, job: &mut Job, id: &str, written_bytes: u64, notes: &[String], at_s: u64) {
        let Details::Backup(backup) = &mut job.details else { return };
        (backup.id, backup.written_bytes) = (Some(clip(id)), written_bytes);
        backup.notes.extend(notes.iter().take(NOTES_MAX).map(|note| clip(note)));
        self.change_volume(backup.snapshot, |snapshot| {
            snapshot.labels.remove(BACKUP_UNFINISHED_LABEL);
            snapshot.job = None;
        });
        for id in std::mem::take(&mut backup.earlier) {
            let Some(old) = self.volumes.get(&id).filter(|old| !old.is_removed()) else { continue };
            // `scli` 0.2.0 leaves the snapshot of an interrupted backup mapped.
            let is_mapped = self.mappings_of(id).next().is_some() && !old.labels.contains_key(BACKUP_UNFINISHED_LABEL);
            let has_job = self.active_jobs().any(|other| other.volume == id) || self.move_of(id).is_some();
            if is_mapped || has_job || old.cut.is_some() || lock::check_unlocked(old, at_s).is_err() {
                backup.notes.push(format!("snapshot {} is in use; it will be removed after the next backup", old.name));
            } else {
                self.change_volume(id, |old| old.job = Some(job.id));
            }
        }
    }

    fn fail(&mut self, job: &mut Job, reason: &str, is_resumable: bool, at_s: u64) {
        // The snapshot of one backup of a set is of no use to the next set.
        let is_alone = job.set().is_none() || job.restore_stage().is_some();
        let is_resumable = is_resumable && job.store().is_some() && job.policy.is_none() && is_alone;
        self.decide(job, Outcome::Failed { reason: clip(reason), at_s, is_resumable, is_dismissed: false }, at_s);
    }

    fn decide(&mut self, job: &mut Job, outcome: Outcome, at_s: u64) {
        if let Some(record) = job.policy.and_then(|policy| self.policies.get_mut(&policy)) {
            match &outcome {
                Outcome::Done => drop(record.failed.remove(&job.volume)),
                Outcome::Failed { reason, .. } => {
                    let runner = job.runner.and_then(|runner| self.sdcs.get(&runner.sdc));
                    let place = runner.map_or_else(String::new, |sdc| format!("on data client {}, ", client_name(sdc)));
                    record.fail(job.volume, format!("{place}{reason}"), at_s);
                }
                Outcome::Cancelled => {}
            }
        }
        let shared = match &outcome {
            Outcome::Failed { reason, is_resumable, .. } => {
                let reason = clip(&format!("the {} of its set failed: {reason}", job.title()));
                Outcome::Failed { reason, at_s, is_resumable: *is_resumable, is_dismissed: false }
            }
            same => same.clone(),
        };
        self.change_rest_of_restore(job, |other| {
            (other.outcome, other.version) = (Some(shared.clone()), other.version + 1);
        });
        (job.outcome, job.version) = (Some(outcome), job.version + 1);
    }

    /// Changes the other restores of the job's order, if it is a restore.
    fn change_rest_of_restore(&mut self, job: &Job, change: impl Fn(&mut Job)) {
        if job.restore_stage().is_some() {
            self.jobs.values_mut().filter(|other| other.set() == job.set()).for_each(change);
        }
    }

    /// Fails all jobs. What they have read or written may be wrong after a loss of data.
    pub(crate) fn fail_jobs(&mut self, reason: &str, at_s: u64) {
        for id in self.jobs.keys().copied().collect::<Vec<_>>() {
            self.with_job(id, |state, job| match &mut job.outcome {
                None => state.fail(job, reason, false, at_s),
                Some(Outcome::Failed { is_resumable, .. }) => *is_resumable = false,
                Some(_) => {}
            });
        }
    }

    /// True if the reference means the job's volume, or one that moves with it.
    pub(crate) fn is_job_of(&self, job: &Job, reference: &ObjectRef) -> bool {
        let volume = self.find_volume(reference).ok().map(|volume| volume.id);
        job.volume_name == reference.0
            || Some(job.volume) == volume
            || job.parts().iter().any(|part| Some(part.volume) == volume)
    }

    pub(super) fn cancel_job(&mut self, reference: &ObjectRef, at_s: u64) -> CommandResult {
        let found = self.jobs_to_cancel(reference, |job| job.open_failure(at_s).is_some()).next();
        let Some(job) = found else { return self.cancel_old_move(reference) };
        if job.outcome == Some(Outcome::Done) {
            return refuse(
                ErrorCode::WrongState,
                format!("The {} is complete", job.title()),
                "there is nothing to cancel",
            );
        }
        let id = job.id;
        self.with_job(id, |state, job| match &mut job.outcome {
            None => state.decide(job, Outcome::Cancelled, at_s),
            Some(_) => {
                state.change_rest_of_restore(job, Job::dismiss);
                job.dismiss();
            }
        });
        object(id.0)
    }

    /// The jobs that a text may mean, the best first: the one with this id, the active one of this volume, and its ended ones that
    /// `is_open` accepts, the newest first.
    pub(crate) fn jobs_to_cancel<'a>(
        &'a self,
        reference: &'a ObjectRef,
        is_open: impl Fn(&Job) -> bool,
    ) -> impl Iterator<Item = &'a Job> {
        let by_id = reference.0.parse().ok().and_then(|id| self.jobs.get(&id));
        let ended = self.jobs.values().rev().filter(move |job| is_open(job));
        by_id.into_iter().chain(self.active_jobs().chain(ended).filter(|job| self.is_job_of(job, reference)))
    }

    fn cancel_old_move(&mut self, reference: &ObjectRef) -> CommandResult {
        // It may name the moved volume, or one of the leftovers.
        let moved = self.find_volume(reference).map(|named| {
            self.old_move_volumes().find(|(left, _)| left.id == named.id).map_or(named, |(_, moved)| moved)
        });
        let leftovers = moved.map(|volume| self.old_move_leftovers(volume)).unwrap_or_default();
        if leftovers.is_empty() {
            let message = format!("There is no job '{}', and no volume of that name has one", reference.0);
            return refuse(ErrorCode::NotFound, message, "see `scli job list`");
        }
        let unknown = JobId(self.ids.allocate());
        self.discard(leftovers, unknown);
        done()
    }

    /// What `scli` 0.2.0 has created for a move of this volume's V-Tree.
    fn old_move_leftovers(&self, volume: &Volume) -> Vec<VolumeId> {
        self.old_move_volumes().filter(|(_, moved)| moved.vtree == volume.vtree).map(|(left, _)| left.id).collect()
    }

    /// Gives volumes to a job that does not need them, so that the leader unmaps and removes them.
    fn discard(&mut self, volumes: Vec<VolumeId>, job: JobId) {
        volumes.into_iter().for_each(|id| self.change_volume(id, |volume| volume.job = Some(job)));
    }

    pub(super) fn clean_up_after_jobs(
        &mut self,
        mappings: &[(VolumeId, SdcId, AttachGeneration)],
        volumes: &[(VolumeId, JobId)],
        at_s: u64,
    ) -> CommandResult {
        for &(volume, sdc, mapped) in mappings {
            if self.mappings.get(&(volume, sdc)).is_some_and(|mapping| mapping.mapped == mapped) {
                self.revoke(volume, sdc);
            }
        }
        for &(id, job) in volumes {
            let is_unused = self.volumes.get(&id).is_some_and(|volume| volume.job == Some(job))
                && self.mappings_of(id).next().is_none();
            // A locked snapshot becomes an ordinary one.
            if is_unused && self.remove_volume(Actor::Job(job), &id_ref(id), at_s).is_err() {
                self.change_volume(id, |volume| volume.job = None);
            }
        }
        done()
    }

    pub(super) fn allow_jobs(&mut self, sdc: &ObjectRef, is_allowed: bool) -> CommandResult {
        let id = self.find_data_client(sdc)?.id;
        if is_allowed {
            self.job_runners.insert(id);
        } else {
            self.job_runners.remove(&id);
        }
        object(id.0)
    }

    /// The many jobs of policies do not displace those of users.
    fn forget_old_jobs(&mut self) {
        for is_of_policy in [false, true] {
            let ended =
                self.jobs.values().rev().filter(|job| job.ended_s.is_some() && job.policy.is_some() == is_of_policy);
            for id in ended.skip(ENDED_JOBS_MAX).map(|job| job.id).collect::<Vec<_>>() {
                self.jobs.remove(&id);
            }
        }
    }
}

impl Job {
    fn end(&mut self, at_s: u64) {
        self.ended_s = Some(at_s);
        match &mut self.details {
            Details::Move(moving) => moving.parts.clear(),
            Details::Backup(backup) => {
                backup.earlier.clear();
                backup.set.iter_mut().for_each(|set| set.volumes.clear());
            }
            Details::Restore(restore) => restore.labels.clear(),
        }
    }

    fn dismiss(&mut self) {
        if let Some(Outcome::Failed { is_dismissed, .. }) = &mut self.outcome {
            *is_dismissed = true;
        }
    }
}
