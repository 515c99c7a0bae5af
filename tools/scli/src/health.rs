//! The problems that `scli wait healthy` waits for.

use mdm_api::command::{Alert, SystemView};
use mdm_view::status::{Safety, status};
use mdm_view::unfinished::{disconnected, is_unfinished, missing_copies};
use serde::Serialize;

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
        Goal::Redundant => is_unfinished(alert),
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
        Goal::Redundant if found.is_empty() => disconnected(view).map(Problem::new).collect(),
        _ => found,
    }
}
