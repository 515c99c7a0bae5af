//! One batch of layers on its way into stripes, or one layer on its way back to copies.
//!
//! ```text
//!   compare the copies ─▶ capture, through old shards ─▶ encode and decode again ─▶ all shards durable ─▶ order (I58)
//!                                                    └─▶ or order writes of the cold blocks
//! ```
//!
//! It holds no lock, so clients never wait for it. A layer that changes meanwhile is left for the next search.

use mdm_api::capacity::Compress;
use mdm_api::coding::Row;
use mdm_api::epoch::Version;
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::Answer;
use sds_api::block::{CHUNK_BLOCKS, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::digest::Digest;
use sds_api::shards::{HolderRequest, ShardBody, ShardMessage, SpaceLimit};
use sds_api::store::{LayerContent, Request};
use sds_api::stripe::{BatchId, Stripe};
use sds_replica::Recoding;

use crate::calls::{Calls, is_done};
use crate::cx::{Action, GroupCx};
use crate::image::EncodeTask;
use crate::primary::Group;
use crate::primary::ages::Ages;
use crate::reader::{self, Client, Reader};
use crate::requests::Reply;

pub(super) enum Goal {
    Encode(Row),
    Mirror,
    /// The same for what is left of a lost stripe. That does not wait for room.
    Salvage,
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
}

impl Batch {
    pub(super) fn begin(
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        (id, slot): (BatchId, u64),
        goal: Goal,
        keys: Vec<LayerKey>,
    ) -> Self {
        let mut batch =
            Self { id, slot, goal, layers: Vec::new(), stage: Stage::Loading, calls: Calls::default(), blocks: 0 };
        let (question, stage) = match batch.goal {
            Goal::Encode(_) => (ShardBody::AskDigests(keys.clone()), Stage::Comparing(keys)),
            Goal::Mirror => (ShardBody::AskRoom, Stage::AskingRoom(keys)),
            Goal::Salvage => {
                keys.into_iter().for_each(|key| batch.capture(cx, key, None));
                return batch;
            }
        };
        for member in &group.config.isr {
            batch.calls.ask(cx, (), *member, question.clone());
        }
        Self { stage, ..batch }
    }

    pub(super) fn id(&self) -> BatchId {
        self.id
    }

    pub(super) fn return_slot(self, cx: &mut GroupCx<'_, '_>) {
        cx.return_slot(self.slot, self.blocks);
    }

    fn capture(&mut self, cx: &mut GroupCx<'_, '_>, key: LayerKey, version: Option<Version>) {
        let load = Load::Asked(cx.ask_store(Request::Salvage { layer: key }));
        self.layers.push(Layer { key, version, cold: BlockMap::EMPTY, load });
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
                let Goal::Encode(row) = &self.goal else { return Some(End::Skipped) };
                let pages: BlockMap = stripes.iter().flat_map(|stripe| stripe.pages().iter()).collect();
                // The old shards of a layer are deleted later, so its new ones must leave room for clients (I56).
                let is_renewal = self.layers.iter().all(|layer| !layer.cold.is_empty()) && !cx.server().is_full();
                for ((position, at), content) in row.iter().zip(shards) {
                    let holder = at.holder.expect("each position of an open row has a holder");
                    let limit = match (is_renewal, group.config.isr.contains(&holder)) {
                        (true, _) => SpaceLimit::Copies,
                        (false, true) => SpaceLimit::OwnCopy,
                        (false, false) => SpaceLimit::NewStripes,
                    };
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
                let is_same_row = matches!(&self.goal, Goal::Encode(row) if group.config.target_row().is_some_and(|now| is_same(now, row)));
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
            let Goal::Encode(row) = &self.goal else {
                mirrored += u64::from(mirror(cx, layer.key, layer.cold.difference(lost), content));
                return false;
            };
            let pages = content.block_count().div_ceil(row.scheme.data());
            let is_fit = lost.is_empty() && Some(content.version) == layer.version && (1..=room).contains(&pages);
            if is_fit {
                room -= pages;
                contents.push(LayerContent { is_packed: content.is_packed || compresses, ..content });
            } else if !lost.is_empty() {
                // The rest of a damaged stripe must not keep its row for ever.
                mirror(cx, layer.key, layer.cold.difference(lost), content);
            }
            is_fit
        });
        let (Goal::Encode(row), false) = (&self.goal, contents.is_empty()) else {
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
fn mirror(cx: &mut GroupCx<'_, '_>, layer: LayerKey, blocks: BlockMap, content: LayerContent) -> bool {
    if !blocks.is_empty() {
        let version = content.version;
        cx.act(Action::Recode { pg: cx.pg, layer, version, change: Recoding::Mirror(blocks, Box::new(content)) });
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
                self.cold = content.stripe.cold;
                reader.add(cx.pg, Client::Encoder(ask), reader::Goal::Layer(self.key, content));
                Load::Asked(ask)
            }
            Some(_) => Load::Failed,
        };
    }
}
