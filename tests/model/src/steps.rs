//! What can happen: which steps are possible in a state, and what each of them does.

use crate::state::{Change, Config, Entry, Leader, Lease, Phase, Proposal, Replica, State};
use crate::{Protocol, REPLICAS, Rule, Set};

/// Something happens. Replicas are named by their places; where two are, the first one is the primary or holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// The manager takes the primary for dead and appoints this one.
    Appoint(usize),
    /// The manager wants this one to lead next.
    NameTarget(usize),
    /// The manager drops a learner from the group.
    Drop(usize),
    /// The manager names it as a learner again.
    NameAgain,
    /// The manager decides upon a proposal, by its place.
    Decide(usize),
    /// A replica hears of a configuration, by its epoch; it may have missed others.
    Receive(usize, usize),
    /// I14: an appointed replica goes on.
    Lead(usize),
    /// A member promises the primary's term.
    Promise(usize, usize),
    /// All have promised: the first entry of the term is ordered.
    Start(usize),
    /// A member takes what it lacks of the primary's log, drops what is beyond it, and acknowledges it.
    Replicate(usize, usize),
    /// The primary commits what all have, and serves.
    Commit(usize),
    /// A client writes.
    Write(usize),
    /// A learner gets all that there is.
    Feed(usize, usize),
    /// The primary proposes to take a learner in.
    ProposeLearner(usize, usize),
    /// It proposes to do without a member.
    ProposeRemoval(usize, usize),
    /// A member grants the lease that it was asked for; a question that comes late or never is this step coming late or never.
    Grant(usize, usize),
    /// The time of the lease is over at its holder.
    ExpireAtHolder(usize, usize),
    /// It is over at the granter as well.
    ExpireAtGranter(usize, usize),
    /// A member gives the second replica a read grant.
    GrantReads(usize),
    /// The time of that member's read grant is over at the second replica.
    ReadsEndAtHolder(usize),
    /// It is over at the granter as well.
    ReadsEndAtGranter(usize),
    /// The primary has drained, and gives its leases back.
    Release(usize),
    /// A member hears that it does.
    ReceiveRelease(usize, usize),
    /// The primary asks for its target to lead.
    HandOver(usize),
    /// A process ends, and the next one begins.
    Restart(usize),
    /// Whatever an earlier process granted is over.
    Cool(usize),
    /// All managers are lost that knew more than the first configuration, and another one goes on with what the replicas tell.
    Recover,
}

impl Protocol {
    /// What can happen next.
    pub(crate) fn possible(&self, state: &State, steps: &mut Vec<Step>) {
        self.of_the_manager(state, steps);
        self.of_read_grants(state, steps);
        for at in self.replicas() {
            let replica = &state.replicas[at];
            let news = (replica.knows + 1..=state.configs.len()).filter(|epoch| !state.configs[epoch - 1].is_lost);
            steps.extend(news.map(|epoch| Step::Receive(at, epoch)));
            if state.restarts < self.bounds.restarts && replica.knows > 0 {
                steps.push(Step::Restart(at));
            }
            let is_forgotten = state.read_grants[at].got && !state.read_grants[at].owed;
            if replica.cooling && !is_forgotten && (0..REPLICAS).all(|holder| state.is_over_at_holder(holder, at)) {
                steps.push(Step::Cool(at));
            }
            for (granter, lease) in state.leases[at].into_iter().enumerate() {
                if lease.got {
                    steps.push(Step::ExpireAtHolder(at, granter));
                }
                // The drift margin: the holder stops first.
                if lease.owed && !lease.got {
                    steps.push(Step::ExpireAtGranter(at, granter));
                }
            }
            if let Some(leader) = &replica.leader {
                self.of_a_primary(state, at, leader, steps);
            }
        }
    }

