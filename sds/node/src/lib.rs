//! One data server, as a pure state machine: its stores, its replicas, its leases and its clients, put together.
//!
//! The daemon and the simulator run exactly this. It is told what happens ([`Event`]) together with the time and says what is
//! to be done ([`Action`]); it has no clock, no randomness, no threads and does no I/O.
//!
//! ```text
//!   node/       Node: events in, actions out. It alone calls the tasks and the reports
//!   reports/    heartbeats, metrics, and the figures that they gather
//!   tasks/      commands, credit, fences, drops, tidying, coding and so on
//!   state       the owners together, and the rules that concern several of them
//!   devices/  groups/  peers/  clients/  volumes/      the owners, with private fields
//!   process     the time, the registration and the cluster map
//! ```
//!
//! Each floor imports only from those below it.
//!
//! The life of a process: open the devices that are known, register them, wait for a map at least as new as the
//! registration, then let the replicas act. Before that point no replica exists, so nothing of an older order can be
//! followed or acknowledged by a process that has not seen what was decided while it was away.
//!
//! Always true:
//! - a client's request reaches a replica only with rights that the map of this moment gives (I17, I18);
//! - all replicas of one step see one map; a replica exists only for a device that this process has open and presented;
//! - every queue has a bound in [`limits`].

mod action;
mod clients;
mod counters;
mod devices;
mod event;
mod groups;
pub mod limits;
mod map_store;
mod node;
mod peers;
mod process;
mod reports;
mod state;
mod tasks;
mod volumes;
mod work;

pub use action::{Action, DiskToErase, Notice, Severity};
pub use clients::transport::ClientBind;
pub use counters::{OperationKind, OperationStats, latency_bounds_ns};
pub use devices::disk_meter::DiskHistogram;
pub use devices::loading::recovered;
pub use devices::memory::MemoryLimits;
pub use devices::new_disks::NewDisk;
pub use devices::opening::OpeningTask;
pub use devices::reports::DeviceStats;
pub use event::{ClientOpen, CommandFailure, CommandId, Event, KnownDevice, Settings};
pub use limits::WorkLimits;
pub use map_store::{MapAction, MapEvent, MapStore};
pub use node::Node;
pub use reports::stats::Stats;
pub use sds_stripes::{EncodeTask, Encoded};
