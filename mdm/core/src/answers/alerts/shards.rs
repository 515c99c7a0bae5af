//! Alerts about coded data that lacks shards or cannot be read, and about shards that wait for a person.

use std::collections::BTreeSet;

use mdm_api::command::Severity;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::remedy::Remedy;

use super::Problem;
use super::remedies::{argument, best};
use crate::answers::assessment::{Facts, PoolFacts};
use crate::replicated::affected::volumes_in;
use crate::replicated::names::named;

pub(super) fn check(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Vec<Problem> {
    let (state, rows) = (facts.state, &own.rows);
    let describe = |groups: &BTreeSet<PgId>, condition: &str, effect: fn(String) -> String| {
        let effect = match named(volumes_in(state, groups).map(|volume| &volume.name)) {
            none if none.is_empty() => "; no volume uses them".to_owned(),
            volumes => format!(": {}", effect(volumes)),
        };
        format!("{} of {} placement groups {condition}{effect}", groups.len(), state.pgs.count_in(own.pool.id))
    };
    let problem = |severity, code, message, remedies| {
        Problem::new(facts, severity, code, format!("storage pool {}", own.pool.name), message, remedies)
    };
    let mut found = Vec::new();
    if !rows.unreadable.groups.is_empty() {
        let effect = |volumes| format!("reads of coded data of the volumes {volumes} can hang");
        let message = describe(&rows.unreadable.groups, "reach too few of their shards", effect);
        found.push(problem(Severity::Critical, "stripes_unreadable", message, best(&rows.unreadable.remedies)));
    } else if !rows.lost.is_empty() {
        let stripes = rows.lost.values().fold(0_u64, |sum, own| sum.saturating_add(*own));
        let condition = format!("have lost too many shards of {stripes} stripes");
        let effect = |volumes| format!("reads of some blocks of the volumes {volumes} can fail");
        let message = describe(&rows.lost.keys().copied().collect(), &condition, effect);
        found.push(problem(Severity::Critical, "stripes_unreadable", message, vec![Remedy::RestoreBackup]));
    }
    if !rows.degraded.groups.is_empty() {
        let effect = |volumes| format!("further failures can stop the volumes {volumes} or lose their coded data");
        let message = describe(&rows.degraded.groups, "lack shards", effect);
        found.push(problem(Severity::Warning, "shards_missing", message, best(&rows.degraded.remedies)));
    }
    found
}

pub(super) fn held(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Problem> {
    let (device, groups) = (end_of_hold(facts, own)?, facts.state.pgs.shards().held_in(own.pool.id).count());
    let message = format!(
        "{groups} placement groups delete no shards, because copies that were given up or set aside may need them. Removed data \
         keeps its space, and devices with such shards cannot be removed"
    );
    let (object, remedies) = (format!("storage pool {}", own.pool.name), vec![Remedy::DropKeptCopies { device }]);
    let mut problem = Problem::new(facts, Severity::Warning, "shards_held", object, message, remedies);
    if facts.state.pgs.kept_count(device) == 0 {
        problem.alert.remedy = hold_remedy(facts, device);
    }
    Some(problem)
}

pub(crate) fn hold_remedy(facts: &Facts<'_>, device: DeviceId) -> String {
    let device = argument(facts.state, device);
    format!("once nothing is needed from those copies, end the hold: `scli device drop-kept-copies {device}`")
}

/// The device for which `drop-kept-copies` ends holds of the pool, and gives up the least. `None` if the pool has no hold.
pub(crate) fn end_of_hold(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<DeviceId> {
    let (state, held) = (facts.state, facts.state.pgs.shards().held_in(own.pool.id));
    held.clone().next()?;
    let mut kept = held.flat_map(|pg| &state.pgs[&pg].config.extra.kept);
    kept.find(|kept| kept.is_newer).map(|kept| kept.device).or_else(|| {
        let devices = || facts.survey.in_pool(own.pool.id);
        let has_nothing = devices().find(|row| row.kept == 0 && state.droppable_shards(row.id).next().is_none());
        has_nothing.or_else(|| devices().min_by_key(|row| row.kept)).map(|row| row.id)
    })
}
