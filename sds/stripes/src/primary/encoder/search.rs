//! Searches the layers of a group for those that should be coded or mirrored, and decides when to search again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mdm_api::coding::Scheme;
use mdm_api::epoch::{Nanos, Revision, Seq};
use sds_api::answer::Answer;
use sds_api::block::LayerKey;
use sds_api::listing::{Page, Query};
use sds_api::recoding::{Choice, Situation};
use sds_api::store::Request;
use sds_api::stripe::LayerSpace;

use super::Kind;
use crate::cx::GroupCx;
use crate::limits::{BATCH_LAYERS, PASS_TIME_PART, RETRY_MS, RETRY_MS_MAX, SEARCH_TIME_PART, SWEEP_MS_MAX};
use crate::primary::ages::{Ages, MARKS};
use crate::primary::choice::{batch_layers, choose};
use crate::primary::{Backoff, Group};

/// One search through all layers.
#[derive(Default)]
struct Search {
    began: Nanos,
    /// Where the next page begins.
    next: Option<LayerKey>,
    /// The request for a page.
    listing: Option<u64>,
    /// The layers that wait for a batch, with their blocks. No queue is empty.
    queues: BTreeMap<Kind, VecDeque<(LayerKey, u16)>>,
    /// The layers that were due, and those among them that were handed to the replica.
    due: u64,
    moved: u64,
    due_kinds: BTreeSet<Kind>,
    has_waiting: bool,
}

/// What the last search has seen, if it left nothing to do. No other is needed while that stays so.
type Seen = (Seq, Revision);

#[derive(Default)]
pub(super) struct Searches {
    search: Option<Search>,
    next_search: Backoff,
    seen: Option<Seen>,
    /// The target scheme, the age of cold data, whether the pool is full, and whether its rebuilds are paused. A change of these ends
    /// any pause.
    settings: (Option<Scheme>, u64, bool, bool),
    /// The last [`crate::Server::exclusion_changes`].
    exclusion_changes: u64,
    /// [`crate::Server::discarded_blocks`] when the last search began.
    discarded_blocks: u64,
    /// When the last search ended, and how long it took.
    last: (Nanos, u64),
    /// What it has left undone: the layers, and the kinds of all that were due.
    left: (u64, BTreeSet<Kind>),
}

impl Searches {
    pub(super) fn is_busy(&self) -> bool {
        self.search.is_some()
    }

    pub(super) fn layers_due(&self) -> u64 {
        self.left.0
    }

    /// True if the last search has left layers, and some were of this kind.
    pub(super) fn has_left(&self, kind: Kind) -> bool {
        self.left.0 > 0 && self.left.1.contains(&kind)
    }

    /// So many layers were handed to the replica.
    pub(super) fn note_moved(&mut self, layers: u64) {
        self.search.iter_mut().for_each(|search| search.moved += layers);
    }

    /// Layers of other kinds than the `possible` ones are only counted.
    pub(super) fn advance(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        ages: &Ages,
        possible: &[Kind],
        has_spare_room: bool,
    ) {
        self.begin_if_due(cx, group, ages);
        let Some(search) = &mut self.search else { return };
        if let Some(page) = search.listing.and_then(|ask| cx.take_result(ask)) {
            search.listing = None;
            let Ok(Answer::Page(Page::Space { layers, next })) = page else { return };
            // The filler has those with lost stripes salvaged, and less and less often.
            let lost = BTreeSet::from_iter(group.replica.layers_of_lost_blocks().filter(|_| group.has_lost_stripes));
            for layer in &layers {
                let is_lost = layer.stripe.is_some() && lost.contains(&layer.key);
                let choice = if is_lost {
                    Choice::Wait
                } else {
                    choose(layer, situation(cx, group, ages, layer, has_spare_room))
                };
                search.note(layer, choice, possible);
                // The sizes of a coded layer show a write only once that is applied, which changes no version.
                search.has_waiting |= layer.stripe.is_some() && !ages.is_cold(layer.version);
            }
            search.next = next;
        }
        search.queues.retain(|kind, _| possible.contains(kind));
        let is_batch = |(kind, queue): (&Kind, &VecDeque<_>)| !kind.encodes() || queue.len() >= BATCH_LAYERS;
        if search.listing.is_some() || search.queues.iter().any(is_batch) {
            return;
        }
        if let Some(from) = search.next.take() {
            search.listing = Some(cx.ask_store(Request::List { pg: cx.pg, query: Query::Space { from } }));
        } else if let Some(search) = self.search.take_if(|search| search.queues.is_empty()) {
            self.end(cx.now(), search, ages);
        }
    }

