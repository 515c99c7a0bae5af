//! NVMe over TCP, as a target speaks it. Pure: the daemon `sdt`, the simulator and the fuzzer drive the same code.
//!
//! | module | owns |
//! |---|---|
//! | [`wire`] | protocol data units (PDUs) as bytes, in both directions |
//! | [`command`] | the fields of commands, and status codes |
//! | [`auth`] | DH-HMAC-CHAP |
//! | [`target`] | all decisions: controllers, paths and commands |
//! | [`host`] | the commands that a host sends, for tests |
//!
//! Numbers and offsets follow NVMe 1.4 and NVMe over Fabrics 1.1.

pub mod auth;
pub mod command;
pub mod host;
pub mod limits;
mod page;
// Tools that skip build output would skip a folder called `target`.
#[path = "subsystem/mod.rs"]
pub mod target;
pub mod wire;
