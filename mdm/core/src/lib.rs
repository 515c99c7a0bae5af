//! The decisions of the metadata manager: the state of the system, the effect of every command on it, and the commands that
//! should follow.
//!
//! Pure: no clock, no randomness, no I/O, no order that depends on a hash. Every member of the group applies the same log
//! and holds the same [`State`], byte for byte ([`State::digest`]). The leader also keeps what it has observed
//! ([`Observed`]), from which the [`detector`] and the [`reconcile`]rs propose further commands. All of those are
//! compare-and-set, so a proposal that comes late, twice, or from a deposed leader changes nothing.
//!
//! ```text
//!  people, daemons ----> LogEntry --(Raft)--> apply(State, entry) -> Applied{result, effects}
//!  heartbeats ---------> Observed ---> detector, reconcilers ---> Command ---> LogEntry ...
//! ```
//!
//! The crate has four floors: `replicated`, `observed`, `planning` and `answers`. Each imports only from those before
//! it.

mod answers;
pub mod observed;
mod planning;
mod replicated;

#[cfg(test)]
mod coding_tests;
#[cfg(test)]
mod random_tests;
#[cfg(test)]
mod released;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod volume_table;

pub use answers::{admit, advice, alerts, assessment, places, shares, view, why_slow};
pub use observed::Observed;
pub use observed::{capacity, latencies, renewals, versions, waits};
pub use planning::{detector, first_table, reconcile, rescue, seat};
pub use replicated::apply::apply;
pub use replicated::command::{
    Applied, Command, Effect, LeaderCommand, LogEntry, PgUpdate, PgUpdateKind, RowChange, RowUpdate,
};
pub use replicated::state::State;
pub use replicated::{apply, audit, command, events, limits, mutes, placement, policies, rules, state};

/// How full the volumes of containers are, and who uses them.
pub mod file_systems {
    pub use crate::observed::file_systems::{Reporter, report, views};
}

/// Moves, backups and restores.
pub mod jobs {
    pub use crate::answers::backup_stores::views as backup_stores;
    pub use crate::answers::jobs::{find_view, views};
    pub use crate::answers::protection::protection;
    pub use crate::observed::backup_stores::report as report_store;
    pub use crate::observed::catalogues::{report as report_catalogue, views as catalogues};
    pub use crate::observed::runners::Runners;
    pub use crate::replicated::jobs::{JobAction, Runner, SnapshotUse};
}

/// How far local volumes have followed their users.
pub mod local {
    pub use crate::planning::reconcile::local::localities;
}

/// NVMe targets and hosts.
pub mod nvme {
    pub use crate::observed::nvme::{Targets, admit};
}

/// What an account with a project may ask, and sees.
pub mod projects {
    pub use crate::answers::projects::{restrict, volumes_since};
    pub use crate::replicated::projects::{check_command, check_query};
}

/// Replication to a second system.
pub mod replication {
    pub use crate::answers::failover::preview;
    pub use crate::answers::replication::{groups, outcome};
    pub use crate::observed::replicators::{Replicators, admit};
    pub use crate::replicated::replication::plan::Step;
}
