//! What the parts of a store hold of each other, counted anew. Each owner then compares that with its own books.

use std::collections::BTreeMap;

use sds_api::block::LayerKey;
use sds_api::listing::FamilyKey;

use crate::placement::DataPlace;

/// One line for each thing that is held.
#[derive(Default)]
pub(crate) struct Census {
    pub(crate) places: Vec<DataPlace>,
    /// Units that are promised to entries.
    pub(crate) reserved_units: u64,
    /// For each family, the units and the layers that would count as written of a reservation.
    pub(crate) thick: BTreeMap<FamilyKey, (u64, u64)>,
    /// Pinned pages.
    pub(crate) pins: Vec<u32>,
    /// The positions of frames that are needed.
    pub(crate) frames: Vec<u64>,
    /// Bytes of repairs in memory.
    pub(crate) repair_bytes: usize,
    /// Controls that have left the log's queue, and still delay checkpoints.
    pub(crate) open_controls: u32,
    /// Layers that a job or a relocation is changing, and those that copies wait for.
    pub(crate) busy: Vec<LayerKey>,
    pub(crate) holds: Vec<LayerKey>,
}

/// How often each value occurs.
pub(crate) fn tally<T: Ord>(values: impl IntoIterator<Item = T>) -> BTreeMap<T, u32> {
    let mut counts = BTreeMap::new();
    values.into_iter().for_each(|value| *counts.entry(value).or_default() += 1);
    counts
}
