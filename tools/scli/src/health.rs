//! The problems that `scli wait healthy` waits for.

use mdm_api::command::{Alert, SystemView};
use mdm_api::placement::CHUNK_BYTES;
use mdm_view::rows::{size, span};
use mdm_view::status::{Safety, status};
use serde::Serialize;

/// Alerts that say that copies or daemons are missing, or that work is in progress. No daemon should be restarted meanwhile.
const UNFINISHED: [&str; 8] = [
    "groups_not_served",
    "groups_degraded",
    "mdm_away",
    "sds_away",
    "sds_in_maintenance",
    "device_not_opened",
    "device_not_ready",
    "authority_changing",
];

/// What is waited for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// The data is safe, and any alerts are muted.
    Healthy,
    /// All copies, managers and data servers are there. Other alerts may last, and mutes do not count.
    Redundant,
}

/// A reason to wait.
#[derive(Serialize)]
pub struct Problem {
    pub message: String,
    pub remedy: Option<String>,
}

impl Problem {
    pub fn new(message: String) -> Self {
        Self { message, remedy: None }
    }
}

/// What is missing for the goal. The first one shows the progress best.
pub fn problems(view: &SystemView, goal: Goal) -> Vec<Problem> {
    let (safety, copies) = (status(view, &[]).safety, missing_copies(view));
    let counts = |alert: &&Alert| match goal {
        Goal::Healthy => safety != Safety::Safe || copies.is_some() || !view.is_muted(alert),
        Goal::Redundant => UNFINISHED.contains(&alert.code.as_str()),
    };
    let alerts = view.alerts.iter().filter(counts).map(|alert| {
        let muted = if view.is_muted(alert) { ", muted" } else { "" };
        let message = format!("{} ({}{muted}): {}", alert.object, alert.code, alert.message);
        Problem { message, remedy: Some(alert.remedy.clone()) }
    });
    let found: Vec<Problem> = copies.clone().map(Problem::new).into_iter().chain(alerts).collect();
    // Not every problem has an alert at once.
    match goal {
        Goal::Healthy if found.is_empty() && safety != Safety::Safe => {
            vec![Problem::new(format!("`scli status` says {}", safety.word()))]
        }
        Goal::Redundant if found.is_empty() => disconnected(view),
        _ => found,
    }
}

fn missing_copies(view: &SystemView) -> Option<String> {
    let pools = || view.storage_pools.iter();
    let groups = match pools().map(|pool| pool.degraded_pgs + pool.unavailable_pgs).sum() {
        0_u32 => return None,
        1 => "1 placement group lacks copies".to_owned(),
        groups => format!("{groups} placement groups lack copies"),
    };
    let bytes = pools().map(|pool| pool.rebuild_chunks_left * CHUNK_BYTES).sum();
    let left = if bytes > 0 { format!(", about {} to copy", size(bytes)) } else { String::new() };
    let time = pools().filter_map(|pool| pool.rebuild_remaining_s).max().map(|left| format!(", {} left", span(left)));
    Some(groups + &left + &time.unwrap_or_default())
}

fn disconnected(view: &SystemView) -> Vec<Problem> {
    let managers = view.cluster.members.iter().filter(|one| !one.connected).map(|one| ("MDM", &one.mdm.name));
    let servers = view.sds.iter().filter(|one| !one.connected).map(|one| ("SDS", &one.name));
    managers.chain(servers).map(|(kind, name)| Problem::new(format!("{kind} {name} is disconnected"))).collect()
}
