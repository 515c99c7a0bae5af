//! The part of a leader, once its state is current: detecting failures, reconciling, changing the group.
//!
//! Volatile: born with the leadership and gone with it. What it proposes is compare-and-set, so a deposed leader's late
//! proposals change nothing (F21). Always true: a batch is proposed only when all of the one before is decided.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{ClusterView, SystemView};
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{MdmId, SdcId};
use mdm_api::launcher::Launcher;
use mdm_api::model::Volume;
use mdm_core::alerts::LeaderView;
use mdm_core::events::{Failure, Receiver};
use mdm_core::mutes::mark_summaries;
use mdm_core::reconcile::growth::Grower;
use mdm_core::reconcile::jobs::JobReconciler;
use mdm_core::reconcile::journals::JournalRecorder;
use mdm_core::reconcile::shares::ShareReconciler;
use mdm_core::reconcile::trash::Purger;
use mdm_core::reconcile::{Reconcilers, comparison, maintenance, pause, trust};
use mdm_core::replication::Replicators;
use mdm_core::seat::Seat;
use mdm_core::{Command, detector, view};
use mdm_raft::Event as RaftEvent;

use crate::action::Action;
use crate::event::Clock;
use crate::events::AlertWatch;
use crate::group::{self, Step};
use crate::node::{CLIENT_SEEN_MS, Node};
use crate::proposals::Purpose;

/// A member of the group counts as connected for so long after it was last heard: a few heartbeats of Raft.
pub(crate) const MEMBER_SEEN_MS: u64 = 1500;
/// Pause after a change of the group was refused, because the learner has not caught up yet for instance.
const GROUP_PAUSE_MS: u64 = 200;
/// How long a member that gave the leadership away because it heard no data server does not do so again.
const DEAF_PAUSE_MS: u64 = 60_000;
/// The same where all servers count as dead: they are off, most likely.
const SILENT_PAUSE_MS: u64 = 300_000;

/// Whose proposals are undecided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// The detector's and the reconcilers'.
    Reconcile,
    /// The group's.
    Group,
}

/// What a leader keeps besides the state.
pub(crate) struct Leadership {
    /// It has applied everything that was committed before it led.
    pub(crate) is_current: bool,
    reconcilers: Reconcilers,
    jobs: JobReconciler,
    shares: ShareReconciler,
    /// Commands of the last batch that are undecided.
    reconciling: usize,
    /// The second in which it last checked whether comparisons are due.
    comparisons_checked_s: u64,
    purger: Purger,
    grower: Grower,
    journals: JournalRecorder,
    seat: Seat,
    changing_group: bool,
    /// Which of the steps for the group is tried next, and when.
    group_turn: usize,
    group_at: Nanos,
    pub(crate) alert_watch: AlertWatch,
    /// Receivers to which events cannot be delivered, and why.
    pub(crate) undelivered: BTreeMap<(Receiver, Failure), String>,
}

impl Leadership {
    pub(crate) fn new(now: Nanos) -> Self {
        Self {
            is_current: false,
            reconcilers: Reconcilers::default(),
            jobs: JobReconciler::default(),
            shares: ShareReconciler::default(),
            reconciling: 0,
            comparisons_checked_s: 0,
            purger: Purger::default(),
            grower: Grower::default(),
            journals: JournalRecorder::default(),
            seat: Seat::new(now, DEAF_PAUSE_MS),
            changing_group: false,
            group_turn: 0,
            group_at: now,
            alert_watch: AlertWatch::default(),
            undelivered: BTreeMap::new(),
        }
    }

    /// Something was applied to the state.
    pub(crate) fn state_changed(&mut self) {
        self.reconcilers.state_changed();
        self.jobs.state_changed();
    }

    /// A proposal is decided, or lost.
    pub(crate) fn free(&mut self, slot: Slot) {
        match slot {
            Slot::Reconcile => self.reconciling = self.reconciling.saturating_sub(1),
            Slot::Group => {
                self.changing_group = false;
                self.group_turn = 0;
            }
        }
    }

    /// A proposal was not taken: the next one of the group is tried after a pause.
    pub(crate) fn refused(&mut self, slot: Slot, now: Nanos) {
        let turn = self.group_turn;
        self.free(slot);
        if slot == Slot::Group {
            self.group_turn = turn + 1;
            self.group_at = now.plus_ms(GROUP_PAUSE_MS);
        }
    }
}

impl Node {
    /// Says what has started this manager, for its advice.
    pub fn started_by(mut self, launcher: Launcher) -> Self {
        self.observed.launcher = launcher;
        self
    }

