//! Events: what was wrong, from when until when, kept in the replicated state, the oldest forgotten first.
//!
//! The leader sees what is wrong ([`crate::alerts`]) and writes down what has begun or ended since. Events and lines of the
//! audit are counted together, so that a log server gets both in order, and each once, whoever leads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mdm_api::audit::AuditLine;
use mdm_api::command::{Alert, CommandAnswer, CommandResult, Severity};
use mdm_api::event::{Event, EventFilter};
use serde::{Deserialize, Serialize};

use crate::replicated::limits::EVENTS_MAX;
use crate::replicated::mutes::Mutes;
use crate::replicated::state::State;

/// What an alert is known by: its code and its object.
pub type AlertKey = (String, String);

/// How the delivery of events has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Failure {
    /// One was given up.
    Rejected,
    /// They are sent again.
    Delayed,
}

/// Who gets events and lines of the audit from the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Receiver {
    /// A log server.
    Syslog,
    /// A web service.
    Webhook,
    /// A mail server. It gets only events.
    Mail,
}

/// One of two kinds that are counted together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Something has begun or ended.
    Event(Event),
    /// Somebody asked for a change.
    Audit(AuditLine),
}

impl Entry {
    pub fn number(&self) -> u64 {
        match self {
            Self::Event(event) => event.number,
            Self::Audit(line) => line.number,
        }
    }

    /// When it was written down: seconds since 1970.
    pub fn at_s(&self) -> u64 {
        match self {
            Self::Event(event) => event.at_s,
            Self::Audit(line) => line.at_s,
        }
    }
}

/// The events, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Events {
    /// The last number that was given.
    pub(crate) last: u64,
    pub(crate) kept: VecDeque<Event>,
    /// What has begun and is not over.
    pub(crate) open: BTreeMap<AlertKey, Severity>,
    /// Up to which number each has got all.
    pub(crate) sent: BTreeMap<Receiver, u64>,
    #[serde(default, skip_serializing_if = "Mutes::is_unset")]
    pub(crate) mutes: Mutes,
}

impl Events {
    pub(crate) fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub(crate) fn push(&mut self, at_s: u64, is_over: bool, alert: Alert) {
        let number = self.next_number();
        if self.mutes.covers(&alert.code, &alert.object) {
            self.mutes.silent_events.insert(number);
        }
        self.kept.push_back(Event { number, at_s, is_over, alert });
        while self.kept.len() > EVENTS_MAX
            && let Some(oldest) = self.kept.pop_front()
        {
            self.mutes.silent_events.remove(&oldest.number);
        }
    }
}

/// What it is known by.
pub fn key(alert: &Alert) -> AlertKey {
    (alert.code.clone(), alert.object.clone())
}

/// How many of these are older than so many seconds. They stand in order, and clocks may have been wrong at times: whatever follows a
/// recent one is recent, too, and one of a time to come is as old as the next.
pub(crate) fn older(written_s: impl Iterator<Item = u64>, now_s: u64, within_s: Option<u64>) -> usize {
    let Some(within_s) = within_s else { return 0 };
    let mut older = 0;
    for (at, written_s) in written_s.enumerate() {
        match now_s.checked_sub(written_s) {
            Some(age_s) if age_s <= within_s => break,
            Some(_) => older = at + 1,
            None => {}
        }
    }
    older
}

impl State {
    /// What has begun and what is over, if this is all that is wrong now. An alert whose mute has ended counts again.
    pub fn alert_changes(&self, current: &[Alert]) -> (Vec<Alert>, Vec<AlertKey>) {
        let Events { open, mutes, .. } = &self.events;
        let is_news = |alert: &&Alert| {
            let key = key(alert);
            open.get(&key) != Some(&alert.severity) || mutes.ended.contains_key(&key) || mutes.is_worse(alert)
        };
        let begun = current.iter().filter(is_news).cloned().collect();
        let now: BTreeMap<AlertKey, ()> = current.iter().map(|alert| (key(alert), ())).collect();
        let known = open.keys().chain(mutes.ended.keys().filter(|key| !open.contains_key(*key)));
        (begun, known.filter(|known| !now.contains_key(*known)).cloned().collect())
    }

