//! A model of the choice of a primary after a power cut (F5).
//!
//! A journal that ends in a bad frame was probably torn in a write that nobody has acknowledged. But the frame may also
//! be an acknowledged one that has rotted since. Its server cannot tell the two apart.

use stateright::{Model, Property};

/// The primary has every acknowledged write.
pub const NOTHING_LOST: &str = "the primary has every acknowledged write";
/// A group is served although a server stays off and all others have bad frames.
pub const GOES_ON: &str = "torn copies go on without an absent one";

const WRITES: u8 = 2;

/// The model.
#[derive(Clone, Copy, Debug)]
pub struct TornEnds {
    /// In-sync copies.
    pub copies: usize,
    /// A copy with a bad last frame leads only if so many copies were heard.
    pub witnesses: usize,
    /// Disks whose last frame may rot.
    pub rotting_disks: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Journal {
    frames: u8,
    has_bad_end: bool,
    is_heard: bool,
}

/// One group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    journals: Vec<Journal>,
    acknowledged: u8,
    is_cut: bool,
    rotted: u8,
    primary: Option<Journal>,
}

/// What can happen. The numbers are places of copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Write(usize),
    CutPower,
    Tear(usize),
    Rot(usize),
    Report(usize),
    Appoint,
}

impl Model for TornEnds {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State { journals: vec![Journal::default(); self.copies], ..State::default() }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.primary.is_some() {
            return;
        }
        steps.push(if state.is_cut { Step::Appoint } else { Step::CutPower });
        for (at, journal) in state.journals.iter().enumerate().filter(|(_, journal)| !journal.is_heard) {
            let may_rot = journal.frames > 0 && state.rotted < self.rotting_disks;
            steps.extend((!state.is_cut && journal.frames < WRITES).then_some(Step::Write(at)));
            steps.extend((state.is_cut && may_rot).then_some(Step::Rot(at)));
            steps.extend([Step::Tear(at), Step::Report(at)].into_iter().filter(|_| state.is_cut));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Write(at) => {
                next.journals[at].frames += 1;
                next.acknowledged = next.journals.iter().map(|journal| journal.frames).min()?;
            }
            Step::CutPower => next.is_cut = true,
            Step::Tear(at) => next.journals[at].has_bad_end = true,
            Step::Rot(at) => {
                next.journals[at].frames -= 1;
                next.journals[at].has_bad_end = true;
                next.rotted += 1;
            }
            Step::Report(at) => next.journals[at].is_heard = true,
            Step::Appoint => {
                let heard = || state.journals.iter().filter(|journal| journal.is_heard);
                let able = heard().filter(|journal| !journal.has_bad_end || heard().count() >= self.witnesses);
                next.primary = Some(*able.max_by_key(|journal| journal.frames)?);
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOTHING_LOST, |_, state: &State| {
                state.primary.is_none_or(|primary| primary.frames >= state.acknowledged)
            }),
            Property::sometimes(GOES_ON, |_, state: &State| {
                state.primary.is_some()
                    && state.journals.iter().all(|journal| journal.has_bad_end)
                    && state.journals.iter().any(|journal| !journal.is_heard)
            }),
        ]
    }
}
