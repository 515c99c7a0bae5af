//! Fills the table with what an opening reads from the metadata pages and the change log.

use mdm_api::epoch::Seq;

use crate::change_log::block::Change;
use crate::journal::record::NO_AU;
use crate::layer::Layer;
use crate::meta::page::{LocationRef, StoredRecord};
use crate::placement::DataPlace;
use crate::sparse::loose::{may_be_loose, segment_of};
use crate::table::ChunkTable;
use crate::table::group_index::is_valid;
use crate::table::index::Share;

impl ChunkTable {
    /// Notes where the newest version of a directory block is.
    pub(crate) fn load_directory(&mut self, block: usize, reference: LocationRef) {
        self.meta.load_directory(block, reference);
    }

    /// Notes where the newest version of a page is.
    pub(crate) fn load_page(&mut self, page: usize, reference: LocationRef) {
        self.meta.load_page(page, reference);
    }

    /// About so many layers are to be loaded; 0 once they are.
    pub(crate) fn expect_layers(&mut self, count: u64) {
        self.layers.expect(count);
    }

    /// Takes a record from a page, and returns it as a layer. Slots come in ascending order. `None` if the record
    /// contradicts what is known: its layer is there twice.
    pub(crate) fn load_record(&mut self, slot: u32, record: StoredRecord<'_>) -> Option<&Layer> {
        let (pg, key) = (record.layer.pg(), record.layer.key);
        if !is_valid(key.chunk) || !self.layers.is_record(slot) {
            return None;
        }
        if record.is_kept_source {
            self.layers.claim_record(slot);
            let checksums = record.checksums();
            return Some(self.kept_sources.insert(record.layer, checksums, Some(slot)));
        }
        let checksums = self.checksum_cache.has_room().then(|| record.checksums());
        if !self.layers.load(slot, record.layer) {
            return None;
        }
        self.join_group(pg, key, Seq(0));
        self.recount(slot, Share::default());
        if let Some(checksums) = checksums {
            self.checksum_cache.set(slot, checksums, record.lost);
        }
        self.layers.at(slot)
    }

    /// Applies a change to the record in its slot. False if it does not fit, or `claim` refuses its place.
    pub(crate) fn load_change(&mut self, change: &Change, claim: impl FnOnce(DataPlace) -> bool) -> bool {
        let mut fits = false;
        self.change_record(change.slot, |layer| fits = add_change(layer, change, claim));
        if fits {
            self.change_log.remember(change);
            if self.checksum_cache.get(change.slot).is_some() {
                self.checksum_cache.update(change.slot, [(change.block.into(), change.checksum)]);
            }
        }
        fits
    }
}

fn add_change(layer: &mut Layer, change: &Change, claim: impl FnOnce(DataPlace) -> bool) -> bool {
    let block = u16::from(change.block);
    if !layer.present.contains(block) {
        let segment = segment_of(block);
        let mut new = layer.placement();
        new.maps.present.insert(block);
        new.maps.zeroed.remove(block);
        let fits = match new.aus[segment] {
            NO_AU if change.is_loose => {
                new.loose.insert(block, change.address);
                may_be_loose(&new.maps.present, &new.cold(), segment) && claim(DataPlace::Loose(change.address))
            }
            NO_AU => {
                new.aus[segment] = change.address.unit;
                !layer.present.touches_au(segment) && claim(DataPlace::Unit(change.address.unit))
            }
            _ => new.address(block) == Some(change.address),
        };
        if !fits {
            return false;
        }
        layer.set_placement(new);
    }
    layer.version = change.version;

    true
}
