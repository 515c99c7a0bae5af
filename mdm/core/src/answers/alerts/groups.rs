//! Alerts about placement groups that are unavailable or lack copies.

use std::collections::BTreeSet;

use mdm_api::command::Severity;
use mdm_api::ids::PgId;
use mdm_api::limits::PAUSE_S;
use mdm_api::remedy::{Condition, Remedy};
use mdm_api::text::{size, span};

use super::Problem;
use super::remedies::best;
use crate::answers::assessment::{Facts, PoolFacts};
use crate::replicated::affected::volumes_in;
use crate::replicated::names::named;

pub(super) fn check(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Vec<Problem> {
    let (state, pool) = (facts.state, own.pool);
    let total = state.pgs.count_in(pool.id);
    let mut found = Vec::new();
    let problem = |severity, code, message, remedies| {
        Problem::new(facts, severity, code, format!("storage pool {}", pool.name), message, remedies)
    };
    let describe = |groups: &BTreeSet<PgId>, condition: &str, effect: fn(String) -> String| {
        let effect = match named(volumes_in(state, groups).map(|volume| &volume.name)) {
            none if none.is_empty() => "; no volume uses them".to_owned(),
            volumes => format!(": {}", effect(volumes)),
        };
        format!("{} of {total} placement groups {condition}{effect}", groups.len())
    };
    let later = if own.is_rebuilt_later { ". Copies that stay offline for a minute are rebuilt" } else { "" };
    if !own.unserved.groups.is_empty() {
        let effect = |volumes| format!("parts of the volumes {volumes} cannot be read or written");
        let mut message = describe(&own.unserved.groups, "are unavailable", effect);
        let mut remedies = best(&own.unserved.remedies);
        if own.unconfirmed > 0 {
            message += &format!(
                ". {} of them have a working copy whose journal was cut off in a write, and wait for an offline copy \
                 to confirm it",
                own.unconfirmed
            );
            remedies.push(Remedy::ResumePool { pool: pool.id });
        }
        let unserved = problem(Severity::Critical, "groups_not_served", message, remedies);
        found.push(unserved.note("If the copies cannot return, see \"Recover from data loss\" in the manual"));
    }
    if !own.read_only.groups.is_empty() {
        let condition = format!("have too few working copies for writes (min-in-sync {})", pool.min_isr);
        let message =
            describe(&own.read_only.groups, &condition, |names| format!("writes to the volumes {names} hang"));
        let mut remedies = best(&own.read_only.remedies);
        if let [only @ Remedy::Wait { .. }] = &mut remedies[..] {
            *only = super::slow::remedy_for_learners(facts, &own.read_only.groups).unwrap_or(*only);
        }
        found.push(problem(Severity::Critical, "writes_blocked", message + later, remedies));
    }
    if let Some(cause) = found.first_mut().filter(|_| !own.unopened.is_empty()) {
        let volumes = named(own.unopened.iter().filter_map(|id| state.volumes().get(id)).map(|volume| &volume.name));
        cause.alert.message += &format!(". Until these groups work, clients cannot open the volumes {volumes}");
    }
    if !own.degraded.groups.is_empty() {
        let effect = |volumes| format!("further failures can stop the volumes {volumes} or lose their data");
        let message = describe(&own.degraded.groups, &format!("have fewer than {} copies", own.demanded), effect);
        found.push(problem(Severity::Warning, "groups_degraded", message + later, best(&own.degraded.remedies)));
    }
    if state.growing.contains_key(&pool.id) {
        let whole = total - own.lacking.groups.len() - own.unserved.groups.len();
        let message =
            format!("Copies are being added: {whole} of {total} placement groups have {} copies", pool.copies);
        let mut remedies = &own.lacking.remedies | &own.unserved.remedies;
        remedies.insert(Remedy::Wait { until: Condition::Copied });
        found.push(problem(Severity::Warning, "copies_being_added", message, best(&remedies)));
    }
    if !own.without_space.is_empty() {
        let message = format!(
            "Copying has stopped to keep space for writes: {} of {total} placement groups need a copy, about {} in all",
            own.without_space.len(),
            size(own.bytes_in(own.without_space.iter().copied()))
        );
        found.push(problem(Severity::Warning, "copies_wait_for_space", message, vec![own.more_space()]));
    }
    if let Some(until_s) = pool.paused_until_s {
        let left = span(until_s.saturating_sub(facts.view.time_s).min(PAUSE_S));
        let message =
            format!("Rebuilding is paused and resumes in {left}. Until then only data with a single copy is copied");
        found.push(problem(
            Severity::Warning,
            "rebuild_paused",
            message,
            vec![Remedy::ResumeRebuild { pool: pool.id }],
        ));
    }
    found
}
