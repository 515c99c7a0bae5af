//! Blocks of which no in-sync copy is good (F16). Each is an error for itself alone, on every member, until it is written again or
//! a good copy turns up; the group has all its copies and does all else.
//!
//! What is kept here is for people and metrics: the store knows by the checksum that the block is bad.
//!
//! The server has its store remember the list, and hands it back after a restart (I63). Each of these blocks is then read again.
//!
//! A member that is asked for a bad block tries to repair it too, so all in-sync members learn of a loss.
//! They ask again when a member joins, restarts or leads for the first time. That finds a good copy that has returned, and tells a
//! restarted member. They do not ask more often, because a bad sector can stall a disk for seconds.

use std::collections::BTreeSet;

use mdm_api::epoch::{Seq, SnapSeq};
use mdm_api::ids::{DeviceId, ProcessIncarnation};
use sds_api::answer::{StoreError, StoreResult, blocks_of};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::entry::EntryBody;
use sds_api::peer::PeerBody;
use sds_api::store::{LayerContent, Request};

use crate::action::Action;
use crate::limits::FOUND_MAX;
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;

/// An in-sync member of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Member {
    device: DeviceId,
    process: ProcessIncarnation,
    leads: bool,
}

/// The lost blocks that are known.
#[derive(Debug, Default)]
pub(crate) struct LostBlocks {
    blocks: BTreeSet<(LayerKey, u16)>,
    /// The members with which a repair of all of them was tried.
    tried: BTreeSet<Member>,
    /// Blocks from before the restart that have not been read again.
    unchecked: BTreeSet<(LayerKey, u16)>,
    is_rechecking: bool,
    /// Blocks that another copy has restored. They wait for the repairs that are under way, which may have asked that copy too early.
    offered: BTreeSet<(LayerKey, u16)>,
    /// A block was lost or overwritten in a newer layer since a pass last looked whether volumes show them.
    pub(crate) may_be_hidden: bool,
}

impl LostBlocks {
    pub(crate) fn count(&self) -> usize {
        self.blocks.len()
    }

    /// True if the block is listed, or the list is too full to tell.
    pub(crate) fn may_contain(&self, layer: LayerKey, block: u16) -> bool {
        self.count() >= FOUND_MAX || self.blocks.contains(&(layer, block))
    }

    pub(crate) fn of_layer(&self, layer: LayerKey) -> BlockMap {
        self.blocks.range((layer, 0)..=(layer, u16::MAX)).map(|(_, block)| *block).collect()
    }

    /// True if a change of these blocks lies on top of a lost one.
    fn is_below(&self, layer: LayerKey, blocks: BlockRange) -> bool {
        let mut older = self.blocks.range((LayerKey { snap_seq: SnapSeq(0), ..layer }, 0)..(layer, 0));
        older.any(|(_, block)| (blocks.first()..blocks.end()).contains(block))
    }
}

impl Replica {
    pub(crate) fn has_bad_blocks(&self) -> bool {
        !self.lost.blocks.is_empty() || !self.found.is_empty()
    }

    /// Its blocks that are lost, or wait for their repair.
    pub(crate) fn bad_blocks_of(&self, layer: LayerKey) -> BlockMap {
        self.lost.of_layer(layer).union(self.found.of_layer(layer).collect())
    }

    /// True if a pass of tidying may find lost blocks that no volume shows.
    pub fn may_hide_lost_blocks(&self) -> bool {
        self.lost.may_be_hidden && !self.lost.blocks.is_empty()
    }

    /// The layer of each block that [`Replica::lost_blocks`] counts.
    pub fn layers_of_lost_blocks(&self) -> impl Iterator<Item = LayerKey> {
        self.lost.blocks.iter().map(|(layer, _)| *layer)
    }

    /// The blocks that [`Replica::lost_blocks`] counts, by layer.
    pub fn lost_layers(&self) -> impl Iterator<Item = (LayerKey, BlockMap)> {
        let next = |layer: &LayerKey| self.lost.blocks.range((*layer, u16::MAX)..).next().map(|(next, _)| *next);
        let layers = std::iter::successors(self.layers_of_lost_blocks().next(), next);
        layers.map(|layer| (layer, self.lost.of_layer(layer)))
    }

    /// These blocks were lost before the restart. To be called before the first step.
    pub fn recall_lost_blocks(&mut self, layer: LayerKey, blocks: BlockMap) {
        for block in blocks.iter().take(FOUND_MAX.saturating_sub(self.lost.count())) {
            self.lost.blocks.insert((layer, block));
            self.lost.unchecked.insert((layer, block));
            self.lost.may_be_hidden = true;
        }
    }

    /// Reads the next block that was lost before the restart. It may have been overwritten since it was saved, or be readable again.
    pub(crate) fn recheck_lost_blocks(&mut self, cx: &mut Cx<'_>) {
        while !self.lost.is_rechecking
            && matches!(self.role, Role::Primary | Role::Secondary)
            && let Some((layer, block)) = self.lost.unchecked.pop_first()
        {
            if let Some(blocks) = BlockRange::new(block, 1).filter(|_| self.lost.blocks.contains(&(layer, block))) {
                self.lost.is_rechecking = true;
                self.store(cx, Purpose::Recheck { layer, block }, Request::Read { layer, blocks });
            }
        }
    }

