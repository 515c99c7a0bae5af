//! Repair of the bad blocks that a scrub of the store found, from a good copy on another member (F15, F16).
//!
//! A primary repairs them as it repairs what a read finds, under the lock of the block. A secondary asks its primary for the
//! block as of what it has committed itself. It needs no lock: the store takes a copy only if it is exactly what its own
//! checksum says was there, or if that checksum is lost, and then every committed content is right, since what is committed
//! later lies on top of it.
//!
//! What was found is kept until it is repaired, over changes of role, up to [`FOUND_MAX`] blocks; what is beyond is found by the
//! next pass.

use std::collections::BTreeMap;

use mdm_api::epoch::{Nanos, Seq, Term};
use mdm_api::ids::DeviceId;
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::peer::{BlocksData, PeerBody};

use crate::limits::{FETCH_TIMEOUT_MS, FOUND_MAX, SCRUB_REPAIR_TRIES_MAX, SCRUB_REPAIRS_AT_ONCE};
use crate::repair::Requester;
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;

/// How far the repair of a found block is. A primary does it by a [`crate::repair::Repair`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScrubRepair {
    /// Nobody was asked.
    Waiting,
    /// The primary that this replica is repairs it.
    Leading,
    /// The same as the only in-sync copy, which has only spares to ask.
    LeadingAlone,
    /// No spare had the block. It is tried again when it is found again, or when another copy is in sync.
    Postponed,
    /// The primary was asked, under this number.
    Asked { number: u64, at: Nanos },
    /// The good copy is being written.
    Writing,
}

#[derive(Clone, Copy, Debug)]
struct Found {
    repair: ScrubRepair,
    /// Answers without a good copy.
    refused: u8,
    /// The number of a question that the primary has not answered in time. It is repeated, so that a slow answer counts.
    unanswered: Option<u64>,
}

/// The bad blocks that a scrub found.
#[derive(Debug, Default)]
pub(crate) struct FoundBlocks(BTreeMap<(LayerKey, u16), Found>);

impl FoundBlocks {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if the block counts as lost when its repair fails.
    ///
    /// It may have been overwritten while the repair waited for its lock. And the only copy calls a block lost when a
    /// client's read fails, because a scrub also finds blocks on a disk that is just being unplugged.
    pub(crate) fn is_lost_without_repair(&self, layer: LayerKey, block: u16) -> bool {
        self.0.get(&(layer, block)).is_some_and(|found| found.repair != ScrubRepair::LeadingAlone)
    }

    pub(crate) fn of_layer(&self, layer: LayerKey) -> impl Iterator<Item = u16> {
        self.0.range((layer, 0)..=(layer, u16::MAX)).map(|((_, block), _)| *block)
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(&(LayerKey, u16)) -> bool) {
        self.0.retain(|block, _| stays(block));
    }

    /// This replica is no longer the primary: the repairs that it began as primary start over.
    pub(crate) fn leads_no_more(&mut self) {
        self.start_over(&[ScrubRepair::Leading, ScrubRepair::LeadingAlone, ScrubRepair::Postponed]);
    }

    fn start_over(&mut self, stages: &[ScrubRepair]) {
        let affected = self.0.values_mut().filter(|found| stages.contains(&found.repair));
        affected.for_each(|found| found.repair = ScrubRepair::Waiting);
    }

    /// The next blocks to begin with, as many as may be under way beside those that are.
    fn next(&self) -> Vec<(LayerKey, u16)> {
        let is_open = |found: &&Found| !matches!(found.repair, ScrubRepair::Waiting | ScrubRepair::Postponed);
        let open = self.0.values().filter(is_open).count();
        let waiting = self.0.iter().filter(|(_, found)| found.repair == ScrubRepair::Waiting);
        waiting.map(|(key, _)| *key).take(SCRUB_REPAIRS_AT_ONCE.saturating_sub(open)).collect()
    }
}

impl Replica {
    /// The store found a block bad.
    pub(crate) fn on_bad_block(&mut self, layer: LayerKey, block: u16) {
        if let Some(found) = self.found.0.get_mut(&(layer, block)) {
            if found.repair == ScrubRepair::Postponed {
                found.repair = ScrubRepair::Waiting;
            }
        } else if self.found.0.len() < FOUND_MAX && !self.is_kept() {
            self.found.0.insert((layer, block), Found { repair: ScrubRepair::Waiting, refused: 0, unanswered: None });
        }
    }

