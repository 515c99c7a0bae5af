//! The settings of a running store, what it tells about itself, and its recount of that.

use std::collections::BTreeSet;
use std::hash::Hasher;

use mdm_api::capacity::Packed;
use mdm_api::coding::Scheme;
use mdm_api::damage::DiskDamage;
use mdm_api::epoch::JournalPosition;
use mdm_api::epoch::Seq;
use mdm_api::epoch::SnapSeq;
use mdm_api::epoch::Version;
use mdm_api::gain::Gain;
use mdm_api::ids::{PgId, StoragePoolId};
use sds_api::block::{ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::listing::FamilyKey;
use sds_api::merge::{LayerMaps, MergeRoom};
use sds_api::stripe::{Stripe, shard_group};

use crate::census::Census;
use crate::counters::{Counters, Space};
use crate::damage::LostList;
use crate::io::{DiskError, OpId};
use crate::journal::Purpose;
use crate::layer::Layer;
use crate::pack::estimate::{Sample, Trial};
use crate::pack::schedule::Packing;
use crate::state::State;
use crate::state::operations::{Operation, Traffic};
use crate::store::Store;
use crate::superblock::SuperBlock;
use crate::tasks::listing::gains::{hash_family, layer_gains};
use crate::tasks::listing::sample::{SampledLayer, chunk_in_slot};

impl Store {
    /// `None` unless the disk has needed repairs lately.
    pub fn disk_damage(&self) -> Option<DiskDamage> {
        let block = &self.state.super_block;
        block.damage.repairs.report(block.scrub_page, self.state.table.meta().page_count() as u64)
    }

    /// The lost blocks that it was last told of, also before its opening.
    pub fn remembered_losses(&self) -> impl Iterator<Item = (PgId, LayerKey, BlockMap)> {
        let lost = self.state.super_block.damage.lost.iter();
        lost.filter_map(|(layer, blocks)| Some((self.state.table.get(&layer)?.pg(), layer, blocks)))
    }

    /// The next checkpoint saves these in place of the former ones. False if they are the same.
    pub fn remember_losses(&mut self, lost: &LostList) -> bool {
        self.state.remember_lost_blocks(lost)
    }

    /// Other copies lack this bad block too. If the journal still has it, [`crate::action::Action::Restored`] follows.
    pub fn search_journal(&mut self, layer: LayerKey, block: u16) {
        self.journal_search.ask(&self.state, layer, block);
    }

    /// True while it looks for bad blocks or their data, and wants frequent ticks for that.
    pub fn is_handling_damage(&self) -> bool {
        self.state.super_block.damage.repairs.wants_scrub() || self.journal_search.is_busy()
    }

    /// Changes [`super::Options::checksum_cache_bytes`]. A cache that is too large shrinks a little with each call.
    pub fn set_checksum_cache(&mut self, bytes: usize) {
        self.state.table.resize_cache(bytes);
    }

    /// Starts to use a disk of this size. False if there is nothing to gain, or no more.
    pub fn grow(&mut self, size_bytes: u64) -> bool {
        self.state.demand.grow(self.state.super_block.geometry.grown(size_bytes));
        self.state.demand.growth().is_some()
    }

    /// The next checkpoint changes the format. A device that is short of records gets its change log at a later call.
    pub fn upgrade_format(&mut self) {
        self.state.upgrade_format();
    }

    /// True if the device may have coded layers and shards. The first call asks for the checkpoint that changes the format.
    pub fn ask_for_stripe_format(&mut self) -> bool {
        self.state.ask_for_stripe_format()
    }

    /// The batch numbers in which a stripe may have ended since the last call, by group. `None`: more than could be noted.
    pub fn take_ended_stripes(&mut self) -> BTreeSet<(PgId, Option<u32>)> {
        self.state.table.take_ended_stripes()
    }

    /// The version of a layer's committed content; the default if there is none.
    pub fn committed_version(&self, layer: LayerKey) -> Version {
        self.state.table.get(&layer).map(|layer| self.state.version_of(layer)).unwrap_or_default()
    }

    /// The stripe that a layer's committed content needs.
    pub fn committed_stripe(&self, layer: LayerKey) -> Option<&Stripe> {
        self.state.committed_stripe(layer)
    }

    /// The newest entry or copy that it has of a group.
    pub fn last_of(&self, pg: PgId) -> Seq {
        self.state.log.groups().get(&pg).map_or(Seq(0), |group| group.last.max(group.committed))
    }

    /// The space that the stripes of its coded layers spare this device.
    pub fn coded_bytes(&self) -> u64 {
        self.state.table.coded_bytes()
    }

    /// The same for the stripes of one scheme.
    pub fn coded_bytes_with(&self, scheme: Scheme) -> u64 {
        self.state.table.coded_bytes_with(scheme)
    }

    /// True if it has a coded layer.
    pub fn has_stripes(&self) -> bool {
        self.state.table.has_stripes()
    }

    /// What all shards of its compressed stripes take on their holders.
    pub fn packed_stripes(&self) -> Packed {
        self.state.table.packed_stripes()
    }

    /// The space that its shards take.
    pub fn shard_bytes(&self) -> u64 {
        self.state.table.shard_bytes()
    }

    /// The pools of which it has shards. This visits all groups.
    pub fn pools_with_shards(&self) -> impl Iterator<Item = StoragePoolId> {
        self.state.table.group_ids().filter(|pg| *pg == shard_group(pg.pool)).map(|pg| pg.pool)
    }

    /// The stripe of each layer's committed content, for checks. This visits all layers, and does not count that.
    pub fn stripes(&self) -> Vec<(PgId, LayerKey, Stripe)> {
        let layers = self.state.table.layers();
        let stripe = |layer: &Layer| Some((layer.pg(), layer.key, self.state.committed_stripe(layer.key)?.clone()));
        layers.uncounted(|| layers.iter().filter_map(stripe).collect())
    }

    /// Thick volumes write to these layers, and have so many chunks in the groups of this device. Nothing is reserved after an opening.
    pub fn reserve(&mut self, layers: &BTreeSet<FamilyKey>, chunks: u64) {
        self.state.space.set_thick(layers, chunks);
    }

    /// A slow disk, such as a hard disk, applies its journal only in batches.
    pub fn set_slow_disk(&mut self, is_slow: bool) {
        self.apply.set_slow_disk(is_slow);
        self.scrub.set_slow_disk(is_slow);
    }

    /// Discards are off after an opening. Switching them off and on forgets an error.
    pub fn set_discards(&mut self, is_enabled: bool) {
        self.discards.set_enabled(is_enabled);
    }

    /// Why discards have stopped. [`DiskError::Hung`]: one took too long.
    pub fn discard_error(&self) -> Option<DiskError> {
        self.discards.error()
    }

    /// Packing is off after an opening. Packs stay when it is switched off.
    pub fn set_packing(&mut self, packing: Option<Packing>) {
        self.packs.set_packing(packing);
    }

    /// Clients leave so much of the time unused. Packing may take it.
    pub fn set_spare_percent(&mut self, percent: u64) {
        self.packs.set_spare_percent(percent);
    }

    /// Begins to compress at least so many layers in memory, instead of an earlier sample.
    pub fn begin_sample(&mut self, layers: u64) {
        self.packs.begin_sample(&self.state, layers);
    }

    /// The sample, once it is complete.
    pub fn sample(&self) -> Option<Sample> {
        self.packs.sample()
    }

    /// What that sample has made of the layers without a pack, once it is complete.
    pub fn compression_trials(&self) -> Option<&[Trial]> {
        self.packs.trials()
    }

    /// No record lies in a slot from this one on.
    pub fn used_slots(&self) -> u32 {
        self.state.table.layers().used_slots()
    }

    /// The layers of the chunk whose newest layer is in this slot, oldest first. So each chunk of a volume is found in one slot.
    pub fn chunk_in_slot(&self, slot: u32) -> Vec<SampledLayer> {
        chunk_in_slot(&self.state, slot)
    }

    /// True if it goes on looking for layers to compress at the next tick.
    pub fn is_sweeping(&self) -> bool {
        self.packs.is_sweeping()
    }

    /// The size of a cache that holds all checksums.
    pub fn checksum_bytes(&self) -> u64 {
        self.state.table.checksum_bytes()
    }

    /// True if reads may have to decompress.
    pub fn has_compressed_data(&self) -> bool {
        self.state.table.pack_figures().0 > 0
    }

    /// How far the journal is durable.
    pub fn journal_position(&self) -> JournalPosition {
        self.state.log.journal().position()
    }

    /// While the journal is held, nothing is written to it. Whatever needs a record waits for the first upkeep after that.
    pub fn hold_journal(&mut self, is_held: bool) {
        self.state.log.hold_journal(is_held);
    }

    /// The same as [`Space::journal_free`].
    #[inline]
    pub fn journal_free(&self) -> u64 {
        self.state.log.journal().room(Purpose::Data)
    }

    /// Room, for credits (I24).
    pub fn space(&self) -> Space {
        let State { table, space, log, .. } = &self.state;
        let (aus_packed, aus_unpacked) = table.pack_figures();
        Space {
            aus_total: space.units().total(),
            aus_free: space.units().available(),
            aus_quarantined: space.units().quarantined(),
            aus_discarding: space.discarding_units(),
            aus_reserved: space.units().reserved(),
            aus_packed,
            aus_unpacked,
            aus_shared: space.shared().units(),
            loose_blocks: space.shared().blocks(),
            aus_thick: space.reservations().written_units(),
            aus_owed: space.reservations().owed_units(),
            records_owed: space.reservations().owed_records(),
            records_total: table.layers().slot_count(),
            records_free: table.layers().free_slots(),
            journal_total: log.journal().ring_bytes(),
            journal_free: self.journal_free(),
            log_percent: self.state.log_percent(),
        }
    }

    /// Counters since open.
    pub fn counters(&self) -> Counters {
        let Traffic { reads, read_bytes, writes, written_bytes } = self.state.operations.traffic;
        Counters {
            format: self.state.durable_format(),
            reappended: self.state.log.reappended(),
            disk_reads: reads,
            disk_read_bytes: read_bytes,
            disk_writes: writes,
            disk_written_bytes: written_bytes,
            ..self.state.counters
        }
    }

    /// The first cause of failure, if the device has failed.
    pub fn failure(&self) -> Option<DiskError> {
        self.failed
    }

    /// Describes the work in progress, for diagnosing a stall.
    pub fn describe(&self) -> String {
        let State { table, log, .. } = &self.state;
        let (to_apply, jobs) = self.apply.counts();
        format!(
            "to apply {}, jobs {}, to merge {}, to remove {}, controls {}, unsettled {}, journal busy {} head {} durable {} \
             tail {} candidate {}, commit marks {}, checkpoint {}, space {:?}",
            to_apply,
            jobs,
            table.merges().open().len(),
            self.removal_backlog(),
            log.durable_controls(),
            log.open_controls(),
            log.journal().is_busy(),
            log.journal().head(),
            log.journal().durable(),
            log.journal().tail(),
            log.journal().tail_candidate().lsn,
            log.commit_marks_due(),
            table.is_checkpointing(),
            self.space(),
        ) + &log.describe_tail()
            + &table.describe_repairs(log.journal().tail_candidate().lsn)
            + &self.removals.describe(&self.state)
    }

    /// The super block as last written or about to be.
    pub fn super_block(&self) -> &SuperBlock {
        &self.state.super_block
    }

    /// How many layers it has visited since its opening began.
    pub fn visits(&self) -> u64 {
        self.state.table.layers().visits()
    }

    /// True if this operation in flight is a probe for which no request waits.
    pub fn is_probe(&self, id: OpId) -> bool {
        matches!(self.state.operations.get(id), Some(Operation::Probe { retry: None, .. }))
    }

    /// Layers that wait to be removed.
    pub fn removal_backlog(&self) -> u64 {
        self.removals.removal_backlog()
    }

    /// Groups that are being forgotten. After an opening, [`sds_api::store::Request::ForgetPg`] waits for their end.
    pub fn groups_being_forgotten(&self) -> Vec<PgId> {
        self.removals.groups_being_forgotten()
    }

    /// Counts the blocks of a group that were discarded from coded layers. Only a new stripe or copies free their shards.
    pub fn discarded_coded_blocks(&self, pg: PgId) -> u64 {
        self.state.table.group(pg).map_or(0, |group| group.discarded_coded_blocks)
    }

    /// The first family of a group from `from` on, and the number of its layers.
    pub fn family_from(&self, pg: PgId, from: FamilyKey) -> Option<(FamilyKey, u64)> {
        self.state.table.group(pg)?.families.range(from..).next().map(|(key, family)| (*key, family.layers()))
    }

    /// The chunk indexes of a family's layers in a group, from `first` on.
    pub fn family_chunks(&self, pg: PgId, family: FamilyKey, first: u64) -> impl Iterator<Item = u64> {
        let family = self.state.table.group(pg).and_then(|group| group.families.get(&family));
        family.into_iter().flat_map(move |family| family.indexes_from(first))
    }

    /// Calls `note` with each layer that this one forms a [`mdm_api::gain::LayerPair`] with, and the gain of that pair.
    pub fn layer_gains(&self, key: LayerKey, room: MergeRoom, note: impl FnMut(SnapSeq, Gain)) {
        layer_gains(&self.state, key, room, note);
    }

    /// Hashes what [`Self::layer_gains`] reads of a family in a group, without a visit to any layer.
    pub fn hash_family(&self, pg: PgId, family: FamilyKey, hasher: &mut impl Hasher) {
        hash_family(&self.state, pg, family, hasher);
    }

    /// The uncompressed bytes of each family in each group, in order from `from` on.
    pub fn family_bytes(&self, from: (PgId, FamilyKey)) -> impl Iterator<Item = (PgId, FamilyKey, u64)> {
        self.state.table.family_bytes(from)
    }

    /// True while the family is being removed from the group.
    pub fn is_dropping(&self, pg: PgId, (vtree, snap_seq): FamilyKey) -> bool {
        let beyond_all_chunks = LayerKey { chunk: ChunkId { vtree, index: u64::MAX }, snap_seq };
        self.state.log.groups().get(&pg).is_some_and(|group| group.dropped_at(beyond_all_chunks).is_some())
    }

    /// Each family on the device, with a chunk index that all its layers are below.
    pub fn family_ends(&self) -> impl Iterator<Item = (StoragePoolId, FamilyKey, u64)> {
        self.state.table.family_ends()
    }

    /// About how many merges are due on the device once no volume tells this family from the next one.
    pub fn merges_above(&self, pool: StoragePoolId, family: FamilyKey) -> u64 {
        self.state.table.merges_above(pool, family)
    }

    /// The committed blocks of every layer, for checks of the space. This visits all layers, and does not count that.
    pub fn layer_maps(&self) -> Vec<(LayerKey, LayerMaps)> {
        let layers = self.state.table.layers();
        layers.uncounted(|| layers.iter().map(|layer| (layer.key, self.state.committed_maps(layer.key))).collect())
    }

    /// The uncompressed bytes of every layer, for checks of the figures. This visits all layers.
    pub fn layer_bytes(&self) -> impl Iterator<Item = (LayerKey, u64)> {
        self.state.table.layers().iter().map(|layer| (layer.key, layer.unpacked_bytes()))
    }

    /// An estimate of the memory that the index of layers and the allocator take.
    pub fn index_bytes(&self) -> u64 {
        let State { table, space, .. } = &self.state;
        table.memory_bytes() + space.shared().memory_bytes() as u64 + space.units().total() / 6
    }

    /// The layers that the writes of clients have created since the last call.
    pub fn take_new_layers(&mut self) -> u64 {
        self.state.table.take_new_layers()
    }

    /// The groups in which [`sds_api::listing::Query::EmptyLayers`] may find something.
    pub fn groups_with_empty_layers(&self) -> impl Iterator<Item = PgId> {
        self.state.table.groups_with_empty_layers()
    }

    /// False if zeros for this layer would have to wait for a record, behind many others.
    ///
    /// Zeros that wait hold up the journal's tail. Half of the journal then stays for the merges that free records (I56).
    pub fn accepts_zeros(&self, key: LayerKey) -> bool {
        self.state.accepts_zeros(key)
    }

    /// Recounts units, pins, needed frames and totals. It visits everything in memory, and changes nothing.
    ///
    /// A failed store has given up its work, and is not checked.
    ///
    /// # Panics
    /// If a figure differs from its recount.
    pub fn check_invariants(&self) {
        if self.failed.is_some() {
            return;
        }
        let state = &self.state;
        let mut census = Census::default();
        self.apply.count(state, &mut census);
        self.relocations.count(state, &mut census);
        self.installs.count(&mut census);
        self.removals.count(&mut census);
        self.scrub.count(&mut census);
        state.table.count(&mut census);
        state.log.count(&mut census);
        state.table.check_invariants(&census);
        state.log.check_invariants(&census);
        state.space.check_invariants(&census, self.has_sound_places);
        state.check_invariants();
        assert_eq!(state.work.is_packing(), self.packs.has_job(), "the layer that is being packed");
    }
}