    fn of_the_manager(&self, state: &State, steps: &mut Vec<Step>) {
        let may_recover = self.bounds.recovers && !state.is_recovered;
        if may_recover && state.configs.len() > 1 {
            steps.push(Step::Recover);
        }
        // The recovery is a decision, too.
        if state.configs.len() + usize::from(may_recover) >= self.bounds.configs {
            return;
        }
        let config = state.newest();
        let fit = |at: usize| config.isr.contains(at) || !self.keeps(Rule::AppointInSync);
        steps.extend(self.replicas().filter(|at| fit(*at)).map(Step::Appoint));
        if config.transfer_target.is_none() {
            steps.extend(config.isr.without(config.primary).iter().map(Step::NameTarget));
        }
        match config.dropped {
            None => {
                let has_something = |at: &usize| !config.isr.contains(*at) && !state.replicas[*at].log.is_empty();
                steps.extend((0..REPLICAS).filter(has_something).map(Step::Drop));
            }
            Some(_) => steps.push(Step::NameAgain),
        }
        let is_in_time =
            |proposal: &Proposal| proposal.epoch == state.configs.len() || !self.keeps(Rule::CompareEpochs);
        let all = state.proposals.iter().enumerate();
        steps.extend(all.filter(|(_, proposal)| is_in_time(proposal)).map(|(number, _)| Step::Decide(number)));
    }

    fn of_a_primary(&self, state: &State, at: usize, leader: &Leader, steps: &mut Vec<Step>) {
        let replica = &state.replicas[at];
        let others = self.required(state, at).without(at);
        match leader.phase {
            Phase::WaitGrants if self.may_lead(state, at) => steps.push(Step::Lead(at)),
            Phase::CollectPromises => {
                let willing = others.iter().filter(|other| {
                    !leader.promised.contains(*other) && state.replicas[*other].promised <= leader.term
                });
                steps.extend(willing.map(|other| Step::Promise(at, other)));
                if others.iter().all(|other| leader.promised.contains(other)) {
                    steps.push(Step::Start(at));
                }
            }
            Phase::Starting | Phase::Serving => {
                let follows = |other: &usize| {
                    let promised = state.replicas[*other].promised;
                    leader.promised.contains(*other)
                        && (promised == leader.term || !self.keeps(Rule::KeepPromises))
                        && state.replicas[*other].log != replica.log
                };
                steps.extend(others.iter().filter(follows).map(|other| Step::Replicate(at, other)));
                if self.committable(state, at, leader) > leader.committed && !self.waits_for_reader(state, at) {
                    steps.push(Step::Commit(at));
                }
                self.of_leases(state, at, leader, others, steps);
            }
            _ => {}
        }
        if leader.phase == Phase::Serving {
            self.of_a_serving_one(state, at, leader, steps);
        }
        if leader.phase == Phase::Released {
            let owing = |other: &usize| state.leases[at][*other].owed && state.replicas[*other].promised == leader.term;
            steps.extend(others.iter().filter(owing).map(|other| Step::ReceiveRelease(at, other)));
            let proposal = Proposal { epoch: replica.knows, by: at, change: Change::HandOver };
            if !state.proposals.contains(&proposal) {
                steps.push(Step::HandOver(at));
            }
        }
        let is_free = leader.adding.is_none() && leader.removing.is_none();
        if is_free && !matches!(leader.phase, Phase::WaitGrants | Phase::Released) {
            steps.extend(others.iter().map(|other| Step::ProposeRemoval(at, other)));
        }
    }

    fn of_leases(&self, state: &State, at: usize, leader: &Leader, others: Set, steps: &mut Vec<Step>) {
        for other in others.iter().filter(|other| leader.promised.contains(*other)) {
            let lease = state.leases[at][other];
            let is_excluded = state.replicas[other].promised > leader.term && self.keeps(Rule::ExcludeFromGrants);
            if !lease.got && !is_excluded {
                steps.push(Step::Grant(at, other));
            }
        }
    }

