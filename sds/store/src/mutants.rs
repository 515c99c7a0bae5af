//! Mutants of the store: ways in which it is broken on purpose, for tests that must find them.
//!
//! Nothing here does anything without the feature `mutants`, which only tests have.

/// A way to break the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreMutant {
    /// A checkpoint does not flush its pages before the super blocks name them.
    SkipFlush,
    /// A checkpoint writes its super blocks before its pages.
    SwapCheckpoint,
    /// A recovery accepts frames that do not chain to the one before.
    IgnoreChain,
    /// Freed units are given out again at once.
    FreeAtOnce,
    /// A lone super block is believed.
    TrustLoneSuper,
    /// Frames are acknowledged before they are durable.
    EarlyAnswer,
    /// The data of large writes is linked before it is durable.
    EarlyLink,
    /// Units of large writes that the log still speaks of are overwritten in place.
    IgnorePins,
    /// A pack replaces its layer without a journal record.
    PackWithoutRecord,
    /// The places of merged or repacked blocks are free after a checkpoint that does not have the new ones.
    FreeMovedBlocks,
    /// The change log drops changes that no page has.
    SkipSweep,
}

pub const ALL: [StoreMutant; 11] = [
    StoreMutant::SkipFlush,
    StoreMutant::SwapCheckpoint,
    StoreMutant::IgnoreChain,
    StoreMutant::FreeAtOnce,
    StoreMutant::TrustLoneSuper,
    StoreMutant::EarlyAnswer,
    StoreMutant::EarlyLink,
    StoreMutant::IgnorePins,
    StoreMutant::PackWithoutRecord,
    StoreMutant::FreeMovedBlocks,
    StoreMutant::SkipSweep,
];
