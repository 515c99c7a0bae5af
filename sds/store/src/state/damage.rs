//! Counts the bad blocks of the disk, and has checkpoints save what is known of them (I63).

use std::collections::BTreeSet;

use mdm_api::epoch::Nanos;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::LayerKey;
use sds_api::stripe::position_of;

use crate::damage::{LostList, RepairHistory};
use crate::state::State;

/// The most blocks in [`Findings::accounted`]. Beyond that, some may count although they need not.
const ACCOUNTED_MAX: usize = 4096;
/// The repair of a block that was found bad comes within this time, if another copy is there.
const REPAIRED_WITHIN_MS: u64 = 5000;

/// What this opening has seen of bad blocks.
#[derive(Default)]
pub(crate) struct Findings {
    /// Bad blocks that say nothing new about the disk: they were lost before they came here, or were counted and are still bad.
    accounted: BTreeSet<(LayerKey, u16)>,
    last_at: Option<Nanos>,
}

impl Findings {
    /// False if it was accounted for already.
    pub(crate) fn account_for(&mut self, layer: LayerKey, block: u16) -> bool {
        if self.accounted.len() >= ACCOUNTED_MAX {
            self.accounted.clear();
        }
        self.accounted.insert((layer, block))
    }
}

impl State {
    /// A block was found bad. Only the page of a shard counts at once, because it is rebuilt with its layer and never repaired.
    pub(crate) fn note_bad_block(&mut self, layer: LayerKey, block: u16) {
        if position_of(layer.chunk.vtree).is_some() && self.findings.account_for(layer, block) {
            self.count_bad_block();
        }
    }

    /// The scrub has found a bad block. It does not end before the repair has had its time.
    pub(crate) fn await_repair(&mut self) {
        self.findings.last_at = Some(self.now);
    }

    /// A good copy of a bad block is in the journal.
    pub(crate) fn note_repaired_block(&mut self, layer: LayerKey, block: u16) {
        self.await_repair();
        if !self.findings.accounted.remove(&(layer, block)) {
            self.count_bad_block();
        }
    }

    /// An opening has found a repair in the frame at this position. The last checkpoint has counted the older ones.
    pub(crate) fn note_replayed_repair(&mut self, lsn: u64) {
        if lsn >= self.super_block.checkpoint.durable && !mutants::is_on(Mutant::ForgetRepairs) {
            self.count_bad_block();
        }
    }

    fn count_bad_block(&mut self) {
        let repairs = &mut self.super_block.damage.repairs;
        repairs.note(1, self.super_block.scrub_page);
        if mutants::is_on(Mutant::SkipScrubAfterRepairs) {
            repairs.end_scrub(false);
        }
        self.demand.note_news();
    }

    /// True if the last finding or repair is so recent that more repairs may come.
    pub(crate) fn may_await_repairs(&self) -> bool {
        self.findings.last_at.is_some_and(|at| self.now.ms_since(at) < REPAIRED_WITHIN_MS)
    }

    /// True if the disk probably has bad blocks that are not repaired yet.
    pub(crate) fn expects_bad_blocks(&self) -> bool {
        self.may_await_repairs() || self.super_block.damage.repairs.wants_scrub()
    }

    pub(crate) fn change_repair_history(&mut self, change: impl FnOnce(&mut RepairHistory)) {
        change(&mut self.super_block.damage.repairs);
        self.demand.note_news();
    }

    /// False if that is known already. The first loss is saved at once.
    pub(crate) fn remember_lost_blocks(&mut self, lost: &LostList) -> bool {
        let known = &mut self.super_block.damage.lost;
        if known == lost {
            return false;
        }
        if known.iter().next().is_none() {
            self.demand.note_damaged_metadata();
        }
        *known = *lost;
        self.demand.note_news();
        true
    }
}
