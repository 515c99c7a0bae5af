//! The leader writes down what has gone wrong and what is over.

use std::collections::BTreeMap;

use mdm_api::assessment::Safety;
use mdm_api::audit::clip;
use mdm_api::backup_store::StoreView;
use mdm_api::command::Alert;
use mdm_api::epoch::Nanos;
use mdm_api::file_system::FileSystemView;
use mdm_api::model::Volume;
use mdm_api::protection::Protection;
use mdm_api::replication::GroupView;
use mdm_core::alerts::{self, Counts};
use mdm_core::assessment::{Report, Summary, assess};
use mdm_core::events::{AlertKey, Entry, Failure, Receiver, key};
use mdm_core::view::{PoolCount, pool_counts};
use mdm_core::{Command, LeaderCommand};

use crate::event::Clock;
use crate::node::Node;
use crate::proposals::Purpose;

/// How often it is looked at what is wrong.
const LOOK_MS: u64 = 1000;
/// With more devices than this, lists show the alerts of the last look, which is up to a second old.
const FRESH_DEVICES_MAX: usize = 2048;
/// The same for volumes and snapshots, but only for lists that do not show them.
const FRESH_VOLUMES_MAX: usize = 2048;
/// How long something has to be wrong, or over, before it is an event: a restart of a second is none.
const HELD_MS: u64 = 3000;
/// A new leader has to watch for so long before it knows of everything that is wrong.
const WATCHED_MS: u64 = 60_000;
/// It knows of these much sooner, from the state and from heartbeats.
const SOON_KNOWN: [&str; 7] = [
    "groups_not_served",
    "writes_blocked",
    "groups_degraded",
    "sds_away",
    "sds_in_maintenance",
    "mdm_away",
    "device_failed",
];
const SOON_KNOWN_MS: u64 = 10_000;
/// Changes in one entry of the log.
const CHANGES_MAX: usize = 64;
/// Entries that a receiver gets at a time.
const ENTRIES_MAX: usize = 64;

/// What is wrong, and what of it is otherwise than it was written down, since when.
#[derive(Default)]
pub(crate) struct AlertWatch {
    looked_at: Nanos,
    /// What was wrong then.
    counts: Counts,
    safety: Option<Safety>,
    is_provisional: bool,
    summary: Option<Summary>,
    changed: BTreeMap<AlertKey, Nanos>,
}

impl AlertWatch {
    /// The result of the last look, if the system is large and that look is recent.
    pub(crate) fn recent(&self, now: Nanos) -> Option<Summary> {
        self.summary.clone().filter(|_| now.ms_since(self.looked_at) <= LOOK_MS)
    }

    /// Notes what has changed; gives what has been so for long enough.
    fn held(&mut self, changed: Vec<AlertKey>, now: Nanos) -> Vec<AlertKey> {
        let before = std::mem::take(&mut self.changed);
        let since = |key: AlertKey| (before.get(&key).copied().unwrap_or(now), key);
        self.changed = changed.into_iter().map(since).map(|(since, key)| (key, since)).collect();
        let held = self.changed.iter().filter(|(_, since)| now.ms_since(**since) >= HELD_MS);
        held.map(|(key, _)| key.clone()).take(CHANGES_MAX).collect()
    }
}

impl Node {
    /// Looks at what is wrong, now and then, and proposes events.
    pub(crate) fn look_at_alerts(&mut self, clock: Clock) {
        let now = clock.now;
        if !self.is_look_due(now) {
            return;
        }
        let is_large = self.is_large() || self.state.volumes().len() > FRESH_VOLUMES_MAX;
        let Report { all_alerts: current, summary } = self.with_view(now, |seen| assess(&self.state, seen));
        self.observed.waits.explain(&summary.assessment, now);
        if let Some(leadership) = &mut self.leadership {
            let watch = &mut leadership.alert_watch;
            (watch.looked_at, watch.counts) = (now, alerts::counts(&current));
            watch.safety = Some(summary.assessment.safety);
            watch.is_provisional = summary.assessment.is_provisional;
            watch.summary = is_large.then_some(summary);
        }
        self.note_alerts(clock, &current);
    }

    pub(crate) fn is_look_due(&self, now: Nanos) -> bool {
        self.leadership.as_ref().is_some_and(|own| now.ms_since(own.alert_watch.looked_at) >= LOOK_MS)
    }

    /// True if a look at the alerts takes long.
    pub(crate) fn is_large(&self) -> bool {
        self.state.devices().len() > FRESH_DEVICES_MAX
    }

    /// All alerts, none of them summed up.
    pub(crate) fn current_alerts(&self, now: Nanos) -> Vec<Alert> {
        self.with_view(now, |seen| alerts::all(&self.state, seen))
    }

    /// How many things are wrong, as this leader sees it; nothing from a member that does not lead.
    pub fn alert_counts(&self) -> Counts {
        let current = self.leadership.as_ref().filter(|leadership| leadership.is_current);
        current.map(|leadership| leadership.alert_watch.counts.clone()).unwrap_or_default()
    }

    /// The state of the data, as this leader sees it; nothing from a member that does not lead.
    pub fn safety(&self) -> Option<Safety> {
        self.leadership.as_ref().filter(|leadership| leadership.is_current)?.alert_watch.safety
    }

    /// The same, but nothing while the leader only waits for the first reports of the data servers.
    pub fn known_safety(&self) -> Option<Safety> {
        self.safety().filter(|_| self.leadership.as_ref().is_some_and(|own| !own.alert_watch.is_provisional))
    }

