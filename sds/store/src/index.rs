//! Adds, changes and removes layers in memory. The figures about them are updated here, so that nobody has to count.

use std::collections::BTreeMap;

use mdm_api::epoch::{Seq, SnapSeq};
use mdm_api::ids::{PgId, StoragePoolId};
use sds_api::block::{ChunkId, LayerKey};
use sds_api::listing::FamilyKey;
use sds_api::merge::LayerMaps;

use crate::group_index::{family_of, is_valid};
use crate::layer::{Layer, follows_snapshot};
use crate::layout::RECORDS_PER_PAGE;
use crate::sparse::loose::Address;
use crate::store::Store;

/// Memory for a layer in the tables and sets, with the reference to its page.
const LAYER_BYTES: u64 = size_of::<Layer>() as u64 + 48;
/// Memory for a family in one group.
const FAMILY_BYTES: u64 = 176;
/// Memory for the description of a pack.
const PACK_BYTES: u64 = 288;

/// A family in all groups of the device.
#[derive(Default)]
pub(crate) struct FamilyExtent {
    layers: u64,
    /// No layer has had a chunk from this index on.
    end_chunk: u64,
}

/// Figures over all groups.
#[derive(Default)]
pub(crate) struct Totals {
    extents: BTreeMap<(StoragePoolId, FamilyKey), FamilyExtent>,
    /// The sum of the groups' families.
    families: u64,
    pub(crate) packs: u64,
    extra_bytes: u64,
    pub(crate) new_layers: u64,
}

impl Store {
    /// The layer in memory. If it is new, the entry `seq` creates it. `None` if there is no slot for it.
    pub(crate) fn layer_or_new(&mut self, pg: PgId, key: LayerKey, seq: Seq) -> Option<&mut Layer> {
        let slot = match self.layers.get(&key) {
            Some(layer) => layer.slot,
            None if !is_valid(key.chunk) => return None,
            None => {
                let slot = self.layers.insert(Layer::new(pg, key))?;
                self.join_group(pg, key, seq);
                slot
            }
        };
        self.layers.at_mut(slot)
    }

    /// True if a layer has its place in the pages, or gets one now.
    pub(crate) fn has_record(&mut self, key: LayerKey) -> bool {
        let Some(layer) = self.layers.get(&key) else { return false };
        self.layers.is_record(layer.slot) || self.layers.give_record(layer.slot).is_some()
    }

    pub(crate) fn join_group(&mut self, pg: PgId, key: LayerKey, seq: Seq) {
        let index = &mut self.pgs.get_or_default(pg).layers;
        let families = index.families.len();
        index.insert(key, seq);
        self.totals.families += (index.families.len() - families) as u64;
        let extent = self.totals.extents.entry((pg.pool, family_of(key))).or_default();
        extent.layers += 1;
        extent.end_chunk = extent.end_chunk.max(key.chunk.index + 1);
    }

    fn leave_group(&mut self, pg: PgId, key: LayerKey) {
        let Some(group) = self.pgs.get_mut(&pg) else { return };
        let families = group.layers.families.len();
        group.layers.remove(key, self.layers.of_chunk(key.chunk).next().is_none());
        self.totals.families -= (families - group.layers.families.len()) as u64;
        let Some(extent) = self.totals.extents.get_mut(&(pg.pool, family_of(key))) else { return };
        extent.layers -= 1;
        if extent.layers == 0 {
            self.totals.extents.remove(&(pg.pool, family_of(key)));
        }
    }

    /// Lets a layer go that nothing holds any more.
    pub(crate) fn drop_if_unused(&mut self, key: LayerKey) {
        let Some(layer) = self.layers.get_mut(&key) else { return };
        if !layer.is_unused() {
            layer.tidy();
            return;
        }
        let slot = layer.slot;
        let pg = layer.pg();
        let reserved = layer.active().map_or(0, |active| active.reserved);
        self.units.unreserve(u64::from(reserved.count_ones()));
        self.layers.remove(slot);
        self.checksum_cache.clear(slot);
        self.leave_group(pg, key);
    }

    /// Every change of a record begins here. A running checkpoint still gets the old record.
    pub(crate) fn change_record(&mut self, slot: u32, change: impl FnOnce(&mut Self)) {
        self.encode_before_change(slot / RECORDS_PER_PAGE as u32);
        let old = self.layers.at(slot);
        let old_pack = old.map_or((0, 0), Layer::pack_figures);
        let old_bytes = old.map_or(0, Layer::unpacked_bytes);
        let old_extra_bytes = old.map_or(0, Layer::extra_bytes);
        let was_packed = old.and_then(Layer::pack).is_some();
        change(self);
        let Some(layer) = self.layers.at(slot) else { return };
        let new_pack = layer.pack_figures();
        self.packer.containers = self.packer.containers + new_pack.0 - old_pack.0;
        self.packer.cold_units = self.packer.cold_units + new_pack.1 - old_pack.1;
        self.totals.packs = self.totals.packs + u64::from(layer.pack().is_some()) - u64::from(was_packed);
        self.totals.extra_bytes = self.totals.extra_bytes + layer.extra_bytes() - old_extra_bytes;
        let new_bytes = layer.unpacked_bytes();
        let Some(group) = self.pgs.get_mut(&layer.pg()) else { return };
        if new_bytes == 0 {
            group.layers.maybe_empty.insert(layer.key.chunk);
        }
        if new_bytes != old_bytes
            && let Some(family) = group.layers.families.get_mut(&layer.family())
        {
            family.bytes = family.bytes + new_bytes - old_bytes;
        }
    }

