//! Adds and removes layers in memory. The figures about them are updated here, so that nobody has to count.

use std::collections::BTreeMap;

use mdm_api::capacity::Packed;
use mdm_api::coding::Scheme;
use mdm_api::epoch::{Seq, SnapSeq};
use mdm_api::ids::{PgId, StoragePoolId};
use sds_api::block::BLOCK_BYTES;
use sds_api::block::{ChunkId, LayerKey};
use sds_api::listing::FamilyKey;
use sds_api::stripe::{BatchId, ImageLayout, Stripe, position_of};

use crate::layer::Layer;
use crate::table::ChunkTable;
use crate::table::group_index::{family_of, is_valid};

/// Memory for a layer in the tables and sets, with the reference to its page.
pub(crate) const LAYER_BYTES: u64 = size_of::<Layer>() as u64 + 48;
/// Memory for a family in one group.
pub(crate) const FAMILY_BYTES: u64 = 176;
/// Memory for the description of a pack or a stripe.
pub(crate) const PACK_BYTES: u64 = 288;

/// A family in all groups of the device.
#[derive(Default)]
pub(super) struct FamilyExtent {
    layers: u64,
    /// No layer has had a chunk from this index on.
    end_chunk: u64,
}

/// Figures over all groups.
#[derive(Default)]
pub(super) struct Totals {
    extents: BTreeMap<(StoragePoolId, FamilyKey), FamilyExtent>,
    /// The sum of the groups' families.
    families: u64,
    packs: u64,
    /// The containers of all layers, and the segments that are only in a pack.
    containers: u64,
    cold_units: u64,
    extra_bytes: u64,
    /// The coded layers, and the space that their stripes spare this device.
    stripes: u64,
    coded_bytes: BTreeMap<Scheme, u64>,
    /// The shards of those stripes that are compressed.
    packed_stripes: Packed,
    /// The space of the shard layers.
    shard_bytes: u64,
    new_layers: u64,
    /// How often a layer has got a stripe, or lost one.
    restripes: u64,
}

/// What one record adds to the figures.
#[derive(Clone, Copy, Default)]
pub(super) struct Share {
    packs: u64,
    containers: u64,
    cold_units: u64,
    extra_bytes: u64,
    bytes: u64,
    batch: Option<BatchId>,
    scheme: Option<Scheme>,
    coded_bytes: u64,
    /// All blocks with data of a coded layer.
    coded_layer_blocks: u16,
    packed_stripe: Packed,
    shard_bytes: u64,
}

impl Share {
    pub(super) fn of(layer: &Layer) -> Self {
        let (containers, cold_units) = layer.pack_figures();
        let packs = u64::from(layer.pack().is_some());
        let (bytes, batch) = (layer.unpacked_bytes(), layer.stripe().map(Stripe::batch));
        let coded_bytes =
            batch.map_or(0, |_| bytes.saturating_sub(u64::from(layer.stored_blocks()) * BLOCK_BYTES as u64));
        let is_shards = position_of(layer.key.chunk.vtree).is_some();
        let shard_bytes = if is_shards { u64::from(layer.stored_blocks()) * BLOCK_BYTES as u64 } else { 0 };
        let (scheme, extra_bytes) = (layer.stripe().map(Stripe::scheme), layer.extra_bytes());
        let packed_stripe = layer.stripe().map(|stripe| packed_shards(stripe, coded_bytes)).unwrap_or_default();
        Self {
            packs,
            containers,
            cold_units,
            extra_bytes,
            bytes,
            batch,
            scheme,
            coded_bytes,
            coded_layer_blocks: batch.map_or(0, |_| layer.present.count()),
            packed_stripe,
            shard_bytes,
        }
    }
}

/// What all shards of a compressed stripe take, and what those of its `coded_bytes` would take without compression.
fn packed_shards(stripe: &Stripe, coded_bytes: u64) -> Packed {
    let ImageLayout::Packed(_) = stripe.layout() else { return Packed::default() };
    let (width, data) = (stripe.scheme().width() as u64, stripe.scheme().data() as u64);
    let bytes = width * u64::from(stripe.pages().count()) * BLOCK_BYTES as u64;
    Packed { bytes, unpacked_bytes: coded_bytes * width / data }
}

