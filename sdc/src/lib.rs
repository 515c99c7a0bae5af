//! The data client's daemon as a library: wiring of `sdc-client` (volume I/O), `sdc-nbd` (server and devices) and the
//! metadata manager's client.
//!
//! | module | owns |
//! |---|---|
//! | [`config`], [`check`] | the configuration file, and `sdc check` |
//! | [`access`] | who may open the NBD socket |
//! | [`identity`] | the host's GUID and its certificate |
//! | [`link`] | the map as it is followed, and the right to open volumes |
//! | [`keys`], [`content`] | encrypted volumes: their keys, and what users see of them |
//! | [`export`] | a volume as the NBD server sees it, with the mapping's limits |
//! | [`limiter`] | the limits of a mapping, with a clock |
//! | [`data_thread`] | the threads that carry I/O |
//! | [`volume_task`] | the task of one mapped volume: open, attach, resize, take away |
//! | [`mover`] | volumes that are moved to another place |
//! | [`table`] | the mapped volumes, and what each has here |
//! | [`adopted`] | devices that an earlier start left |
//! | [`manager`] | what is done with them; answers to tools |
//! | [`local`] | the control socket |
//! | [`metrics`] | metrics for Prometheus |
//! | [`scini`] | the character device by which OpenStack asks who this host is |
//! | [`run`] | start and end |

pub mod access;
pub mod adopted;
pub mod check;
pub mod config;
pub mod content;
pub mod data_thread;
pub mod export;
pub mod identity;
pub mod keys;
pub mod limiter;
pub mod link;
pub mod local;
pub mod manager;
pub mod metrics;
pub mod mover;
pub mod run;
pub mod scini;
pub mod table;
pub mod volume_task;
