//! The shards that a device holds for the groups of its pool. A holder stores, lists and serves them, and decides nothing.
//!
//! Shard layers are ordinary layers of a group that no map has, so the store scrubs and recovers them like any other.
//!
//! Always true: an order is carried out only under a map that has the primary's configuration. So no older map can make the holder
//! forget what it has confirmed (I59). The orders of one group are carried out one after the other.

mod log;
mod order;

use std::collections::{BTreeMap, VecDeque};

use mdm_api::coding::PositionId;
use mdm_api::epoch::{Epoch, Nanos, Seq, Term};
use mdm_api::ids::PgId;
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::{Answer, Piece, PieceContent, StoreResult};
use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::peer::BlocksData;
use sds_api::shards::{HolderRequest, ShardBody, ShardMessage};
use sds_api::store::Request;
use sds_api::stripe::{BatchId, position_of};

use self::log::ShardLog;
use self::order::Order;
use crate::cx::{Cx, GroupCx, Shared};
use crate::limits::{DAMAGED_AGAIN_MS, DAMAGED_MAX, HOLDER_QUEUE_MAX};
use crate::member::Asker;
use crate::requests::Owner;

/// The pages that are known to be bad. They stay where they are until they are rebuilt: the error may pass.
#[derive(Default)]
struct BadPages(BTreeMap<LayerKey, BlockMap>);

impl BadPages {
    fn of(&self, layer: LayerKey) -> BlockMap {
        self.0.get(&layer).copied().unwrap_or_default()
    }

    fn add(&mut self, layer: LayerKey, pages: BlockMap) {
        if !pages.is_empty() && (self.0.len() < DAMAGED_MAX || self.0.contains_key(&layer)) {
            self.0.insert(layer, self.of(layer).union(pages));
        }
    }

    fn remove(&mut self, layer: LayerKey, pages: BlockMap) {
        if let Some(known) = self.0.remove(&layer) {
            self.add(layer, known.difference(pages));
        }
    }

    /// Notes what a read has found. Returns the bad pages among those that it has read.
    fn note(&mut self, shared: &mut Shared, layer: LayerKey, pieces: &[Piece]) -> BlockMap {
        let is_bad = |piece: &&Piece| matches!(piece.content, PieceContent::Bad { .. });
        let bad: BlockMap = pieces.iter().filter(is_bad).flat_map(|piece| piece.blocks.iter()).collect();
        shared.counters.bad_pages += u64::from(bad.difference(self.of(layer)).count());
        self.add(layer, bad);
        bad
    }
}

pub(crate) struct Holder {
    log: ShardLog,
    bad: BadPages,
    bad_told_at: Nanos,
    /// By the numbers of their requests to the store.
    reads: BTreeMap<u64, (Asker, LayerKey, BlockMap)>,
    /// The first of each group is being carried out. No queue is empty.
    orders: BTreeMap<PgId, VecDeque<Order>>,
}

impl Holder {
    /// `last`: the newest entry or copy that the store has of the shard layers.
    pub(crate) fn new(last: Seq) -> Self {
        Self {
            log: ShardLog::new(last),
            bad: BadPages::default(),
            bad_told_at: Nanos(0),
            reads: BTreeMap::new(),
            orders: BTreeMap::new(),
        }
    }

    pub(crate) fn bad_pages(&self, layer: LayerKey) -> BlockMap {
        self.bad.of(layer)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.bad.0.is_empty() && self.log.is_idle()
    }

    pub(crate) fn read(&mut self, cx: &mut GroupCx<'_, '_>, asker: Asker, layer: LayerKey, pages: BlockMap) {
        let span = pages.iter().next().zip(pages.iter().last());
        match span.and_then(|(first, last)| BlockRange::new(first, last - first + 1)) {
            Some(blocks) => {
                self.reads.insert(cx.ask_store(Request::Read { layer, blocks }), (asker, layer, pages));
            }
            None => cx.answer(asker, ShardBody::Refused),
        }
    }

    /// Takes an order from the primary of this term, which knows the configuration `epoch`.
    pub(crate) fn order(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        asker: Asker,
        (term, epoch, position): (Term, Epoch, PositionId),
        request: HolderRequest,
        content: BlocksData,
    ) {
        let me = cx.cx.device;
        let is_allowed = cx.config().is_some_and(|config| {
            let is_member =
                config.position(position).is_some_and(|position| position.members().any(|device| device == me));
            let is_held = config.extra.holds_shards
                && matches!(request, HolderRequest::Delete(_))
                && !mutants::is_on(Mutant::DeleteDespiteHold);
            config.epoch >= epoch && config.term == term && is_member && !is_held
        });
        let has_room = self.orders.get(&cx.pg).is_none_or(|queue| queue.len() < HOLDER_QUEUE_MAX);
        if !is_allowed || !has_room || !cx.server().has_format() {
            return cx.answer(asker, ShardBody::Refused);
        }
        self.orders.entry(cx.pg).or_default().push_back(Order::new(asker, position, request, content));
        self.advance_orders(cx, None);
    }

