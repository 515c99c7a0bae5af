//! The image of a layer, and its shards: pure functions that cut a layer into pages, and find its blocks in them again.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use mdm_api::coding::{SHARDS_MAX, Scheme};
use mdm_api::mutants::{self, Mutant};
use sds_api::block::{BLOCK_BYTES, BlockRange};
use sds_api::blockmap::BlockMap;
use sds_api::buf::AlignedBuf;
use sds_api::checksum::{block_checksums, crc32c, crc32c_append};
use sds_api::peer::BlocksData;
use sds_api::store::LayerContent;
use sds_api::stripe::{BatchId, ImageLayout, Stripe};
use sds_store::pack::codec::{compress_whole, unpack};
use sds_store::pack::sizes::{self, QUARTER_BYTES, Sizes};

use crate::code::{self, Decoder};

/// Where a page of an image is: the index of its shard, and its page in the shard layer.
pub type PagePlace = (usize, u16);

fn place(stripe: &Stripe, image_page: usize) -> PagePlace {
    let pages = usize::from(stripe.pages().count());
    (image_page / pages, stripe.pages().first() + (image_page % pages) as u16)
}

fn quarter_of(block: u16) -> Range<usize> {
    sizes::of_blocks(BlockRange::new(block, 1).expect("a block of a chunk"))
}

/// The pages of the image that hold a block.
fn image_pages(stripe: &Stripe, block: u16) -> Range<usize> {
    match stripe.layout() {
        ImageLayout::Plain(blocks) => {
            let rank = usize::from(blocks.count_below(block));
            rank..rank + 1
        }
        ImageLayout::Packed(sizes) => Sizes(sizes).pages(quarter_of(block)),
    }
}

/// For each shard, the pages that the stripe's cold blocks lie in.
pub fn needed_pages(stripe: &Stripe) -> [BlockMap; SHARDS_MAX] {
    let mut needed = [BlockMap::EMPTY; SHARDS_MAX];
    let places = stripe.cold.iter().flat_map(|block| image_pages(stripe, block)).map(|page| place(stripe, page));
    places.filter(|(shard, _)| *shard < stripe.scheme().data()).for_each(|(shard, page)| needed[shard].insert(page));
    needed
}

/// Each cold block, unless one of its pages is missing or it does not match its checksum (I61).
pub fn blocks(stripe: &Stripe, checksums: &[u32], page: impl Fn(PagePlace) -> Option<Bytes>) -> Vec<Option<Bytes>> {
    let pages_of = |block| image_pages(stripe, block).map(|at| page(place(stripe, at))).collect::<Option<Vec<Bytes>>>();
    let mut last_quarter: Option<(Range<usize>, Option<Bytes>)> = None;
    let mut content = |block: u16| {
        let ImageLayout::Packed(sizes) = stripe.layout() else { return pages_of(block)?.pop() };
        let quarter = quarter_of(block);
        last_quarter.take_if(|(last, _)| *last != quarter);
        let unpacked = || pages_of(block).map(|pages| unpack(&Sizes(sizes), quarter.clone(), &pages.concat()));
        let (_, plain) = last_quarter.get_or_insert_with(|| (quarter.clone(), unpacked()));
        let start = usize::from(block) * BLOCK_BYTES % QUARTER_BYTES;
        Some(plain.as_ref()?.slice(start..start + BLOCK_BYTES))
    };
    let verified = |(block, checksum): (u16, &u32)| match content(block) {
        found if mutants::is_on(Mutant::DecodeUnchecked) => {
            found.or_else(|| Some(AlignedBuf::zeroed(BLOCK_BYTES).freeze()))
        }
        found => found.filter(|bytes| crc32c(bytes) == *checksum),
    };
    stripe.cold.iter().zip(checksums).map(verified).collect()
}

/// The same from the stored pages of all shards. Those that are missing are decoded.
pub fn decoded_blocks<'a>(
    stripe: &Stripe,
    checksums: &[u32],
    decoder: &mut Decoder,
    stored: impl Fn(PagePlace) -> Option<&'a Bytes>,
) -> Vec<Option<Bytes>> {
    let (scheme, mut decoded) = (stripe.scheme(), BTreeMap::new());
    for (wanted, pages) in needed_pages(stripe).iter().enumerate() {
        for page in pages.iter().filter(|page| stored((wanted, *page)).is_none()) {
            let others = (0..scheme.width()).filter_map(|shard| Some((shard, stored((shard, page))?)));
            let sources = Vec::from_iter(others.take(scheme.data()));
            if sources.len() == scheme.data() {
                decoded.insert((wanted, page), decoder.decode(scheme, &sources, wanted));
            }
        }
    }
    blocks(stripe, checksums, |place| stored(place).or(decoded.get(&place)).cloned())
}

/// The same if some of the stored pages may be wrong: each block comes from any sufficient set of shards that gives its checksum.
pub fn cross_checked_blocks<'a>(
    stripe: &Stripe,
    checksums: &[u32],
    decoder: &mut Decoder,
    stored: impl Fn(PagePlace) -> Option<&'a Bytes>,
) -> Vec<Option<Bytes>> {
    let scheme = stripe.scheme();
    let mut blocks = vec![None; checksums.len()];
    for trusted in (0_u32..1 << scheme.width()).filter(|shards| shards.count_ones() as usize >= scheme.data()) {
        let found =
            decoded_blocks(stripe, checksums, decoder, |place| stored(place).filter(|_| trusted >> place.0 & 1 == 1));
        blocks.iter_mut().zip(found).for_each(|(block, found)| *block = block.take().or(found));
        if !blocks.contains(&None) {
            break;
        }
    }
    blocks
}

