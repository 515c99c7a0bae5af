//! Decides when a mail is due: one for a burst of alerts, and one when it is over. No I/O and no clock.
//!
//! The events and the number of the last mailed one are replicated, and the time of a mail follows from them alone. So a new
//! leader goes on where the old one stopped. Only the pauses after failures are kept here.

use std::collections::BTreeMap;

use mdm_api::command::Severity;
use mdm_api::epoch::Nanos;
use mdm_api::event::{Event, EventFilter};
use mdm_core::events::{AlertKey, Receiver, key};
use mdm_core::limits::EVENTS_MAX;
use mdm_node::Node;

/// A burst that does not calm down is mailed after so many delays.
const BURST_DELAYS: u64 = 4;
/// How long the end of an alert waits for the rest of its burst.
const HOLD_S: u64 = 3600;
/// Pauses between attempts. Each is as long as the outage so far, within these limits.
const PAUSE_MS_MIN: u64 = 1000;
const PAUSE_MS_MAX: u64 = 60_000;
/// How long attempts must fail before that is an alert. The age of the events does not tell, because they wait on purpose.
pub(super) const OUTAGE_MS: u64 = 300_000;

pub(super) fn retry_pause_ms(outage_ms: u64) -> u64 {
    outage_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX)
}

/// What the leader knows while some events are not mailed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backlog {
    pub(super) system: String,
    /// The time of the system.
    pub(super) now_s: u64,
    /// The earlier events that the system still keeps, oldest first.
    pub(super) earlier: Vec<Event>,
    /// The events to mail, oldest first.
    pub(super) unsent: Vec<Event>,
    /// The alerts that are neither over nor muted.
    pub(super) open: BTreeMap<AlertKey, Severity>,
    /// The system may have dropped events before they were mailed.
    pub(super) may_lack_events: bool,
}

impl Backlog {
    /// `None` if this member does not lead, or has nothing to mail. `got`: [`Outbox::got`].
    pub(crate) fn of(node: &Node, got: u64, now_s: u64) -> Option<Self> {
        let state = node.state();
        let after = state.sent_to(Receiver::Mail)?.max(got);
        if node.newest_entry() <= after {
            return None;
        }
        let unsent = state.unmuted_events(after);
        if unsent.is_empty() {
            return None;
        }
        let mut earlier = state.events(&EventFilter::default(), now_s);
        let may_lack_events = earlier.len() >= EVENTS_MAX && earlier[0].number > after;
        earlier.retain(|event| event.number <= after);
        let system = state.system()?.system.name.clone();
        Some(Self { system, now_s, earlier, unsent, open: state.unmuted_alerts(), may_lack_events })
    }

    /// The latest event that began each alert or changed its severity.
    pub(super) fn beginnings(&self) -> BTreeMap<AlertKey, &Event> {
        let begun = self.earlier.iter().chain(&self.unsent).filter(|event| !event.is_over);
        begun.map(|event| (key(&event.alert), event)).collect()
    }

    fn is_due(&self, delay_s: u64) -> bool {
        let (Some(first), Some(last)) = (self.unsent.first(), self.unsent.last()) else { return false };
        // A clock that was set back must not hold a mail.
        let age_s = |event: &Event| self.now_s.checked_sub(event.at_s).unwrap_or(u64::MAX);
        let (is_calm, burst_s) = (age_s(last) >= delay_s, BURST_DELAYS * delay_s);
        match self.unsent.iter().find(|event| !event.is_over) {
            Some(begun) => is_calm || age_s(begun) >= burst_s,
            None => (is_calm && self.is_over(burst_s)) || age_s(first) >= HOLD_S,
        }
    }

    /// True if all alerts that remain are older than the burst of those that ended.
    fn is_over(&self, burst_s: u64) -> bool {
        let beginnings = self.beginnings();
        let began_s = |key: &AlertKey| beginnings.get(key).map(|event| event.at_s);
        let ended_s = self.unsent.iter().filter_map(|event| began_s(&key(&event.alert))).min();
        let open_s = self.open.keys().filter_map(began_s).max();
        ended_s.zip(open_s).is_none_or(|(ended_s, open_s)| ended_s.saturating_sub(open_s) > burst_s)
    }
}

/// The mail of one member.
pub(super) struct Outbox {
    delay_s: u64,
    got: u64,
    outage: Option<Outage>,
}

#[derive(Clone, Copy)]
struct Outage {
    since: Nanos,
    next_attempt: Nanos,
}

impl Outbox {
    pub(super) fn new(delay_s: u64) -> Self {
        Self { delay_s, got: 0, outage: None }
    }

    /// The number of the last event that was mailed from here. The replicated state learns it a little later.
    pub(super) fn got(&self) -> u64 {
        self.got
    }

    /// True if the last attempt failed.
    pub(super) fn is_failing(&self) -> bool {
        self.outage.is_some()
    }

    /// Gives the backlog back if it is to be mailed now.
    pub(super) fn due(&mut self, now: Nanos, backlog: Option<Backlog>) -> Option<Backlog> {
        if backlog.is_none() {
            self.outage = None;
        }
        backlog.filter(|backlog| match self.outage {
            Some(outage) => outage.next_attempt <= now,
            None => backlog.is_due(self.delay_s),
        })
    }

    /// The server has accepted the mail.
    pub(super) fn sent(&mut self, backlog: &Backlog) {
        self.got = backlog.unsent.last().map_or(self.got, |event| event.number);
        self.outage = None;
    }

