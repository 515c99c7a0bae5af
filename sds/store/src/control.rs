//! Changes that are not entries: truncations, removals, repairs, forgotten groups; and what follows for
//! the entries.
//!
//! A control takes effect in memory only once its record is durable, in the order of the journal, and not while a layer that
//! it touches is being applied.

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::{BLOCK_BYTES, LayerKey, LayerSet};
use sds_api::entry::EntryBody;

use crate::action::{Action, Answer};
use crate::append::{Accepted, effect};
use crate::error::StoreError;
use crate::frames::Item;
use crate::journal::Purpose;
use crate::journal::record::Record;
use crate::layer::{Layer, Repair, units_of};
use crate::limits::REMOVE_LAYERS_MAX;
use crate::merge::table::merge_id;
use crate::removal::{Cause, Forgetting};
use crate::store::Store;
use sds_api::store::Token;

/// Entries that are looked at from one upkeep to the next, in all groups: their states may come in one step.
const SHED_AT_ONCE: u64 = 2048;

/// A change that waits to be durable, then to be executed.
pub(crate) enum Control {
    /// Layers go, with the entries up to `through`.
    Remove { token: Token, pg: PgId, through: Seq, layers: Vec<LayerKey> },
    /// A group goes.
    Forget { token: Token, pg: PgId },

    /// A copy claims its units.
    Install { id: u64, layer: LayerKey },
    /// A block is to be rewritten.
    Repair { token: Option<Token>, layer: LayerKey, block: u16, checksum: u32, data: Bytes },
}

impl Control {
    /// The token of the request that waits for it.
    pub(crate) fn token(&self) -> Option<Token> {
        match self {
            Self::Remove { token, .. } | Self::Forget { token, .. } => Some(*token),
            Self::Repair { token, .. } => *token,
            Self::Install { .. } => None,
        }
    }

    /// Bytes of payload that it has in its frame.
    pub(crate) fn payload_bytes(&self) -> u64 {
        if matches!(self, Self::Repair { .. }) { BLOCK_BYTES as u64 } else { 0 }
    }
}

impl Store {
    pub(crate) fn truncate(&mut self, token: Token, pg_id: PgId, after: Seq) -> Accepted {
        self.admit_control(pg_id, 32, Purpose::Control)?;
        let pg = self.pgs.get_or_default(pg_id);
        let first_gone = pg.log.iter_from(after.next()).next().map(|(seq, _)| *seq);
        if after < pg.state_asked || first_gone.is_some_and(|seq| seq <= pg.committed) {
            return Err(StoreError::Committed);
        }
        self.truncate_in_memory(pg_id, after);
        if self.has_queued_records(pg_id) {
            self.queue_truncate(pg_id, after, token, 32);
        } else {
            let record = Record::Truncate { pg: pg_id, after };
            self.journal.add(Bytes::new(), Item::Truncate, 32, |out| record.encode(out));
            self.journal.wait(token);
        }
        // The tail must not pass truncated entries while the truncation can still be lost: they would come back with
        // gaps.
        self.open_controls += 1;
        Ok(None)
    }

    /// Takes the entries beyond `after` out of memory.
    pub(crate) fn truncate_in_memory(&mut self, pg_id: PgId, after: Seq) {
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        let gone = pg.log.split_off(after.next());
        pg.last = pg.last.min(after);
        pg.durable = pg.durable.min(after);
        pg.queued_through = pg.queued_through.min(after);
        for log in &gone {
            if let Some(layers) = log.entry.dropped() {
                pg.drops.remove(layers, log.entry.version.seq);
            }
        }
        for log in gone {
            let changed = effect(&log.entry).map(|(key, ..)| key);
            self.dispose(pg_id, &log);
            if let Some(key) = changed {
                if let Some(layer) = self.layers.get_mut(&key) {
                    layer.active_mut().pending.retain(|pending| pending.seq <= after);
                }
                self.refresh_reservation(key);
                self.drop_if_unused(key);
            }
        }
    }

    /// Promises to a layer exactly the units that its pending writes still need.
    pub(crate) fn refresh_reservation(&mut self, key: LayerKey) {
        let Some(layer) = self.layers.get_mut(&key) else { return };
        self.reservations.recount(layer);
        let needs_review = layer.active().is_some_and(|active| active.reserved != 0 || !active.pending.is_empty());
        if !needs_review || self.pgs.get(&layer.pg()).is_none() {
            return;
        }
        let Some(layer) = self.layers.get(&key) else { return };
        let wanted = self.units_written(layer) & !layer.units_kept();
        let active = self.layers.get_mut(&key).expect("it was just there").active_mut();
        self.units.unreserve(u64::from(active.reserved.count_ones()));
        self.units.reserve(u64::from(wanted.count_ones()));
        active.reserved = wanted;
    }