/// The checksum of a shard whose pages have these checksums.
pub fn shard_checksum(page_checksums: &[u32]) -> u32 {
    page_checksums.iter().fold(0, |sum, page| crc32c_append(sum, &page.to_le_bytes()))
}

/// A batch of layers to encode. That takes a few milliseconds, so a server runs it beside its event loop.
#[derive(Clone, Debug)]
pub struct EncodeTask {
    pub(crate) id: u64,
    pub(crate) batch: BatchId,
    pub(crate) scheme: Scheme,
    /// Their plain shards fit one shard layer. Those that are `is_packed` are compressed first.
    pub(crate) layers: Vec<LayerContent>,
}

/// The result of a task.
#[derive(Clone, Debug)]
pub struct Encoded {
    pub(crate) id: u64,
    /// One for each layer. `None` if the shards did not decode to the layers again.
    pub(crate) stripes: Option<Vec<Stripe>>,
    /// For each position, the pages of its shard layer.
    pub(crate) shards: Vec<BlocksData>,
}

impl EncodeTask {
    /// For tests and tools; a primary makes its own tasks.
    pub fn new(batch: BatchId, scheme: Scheme, layers: Vec<LayerContent>) -> Self {
        Self { id: 0, batch, scheme, layers }
    }

    /// Does the work.
    pub fn run(self) -> Encoded {
        let Self { id, batch, scheme, layers } = self;
        let mut all = vec![BlocksData { checksums: Vec::new(), data: Vec::new() }; scheme.width()];
        let (mut stripes, mut decoder) = (Vec::new(), Decoder::default());
        for layer in &layers {
            let (layout, shards) = cut(scheme, layer);
            let pages = BlockRange::new(all[0].checksums.len() as u16, (shards[0].len() / BLOCK_BYTES) as u16);
            let mut shard_checksums = [0; SHARDS_MAX];
            for ((shard, of_position), sum) in shards.iter().zip(&mut all).zip(&mut shard_checksums) {
                let checksums = block_checksums(shard);
                *sum = shard_checksum(&checksums);
                of_position.checksums.extend(checksums);
                of_position.data.push(shard.clone());
            }
            let place = (batch, pages.expect("the shards of a batch fit one layer"));
            let stripe = Stripe::new(layer.present, layout, place, scheme, shard_checksums);
            stripes.push(decodes(&stripe, &shards, &layer.checksums, &mut decoder).then_some(stripe));
        }
        Encoded { id, stripes: stripes.into_iter().collect(), shards: all }
    }
}

impl Encoded {
    /// The stripes, and for each position the pages of its shard layer. `None` if their check has failed.
    pub fn into_parts(self) -> Option<(Vec<Stripe>, Vec<BlocksData>)> {
        Some((self.stripes?, self.shards))
    }
}

/// All shards of a layer.
fn cut(scheme: Scheme, layer: &LayerContent) -> (ImageLayout, Vec<Bytes>) {
    let plain_bytes = layer.block_count() * BLOCK_BYTES;
    let packed =
        layer.is_packed.then(|| compress_whole(layer)).filter(|(_, image)| image.len() + BLOCK_BYTES <= plain_bytes);
    let (layout, pieces) = match packed {
        Some((sizes, image)) => (ImageLayout::Packed(sizes.0), vec![Bytes::from(image)]),
        None => (ImageLayout::Plain(layer.present), layer.data.clone()),
    };
    let image_bytes: usize = pieces.iter().map(Bytes::len).sum();
    let shard_bytes = image_bytes.div_ceil(scheme.data()).max(1).next_multiple_of(BLOCK_BYTES);
    let (mut image, mut end) = (AlignedBuf::to_fill(shard_bytes * scheme.data()), 0);
    for piece in pieces {
        image[end..end + piece.len()].copy_from_slice(&piece);
        end += piece.len();
    }
    image[end..].fill(0);
    let image = image.freeze();
    let mut shards = Vec::from_iter(image.chunks_exact(shard_bytes).map(|shard| image.slice_ref(shard)));
    shards.extend(code::parity(scheme, &shards).iter().map(|shard| AlignedBuf::copy_of(shard).freeze()));
    (layout, shards)
}

/// True if the data shards have every block, and all the parity gives the first of them again. So each shard is checked. A fault here
/// would damage the only copy.
fn decodes(stripe: &Stripe, shards: &[Bytes], checksums: &[u32], decoder: &mut Decoder) -> bool {
    let scheme = stripe.scheme();
    let sources = Vec::from_iter(shards.iter().enumerate().skip(scheme.parity()));
    let page = |(shard, page): PagePlace| {
        let start = usize::from(page - stripe.pages().first()) * BLOCK_BYTES;
        Some(shards[shard].slice(start..start + BLOCK_BYTES))
    };
    (0..scheme.parity()).all(|index| decoder.decode(scheme, &sources, index) == shards[index])
        && blocks(stripe, checksums, page).iter().all(Option::is_some)
}

#[cfg(test)]
mod tests;
