//! Entries and truncations on their way into the journal.

mod direct;

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use mdm_api::space::Use;
use sds_api::answer::StoreError;
use sds_api::block::{ChunkId, LayerKey};
use sds_api::buf::{aligned, is_aligned};
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::Token;

use crate::action::{Accepted, Action};
use crate::entries::{effect, merge_id};
use crate::io::{DiskOp, IoClass};
use crate::journal::Purpose;
use crate::layer::{Effect, Pending, bits, units_of};
use crate::limits::COMMIT_MARK_DELAY_MS;
use crate::log::group::LogEntry;
use crate::mutants::StoreMutant;
use crate::state::State;
use crate::state::operations::Operation;
use crate::table::group_index::is_valid;
use crate::tasks::append::direct::{is_large, journal_cost, write_direct};

fn is_well_formed(entry: &Entry) -> bool {
    match &entry.body {
        EntryBody::Write { blocks, checksums, data, .. } => {
            checksums.len() == usize::from(blocks.count()) && data.len() == blocks.bytes()
        }
        EntryBody::Merge { source, target, .. } => source.chunk == target.chunk && source != target,
        _ => true,
    }
}

/// A refusal leaves the entries. `is_copying`: true if a copy of one of the chunk's layers is on its way in.
pub(crate) fn append(
    state: &mut State,
    is_copying: &dyn Fn(ChunkId) -> bool,
    token: Token,
    entries: &mut Vec<Entry>,
    out: &mut Vec<Action>,
) -> Result<(), StoreError> {
    // Where fresh units are short, large writes go the way of small ones, into units that are there.
    let may_be_direct =
        entries.iter().any(|entry| is_large(state, entry)) && admit(state, is_copying, entries, true).is_ok();
    if !may_be_direct {
        admit(state, is_copying, entries, false)?;
    }
    state.note_append();
    let mut batch = None;
    for entry in std::mem::take(entries) {
        let id = state.operations.fresh_id();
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
        state.counters.entries += 1;
        state.counters.payload_bytes += resident as u64;
        let is_direct = may_be_direct && is_large(state, entry);
        log.slot = note_pending(state, entry, is_direct).unwrap_or_default();
        if is_direct || state.log.has_queued_records(pg) {
            let (direct, writes) = is_direct.then(|| write_direct(state, entry, id, out)).unzip();
            log.direct = direct.map(Box::new);
            let batch = *batch.get_or_insert_with(|| state.log.open_batch(token));
            state.log.queue_entry(pg, (seq, id), batch, journal_cost(entry, is_direct), writes.unwrap_or(0));
        } else {
            state.log.journal_first(entry, id);
        }
        let merge = merge_id(entry);
        state.note_entry(log);
        if let Some(merge) = merge {
            state.reserve_for_merge(merge);
        }
    }
    if batch.is_none() {
        state.log.wait(token);
    }
    Ok(())
}

/// The layer learns what is coming. Returns its slot.
fn note_pending(state: &mut State, entry: &Entry, is_direct: bool) -> Option<u32> {
    let (key, blocks, effect) = effect(entry)?;
    let seq = entry.version.seq;
    let needs_room = effect == Effect::Write;
    let known = state.table.get(&key).map(|layer| layer.slot);
    let mut slot = known
        .unwrap_or_else(|| state.layer_or_new(entry.pg, key, seq).expect("the slot was counted on admission").slot);
    if entry.identity.is_some() {
        state.table.note_client_write(entry.pg, key, seq, known.is_none());
    }
    if needs_room && !state.table.layers().is_record(slot) {
        slot = state.table.give_record(slot).unwrap_or(slot);
    }
    let layer = state.table.at(slot).expect("it was just there");
    let wanted = if needs_room && !is_direct { layer.units_wanted(blocks) } else { 0 };
    if needs_room {
        state.count_thick(slot, layer.thick_units | units_of(blocks));
    }
    let active = state.table.active_at(slot);
    active.pending.push_back(Pending { seq, blocks, effect });
    if wanted != 0 {
        active.reserved |= wanted;
        state.space.reserve(u64::from(wanted.count_ones()));
    }
    Some(slot)
}

