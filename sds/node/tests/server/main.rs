//! A data server as a machine, without a disk or a network.
#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

mod comparisons;
mod cost;
mod credits;
mod devices;
mod fast_reads;
mod life;
mod lost_blocks;
mod map_store;
mod memory;
mod opening;
mod protected;
mod quiet;
mod recollection;
mod snapshots;
mod world;

#[global_allocator]
static COUNTING: allocations::Counting = allocations::Counting;
