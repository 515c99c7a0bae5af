//! A model of how the paths of an NVMe host take a volume over: fence, then proof, then work (I30, I35).
//!
//! The host writes one block, with one value after the other. At any moment it may give a controller up and send its write on another
//! path, as Linux does. Targets are not told. Every message may come late, or never.

use stateright::{Model, Property};

/// The host has used all of them when it has given up all but one.
const PATHS: usize = 3;
const WRITES: u8 = 2;

/// A rule that the take-over cannot do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Data servers refuse the writes of older sessions.
    Fence,
    /// A path works only after its host has reacted on its controller.
    Proof,
    /// That reaction must be to an event that was sent after the fence.
    ProofAfterFence,
    /// A fenced session is not opened again without a new proof.
    NoReopening,
}

impl Rule {
    pub const ALL: [Self; 4] = [Self::Fence, Self::Proof, Self::ProofAfterFence, Self::NoReopening];
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Proof {
    #[default]
    None,
    /// An event is on its way to the host.
    Asked,
    /// The host has reacted.
    Given,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Path {
    is_given_up: bool,
    /// A write in the socket or the queue of the target.
    command: Option<u8>,
    /// A write on its way to the data servers, with its session's generation.
    request: Option<(u8, u8)>,
    answer: Option<u8>,
    /// The generation of its session, once the fence holds.
    session: Option<u8>,
    proof: Proof,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    paths: [Path; PATHS],
    /// The path on which the host waits for its present write.
    waits_on: Option<usize>,
    /// The last value whose write the host knows to have succeeded.
    acknowledged: u8,
    generation: u8,
    block: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Send,
    GiveUp,
    Fence,
    AskProof,
    React,
    Submit,
    Store,
    Answer,
    /// The target learns that its session is fenced.
    EndSession,
}

/// The take-over, with all its rules or without one.
pub struct TakeOver {
    pub without: Option<Rule>,
    /// Openings of the volume.
    pub generations: u8,
}

pub const NO_GHOST: &str = "no write lands over a later one that has succeeded";
pub const FAILS_OVER: &str = "all writes succeed although a controller was given up";

impl TakeOver {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn is_possible(&self, state: &State, at: usize, step: Step) -> bool {
        let path = state.paths[at];
        match step {
            Step::Send => state.waits_on.is_none() && !path.is_given_up && state.acknowledged < WRITES,
            Step::GiveUp => !path.is_given_up,
            Step::Fence => path.command.is_some() && path.session.is_none() && state.generation < self.generations,
            Step::AskProof => {
                path.proof == Proof::None && (path.session.is_some() || !self.keeps(Rule::ProofAfterFence))
            }
            Step::React => path.proof == Proof::Asked && !path.is_given_up,
            Step::Submit => {
                path.command.is_some()
                    && path.session.is_some()
                    && (path.proof == Proof::Given || !self.keeps(Rule::Proof))
            }
            Step::Store => path.request.is_some(),
            Step::Answer => path.answer.is_some() && state.waits_on == Some(at),
            Step::EndSession => path.session.is_some_and(|own| own < state.generation),
        }
    }
}

impl Model for TakeOver {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<(usize, Step)>) {
        use Step::{Answer, AskProof, EndSession, Fence, GiveUp, React, Send, Store, Submit};
        let all = (0..PATHS).flat_map(|at| {
            [Send, GiveUp, Fence, AskProof, React, Submit, Store, Answer, EndSession].map(|step| (at, step))
        });
        steps.extend(all.filter(|(at, step)| self.is_possible(state, *at, *step)));
    }

    fn next_state(&self, state: &State, (at, step): (usize, Step)) -> Option<State> {
        let mut next = state.clone();
        let path = &mut next.paths[at];
        match step {
            Step::Send => (path.command, next.waits_on) = (Some(state.acknowledged + 1), Some(at)),
            Step::GiveUp => (path.is_given_up, next.waits_on) = (true, state.waits_on.filter(|other| *other != at)),
            Step::Fence => (path.session, next.generation) = (Some(state.generation + 1), state.generation + 1),
            Step::AskProof => path.proof = Proof::Asked,
            Step::React => path.proof = Proof::Given,
            Step::Submit => path.request = path.command.take().zip(path.session),
            Step::Store => match path.request.take()? {
                (value, generation) if generation == state.generation || !self.keeps(Rule::Fence) => {
                    (next.block, path.answer) = (value, Some(value))
                }
                // The host gets a path error, and sends the write again.
                _ => next.waits_on = state.waits_on.filter(|other| *other != at),
            },
            Step::Answer => (next.acknowledged, next.waits_on) = (path.answer.take()?, None),
            Step::EndSession => {
                path.session = None;
                if self.keeps(Rule::NoReopening) {
                    path.proof = Proof::None;
                }
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_GHOST, |_, state: &State| state.block >= state.acknowledged),
            Property::sometimes(FAILS_OVER, |_, state: &State| {
                state.acknowledged == WRITES
                    && state.paths.iter().any(|path| path.is_given_up && path.request.is_some())
            }),
        ]
    }
}