    /// The units of the chunk that a layer's pending writes lie in, but for those that bring their own; one bit each.
    pub(crate) fn units_written(&self, layer: &Layer) -> u16 {
        let Some(pg) = self.pgs.get(&layer.pg()) else { return 0 };
        let needs_room = |seq: &Seq| pg.log.get(seq).is_some_and(|log| log.direct.is_none());
        let writes = layer.pending().filter(|pending| pending.writes() && needs_room(&pending.seq));
        writes.fold(0, |mask, pending| mask | units_of(pending.blocks))
    }

    pub(crate) fn add_control(&mut self, payload: Bytes, bytes: usize, record: &Record, control: Control) {
        self.open_controls += 1;
        self.journal.add(payload, Item::Control(Box::new(control)), bytes, |out| record.encode(out));
    }

    pub(crate) fn remove_layers(&mut self, token: Token, pg: PgId, layers: Vec<LayerKey>) -> Accepted {
        if layers.len() > REMOVE_LAYERS_MAX {
            return Err(StoreError::Malformed);
        }
        let bytes = 64 + 24 * layers.len();
        self.admit_replacement()?;
        self.admit_page_changes()?;
        layers.iter().try_for_each(|key| self.admit_after_merges(*key))?;
        self.admit_control(pg, bytes, Purpose::Control)?;
        self.removals.requested += layers.len();
        let through = self.pgs.get(&pg).map_or(Seq(0), |pg| pg.committed);
        layers.iter().for_each(|layer| self.packer.cancel(*layer));
        let record = Record::RemoveLayers { pg, through, layers: layers.clone() };
        self.add_control(Bytes::new(), bytes, &record, Control::Remove { token, pg, through, layers });
        Ok(None)
    }

    pub(crate) fn forget_pg(&mut self, token: Token, pg_id: PgId) -> Accepted {
        if let Some(forgetting) = self.removals.forgetting(pg_id).filter(|forgetting| forgetting.token.is_none()) {
            forgetting.token = Some(token);
            return Ok(None);
        }
        self.admit_replacement()?;
        self.admit_control(pg_id, 32, Purpose::Control)?;
        self.pgs.get_or_default(pg_id).forgetting = true;
        self.cancel_commit_mark(pg_id);
        for install in self.installs.values_mut().filter(|install| install.pg == pg_id) {
            install.cancelled = true;
        }
        if self.has_queued_records(pg_id) {
            self.queue_forget(pg_id, token, 32);
        } else {
            let record = Record::ForgetPg { pg: pg_id };
            self.add_control(Bytes::new(), 32, &record, Control::Forget { token, pg: pg_id });
        }
        Ok(None)
    }

    /// A copy or a removal needs a journal position that is later than every record on the device.
    pub(crate) fn admit_replacement(&self) -> Result<(), StoreError> {
        if self.has_pages_ahead { Err(StoreError::NoJournalSpace) } else { Ok(()) }
    }

    /// I50: a copy or a removal waits until the merges of its chunk are recorded.
    pub(crate) fn admit_after_merges(&mut self, key: LayerKey) -> Result<(), StoreError> {
        if self.merges.delays(key.chunk, |_, _| true) { Err(StoreError::NoJournalSpace) } else { Ok(()) }
    }

    /// No checkpoint begins while copies or removals are on their way. So a steady stream of them must pause for it.
    pub(crate) fn admit_page_changes(&self) -> Result<(), StoreError> {
        let delays_checkpoint = self.open_controls > 0 && self.checkpoint.is_none() && self.wants_checkpoint();
        if delays_checkpoint || !self.may_replace_records() { Err(StoreError::NoJournalSpace) } else { Ok(()) }
    }

    pub(crate) fn add_install(&mut self, record: Record, bytes: usize, id: u64, layer: LayerKey) {
        self.add_control(Bytes::new(), bytes, &record, Control::Install { id, layer });
    }

    /// Executes what is durable, in order, as far as no job is in the way.
    pub(crate) fn run_controls(&mut self, out: &mut Vec<Action>) {
        while self.controls.front().is_some_and(|(_, control)| !self.is_blocked(control))
            && let Some((lsn, control)) = self.controls.pop_front()
        {
            match *control {
                Control::Forget { token, pg } => {
                    let forgetting = Forgetting { token: Some(token), lsn, blocks_checkpoints: true };
                    self.queue_removal(pg, Cause::Forget(forgetting));
                    continue;
                }
                Control::Remove { token, .. } => out.push(Action::Done { token, result: Ok(Answer::Done) }),
                Control::Install { id, .. } => self.install_durable(id, lsn, out),
                Control::Repair { token, layer, block, checksum, data } => {
                    self.counters.repairs += 1;
                    let result = self.note_repair(lsn, layer, block, checksum, data);
                    out.extend(token.map(|token| Action::Done { token, result }));
                }
            }
            self.journal.release(lsn);
            self.open_controls -= 1;
        }
    }

