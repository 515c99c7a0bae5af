//! Repairs: a bad block is fetched from another copy ([`crate::fetch`]) and rewritten in place (F15, F16). The checksum decides which
//! copy is good, never its position.
//!
//! A primary holds the blocks exclusively, after all writes to them have committed. So a member's copy as of the primary's committed
//! entry is the block's content, and nothing changes it until the good copy is in place.
//!
//! A secondary asks its primary for the block as of what it has committed itself. It needs no lock: the store takes a copy only if it is
//! exactly what its own checksum says was there, or if that checksum is lost, and then every committed content is right, since what is
//! committed later lies on top of it.

use bytes::Bytes;
use mdm_api::epoch::{Seq, Term};
use mdm_api::ids::DeviceId;
use sds_api::answer::{Answer, StoreError, StoreResult};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::peer::{BlocksData, PeerBody};
use sds_api::store::{LayerContent, Request};

use crate::bad_blocks::{Repair, RepairStage, Requester};
use crate::fetch::{Candidates, Extent, Fetch, Next, Question, Reply};
use crate::leader::Stage;
use crate::limits::SCRUB_REPAIR_TRIES_MAX;
use crate::overlap::Mode;
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;
use crate::tidy::written;

impl Replica {
    /// Starts a repair. `lock`: the blocks to hold meanwhile, unless the requester holds them already.
    pub(crate) fn start_repair(
        &mut self,
        cx: &mut Cx<'_>,
        requester: Requester,
        layer: LayerKey,
        fetch: Fetch,
        lock: Option<BlockRange>,
    ) {
        let (id, stage) = (self.number(), RepairStage::AwaitsLock);
        self.bad
            .begin_repair(id, Repair { requester, layer, is_locked: lock.is_some(), has_failed: false, stage, fetch });
        if lock.is_none_or(|range| self.lead().overlaps.claim(layer.chunk, id, range, Mode::Exclusive)) {
            self.advance_repair(cx, id);
        }
    }

    /// A block was found bad, and nobody waits for its repair.
    pub(crate) fn on_bad_block(&mut self, layer: LayerKey, block: u16) {
        if !self.is_kept() {
            self.bad.find(layer, block);
        }
    }

    /// The same for blocks that a read has found, and that may be known to be lost.
    pub(crate) fn repair_later(&mut self, layer: LayerKey, blocks: BlockMap) {
        for block in blocks.iter() {
            if !self.bad.may_be_lost(layer, block) {
                self.on_bad_block(layer, block);
            }
        }
    }

    /// The primary has a good copy now.
    pub(crate) fn repair_anew(&mut self, layer: LayerKey, block: u16) {
        self.on_bad_block(layer, block);
        self.bad.forget_refusals(layer, block);
    }

    /// Goes on with the blocks for which nobody waits, in whatever role.
    pub(crate) fn advance_bad_blocks(&mut self, cx: &mut Cx<'_>) {
        self.advance_lost_blocks(cx);
        if !self.bad.has_found() {
            return;
        }
        let leads = self.leader.is_some();
        if !leads {
            self.retry_fetches(cx);
        }
        let Some(candidates) = self.candidates(cx) else { return };
        // The only copy asks stale ones. A rebuild would find the block too, but it may wait for space for a long time.
        let is_alone = candidates.in_sync.is_empty() && !candidates.stale.is_empty();
        if candidates.reachable.is_empty() && !is_alone {
            return;
        }
        for (layer, block) in self.bad.take_found(is_alone) {
            let fetch = Fetch::new(BlockMap::from_iter([block]), Extent::Blocks);
            self.start_repair(
                cx,
                Requester::Scrub { block },
                layer,
                fetch,
                BlockRange::new(block, 1).filter(|_| leads),
            );
        }
    }

    /// Who may have a block that is bad here. `None` while this replica can ask nobody.
    fn candidates(&self, cx: &Cx<'_>) -> Option<Candidates> {
        if self.role == Role::Primary {
            let (in_sync, reachable) = (self.others_in_sync(), self.in_sync_peers());
            return Some(Candidates { in_sync, reachable, stale: self.stale_copies(cx), refusals_max: 1 });
        }
        let may_ask = self.role == Role::Secondary && self.trust.is_whole() && self.is_fed();
        let primary = self.config.as_ref()?.primary.filter(|_| may_ask && self.follower.term().is_some())?;
        Some(Candidates {
            in_sync: vec![primary],
            reachable: vec![primary],
            stale: Vec::new(),
            refusals_max: SCRUB_REPAIR_TRIES_MAX,
        })
    }

