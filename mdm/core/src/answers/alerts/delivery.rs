//! Alerts for events and audit lines that cannot be delivered to a log server or a web service.

use std::collections::BTreeMap;

use mdm_api::command::{Alert, Severity};

use super::{LeaderView, alert};
use crate::replicated::events::{Entry, Failure, Receiver};
use crate::replicated::state::State;

/// A receiver may restart.
const DELIVERY_S: u64 = 300;

pub(super) fn check(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let is_late = |to: Receiver| {
        let oldest = state.sent_to(to).and_then(|sent| state.entries_for(to, sent, 1).first().map(Entry::at_s));
        oldest.is_some_and(|at_s| view.time_s.saturating_sub(at_s) >= DELIVERY_S)
    };
    let due = view.undelivered.iter().filter(|((to, failure), _)| *failure == Failure::Rejected || is_late(*to));
    let latest = BTreeMap::from_iter(due.map(|((to, failure), reason)| (to, (failure, reason))));
    latest
        .into_iter()
        .map(|(to, (failure, reason))| {
            let object = match to {
                Receiver::Syslog => "log server",
                Receiver::Webhook => "web service",
                Receiver::Mail => "mail server",
            };
            let (finding, first_step) = match failure {
                Failure::Rejected => ("An event was not delivered, and is not sent again", "see its log"),
                Failure::Delayed => ("Events could not be delivered for more than 5 minutes", "start it"),
            };
            let outlook = if *failure == Failure::Delayed { ". Delivery is retried until it succeeds" } else { "" };
            let message = format!("{finding}: {reason}{outlook}");
            let second_step = "correct the section [events] in mdm.toml of all metadata managers and restart them";
            let remedy = format!("{first_step}, or {second_step}");
            alert(Severity::Warning, "events_not_delivered", object.to_owned(), message, remedy)
        })
        .collect()
}