    /// Since when an alert has been there, in seconds since 1970. Not known of one that is a few seconds old, or older than all events
    /// that are kept.
    pub(crate) fn alert_since_s(&self, alert: &Alert) -> Option<u64> {
        let own = self.events.kept.iter().rev().filter(|event| key(&event.alert) == key(alert));
        own.take_while(|event| !event.is_over).last().map(|event| event.at_s)
    }

    pub(crate) fn note_alerts(&mut self, begun: &[Alert], over: &[AlertKey], at_s: u64) -> CommandResult {
        let events = &mut self.events;
        events.mutes.update(begun, at_s);
        for alert in begun {
            let was_muted = events.mutes.ended.remove(&key(alert)).is_some();
            if events.open.insert(key(alert), alert.severity) != Some(alert.severity) || was_muted {
                events.push(at_s, false, alert.clone());
            }
        }
        for key in over {
            let muted = events.mutes.ended.remove(key);
            if let Some(severity) = events.open.remove(key).or(muted) {
                let (code, object) = key.clone();
                let message = if muted.is_some() { "Resolved; its mute has ended" } else { "Resolved" };
                let (message, remedy) = (message.to_owned(), String::new());
                events.push(at_s, true, Alert { severity, code, object, message, remedy });
            }
        }
        Ok(CommandAnswer::Done)
    }

    pub(crate) fn entries_sent(&mut self, to: Receiver, through: u64) -> CommandResult {
        let sent = self.events.sent.entry(to).or_default();
        *sent = through.max(*sent);
        Ok(CommandAnswer::Done)
    }

    /// What was wrong, from when until when; the newest few, the oldest first.
    pub fn events(&self, filter: &EventFilter, now_s: u64) -> Vec<Event> {
        let (kept, wanted) = (&self.events.kept, EventFilter { within_s: None, ..*filter });
        let older = older(kept.iter().map(|event| event.at_s), now_s, filter.within_s);
        kept.iter().skip(older).filter(|event| wanted.wants(event, now_s)).cloned().collect()
    }

    /// The alerts that have begun, according to the events, and are neither over nor muted.
    pub fn unmuted_alerts(&self) -> BTreeMap<AlertKey, Severity> {
        let mut open = self.events.open.clone();
        open.retain(|(code, object), _| !self.events.mutes.covers(code, object));
        open
    }

    /// The events with greater numbers than this, except those of muted alerts.
    pub fn unmuted_events(&self, after: u64) -> Vec<Event> {
        let Events { kept, mutes, .. } = &self.events;
        kept.iter()
            .filter(|event| event.number > after && !mutes.silent_events.contains(&event.number))
            .cloned()
            .collect()
    }

    /// The number of the newest event or line of the audit.
    pub fn last_entry(&self) -> u64 {
        self.events.last
    }

    /// Up to which number a receiver has got all; `None`: nothing was ever sent to it.
    pub fn sent_to(&self, to: Receiver) -> Option<u64> {
        self.events.sent.get(&to).copied()
    }

    /// Events and lines of the audit with greater numbers than this, in order.
    pub fn entries_after(&self, after: u64, most: usize) -> Vec<Entry> {
        self.entries_without(&BTreeSet::new(), after, most)
    }

    /// The same for a receiver. Only the log server gets the events of muted alerts.
    pub fn entries_for(&self, to: Receiver, after: u64, most: usize) -> Vec<Entry> {
        if to == Receiver::Syslog {
            self.entries_after(after, most)
        } else {
            self.entries_without(&self.events.mutes.silent_events, after, most)
        }
    }

