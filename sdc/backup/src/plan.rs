//! Decides which changed blocks of a list become patches, and which blocks are stored whole.
//!
//! Patches make a backup cheap, and a restore expensive. So each backup also stores some patched blocks whole, in turn,
//! until old patches are no longer needed. Always true: the patches of a segment are smaller than its blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sds_api::blockmap::BlockMap;

use crate::BLOCK_BYTES;
use crate::list::{List, PAGE_BYTES, SEGMENT_BLOCKS, bit_of};
use crate::target::ZEROS;

const BLOCK_PAGES: usize = BLOCK_BYTES as usize / PAGE_BYTES;
/// A smaller patch counts as so many pages, because it costs a request too.
const WEIGHT_MIN: usize = 32;
/// The blocks of a segment get their turn when its patches have this share of its data.
const DUE_PERCENT: usize = 20;
/// With this share, they are all stored at once.
const LIMIT_PERCENT: usize = 95;
/// What a backup spends on whole blocks, as a share of its patches. A round must end before the limit is reached.
const CREDIT_PERCENT: usize = 150;

/// The changed pages of some blocks, by the blocks' places in their list.
pub type Changes = BTreeMap<usize, BlockMap>;

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) whole: BTreeSet<usize>,
    /// Each becomes one object.
    pub(crate) patches: Vec<Changes>,
}

/// The patches of a segment, with those that the backup would add.
struct Load {
    blocks: Range<usize>,
    mask: u32,
    percent: usize,
}

impl Load {
    fn of(list: &List, changes: &Changes, segment: usize) -> Self {
        let blocks = segment * SEGMENT_BLOCKS..list.blocks.len().min((segment + 1) * SEGMENT_BLOCKS);
        let old = list.patches_of(segment).map(|patch| (patch.mask, usize::from(patch.pages).max(WEIGHT_MIN)));
        let new = changes.range(blocks.clone()).map(|(block, pages)| (bit_of(*block), usize::from(pages.count())));
        let (mask, weight) = old.chain(new).fold((0, 0), |all, one| (all.0 | one.0, all.1 + one.1));
        let data = list.blocks[blocks.clone()].iter().filter(|name| **name != ZEROS).count();
        Self { blocks, mask, percent: weight * 100 / (data * BLOCK_PAGES).max(1) }
    }

    fn has(&self, block: usize) -> bool {
        self.mask & bit_of(block) != 0
    }
}

pub(crate) fn page_count(changes: &Changes) -> usize {
    changes.values().map(|pages| usize::from(pages.count())).sum()
}

/// Clears the blocks of the list that are to be stored whole.
pub(crate) fn plan(list: &mut List, mut changes: Changes) -> Plan {
    let is_whole = |block: &usize, pages: &mut BlockMap| {
        list.blocks[*block] == ZEROS || usize::from(pages.count()) >= BLOCK_PAGES / 2
    };
    let mut whole = BTreeSet::from_iter(changes.extract_if(.., is_whole).map(|(block, _)| block));
    list.clear(whole.iter().copied());

    let count = list.blocks.len();
    let loads = Vec::from_iter((0..count.div_ceil(SEGMENT_BLOCKS)).map(|segment| Load::of(list, &changes, segment)));
    for load in loads.iter().filter(|load| load.percent >= LIMIT_PERCENT) {
        whole.extend(load.blocks.clone().filter(|block| load.has(*block)));
    }
    let credit = usize::from(list.credit) + page_count(&changes) * CREDIT_PERCENT / 100;
    let is_due = |block: &usize| {
        let load = &loads[block / SEGMENT_BLOCKS];
        (DUE_PERCENT..LIMIT_PERCENT).contains(&load.percent) && load.has(*block)
    };
    let cursor = usize::from(list.cursor).min(count);
    for block in (cursor..count).chain(0..cursor).filter(is_due).take(credit / BLOCK_PAGES) {
        whole.insert(block);
        list.cursor = block as u16 + 1;
    }
    list.credit = (credit % BLOCK_PAGES) as u16;
    list.clear(whole.iter().copied());
    changes.retain(|block, pages| !whole.contains(block) && !pages.is_empty());
    Plan { whole, patches: split(changes) }
}

/// A patch stays within a segment, and has at most the size of a block.
fn split(changes: Changes) -> Vec<Changes> {
    let mut patches: Vec<Changes> = Vec::new();
    for (block, pages) in changes {
        let has_room = |patch: &&mut Changes| {
            let is_same_segment = patch.keys().all(|other| other / SEGMENT_BLOCKS == block / SEGMENT_BLOCKS);
            is_same_segment && page_count(patch) + usize::from(pages.count()) <= BLOCK_PAGES
        };
        match patches.last_mut().filter(has_room) {
            Some(patch) => patch.extend([(block, pages)]),
            None => patches.push([(block, pages)].into()),
        }
    }
    patches
}
