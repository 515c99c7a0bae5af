//! What a server tells the managers and the metrics. Reports only read the other parts; some gather their figures over many heartbeats.

pub(crate) mod coding;
pub(crate) mod coding_estimates;
pub(crate) mod gains;
pub(crate) mod latencies;
pub(crate) mod layer_use;
pub(crate) mod local_use;
pub(crate) mod recollection;
pub(crate) mod stats;