    /// The primary has a good copy now, so its earlier refusals do not count.
    pub(crate) fn repair_anew(&mut self, layer: LayerKey, block: u16) {
        self.on_bad_block(layer, block);
        self.found.0.entry((layer, block)).and_modify(|found| found.refused = 0);
    }

    /// Goes on with what was found, in whatever role.
    pub(crate) fn advance_scrub_repairs(&mut self, cx: &mut Cx<'_>) {
        self.recheck_lost_blocks(cx);
        self.retry_lost_blocks();
        if self.found.is_empty() {
            return;
        }
        let now = self.now;
        for found in self.found.0.values_mut() {
            if let ScrubRepair::Asked { number, at } = found.repair
                && now.ms_since(at) >= FETCH_TIMEOUT_MS
            {
                (found.repair, found.unanswered) = (ScrubRepair::Waiting, Some(number));
            }
        }
        if self.leader.is_some() {
            self.scrub_repair_as_primary(cx);
        } else {
            self.scrub_repair_as_secondary(cx);
        }
    }

    fn scrub_repair_as_primary(&mut self, cx: &mut Cx<'_>) {
        if self.role != Role::Primary {
            return;
        }
        let stage = if !self.in_sync_peers().is_empty() {
            self.found.start_over(&[ScrubRepair::Postponed]);
            ScrubRepair::Leading
        } else if self.others_in_sync().is_empty() && !self.spares(cx).is_empty() {
            // A rebuild would find the block too, but it may wait for space for a long time.
            ScrubRepair::LeadingAlone
        } else {
            return;
        };
        for (layer, block) in self.found.next() {
            let Some(found) = self.found.0.get_mut(&(layer, block)) else { continue };
            found.repair = stage;
            self.start_repair(
                cx,
                Requester::Scrub { block },
                layer,
                BlockMap::from_iter([block]),
                BlockRange::new(block, 1),
            );
        }
    }

    /// A primary has done what it could.
    pub(crate) fn scrub_repair_ended(&mut self, layer: LayerKey, block: u16, is_repaired: bool) {
        match self.found.0.get_mut(&(layer, block)) {
            Some(found) if found.repair == ScrubRepair::LeadingAlone && !is_repaired => {
                found.repair = ScrubRepair::Postponed;
            }
            _ => {
                self.found.0.remove(&(layer, block));
            }
        }
    }

    fn scrub_repair_as_secondary(&mut self, cx: &mut Cx<'_>) {
        let primary = self.config.as_ref().and_then(|config| config.primary);
        let (Some(primary), Some(term)) = (primary, self.follower.term()) else { return };
        if self.role != Role::Secondary || !self.trust.is_whole() || !self.is_fed() {
            return;
        }
        for (layer, block) in self.found.next() {
            let (number, now, commit) = (self.number(), self.now, self.log.committed());
            let (Some(found), Some(blocks)) = (self.found.0.get_mut(&(layer, block)), BlockRange::new(block, 1)) else {
                continue;
            };
            let number = found.unanswered.take().unwrap_or(number);
            found.repair = ScrubRepair::Asked { number, at: now };
            self.send(cx, primary, term, PeerBody::FetchBlocks { request: number, layer, blocks, commit });
        }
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

    /// The primary's answer.
    pub(crate) fn on_blocks_from_primary(&mut self, cx: &mut Cx<'_>, request: u64, content: Option<BlocksData>) {
        let asked = |found: &Found| matches!(found.repair, ScrubRepair::Asked { number, .. } if number == request);
        let Some((key, found)) = self.found.0.iter_mut().find(|(_, found)| asked(found)) else { return };
        let (layer, block) = *key;
        let Some(content) = content.filter(|content| content.verify(1)) else {
            (found.repair, found.refused) = (ScrubRepair::Waiting, found.refused + 1);
            // Each question makes the primary read a bad sector, so a known loss is confirmed by one answer.
            if found.refused >= SCRUB_REPAIR_TRIES_MAX || self.lost.may_contain(layer, block) {
                self.found.0.remove(&(layer, block));
                self.block_is_lost(cx, layer, block); // F16
            }
            return;
        };
        found.repair = ScrubRepair::Writing;
        self.write_good_copy(cx, Purpose::ScrubRepair { layer, block }, layer, block, &content);
    }

    /// The good copy is in place.
    pub(crate) fn scrub_repair_done(&mut self, cx: &mut Cx<'_>, layer: LayerKey, block: u16) {
        self.found.0.remove(&(layer, block));
        self.block_is_repaired(cx, layer, block);
    }
}
