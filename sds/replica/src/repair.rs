//! Read-repair: a bad block is answered from an in-sync peer and rewritten in place (F15, F16).
//!
//! The blocks are held exclusively, after all writes to them have committed, so the peer's copy as of the primary's
//! committed entry is the block's content and nothing changes it until the good copy is in place. The checksum decides
//! which copy is good, never its position.
//!
//! Always true: a block counts as lost only when every other member of the ISR has said that it has no good copy. One that is
//! slow, or away for a moment, is waited for: it answers, or the metadata manager takes it out of the ISR. Then
//! the copies that are not in sync are asked (`spares`).

use std::collections::{BTreeSet, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_api::answer::{StoreError, StoreResult};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::peer::{BlocksData, PeerBody};
use sds_api::store::{LayerContent, Request};

use crate::limits::FETCH_TIMEOUT_MS;
use crate::overlap::Mode;
use crate::replica::{Cx, Purpose, Replica};
use crate::spares::SpareSearch;
use crate::tidy::written;

/// Who waits for the blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A client's request.
    Request(u64),
    /// A copy for a learner.
    Copy { learner: DeviceId, stream: u64 },
    /// Nobody: a scrub found it.
    Scrub { block: u16 },
    /// This read of the check before a kept copy is released.
    Check(u64),
}

/// The repair of some blocks of one layer, one after the other.
#[derive(Debug)]
pub(crate) struct Repair {
    requester: Requester,
    pub(crate) layer: LayerKey,
    pub(crate) spares: SpareSearch,
    blocks: VecDeque<u16>,
    /// True if the repair holds the lock on the blocks; otherwise its requester does.
    locked: bool,
    /// One of the blocks is lost.
    fails: bool,
    /// It asks for the first of the blocks; else they are waited for, or the good copy is being written.
    pub(crate) asks: bool,
    /// Under this number members are asked for the first of the blocks.
    number: u64,
    /// They have no good copy of it.
    refused: BTreeSet<DeviceId>,
    /// They have not answered in time, and are asked again when all were.
    passed: BTreeSet<DeviceId>,
    /// Who was asked last, and when.
    asked: Option<(DeviceId, Nanos)>,
    /// The good copy that is being written.
    good: Option<LayerContent>,
}

impl Replica {
    /// Starts the repair of `blocks`. `lock`: the blocks to hold meanwhile, unless the requester holds them already.
    pub(crate) fn start_repair(
        &mut self,
        cx: &mut Cx<'_>,
        requester: Requester,
        layer: LayerKey,
        blocks: BlockMap,
        lock: Option<BlockRange>,
    ) {
        let (id, number) = (self.number(), self.number());
        let (refused, passed) = (BTreeSet::new(), BTreeSet::new());
        let (blocks, locked) = (blocks.iter().collect(), lock.is_some());
        let repair = Repair {
            requester,
            layer,
            blocks,
            locked,
            spares: SpareSearch::default(),
            fails: false,
            asks: false,
            number,
            refused,
            passed,
            asked: None,
            good: None,
        };
        self.lead().repairs.insert(id, repair);
        let free = lock.is_none_or(|range| self.lead().overlaps.claim(layer.chunk, id, range, Mode::Exclusive));
        if free {
            self.fetch_next(cx, id);
        }
    }

    /// Asks the next peer for the next block; ends when there is no block left, or nobody to ask.
    pub(crate) fn fetch_next(&mut self, cx: &mut Cx<'_>, id: u64) {
        let (others, reachable) = (self.others_in_sync(), self.in_sync_peers());
        let (now, commit) = (self.now, self.log.committed());
        let leader = self.lead();
        let term = leader.term;
        let Some(repair) = leader.repairs.get_mut(&id) else { return };
        (repair.asks, repair.asked) = (true, None);
        let Some(block) = repair.blocks.front().copied() else {
            let is_good = !repair.fails;
            self.end_repair(cx, id, is_good);
            return;
        };
        let (layer, request) = (repair.layer, repair.number);
        let blocks = BlockRange::new(block, 1).filter(|_| others.iter().any(|peer| !repair.refused.contains(peer)));
        let Some(blocks) = blocks else {
            if self.ask_spare(cx, id, block) {
                return;
            }
            let Some(repair) = self.lead().repairs.get_mut(&id) else { return };
            repair.fails = true;
            let goes_on = matches!(repair.requester, Requester::Copy { .. } | Requester::Check(_));
            let rest = if goes_on { VecDeque::new() } else { repair.blocks.split_off(1) };
            if !matches!(repair.requester, Requester::Scrub { .. }) || self.found.is_lost_without_repair(layer, block) {
                self.block_is_lost(cx, layer, block); // F16
            }
            if self.others_in_sync().is_empty() {
                rest.into_iter().for_each(|block| self.block_is_lost(cx, layer, block));
            } else {
                self.repair_later(layer, rest);
            }
            if goes_on {
                self.next_block(cx, id);
            } else {
                self.end_repair(cx, id, false);
            }
            return;
        };
        let may_have = |peer: &&DeviceId| !repair.refused.contains(*peer);
        let next = reachable.iter().filter(may_have).find(|peer| !repair.passed.contains(*peer));
        let Some(peer) = next.or_else(|| reachable.iter().find(may_have)).copied() else {
            return; // looked at again soon
        };
        if !repair.passed.insert(peer) {
            repair.passed = BTreeSet::from([peer]);
        }
        repair.asked = Some((peer, now));
        self.send(cx, peer, term, PeerBody::FetchBlocks { request, layer, blocks, commit });
    }

