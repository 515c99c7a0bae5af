//! A model of replication between two sites: cuts, eras, failover, and the planned change of roles.
//!
//! A *cut* is a snapshot that the source ships as its difference from a *base*. An *era* is a period with one source. The volumes are a
//! set of writes. Each step is one entry in a site's log, so a crash of a site or a replicator only delays steps and messages. A message
//! that was sent may arrive at any time, any number of times, or never. Losses of data and rescues of managers are not modelled.

mod steps;

use std::collections::BTreeSet;

use stateright::{Model, Property};

pub use steps::Step;

/// A rule that replication cannot do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// One site takes only even eras, and the other only odd ones.
    OwnEras,
    /// A failover takes an era above the one that the site has offered.
    AboveOfferedEra,
    /// Only a target takes cuts.
    LandOnlyAtTarget,
    /// A target takes no cut that is older than its newest.
    LandInOrder,
    /// A target takes no cut whose base it lacks.
    CheckBase,
    /// A target restores the base before it applies a difference.
    RestoreBase,
    /// A source keeps its older cuts until the target has confirmed a newer one.
    KeepUntilConfirmed,
    /// A target keeps the base of its newest cut.
    KeepBase,
    /// An old source keeps a snapshot of its volumes when it becomes a target.
    SnapshotBeforeFollowing,
    /// The last cut of a switchover is taken after writes are fenced.
    FenceBeforeLastCut,
    /// The old source of a switchover becomes a target only if the new era began with its last cut.
    CompareLastCut,
    /// Only the other site's answer cancels a switchover.
    CancelWithPeer,
    /// That site first records that it will never take the offered era.
    RecordVoidEra,
}

impl Rule {
    pub const ALL: [Self; 13] = [
        Self::OwnEras,
        Self::AboveOfferedEra,
        Self::LandOnlyAtTarget,
        Self::LandInOrder,
        Self::CheckBase,
        Self::RestoreBase,
        Self::KeepUntilConfirmed,
        Self::KeepBase,
        Self::SnapshotBeforeFollowing,
        Self::FenceBeforeLastCut,
        Self::CompareLastCut,
        Self::CancelWithPeer,
        Self::RecordVoidEra,
    ];
}

/// One bit for each write, or for each cut.
type Set = u8;
/// Cuts are numbered in the order in which they are taken. Both sites begin with cut 0.
type Cut = u8;
type Era = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Source,
    /// A source whose writes are fenced for a switchover, with its last cut once that is taken.
    HandingOver(Option<Cut>),
    /// A source that has heard of a higher era. Its hosts may still write.
    OutOfDate,
    Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Site {
    role: Role,
    /// The highest that it knows.
    era: Era,
    /// The highest era that it has offered, or has promised not to take.
    offered: Era,
    volumes: Set,
    /// What it has kept in snapshots when it became a target.
    kept: Set,
    cuts: Set,
    /// What a failover uses: the cut that landed last, or else the last that the site took.
    newest: (Era, Cut),
    /// The cut for whose confirmation it waits.
    pending: Option<Cut>,
}

impl Site {
    fn has(&self, cut: Cut) -> bool {
        self.cuts & 1 << cut != 0
    }

    fn is_writable(&self) -> bool {
        matches!(self.role, Role::Source | Role::OutOfDate)
    }

