//! Merges of two layers, which each copy carries out by itself.
//!
//! A merge entry is a pending entry of its target, and a drop of its source. It is *open* until the target has taken
//! the source's blocks. Meanwhile, reads of the target look into the source, and no drop removes it.
//!
//! Always true (I50):
//! - A merge overwrites only blocks that its own entry hides. So it needs no journal, and a replay can repeat it.
//! - Both records change in one step, and so in one checkpoint.
//! - No copy, removal or repair of the chunk is journaled before that checkpoint: a replay would do these first.

mod entries;
pub(crate) mod plan;
pub(crate) mod table;