    /// The learners and former members that a primary can ask.
    pub(crate) fn stale_copies(&self, cx: &Cx<'_>) -> Vec<DeviceId> {
        let Some((leader, config)) = self.leader.as_ref().zip(self.config.as_ref()) else { return Vec::new() };
        let is_fed = |id: &DeviceId| leader.members.get(id).is_some_and(|member| member.stage == Stage::Streaming);
        let learners = config.learners.iter().copied().filter(is_fed);
        let kept = self.present_kept_copies().map(|kept| kept.device);
        learners.chain(kept).filter(|copy| self.is_reachable(cx, *copy)).collect()
    }

    /// Asks the next copy for the next block; ends when there is no block left.
    pub(crate) fn advance_repair(&mut self, cx: &mut Cx<'_>, id: u64) {
        let (now, commit, mut candidates) = (self.now, self.log.committed(), self.candidates(cx));
        let term = self.leader.as_ref().map(|leader| leader.term).or(self.follower.term()).unwrap_or_default();
        while let Some(repair) = self.bad.repair(id) {
            repair.stage = RepairStage::Fetching;
            let layer = repair.layer;
            let Some(blocks) = repair.fetch.block().and_then(|block| BlockRange::new(block, 1)) else {
                return self.end_repair(cx, id);
            };
            let Some(candidates) = &mut candidates else { return };
            // Each question makes the other copy read a bad sector, so a known loss is confirmed by one answer.
            if self.bad.may_be_lost(layer, blocks.first()) {
                candidates.refusals_max = 1;
            }
            let Some(repair) = self.bad.repair(id) else { return };
            match repair.fetch.next(now, candidates) {
                Next::Ask(copy, question) if question.is_to_stale_copy => {
                    return self.send(
                        cx,
                        copy,
                        term,
                        PeerBody::FetchStale { request: question.number(id), layer, blocks },
                    );
                }
                Next::Ask(copy, question) => {
                    return self.send(
                        cx,
                        copy,
                        term,
                        PeerBody::FetchBlocks { request: question.number(id), layer, blocks, commit },
                    );
                }
                Next::Wait => return,
                Next::ReadChecksums => {
                    repair.stage = RepairStage::ReadingChecksums;
                    self.store(cx, Purpose::Checksums(id), Request::Checksums { layer });
                    return;
                }
                Next::Lost => self.block_failed(cx, id, blocks.first()),
            }
        }
    }

    /// Nobody has a good copy of a repair's present block (F16).
    fn block_failed(&mut self, cx: &mut Cx<'_>, id: u64, block: u16) {
        let Some(repair) = self.bad.repair(id) else { return };
        let (layer, requester) = (repair.layer, repair.requester);
        // The first lost block of a stripe stands for all.
        let is_news = !std::mem::replace(&mut repair.has_failed, true) || repair.fetch.extent() == Extent::Blocks;
        repair.fetch.end_block();
        // A client's request fails with its first lost block.
        let rest = if matches!(requester, Requester::Request(_)) { repair.fetch.take_rest() } else { BlockMap::EMPTY };
        if is_news && (!matches!(requester, Requester::Scrub { .. }) || self.bad.is_lost_without_repair(layer, block)) {
            self.block_is_lost(cx, layer, block);
        }
        if self.others_in_sync().is_empty() {
            rest.iter().for_each(|block| self.block_is_lost(cx, layer, block));
        } else {
            self.repair_later(layer, rest);
        }
    }

    pub(crate) fn checksums_read(&mut self, cx: &mut Cx<'_>, id: u64, result: StoreResult) {
        let Some(repair) = self.bad.repair(id) else { return };
        repair.fetch.set_checksums(if let Ok(Answer::Checksums(known)) = result { known } else { Vec::new() });
        self.advance_repair(cx, id);
    }

    /// Takes the answer to a question. `is_in_touch`: it comes from the present process of a member, or of this replica's primary.
    pub(crate) fn on_fetched(
        &mut self,
        cx: &mut Cx<'_>,
        (from, is_in_touch): (DeviceId, bool),
        request: u64,
        content: Option<BlocksData>,
    ) {
        let (id, question) = Question::of(request);
        let repair = self.bad.repair(id).filter(|repair| repair.stage == RepairStage::Fetching);
        let Some(repair) = repair.filter(|_| is_in_touch || question.is_to_stale_copy) else { return };
        match repair.fetch.reply(from, question, content) {
            Reply::Late => {}
            Reply::Refused => self.advance_repair(cx, id),
            Reply::Good(good) => {
                let (layer, block) = (repair.layer, question.block);
                let request = Request::Repair {
                    layer,
                    block,
                    checksum: good.checksums[0],
                    data: Bytes::from(good.data.concat()),
                };
                repair.stage = RepairStage::Writing(good);
                if question.is_to_stale_copy {
                    self.check_again_later();
                }
                self.store(cx, Purpose::Repair { id, layer, block }, request);
            }
        }
    }

