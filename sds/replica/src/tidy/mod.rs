//! Layer cleanup after a snapshot was removed, a volume restored or data trimmed. Layers that no volume sees are
//! dropped, and so are those that hold nothing. Layers that the same volumes see are merged. The layers of a
//! [`crate::Fold`] are merged into its base, which the chunk may not have yet.
//!
//! ```text
//!   lost blocks ─▶ families ─▶ plan ─▶ drops ─▶ the chunks of the planned families, page by page ─▶ merges ─▶ empty layers
//! ```
//!
//! Always true:
//! - Every volume reads the same before, between and after the entries of a pass, so an interrupted pass does no harm:
//!   the next primary starts over.
//! - Once the same volumes see two layers, that stays true: a snapshot or clone sees every layer that its source sees.
//!   So an old map is as good as a new one, for the layers that existed under it.
//! - A pass ends only when its merges are committed. After a complete one, no volume sees a layer in the branches of a
//!   fold.

mod empty;
mod lost;
mod merge;
mod pair;
mod plan;
mod room;
mod way;
mod writes;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use mdm_api::epoch::Seq;
use merge::Merge;
use plan::{Plan, Situation, Step};
use room::RoomPoll;
use sds_api::answer::{Answer, StoreResult};
use sds_api::block::{BlockRange, CHUNK_AUS, ChunkId, LayerKey};
use sds_api::entry::{Entry, EntryBody};
use sds_api::listing::{FamilyKey, Page, Query};
use sds_api::store::Request;

use crate::action::{Action, MergeBacklog};
use crate::credits::{CreditCheck, Ticket, write_cost};
use crate::leader::TransferState;
use crate::limits::{IN_FLIGHT_BYTES_MAX, IN_FLIGHT_ENTRIES_MAX, TIDY_DROPS_AT_ONCE};
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;
use crate::tree::Trees;

pub(crate) use plan::History;
pub use writes::written;

/// What a pass lists next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Families {
        from: FamilyKey,
    },
    /// The next family of the plan.
    NextFamily,
    Chunks {
        from: LayerKey,
    },
    EmptyLayers,
    End,
}

/// One pass over the layers of the group.
#[derive(Debug)]
pub(crate) struct Tidying {
    pass: u64,
    /// The passes that it stands for: more than one if the group has fallen behind.
    lag: u64,
    plan: Plan,
    stage: Stage,
    /// The chunks with lost blocks that it has not looked at. They come before the first stage.
    lost_chunks: Vec<ChunkId>,
    /// Set while the store lists a page: chunks with entries that the page may not show.
    listing: Option<BTreeSet<ChunkId>>,
    steps: VecDeque<Step>,
    merges: Vec<Merge>,
    /// The last entry of its merges and of its drops of empty layers.
    ordered: Seq,
    poll: Option<RoomPoll>,
}

impl Tidying {
    /// Its merges in progress.
    pub(crate) fn running(&self) -> u32 {
        self.merges.len() as u32
    }

    /// An entry was ordered.
    pub(crate) fn note(&mut self, entry: &Entry) {
        if let Some(touched) = &mut self.listing {
            touched.extend(entry.layer().map(|layer| layer.chunk));
        }
    }
}

impl Replica {
    /// Begins a pass; ignored unless this is the serving primary: the server asks again when roles change.
    pub(crate) fn on_tidy(&mut self, cx: &Cx<'_>, pass: u64, trees: Arc<Trees>) {
        if self.role != Role::Primary || self.lead().tidying.is_some() {
            return;
        }
        let stage = if trees.is_empty() { Stage::EmptyLayers } else { Stage::Families { from: FamilyKey::default() } };
        let last_pass = if trees.is_empty() { None } else { self.lead().last_pass.replace(pass) };
        let lag = last_pass.map_or(1, |last| pass.saturating_sub(last));
        let lost_chunks = self.take_chunks_with_lost_blocks(&trees);
        let situation = Situation {
            full_at: cx.context.background.full_at,
            is_healthy: self.is_healthy(),
            may_grow: cx.context.background.room.allows_growth(CHUNK_AUS as u64, [false; 2]),
        };
        let plan = Plan::new(trees, self.now, situation, self.log.committed(), self.log.last().seq);
        let tidying = Tidying {
            pass,
            lag,
            plan,
            stage,
            lost_chunks,
            poll: None,
            listing: None,
            steps: VecDeque::new(),
            merges: Vec::new(),
            ordered: Seq(0),
        };
        self.lead().tidying = Some(Box::new(tidying));
    }

    /// The work of the pass in progress, once it is planned.
    pub fn merge_backlog(&self) -> Option<MergeBacklog> {
        let tidying = self.leader.as_ref()?.tidying.as_ref()?;
        (!matches!(tidying.stage, Stage::Families { .. })).then_some(tidying.plan.backlog)
    }

    /// The merges that are due, and that its last pass could not do.
    pub fn merges_put_off(&self) -> u64 {
        self.leader.as_ref().map_or(0, |leader| leader.merges_put_off)
    }

    fn tidying(&mut self) -> Option<&mut Tidying> {
        self.leader.as_mut()?.tidying.as_deref_mut()
    }

