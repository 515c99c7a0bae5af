//! Jobs as users see them.

use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{JobId, VolumeId};
use mdm_api::job::{JobState, JobView};
use mdm_api::task::{TaskProgress, Work};

use crate::State;
use crate::observed::runners::{Next, Runners};
use crate::replicated::jobs::{Details, Job, Outcome, Part, RestoreStage};

/// All jobs, the oldest first.
pub fn views(state: &State, runners: &Runners) -> Vec<JobView> {
    state.jobs.values().map(|job| view(state, runners, job)).collect()
}

/// One job.
pub fn find_view(state: &State, runners: &Runners, id: JobId) -> Result<JobView, CommandError> {
    let unknown = || CommandError::new(ErrorCode::NotFound, format!("There is no job {id}"), "see `scli job list`");
    state.jobs.get(&id).map(|job| view(state, runners, job)).ok_or_else(unknown)
}

fn view(state: &State, runners: &Runners, job: &Job) -> JobView {
    let progress = runners.progress(job);
    let mut view = JobView::default();
    (view.id, view.kind, view.volume, view.runner) = (job.id, job.kind(), job.volume, job.runner.map(|own| own.sdc));
    (view.volume_name, view.requester) = (job.volume_name.clone(), job.requester.clone());
    (view.created_s, view.ended_s) = (job.created_s, job.ended_s);
    view.set = job.set().map(str::to_owned);
    (view.state, view.detail) = describe(job, runners.next(job), progress);
    if job.is_active() {
        (view.done_bytes, view.all_bytes) = bytes(state, job, progress);
        view.copied_bytes = progress.map_or(0, |progress| progress.copied_bytes);
    }
    match &job.details {
        Details::Move(moving) => {
            (view.target, view.volume_count) = (moving.pool_name.clone(), moving.part_count);
            view.layout = moving.layout;
            view.vtree = Some(moving.vtree);
        }
        Details::Backup(backup) => {
            (view.target, view.backup) = (backup.store.clone(), backup.id.clone());
            (view.written_bytes, view.notes) = (backup.written_bytes, backup.notes.clone());
        }
        Details::Restore(restore) => (view.target, view.backup) = (restore.store.clone(), Some(restore.backup.clone())),
    }
    view
}

fn describe(job: &Job, next: Option<&Next>, progress: Option<TaskProgress>) -> (JobState, String) {
    let cleanup = if job.ended_s.is_none() { "removing temporary volumes" } else { "" };
    let (state, detail) = match (&job.outcome, next) {
        (Some(Outcome::Done), _) => (JobState::Done, cleanup),
        (Some(Outcome::Cancelled), _) => (JobState::Cancelled, cleanup),
        (Some(Outcome::Failed { reason, .. }), _) => (JobState::Failed, reason.as_str()),
        (None, Some(Next::Blocked { reason, remedy })) => return (JobState::Waiting, format!("{reason}: {remedy}")),
        (None, _) if job.restore_stage() == Some(RestoreStage::IsCopied) => {
            (JobState::Running, "waiting for the other volumes of its set")
        }
        (None, Some(Next::AwaitServers)) if job.runner.is_none() => {
            (JobState::Running, "preparing snapshots and mappings")
        }
        (None, Some(Next::Queue)) => (JobState::Waiting, "its data client is running other jobs"),
        (None, _) if job.runner.is_none() => (JobState::Waiting, "choosing a data client"),
        (None, _) if progress.is_some_and(|own| own.is_cleaning) => (JobState::Running, "removing old backups"),
        (None, Some(Next::Run(work))) if matches!(**work, Work::Switch(_)) => {
            (JobState::Running, "copying the latest writes")
        }
        (None, Some(Next::Run(_))) => (JobState::Running, "copying"),
        (None, _) => (JobState::Running, "preparing snapshots and mappings"),
    };
    (state, detail.to_owned())
}

/// How many of how many bytes are finished.
fn bytes(state: &State, job: &Job, progress: Option<TaskProgress>) -> (u64, u64) {
    let size = |volume: VolumeId| state.volumes.get(&volume).map_or(0, |volume| volume.size_bytes);
    let of_step = progress.map_or(0, |progress| progress.done_bytes).max(job.position);
    let (done, all) = match &job.details {
        Details::Move(moving) => {
            let sum = |parts: &[Part]| parts.iter().fold(0, |sum: u64, part| sum.saturating_add(size(part.volume)));
            let finished = moving.parts.get(..job.step as usize).unwrap_or_default();
            (sum(finished).saturating_add(of_step), sum(&moving.parts))
        }
        Details::Backup(backup) => (of_step, size(backup.snapshot)),
        Details::Restore(_) if job.restore_stage() == Some(RestoreStage::IsCopied) => (u64::MAX, size(job.volume)),
        Details::Restore(_) => (of_step, size(job.volume)),
    };
    (done.min(all), all)
}
