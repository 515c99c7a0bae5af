//! Sparse layers share allocation units.
//!
//! A *segment* is 64 KiB of a chunk. One with at most eight blocks needs no unit of its own. Its blocks are then
//! *loose*: each has an address in a *shared unit*. A ninth block moves them all to a unit of their own.
//!
//! Always true: a segment has a unit or loose blocks, never both. A segment with loose blocks has no cold ones.

pub mod loose;