    pub(crate) fn tidy_listed(&mut self, cx: &mut Cx<'_>, result: StoreResult) {
        let leader = self.lead();
        let (Ok(Answer::Page(page)), Some(tidying)) = (result, &mut leader.tidying) else { return };
        let touched = tidying.listing.take().unwrap_or_default();
        match (tidying.stage, page) {
            (_, Page::Families { families, next }) => {
                let is_thick = |family| cx.context.credits.is_thick(plan::first_layer(family));
                let next = tidying.plan.take_families(&families, next, &leader.tidied, is_thick);
                tidying.stage = next.map_or(Stage::NextFamily, |from| Stage::Families { from });
            }
            (Stage::Families { .. }, Page::Layers { layers, .. }) => self.zero_covered_lost_blocks(cx, &layers),
            (Stage::Chunks { from }, Page::Layers { layers, next }) => {
                tidying.steps.extend(tidying.plan.take_chunks(from.snap_seq, &layers));
                tidying.stage = next.map_or(Stage::NextFamily, |from| Stage::Chunks { from });
            }
            (_, Page::Layers { layers, next }) => self.drop_empty_layers(cx, &layers, &touched, next.is_some()),
            _ => {}
        }
    }

    /// Goes on with the pass, as far as the budget of merges and credits allow.
    pub(crate) fn advance_tidying(&mut self, cx: &mut Cx<'_>) {
        if self.tidying().is_none() || !self.may_tidy() {
            return;
        }
        if !self.has_min_isr() {
            // The copies that bring a member back need the chunks.
            return self.put_off_merges(cx);
        }
        while self.lead().drops.len() < TIDY_DROPS_AT_ONCE
            && self.has_room_to_tidy()
            && let Some(layers) = self.tidying().and_then(|tidying| tidying.plan.drops.pop_front())
        {
            self.on_drop(layers);
        }
        self.advance_merges(cx);
        if let Some(query) = self.next_query(cx) {
            let uncommitted = self.log.range(self.log.committed(), self.log.last().seq);
            let touched = uncommitted.filter_map(Entry::layer).map(|layer| layer.chunk).collect();
            if let Some(tidying) = self.tidying() {
                tidying.listing = Some(touched);
            }
            self.store(cx, Purpose::TidyListing, Request::List { pg: self.me.pg, query });
        }
    }

    fn may_tidy(&mut self) -> bool {
        self.role == Role::Primary && self.lead().transfer == TransferState::Idle
    }

    /// Half of what a group may have in flight is left to clients.
    pub(crate) fn has_room_to_tidy(&self) -> bool {
        self.log.last().seq.0 - self.log.committed().0 < IN_FLIGHT_ENTRIES_MAX / 2
            && self.log.uncommitted_bytes() < IN_FLIGHT_BYTES_MAX / 2
    }

    /// Drops need no credit, as they make space. They still wait for a member that has space but is behind.
    fn is_member_behind(&mut self, cx: &Cx<'_>) -> bool {
        let credit = self.check_credit(cx.context, write_cost(BlockRange::new(0, 1)), Ticket::FIRST);
        if credit == CreditCheck::Wait {
            self.ask_for_credit();
        }
        credit == CreditCheck::Wait
    }

    pub(crate) fn ask_for_credit(&mut self) {
        self.lead().members.values_mut().for_each(|member| member.wants_grant = true);
    }

    /// The store shows a layer until its drop is committed.
    pub(crate) fn is_being_dropped(&self, layer: LayerKey) -> bool {
        let mut uncommitted = self.log.range(self.log.committed(), self.log.last().seq);
        uncommitted.any(|entry| matches!(entry.body, EntryBody::Drop { layers } if layers.contains(layer)))
    }

    /// Orders an entry whose commit the pass waits for.
    fn order_for_pass(&mut self, cx: &mut Cx<'_>, body: EntryBody) {
        let changed = match body {
            EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } => Some((layer, blocks)),
            EntryBody::Merge { target, .. } => Some((target, BlockRange::WHOLE)),
            _ => None,
        };
        let seq = self.order(cx, None, body);
        if let Some((layer, blocks)) = changed {
            self.lead().overlaps.add_write(layer.chunk, seq, blocks);
        }
        if let Some(tidying) = self.tidying() {
            tidying.ordered = seq;
        }
    }

    /// The next page, if it is due. Ends the pass after the last one.
    fn next_query(&mut self, cx: &mut Cx<'_>) -> Option<Query> {
        let committed = self.log.committed();
        let tidying = self.tidying().filter(|tidying| tidying.listing.is_none() && tidying.steps.is_empty())?;
        if let Some(chunk) = tidying.lost_chunks.pop() {
            return Some(Query::Chunk { chunk });
        }
        // A chunk may come again with the next family, and its page must show the merges so far.
        let is_settled = tidying.merges.is_empty() && tidying.plan.drops.is_empty() && committed >= tidying.ordered;
        if tidying.stage == Stage::NextFamily && is_settled {
            tidying.stage = tidying.plan.next_family().map_or(Stage::EmptyLayers, |from| Stage::Chunks { from });
        }
        match tidying.stage {
            Stage::Families { from } => Some(Query::Families { from }),
            Stage::Chunks { from } => (!self.is_member_behind(cx)).then_some(Query::Chunks { from }),
            _ if !is_settled => None,
            Stage::EmptyLayers => (!self.is_member_behind(cx)).then_some(Query::EmptyLayers),
            _ => {
                let leader = self.lead();
                let tidying = leader.tidying.take()?;
                let is_complete = tidying.plan.finish(&mut leader.tidied);
                if tidying.plan.has_trees() {
                    leader.merges_put_off = tidying.plan.merges_put_off;
                }
                cx.out.push(Action::Tidied { pass: tidying.pass, is_complete });
                None
            }
        }
    }
}
