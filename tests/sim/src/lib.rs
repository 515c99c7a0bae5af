//! The whole of Ashlar in one thread, from one seed: members, servers and clients are the production cores; time, network
//! and disks are simulated. A seed draws a cluster, a load and a mix of faults; afterwards everything is healed and checked.
//!
//! Always true: equal seeds give equal runs, event for event, in any process.

pub mod backup_store;
pub mod check;
pub mod clock;
pub mod cluster;
pub mod core;
pub mod faults;
pub mod files;
pub mod full_pool;
pub mod growth;
pub mod history;
pub mod host;
pub mod jobs;
pub mod layouts;
pub mod marking;
pub mod marks;
pub mod net;
pub mod panics;
pub mod paths;
pub mod plan;
pub mod report;
pub mod rooms;
pub mod run;
pub mod shares;
pub mod shrink;
pub mod sites;
pub mod statements;
pub mod story;
pub mod trace;
pub mod workload;
pub mod world;

pub use rig::{disk, rng};
