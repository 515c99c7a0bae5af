//! Alerts about what a disaster has left for a person to decide.

use std::collections::BTreeSet;

use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::remedy::Remedy;
use mdm_api::text::size;

use super::remedies::{argument, device_title};
use super::{Problem, Severity, alert};
use crate::answers::assessment::Facts;
use crate::observed::kept;
use crate::replicated::affected::volumes_in;
use crate::replicated::names::named;

/// A lost manager counts as running for so long after its last call.
const CALLED_MS: u64 = 60_000;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Problem> {
    let damaged = kept::groups_with_lost_blocks(facts.state, facts.view.observed);
    let set_aside = facts.state.pgs.keepers().filter_map(|device| set_aside(facts, device, &damaged));
    set_aside.chain(returned_managers(facts)).chain(rescue_losses(facts)).chain(orphans(facts)).collect()
}

/// Other kept copies need no alert: they go by themselves when their device is present.
fn set_aside(facts: &Facts<'_>, device: DeviceId, damaged: &BTreeSet<PgId>) -> Option<Problem> {
    let state = facts.state;
    let configs = || state.pgs.keeping(device).map(|record| &record.config);
    let newer = BTreeSet::from_iter(configs().filter(|config| config.keeps_newer(device)).map(|config| config.pg));
    let waiting = configs().filter(|config| damaged.contains(&config.pg)).count();
    let (severity, code, message) = if !newer.is_empty() {
        let volumes = named(volumes_in(state, &newer).map(|volume| &volume.name));
        let message = format!(
            "Its copies of {} placement groups are set aside: they have acknowledged writes that the volumes \
             {volumes} may lack. The device cannot be removed meanwhile",
            newer.len()
        );
        (Severity::Critical, "newer_copies", message)
    } else if waiting > 0 && state.is_fit(device) {
        let message = format!(
            "Its old copies of {waiting} placement groups with lost blocks are set aside. They take space, and the \
             device cannot be removed, until these blocks are repaired or written again"
        );
        (Severity::Warning, "copies_set_aside", message)
    } else {
        return None;
    };
    let remedies = vec![Remedy::DropKeptCopies { device }];
    Some(Problem::new(facts, severity, code, device_title(state, device), message, remedies))
}

/// Where writes lack space, says what part of it kept copies have.
pub(super) fn mention_kept_copies(facts: &Facts<'_>, pool: StoragePoolId, problem: Problem) -> Problem {
    let is_short = |device| facts.survey.report(device).is_some_and(|report| report.full);
    let Some(row) = facts.survey.in_pool(pool).find(|row| row.kept > 0 && row.is_fit && is_short(row.id)) else {
        return problem;
    };
    problem.note(&format!(
        "Old copies are set aside on {} until the current ones are checked. `scli device drop-kept-copies {}` frees \
         their space without that check",
        device_title(facts.state, row.id),
        argument(facts.state, row.id)
    ))
}

fn returned_managers(facts: &Facts<'_>) -> impl Iterator<Item = Problem> {
    let calls = facts.view.observed.lost_managers.iter();
    calls.filter(|(_, at)| facts.view.now.ms_since(**at) < CALLED_MS).map(|(mdm, _)| {
        let message = "A manager that was removed is running again. With others of before the rescue, it could act \
                       as a second system";
        let remedy = "stop ashlar-mdm on the hosts of the removed managers, and empty their data directories";
        alert(Severity::Critical, "lost_mdm_returned", format!("MDM {mdm}"), message.to_owned(), remedy).into()
    })
}

fn rescue_losses(facts: &Facts<'_>) -> Option<Problem> {
    let state = facts.state;
    let system = &state.system().filter(|_| !state.rescue_losses.is_empty())?.system.name;
    let message = format!("The metadata managers were rescued. {}", state.rescue_losses.join(". "));
    let remedies = vec![Remedy::AcknowledgeRescue];
    Some(Problem::new(facts, Severity::Warning, "rescue_losses", format!("system {system}"), message, remedies))
}

fn orphans(facts: &Facts<'_>) -> impl Iterator<Item = Problem> {
    kept::orphans(facts.state, facts.view.observed).into_iter().map(|(vtree, bytes)| {
        let message = format!("{} belong to no volume. A rescue may have lost the record of their volume", size(bytes));
        let remedies = vec![Remedy::FreeOrphan { vtree }];
        Problem::new(facts, Severity::Warning, "orphaned_data", format!("tree {vtree}"), message, remedies)
    })
}
