//! Commands of this server to the metadata manager, until they are answered.
//!
//! Proposals of replicas are asked once: replicas repeat them by themselves until a newer configuration is known. What
//! concerns the process and its devices is asked again until the system has said yes or no.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use mdm_api::command::{CommandAnswer, DaemonCommand};
use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::epoch::{Epoch, Nanos, Revision};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation};
use mdm_api::limits::PG_CHANGES_MAX;
use smallvec::SmallVec;

use crate::action::{Action, Severity};
use crate::devices::cx::DeviceNews;
use crate::event::{CommandFailure, CommandId, Settings};
use crate::limits::{COMMAND_AGAIN_MS, PROPOSAL_KEPT_MS, PROPOSALS_MAX};
use crate::state::State;

/// Why something was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Register,
    Device(DeviceId, DeviceNews),
    Changes(Vec<Proposal>),
}

type Proposal = (PgId, Epoch, PgChangeKind);

impl Purpose {
    /// What it says at this moment. A proposal is sent as it came.
    fn command(&self, state: &State) -> Option<DaemonCommand> {
        match self {
            Self::Register => {
                let Settings { sds, nonce, addresses, .. } = state.process.settings().clone();
                let devices = state.devices.presented_devices(&state.process);
                Some(DaemonCommand::RegisterSds { sds, nonce, addresses, devices })
            }
            Self::Device(device, news) => state.devices.command_for(&state.process, *device, news),
            Self::Changes(_) => None,
        }
    }
}

/// An answer of the managers on which the server must act.
pub(crate) enum Decision {
    /// `refused`: devices, each with the reason.
    Registered {
        incarnation: ProcessIncarnation,
        revision: Revision,
        refused: Vec<(DeviceId, String)>,
    },
    DeviceRejected(DeviceId, String),
}

/// What is open.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    next: u64,
    open: BTreeMap<CommandId, Purpose>,
    again: Vec<(Nanos, Purpose)>,
    /// The commands with proposals that are under way, and these proposals by group.
    proposals: usize,
    proposed: BTreeMap<PgId, SmallVec<Proposal, 1>>,
    /// Proposals that are not sent yet: the newest of each group, and when it came. Replicas repeat what they still want.
    waiting: BTreeMap<PgId, (Nanos, PgChange)>,
    /// Whose turn it was last.
    last_sent: PgId,
    last_notice: Option<String>,
}

impl Commands {
    /// Takes one that waits: the groups have turns.
    fn next_waiting(&mut self) -> Option<(Nanos, PgChange)> {
        let after = (Bound::Excluded(self.last_sent), Bound::Unbounded);
        let pg = *self.waiting.range(after).next().or_else(|| self.waiting.first_key_value())?.0;
        self.last_sent = pg;
        self.waiting.remove(&pg)
    }

    pub(crate) fn deadline(&self) -> Nanos {
        self.again.iter().map(|(at, _)| *at).min().unwrap_or(Nanos::NEVER)
    }

    fn is_open(&self, purpose: &Purpose) -> bool {
        self.open.values().any(|open| open == purpose) || self.again.iter().any(|(_, waiting)| waiting == purpose)
    }

    /// Asks, unless the same is asked already.
    pub(crate) fn ask(&mut self, state: &State, purpose: Purpose, out: &mut Vec<Action>) {
        if !self.is_open(&purpose) {
            self.send_command(state, purpose, out);
        }
    }

    fn send_command(&mut self, state: &State, purpose: Purpose, out: &mut Vec<Action>) {
        if purpose != Purpose::Register && state.process.incarnation().is_none() {
            // What is to be said in the name of a process is said once it has one.
            self.ask_again(state, purpose);
            return;
        }
        let Some(command) = purpose.command(state) else { return };
        self.next += 1;
        let id = CommandId(self.next);
        self.open.insert(id, purpose);
        out.push(Action::Command { id, command });
    }

    /// A replica has found that its disk has lost committed entries. The managers then distrust all copies on it.
    pub(crate) fn report_rollback(&mut self, state: &State, device: DeviceId, out: &mut Vec<Action>) {
        let Some(open_count) = state.devices.open_count(device) else { return };
        let text =
            format!("device {device} lacks writes that it had confirmed; its copies are rebuilt from the others");
        self.notice_once(text, out);
        self.ask(state, Purpose::Device(device, DeviceNews::RolledBack(open_count)), out);
    }