    fn entries_without(&self, left_out: &BTreeSet<u64>, after: u64, most: usize) -> Vec<Entry> {
        let events = self
            .events
            .kept
            .iter()
            .filter(|event| event.number > after && !left_out.contains(&event.number))
            .take(most);
        let lines = self.audit.iter().filter(|line| line.number > after).take(most);
        let mut entries: Vec<Entry> =
            events.cloned().map(Entry::Event).chain(lines.cloned().map(Entry::Audit)).collect();
        entries.sort_by_key(Entry::number);
        entries.truncate(most);
        entries
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::audit::By;
    use mdm_api::command::AdminCommand;

    use super::*;
    use crate::replicated::command::{Command, LeaderCommand};
    use crate::testing::World;

    fn away(server: &str, severity: Severity) -> Alert {
        let (message, remedy) = ("it is not heard from".to_owned(), "start it".to_owned());
        Alert { severity, code: "sds_away".to_owned(), object: format!("SDS {server}"), message, remedy }
    }

    /// As the leader does it, given all that is wrong.
    fn look(world: &mut World, current: &[Alert]) {
        let (begun, over) = world.state.alert_changes(current);
        world.run(Command::Leader(LeaderCommand::NoteAlerts { begun, over })).unwrap();
    }

    fn shown(world: &World) -> Vec<(String, Severity, bool)> {
        let events = world.state.events(&EventFilter::default(), 0);
        events.into_iter().map(|event| (event.alert.object, event.alert.severity, event.is_over)).collect()
    }

    #[test]
    fn an_alert_is_an_event_when_it_begins_when_it_gets_worse_and_when_it_is_over() {
        let mut world = World::new(2, 1, 2, 4);
        let (one, two) = (away("one", Severity::Warning), away("two", Severity::Warning));
        look(&mut world, &[one.clone(), two.clone()]);
        look(&mut world, &[one.clone(), two.clone()]);
        look(&mut world, &[away("one", Severity::Critical)]);
        look(&mut world, &[]);
        let expected = [
            ("SDS one", Severity::Warning, false),
            ("SDS two", Severity::Warning, false),
            ("SDS one", Severity::Critical, false),
            ("SDS two", Severity::Warning, true),
            ("SDS one", Severity::Critical, true),
        ];
        assert_eq!(shown(&world), expected.map(|(object, severity, over)| (object.to_owned(), severity, over)));
        // A leader that was deposed in the middle says it again.
        let late =
            LeaderCommand::NoteAlerts { begun: vec![], over: vec![("sds_away".to_owned(), "SDS one".to_owned())] };
        world.run(Command::Leader(late)).unwrap();
        assert_eq!(shown(&world).len(), 5);
    }

    #[test]
    fn an_alert_has_been_there_since_it_began_also_when_it_gets_worse() {
        let mut world = World::new(2, 1, 2, 4);
        let one = away("one", Severity::Warning);
        assert_eq!(world.state.alert_since_s(&one), None);
        look(&mut world, std::slice::from_ref(&one));
        look(&mut world, &[]);
        assert_eq!(world.state.alert_since_s(&one), None, "it has ended");
        look(&mut world, std::slice::from_ref(&one));
        let began = world.state.events(&EventFilter::default(), 0).last().unwrap().at_s;
        look(&mut world, &[away("one", Severity::Critical)]);
        look(&mut world, &[away("one", Severity::Critical), away("two", Severity::Critical)]);
        assert_eq!(world.state.alert_since_s(&one), Some(began));
    }

    #[test]
    fn what_is_recent_follows_from_the_order_where_a_clock_was_wrong() {
        let recent = |written_s: &[u64]| written_s.len() - older(written_s.iter().copied(), 1000, Some(100));
        assert_eq!(recent(&[100, 500, 900, 950, 1000]), 3);
        assert_eq!(recent(&[100, 500, 900, 5, 1000]), 3, "the clock was behind for a while");
        assert_eq!(recent(&[100, 9999, 500, 900]), 1, "it was ahead long ago");
        assert_eq!(recent(&[100, 500, 9999, 900]), 2, "it was ahead lately");
        assert_eq!((recent(&[100, 9999]), recent(&[100]), recent(&[])), (1, 0, 0));
    }

    #[test]
    fn events_and_the_audit_are_one_sequence_and_both_are_bounded() {
        let mut world = World::new(2, 1, 2, 4);
        look(&mut world, &[away("one", Severity::Warning)]);
        let by = By { account: "alice".to_owned(), address: String::new() };
        let add = AdminCommand::AddProtectionDomain { name: "hers".to_owned() };
        world.run_by(Command::Admin(add), Some(by)).unwrap();
        look(&mut world, &[]);
        let entries = world.state.entries_after(0, 10);
        assert!(
            matches!(&entries[..], [Entry::Event(_), Entry::Audit(line), Entry::Event(_)] if line.account == "alice")
        );
        assert_eq!(world.state.entries_after(entries[0].number(), 1), entries[1..2]);
        assert_eq!(world.state.last_entry(), entries[2].number());
        for _ in 0..EVENTS_MAX {
            look(&mut world, &[away("one", Severity::Warning)]);
            look(&mut world, &[]);
        }
        assert_eq!(world.state.events(&EventFilter::default(), 0).len(), EVENTS_MAX);
    }
}
