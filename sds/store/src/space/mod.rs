//! The data area: which units and loose blocks are taken, promised or in quarantine.
//!
//! Always true (I19): what loses its owner is not given out again while a replay could meet a record that names it.
//! [`DataArea::free`] alone decides for how long.

pub(crate) mod alloc;
mod invariants;
mod reservations;
pub(crate) mod shared_units;

use std::collections::BTreeSet;
use std::ops::Range;

use mdm_api::epoch::Nanos;
use sds_api::listing::FamilyKey;

use crate::mutants::StoreMutant;
use crate::options::Options;
use crate::placement::DataPlace;
use crate::space::alloc::{Allocator, EXTENT_UNITS};
use crate::space::reservations::Reservations;
use crate::space::shared_units::SharedUnits;
use crate::sparse::loose::{Address, LooseBlocks};

/// Why places in the data area have lost their owner.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reason {
    /// An apply job has overwritten or trimmed them.
    Applied,
    /// They were those of a large write that was truncated, or has lost its effect.
    EntryGone,
    /// A merge or a repacking has moved the blocks, which no record of the journal says.
    Moved,
    /// A copy or a removal in the frame at this position has replaced their layer.
    Replaced { lsn: u64 },
    /// A drop entry has removed their layer.
    Dropped,
    /// They were those of a copy that was cancelled.
    Cancelled,
    /// Their group is being forgotten.
    Forgotten,
    /// An opening has found that only old records of the journal name them.
    Replayed,
}

/// The time and the state of the journal when something is freed.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) now: Nanos,
    /// The position after the last frame that was handed to the disk.
    pub(crate) head: u64,
    /// No record that is on its way lies beyond this position.
    pub(crate) bound: u64,
}

/// The owner of all space for data.
pub(crate) struct DataArea {
    units: Allocator,
    shared: SharedUnits,
    reservations: Reservations,
    /// The extents that are being discarded.
    discarding: Option<Range<u64>>,
    /// When a merge or a removal has last freed a loose block.
    last_release: Nanos,
    frees_moved_blocks: bool,
}

impl DataArea {
    /// All free, and ready for a replay.
    pub(crate) fn new(unit_count: u64, options: &Options) -> Self {
        let mut units = Allocator::new(unit_count);
        units.frees_at_once = options.has(StoreMutant::FreeAtOnce);
        Self {
            units,
            shared: SharedUnits::for_replay(),
            reservations: Reservations::default(),
            discarding: None,
            last_release: Nanos(0),
            frees_moved_blocks: options.has(StoreMutant::FreeMovedBlocks),
        }
    }

    pub(crate) fn units(&self) -> &Allocator {
        &self.units
    }

    pub(crate) fn shared(&self) -> &SharedUnits {
        &self.shared
    }

    pub(crate) fn reservations(&self) -> &Reservations {
        &self.reservations
    }

    pub(crate) fn last_release(&self) -> Nanos {
        self.last_release
    }

    /// Free units that neither entries nor thick volumes are promised.
    pub(crate) fn spare_units(&self) -> u64 {
        self.units.available().saturating_sub(self.reservations.owed_units())
    }

    /// The position that the journal's tail must reach before such places are used again.
    fn reusable_at(&self, reason: Reason, Moment { head, bound, .. }: Moment) -> u64 {
        match reason {
            // Records in flight, including second copies of the entries, lie before the bound. The tail cannot get there
            // while the entries are needed.
            Reason::Applied | Reason::EntryGone => bound,
            Reason::Moved if self.frees_moved_blocks => 0,
            // A running checkpoint may move the tail to the head, and it still has the old places.
            Reason::Moved => bound + 1,
            // The frame holds the tail until its record is executed, so a checkpoint that passes it has the new layer.
            Reason::Replaced { lsn } => lsn + 1,
            // The tail must pass this moment: that is past every record that speaks of them.
            Reason::Dropped | Reason::Cancelled => head + 1,
            // A record before the head holds the tail until the group is gone; and during an opening no checkpoint runs. A
            // tail reaches the head without another record, so an idle device gives everything back.
            Reason::Forgotten | Reason::Replayed => head,
        }
    }

