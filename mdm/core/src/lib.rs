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

pub mod admit;
pub mod advice;
mod affected;
pub mod alerts;
pub mod apply;
pub mod assessment;
pub mod audit;
mod blank_disks;
pub mod capacity;
pub mod command;
pub mod detector;
pub mod events;
pub mod first_table;
mod growth;
mod healing;
pub mod jobs;
mod kept;
pub mod latencies;
pub mod limits;
pub mod mutes;
pub mod nvme;
pub mod observed;
mod pace;
pub mod placement;
pub mod places;
pub mod policies;
pub mod projects;
#[cfg(test)]
mod random_tests;
pub mod reconcile;
#[cfg(test)]
mod released;
pub mod renewals;
pub mod replication;
pub mod rescue;
mod room;
pub mod rules;
mod slowness;
pub mod state;
mod survey;
#[cfg(test)]
mod testing;
pub mod versions;
pub mod view;
#[cfg(test)]
mod volume_table;
mod volume_use;
pub mod waits;
pub mod why_slow;

pub use apply::apply;
pub use command::{Applied, Command, Effect, LeaderCommand, LogEntry, PgUpdate, PgUpdateKind};
pub use observed::Observed;
pub use state::State;
