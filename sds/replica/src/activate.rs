//! Activation: promise, wait, tails, reconcile, epoch start (docs/internals/architecture.md, section 7).

use mdm_api::config::PgConfig;
use mdm_api::epoch::{Epoch, Nanos, Seq, Term, Version};
use mdm_api::ids::{DeviceId, ProcessIncarnation};
use mdm_api::mutants::{self, Mutant};
use sds_api::entry::EntryBody;
use sds_api::peer::{PeerBody, Tail, TermStart};
use sds_api::store::Request;

use crate::action::Action;
use crate::leader::{Leader, Members, Stage, TransferState};
use crate::limits::{ACTIVATE_AGAIN_MS, BEHIND_AGAIN_MS, LEARNER_LAG_ENTRIES_MAX};
use crate::replica::{Cx, Purpose, Replica};
use crate::role::{ActivationStep, Role};
use crate::{Context, state};

impl Replica {
    /// This replica is appointed under `term`.
    pub(crate) fn activate(&mut self, cx: &mut Cx<'_>, term: Term) {
        assert!(self.leader.is_none(), "one term at a time");
        self.become_role(Role::Activating(ActivationStep::PersistPromise));
        self.follower.unfollow();
        self.leader = Some(Leader::new(term, self.log.last().seq));
        self.bad.start_over();
        self.inherit_in_flight();
        if mutants::is_on(Mutant::ForgetRequestsAtFailOver) {
            self.sessions = crate::dedup::Sessions::default();
        }
        if term > self.promised || !mutants::is_on(Mutant::KeepTermOverRestart) {
            self.promise(cx, term);
        }
        self.members_changed(cx);
    }

    /// A copy that is not whole is alone in the ISR only after an operator has given up all others. It leads with what it has, once
    /// no write of the old log is in progress.
    pub(crate) fn lead_with_a_part(&mut self, cx: &mut Cx<'_>) {
        let appointed =
            self.config.as_ref().filter(|config| self.is_appointed(config) && self.is_new_term(config.term));
        let is_given_up = |config: &PgConfig| self.trust.may_lead_with_a_part(config.rest_given_up);
        let is_alone = |config: &&PgConfig| config.isr == [self.me.device] && is_given_up(config) && !self.forgetting;
        let Some(term) = appointed.filter(is_alone).map(|config| config.term) else { return };
        if !self.log.is_all_durable() || self.follower.running.is_some() {
            return;
        }
        if self.trust.is_complete() {
            self.commit_to(cx, self.log.last().seq); // Any of it may have been acknowledged (I11).
        } else {
            // The table lists requests whose data was never copied. Forget them: a client that retries one still has the data.
            self.sessions.truncate(Seq(0));
        }
        // Entries that are not committed may be about layers whose copy never came (I23). Those that a suspect store knows
        // beyond this log are not in order.
        let (pg, committed, last) = (self.me.pg, self.log.committed(), self.log.last().seq);
        self.sessions.truncate(committed);
        if last > committed || self.trust.may_have_unread_entries() {
            let after = self.trust.at_least_stored(committed);
            self.store(cx, Purpose::Nothing, Request::Truncate { pg, after });
        }
        self.trust.accept_loss();
        // Copies have versions of entries that never came. The order goes on beyond all of them, and has nothing in common with
        // that of other learners: they are compared by content.
        let first = Seq(self.trust.at_least_stored(last).0 + 2 * LEARNER_LAG_ENTRIES_MAX as u64);
        self.begin_anew(cx, Version { term, seq: first }, vec![TermStart { term, first }]);
        self.follower.unread.clear();
        cx.out.push(Action::RestGivenUp);
        self.activate(cx, term);
    }

