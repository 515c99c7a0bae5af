//! The bad blocks of one copy: those that were found, those that are being repaired, and those that are lost (F15, F16).
//!
//! What was found is kept until it is repaired, over changes of role, up to [`FOUND_MAX`] blocks; what is beyond is found by the
//! next pass of the scrub.
//!
//! A block is *lost* if no in-sync copy of it is good. It is an error for itself alone, on every member, until it is written again or
//! a good copy turns up; the group has all its copies and does all else. That list is for people and metrics: the store knows by the
//! checksum that the block is bad. The server has its store remember the list, and hands it back after a restart (I63).

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{DeviceId, ProcessIncarnation};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::entry::EntryBody;
use sds_api::peer::BlocksData;
use sds_api::store::LayerContent;

use crate::fetch::Fetch;
use crate::limits::{FOUND_MAX, SCRUB_REPAIRS_AT_ONCE};

type Block = (LayerKey, u16);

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

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RepairStage {
    AwaitsLock,
    Fetching,
    ReadingChecksums,
    /// This good copy of the present block is being written.
    Writing(BlocksData),
}

/// The repair of some blocks of one layer, one after the other.
#[derive(Debug)]
pub(crate) struct Repair {
    pub(crate) requester: Requester,
    pub(crate) layer: LayerKey,
    /// True if the repair holds the lock on the blocks. Otherwise its requester does, or this is a secondary.
    pub(crate) is_locked: bool,
    /// One of the blocks is lost.
    pub(crate) has_failed: bool,
    pub(crate) stage: RepairStage,
    pub(crate) fetch: Fetch,
}

/// How far the repair of a found block is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Waiting,
    Repairing,
    /// The same as the only in-sync copy, which has only stale copies to ask.
    RepairingAlone,
    /// No stale copy had the block. It is tried again when it is found again, or when another copy is in sync.
    Postponed,
}

/// An in-sync member of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InSyncMember {
    pub(crate) device: DeviceId,
    pub(crate) process: ProcessIncarnation,
    pub(crate) leads: bool,
}

#[derive(Debug, Default)]
pub(crate) struct BadBlocks {
    /// Those for whose repair nobody waits.
    found: BTreeMap<Block, Found>,
    /// By the numbers of their locks.
    repairs: BTreeMap<u64, Repair>,
    lost: BTreeSet<Block>,
    /// The members with which a repair of all lost blocks was tried.
    tried: BTreeSet<InSyncMember>,
    /// Lost blocks from before the restart that have not been read again.
    unchecked: BTreeSet<Block>,
    is_rechecking: bool,
    /// Blocks that another copy has restored. They wait for the repairs that are under way, which may have asked that copy too early.
    offered: BTreeSet<Block>,
    /// A block was lost or overwritten in a newer layer since a pass last looked whether volumes show them.
    may_be_hidden: bool,
}

