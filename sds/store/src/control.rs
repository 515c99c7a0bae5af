//! Changes that are not entries: truncations, removals, repairs, forgotten groups, dropped layers; and what follows for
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
use crate::layer::{Layer, units_of};
use crate::limits::REMOVE_LAYERS_MAX;
use crate::store::Store;
use sds_api::store::Token;

/// A change that waits to be durable, then to be executed.
pub(crate) enum Control {
    /// Layers go, with the entries up to `through`.
    Remove { token: Token, pg: PgId, through: Seq, layers: Vec<LayerKey> },
    /// A group goes.
    Forget { token: Token, pg: PgId },
    /// Layers go, by the committed entry `seq`.
    Drop { pg: PgId, layers: LayerSet, seq: Seq },
    /// A copy claims its units.
    Install { id: u64, layer: LayerKey },
    /// A block is to be rewritten.
    Repair { token: Token, layer: LayerKey, block: u16, checksum: u32, data: Bytes },
}

impl Control {
    /// The token of the request that waits for it.
    pub(crate) fn token(&self) -> Option<Token> {
        match self {
            Self::Remove { token, .. } | Self::Forget { token, .. } | Self::Repair { token, .. } => Some(*token),
            Self::Drop { .. } | Self::Install { .. } => None,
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
        let first_gone = pg.log.range(after.next()..).next().map(|(seq, _)| *seq);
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
        let gone = pg.log.split_off(&after.next());
        pg.last = pg.last.min(after);
        pg.durable = pg.durable.min(after);
        pg.queued_through = pg.queued_through.min(after);
        pg.drops.retain(|(seq, _)| *seq <= after);
        for log in gone.into_values() {
            let changed = effect(&log.entry).map(|(key, ..)| key);
            self.dispose(pg_id, log);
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
        let Some(layer) = self.layers.get(&key) else { return };
        if layer.active().is_none() || self.pgs.get(&layer.pg()).is_none() {
            return;
        }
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
        let writes = layer.pending().filter(|pending| !pending.is_zero && needs_room(&pending.seq));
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
        self.admit_control(pg, bytes, Purpose::Control)?;
        let through = self.pgs.get(&pg).map_or(Seq(0), |pg| pg.committed);
        layers.iter().for_each(|layer| self.packer.cancel(*layer));
        let record = Record::RemoveLayers { pg, through, layers: layers.clone() };
        self.add_control(Bytes::new(), bytes, &record, Control::Remove { token, pg, through, layers });
        Ok(None)
    }

    pub(crate) fn forget_pg(&mut self, token: Token, pg_id: PgId) -> Accepted {
        self.admit_replacement()?;
        self.admit_control(pg_id, 32, Purpose::Control)?;
        self.pgs.get_or_default(pg_id).forgetting = true;
        self.commit_dirty.remove(&pg_id);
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

    pub(crate) fn add_install(&mut self, record: Record, bytes: usize, id: u64, layer: LayerKey) {
        self.add_control(Bytes::new(), bytes, &record, Control::Install { id, layer });
    }

    /// Executes what is durable, in order, as far as no job is in the way and one step may take.
    pub(crate) fn run_controls(&mut self, out: &mut Vec<Action>) {
        while let Some((lsn, control)) = self.controls.pop_front() {
            if self.is_blocked(&control) || !self.remove_some(lsn, &control) {
                self.controls.push_front((lsn, control));
                return;
            }
            let token = control.token();
            let result = self.execute(lsn, *control, out);
            self.journal.release(lsn);
            self.open_controls -= 1;
            if let Some(token) = token {
                out.push(Action::Done { token, result });
            }
        }
    }

    fn is_blocked(&self, control: &Control) -> bool {
        let busy = |key: &LayerKey| self.layers.get(key).is_some_and(|layer| layer.is_busy());
        match control {
            Control::Remove { layers, .. } => layers.iter().any(busy),
            // A copy on its way keeps its layer, which would be left without a group.
            Control::Forget { pg, .. } => {
                self.apply_queue.jobs.values().any(|job| job.pg() == *pg)
                    || self.installs.values().any(|install| install.pg == *pg)
            }
            Control::Drop { layers: LayerSet::One(layer), .. } => busy(layer),
            Control::Drop { pg, layers, .. } => {
                self.apply_queue.jobs.values().any(|job| job.pg() == *pg && layers.contains(job.key()))
            }
            Control::Install { layer, .. } => busy(layer),
            Control::Repair { .. } => false,
        }
    }

    fn execute(&mut self, lsn: u64, control: Control, out: &mut Vec<Action>) -> Result<Answer, StoreError> {
        match control {
            Control::Remove { pg, through, layers, .. } => {
                for key in layers {
                    self.remove_layer(pg, key, through, lsn);
                }
            }
            Control::Forget { pg, .. } => self.forget_log(pg),
            Control::Drop { pg, seq, .. } => {
                if let Some(pg) = self.pgs.get_mut(&pg) {
                    pg.drops.retain(|(drop, _)| *drop != seq);
                }
                self.mark_applied(pg, seq);
            }
            Control::Install { id, .. } => self.install_durable(id, lsn, out),
            Control::Repair { layer, block, checksum, data, .. } => {
                self.counters.repairs += 1;
                return self.note_repair(lsn, layer, block, checksum, data);
            }
        }
        Ok(Answer::Done)
    }

    /// Removes what a layer has in the data area and takes its effect from its entries up to `through`.
    pub(crate) fn remove_layer(&mut self, pg_id: PgId, key: LayerKey, through: Seq, lsn: u64) {
        let Some(layer) = self.layers.get_mut(&key).filter(|layer| layer.pg() == pg_id) else { return };
        let slot = layer.slot;
        let active = layer.active_mut();
        let superseded: Vec<Seq> =
            active.pending.iter().map(|pending| pending.seq).take_while(|seq| *seq <= through).collect();
        active.pending.drain(..superseded.len());
        active.pinned.clear();
        let repairs = std::mem::take(&mut active.repairs);
        if layer.recorded {
            for au in layer.units() {
                self.units.quarantine(au, lsn + 1);
            }
            self.count_packs(slot, |store| store.layers.at_mut(slot).into_iter().for_each(Layer::clear));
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

    /// Removes layers that go with a whole group, tree or snapshot, as many as this step may. True if none is left. Nobody sees
    /// them meanwhile.
    fn remove_some(&mut self, lsn: u64, control: &Control) -> bool {
        let (pg, of, through, lsn) = match control {
            Control::Forget { pg, .. } => (*pg, None, Seq(u64::MAX), lsn),
            // The units wait for the tail to pass this moment: that is past every record that speaks of them.
            Control::Drop { pg, layers, seq } => (*pg, Some(*layers), *seq, self.journal.head()),
            _ => return true,
        };
        // What was written since stays.
        let has_older =
            |layer: &&Layer| layer.recorded || layer.pending().next().is_none_or(|next| next.seq <= through);
        let layers = self.layers_of(pg, of).filter(has_older).take(self.removals_left);
        let keys: Vec<LayerKey> = layers.map(|layer| layer.key).collect();
        self.removals_left -= keys.len();
        keys.into_iter().for_each(|key| self.remove_layer(pg, key, through, lsn));
        self.removals_left > 0
    }

    /// Lets go of everything of a group that is not in layers.
    pub(crate) fn forget_log(&mut self, pg_id: PgId) {
        self.unpark(pg_id);
        let Some(pg) = self.pgs.remove(&pg_id) else { return };
        for log in pg.log.into_values() {
            self.dispose(pg_id, log);
        }
        let promise = pg.promise.as_ref().map(|kept| kept.lsn);
        let commit = pg.commit_durable.as_ref().map(|kept| kept.lsn);
        let state = pg.state.as_ref().map(|kept| kept.lsn);
        for lsn in [promise, commit, state].into_iter().flatten() {
            self.journal.release(lsn);
        }
        self.state_bytes -= pg.state.as_ref().map_or(0, |kept| kept.value.1.len() as u64);
        self.commit_dirty.remove(&pg_id);
    }

    /// An entry has had its effect: its data goes; it stays in the log only until the replica's state covers it.
    pub(crate) fn mark_applied(&mut self, pg_id: PgId, seq: Seq) {
        self.release_direct_units(pg_id, seq);
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        let covered = seq <= pg.through();
        let Some(log) = pg.log.get_mut(&seq) else { return };
        log.applied = true;
        self.resident -= std::mem::take(&mut log.resident);
        if let EntryBody::Write { data, .. } = &mut log.entry.body {
            *data = Bytes::new();
        }
        if covered
            && log.lsn.is_some()
            && let Some(log) = pg.log.remove(&seq)
        {
            self.dispose(pg_id, log);
        }
    }

    /// Lets entries go that are applied and covered by a new state.
    pub(crate) fn shed(&mut self, pg_id: PgId) {
        let Some(pg) = self.pgs.get_mut(&pg_id) else { return };
        let covered = pg.log.range(..=pg.through()).filter(|(_, log)| log.applied);
        for seq in covered.map(|(seq, _)| *seq).collect::<Vec<_>>() {
            let log = self.pgs.get_mut(&pg_id).and_then(|pg| pg.log.remove(&seq));
            if let Some(log) = log {
                self.dispose(pg_id, log);
            }
        }
        self.unpark(pg_id);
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
        let Some(pg) = self.pgs.get_mut(&pg_id).filter(|pg| !pg.forgetting) else { return };
        let through = pg.committed_durably().min(pg.durable);
        let mut effectless = Vec::new();
        for (seq, log) in pg.log.range(pg.queued_through.next()..) {
            if *seq > through {
                break;
            }
            pg.queued_through = *seq;
            match &log.entry.body {
                _ if log.applied => {}
                EntryBody::Write { layer: key, .. } | EntryBody::Zero { layer: key, .. } => {
                    let layer = self.layers.get_mut(key).expect("a pending entry keeps its layer");
                    let active = layer.active_mut();
                    if !active.queued {
                        active.queued = true;
                        self.apply_queue.layers.push_back(*key);
                    }
                }
                EntryBody::Drop { layers } => {
                    let lsn = log.lsn.expect("it is durable");
                    self.journal.need(lsn);
                    self.open_controls += 1;
                    let control = Control::Drop { pg: pg_id, layers: *layers, seq: *seq };
                    self.controls.push_back((lsn, Box::new(control)));
                }
                EntryBody::EpochStart { .. } | EntryBody::Elsewhere { .. } => effectless.push(*seq),
            }
        }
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
