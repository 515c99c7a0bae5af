//! The replay of the journal into memory, in order; nothing is written.
//!
//! Entries collect in their groups' logs; controls do to memory what they did when they were executed. What the pages
//! already know is recognised: an entry by its layer's version, a copy or a removal by the position in the journal at which the
//! layer's record was made.

mod finish;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::PgId;
use sds_api::block::LayerKey;
use sds_api::buf::AlignedBuf;
use sds_api::entry::Entry;
use sds_api::pg_table::PgTable;

use crate::alloc::Allocator;
use crate::append::effect;
use crate::apply_queue::ApplyQueue;
use crate::change_log::ChangeLog;
use crate::checksum_cache::ChecksumCache;
use crate::compaction::Compaction;
use crate::counters::Counters;
use crate::group_index::is_valid;
use crate::journal::record::{InstallRecord, NO_AU, Record};
use crate::journal::scan::ScannedFrame;
use crate::journal::{Journal, Mark};
use crate::layer::Layer;
use crate::layers::Layers;
use crate::layout::RECORDS_PER_PAGE;
use crate::merge::table::merge_id;
use crate::meta::Meta;
use crate::meta::page::ChunkRecord;
use crate::mutants::StoreMutant;
use crate::operations::Operations;
use crate::pack::Packer;
use crate::pg::{DirectUnits, Journaled, LogEntry};
use crate::scrub::Scrub;
use crate::sparse::loose::LooseBlocks;
use crate::sparse::shared_units::SharedUnits;
use crate::store::{Options, Store};
use crate::superblock::SuperBlock;

pub(crate) use finish::Finish;

/// See [`Store::free_record_for`].
const RECORDS_FREED_AT_ONCE: usize = 64;

/// What is noted while the journal is replayed and needed only then.
#[derive(Default)]
pub(crate) struct Replay {
    /// The pages have all copies before this position. Such a copy must not return if its layer was dropped since: a
    /// learner may have journaled that drop first.
    pub(crate) recorded_before: u64,
    /// Units that copies in the journal claimed.
    claimed: BTreeSet<u32>,
    /// Units claimed by two records.
    pub(crate) twice: u64,
    /// Blocks to rewrite.
    repairs: VecDeque<(u64, LayerKey, u16, u32, Bytes)>,
    /// Groups whose layers are gone if they were made before this position.
    forgotten: BTreeMap<PgId, u64>,
    /// For each group, the latest position at which one of its layers was made.
    newest_base: BTreeMap<PgId, u64>,
}

impl Replay {
    fn note_base(&mut self, pg: PgId, base: u64) {
        let newest = self.newest_base.entry(pg).or_default();
        *newest = base.max(*newest);
    }
}

