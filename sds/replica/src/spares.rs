//! Repair from *spares*: copies that are not in sync, which are those of learners and of former members (I46).
//!
//! Nobody knows which writes a spare has missed. So its block is taken only if it has the checksum that the primary
//! has recorded.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_api::answer::{Answer, StoreResult};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::peer::{BlocksData, PeerBody};
use sds_api::store::Request;

use crate::leader::Stage;
use crate::limits::SPARE_TIMEOUT_MS;
use crate::replica::{Cx, Purpose, Replica};

/// What one repair has asked of spares.
#[derive(Debug, Default)]
pub(crate) struct SpareSearch {
    /// What the blocks of the layer must be. `None` until the store has said it.
    checksums: Option<BTreeMap<u16, u32>>,
    /// They were asked for the present block.
    tried: BTreeSet<DeviceId>,
    /// They have not answered, and this repair does not ask them again.
    silent: BTreeSet<DeviceId>,
    asked: Option<Question>,
}

#[derive(Clone, Copy, Debug)]
struct Question {
    spare: DeviceId,
    request: u64,
    at: Nanos,
    block: u16,
    checksum: u32,
}

impl SpareSearch {
    pub(crate) fn next_block(&mut self) {
        self.tried.clear();
    }
}

impl Replica {
    pub(crate) fn spares(&self, cx: &Cx<'_>) -> Vec<DeviceId> {
        let Some((leader, config)) = self.leader.as_ref().zip(self.config.as_ref()) else { return Vec::new() };
        let is_fed = |id: &DeviceId| leader.members.get(id).is_some_and(|member| member.stage == Stage::Streaming);
        let learners = config.learners.iter().copied().filter(is_fed);
        let kept = self.present_kept_copies().map(|kept| kept.device);
        learners.chain(kept).filter(|spare| self.is_reachable(cx, *spare)).collect()
    }

    /// Asks the next spare for a block that no in-sync copy has. False if none is left.
    pub(crate) fn ask_spare(&mut self, cx: &mut Cx<'_>, id: u64, block: u16) -> bool {
        let spares = self.spares(cx);
        let request = self.number();
        let at = self.now;
        let term = self.lead().term;
        let Some(repair) = self.lead().repairs.get_mut(&id) else { return false };
        let layer = repair.layer;
        let search = &mut repair.spares;
        let is_left = |spare: &DeviceId| !search.tried.contains(spare) && !search.silent.contains(spare);
        let Some((spare, blocks)) = spares.into_iter().find(is_left).zip(BlockRange::new(block, 1)) else {
            return false;
        };
        repair.asks = false;
        let Some(checksums) = &search.checksums else {
            self.store(cx, Purpose::Checksums(id), Request::Checksums { layer });
            return true;
        };
        let Some(checksum) = checksums.get(&block).copied() else { return false };
        search.tried.insert(spare);
        search.asked = Some(Question { spare, request, at, block, checksum });
        self.send(cx, spare, term, PeerBody::FetchSpare { request, layer, blocks });
        true
    }

    pub(crate) fn checksums_read(&mut self, cx: &mut Cx<'_>, id: u64, result: StoreResult) {
        let Some(repair) = self.lead().repairs.get_mut(&id) else { return };
        repair.spares.checksums = Some(match result {
            Ok(Answer::Checksums(known)) => known.into_iter().collect(),
            _ => BTreeMap::new(),
        });
        self.fetch_next(cx, id);
    }

    /// Takes the blocks if they answer a question to a spare.
    pub(crate) fn on_spare_blocks(&mut self, cx: &mut Cx<'_>, request: u64, content: Option<&BlocksData>) {
        let answered = self.lead().repairs.iter_mut().find_map(|(id, repair)| {
            let question = repair.spares.asked.take_if(|question| question.request == request)?;
            Some((*id, question))
        });
        let Some((id, question)) = answered else { return };
        match content.filter(|content| content.checksums == [question.checksum] && content.verify(1)) {
            Some(good) => {
                self.check_again_later();
                self.write_repair(cx, id, question.block, good);
            }
            None => self.fetch_next(cx, id),
        }
    }

    pub(crate) fn pass_silent_spares(&mut self, cx: &mut Cx<'_>) {
        let now = self.now;
        let overdue = self.lead().repairs.iter_mut().filter_map(|(id, repair)| {
            let question = repair.spares.asked.take_if(|question| now.ms_since(question.at) >= SPARE_TIMEOUT_MS)?;
            repair.spares.silent.insert(question.spare);
            Some(*id)
        });
        Vec::from_iter(overdue).into_iter().for_each(|id| self.fetch_next(cx, id));
    }

    /// Tells the members that had no good copy of a block that this primary has one again.
    pub(crate) fn announce_repair(
        &mut self,
        cx: &mut Cx<'_>,
        members: BTreeSet<DeviceId>,
        layer: LayerKey,
        block: u16,
    ) {
        let term = self.lead().term;
        let Some(blocks) = BlockRange::new(block, 1) else { return };
        for member in members {
            self.send(cx, member, term, PeerBody::Repaired { layer, blocks });
        }
    }
}
