//! Entries, promises, states and commit marks on their way into the journal.

use bytes::Bytes;
use mdm_api::epoch::{Nanos, Seq, Term};
use mdm_api::ids::PgId;
use sds_api::block::{BlockRange, CHUNK_BLOCKS, LayerKey};
use sds_api::buf::{aligned, is_aligned};
use sds_api::entry::{ENTRY_HEADER_BYTES_MAX, Entry, EntryBody};

use crate::action::{Action, Answer};
use crate::error::StoreError;
use crate::frames::Item;
use crate::group_index::{family_of, is_valid};
use crate::journal::record::{COMMIT_BYTES, Record, encode_entry};
use crate::journal::{Journal, Purpose};
use crate::layer::{Effect, Pending, bits, units_of};
use crate::limits::{COMMIT_MARK_DELAY_MS, COPIES_KEEP, STATE_BYTES_MAX, STATES_SHARE};
use crate::merge::table::merge_id;
use crate::pg::{LogEntry, Pg};
use crate::store::Store;
use sds_api::store::Token;

pub(crate) type Accepted = Result<Option<Answer>, StoreError>;

/// At most so many bytes does the record of an entry take, besides its payload.
pub(crate) fn record_bytes_max(entry: &Entry) -> usize {
    let checksums = match &entry.body {
        EntryBody::Write { checksums, .. } => checksums.len(),
        _ => 0,
    };
    1 + ENTRY_HEADER_BYTES_MAX - 4 * usize::from(CHUNK_BLOCKS) + 4 * checksums
}

/// The layer and blocks that an entry changes, and how.
#[deny(clippy::wildcard_enum_match_arm)]
pub(crate) fn effect(entry: &Entry) -> Option<(LayerKey, BlockRange, Effect)> {
    match &entry.body {
        EntryBody::Write { layer, blocks, .. } => Some((*layer, *blocks, Effect::Write)),
        EntryBody::Zero { layer, blocks } => Some((*layer, *blocks, Effect::Zero)),
        EntryBody::Merge { target, .. } => Some((*target, BlockRange::WHOLE, Effect::Merge)),
        EntryBody::EpochStart { .. } | EntryBody::Drop { .. } | EntryBody::Elsewhere { .. } => None,
        _ => unreachable!("clippy demands an arm for each variant"),
    }
}

fn is_well_formed(entry: &Entry) -> bool {
    match &entry.body {
        EntryBody::Write { blocks, checksums, data, .. } => {
            checksums.len() == usize::from(blocks.count()) && data.len() == blocks.bytes()
        }
        EntryBody::Merge { source, target, .. } => source.chunk == target.chunk && source != target,
        _ => true,
    }
}

impl Store {
    /// The same as [`sds_api::store::Request::Append`], but a refusal is returned, and leaves the entries.
    pub fn append(
        &mut self,
        now: Nanos,
        token: Token,
        entries: &mut Vec<Entry>,
        out: &mut Vec<Action>,
    ) -> Result<(), StoreError> {
        self.now = self.now.max(now);
        if let Some(cause) = self.failed {
            return Err(StoreError::Failed(cause));
        }
        // Where fresh units are short, large writes go the way of small ones, into units that are there.
        let may_be_direct = entries.iter().any(|entry| self.is_large(entry)) && self.admit(entries, true).is_ok();
        if !may_be_direct {
            self.admit(entries, false)?;
        }
        self.last_append = self.now;
        let mut batch = None;
        for entry in std::mem::take(entries) {
            let id = self.operations.fresh_id();
            let resident = entry.payload().len();
            let mut log = Box::new(LogEntry {
                entry,
                id,
                lsn: None,
                payload_lsn: 0,
                direct: None,
                applied: false,
                resident,
                slot: 0,
            });
            if let EntryBody::Write { data, .. } = &mut log.entry.body
                && !is_aligned(data)
            {
                *data = aligned(std::mem::take(data));
            }
            let entry = &log.entry;
            let pg = entry.pg;
            let seq = entry.version.seq;
            self.counters.entries += 1;
            self.counters.payload_bytes += resident as u64;
            let is_direct = may_be_direct && self.is_large(entry);
            log.slot = self.note_pending(entry, is_direct).unwrap_or_default();
            if is_direct || self.has_queued_records(pg) {
                let (direct, writes) = is_direct.then(|| self.write_direct(entry, id, out)).unzip();
                log.direct = direct.map(Box::new);
                let batch = *batch.get_or_insert_with(|| self.open_batch(token));
                self.queue_entry(pg, (seq, id), batch, self.journal_cost(entry, is_direct), writes.unwrap_or(0));
            } else {
                let item = Item::first(entry, id);
                self.journal
                    .add(entry.payload().clone(), item, record_bytes_max(entry), |out| encode_entry(entry, out));
            }
            let merge = merge_id(entry);
            self.note_entry(pg, seq, log);
            if let Some(merge) = merge {
                self.reserve_for_merge(merge);
            }
        }
        if batch.is_none() {
            self.journal.wait(token);
        }
        Ok(())
    }

