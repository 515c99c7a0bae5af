//! What users cannot do to a volume while a job needs it.

use mdm_api::command::{AdminCommand as Admin, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::JobId;
use mdm_api::model::Volume;

use crate::state::State;

impl State {
    /// Refuses a command that would disturb a job. A volume can always be unmapped (P8).
    pub(in crate::apply) fn check_job_locks(&self, command: &Admin) -> Result<(), CommandError> {
        if self.jobs.is_empty() {
            return Ok(());
        }
        let each = |check: &dyn Fn(&Volume) -> Result<(), CommandError>, volumes: Vec<&ObjectRef>| {
            volumes.into_iter().filter_map(|volume| self.find_volume(volume).ok()).try_for_each(check)
        };
        let unlocked = |volume: &Volume| self.check_unlocked_by_jobs(volume);
        match command {
            Admin::AddSnapshots { snapshots, .. } => each(&unlocked, snapshots.iter().map(|one| &one.volume).collect()),
            Admin::RestoreVolume { volume, snapshot, .. } => {
                let origin = self.find_volume(snapshot).ok().and_then(|snapshot| snapshot.origin);
                let origin = origin.map(|origin| ObjectRef(origin.volume.to_string()));
                each(&unlocked, volume.as_ref().or(origin.as_ref()).into_iter().chain([snapshot]).collect())
            }
            Admin::ResizeVolume { volume, .. } | Admin::SetAccessLimit { volume, .. } => each(&unlocked, vec![volume]),
            Admin::RemoveVolume { volume, .. } => {
                let is_left = |volume: &Volume| volume.job.is_some_and(|id| self.active_jobs().all(|job| job.id != id));
                each(&|volume| if is_left(volume) { Ok(()) } else { unlocked(volume) }, vec![volume])
            }
            Admin::SetVolumeProject { volume, .. } => {
                let is_related = |one: &Volume, other: &Volume| one.vtree == other.vtree && other.job.is_none();
                let tree =
                    |one: &Volume| self.volumes.values().filter(|other| is_related(one, other)).try_for_each(unlocked);
                each(&|volume| unlocked(volume).and_then(|()| tree(volume)), vec![volume])
            }
            Admin::MapVolume { volume, .. } => each(&|volume| self.check_mappable(volume), vec![volume]),
            Admin::RenameVolume { volume, .. }
            | Admin::LabelVolume { volume, .. }
            | Admin::SetMappingAccess { volume, .. } => each(&check_not_temporary, vec![volume]),
            _ => Ok(()),
        }
    }

    /// Refuses a temporary volume, and one that is being moved.
    pub(in crate::apply) fn check_unlocked_by_jobs(&self, volume: &Volume) -> Result<(), CommandError> {
        check_not_temporary(volume)?;
        match self.move_of(volume.id) {
            Some((job, _)) => Err(busy(format!("Volume '{}' is being moved", volume.name), job.id)),
            None => Ok(()),
        }
    }

    /// A live part of a move can change its host. It has one at a time, whose runner then sees all new writes.
    fn check_mappable(&self, volume: &Volume) -> Result<(), CommandError> {
        if let Some(job) = self.mappings_of(volume.id).find_map(|mapping| mapping.job) {
            return Err(busy(format!("Job {job} is using volume '{}'", volume.name), job));
        }
        let is_free = self.mappings_of(volume.id).next().is_none();
        match self.move_of(volume.id) {
            Some((_, part)) if part.is_live && is_free => Ok(()),
            _ => self.check_unlocked_by_jobs(volume),
        }
    }
}

fn check_not_temporary(volume: &Volume) -> Result<(), CommandError> {
    volume.job.map_or(Ok(()), |job| Err(busy(format!("'{}' is a temporary volume of job {job}", volume.name), job)))
}

pub(super) fn busy(message: String, job: JobId) -> CommandError {
    CommandError::new(ErrorCode::Busy, message, format!("wait until the job has ended, or run `scli job cancel {job}`"))
}
