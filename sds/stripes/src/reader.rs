//! Reads cold blocks through their shards, for the replicas of a device and for its encoders.
//!
//! Every block is checked against the checksum in this device's own record (I61). Nothing waits here for an absent holder.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mdm_api::ids::PgId;
use sds_api::answer::{Answer, BlockError, Piece, PieceContent, StoreError, StoreResult};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::lost::MARK;
use sds_api::store::{Request, Token};
use sds_api::stripe::{BatchId, CodedLayer, Stripe};

use crate::code::Decoder;
use crate::cross_check::CrossCheck;
use crate::cx::{Cx, GroupCx, Shared};
use crate::gather::{Gather, Outcome};
use crate::image;
use crate::requests::Owner;

/// Who waits for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Client {
    Replica(Token),
    Encoder(u64),
}

/// What is to be read.
pub(crate) enum Goal {
    /// The coded ones among the pieces that the store has given for these blocks.
    Pieces { layer: LayerKey, blocks: BlockRange, pieces: Vec<Piece> },
    /// The cold blocks of a layer.
    Layer(LayerKey, Box<CodedLayer>),
}

/// The cold blocks of a stripe, without those that are lost.
type Blocks = Vec<Option<Bytes>>;

impl Goal {
    /// The coded layer or pieces, each with its layer, its stripe and the checksums of its cold blocks.
    fn parts(&self) -> Vec<(LayerKey, &Stripe, &[u32])> {
        match self {
            Self::Layer(key, layer) => vec![(*key, &layer.stripe, &layer.checksums)],
            Self::Pieces { pieces, .. } => Vec::from_iter(pieces.iter().filter_map(|piece| match &piece.content {
                PieceContent::Coded { stripe, layer, checksums } => Some((*layer, &**stripe, &checksums[..])),
                _ => None,
            })),
        }
    }

    /// Each stripe once, with all the cold blocks that are wanted of it.
    fn gathers(&self) -> Vec<Gather> {
        let mut stripes: Vec<Stripe> = Vec::new();
        for (_, stripe, _) in self.parts() {
            match stripes.iter_mut().find(|known| known.id() == stripe.id()) {
                Some(known) => known.cold = known.cold.union(stripe.cold),
                None => stripes.push(stripe.clone()),
            }
        }
        let gather = |stripe: Stripe| {
            let wanted = image::needed_pages(&stripe);
            Gather::new(stripe, wanted)
        };
        stripes.into_iter().map(gather).collect()
    }
}

struct Job {
    pg: PgId,
    client: Client,
    goal: Goal,
    gathers: Vec<Gather>,
    /// The stripes that had lost pages before. One may just have been deleted, so the read is then planned again.
    failed: Vec<(BatchId, u8)>,
    /// The request under which the store plans it again.
    planning: Option<u64>,
    /// By the parts of the goal.
    checks: BTreeMap<usize, CrossCheck>,
    /// The layers whose blocks were found only by a cross-check.
    wrong: BTreeSet<LayerKey>,
}

impl Job {
    fn bytes(&self) -> usize {
        self.gathers.iter().map(Gather::wanted_bytes).sum()
    }

