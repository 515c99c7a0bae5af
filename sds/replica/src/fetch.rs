//! The search for good copies of some bad blocks of one layer, one block after the other (F15, F16). Every role uses it, and says only
//! who the candidates are.
//!
//! In-sync copies come first. One that is slow, or away for a moment, is waited for: it answers, or the managers take it out of the ISR.
//! Then come the *stale copies*, which are those of learners and of former members (I46). Nobody knows which writes a stale copy has
//! missed, so its block is taken only if it has the checksum that this copy has recorded.
//!
//! Always true: a block counts as lost only when every in-sync candidate has said that it lacks the block, or the stripe that holds it.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_api::block::CHUNK_BLOCKS;
use sds_api::blockmap::BlockMap;
use sds_api::peer::BlocksData;

use crate::limits::{FETCH_TIMEOUT_MS, STALE_TIMEOUT_MS};

/// The copies that may have a block.
#[derive(Debug, Default)]
pub(crate) struct Candidates {
    /// The other in-sync members for a primary, and the primary for a secondary.
    pub(crate) in_sync: Vec<DeviceId>,
    /// Those among them that can be asked now.
    pub(crate) reachable: Vec<DeviceId>,
    pub(crate) stale: Vec<DeviceId>,
    /// An in-sync copy lacks the block once it has said so this often.
    pub(crate) refusals_max: u8,
}

/// What a refusal says of the other blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Nothing.
    Blocks,
    /// They are of one lost stripe. Whoever lacks one of them would search the same shards for all others, and is not asked again.
    Stripe,
    /// The same, but stale copies are asked for each block, because one of them is about to be overwritten.
    StripeBeforeCopy,
}

/// Names a question within one search. Its answer comes back with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) block: u16,
    pub(crate) is_to_stale_copy: bool,
}

impl Question {
    /// Its number in the messages of this repair. A repeated question keeps it, so that a slow answer counts.
    pub(crate) fn number(self, repair: u64) -> u64 {
        (repair * u64::from(CHUNK_BLOCKS) + u64::from(self.block)) * 2 + u64::from(self.is_to_stale_copy)
    }

    /// The repair and the question that have this number.
    pub(crate) fn of(number: u64) -> (u64, Self) {
        let (both, blocks) = (number / 2, u64::from(CHUNK_BLOCKS));
        (both / blocks, Self { block: (both % blocks) as u16, is_to_stale_copy: number % 2 == 1 })
    }
}

/// What is to be done for the present block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Ask(DeviceId, Question),
    /// Nobody can be asked now.
    Wait,
    /// The store must give the layer's checksums first.
    ReadChecksums,
    Lost,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Good(BlocksData),
    Refused,
    /// It answers no question that is still of interest.
    Late,
}

#[derive(Debug)]
pub(crate) struct Fetch {
    /// Those that are left. The first is the present one.
    blocks: BlockMap,
    extent: Extent,
    /// How often each in-sync copy has refused the present block.
    refusals: BTreeMap<DeviceId, u8>,
    /// In-sync copies that were asked for it. They are asked again when all were.
    passed: BTreeSet<DeviceId>,
    /// Stale copies that were asked for it.
    tried: BTreeSet<DeviceId>,
    /// Questions that are not asked again for any block: a stale copy was silent, or a copy lacks the stripe.
    given_up: BTreeSet<(DeviceId, bool)>,
    /// What the blocks must be. `None` until the store has said it.
    checksums: Option<BTreeMap<u16, u32>>,
    /// Who was asked last, and when.
    asked: Option<(DeviceId, Question, Nanos)>,
}

impl Fetch {
    pub(crate) fn new(blocks: BlockMap, extent: Extent) -> Self {
        let (refusals, passed, tried, given_up) = Default::default();
        Self { blocks, extent, refusals, passed, tried, given_up, checksums: None, asked: None }
    }

    /// The present block. `None` at the end.
    pub(crate) fn block(&self) -> Option<u16> {
        self.blocks.iter().next()
    }

    pub(crate) fn extent(&self) -> Extent {
        self.extent
    }

