//! One order of a primary to a holder, from request to request of the store.

use std::collections::VecDeque;

use mdm_api::coding::PositionId;
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::{Answer, StoreResult};
use sds_api::block::{BlockRange, ChunkId, LayerKey, LayerSet};
use sds_api::blockmap::BlockMap;
use sds_api::entry::EntryBody;
use sds_api::listing::{Page, Query};
use sds_api::peer::BlocksData;
use sds_api::shards::{HeldBatch, HolderRequest, ShardBody, SpaceLimit};
use sds_api::store::{LayerContent, Request};
use sds_api::stripe::{BatchId, shard_group, shard_tree};

use super::BadPages;
use super::log::ShardLog;
use crate::cx::{Action, GroupCx};
use crate::limits::{LISTED_MAX, READ_LISTED_MAX};
use crate::member::Asker;

enum Work {
    Put {
        batch: BatchId,
        pages: Box<LayerContent>,
        limit: SpaceLimit,
    },
    /// The batches whose layers are still to be looked at, and the entries for the others.
    Delete {
        left: Vec<(BatchId, BlockMap)>,
        entries: Vec<EntryBody>,
    },
    List {
        from: u32,
        through: u32,
        reads: bool,
    },
    /// The listed layers are read one by one.
    Check {
        left: VecDeque<HeldBatch>,
        checked: Vec<HeldBatch>,
        next: Option<u32>,
    },
    /// These pages of a layer are being written.
    Writing(Option<(LayerKey, BlockMap)>),
    /// The map does not give the position to this device.
    Forget,
    Unknown,
}

pub(super) struct Order {
    /// `None` for the holder's own.
    asker: Option<Asker>,
    position: PositionId,
    work: Work,
    /// The request that the store has in hand.
    ask: Option<u64>,
}

/// What comes next.
enum Step {
    Ask(u64),
    Answer(ShardBody),
}

impl Order {
    pub(super) fn new(asker: Asker, position: PositionId, request: HolderRequest, content: BlocksData) -> Self {
        let work = match request {
            HolderRequest::Put { batch, pages: present, limit }
                if !present.is_empty() && content.verify(present.count().into()) =>
            {
                let BlocksData { checksums, data } = content;
                Work::Put {
                    batch,
                    pages: Box::new(LayerContent { present, checksums, data, ..LayerContent::default() }),
                    limit,
                }
            }
            HolderRequest::Delete(left) => Work::Delete { left, entries: Vec::new() },
            HolderRequest::List { from, through, reads } => Work::List { from, through, reads },
            _ => Work::Unknown,
        };
        Self { asker: Some(asker), position, work, ask: None }
    }

    pub(super) fn forget(position: PositionId) -> Self {
        Self { asker: None, position, work: Work::Forget, ask: None }
    }

    pub(super) fn asker(&self) -> Option<Asker> {
        self.asker
    }

    pub(super) fn awaits(&self, ask: u64) -> bool {
        self.ask == Some(ask)
    }

    /// Begins, or goes on with the result of its request. Returns the answer at the end.
    pub(super) fn advance(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        log: &mut ShardLog,
        bad: &mut BadPages,
        result: Option<StoreResult>,
    ) -> Option<ShardBody> {
        if self.ask.is_some() && result.is_none() {
            return None;
        }
        let step = result.transpose().map(|answer| self.step(cx, log, bad, answer));
        match step.unwrap_or(Step::Answer(ShardBody::Refused)) {
            Step::Ask(ask) => {
                self.ask = Some(ask);
                None
            }
            Step::Answer(answer) => Some(answer),
        }
    }

