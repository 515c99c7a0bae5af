//! Alerts about disks that still work, but report that they are failing, worn or hot.

use std::collections::BTreeSet;

use mdm_api::command::Severity;
use mdm_api::health::DiskHealth;
use mdm_api::ids::DeviceId;

use super::remedies::device_title;
use super::slow::replacement;
use super::{Problem, alert, named};
use crate::assessment::Facts;
use crate::survey::Row;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Problem> {
    // Other alerts cover the devices that do not work at all.
    let working = facts.survey.all().iter().filter(|row| row.is_fit && !facts.causes.broken_devices.contains(&row.id));
    let known = working.filter_map(|row| Some((row, row.health()?)));
    let mut all = Vec::new();
    for (row, health) in known {
        all.extend(worn_or_failing(facts, row, health));
        all.extend(health.is_hot.then(|| hot(facts, row, health)));
    }
    all.sort_by_key(|problem| problem.alert.code != "device_failing");
    all
}

fn worn_or_failing(facts: &Facts<'_>, row: &Row<'_>, health: &DiskHealth) -> Option<Problem> {
    let (code, message) = match (health.failure(), health.wear_percent) {
        (Some(failure), _) => ("device_failing", format!("{failure}. It is still in use")),
        (None, Some(percent)) if health.is_worn() => {
            ("device_worn", format!("It has used {percent} % of its rated writes{}", worn_partners(facts, row.id)))
        }
        (None, _) => return None,
    };
    let object = device_title(facts.state, row.id);
    Some(Problem::new(facts.state, Severity::Warning, code, object, message, replacement(facts, row)))
}

/// Mirrored disks get the same writes, so they wear out together.
fn worn_partners(facts: &Facts<'_>, device: DeviceId) -> String {
    let is_worn = |other| facts.survey.row(other).and_then(Row::health).is_some_and(DiskHealth::is_worn);
    let members = facts.state.pgs.naming(device).flat_map(|record| record.members());
    let partners: BTreeSet<DeviceId> = members.filter(|other| *other != device && is_worn(*other)).collect();
    if partners.is_empty() {
        return String::new();
    }
    let names = named(partners.into_iter().map(|other| device_title(facts.state, other)));
    format!(". Other copies of its data are on worn disks too: {names}")
}

fn hot(facts: &Facts<'_>, row: &Row<'_>, health: &DiskHealth) -> Problem {
    let temperature = health.temperature_c.map(|celsius| format!(" ({celsius} °C)")).unwrap_or_default();
    let message = format!("It is too hot{temperature}, which slows it and shortens its life");
    let remedy = "check the fans and the air flow of its server";
    alert(Severity::Warning, "device_hot", device_title(facts.state, row.id), message, remedy).into()
}