impl BadBlocks {
    /// True if no block is known to be bad.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.lost.is_empty() && !self.has_work()
    }

    /// True if a block is being repaired, or waits for that.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.has_found() || !self.repairs.is_empty()
    }

    pub(crate) fn has_found(&self) -> bool {
        !self.found.is_empty()
    }

    /// The blocks of a layer that are lost, or wait for their repair.
    pub(crate) fn of_layer(&self, layer: LayerKey) -> BlockMap {
        let found = self.found.range((layer, 0)..=(layer, u16::MAX)).map(|((_, block), _)| *block);
        self.lost_of(layer).union(found.collect())
    }

    /// A block was found bad, and nobody waits for its repair.
    pub(crate) fn find(&mut self, layer: LayerKey, block: u16) {
        let has_room = self.found.len() < FOUND_MAX;
        match self.found.get_mut(&(layer, block)) {
            Some(found @ Found::Postponed) => *found = Found::Waiting,
            None if has_room => _ = self.found.insert((layer, block), Found::Waiting),
            _ => {}
        }
    }

    /// The found blocks whose repairs begin now, as many as may be under way beside those that are. `is_alone`: no other copy is in sync.
    pub(crate) fn take_found(&mut self, is_alone: bool) -> Vec<Block> {
        let is_open = |found: &&Found| matches!(found, Found::Repairing | Found::RepairingAlone);
        let room = SCRUB_REPAIRS_AT_ONCE.saturating_sub(self.found.values().filter(is_open).count());
        let is_due = |found: Found| found == Found::Waiting || found == Found::Postponed && !is_alone;
        let begin = |(block, found): (&Block, &mut Found)| {
            *found = if is_alone { Found::RepairingAlone } else { Found::Repairing };
            *block
        };
        self.found.iter_mut().filter(|(_, found)| is_due(**found)).take(room).map(begin).collect()
    }

    /// True if a found block counts as lost when its repair fails.
    ///
    /// It may have been overwritten while the repair waited for its lock. And the only copy calls a block lost when a
    /// client's read fails, because a scrub also finds blocks on a disk that is just being unplugged.
    pub(crate) fn is_lost_without_repair(&self, layer: LayerKey, block: u16) -> bool {
        self.found.get(&(layer, block)).is_some_and(|found| *found != Found::RepairingAlone)
    }

    /// The repair of a found block has ended. False if the block was not listed any more.
    pub(crate) fn end_found(&mut self, layer: LayerKey, block: u16, is_repaired: bool) -> bool {
        match self.found.get_mut(&(layer, block)) {
            Some(found @ Found::RepairingAlone) if !is_repaired => {
                *found = Found::Postponed;
                true
            }
            _ => self.found.remove(&(layer, block)).is_some(),
        }
    }

    /// Forgets found blocks. A secondary's repairs of them end too; those of a primary must release their locks.
    pub(crate) fn retain_found(&mut self, stays: impl Fn(&Block) -> bool) {
        self.found.retain(|block, _| stays(block));
        self.cancel_repairs(|repair| {
            matches!(repair.requester, Requester::Scrub { block } if !repair.is_locked && !stays(&(repair.layer, block)))
        });
    }

    /// The replica has become the primary, or is that no longer: its repairs start over.
    pub(crate) fn start_over(&mut self) {
        self.repairs.clear();
        self.found.values_mut().for_each(|found| *found = Found::Waiting);
    }

    pub(crate) fn begin_repair(&mut self, id: u64, repair: Repair) {
        self.repairs.insert(id, repair);
    }

    pub(crate) fn repair(&mut self, id: u64) -> Option<&mut Repair> {
        self.repairs.get_mut(&id)
    }

    pub(crate) fn end_repair(&mut self, id: u64) -> Option<Repair> {
        self.repairs.remove(&id)
    }

    pub(crate) fn cancel_repairs(&mut self, is_cancelled: impl Fn(&Repair) -> bool) {
        self.repairs.retain(|_, repair| !is_cancelled(repair));
    }

    /// The repairs that ask for a block, and of which this holds.
    pub(crate) fn fetching(&self, holds: impl Fn(&Fetch) -> bool) -> Vec<u64> {
        let fetching = self.repairs.iter().filter(|(_, repair)| repair.stage == RepairStage::Fetching);
        fetching.filter(|(_, repair)| holds(&repair.fetch)).map(|(id, _)| *id).collect()
    }

    /// The primary has a good copy of this block now, so its earlier refusals do not count.
    pub(crate) fn forget_refusals(&mut self, layer: LayerKey, block: u16) {
        let of_block =
            self.repairs.values_mut().filter(|repair| (repair.layer, repair.fetch.block()) == (layer, Some(block)));
        of_block.for_each(|repair| repair.fetch.forget_refusals());
    }

    pub(crate) fn lost_count(&self) -> usize {
        self.lost.len()
    }

    /// True if the block is listed as lost, or the list is too full to tell.
    pub(crate) fn may_be_lost(&self, layer: LayerKey, block: u16) -> bool {
        self.lost.len() >= FOUND_MAX || self.lost.contains(&(layer, block))
    }

    pub(crate) fn lost_of(&self, layer: LayerKey) -> BlockMap {
        self.lost.range((layer, 0)..=(layer, u16::MAX)).map(|(_, block)| *block).collect()
    }

    /// The layers that have lost blocks, each once.
    pub(crate) fn lost_layers(&self) -> impl Iterator<Item = LayerKey> {
        let next = |layer: &LayerKey| self.lost.range((*layer, u16::MAX)..).next().map(|(next, _)| *next);
        std::iter::successors(self.lost.first().map(|(layer, _)| *layer), next)
    }

    /// None of these members has a good copy of the block. True if that is news.
    pub(crate) fn lose(&mut self, layer: LayerKey, block: u16, members: BTreeSet<InSyncMember>) -> bool {
        let is_news = self.lost.len() < FOUND_MAX && self.lost.insert((layer, block));
        if is_news {
            self.may_be_hidden = true;
            self.tried = if self.lost.len() == 1 { members } else { &self.tried & &members };
        }
        is_news
    }

    /// These blocks were read without an error, or repaired. True if one of them was lost.
    #[inline]
    pub(crate) fn are_good(&mut self, layer: LayerKey, blocks: BlockMap) -> bool {
        let of_layer = (layer, 0)..=(layer, u16::MAX);
        !self.lost.is_empty() && self.lost.extract_if(of_layer, |(_, block)| blocks.contains(*block)).count() > 0
    }

    /// True if a pass of tidying may find lost blocks that no volume shows.
    pub(crate) fn may_be_hidden(&self) -> bool {
        self.may_be_hidden && !self.lost.is_empty()
    }

    pub(crate) fn set_may_be_hidden(&mut self, may_be_hidden: bool) {
        self.may_be_hidden = may_be_hidden;
    }

    /// These blocks were lost before the restart.
    pub(crate) fn recall(&mut self, layer: LayerKey, blocks: BlockMap) {
        for block in blocks.iter().take(FOUND_MAX.saturating_sub(self.lost.len())) {
            self.lost.insert((layer, block));
            self.unchecked.insert((layer, block));
            self.may_be_hidden = true;
        }
    }

    /// The next of those to read again, unless one is being read. [`Self::end_recheck`] must follow.
    pub(crate) fn begin_recheck(&mut self) -> Option<Block> {
        if self.is_rechecking {
            return None;
        }
        let next = std::iter::from_fn(|| self.unchecked.pop_first()).find(|block| self.lost.contains(block));
        self.is_rechecking = next.is_some();
        next
    }

    pub(crate) fn end_recheck(&mut self) {
        self.is_rechecking = false;
    }

    /// Another copy says that it has these blocks again.
    pub(crate) fn offer(&mut self, layer: LayerKey, blocks: BlockRange) {
        let room = FOUND_MAX.saturating_sub(self.offered.len());
        self.offered.extend(blocks.iter().map(|block| (layer, block)).take(room));
    }

    /// The lost blocks that are worth another repair, because another copy has restored them.
    pub(crate) fn take_offered(&mut self) -> BTreeSet<Block> {
        if self.offered.is_empty() || !self.repairs.is_empty() {
            return BTreeSet::new();
        }
        &std::mem::take(&mut self.offered) & &self.lost
    }

    /// All lost blocks, if the group has a member with which their repair was not tried. `runs`: that process still has that device.
    pub(crate) fn take_untried(
        &mut self,
        members: impl FnOnce() -> BTreeSet<InSyncMember>,
        runs: impl Fn(&InSyncMember) -> bool,
    ) -> BTreeSet<Block> {
        let is_settled = !self.lost.is_empty() && !self.is_rechecking && self.unchecked.is_empty();
        let Some(members) = is_settled.then(members).filter(|members| !members.is_subset(&self.tried)) else {
            return BTreeSet::new();
        };
        self.tried.retain(runs);
        self.tried.extend(members);
        self.lost.clone()
    }

    /// A layer was replaced by a copy, or is gone.
    pub(crate) fn layer_replaced(&mut self, layer: LayerKey, copy: Option<&LayerContent>) {
        self.retain_found(|(of, _)| *of != layer);
        self.are_good(layer, BlockMap::ALL);
        let room = FOUND_MAX.saturating_sub(self.lost.len());
        for block in copy.into_iter().flat_map(LayerContent::lost).take(room) {
            self.lost.insert((layer, block));
            self.tried.clear();
        }
    }

    /// An entry was committed: what it writes is good again.
    pub(crate) fn forget_overwritten(&mut self, entry: &EntryBody) {
        let stays = |(of, block): &Block| match entry {
            EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } => {
                of != layer || !(blocks.first()..blocks.end()).contains(block)
            }
            EntryBody::Drop { layers } => !layers.contains(*of),
            EntryBody::EpochStart { .. } | EntryBody::Elsewhere { .. } => true,
            EntryBody::Encode { layer, .. } => of != layer,
            // The store finds them again in the target.
            EntryBody::Merge { source, target, .. } => of != source && of != target,
        };
        if let EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } = *entry {
            // The change may lie on top of a lost block.
            let mut older = self.lost.range((LayerKey { snap_seq: SnapSeq(0), ..layer }, 0)..(layer, 0));
            self.may_be_hidden |= older.any(|(_, block)| (blocks.first()..blocks.end()).contains(block));
        }
        self.lost.retain(stays);
        self.retain_found(stays);
    }
}