    fn is_blocked(&self, control: &Control) -> bool {
        match control {
            Control::Remove { layers, .. } => !layers.is_empty(),
            // A copy on its way keeps its layer, which would be left without a group.
            Control::Forget { pg, .. } => {
                self.apply_queue.jobs.values().any(|job| job.pg() == *pg)
                    || self.relocations.values().any(|job| job.pg == *pg)
                    || self.installs.values().any(|install| install.pg == *pg)
            }
            Control::Install { layer, .. } => self.layers.get(layer).is_some_and(Layer::is_busy),
            Control::Repair { .. } => false,
        }
    }

    /// True if the first control can remove one more of its layers.
    pub(crate) fn has_removal_request(&self) -> bool {
        let Some(Control::Remove { layers, .. }) = self.controls.front().map(|(_, control)| &**control) else {
            return false;
        };
        layers.last().is_some_and(|key| !self.layers.get(key).is_some_and(Layer::is_busy))
    }

    /// Removes that layer. False if there is none.
    pub(crate) fn advance_removal_request(&mut self, out: &mut Vec<Action>) -> bool {
        if self.has_removal_request()
            && let Some(&mut (lsn, ref mut control)) = self.controls.front_mut()
            && let Control::Remove { pg, through, ref mut layers, .. } = **control
            && let Some(key) = layers.pop()
        {
            self.removals.requested -= 1;
            self.remove_layer(pg, key, through, lsn + 1);
            self.run_controls(out);
            return true;
        }
        false
    }

    /// Removes what a layer has in the data area and takes its effect from its entries up to `through`. Its units
    /// are free once the tail is at `until`.
    pub(crate) fn remove_layer(&mut self, pg_id: PgId, key: LayerKey, through: Seq, until: u64) {
        let Some(layer) = self.layers.get_mut(&key).filter(|layer| layer.pg() == pg_id) else { return };
        let slot = layer.slot;
        let active = layer.active_mut();
        let superseded: Vec<Seq> =
            active.pending.iter().map(|pending| pending.seq).take_while(|seq| *seq <= through).collect();
        active.pending.drain(..superseded.len());
        active.pinned.clear();
        let is_superseded = |repair: &mut Repair| repair.over.is_none_or(|seq| seq <= through);
        let repairs = active.repairs.extract_if(.., is_superseded).collect();
        if layer.recorded {
            self.release_space(slot, until);
            self.change_record(slot, |store| store.layers.at_mut(slot).into_iter().for_each(Layer::clear));
            self.checksum_cache.clear(slot);
            self.touch(slot);
        }
        self.end_repairs(repairs);
        for seq in superseded {
            self.mark_applied(pg_id, seq);
        }
        self.refresh_reservation(key);
        self.drop_if_unused(key);
    }

    /// Lets go of everything of a group that is not in layers.
    pub(crate) fn forget_log(&mut self, pg_id: PgId) {
        self.unpark(pg_id);
        self.cancel_commit_mark(pg_id);
        self.release_group_records(pg_id);
        let Some(mut pg) = self.pgs.remove(&pg_id) else { return };
        for log in pg.log.split_off(Seq(0)) {
            self.dispose(pg_id, &log);
        }
        if !pg.layers.is_empty() {
            self.pgs.get_or_default(pg_id).layers = pg.layers;
        }
    }

    fn cancel_commit_mark(&mut self, pg_id: PgId) {
        if self.pgs.get_mut(&pg_id).is_some_and(|pg| std::mem::take(&mut pg.wants_commit_mark)) {
            self.commit_dirty.retain(|other| *other != pg_id);
        }
    }

    /// Lets go of a group's promise, commit mark and state.
    pub(crate) fn release_group_records(&mut self, pg_id: PgId) {
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        self.state_bytes -= pg.state.as_ref().map_or(0, |kept| kept.value.1.len() as u64);
        let promise = pg.promise.take().map(|kept| kept.lsn);
        let commit = pg.commit_durable.take().map(|kept| kept.lsn);
        let state = pg.state.take().map(|kept| kept.lsn);
        for lsn in [promise, commit, state].into_iter().flatten() {
            self.journal.release(lsn);
        }
    }

