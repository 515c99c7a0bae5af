//! Searches the layers of a group for those that should be coded or mirrored, and moves them one batch at a time.

mod batch;

use std::collections::{BTreeSet, VecDeque};

use mdm_api::coding::{Row, Scheme};
use mdm_api::epoch::{Revision, Seq, Term};
use sds_api::answer::Answer;
use sds_api::block::LayerKey;
use sds_api::listing::{Page, Query};
use sds_api::store::Request;
use sds_api::stripe::{BatchId, LayerSpace};
use sds_replica::Urgency;

use self::batch::{Batch, End, Goal};
use super::ages::{Ages, MARKS};
use super::choice::{Choice, Situation, batch_layers, choose};
use super::sweeper::Sweeper;
use super::{Backoff, Group};
use crate::cx::GroupCx;
use crate::limits::{BATCH_LAYERS, RETRY_MS, RETRY_MS_MAX, SWEEP_MS_MAX};
use crate::reader::Reader;

/// Layers with a lost stripe that wait to be mirrored. The next pass of the filler finds the rest.
const SALVAGES_MAX: usize = 64;

/// One search through all layers.
#[derive(Default)]
struct Search {
    /// Where the next page begins.
    next: Option<LayerKey>,
    /// The request for a page.
    listing: Option<u64>,
    to_encode: VecDeque<(LayerKey, u16)>,
    to_mirror: VecDeque<LayerKey>,
    /// The layers that were due, and those among them that were handed to the replica.
    due: u64,
    moved: u64,
    has_waiting: bool,
}

/// What the last search has seen, if it left nothing to do. No other is needed while that stays so.
type Seen = (Seq, Revision);

pub(super) struct Encoder {
    next_batch: BatchId,
    search: Option<Search>,
    batch: Option<Batch>,
    salvages: VecDeque<LayerKey>,
    /// Batches whose entries may not be committed yet, each with the last entry that it may have.
    ordered: VecDeque<(BatchId, Option<Seq>)>,
    next_search: Backoff,
    after_refusal: Backoff,
    seen: Option<Seen>,
    /// The target scheme, the age of cold data, and whether the pool is full. A change of these ends any pause.
    settings: (Option<Scheme>, u64, bool),
    /// The last [`crate::Server::exclusion_changes`].
    exclusion_changes: u64,
    layers_due: u64,
}

impl Encoder {
    /// Batch numbers begin at the log's end, so that few batches of different terms have the same one.
    pub(super) fn new(term: Term, last: Seq) -> Self {
        Self {
            next_batch: BatchId::new(last.0 as u32, term),
            search: None,
            batch: None,
            salvages: VecDeque::new(),
            ordered: VecDeque::new(),
            next_search: Backoff::default(),
            after_refusal: Backoff::default(),
            seen: None,
            settings: Default::default(),
            exclusion_changes: 0,
            layers_due: 0,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.search.is_some() || self.batch.is_some() || !self.ordered.is_empty() || !self.salvages.is_empty()
    }

    pub(super) fn layers_due(&self) -> u64 {
        self.layers_due
    }

    /// One refusal says nothing: a holder may not have had the newest cluster map.
    pub(super) fn is_refused(&self) -> bool {
        self.after_refusal.pause_ms > RETRY_MS && self.layers_due > 0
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

    /// The stripe of this layer cannot be rebuilt, so its readable blocks are mirrored again.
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
            self.advance_search(cx, group, ages);
            self.batch = self.next_batch(cx, group);
        }
    }

    fn end_batch(&mut self, cx: &mut GroupCx<'_, '_>, end: End, sweeper: &mut Sweeper) {
        let Some(batch) = self.batch.take() else { return };
        let id = batch.id();
        batch.return_slot(cx);
        match end {
            End::Skipped => {}
            End::Refused => {
                self.after_refusal.fail(cx.now(), RETRY_MS_MAX);
                sweeper.want(Some(id.number));
            }
            End::Handed(layers) => {
                self.after_refusal = Backoff::default();
                self.ordered.push_back((id, None));
                self.search.iter_mut().for_each(|search| search.moved += layers);
            }
        }
    }

