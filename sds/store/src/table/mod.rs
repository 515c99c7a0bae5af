//! The chunk table: all layers in memory, and the metadata pages that hold their records.
//!
//! It lends layers only for reading. Always true: a record changes only through [`ChunkTable::edit`] or
//! [`ChunkTable::edit_blocks`], which keep a running checkpoint, the figures and the dirty pages in step with it.

mod change_log;
mod checksum_cache;
pub(crate) mod edit;
pub(crate) mod group_index;
mod image;
pub(crate) mod index;
mod invariants;
pub(crate) mod kept_sources;
mod layers;
mod loading;
pub(crate) mod merges;
pub(crate) mod pages;
mod repairs;
mod slot_table;
mod stripes;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::LayerKey;
use sds_api::pg_table::PgTable;

use crate::layer::{Active, Layer};
use crate::layout::RECORDS_PER_PAGE;
use crate::meta::Meta;
use crate::options::Options;
use crate::superblock::SuperBlock;
use crate::table::change_log::ChangeLog;
use crate::table::checksum_cache::ChecksumCache;
use crate::table::group_index::GroupIndex;
use crate::table::image::CheckpointImage;
use crate::table::index::Totals;
use crate::table::kept_sources::KeptSources;
use crate::table::layers::Layers;
use crate::table::merges::Merges;
use crate::table::pages::Waiter;

pub(crate) const PER_PAGE: u32 = RECORDS_PER_PAGE as u32;

/// The metadata page that has the record in this slot.
pub(crate) fn page_of(slot: u32) -> u32 {
    slot / PER_PAGE
}

/// The owner of all layers and their records.
pub(crate) struct ChunkTable {
    options: Options,
    layers: Layers,
    /// Of the groups that have layers.
    groups: PgTable<GroupIndex>,
    totals: Totals,
    meta: Meta,
    change_log: ChangeLog,
    checksum_cache: ChecksumCache,
    /// Pages that are being read for their checksums, and who waits for them.
    fetching: BTreeMap<u32, Vec<Waiter>>,
    /// Dirty pages with a record whose checksums are not in memory.
    unread_pages: BTreeSet<u32>,
    kept_sources: KeptSources,
    merges: Merges,
    stripes: stripes::StripeIndex,
    /// What the running checkpoint writes.
    image: Option<CheckpointImage>,
    /// Slots whose records have changed since [`ChunkTable::pop_changed`].
    changed: Vec<u32>,
}

impl ChunkTable {
    /// Empty, until an opening loads it.
    pub(crate) fn new(super_block: &SuperBlock, options: Options) -> Self {
        let (geometry, root) = (super_block.geometry, super_block.checkpoint);
        let log = super_block.change_log.unwrap_or_default();
        let mut layers = Layers::new(geometry.record_count());
        layers.limit_records(geometry.record_count() - log.blocks * RECORDS_PER_PAGE);
        Self {
            options,
            layers,
            groups: PgTable::default(),
            totals: Totals::default(),
            meta: Meta::new(&geometry, root.generation, root.root_location),
            change_log: ChangeLog::new(log),
            checksum_cache: ChecksumCache::new(options.checksum_cache_bytes),
            fetching: BTreeMap::new(),
            unread_pages: BTreeSet::new(),
            kept_sources: KeptSources::default(),
            merges: Merges::default(),
            stripes: stripes::StripeIndex::default(),
            image: None,
            changed: Vec::new(),
        }
    }

    #[inline]
    pub(crate) fn get(&self, key: &LayerKey) -> Option<&Layer> {
        self.layers.get(key)
    }

    /// The same, and quick if the layer is in this slot.
    #[inline]
    pub(crate) fn get_near(&mut self, key: &LayerKey, slot: u32) -> Option<&Layer> {
        self.layers.get_mut_near(key, slot).map(|layer| &*layer)
    }

    /// The layer in a slot.
    #[inline]
    pub(crate) fn at(&self, slot: u32) -> Option<&Layer> {
        self.layers.at(slot)
    }

    /// What goes on with a layer. None of it is part of the record.
    #[inline]
    pub(crate) fn active_mut(&mut self, key: &LayerKey) -> Option<&mut Active> {
        self.layers.get_mut(key).map(Layer::active_mut)
    }

    /// The same for a slot that has a layer.
    #[inline]
    pub(crate) fn active_at(&mut self, slot: u32) -> &mut Active {
        self.layers.at_mut(slot).expect("the slot has a layer").active_mut()
    }

    /// The same, and quick if the layer is in this slot.
    #[inline]
    pub(crate) fn active_near(&mut self, key: &LayerKey, slot: u32) -> Option<&mut Active> {
        self.layers.get_mut_near(key, slot).map(Layer::active_mut)
    }

    /// A large write has left the log, so its units may be overwritten.
    pub(crate) fn unpin_units(&mut self, key: LayerKey, seq: Seq) {
        if let Some(layer) = self.layers.get_mut(&key) {
            layer.active_mut().pinned.retain(|(pinned, _)| *pinned != seq);
            layer.tidy();
        }
    }

    /// True if a job or a copy is changing the layer.
    pub(crate) fn is_in_use(&self, key: LayerKey) -> bool {
        self.layers.get(&key).and_then(|layer| layer.active()).is_some_and(|active| active.busy || active.holds > 0)
    }

    pub(crate) fn layers(&self) -> &Layers {
        &self.layers
    }

    /// `None` if the group has no layers.
    pub(crate) fn group(&self, pg: PgId) -> Option<&GroupIndex> {
        self.groups.get(&pg)
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    pub(crate) fn change_log(&self) -> &ChangeLog {
        &self.change_log
    }

    pub(crate) fn checksums(&self) -> &ChecksumCache {
        &self.checksum_cache
    }

    pub(crate) fn merges(&self) -> &Merges {
        &self.merges
    }

    pub(crate) fn kept_sources(&self) -> &KeptSources {
        &self.kept_sources
    }

    /// See [`Layers::limit_records`].
    pub(crate) fn limit_records(&mut self, count: u64) {
        self.layers.limit_records(count);
    }
}
