//! What an account with a project may ask. Everything that is not named here is refused.
//!
//! Always true: a volume of another project gets the same refusal as one that does not exist.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand as Admin, ObjectRef, Query};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::limits::VOLUME_GRANULE_BYTES;
use mdm_api::model::{AccessMode, LOCK_LABEL, Volume};
use mdm_api::policy::POLICY_SNAPSHOT_LABEL;
use mdm_api::project::{Amount, outside_project};
use mdm_api::text::size;

use crate::State;
use crate::state::resolve::volume_not_found;

/// Refuses a command that reaches beyond the project. The leader checks this before all else, and the log again.
pub fn check_command(state: &State, project: &str, command: &Admin) -> Result<(), CommandError> {
    let own = |volume| find_own(state, project, volume).map(drop);
    let check_labels = |labels: &BTreeMap<String, String>| labels.keys().try_for_each(|key| check_label(project, key));
    match command {
        Admin::AddVolume { labels, .. } | Admin::AddThickVolume { labels, .. } => check_labels(labels),
        Admin::LabelVolume { volume, key, .. } => match find_own(state, project, volume)? {
            // It would never expire.
            volume if key == LOCK_LABEL && !state.counts_for_quota(volume) => {
                let message = format!("'{}' belongs to a policy or a backup, and is outside the quota", volume.name);
                Err(CommandError::new(ErrorCode::PermissionDenied, message, "take a locked snapshot of it instead"))
            }
            _ => check_label(project, key),
        },
        Admin::RenameVolume { volume, .. }
        | Admin::ResizeVolume { volume, .. }
        | Admin::RemoveVolume { volume, .. }
        | Admin::MapVolume { volume, .. }
        | Admin::UnmapVolume { volume, .. }
        | Admin::SetMappingLimits { volume, .. }
        | Admin::SetMappingAccess { volume, .. }
        | Admin::SetThick { volume, .. }
        | Admin::SetAccessLimit { volume, .. } => own(volume),
        Admin::AddSnapshots { snapshots, .. } => {
            snapshots.iter().try_for_each(|one| own(&one.volume).and_then(|()| check_labels(&one.labels)))
        }
        Admin::RestoreVolume { volume, snapshot, .. } => restored(state, project, volume.as_ref(), snapshot).map(drop),
        // Its role allows only its own password.
        Admin::SetPassword { .. } => Ok(()),
        _ => Err(outside_project(project)),
    }
}

/// Refuses a query that reaches beyond the project. The answers to the others are [restricted](super::restrict).
pub fn check_query(state: &State, project: &str, query: &Query) -> Result<(), CommandError> {
    match query {
        Query::System | Query::SystemSince(_) | Query::Cluster | Query::Scope | Query::Audit(_) => Ok(()),
        Query::WhySlow(volume) => find_own(state, project, volume).map(drop),
        _ => Err(outside_project(project)),
    }
}

fn find_own<'a>(state: &'a State, project: &str, reference: &ObjectRef) -> Result<&'a Volume, CommandError> {
    let found = state.find_volume(reference).ok().filter(|volume| volume.project.as_deref() == Some(project));
    found.ok_or_else(|| volume_not_found(reference))
}

/// The snapshot of a restore, and the volume if there is one. A flattened snapshot may have left its volume's project.
fn restored<'a>(
    state: &'a State,
    project: &str,
    volume: Option<&ObjectRef>,
    snapshot: &ObjectRef,
) -> Result<(&'a Volume, Option<&'a Volume>), CommandError> {
    let snapshot = find_own(state, project, snapshot)?;
    let origin = snapshot.origin.map(|origin| ObjectRef(origin.volume.to_string()));
    Ok((snapshot, volume.or(origin.as_ref()).map(|volume| find_own(state, project, volume)).transpose()?))
}

/// With these labels, a volume could take part in the moves and restores of others, or escape the quota.
fn check_label(project: &str, key: &str) -> Result<(), CommandError> {
    if key.starts_with("move.") || key.starts_with("backup.") || key == POLICY_SNAPSHOT_LABEL {
        let message = format!("The label '{key}' is reserved for jobs and policies");
        return Err(CommandError { message, ..outside_project(project) });
    }
    Ok(())
}

/// Refuses a command that would take the project above its quota, or further above it. It has passed [`check_command`].
pub(crate) fn check_quota(state: &State, name: &str, command: &Admin) -> Result<(), CommandError> {
    let quota = state.find_project(&name.into())?.1.quota;
    let more = growth(state, name, command)?;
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
    let remedy = match command {
        Admin::SetAccessLimit { .. } => {
            "this snapshot counts once it is writable; remove others, or have the quota raised"
        }
        _ => "remove volumes or snapshots, or have the quota raised with `scli project set`",
    };
    Err(CommandError::new(code, message, remedy))
}

/// What a command adds to the project's use, if it succeeds.
fn growth(state: &State, project: &str, command: &Admin) -> Result<Amount, CommandError> {
    let own = |volume| find_own(state, project, volume);
    let rounded = |bytes: u64| bytes.checked_next_multiple_of(VOLUME_GRANULE_BYTES).unwrap_or(bytes);
    let (bytes, volumes) = match command {
        Admin::AddVolume { size_bytes, .. } | Admin::AddThickVolume { size_bytes, .. } => (rounded(*size_bytes), 1),
        Admin::ResizeVolume { volume, size_bytes } => (rounded(*size_bytes).saturating_sub(own(volume)?.size_bytes), 0),
        Admin::AddSnapshots { snapshots, .. } => {
            let sources = snapshots.iter().filter_map(|one| own(&one.volume).ok());
            (sources.fold(0, |sum, source| source.size_bytes.saturating_add(sum)), snapshots.len() as u64)
        }
        Admin::RestoreVolume { volume, snapshot, keep } => {
            let (snapshot, volume) = restored(state, project, volume.as_ref(), snapshot)?;
            let freed = volume.filter(|_| keep.is_none()).map_or(0, |volume| volume.size_bytes);
            (snapshot.size_bytes.saturating_sub(freed), u64::from(keep.is_some()))
        }
        Admin::SetAccessLimit { volume, access: AccessMode::ReadWrite } if !state.counts_for_quota(own(volume)?) => {
            (own(volume)?.size_bytes, 1)
        }
        _ => (0, 0),
    };
    Ok(Amount { bytes, volumes })
}
