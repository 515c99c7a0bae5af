//! Tells the disk which parts of the data area are free, so that SSDs, thin volumes and sparse files get the space back.
//!
//! Always true: units count as taken while they are discarded, so no write can overtake a discard. Quarantined units are not free, so
//! a replay never meets a discarded one (I19). A discard is a hint: its failure fails nothing.

use std::ops::Range;

use mdm_api::epoch::Nanos;
use sds_api::block::AU_BYTES;

use crate::action::Action;
use crate::alloc::EXTENT_UNITS;
use crate::io::{DiskError, DiskOp, IoClass};
use crate::operations::Operation;
use crate::store::Store;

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
    /// The extents being discarded, and since when.
    running: Option<(Range<u64>, Nanos)>,
    /// Where the pass continues.
    next_extent: u64,
    next_at: Nanos,
    error: Option<DiskError>,
}

impl Discards {
    pub(crate) fn units(&self) -> u64 {
        self.running.as_ref().map_or(0, |(extents, _)| (extents.end - extents.start) * EXTENT_UNITS)
    }
}

impl Store {
    /// Discards are off after an opening. Switching them off and on forgets an error.
    pub fn set_discards(&mut self, is_enabled: bool) {
        if std::mem::replace(&mut self.discards.is_enabled, is_enabled) != is_enabled {
            self.discards.error = None;
        }
    }

    /// Why discards have stopped. [`DiskError::Hung`]: one took too long.
    pub fn discard_error(&self) -> Option<DiskError> {
        self.discards.error
    }

    pub(crate) fn discard(&mut self, out: &mut Vec<Action>) {
        let discards = &mut self.discards;
        if !discards.is_enabled || discards.error.is_some() || self.now < discards.next_at {
            return;
        }
        if let Some((_, since)) = discards.running {
            discards.error = (self.now.ms_since(since) >= TIMEOUT_MS).then_some(DiskError::Hung);
            return;
        }
        // The units of lost metadata look free, and `inspect` may still find data in them.
        if self.super_block.suspect || self.units.available() < self.units.total() / FREE_PART_MIN {
            return;
        }
        let most = (self.units.extents() / DEVICE_PART).clamp(1, EXTENTS_MAX);
        let extents = self.units.take_for_discard(discards.next_extent, most);
        discards.next_extent = extents.end;
        if !extents.is_empty() {
            let bytes = |extents: u64| extents * EXTENT_UNITS * AU_BYTES as u64;
            let offset = self.super_block.geometry.data_offset + bytes(extents.start);
            let op = DiskOp::Discard { offset, length: bytes(extents.end - extents.start) };
            discards.running = Some((extents, self.now));
            self.operations.submit(Operation::Discard, IoClass::Background, op, out);
        } else if extents.end >= self.units.extents() {
            (discards.next_extent, discards.next_at) = (0, self.now.plus_ms(PAUSE_MS));
        }
    }

    pub(crate) fn discard_done(&mut self, error: Option<DiskError>) {
        let is_idle = self.is_idle() && self.now.ms_since(self.last_read) >= crate::limits::IDLE_MS;
        let discards = &mut self.discards;
        let Some((extents, since)) = discards.running.take() else { return };
        if error.is_none() {
            self.counters.discarded_bytes += (extents.end - extents.start) * EXTENT_UNITS * AU_BYTES as u64;
        }
        self.units.give_back_discarded(extents);
        let too_long = (self.now.ms_since(since) >= TIMEOUT_MS).then_some(DiskError::Hung);
        discards.error = discards.error.or(error).or(too_long);
        let from = discards.next_at.0.max(since.0.saturating_sub(if is_idle { IDLE_CREDIT_NS } else { 0 }));
        discards.next_at = Nanos(from + TIME_PART * (self.now.0 - since.0));
    }
}
