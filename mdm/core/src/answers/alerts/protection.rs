//! Alerts about volumes that should have backups or snapshots, and get none.

use std::collections::BTreeMap;

use mdm_api::command::{Alert, Severity};
use mdm_api::model::Volume;
use mdm_api::policy::Policy;
use mdm_api::text::span;

use super::{LeaderView, alert};
use crate::answers::protection::{Missing, age_limit_s, lost_backups, overdue, without_policy};
use crate::replicated::names::named;
use crate::replicated::state::State;

pub(super) fn check(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let mut missing: BTreeMap<Missing<'_>, Vec<&String>> = BTreeMap::new();
    for (volume, policy) in without_policy(state) {
        missing.entry(policy).or_default().push(&volume.name);
    }
    let missing = missing.into_iter().map(|(policy, volumes)| policy_missing(policy, &named(volumes)));
    let lost = lost_backups(state).into_iter().map(|(store, volumes)| backup_lost(store, &volumes));
    let overdue = state.backup_policies().filter_map(|policy| backup_overdue(state, policy, view.time_s));
    overdue.chain(lost).chain(missing).collect()
}

fn backup_lost(store: &str, volumes: &[&Volume]) -> Alert {
    let names = named(volumes.iter().map(|volume| &volume.name));
    let message = format!("The newest backups of the volumes {names} in this store are damaged or were removed");
    let remedy = "back these volumes up again, with `scli policy run` or `scli backup add`";
    alert(Severity::Warning, "backup_lost", format!("backup store {store}"), message, remedy)
}

fn backup_overdue(state: &State, policy: &Policy, now_s: u64) -> Option<Alert> {
    let volumes = named(overdue(state, policy, now_s).map(|volume| &volume.name));
    if volumes.is_empty() {
        return None;
    }
    let name = &policy.name;
    let kind = if policy.settings.verifies { "verified backup" } else { "backup" };
    let message = format!("The volumes {volumes} have no {kind} from the last {}", span(age_limit_s(policy)));
    let resume = if policy.is_paused { format!("`scli policy resume {name}` and ") } else { String::new() };
    let remedy = format!("run {resume}`scli policy run {name}`. If this alert stays, see `scli job list`");
    Some(alert(Severity::Warning, "backup_overdue", format!("policy {name}"), message, remedy))
}

fn policy_missing(policy: Missing<'_>, volumes: &str) -> Alert {
    let (object, message, remedy) = match policy {
        Missing::Named(name) => (
            format!("policy {name}"),
            format!("The volumes {volumes} name this policy in their options, but it does not exist in this system"),
            "add it with `scli policy add`, or change their label docker.policy or csi.policy with `scli volume label`",
        ),
        Missing::Inherited(name) => (
            format!("restored volumes of policy {name}"),
            format!(
                "The volumes {volumes} had this policy when they were backed up or cloned, but it does not exist in this system"
            ),
            "add it with `scli policy add`, or remove their label backup.policies with `scli volume label`",
        ),
        Missing::NotAttached(name) => (
            format!("restored volumes of policy {name}"),
            format!(
                "The volumes {volumes} lack this policy. The volumes that they were restored or cloned from had it, and are gone"
            ),
            "give them the names of their originals, or run `scli policy attach`. If they need no policy, remove their \
             label backup.policies with `scli volume label`",
        ),
        Missing::Backups => (
            "replicated volumes".to_owned(),
            format!("The volumes {volumes} had a backup policy at their former source, and have none in this system"),
            "give them one with `scli policy add --store`, or `scli policy attach`",
        ),
    };
    alert(Severity::Warning, "policy_missing", object, message, remedy)
}
