//! All that is wrong at present, in words: what, what it means for the data, and what to do. Nothing else decides whether the
//! system is healthy.
//!
//! A pure function of the state and of what the leader has observed. Always true: the order is stable, the most severe first;
//! what repeats is summed up, so that the list stays short however large the system is.

mod comparison;
mod delivery;
mod group_count;
mod groups;
mod parts;
#[cfg(test)]
mod tests;
mod upgrade;

use std::collections::BTreeMap;

use mdm_api::command::{Alert, ClusterView, Severity};
use mdm_api::epoch::Nanos;
use mdm_api::ids::MdmId;

use crate::events::Receiver;
use crate::observed::Observed;
use crate::state::{PgRecord, State};
use crate::survey::Survey;
use crate::view::Clients;

/// Alerts of one kind that are listed one by one; the others are summed up in one more.
const OF_A_KIND_MAX: usize = 5;
/// Objects that one text names.
const NAMED_MAX: usize = 4;

/// All that alerts follow from, besides the state.
pub struct LeaderView<'a> {
    /// Of servers.
    pub observed: &'a Observed,
    /// Of the members of its group.
    pub cluster: &'a ClusterView,
    pub clients: &'a Clients,
    /// Hosts that were refused because another one has their identity.
    pub seconds: &'a [SecondHost],
    /// Seconds between the members' clocks and the time that they agree on, as far as they have said.
    pub clocks_apart_s: &'a BTreeMap<MdmId, u64>,
    /// Receivers to which events cannot be delivered, and why.
    pub undelivered: &'a BTreeMap<Receiver, String>,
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
    found(state, view, &Survey::of(state, view.observed), &state.unsettled_pgs())
}

/// The same for a caller that has looked at devices and groups already.
pub(crate) fn found(state: &State, view: &LeaderView<'_>, survey: &Survey<'_>, unsettled: &[&PgRecord]) -> Vec<Alert> {
    let mut all = groups::check(state, view, survey, unsettled);
    all.extend(comparison::check(state));
    all.extend(parts::check(state, view, survey));
    all.extend(delivery::check(state, view));
    all.extend(upgrade::check(state, view));
    all.extend(group_count::check(state, survey));
    all.sort_by_key(|alert| alert.severity != Severity::Critical);
    all
}

/// The list of [`all`] as [`alerts`] gives it.
pub fn sum_up(all: Vec<Alert>) -> Vec<Alert> {
    let kind = |alert: &Alert| (alert.severity, alert.code.clone());
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for alert in &all {
        *counts.entry(kind(alert)).or_insert(0) += 1;
    }
    let mut seen: BTreeMap<_, usize> = BTreeMap::new();
    let mut listed = Vec::new();
    for alert in all {
        let (total, seen) = (counts[&kind(&alert)], seen.entry(kind(&alert)).or_insert(0));
        *seen += 1;
        // One more is listed rather than summed up alone.
        if total <= OF_A_KIND_MAX + 1 || *seen <= OF_A_KIND_MAX {
            listed.push(alert);
        } else if *seen == OF_A_KIND_MAX + 1 {
            let object = format!("{} more", total - OF_A_KIND_MAX);
            let message = "Same alert for more objects".to_owned();
            listed.push(Alert { object, message, remedy: "resolve the listed alerts first".to_owned(), ..alert });
        }
    }
    listed
}

fn alert(severity: Severity, code: &str, object: String, message: String, remedy: impl Into<String>) -> Alert {
    Alert { severity, code: code.to_owned(), object, message, remedy: remedy.into() }
}

/// `a, b and 3 more`.
pub(crate) fn named(names: impl IntoIterator<Item = impl Into<String>>) -> String {
    let mut names = names.into_iter();
    let shown = names.by_ref().take(NAMED_MAX).map(Into::into).collect::<Vec<String>>().join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
