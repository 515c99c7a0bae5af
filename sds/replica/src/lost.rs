//! What a replica does about its lost blocks (F16): it reports them, reads them again after a restart, and retries their repair.
//!
//! A member that is asked for a bad block tries to repair it too, so all in-sync members learn of a loss.
//! They ask again when a member joins, restarts or leads for the first time. That finds a good copy that has returned, and tells a
//! restarted member. They do not ask more often, because a bad sector can stall a disk for seconds.

use std::collections::BTreeSet;

use mdm_api::config::PgConfig;
use mdm_api::epoch::Seq;
use mdm_api::ids::DeviceId;
use sds_api::answer::{StoreError, StoreResult, blocks_of};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::peer::PeerBody;
use sds_api::store::Request;

use crate::action::Action;
use crate::bad_blocks::InSyncMember;
use crate::event::MemberLocation;
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;
use crate::small_map::SmallMap;

impl Replica {
    /// True if a pass of tidying may find lost blocks that no volume shows.
    pub fn may_hide_lost_blocks(&self) -> bool {
        self.bad.may_be_hidden()
    }

    /// The layers of the blocks that [`Replica::lost_blocks`] counts, each once.
    pub fn layers_of_lost_blocks(&self) -> impl Iterator<Item = LayerKey> {
        self.bad.lost_layers()
    }

    /// The blocks that [`Replica::lost_blocks`] counts, by layer.
    pub fn lost_layers(&self) -> impl Iterator<Item = (LayerKey, BlockMap)> {
        self.bad.lost_layers().map(|layer| (layer, self.bad.lost_of(layer)))
    }

    /// These blocks were lost before the restart. To be called before the first step.
    pub fn recall_lost_blocks(&mut self, layer: LayerKey, blocks: BlockMap) {
        self.bad.recall(layer, blocks);
    }

    pub(crate) fn advance_lost_blocks(&mut self, cx: &mut Cx<'_>) {
        // It may have been overwritten since it was saved, or be readable again.
        if matches!(self.role, Role::Primary | Role::Secondary)
            && let Some((layer, block)) = self.bad.begin_recheck()
            && let Some(blocks) = BlockRange::new(block, 1)
        {
            self.store(cx, Purpose::Recheck { layer, block }, Request::Read { layer, blocks });
        }
        let runs = |old: &InSyncMember| self.locations.get(&old.device).is_some_and(|at| at.incarnation == old.process);
        let untried = self.bad.take_untried(|| in_sync_members(self.config.as_ref(), &self.locations), runs);
        for (layer, block) in self.bad.take_offered().into_iter().chain(untried) {
            self.on_bad_block(layer, block);
        }
    }

    pub(crate) fn block_rechecked(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16, result: StoreResult) {
        self.bad.end_recheck();
        match blocks_of(result) {
            Ok(_) => _ = self.bad.are_good(layer, BlockMap::from_iter([block])),
            // A merge has moved it, or an older layer shows through.
            Err(StoreError::BadBlocks { layer: other, .. }) if other != layer => {
                if self.bad.are_good(layer, BlockMap::from_iter([block])) {
                    self.on_bad_block(other, block);
                }
            }
            Err(_) => cx.out.push(Action::SearchJournal { layer, block }),
        }
    }

    /// The store has found the data of a bad block by itself. The copies that may lack it are told.
    pub(crate) fn on_restored(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16) {
        self.block_is_repaired(cx, layer, block);
        let (Some(config), Some(blocks)) = (&self.config, BlockRange::new(block, 1)) else { return };
        if self.leader.is_some() {
            self.announce_repair(cx, self.others_in_sync(), layer, block);
        } else if let Some(primary) = config.primary {
            self.send(cx, primary, config.term, PeerBody::Repaired { layer, blocks });
        }
    }

    /// No member has a good copy of the block. Reports that once.
    pub(crate) fn block_is_lost(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16) {
        if self.bad.lose(layer, block, in_sync_members(self.config.as_ref(), &self.locations)) {
            cx.out.push(Action::BadBlock { layer, block, repaired: false });
            cx.out.push(Action::SearchJournal { layer, block });
        }
    }

    /// A good copy is in place.
    pub(crate) fn block_is_repaired(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16) {
        self.bad.are_good(layer, BlockMap::from_iter([block]));
        cx.out.push(Action::BadBlock { layer, block, repaired: true });
    }

    /// Entries beyond `after` were committed: what they write is good again.
    #[inline]
    pub(crate) fn forget_overwritten(&mut self, after: Seq, through: Seq) {
        if !self.bad.is_empty() {
            self.log.range(after, through).for_each(|entry| self.bad.forget_overwritten(&entry.body));
        }
    }
}

fn in_sync_members(
    config: Option<&PgConfig>,
    locations: &SmallMap<(DeviceId, MemberLocation), 3>,
) -> BTreeSet<InSyncMember> {
    let Some(config) = config else { return BTreeSet::new() };
    let member = |at: &MemberLocation| InSyncMember {
        device: at.device,
        process: at.incarnation,
        leads: config.primary == Some(at.device),
    };
    config.isr.iter().filter_map(|device| locations.get(device)).map(member).collect()
}
