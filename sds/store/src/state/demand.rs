//! Decides when a checkpoint is due, and refuses what has to wait for one.

use mdm_api::epoch::Nanos;
use sds_api::answer::StoreError;
use sds_api::block::LayerKey;
use sds_api::store::Token;

use crate::layout::Geometry;
use crate::limits::{CHECKPOINT_IDLE_MS, QUARANTINE_AGE_MS};
use crate::state::State;

/// The least time between two checkpoints that only waiters or news ask for.
const AWAITED_CHECKPOINT_MS: u64 = 1000;

/// What asks for a checkpoint, apart from the state of the three owners.
#[derive(Default)]
pub(crate) struct Demand {
    /// Requests that wait for everything to be applied and checkpointed.
    drains: Vec<Token>,
    /// Requests that wait for a verdict change to be durable in the super block.
    verdict_changes: Vec<Token>,
    /// Requests that wait for the next checkpoint, and are in no hurry.
    waiters: Vec<Token>,
    /// Pages on the device name journal positions beyond the end that the opening found. A replay would skip copies and removals
    /// below those positions, so none is accepted until a checkpoint has corrected the pages.
    has_pages_ahead: bool,
    /// The larger layout, until a checkpoint has written it.
    growth: Option<Geometry>,
    /// Frames before this position are damaged: the tail must pass them.
    rotten_before: u64,
    /// Metadata is to be written anew.
    rewrites: bool,
    /// The super block has news about bad blocks.
    has_news: bool,
    last_checkpoint: Nanos,
}

impl Demand {
    pub(crate) fn add_drain(&mut self, token: Token) {
        self.drains.push(token);
    }

    pub(super) fn is_draining(&self) -> bool {
        !self.drains.is_empty()
    }

    pub(crate) fn add_verdict_change(&mut self, token: Token) {
        self.verdict_changes.push(token);
    }

    pub(crate) fn add_waiter(&mut self, token: Token) {
        self.waiters.push(token);
    }

    pub(crate) fn note_pages_ahead(&mut self) {
        self.has_pages_ahead = true;
    }

    /// A growth that is under way ends first.
    pub(crate) fn grow(&mut self, grown: Option<Geometry>) {
        self.growth = self.growth.or(grown);
    }

    pub(crate) fn growth(&self) -> Option<Geometry> {
        self.growth
    }

    /// The frame that ends here is damaged.
    pub(crate) fn note_rotten_frame(&mut self, end: u64) {
        self.rotten_before = self.rotten_before.max(end);
    }

    pub(crate) fn rotten_before(&self) -> u64 {
        self.rotten_before
    }

    pub(crate) fn note_damaged_metadata(&mut self) {
        self.rewrites = true;
    }

    pub(crate) fn note_news(&mut self) {
        self.has_news = true;
    }

    /// Returns the requests that the checkpoint answers.
    pub(crate) fn checkpoint_began(&mut self, now: Nanos, is_drained: bool) -> Vec<Token> {
        (self.last_checkpoint, self.rewrites, self.has_news) = (now, false, false);
        let mut tokens = std::mem::take(&mut self.verdict_changes);
        tokens.append(&mut self.waiters);
        if is_drained {
            tokens.append(&mut self.drains);
        }
        tokens
    }

    /// The checkpoint had this layout. True if the device has grown by it.
    pub(crate) fn checkpoint_ended(&mut self, geometry: Geometry) -> bool {
        self.has_pages_ahead = false;
        self.growth.take_if(|grown| *grown == geometry).is_some()
    }

    /// The device has failed. Returns the tokens of the requests that wait.
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = Token> {
        self.drains.drain(..).chain(self.verdict_changes.drain(..)).chain(self.waiters.drain(..))
    }
}

impl State {
    pub(crate) fn wants_checkpoint(&self) -> bool {
        let candidate = self.log.journal().tail_candidate().lsn;
        let (gain, ring) = (candidate - self.log.journal().tail(), self.log.journal().ring_bytes());
        let gained = gain >= ring / 8 || (gain > 0 && gain >= ring / 32 && self.log.journal().used() > ring / 2);
        let released =
            self.units_are_short() && 2 * self.space.units().releasable(candidate) >= self.space.units().quarantined();
        let since_ms = self.now.ms_since(self.demand.last_checkpoint);
        let frees = self.space.units().releasable(candidate) > 0;
        let stale = self.is_idle()
            && since_ms >= CHECKPOINT_IDLE_MS
            && (gain >= ring / 32
                || self.table.meta().dirty_pages() > 0
                || self.table.change_log().unwritten() > 0
                || frees);
        let aged = frees && since_ms >= QUARANTINE_AGE_MS;
        let passes = self.is_passing_damage() && candidate >= self.demand.rotten_before;
        let is_pushed = self.log.journal().tail() < self.backpressure.goal() && candidate >= self.backpressure.goal();
        let frees_records =
            self.table.merges().has_ended_merges() && self.table.layers().withheld >= self.table.layers().free_slots();
        gained
            || is_pushed
            || released
            || stale
            || aged
            || passes
            || self.demand.rewrites
            || self.demand.has_pages_ahead
            || self.is_upgrading()
            || self.table.merges().wants_checkpoint()
            || frees_records
            || self.table.change_log().can_pass_damage()
            || self.table.change_log().unwritten() >= self.table.changes_max()
            || self.super_block.has_packs && !self.has_pack_format()
            || self.demand.growth.is_some()
            || self.table.meta().dirty_pages() >= self.options.dirty_pages_max
            || !self.demand.verdict_changes.is_empty()
            || (self.demand.has_news || !self.demand.waiters.is_empty()) && since_ms >= AWAITED_CHECKPOINT_MS
    }

    /// A copy or a removal needs a journal position that is later than every record on the device.
    pub(crate) fn admit_replacement(&self) -> Result<(), StoreError> {
        if self.demand.has_pages_ahead { Err(StoreError::NoJournalSpace) } else { Ok(()) }
    }

    /// I50: a copy or a removal waits until the merges of its chunk are recorded.
    pub(crate) fn admit_after_merges(&mut self, key: LayerKey) -> Result<(), StoreError> {
        if self.table.merges_delay(key.chunk, |_, _| true) { Err(StoreError::NoJournalSpace) } else { Ok(()) }
    }

    /// No checkpoint begins while copies or removals are on their way. So a steady stream of them must pause for it.
    pub(crate) fn admit_page_changes(&self) -> Result<(), StoreError> {
        let delays_checkpoint =
            self.log.open_controls() > 0 && !self.table.is_checkpointing() && self.wants_checkpoint();
        if delays_checkpoint || !self.may_replace_records() { Err(StoreError::NoJournalSpace) } else { Ok(()) }
    }
}