impl Totals {
    fn recount_stripe(&mut self, old: &Share, new: &Share) {
        if let Some(scheme) = new.scheme {
            *self.coded_bytes.entry(scheme).or_default() += new.coded_bytes;
            self.packed_stripes.bytes += new.packed_stripe.bytes;
            self.packed_stripes.unpacked_bytes += new.packed_stripe.unpacked_bytes;
        }
        if let Some(scheme) = old.scheme {
            *self.coded_bytes.entry(scheme).or_default() -= old.coded_bytes;
            self.packed_stripes.bytes -= old.packed_stripe.bytes;
            self.packed_stripes.unpacked_bytes -= old.packed_stripe.unpacked_bytes;
        }
    }
}

impl ChunkTable {
    /// The layer in memory. If it is new, the entry `seq` creates it. `None` if there is no slot for it.
    pub(crate) fn layer_or_new(&mut self, pg: PgId, key: LayerKey, seq: Seq) -> Option<&Layer> {
        let slot = match self.layers.get(&key) {
            Some(layer) => layer.slot,
            None if !is_valid(key.chunk) => return None,
            None => {
                let slot = self.layers.insert(Layer::new(pg, key))?;
                self.join_group(pg, key, seq);
                slot
            }
        };
        self.layers.at(slot)
    }

    /// True if a layer has its place in the pages, or gets one now.
    pub(crate) fn has_record(&mut self, key: LayerKey) -> bool {
        let Some(layer) = self.layers.get(&key) else { return false };
        self.layers.is_record(layer.slot) || self.layers.give_record(layer.slot).is_some()
    }

    /// Moves a layer that waits to a record, and returns its slot. `None` if there is no record.
    pub(crate) fn give_record(&mut self, slot: u32) -> Option<u32> {
        self.layers.give_record(slot)
    }

    pub(super) fn join_group(&mut self, pg: PgId, key: LayerKey, seq: Seq) {
        let index = self.groups.get_or_default(pg);
        let families = index.families.len();
        index.insert(key, seq);
        self.totals.families += (index.families.len() - families) as u64;
        let extent = self.totals.extents.entry((pg.pool, family_of(key))).or_default();
        extent.layers += 1;
        extent.end_chunk = extent.end_chunk.max(key.chunk.index + 1);
    }

    fn leave_group(&mut self, pg: PgId, key: LayerKey) {
        let group = self.groups.get_mut(&pg).expect("a layer is in the index of its group");
        let families = group.families.len();
        group.remove(key, self.layers.of_chunk(key.chunk).next().is_none());
        self.totals.families -= (families - group.families.len()) as u64;
        if group.is_empty() {
            self.groups.remove(&pg);
        }
        let extent = self.totals.extents.get_mut(&(pg.pool, family_of(key))).expect("a layer counts in its family");
        extent.layers -= 1;
        if extent.layers == 0 {
            self.totals.extents.remove(&(pg.pool, family_of(key)));
        }
    }

    /// Lets a layer go that nothing holds any more. Returns the number of units that were promised to it.
    #[must_use]
    pub(crate) fn remove_if_unused(&mut self, key: LayerKey) -> u64 {
        let Some(layer) = self.layers.get_mut(&key) else { return 0 };
        if !layer.is_unused() {
            layer.tidy();
            return 0;
        }
        let slot = layer.slot;
        let pg = layer.pg();
        let reserved = layer.active().map_or(0, |active| active.reserved);
        self.layers.remove(slot);
        self.checksum_cache.clear(slot);
        self.leave_group(pg, key);
        reserved.count_ones().into()
    }