    /// A replica proposes.
    pub(crate) fn propose(&mut self, state: &State, change: PgChange, out: &mut Vec<Action>) {
        if self.proposed.get(&change.pg).is_some_and(|open| open.contains(&(change.pg, change.epoch, change.kind))) {
            return;
        }
        self.waiting.insert(change.pg, (state.now(), change));
        self.send_proposals(state, out);
    }

    /// Sends proposals that wait, as far as there may be more under way. Those that had to wait share commands, so that a failover takes
    /// few entries of the log and few deltas: each delta costs every daemon a pass over its groups.
    fn send_proposals(&mut self, state: &State, out: &mut Vec<Action>) {
        let (commands_max, changes_max) = match state.process.may_batch() {
            true => (state.process.limits().proposal_batches_max, PG_CHANGES_MAX),
            false => (PROPOSALS_MAX, 1),
        };
        let is_wanted = |(at, change): &(Nanos, PgChange)| {
            let is_decided = state.map().pg(change.pg).is_none_or(|config| config.epoch > change.epoch);
            !is_decided && state.now().ms_since(*at) < PROPOSAL_KEPT_MS
        };
        while self.proposals < commands_max && !self.waiting.is_empty() {
            let wanted = std::iter::from_fn(|| self.next_waiting()).filter(is_wanted).take(changes_max);
            let changes = Vec::from_iter(wanted.map(|(_, change)| change));
            let proposals = Vec::from_iter(changes.iter().map(|change| (change.pg, change.epoch, change.kind)));
            let command = match <[PgChange; 1]>::try_from(changes) {
                Ok([change]) => DaemonCommand::ChangePg(change),
                Err(changes) if changes.is_empty() => return,
                Err(changes) => DaemonCommand::ChangePgs(changes),
            };
            proposals.iter().for_each(|proposal| self.proposed.entry(proposal.0).or_default().push(*proposal));
            self.proposals += 1;
            self.next += 1;
            let id = CommandId(self.next);
            self.open.insert(id, Purpose::Changes(proposals));
            out.push(Action::Command { id, command });
        }
    }

    fn end_proposal(&mut self, proposal: Proposal) {
        if let Entry::Occupied(mut open) = self.proposed.entry(proposal.0) {
            open.get_mut().retain(|other| *other != proposal);
            if open.get().is_empty() {
                open.remove();
            }
        }
    }

    pub(crate) fn done(
        &mut self,
        state: &State,
        id: CommandId,
        result: Result<CommandAnswer, CommandFailure>,
        out: &mut Vec<Action>,
    ) -> Option<Decision> {
        let purpose = self.open.remove(&id)?;
        match (purpose, result) {
            // Whatever came of it is in the map, or the replica asks again.
            (Purpose::Changes(proposals), _) => {
                proposals.into_iter().for_each(|proposal| self.end_proposal(proposal));
                self.proposals = self.proposals.saturating_sub(1);
                self.send_proposals(state, out);
            }
            (Purpose::Register, Ok(CommandAnswer::SdsRegistered { incarnation, revision, refused })) => {
                self.last_notice = None;
                return Some(Decision::Registered { incarnation, revision, refused });
            }
            // These are reported again for as long as the map requests the growth, or appoints the copy that is behind.
            (Purpose::Device(_, DeviceNews::Grown(_) | DeviceNews::RolledBack(_)), _) => {}
            (purpose, Err(CommandFailure::Unknown)) => self.ask_again(state, purpose),
            (Purpose::Register, result) => {
                let text = match result {
                    Err(CommandFailure::Refused(error)) => error.to_string(),
                    other => format!("unexpected response: {other:?}"),
                };
                self.notice_once(format!("the system rejects this data server: {text}"), out);
                self.ask_again(state, Purpose::Register);
            }
            // That opening has ended since.
            (Purpose::Device(device, DeviceNews::Present(count)), _)
                if state.devices.open_count(device) != Some(count) => {}
            (
                Purpose::Device(device, DeviceNews::Present(_) | DeviceNews::Ready),
                Err(CommandFailure::Refused(error)),
            ) => {
                return Some(Decision::DeviceRejected(device, error.to_string()));
            }
            // The device is gone from the system, or failed there already: what was to be said is known.
            (Purpose::Device(_, DeviceNews::Refuse(_) | DeviceNews::Fail(..)), Err(CommandFailure::Refused(error))) => {
                out.push(Action::notice(
                    Severity::Information,
                    format!("the system ignored a report about a device: {error}"),
                ));
            }
            (Purpose::Device(..), Ok(_)) => {}
        }
        None
    }

