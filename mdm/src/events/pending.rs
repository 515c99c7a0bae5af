//! What a receiver still has to get, and which of it the filter of a webhook passes.

use std::collections::BTreeMap;

use mdm_api::command::{Alert, Severity};
use mdm_api::event::{Event, EventFilter};
use mdm_core::events::{AlertKey, Entry, Receiver, key};
use mdm_node::Node;

use super::{EntryKind, EventsConfig, Format, MinSeverity};

#[derive(Default)]
pub(crate) struct Pending {
    pub(super) system: String,
    pub(super) entries: Vec<Entry>,
    /// By the number of an event, the severity that its alert had until then.
    pub(super) before: BTreeMap<u64, Severity>,
    /// The alerts that are neither over nor muted, if they were asked for and no other member leads.
    pub(super) open: Vec<Alert>,
    /// True if this member knows of no leader.
    pub(super) is_leaderless: bool,
}

impl Pending {
    pub(crate) fn of(node: &Node, to: Receiver, got: u64, wants_open: bool) -> Self {
        let state = node.state();
        let system = state.system().map(|record| record.system.name.clone()).unwrap_or_default();
        let is_leaderless = node.leader_address().is_none();
        let mut pending = Self { system, entries: node.entries_for(to, got), is_leaderless, ..Self::default() };
        let open = if wants_open && (is_leaderless || node.newest_entry() > 0) {
            state.unmuted_alerts()
        } else {
            BTreeMap::new()
        };
        if !open.is_empty() || pending.entries.iter().any(|entry| matches!(entry, Entry::Event(_))) {
            pending.read_history(state.events(&EventFilter::default(), 0), open);
        }
        pending
    }

    fn read_history(&mut self, events: Vec<Event>, open: BTreeMap<AlertKey, Severity>) {
        let mut begun: BTreeMap<AlertKey, Alert> = BTreeMap::new();
        for Event { number, is_over, alert, .. } in events {
            let before = if is_over { begun.remove(&key(&alert)) } else { begun.insert(key(&alert), alert) };
            self.before.extend(before.map(|alert| (number, alert.severity)));
        }
        for (key, severity) in open {
            let known = begun.remove(&key);
            let remedy = "see `scli alert list`".to_owned();
            let (code, object) = key;
            self.open.push(known.unwrap_or(Alert { severity, code, object, message: "Still open".to_owned(), remedy }));
        }
    }

    /// Whoever has heard of a critical alert also hears when it becomes a warning.
    pub(super) fn wanted(&self, config: &EventsConfig) -> impl Iterator<Item = &Entry> {
        let has_kind = |kind| config.webhook_kinds.as_ref().is_none_or(|kinds| kinds.contains(&kind));
        self.entries.iter().filter(move |entry| match entry {
            Entry::Audit(_) => has_kind(EntryKind::Change) && config.webhook_format != Some(Format::Alertmanager),
            Entry::Event(event) => {
                has_kind(EntryKind::Alert)
                    && (is_severe_enough(config, event.alert.severity)
                        || self.before.get(&event.number) == Some(&Severity::Critical))
            }
        })
    }
}

pub(super) fn is_severe_enough(config: &EventsConfig, severity: Severity) -> bool {
    config.webhook_severity != Some(MinSeverity::Critical) || severity == Severity::Critical
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_for_critical_alerts_also_passes_their_way_out() {
        use Severity::{Critical, Warning};
        let events =
            Vec::from_iter([Warning, Critical, Warning, Warning].into_iter().zip(1..).map(|(severity, number)| {
                let [code, object, message, remedy] = Default::default();
                Event {
                    number,
                    at_s: 0,
                    is_over: number == 4,
                    alert: Alert { severity, code, object, message, remedy },
                }
            }));
        let mut pending = Pending { entries: events.iter().cloned().map(Entry::Event).collect(), ..Pending::default() };
        pending.read_history(events, BTreeMap::new());
        let passed = |text| Vec::from_iter(pending.wanted(&toml::from_str(text).unwrap()).map(Entry::number));
        assert_eq!(passed(""), [1, 2, 3, 4]);
        assert_eq!(passed("webhook_severity = 'critical'"), [2, 3]);
        assert!(passed("webhook_kinds = ['change']").is_empty());
    }
}
