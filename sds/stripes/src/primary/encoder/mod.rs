//! Moves the layers of a group between copies and shards, one batch at a time.

mod batch;
mod search;

use std::collections::{BTreeMap, VecDeque};

use mdm_api::coding::Row;
use mdm_api::epoch::{Nanos, Seq, Term};
use sds_api::block::LayerKey;
use sds_api::stripe::BatchId;
use sds_replica::Urgency;

use self::batch::{Batch, End, Goal};
use self::search::Searches;
use super::ages::Ages;
use super::sweeper::Sweeper;
use super::{Backoff, Group};
use crate::cx::GroupCx;
use crate::limits::{RESERVE_AFTER_MS, RETRY_MS, RETRY_MS_MAX};
use crate::reader::Reader;

/// Layers with a lost stripe that wait to be mirrored. The next pass of the filler finds the rest.
const SALVAGES_MAX: usize = 64;

/// What a batch does. The earlier kinds come first. Each has its own limit for space, so a refusal of one holds up no other (P12).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// Mirrors the readable blocks of a damaged stripe.
    Salvage,
    /// Replaces stripes by smaller ones, while space is short.
    Shrink,
    /// Mirrors the few blocks that are left of a stripe, while space is short.
    Remnant,
    Mirror,
    Encode,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Salvage, Self::Shrink, Self::Remnant, Self::Mirror, Self::Encode];

    fn encodes(self) -> bool {
        matches!(self, Self::Shrink | Self::Encode)
    }

    fn shrinks(self) -> bool {
        matches!(self, Self::Shrink | Self::Remnant)
    }

    /// What gives space back goes on while rebuilds are paused.
    fn urgency(self, cx: &GroupCx<'_, '_>) -> Urgency {
        match self {
            Self::Salvage => Urgency::LastCopy,
            Self::Shrink | Self::Remnant => Urgency::MissingCopy.max(cx.cx.budget.least),
            Self::Mirror | Self::Encode => Urgency::Balance,
        }
    }
}

pub(super) struct Encoder {
    next_batch: BatchId,
    searches: Searches,
    batch: Option<Batch>,
    salvages: VecDeque<LayerKey>,
    /// Batches whose entries may not be committed yet, each with the last entry that it may have.
    ordered: VecDeque<(BatchId, Option<Seq>)>,
    /// The kinds whose last batch was refused.
    refusals: BTreeMap<Kind, Backoff>,
}

impl Encoder {
    /// Batch numbers begin at the log's end, so that few batches of different terms have the same one.
    pub(super) fn new(term: Term, last: Seq) -> Self {
        let (searches, salvages, ordered, refusals) = Default::default();
        Self { next_batch: BatchId::new(last.0 as u32, term), searches, batch: None, salvages, ordered, refusals }
    }

    pub(super) fn is_busy(&self) -> bool {
        let may_salvage = !self.salvages.is_empty() && !self.refusals.contains_key(&Kind::Salvage);
        self.searches.is_busy() || self.batch.is_some() || !self.ordered.is_empty() || may_salvage
    }

    pub(super) fn layers_due(&self) -> u64 {
        self.searches.layers_due()
    }

    /// One refusal says nothing: a holder may not have had the newest cluster map.
    pub(super) fn is_refused(&self) -> bool {
        let usual_ms = |kind: Kind| if kind.shrinks() { RESERVE_AFTER_MS } else { RETRY_MS };
        self.refusals.iter().any(|(kind, pause)| pause.pause_ms > usual_ms(*kind) && self.searches.has_left(*kind))
    }

    /// The stripes of earlier batches are committed, or will never be named (I60).
    pub(super) fn first_open_batch(&self) -> BatchId {
        let running = self.batch.as_ref().map(Batch::id);
        self.ordered.front().map(|(batch, _)| *batch).or(running).unwrap_or(self.next_batch)
    }

    /// True if the store shows every stripe that was ordered.
    pub(super) fn is_committed(&self) -> bool {
        self.ordered.is_empty()
    }

    /// The stripe of this layer cannot be rebuilt, so its readable blocks are mirrored again when there is room.
    pub(super) fn salvage(&mut self, layer: LayerKey) {
        if self.salvages.len() < SALVAGES_MAX && !self.salvages.contains(&layer) {
            self.salvages.push_back(layer);
        }
    }

