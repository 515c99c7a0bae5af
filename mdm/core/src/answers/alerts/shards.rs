//! Alerts about coded data that lacks shards or cannot be read, about coding that is behind, and about shards that wait for a person.

use std::collections::BTreeSet;

use mdm_api::assessment::CodingPause;
use mdm_api::command::Severity;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::remedy::Remedy;

use super::remedies::{argument, best, pool_argument};
use super::space::{more_table, table_percent};
use super::{Problem, alert};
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
        format!("{} of {} placement groups {condition}{effect}", groups.len(), state.pgs.striped_count(own.pool.id))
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
        let condition =
            format!("have lost too many shards of {stripes} {}", if stripes == 1 { "stripe" } else { "stripes" });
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

pub(super) fn behind(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Problem> {
    let (coding, pool, view) = (own.coding?, own.pool, facts.view);
    facts.survey.in_pool(pool.id).filter(|row| row.is_fit).find(|row| {
        view.observed.heartbeat_record(row.device.sds).is_some_and(|last| last.due_layers.is_behind(row.id, view.now))
    })?;
    let (work, effect) = match pool.scheme() {
        Some(_) => ("encoded", "the pool saves less space than it could"),
        None => ("mirrored again", "their data stays coded"),
    };
    let reason = coding.pause.map(|pause| format!(", because {}", pause.words())).unwrap_or_default();
    let message = format!("{} chunk layers wait to be {work}{reason}: {effect}", coding.layers_due);
    let (code, object) = ("coding_behind", format!("storage pool {}", pool.name));
    let remedies = match coding.pause {
        // Other alerts tell of what is missing, and moves end automatically.
        Some(CodingPause::Copies | CodingPause::Shards) => return None,
        Some(CodingPause::RebuildPaused) => Vec::from_iter(own.pause()),
        Some(CodingPause::ChunkTable) => own.relief(facts, more_table(own, table_percent(facts, pool.id))),
        Some(CodingPause::Space) => own.relief(facts, own.more_space()),
        _ => {
            let remedy = format!(
                "compare the copies with `scli storage-pool verify {}`, and check the logs of the data servers",
                pool_argument(facts.state, pool.id)
            );
            return Some(alert(Severity::Warning, code, object, message, remedy).into());
        }
    };
    Some(Problem::new(facts, Severity::Warning, code, object, message, remedies))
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