impl Store {
    /// A store that knows its super block and nothing else.
    pub(crate) fn blank(super_block: SuperBlock, options: Options) -> Self {
        let root = super_block.checkpoint;
        let tail = Mark { lsn: root.tail, chain: root.tail_chain, incarnation: root.tail_incarnation };
        let geometry = super_block.geometry;
        let mut units = Allocator::new(geometry.au_count);
        units.frees_at_once = options.has(StoreMutant::FreeAtOnce);
        let log = super_block.change_log.unwrap_or_default();
        let mut layers = Layers::new(geometry.record_count());
        layers.limit_records(geometry.record_count() - log.blocks * RECORDS_PER_PAGE);
        let mut packer = Packer::default();
        // An opening writes all super blocks.
        packer.is_format_durable = super_block.has_packs;
        Self {
            super_block,
            options,
            branches: Arc::default(),
            journal: Journal::new(geometry.journal_bytes, super_block.salt, super_block.open_count, tail),
            pgs: PgTable::default(),
            layers,
            change_log: ChangeLog::new(log),
            shared: SharedUnits::for_replay(),
            repacker: Default::default(),
            merges: Default::default(),
            kept_sources: Default::default(),
            relocations: BTreeMap::new(),
            has_format_3: super_block.change_log.is_some(),
            checksum_cache: ChecksumCache::new(options.checksum_cache_bytes),
            fetching: BTreeMap::new(),
            pages_wanted: 0,
            units,
            meta: Meta::new(&geometry, root.generation, root.root_location),
            counters: Counters::default(),
            failed: None,
            now: Nanos(0),
            operations: Operations::default(),
            resident: 0,
            log_bytes: 0,
            state_bytes: 0,
            commit_dirty: VecDeque::new(),
            totals: Default::default(),
            unread_pages: BTreeSet::new(),
            removals: Default::default(),
            queries: VecDeque::new(),
            change_lists: VecDeque::new(),
            shedding: BTreeMap::new(),
            shed_count: 0,
            slice: Default::default(),
            backpressure: Default::default(),
            apply_queue: ApplyQueue::default(),
            reads: BTreeMap::new(),
            installs: BTreeMap::new(),
            batches: BTreeMap::new(),
            controls: VecDeque::new(),
            repairs_waiting: VecDeque::new(),
            open_controls: 0,
            checkpoint: None,
            has_pages_ahead: false,
            scrub: Scrub::from(super_block.scrub_page),
            last_checkpoint: Nanos(0),
            last_append: Nanos(0),
            last_read: Nanos(0),
            discards: Default::default(),
            packer,
            reservations: Default::default(),
            growth: None,
            direct_units: 0,
            compaction: Compaction::new(),
            drains: Vec::new(),
            verdict_changes: Vec::new(),
        }
    }

    /// Takes a record from a page. False if it contradicts what is known: its layer is there twice.
    pub(crate) fn load_record(&mut self, slot: u32, record: ChunkRecord, replay: &mut Replay) -> bool {
        let key = record.layer;
        let is_duplicate = !record.is_kept_source && self.layers.get(&key).is_some();
        if !is_valid(key.chunk) || !self.layers.is_record(slot) || is_duplicate {
            return false;
        }
        let mut layer = Layer::of_record(&record);
        replay.twice += layer.units().filter(|au| !self.units.claim(*au)).count() as u64;
        self.claim_loose(&record.loose, replay);
        if record.is_kept_source {
            self.layers.claim_record(slot);
            self.kept_sources.insert(layer, record.checksums, Some(slot));
            return true;
        }
        replay.note_base(record.pg, layer.base);
        self.reservations.recount(&mut layer);
        self.join_group(record.pg, key, Seq(0));
        self.change_record(slot, |store| store.layers.load(slot, layer));
        self.checksum_cache.set_if_room(slot, record.checksums, record.lost);
        true
    }

    fn claim_loose(&mut self, loose: &LooseBlocks, replay: &mut Replay) {
        replay.twice +=
            loose.addresses().filter(|address| !self.shared.claim(*address, &mut self.units)).count() as u64;
    }

    /// True if another layer of the chunk has some of these places. A merge has then taken them, and the pages know it.
    fn is_merged(&self, key: LayerKey, units: &[u32], loose: &LooseBlocks) -> bool {
        let has_some = |layer: &Layer| {
            layer.units().any(|unit| units.contains(&unit))
                || loose.iter().any(|(block, address)| layer.loose().get(block) == Some(address))
        };
        let others = || self.layers.of_chunk(key.chunk).filter(|layer| layer.key != key);
        self.has_format_3 && others().chain(self.kept_sources.of_chunk(key.chunk)).any(has_some)
    }

