//! Events: what was wrong with the system, from when until when.

use serde::{Deserialize, Serialize};

use crate::command::Alert;

/// An alert has begun, or is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its number. Events and lines of the audit are counted together, in the order in which they were written down.
    #[serde(rename = "n")]
    pub number: u64,
    /// When: seconds since 1970.
    #[serde(rename = "t")]
    pub at_s: u64,
    /// It is over.
    #[serde(rename = "o", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_over: bool,
    /// What it is about. The remedy is empty where it is over.
    #[serde(rename = "a")]
    pub alert: Alert,
}

impl Event {
    /// What has happened to the alert, in a word.
    pub fn state(&self) -> &'static str {
        if self.is_over { "over" } else { "begun" }
    }
}

/// Which events are wanted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventFilter {
    /// Those with a greater number than this.
    #[serde(default)]
    pub after: u64,
    /// Of so many seconds until now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within_s: Option<u64>,
}

impl EventFilter {
    /// True if the event is wanted at that time.
    pub fn wants(&self, event: &Event, now_s: u64) -> bool {
        event.number > self.after && self.within_s.is_none_or(|within_s| event.at_s >= now_s.saturating_sub(within_s))
    }
}

/// The results of a test message to every receiver of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestReport {
    /// Name of the metadata manager that sent it.
    pub mdm: String,
    /// One for each receiver in the configuration of that manager.
    pub results: Vec<TestResult>,
}

/// The result of a test message to one receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestResult {
    /// Its key in the configuration: `syslog`, `webhook` or `mail`.
    pub receiver: String,
    /// Its host. The rest of an address can be a secret.
    pub host: String,
    /// Why the test failed, if it did.
    pub error: Option<String>,
}