    /// The good copy is in place, or the bad one is gone, or the block is in a stripe.
    pub(crate) fn good_copy_written(
        &mut self,
        cx: &mut Cx<'_>,
        id: u64,
        (layer, block): (LayerKey, u16),
        result: &StoreResult,
    ) {
        let Some(repair) = self.bad.repair(id) else {
            // The repair has ended with its role or its requester.
            if result.is_ok() && self.bad.end_found(layer, block, true) {
                self.block_is_repaired(cx, layer, block);
            }
            return;
        };
        let RepairStage::Writing(good) = std::mem::replace(&mut repair.stage, RepairStage::Fetching) else { return };
        let without_copy = repair.fetch.end_block();
        let leads = self.leader.is_some();
        // If there is no room for the write, whoever waits for the block finds it bad again.
        if !leads || *result != Err(StoreError::Coded) || self.write_back(cx, layer, block, good) {
            self.block_is_repaired(cx, layer, block);
            self.announce_repair(cx, without_copy, layer, block);
        }
        self.advance_repair(cx, id);
    }

    /// Makes a block of a stripe plain by a write. The repair or its requester holds the block.
    fn write_back(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16, good: BlocksData) -> bool {
        let Some(blocks) = BlockRange::new(block, 1) else { return false };
        let good = LayerContent {
            present: blocks.into(),
            checksums: good.checksums,
            data: good.data,
            ..LayerContent::default()
        };
        !self.is_being_dropped(layer) && self.order_if_room(cx, layer, Some(blocks), written(&good, layer, blocks))
    }

    /// A primary tells the members that had no good copy of a block that it has one again.
    pub(crate) fn announce_repair(&mut self, cx: &mut Cx<'_>, members: Vec<DeviceId>, layer: LayerKey, block: u16) {
        let Some((leader, blocks)) = self.leader.as_ref().zip(BlockRange::new(block, 1)) else { return };
        for member in members {
            self.send(cx, member, leader.term, PeerBody::Repaired { layer, blocks });
        }
    }

    /// A request is answered otherwise: a repair under its lock must not go on without the lock.
    pub(crate) fn cancel_request_repairs(&mut self, request: u64) {
        self.bad.cancel_repairs(|repair| !repair.is_locked && repair.requester == Requester::Request(request));
    }

    /// The same for a copy whose stream is over.
    pub(crate) fn cancel_copy_repairs(&mut self, learner: DeviceId, stream: u64) {
        self.bad.cancel_repairs(|repair| repair.requester == Requester::Copy { learner, stream });
    }

    fn end_repair(&mut self, cx: &mut Cx<'_>, id: u64) {
        let Some(Repair { requester, layer, is_locked, has_failed, .. }) = self.bad.end_repair(id) else { return };
        if is_locked {
            let granted = self.lead().overlaps.release(layer.chunk, id);
            self.entered(cx, granted);
        }
        match requester {
            Requester::Request(request) => self.request_repaired(cx, request, !has_failed),
            Requester::Copy { learner, stream } => self.copy_repaired(cx, learner, stream, layer, !has_failed),
            Requester::Check(number) => self.check_repaired(cx, number),
            Requester::Scrub { block } => _ = self.bad.end_found(layer, block, !has_failed),
        }
    }

    /// The member is gone: repairs that were fetching from it ask the next one.
    pub(crate) fn fetch_lost(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        self.bad.fetching(|fetch| fetch.awaits(device)).into_iter().for_each(|id| self.advance_repair(cx, id));
    }

    /// A copy that does not answer is passed over; where nobody could be asked it is tried again.
    pub(crate) fn retry_fetches(&mut self, cx: &mut Cx<'_>) {
        let now = self.now;
        self.bad.fetching(|fetch| fetch.is_overdue(now)).into_iter().for_each(|id| self.advance_repair(cx, id));
    }

    /// A secondary asks this primary for a good copy.
    pub(crate) fn on_fetch_from_member(
        &mut self,
        cx: &mut Cx<'_>,
        (from, term): (DeviceId, Term),
        request: u64,
        (layer, blocks): (LayerKey, BlockRange),
        commit: Seq,
    ) {
        let leads = self.role == Role::Primary && self.leader.as_ref().is_some_and(|leader| leader.term == term);
        if !leads || commit > self.log.committed() {
            return; // it asks again, or another
        }
        self.read_blocks_for(cx, (from, term), request, (layer, blocks));
    }
}
