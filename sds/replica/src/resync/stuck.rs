//! Layers whose copy is postponed, because too much of them cannot be read (F16).
//!
//! They are read again every few seconds: the disk may recover, or an overwrite may heal them. To ask other copies for their blocks
//! takes a question for each block and copy. So that is repeated only when there is another copy to ask, and before they are given up.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_api::block::{LayerKey, LayerSet};

use super::Wanted;
use crate::limits::{STUCK_AGAIN_MS, STUCK_TRIES_MAX};

#[derive(Debug)]
pub(super) struct StuckLayers {
    layers: BTreeMap<LayerKey, Wanted>,
    /// When they are tried again.
    again: Nanos,
    /// From then on they are copied with their lost blocks.
    until: Nanos,
    /// The copies that could be asked at the last retry.
    sources: BTreeSet<DeviceId>,
}

impl StuckLayers {
    pub(super) const NONE: Self =
        Self { layers: BTreeMap::new(), again: Nanos::NEVER, until: Nanos::NEVER, sources: BTreeSet::new() };

    pub(super) fn count(&self) -> usize {
        self.layers.len()
    }

    pub(super) fn contains(&self, layer: LayerKey) -> bool {
        self.layers.contains_key(&layer)
    }

    /// False once lost blocks are copied as such, however many they are.
    pub(super) fn may_wait(&self, now: Nanos) -> bool {
        now < self.until
    }

    pub(super) fn is_due(&self, now: Nanos) -> bool {
        now >= self.again
    }

    pub(super) fn add(&mut self, now: Nanos, layer: LayerKey, wanted: Wanted) {
        self.layers.insert(layer, wanted);
        self.again = now.plus_ms(STUCK_AGAIN_MS);
        self.until = self.until.min(now.plus_ms(u64::from(STUCK_TRIES_MAX) * STUCK_AGAIN_MS));
    }

    pub(super) fn remove(&mut self, dropped: &LayerSet) {
        self.layers.retain(|layer, _| !dropped.contains(*layer));
    }

    /// Hands all layers out for a retry, in which `sources` can be asked for good blocks.
    pub(super) fn take(&mut self, sources: BTreeSet<DeviceId>) -> BTreeMap<LayerKey, Wanted> {
        if !sources.is_subset(&self.sources) {
            self.layers.values_mut().for_each(|wanted| wanted.has_no_source = false);
        }
        (self.sources, self.again) = (sources, Nanos::NEVER);
        std::mem::take(&mut self.layers)
    }
}
