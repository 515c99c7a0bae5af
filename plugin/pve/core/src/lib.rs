//! The decisions of the storage plugin for Proxmox VE.
//!
//! Each call of Proxmox is a [`Goal`]. It looks at fresh [`Facts`] and names one [`Step`]. The program carries that out,
//! and asks again. No progress is stored outside the system, so a call that was killed can be repeated.
//!
//! Always true:
//!
//! - A volume is never taken from a node that is online. That node is asked, and it refuses while the device is open.
//! - A volume is taken from an offline node only with quorum, and only by the node that has the guest's configuration.
//!   A template needs only the quorum.
//! - A volume is never taken from a host outside the cluster.
//! - Only the name makes a volume a disk. A snapshot or a temporary volume is never one.

mod cluster;
mod facts;
pub mod goals;
mod labels;
pub mod lvm;
mod names;
mod release;
mod step;
#[cfg(test)]
mod tests;

pub use cluster::{Cluster, Guest, Node};
pub use facts::{Device, Facts, Storage, Target};
pub use names::{Name, Prefix, device_path};
pub use step::{Goal, Outcome, Step};
