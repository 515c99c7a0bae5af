//! Erasure coding on one device of a data server, as a pure state machine.
//!
//! Writes stay mirrored. A cold layer is encoded once, and its shards go to the holders of its group's row. Its copies then free
//! their blocks, and keep the record with its checksums. A stripe is never updated. docs/internals/storage-engine.md
//! describes the protocol, and invariants I57 to I61 what it keeps.
//!
//! ```text
//!   any copy       reader   reads cold blocks from shards, and decodes where it must
//!                  member   tells the primary what it has and names
//!   the primary    encoder  moves layers between copies and shards
//!                  filler   rebuilds, moves and audits shards
//!                  sweeper  deletes the shards that no copy names
//!   any device     holder   stores, lists and serves shards
//! ```
//!
//! [`Stripes`] owns all of them. The server gives it a [`Cx`] with each call, and carries out its [`Action`]s.

mod calls;
pub mod code;
mod cross_check;
mod cx;
mod device;
mod gather;
mod holder;
pub mod image;
pub mod limits;
mod member;
mod primary;
mod reader;
mod requests;
mod silence;

pub use cx::{Action, Counters, Cx, Link, Server};
pub use device::Stripes;
pub use image::{EncodeTask, Encoded};
pub use primary::Progress;
pub use primary::estimate::Tally;
