//! Work that goes on over many steps. Each task is a type with private state, reads the [`crate::state::State`], and queues events for
//! replicas or returns what is to be done. Only the node calls them, and none knows another.

pub(crate) mod coding;
pub(crate) mod commands;
pub(crate) mod comparisons;
pub(crate) mod credit;
pub(crate) mod doubts;
pub(crate) mod drops;
pub(crate) mod fences;
pub(crate) mod losses;
pub(crate) mod orphans;
pub(crate) mod throttle;
pub(crate) mod tidying;
pub(crate) mod unlisted;
