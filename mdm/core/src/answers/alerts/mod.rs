//! The facts of the assessment in words: what is wrong, what it means for the data, and what to do.
//!
//! Always true: the order is stable, the most severe first; what repeats is summed up, so that the list stays short however large the
//! system is. An operator who follows the first remedy of the first alert, again and again, heals the system (S7).

mod backup_stores;
mod clients;
mod comparison;
mod daemons;
mod delivery;
mod devices;
mod divergence;
mod file_systems;
mod group_count;
mod groups;
mod health;
mod hosts;
mod jobs;
mod journals;
mod layout;
mod load;
mod local;
mod nvme;
mod paths;
mod protection;
mod recovery;
pub(crate) mod remedies;
mod removals;
mod replica_names;
mod replication;
pub(crate) mod shards;
mod shares;
mod slow;
mod space;
#[cfg(test)]
mod tests;
mod upgrade;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{Alert, ClusterView, Severity};
use mdm_api::epoch::Nanos;
use mdm_api::ids::MdmId;
use mdm_api::model::DeviceState;
use mdm_api::remedy::{Condition, Remedy};

use crate::answers::assessment::{Facts, assess};
use crate::answers::view::Clients;
use crate::observed::Observed;
use crate::replicated::events::{Failure, Receiver};
use crate::replicated::state::State;

/// Alerts of one kind that are listed one by one; the others are summed up in one more.
const OF_A_KIND_MAX: usize = 5;

/// All that alerts follow from, besides the state.
pub struct LeaderView<'a> {
    /// Of servers.
    pub observed: &'a Observed,
    /// Of the members of its group.
    pub cluster: &'a ClusterView,
    /// Members that count as disconnected because their disks hang.
    pub stalled_managers: &'a BTreeSet<MdmId>,
    pub clients: &'a Clients,
    /// Hosts that were refused because another one has their identity.
    pub seconds: &'a [SecondHost],
    /// Seconds between the members' clocks and the time that they agree on, as far as they have said.
    pub clocks_apart_s: &'a BTreeMap<MdmId, u64>,
    /// Receivers to which events cannot be delivered, and why.
    pub undelivered: &'a BTreeMap<(Receiver, Failure), String>,
    /// The time.
    pub now: Nanos,
    /// The same as the members agree on it: seconds since 1970. 0: not known.
    pub time_s: u64,
}

/// A host with the identity of another one that lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecondHost {
    /// The identity that both hosts claim, such as `client web1`.
    pub who: String,
    /// Where the one is that has the identity.
    pub first: String,
    /// Where the one is that was refused.
    pub second: String,
}

/// An alert with its remedies.
#[derive(Clone)]
pub(crate) struct Problem {
    pub(crate) alert: Alert,
    pub(crate) remedies: Vec<Remedy>,
    /// False if the removal of snapshots is known to free too little.
    snapshots_help: bool,
}

impl Problem {
    fn new(
        facts: &Facts<'_>,
        severity: Severity,
        code: &str,
        object: String,
        message: String,
        remedies: Vec<Remedy>,
    ) -> Self {
        let mut remedies = facts.for_zones(remedies);
        // Only the operator can tell a dead disk from a loose cable.
        if let [Remedy::RepairDisk { device } | Remedy::ReplaceDisk { device }] = remedies[..]
            && facts.state.devices().get(&device).is_some_and(|device| device.state == DeviceState::Failed)
        {
            remedies.push(Remedy::ClearError { device });
        }
        Self {
            alert: alert(severity, code, object, message, remedies::text(facts.state, facts.view.observed, &remedies)),
            remedies,
            snapshots_help: true,
        }
    }

    /// Adds a sentence to the text of the remedy.
    fn note(mut self, sentence: &str) -> Self {
        self.alert.remedy = format!("{}. {sentence}", self.alert.remedy);
        self
    }
}

impl From<Alert> for Problem {
    fn from(alert: Alert) -> Self {
        Self { alert, remedies: vec![Remedy::Manual], snapshots_help: true }
    }
}

/// Alerts of each severity and code, uncounted kinds left out.
pub type Counts = BTreeMap<(Severity, String), u64>;

/// What is wrong, summed up.
pub fn alerts(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    sum_up(all(state, view))
}

/// How many things are wrong, by severity and code.
pub fn counts(all: &[Alert]) -> Counts {
    let mut counts = Counts::new();
    for alert in all {
        *counts.entry((alert.severity, alert.code.clone())).or_insert(0) += 1;
    }
    counts
}

/// Everything, the most severe first, then in the order of the checks.
pub fn all(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    assess(state, view).all_alerts
}