    pub(crate) fn on_fetched(&mut self, cx: &mut Cx<'_>, from: DeviceId, request: u64, content: Option<BlocksData>) {
        let repairs = self.lead().repairs.iter_mut();
        // Also one that was passed over: the block has not changed since it was asked.
        let found =
            repairs.map(|(id, repair)| (*id, repair)).find(|(_, repair)| repair.asks && repair.number == request);
        let Some((id, repair)) = found else { return self.on_spare_blocks(cx, request, content.as_ref()) };
        let good = content.filter(|content| content.verify(1)); // I21
        let (Some(content), Some(block)) = (good, repair.blocks.front().copied()) else {
            repair.refused.insert(from);
            self.fetch_next(cx, id);
            return;
        };
        repair.asks = false; // whoever else answers now comes too late
        self.write_repair(cx, id, block, &content);
    }

    pub(crate) fn write_repair(&mut self, cx: &mut Cx<'_>, id: u64, block: u16, content: &BlocksData) {
        let Some(repair) = self.lead().repairs.get_mut(&id) else { return };
        let (present, checksums, data) =
            (BlockMap::from_iter([block]), content.checksums.clone(), content.data.clone());
        repair.good = Some(LayerContent { present, checksums, data, ..LayerContent::default() });
        let layer = repair.layer;
        self.write_good_copy(cx, Purpose::Repair(id), layer, block, content);
    }

    /// Puts a block that was verified in the place of a bad one.
    pub(crate) fn write_good_copy(
        &mut self,
        cx: &mut Cx<'_>,
        purpose: Purpose,
        layer: LayerKey,
        block: u16,
        content: &BlocksData,
    ) {
        let (checksum, data) = (content.checksums[0], bytes::Bytes::from(content.data.concat()));
        self.store(cx, purpose, Request::Repair { layer, block, checksum, data });
    }

    /// The good copy is in place, or has to be written because the block is in a stripe.
    pub(crate) fn block_repaired(&mut self, cx: &mut Cx<'_>, id: u64, result: &StoreResult) {
        let good = self.lead().repairs.get_mut(&id).and_then(|repair| repair.good.take());
        if let (Err(StoreError::Coded), Some(good)) = (result, good)
            && !self.write_back(cx, id, &good)
        {
            // Whoever waits for the block finds it bad again, unless there is room by then.
            return self.next_block(cx, id);
        }
        let Some(repair) = self.lead().repairs.get_mut(&id) else { return };
        let without_copy = std::mem::take(&mut repair.refused);
        let (layer, block) = (repair.layer, repair.blocks.front().copied());
        if let Some(block) = block {
            self.block_is_repaired(cx, layer, block);
            self.announce_repair(cx, without_copy, layer, block);
        }
        self.next_block(cx, id);
    }

    /// Orders a write of one block, which the repair or its requester holds.
    fn write_back(&mut self, cx: &mut Cx<'_>, id: u64, good: &LayerContent) -> bool {
        let layer = self.lead().repairs.get(&id).map(|repair| repair.layer);
        let (Some(layer), Some(block)) = (layer, good.present.runs().pop()) else { return false };
        !self.is_being_dropped(layer) && self.order_if_room(cx, layer, Some(block), written(good, layer, block))
    }

    fn next_block(&mut self, cx: &mut Cx<'_>, id: u64) {
        let number = self.number();
        if let Some(repair) = self.lead().repairs.get_mut(&id) {
            repair.blocks.pop_front();
            repair.number = number;
            repair.refused.clear();
            repair.passed.clear();
            repair.spares.next_block();
            self.fetch_next(cx, id);
        }
    }

    /// A request is answered otherwise: a repair under its lock must not go on without the lock.
    pub(crate) fn cancel_request_repairs(&mut self, request: u64) {
        self.lead().repairs.retain(|_, repair| repair.locked || repair.requester != Requester::Request(request));
    }

    /// The same for a copy whose stream is over.
    pub(crate) fn cancel_copy_repairs(&mut self, learner: DeviceId, stream: u64) {
        self.lead().repairs.retain(|_, repair| repair.requester != Requester::Copy { learner, stream });
    }

    fn end_repair(&mut self, cx: &mut Cx<'_>, id: u64, good: bool) {
        let Some(repair) = self.lead().repairs.remove(&id) else { return };
        if repair.locked {
            let granted = self.lead().overlaps.release(repair.layer.chunk, id);
            self.entered(cx, granted);
        }
        match repair.requester {
            Requester::Request(request) => self.request_repaired(cx, request, good),
            Requester::Copy { learner, stream } => self.copy_repaired(cx, learner, stream, repair.layer, good),
            Requester::Check(number) => self.check_repaired(cx, number),
            Requester::Scrub { block } => self.scrub_repair_ended(repair.layer, block, good),
        }
    }

    /// The peer is gone: repairs that were fetching from it ask the next peer.
    pub(crate) fn fetch_lost(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        self.ask_again(cx, |asked| asked.is_some_and(|(peer, _)| peer == device));
    }

    /// A peer that does not answer is passed over; where nobody could be asked it is tried again.
    pub(crate) fn retry_fetches(&mut self, cx: &mut Cx<'_>) {
        let now = self.now;
        self.ask_again(cx, |asked| asked.is_none_or(|(_, at)| now.ms_since(at) >= FETCH_TIMEOUT_MS));
        self.pass_silent_spares(cx);
    }

    fn ask_again(&mut self, cx: &mut Cx<'_>, is_due: impl Fn(Option<(DeviceId, Nanos)>) -> bool) {
        let repairs = self.lead().repairs.iter();
        let due = repairs.filter(|(_, repair)| repair.asks && is_due(repair.asked));
        let ids: Vec<u64> = due.map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.fetch_next(cx, id));
    }
}