    fn step(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        log: &mut ShardLog,
        bad: &mut BadPages,
        answer: Option<Answer>,
    ) -> Step {
        let (pg, position) = (cx.pg, self.position);
        let layer_of = |batch: BatchId| batch.layer(pg, position);
        match (&mut self.work, answer) {
            (Work::Put { batch, .. }, None) => Step::Ask(cx.ask_store(Request::Maps { layer: layer_of(*batch) })),
            (Work::Put { batch, pages, limit }, Some(Answer::Maps { present, .. })) => {
                let layer = layer_of(*batch);
                if !pages.present.is_within(&present) && !cx.server().has_room((*limit).into()) {
                    return Step::Answer(ShardBody::Refused);
                }
                let ask = put(cx, log, layer, present, pages);
                self.work = Work::Writing(Some((layer, pages.present)));
                Step::Ask(ask)
            }
            (Work::Delete { left, entries }, answer) => {
                if let Some(Answer::Maps { present, .. }) = answer
                    && let Some((batch, pages)) = left.pop()
                {
                    bad.remove(layer_of(batch), pages);
                    entries.extend(deletion(layer_of(batch), present, pages));
                }
                match left.last() {
                    Some((batch, _)) => Step::Ask(cx.ask_store(Request::Maps { layer: layer_of(*batch) })),
                    None if entries.is_empty() => Step::Answer(ShardBody::Done),
                    None => {
                        let ask = log.append(cx, std::mem::take(entries));
                        self.work = Work::Writing(None);
                        Step::Ask(ask)
                    }
                }
            }
            (&mut Work::List { from, through, reads }, None) => {
                let from = ChunkId { vtree: shard_tree(pg, position), index: from.into() };
                let most = if reads { READ_LISTED_MAX } else { LISTED_MAX };
                let query = Query::WholeChunks { from, through: through.into(), most };
                Step::Ask(cx.ask_store(Request::List { pg: shard_group(pg.pool), query }))
            }
            (&mut Work::List { reads, .. }, Some(Answer::Page(Page::Layers { layers, next }))) => {
                let held = layers
                    .iter()
                    .map(|layer| HeldBatch::new(BatchId::of_layer(layer.key), layer.maps.present, bad.of(layer.key)));
                let (left, checked) =
                    if reads { (held.collect(), Vec::new()) } else { (VecDeque::new(), held.collect()) };
                self.work = Work::Check { left, checked, next: next.map(|next| BatchId::of_layer(next).number) };
                self.step(cx, log, bad, None)
            }
            (Work::Check { left, checked, next }, answer) => {
                if let Some(Answer::Read(pieces)) = answer
                    && let Some(mut held) = left.pop_front()
                {
                    held.bad = held.bad.union(bad.note(cx.shared, layer_of(held.batch), &pieces));
                    checked.push(held);
                }
                match left.front() {
                    Some(held) => Step::Ask(
                        cx.ask_store(Request::Read { layer: layer_of(held.batch), blocks: BlockRange::WHOLE }),
                    ),
                    None => Step::Answer(ShardBody::Listed { batches: std::mem::take(checked), next: *next }),
                }
            }
            (Work::Forget, None) => {
                let tree = shard_tree(pg, position);
                bad.0.retain(|layer, _| layer.chunk.vtree != tree);
                self.work = Work::Writing(None);
                Step::Ask(log.append(cx, vec![EntryBody::Drop { layers: LayerSet::Tree(tree) }]))
            }
            (Work::Writing(written), Some(_)) => {
                if let Some((layer, pages)) = *written {
                    let repaired = bad.of(layer).intersection(pages).count();
                    bad.remove(layer, pages);
                    if repaired > 0 {
                        cx.act(Action::PagesRepaired { pg, pages: repaired });
                    }
                }
                Step::Answer(ShardBody::Done)
            }
            _ => Step::Answer(ShardBody::Refused),
        }
    }
}

/// A new layer is installed like a copy, without the journal. One that exists keeps what it has.
fn put(cx: &mut GroupCx<'_, '_>, log: &mut ShardLog, layer: LayerKey, present: BlockMap, pages: &LayerContent) -> u64 {
    if present.is_empty() || mutants::is_on(Mutant::PutReplacesShards) {
        let content = LayerContent { version: log.next_version(), ..pages.clone() };
        return cx.ask_store(Request::Install { pg: shard_group(cx.pg.pool), layer, content });
    }
    log.append(cx, pages.present.runs().into_iter().map(|run| sds_replica::written(pages, layer, run)).collect())
}

/// The entries that delete these pages. They need no space (P12).
fn deletion(layer: LayerKey, present: BlockMap, pages: BlockMap) -> Vec<EntryBody> {
    if pages == BlockMap::ALL || !present.is_empty() && present.is_within(&pages) {
        return vec![EntryBody::Drop { layers: LayerSet::One(layer) }];
    }
    pages.intersection(present).runs().into_iter().map(|blocks| EntryBody::Zero { layer, blocks }).collect()
}