    fn ask_again(&mut self, state: &State, purpose: Purpose) {
        self.again.push((state.now().plus_ms(COMMAND_AGAIN_MS), purpose));
    }

    /// Asks again what is due.
    pub(crate) fn retry(&mut self, state: &State, out: &mut Vec<Action>) {
        let now = state.now();
        let (due, later) = std::mem::take(&mut self.again).into_iter().partition(|(at, _)| *at <= now);
        self.again = later;
        let due: Vec<(Nanos, Purpose)> = due;
        for (_, purpose) in due {
            self.send_command(state, purpose, out);
        }
    }

    /// Gives a notice once for as long as its text stays the same.
    fn notice_once(&mut self, text: String, out: &mut Vec<Action>) {
        if self.last_notice.as_ref() != Some(&text) {
            out.push(Action::notice(Severity::Error, text.clone()));
            self.last_notice = Some(text);
        }
    }

    /// Panics unless the proposals under way are counted right.
    pub(crate) fn check_invariants(&self) {
        let proposals = self.open.values().filter(|purpose| matches!(purpose, Purpose::Changes(_))).count();
        assert!(
            self.proposals == proposals && proposals <= PROPOSALS_MAX,
            "{proposals} proposals count as {}",
            self.proposals
        );
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::config::PgConfig;
    use mdm_api::epoch::Term;
    use mdm_api::ids::{SdsId, StoragePoolId, SystemId};
    use mdm_api::map::{MapDelta, MapObject};
    use mdm_api::timing::Timing;

    use super::*;

    #[test]
    fn every_group_of_a_dead_member_gets_its_turn_to_propose() {
        let mut state = State::new(Settings {
            system: SystemId(1),
            sds: SdsId(1),
            nonce: 1,
            seed: 1,
            addresses: Vec::new(),
            journal_bytes: None,
            scrub_period_ms: 0,
            retained_bytes: 0,
            timing: Timing::DEFAULT,
        });
        let mut commands = Commands::default();
        let (own, dead, incarnation) = (DeviceId(1), DeviceId(2), ProcessIncarnation(1));
        let pg = |index: usize| PgId { pool: StoragePoolId(1), index: index as u32 };
        let config = |index| PgConfig {
            pg: pg(index),
            epoch: Epoch(1),
            term: Term(1),
            primary: Some(own),
            primary_incarnation: incarnation,
            isr: vec![own, dead],
            learners: vec![],
            previous_certified_dead: false,
            transfer_target: None,
            rest_given_up: false,
            extra: Default::default(),
        };
        let groups = 0..3 * PROPOSALS_MAX;
        let changed = groups.clone().map(|index| MapObject::Pg(config(index))).collect();
        state.process.apply(&MapDelta { from: Revision(0), to: Revision(1), changed, removed: vec![] }).unwrap();
        let mut out = Vec::new();
        for index in groups.clone().chain(groups.clone()) {
            let kind = PgChangeKind::RemoveIsr(dead);
            commands.propose(
                &state,
                PgChange { pg: pg(index), epoch: Epoch(1), proposer: own, incarnation, kind },
                &mut out,
            );
        }
        assert_eq!(out.len(), PROPOSALS_MAX);
        let mut proposed = Vec::new();
        while let Some(Action::Command { id, command: DaemonCommand::ChangePg(change) }) = out.pop() {
            proposed.push(change.pg);
            commands.done(&state, id, Ok(CommandAnswer::Done), &mut out);
        }
        proposed.sort();
        assert_eq!(proposed, groups.clone().map(pg).collect::<Vec<_>>());

        // What is not repeated is not wanted any more when its turn comes.
        for index in groups {
            let kind = PgChangeKind::RemoveIsr(dead);
            commands.propose(
                &state,
                PgChange { pg: pg(index), epoch: Epoch(1), proposer: own, incarnation, kind },
                &mut out,
            );
        }
        state.process.advance_to(state.now().plus_ms(PROPOSAL_KEPT_MS));
        while let Some(Action::Command { id, .. }) = out.pop() {
            commands.done(&state, id, Ok(CommandAnswer::Done), &mut out);
            assert!(out.len() < PROPOSALS_MAX);
        }
        assert!(commands.waiting.is_empty() && commands.proposals == 0);
    }
}
