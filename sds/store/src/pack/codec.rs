//! Compression of a layer, and decompression of some quarters. Pure functions: a server runs [`PackTask`]s beside its event loop.

use std::ops::Range;

use bytes::Bytes;
use mdm_api::zeros::is_zeros;
use sds_api::block::{AU_BLOCKS, AU_BYTES, BLOCK_BYTES, CHUNK_AUS};
use sds_api::blockmap::BlockMap;
use sds_api::buf::AlignedBuf;
use sds_api::store::LayerContent;

use super::record::CONTAINERS_MAX;
use super::sizes::{self, COMPRESSED_BYTES_MAX, QUARTER_BYTES, SEGMENT_QUARTERS, STEP_BYTES, Sizes};

/// A compressed quarter begins with the length of its lz4 block.
const LENGTH_BYTES: usize = 2;

/// A pack that has no place on the device yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    pub(crate) cold: BlockMap,
    pub(crate) sizes: Sizes,
    /// All pages.
    pub(crate) bytes: Bytes,
    /// The containers, and the plain units of the segments that are not in it.
    pub(crate) units: usize,
}

/// What was compressed did not decompress to the original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CodecFault;

/// Names a task among those of all openings of a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TaskId {
    pub(crate) open_count: u64,
    pub(crate) number: u64,
}

/// A layer to compress. That takes a few milliseconds.
#[derive(Clone, Debug)]
pub struct PackTask {
    pub(crate) id: TaskId,
    pub(crate) content: LayerContent,
}

/// The result of a task, for [`crate::event::Event::Packed`].
#[derive(Clone, Debug)]
pub struct PackDone {
    pub(crate) id: TaskId,
    pub(crate) result: Result<Option<Image>, CodecFault>,
}

impl PackTask {
    /// Does the work.
    pub fn run(self) -> PackDone {
        PackDone { id: self.id, result: compress(&self.content) }
    }
}

