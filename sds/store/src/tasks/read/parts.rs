//! The parts of a read: where each run of blocks is, what came of it, and which of it is what it should be (I21).

use bytes::Bytes;
use mdm_api::mutants;
use mdm_api::mutants::Mutant;
use sds_api::answer::{BlockError, Piece, PieceContent};
use sds_api::block::{BLOCK_BYTES, BlockRange, CHUNK_BYTES, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::buf::AlignedBuf;
use sds_api::checksum::crc32c;
use sds_api::lost::MARK;
use sds_api::stripe::Stripe;
use smallvec::SmallVec;

use crate::io::DiskError;
use crate::layer::Repair;
use crate::state::State;
use crate::state::resolve::Source;

/// One disk read passes over a gap of at most this size: that costs less than a second one.
const GAP_BYTES_MAX: u64 = 32 << 10;

/// Offsets and lengths on the device.
pub(crate) type Ranges = SmallVec<(u64, u32), 2>;

/// The finished disk read of a range.
pub(crate) struct RangeRead {
    pub(crate) start: u64,
    pub(crate) result: Result<Bytes, DiskError>,
}

/// The disk reads that cover these ranges. None is longer than a chunk.
pub(crate) fn join_ranges(mut ranges: Ranges) -> Ranges {
    ranges.sort_unstable();
    ranges.dedup_by(|(offset, length), (start, joined)| {
        let span = *offset + u64::from(*length) - *start;
        let is_near = *offset <= *start + u64::from(*joined) + GAP_BYTES_MAX && span <= CHUNK_BYTES as u64;
        if is_near {
            *joined = (*joined).max(span as u32);
        }
        is_near
    });
    ranges
}

/// Content of some blocks.
pub(crate) enum Found {
    Zeros,
    /// In memory, verified when it came in.
    Memory(Bytes),
    /// In this stripe. Only its checksums may be on their way. With the layer that has the blocks for all copies: a merge may end
    /// before the read does, and nothing says afterwards where it has taken them.
    Coded(Box<Stripe>, LayerKey),
    /// On its way from the disk.
    Waiting,
    Disk(Result<Bytes, DiskError>),
}

/// A run of blocks from one place.
pub(crate) struct Part {
    pub(crate) blocks: BlockRange,
    pub(crate) first: Source,
    /// What it must be; none while the metadata page is on its way that knows.
    pub(crate) checksums: Option<Vec<u32>>,
    /// Blocks whose checksums are lost.
    pub(crate) lost: BlockMap,
    pub(crate) found: Found,
    /// What came from the disk is what the checksums say: verified once, for it costs as much as all the rest of a
    /// read.
    pub(crate) is_right: bool,
    /// `changes` of the layer when the read was planned.
    pub(crate) changes: u32,
}

impl Part {
    /// The blocks that were lost before they came to this disk, which has returned their marks unchanged.
    pub(crate) fn marks(&self) -> impl Iterator<Item = u16> {
        let bytes = if let (Found::Disk(Ok(bytes)), false) = (&self.found, self.is_right) { &bytes[..] } else { &[] };
        self.blocks.iter().zip(bytes.as_chunks().0).filter(|(_, found)| **found == MARK).map(|(block, _)| block)
    }

    pub(crate) fn waiting(blocks: BlockRange, first: Source, checksums: Vec<u32>) -> Self {
        let checksums = Some(checksums);
        Self { blocks, first, checksums, lost: BlockMap::EMPTY, found: Found::Waiting, is_right: false, changes: 0 }
    }

    pub(crate) fn known_checksums(&self) -> impl Iterator<Item = (u16, u32)> {
        self.blocks
            .iter()
            .zip(self.checksums.iter().flatten().copied())
            .filter(|(block, _)| !self.lost.contains(*block))
    }

    /// Takes its bytes from the disk read that covers it. `reads` are in the order of their ranges.
    pub(crate) fn take_from(&mut self, reads: &[RangeRead]) {
        let (Source::DataArea { offset, .. } | Source::Log { offset, .. }) = self.first else { return };
        let covering = reads[..reads.partition_point(|read| read.start <= offset)].last();
        let Some(read) = covering.filter(|_| matches!(self.found, Found::Waiting)) else { return };
        let first = (offset - read.start) as usize;
        let end = first + self.blocks.bytes();
        self.found = Found::Disk(match &read.result {
            Ok(bytes) if end <= bytes.len() => Ok(bytes.slice(first..end)),
            Ok(_) => Err(DiskError::Io),
            Err(error) => Err(*error),
        });
    }

    /// Compares what came with what it must be.
    pub(crate) fn verify(&mut self) {
        if let (Found::Disk(result), Some(checksums)) = (&self.found, &self.checksums) {
            self.is_right = first_bad(result, checksums).is_none();
        }
    }
}

/// Blocks that came back wrong and whose good copies came meanwhile, or could not be compared with the checksums before.
pub(crate) fn fill_from_repairs(state: &State, part: &mut Part) {
    if part.is_right && part.lost.is_empty() {
        return;
    }
    let record = part.first.record().filter(|_| !matches!(part.found, Found::Coded(..)));
    let (Some((layer, _)), Some(checksums)) = (record, &mut part.checksums) else { return };
    let Some(layer) = state.table.get(&layer).filter(|layer| !layer.repairs().is_empty()) else { return };
    if layer.changes != part.changes {
        return;
    }
    let mut all = AlignedBuf::zeroed(part.blocks.bytes());
    if let Found::Disk(Ok(bytes)) = &part.found
        && bytes.len() == all.len()
    {
        all.copy_from_slice(bytes);
    }
    let mut is_repaired = false;
    for ((block, sum), place) in part.blocks.iter().zip(checksums).zip(all.as_chunks_mut::<BLOCK_BYTES>().0) {
        let is_lost = part.lost.contains(block);
        let is_sure = |repair: &Repair| repair.checksum == *sum || is_lost && repair.is_sure;
        let is_its = |repair: &&Repair| repair.block == block && repair.over.is_none() && is_sure(repair);
        if let Some(repair) = layer.repairs().iter().rev().find(is_its) {
            place.copy_from_slice(&repair.data);
            *sum = repair.checksum;
            part.lost.remove(block);
            is_repaired = true;
        }
    }
    if is_repaired {
        part.found = Found::Disk(Ok(all.freeze()));
        part.verify();
    }
}

/// True if `next` goes on where `first` is, `distance` blocks further.
pub(crate) fn follows(first: Source, next: Source, distance: usize) -> bool {
    let beyond = |offset: u64| offset + (distance * BLOCK_BYTES) as u64;
    match (first, next) {
        (Source::Absent | Source::Zero(_), Source::Absent | Source::Zero(_)) => true,
        (Source::Log { pg, seq, index, offset, .. }, Source::Log { pg: p, seq: s, index: i, offset: o, .. }) => {
            (pg, seq, index + distance, beyond(offset)) == (p, s, i, o)
        }
        (Source::DataArea { slot, offset, .. }, Source::DataArea { slot: s, offset: o, .. }) => {
            (slot, beyond(offset)) == (s, o)
        }
        (Source::Packed { .. }, Source::Packed { .. })
        | (Source::Coded { checksum: None, .. }, Source::Coded { .. }) => first == next,
        _ => false,
    }
}

/// The first block of a result that is not what it should be.
fn first_bad(result: &Result<Bytes, DiskError>, checksums: &[u32]) -> Option<usize> {
    match result {
        Err(_) => Some(0),
        Ok(_) if mutants::is_on(Mutant::ServeUnverified) => None,
        Ok(bytes) => sds_api::checksum::first_mismatch(bytes, checksums),
    }
}

/// Adds the pieces of a part: data where it is what its checksums say, errors for those blocks that are not (I21).
pub(crate) fn verified(owner: impl Fn(Source) -> LayerKey, part: Part, pieces: &mut Vec<Piece>) {
    let checksums = part.checksums.unwrap_or_default();
    let bytes = match part.found {
        Found::Zeros | Found::Waiting => {
            return pieces.push(Piece { blocks: part.blocks, content: PieceContent::Zeros });
        }
        Found::Memory(bytes) => {
            return pieces.push(Piece { blocks: part.blocks, content: PieceContent::Data { bytes, checksums } });
        }
        Found::Coded(stripe, layer) => return coded(layer, &stripe, (part.blocks, part.lost), &checksums, pieces),
        Found::Disk(Ok(bytes)) if bytes.len() == part.blocks.bytes() => Ok(bytes),
        Found::Disk(Ok(_)) => Err(BlockError::Unreadable(DiskError::Io)),
        Found::Disk(Err(error)) => Err(BlockError::Unreadable(error)),
    };
    let bytes = match bytes {
        Ok(bytes) => bytes,
        Err(error) => {
            return pieces.push(Piece {
                blocks: part.blocks,
                content: PieceContent::Bad { error, layer: owner(part.first), checksums },
            });
        }
    };
    let mut checksums = checksums;
    if mutants::is_on(Mutant::ServeUnverified) {
        checksums = bytes.as_chunks::<BLOCK_BYTES>().0.iter().map(|block| crc32c(block)).collect();
    }
    if part.is_right && !part.blocks.iter().any(|block| part.lost.contains(block)) {
        return pieces.push(Piece { blocks: part.blocks, content: PieceContent::Data { bytes, checksums } });
    }
    let is_good = |(index, (block, sum)): (usize, (&[u8; BLOCK_BYTES], &u32))| {
        !part.lost.contains(part.blocks.first() + index as u16) && crc32c(block) == *sum
    };
    let good: Vec<bool> = bytes.as_chunks::<BLOCK_BYTES>().0.iter().zip(&checksums).enumerate().map(is_good).collect();
    let mut start = 0;
    while start < good.len() {
        let end = (start..good.len()).find(|at| good[*at] != good[start]).unwrap_or(good.len());
        let blocks = BlockRange::new(part.blocks.first() + start as u16, (end - start) as u16);
        let checksums = checksums[start..end].to_vec();
        let content = if good[start] {
            PieceContent::Data { bytes: bytes.slice(start * BLOCK_BYTES..end * BLOCK_BYTES), checksums }
        } else {
            PieceContent::Bad { error: BlockError::Checksum, layer: owner(part.first), checksums }
        };
        pieces.push(Piece { blocks: blocks.expect("a part of the part"), content });
        start = end;
    }
}

/// Adds the pieces of a part that is in a stripe. Nothing could verify a block whose checksum is lost.
fn coded(
    layer: LayerKey,
    stripe: &Stripe,
    (all, lost): (BlockRange, BlockMap),
    checksums: &[u32],
    pieces: &mut Vec<Piece>,
) {
    let mut runs = [BlockMap::from(all).difference(lost).runs(), lost.intersection(all.into()).runs()].concat();
    runs.sort_unstable();
    for blocks in runs {
        let checksums = checksums[usize::from(blocks.first() - all.first())..][..blocks.count().into()].to_vec();
        let content = match stripe.restricted_to(BlockMap::from(blocks).difference(lost)) {
            Some(stripe) => PieceContent::Coded { stripe: Box::new(stripe), layer, checksums },
            None => PieceContent::Bad { error: BlockError::Checksum, layer, checksums },
        };
        pieces.push(Piece { blocks, content });
    }
}