    fn of_a_serving_one(&self, state: &State, at: usize, leader: &Leader, steps: &mut Vec<Step>) {
        let log = &state.replicas[at].log;
        if state.writes < self.bounds.writes {
            steps.push(Step::Write(at));
        }
        let Some(config) = state.known(at) else { return };
        let is_free = leader.adding.is_none() && leader.removing.is_none();
        let is_learner = |other: &usize| !config.isr.contains(*other) && config.dropped != Some(*other);
        for learner in self.replicas().filter(is_learner) {
            let replica = &state.replicas[learner];
            let is_gone = state.known(learner).is_some_and(|config| config.dropped == Some(learner));
            let has_answered = leader.answered.contains(learner) || !self.keeps(Rule::AskLearnersAnew);
            let has_all = leader.promised.contains(learner) && leader.acks[learner] == log.len();
            if is_free && has_answered && has_all {
                if !state.read_grants[at].owed || !self.keeps(Rule::AddAfterReadGrants) {
                    steps.push(Step::ProposeLearner(at, learner));
                }
            } else if !is_gone && replica.promised <= leader.term {
                steps.push(Step::Feed(at, learner));
            }
        }
        let is_drained = leader.committed == log.len() && is_free;
        if config.transfer_target.is_some() && is_drained {
            steps.push(Step::Release(at));
        }
    }

    /// I14: no lease is left that binds it.
    fn may_lead(&self, state: &State, at: usize) -> bool {
        let certified = state.known(at).and_then(|config| config.certified);
        let free = |holder: usize| certified == Some(holder) || !state.leases[holder][at].owed;
        let cool = !state.replicas[at].cooling || !self.keeps(Rule::WaitAfterRestart);
        (cool && (0..REPLICAS).all(free)) || !self.keeps(Rule::WaitForGrants)
    }

    /// I9: what all members have whose word is needed.
    fn committable(&self, state: &State, at: usize, leader: &Leader) -> usize {
        let all = self.required(state, at).with(at);
        let least = all.iter().map(|member| leader.acks[member]).min().unwrap_or(0);
        if leader.start.is_some_and(|start| least >= start) { least } else { 0 }
    }

    /// Carries a step out.
    pub(crate) fn take(&self, state: &mut State, step: Step) {
        match step {
            Step::Appoint(at) => self.appoint(state, at),
            Step::NameTarget(at) => state.decide(|config| config.transfer_target = Some(at)),
            Step::Drop(at) => state.decide(|config| config.dropped = Some(at)),
            Step::NameAgain => state.decide(|config| config.dropped = None),
            Step::Decide(number) => self.decide(state, number),
            Step::Receive(at, epoch) => state.receive(at, epoch),
            Step::Lead(at) => state.lead(at).phase = Phase::CollectPromises,
            Step::Promise(at, other) => {
                let term = state.lead(at).term;
                state.replicas[other].promise(term);
                state.lead(at).promised = state.lead(at).promised.with(other);
            }
            Step::Start(at) => {
                let term = state.lead(at).term;
                state.append(at, Entry { term, write: 0 });
                let start = state.replicas[at].log.len();
                let leader = state.lead(at);
                leader.start = Some(start);
                leader.phase = if self.keeps(Rule::CommitEpochStart) { Phase::Starting } else { Phase::Serving };
            }
            Step::Replicate(at, other) => state.copy(at, other),
            Step::Commit(at) => self.commit(state, at),
            Step::Write(at) => {
                state.writes += 1;
                let entry = Entry { term: state.lead(at).term, write: state.writes };
                state.append(at, entry);
            }
            Step::Feed(at, learner) => {
                let term = state.lead(at).term;
                state.replicas[learner].promise(term);
                // Asked under a configuration that it does not know, it says nothing: one between may have dropped it.
                let knows = state.replicas[learner].knows >= state.replicas[at].knows;
                let leader = state.lead(at);
                leader.promised = leader.promised.with(learner);
                if knows {
                    leader.answered = leader.answered.with(learner);
                }
                state.copy(at, learner);
            }
            Step::ProposeLearner(at, learner) => {
                state.lead(at).adding = Some(learner);
                state.propose(at, Change::Add(learner));
            }
            Step::ProposeRemoval(at, member) => {
                state.lead(at).removing = Some(member);
                state.propose(at, Change::Remove(member));
            }
            Step::Grant(at, other) => {
                // A grant for a term that was given up binds nobody: the granter does not think of this group.
                let binds = state.replicas[other].promised <= state.lead(at).term;
                let lease = &mut state.leases[at][other];
                lease.got = true;
                lease.owed |= binds;
            }
            Step::ExpireAtHolder(at, other) => state.leases[at][other].got = false,
            Step::ExpireAtGranter(at, other) => state.leases[at][other].owed = false,
            Step::GrantReads(at) => state.read_grants[at] = Lease { got: true, owed: true },
            Step::ReadsEndAtHolder(at) => state.read_grants[at].got = false,
            Step::ReadsEndAtGranter(at) => state.read_grants[at].owed = false,
            Step::Release(at) => state.lead(at).phase = Phase::Released,
            Step::ReceiveRelease(at, other) => state.leases[at][other].owed = false,
            Step::HandOver(at) => state.propose(at, Change::HandOver),
            Step::Restart(at) => {
                state.restart(at);
                self.register(state, at);
            }
            Step::Cool(at) => state.replicas[at].cooling = false,
            Step::Recover => self.recover(state),
        }
        state.forget_leases_of_followers();
    }