    /// `None` while it goes on.
    fn advance(&mut self, cx: &mut GroupCx<'_, '_>, decoder: &mut Decoder) -> Option<StoreResult> {
        if let (Some(ask), Goal::Pieces { pieces, .. }) = (self.planning, &mut self.goal) {
            // The store refuses a read only if it has failed, and that ends the group here.
            let Ok(Answer::Read(new)) = cx.take_result(ask)? else { return None };
            *pieces = new;
            (self.gathers, self.planning) = (self.goal.gathers(), None);
        }
        let outcomes = Vec::from_iter(self.gathers.iter_mut().map(|gather| gather.advance(cx, decoder)));
        if outcomes.contains(&Some(Outcome::Unavailable)) {
            return Some(Err(StoreError::Unavailable));
        }
        if outcomes.contains(&None) {
            return None;
        }
        let lost = self.gathers.iter().zip(outcomes).filter(|(_, outcome)| *outcome == Some(Outcome::Lost));
        let news = Vec::from_iter(lost.map(|(gather, _)| gather.stripe().id()).filter(|id| !self.failed.contains(id)));
        if let Goal::Pieces { layer, blocks, .. } = self.goal
            && !news.is_empty()
        {
            self.failed.extend(news);
            self.close(cx);
            self.planning = Some(cx.ask_store(Request::Read { layer, blocks }));
            return None;
        }
        let mut blocks = match self.verified_blocks(cx, decoder)? {
            Ok(blocks) => blocks.into_iter(),
            Err(error) => return Some(Err(error)),
        };
        Some(Ok(match &mut self.goal {
            Goal::Pieces { pieces, .. } => {
                Answer::Read(std::mem::take(pieces).into_iter().flat_map(|piece| decoded(piece, &mut blocks)).collect())
            }
            Goal::Layer(_, layer) => Answer::Captured(
                layer.with_cold_blocks(blocks.flatten().map(|block| block.unwrap_or(Bytes::from_static(&MARK)))),
            ),
        }))
    }

    /// The cold blocks of each part of the goal, once all pages are gathered. `None` while blocks are cross-checked.
    fn verified_blocks(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        decoder: &mut Decoder,
    ) -> Option<Result<Vec<Blocks>, StoreError>> {
        let (mut all, mut is_open, mut is_available) = (Vec::new(), false, true);
        for (index, (layer, stripe, checksums)) in self.goal.parts().into_iter().enumerate() {
            let gather = self
                .gathers
                .iter()
                .find(|gather| gather.stripe().id() == stripe.id())
                .expect("each stripe was gathered");
            let mut blocks = image::blocks(stripe, checksums, |place| gather.page(place));
            if !self.checks.contains_key(&index) && gather.is_complete() {
                self.checks.extend(CrossCheck::begin(cx, (stripe, checksums), &blocks).map(|check| (index, check)));
            }
            if let Some(check) = self.checks.get_mut(&index) {
                if check.advance(cx) {
                    is_available &= check.complete(decoder, &mut blocks);
                    self.wrong.extend((!blocks.contains(&None)).then_some(layer));
                } else {
                    is_open = true;
                }
            }
            all.push(blocks);
        }
        (!is_open).then_some(if is_available { Ok(all) } else { Err(StoreError::Unavailable) })
    }

    /// Nobody waits for its open questions any more.
    fn close(&mut self, cx: &mut GroupCx<'_, '_>) {
        self.gathers.drain(..).for_each(|gather| gather.close(cx));
        std::mem::take(&mut self.checks).into_values().for_each(|check| check.close(cx));
    }
}

/// A coded piece as one piece for each of its blocks, which are the next of `blocks`.
fn decoded(piece: Piece, blocks: &mut impl Iterator<Item = Blocks>) -> Vec<Piece> {
    let PieceContent::Coded { layer, checksums, .. } = &piece.content else { return vec![piece] };
    let blocks = blocks.next().expect("each coded piece is a part of the goal");
    let one = |((block, bytes), checksum): ((u16, Option<Bytes>), &u32)| {
        let checksums = vec![*checksum];
        let content = match bytes {
            Some(bytes) => PieceContent::Data { bytes, checksums },
            None => PieceContent::Bad { error: BlockError::Checksum, layer: *layer, checksums },
        };
        Piece { blocks: BlockRange::new(block, 1).expect("a block of a chunk"), content }
    };
    piece.blocks.iter().zip(blocks).zip(checksums).map(one).collect()
}

/// A replica gets no layer with lost blocks, but their numbers.
fn for_replica(goal: &Goal, result: StoreResult) -> StoreResult {
    let error = match (goal, &result) {
        (&Goal::Layer(layer, _), Ok(Answer::Captured(content))) => {
            let blocks: BlockMap = content.lost().collect();
            (!blocks.is_empty()).then_some(StoreError::LostStripe { layer, blocks })
        }
        // The read is repeated after a repair. If the first one fails, all members would search the same shards for each other block.
        (_, Ok(Answer::Read(pieces))) => pieces.iter().find_map(|piece| match piece.content {
            PieceContent::Bad { layer, .. } => {
                Some(StoreError::BadBlocks { layer, blocks: BlockMap::from_iter([piece.blocks.first()]) })
            }
            _ => None,
        }),
        _ => None,
    };
    error.map_or(result, Err)
}