/// Within one severity, outages come before the alerts that may last for weeks.
pub(crate) fn problems(facts: &Facts<'_>) -> Vec<Problem> {
    let (state, view) = (facts.state, facts.view);
    let of_groups = facts.pools.iter().flat_map(|pool| groups::check(facts, pool));
    let (mut all, lasting): (Vec<_>, Vec<_>) =
        of_groups.partition(|problem| problem.alert.severity == Severity::Critical);
    // A zone explains the missing copies better than the pool does.
    all.extend(zones::outages(facts));
    all.extend(lasting);
    all.extend(facts.pools.iter().flat_map(|own| shards::check(facts, own)));
    all.extend(facts.pools.iter().filter_map(|own| journals::check(facts, own.pool)).map(Problem::from));
    all.extend(clients::hanging(facts));
    all.extend(nvme::outages(facts));
    let space = facts.pools.iter().flat_map(|own| {
        space::check(facts, own).into_iter().map(|problem| recovery::mention_kept_copies(facts, own.pool.id, problem))
    });
    let (urgent, later): (Vec<_>, Vec<_>) = space.partition(|problem| problem.alert.severity == Severity::Critical);
    all.extend(urgent);
    all.extend(facts.pools.iter().filter_map(|pool| comparison::check(state, pool)).map(Problem::from));
    all.extend(daemons::outages(facts));
    all.extend(devices::check(facts));
    all.extend(shares::check(facts));
    all.extend(clients::unusable(facts));
    all.extend(nvme::warnings(facts));
    all.extend(slow::check(facts));
    all.extend(health::check(facts));
    all.extend(later);
    all.extend(facts.pools.iter().filter_map(|own| zones::crowded(facts, own)));
    all.extend(recovery::check(facts));
    all.extend(facts.pools.iter().filter_map(|own| shards::held(facts, own)));
    all.extend(facts.pools.iter().filter_map(|own| shards::behind(facts, own)));
    let mut manual = paths::check(state, view);
    manual.extend(file_systems::check(facts));
    manual.extend(shares::failed_standbys(facts));
    manual.extend(shares::lost_locks(facts));
    manual.extend(shares::limited_owners(facts));
    manual.extend(daemons::upkeep(state, view));
    manual.extend(load::check(state, view));
    manual.extend(replication::check(state, view));
    manual.extend(replica_names::check(state));
    manual.extend(jobs::check(state, view));
    manual.extend(protection::check(state, view));
    manual.extend(backup_stores::check(state, view));
    manual.extend(delivery::check(state, view));
    manual.extend(divergence::check(state, view));
    manual.extend(hosts::check(state, view));
    manual.extend(upgrade::check(state, view));
    manual.extend(layout::check(facts));
    manual.extend(facts.pools.iter().filter_map(|own| zones::critical(facts, own)));
    manual.extend(facts.pools.iter().flat_map(|own| local::check(facts, own)));
    manual.extend(group_count::check(state, facts.survey));
    all.extend(manual.into_iter().map(Problem::from));
    let all = all.into_iter().map(|problem| space::choose_what_to_free(facts, problem));
    let mut all: Vec<Problem> =
        all.map(|problem| space::mention_small_servers(facts, space::mention_growth(facts, problem))).collect();
    // In a slow pool copies drop out again and again, so waiting for them heals nothing.
    // Nor does it while they wait for shards.
    let lacks_shards = facts.pools.iter().any(|own| !own.rows.unreadable.groups.is_empty());
    let is_held_up =
        |problem: &Problem| lacks_shards && problem.remedies == [Remedy::Wait { until: Condition::Copied }];
    all.sort_by_key(|problem| {
        (problem.alert.severity != Severity::Critical, problem.alert.code != "pool_slow", is_held_up(problem))
    });
    all
}

/// The list of [`all`] as [`alerts`] gives it.
pub fn sum_up(all: Vec<Alert>) -> Vec<Alert> {
    let problems: Vec<Problem> = all.into_iter().map(Problem::from).collect();
    listed(&problems).into_iter().map(|problem| problem.alert).collect()
}

/// The problems, with those that repeat summed up.
pub(crate) fn listed(all: &[Problem]) -> Vec<Problem> {
    let mut counts: BTreeMap<_, (usize, usize)> = BTreeMap::new();
    for Problem { alert, .. } in all {
        counts.entry((alert.severity, &alert.code)).or_default().0 += 1;
    }
    let mut listed = Vec::new();
    for problem in all {
        let Alert { severity, code, .. } = &problem.alert;
        let (total, seen) = counts.entry((*severity, code)).or_default();
        *seen += 1;
        // One more is listed rather than summed up alone.
        if *total <= OF_A_KIND_MAX + 1 || *seen <= OF_A_KIND_MAX {
            listed.push(problem.clone());
        } else if *seen == OF_A_KIND_MAX + 1 {
            let (object, message) =
                (format!("{} more", *total - OF_A_KIND_MAX), "Same alert for more objects".to_owned());
            listed.push(alert(*severity, code, object, message, "resolve the listed alerts first").into());
        }
    }
    listed
}

fn alert(severity: Severity, code: &str, object: String, message: String, remedy: impl Into<String>) -> Alert {
    Alert { severity, code: code.to_owned(), object, message, remedy: remedy.into() }
}