    fn appoint(&self, state: &mut State, at: usize) {
        let (last, term) = (state.newest().clone(), state.configs.len() + 1);
        // Of the process that was appointed a newer one has come.
        let is_gone = state.replicas[last.primary].process > last.process || !self.keeps(Rule::CertifyOnlyTheGone);
        let certified = is_gone.then_some(last.primary);
        let process = state.replicas[at].process;
        state.decide(|config| {
            *config = Config { term, primary: at, process, transfer_target: None, certified, ..config.clone() }
        });
    }

    fn decide(&self, state: &mut State, number: usize) {
        let proposal = state.proposals.remove(number);
        let term = state.configs.len() + 1;
        match proposal.change {
            Change::Remove(member) => state.decide(|config| {
                config.isr = config.isr.without(member);
                config.transfer_target.take_if(|target| *target == member && self.keeps(Rule::AppointInSync));
            }),
            Change::Add(learner) => state.decide(|config| config.isr = config.isr.with(learner)),
            Change::HandOver => {
                let Some(target) = state.newest().transfer_target else { return };
                let process = state.replicas[target].process;
                state.decide(|config| {
                    let last = config.clone();
                    *config = Config { term, primary: target, process, transfer_target: None, certified: None, ..last };
                });
            }
        }
    }

    /// As `mdm-core` does it (`rescue`): the newest configuration that a replica knows, and the logs.
    fn recover(&self, state: &mut State) {
        let known = state.replicas.iter().map(|replica| replica.knows).max().unwrap_or_default().max(1);
        // Nothing of the old managers is on its way any more: none has led for a minute, and every server has answered since.
        state.configs.iter_mut().for_each(|config| config.is_lost = true);
        let (last, term) = (state.configs[known - 1].clone(), state.configs.len() + 1);
        state.is_recovered = true;
        let tail = |at: usize| {
            let log = &state.replicas[at].log;
            (log.last().map_or(0, |entry| entry.term), log.len())
        };
        let newest = (0..REPLICAS).map(|at| tail(at).0).max().unwrap_or_default();
        let is_led = state.replicas[last.primary].process == last.process;
        let stands = newest < last.term || newest == last.term && is_led || !self.keeps(Rule::CompareLogs);
        let counts = |at: &usize| last.isr.contains(*at) || tail(*at).0 >= last.term;
        let longest = (0..REPLICAS).filter(counts).map(tail).max().unwrap_or_default();
        let whole: Vec<usize> = (0..REPLICAS).filter(counts).filter(|at| tail(*at) == longest).collect();
        let isr = if stands { last.isr } else { Set::of(&whole) };
        let has_promised = |at: usize| state.replicas[at].promised > last.term;
        let next = if stands && !(0..REPLICAS).any(has_promised) {
            last
        } else {
            let primary = isr.iter().max_by_key(|at| tail(*at)).unwrap_or(last.primary);
            let process = state.replicas[primary].process;
            let dropped = last.dropped.filter(|at| !isr.contains(*at));
            Config { term, primary, process, isr, transfer_target: None, dropped, certified: None, ..last }
        };
        state.configs.push(next);
    }