    /// The record in this slot has changed, and had the share `old` of the figures before.
    pub(super) fn recount(&mut self, slot: u32, old: Share) {
        let layer = self.layers.at(slot).expect("it has just changed");
        let (new, totals) = (Share::of(layer), &mut self.totals);
        totals.containers = totals.containers + new.containers - old.containers;
        totals.cold_units = totals.cold_units + new.cold_units - old.cold_units;
        totals.packs = totals.packs + new.packs - old.packs;
        totals.stripes = totals.stripes + u64::from(new.batch.is_some()) - u64::from(old.batch.is_some());
        totals.recount_stripe(&old, &new);
        totals.shard_bytes = totals.shard_bytes + new.shard_bytes - old.shard_bytes;
        totals.extra_bytes = totals.extra_bytes + new.extra_bytes - old.extra_bytes;
        let group = self.groups.get_mut(&layer.pg()).expect("a layer is in the index of its group");
        if new.bytes == 0 {
            group.maybe_empty.insert(layer.key.chunk);
        }
        if new.bytes != old.bytes {
            let family = group.families.get_mut(&layer.family()).expect("a layer is in the index of its family");
            family.bytes = family.bytes + new.bytes - old.bytes;
        }
        if new.batch == old.batch {
            group.discarded_coded_blocks += u64::from(old.coded_layer_blocks.saturating_sub(new.coded_layer_blocks));
        } else {
            self.totals.restripes += 1;
            self.restripe(layer.pg(), slot, old.batch, new.batch);
        }
    }

    /// Figures that change with any pack or stripe.
    pub(crate) fn cold_figures(&self) -> [u64; 4] {
        [self.totals.packs, self.totals.containers, self.totals.cold_units, self.totals.restripes]
    }

    /// The entry `seq` of a client changes the layer, which it may have created.
    pub(crate) fn note_client_write(&mut self, pg: PgId, key: LayerKey, seq: Seq, is_new: bool) {
        let family = self.groups.get_mut(&pg).and_then(|group| group.families.get_mut(&family_of(key)));
        family.expect("a layer is in the index of its family").written = seq;
        self.totals.new_layers += u64::from(is_new);
    }

    /// Sets [`Layer::thick_units`]. Returns the layer's family and the former value, if that was another.
    #[inline]
    #[must_use]
    pub(crate) fn set_thick_units(&mut self, slot: u32, units: u16) -> Option<(FamilyKey, u16)> {
        let layer = self.layers.at_mut(slot).expect("the slot has a layer");
        let before = std::mem::replace(&mut layer.thick_units, units);
        (before != units).then(|| (layer.family(), before))
    }

    /// The chunk has no layer that holds no data and hides none.
    pub(crate) fn note_not_empty(&mut self, pg: PgId, chunk: ChunkId) {
        self.groups.get_mut(&pg).expect("the chunk has a layer").maybe_empty.remove(chunk);
    }

    pub(crate) fn has_packs(&self) -> bool {
        self.totals.packs > 0
    }

    pub(crate) fn shard_bytes(&self) -> u64 {
        self.totals.shard_bytes
    }

    pub(crate) fn group_ids(&self) -> impl Iterator<Item = PgId> {
        self.groups.keys().copied()
    }

    /// The space that stripes spare this device.
    pub(crate) fn coded_bytes(&self) -> u64 {
        self.totals.coded_bytes.values().sum()
    }

    pub(crate) fn coded_bytes_with(&self, scheme: Scheme) -> u64 {
        self.totals.coded_bytes.get(&scheme).copied().unwrap_or_default()
    }

    pub(crate) fn packed_stripes(&self) -> Packed {
        self.totals.packed_stripes
    }

    /// The sum of [`Layer::pack_figures`].
    pub(crate) fn pack_figures(&self) -> (u64, u64) {
        (self.totals.containers, self.totals.cold_units)
    }

    /// The uncompressed bytes of each family in each group, in order from `from` on.
    pub(crate) fn family_bytes(&self, from: (PgId, FamilyKey)) -> impl Iterator<Item = (PgId, FamilyKey, u64)> {
        self.groups.range(from.0..).flat_map(move |(pg, group)| {
            let first = if *pg == from.0 { from.1 } else { FamilyKey::default() };
            group.families.range(first..).map(|(key, family)| (*pg, *key, family.bytes))
        })
    }