    /// Takes the next step once it may be taken; several, if nothing holds them up.
    pub(crate) fn advance_activation(&mut self, cx: &mut Cx<'_>) {
        if self.lead().is_behind {
            return;
        }
        let term = self.lead().term;
        if self.is_at(ActivationStep::PersistPromise) && self.promise_durable >= term {
            self.become_role(Role::Activating(ActivationStep::WaitGrants));
        }
        if self.is_at(ActivationStep::WaitGrants) && self.now >= self.lead_from(cx.context) {
            // I14: nobody reads any more under a lease that this server granted.
            self.become_role(Role::Activating(ActivationStep::CollectTails));
            let now = self.now;
            for member in self.lead().members.values_mut() {
                member.progress_at = now;
            }
            self.ask_members(cx);
        }
        if self.is_at(ActivationStep::CollectTails)
            && self.all_required(|stage| matches!(stage, Stage::Streaming | Stage::Diverged))
        {
            self.become_role(Role::Activating(ActivationStep::Reconcile));
        }
        if self.is_at(ActivationStep::Reconcile) && self.all_required(|stage| stage == Stage::Streaming) {
            self.become_role(Role::Activating(ActivationStep::CommitEpochStart));
            // I11: with the first entry of the term the whole tail becomes part of the order: which of its entries the
            // old primary acknowledged cannot be known.
            let epoch = self.epoch();
            let seq = self.order(cx, None, EntryBody::EpochStart { epoch });
            self.lead().epoch_start = Some(seq);
            if mutants::is_on(Mutant::ServeBeforeEpochStart) {
                self.become_role(Role::Primary);
            }
        }
    }

    fn all_required(&self, fits: impl Fn(Stage) -> bool) -> bool {
        let Some(leader) = &self.leader else { return false };
        leader.members.iter().all(|(device, member)| !self.is_required(*device) || fits(member.stage))
    }

    /// From when on this replica may lead.
    pub(crate) fn lead_from(&self, context: &Context) -> Nanos {
        if mutants::is_on(Mutant::SkipLeaseWait) {
            return Nanos(0);
        }
        let certified = self.config.as_ref().is_some_and(|config| config.previous_certified_dead);
        context.leases.may_lead_from(self.me.pg, |server, incarnation| {
            // Certified, and the map knows a newer process of that server: the one that held the grant is gone.
            certified
                && self
                    .locations
                    .values()
                    .any(|location| location.server == server && location.incarnation > incarnation)
        })
    }

    /// True if the step allows to ask this member for its tail.
    fn may_ask(&self, device: DeviceId) -> bool {
        match self.role {
            Role::Primary => self.leader.as_ref().is_some_and(|leader| leader.transfer != TransferState::Released),
            Role::Activating(step) => step >= ActivationStep::CollectTails && self.is_required(device),
            _ => false,
        }
    }

    /// Asks every member that is connected and does not follow.
    pub(crate) fn ask_members(&mut self, cx: &mut Cx<'_>) {
        let devices: Members = self.lead().members.keys().copied().collect();
        for device in devices {
            let connected = self.peers.get(&device).is_some_and(|peer| peer.connected);
            let is_streaming = self.lead().members.get(&device).is_some_and(|member| member.stage == Stage::Streaming);
            if is_streaming || !connected || !self.may_ask(device) {
                continue;
            }
            let (now, epoch) = (self.now, self.epoch());
            let number = self.number();
            let term = self.lead().term;
            // A learner must know the configuration that takes it in: news that it was dropped before would have it forget what it has.
            // A member of the ISR was not dropped since this one leads.
            let must_know = if self.is_required(device) { Epoch(term.0) } else { epoch };
            let Some(member) = self.lead().members.get_mut(&device) else { continue };
            let due = match member.stage {
                Stage::Away { again } => now >= again,
                Stage::Asked { at, .. } => now.ms_since(at) >= ACTIVATE_AGAIN_MS,
                Stage::Streaming | Stage::Diverged | Stage::Newer => false,
            };
            if due {
                // The first question that is repeated keeps its number: an answer under way still counts.
                let ask = if let Stage::Asked { ask, .. } = member.stage { ask } else { number };
                if ask == number {
                    member.asked_in = epoch;
                }
                member.stage = Stage::Asked { ask, at: now };
                self.send(cx, device, term, PeerBody::Activate { ask, epoch: must_know });
            }
        }
    }