    /// The target row, if the group has all its copies, and the row all its holders.
    fn open_row<'a>(&self, cx: &GroupCx<'_, '_>, group: &Group<'a>) -> Option<&'a Row> {
        let copies = cx.server().map().storage_pool(cx.pg.pool)?.copies;
        let is_whole = group.replica.may_encode() && group.config.isr.len() >= copies.into();
        let is_open = |row: &&Row| {
            let is_connected = |device| cx.server().link(device).is_some();
            row.positions.iter().all(|position| position.is_settled() && position.holder.is_some_and(is_connected))
        };
        group.config.target_row().filter(|_| is_whole && self.after_refusal.is_over(cx.now())).filter(is_open)
    }

    fn advance_search(&mut self, cx: &mut GroupCx<'_, '_>, group: &Group<'_>, ages: &Ages) {
        let state: Seen = (group.replica.committed(), cx.server().map().revision());
        let period_ms = (ages.after_ms() / MARKS).min(SWEEP_MS_MAX);
        let settings = (group.config.target_row().map(|row| row.scheme), ages.after_ms(), cx.server().is_full());
        if std::mem::replace(&mut self.settings, settings) != settings {
            (self.next_search, self.seen) = Default::default();
        }
        let changes = cx.server().exclusion_changes();
        if std::mem::replace(&mut self.exclusion_changes, changes) != changes {
            // A search in progress has judged its first layers by the former settings.
            self.search.take().and_then(|search| search.listing).into_iter().for_each(|ask| _ = cx.close(ask));
            (self.next_search, self.seen) = Default::default();
        }
        if self.search.is_none() && self.next_search.is_over(cx.now()) && self.seen != Some(state) {
            self.search = Some(Search { next: Some(LayerKey::default()), ..Search::default() });
            self.seen = Some(state);
        }
        let may_encode = self.open_row(cx, group).is_some();
        let Some(search) = &mut self.search else { return };
        if let Some(page) = search.listing.and_then(|ask| cx.take_result(ask)) {
            search.listing = None;
            let Ok(Answer::Page(Page::Space { layers, next })) = page else { return };
            // The filler has those with lost stripes salvaged, and less and less often.
            let lost = BTreeSet::from_iter(group.replica.layers_of_lost_blocks().filter(|_| group.has_lost_stripes));
            for layer in &layers {
                let is_lost = layer.stripe.is_some() && lost.contains(&layer.key);
                search
                    .note(layer, if is_lost { Choice::Wait } else { choose(layer, situation(cx, group, ages, layer)) });
            }
            search.next = next;
        }
        if !may_encode {
            search.to_encode.clear();
        }
        if !self.after_refusal.is_over(cx.now()) {
            search.to_mirror.clear();
        }
        if search.listing.is_some() || !search.to_mirror.is_empty() || search.to_encode.len() >= BATCH_LAYERS {
            return;
        }
        if let Some(from) = search.next.take() {
            search.listing = Some(cx.ask_store(Request::List { pg: cx.pg, query: Query::Space { from } }));
        } else if search.to_encode.is_empty() {
            let Search { due, moved, has_waiting, .. } = *search;
            (self.search, self.layers_due) = (None, due.saturating_sub(moved));
            self.seen = self.seen.filter(|_| due == 0 && !has_waiting);
            match (due, moved) {
                (0, _) => self.next_search = Backoff { until: cx.now().plus_ms(period_ms), pause_ms: 0 },
                (_, 0) => self.next_search.fail(cx.now(), period_ms.max(RETRY_MS)),
                _ => self.next_search = Backoff { until: cx.now().plus_ms(period_ms.min(RETRY_MS)), pause_ms: 0 },
            }
        }
    }

    fn next_batch(&mut self, cx: &mut GroupCx<'_, '_>, group: &Group<'_>) -> Option<Batch> {
        let (row, search) = (self.open_row(cx, group), self.search.as_mut());
        let (slot, goal, layers) = match search {
            _ if !self.salvages.is_empty() => {
                (cx.take_slot(Urgency::LastCopy)?, Goal::Salvage, vec![self.salvages.pop_front()?])
            }
            Some(search) if !search.to_mirror.is_empty() => {
                // While rebuilds are paused, the search goes on and counts.
                let slot = take_slot(cx, || search.to_mirror.clear())?;
                (slot, Goal::Mirror, vec![search.to_mirror.pop_front()?])
            }
            Some(search) if search.listing.is_none() && !search.to_encode.is_empty() => {
                let row = row?;
                let slot = take_slot(cx, || search.to_encode.clear())?;
                (slot, Goal::Encode(row.clone()), search.take_batch(row.scheme))
            }
            _ => return None,
        };
        let id = self.next_batch;
        self.next_batch.number = id.number.wrapping_add(1);
        Some(Batch::begin(cx, group, (id, slot), goal, layers))
    }
}

fn take_slot(cx: &mut GroupCx<'_, '_>, if_paused: impl FnOnce()) -> Option<u64> {
    if cx.cx.budget.least > Urgency::Balance {
        if_paused();
    }
    cx.take_slot(Urgency::Balance)
}

fn situation(cx: &GroupCx<'_, '_>, group: &Group<'_>, ages: &Ages, layer: &LayerSpace) -> Situation {
    let server = cx.server();
    Situation {
        copies: server.map().storage_pool(cx.pg.pool).map_or(2, |pool| pool.copies.into()),
        scheme: group.config.target_row().map(|row| row.scheme).filter(|_| !server.stays_mirrored(layer.key)),
        saved_blocks_min: server.saved_blocks_min(),
        is_cold: ages.is_cold(layer.version),
        has_spare_room: server.has_spare_room(),
        may_renew: server.is_full() || layer.stripe.as_ref().is_some_and(|stripe| ages.is_old(stripe.batch())),
    }
}

impl Search {
    fn note(&mut self, layer: &LayerSpace, choice: Choice) {
        match choice {
            Choice::Stay => {}
            Choice::Wait => self.has_waiting = true,
            Choice::Encode => self.to_encode.push_back((layer.key, layer.blocks)),
            Choice::Mirror => self.to_mirror.push_back(layer.key),
        }
        self.due += u64::from(matches!(choice, Choice::Encode | Choice::Mirror));
    }

    /// The first layers to encode, as many as fit one shard layer.
    fn take_batch(&mut self, scheme: Scheme) -> Vec<LayerKey> {
        let count = batch_layers(scheme, self.to_encode.iter().map(|(_, blocks)| *blocks));
        self.to_encode.drain(..count).map(|(layer, _)| layer).collect()
    }
}
