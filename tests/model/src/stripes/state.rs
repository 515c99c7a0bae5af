//! All that the copies, the holders and the managers know of the stripes of one layer.

use super::Bounds;

/// A shard has two pages, one bit each.
pub(super) const WHOLE: u8 = 0b11;
const ENTRIES_MAX: usize = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Entry {
    /// It overwrites the whole layer, and so ends its stripe.
    #[default]
    Write,
    Encode(u8),
}

/// How much of the log one copy has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Journal {
    pub(super) entries: u8,
    pub(super) applied: u8,
    /// No tear takes these back.
    pub(super) checkpointed: u8,
}

/// The position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Row {
    pub(super) holder: Option<u8>,
    pub(super) is_incomplete: bool,
    pub(super) incoming: Option<u8>,
    pub(super) since: u8,
}

impl Row {
    pub(super) fn complete_holder(self) -> Option<u8> {
        self.holder.filter(|_| !self.is_incomplete)
    }

    pub(super) fn has_member(self, device: u8) -> bool {
        [self.holder, self.incoming].contains(&Some(device))
    }
}

/// What a holder is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    Put { device: u8, stripe: u8, pages: u8 },
    Delete { device: u8, stripe: u8 },
}

impl Order {
    /// Its bit in [`State::orders`].
    pub(super) fn bit(self) -> u16 {
        let (Self::Put { device, stripe, .. } | Self::Delete { device, stripe }) = self;
        let pages = if let Self::Put { pages, .. } = self { pages } else { 0 };
        1 << (device << 3 | stripe << 2 | pages)
    }

    pub(super) fn of_bit(bit: u8) -> Self {
        let (device, stripe, pages) = (bit >> 3, bit >> 2 & 1, bit & WHOLE);
        if pages == 0 { Self::Delete { device, stripe } } else { Self::Put { device, stripe, pages } }
    }
}

/// How far one copy is with a question for its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Reply {
    Asked,
    AwaitsCheckpoint,
    Given,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Batch {
    pub(super) stripe: u8,
    /// The committed entries at its capture.
    pub(super) version: u8,
    pub(super) row: Row,
    pub(super) is_durable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum FillStage {
    /// The primary needs this stripe, and asks the device for its pages.
    Listing(u8),
    Putting(Order),
    Settling([Reply; 2]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Fill {
    pub(super) device: u8,
    pub(super) since: u8,
    pub(super) stage: FillStage,
}

/// The work of one term. The first copy leads the first term, and the second copy the second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Primary {
    pub(super) row: Row,
    /// It knows the newest epoch, so the managers accept its proposals.
    pub(super) is_current: bool,
    pub(super) batch: Option<Batch>,
    /// The stripe of an entry that it has not seen committed.
    pub(super) ordered: Option<u8>,
    pub(super) fill: Option<Fill>,
    pub(super) sweep: Option<(u8, [Reply; 2])>,
}

impl Primary {
    /// The replies to its open questions.
    pub(super) fn replies(&mut self) -> impl Iterator<Item = &mut [Reply; 2]> {
        let of_fill = match &mut self.fill {
            Some(Fill { stage: FillStage::Settling(replies), .. }) => Some(replies),
            _ => None,
        };
        of_fill.into_iter().chain(self.sweep.as_mut().map(|(_, replies)| replies))
    }
}

/// One group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) left: Bounds,
    pub(super) log: [Entry; ENTRIES_MAX],
    pub(super) committed: u8,
    pub(super) journals: [Journal; 2],
    /// The term whose entries the copies take.
    pub(super) term: usize,
    pub(super) primaries: [Option<Primary>; 2],
    pub(super) row: Row,
    /// The term of each stripe that was begun.
    pub(super) terms: [Option<usize>; 2],
    /// The pages, by device and stripe.
    pub(super) shards: [[u8; 2]; 2],
    /// The orders that nobody waits for, and that may still arrive.
    pub(super) orders: u16,
    pub(super) is_condemned: [bool; 2],
    pub(super) has_changed_content: bool,
}

impl State {
    pub(super) fn first(left: Bounds) -> Self {
        assert!(left.stripes <= 2 && usize::from(left.stripes + left.writes) <= ENTRIES_MAX);
        let row = Row { holder: Some(0), ..Row::default() };
        Self {
            left,
            row,
            primaries: [Some(Primary { row, is_current: true, ..Primary::default() }), None],
            ..Self::default()
        }
    }

    pub(super) fn entries(&self, from: u8, end: u8) -> &[Entry] {
        &self.log[from.into()..end.into()]
    }

    /// The stripe that has the layer's blocks after so many entries.
    pub(super) fn stripe_after(&self, entries: u8) -> Option<u8> {
        if let Entry::Encode(stripe) = self.entries(0, entries).last()? { Some(*stripe) } else { None }
    }

    /// The stripes that a copy would read if it led, with or without its uncommitted entries.
    pub(super) fn needed(&self) -> impl Iterator<Item = u8> {
        let ends = self.journals.iter().flat_map(|journal| journal.entries.min(self.committed)..=journal.entries);
        ends.filter_map(|entries| self.stripe_after(entries))
    }

    pub(super) fn was_ordered(&self, stripe: u8) -> bool {
        self.log.contains(&Entry::Encode(stripe))
    }

    pub(super) fn pages(&self, device: u8, stripe: u8) -> u8 {
        self.shards[usize::from(device)][usize::from(stripe)]
    }

    /// The managers' configuration gets a new epoch.
    pub(super) fn set_row(&mut self, row: Row) {
        self.row = row;
        self.primaries.iter_mut().flatten().for_each(|primary| primary.is_current = false);
    }
}
