//! The data server as a process: wiring around `sds_node::Node`, which decides everything.
//!
//! ```text
//!  control runtime (1 thread)               event loop                         disk threads (sds-disk)
//!   follow the map  ──deltas──▶ ┌────────────────────────────────────┐ ──batches──▶ io_uring or threads
//!   commands       ◀──────────▶ │ sockets of clients and servers     │ ◀─completions──
//!   metrics        ◀──watch──── │ Node::step, then flush everything  │
//!                               │ heartbeats to the managers         │
//!                               └────────────────────────────────────┘
//! ```
//!
//! The event loop does nothing that blocks: files are opened, closed and written elsewhere, and other threads take in
//! the stores of devices. Heartbeats are sent only when the event loop has just made one, so that a server whose node hangs falls
//! silent, as it should.

pub mod allocator;
pub mod args;
pub mod blank_disks;
pub mod config;
pub mod erase;
pub mod health;
pub mod identity;
pub mod run;

mod control;
mod data;
mod device_list;
mod disks;
mod inbox;
mod label;
mod listen;
mod locate;
mod memory_limits;
mod metrics;
mod stored_map;
