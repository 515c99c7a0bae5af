//! One data server, as a pure state machine: its stores, its replicas, its leases and its clients, put together.
//!
//! The daemon and the simulator run exactly this. It is told what happens ([`Event`]) together with the time and says what is
//! to be done ([`Action`]); it has no clock, no randomness, no threads and does no I/O.
//!
//! ```text
//!                 map deltas, answers to commands                     Command, heartbeat()
//!                         ▼                                                  ▲
//!  clients ──open,──▶ ┌───────────────────────── Node ────────────────────────────┐ ──▶ replies
//!           requests  │ map   clients   groups (replicas)   peers, leases, credits │
//!  peers ───frames──▶ │ fences   drops   devices (formatters, openers, stores)     │ ──▶ frames to peers
//!                     └─────────────────────────────────────────────────────────────┘
//!                         ▲ completions                                      ▼ disk operations
//! ```
//!
//! The life of a process: open the devices that are known, register them, wait for a map at least as new as the
//! registration, then let the replicas act. Before that point no replica exists, so nothing of an older order can be
//! followed or acknowledged by a process that has not seen what was decided while it was away.
//!
//! Always true:
//! - a client's request reaches a replica only with rights that the map of this moment gives (I17, I18);
//! - all replicas of one step see one map; a replica exists only for a device that this process has open and presented;
//! - every queue has a bound in [`limits`].

pub mod limits;
mod orphans;

mod action;
mod capacity;
mod clients;
mod commands;
mod comparisons;
mod configs;
mod deadlines;
mod devices;
mod discards;
mod disk_meter;
mod disk_queue;
mod doubts;
mod drops;
mod erasure;
mod event;
mod fast_reads;
mod fences;
mod formats;
mod gains;
mod groups;
mod growth;
mod journals;
mod latencies;
mod layer_use;
mod loading;
mod lost_blocks;
mod map_store;
mod memory;
mod merge_room;
mod new_disks;
mod node;
mod opening;
mod outbox;
mod peers;
mod probes;
mod read_grants;
mod recollection;
mod rehearsal;
mod replica_steps;
mod replies;
mod report;
mod requests;
mod returning;
mod rights;
mod round_trips;
mod settled;
mod shares;
mod short_steps;
mod slices;
mod stall;
mod stores;
mod stripes;
mod throttle;
mod transport;
mod trees;
mod turn;

pub use action::{Action, CommandId, Notice, Severity};
pub use disk_meter::DiskHistogram;
pub use erasure::EraseOrder;
pub use event::{ClientOpen, CommandFailure, Event, KnownDevice, Settings};
pub use loading::recovered;
pub use map_store::{MapAction, MapEvent, MapStore};
pub use memory::MemoryLimits;
pub use new_disks::NewDisk;
pub use node::Node;
pub use opening::OpeningTask;
pub use report::{DeviceStats, OperationKind, OperationStats, Stats, latency_bounds_ns};
pub use sds_stripes::{EncodeTask, Encoded};
pub use slices::WorkLimits;
pub use transport::ClientBind;