    /// The places go into quarantine. A shared unit does so with its last block.
    pub(crate) fn free(&mut self, places: impl IntoIterator<Item = DataPlace>, reason: Reason, moment: Moment) {
        let until = self.reusable_at(reason, moment);
        for place in places {
            match place {
                DataPlace::Unit(unit) => self.units.quarantine(unit, until),
                DataPlace::Loose(address) => {
                    if !matches!(reason, Reason::Applied) {
                        self.last_release = moment.now;
                    }
                    // Any record so far may name another block of the unit.
                    self.shared.release(address, &mut self.units, until.max(moment.head));
                }
            }
        }
    }

    /// See [`Allocator::give_back`].
    pub(crate) fn give_back(&mut self, unit: u32) {
        self.units.give_back(unit);
    }

    /// See [`Allocator::allocate_run`].
    pub(crate) fn allocate_run(&mut self, count: u32) -> Option<impl Iterator<Item = u32> + use<>> {
        self.units.allocate_run(count)
    }

    /// See [`SharedUnits::allocate`].
    pub(crate) fn allocate_loose(&mut self, family: FamilyKey) -> Address {
        self.shared.allocate(family, &mut self.units)
    }

    /// Notes at an opening that the place is in use. False if something else has it, or it does not exist.
    pub(crate) fn claim(&mut self, place: DataPlace) -> bool {
        match place {
            DataPlace::Unit(unit) => self.units.claim(unit),
            DataPlace::Loose(address) => self.shared.claim(address, &mut self.units),
        }
    }

    /// The same for all places of a record. Returns how many of them it could not claim.
    pub(crate) fn claim_all(&mut self, units: impl IntoIterator<Item = u32>, loose: &LooseBlocks) -> u64 {
        let refused = self.units.claim_all(units);
        refused + loose.addresses().filter(|address| !self.shared.claim(*address, &mut self.units)).count() as u64
    }

    /// See [`SharedUnits::end_replay`].
    pub(crate) fn end_replay(&mut self, moment: Moment) -> bool {
        let until = self.reusable_at(Reason::Replayed, moment);
        self.shared.end_replay(&mut self.units, until)
    }

    /// Promises units to entries in the journal (I24).
    pub(crate) fn reserve(&mut self, units: u64) {
        self.units.reserve(units);
    }

    pub(crate) fn unreserve(&mut self, units: u64) {
        self.units.unreserve(units);
    }

    /// See [`Reservations::change`].
    pub(crate) fn count_thick(&mut self, family: FamilyKey, before: u16, units: u16) {
        self.reservations.change(family, before, units);
    }

    /// See [`Reservations::set`].
    pub(crate) fn set_thick(&mut self, layers: &BTreeSet<FamilyKey>, chunks: u64) {
        self.reservations.set(layers, chunks);
    }

    pub(crate) fn grow(&mut self, unit_count: u64) {
        self.units.grow(unit_count);
    }

    /// A checkpoint with this tail is durable.
    pub(crate) fn tail_moved(&mut self, tail: u64) {
        self.units.release_before(tail);
    }

    /// See [`Allocator::release_due`].
    pub(crate) fn release_due(&mut self) -> u64 {
        self.units.release_due()
    }

    /// See [`Allocator::take_for_discard`].
    pub(crate) fn begin_discard(&mut self, from: u64, most: u64) -> Range<u64> {
        assert!(self.discarding.is_none(), "one discard runs at a time");
        let extents = self.units.take_for_discard(from, most);
        self.discarding = (!extents.is_empty()).then(|| extents.clone());
        extents
    }

    pub(crate) fn end_discard(&mut self) {
        self.units.give_back_discarded(self.discarding.take().expect("a discard ends once"));
    }

    pub(crate) fn discarding_units(&self) -> u64 {
        self.discarding.as_ref().map_or(0, |extents| (extents.end - extents.start) * EXTENT_UNITS)
    }
}