/// A read that has ended.
pub(crate) struct Ended {
    pub(crate) pg: PgId,
    pub(crate) client: Client,
    pub(crate) result: StoreResult,
    /// The batch numbers of which a complete holder has lacked a page.
    pub(crate) gaps: Vec<u32>,
    /// The layers whose stripes have a wrong page that its holder takes for good.
    pub(crate) wrong: Vec<LayerKey>,
}

#[derive(Default)]
pub(crate) struct Reader {
    /// Each with the bytes that it counts as.
    running: BTreeMap<(PgId, u64), (Job, usize)>,
    running_bytes: usize,
    /// They hold no shard data yet. Their clients bound their number.
    waiting: VecDeque<Job>,
    ended: Vec<Ended>,
    pub(crate) decoder: Decoder,
}

impl Reader {
    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    /// It begins with the next [`Self::take_ended`].
    pub(crate) fn add(&mut self, pg: PgId, client: Client, goal: Goal) {
        let (failed, planning, checks, wrong) = Default::default();
        self.waiting.push_back(Job { pg, client, gathers: goal.gathers(), goal, failed, planning, checks, wrong });
    }

    /// Nobody waits for the reads of this group any more.
    pub(crate) fn cancel(&mut self, pg: PgId) {
        let cancelled = self.running.extract_if((pg, 0)..=(pg, u64::MAX), |_, _| true);
        self.running_bytes -= cancelled.map(|(_, (_, bytes))| bytes).sum::<usize>();
        self.waiting.retain(|job| job.pg != pg);
    }

    /// Looks for silent holders and for links that have changed.
    pub(crate) fn tick(&mut self, cx: &mut Cx<'_>, shared: &mut Shared) {
        for id in Vec::from_iter(self.running.keys().copied()) {
            self.advance(cx, shared, id);
        }
    }

    pub(crate) fn is_running(&self, id: (PgId, u64)) -> bool {
        self.running.contains_key(&id)
    }

    /// Goes on with one read.
    pub(crate) fn advance(&mut self, cx: &mut Cx<'_>, shared: &mut Shared, id: (PgId, u64)) {
        let cx = &mut shared.group(cx, id.0, Owner::Read(id.1));
        let Some(result) = self.running.get_mut(&id).and_then(|(job, _)| job.advance(cx, &mut self.decoder)) else {
            return;
        };
        let (mut job, bytes) = self.running.remove(&id).expect("it was just there");
        let (pg, client) = (job.pg, job.client);
        self.running_bytes -= bytes;
        // The filler has a layer salvaged when it cannot rebuild the stripe. A report would make it try again for ever.
        let is_lost = matches!((client, &result), (Client::Encoder(_), Ok(Answer::Captured(layer))) if layer.lost().next().is_some());
        let gaps = job
            .gathers
            .iter()
            .filter(|gather| gather.has_gap() && !is_lost)
            .map(|gather| gather.stripe().batch().number);
        let result = if matches!(client, Client::Replica(_)) { for_replica(&job.goal, result) } else { result };
        // An encoder replaces the stripe anyway.
        let wrong = job.wrong.iter().copied().filter(|_| matches!(client, Client::Replica(_))).collect();
        self.ended.push(Ended { pg, client, result, gaps: gaps.collect(), wrong });
        job.close(cx);
    }

    /// Begins the reads for which there is room, and returns those that have ended.
    pub(crate) fn take_ended(&mut self, cx: &mut Cx<'_>, shared: &mut Shared) -> Vec<Ended> {
        while !self.waiting.is_empty()
            && self.running_bytes < cx.server.read_bytes_max()
            && let Some(job) = self.waiting.pop_front()
        {
            let (id, bytes) = ((job.pg, shared.number()), job.bytes());
            self.running_bytes += bytes;
            self.running.insert(id, (job, bytes));
            self.advance(cx, shared, id);
        }
        std::mem::take(&mut self.ended)
    }
}
