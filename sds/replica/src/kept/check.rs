//! Reads all layers of a group at its primary and repairs them, within the budget of resync.
//!
//! Layers with lost blocks come first. While some blocks stay lost, only their layers are tried again, less and less
//! often: a bad sector can stall a disk for seconds.

use std::collections::{BTreeMap, VecDeque};

use mdm_api::epoch::Nanos;
use sds_api::answer::{Answer, StoreError, StoreResult};
use sds_api::block::{BLOCK_BYTES, BlockRange, CHUNK_BLOCKS, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::listing::{LAST_LAYER, Page, Query};
use sds_api::store::Request;

use crate::bad_blocks::Requester;
use crate::budget::{Slot, charge};
use crate::fetch::{Extent, Fetch};
use crate::limits::{CHECK_AGAIN_DOUBLINGS_MAX, CHECK_AGAIN_MS, COPY_BATCH_LAYERS};
use crate::replica::{Cx, Purpose, Replica};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Due,
    /// `next`: where the list goes on behind the waiting layers.
    Reading {
        next: Option<LayerKey>,
    },
    Listing {
        number: u64,
    },
    /// So many blocks were lost when it ended.
    Resting {
        until: Nanos,
        lost: usize,
    },
    Passed,
}

#[derive(Debug, Default)]
pub(super) struct Check {
    stage: Stage,
    /// Layers to read, with their sizes in blocks.
    waiting: VecDeque<(LayerKey, u16)>,
    /// The batch in progress, by the numbers of its reads, and the slot that it holds.
    batch: BTreeMap<u64, LayerRead>,
    slot: Option<Slot>,
    /// This round reads every layer, and has found all of them good so far.
    is_proof: bool,
    /// Rounds without success since the last copy appeared.
    failures: u32,
}

#[derive(Clone, Copy, Debug)]
struct LayerRead {
    layer: LayerKey,
    is_repaired: bool,
}

impl Check {
    pub(super) fn is_resting(&self) -> bool {
        matches!(self.stage, Stage::Resting { .. })
    }

    pub(super) fn has_slot(&self) -> bool {
        self.slot.is_some()
    }

    pub(super) fn into_slot(self) -> Option<Slot> {
        self.slot
    }

    /// Another copy has appeared. It may have lost blocks, and an earlier result is too old for it.
    pub(super) fn try_again(&mut self) {
        self.failures = 0;
        if self.is_resting() || self.stage == Stage::Passed {
            self.stage = Stage::Due;
        }
    }

    fn end_round(&mut self, now: Nanos, lost: usize) {
        self.stage = if self.is_proof && lost == 0 {
            Stage::Passed
        } else {
            let doublings = if lost == 0 { 0 } else { self.failures.min(CHECK_AGAIN_DOUBLINGS_MAX) };
            self.failures += 1;
            Stage::Resting { until: now.plus_ms(CHECK_AGAIN_MS << doublings), lost }
        };
    }
}

impl Replica {
    fn check(&mut self) -> Option<&mut Check> {
        Some(&mut self.leader.as_mut()?.release.as_mut()?.check)
    }

    /// A stale copy has supplied a block. At first the store serves it from memory, which proves nothing about its disk. So
    /// the stale copy is released only after a later round.
    pub(crate) fn check_again_later(&mut self) {
        let now = self.now;
        let Some(check) = self.check() else { return };
        check.is_proof = false;
        if matches!(check.stage, Stage::Due | Stage::Passed) {
            check.end_round(now, 0);
        }
    }

    /// True if the check has passed.
    pub(super) fn advance_check(&mut self, cx: &mut Cx<'_>) -> bool {
        let now = self.now;
        let lost = self.lost_blocks();
        let Some(check) = self.check().filter(|check| check.batch.is_empty()) else { return false };
        match check.stage {
            Stage::Passed if lost == 0 => return !self.bad.has_found(),
            Stage::Listing { .. } => {}
            Stage::Resting { until, lost: before } if now < until && lost >= before => {}
            Stage::Due | Stage::Resting { .. } | Stage::Passed => self.begin_round(),
            Stage::Reading { .. } if !check.waiting.is_empty() => self.read_batch(cx),
            Stage::Reading { next: Some(from) } => self.list_for_check(cx, from),
            Stage::Reading { next: None } => check.end_round(now, lost),
        }
        false
    }