    pub(crate) fn block_rechecked(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16, result: StoreResult) {
        self.lost.is_rechecking = false;
        match blocks_of(result) {
            Ok(_) => _ = self.lost.blocks.remove(&(layer, block)),
            // A merge has moved it, or an older layer shows through.
            Err(StoreError::BadBlocks { layer: other, .. }) if other != layer => {
                if self.lost.blocks.remove(&(layer, block)) {
                    self.on_bad_block(other, block);
                }
            }
            _ => cx.out.push(Action::SearchJournal { layer, block }),
        }
    }

    /// The store has found the data of a bad block by itself. The copies that may lack it are told.
    pub(crate) fn on_restored(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16) {
        self.block_is_repaired(cx, layer, block);
        let (Some(config), Some(blocks)) = (&self.config, BlockRange::new(block, 1)) else { return };
        if self.leader.is_some() {
            self.announce_repair(cx, self.others_in_sync().into_iter().collect(), layer, block);
        } else if let Some(primary) = config.primary {
            self.send(cx, primary, config.term, PeerBody::Repaired { layer, blocks });
        }
    }

    /// Another copy tells this primary that it has these blocks again.
    pub(crate) fn on_restored_elsewhere(&mut self, layer: LayerKey, blocks: BlockRange) {
        let room = FOUND_MAX.saturating_sub(self.lost.offered.len());
        self.lost.offered.extend(blocks.iter().map(|block| (layer, block)).take(room));
    }

    fn in_sync_members(&self) -> BTreeSet<Member> {
        let Some(config) = &self.config else { return BTreeSet::new() };
        let located = config.isr.iter().filter_map(|device| self.locations.get(device));
        located
            .map(|at| Member { device: at.device, process: at.incarnation, leads: config.primary == Some(at.device) })
            .collect()
    }

    /// No member has a good copy of the block. Reports that once.
    pub(crate) fn block_is_lost(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16) {
        if self.lost.count() < FOUND_MAX && self.lost.blocks.insert((layer, block)) {
            self.lost.may_be_hidden = true;
            let members = self.in_sync_members();
            self.lost.tried = if self.lost.count() == 1 { members } else { &self.lost.tried & &members };
            cx.out.push(Action::BadBlock { layer, block, repaired: false });
            cx.out.push(Action::SearchJournal { layer, block });
        }
    }

    /// A good copy is in place.
    pub(crate) fn block_is_repaired(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16) {
        self.lost.blocks.remove(&(layer, block));
        cx.out.push(Action::BadBlock { layer, block, repaired: true });
    }

    /// A read found these blocks bad, and nobody waits for their repair.
    pub(crate) fn repair_later(&mut self, layer: LayerKey, blocks: impl IntoIterator<Item = u16>) {
        for block in blocks {
            if !self.lost.may_contain(layer, block) {
                self.on_bad_block(layer, block);
            }
        }
    }

    /// Tries the repairs again if another copy has restored a block, or the group has a member with which they were not tried.
    pub(crate) fn retry_lost_blocks(&mut self) {
        if !self.lost.offered.is_empty() && self.leader.as_ref().is_none_or(|leader| leader.repairs.is_empty()) {
            for (layer, block) in &std::mem::take(&mut self.lost.offered) & &self.lost.blocks {
                self.on_bad_block(layer, block);
            }
        }
        if self.lost.blocks.is_empty() || self.lost.is_rechecking || !self.lost.unchecked.is_empty() {
            return;
        }
        let members = self.in_sync_members();
        if members.is_subset(&self.lost.tried) {
            return;
        }
        self.lost.tried.retain(|old| self.locations.get(&old.device).is_some_and(|at| at.incarnation == old.process));
        self.lost.tried.extend(members);
        for (layer, block) in self.lost.blocks.clone() {
            self.on_bad_block(layer, block);
        }
    }

    /// These blocks were read without an error: an earlier one has passed.
    pub(crate) fn blocks_are_good(&mut self, layer: LayerKey, blocks: BlockRange) {
        if !self.lost.blocks.is_empty() {
            self.lost.blocks.retain(|(of, block)| *of != layer || !(blocks.first()..blocks.end()).contains(block));
        }
    }

    /// A layer was replaced by a copy, or is gone.
    pub(crate) fn layer_replaced(&mut self, layer: LayerKey, copy: Option<&LayerContent>) {
        self.found.retain(|(of, _)| *of != layer);
        self.lost.blocks.retain(|(of, _)| *of != layer);
        let room = FOUND_MAX.saturating_sub(self.lost.count());
        for block in copy.into_iter().flat_map(LayerContent::lost).take(room) {
            self.lost.blocks.insert((layer, block));
            self.lost.tried.clear();
        }
    }

    /// Entries beyond `after` were committed: what they write is good again.
    pub(crate) fn forget_overwritten(&mut self, after: Seq, through: Seq) {
        if !self.has_bad_blocks() {
            return;
        }
        for entry in self.log.range(after, through) {
            let stays = |(of, block): &(LayerKey, u16)| match &entry.body {
                EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } => {
                    of != layer || !(blocks.first()..blocks.end()).contains(block)
                }
                EntryBody::Drop { layers } => !layers.contains(*of),
                EntryBody::EpochStart { .. } | EntryBody::Elsewhere { .. } => true,
                EntryBody::Encode { layer, .. } => of != layer,
                // The store finds them again in the target.
                EntryBody::Merge { source, target, .. } => of != source && of != target,
            };
            if let EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } = entry.body {
                self.lost.may_be_hidden |= self.lost.is_below(layer, blocks);
            }
            self.lost.blocks.retain(stays);
            self.found.retain(stays);
        }
    }
}