    fn begin_if_due(&mut self, cx: &mut GroupCx<'_, '_>, group: &Group<'_>, ages: &Ages) {
        let (server, now) = (cx.server(), cx.now());
        let settings =
            (group.config.target_row().map(|row| row.scheme), ages.after_ms(), server.is_full(), cx.is_paused());
        let mut is_outdated = std::mem::replace(&mut self.settings, settings) != settings;
        if std::mem::replace(&mut self.exclusion_changes, server.exclusion_changes()) != server.exclusion_changes() {
            // A search in progress has judged its first layers by the former settings.
            self.search.take().and_then(|search| search.listing).into_iter().for_each(|ask| _ = cx.close(ask));
            is_outdated = true;
        }
        let (discarded_blocks, (ended, took_ms)) = (server.discarded_blocks(cx.pg), self.last);
        let pause_ms = RETRY_MS.max(took_ms * if server.is_full() { PASS_TIME_PART } else { SEARCH_TIME_PART });
        is_outdated |= discarded_blocks.abs_diff(self.discarded_blocks) >= server.saved_blocks_min() as u64
            && now.ms_since(ended) >= pause_ms;
        if is_outdated {
            (self.next_search, self.seen) = Default::default();
        }
        let state = (group.replica.committed(), server.map().revision());
        if self.search.is_none() && self.next_search.is_over(now) && self.seen != Some(state) {
            self.search = Some(Search { began: now, next: Some(LayerKey::default()), ..Search::default() });
            (self.seen, self.discarded_blocks) = (Some(state), discarded_blocks);
        }
    }

    fn end(&mut self, now: Nanos, search: Search, ages: &Ages) {
        let Search { began, due, moved, due_kinds, has_waiting, .. } = search;
        // The settings have changed during the search.
        let is_outdated = self.seen.is_none();
        self.seen = self.seen.filter(|_| due == 0 && !has_waiting);
        // Moving layers takes much longer than listing them, and follows the budget.
        self.last = (now, if moved == 0 { now.ms_since(began) } else { 0 });
        let mut period_ms = (ages.after_ms() / MARKS).min(SWEEP_MS_MAX);
        if due_kinds.iter().any(|kind| kind.shrinks()) {
            period_ms = period_ms.min(RETRY_MS_MAX.max(PASS_TIME_PART * self.last.1));
        }
        match (due, moved) {
            (0, _) if !is_outdated => self.next_search = Backoff { until: now.plus_ms(period_ms), pause_ms: 0 },
            (1.., 0) => self.next_search.fail(now, period_ms.max(RETRY_MS)),
            _ => self.next_search = Backoff { until: now.plus_ms(period_ms.min(RETRY_MS)), pause_ms: 0 },
        }
        self.left = (due.saturating_sub(moved), due_kinds);
    }

    /// The kind of the batch that should begin now.
    pub(super) fn ready(&self) -> Option<Kind> {
        let search = self.search.as_ref()?;
        search.queues.keys().copied().find(|kind| !kind.encodes() || search.listing.is_none())
    }

    /// The first layers of a kind: one, or as many as fit one shard layer of the scheme.
    pub(super) fn take(&mut self, kind: Kind, scheme: Option<Scheme>) -> Vec<LayerKey> {
        let Some(search) = &mut self.search else { return Vec::new() };
        let Some(queue) = search.queues.get_mut(&kind) else { return Vec::new() };
        let count = scheme.map_or(1, |scheme| batch_layers(scheme, queue.iter().map(|(_, blocks)| *blocks)));
        let layers = queue.drain(..count).map(|(layer, _)| layer).collect();
        search.queues.retain(|_, queue| !queue.is_empty());
        layers
    }
}

fn situation(
    cx: &GroupCx<'_, '_>,
    group: &Group<'_>,
    ages: &Ages,
    layer: &LayerSpace,
    has_spare_room: bool,
) -> Situation {
    let server = cx.server();
    Situation {
        copies: server.map().storage_pool(cx.pg.pool).map_or(2, |pool| pool.copies.into()),
        scheme: group.config.target_row().map(|row| row.scheme).filter(|_| !server.stays_mirrored(layer.key)),
        saved_blocks_min: server.saved_blocks_min(),
        is_cold: ages.is_cold(layer.version),
        is_old: layer.stripe.as_ref().is_some_and(|stripe| ages.is_old(stripe.batch())),
        has_spare_room,
        is_full: server.is_full(),
    }
}

impl Search {
    fn note(&mut self, layer: &LayerSpace, choice: Choice, possible: &[Kind]) {
        let kind = match choice {
            Choice::Stay | Choice::Wait => return self.has_waiting |= choice == Choice::Wait,
            Choice::Encode => Kind::Encode,
            Choice::Mirror => Kind::Mirror,
            Choice::Shrink { by_stripe, by_copies }
                if by_stripe && (!by_copies || possible.contains(&Kind::Shrink)) =>
            {
                Kind::Shrink
            }
            Choice::Shrink { .. } => Kind::Remnant,
        };
        self.queues.entry(kind).or_default().push_back((layer.key, layer.blocks));
        self.due_kinds.insert(kind);
        self.due += 1;
    }
}