    pub(super) fn advance(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        ages: &Ages,
        reader: &mut Reader,
        sweeper: &mut Sweeper,
    ) {
        // The replica has had the changes of the last call by now.
        self.ordered.iter_mut().for_each(|(_, last)| _ = last.get_or_insert(group.replica.last()));
        while let Some((batch, _)) = self.ordered.pop_front_if(|(_, last)| *last <= Some(group.replica.committed())) {
            // Some of its layers may have changed meanwhile, and left their shards without a name.
            sweeper.want(Some(batch.number));
        }
        if let Some(end) = self.batch.as_mut().and_then(|batch| batch.advance(cx, group, ages, reader)) {
            self.end_batch(cx, end, sweeper);
        }
        if self.batch.is_none() {
            let row = open_row(cx, group);
            let is_possible = |kind: &Kind| {
                self.refusals.get(kind).is_none_or(|pause| pause.is_over(cx.now()))
                    && kind.urgency(cx) >= cx.cx.budget.least
                    && (row.is_some() || !kind.encodes())
            };
            let possible = Vec::from_iter(Kind::ALL.into_iter().filter(is_possible));
            let has_spare_room = cx.server().has_spare_room() && !self.is_refused_lately(cx.now());
            self.searches.advance(cx, group, ages, &possible, has_spare_room);
            let salvage = Some(Kind::Salvage).filter(|kind| possible.contains(kind) && !self.salvages.is_empty());
            self.batch = salvage.or(self.searches.ready()).and_then(|kind| self.begin_batch(cx, group, kind, row));
        }
    }

    fn begin_batch(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        kind: Kind,
        row: Option<&Row>,
    ) -> Option<Batch> {
        let (slot, row) = (cx.take_slot(kind.urgency(cx))?, row.filter(|_| kind.encodes()));
        let layers = match kind {
            // It stays in the queue until it is not refused.
            Kind::Salvage => Vec::from_iter(self.salvages.front().copied()),
            _ => self.searches.take(kind, row.map(|row| row.scheme)),
        };
        let id = self.next_batch;
        self.next_batch.number = id.number.wrapping_add(1);
        let goal = Goal { kind, row: row.cloned(), uses_reserve: kind.shrinks() && self.needs_reserve(cx, kind) };
        Some(Batch::begin(cx, group, (id, slot), goal, layers))
    }

    /// Only refusals tell a primary that another device of its group is short of space.
    fn is_refused_lately(&self, now: Nanos) -> bool {
        self.refusals.values().any(|pause| pause.pause_ms > RETRY_MS && now < pause.until.plus_ms(RETRY_MS_MAX))
    }

    /// Old shards are deleted some seconds after their stripe was replaced. Only if that brings no room, a replacement takes the space of
    /// writes (I56).
    fn needs_reserve(&self, cx: &GroupCx<'_, '_>, kind: Kind) -> bool {
        cx.server().is_full() || self.refusals.get(&kind).is_some_and(|pause| pause.pause_ms >= RESERVE_AFTER_MS)
    }

    fn end_batch(&mut self, cx: &mut GroupCx<'_, '_>, end: End, sweeper: &mut Sweeper) {
        let Some(batch) = self.batch.take() else { return };
        let (id, kind) = (batch.id(), batch.kind());
        if kind == Kind::Salvage && !matches!(end, End::Refused) {
            self.salvages.pop_front();
        }
        batch.close(cx).into_iter().for_each(|layer| self.salvage(layer));
        match end {
            End::Skipped => {}
            End::Refused => {
                self.refusals.entry(kind).or_default().fail(cx.now(), RETRY_MS_MAX);
                sweeper.want(Some(id.number));
            }
            End::Handed(layers) => {
                self.refusals.remove(&kind);
                self.ordered.push_back((id, None));
                self.searches.note_moved(layers);
            }
        }
    }
}

/// The target row, if the group has all its copies, and the row all its holders.
fn open_row<'a>(cx: &GroupCx<'_, '_>, group: &Group<'a>) -> Option<&'a Row> {
    let copies = cx.server().map().storage_pool(cx.pg.pool)?.copies;
    let is_whole = group.replica.may_encode() && group.config.isr.len() >= copies.into();
    let is_open = |row: &&Row| {
        let is_connected = |device| cx.server().link(device).is_some();
        row.positions.iter().all(|position| position.is_settled() && position.holder.is_some_and(is_connected))
    };
    group.config.target_row().filter(|_| is_whole).filter(is_open)
}
