//! Actions of Raft: committed entries, snapshots, changes of the leader.

use bytes::Bytes;
use mdm_api::command::{AdminCommand, CommandAnswer};
use mdm_api::control::Response;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, MdmId, VolumeId};
use mdm_api::msgpack;
use mdm_core::{Command, Effect, LeaderCommand, LogEntry, State};
use mdm_raft::limits::MAX_STATE_BYTES;
use mdm_raft::{Action as RaftAction, DropReason};

use crate::action::{Action, Notice};
use crate::deferred::{Until, waits_for};
use crate::event::Clock;
use crate::leadership::Leadership;
use crate::node::{Node, answer_all, busy};
use crate::proposals::Purpose;

/// An entry as bytes of the log.
pub(crate) fn encode(entry: &LogEntry) -> Bytes {
    Bytes::from(msgpack::to_vec(entry))
}

impl Node {
    pub(crate) fn raft_action(&mut self, clock: Clock, action: RaftAction, out: &mut Vec<Action>) {
        match action {
            RaftAction::Send { to, bytes, is_snapshot } => out.push(Action::SendPeer { to, bytes, is_snapshot }),
            RaftAction::Persist { id, ops } => out.push(Action::Persist { id, ops }),
            RaftAction::Apply { index, term, command } => self.committed(clock, index, term, command, out),
            RaftAction::ApplyMembers { index, term, change, refused } => {
                let (decided, lost) = self.proposals.applied(index, term);
                self.lost(lost.into_iter().chain(decided).collect(), out);
                let text = match refused {
                    None => format!("the group of metadata managers has changed: {change:?}"),
                    Some(why) => format!("skipped an outdated change of the MDM membership: {change:?}: {why}"),
                };
                out.push(Action::Notice(Notice::Info(text)));
                self.announce_peers(out);
            }
            RaftAction::Restore { index, state, .. } => self.restore(index, state, out),
            RaftAction::ReadReady { token, .. } => self.read_ready(clock, token, out),
            RaftAction::Proposed { token, index, term } => {
                let lost = self.proposals.placed(token, index, term);
                self.lost(lost.into_iter().collect(), out);
            }
            RaftAction::Dropped { token, reason, .. } => self.dropped(clock, token, reason, out),
            RaftAction::TransferStarted { .. } => {}
            RaftAction::LeaderChanged { leader, term, is_self } => {
                self.leader_changed(clock, leader, term, is_self, out);
            }
            RaftAction::WantSnapshot { through_index } => out.push(Action::Save(self.sources.order(through_index))),
            RaftAction::Refused { by, reason } => Self::warn(format!("MDM {by} rejects this MDM: {reason}"), out),
            RaftAction::PeerRefused { peer, reason } => {
                Self::warn(format!("rejecting messages from metadata manager {peer}: {reason}"), out);
            }
            RaftAction::Halted { reason } => self.halt(
                format!(
                    "this metadata manager has stopped for good: {reason}. Remove it with `scli mdm remove`, empty its data directory and join it again with `mdm join`"
                ),
                out,
            ),
        }
    }

    fn committed(&mut self, clock: Clock, index: u64, term: u64, command: Bytes, out: &mut Vec<Action>) {
        let entry: LogEntry = match msgpack::from_slice(&command) {
            Ok(entry) => entry,
            Err(error) => {
                // To skip what others carry out would make this member's state another one than theirs.
                let text = format!("cannot decode entry {index} of the Raft log ({error}): upgrade this MDM");
                self.halt(text, out);
                return;
            }
        };
        let applied = mdm_core::apply(&mut self.state, &entry);
        self.sources.applied(index, command);
        // These come every few seconds, and change nothing that the reconcilers would have to look at again.
        if !matches!(entry.command, Command::Leader(LeaderCommand::JournalsAdvanced(_))) {
            self.state_changed();
        }
        let refused = applied.result.as_ref().err().cloned();
        out.push(Action::Notice(Notice::Applied { kind: entry.command.name(), refused }));
        let (decided, lost) = self.proposals.applied(index, term);
        self.lost(lost, out);
        for effect in applied.effects {
            match effect {
                Effect::DeviceRefused { device, reason } => {
                    let mut decided = Vec::new();
                    self.deferred.device_refused(device, &reason, &mut decided);
                    answer_all(decided, out);
                }
                // One member gives the line: the one that leads.
                Effect::Audited(line) if self.leadership.is_some() => out.push(Action::Notice(Notice::Audit(line))),
                _ => {}
            }
        }
        if let Some(purpose) = decided {
            self.decided(clock, purpose, &entry.command, applied.result, out);
        }
    }

    pub(crate) fn saved(&mut self, clock: Clock, index: u64, state: Bytes, out: &mut Vec<Action>) {
        self.remeasuring.saved(clock.now);
        if !self.sources.saved(index, &state) {
            return;
        }
        self.saved_bytes = state.len();
        if self.saved_bytes > MAX_STATE_BYTES {
            let text = format!("the metadata is too large to be saved ({} MiB)", self.saved_bytes >> 20);
            Self::warn(format!("{text}: remove volumes, snapshots, labels or mappings"), out);
        }
        self.raft_event(clock, mdm_raft::Event::SnapshotTaken { index, state });
    }

    fn state_changed(&mut self) {
        self.has_applied = true;
        self.remeasuring.state_changed();
        if let Some(leadership) = &mut self.leadership {
            leadership.state_changed();
        }
    }