    /// A member has promised and says what it has.
    pub(crate) fn on_tail(
        &mut self,
        cx: &mut Cx<'_>,
        from: DeviceId,
        incarnation: ProcessIncarnation,
        ask: u64,
        tail: Tail,
    ) {
        let (now, own) = (self.now, self.me.device);
        let required = self.is_required(from);
        let Some(member) = self.lead().members.get_mut(&from) else { return };
        if !matches!(member.stage, Stage::Asked { ask: asked, .. } if asked == ask) {
            return;
        }
        (member.enrolled, member.enrolled_at, member.progress_at) = (Some(incarnation), now, now);
        let (acked_most, is_starved) = (member.acked_most, member.is_starved);
        cx.context.credits.granted(own, from, tail.grant);
        let common = self.log.common_with(tail.last, &tail.history);
        let complete = tail.complete && !tail.suspect;
        if required && complete && self.lacks_committed(&tail) {
            self.lead().is_behind = true;
            self.lead().members.get_mut(&from).expect("it has answered").stage =
                Stage::Away { again: now.plus_ms(BEHIND_AGAIN_MS) };
            cx.out.push(Action::Behind);
        } else if required {
            // An in-sync replica has everything that is committed and everything that it acknowledged; one that has not
            // is suspect (I12), and nothing is resent to it.
            if complete && common >= self.log.committed() && common >= tail.committed && common >= acked_most {
                self.follow_from(cx, from, ask, common);
            } else if let Some(member) = self.lead().members.get_mut(&from) {
                member.stage = Stage::Diverged;
            }
        } else if self.is_newer(&tail) {
            if let Some(member) = self.lead().members.get_mut(&from) {
                member.stage = Stage::Newer;
            }
        } else if !is_starved && complete && common >= tail.committed && self.may_catch_up_from(common) {
            // The shortcut: what it missed is all still here.
            self.follow_from(cx, from, ask, common);
        } else {
            // Complete through there: every layer of it is as of then, whenever it was last written.
            let has = if complete && common >= tail.committed { tail.committed } else { Seq(0) };
            self.reset_learner(cx, from, ask, has);
        }
    }

    /// True if this copy is about to lead without entries that a member knows as committed. It has acknowledged them (I9).
    fn lacks_committed(&self, tail: &Tail) -> bool {
        matches!(self.role, Role::Activating(_))
            && tail.committed > self.log.last().seq
            && !mutants::is_on(Mutant::LeadWhileBehind)
    }

    fn follow_from(&mut self, cx: &mut Cx<'_>, device: DeviceId, stream: u64, after: Seq) {
        let (now, commit) = (self.now, self.log.committed());

        let term = self.lead().term;
        let Some(member) = self.lead().members.get_mut(&device) else { return };
        member.start_stream(stream, after, now);
        self.send(cx, device, term, PeerBody::Follow { stream, after, commit });
    }

    /// The learner's content is compared with this one's, and its order starts from this one's state.
    fn reset_learner(&mut self, cx: &mut Cx<'_>, device: DeviceId, stream: u64, has: Seq) {
        let now = self.now;
        let through = self.log.version_at(self.log.committed());
        let nothing = crate::dedup::Sessions::default();
        let sessions = if mutants::is_on(Mutant::ForgetRequestsInResync) { &nothing } else { &self.sessions };
        let state = state::encode(&self.log, sessions, false, false);

        let term = self.lead().term;
        let Some(member) = self.lead().members.get_mut(&device) else { return };
        member.acked_most = Seq(0);
        member.start_stream(stream, through.seq, now);
        self.send(cx, device, term, PeerBody::Reset { stream, through, state });
        self.start_resync(cx, device, stream, has);
    }
}
