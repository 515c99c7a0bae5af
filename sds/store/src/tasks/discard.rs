//! Tells the disk which parts of the data area are free, so that SSDs, thin volumes and sparse files get the space back.
//!
//! Always true: units count as taken while they are discarded, so no write can overtake a discard. Quarantined units are not free, so
//! a replay never meets a discarded one (I19). A discard is a hint: its failure fails nothing.

use mdm_api::epoch::Nanos;
use sds_api::block::AU_BYTES;

use crate::action::Action;
use crate::io::{DiskError, DiskOp, IoClass};
use crate::limits::IDLE_MS;
use crate::space::alloc::EXTENT_UNITS;
use crate::state::State;
use crate::state::operations::Operation;

/// Between two passes over the device.
const PAUSE_MS: u64 = 10_000;
/// The longest discard, in MiB and as a part of the device.
const EXTENTS_MAX: u64 = 64;
const DEVICE_PART: u64 = 64;
/// Discards wait while less than this part of the device is free: writes may need the units.
const FREE_PART_MIN: u64 = 5;
/// Discards take this part of the time, since many disks do nothing else meanwhile.
const TIME_PART: u64 = 10;
/// An idle device may use its share of this much past time at once.
const IDLE_CREDIT_NS: u64 = 1_000_000_000;
/// A disk that needs longer for one discard gets no more.
const TIMEOUT_MS: u64 = 3000;

#[derive(Default)]
pub(crate) struct Discards {
    is_enabled: bool,
    /// When the running discard began.
    running: Option<Nanos>,
    /// Where the pass continues.
    next_extent: u64,
    next_at: Nanos,
    error: Option<DiskError>,
}

impl Discards {
    /// Discards are off after an opening. Switching them off and on forgets an error.
    pub(crate) fn set_enabled(&mut self, is_enabled: bool) {
        if std::mem::replace(&mut self.is_enabled, is_enabled) != is_enabled {
            self.error = None;
        }
    }

    /// Why discards have stopped. [`DiskError::Hung`]: one took too long.
    pub(crate) fn error(&self) -> Option<DiskError> {
        self.error
    }

    pub(crate) fn discard(&mut self, state: &mut State, out: &mut Vec<Action>) {
        if !self.is_enabled || self.error.is_some() || state.time() < self.next_at {
            return;
        }
        if let Some(since) = self.running {
            self.error = (state.time().ms_since(since) >= TIMEOUT_MS).then_some(DiskError::Hung);
            return;
        }
        // The units of lost metadata look free, and `inspect` may still find data in them.
        if state.super_block.suspect || state.space.units().available() < state.space.units().total() / FREE_PART_MIN {
            return;
        }
        let most = (state.space.units().extents() / DEVICE_PART).clamp(1, EXTENTS_MAX);
        let extents = state.space.begin_discard(self.next_extent, most);
        self.next_extent = extents.end;
        if !extents.is_empty() {
            let bytes = |extents: u64| extents * EXTENT_UNITS * AU_BYTES as u64;
            let offset = state.super_block.geometry.data_offset + bytes(extents.start);
            let op = DiskOp::Discard { offset, length: bytes(extents.end - extents.start) };
            self.running = Some(state.time());
            state.operations.submit(Operation::Discard, IoClass::Background, op, out);
        } else if extents.end >= state.space.units().extents() {
            (self.next_extent, self.next_at) = (0, state.time().plus_ms(PAUSE_MS));
        }
    }

    pub(crate) fn discard_done(&mut self, state: &mut State, error: Option<DiskError>) {
        let is_idle = state.is_idle() && state.ms_since_read() >= IDLE_MS;
        let since = self.running.take().expect("a discard ends once");
        if error.is_none() {
            state.counters.discarded_bytes += state.space.discarding_units() * AU_BYTES as u64;
        }
        state.space.end_discard();
        let too_long = (state.time().ms_since(since) >= TIMEOUT_MS).then_some(DiskError::Hung);
        self.error = self.error.or(error).or(too_long);
        let from = self.next_at.0.max(since.0.saturating_sub(if is_idle { IDLE_CREDIT_NS } else { 0 }));
        self.next_at = Nanos(from + TIME_PART * (state.time().0 - since.0));
    }
}
