//! The space that thick volumes have reserved on this device, and how much of it they have written (I44).
//!
//! A reservation covers the plain units of the layer that a thick volume writes to. Its older layers, and packs, count as thin data.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::VtreeId;
use sds_api::block::{CHUNK_AUS, LayerKey};

use crate::layer::{Layer, units_of};
use crate::store::Store;

#[derive(Clone, Copy, Default)]
struct Written {
    units: u64,
    /// Layers that have a unit, and so a record.
    layers: u64,
}

#[derive(Default)]
pub(crate) struct Reservations {
    /// The chunks of thick volumes in the device's groups.
    chunks: u64,
    by_layer: BTreeMap<(VtreeId, SnapSeq), Written>,
    total: Written,
}

impl Reservations {
    pub(crate) fn is_thick(&self, layer: &Layer) -> bool {
        self.covers(layer.key)
    }

    pub(crate) fn covers(&self, key: LayerKey) -> bool {
        self.by_layer.contains_key(&(key.chunk.vtree, key.snap_seq))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks == 0
    }

    pub(crate) fn written_units(&self) -> u64 {
        self.total.units
    }

    pub(crate) fn owed_units(&self) -> u64 {
        (self.chunks * CHUNK_AUS as u64).saturating_sub(self.total.units)
    }

    pub(crate) fn owed_records(&self) -> u64 {
        self.chunks.saturating_sub(self.total.layers)
    }

    /// The layer has these units now, or has been promised them; one bit each.
    pub(crate) fn count(&mut self, layer: &mut Layer, units: u16) {
        let Some(written) = self.by_layer.get_mut(&layer.family()) else { return };
        let before = std::mem::replace(&mut layer.thick_units, units);
        for sum in [written, &mut self.total] {
            sum.units = sum.units + u64::from(units.count_ones()) - u64::from(before.count_ones());
            sum.layers = sum.layers + u64::from(units != 0) - u64::from(before != 0);
        }
    }

    /// Counts a layer that has changed.
    pub(crate) fn recount(&mut self, layer: &mut Layer) {
        if self.is_thick(layer) {
            let writes = layer.pending().filter(|pending| !pending.is_zero);
            let units = writes.fold(layer.units_kept(), |mask, pending| mask | units_of(pending.blocks));
            self.count(layer, units);
        }
    }
}

impl Store {
    /// Thick volumes write to these layers, and have so many chunks in the groups of this device. Nothing is reserved after an opening.
    pub fn reserve(&mut self, layers: &BTreeSet<(VtreeId, SnapSeq)>, chunks: u64) {
        let Reservations { by_layer, total, .. } = &mut self.reservations;
        for (_, gone) in by_layer.extract_if(.., |family, _| !layers.contains(family)) {
            (total.units, total.layers) = (total.units - gone.units, total.layers - gone.layers);
        }
        let new = BTreeSet::from_iter(layers.iter().filter(|family| !by_layer.contains_key(family)).copied());
        by_layer.extend(new.iter().map(|family| (*family, Written::default())));
        self.reservations.chunks = chunks;
        for (_, group) in self.pgs.iter().filter(|_| !new.is_empty()) {
            // Whichever list is shorter.
            let slots: Vec<&Vec<u32>> = if new.len() < group.layers.len() {
                new.iter().filter_map(|family| group.layers.get(family)).collect()
            } else {
                group.layers.iter().filter(|(family, _)| new.contains(family)).map(|(_, slots)| slots).collect()
            };
            for slot in slots.into_iter().flatten() {
                if let Some(layer) = self.layers.at_mut(*slot) {
                    layer.thick_units = 0;
                    self.reservations.recount(layer);
                }
            }
        }
    }
}