    /// How much data each storage pool can hold and still take, as this leader sees it; nothing from a member that does not lead.
    pub fn pool_counts(&self) -> Vec<PoolCount> {
        if self.leads_current() { pool_counts(&self.state, &self.observed) } else { Vec::new() }
    }

    /// The replication groups, as this leader sees them; nothing from a member that does not lead.
    pub fn replication_groups(&self, now: Nanos) -> Vec<GroupView> {
        if !self.leads_current() || self.state.groups().is_empty() {
            return Vec::new();
        }
        self.with_view(now, |seen| mdm_core::replication::groups(&self.state, seen))
    }

    /// What protects each volume, with its name. Empty unless this member leads.
    pub fn protection(&self, now: Nanos) -> Vec<(&str, Protection)> {
        if !self.leads_current() {
            return Vec::new();
        }
        let all = self.with_view(now, |seen| mdm_core::jobs::protection(&self.state, None, seen.time_s));
        all.into_iter().map(|own| (self.state.volumes()[&own.volume].name.as_str(), own)).collect()
    }

    /// The named backup stores. Empty unless this member leads.
    pub fn backup_stores(&self, now: Nanos) -> Vec<StoreView> {
        if self.leads_current() { mdm_core::jobs::backup_stores(&self.state, &self.observed, now) } else { Vec::new() }
    }

    /// The file systems and users that hosts have reported, with their volumes. Empty unless this member leads.
    pub fn file_systems(&self, now: Nanos) -> Vec<(&Volume, FileSystemView)> {
        if !self.leads_current() {
            return Vec::new();
        }
        let all = mdm_core::file_systems::views(&self.state, &self.observed, now).volumes;
        all.into_iter().map(|own| (&self.state.volumes()[&own.volume], own)).collect()
    }

    /// The local volumes that have a home, each with the percentage that is served there. Empty unless this member leads.
    pub fn local_percents(&self, now: Nanos) -> Vec<(&Volume, u8)> {
        if !self.leads_current() {
            return Vec::new();
        }
        let all = mdm_core::local::localities(&self.state, &self.observed, now);
        let percent = |volume: &Volume| all[all.binary_search_by_key(&volume.vtree, |own| own.vtree).ok()?].percent();
        let is_shown = |own: &&Volume| !own.is_removed() && own.job.is_none() && own.snapshot_origin().is_none();
        self.state.volumes().values().filter(is_shown).filter_map(|own| Some((own, percent(own)?))).collect()
    }

    fn note_alerts(&mut self, clock: Clock, current: &[Alert]) {
        let now = clock.now;
        let (mut begun, mut over) = self.state.alert_changes(current);
        let led_ms = now.ms_since(self.observed.leader_since());
        over.retain(|(code, _)| led_ms >= if SOON_KNOWN.contains(&code.as_str()) { SOON_KNOWN_MS } else { WATCHED_MS });
        let Some(leadership) = &mut self.leadership else { return };
        let changed = begun.iter().map(key).chain(over.iter().cloned()).collect();
        let held = leadership.alert_watch.held(changed, now);
        begun.retain(|alert| held.contains(&key(alert)));
        over.retain(|key| held.contains(key));
        if !held.is_empty() || self.state.has_expired_mute(clock.wall_s) {
            self.log(clock, 0, Command::Leader(LeaderCommand::NoteAlerts { begun, over }), Purpose::Unasked);
        }
        // A new receiver does not get events from before it was configured.
        let new: Vec<Receiver> =
            self.receivers.iter().copied().filter(|to| self.state.sent_to(*to).is_none()).collect();
        for to in new {
            self.entries_sent(clock, to, self.state.last_entry());
        }
    }

    /// Events and lines of the audit go to these from now on.
    pub fn send_entries_to(&mut self, receivers: Vec<Receiver>) {
        self.receivers = receivers;
    }

    /// The number of the newest event or line of the audit; 0 while this member has none to send, as it does not lead.
    pub fn newest_entry(&self) -> u64 {
        if self.leads_current() { self.state.last_entry() } else { 0 }
    }

    /// What a receiver still has to get, if this member leads. `got`: up to where it has, as far as the asker knows.
    pub fn entries_for(&self, to: Receiver, got: u64) -> Vec<Entry> {
        match self.state.sent_to(to) {
            Some(known) if self.leads_current() => self.state.entries_for(to, known.max(got), ENTRIES_MAX),
            _ => Vec::new(),
        }
    }

    /// A receiver takes nothing at present.
    pub(crate) fn not_delivered(&mut self, to: Receiver, reason: &str) {
        if let Some(leadership) = &mut self.leadership {
            leadership.undelivered.insert((to, Failure::Delayed), clip(reason));
        }
    }

    pub(crate) fn note_rejection(&mut self, to: Receiver, reason: Option<&str>) {
        if let Some(leadership) = &mut self.leadership {
            leadership.undelivered.remove(&(to, Failure::Rejected));
            leadership.undelivered.extend(reason.map(|reason| ((to, Failure::Rejected), clip(reason))));
        }
    }

    /// A receiver has got all up to that number.
    pub(crate) fn entries_sent(&mut self, clock: Clock, to: Receiver, through: u64) {
        if let Some(leadership) = &mut self.leadership {
            leadership.undelivered.remove(&(to, Failure::Delayed));
        }
        if self.leads_current() {
            self.propose(clock, 0, Command::Leader(LeaderCommand::EntriesSent { to, through }), Purpose::Unasked);
        }
    }
}
