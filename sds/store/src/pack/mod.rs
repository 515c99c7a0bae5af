//! Packs: compressed images of layers that have not changed for some time.
//!
//! Each 64 KiB of a chunk, a *segment*, is in the pack or not. Its four quarters are compressed one by one, so that a small read needs
//! only one. The results lie in up to 10 allocation units, the *containers*. The layer keeps its record, maps and checksums. Its blocks
//! that are in the pack are *cold*; a write moves a block back to a plain unit.
//!
//! Always true (I43): a pack is never written after the record that names it, and changes no version, map or checksum of its layer.
//!
//! Nothing here knows the store. Its task for packing chooses the layers.

pub(crate) mod cache;
pub mod codec;

pub mod estimate;

pub mod record;
pub(crate) mod schedule;
pub mod sizes;

pub use codec::{PackDone, PackTask};

pub use schedule::Packing;
