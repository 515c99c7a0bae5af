//! The plan of a read: the blocks that `resolve` has found, gathered into parts that lie together.

use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::entry::EntryBody;

use crate::pack::cache::SegmentKey;
use crate::state::State;
use crate::state::resolve::Source;
use crate::tasks::read::parts::{Found, Part, follows};

pub(super) fn plan_parts(state: &State, layer: LayerKey, blocks: BlockRange, through: bool) -> Vec<Part> {
    parts_of(state, blocks, &state.resolve(layer, blocks, through))
}

/// Runs of blocks that lie together.
pub(super) fn parts_of(state: &State, blocks: BlockRange, sources: &[Source]) -> Vec<Part> {
    let mut parts = Vec::new();
    add_parts(state, blocks.first(), sources, &mut parts);
    parts
}

pub(super) fn add_parts(state: &State, first_block: u16, sources: &[Source], parts: &mut Vec<Part>) {
    let mut start = 0;
    while start < sources.len() {
        let mut end = start + 1;
        while end < sources.len() && follows(sources[start], sources[end], end - start) {
            end += 1;
        }
        let first = first_block + start as u16;
        let range = BlockRange::new(first, (end - start) as u16).expect("a part of the blocks asked for");
        parts.push(part(state, range, &sources[start..end]));
        start = end;
    }
}

fn part(state: &State, blocks: BlockRange, sources: &[Source]) -> Part {
    let first = sources[0];
    let (checksums, lost, found) = (None, BlockMap::EMPTY, Found::Zeros);
    let mut part = Part { blocks, first, checksums, lost, found, is_right: false, changes: 0 };
    match first {
        Source::Absent | Source::Zero(_) => {}
        Source::DataArea { slot, .. } | Source::Packed { segment: SegmentKey { slot, .. }, .. } => {
            part.found = Found::Waiting;
            part.changes = state.table.at(slot).map_or(0, |layer| layer.changes);
            fill_in(state, &mut part);
        }
        Source::Coded { slot, checksum, .. } => {
            let (stripe, layer) = state.stripe_at(first).zip(state.owner(first)).expect("it was just found there");
            part.found = Found::Coded(Box::new(stripe.clone()), layer);
            part.checksums = checksum.map(|checksum| vec![checksum]);
            part.changes = state.table.at(slot).map_or(0, |layer| layer.changes);
            fill_in(state, &mut part);
        }
        Source::Repaired { slot, over, .. } => {
            let repair = state.table.repaired(slot, blocks.first(), over).expect("it was just found there");
            part.checksums = Some(vec![repair.checksum]);
            part.found = Found::Memory(repair.data.clone());
        }
        Source::Log { pg, seq, index, .. } => {
            let log = state.log.groups().get(&pg).and_then(|pg| pg.log.get(&seq)).expect("it was just found there");
            let EntryBody::Write { checksums, data, .. } = &log.entry.body else {
                unreachable!("only writes have content")
            };
            part.checksums = Some(checksums[index..index + sources.len()].to_vec());
            part.found = if data.is_empty() {
                Found::Waiting
            } else {
                Found::Memory(data.slice(index * BLOCK_BYTES..(index + sources.len()) * BLOCK_BYTES))
            };
        }
    }
    part
}

/// Notes what blocks in the data area must be, if that is in memory.
pub(super) fn fill_in(state: &State, part: &mut Part) {
    let (None, Some((_, slot))) = (&part.checksums, part.first.record()) else { return };
    if let Some(checksums) = state.table.checksums().get(slot) {
        part.checksums = Some(checksums[usize::from(part.blocks.first())..usize::from(part.blocks.end())].to_vec());
        part.lost = state.table.checksums().lost(slot);
    }
}
