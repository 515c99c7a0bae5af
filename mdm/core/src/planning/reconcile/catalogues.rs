//! Lets the volumes' records of their backups follow what the stores have.

use std::collections::BTreeMap;

use mdm_api::catalogue::{ListedBackup, Verification};
use mdm_api::feature::Feature;
use mdm_api::model::Volume;
use mdm_api::protection::{BackupTimes, BackupsLeft};

use crate::observed::Observed;
use crate::replicated::command::LeaderCommand;
use crate::replicated::state::State;

/// Volumes in one command.
const VOLUMES_MAX: usize = 1024;

/// The corrections that one new catalogue calls for.
pub(super) fn propose(state: &State, observed: &mut Observed) -> Option<LeaderCommand> {
    let (store, catalogue) = observed.catalogues.news().filter(|_| state.follows(Feature::BackupSets))?;
    let (store, revision, system) = (store.clone(), catalogue.revision, state.system()?.system.id.to_string());
    let mut by_identity: BTreeMap<&str, Vec<&ListedBackup>> = BTreeMap::new();
    for backup in catalogue.backups.iter().filter(|backup| backup.system == system) {
        by_identity.entry(backup.identity.as_deref().unwrap_or_default()).or_default().push(backup);
    }
    let correction = |volume: &Volume| {
        let times = volume.extra.backups.get(&store).filter(|own| own.newest_s > 0 && own.recorded <= revision)?;
        let backups = by_identity.get(state.identity_of(volume).to_string().as_str());
        let left = left_of(times, backups.map_or(&[], Vec::as_slice));
        (left != times.left).then_some((volume.id, left))
    };
    let volumes = Vec::from_iter(state.volumes.values().filter_map(correction).take(VOLUMES_MAX));
    if volumes.is_empty() {
        observed.catalogues.note_compared(&store);
        return None;
    }
    Some(LeaderCommand::BackupsFound { store, revision, volumes })
}

/// `None` if the store has what the record says. A catalogue can only take away from that: it may list the backup of a job that failed.
fn left_of(times: &BackupTimes, backups: &[&ListedBackup]) -> Option<BackupsLeft> {
    let usable = || backups.iter().filter(|backup| !backup.is_damaged);
    let newest_s = usable().map(|backup| backup.taken_s).max().unwrap_or(0).min(times.newest_s);
    let verified = usable().filter(|backup| backup.verification == Verification::Full);
    let verified_s = verified.map(|backup| backup.taken_s).max().min(times.verified_s);
    let is_damaged = newest_s < times.newest_s && backups.iter().any(|backup| backup.taken_s >= times.newest_s);
    ((newest_s, verified_s) != (times.newest_s, times.verified_s)).then_some(BackupsLeft {
        newest_s,
        verified_s,
        is_damaged,
    })
}