    /// Each family of volumes on the device, with a chunk index that all its layers are below.
    pub(crate) fn family_ends(&self) -> impl Iterator<Item = (StoragePoolId, FamilyKey, u64)> {
        let of_volumes = self.totals.extents.iter().filter(|((_, (tree, _)), _)| position_of(*tree).is_none());
        of_volumes.map(|((pool, key), extent)| (*pool, *key, extent.end_chunk))
    }

    /// About how many merges are due on the device once no volume tells this family from the next one.
    pub(crate) fn merges_above(&self, pool: StoragePoolId, (vtree, snap_seq): FamilyKey) -> u64 {
        let mut up_to = self.totals.extents.range((pool, (vtree, SnapSeq(0)))..=(pool, (vtree, snap_seq)));
        let above = self.totals.extents.get(&(pool, (vtree, snap_seq.next())));
        up_to.next_back().zip(above).map_or(0, |((_, below), above)| below.layers.min(above.layers))
    }

    /// The layers that the writes of clients have created since the last call.
    pub(crate) fn take_new_layers(&mut self) -> u64 {
        std::mem::take(&mut self.totals.new_layers)
    }

    /// The groups in which [`sds_api::listing::Query::EmptyLayers`] may find something.
    pub(crate) fn groups_with_empty_layers(&self) -> impl Iterator<Item = PgId> {
        self.groups.iter().filter(|(_, group)| !group.maybe_empty.is_empty()).map(|(pg, _)| *pg)
    }

    /// An estimate of the memory that the index of layers takes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let of_layers = self.layers.count() * LAYER_BYTES
            + (self.totals.packs + self.totals.stripes) * PACK_BYTES
            + self.totals.extra_bytes;
        of_layers + self.change_log.memory_bytes() as u64 + self.totals.families * FAMILY_BYTES
    }

    /// Recounts the figures, and the index of each group.
    pub(super) fn check_totals(&self) {
        let mut sum = Share::default();
        let mut families = BTreeMap::<_, (u64, u64)>::new();
        let mut extents = BTreeMap::<_, u64>::new();
        let mut stripes = Totals::default();
        for layer in self.layers.iter() {
            let share = Share::of(layer);
            let Share { packs, containers, cold_units, extra_bytes, bytes, shard_bytes, .. } = share;
            sum.shard_bytes += shard_bytes;
            stripes.recount_stripe(&Share::default(), &share);
            sum.packs += packs;
            sum.containers += containers;
            sum.cold_units += cold_units;
            sum.extra_bytes += extra_bytes;
            let family = families.entry((layer.pg(), layer.family())).or_default();
            *family = (family.0 + 1, family.1 + bytes);
            *extents.entry((layer.pg().pool, layer.family())).or_default() += 1;
            let (group, chunk) = (self.group(layer.pg()).expect("a layer has a group"), layer.key.chunk);
            assert_eq!(group.chunks.iter_from(chunk).next(), Some(chunk), "a layer's chunk is in its group");
            let index = group.families.get(&layer.family()).and_then(|family| family.indexes_from(chunk.index).next());
            assert_eq!(index, Some(chunk.index), "a layer is in the index of its family");
        }
        assert_eq!((self.totals.packed_stripes, self.totals.shard_bytes), (stripes.packed_stripes, sum.shard_bytes));
        for scheme in Scheme::ALL {
            assert_eq!(self.coded_bytes_with(scheme), stripes.coded_bytes.get(&scheme).copied().unwrap_or_default());
        }
        let Totals { packs, containers, cold_units, extra_bytes, .. } = self.totals;
        assert_eq!(
            [packs, containers, cold_units, extra_bytes],
            [sum.packs, sum.containers, sum.cold_units, sum.extra_bytes]
        );
        let known = self.groups.iter().flat_map(|(pg, group)| {
            group.families.iter().map(|(key, family)| ((*pg, *key), (family.layers(), family.bytes)))
        });
        assert_eq!(BTreeMap::from_iter(known), families, "the layers and bytes of each family in each group");
        assert_eq!(self.totals.families, families.len() as u64, "the number of families");
        let known = self.totals.extents.iter().map(|(key, extent)| (*key, extent.layers));
        assert_eq!(BTreeMap::from_iter(known), extents, "the layers of each family");
    }
}
