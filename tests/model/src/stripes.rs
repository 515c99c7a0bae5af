//! A model of the encoding, filling and deletion of stripes (I58 to I60).
//!
//! It has one layer, two copies, two terms, and one position of a row, with its holder and a spare device. The rules treat all
//! positions alike, so the others are only assumed: a fill can always decode. The log is taken as given. A stripe is made only once,
//! so I57 holds by construction. Orders may come late or never, and a deposed primary goes on.
//!
//! The model allows more than the code. A holder obeys any primary, and a device forgets a position as soon as it has left it.
//!
//! | here | there |
//! |---|---|
//! | [`Step::Capture`] .. [`Step::Order`] | `sds-stripes`: `primary/encoder/batch`; `sds-replica`: `recode` |
//! | [`Step::BeginFill`] .. [`Step::Complete`] | `sds-stripes`: `primary/filler`, `primary/repair` |
//! | [`Step::BeginSweep`] .. [`Step::OrderDeletion`] | `sds-stripes`: `primary/sweeper`, `member` |
//! | [`Step::Deliver`], [`Step::Forget`] | `sds-stripes`: `holder` |
//! | [`Step::Move`] .. [`Step::Remove`], [`Step::Complete`] | `mdm-core`: `replicated/apply/rows` |

mod state;
mod steps;

pub use state::{Order, State};
pub use steps::Step;

use stateright::{Model, Property};

use state::WHOLE;

/// I58.
pub const KEEPS_CONTENT: &str = "an encoding changes no content";
/// I58, I59.
pub const HOLDER_IS_WHOLE: &str = "a complete holder has its shard of every stripe that a copy needs";
/// I60.
pub const DELETED_STAYS_DEAD: &str = "no copy needs a stripe whose deletion was ordered";
/// A stripe outlives its holder.
pub const MOVES: &str = "a spare device has become the complete holder of a stripe";
/// Space comes back.
pub const DELETES: &str = "the shard of a stripe that was in use is deleted";

/// A rule that stripes cannot do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// I58: an encoding is ordered only when its shards are durable.
    ShardsDurable,
    /// I58: only if the layer is as it was captured.
    VersionUnchanged,
    /// I58: only if the position has the same holder since the same time.
    RowUnchanged,
    /// I59: a fill begins only when all ordered encodings are committed.
    FillWaitsForEntries,
    /// I59: what a fill has found counts only while the position's `since` stays.
    CompareSince,
    /// I59: a fill ends with a checkpoint of every copy.
    FillWaitsForCheckpoints,
    /// I59: a holder adds the pages of a put to those that it has.
    PutKeepsPages,
    /// I60: a primary deletes only when the first entry of its term is committed.
    DeleteAfterEpochStart,
    /// I60: never of a batch that may still get its entry.
    SpareRunningBatch,
    /// I60: an entry that is not applied names its stripe.
    EntriesAreNames,
    /// I60: a copy gives its names only after its next checkpoint.
    AnswerAfterCheckpoint,
    /// I59, I60: a copy that has lost committed entries answers only when it has them again.
    AnswerWithAllCommitted,
}

impl Rule {
    pub const ALL: [Self; 12] = [
        Self::ShardsDurable,
        Self::VersionUnchanged,
        Self::RowUnchanged,
        Self::FillWaitsForEntries,
        Self::CompareSince,
        Self::FillWaitsForCheckpoints,
        Self::PutKeepsPages,
        Self::DeleteAfterEpochStart,
        Self::SpareRunningBatch,
        Self::EntriesAreNames,
        Self::AnswerAfterCheckpoint,
        Self::AnswerWithAllCommitted,
    ];
}

/// How far the model goes. A state holds what is left of each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Stripes that are begun; at most two.
    pub stripes: u8,
    /// Writes of the whole layer.
    pub writes: u8,
    /// Moves, cancelled moves, damaged devices and removed holders.
    pub row_changes: u8,
    /// The second copy may become the primary.
    pub fails_over: bool,
    /// A journal may lose its end.
    pub tears: bool,
}

/// The rules of stripes, all or without one.
#[derive(Clone, Copy, Debug)]
pub struct Stripes {
    /// How far it goes.
    pub bounds: Bounds,
    /// The rule that is left out.
    pub without: Option<Rule>,
}

impl Stripes {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

impl Model for Stripes {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::first(self.bounds)]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        Step::all(state, steps);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        self.take(&mut next, step).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(KEEPS_CONTENT, |_, state: &State| !state.has_changed_content),
            Property::always(HOLDER_IS_WHOLE, |_, state: &State| {
                let holder = state.row.complete_holder();
                holder.is_none_or(|holder| state.needed().all(|stripe| state.pages(holder, stripe) == WHOLE))
            }),
            Property::always(DELETED_STAYS_DEAD, |_, state: &State| {
                state.needed().all(|stripe| !state.is_condemned[usize::from(stripe)])
            }),
            Property::sometimes(MOVES, |_, state: &State| {
                state.row.complete_holder() == Some(1) && state.needed().next().is_some()
            }),
            Property::sometimes(DELETES, |_, state: &State| {
                state.was_ordered(0) && state.is_condemned[0] && state.pages(0, 0) == 0 && state.row.since == 0
            }),
        ]
    }
}
