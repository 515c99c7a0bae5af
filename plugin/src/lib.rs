//! Docker's volumes on Ashlar: a volume plugin.
//!
//! ```text
//!   dockerd ──HTTP──▶ http ─▶ api ──▶ volumes: one task for each volume of this host
//!                              │           │  core::machine decides, `host` and `system` carry out
//!                              ▼           ▼
//!                           system (MDM: volumes, mappings)   host (sdc: devices; mkfs, mount, ..)
//! ```
//!
//! The tasks and all below them are shared with the CSI driver: see [`plugin_volumes`].

mod announce;
pub mod api;
mod ask;
pub mod check;
pub mod config;
pub mod core;
pub mod create;
pub mod discovery;
pub mod engine;
pub mod host;
pub mod http;
pub mod import;
pub mod join;
pub mod listen;
pub mod memory;
mod ownership;
mod podman;
pub mod prune;
mod removal;
pub mod restart;
pub mod run;
mod trial_system;
mod users;
pub mod volume_task;
pub mod wire;

pub use plugin_volumes::{scan, store, system, tools, trial};

pub mod volumes {
    //! The tasks of this host's Docker volumes.

    /// All tasks.
    pub type Volumes = plugin_volumes::volumes::Volumes<crate::volume_task::TaskContext>;
}
