//! One batch of layers on its way into stripes, or one layer on its way back to copies.
//!
//! ```text
//!   compare the copies ─▶ capture, through old shards ─▶ encode and decode again ─▶ all shards durable ─▶ order (I58)
//!                                                    └─▶ or order writes of the cold blocks
//! ```
//!
//! It holds no lock, so clients never wait for it. A layer that changes meanwhile is left for the next search.

use mdm_api::capacity::Compress;
use mdm_api::coding::{Row, Scheme};
use mdm_api::epoch::Version;
use mdm_api::ids::DeviceId;
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::Answer;
use sds_api::block::{CHUNK_BLOCKS, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::digest::Digest;
use sds_api::shards::{HolderRequest, ShardBody, ShardMessage, SpaceLimit};
use sds_api::store::{LayerContent, Request};
use sds_api::stripe::{BatchId, Stripe};
use sds_replica::Recoding;

use super::Kind;
use crate::calls::{Calls, is_done};
use crate::cx::{Action, GroupCx};
use crate::image::EncodeTask;
use crate::primary::Group;
use crate::primary::ages::Ages;
use crate::reader::{self, Client, Reader};
use crate::requests::Reply;

pub(super) struct Goal {
    pub(super) kind: Kind,
    /// The row that it encodes for. `None` if it mirrors.
    pub(super) row: Option<Row>,
    /// It may pass the limit for writes, because it frees more than it takes (P12).
    pub(super) uses_reserve: bool,
}

pub(super) enum End {
    /// No layer was fit for it.
    Skipped,
    /// Some holders may have its shards, but nothing names them.
    Refused,
    /// So many layers were handed to the replica.
    Handed(u64),
}

enum Load {
    /// The store captures it, or the reader reads its shards.
    Asked(u64),
    Loaded(LayerContent),
    Failed,
}

struct Layer {
    key: LayerKey,
    /// The version on which all copies agree.
    version: Option<Version>,
    /// The blocks that were in a stripe.
    cold: BlockMap,
    /// The scheme of that stripe.
    scheme: Option<Scheme>,
    load: Load,
}

enum Stage {
    AskingRoom(Vec<LayerKey>),
    Comparing(Vec<LayerKey>),
    Loading,
    Encoding(u64),
    Storing(Vec<Stripe>),
}

pub(super) struct Batch {
    id: BatchId,
    slot: u64,
    goal: Goal,
    layers: Vec<Layer>,
    stage: Stage,
    calls: Calls<()>,
    /// What it has read, for the budget.
    blocks: usize,
    damaged: Vec<LayerKey>,
}

impl Batch {
    pub(super) fn begin(
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        (id, slot): (BatchId, u64),
        goal: Goal,
        keys: Vec<LayerKey>,
    ) -> Self {
        let (layers, calls, damaged) = Default::default();
        let (kind, uses_reserve) = (goal.kind, goal.uses_reserve);
        let mut batch = Self { id, slot, goal, layers, stage: Stage::Loading, calls, blocks: 0, damaged };
        let (question, stage) = match kind {
            Kind::Encode | Kind::Shrink => (ShardBody::AskDigests(keys.clone()), Stage::Comparing(keys)),
            Kind::Salvage if mutants::is_on(Mutant::SalvageWithoutRoom) => {
                return Self { stage: Stage::AskingRoom(keys), ..batch };
            }
            _ if uses_reserve => (ShardBody::ask_room_for_remnant(group.config.epoch), Stage::AskingRoom(keys)),
            Kind::Mirror | Kind::Salvage | Kind::Remnant => (ShardBody::AskRoom, Stage::AskingRoom(keys)),
        };
        for member in &group.config.isr {
            batch.calls.ask(cx, (), *member, question.clone());
        }
        Self { stage, ..batch }
    }

    pub(super) fn id(&self) -> BatchId {
        self.id
    }

    pub(super) fn kind(&self) -> Kind {
        self.goal.kind
    }

    /// Gives its slot back. Returns the layers that it could not encode, because they have lost blocks.
    pub(super) fn close(self, cx: &mut GroupCx<'_, '_>) -> Vec<LayerKey> {
        cx.return_slot(self.slot, self.blocks);
        self.damaged
    }

    fn capture(&mut self, cx: &mut GroupCx<'_, '_>, key: LayerKey, version: Option<Version>) {
        let load = Load::Asked(cx.ask_store(Request::Salvage { layer: key }));
        self.layers.push(Layer { key, version, cold: BlockMap::EMPTY, scheme: None, load });
    }

    /// `None` while it goes on.
    pub(super) fn advance(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        ages: &Ages,
        reader: &mut Reader,
    ) -> Option<End> {
        match &mut self.stage {
            Stage::AskingRoom(keys) => {
                if !self.calls.take_all(cx)?.iter().all(is_done) {
                    return Some(End::Refused);
                }
                std::mem::take(keys).into_iter().for_each(|key| self.capture(cx, key, None));
                self.stage = Stage::Loading;
                None
            }
            Stage::Comparing(keys) => {
                let answers = self.calls.take_all(cx)?;
                let keys = std::mem::take(keys);
                let digests = |(.., answer): (_, _, Option<ShardMessage>)| match answer?.body {
                    ShardBody::Digests(digests) if digests.len() == keys.len() => Some(digests),
                    _ => None,
                };
                let Some(copies) = answers.into_iter().map(digests).collect::<Option<Vec<_>>>() else {
                    return Some(End::Refused);
                };
                for (at, (key, (version, digest))) in keys.iter().zip(copies.first()?).enumerate() {
                    // The encoding would hide a difference, and free the blocks of a copy that may be the right one.
                    let is_agreed =
                        Digest(*digest) != Digest::UNKNOWN && copies.iter().all(|copy| copy[at] == (*version, *digest));
                    // The search may have chosen the layer long ago, before a write or a change of the pool's time.
                    let is_due = ages.is_cold(*version) || cx.server().stripe_of(*key).is_some();
                    if is_agreed && is_due {
                        self.capture(cx, *key, Some(*version));
                    }
                }
                self.stage = Stage::Loading;
                self.advance(cx, group, ages, reader)
            }
            Stage::Loading => {
                self.layers.iter_mut().for_each(|layer| layer.advance(cx, reader));
                let is_loading = self.layers.iter().any(|layer| matches!(layer.load, Load::Asked(_)));
                if is_loading { None } else { self.use_layers(cx) }
            }
            Stage::Encoding(task) => {
                let Reply::Encoded(encoded) = cx.take(*task)? else { return None };
                let Some((stripes, shards)) = encoded.into_parts() else {
                    cx.act(Action::CodecFault);
                    return Some(End::Refused);
                };
                let Some(row) = &self.goal.row else { return Some(End::Skipped) };
                let pages: BlockMap = stripes.iter().flat_map(|stripe| stripe.pages().iter()).collect();
                for ((position, at), content) in row.iter().zip(shards) {
                    let holder = at.holder.expect("each position of an open row has a holder");
                    let limit = self.limit(cx, group, row, holder);
                    let request = HolderRequest::Put { batch: self.id, pages, limit };
                    let mut message =
                        ShardMessage::new(0, ShardBody::Order { position, epoch: group.config.epoch, request });
                    message.content = content;
                    self.calls.send(cx, (), holder, message);
                }
                self.stage = Stage::Storing(stripes);
                None
            }
            Stage::Storing(stripes) => {
                let are_durable =
                    self.calls.take_all(cx)?.iter().all(is_done) || mutants::is_on(Mutant::EncodeBeforeDurable);
                let is_same_row =
                    self.goal.row.as_ref().zip(group.config.target_row()).is_some_and(|(row, now)| is_same(now, row));
                if !are_durable || !is_same_row && !mutants::is_on(Mutant::EncodeInOldRow) {
                    return Some(End::Refused);
                }
                for (layer, stripe) in self.layers.iter().zip(stripes.drain(..)) {
                    let (version, change) = (layer.version.unwrap_or_default(), Recoding::Encode(Box::new(stripe)));
                    cx.act(Action::Recode { pg: cx.pg, layer: layer.key, version, change });
                    cx.shared.counters.encoded_layers += 1;
                }
                Some(End::Handed(self.layers.len() as u64))
            }
        }
    }

    /// How full a holder may be when it takes its shards (I56).
    fn limit(&self, cx: &GroupCx<'_, '_>, group: &Group<'_>, row: &Row, holder: DeviceId) -> SpaceLimit {
        let holds_old_shards = |layer: &Layer| {
            let old = layer.scheme.and_then(|scheme| group.config.row(scheme));
            old.is_some_and(|old| old.holders().any(|old| old == holder))
        };
        if self.goal.uses_reserve {
            return if self.layers.iter().all(holds_old_shards) { SpaceLimit::OwnCopy } else { SpaceLimit::NewStripes };
        }
        // The old shards of a layer are deleted later, so its new ones must leave room for clients. Those of another scheme may be larger.
        let is_renewal = self.layers.iter().all(|layer| layer.scheme.is_some());
        if is_renewal && !(cx.server().is_full() && self.layers.iter().all(|layer| layer.scheme == Some(row.scheme))) {
            SpaceLimit::Copies
        } else if group.config.isr.contains(&holder) {
            SpaceLimit::OwnCopy
        } else {
            SpaceLimit::NewStripes
        }
    }

    /// All layers are read, or cannot be.
    fn use_layers(&mut self, cx: &mut GroupCx<'_, '_>) -> Option<End> {
        let compresses =
            cx.server().map().storage_pool(cx.pg.pool).is_some_and(|pool| pool.compression.compress == Compress::Cold);
        let (mut contents, mut room, mut mirrored) = (Vec::new(), usize::from(CHUNK_BLOCKS), 0);
        self.layers.retain_mut(|layer| {
            let Load::Loaded(content) = std::mem::replace(&mut layer.load, Load::Failed) else { return false };
            self.blocks += content.block_count();
            let lost: BlockMap = content.lost().collect();
            if let Some(block) = lost.iter().next() {
                cx.act(Action::BadBlock { pg: cx.pg, layer: layer.key, block });
            }
            let Some(row) = &self.goal.row else {
                mirrored += u64::from(mirror(cx, layer.key, layer.cold.difference(lost), content, &self.goal));
                return false;
            };
            let pages = content.block_count().div_ceil(row.scheme.data());
            let is_fit = lost.is_empty() && Some(content.version) == layer.version && (1..=room).contains(&pages);
            if is_fit {
                room -= pages;
                contents.push(LayerContent { is_packed: content.is_packed || compresses, ..content });
            } else if !lost.is_empty() && !layer.cold.is_within(&lost) {
                // The rest of a damaged stripe must not keep its row for ever.
                self.damaged.push(layer.key);
            }
            is_fit
        });
        let (Some(row), false) = (&self.goal.row, contents.is_empty()) else {
            return Some(if mirrored > 0 { End::Handed(mirrored) } else { End::Skipped });
        };
        let task = EncodeTask { id: cx.open(None), batch: self.id, scheme: row.scheme, layers: contents };
        self.stage = Stage::Encoding(task.id);
        cx.act(Action::Encode { pg: cx.pg, task: Box::new(task) });
        None
    }
}

/// True if both have the same holders since the same time. Former holders do not matter.
fn is_same(one: &Row, other: &Row) -> bool {
    let mut pairs = one.positions.iter().zip(&other.positions);
    one.scheme == other.scheme
        && pairs.all(|(one, other)| one.is_settled() && (one.holder, one.since) == (other.holder, other.since))
}

/// False if there is no such block.
fn mirror(cx: &mut GroupCx<'_, '_>, layer: LayerKey, blocks: BlockMap, content: LayerContent, goal: &Goal) -> bool {
    if !blocks.is_empty() {
        let version = content.version;
        let change = Recoding::Mirror { blocks, content: Box::new(content), is_remnant: goal.uses_reserve };
        cx.act(Action::Recode { pg: cx.pg, layer, version, change });
        cx.shared.counters.mirrored_layers += 1;
    }
    !blocks.is_empty()
}

impl Layer {
    fn advance(&mut self, cx: &mut GroupCx<'_, '_>, reader: &mut Reader) {
        let Load::Asked(ask) = self.load else { return };
        self.load = match cx.take_result(ask) {
            None => return,
            Some(Ok(Answer::Captured(content))) => Load::Loaded(content),
            Some(Ok(Answer::Coded(content))) => {
                let ask = cx.open(None);
                (self.cold, self.scheme) = (content.stripe.cold, Some(content.stripe.scheme()));
                reader.add(cx.pg, Client::Encoder(ask), reader::Goal::Layer(self.key, content));
                Load::Asked(ask)
            }
            Some(_) => Load::Failed,
        };
    }
}