    fn advance_orders(&mut self, cx: &mut GroupCx<'_, '_>, mut result: Option<StoreResult>) {
        let Some(queue) = self.orders.get_mut(&cx.pg) else { return };
        while let Some(order) = queue.front_mut() {
            let Some(answer) = order.advance(cx, &mut self.log, &mut self.bad, result.take()) else { return };
            if let Some(asker) = order.asker() {
                cx.answer(asker, answer);
            }
            queue.pop_front();
        }
        self.orders.remove(&cx.pg);
    }

    /// The store has answered this request.
    pub(crate) fn resume(&mut self, cx: &mut GroupCx<'_, '_>, ask: u64) {
        let Some(result) = cx.take_result(ask) else { return };
        self.log.note_result(cx, ask, result.is_ok());
        if self.orders.get(&cx.pg).and_then(VecDeque::front).is_some_and(|order| order.awaits(ask)) {
            return self.advance_orders(cx, Some(result));
        }
        let Some(((to, ask), layer, wanted)) = self.reads.remove(&ask) else { return };
        let Ok(Answer::Read(pieces)) = result else { return cx.answer((to, ask), ShardBody::Refused) };
        self.bad.note(cx.shared, layer, &pieces);
        let (mut pages, mut content) = (BlockMap::EMPTY, BlocksData { checksums: Vec::new(), data: Vec::new() });
        // An absent page is left out. It never reads as zeros.
        for Piece { blocks, content: piece } in pieces {
            let PieceContent::Data { bytes, checksums } = piece else { continue };
            for run in wanted.intersection(blocks.into()).runs() {
                let within = usize::from(run.first() - blocks.first())..usize::from(run.end() - blocks.first());
                pages.insert_range(run);
                content.data.push(bytes.slice(within.start * BLOCK_BYTES..within.end * BLOCK_BYTES));
                content.checksums.extend(&checksums[within]);
            }
        }
        let mut message = ShardMessage::new(ask, ShardBody::Pages(pages));
        message.content = content;
        cx.send(to, message);
    }

    /// The scrub has found a bad page.
    pub(crate) fn note_bad_page(&mut self, shared: &mut Shared, layer: LayerKey, page: u16) {
        shared.counters.bad_pages += u64::from(!self.bad.of(layer).contains(page));
        self.bad.add(layer, BlockMap::from_iter([page]));
    }

    /// The store wants to let go of the entries that it has applied.
    pub(crate) fn want_state(&mut self, cx: &mut GroupCx<'_, '_>) {
        self.log.save_state(cx);
    }

    /// Drops the shards of a position that the map does not give this device. The store may refuse, so this is asked again.
    pub(crate) fn forget(&mut self, cx: &mut GroupCx<'_, '_>, position: PositionId) {
        let queue = self.orders.entry(cx.pg).or_default();
        if queue.iter().all(|order| order.asker().is_some()) {
            queue.push_back(Order::forget(position));
            self.advance_orders(cx, None);
        }
    }

    /// `own`: the group of the shard layers.
    pub(crate) fn tick(&mut self, cx: &mut Cx<'_>, shared: &mut Shared, own: PgId) {
        self.log.tick(&mut shared.group(cx, own, Owner::Holder));
        if cx.now.ms_since(self.bad_told_at) < DAMAGED_AGAIN_MS {
            return;
        }
        self.bad_told_at = cx.now;
        let mut damaged = BTreeMap::<u32, Vec<u32>>::new();
        for layer in self.bad.0.keys() {
            let group = position_of(layer.chunk.vtree).map(|(index, _)| damaged.entry(index).or_default());
            group.into_iter().for_each(|numbers| numbers.push(BatchId::of_layer(*layer).number));
        }
        for (index, numbers) in damaged {
            let cx = &mut shared.group(cx, PgId { index, ..own }, Owner::Holder);
            if let Some(primary) = cx.config().and_then(|config| config.primary) {
                cx.answer((primary, 0), ShardBody::Damaged(numbers));
            }
        }
    }
}