    fn begin_round(&mut self) {
        let lost = Vec::from_iter(self.layers_of_lost_blocks().map(|layer| (layer, CHUNK_BLOCKS)));
        let Some(check) = self.check() else { return };
        check.is_proof = lost.is_empty() || check.failures == 0;
        check.stage = Stage::Reading { next: check.is_proof.then(LayerKey::default) };
        check.waiting = lost.into();
    }

    fn list_for_check(&mut self, cx: &mut Cx<'_>, from: LayerKey) {
        let number = self.number();
        let Some(check) = self.check() else { return };
        check.stage = Stage::Listing { number };
        let query = Query::Layers { from, through: LAST_LAYER, most: cx.context.background.page_layers };
        self.store(cx, Purpose::Check(number), Request::List { pg: self.me.pg, query });
    }

    fn read_batch(&mut self, cx: &mut Cx<'_>) {
        let (pool, urgency, now) = (self.me.pg.pool, self.urgency, self.now);
        let Some(check) = self.check() else { return };
        check.slot = cx.budget(pool).take(urgency, now);
        if check.slot.is_none() {
            return;
        }
        let mut total = 0;
        for _ in 0..COPY_BATCH_LAYERS {
            let number = self.number();
            let Some(check) = self.check().filter(|_| total < CHUNK_BLOCKS) else { return };
            let Some((layer, blocks)) = check.waiting.pop_front() else { return };
            check.batch.insert(number, LayerRead { layer, is_repaired: false });
            total += blocks;
            cx.budget(pool).charged += charge(usize::from(blocks) * BLOCK_BYTES);
            self.store(cx, Purpose::Check(number), Request::Capture { layer });
        }
    }

    /// The store has listed a page, or read a layer.
    pub(crate) fn check_read(&mut self, cx: &mut Cx<'_>, number: u64, result: StoreResult) {
        let Some(check) = self.check() else { return };
        match (result, check.batch.get(&number).copied()) {
            (Ok(Answer::Page(Page::Layers { layers, next })), _) if check.stage == (Stage::Listing { number }) => {
                let with_data = layers.iter().filter(|layer| layer.blocks > 0);
                check.waiting = with_data.map(|layer| (layer.key, layer.blocks)).collect();
                check.stage = Stage::Reading { next };
            }
            // The kept copy may have the last plain blocks of this stripe.
            (Ok(Answer::Coded(content)), Some(read)) => self.decode(cx, Purpose::Check(number), read.layer, content),
            (Ok(Answer::Captured(_)), Some(read)) => {
                self.bad.are_good(read.layer, BlockMap::ALL);
                self.end_check_read(cx, number, true);
            }
            (Err(StoreError::BadBlocks { layer, blocks }), Some(read)) if !read.is_repaired => {
                self.start_repair(
                    cx,
                    Requester::Check(number),
                    layer,
                    Fetch::new(blocks, Extent::Blocks),
                    Some(BlockRange::WHOLE),
                );
            }
            (Err(StoreError::LostStripe { layer, blocks }), Some(read)) if !read.is_repaired => {
                self.start_repair(
                    cx,
                    Requester::Check(number),
                    layer,
                    Fetch::new(blocks, Extent::Stripe),
                    Some(BlockRange::WHOLE),
                );
            }
            _ => self.end_check_read(cx, number, false),
        }
    }

    /// Reads the layer again, also after a failed repair: a client may have overwritten the bad blocks before it.
    pub(crate) fn check_repaired(&mut self, cx: &mut Cx<'_>, number: u64) {
        let Some(read) = self.check().and_then(|check| check.batch.get_mut(&number)) else { return };
        read.is_repaired = true;
        let layer = read.layer;
        self.store(cx, Purpose::Check(number), Request::Capture { layer });
    }

    fn end_check_read(&mut self, cx: &mut Cx<'_>, number: u64, is_good: bool) {
        let pool = self.me.pg.pool;
        let Some(check) = self.check() else { return };
        if check.batch.remove(&number).is_some() {
            check.is_proof &= is_good;
            check.slot.take_if(|_| check.batch.is_empty()).into_iter().for_each(|slot| cx.budget(pool).give_back(slot));
        }
    }
}