    /// An entry has had its effect: its data goes; it stays in the log only until the replica's state covers it.
    pub(crate) fn mark_applied(&mut self, pg_id: PgId, seq: Seq) {
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        let covered = seq <= pg.through();
        let Some(log) = pg.log.get_mut(&seq) else { return };
        if let Some(merge) = merge_id(&log.entry).filter(|merge| self.merges.open.contains_key(merge)) {
            return self.end_merge(merge);
        }
        if let Some(direct) = &mut log.direct {
            // It has had its effect without the units that it still owns. A copy of its record may be in flight.
            direct.owned().for_each(|(_, unit)| self.units.quarantine(unit, self.journal.bound()));
            self.direct_units -= u64::from(std::mem::take(&mut direct.owned).count_ones());
        }
        log.applied = true;
        self.resident -= std::mem::take(&mut log.resident);
        if let EntryBody::Write { data, .. } = &mut log.entry.body {
            *data = Bytes::new();
        }
        if covered
            && log.lsn.is_some()
            && let Some(log) = pg.log.remove(&seq)
        {
            self.dispose(pg_id, &log);
        }
    }

    /// Lets entries from `from` on go that are applied and covered by a new state. Later steps go on with the rest.
    pub(crate) fn shed(&mut self, pg_id: PgId, from: Seq) {
        let mut next = from;
        while self.shed_count < SHED_AT_ONCE {
            let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
            let covered = pg.log.iter_from(next).next().filter(|(seq, _)| **seq <= pg.through());
            let Some((&seq, log)) = covered else { return self.unpark(pg_id) };
            next = Seq(seq.0 + 1);
            self.shed_count += 1;
            if log.applied
                && let Some(log) = pg.log.remove(&seq)
            {
                self.dispose(pg_id, &log);
            }
        }
        self.shedding.insert(pg_id, next);
    }

    /// False if no group has more entries to shed.
    pub(crate) fn advance_shedding(&mut self, _out: &mut Vec<Action>) -> bool {
        let Some((pg, from)) = self.shedding.pop_first() else { return false };
        self.shed_count = 0;
        self.shed(pg, from);
        self.slice.charge(self.shed_count);
        true
    }

    /// Layers that waited for a state are tried again.
    pub(crate) fn unpark(&mut self, pg_id: PgId) {
        let parked = self.pgs.get_mut(&pg_id).map(|pg| std::mem::take(&mut pg.parked)).unwrap_or_default();
        self.apply_queue.parked -= parked.len();
        self.apply_queue.layers.extend(parked);
    }

    /// What waits for states waits no longer when room is needed now.
    pub(crate) fn unpark_all(&mut self) {
        let ids: Vec<PgId> = self.pgs.iter().filter(|(_, pg)| !pg.parked.is_empty()).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.unpark(id));
    }

    /// Hands entries that are now committed for certain to the apply queue.
    pub(crate) fn queue_committed(&mut self, pg_id: PgId) {
        self.queue_committed_through(pg_id, Seq(u64::MAX));
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn queue_committed_through(&mut self, pg_id: PgId, last: Seq) {
        let Some(pg) = self.pgs.get_mut(&pg_id).filter(|pg| !pg.forgetting) else { return };
        let through = pg.committed_durably().min(pg.durable).min(last);
        if through <= pg.queued_through {
            return;
        }
        let mut effectless = Vec::new();
        let mut drops = Vec::new();
        for (seq, log) in pg.log.range(pg.queued_through, through) {
            pg.queued_through = *seq;
            match &log.entry.body {
                _ if log.applied => {}
                EntryBody::Write { layer: key, .. } | EntryBody::Zero { layer: key, .. } => {
                    let layer = self.layers.get_mut_near(key, log.slot).expect("a pending entry keeps its layer");
                    let active = layer.active_mut();
                    if !active.queued {
                        active.queued = true;
                        self.apply_queue.layers.push_back(*key);
                    }
                }
                EntryBody::Drop { layers } => {
                    if let LayerSet::One(key) = layers {
                        self.backpressure.layer_dropped(*key, log.lsn.expect("it is durable"));
                    }
                    drops.push(Cause::Drop { layers: *layers, seq: *seq });
                }
                EntryBody::EpochStart { .. } | EntryBody::Elsewhere { .. } => effectless.push(*seq),
                EntryBody::Merge { target, .. } if self.merges.open.contains_key(&(target.chunk, *seq)) => {
                    self.merges.due.push_back((target.chunk, *seq));
                    self.merges.attempts_left = self.merges.due.len();
                }
                EntryBody::Merge { source, .. } => {
                    drops.push(Cause::Drop { layers: LayerSet::One(*source), seq: *seq })
                }
                _ => unreachable!("clippy demands an arm for each variant"),
            }
        }
        drops.into_iter().for_each(|drop| self.queue_removal(pg_id, drop));
        for seq in effectless {
            self.mark_applied(pg_id, seq);
        }
    }

    /// True if freed units should be made usable before anything else asks for a checkpoint.
    pub(crate) fn units_are_short(&self) -> bool {
        let quarantined = self.units.quarantined();
        let available = self.units.available();
        let is_much = available < self.units.total() / 8 || quarantined > available / 2;
        quarantined > 0 && (is_much || self.is_idle() && !self.packer.has_job() || self.is_draining())
    }
}
