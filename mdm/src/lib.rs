//! The metadata manager daemon: wiring around [`mdm_node::Node`], which decides everything.
//!
//! ```text
//!  control port ---- handshake ---- connection --.                    .-- disk (thread): the log
//!  peer port ------- handshake ---- listen ------+--> event loop -----+-- peers: to the other members
//!  clocks, randomness, signals ------------------'   (thread,         '-- connections: answers, map deltas
//!                                                     mdm-node)
//! ```
//!
//! What is always true: one thread owns the member; every queue is bounded; bad input costs its connection and nothing else;
//! secrets are in files that nobody else reads, and never in a log or a process list.

mod announce;
pub mod args;
mod certificate;
pub mod check;
mod clock;
pub mod config;
mod connection;
pub mod create;
pub mod directory;
mod disk;
mod event_loop;
pub mod events;
mod free_space;
mod gateway;
mod handshake;
mod history;
pub mod join;
mod ldap;
mod leader;
mod listen;
mod mailbox;
mod metrics;
pub mod password;
mod peers;
mod places;
pub mod rescue;
pub mod run;
pub mod set_password;
mod store_metrics;
mod tls;
mod visitor;
mod volume_metrics;