    /// One tick of a leader.
    pub(crate) fn lead(&mut self, clock: Clock, out: &mut Vec<Action>) {
        let Some(leadership) = &self.leadership else { return };
        if !leadership.is_current {
            self.ask_current(clock);
            return;
        }
        if !self.knows_time() {
            return;
        }
        if leadership.reconciling == 0 {
            if self.hands_over_as_deaf(clock, out) || self.hands_over_to_zone(clock) {
                return;
            }
            self.reconcile(clock);
        }
        self.look_at_alerts(clock);
        self.raise_rules(clock);
        self.lead_group(clock, out);
    }

    /// True while commands of the reconcilers are proposed and not applied.
    pub(crate) fn is_reconciling(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| leadership.reconciling > 0)
    }

    fn reconcile(&mut self, clock: Clock) {
        self.release_commands(clock);
        let table_part = self.next_table_part(clock);
        let time = (clock.wall_s, self.time_ahead_s(clock));
        let is_long_look_due = self.is_large() && self.is_look_due(clock.now);
        let Some(leadership) = &mut self.leadership else { return };
        if is_long_look_due {
            leadership.reconcilers.shorten_next_step();
        }
        let mut commands = leadership.reconcilers.propose(&self.state, &mut self.observed, &self.timing, clock.now);
        commands.extend(trust::propose(&self.state, clock.wall_s));
        commands.extend(maintenance::over(&self.state, clock.wall_s));
        commands.extend(pause::over(&self.state, clock.wall_s));
        let is_new_second = std::mem::replace(&mut leadership.comparisons_checked_s, clock.wall_s) != clock.wall_s;
        if is_new_second {
            commands.extend(comparison::begin(&self.state, clock.wall_s));
            commands.extend(leadership.purger.propose(&self.state, &self.observed, self.saved_bytes, clock.wall_s));
        }
        commands.extend(comparison::end(&self.state, &self.observed, clock.now));
        commands.extend(leadership.jobs.propose(&self.state, &mut self.observed, clock.now, clock.wall_s));

        commands.extend(Replicators::propose(&self.state, &self.observed, clock.now, time, is_new_second));
        commands.extend(leadership.shares.propose(&self.state, &mut self.observed, clock.now));
        commands.extend(leadership.grower.propose(&self.state, &mut self.observed, clock.now, clock.wall_s));
        commands.extend(leadership.journals.propose(&self.state, &self.observed, clock.now));
        commands.extend(table_part);
        leadership.reconciling = commands.len();
        for command in commands {
            self.propose(clock, 0, command, Purpose::Leader(Slot::Reconcile));
        }
    }

    fn lead_group(&mut self, clock: Clock, out: &mut Vec<Action>) {
        let successor = self.successor();
        let Some(leadership) = &mut self.leadership else { return };
        if leadership.changing_group || clock.now < leadership.group_at {
            return;
        }
        let steps = group::steps(&self.state, self.raft.members(), self.id, successor);
        let Some(step) = steps.get(leadership.group_turn % steps.len().max(1)).cloned() else { return };
        leadership.changing_group = true;
        match step {
            Step::Change(change) => {
                let token = self.proposals.asked(Purpose::Leader(Slot::Group));
                self.raft_event(clock, RaftEvent::ProposeMembers { token, change });
            }
            Step::Record(command) => {
                self.propose(clock, 0, Command::Leader(command), Purpose::Leader(Slot::Group));
            }
            Step::HandOver(to) => {
                Self::warn(format!("this MDM was removed from the group; it hands over the leadership to {to}"), out);
                leadership.refused(Slot::Group, clock.now);
                self.hand_over(clock, to);
            }
        }
    }

    fn hand_over(&mut self, clock: Clock, to: MdmId) {
        let token = self.proposals.token();
        self.raft_event(clock, RaftEvent::TransferLeadership { token, to });
    }

    /// A leader that hears no data server any more may be the one that is cut off: another manager leads, if there is one, before
    /// anybody is declared dead. If they all hear nothing, it is so: none gives the leadership away again before a while is over.
    fn hands_over_as_deaf(&mut self, clock: Clock, out: &mut Vec<Action>) -> bool {
        // A server that has just registered is not silent yet.
        self.observed.note_registered(&self.state, clock.now);
        let past_ms = self.deaf_at.map_or(u64::MAX, |at| clock.now.ms_since(at));
        let (state, observed, timing) = (&self.state, &self.observed, &self.timing);
        let is_deaf = past_ms >= DEAF_PAUSE_MS && detector::is_deaf(state, observed, timing, clock.now)
            || past_ms >= SILENT_PAUSE_MS && detector::hears_nobody(state, observed, timing, clock.now);
        if !is_deaf {
            return false;
        }
        // In a circle: everybody has a turn.
        let managers = || self.state.mdms().keys().copied();
        let mut circle = managers().filter(|id| *id > self.id).chain(managers().filter(|id| *id < self.id));
        let Some(to) = circle.find_map(|next| self.raft.successor(|id| id == next)) else { return false };
        self.deaf_at = Some(clock.now);
        Self::warn(
            format!("this MDM gets no heartbeats from any data server; it hands over the leadership to {to}"),
            out,
        );
        self.hand_over(clock, to);
        true
    }

    /// Another manager leads if its zone suits better.
    fn hands_over_to_zone(&mut self, clock: Clock) -> bool {
        let Some(mut leadership) = self.leadership.take() else { return false };
        let better = leadership.seat.successors(&self.state, self.id, || self.connected_members(clock.now), clock.now);
        self.leadership = Some(leadership);
        let Some(to) = self.raft.successor(|id| better.contains(&id)) else { return false };
        self.hand_over(clock, to);
        true
    }

    /// The members that are heard and whose disks work, this one included.
    pub(crate) fn connected_members(&self, now: Nanos) -> BTreeSet<MdmId> {
        let seen = self.members_seen.iter().filter(|(_, at)| now.ms_since(**at) < MEMBER_SEEN_MS);
        &seen.map(|(id, _)| *id).chain([self.id]).collect() - &self.stalls.members(now)
    }

    /// The group as this member sees it.
    pub(crate) fn cluster_view(&self, now: Nanos) -> ClusterView {
        view::cluster_view(&self.state, self.id, self.leader, &self.connected_members(now)).unwrap_or_else(|| {
            ClusterView {
                system: self.system,
                name: String::new(),
                members: Vec::new(),
                leader: self.leader,
                answered_by: self.id,
                authority_pem: None,
            }
        })
    }

    /// Everything, as this leader sees it.
    pub fn system_view(&self, now: Nanos) -> Result<SystemView, CommandError> {
        self.view_with(now, Some(self.state.volumes().values().cloned().collect()))
    }

    /// The same with only these volumes.
    pub(crate) fn view_with(&self, now: Nanos, volumes: Option<Vec<Volume>>) -> Result<SystemView, CommandError> {
        let leadership = self.leadership.as_ref().filter(|_| volumes.is_none() || self.is_large());
        let recent = leadership.and_then(|own| own.alert_watch.recent(now));
        let view = self.with_view(now, |seen| view::assessed_view(&self.state, seen, volumes, recent));
        let none = || CommandError::new(ErrorCode::Unavailable, "There is no system yet", "try again in a moment");
        let (io, device_io) = (self.recent_io.all(now), self.recent_io.of_devices(now));
        let mut view = view.ok_or_else(none)?;
        mark_summaries(&mut view, || self.current_alerts(now));
        Ok(SystemView { io, device_io, hour: self.recent_io.minutes.hour(now), ..view })
    }

    pub(crate) fn with_view<T>(&self, now: Nanos, read: impl FnOnce(&LeaderView<'_>) -> T) -> T {
        // A follower whose host is gone stays one until its connection breaks, so it is not heard for being one.
        let leads_ms = now.ms_since(self.observed.leader_since());
        let mut seen = self.clients_seen.iter().peekable();
        let mut silent = |sdc: &SdcId| {
            while seen.next_if(|(other, _)| *other < sdc).is_some() {}
            seen.next_if(|(other, _)| *other == sdc).map_or(leads_ms, |(_, at)| now.ms_since(*at).min(leads_ms))
        };
        let sdcs: BTreeMap<SdcId, u64> = self.state.sdcs().keys().map(|sdc| (*sdc, silent(sdc))).collect();
        let follows: BTreeSet<SdcId> = self.followers.clients().collect();
        let unserved = self.unserved.all(now);
        let clients = view::Clients { silent_ms: sdcs, follows, seen_ms: CLIENT_SEEN_MS, unserved };
        let (cluster, seconds, clocks_apart_s) =
            (self.cluster_view(now), self.second_hosts(now), self.clocks_apart_s(now));
        let none = BTreeMap::new();
        read(&LeaderView {
            observed: &self.observed,
            cluster: &cluster,
            stalled_managers: &self.stalls.members(now),
            clients: &clients,
            seconds: &seconds,
            clocks_apart_s: &clocks_apart_s,
            undelivered: self.leadership.as_ref().map_or(&none, |leadership| &leadership.undelivered),
            now,
            time_s: self.time_s(now).unwrap_or(0),
        })
    }
}