    /// True if writes may give the layer loose blocks.
    pub(crate) fn shares_units(&self, key: LayerKey) -> bool {
        self.has_format_3 && follows_snapshot(key) && !self.reservations.covers(key)
    }

    pub(crate) fn release_loose(&mut self, address: Address, until: u64) {
        self.repacker.last_release = self.now;
        self.shared.release(address, &mut self.units, until.max(self.journal.head()));
    }

    /// Frees all that a layer has in the data area, once the tail is at `until`.
    pub(crate) fn release_space(&mut self, slot: u32, until: u64) {
        let Some(layer) = self.layers.at(slot) else { return };
        layer.units().for_each(|unit| self.units.quarantine(unit, until));
        self.kept_sources.check_soon(layer.key.chunk);
        layer.loose().clone().addresses().for_each(|address| self.release_loose(address, until));
    }

    /// The uncompressed bytes of each family in each group, in order from `from` on.
    pub fn family_bytes(&self, from: (PgId, FamilyKey)) -> impl Iterator<Item = (PgId, FamilyKey, u64)> {
        self.pgs.range(from.0..).flat_map(move |(pg, group)| {
            let first = if *pg == from.0 { from.1 } else { FamilyKey::default() };
            group.layers.families.range(first..).map(|(key, family)| (*pg, *key, family.bytes))
        })
    }

    /// True while the family is being removed from the group.
    pub fn is_dropping(&self, pg: PgId, (vtree, snap_seq): FamilyKey) -> bool {
        let beyond_all_chunks = LayerKey { chunk: ChunkId { vtree, index: u64::MAX }, snap_seq };
        self.pgs.get(&pg).is_some_and(|group| group.dropped_at(beyond_all_chunks).is_some())
    }

    /// Each family on the device, with a chunk index that all its layers are below.
    pub fn family_ends(&self) -> impl Iterator<Item = (StoragePoolId, FamilyKey, u64)> {
        self.totals.extents.iter().map(|((pool, key), extent)| (*pool, *key, extent.end_chunk))
    }

    /// About how many merges are due on the device once no volume tells this family from the next one.
    pub fn merges_above(&self, pool: StoragePoolId, (vtree, snap_seq): FamilyKey) -> u64 {
        let mut up_to = self.totals.extents.range((pool, (vtree, SnapSeq(0)))..=(pool, (vtree, snap_seq)));
        let above = self.totals.extents.get(&(pool, (vtree, snap_seq.next())));
        up_to.next_back().zip(above).map_or(0, |((_, below), above)| below.layers.min(above.layers))
    }

    /// The committed blocks of every layer, for checks of the space. This visits all layers, and does not count that.
    pub fn layer_maps(&self) -> Vec<(LayerKey, LayerMaps)> {
        self.layers.uncounted(|| self.layers.iter().map(|layer| (layer.key, self.committed_maps(layer.key))).collect())
    }

    /// The uncompressed bytes of every layer, for checks of the figures. This visits all layers.
    pub fn layer_bytes(&self) -> impl Iterator<Item = (LayerKey, u64)> {
        self.layers.iter().map(|layer| (layer.key, layer.unpacked_bytes()))
    }

    /// An estimate of the memory that the index of layers and the allocator take.
    pub fn index_bytes(&self) -> u64 {
        let of_layers = self.layers.count() * LAYER_BYTES + self.totals.packs * PACK_BYTES + self.totals.extra_bytes;
        let of_tables = (self.shared.memory_bytes() + self.change_log.memory_bytes()) as u64;
        of_layers + of_tables + self.totals.families * FAMILY_BYTES + self.units.total() / 6
    }

    /// The layers that the writes of clients have created since the last call.
    pub fn take_new_layers(&mut self) -> u64 {
        std::mem::take(&mut self.totals.new_layers)
    }

    /// The groups in which [`sds_api::listing::Query::EmptyLayers`] may find something.
    pub fn groups_with_empty_layers(&self) -> impl Iterator<Item = PgId> {
        self.pgs.iter().filter(|(_, group)| !group.layers.maybe_empty.is_empty()).map(|(pg, _)| *pg)
    }

    /// False if zeros for this layer would have to wait for a record, behind many others.
    ///
    /// Zeros that wait hold up the journal's tail. Half of the journal then stays for the merges that free records (I56).
    pub fn accepts_zeros(&self, key: LayerKey) -> bool {
        let takes_reserve = self.layers.lacks_records() && self.journal.used() > self.journal.ring_bytes() / 2;
        !takes_reserve && (!self.layers.has_long_waiting_list() || self.layers.get(&key).is_some())
    }
}
