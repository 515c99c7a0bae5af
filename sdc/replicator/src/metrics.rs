//! Metrics for Prometheus. The recovery points are among those of the managers.

use prometheus::{Encoder, IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder};

#[derive(Clone)]
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) line_bytes: IntCounterVec,
    pub(crate) cuts: IntCounter,
    pub(crate) repaired_chunks: IntCounter,
    pub(crate) refusals: IntCounter,
    pub(crate) transfers: IntGauge,
}

impl Metrics {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let line_bytes = Opts::new("ashlar_replicator_line_bytes_total", "Bytes of messages to and from a peer");
        let own = Self {
            registry: Registry::new(),
            line_bytes: IntCounterVec::new(line_bytes, &["peer", "direction"])?,
            cuts: IntCounter::new("ashlar_replicator_cuts_total", "Cuts that have landed")?,
            repaired_chunks: IntCounter::new(
                "ashlar_replicator_repaired_chunks_total",
                "Chunks that a comparison has repaired",
            )?,
            refusals: IntCounter::new("ashlar_replicator_refusals_total", "Callers without the certificate of a peer")?,
            transfers: IntGauge::new("ashlar_replicator_transfers", "Cuts that are being sent or received")?,
        };
        own.registry.register(Box::new(own.line_bytes.clone()))?;
        own.registry.register(Box::new(own.transfers.clone()))?;
        for counter in [&own.cuts, &own.repaired_chunks, &own.refusals] {
            own.registry.register(Box::new(counter.clone()))?;
        }
        Ok(own)
    }

    pub(crate) fn text(&self) -> anyhow::Result<Vec<u8>> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}
