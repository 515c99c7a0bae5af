//! The top floor: what the leader tells people, in views, alerts, advice and refusals.

pub mod admit;
pub mod advice;
pub mod alerts;
pub mod assessment;
pub(crate) mod backup_stores;
mod coding_estimates;
pub(crate) mod failover;
mod forecast;
pub(crate) mod jobs;
pub mod places;
pub(crate) mod projects;
pub(crate) mod protection;
pub(crate) mod replication;
mod schemes;
pub mod shares;
mod trash;
pub mod view;
pub mod why_slow;