    /// The attempt has failed. True if attempts have failed for long enough to raise an alert.
    pub(super) fn failed(&mut self, now: Nanos) -> bool {
        let since = self.outage.map_or(now, |outage| outage.since);
        let outage_ms = now.ms_since(since);
        self.outage = Some(Outage { since, next_attempt: now.plus_ms(retry_pause_ms(outage_ms)) });
        outage_ms >= OUTAGE_MS
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::ops::Range;

    use mdm_api::command::Alert;

    use super::*;

    /// Events with their times: `+` begins a warning, `!` a critical alert, and `-` ends either. The object follows.
    type Story<'a> = &'a [(u64, &'a str)];

    /// The backlog at that time, after so many events were mailed.
    pub(in crate::events::mail) fn backlog(story: Story<'_>, sent: u64, now_s: u64) -> Backlog {
        let mut backlog = Backlog { system: "house".to_owned(), now_s, ..Backlog::default() };
        for (&(at_s, change), number) in story.iter().take_while(|(at_s, _)| *at_s <= now_s).zip(1..) {
            let severity = if change.starts_with('!') { Severity::Critical } else { Severity::Warning };
            let [code, object, message, remedy] =
                ["sds_away", &change[1..], "Disconnected", "start it"].map(str::to_owned);
            let (alert, is_over) = (Alert { severity, code, object, message, remedy }, change.starts_with('-'));
            if is_over {
                backlog.open.remove(&key(&alert));
            } else {
                backlog.open.insert(key(&alert), severity);
            }
            let list = if number <= sent { &mut backlog.earlier } else { &mut backlog.unsent };
            list.push(Event { number, at_s, is_over, alert });
        }
        backlog
    }

    #[derive(Default)]
    struct Run {
        /// The time of each mail, and how many events it holds.
        mails: Vec<(u64, usize)>,
        /// The time of each failed attempt, and whether it raises an alert.
        failures: Vec<(u64, bool)>,
    }

    /// `down`: when the mail server is down. `term_s`: how often the leader changes.
    fn run(story: Story<'_>, down: Range<u64>, term_s: u64) -> Run {
        let (mut run, mut outbox, mut sent) = (Run::default(), Outbox::new(30), 0);
        for now_s in 0..5000_u64 {
            if now_s.is_multiple_of(term_s) {
                outbox = Outbox::new(30);
            }
            let now = Nanos(0).plus_ms(now_s * 1000);
            let backlog = Some(backlog(story, sent, now_s)).filter(|backlog| !backlog.unsent.is_empty());
            let Some(due) = outbox.due(now, backlog) else { continue };
            if down.contains(&now_s) {
                run.failures.push((now_s, outbox.failed(now)));
            } else {
                outbox.sent(&due);
                sent = outbox.got();
                run.mails.push((now_s, due.unsent.len()));
            }
        }
        run
    }

    fn mails(story: Story<'_>) -> Vec<(u64, usize)> {
        run(story, 0..0, u64::MAX).mails
    }

    const BURST: Story<'static> = &[(0, "+a"), (5, "+b"), (20, "!c"), (200, "-c"), (400, "-a"), (900, "-b")];

    #[test]
    fn a_burst_is_one_mail_and_its_end_is_another_however_often_the_leader_changes() {
        for term_s in [1, 17, 300, u64::MAX] {
            assert_eq!(run(BURST, 0..0, term_s).mails, [(50, 3), (930, 3)]);
        }
    }

    #[test]
    fn an_alert_that_flaps_neither_floods_nor_holds_the_mail() {
        let story: Vec<_> = (0..20).map(|step| (step * 10, if step % 2 == 0 { "+a" } else { "-a" })).collect();
        assert_eq!(mails(&story), [(120, 13), (220, 7)]);
    }

    #[test]
    fn an_end_waits_at_most_an_hour_for_its_burst_and_never_for_an_older_alert() {
        assert_eq!(mails(&[(0, "+a"), (5, "+b"), (100, "-b")]), [(35, 2), (3700, 1)]);
        assert_eq!(mails(&[(0, "+a"), (500, "+b"), (600, "-b")]), [(30, 1), (530, 1), (630, 1)]);
    }

    #[test]
    fn an_alert_that_gets_worse_does_not_wait_behind_an_end() {
        assert_eq!(mails(&[(0, "+a"), (5, "+b"), (100, "-b"), (500, "!a")]), [(35, 2), (530, 2)]);
    }

    #[test]
    fn a_server_that_was_down_gets_everything_in_one_mail() {
        let Run { mails, failures } = run(BURST, 0..1000, u64::MAX);
        assert_eq!(mails, [(1014, 6)]);
        assert!(failures.len() < 25 && failures.iter().all(|(at_s, alerts)| *alerts == (*at_s >= 350)), "{failures:?}");
        assert_eq!(run(BURST, 0..1000, 100).mails, [(1000, 6)]);
    }

    #[test]
    fn a_member_that_leads_again_has_forgotten_its_failures() {
        let mut outbox = Outbox::new(30);
        outbox.failed(Nanos(0));
        assert!(outbox.due(Nanos(0), None).is_none());
        assert!(!outbox.failed(Nanos(0).plus_ms(OUTAGE_MS)));
    }

    #[test]
    fn a_clock_that_was_set_back_holds_no_mail() {
        assert!(Backlog { now_s: 7, ..backlog(&[(9000, "+a")], 0, 9000) }.is_due(30));
    }
}