    fn is_source(&self) -> bool {
        matches!(self.role, Role::Source | Role::HandingOver(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// The sender is the source of this era. `first`: the cut that its volumes equalled when the era began, if it was a target.
    Hello {
        era: Era,
        first: Option<Cut>,
    },
    /// The receiver chooses any of these bases.
    Cut {
        era: Era,
        cut: Cut,
        bases: Set,
    },
    Whole(Cut),
    Offer {
        era: Era,
        last: Cut,
    },
    Cancel(Era),
    Cancelled(Era),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    sites: [Site; 2],
    /// Each with its receiver.
    messages: BTreeSet<(usize, Message)>,
    /// What each cut has at the site that took it.
    contents: Vec<Set>,
    writes: u8,
    commands: u8,
    /// The sites at which a failover was commanded.
    failovers: [bool; 2],
    has_wrong_cut: bool,
}

impl State {
    fn answered(&self) -> Set {
        (1 << self.writes) - 1
    }

    fn was_planned(&self) -> bool {
        self.failovers == [false; 2]
    }

    /// True if this site is the source, and the other has a cut of its era.
    fn is_followed(&self, source: usize) -> bool {
        let (own, other) = (self.sites[source], self.sites[1 - source]);
        own.role == Role::Source && other.role == Role::Target && other.newest.0 == own.era
    }
}

/// Replication, with all its rules or without one.
pub struct Eras {
    pub without: Option<Rule>,
    pub writes: u8,
    /// Cuts after the first.
    pub cuts: usize,
    /// Failovers and switchovers.
    pub commands: u8,
}

pub const ONE_SOURCE: &str = "an era has one source";
pub const CUTS_ARE_EQUAL: &str = "a whole cut equals that of the source";
pub const COMMON_CUT: &str = "both sites keep a common cut";
pub const NOTHING_IS_LOST: &str = "every answered write is in a volume, a cut or a kept snapshot";
pub const PLANNED_IS_LOSSLESS: &str = "without a failover, a site that takes writes is the only one, and has all";
pub const FAILOVER_STANDS: &str = "no message undoes the only failover";

impl Model for Eras {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        let site =
            |role| Site { role, era: 0, offered: 0, volumes: 0, kept: 0, cuts: 1, newest: (0, 0), pending: None };
        vec![State {
            sites: [site(Role::Source), site(Role::Target)],
            messages: BTreeSet::new(),
            contents: vec![0],
            writes: 0,
            commands: 0,
            failovers: [false; 2],
            has_wrong_cut: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<(usize, Step)>) {
        steps.extend((0..2).flat_map(|at| Step::LOCAL.map(|step| (at, step))));
        for &(at, message) in &state.messages {
            match message {
                Message::Cut { era, cut, bases } => {
                    let bases = (0..cut).filter(|base| bases & 1 << base != 0);
                    steps.extend(bases.map(|base| (at, Step::Land { era, cut, base })));
                }
                _ => steps.push((at, Step::Receive(message))),
            }
        }
    }

    fn next_state(&self, state: &State, (at, step): (usize, Step)) -> Option<State> {
        let mut next = state.clone();
        self.take(&mut next, at, step)?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_SOURCE, |_, State { sites: [one, other], .. }| {
                !(one.is_source() && other.is_source() && one.era == other.era)
            }),
            Property::always(CUTS_ARE_EQUAL, |_, state: &State| !state.has_wrong_cut),
            Property::always(COMMON_CUT, |_, State { sites: [one, other], .. }| one.cuts & other.cuts != 0),
            Property::always(NOTHING_IS_LOST, |_, state: &State| {
                state.sites.iter().fold(0, |all, site| all | site.volumes | site.kept) == state.answered()
            }),
            Property::always(PLANNED_IS_LOSSLESS, |_, state: &State| {
                let mut writable = state.sites.iter().filter(|site| site.is_writable());
                !state.was_planned()
                    || writable.next().is_none_or(|site| site.volumes == state.answered()) && writable.next().is_none()
            }),
            Property::always(FAILOVER_STANDS, |_, state: &State| {
                (0..2).all(|at| {
                    !state.failovers[at] || state.failovers[1 - at] || state.sites[at].role != Role::OutOfDate
                })
            }),
            Property::sometimes("the roles change there and back as planned", |_, state: &State| {
                state.was_planned() && state.sites[0].era > 0 && state.sites[0].role == Role::Source && state.writes > 0
            }),
            Property::sometimes("a switchover is cancelled", |_, State { sites: [one, other], .. }| {
                one.role == Role::Source && one.era == 0 && other.offered > 0
            }),
            Property::sometimes("the old source follows, and keeps what only it had", |_, state: &State| {
                state.is_followed(1) && state.sites[0].kept & !state.sites[1].volumes != 0
            }),
        ]
    }
}