    /// The layer learns what is coming. Returns its slot.
    fn note_pending(&mut self, entry: &Entry, is_direct: bool) -> Option<u32> {
        let (key, blocks, effect) = effect(entry)?;
        let seq = entry.version.seq;
        let needs_room = effect == Effect::Write;
        let known = self.layers.get(&key).map(|layer| layer.slot);
        let mut slot = known
            .unwrap_or_else(|| self.layer_or_new(entry.pg, key, seq).expect("the slot was counted on admission").slot);
        if entry.identity.is_some()
            && let Some(family) = self.pgs.get_mut(&entry.pg).and_then(|pg| pg.layers.families.get_mut(&family_of(key)))
        {
            family.written = seq;
            self.totals.new_layers += u64::from(known.is_none());
        }
        if needs_room && !self.layers.is_record(slot) {
            slot = self.layers.give_record(slot).unwrap_or(slot);
        }
        let layer = self.layers.at_mut(slot).expect("it was just there");
        let wanted = if needs_room && !is_direct { layer.units_wanted(blocks) } else { 0 };
        if needs_room {
            self.reservations.count(layer, layer.thick_units | units_of(blocks));
        }
        let active = layer.active_mut();
        active.pending.push_back(Pending { seq, blocks, effect });
        if wanted != 0 {
            active.reserved |= wanted;
            self.units.reserve(u64::from(wanted.count_ones()));
        }
        Some(slot)
    }

    /// The group keeps it.
    #[inline(always)]
    pub(crate) fn note_entry(&mut self, pg_id: PgId, seq: Seq, log: Box<LogEntry>) {
        if merge_id(&log.entry).is_some() {
            self.open_merge(&log.entry);
        }
        self.resident += log.resident;
        let index_bytes = log.index_bytes();
        self.log_bytes += index_bytes;
        self.backpressure.newer_bytes += index_bytes;
        let pg = self.pgs.get_or_default(pg_id);
        if let Some(layers) = log.entry.dropped() {
            pg.drops.insert(layers, seq);
        }
        pg.last = seq;
        pg.log.insert(seq, log);
    }

    /// All or nothing: order, form, journal, slots, units.
    #[inline(always)]
    fn admit(&mut self, entries: &[Entry], may_be_direct: bool) -> Result<(), StoreError> {
        if entries.is_empty() || !entries.iter().all(is_well_formed) {
            return Err(StoreError::Malformed);
        }
        let (mut cost, mut control) = (0, true);
        let (mut units, mut new_layers): (u64, Vec<(LayerKey, u16)>) = (0, Vec::new());
        let mut may_wait = true;
        for (index, entry) in entries.iter().enumerate() {
            let before =
                match (entries[..index].iter().rfind(|earlier| earlier.pg == entry.pg), self.pgs.get(&entry.pg)) {
                    (Some(earlier), _) => earlier.version.seq,
                    (None, Some(pg)) if pg.forgetting => return Err(StoreError::OutOfOrder),
                    (None, pg) => pg.map_or(Seq(0), |pg| pg.last),
                };
            if entry.version.seq <= before {
                return Err(StoreError::OutOfOrder);
            }
            let is_direct = may_be_direct && self.is_large(entry);
            cost += self.journal_cost(entry, is_direct);
            control &= matches!(entry.body, EntryBody::EpochStart { .. } | EntryBody::Drop { .. });
            units += self.admit_merge(entry)?;
            if let Some((key, blocks, effect)) = effect(entry) {
                let writes = effect == Effect::Write;
                let needs_room = writes && !is_direct;
                units += if is_direct { u64::from(units_of(blocks).count_ones()) } else { 0 };
                let layer = self.layers.get(&key);
                if !is_valid(key.chunk) || layer.is_some_and(|layer| layer.pg() != entry.pg) {
                    return Err(StoreError::Malformed);
                }
                match layer.filter(|layer| !writes || self.layers.is_record(layer.slot)) {
                    Some(layer) if needs_room => units += bits(layer.units_wanted(blocks)).count() as u64,
                    Some(_) => {}
                    None => {
                        may_wait &= !writes;
                        let wanted = if needs_room { units_of(blocks) } else { 0 };
                        match new_layers.iter_mut().find(|(known, _)| *known == key) {
                            Some((_, mask)) => *mask |= wanted,
                            None => new_layers.push((key, wanted)),
                        }
                    }
                }
            }
        }
        units += new_layers.iter().map(|(_, mask)| u64::from(mask.count_ones())).sum::<u64>();
        let purpose = if control { Purpose::Control } else { Purpose::Data };
        if cost > self.journal.room(purpose) {
            return Err(StoreError::NoJournalSpace);
        }
        if units == 0 && new_layers.is_empty() {
            return Ok(());
        }
        // Zeros need no room but the record, and nobody has reserved one: they wait for it here, and keep nothing that comes after
        // them, which may free some (I24).
        let waiting = if may_wait { self.layers.free_waiting() } else { 0 };
        let records = self.layers.free_slots() + waiting;
        // A large write needs fresh units even where it overwrites. It leaves the reserved ones to writes that need them (I44).
        let is_sparing = may_be_direct && !self.reservations.is_empty();
        let kept = if is_sparing { self.reservations.owed_units() + self.units.total() / COPIES_KEEP } else { 0 };
        if new_layers.len() as u64 > records || (units > 0 && units + kept > self.units.available()) {
            return Err(StoreError::NoSpace);
        }
        Ok(())
    }