    /// A proposal of this member was carried out.
    fn decided(
        &mut self,
        clock: Clock,
        purpose: Purpose,
        command: &Command,
        result: Result<CommandAnswer, CommandError>,
        out: &mut Vec<Action>,
    ) {
        match (purpose, result) {
            (Purpose::Leader(slot), result) => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.free(slot);
                }
                if let Err(error) = result {
                    Self::warn(format!("an automatic change proposed by the leader was rejected: {error}"), out);
                }
            }
            (Purpose::Request(key), Ok(answer)) => {
                let until = waits_for(&answer).or_else(|| waits_after(command, &answer));
                match until {
                    None => self.answer_ok(key, Response::Command(answer), out),
                    Some(until) => {
                        // Decided at the end of this step if it holds already.
                        if let Err(error) = self.deferred.wait(key, until, Some(answer), clock.now) {
                            self.answer(key, Err(error), out);
                        }
                    }
                }
            }
            (Purpose::Task { key, session }, Ok(_)) => self.task_begun(clock, key, &session, out),
            (Purpose::JoinToken { key, secret }, Ok(_)) => self.give_join_token(key, secret, out),
            (Purpose::Join { key, csr_pem, kind }, Ok(answer)) => match answer {
                CommandAnswer::Object { id } => self.certify(clock, key, kind.role(id), csr_pem, out),
                other => {
                    let error = CommandError::new(ErrorCode::Internal, format!("Unexpected answer {other:?}"), "");
                    self.answer(key, Err(error), out);
                }
            },
            (Purpose::Certificate { key, csr_pem, role }, Ok(CommandAnswer::Object { id })) => {
                self.sign(clock, key, role, id, csr_pem, out);
            }
            (Purpose::CertificateHeld(key), Ok(_)) => {
                self.answer_ok(key, Response::CertificateHeld { renew: false }, out);
            }
            (Purpose::Unasked | Purpose::Certificate { .. }, Ok(_)) => {}
            (purpose, Err(error)) => {
                if let Some(key) = purpose.key() {
                    self.answer(key, Err(error), out);
                }
            }
        }
    }

    fn restore(&mut self, index: u64, bytes: Bytes, out: &mut Vec<Action>) {
        match State::from_bytes(&bytes) {
            Ok(state) => {
                (self.state, self.saved_bytes) = (state, bytes.len());
                self.sources.restored(index, bytes);
                self.state_changed();
                let (decided, lost) = self.proposals.applied(index, 0);
                self.lost(lost.into_iter().chain(decided).collect(), out);
                self.announce_peers(out);
            }
            Err(error) => self.halt(error.to_string(), out),
        }
    }

    fn dropped(&mut self, clock: Clock, token: u64, reason: DropReason, out: &mut Vec<Action>) {
        if let Some(read) = self.reads.remove(&token) {
            self.read_dropped(read, reason, out);
        }
        let Some(purpose) = self.proposals.dropped(token) else { return };
        match (purpose, reason) {
            (Purpose::Leader(slot), _) => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.refused(slot, clock.now);
                }
            }
            (purpose, reason) => {
                if let Some(key) = purpose.key() {
                    self.refuse_dropped(key, reason, out);
                }
            }
        }
    }

    /// Tells a caller why Raft did not take what it asked for.
    pub(crate) fn refuse_dropped(&self, key: crate::event::RequestKey, reason: DropReason, out: &mut Vec<Action>) {
        match reason {
            DropReason::Busy => {
                self.answer(key, Err(busy("The metadata manager has too many requests in progress")), out)
            }
            DropReason::TooLarge => {
                let error =
                    CommandError::new(ErrorCode::InvalidArgument, "The command is too large", "make it smaller");
                self.answer(key, Err(error), out);
            }
            _ => self.redirect(key, out),
        }
    }

    fn leader_changed(&mut self, clock: Clock, leader: Option<MdmId>, term: u64, is_self: bool, out: &mut Vec<Action>) {
        (self.leader, self.term) = (leader, term);
        self.is_first_leader &= is_self || leader.is_none();
        out.push(Action::Notice(Notice::LeaderChanged { leader, term, is_self }));
        for key in self.held.take_all() {
            self.redirect(key, out);
        }
        if is_self {
            self.observed.lead(clock.now);
            self.leadership = Some(Leadership::new(clock.now));
            self.ask_current(clock);
        } else if self.leadership.take().is_some() {
            let purposes = self.proposals.take_all();
            self.lost(purposes, out);
            for key in self.deferred.take_all() {
                self.redirect(key, out);
            }
        }
        self.tell_time(clock.now, out);
    }
}

/// The removal of a volume is complete when its record is gone; another access holds once the one before is fenced.
fn waits_after(command: &Command, answer: &CommandAnswer) -> Option<Until> {
    match (command, answer) {
        (Command::Admin(AdminCommand::ClearDeviceError { .. }), CommandAnswer::Object { id }) => {
            Some(Until::DeviceBack { device: DeviceId(*id) })
        }
        (Command::Admin(AdminCommand::GrowDevice { to: Some(to), .. }), CommandAnswer::Object { id }) => {
            Some(Until::DeviceGrown { device: DeviceId(*id), size_bytes: to.size_bytes })
        }
        (Command::Admin(AdminCommand::RemoveVolume { .. }), CommandAnswer::Object { id }) => {
            Some(Until::Removed { volume: VolumeId(*id) })
        }
        (
            Command::Admin(AdminCommand::SetMappingAccess { .. }),
            CommandAnswer::Mapping { volume, sdc, fence_revision, .. },
        ) => Some(Until::Unmapped { volume: *volume, sdcs: vec![*sdc], fence_revision: *fence_revision }),
        _ => None,
    }
}
