//! The third floor: the commands that the leader proposes, and the state that a rescue builds.

pub(crate) mod applications;
pub mod detector;
pub mod first_table;
pub(crate) mod jobs;
pub mod reconcile;
pub(crate) mod replication;
pub mod rescue;
pub mod seat;
