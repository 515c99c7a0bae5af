//! Changes that are not entries: truncations, removals, repairs, forgotten groups.
//!
//! A control takes effect in memory only once its record is durable, in the order of the journal, and not while a layer that
//! it touches is being applied.

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::answer::StoreError;
use sds_api::block::{BLOCK_BYTES, LayerKey};
use sds_api::store::Token;

use crate::journal::Purpose;
use crate::journal::record::Record;
use crate::log::GroupLogs;
use crate::log::frames::Item;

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
    fn token(&self) -> Option<Token> {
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

impl GroupLogs {
    /// Refuses a truncation of what is committed, and one that the journal has no room for.
    pub(crate) fn admit_truncation(&mut self, pg_id: PgId, after: Seq) -> Result<(), StoreError> {
        self.admit_control(pg_id, 32, Purpose::Control)?;
        let pg = self.pgs.get_or_default(pg_id);
        let first_gone = pg.log.iter_from(after.next()).next().map(|(seq, _)| *seq);
        if after < pg.state_asked || first_gone.is_some_and(|seq| seq <= pg.committed) {
            return Err(StoreError::Committed);
        }
        Ok(())
    }

    pub(crate) fn add_truncation(&mut self, token: Token, pg_id: PgId, after: Seq) {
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
    }

    pub(crate) fn add_control(&mut self, payload: Bytes, bytes: usize, record: &Record, control: Control) {
        self.open_controls += 1;
        if let Control::Remove { layers, .. } = &control {
            self.layers_to_remove += layers.len();
        }
        self.journal.add(payload, Item::Control(Box::new(control)), bytes, |out| record.encode(out));
    }

    /// The group accepts nothing from now on.
    pub(crate) fn add_forget(&mut self, token: Token, pg_id: PgId) {
        self.pgs.get_or_default(pg_id).forgetting = true;
        self.cancel_commit_mark(pg_id);
        if self.has_queued_records(pg_id) {
            self.queue_forget(pg_id, token, 32);
        } else {
            let record = Record::ForgetPg { pg: pg_id };
            self.add_control(Bytes::new(), 32, &record, Control::Forget { token, pg: pg_id });
        }
    }

    pub(crate) fn open_controls(&self) -> u32 {
        self.open_controls
    }

    pub(crate) fn durable_controls(&self) -> usize {
        self.controls.len()
    }

    pub(crate) fn layers_to_remove(&self) -> usize {
        self.layers_to_remove
    }

    /// The oldest control that is durable and not executed.
    pub(crate) fn next_control(&self) -> Option<&Control> {
        self.controls.front().map(|(_, control)| &**control)
    }

    /// Takes that control, with the position of its frame. It holds the frame, and delays checkpoints, until it ends.
    pub(crate) fn pop_control(&mut self) -> Option<(u64, Box<Control>)> {
        self.controls.pop_front()
    }

    pub(crate) fn end_control(&mut self, lsn: u64) {
        self.journal.release(lsn);
        self.allow_checkpoints();
    }

    /// A control that has not ended no longer delays checkpoints.
    pub(crate) fn allow_checkpoints(&mut self) {
        self.open_controls = self.open_controls.checked_sub(1).expect("a control ends once");
    }

    /// Takes one layer from the next control, if that removes layers: its frame, group, last entry and key.
    pub(crate) fn pop_layer_to_remove(&mut self) -> Option<(u64, PgId, Seq, LayerKey)> {
        let (lsn, control) = self.controls.front_mut()?;
        let Control::Remove { pg, through, layers, .. } = &mut **control else { return None };
        let key = layers.pop()?;
        self.layers_to_remove -= 1;
        Some((*lsn, *pg, *through, key))
    }

    /// The device has failed. Returns the tokens of the requests whose controls are durable.
    pub(crate) fn abandon_controls(&mut self) -> impl Iterator<Item = Token> {
        self.controls.drain(..).filter_map(|(_, control)| control.token())
    }
}