/// `None` if it saves no unit. A segment that saves no page stays in a plain unit, and so do the worst ones if the containers are full.
pub fn compress(content: &LayerContent) -> Result<Option<Image>, CodecFault> {
    if !content.verify() {
        return Ok(None);
    }
    let mut blocks = content
        .present
        .iter()
        .zip(content.data.iter().flat_map(|piece| piece.as_chunks::<BLOCK_BYTES>().0.iter()))
        .peekable();
    let (mut plain, mut encoded) = (vec![0; AU_BYTES], Vec::new());
    for segment in (0..CHUNK_AUS).filter(|segment| content.present.touches_au(*segment)) {
        plain.fill(0);
        while let Some((block, bytes)) = blocks.next_if(|(block, _)| usize::from(block / AU_BLOCKS) == segment) {
            plain[usize::from(block % AU_BLOCKS) * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(bytes);
        }
        encoded.push((segment, encode_segment(&plain)));
    }
    let before = encoded.len();
    let size = |quarters: &Encoded| quarters.iter().map(Vec::len).sum::<usize>();
    let mut chosen =
        Vec::from_iter(encoded.into_iter().filter(|(_, quarters)| size(quarters) <= AU_BYTES - BLOCK_BYTES));
    chosen.sort_by_key(|(_, quarters)| size(quarters));
    let mut total = 0;
    chosen.retain(|(_, quarters)| {
        let fits = total + size(quarters) <= CONTAINERS_MAX * AU_BYTES;
        total += if fits { size(quarters) } else { 0 };
        fits
    });
    let units = total.div_ceil(AU_BYTES) + before - chosen.len();
    if units >= before {
        return Ok(None);
    }
    chosen.sort_by_key(|(segment, _)| *segment);
    // A pack of zeros has no page, and a buffer has at least one.
    let (mut sizes, mut bytes, mut end) = (Sizes::default(), AlignedBuf::zeroed(total + BLOCK_BYTES), 0);
    for (quarter, encoded) in chosen.iter().flat_map(|(segment, quarters)| sizes::of_segment(*segment).zip(quarters)) {
        sizes.set(quarter, encoded.len());
        bytes[end..][..encoded.len()].copy_from_slice(encoded);
        end += encoded.len();
    }
    let bytes = bytes.freeze().slice(..total.next_multiple_of(BLOCK_BYTES));
    let is_chosen = |block: &u16| chosen.iter().any(|(segment, _)| *segment == usize::from(block / AU_BLOCKS));
    let image = Image { cold: content.present.iter().filter(is_chosen).collect(), sizes, bytes, units };
    // A fault of the codec would damage all copies alike.
    if image.matches(content) { Ok(Some(image)) } else { Err(CodecFault) }
}

/// All quarters of a layer, one after the other: the image of a stripe. Unlike a pack, it may be as large as the chunk.
pub fn compress_whole(content: &LayerContent) -> (Sizes, Vec<u8>) {
    let mut plain = vec![0; CHUNK_AUS * AU_BYTES];
    for (block, bytes) in
        content.present.iter().zip(content.data.iter().flat_map(|piece| piece.as_chunks::<BLOCK_BYTES>().0.iter()))
    {
        plain[usize::from(block) * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(bytes);
    }
    let (mut sizes, mut image) = (Sizes::default(), Vec::new());
    for (quarter, encoded) in
        plain.as_chunks::<QUARTER_BYTES>().0.iter().map(|quarter| encode_quarter(quarter)).enumerate()
    {
        sizes.set(quarter, encoded.len());
        image.extend(encoded);
    }
    (sizes, image)
}

type Encoded = [Vec<u8>; SEGMENT_QUARTERS];

fn encode_segment(plain: &[u8]) -> Encoded {
    std::array::from_fn(|quarter| encode_quarter(&plain[quarter * QUARTER_BYTES..][..QUARTER_BYTES]))
}

/// Nothing for zeros, and the same bytes if they do not shrink.
fn encode_quarter(plain: &[u8]) -> Vec<u8> {
    if is_zeros(plain) {
        return Vec::new();
    }
    let block = lz4_flex::block::compress(plain);
    let size = (LENGTH_BYTES + block.len()).next_multiple_of(STEP_BYTES);
    if size > COMPRESSED_BYTES_MAX {
        return plain.to_vec();
    }
    let mut bytes = [&(block.len() as u16).to_le_bytes()[..], &block].concat();
    bytes.resize(size, 0);
    bytes
}

/// Damaged input gives wrong bytes, which fail their checksums (I21).
fn decode_quarter(encoded: &[u8], plain: &mut [u8]) {
    if encoded.len() == QUARTER_BYTES {
        return plain.copy_from_slice(encoded);
    }
    let block =
        encoded.split_first_chunk().and_then(|(length, rest)| rest.get(..usize::from(u16::from_le_bytes(*length))));
    let decoded = block.and_then(|block| lz4_flex::block::decompress_into(block, plain).ok());
    plain[decoded.unwrap_or(0)..].fill(0);
}

/// The content of one or more quarters, from the pages that they lie in.
pub fn unpack(sizes: &Sizes, quarters: Range<usize>, pages: &[u8]) -> Bytes {
    let mut plain = AlignedBuf::to_fill(quarters.len() * QUARTER_BYTES);
    let mut start = sizes.range(quarters.clone()).start % BLOCK_BYTES;
    for (quarter, out) in quarters.zip(plain.as_chunks_mut::<QUARTER_BYTES>().0) {
        let end = start + sizes.bytes(quarter);
        decode_quarter(pages.get(start..end).unwrap_or_default(), out);
        start = end;
    }
    plain.freeze()
}

impl Image {
    /// True if all cold blocks decompress to what their checksums say.
    fn matches(&self, content: &LayerContent) -> bool {
        let cold = Vec::from_iter(
            content.present.iter().zip(&content.checksums).filter(|(block, _)| self.cold.contains(*block)),
        );
        cold.chunk_by(|(one, _), (next, _)| one / AU_BLOCKS == next / AU_BLOCKS).all(|blocks| {
            let quarters = sizes::of_segment(usize::from(blocks[0].0 / AU_BLOCKS));
            let first = self.sizes.pages(quarters.clone()).start;
            let plain = unpack(&self.sizes, quarters, &self.bytes[first * BLOCK_BYTES..]);
            let bytes = |block: u16| &plain[usize::from(block % AU_BLOCKS) * BLOCK_BYTES..][..BLOCK_BYTES];
            blocks.iter().all(|(block, checksum)| sds_api::lost::is_sound(bytes(*block), **checksum))
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