/// All or nothing: order, form, journal, slots, units.
#[inline(always)]
fn admit(
    state: &mut State,
    is_copying: &dyn Fn(ChunkId) -> bool,
    entries: &[Entry],
    may_be_direct: bool,
) -> Result<(), StoreError> {
    if entries.is_empty() || !entries.iter().all(is_well_formed) {
        return Err(StoreError::Malformed);
    }
    let (mut cost, mut control) = (0, true);
    let (mut units, mut new_layers): (u64, Vec<(LayerKey, u16)>) = (0, Vec::new());
    let mut may_wait = true;
    for (index, entry) in entries.iter().enumerate() {
        let before = match (
            entries[..index].iter().rfind(|earlier| earlier.pg == entry.pg),
            state.log.groups().get(&entry.pg),
        ) {
            (Some(earlier), _) => earlier.version.seq,
            (None, Some(pg)) if pg.forgetting => return Err(StoreError::OutOfOrder),
            (None, pg) => pg.map_or(Seq(0), |pg| pg.last),
        };
        if entry.version.seq <= before {
            return Err(StoreError::OutOfOrder);
        }
        let is_direct = may_be_direct && is_large(state, entry);
        cost += journal_cost(entry, is_direct);
        control &= matches!(entry.body, EntryBody::EpochStart { .. } | EntryBody::Drop { .. });
        units += admit_merge(state, is_copying, entry)?;
        if matches!(entry.body, EntryBody::Encode { .. }) && !state.ask_for_stripe_format() {
            return Err(StoreError::NoJournalSpace);
        }
        if let Some((key, blocks, effect)) = effect(entry) {
            let writes = effect == Effect::Write;
            let needs_room = writes && !is_direct;
            units += if is_direct { u64::from(units_of(blocks).count_ones()) } else { 0 };
            let layer = state.table.get(&key);
            if !is_valid(key.chunk) || layer.is_some_and(|layer| layer.pg() != entry.pg) {
                return Err(StoreError::Malformed);
            }
            match layer.filter(|layer| !writes || state.table.layers().is_record(layer.slot)) {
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
    if cost > state.log.journal().room(purpose) {
        return Err(StoreError::NoJournalSpace);
    }
    if units == 0 && new_layers.is_empty() {
        return Ok(());
    }
    // Zeros need no room but the record, and nobody has reserved one: they wait for it here, and keep nothing that comes after
    // them, which may free some (I24).
    let waiting = if may_wait { state.table.layers().free_waiting() } else { 0 };
    let records = state.table.layers().free_slots() + waiting;
    // A large write needs fresh units even where it overwrites. It leaves the reserved ones to writes that need them (I44).
    let is_sparing = may_be_direct && !state.space.reservations().is_empty();
    let kept = if is_sparing {
        state.space.reservations().owed_units() + Use::Install.free_units(state.space.units().total(), 1)
    } else {
        0
    };
    if new_layers.len() as u64 > records || (units > 0 && units + kept > state.space.units().available()) {
        return Err(StoreError::NoSpace);
    }
    Ok(())
}

/// Commit marks normally use spare space in other frames. If there is no such frame and the marks are needed, they get their own.
pub(crate) fn write_commit_marks(state: &mut State) {
    if state.log.commit_marks_due() == 0 || state.log.journal().is_busy() {
        return;
    }
    let may_wait = state.ms_since_append() < COMMIT_MARK_DELAY_MS && !state.log.is_nearly_full();
    let wanted = state.is_idle() || state.is_draining() || state.is_pressed() && !may_wait;
    if wanted && state.log.can_mark() {
        state.log.add_commit_mark();
    }
}

/// The units that an entry takes as a merge, or why it must wait.
fn admit_merge(state: &mut State, is_copying: &dyn Fn(ChunkId) -> bool, entry: &Entry) -> Result<u64, StoreError> {
    let EntryBody::Merge { source, target, .. } = entry.body else { return Ok(0) };
    // The primary has seen a map that allows the format.
    state.upgrade_format();

    if !state.has_format_3() || is_copying(target.chunk) {
        return Err(StoreError::NoJournalSpace);
    }
    Ok(state.units_for_merge(source, target, entry.version.seq).into())
}

pub(crate) fn truncate(state: &mut State, token: Token, pg: PgId, after: Seq) -> Accepted {
    state.log.admit_truncation(pg, after)?;
    state.truncate_in_memory(pg, after);
    state.log.add_truncation(token, pg, after);
    Ok(None)
}

/// Hands the frames that are ready to the disk.
pub(crate) fn send_frames(state: &mut State, out: &mut Vec<Action>) {
    let durable = !state.options.has(StoreMutant::EarlyAnswer);
    state.log.write_frames(&state.super_block.geometry, &mut state.counters, |lsn, offset, buffers| {
        let op = DiskOp::Write { offset, buffers, durable };
        state.operations.submit(Operation::Frame(lsn), IoClass::Foreground, op, out);
    });
}