    fn commit(&self, state: &mut State, at: usize) {
        let Some(leader) = state.replicas[at].leader.clone() else { return };
        // Without rules others may have cut its log.
        let through = self.committable(state, at, &leader).min(state.replicas[at].log.len());
        let log = state.replicas[at].log[..through].to_vec();
        let shared = log.len().min(state.order.len());
        state.forked |= log[..shared] != state.order[..shared];
        if log.len() > shared {
            state.order = log;
        }
        let leader = state.lead(at);
        leader.committed = through;
        if leader.phase == Phase::Starting {
            leader.phase = Phase::Serving; // I11
        }
    }
}

impl Replica {
    /// I7: on its device before it is answered.
    fn promise(&mut self, term: usize) {
        self.promised = term;
        self.leader.take_if(|leader| leader.term < term);
    }
}

impl State {
    /// The part as primary that the step speaks of.
    fn lead(&mut self, at: usize) -> &mut Leader {
        self.replicas[at].leader.as_mut().expect("the step was possible")
    }

    /// The newest configuration with a change is the next one (I1).
    fn decide(&mut self, change: impl FnOnce(&mut Config)) {
        let mut next = self.newest().clone();
        change(&mut next);
        self.configs.push(next);
    }

    fn receive(&mut self, at: usize, epoch: usize) {
        let config = self.configs[epoch - 1].clone();
        self.forget_read_grants(at);
        let replica = &mut self.replicas[at];
        replica.knows = epoch;
        match &mut replica.leader {
            Some(leader) if leader.term == config.term => {
                (leader.adding, leader.removing, leader.answered) = (None, None, Set::default());
            }
            leader => *leader = None,
        }
        if config.dropped == Some(at) {
            replica.log.clear();
        }
        if config.primary == at && config.term > replica.promised && config.process == replica.process {
            replica.promise(config.term);
            replica.leader = Some(Leader {
                term: config.term,
                phase: Phase::WaitGrants,
                promised: Set::of(&[at]),
                acks: [0; REPLICAS],
                answered: Set::default(),
                committed: 0,
                start: None,
                adding: None,
                removing: None,
            });
        }
    }

    fn append(&mut self, at: usize, entry: Entry) {
        self.replicas[at].log.push(entry);
        let length = self.replicas[at].log.len();
        self.lead(at).acks[at] = length;
    }

    fn copy(&mut self, at: usize, other: usize) {
        let log = self.replicas[at].log.clone();
        self.lead(at).acks[other] = log.len();
        self.replicas[other].log = log;
    }

    fn propose(&mut self, at: usize, change: Change) {
        let proposal = Proposal { epoch: self.replicas[at].knows, by: at, change };
        if let Err(place) = self.proposals.binary_search(&proposal) {
            self.proposals.insert(place, proposal);
        }
    }

    fn restart(&mut self, at: usize) {
        self.restarts += 1;
        self.forget_read_grants(at);
        self.read_grants[at].owed = false;
        let replica = &mut self.replicas[at];
        (replica.leader, replica.knows, replica.cooling) = (None, 0, true);
        replica.process += 1;
        for leases in &mut self.leases {
            leases[at].owed = false;
        }
    }

    /// Who does not lead holds no leases; what was granted to it runs out by itself.
    fn forget_leases_of_followers(&mut self) {
        for (replica, leases) in self.replicas.iter().zip(&mut self.leases) {
            if replica.leader.is_none() {
                leases.iter_mut().for_each(|lease| lease.got = false);
            }
        }
    }

    /// The holder does not hold what a process of the granter gave that is gone.
    fn is_over_at_holder(&self, holder: usize, granter: usize) -> bool {
        let lease = self.leases[holder][granter];
        !lease.got || lease.owed
    }
}
