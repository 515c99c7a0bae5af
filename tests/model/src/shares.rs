//! A model of how a share moves between its owners: the fence, the epoch, and the owner's lease.
//!
//! The owner of a share mounts its volume, and answers users from a cache. The fence stops its writes, but not these
//! answers. So it probes the volume with small writes, and each that succeeds is a lease from its beginning on.
//! Every message may come late, or never. Clocks run at the same rate.

use stateright::{Model, Property};

/// The length of a lease.
const LEASE_TICKS: u8 = 2;
/// Each is one mapping of the volume, to any host. A third one can meet the lease of the first.
const OWNERS: usize = 3;

/// A rule that a share cannot do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The next owner is mapped only after the fence of the last one holds.
    FenceFirst,
    /// An owner answers only while it has a lease.
    AnswerUnderLease,
    /// A lease counts from the beginning of its probe, not from the answer.
    LeaseFromBeginning,
    /// A new owner waits for one lease, unless the last one has stopped in order.
    WaitForLease,
    /// An orderly stop spares that wait only if the stopped owner had finished its own.
    InheritWait,
    /// Each start of the NFS server has a new epoch, also at the same owner.
    NewEpoch,
}

impl Rule {
    pub const ALL: [Self; 6] = [
        Self::FenceFirst,
        Self::AnswerUnderLease,
        Self::LeaseFromBeginning,
        Self::WaitForLease,
        Self::InheritWait,
        Self::NewEpoch,
    ];
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Unmapped,
    Waiting {
        ticks: u8,
    },
    Serving,
    Stopped {
        spares_wait: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Probe {
    /// What is left of the lease that it would give.
    ticks: u8,
    is_stored: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Owner {
    stage: Stage,
    is_fenced: bool,
    epoch: u8,
    probe: Option<Probe>,
    lease_ticks: u8,
    /// The user's write is in its cache.
    has_write: bool,
}

/// One write of a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Write {
    #[default]
    Unsent,
    /// The user sends it again if the commit is answered with another epoch.
    Cached {
        epoch: u8,
    },
    Synced,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    owners: [Owner; OWNERS],
    epoch: u8,
    has_restarted: bool,
    write: Write,
    is_on_volume: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Tick,
    Map,
    Fence,
    Start,
    /// The owner loses its cache, and keeps its mapping.
    Restart,
    Stop,
    SendProbe,
    StoreProbe,
    AnswerProbe,
    Write,
    Commit,
}

/// A share, with all its rules or without one.
pub struct Share {
    pub without: Option<Rule>,
}

pub const ONLY_NEWEST_ANSWERS: &str = "no owner answers after a later one has started";
pub const SYNCED_IS_STORED: &str = "what fsync has confirmed is on the volume";
const FAILS_OVER: &str = "a write is synced while a former owner still has it in its cache";
const HANDS_OVER: &str = "a new owner answers before the lease of the last one ends";

impl Owner {
    fn tick(&mut self) {
        self.lease_ticks = self.lease_ticks.saturating_sub(1);
        if let Some(probe) = &mut self.probe {
            probe.ticks = probe.ticks.saturating_sub(1);
        }
        if let Stage::Waiting { ticks } = &mut self.stage {
            *ticks = ticks.saturating_sub(1);
        }
    }
}

impl Share {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn answers(&self, owner: &Owner) -> bool {
        owner.stage == Stage::Serving && (owner.lease_ticks > 0 || !self.keeps(Rule::AnswerUnderLease))
    }

    fn is_possible(&self, state: &State, at: usize, step: Step) -> bool {
        let owner = &state.owners[at];
        let is_out = |last: &Owner| last.stage != Stage::Unmapped && (last.is_fenced || !self.keeps(Rule::FenceFirst));
        match step {
            Step::Tick => at == 0,
            Step::Map => owner.stage == Stage::Unmapped && state.owners[..at].iter().all(is_out),
            Step::Fence => owner.stage != Stage::Unmapped && !owner.is_fenced,
            Step::Start => owner.stage == Stage::Waiting { ticks: 0 },
            Step::Restart => owner.stage == Stage::Serving && !owner.is_fenced && !state.has_restarted,
            Step::Stop => matches!(owner.stage, Stage::Waiting { .. } | Stage::Serving),
            Step::SendProbe => owner.stage == Stage::Serving && owner.probe.is_none() && !owner.is_fenced,
            Step::StoreProbe => owner.probe.is_some() && !owner.is_fenced,
            Step::AnswerProbe => owner.probe.is_some_and(|probe| probe.is_stored),
            Step::Write => self.answers(owner) && state.write == Write::Unsent,
            Step::Commit => {
                let would_hang = owner.has_write && owner.is_fenced;
                self.answers(owner) && matches!(state.write, Write::Cached { .. }) && !would_hang
            }
        }
    }
}

impl Model for Share {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<(usize, Step)>) {
        use Step::{AnswerProbe, Commit, Fence, Map, Restart, SendProbe, Start, Stop, StoreProbe, Tick, Write};
        let kinds = [Tick, Map, Fence, Start, Restart, Stop, SendProbe, StoreProbe, AnswerProbe, Write, Commit];
        let all = (0..OWNERS).flat_map(|at| kinds.map(|step| (at, step)));
        steps.extend(all.filter(|(at, step)| self.is_possible(state, *at, *step)));
    }

    fn next_state(&self, state: &State, (at, step): (usize, Step)) -> Option<State> {
        let mut next = state.clone();
        let owner = &mut next.owners[at];
        match step {
            Step::Tick => next.owners.iter_mut().for_each(Owner::tick),
            Step::Map => {
                let is_spared =
                    state.owners[..at].last().is_none_or(|last| last.stage == Stage::Stopped { spares_wait: true });
                let waits = !is_spared && self.keeps(Rule::WaitForLease);
                owner.stage = Stage::Waiting { ticks: if waits { LEASE_TICKS } else { 0 } };
                next.epoch += 1;
                owner.epoch = next.epoch;
            }
            Step::Fence => owner.is_fenced = true,
            Step::Start => owner.stage = Stage::Serving,
            Step::Restart => {
                next.has_restarted = true;
                next.epoch += u8::from(self.keeps(Rule::NewEpoch));
                *owner = Owner { stage: Stage::Serving, epoch: next.epoch, ..Owner::default() };
            }
            Step::Stop => {
                let stage =
                    Stage::Stopped { spares_wait: owner.stage == Stage::Serving || !self.keeps(Rule::InheritWait) };
                *owner = Owner { stage, epoch: 0, probe: None, has_write: false, ..*owner };
            }
            Step::SendProbe => owner.probe = Some(Probe { ticks: LEASE_TICKS, is_stored: false }),
            Step::StoreProbe => owner.probe.as_mut()?.is_stored = true,
            Step::AnswerProbe => {
                let left = owner.probe.take()?.ticks;
                owner.lease_ticks = if self.keeps(Rule::LeaseFromBeginning) { left } else { LEASE_TICKS };
            }
            Step::Write => {
                owner.has_write = true;
                next.write = Write::Cached { epoch: owner.epoch };
            }
            Step::Commit => {
                next.is_on_volume |= std::mem::take(&mut owner.has_write);
                let is_same_epoch = state.write == Write::Cached { epoch: owner.epoch };
                next.write = if is_same_epoch { Write::Synced } else { Write::Unsent };
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONLY_NEWEST_ANSWERS, |model: &Self, state: &State| {
                let mut later = state.owners.iter().skip_while(|owner| !model.answers(owner)).skip(1);
                later.all(|owner| owner.stage != Stage::Serving)
            }),
            Property::always(SYNCED_IS_STORED, |_, state: &State| state.write != Write::Synced || state.is_on_volume),
            Property::sometimes(FAILS_OVER, |_, state: &State| {
                state.write == Write::Synced && state.owners[0].has_write
            }),
            Property::sometimes(HANDS_OVER, |model: &Self, state: &State| {
                model.answers(&state.owners[1]) && state.owners[0].lease_ticks > 0
            }),
        ]
    }
}
