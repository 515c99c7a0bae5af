//! Counts what the layers hold, and compares the table's books with its layers.

use crate::census::{Census, tally};
use crate::table::ChunkTable;

impl ChunkTable {
    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn count(&self, census: &mut Census) {
        for layer in self.layers.iter() {
            census.places.extend(layer.places());
            census.reserved_units += layer.active().map_or(0, |active| u64::from(active.reserved.count_ones()));
            if layer.thick_units != 0 {
                let (units, layers) = census.thick.entry(layer.family()).or_default();
                *units += u64::from(layer.thick_units.count_ones());
                *layers += 1;
            }
            for repair in layer.repairs() {
                census.frames.push(repair.lsn);
                census.repair_bytes += repair.data.len();
            }
        }
        self.kept_sources.count(census);
        self.merges.count(census);
        census.pins.extend(self.meta.dirty());
        census.pins.extend(self.image.iter().flat_map(|image| image.pages()));
    }

    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn check_invariants(&self, census: &Census) {
        self.layers.check_invariants(self.kept_sources.records());
        assert_eq!(self.layers.withheld, self.merges.unrecorded(), "the records that are withheld");
        self.checksum_cache.check_invariants(&tally(census.pins.iter().copied()));
        assert!(self.unread_pages.iter().all(|page| self.meta.is_dirty(*page)), "only dirty pages count as unread");
        let busy = self.layers.iter().filter(|layer| layer.is_busy()).map(|layer| layer.key);
        assert_eq!(tally(busy), tally(census.busy.iter().copied()), "I10: a busy layer has one job");
        let holds = self
            .layers
            .iter()
            .flat_map(|layer| std::iter::repeat_n(layer.key, layer.active().map_or(0, |active| active.holds as usize)));
        assert_eq!(tally(holds), tally(census.holds.iter().copied()), "the layers that copies wait for");
        for layer in self.layers.iter() {
            assert!(!layer.present.intersects(&layer.zeroed()), "a block has data or zeros");
            assert!(layer.loose().fits(&layer.present, &layer.plain(), &layer.aus), "each block has one place");
            assert!(layer.recorded || layer.maps().hidden().is_empty(), "only a record has blocks");
            assert!(!layer.recorded || self.layers.is_record(layer.slot), "a record has its place in a page");
        }
        self.check_totals();
        self.check_stripe_index();
    }
}
