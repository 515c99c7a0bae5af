//! Placement groups of replicas, without a disk or a network. One program: each would be built with the whole world again.
#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

mod comparison;
mod dead_host;
mod fast_writes;
mod forced;
mod learners;
mod merges;
mod moves;
mod read_grants;
mod scenarios;
mod scrub_repair;
mod seeds;
mod suspect;
mod world;