    /// Takes a frame. False if it contradicts what is known.
    pub(crate) fn replay_frame(&mut self, frame: ScannedFrame, replay: &mut Replay) -> bool {
        let lsn = frame.head.lsn;
        self.journal.replay(&frame.head);
        let mut payload_lsn = lsn + u64::from(frame.head.header_bytes);
        let mut sound = true;
        for (record, payload) in frame.records {
            let length = payload.len() as u64;
            sound &= match record {
                Record::Entry(entry) => self.replay_entry(entry, payload, lsn, payload_lsn, None),
                Record::Link { entry, aus } => {
                    replay.claimed.extend(aus.iter().copied().filter(|au| *au != NO_AU));
                    let direct = Box::new(DirectUnits { aus, owned: 0 });
                    self.replay_entry(entry, payload, lsn, payload_lsn, Some(direct))
                }
                Record::Install(install) => self.replay_install(install, lsn, replay),
                Record::Repair { layer, block, checksum } => {
                    let data = AlignedBuf::copy_of(&payload).freeze();
                    self.journal.need(lsn);
                    replay.repairs.push_back((lsn, layer, block, checksum, data));
                    true
                }
                other => self.replay_control(other, lsn, replay),
            };
            payload_lsn += length;
        }
        sound
    }

    fn replay_entry(
        &mut self,
        mut entry: Entry,
        payload: Bytes,
        lsn: u64,
        payload_lsn: u64,
        direct: Option<Box<DirectUnits>>,
    ) -> bool {
        let keep = self.resident + payload.len() <= self.options.payload_cache_bytes && !payload.is_empty();
        if keep {
            // Out of the large buffer it was read with, which would stay in memory as a whole.
            entry.attach(AlignedBuf::copy_of(&payload).freeze());
        }
        let resident = if keep { payload.len() } else { 0 };
        let pg = self.pgs.get_or_default(entry.pg);
        self.journal.need(lsn);
        if let Some(known) = pg.log.get_mut(&entry.version.seq) {
            let same = known.entry.version == entry.version;
            if let Some(old) = known.lsn.replace(lsn) {
                self.journal.release(old);
            }
            known.payload_lsn = payload_lsn;
            return same;
        }
        let seq = entry.version.seq;
        let log = LogEntry { entry, id: 0, lsn: Some(lsn), payload_lsn, direct, applied: false, resident, slot: 0 };
        self.note_entry(log.entry.pg, seq, Box::new(log));
        true
    }

    fn replay_control(&mut self, record: Record, lsn: u64, replay: &mut Replay) -> bool {
        match record {
            Record::Promise { pg, term } => {
                let kept = &mut self.pgs.get_or_default(pg).promise;
                if kept.as_ref().is_none_or(|old| old.value <= term) {
                    self.journal.need(lsn);
                    if let Some(old) = kept.replace(Journaled { value: term, lsn }) {
                        self.journal.release(old.lsn);
                    }
                }
            }
            Record::State { pg, through, state } => {
                let kept = &mut self.pgs.get_or_default(pg).state;
                if kept.as_ref().is_none_or(|old| old.value.0 <= through) {
                    self.journal.need(lsn);
                    self.state_bytes += state.len() as u64;
                    if let Some(old) = kept.replace(Journaled { value: (through, state), lsn }) {
                        self.state_bytes -= old.value.1.len() as u64;
                        self.journal.release(old.lsn);
                    }
                }
            }
            Record::Commit { pg, through } => {
                let kept = &mut self.pgs.get_or_default(pg).commit_durable;
                if kept.as_ref().is_none_or(|old| old.value <= through) {
                    self.journal.need(lsn);
                    if let Some(old) = kept.replace(Journaled { value: through, lsn }) {
                        self.journal.release(old.lsn);
                    }
                }
            }
            Record::Truncate { pg, after } => self.truncate_in_memory(pg, after),
            Record::RemoveLayers { pg, through, layers } => {
                // It was said of committed entries: kept in mind, since the mark of that commit may not have been durable.
                let known = &mut self.pgs.get_or_default(pg).committed;
                *known = through.max(*known);
                self.neutralise(pg, &layers.iter().copied().collect(), through);
                layers.into_iter().for_each(|key| self.replay_removal(pg, key, lsn));
            }
            Record::ForgetPg { pg } => {
                self.forget_log(pg);
                replay.forgotten.insert(pg, lsn);
            }
            Record::Entry(_) | Record::Link { .. } | Record::Install(_) | Record::Repair { .. } => {
                unreachable!("handled by the caller")
            }
        }
        true
    }