    /// Leaves the present block. Returns the in-sync copies that have refused it.
    pub(crate) fn end_block(&mut self) -> Vec<DeviceId> {
        self.block().into_iter().for_each(|block| self.blocks.remove(block));
        (self.passed, self.tried, self.asked) = Default::default();
        std::mem::take(&mut self.refusals).into_keys().collect()
    }

    /// Ends the search, and returns the blocks that are left.
    pub(crate) fn take_rest(&mut self) -> BlockMap {
        std::mem::take(&mut self.blocks)
    }

    pub(crate) fn set_checksums(&mut self, checksums: Vec<(u16, u32)>) {
        self.checksums = Some(checksums.into_iter().collect());
    }

    /// A copy that has refused the present block says that it has it again.
    pub(crate) fn forget_refusals(&mut self) {
        self.refusals.clear();
    }

    pub(crate) fn next(&mut self, now: Nanos, candidates: &Candidates) -> Next {
        let Some(block) = self.block() else { return Next::Lost };
        if let Some((silent, ..)) = self.asked.take().filter(|(_, question, _)| question.is_to_stale_copy) {
            self.given_up.insert((silent, true));
        }
        let may_have = |copy: &&DeviceId| {
            self.refusals.get(copy).is_none_or(|times| *times < candidates.refusals_max)
                && !self.given_up.contains(&(**copy, false))
        };
        let (copy, is_to_stale_copy) = if candidates.in_sync.iter().any(|copy| may_have(&copy)) {
            let reachable = || candidates.reachable.iter().filter(may_have);
            let next = reachable().find(|copy| !self.passed.contains(copy)).or_else(|| reachable().next());
            let Some(&copy) = next else { return Next::Wait };
            if !self.passed.insert(copy) {
                self.passed = BTreeSet::from([copy]);
            }
            (copy, false)
        } else {
            let is_left = |copy: &&DeviceId| !self.tried.contains(copy) && !self.given_up.contains(&(**copy, true));
            let Some(&copy) = candidates.stale.iter().find(is_left) else { return Next::Lost };
            match &self.checksums {
                None => return Next::ReadChecksums,
                Some(checksums) if !checksums.contains_key(&block) => return Next::Lost,
                Some(_) => self.tried.insert(copy),
            };
            (copy, true)
        };
        let question = Question { block, is_to_stale_copy };
        self.asked = Some((copy, question, now));
        Next::Ask(copy, question)
    }

    /// Judges an answer. Also an in-sync copy that was passed over may give one: the block has not changed since it was asked.
    pub(crate) fn reply(&mut self, from: DeviceId, question: Question, content: Option<BlocksData>) -> Reply {
        let is_awaited = match self.asked {
            Some((asked, open, _)) if open.is_to_stale_copy => (asked, open) == (from, question),
            _ => !question.is_to_stale_copy && Some(question.block) == self.block(),
        };
        if !is_awaited {
            return Reply::Late;
        }
        self.asked = None;
        let lacks_stripe = match self.extent {
            Extent::Blocks => false,
            Extent::Stripe => content.is_none(),
            Extent::StripeBeforeCopy => content.is_none() && !question.is_to_stale_copy,
        };
        let recorded = self.checksums.as_ref().and_then(|checksums| checksums.get(&question.block));
        let is_current = |content: &BlocksData| !question.is_to_stale_copy || content.checksums.first() == recorded;
        // I21
        if let Some(good) = content.filter(|content| content.verify(1) && is_current(content)) {
            return Reply::Good(good);
        }
        self.given_up.extend(lacks_stripe.then_some((from, question.is_to_stale_copy)));
        if !question.is_to_stale_copy {
            let times = self.refusals.entry(from).or_default();
            *times = times.saturating_add(1);
        }
        Reply::Refused
    }

    /// True if nobody is asked, or the answer has taken too long.
    pub(crate) fn is_overdue(&self, now: Nanos) -> bool {
        self.asked.is_none_or(|(_, question, at)| {
            now.ms_since(at) >= if question.is_to_stale_copy { STALE_TIMEOUT_MS } else { FETCH_TIMEOUT_MS }
        })
    }

    /// True if it waits for this in-sync copy.
    pub(crate) fn awaits(&self, copy: DeviceId) -> bool {
        self.asked.is_some_and(|(asked, question, _)| asked == copy && !question.is_to_stale_copy)
    }
}

#[cfg(test)]
mod tests;
