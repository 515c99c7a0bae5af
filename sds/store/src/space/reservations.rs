//! The space that thick volumes have reserved on this device, and how much of it they have written (I44).
//!
//! A reservation covers the plain units of the layer that a thick volume writes to. Its older layers, and packs, count as thin data.

use std::collections::{BTreeMap, BTreeSet};

use sds_api::block::{CHUNK_AUS, LayerKey};
use sds_api::listing::FamilyKey;

use crate::layer::Layer;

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
    /// The families that thick volumes write to.
    thick: BTreeSet<FamilyKey>,
    /// Of all families, so that nothing has to be counted when a volume becomes thick (I45).
    by_family: BTreeMap<FamilyKey, Written>,
    /// Of the thick ones.
    total: Written,
}

impl Reservations {
    pub(crate) fn is_thick(&self, layer: &Layer) -> bool {
        self.covers(layer.key)
    }

    pub(crate) fn covers(&self, key: LayerKey) -> bool {
        self.thick.contains(&(key.chunk.vtree, key.snap_seq))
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

    /// A layer of the family had the units `before`, and now has these or has been promised them; one bit each.
    pub(super) fn change(&mut self, family: FamilyKey, before: u16, units: u16) {
        let written = self.by_family.entry(family).or_default();
        for sum in [&mut *written].into_iter().chain(self.thick.contains(&family).then_some(&mut self.total)) {
            sum.units = sum.units + u64::from(units.count_ones()) - u64::from(before.count_ones());
            sum.layers = sum.layers + u64::from(units != 0) - u64::from(before != 0);
        }
        if written.layers == 0 {
            self.by_family.remove(&family);
        }
    }

    /// `written`: the units and the layers of each family.
    pub(super) fn check_invariants(&self, written: &BTreeMap<FamilyKey, (u64, u64)>) {
        let known = BTreeMap::from_iter(self.by_family.iter().map(|(key, sum)| (*key, (sum.units, sum.layers))));
        assert_eq!(known, *written, "I44: what the families have written");
        let thick = self.thick.iter().filter_map(|family| written.get(family));
        let total = thick.fold((0, 0), |total, (units, layers)| (total.0 + units, total.1 + layers));
        assert_eq!((self.total.units, self.total.layers), total, "I44: what thick volumes have written");
    }

    /// Thick volumes write to these layers, and have so many chunks in the groups of this device.
    pub(super) fn set(&mut self, layers: &BTreeSet<FamilyKey>, chunks: u64) {
        self.chunks = chunks;
        if self.thick == *layers {
            return;
        }
        self.thick.clone_from(layers);
        self.total = Written::default();
        for written in layers.iter().filter_map(|family| self.by_family.get(family)) {
            self.total.units += written.units;
            self.total.layers += written.layers;
        }
    }
}
