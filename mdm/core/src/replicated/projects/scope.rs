//! What an account with a project may ask.
//!
//! Always true: a volume of another project gets the same refusal as one that does not exist.

use mdm_api::command::{AdminCommand as Admin, ObjectRef, Query};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::{Footprint, Use};
use mdm_api::labels::Label;
use mdm_api::limits::VOLUME_GRANULE_BYTES;
use mdm_api::model::Volume;
use mdm_api::project::{Amount, outside_project};
use mdm_api::text::size;

use crate::State;
use crate::replicated::jobs::{Details, Job, Outcome};
use crate::replicated::state::resolve::volume_not_found;

/// Refuses a command that reaches beyond the project. The leader checks this before all else, and the log again.
pub fn check_command(state: &State, project: &str, command: &Admin) -> Result<(), CommandError> {
    let footprint = command.footprint();
    if !footprint.is_for_projects || !is_own_job(state, project, command) {
        return Err(outside_project(project));
    }
    if let Some(reference) = footprint.trashed {
        state.find_in_trash(reference, Some(project))?;
    }
    for subject in &footprint.volumes {
        let volume = find_own(state, project, subject.reference)?;
        // A flattened snapshot may have left its volume's project.
        if let Some(origin) = volume.origin.filter(|_| subject.is_origin) {
            find_own(state, project, &ObjectRef(origin.volume.to_string()))?;
        }
        // It would never expire.
        if subject.usage == Use::Lock && !state.counts_for_quota(volume) {
            let message = format!("'{}' belongs to a policy or a backup, and is outside the quota", volume.name);
            return Err(CommandError::new(
                ErrorCode::PermissionDenied,
                message,
                "take a locked snapshot of it instead",
            ));
        }
    }
    footprint.labels.iter().try_for_each(|(key, _)| check_label(project, key))
}

/// A project may copy its volumes into new trees of the same pool, and cancel such jobs. True for all commands that are not about jobs.
fn is_own_job(state: &State, project: &str, command: &Admin) -> bool {
    let is_own = |job: &Job| {
        let pool_of = |id| state.volumes.get(id).map(|volume| volume.pool);
        let Details::Move(moving) = &job.details else { return false };
        state.is_in_project(job.volume, project)
            && pool_of(&moving.work).is_none_or(|to| Some(to) == pool_of(&job.volume))
    };
    match command {
        Admin::StartJob { .. } | Admin::CancelJob { .. } if !state.follows(Feature::LocalVolumes) => false,
        Admin::CancelJob { job: named } => {
            let has_failed = |job: &Job| matches!(job.outcome, Some(Outcome::Failed { .. }));
            let mut meant = state.jobs_to_cancel(named, has_failed).peekable();
            match meant.peek() {
                Some(job) if job.outcome.is_none() || job.id.to_string() == named.0 => is_own(job),
                // Which failure is still open depends on the time, which this check does not know.
                _ => find_own(state, project, named).is_ok() && meant.all(is_own),
            }
        }
        _ => true,
    }
}

/// Refuses a query that reaches beyond the project. The answers to the others are
/// [restricted](crate::projects::restrict).
pub fn check_query(state: &State, project: &str, query: &Query) -> Result<(), CommandError> {
    match query {
        Query::System | Query::SystemSince(_) | Query::Cluster | Query::Scope | Query::Audit(_) | Query::Protection => {
            Ok(())
        }
        // Each of its commands is checked.
        Query::Trial(_) => Ok(()),
        Query::Job(id) if state.jobs.get(id).is_some_and(|job| state.is_in_project(job.volume, project)) => Ok(()),
        Query::WhySlow(volume) => find_own(state, project, volume).map(drop),
        _ => Err(outside_project(project)),
    }
}

fn find_own<'a>(state: &'a State, project: &str, reference: &ObjectRef) -> Result<&'a Volume, CommandError> {
    let found = state.find_volume(reference).ok().filter(|volume| volume.project.as_deref() == Some(project));
    found.ok_or_else(|| volume_not_found(reference))
}

fn check_label(project: &str, key: &str) -> Result<(), CommandError> {
    if !Label::of(key).is_for_projects {
        let message = format!("The label '{key}' is reserved for jobs and policies");
        return Err(CommandError { message, ..outside_project(project) });
    }
    Ok(())
}

/// Refuses a command that would take the project above its quota, or further above it. It has passed [`check_command`].
pub(crate) fn check_quota(state: &State, name: &str, footprint: &Footprint<'_>) -> Result<(), CommandError> {
    let quota = state.find_project(&name.into())?.1.quota;
    let more = growth(state, footprint);
    if quota == Amount::default() || more == Amount::default() {
        return Ok(());
    }
    let project = state.project_views().into_iter().find(|project| project.name == name).unwrap_or_default();
    let exceeds = |used: u64, more: u64, limit: u64| limit > 0 && more > 0 && used.saturating_add(more) > limit;
    let (code, [limit, used, needed]) = if exceeds(project.used.volumes, more.volumes, quota.volumes) {
        let [used, needed] = [project.used.volumes, more.volumes].map(|count| count.to_string());
        (ErrorCode::TooMany, [format!("{} volumes and snapshots", quota.volumes), used, needed])
    } else if exceeds(project.used.bytes, more.bytes, quota.bytes) {
        (ErrorCode::VolumeTooLarge, [quota.bytes, project.used.bytes, more.bytes].map(size))
    } else {
        return Ok(());
    };
    let message = format!("The quota of project '{name}' is {limit}. It has {used}, and this needs {needed} more");
    let remedy = if footprint.volumes.iter().any(|subject| subject.usage == Use::AllowWrites) {
        "this snapshot counts once it is writable; remove others, or have the quota raised"
    } else {
        "remove volumes or snapshots, or have the quota raised with `scli project set`"
    };
    Err(CommandError::new(code, message, remedy))
}

/// What a command adds to the project's use, if it succeeds.
fn growth(state: &State, footprint: &Footprint<'_>) -> Amount {
    let mut bytes = footprint.size_bytes.checked_next_multiple_of(VOLUME_GRANULE_BYTES).unwrap_or(footprint.size_bytes);
    let mut volumes = u64::from(footprint.new_volume.is_some() || footprint.keeps_content);
    let mut freed = 0;
    for (volume, usage) in state.used_volumes(footprint) {
        let is_new = usage == Use::Snapshot || usage == Use::AllowWrites && !state.counts_for_quota(volume);
        if is_new || usage == Use::RestoreFrom {
            bytes = bytes.saturating_add(volume.size_bytes);
        }
        if usage == Use::Resize || usage == Use::Overwrite && !footprint.keeps_content {
            freed += volume.size_bytes;
        }
        volumes += u64::from(is_new);
    }
    Amount { bytes: bytes.saturating_sub(freed), volumes }
}
