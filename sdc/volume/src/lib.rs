//! Ashlar volumes for programs: encrypted, limited and measured, without NBD or a block device. The daemon `sdc` is built on it.
//!
//! A program joins a system as a data client ([`identity::join`], or `sdc join`), and an administrator maps volumes to that client.
//! [`host::Host`] connects to the system. [`mapping::MappedVolume::open`] opens a volume once. A server implements
//! [`mapping::Frontend`] instead, and [`mapping::MappedVolume::run`] reopens the volume for as long as it is mapped.
//!
//! Requests wait through failovers and restarts. They fail only with an [`sdc_client::io::IoError`], which no retry can mend.
//!
//! # Example
//!
//! ```no_run
#![doc = include_str!("../examples/volume.rs")]
//! ```

pub mod content;
pub mod copy;
pub mod data_thread;
pub mod host;
pub mod identity;
pub mod keys;
pub mod limiter;
pub mod link;
pub mod mapping;
pub mod metrics;
pub mod moving;
pub mod volume;

const BLOCK: u64 = sds_api::block::BLOCK_BYTES as u64;
