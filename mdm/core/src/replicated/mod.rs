//! The first floor: the replicated state, and the effects of commands on it. A change here needs new log rules.

pub(crate) mod affected;
pub mod apply;
pub mod audit;
pub mod command;
pub mod events;
pub(crate) mod jobs;
pub mod limits;
pub mod mutes;
pub(crate) mod names;
pub(crate) mod nvme;
pub mod placement;
pub mod policies;
pub(crate) mod projects;
pub(crate) mod replication;
pub mod rules;
pub mod state;