    /// Refuses what changes a group that is on its way out, and what the journal has no room for.
    pub(crate) fn admit_control(&self, pg: PgId, record_bytes: usize, purpose: Purpose) -> Result<(), StoreError> {
        if self.pgs.get(&pg).is_some_and(|pg| pg.forgetting) {
            return Err(StoreError::OutOfOrder);
        }
        if Journal::<Item>::cost(record_bytes, 0) > self.journal.room(purpose) {
            return Err(StoreError::NoJournalSpace);
        }
        Ok(())
    }

    pub(crate) fn promise(&mut self, token: Token, pg: PgId, term: Term) -> Accepted {
        self.admit_control(pg, 32, Purpose::Control)?;
        self.add_promise(pg, term);
        self.journal.wait(token);
        Ok(None)
    }

    pub(crate) fn add_promise(&mut self, pg: PgId, term: Term) {
        let record = Record::Promise { pg, term };
        self.journal.add(Bytes::new(), Item::Promise { pg, term }, 32, |out| record.encode(out));
    }

    pub(crate) fn save_state(&mut self, token: Token, pg_id: PgId, through: Seq, state: Bytes) -> Accepted {
        let limit = STATE_BYTES_MAX.min((self.journal.ring_bytes() / 32) as usize);
        if state.len() > limit {
            return Err(StoreError::Malformed);
        }
        let room = self.admit_control(pg_id, state.len() + 32, Purpose::State);
        let pg = self.pgs.get_or_default(pg_id);
        // Refused or not, it has been heard; if it is still wanted it is asked for again.
        pg.state_wanted = false;
        room?;
        if through < pg.state_asked {
            return Err(StoreError::OutOfOrder);
        }
        let old = pg.state.as_ref().map_or(0, |state| state.value.1.len() as u64);
        if self.state_bytes - old + state.len() as u64 > self.journal.ring_bytes() / STATES_SHARE {
            return Err(StoreError::NoJournalSpace);
        }
        pg.state_asked = through;
        pg.last = pg.last.max(through);
        pg.durable = pg.durable.max(through);
        self.add_state(pg_id, through, state);
        self.journal.wait(token);
        Ok(None)
    }

    pub(crate) fn add_state(&mut self, pg: PgId, through: Seq, state: Bytes) {
        self.pgs.get_or_default(pg).states_on_their_way += 1;
        let length = state.len() + 32;
        let record = Record::State { pg, through, state: state.clone() };
        self.journal.add(Bytes::new(), Item::State { pg, through, state }, length, |out| record.encode(out));
    }

    /// The same as [`sds_api::store::Request::Commit`].
    pub fn commit(&mut self, pg_id: PgId, through: Seq) {
        let pg = self.pgs.get_or_default(pg_id);
        if pg.forgetting || through <= pg.committed {
            return;
        }
        pg.committed = through;
        if through > pg.commit_logged {
            pg.queue_commit_mark(pg_id, &mut self.commit_dirty);
        }
    }

    /// True if a frame for commit marks alone may be written. When the ring is nearly full, only if that lets go of what holds
    /// the tail: the last pages are not spent on anything else.
    pub(crate) fn can_mark(&self) -> bool {
        let cost = Journal::<Item>::cost(COMMIT_BYTES, 0);
        if cost <= self.journal.room(Purpose::Compaction) {
            return true;
        }
        let held_at = self.journal.tail_candidate().lsn;
        let holds_tail =
            |pg: &Pg| pg.log.range(pg.committed_durably(), pg.committed).any(|(_, log)| log.lsn == Some(held_at));
        cost <= self.journal.room(Purpose::Mark)
            && self.commit_dirty.iter().filter_map(|id| self.pgs.get(id)).any(|pg| holds_tail(pg))
    }

    /// Commit marks normally use spare space in other frames. If there is no such frame and the marks are needed, they get their own.
    pub(crate) fn write_commit_marks(&mut self) {
        if self.commit_dirty.is_empty() || self.journal.is_busy() {
            return;
        }
        let may_wait = self.now.ms_since(self.last_append) < COMMIT_MARK_DELAY_MS && !self.is_nearly_full();
        let wanted = self.is_idle() || self.is_draining() || self.is_pressed() && !may_wait;
        if !wanted || !self.can_mark() {
            return;
        }
        // The first gets the frame, the others ride along.
        let Some(pg_id) = self.commit_dirty.pop_front() else { return };
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        let through = pg.take_commit_mark();
        let record = Record::Commit { pg: pg_id, through };
        self.journal.add(Bytes::new(), Item::Commit { pg: pg_id, through }, COMMIT_BYTES, |out| record.encode(out));
    }
}