    /// Entries up to `through` have no effect on the layers any more.
    fn neutralise(&mut self, pg_id: PgId, keys: &BTreeSet<LayerKey>, through: Seq) {
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        let log = pg.log.through_mut(through);
        for log in log.filter(|log| effect(&log.entry).is_some_and(|(layer, ..)| keys.contains(&layer))) {
            match merge_id(&log.entry) {
                // It must still drop its source.
                Some(merge) => _ = self.merges.open.remove(&merge),
                None => log.applied = true,
            }
        }
    }

    /// Removes a record, unless it was made after this position in the journal.
    fn replay_removal(&mut self, pg_id: PgId, key: LayerKey, lsn: u64) {
        let older = |layer: &&Layer| layer.pg() == pg_id && layer.recorded && layer.base <= lsn;
        if self.layers.get(&key).filter(older).is_some() {
            self.remove_layer(pg_id, key, Seq(0), lsn + 1);
        }
    }

    fn replay_install(&mut self, install: InstallRecord, lsn: u64, replay: &mut Replay) -> bool {
        let units = Vec::from_iter(install.units());
        replay.claimed.extend(install.loose.addresses().map(|address| address.unit));
        let is_recorded = self.layers.get(&install.layer).is_some_and(|layer| layer.recorded && layer.base > lsn);
        if is_recorded || lsn < replay.recorded_before || self.is_merged(install.layer, &units, &install.loose) {
            replay.claimed.extend(units);
            return true;
        }
        // A unit that a copy in the journal claims can be in the hands of a page's record only by corruption, or in
        // quarantine, when both copies are in the journal and the first was replaced.
        for au in units {
            replay.claimed.insert(au);
            if !self.units.claim(au) {
                replay.twice += 1;
            }
        }
        self.claim_loose(&install.loose, replay);
        self.free_record_for(install.layer, replay);
        if self.layer_or_new(install.pg, install.layer, Seq(0)).is_none() || !self.has_record(install.layer) {
            return false;
        }
        replay.note_base(install.pg, lsn + 1);
        self.replace_record(&install, lsn);
        self.refresh_reservation(install.layer);
        self.drop_if_unused(install.layer);
        true
    }

    /// In a full table, a new layer took the record of one that was dropped or forgotten. Removes some of those now.
    fn free_record_for(&mut self, new: LayerKey, replay: &Replay) {
        if self.layers.free_slots() > 0 || self.layers.get(&new).is_some() {
            return;
        }
        let layers = &self.layers;
        let merges = &self.merges;
        let gone = self.pgs.iter().flat_map(|(id, pg)| {
            let layers_in = move |set| {
                let keys =
                    std::iter::successors(pg.layers.next_in(set, None), move |key| pg.layers.next_in(set, Some(*key)));
                keys.filter_map(|key| layers.get(&key)).filter(|layer| layer.recorded)
            };
            let ends = replay.forgotten.get(id).copied().or(pg.forgetting.then_some(u64::MAX)).into_iter();
            let forgotten = ends.flat_map(move |lsn| layers_in(None).filter(move |layer| layer.base <= lsn));
            let drops = pg.drops.iter().filter(|(_, seq)| *seq <= pg.committed_durably());
            let dropped = drops.flat_map(move |(set, seq)| {
                layers_in(Some(set))
                    .filter(move |layer| (layer.version.seq..=merges.barrier(layer.key, Seq(0))).contains(&seq))
            });
            forgotten.chain(dropped).map(|layer| (*id, layer.key))
        });
        for (pg, key) in Vec::from_iter(gone.take(RECORDS_FREED_AT_ONCE)) {
            self.remove_layer(pg, key, Seq(0), self.journal.head());
        }
    }
}
